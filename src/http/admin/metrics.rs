//! `GET /metrics`, which exports Prometheus metrics.
//!
//! Client traffic is counted as it happens. All other values are read from the protocol core and
//! the store at each scrape.
//!
//! A key may have the right to read metrics and nothing else. So labels show only this node's
//! identity, its disks, and the names of its owner's buckets and sites: never an object's key, an
//! access key, a client or another node.

mod counters;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use actix_web::web::Data;
use actix_web::{HttpRequest, HttpResponse, get};
use gossip_cdn_dns::Dns;
use gossip_cdn_protocol::io::{LogStatus, MemberView, Misbehaviour, Status};
use gossip_cdn_protocol::model::layout::{PlacementStatus, capacity};
use gossip_cdn_protocol::{MemberState, NodeId, wire};
use gossip_cdn_schema::status::disks::{DiskState, DisksResponse};
use gossip_cdn_server::endpoints::Ready;
use gossip_cdn_server::exposition::{self, Samples, register_gauges};
use gossip_cdn_server::request::metrics::MAX_BUCKETS;
use gossip_cdn_server::write_queue::QueueStatus;
use gossip_cdn_service::admin::disks::trash_in_data_folder;
use gossip_cdn_service::admin::{self, NodeSnapshot, StoreSnapshot};
use gossip_cdn_service::blobs::Counts;
use gossip_cdn_service::network::is_answering;
use gossip_cdn_service::{Error, Service};
use gossip_cdn_sites::Sites;
use gossip_cdn_store::DamageCounts;
use gossip_cdn_traffic::Traffic;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};

use crate::State;
use crate::auth::may::MayReadMetrics;
use crate::errors::HttpError;

/// Returns metrics in the Prometheus text format, or in the OpenMetrics format if the client
/// requests it.
#[utoipa::path(
    tag = "service",
    responses(
        (
            status = 200,
            description = "Metrics",
            content((String = "text/plain"), (String = "application/openmetrics-text")),
        ),
    ),
)]
#[get("/metrics")]
pub(crate) async fn metrics(
    _may: MayReadMetrics,
    request: HttpRequest,
    ready: Data<Ready>,
    service: Data<Service>,
    sites: Data<Sites>,
    dns: Data<Dns>,
    traffic: Data<Traffic>,
) -> Result<HttpResponse, HttpError> {
    let state = State::of(&request)?;
    let snapshot = service.snapshot().await?;
    let NodeSnapshot {
        status,
        placement,
        store,
        members,
        ..
    } = &snapshot;
    let is_ready = matches!(service.obstacle(&ready).await, Ok(None));

    let mut registry = Registry::with_prefix("gossip_cdn");
    register_identity(&mut registry, &service, state, status.id, placement);
    let help = "1 while /readyz reports that this node can serve requests";
    register_gauges(&mut registry, &[("ready", help, is_ready.into())]);
    state.requests.register(&mut registry);
    dns.register(&mut registry);
    traffic.register(&mut registry);
    register_client_traffic(&mut registry, &service, state);
    let help = "Requests that got a response which was prepared for an earlier one";
    registry.register("prepared_responses", help, state.prepared.hits.clone());
    register_buckets(&mut registry, &service)?;
    super::webhooks::register(&mut registry, &service.webhook_queues()?);
    register_data_disk(&mut registry, store);
    register_further_disks(&mut registry, &service.disks());
    crate::origins::register(&mut registry, &sites.describe_cache());
    register_members(&mut registry, status, members);
    register_pools(&mut registry, &service, state);
    register_upload_queue(&mut registry, service.blobs.queue_status());
    register_store(&mut registry, store);
    register_repair(&mut registry, store, placement);
    register_scrub(&mut registry, state);
    super::backup::register(&mut registry, &service)?;
    register_node(&mut registry, &service, &snapshot);
    register_log(&mut registry, &status.log);
    register_counters(&mut registry, state, status, store);
    register_misbehaviour(&mut registry, state, status);
    super::health::register(&mut registry, &service).await?;

    exposition::respond(&request, &registry).map_err(HttpError)
}

