//! The status document of a node: the state and the counters of its core and its store.

use std::collections::BTreeMap;

use gossip_cdn_protocol::io::{Counters, LogStatus, Status};
use gossip_cdn_protocol::log::chain::Fork;
use gossip_cdn_protocol::log::transaction::{Signal, Transaction};
use gossip_cdn_protocol::model::time::Doubt;
use gossip_cdn_protocol::{NetworkTime, NodeId, StoreError, WallTime, wire};
use gossip_cdn_runtime::gossip::Strangers;
use gossip_cdn_schema::cache::CacheResponse;
use gossip_cdn_schema::status::{
    Damage, Disk, EpochResponse, ForkResponse, HistoryResponse, JobState, Misbehaved,
    RefusalReason, ScrubResponse, Standing, StatusResponse, TimeSource, TimeStatus,
    TransactionResponse,
};
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_server::endpoints::Ready;
use gossip_cdn_store::{Store, TrafficCounts};

use crate::{Error, Service};

/// The parts of the status that come from outside the service: from the request, and from the
/// layers above.
#[derive(Debug)]
pub struct Surroundings {
    /// Whether the client may upload.
    pub may_write: bool,
    /// When the certificate for clients expires; `None` if the node is not meant to have one.
    pub certificate_expiry: Option<WallTime>,
    /// The HTTP cache, as far as the client may see it.
    pub cache: CacheResponse,
    /// The progress of the scrub.
    pub scrub: ScrubResponse,
    /// The states of the background jobs, by their names.
    pub jobs: BTreeMap<String, JobState>,
}

impl Service {
    /// The status of this node. `strangers` has the requests that the peer routes have refused.
    pub async fn status(
        &self,
        ready: &Ready,
        strangers: &Strangers,
        surroundings: Surroundings,
    ) -> Result<StatusResponse, Error> {
        let status = self.driver.status().await?;
        let usage = self.store.usage();
        let misbehaviour = misbehaviour(strangers, &status);
        let standing = standing(self, &status);
        Ok(StatusResponse {
            id: status.id.to_string(),
            name: self.settings.name.clone(),
            cluster: status.cluster,
            standing,
            unready: self.obstacle(ready).await?.map(|(state, _)| state),
            reachability: status.reachability.into(),
            blocked_callers: status
                .blocked_callers
                .iter()
                .map(ToString::to_string)
                .collect(),
            uncallable: status.uncallable,
            stalled_links: self.links.stalled(),
            exposed: self.settings.is_exposed,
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
            lacks_certificate: surroundings
                .certificate_expiry
                .is_some_and(|expiry| expiry <= self.now()),
            signatures_verified: self.auth.signatures_verified.get(),
            uptime: self.uptime().as_secs(),
            records: status.root.count,
            blobs: usage.live_blobs,
            tombstones: usage.tombstones,
            dropped: usage.dropped,
            conflicts: usage.conflicts,
            blocks: usage.blocks,
            block_bytes: status.block_bytes,
            root: status.root.to_string(),
            wanted: status.wanted,
            live_members: status.live_members,
            local_health: status.local_health,
            bootstraps: status.bootstraps,
            cache: surroundings.cache,
            uploads: self.blobs.uploads_running(),
            synchronised: status.log.synchronised,
            transaction: transaction(&status.log),
            epoch: epoch(&status.log, status.id),
            history: history(&status.log, &self.store)?,
            counters: named(&status.counters)
                .into_iter()
                .chain([("commits".to_owned(), self.store.commits())])
                .collect(),
            transfers: transfer_counters(&self.store.traffic())
                .into_iter()
                .map(|(name, _, value)| (name.to_owned(), value))
                .collect(),
            time: time(status.time, &status.wrong_clocks),
            damage: damage(&self.store),
            scrub: surroundings.scrub,
            jobs: surroundings.jobs,
            misbehaviour,
            disks: self.disks(),
            disk: self.store.file_system().ok().map(|disk| Disk {
                free: disk.free,
                reserve: disk.reserve,
                headroom: disk.headroom,
            }),
        })
    }
}

