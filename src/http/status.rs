//! The status of this node.

use std::collections::BTreeMap;

use super::State;
use crate::http::errors::HttpError;
use actix_web::web::Data;
use actix_web::{HttpResponse, get};
use gossip_cdn_protocol::history::chain::Fork;
use gossip_cdn_protocol::history::transaction::{Signal, Transaction};
use gossip_cdn_protocol::io::{Counters, HistoryStatus, Status};
use gossip_cdn_protocol::{NodeId, StoreFault};
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_store::{Store, TrafficCounts};
use serde::Serialize;
use utoipa::ToSchema;

use super::auth::MayWrite;
use super::scrub::ScrubShown;
use gossip_cdn_service::Service;

/// The status of a node.
#[derive(Debug, Serialize, ToSchema)]
struct StatusShown {
    /// Its identity.
    id: String,
    /// Its base URL.
    address: String,
    /// Its cluster.
    cluster: String,
    /// Whether only invited nodes can join the network.
    closed: bool,
    /// Why other nodes do not listen to this one, as the last of them said; null if they do.
    refused: Option<String>,
    /// The version of this program.
    version: &'static str,
    /// The number of its life.
    incarnation: u64,
    /// Whether this request may write: it has a token that may, or the node needs none.
    may_write: bool,
    /// Requests whose token crossed a network unencrypted.
    plain_tokens: u64,
    /// Signatures of tokens and shared links that this node had to verify.
    signatures_verified: u64,
    /// Seconds since it started.
    uptime: u64,
    /// Records, tombstones included.
    records: u64,
    /// Live blobs.
    blobs: u64,
    /// Deleted blobs.
    tombstones: u64,
    /// Blobs with concurrent versions, live or deleted.
    conflicts: u64,
    /// Payloads here.
    payloads: u64,
    /// Their bytes.
    payload_bytes: u64,
    /// The root of the record set: equal on nodes with the same records.
    root: String,
    /// Payloads that this node wants but does not have yet.
    wanted: usize,
    /// Live members that have answered this node, it included.
    live_members: usize,
    /// The factor by which this node waits longer for others while it is under strain itself: 1 when well, 8 at worst.
    local_health: u32,
    /// Its bootstrap nodes, and whether the last try to register there succeeded; null before the first.
    bootstraps: BTreeMap<String, Option<bool>>,
    /// Bodies being received.
    uploads: usize,
    /// Whether this node has everything that a majority of the voters of the message history had.
    synchronised: bool,
    /// What the node is doing in the message history.
    transaction: TransactionShown,
    /// The voters of the message history.
    epoch: EpochShown,
    /// The message history on this node.
    history: HistoryShown,
    /// Counters since the start.
    counters: BTreeMap<&'static str, u64>,
    /// Payload bytes from other nodes, counted since the start.
    transfers: BTreeMap<&'static str, u64>,
    /// Copies that do not match their hash.
    damage: Damage,
    /// The running scrub, or the last one.
    scrub: ScrubShown,
    /// The misbehaviour of peers.
    misbehaviour: Vec<Misbehaved>,
    /// The disk under the data folder; null if the system does not tell.
    disk: Option<Disk>,
}

/// What the node is doing in the message history, in the states of the founding table.
#[derive(Debug, Serialize, ToSchema)]
struct TransactionShown {
    /// The first state below that is not Connected.
    state: String,
    /// When the node entered it, in RFC 3339.
    since: String,
    /// Its state as coordinator.
    coordinator: String,
    /// Its state as participant.
    participant: String,
    /// Its state when it asks for an update.
    asker: String,
    /// Its state when it sends updates.
    sender: String,
    /// How often each signal came since the start.
    signals: BTreeMap<String, u64>,
}

/// An epoch of the message history.
#[derive(Debug, Serialize, ToSchema)]
struct EpochShown {
    /// Its number; 0 without a history.
    number: u64,
    /// The history; null without one.
    history: Option<String>,
    /// The voters.
    voters: Vec<String>,
    /// The node whose ballot this node follows.
    coordinator: Option<String>,
    /// voter, learner or none.
    role: &'static str,
}