/// Registers the version and the identity of this node, and the expiry of its certificate.
fn register_identity(
    registry: &mut Registry,
    service: &Service,
    state: &State,
    id: NodeId,
    placement: &PlacementStatus,
) {
    let info = |labels| Samples::Gauges([(labels, 1)].into());
    let build = vec![
        ("version", env!("CARGO_PKG_VERSION").to_owned()),
        ("protocol", wire::VERSION.to_string()),
    ];
    registry.register(
        "build_info",
        "Always 1; the labels show the software version and the protocol version",
        info(build),
    );

    let zone = placement.zone_of(id).unwrap_or_default().to_owned();
    let node = vec![
        ("id", id.to_string()),
        ("name", service.settings.name.clone()),
        ("zone", zone),
    ];
    registry.register(
        "node_info",
        "Always 1; the labels show the id, the name and the zone of this node",
        info(node),
    );

    if let Some(expiry) = (state.certificate_expiry)() {
        let help = "Unix time at which the TLS certificate for clients expires; 0 until one has \
                    been obtained";
        let unix_seconds = expiry.0 / 1000;
        let gauge = ("certificate_expiry_timestamp_seconds", help, unix_seconds);
        register_gauges(registry, &[gauge]);
    }
}

/// Registers the object count and the size of the first [`MAX_BUCKETS`] buckets of this node's
/// owner.
fn register_buckets(registry: &mut Registry, service: &Service) -> Result<(), Error> {
    let mut objects = BTreeMap::new();
    let mut bytes = BTreeMap::new();
    for (name, usage) in service.buckets.usages(MAX_BUCKETS)? {
        let labels = vec![("bucket", name)];
        objects.insert(labels.clone(), usage.objects);
        bytes.insert(labels, usage.bytes);
    }
    registry.register(
        "bucket_objects",
        "Objects in each bucket",
        Samples::Gauges(objects),
    );
    registry.register(
        "bucket_size_bytes",
        "Size of each bucket as its quota counts it, without further copies",
        Samples::Gauges(bytes),
    );
    Ok(())
}

/// Registers the space on the file system of the data folder. Registers nothing if the file system
/// cannot be queried.
fn register_data_disk(registry: &mut Registry, store: &StoreSnapshot) {
    let Some(disk) = store.disk else { return };
    // The total of the store includes the caches on the further disks.
    let mut cached = store.usage.cached_bytes;
    for further_disk in store.usage.disks.values() {
        cached = cached.saturating_sub(further_disk.cached_bytes);
    }

    let gauges = [
        (
            "disk_size_bytes",
            "Size of the file system that holds the data folder",
            disk.size,
        ),
        (
            "disk_free_bytes",
            "Free space on that file system, including the reserve",
            disk.free,
        ),
        (
            "disk_cache_bytes",
            "Bytes of cached blocks in the data folder, which may be evicted",
            cached,
        ),
        (
            "disk_trash_bytes",
            "Bytes of the trash in the data folder, which make way for uploads",
            trash_in_data_folder(&store.usage),
        ),
        (
            "disk_reserve_bytes",
            "Space that the node keeps free, even of metadata",
            disk.reserve,
        ),
        (
            "disk_headroom_bytes",
            "Space above the reserve that metadata may use, but uploads may not",
            disk.headroom,
        ),
    ];
    register_gauges(registry, &gauges);
}

/// Registers the space and the state of each disk besides the data folder.
fn register_further_disks(registry: &mut Registry, DisksResponse(disks): &DisksResponse) {
    let mut used_bytes = BTreeMap::new();
    let mut free_bytes = BTreeMap::new();
    let mut trash_bytes = BTreeMap::new();
    let mut states = BTreeMap::new();
    let mut unusable = 0;
    for (path, disk) in disks {
        used_bytes.insert(vec![("path", path.clone())], disk.used);
        free_bytes.insert(vec![("path", path.clone())], disk.free);
        trash_bytes.insert(vec![("path", path.clone())], disk.trash);
        for state in DiskState::ALL {
            let labels = vec![("path", path.clone()), ("state", state.name().to_owned())];
            states.insert(labels, u64::from(disk.state == state));
        }
        if matches!(
            disk.state,
            DiskState::ReadOnly | DiskState::Offline | DiskState::Unmarked
        ) {
            unusable += 1;
        }
    }

    registry.register(
        "block_disk_used_bytes",
        "Bytes of blocks on each further disk, including cache and trash",
        Samples::Gauges(used_bytes),
    );
    registry.register(
        "block_disk_free_bytes",
        "Bytes that each further disk can still take",
        Samples::Gauges(free_bytes),
    );
    registry.register(
        "block_disk_trash_bytes",
        "Bytes of the trash on each further disk, which make way for uploads",
        Samples::Gauges(trash_bytes),
    );
    let help = "Further disks that are read-only, offline or unmarked";
    register_gauges(registry, &[("block_disks_unusable", help, unusable)]);
    registry.register(
        "block_disk_state",
        "1 for the present state of each further disk",
        Samples::Gauges(states),
    );
}

