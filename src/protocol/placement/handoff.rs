//! Handoff: safely drops a surplus copy of a block (file content), for example during
//! rebalancing. It becomes a cached copy, which may be evicted. While a block is
//! referenced, this is the only way to give up a copy.
//!
//! The protocol prevents two nodes from each dropping their copy because the other has one. It is
//! unrelated to Dynamo's hinted handoff.
//!
//! 1. The node marks its copy as being handed off. While the copy is marked, the node does not
//!    confirm it to other nodes that want to hand off their own copies.
//! 2. The node asks the block's replicas to confirm their copies. The request
//!    carries a hash of all records that reference the block ([`Names`]). A replica confirms only
//!    if it computes the same hash and has read and verified its copy. Cached and marked copies are
//!    never confirmed.
//! 3. If enough replicas confirm within [`CONFIRMATION_TTL`] of the request, one commit turns the
//!    copy into cache. The commit has no effect if the records that reference the block have
//!    changed meanwhile. The mark is removed after the commit, or when the node abandons the
//!    handoff.
//!
//! "Enough" is the network's replication factor, no matter how few nodes this node can reach. For a
//! block with an erasure code, it is [`crate::model::layout::holdings::Holdings::suffice_for`].
//!
//! Shards are handed off in the same way, and are then deleted. A node that keeps another piece of
//! the same block asks itself like any other replica. Its own whole copy is enough for its shards,
//! because no loss takes only one of them.
//!
//! Concurrent handoffs are safe. When the last of them asks for confirmations, all the other copies
//! being handed off are already marked. So its confirmations come only from nodes that keep their
//! copies.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::replica_count::holdings_in;
use super::{Context, Effect, PendingPersist, Placement, PlacementPurpose};
use crate::calls::PeerCall;
use crate::io::{Inquirer, Outbox, Output, Persist};
use crate::membership::{Membership, allowance};
use crate::model::blocks::Block;
use crate::model::error::StoreError;
use crate::model::ids::{ContentHash, NodeId};
use crate::model::layout::code::{Code, Piece};
use crate::model::layout::rendezvous::suffice;
use crate::model::layout::retention::{KeepingChange, Names};
use crate::model::time::Instant;
use crate::planted::{Bug, is_planted};
use crate::store::{Missing, Store};
use crate::sync::reconciliation::BUSY;
use crate::wire::{Answer, HandoffRequest, Keeps, Request};

/// Confirmations are valid for this long after the question was asked.
const CONFIRMATION_TTL: Duration = Duration::from_secs(10);
/// How long a node waits for all answers. After that it decides with the answers that it has.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(8);
/// Bytes that a slow, busy disk reads in a second. A guess.
const SLOW_READ: u64 = 16 << 20;
/// One question is about at most this many bytes, or about one larger block.
const MAX_READ: u64 = 4 * SLOW_READ;
/// The verification of a block above [`MAX_READ`] may end too late for its question. So the result
/// stays valid for this long, plus the time that a slow replica needs to read the block.
const VERIFICATION_TTL: Duration = Duration::from_secs(60);
/// Most questions for which a node reads at once.
const MAX_READINGS: usize = 4;

/// The pieces of one block that this node wants to hand off.
#[derive(Debug)]
pub(super) struct Surplus {
    pub(super) pieces: Vec<Piece>,
    /// The nodes to ask for confirmations. This node may be among them.
    pub(super) replicas: Vec<NodeId>,
    /// The code that the block should have.
    pub(super) code: Option<Code>,
}

/// The marked pieces of one block.
#[derive(Debug)]
struct Marked {
    /// The hash of the records that referenced the block when it was marked.
    names: Names,
    surplus: Surplus,
}

/// This node's request to the replicas to confirm their pieces.
#[derive(Debug, Clone, Copy)]
struct Question {
    number: u64,
    asked_at: Instant,
}

