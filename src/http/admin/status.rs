//! `GET /status`, which reports this node's state and counters as JSON.

use std::collections::BTreeMap;

use actix_web::web::Data;
use actix_web::{HttpRequest, HttpResponse, get};
use gossip_cdn_cache::Worker;
use gossip_cdn_protocol::history::chain::Fork;
use gossip_cdn_protocol::history::transaction::{Signal, Transaction};
use gossip_cdn_protocol::io::{Counters, HistoryStatus, Status};
use gossip_cdn_protocol::{NodeId, StoreError, wire};
use gossip_cdn_runtime::gossip;
use gossip_cdn_schema::status::{
    Damage, Disk, EpochResponse, ForkResponse, HistoryResponse, Misbehaved, RefusalReason, Standing, StatusResponse, TransactionResponse,
};
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_server::endpoints::Ready;
use gossip_cdn_service::Service;
use gossip_cdn_service::auth::Exposure;
use gossip_cdn_store::{Store, TrafficCounts};

use crate::auth;
use crate::auth::may::{MayCreate, MayRead};
use crate::errors::HttpError;
use crate::{NO_STORE, State};

fn fork(&Fork { node, slot, ballot }: &Fork) -> ForkResponse {
    let (ballot, coordinator) = ballot.map(|ballot| (ballot.round, ballot.node.to_string())).unzip();
    ForkResponse { node: node.to_string(), slot, ballot, coordinator }
}

fn transaction(told: &HistoryStatus) -> TransactionResponse {
    let Transaction { coordinator, participant, asker, sender, since: _, signals } = &told.transaction;
    TransactionResponse {
        state: format!("{:?}", told.transaction.state()),
        since: rfc3339(told.since),
        coordinator: format!("{coordinator:?}"),
        participant: format!("{participant:?}"),
        asker: format!("{asker:?}"),
        sender: format!("{sender:?}"),
        signals: Signal::ALL.iter().map(|signal| (format!("{signal:?}"), signals.get(signal).map_or(0, |count| *count))).collect(),
    }
}

fn epoch(told: &HistoryStatus, me: NodeId) -> EpochResponse {
    EpochResponse {
        number: told.epoch.number,
        history: told.founding.map(|founding| founding.id.to_string()),
        voters: told.epoch.voters.iter().map(ToString::to_string).collect(),
        coordinator: told.coordinator.map(|node| node.to_string()),
        role: match told.founding {
            None => "none",
            Some(_) if told.epoch.voters.contains(&me) => "voter",
            Some(_) => "learner",
        }
        .to_owned(),
    }
}

fn history(told: &HistoryStatus, store: &Store) -> Result<HistoryResponse, StoreError> {
    let size = store.history()?.map(|history| history.size()).unwrap_or_default();
    Ok(HistoryResponse {
        messages: size.messages,
        bytes: size.bytes,
        ordered: told.number,
        slot: told.slot,
        pending: told.pending,
        timeline: told.founding.map_or(0, |founding| founding.timeline()),
        catching_up: told.lacks_records,
        no_source: told.has_no_source,
        superseded: told.is_superseded,
        full: !told.has_room,
        period: told.period,
        tail_bytes: told.tail_bytes,
        pins: told.pins,
        apart: told.apart.iter().map(|founding| founding.id.to_string()).collect(),
        forks: told.forks.iter().map(fork).collect(),
        set_aside: store.histories_set_aside()?.iter().map(|(founding, _)| founding.id.to_string()).collect(),
    })
}

fn standing(service: &Service, told: &Status) -> Standing {
    let credentials = service.store.identity().node_credentials;
    Standing {
        address: service.settings.address.clone(),
        closed: credentials.is_some(),
        refused: told.refused.clone().map(RefusalReason),
        refusals: told.refusals.iter().map(|(address, why)| (address.clone(), RefusalReason(why.clone()))).collect(),
        foreign_callers: told.foreign_callers.clone(),
        entrances: credentials.into_iter().flat_map(|credentials| credentials.entrances).map(|entrance| entrance.address).collect(),
        // A node whose store fails must still report its status.
        owner_key_exported: service.store.key_export().ok().flatten().map(rfc3339),
    }
}

fn damage(store: &Store) -> Damage {
    let counts = store.damage();
    let missing = store.usage().damaged;
    Damage { missing, found: counts.payloads, replaced: counts.replaced, records: counts.records, indexes: counts.indexes }
}

/// The counts of the core, by node id, and those of the peer routes, by address.
fn misbehaviour(state: &State, told: &Status) -> Vec<Misbehaved> {
    let nodes = told.misbehaviour.iter().map(|((id, kind), count)| {
        let sender = (!id.0.is_nil()).then(|| id.to_string());
        Misbehaved { sender, kind: kind.name().to_owned(), count: *count }
    });
    let strangers = state.strangers.refused().into_iter().map(|((address, kind), count)| {
        let sender = address.map(|address| address.to_string());
        Misbehaved { sender, kind: kind.name().to_owned(), count }
    });
    nodes.chain(strangers).collect()
}

