//! Replica placement: decides which nodes store each block (file content), and maintains the
//! replication factor.
//!
//! Each block of a file is a block of its own, with replicas of its own.
//!
//! Every node stores all metadata records, but the bytes of a block are stored only by its
//! **replicas**. The replication factor (the `copies` setting) says how many replicas there are,
//! and [rendezvous hashing](crate::model::layout::rendezvous) selects them. With an erasure code,
//! the replicas of a large block have a **shard** each instead (`coding`). A **piece** is a whole
//! copy or a shard.
//!
//! `Placement` is the state machine that repairs missing copies, hands off surplus ones, tracks the
//! capacity of nodes and enforces quotas. Beside it, [`transfer`] schedules downloads from peers
//! and [`acks`] counts the copies of a write.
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
use self::repair_queue::RepairQueue;
use self::replica_count::ReplicaCount;
use self::second_copy::SecondCopies;
pub(crate) use self::second_copy::SecondNode;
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

/// So many nodes behind the replicas are likely holders too: they were replicas before others
/// joined.
const FORMER: usize = 2;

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
    /// For that client, or for a repair round.
    ReplicaCount(Option<ClientCall>),
    /// The question with that number.
    Handoff(u64),
}

/// What to do when a persist is on disk.
#[derive(Debug, Default)]
struct Pending {
    /// The client that changed the layout.
    arranged: Option<ClientCall>,
    /// The persist hands off copies, so their marks end with it.
    unmarks: bool,
    /// The blocks whose keeping it changes. A repair round meanwhile has seen their old state, so
    /// they get another.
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
        )
    }

    /// Whether a timeout says that the peer may be down. A layout spreads news about members, so
    /// its failures would feed on each other, and a replica may still be reading a large block.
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
    members: Option<u64>,
    /// The guests that were overdrawn at the last capacity check. A sweep follows each change.
    overdrawn: BTreeSet<OwnerId>,
    /// Since when this node has missed each candidate that is not live.
    absent: BTreeMap<NodeId, Instant>,
    /// Only other nodes can repair a block, for example because this one has no room. Its next
    /// offer makes them look.
    needs_relief: bool,
    /// Whether the store had shards at the last look. They need repair rounds even if this node
    /// keeps everything.
    has_shards: bool,
    /// How many suspects had come back late at the last look. A sweep follows each change, and
    /// hands off the surplus ones.
    late_returns: u64,
    repair_queue: RepairQueue,
    shard_queue: ShardQueue,
    /// One for each client that waits, and under `None` that of the repair round under way.
    counts: BTreeMap<Option<ClientCall>, ReplicaCount>,
    handoff: Handoff,
    second_copies: SecondCopies,
    /// Its persists that are not on disk yet.
    persists: BTreeMap<PersistId, Pending>,
    next_capacity_check: Instant,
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

    /// When the next repair round may begin. One repair round runs at a time, with the handoff that
    /// follows from it.
    fn repair_due(&self) -> Option<Instant> {
        let is_free = !self.counts.contains_key(&None) && !self.handoff.is_under_way();
        self.repair_queue
            .deadline()
            .filter(|_| is_free)
            .map(|at| at.max(self.next_round))
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        let round = self.repair_due().or(self.handoff.deadline());
        [
            round,
            self.second_copies.deadline(),
            self.shard_queue.deadline(self.next_fetch),
        ]
        .into_iter()
        .flatten()
        .min()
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

    /// How far placement is.
    pub(crate) fn status(&self) -> PlacementStatus {
        let Placement {
            repair_queue,
            candidates,
            ..
        } = self;
        let (open, short) = repair_queue.counts();
        PlacementStatus {
            settings: self.settings(),
            candidates: candidates.clone(),
            short,
            open,
            is_sweeping: repair_queue.is_sweeping(),
        }
    }

    /// The other live nodes at which placement may have put a block, the likeliest first; `None`
    /// if this node is to keep everything.
    pub(crate) fn likely_holders(
        &self,
        members: &Membership,
        hash: ContentHash,
        size: u64,
    ) -> Option<Vec<NodeId>> {
        let copies = self.copies?;
        let ranking = Ranking::new(hash, &self.candidates);
        let mut holders = self.possible_replicas(&ranking, copies, size);
        let former = ranking.replicas(FORMER, |candidate| !holders.contains(&candidate.id));
        holders.extend(
            self.candidates
                .iter()
                .filter(|candidate| !candidate.offer.gives())
                .map(|candidate| candidate.id)
                .chain(former),
        );
        holders.retain(|id| members.is_live(*id));
        Some(holders)
    }

    /// The nodes that may have to keep a piece of a block, whether it is coded or not.
    fn possible_replicas(&self, ranking: &Ranking<'_>, copies: usize, size: u64) -> Vec<NodeId> {
        let mut replicas = ranking.possible_replicas(copies, size);
        for id in self
            .code_for_size(size)
            .into_iter()
            .flat_map(|code| self.possible_replicas_with(code, ranking, size))
        {
            if !replicas.contains(&id) {
                replicas.push(id);
            }
        }
        replicas
    }

    /// Whether this node has to keep a block that no full node keeps already. If one does, a
    /// repair round ends the extra copy.
    pub(crate) fn is_replica(&self, me: NodeId, hash: ContentHash, size: u64) -> bool {
        let is_able = |candidate: &Candidate| candidate.offer.fits(size);
        self.copies.is_none_or(|copies| {
            Ranking::new(hash, &self.candidates)
                .replicas(copies, is_able)
                .contains(&me)
        })
    }

    /// The peers to ask for acks of a version: its replicas, if only the nodes that answer count.
    /// `None` if any peer will do.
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
            candidate.offer.fits(size) && members.is_probed(candidate.id)
        }))
    }

    /// The peers that keep a block, if only this node and the able peers count. `None` if every
    /// node keeps everything. A write sends its further copies to these peers, so that no copy has
    /// to move afterwards.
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

    /// A peer wants an ack. This node keeps the block even if it is no replica, until the replicas
    /// have it.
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
        let Some(missing) = cx.records.promised_block(ack)? else {
            return Ok(());
        };
        if self.is_beyond_share(cx.members, cx.records.store(), key, 0) {
            return Ok(());
        }
        match cx.records.store().copy(missing.hash)? {
            None => _ = cx.transfers.want(missing, &[from], None, cx.now.instant),
            Some(copy) if copy.is_kept => {}
            Some(_) => {
                let persist_id = PersistId(cx.ids.next());
                let keeping = vec![(missing.hash, KeepingChange::Keep)];
                self.persists.insert(
                    persist_id,
                    Pending {
                        changed: vec![missing.hash],
                        ..Pending::default()
                    },
                );
                cx.effects.push(Effect::Persist(
                    Persist {
                        id: persist_id,
                        keeping,
                        ..Persist::default()
                    },
                    Some(key),
                ));
            }
        }
        Ok(())
    }

    /// A transfer has brought a block.
    pub(crate) fn on_fetched(
        &mut self,
        now: Instant,
        records: &Records<impl Store>,
        hash: ContentHash,
    ) {
        // The settings may have changed while a block came as cache.
        if self.needs_repair() || self.fingerprint.is_some() && records.keeps(hash) == Ok(false) {
            self.repair_queue.note(hash, now);
        }
    }

    /// No node could provide a block. A repair round wants it again if this node still has to
    /// keep it.
    pub(crate) fn on_no_holder(&mut self, now: Instant, hash: ContentHash) {
        self.repair_queue.include(hash, now);
    }

    /// A call has ended; `answer` is `None` if it failed.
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
            PlacementPurpose::Layout => {}
            PlacementPurpose::ReplicaCount(client) => self.on_counted(peer, client, keeps),
            PlacementPurpose::Handoff(number) => {
                self.handoff
                    .on_answer(peer, number, keeps.unwrap_or_default())
            }
        }
    }

    fn persist(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        persist: Persist,
        mut pending: Pending,
    ) {
        let persist_id = PersistId(cx.ids.next());
        pending
            .changed
            .extend(persist.keeping.iter().map(|(hash, _)| *hash));
        self.persists.insert(persist_id, pending);
        cx.effects.push(Effect::Persist(
            Persist {
                id: persist_id,
                ..persist
            },
            None,
        ));
    }

    /// Any persist of the node is on disk. The blocks of its records, `keys`, go in the repair
    /// queue.
    pub(crate) fn on_persisted(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        persist_id: PersistId,
        keys: &[RecordKey],
    ) -> Result<(), StoreError> {
        let pending = self.persists.remove(&persist_id).unwrap_or_default();
        cx.effects.extend(
            pending
                .arranged
                .map(|call| Effect::Output(Output::Reply(call, Reply::Layout(Ok(()))))),
        );
        if pending.unmarks {
            self.handoff.unmark();
        }
        let needs_repair = self.needs_repair();
        for key in keys.iter().filter(|_| needs_repair) {
            for block in cx.records.record(*key)?.blocks() {
                self.repair_queue.note(block.hash, cx.now.instant);
            }
        }
        pending
            .changed
            .into_iter()
            .for_each(|hash| self.repair_queue.note(hash, cx.now.instant));
        Ok(())
    }

    /// An upload or a pin may have turned a cached copy into a kept one, although no new version
    /// names it.
    pub(crate) fn reconsider(&mut self, hash: ContentHash, now: Instant) {
        if self.needs_repair() {
            self.repair_queue.note(hash, now);
        }
    }

    /// A persist of the node will never be on disk.
    pub(crate) fn on_persist_failed(&mut self, persist_id: PersistId, out: &mut Outbox) {
        let client = self
            .persists
            .remove(&persist_id)
            .and_then(|pending| pending.arranged);
        out.extend(
            client.map(|call| Output::Reply(call, Reply::Layout(Err(LayoutError::Stopped)))),
        );
    }

    /// The node stops, so clients get no count and peers no answer.
    pub(crate) fn stop(&mut self, out: &mut Outbox) {
        out.extend(
            std::mem::take(&mut self.counts)
                .into_keys()
                .flatten()
                .map(|call| Output::Reply(call, Reply::Count(None))),
        );
        self.handoff.refuse_all(out);
    }
}