/// A question that this node answers when its disk has verified the pieces.
#[derive(Debug)]
struct Reading {
    /// The node or guest that asks.
    account: NodeId,
    request: HandoffRequest,
}

/// This node's own handoff, and the questions that it answers for the handoffs of others.
#[derive(Debug, Default)]
pub(super) struct Handoff {
    /// The marked pieces: at most those of one repair round.
    marked: BTreeMap<ContentHash, Marked>,
    /// The question whose answers this node waits for.
    question: Option<Question>,
    /// The replicas whose answers are still to come.
    unanswered: BTreeSet<NodeId>,
    /// What the replicas have confirmed.
    confirmed: BTreeMap<NodeId, Keeps>,
    /// At most [`MAX_READINGS`].
    readings: BTreeMap<Inquirer, Reading>,
    /// Until when each large block counts as verified. The speed of the disk bounds their number.
    verified_until: BTreeMap<ContentHash, Instant>,
}

impl Handoff {
    pub(super) fn is_under_way(&self) -> bool {
        !self.marked.is_empty()
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.question
            .map(|question| question.asked_at + ANSWER_TIMEOUT)
    }

    /// Returns whether this node is handing off that piece of a block.
    fn is_marked(&self, hash: ContentHash, piece: Piece) -> bool {
        if is_planted(Bug::NoMark) || (is_planted(Bug::MarkAfterAsking) && self.question.is_some())
        {
            return false;
        }
        self.marked
            .get(&hash)
            .is_some_and(|marked| marked.surplus.pieces.contains(&piece))
    }

    /// Returns the pieces of a block that this node may promise to keep, so that another copy can
    /// be given up. These are the pieces that are kept here and not marked for a handoff of their
    /// own. Each piece comes with the file that stores it. The shards come first.
    fn confirmable_pieces(
        &self,
        store: &impl Store,
        hash: ContentHash,
        inquirer: Inquirer,
    ) -> Result<Vec<(Piece, Block)>, StoreError> {
        let mut pieces = Vec::new();
        for local in store.shards(hash)? {
            pieces.push((Piece::Shard(local.shard), local.file));
        }
        if let Some(copy) = store.copy(hash)?
            && (copy.is_kept || is_planted(Bug::CacheCounted))
        {
            let size = copy.size;
            pieces.push((Piece::Whole, Block { hash, size }));
        }

        let ignores_marks = is_planted(Bug::OwnMarkedPiece) && matches!(inquirer, Inquirer::Own(_));
        if !ignores_marks {
            pieces.retain(|(piece, _)| !self.is_marked(hash, *piece));
        }
        Ok(pieces)
    }

    /// Records a replica's answer to the question with that number. A failed call is an empty
    /// answer.
    pub(super) fn on_answer(&mut self, peer: NodeId, number: u64, answer: Keeps) {
        let is_current = self
            .question
            .is_some_and(|question| question.number == number);
        if is_current && self.unanswered.remove(&peer) {
            let confirmed = self.confirmed.entry(peer).or_default();
            confirmed.hashes.extend(answer.hashes);
            confirmed.shards.extend(answer.shards);
        }
    }

    /// Unmarks the pieces that were to be given up, and forgets the replicas' confirmations,
    /// because the handoff is on disk or was abandoned.
    pub(super) fn unmark(&mut self) {
        self.marked.clear();
        if !is_planted(Bug::StaleAnswerCounted) {
            self.confirmed.clear();
        }
    }

    /// Refuses the questions that wait for the disk, because the node stops.
    pub(super) fn refuse_all(&mut self, out: &mut Outbox) {
        for inquirer in std::mem::take(&mut self.readings).into_keys() {
            if let Inquirer::Peer(call) = inquirer {
                out.push(Output::Answer(call, Err(BUSY)));
            }
        }
    }
}