/// Registers the numbers of members and voters that this node sees, and its own role.
fn register_members(registry: &mut Registry, status: &Status, members: &[MemberView]) {
    let mut by_state = BTreeMap::new();
    for state in [
        MemberState::Alive,
        MemberState::Suspect,
        MemberState::Dead,
        MemberState::Left,
    ] {
        let count = members
            .iter()
            .filter(|view| view.member.shown_state() == state.name())
            .count();
        by_state.insert(vec![("state", state.name().to_owned())], count as u64);
    }
    registry.register(
        "members",
        "Members by state, including this node but not forgotten or expelled ones",
        Samples::Gauges(by_state),
    );

    let voters = &status.log.epoch.voters;
    let relays = members
        .iter()
        .find(|view| view.is_self)
        .map_or(0, |view| view.member.relays().len());
    let live_voters = members
        .iter()
        .filter(|view| is_answering(view) && voters.contains(&view.member.id))
        .count();
    let gauges = [
        (
            "voters_live",
            "Voters that are alive; strong buckets need more than half of all voters",
            live_voters as u64,
        ),
        (
            "relays",
            "Relays through which members connect to this node; 0 if it needs none",
            relays as u64,
        ),
        (
            "is_voter",
            "1 while this node is a voter",
            voters.contains(&status.id).into(),
        ),
        (
            "is_leader",
            "1 while this node is the leader that orders writes",
            (status.log.leader == Some(status.id)).into(),
        ),
    ];
    register_gauges(registry, &gauges);
}

/// Registers the counters of clients' uploads and downloads, and of expiry.
fn register_client_traffic(registry: &mut Registry, service: &Service, state: &State) {
    let Counts {
        admitted,
        uploads,
        uploaded_bytes,
        downloads,
        downloads_missed,
        downloaded_bytes,
        expired,
        expiry_reads,
    } = &*service.blobs.counts;
    registry.register(
        "uploads_admitted",
        "Uploads and parts that clients have begun, including those that failed",
        admitted.clone(),
    );
    registry.register("uploads", "Uploads by clients", uploads.clone());
    registry.register_with_unit(
        "uploaded",
        "Bytes of blob content uploaded by clients",
        Unit::Bytes,
        uploaded_bytes.clone(),
    );
    registry.register(
        "bodies_stalled",
        "Uploads and messages aborted because they arrived too slowly",
        state.bodies_stalled.clone(),
    );
    registry.register(
        "downloads",
        "Downloads by clients, including range requests",
        downloads.clone(),
    );
    registry.register(
        "downloads_missed",
        "Downloads that were cache misses",
        downloads_missed.clone(),
    );
    registry.register(
        "expired",
        "Blobs and versions that this node has deleted because they expired",
        expired.clone(),
    );
    registry.register(
        "expiry_reads",
        "Blobs and versions that this node has examined for expiry",
        expiry_reads.clone(),
    );
    registry.register_with_unit(
        "downloaded",
        "Bytes of blob content sent to clients",
        Unit::Bytes,
        downloaded_bytes.clone(),
    );
}

/// Registers the usage of the limited resources that clients share, and the number of failed
/// logins.
fn register_pools(registry: &mut Registry, service: &Service, state: &State) {
    type Label = [(&'static str, &'static str); 1];
    let used = Family::<Label, Gauge<u64, AtomicU64>>::default();
    let refusals = Family::<Label, Counter>::default();
    let relay_pool = ("relay_connections", &state.relay.connections);
    for (name, pool) in service.all_pools().into_iter().chain([relay_pool]) {
        let label = [("pool", name)];
        used.get_or_create(&label).set(pool.used() as u64);
        refusals.get_or_create(&label).inc_by(pool.refusals());
    }

    registry.register(
        "pool_used",
        "How much of a limited resource is in use, by pool",
        used,
    );
    registry.register(
        "pool_refusals",
        "Requests refused because the client's share of a pool was used up",
        refusals,
    );
    let failed_logins = service.auth.throttle.failed_logins.clone();
    registry.register(
        "failed_logins",
        "Requests with a wrong secret or signature, an unknown key id or a forged link",
        failed_logins,
    );
}