/// The message history on a node.
#[derive(Debug, Serialize, ToSchema)]
struct HistoryShown {
    /// Messages delivered here.
    messages: u64,
    /// Bytes of their bodies.
    bytes: u64,
    /// Of them, ordered ones.
    ordered: u64,
    /// The last slot decided here.
    slot: u64,
    /// Messages that are known here but not delivered.
    pending: usize,
    /// Other histories whose nodes this node met in the last two minutes.
    apart: Vec<String>,
    /// Histories that this node left.
    set_aside: Vec<String>,
    /// Live members with other messages in a slot than this node; at most 16. Empty unless a node lies or a voter's
    /// disk has forgotten a vote.
    forks: Vec<ForkShown>,
}

/// A member whose order of messages differs from this node's.
#[derive(Debug, Serialize, ToSchema)]
struct ForkShown {
    /// Its node id.
    node: String,
    /// The first slot that differs, once the two nodes have found it.
    slot: Option<u64>,
    /// The round of the ballot in which this node voted on that slot, if it did.
    ballot: Option<u64>,
    /// The coordinator of that ballot.
    coordinator: Option<String>,
}

fn fork(&Fork { node, slot, ballot }: &Fork) -> ForkShown {
    let (ballot, coordinator) = ballot.map(|ballot| (ballot.round, ballot.node.to_string())).unzip();
    ForkShown { node: node.to_string(), slot, ballot, coordinator }
}

fn transaction(told: &HistoryStatus) -> TransactionShown {
    let Transaction { coordinator, participant, asker, sender, since: _, signals } = &told.transaction;
    TransactionShown {
        state: format!("{:?}", told.transaction.state()),
        since: rfc3339(told.since),
        coordinator: format!("{coordinator:?}"),
        participant: format!("{participant:?}"),
        asker: format!("{asker:?}"),
        sender: format!("{sender:?}"),
        signals: Signal::ALL.iter().map(|signal| (format!("{signal:?}"), signals.get(signal).map_or(0, |count| *count))).collect(),
    }
}

fn epoch(told: &HistoryStatus, me: NodeId) -> EpochShown {
    EpochShown {
        number: told.epoch.number,
        history: told.founding.map(|founding| founding.id.to_string()),
        voters: told.epoch.voters.iter().map(ToString::to_string).collect(),
        coordinator: told.coordinator.map(|node| node.to_string()),
        role: match told.founding {
            None => "none",
            Some(_) if told.epoch.voters.contains(&me) => "voter",
            Some(_) => "learner",
        },
    }
}

fn history(told: &HistoryStatus, store: &Store) -> Result<HistoryShown, StoreFault> {
    let size = store.history()?.map(|history| history.size()).unwrap_or_default();
    Ok(HistoryShown {
        messages: size.messages,
        bytes: size.bytes,
        ordered: told.number,
        slot: told.slot,
        pending: told.pending,
        apart: told.apart.iter().map(|founding| founding.id.to_string()).collect(),
        forks: told.forks.iter().map(fork).collect(),
        set_aside: store.histories_set_aside()?.iter().map(|(founding, _)| founding.id.to_string()).collect(),
    })
}

/// The disk under the data folder.
#[derive(Debug, Serialize, ToSchema)]
struct Disk {
    /// Bytes free, the reserve included.
    free: u64,
    /// Bytes of them that uploads leave free.
    reserve: u64,
}

/// Copies of payloads that did not match their hash. They count as missing and are fetched again.
#[derive(Debug, Serialize, ToSchema)]
struct Damage {
    /// Payloads that are missing because of damage: no other node has sent them yet.
    missing: u64,
    /// Copies found damaged since the start.
    found: u64,
    /// Payloads replaced by a good copy since the start.
    replaced: u64,
    /// Records whose row was damaged at the start; other nodes send them again.
    records: u64,
}

fn damage(store: &Store) -> Damage {
    let counts = store.damage();
    Damage { missing: store.usage().damaged, found: counts.payloads, replaced: counts.replaced, records: counts.records }
}

/// How often a peer misbehaved in one way.
#[derive(Debug, Serialize, ToSchema)]
struct Misbehaved {
    /// The node id of the peer, or its IP address if it sent no valid message of this cluster; null for all peers
    /// beyond the limit.
    sender: Option<String>,
    /// The kind of misbehaviour.
    kind: &'static str,
    /// How often.
    count: u64,
}