impl Placement {
    /// Returns whether one whole copy at each of these distinct peers satisfies the replication
    /// factor.
    pub(super) fn are_enough_copies(
        &self,
        members: &Membership,
        peers: impl Iterator<Item = NodeId>,
    ) -> bool {
        let Some(copies) = self.settings().copies.number() else {
            // Every node has to keep its own copy.
            return false;
        };
        let owners = peers.filter_map(|id| members.owner_of(id));
        suffice(owners, copies)
    }

    /// Marks surplus pieces, and asks their replicas to confirm their own pieces.
    pub(super) fn begin_handoff(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        surpluses: Vec<(&Missing, Surplus)>,
    ) -> Result<(), StoreError> {
        let mut blocks_by_replica = BTreeMap::<NodeId, BTreeMap<ContentHash, Names>>::new();
        let mut bytes = 0;
        for (&Missing { hash, size, .. }, surplus) in surpluses {
            if bytes > 0 && bytes + size > MAX_READ {
                // The replicas have enough to read, so this block goes into the next round.
                self.repair_queue.check_now(hash, cx.now.instant);
                continue;
            }
            let Some(names) = cx.records.store().names(hash)? else {
                continue;
            };
            bytes += size;
            for replica in &surplus.replicas {
                let blocks = blocks_by_replica.entry(*replica).or_default();
                blocks.insert(hash, names);
            }
            self.handoff.marked.insert(hash, Marked { names, surplus });
        }

        let number = cx.ids.next();
        let asked_at = cx.now.instant;
        self.handoff.question = self
            .handoff
            .is_under_way()
            .then_some(Question { number, asked_at });

        for (replica, copies) in blocks_by_replica {
            let request = HandoffRequest { copies };
            let is_asked = if replica == cx.me() {
                self.begin_reading(cx, replica, Inquirer::Own(number), request)?
            } else {
                let purpose = PlacementPurpose::Handoff(number);
                cx.call(replica, Request::Handoff(request), purpose)
            };
            if is_asked {
                self.handoff.unanswered.insert(replica);
            }
        }
        Ok(())
    }

    /// Ends the handoff if all replicas have answered or the time is up. Gives up the marked pieces
    /// that have enough confirmations, and keeps the others.
    pub(super) fn end_handoff(
        &mut self,
        cx: &mut Context<'_, impl Store>,
    ) -> Result<(), StoreError> {
        let now = cx.now.instant;
        let Some(Question { asked_at, .. }) = self.handoff.question else {
            return Ok(());
        };
        if !self.handoff.unanswered.is_empty() && now < asked_at + ANSWER_TIMEOUT {
            return Ok(());
        }
        self.handoff.question = None;
        self.handoff.unanswered.clear();

        let are_answers_fresh = now <= asked_at + CONFIRMATION_TTL;
        let mut persist = Persist::default();
        let mut pending = PendingPersist {
            ends_handoff: true,
            ..PendingPersist::default()
        };
        for (&hash, Marked { names, surplus }) in &self.handoff.marked {
            if are_answers_fresh && self.is_confirmed(cx, hash, surplus.code) {
                for piece in &surplus.pieces {
                    let change = KeepingChange::HandOff(*piece, *names);
                    persist.keeping.push((hash, change));
                }
                // The file of a shard may also be a block that a client has uploaded. That block
                // cannot be handed off while the shard exists, so it is checked again afterwards.
                for local in cx.records.store().shards(hash)? {
                    pending.changed.push(local.file.hash);
                }
            }
        }

        if persist.keeping.is_empty() {
            self.handoff.unmark();
        } else {
            self.persist(cx, persist, pending);
        }
        Ok(())
    }

    /// Returns whether the replicas have confirmed enough pieces of a block for this node to give
    /// up its marked ones. `code` is the code that the block should have.
    fn is_confirmed(
        &self,
        cx: &Context<'_, impl Store>,
        hash: ContentHash,
        code: Option<Code>,
    ) -> bool {
        let confirmed = holdings_in(&self.handoff.confirmed, cx.members, hash);
        if let Some(code) = code {
            let is_still_the_code = self.settings().code == Some(code);
            return is_still_the_code && confirmed.suffice_for(code, &self.candidates);
        }
        // A node that keeps its whole copy gives up only shards, for which that copy is enough.
        confirmed.has(cx.me(), Piece::Whole)
            || self.are_enough_copies(cx.members, confirmed.wholes())
    }

