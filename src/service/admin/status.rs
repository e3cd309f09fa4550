//! The status document of a node: the state and the counters of its core and its store.

use std::collections::BTreeMap;

use gossip_cdn_protocol::io::{Counters, LogStatus, OtherNetwork, Status};
use gossip_cdn_protocol::log::chain::Fork;
use gossip_cdn_protocol::log::transaction::Signal;
use gossip_cdn_protocol::model::time::Doubt;
use gossip_cdn_protocol::{NetworkTime, NodeId, StoreError, WallTime, wire};
use gossip_cdn_runtime::gossip::Strangers;
use gossip_cdn_schema::cache::CacheResponse;
use gossip_cdn_schema::status::UploadQueue;
use gossip_cdn_schema::status::{
    Damage, Disk, EpochResponse, ForkResponse, HistoryResponse, JobState, Misbehaved,
    OtherNetworkResponse, RefusalReason, ScrubResponse, Standing, StatusResponse, TimeSource,
    TimeStatus, TransactionResponse,
};
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_server::endpoints::Ready;
use gossip_cdn_server::write_queue::QueueStatus;
use gossip_cdn_store::{Store, TrafficCounts};

use crate::{Error, Service};

/// The fields of the status that the service cannot know. They come from the request, and from the
/// layers above.
#[derive(Debug)]
pub struct StatusContext {
    /// Whether the client may upload.
    pub may_write: bool,
    /// Whether the client may administer the node.
    pub is_admin: bool,
    /// When the certificate for clients expires; `None` if the node is not meant to have one.
    pub certificate_expiry: Option<WallTime>,
    /// The HTTP cache, as far as the client may see it.
    pub cache: CacheResponse,
    /// The progress of the scrub.
    pub scrub: ScrubResponse,
    /// The states of the background jobs, by their names.
    pub jobs: BTreeMap<String, JobState>,
    /// The addresses that forward requests without being trusted to name the client.
    pub untrusted_proxies: Vec<String>,
}

