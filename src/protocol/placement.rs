//! Replica placement: decides which nodes store each block (file content), and maintains the
//! replication factor.
//!
//! Each block of a file is placed separately, so it has its own replicas.
//!
//! Every node stores all metadata records, but the bytes of a block are stored only by its
//! **replicas**. The replication factor (the `copies` setting) says how many replicas there are,
//! and [rendezvous hashing](crate::model::layout::rendezvous) selects them. With an erasure code,
//! the replicas of a large block have a **shard** each instead (`coding`). A **piece** is a whole
//! copy or a shard.
//!
//! `Placement` is the state machine that repairs missing copies, hands off surplus ones, tracks the
//! capacity of nodes and enforces quotas. Beside it, [`transfer`] schedules downloads from peers
//! and [`acks`] counts the copies of a write. A new block is pushed to its replicas (`pushes`), and
//! a replica that gets no push fetches it.
//!
//! 1. The layout consists of the replication settings and each node's capacity. Nodes with the same
//!    layout compute the same replicas. Nodes whose layouts differ may move more data than
//!    necessary, but lose none: a node gives up a replica only in a handoff, after enough other
//!    nodes have confirmed their replicas.
//! 2. If every node has to store every block, for example because there are no more nodes than
//!    `copies`, `Placement::copies` is `None`. No repair is needed then: each node simply fetches
//!    every block that it lacks.

pub mod acks;
mod coding;
mod handoff;
mod offers;
mod pushes;
mod quota;
pub mod recipe;
mod repair;
mod repair_queue;
mod replica_count;
mod second_copy;
mod shard_queue;
pub mod transfer;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::rngs::ChaCha8Rng;

use self::handoff::Handoff;
pub(crate) use self::pushes::PushTarget;
use self::pushes::Pushes;
use self::repair_queue::RepairQueue;
use self::replica_count::ReplicaCount;
use self::second_copy::SecondCopies;
use self::shard_queue::ShardQueue;
use self::transfer::Transfers;
use crate::calls::{ClientCall, PeerCall, PersistId, Sequence, Target};
use crate::io::{Outbox, Output, Persist, Reply};
use crate::membership::Membership;
use crate::model::error::StoreError;
use crate::model::ids::{ContentHash, NodeId};
use crate::model::item::RecordKey;
use crate::model::layout::code::Code;
use crate::model::layout::rendezvous::{Candidate, Ranking};
use crate::model::layout::retention::KeepingChange;
use crate::model::layout::{
    Layout, LayoutError, NetworkSettings, PlacementConfig, PlacementStatus,
};
use crate::model::owner::OwnerId;
use crate::model::time::{Instant, Now};
use crate::store::{Missing, Store};
use crate::sync::records::Records;
use crate::wire::{Ack, Answer, Request};

/// This many nodes that rank just below the replicas are likely holders too, because they were
/// replicas before other nodes joined.
const FORMER_REPLICAS: usize = 2;

/// The key in `Placement::counts` of the repair round's count, for which no client waits.
const REPAIR_ROUND: Option<ClientCall> = None;

/// What [`Placement`] borrows from its node for one step.
pub(crate) struct Context<'a, S> {
    pub(crate) now: Now,
    pub(crate) members: &'a Membership,
    pub(crate) records: &'a Records<S>,
    pub(crate) transfers: &'a mut Transfers,
    pub(crate) rng: &'a mut ChaCha8Rng,
    pub(crate) ids: &'a mut Sequence,
    /// What the node has to do after the step, in this order.
    pub(crate) effects: Vec<Effect>,
}