/// The counts of the core, by node id, and those of the peer routes, by address.
fn misbehaviour(state: &State, told: &Status) -> Vec<Misbehaved> {
    let nodes = told.misbehaviour.iter().map(|((id, kind), count)| {
        let sender = (!id.0.is_nil()).then(|| id.to_string());
        Misbehaved { sender, kind: kind.name(), count: *count }
    });
    let strangers = state.strangers.refused().into_iter().map(|((address, kind), count)| {
        let sender = address.map(|address| address.to_string());
        Misbehaved { sender, kind: kind.name(), count }
    });
    nodes.chain(strangers).collect()
}

/// The same, by kind alone.
pub(super) fn misbehaviour_by_kind(state: &State, told: &Status) -> BTreeMap<&'static str, u64> {
    let mut kinds: BTreeMap<&'static str, u64> = gossip_cdn_protocol::io::Misbehaviour::ALL.iter().map(|kind| (kind.name(), 0)).collect();
    for misbehaved in misbehaviour(state, told) {
        *kinds.entry(misbehaved.kind).or_default() += misbehaved.count;
    }
    kinds
}

/// Shows the status of this node.
#[utoipa::path(tag = "node", responses((status = 200, description = "The status of this node", body = StatusShown)))]
#[get("/status")]
pub(super) async fn status(may_write: Option<MayWrite>, service: Data<Service>, state: Data<State>) -> Result<HttpResponse, HttpError> {
    let told = service.driver.status().await?;
    let usage = service.store.usage();
    let misbehaviour = misbehaviour(&state, &told);
    let answer = StatusShown {
        id: told.id.to_string(),
        address: service.settings.address.clone(),
        cluster: told.cluster,
        refused: told.refused,
        closed: service.store.identity().papers.is_some(),
        version: env!("CARGO_PKG_VERSION"),
        incarnation: told.incarnation,
        may_write: may_write.is_some(),
        plain_tokens: service.auth.plain_tokens.get(),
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
        uploads: service.blobs.uploads_running(),
        synchronised: told.history.synchronised,
        transaction: transaction(&told.history),
        epoch: epoch(&told.history, told.id),
        history: history(&told.history, &service.store)?,
        counters: named(&told.counters).into_iter().chain([("commits", service.store.commits())]).collect(),
        transfers: transfers(&service.store.traffic()).into_iter().map(|(name, _, value)| (name, value)).collect(),
        damage: damage(&service.store),
        scrub: state.scrub.state().into(),
        misbehaviour,
        disk: service.store.disk().ok().map(|disk| Disk { free: disk.free, reserve: disk.reserve }),
    };
    Ok(HttpResponse::Ok().insert_header(("Cache-Control", "no-store")).json(answer))
}

/// The counters of payloads from other nodes: name in JSON and metrics, meaning, value.
pub(super) fn transfers(traffic: &TrafficCounts) -> [(&'static str, &'static str, u64); 6] {
    let TrafficCounts { received, kept, redundant, wrong, parts, resumed } = *traffic;
    [
        ("payload_bytes_received", "Bytes of bodies that carried payloads from other nodes, framing and proofs included", received),
        ("payload_bytes_kept", "Bytes of payloads from other nodes that were verified and kept", kept),
        (
            "payload_bytes_redundant",
            "Bytes of payloads that arrived twice: already here, or in a part that another transfer had taken over",
            redundant,
        ),
        ("payload_bytes_wrong", "Bytes from other nodes that did not match their hash", wrong),
        ("payload_parts", "Parts of large payloads fetched", parts),
        ("payload_bytes_resumed", "Bytes of payloads left from before a restart and not fetched again", resumed),
    ]
}

/// The counters of the core with their names in JSON and metrics.
pub(super) fn named(counters: &Counters) -> Vec<(&'static str, u64)> {
    macro_rules! named {
        ($($name:ident)*) => {{
            // This names every field, so that a new counter cannot be forgotten here.
            let Counters { $($name),* } = *counters;
            vec![$((stringify!($name), $name)),*]
        }};
    }
    named! {
        exchanges exchanges_equal
        reconciliations reconciliations_done reconciliations_refused reconciliation_calls
        items_compared differences_found decode_failures fallbacks calls_failed
        writes records_received conflicts
        fetches payloads_fetched fetches_failed
        stamps_far_ahead refutations
        heartbeats_sent heartbeats_heard heartbeats_ignored
        probes probes_indirect suspicions confirmations suspicions_false deaths
        snapshots snapshot_pages snapshot_records snapshot_partitions_skipped snapshot_pages_served
        keys_taken
    }
}