impl Service {
    /// Builds this node's status document. `strangers` counts the requests that the peer routes
    /// have refused.
    pub async fn status(
        &self,
        ready: &Ready,
        strangers: &Strangers,
        surroundings: StatusContext,
    ) -> Result<StatusResponse, Error> {
        let status = self.driver.status().await?;
        let usage = self.store.usage();
        let misbehaviour = misbehaviour(strangers, &status);
        let standing = describe_standing(self, &status);
        // The status must also be available while the store cannot be read.
        let former_ids = self.store.former_ids().unwrap_or_default();
        Ok(StatusResponse {
            id: status.id.to_string(),
            former_ids: former_ids.iter().map(ToString::to_string).collect(),
            name: self.settings.name.clone(),
            cluster: status.cluster,
            standing,
            unready: self.obstacle(ready).await?.map(|(state, _)| state),
            unwritable: self.obstacle_to_uploads().map(|(state, _)| state),
            reachability: status.reachability.into(),
            blocked_callers: status
                .blocked_callers
                .iter()
                .map(ToString::to_string)
                .collect(),
            uncallable: status.uncallable,
            stalled_links: self.links.stalled(),
            exposed: self.settings.is_exposed,
            open_unasked: self.settings.is_open_unasked,
            well_known_root_key: surroundings.is_admin && self.settings.has_well_known_root_key(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            protocol: wire::VERSION,
            incompatible: status
                .incompatible
                .iter()
                .map(|(id, version)| (id.to_string(), *version))
                .collect(),
            incarnation: status.incarnation,
            may_write: surroundings.may_write,
            plain_keys: self.auth.plain_keys.get(),
            untrusted_proxies: if surroundings.is_admin {
                surroundings.untrusted_proxies
            } else {
                Vec::new()
            },
            lacks_certificate: surroundings
                .certificate_expiry
                .is_some_and(|expiry| expiry <= self.now()),
            signatures_verified: self.auth.signatures_verified.get(),
            uptime: self.uptime().as_secs(),
            records: status.root.count,
            blobs: usage.live_blobs,
            tombstones: usage.tombstones,
            dropped: usage.trash.dropped,
            returned: usage.returned,
            conflicts: usage.conflicts,
            blocks: usage.blocks.saturating_sub(usage.trash.pieces),
            block_bytes: status.block_bytes,
            root: status.root.to_string(),
            wanted: status.wanted,
            live_members: status.live_members,
            local_health: status.local_health,
            bootstraps: status.bootstraps,
            cache: surroundings.cache,
            uploads: self.blobs.uploads_running(),
            upload_queue: describe_queue(self.blobs.queue_status()),
            synchronised: status.log.synchronised,
            transaction: describe_transaction(&status.log),
            epoch: describe_epoch(&status.log, status.id),
            history: describe_history(&status.log, &self.store)?,
            counters: counters_by_name(&status.counters, &self.store),
            transfers: transfer_counters(&self.store.traffic())
                .into_iter()
                .map(|(name, _, value)| (name.to_owned(), value))
                .collect(),
            time: describe_time(status.time, &status.wrong_clocks),
            damage: describe_damage(&self.store),
            scrub: surroundings.scrub,
            // The status must also be available while the store cannot be read.
            last_backup: self.last_backup().unwrap_or_default(),
            jobs: surroundings.jobs,
            misbehaviour,
            disks: self.disks(),
            searching_disks: self.store.is_searching_disks(),
            disk: self.store.file_system().ok().map(|disk| Disk {
                free: disk.free,
                reserve: disk.reserve,
                headroom: disk.headroom,
                trash: super::disks::trash_in_data_folder(&self.store.usage()),
            }),
        })
    }
}

fn describe_queue(queue: QueueStatus) -> UploadQueue {
    UploadQueue {
        waiting: queue.waiting,
        overloaded: queue.is_overloaded,
        refused: queue.refused,
        abandoned: queue.abandoned,
    }
}

/// Lists the protocol violations of peers: those that the core has counted by node id, and those
/// that the peer routes have counted by address.
pub fn misbehaviour(strangers: &Strangers, status: &Status) -> Vec<Misbehaved> {
    let mut violations = Vec::new();
    for ((id, kind), count) in &status.misbehaviour {
        // When its table is full, the core counts all further senders under the nil id.
        let is_known_sender = !id.0.is_nil();
        violations.push(Misbehaved {
            sender: is_known_sender.then(|| id.to_string()),
            kind: kind.name().to_owned(),
            count: *count,
        });
    }
    for ((address, kind), count) in strangers.refused() {
        violations.push(Misbehaved {
            sender: address.map(|address| address.to_string()),
            kind: kind.name().to_owned(),
            count,
        });
    }
    violations
}

/// Lists the counters of block transfers, each as its name in JSON and in the metrics, its help
/// text, and its value.
pub fn transfer_counters(traffic: &TrafficCounts) -> [(&'static str, &'static str, u64); 6] {
    let TrafficCounts {
        received,
        kept,
        redundant,
        wrong,
        parts,
        computed_shards,
    } = *traffic;
    [
        (
            "block_bytes_received",
            "Bytes received in block transfers from other nodes, including framing and proofs",
            received,
        ),
        (
            "block_bytes_kept",
            "Block bytes received from other nodes, verified and stored",
            kept,
        ),
        (
            "block_bytes_redundant",
            "Block bytes received that were already stored",
            redundant,
        ),
        (
            "block_bytes_wrong",
            "Bytes from other nodes that did not match their hash",
            wrong,
        ),
        (
            "block_parts",
            "Parts fetched in multi-part transfers of large blocks",
            parts,
        ),
        (
            "shards_computed",
            "Shards that were computed for this node, instead of being copied from another",
            computed_shards,
        ),
    ]
}

/// Describes the point at which a peer's log differs from this node's.
fn describe_fork(fork: &Fork) -> ForkResponse {
    ForkResponse {
        node: fork.node.to_string(),
        slot: fork.slot,
        ballot: fork.ballot.map(|ballot| ballot.round),
        leader: fork.ballot.map(|ballot| ballot.node.to_string()),
    }
}

/// Describes this node's state in the current transaction (a round of Paxos), in each of its roles,
/// and how often each signal has occurred.
fn describe_transaction(status: &LogStatus) -> TransactionResponse {
    let transaction = &status.transaction;
    let signal_counts = Signal::ALL.iter().map(|signal| {
        let count = transaction.signals.get(signal).copied().unwrap_or(0);
        (format!("{signal:?}"), count)
    });
    TransactionResponse {
        state: format!("{:?}", transaction.state()),
        since: rfc3339(status.since),
        leader: format!("{:?}", transaction.leader),
        participant: format!("{:?}", transaction.participant),
        asker: format!("{:?}", transaction.asker),
        sender: format!("{:?}", transaction.sender),
        signals: signal_counts.collect(),
    }
}

/// Describes the current voters and leader, and the role of the node `me` among them.
fn describe_epoch(status: &LogStatus, me: NodeId) -> EpochResponse {
    let role = match status.founding {
        None => "none",
        Some(_) if status.epoch.voters.contains(&me) => "voter",
        Some(_) => "learner",
    };
    EpochResponse {
        number: status.epoch.number,
        history: status.founding.map(|founding| founding.id.to_string()),
        voters: status
            .epoch
            .voters
            .iter()
            .map(ToString::to_string)
            .collect(),
        leader: status.leader.map(|node| node.to_string()),
        role: role.to_owned(),
    }
}

fn describe_network(other: &OtherNetwork) -> OtherNetworkResponse {
    OtherNetworkResponse {
        id: other.founding.ancestor().to_string(),
        address: other.address.clone(),
        nodes: other.nodes,
        larger: other.is_larger,
    }
}

/// Describes the size and the state of this node's replica of the log.
fn describe_history(status: &LogStatus, store: &Store) -> Result<HistoryResponse, StoreError> {
    let size = store.log()?.map(|log| log.size()).unwrap_or_default();
    Ok(HistoryResponse {
        messages: size.messages,
        bytes: size.bytes,
        ordered: status.number,
        slot: status.slot,
        pending: status.pending,
        timeline: status.founding.map_or(0, |founding| founding.timeline()),
        catching_up: status.lacks_records,
        no_source: status.has_no_source,
        superseded: status.is_superseded,
        full: !status.has_room,
        period: status.period,
        tail_bytes: status.tail_bytes,
        pins: status.pins,
        apart: status
            .apart
            .iter()
            .chain(status.other_networks.iter().map(|other| &other.founding))
            .map(|founding| founding.id.to_string())
            .collect(),
        ancestor: status.founding.map(|log| log.ancestor().to_string()),
        other_networks: status.other_networks.iter().map(describe_network).collect(),
        pending_merge: status.pending_merge.map(|id| id.to_string()),
        forks: status.forks.iter().map(describe_fork).collect(),
        set_aside: store
            .logs_set_aside()?
            .iter()
            .map(|(founding, _)| founding.id.to_string())
            .collect(),
    })
}

/// Describes this node's standing in its network: how it has joined, and which nodes refuse it.
fn describe_standing(service: &Service, status: &Status) -> Standing {
    let credentials = service.store.identity().node_credentials;
    let entrances = match &credentials {
        Some(credentials) => credentials.entrances.as_slice(),
        None => &[],
    };
    Standing {
        address: service.settings.address.clone(),
        closed: credentials.is_some(),
        refused: status.refused.clone().map(RefusalReason),
        refusals: status
            .refusals
            .iter()
            .map(|(address, why)| (address.clone(), RefusalReason(why.clone())))
            .collect(),
        foreign_callers: status.foreign_callers.clone(),
        network: credentials
            .as_ref()
            .map(|credentials| credentials.network.id.to_string()),
        has_old_secret: credentials
            .as_ref()
            .is_some_and(|credentials| credentials.former.is_some()),
        keeps_earlier_keys: service
            .driver
            .access()
            .is_ok_and(|access| access.keeps_earlier_keys()),
        // The status must also be available while the store cannot be read.
        keys: service.key_standing().unwrap_or_default(),
        founds_if_empty: service.settings.founds_if_empty,
        set_aside: service
            .store
            .set_aside()
            .iter()
            .map(|folder| folder.display().to_string())
            .collect(),
        entrances: entrances
            .iter()
            .map(|entrance| entrance.address.clone())
            .collect(),
    }
}

/// Describes where this node's time comes from, and by how many seconds the wrong clocks of members
/// are off.
fn describe_time(time: NetworkTime, wrong_clocks: &BTreeMap<NodeId, i64>) -> TimeStatus {
    let source = match time {
        NetworkTime::Own => TimeSource::Own,
        NetworkTime::Doubted(Doubt::SmallJump) => TimeSource::Jumped,
        NetworkTime::Doubted(Doubt::Jump) => TimeSource::Unconfirmed,
        NetworkTime::Doubted(Doubt::Dispute) => TimeSource::Disputed,
        NetworkTime::Agreed(_) => TimeSource::Network,
        NetworkTime::Measuring(_) => TimeSource::Measuring,
        NetworkTime::Unknown => TimeSource::Unknown,
    };
    TimeStatus {
        source,
        wrong_clocks: wrong_clocks
            .iter()
            .map(|(id, seconds)| (id.to_string(), *seconds))
            .collect(),
    }
}

/// Describes the damage that the store has found and repaired.
fn describe_damage(store: &Store) -> Damage {
    let counts = store.damage();
    let usage = store.usage();
    Damage {
        missing: usage.damaged,
        suspect: usage.suspects,
        found: counts.blocks,
        replaced: counts.replaced,
        records: counts.records,
        indexes: counts.indexes,
        corrected_bits: counts.corrected_bits,
    }
}

/// Returns the counters of the core under their names in JSON, and the store's number of commits.
fn counters_by_name(counters: &Counters, store: &Store) -> BTreeMap<String, u64> {
    // The round trip through JSON turns the fields of the struct into the entries of a map.
    let mut by_name: BTreeMap<String, u64> = serde_json::to_value(counters)
        .and_then(serde_json::from_value)
        .unwrap_or_default();
    by_name.insert("commits".to_owned(), store.commits());
    by_name
}