/// The misbehaviour that the core has counted by node id, and that the peer routes have counted by
/// address.
pub fn misbehaviour(strangers: &Strangers, status: &Status) -> Vec<Misbehaved> {
    let nodes = status.misbehaviour.iter().map(|((id, kind), count)| {
        let sender = (!id.0.is_nil()).then(|| id.to_string());
        Misbehaved {
            sender,
            kind: kind.name().to_owned(),
            count: *count,
        }
    });
    let strangers = strangers
        .refused()
        .into_iter()
        .map(|((address, kind), count)| {
            let sender = address.map(|address| address.to_string());
            Misbehaved {
                sender,
                kind: kind.name().to_owned(),
                count,
            }
        });
    nodes.chain(strangers).collect()
}

/// The counters of blocks from other nodes: name in JSON and metrics, meaning, value.
pub fn transfer_counters(traffic: &TrafficCounts) -> [(&'static str, &'static str, u64); 7] {
    let TrafficCounts {
        received,
        kept,
        redundant,
        wrong,
        parts,
        resumed,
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
            "block_bytes_resumed",
            "Bytes of partial transfers that were reused after a restart",
            resumed,
        ),
        (
            "shards_computed",
            "Shards that were computed for this node, instead of being copied from another",
            computed_shards,
        ),
    ]
}

fn fork(&Fork { node, slot, ballot }: &Fork) -> ForkResponse {
    let (ballot, leader) = ballot
        .map(|ballot| (ballot.round, ballot.node.to_string()))
        .unzip();
    ForkResponse {
        node: node.to_string(),
        slot,
        ballot,
        leader,
    }
}

fn transaction(status: &LogStatus) -> TransactionResponse {
    let Transaction {
        leader,
        participant,
        asker,
        sender,
        since: _,
        signals,
    } = &status.transaction;
    TransactionResponse {
        state: format!("{:?}", status.transaction.state()),
        since: rfc3339(status.since),
        leader: format!("{leader:?}"),
        participant: format!("{participant:?}"),
        asker: format!("{asker:?}"),
        sender: format!("{sender:?}"),
        signals: Signal::ALL
            .iter()
            .map(|signal| {
                (
                    format!("{signal:?}"),
                    signals.get(signal).map_or(0, |count| *count),
                )
            })
            .collect(),
    }
}

fn epoch(status: &LogStatus, me: NodeId) -> EpochResponse {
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
        role: match status.founding {
            None => "none",
            Some(_) if status.epoch.voters.contains(&me) => "voter",
            Some(_) => "learner",
        }
        .to_owned(),
    }
}

fn history(status: &LogStatus, store: &Store) -> Result<HistoryResponse, StoreError> {
    let size = store
        .log()?
        .map(|history| history.size())
        .unwrap_or_default();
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
            .map(|founding| founding.id.to_string())
            .collect(),
        forks: status.forks.iter().map(fork).collect(),
        set_aside: store
            .logs_set_aside()?
            .iter()
            .map(|(founding, _)| founding.id.to_string())
            .collect(),
    })
}

fn standing(service: &Service, status: &Status) -> Standing {
    let credentials = service.store.identity().node_credentials;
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
        founds_if_empty: service.settings.founds_if_empty,
        set_aside: service
            .store
            .set_aside()
            .iter()
            .map(|folder| folder.display().to_string())
            .collect(),
        entrances: credentials
            .into_iter()
            .flat_map(|credentials| credentials.entrances)
            .map(|entrance| entrance.address)
            .collect(),
    }
}

fn time(time: NetworkTime, wrong_clocks: &BTreeMap<NodeId, i64>) -> TimeStatus {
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

fn damage(store: &Store) -> Damage {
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

/// The counters of the core with their names in JSON.
fn named(counters: &Counters) -> BTreeMap<String, u64> {
    serde_json::to_value(counters)
        .and_then(serde_json::from_value)
        .unwrap_or_default()
}