/// Registers the state of the queue in which uploads wait for their turn.
fn register_upload_queue(registry: &mut Registry, queue: QueueStatus) {
    let gauges = [
        (
            "uploads_waiting",
            "Uploads that wait for their turn",
            queue.waiting,
        ),
        (
            "write_places",
            "Small blocks that the node writes at once; a large block takes several places",
            queue.places,
        ),
        (
            "write_places_used",
            "Places that uploads hold",
            queue.places_used,
        ),
        (
            "overloaded",
            "1 while the node refuses uploads that have waited for some seconds",
            u64::from(queue.is_overloaded),
        ),
    ];
    register_gauges(registry, &gauges);

    let shed = Family::<[(&str, &str); 1], Counter>::default();
    for (reason, count) in [("refused", queue.refused), ("abandoned", queue.abandoned)] {
        shed.get_or_create(&[("reason", reason)]).inc_by(count);
    }
    let help = "Uploads that were refused because of overload, or whose clients left the queue";
    registry.register("uploads_shed", help, shed);
}

/// Registers what the store holds, and the state of its remote tier.
fn register_store(registry: &mut Registry, store: &StoreSnapshot) {
    let usage = &store.usage;
    let gauges = [
        (
            "blobs",
            "Blobs that exist, excluding deleted ones",
            usage.live_blobs,
        ),
        ("tombstones", "Deleted blobs", usage.tombstones),
        (
            "blobs_in_conflict",
            "Blobs with concurrent versions",
            usage.conflicts,
        ),
        (
            "blocks",
            "Blocks (sections of files) stored on this node, without its trash",
            usage.blocks.saturating_sub(usage.trash.pieces),
        ),
        (
            "block_bytes",
            "Total size of the blocks stored on this node, without its trash, in bytes",
            usage.bytes_outside_trash(),
        ),
        (
            "trash_bytes",
            "Bytes that only the trash of this node needs, with its metadata",
            usage.trash.size() + usage.trash.remote_bytes,
        ),
        (
            "trash_entries",
            "Deleted and overwritten versions in the trash of this node",
            usage.trash.entries,
        ),
        (
            "cache_bytes",
            "Bytes of cached blocks, which may be evicted",
            usage.cached_bytes,
        ),
        (
            "shards",
            "Shards of erasure-coded blocks among the blocks of this node",
            usage.shards.saturating_sub(usage.trash.shards),
        ),
        (
            "space_bytes",
            "Storage capacity of this node, in bytes",
            store.space,
        ),
        (
            "object_store_unsent_bytes",
            "Bytes waiting to be uploaded to the object store",
            usage.remote.unwrap_or_default().unsent_bytes,
        ),
        (
            "object_store_failing",
            "1 while requests to the object store are failing",
            store.is_remote_tier_failing.into(),
        ),
    ];
    register_gauges(registry, &gauges);
}

/// Registers the numbers of blocks that lack copies or need repair.
fn register_repair(registry: &mut Registry, store: &StoreSnapshot, placement: &PlacementStatus) {
    let usage = &store.usage;
    let gauges = [
        (
            "blocks_short",
            "Under-replicated blocks that this node stores or should store",
            placement.short as u64,
        ),
        (
            "blocks_open",
            "Blocks in the repair queue, waiting for a transfer or a replica check",
            placement.open as u64,
        ),
        (
            "blocks_suspect",
            "Copies and shards that are kept, but do not count until they verify again",
            usage.suspects,
        ),
        (
            "blocks_damaged",
            "Blocks whose local copy was damaged and has not been replaced yet",
            usage.damaged,
        ),
    ];
    register_gauges(registry, &gauges);
}

/// Registers the progress and the findings of the current or last scrub.
fn register_scrub(registry: &mut Registry, state: &State) {
    let scrub = state.scrub.state();
    let gauges = [
        (
            "scrub_running",
            "1 while a scrub (integrity check of stored data) is running",
            u64::from(scrub.running),
        ),
        (
            "scrub_blocks",
            "Blocks checked by the current or last scrub",
            scrub.blocks,
        ),
        (
            "scrub_bytes",
            "Bytes checked by the current or last scrub",
            scrub.bytes,
        ),
        (
            "scrub_bad",
            "Damaged blocks found by the current or last scrub",
            scrub.bad,
        ),
        (
            "scrub_records_bad",
            "Damaged records found by the last scrub",
            scrub.records_bad,
        ),
        (
            "scrub_finished_timestamp_seconds",
            "Unix time at which the last scrub finished; 0 if none has finished",
            scrub.finished.unwrap_or_default() / 1000,
        ),
    ];
    register_gauges(registry, &gauges);
}