/// What [`Placement`] asks its node to do.
pub(crate) enum Effect {
    /// Call that peer, and report the result with [`Placement::on_answer`].
    Call(Target, Request, NodeId, PlacementPurpose),
    /// Make this durable, and report it with [`Placement::on_persisted`]. Acks may then be due for
    /// that record.
    Persist(Persist, Option<RecordKey>),
    Answer(PeerCall, Answer),
    /// Push that record to a peer, and ask for that ack.
    Push(NodeId, RecordKey, Ack),
    /// A client waits for this peer: see [`crate::membership::pings`].
    Watch(NodeId),
    /// Add to the debt of a peer's owner: see [`crate::membership::allowance`].
    Charge(NodeId, Duration),
    Output(Output),
}

/// The purpose of a call. The node hands it back with the result.
#[derive(Debug, Clone, Copy)]
pub(crate) enum PlacementPurpose {
    Layout,
    /// A replica count for that client, or for a repair round if it is `None`.
    ReplicaCount(Option<ClientCall>),
    /// The handoff question with that number.
    Handoff(u64),
    /// The push of one large block, or of several small ones.
    Push {
        is_large: bool,
    },
}

/// What to do when a persist is on disk.
#[derive(Debug, Default)]
struct PendingPersist {
    /// The client that changed the layout, and waits for a reply.
    client: Option<ClientCall>,
    /// Whether the persist hands off copies, whose marks are then removed.
    ends_handoff: bool,
    /// The blocks whose local state the persist changes. A repair round in the meantime has seen
    /// their old state, so they are checked again.
    changed: Vec<ContentHash>,
}

impl<S> Context<'_, S> {
    fn me(&self) -> NodeId {
        self.members.me().id
    }

    fn output(&mut self, output: Output) {
        self.effects.push(Effect::Output(output));
    }

    /// Calls a peer. Returns false if its address is unknown.
    fn call(&mut self, peer: NodeId, request: Request, purpose: PlacementPurpose) -> bool {
        let Some(target) = self.members.target(peer) else {
            return false;
        };
        self.effects
            .push(Effect::Call(target, request, peer, purpose));
        true
    }
}

impl PlacementPurpose {
    /// Whether the answer is of the kind that this call expects.
    pub(crate) fn expects(self, answer: &Answer) -> bool {
        matches!(
            (self, answer),
            (Self::Layout, Answer::Layout(_))
                | (Self::ReplicaCount(_) | Self::Handoff(_), Answer::Keeps(_))
                | (Self::Push { .. }, Answer::Taken(_))
        )
    }

    /// Returns whether a timeout of this call suggests that the peer is down.
    ///
    /// Layout calls do not count: they spread news about members, so one failure would cause
    /// further ones. Handoff calls do not count because the peer may still be reading a large
    /// block.
    pub(crate) fn detects_failures(self) -> bool {
        matches!(self, Self::ReplicaCount(_))
    }
}

/// The state machine that keeps the right blocks on this node.
#[derive(Debug, Default)]
pub(crate) struct Placement {
    config: PlacementConfig,
    layout: Layout,
    /// The fingerprint of the layout.
    fingerprint: Option<u32>,
    /// How many nodes keep a block; `None` if this node keeps everything.
    copies: Option<usize>,
    /// The code of the settings from which the candidates were derived.
    code: Option<Code>,
    candidates: Vec<Candidate>,
    /// The fingerprint of the members from which the candidates were derived.
    members_fingerprint: Option<u64>,
    /// The guests that were overdrawn at the last capacity check. A sweep follows each change.
    overdrawn: BTreeSet<OwnerId>,
    /// Since when this node has missed each candidate that is not live.
    absent: BTreeMap<NodeId, Instant>,
    /// Whether some block can be repaired only by other nodes, for example because this node has no
    /// room. This node then makes a new offer, which makes the other nodes check their blocks.
    needs_relief: bool,
    /// Whether the store had shards at the last capacity check. They need repair rounds even if
    /// this node keeps everything.
    has_shards: bool,
    /// How many suspect pieces had come back late at the last capacity check. A sweep follows each
    /// change, and hands off the surplus ones.
    late_returns: u64,
    repair_queue: RepairQueue,
    shard_queue: ShardQueue,
    /// The replica counts under way: one for each waiting client, and one for [`REPAIR_ROUND`].
    counts: BTreeMap<Option<ClientCall>, ReplicaCount>,
    handoff: Handoff,
    second_copies: SecondCopies,
    pushes: Pushes,
    /// The persists of placement that are not on disk yet.
    persists: BTreeMap<PersistId, PendingPersist>,
    next_capacity_check: Instant,
    /// No repair round begins before this time.
    next_round: Instant,
    /// When the repair rate allows the next fetch.
    next_fetch: Instant,
}