/// The same, by kind alone.
pub(crate) fn misbehaviour_by_kind(state: &State, told: &Status) -> BTreeMap<&'static str, u64> {
    let all = misbehaviour(state, told);
    let count = |name: &str| all.iter().filter(|misbehaved| misbehaved.kind == name).map(|misbehaved| misbehaved.count).sum();
    gossip_cdn_protocol::io::Misbehaviour::ALL.iter().map(|kind| (kind.name(), count(kind.name()))).collect()
}

/// Shows the status of this node.
#[utoipa::path(tag = "node", responses((status = 200, description = "The status of this node", body = StatusResponse)))]
#[get("/status")]
pub(crate) async fn status(
    may_read: Result<MayRead, HttpError>,
    may_write: Option<MayCreate>,
    request: HttpRequest,
    service: Data<Service>,
    ready: Data<Ready>,
    state: Data<State>,
    worker: Data<Worker>,
) -> Result<HttpResponse, HttpError> {
    let mut cache = worker.cache.describe();
    if may_read.is_err() {
        // The addresses of the origins are not for the nodes of other owners.
        cache.origins.clear();
    }
    // Other members may read the status too. They authenticate with their node keys.
    match (may_read, gossip::caller_of(&request)) {
        (Err(_), Some(node)) if service.driver.admits(node).await? => auth::allow(&request, Exposure::Private),
        (Err(denied), _) => return Err(denied),
        (Ok(_), _) => {}
    }
    let told = service.driver.status().await?;
    let usage = service.store.usage();
    let misbehaviour = misbehaviour(&state, &told);
    let standing = standing(&service, &told);
    let answer = StatusResponse {
        id: told.id.to_string(),
        name: service.settings.name.clone(),
        cluster: told.cluster,
        standing,
        unready: super::readiness::obstacle(&ready, &service, &state).await?.map(|(state, _)| state),
        reachability: told.reachability.into(),
        blocked_callers: told.blocked_callers.iter().map(ToString::to_string).collect(),
        uncallable: told.uncallable,
        exposed: service.settings.is_exposed,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        protocol: wire::VERSION,
        incompatible: told.incompatible.iter().map(|(id, version)| (id.to_string(), *version)).collect(),
        incarnation: told.incarnation,
        may_write: may_write.is_some(),
        plain_keys: service.auth.plain_keys.get(),
        lacks_certificate: (state.certificate_expiry)().is_some_and(|expiry| expiry <= (service.wall)()),
        signatures_verified: service.auth.signatures_verified.get(),
        uptime: state.started.elapsed().as_secs(),
        records: told.root.count,
        blobs: usage.live_blobs,
        tombstones: usage.tombstones,
        conflicts: usage.conflicts,
        payloads: usage.payloads,
        payload_bytes: told.payload_bytes,
        root: told.root.to_string(),
        wanted: told.wanted,
        live_members: told.live_members,
        local_health: told.local_health,
        bootstraps: told.bootstraps,
        cache,
        uploads: service.blobs.uploads_running(),
        synchronised: told.history.synchronised,
        transaction: transaction(&told.history),
        epoch: epoch(&told.history, told.id),
        history: history(&told.history, &service.store)?,
        counters: named(&told.counters).into_iter().chain([("commits".to_owned(), service.store.commits())]).collect(),
        transfers: transfers(&service.store.traffic()).into_iter().map(|(name, _, value)| (name.to_owned(), value)).collect(),
        damage: damage(&service.store),
        scrub: crate::admin::scrub::describe(state.scrub.state()),
        jobs: state.jobs.all(),
        misbehaviour,
        disk: service.store.disk().ok().map(|disk| Disk { free: disk.free, reserve: disk.reserve, headroom: disk.headroom }),
    };
    Ok(HttpResponse::Ok().insert_header(NO_STORE).json(answer))
}

/// The counters of payloads from other nodes: name in JSON and metrics, meaning, value.
pub(crate) fn transfers(traffic: &TrafficCounts) -> [(&'static str, &'static str, u64); 6] {
    let TrafficCounts { received, kept, redundant, wrong, parts, resumed } = *traffic;
    [
        ("payload_bytes_received", "Bytes received in payload transfers from other nodes, including framing and proofs", received),
        ("payload_bytes_kept", "Payload bytes received from other nodes, verified and stored", kept),
        ("payload_bytes_redundant", "Payload bytes received that were already stored or fetched by another transfer", redundant),
        ("payload_bytes_wrong", "Bytes from other nodes that did not match their hash", wrong),
        ("payload_parts", "Parts fetched in multi-part transfers of large payloads", parts),
        ("payload_bytes_resumed", "Bytes of partial transfers that were reused after a restart", resumed),
    ]
}

/// The counters of the core with their names in JSON.
fn named(counters: &Counters) -> BTreeMap<String, u64> {
    serde_json::to_value(counters).and_then(serde_json::from_value).unwrap_or_default()
}