/// Registers the general state of this node, and the capacity of the whole network.
fn register_node(registry: &mut Registry, service: &Service, snapshot: &NodeSnapshot) {
    let NodeSnapshot {
        status,
        placement,
        store,
        ..
    } = snapshot;
    let gauges = [
        (
            "blocks_wanted",
            "Blocks that this node needs and does not have yet",
            status.wanted as u64,
        ),
        (
            "members_live",
            "Live members that have responded to this node, plus the node itself",
            status.live_members as u64,
        ),
        (
            "local_health",
            "Multiplier for failure detection timeouts, from 1 (healthy) to 8 (overloaded)",
            u64::from(status.local_health),
        ),
        (
            "uploads_running",
            "Uploads in progress",
            service.blobs.uploads_running() as u64,
        ),
        (
            "incarnation",
            "Incarnation number of this node in the membership protocol",
            status.incarnation,
        ),
        (
            "store_ailing",
            "1 while the store cannot be written",
            u64::from(store.is_degraded),
        ),
        (
            "uptime_seconds",
            "Seconds since the node started",
            service.uptime().as_secs(),
        ),
    ];
    register_gauges(registry, &gauges);

    if let Some(bytes) = capacity::usable_space(placement.settings, &placement.candidates) {
        let help = "Bytes of large files that the whole network can hold";
        register_gauges(registry, &[("usable_space_bytes", help, bytes)]);
    }
}

/// Registers the state of the log that orders writes and messages.
fn register_log(registry: &mut Registry, log: &LogStatus) {
    let gauges = [
        (
            "voters",
            "Nodes that vote on the order of writes and messages; 0 without a history",
            log.epoch.voters.len() as u64,
        ),
        (
            "log_slot",
            "Last position of the log that this node knows to be decided",
            log.slot,
        ),
        (
            "log_tail_bytes",
            "Approximate size of the recent writes that this node keeps in its log, in bytes",
            log.tail_bytes,
        ),
        (
            "log_full",
            "1 while the disk is too full to apply the log",
            u64::from(!log.has_room),
        ),
        (
            "catching_up",
            "1 while this node's records may lack writes to strong buckets",
            log.lacks_records.into(),
        ),
        (
            "history_superseded",
            "1 while other nodes use another history that takes precedence",
            log.is_superseded.into(),
        ),
        (
            "blocks_pinned",
            "Blocks kept for writes that are not decided yet",
            log.pins as u64,
        ),
    ];
    register_gauges(registry, &gauges);
}

/// Registers the counters of the store, the relay, the protocol core and the block transfers.
fn register_counters(
    registry: &mut Registry,
    state: &State,
    status: &Status,
    store: &StoreSnapshot,
) {
    let DamageCounts {
        blocks,
        replaced,
        records,
        corrected_bits,
        ..
    } = store.damage;
    let store_counters = [
        (
            "commits",
            "Commits to disk, each with an fsync",
            store.commits,
        ),
        (
            "store_faults",
            "Store failures caused by disk errors",
            store.failures,
        ),
        (
            "store_reopenings",
            "Times that the store was reopened after a failure",
            store.reopenings,
        ),
        (
            "blocks_found_damaged",
            "Damaged blocks detected on this node",
            blocks,
        ),
        (
            "blocks_replaced",
            "Damaged blocks replaced with an intact copy from another node",
            replaced,
        ),
        (
            "records_found_damaged",
            "Records found damaged at startup",
            records,
        ),
        (
            "database_corrections",
            "Flipped bits that were corrected in the database",
            corrected_bits,
        ),
    ];

    let relayed = (
        "relayed_bytes",
        "Bytes that this node has relayed between other members",
        state.relay.bytes(),
    );
    let all_counters = store_counters
        .into_iter()
        .chain([relayed])
        .chain(counters::of_core(status.counters))
        .chain(admin::transfer_counters(&store.traffic));
    for (name, help, value) in all_counters {
        let counter: Counter = Counter::default();
        counter.inner().store(value, Ordering::Relaxed);
        registry.register(name, help, counter);
    }
}

/// Registers the protocol violations of peers, by kind. Only `/-/status` names the peers.
fn register_misbehaviour(registry: &mut Registry, state: &State, status: &Status) {
    let family = Family::<[(&'static str, &'static str); 1], Counter>::default();
    let violations = admin::misbehaviour(&state.strangers, status);
    for kind in Misbehaviour::ALL.iter().map(|kind| kind.name()) {
        let count = violations
            .iter()
            .filter(|violation| violation.kind == kind)
            .map(|violation| violation.count)
            .sum();
        family.get_or_create(&[("kind", kind)]).inc_by(count);
    }
    registry.register(
        "misbehaviour",
        "Protocol violations by peers, by kind",
        family,
    );
}