impl Placement {
    pub(crate) fn new(config: PlacementConfig, layout: Layout) -> Self {
        Self {
            config,
            fingerprint: layout.fingerprint(),
            layout,
            ..Self::default()
        }
    }

    /// Returns when the next repair round may begin. Returns `None` if nothing is queued, or if the
    /// previous round or its handoff is still under way.
    fn next_repair_round(&self) -> Option<Instant> {
        if self.counts.contains_key(&REPAIR_ROUND) || self.handoff.is_under_way() {
            return None;
        }
        let queue_deadline = self.repair_queue.deadline()?;
        Some(queue_deadline.max(self.next_round))
    }

    /// Returns the next time at which placement has work to do.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let deadlines = [
            self.next_repair_round().or(self.handoff.deadline()),
            self.second_copies.deadline(),
            self.pushes.deadline(),
            self.shard_queue.deadline(self.next_fetch),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Whether changes of blocks need repair rounds.
    fn needs_repair(&self) -> bool {
        self.copies.is_some() || self.has_shards
    }

    /// How many nodes keep a block; `None` if this node keeps everything.
    pub(crate) fn copies(&self) -> Option<usize> {
        self.copies
    }

    pub(crate) fn layout(&self) -> &Layout {
        &self.layout
    }

    /// See [`Layout::fingerprint`].
    pub(crate) fn fingerprint(&self) -> Option<u32> {
        self.fingerprint
    }

    /// The settings of the network, as far as this node knows.
    pub(crate) fn settings(&self) -> NetworkSettings {
        self.layout.settings.unwrap_or_default()
    }

    /// Returns the settings, the candidates and the progress of repair.
    pub(crate) fn status(&self) -> PlacementStatus {
        PlacementStatus {
            settings: self.settings(),
            candidates: self.candidates.clone(),
            short: self.repair_queue.under_replicated_count(),
            open: self.repair_queue.queued_count(),
            is_sweeping: self.repair_queue.is_sweeping(),
        }
    }

    /// Returns the other live nodes at which placement may have put a block, the likeliest first:
    /// its possible replicas, the nodes that are being drained, and its former replicas. Returns
    /// `None` if this node keeps everything.
    pub(crate) fn likely_holders(
        &self,
        members: &Membership,
        hash: ContentHash,
        size: u64,
    ) -> Option<Vec<NodeId>> {
        let copies = self.copies?;
        let ranking = Ranking::new(hash, &self.candidates);
        let mut holders = self.possible_replicas(&ranking, copies, size);
        let former_replicas = ranking.replicas(FORMER_REPLICAS, |candidate| {
            !holders.contains(&candidate.id)
        });
        let draining = self
            .candidates
            .iter()
            .filter(|candidate| !candidate.offer.gives());

        holders.extend(draining.map(|candidate| candidate.id));
        holders.extend(former_replicas);
        holders.retain(|id| members.is_live(*id));
        Some(holders)
    }

    /// Returns the nodes that may have to keep a piece of a block, whether it is erasure-coded or
    /// not.
    fn possible_replicas(&self, ranking: &Ranking<'_>, copies: usize, size: u64) -> Vec<NodeId> {
        let mut replicas = ranking.possible_replicas(copies, size);
        if let Some(code) = self.code_for_size(size) {
            for id in self.possible_coded_replicas(code, ranking, size) {
                if !replicas.contains(&id) {
                    replicas.push(id);
                }
            }
        }
        replicas
    }