    /// Handles a peer's request to confirm pieces. The answer waits until the disk has verified
    /// them.
    pub(crate) fn on_handoff(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        peer: NodeId,
        call: PeerCall,
        request: HandoffRequest,
    ) -> Result<(), StoreError> {
        if !self.begin_reading(cx, peer, Inquirer::Peer(call), request)? {
            cx.output(Output::Answer(call, Err(BUSY)));
        }
        Ok(())
    }

    /// Asks the disk to verify the pieces that `from` wants confirmed. Returns false if too many
    /// questions wait for the disk already, or one of the same account.
    fn begin_reading(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        from: NodeId,
        inquirer: Inquirer,
        request: HandoffRequest,
    ) -> Result<bool, StoreError> {
        let handoff = &mut self.handoff;
        let is_own = from == cx.me();
        let account = if is_own {
            from
        } else {
            cx.members.account(from)
        };
        let is_account_busy = handoff
            .readings
            .values()
            .any(|reading| reading.account == account);
        if is_account_busy || handoff.readings.len() >= MAX_READINGS {
            return Ok(false);
        }

        handoff
            .verified_until
            .retain(|_, until| *until > cx.now.instant);
        let mut files_to_read = Vec::new();
        let mut bytes = 0;
        for hash in request.copies.keys() {
            for (_, file) in handoff.confirmable_pieces(cx.records.store(), *hash, inquirer)? {
                if bytes <= MAX_READ && !handoff.verified_until.contains_key(&file.hash) {
                    bytes += file.size;
                    files_to_read.push(file.hash);
                }
            }
        }

        handoff
            .readings
            .insert(inquirer, Reading { account, request });
        if !is_own {
            cx.effects
                .push(Effect::Charge(from, allowance::of_reading(bytes)));
        }
        cx.output(Output::Inspect(inquirer, files_to_read));
        Ok(true)
    }

    /// Answers a handoff question after the disk has read its files and found `intact_files`
    /// intact.
    ///
    /// A piece is confirmed if it is intact, and if both nodes know the same references to its
    /// block.
    pub(crate) fn on_inspected(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        inquirer: Inquirer,
        intact_files: &[ContentHash],
    ) -> Result<(), StoreError> {
        let store = cx.records.store();
        let handoff = &mut self.handoff;
        let Some(reading) = handoff.readings.remove(&inquirer) else {
            return Ok(());
        };

        let mut confirmed = Keeps::default();
        for (hash, names) in reading.request.copies {
            for (piece, file) in handoff.confirmable_pieces(store, hash, inquirer)? {
                let was_verified_now = intact_files.contains(&file.hash);
                // Reading a large file may outlast the question. Remember the result, so that the
                // next question need not read the file again.
                if was_verified_now && file.size > MAX_READ {
                    let slow_read_time = Duration::from_secs(file.size / SLOW_READ);
                    let until = cx.now.instant + VERIFICATION_TTL + slow_read_time;
                    handoff.verified_until.insert(file.hash, until);
                }
                if !was_verified_now && !handoff.verified_until.contains_key(&file.hash) {
                    continue;
                }
                // `names` identifies the references to the block that the asking node knows.
                if store.names(hash)? == Some(names) || is_planted(Bug::NamesUnchecked) {
                    confirmed.insert(hash, piece);
                }
            }
        }

        match inquirer {
            Inquirer::Peer(call) => cx
                .effects
                .push(Effect::Answer(call, Answer::Keeps(confirmed))),
            Inquirer::Own(number) => handoff.on_answer(cx.me(), number, confirmed),
        }
        Ok(())
    }
}