    /// Returns whether `me` is a replica of a block, among the nodes that have room for it.
    ///
    /// A full node may keep the block already. A repair round then removes the extra copy.
    pub(crate) fn is_replica(&self, me: NodeId, hash: ContentHash, size: u64) -> bool {
        let Some(copies) = self.copies else {
            // Every node keeps everything.
            return true;
        };
        let ranking = Ranking::new(hash, &self.candidates);
        let replicas = ranking.replicas(copies, |candidate| candidate.offer.fits(size));
        replicas.contains(&me)
    }

    /// Returns the peers to ask for `ack`: the replicas of its block, chosen among the nodes that
    /// have room and are not suspected of being down. Returns `None` if any peer will do.
    pub(crate) fn receivers(
        &self,
        members: &Membership,
        records: &Records<impl Store>,
        ack: Ack,
    ) -> Result<Option<Vec<NodeId>>, StoreError> {
        if self.copies.is_none() {
            return Ok(None);
        }
        let Some(Missing { hash, size, .. }) = records.promised_block(ack)? else {
            return Ok(None);
        };
        Ok(self.other_replicas(members, hash, |candidate| {
            candidate.offer.fits(size) && members.is_responsive(candidate.id)
        }))
    }

    /// Chooses the replicas of a block among this node and the candidates that pass `is_able`, and
    /// returns them without this node. Returns `None` if every node keeps everything.
    ///
    /// A write sends its further copies to these peers, so that no copy has to move afterwards.
    fn other_replicas(
        &self,
        members: &Membership,
        hash: ContentHash,
        is_able: impl Fn(&Candidate) -> bool,
    ) -> Option<Vec<NodeId>> {
        let copies = self.copies?;
        let me = members.me().id;
        let mut replicas = Ranking::new(hash, &self.candidates)
            .replicas(copies, |candidate| candidate.id == me || is_able(candidate));
        replicas.retain(|id| *id != me);
        Some(replicas)
    }

    /// Makes this node keep the block for which `from` wants an ack, even if this node is no
    /// replica. It hands the copy off when the replicas have theirs.
    pub(crate) fn keep_for_ack(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        from: NodeId,
        key: RecordKey,
        ack: Ack,
    ) -> Result<(), StoreError> {
        if self.copies.is_none() {
            return Ok(());
        }
        let Some(block) = cx.records.promised_block(ack)? else {
            return Ok(());
        };
        if self.is_over_quota(cx.members, cx.records.store(), key, 0) {
            return Ok(());
        }

        match cx.records.store().copy(block.hash)? {
            None if self.expects_push(cx.records.store(), block.hash) => {}
            None => {
                cx.transfers.want(block, &[from], None, cx.now.instant);
            }
            Some(copy) if copy.is_kept => {}
            Some(_) => self.keep_cached_copy(cx, block.hash, key),
        }
        Ok(())
    }

    /// Turns a cached copy into a kept one. The acks of the record `key` may be due afterwards.
    fn keep_cached_copy(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        hash: ContentHash,
        key: RecordKey,
    ) {
        let persist = Persist {
            id: PersistId(cx.ids.next()),
            keeping: vec![(hash, KeepingChange::Keep)],
            ..Persist::default()
        };
        let pending = PendingPersist {
            changed: vec![hash],
            ..PendingPersist::default()
        };
        self.persists.insert(persist.id, pending);
        cx.effects.push(Effect::Persist(persist, Some(key)));
    }

    /// Queues a newly fetched block for a repair round, if it may need one.
    pub(crate) fn on_fetched(
        &mut self,
        now: Instant,
        records: &Records<impl Store>,
        hash: ContentHash,
    ) {
        // A block that was fetched only as a cached copy may have to be kept after all, because the
        // settings may have changed during the transfer.
        let came_as_cache = || self.fingerprint.is_some() && records.keeps(hash) == Ok(false);
        if self.needs_repair() || came_as_cache() {
            self.repair_queue.check_soon(hash, now);
        }
    }

    /// Queues a block that no node could provide. A repair round fetches it again if this node
    /// still has to keep it.
    pub(crate) fn on_no_holder(&mut self, now: Instant, hash: ContentHash) {
        self.repair_queue.ensure_queued(hash, now);
    }

    /// Handles the result of a call to `peer`. `answer` is `None` if the call failed.
    pub(crate) fn on_answer(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        peer: NodeId,
        purpose: PlacementPurpose,
        answer: Option<Answer>,
    ) {
        let keeps = match answer {
            Some(Answer::Layout(theirs)) => return self.merge_layout(cx, peer, theirs),
            Some(Answer::Keeps(keeps)) => Some(keeps),
            Some(_) | None => None,
        };
        match purpose {
            // An answer with a layout was merged above, and a failed call needs no action.
            PlacementPurpose::Layout => {}
            PlacementPurpose::ReplicaCount(client) => self.on_counted(peer, client, keeps),
            PlacementPurpose::Push { is_large } => self.pushes.on_ended(peer, is_large),
            PlacementPurpose::Handoff(number) => {
                self.handoff
                    .on_answer(peer, number, keeps.unwrap_or_default())
            }
        }
    }

    /// Gives `persist` an id and sends it to the disk. `pending` says what to do when it is
    /// durable.
    fn persist(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        mut persist: Persist,
        mut pending: PendingPersist,
    ) {
        persist.id = PersistId(cx.ids.next());
        let changed_blocks = persist.keeping.iter().map(|(hash, _)| *hash);
        pending.changed.extend(changed_blocks);
        self.persists.insert(persist.id, pending);
        cx.effects.push(Effect::Persist(persist, None));
    }

    /// Finishes the work that waited for a persist, and queues the blocks that it affects for a
    /// repair round. The node calls this for all its persists; `keys` are the records that were
    /// written.
    pub(crate) fn on_persisted(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        persist_id: PersistId,
        keys: &[RecordKey],
    ) -> Result<(), StoreError> {
        let pending = self.persists.remove(&persist_id).unwrap_or_default();
        if let Some(call) = pending.client {
            cx.output(Output::Reply(call, Reply::Layout(Ok(()))));
        }
        if pending.ends_handoff {
            self.handoff.unmark();
        }

        if self.needs_repair() {
            for key in keys {
                for block in cx.records.record(*key)?.blocks() {
                    self.repair_queue.check_new(block.hash, cx.now.instant);
                }
            }
        }
        for hash in pending.changed {
            self.repair_queue.check_soon(hash, cx.now.instant);
        }
        Ok(())
    }

    /// Queues a block that an upload, a push or a pin may have brought to this node, or turned from
    /// cache into a kept copy. It gets a repair round unless this node has just what it should.
    pub(crate) fn reconsider(&mut self, hash: ContentHash, now: Instant) {
        if self.needs_repair() {
            self.repair_queue.check_new(hash, now);
        }
    }

    /// Forgets a persist that will never be on disk, and sends an error to the client that waits
    /// for it.
    pub(crate) fn on_persist_failed(&mut self, persist_id: PersistId, out: &mut Outbox) {
        if let Some(pending) = self.persists.remove(&persist_id)
            && let Some(call) = pending.client
        {
            let reply = Reply::Layout(Err(LayoutError::Stopped));
            out.push(Output::Reply(call, reply));
        }
    }

    /// Fails the replica counts of clients and the handoff questions of peers, because the node
    /// stops.
    pub(crate) fn stop(&mut self, out: &mut Outbox) {
        // The count of a repair round has the key `None`, and no client to answer.
        let clients = std::mem::take(&mut self.counts).into_keys().flatten();
        for call in clients {
            out.push(Output::Reply(call, Reply::Count(None)));
        }
        self.handoff.refuse_all(out);
    }
}
