//! Handoff: safely drops a surplus replica of a block (file content), for example during
//! rebalancing. The replica becomes a cached copy, which may be evicted. While a block is
//! referenced, this is the only way to give up a replica.
//!
//! The protocol prevents two nodes from each dropping their copy because the other has one. It is
//! unrelated to Dynamo's hinted handoff.
//!
//! 1. The node marks its copy as being handed off. While the copy is marked, the node does not
//!    confirm it to other nodes that want to hand off their own copies.
//! 2. The node asks the replicas (the block's replica set) to confirm their copies. The request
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
use super::{Context, Effect, Pending, Placement, PlacementPurpose};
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

/// How long after the question its answers count.
const CONFIRMATION_TTL: Duration = Duration::from_secs(10);
/// How long a node waits for the last answer. The others still count then.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(8);
/// Bytes that a slow, busy disk reads in a second. A guess.
const SLOW_READ: u64 = 16 << 20;
/// One question is about at most so many bytes, or about one larger block.
const MAX_READ: u64 = 4 * SLOW_READ;
/// A larger block may be read too late for its question. So its reading counts for this long, and
/// for the time that a slow replica needs for the same.
const REMEMBERED: Duration = Duration::from_secs(60);
/// Most questions for which a node reads at once.
const MAX_READINGS: usize = 4;

/// The pieces of one block that this node wants to hand off.
#[derive(Debug)]
pub(super) struct Surplus {
    pub(super) pieces: Vec<Piece>,
    /// The nodes to ask. This one may be among them.
    pub(super) replicas: Vec<NodeId>,
    /// The code that the block should have.
    pub(super) code: Option<Code>,
}

#[derive(Debug, Default)]
pub(super) struct Handoff {
    /// The marked copies: at most those of one repair round.
    marked: BTreeMap<ContentHash, (Names, Surplus)>,
    /// The number of the open question, and when it was asked.
    question: Option<(u64, Instant)>,
    /// The replicas whose answers are still to come.
    open: BTreeSet<NodeId>,
    /// What the replicas have confirmed.
    here: BTreeMap<NodeId, Keeps>,
    /// The questions for which the disk reads, with the account of each inquirer.
    readings: BTreeMap<Inquirer, (NodeId, HandoffRequest)>,
    /// Until when large blocks count as whole. The speed of the disk bounds them.
    whole: BTreeMap<ContentHash, Instant>,
}

impl Handoff {
    pub(super) fn is_under_way(&self) -> bool {
        !self.marked.is_empty()
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.question.map(|(_, asked)| asked + ANSWER_TIMEOUT)
    }

    fn is_marked(&self, hash: ContentHash, piece: Piece) -> bool {
        let is_ignored =
            is_planted(Bug::NoMark) || is_planted(Bug::MarkAfterAsking) && self.question.is_some();
        self.marked
            .get(&hash)
            .is_some_and(|(_, surplus)| surplus.pieces.contains(&piece))
            && !is_ignored
    }

    /// The pieces of a block that are kept here and not marked, each with its file. The shards
    /// come first.
    fn staying(
        &self,
        store: &impl Store,
        hash: ContentHash,
        inquirer: Inquirer,
    ) -> Result<Vec<(Piece, Block)>, StoreError> {
        let shards = store
            .shards(hash)?
            .into_iter()
            .map(|local| (Piece::Shard(local.shard), local.file));
        let copy = store
            .copy(hash)?
            .filter(|copy| copy.is_kept || is_planted(Bug::CacheCounted));
        let pieces = shards.chain(copy.map(|copy| {
            (
                Piece::Whole,
                Block {
                    hash,
                    size: copy.size,
                },
            )
        }));
        let ignores_marks = is_planted(Bug::OwnMarkedPiece) && matches!(inquirer, Inquirer::Own(_));
        Ok(pieces
            .filter(|(piece, _)| ignores_marks || !self.is_marked(hash, *piece))
            .collect())
    }

    /// A replica has answered the question with that number. A failed call is an empty answer.
    pub(super) fn on_answer(&mut self, peer: NodeId, number: u64, answer: Keeps) {
        if self.question.is_some_and(|(open, _)| open == number) && self.open.remove(&peer) {
            let here = self.here.entry(peer).or_default();
            here.hashes.extend(answer.hashes);
            here.shards.extend(answer.shards);
        }
    }

    /// The commit is on disk, or there will be none.
    pub(super) fn unmark(&mut self) {
        self.marked.clear();
        if !is_planted(Bug::StaleAnswerCounted) {
            self.here.clear();
        }
    }

    /// The node stops, so it answers no more questions.
    pub(super) fn refuse_all(&mut self, out: &mut Outbox) {
        for inquirer in std::mem::take(&mut self.readings).into_keys() {
            if let Inquirer::Peer(call) = inquirer {
                out.push(Output::Answer(call, Err(BUSY)));
            }
        }
    }
}

impl Placement {
    /// Whether the whole copies of these different peers are enough for the network.
    pub(super) fn suffice(
        &self,
        members: &Membership,
        peers: impl Iterator<Item = NodeId>,
    ) -> bool {
        self.settings()
            .copies
            .number()
            .is_some_and(|copies| suffice(peers.filter_map(|id| members.owner_of(id)), copies))
    }

    /// Marks pieces, and asks their replicas.
    pub(super) fn begin_handoff(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        leaving: Vec<(&Missing, Surplus)>,
    ) -> Result<(), StoreError> {
        let mut questions = BTreeMap::<NodeId, BTreeMap<_, _>>::new();
        let mut bytes = 0;
        for (&Missing { hash, size, .. }, surplus) in leaving {
            if bytes > 0 && bytes + size > MAX_READ {
                self.repair_queue.hurry(hash, cx.now.instant);
            } else if let Some(names) = cx.records.store().names(hash)? {
                bytes += size;
                for replica in &surplus.replicas {
                    questions.entry(*replica).or_default().insert(hash, names);
                }
                self.handoff.marked.insert(hash, (names, surplus));
            }
        }
        let number = cx.ids.next();
        self.handoff.question = self
            .handoff
            .is_under_way()
            .then_some((number, cx.now.instant));
        for (replica, copies) in questions {
            let request = HandoffRequest { copies };
            let is_asked = if replica == cx.me() {
                self.begin_reading(cx, replica, Inquirer::Own(number), request)?
            } else {
                cx.call(
                    replica,
                    Request::Handoff(request),
                    PlacementPurpose::Handoff(number),
                )
            };
            self.handoff.open.extend(is_asked.then_some(replica));
        }
        Ok(())
    }

    /// When all replicas have answered or the time is up, hands off the pieces for which they have
    /// enough.
    pub(super) fn end_handoff(
        &mut self,
        cx: &mut Context<'_, impl Store>,
    ) -> Result<(), StoreError> {
        let Handoff { question, open, .. } = &mut self.handoff;
        let Some((_, asked)) = question
            .take_if(|(_, asked)| open.is_empty() || cx.now.instant >= *asked + ANSWER_TIMEOUT)
        else {
            return Ok(());
        };
        open.clear();
        let mut keeping = Vec::new();
        let mut changed = Vec::new();
        for (&hash, (names, surplus)) in &self.handoff.marked {
            if cx.now.instant <= asked + CONFIRMATION_TTL
                && self.is_confirmed(cx, hash, surplus.code)
            {
                keeping.extend(
                    surplus
                        .pieces
                        .iter()
                        .map(|piece| (hash, KeepingChange::HandOff(*piece, *names))),
                );
                changed.extend(
                    cx.records
                        .store()
                        .shards(hash)?
                        .iter()
                        .map(|local| local.file.hash),
                );
            }
        }
        if keeping.is_empty() {
            self.handoff.unmark();
        } else {
            self.persist(
                cx,
                Persist {
                    keeping,
                    ..Persist::default()
                },
                Pending {
                    unmarks: true,
                    changed,
                    arranged: None,
                },
            );
        }
        Ok(())
    }

    fn is_confirmed(
        &self,
        cx: &Context<'_, impl Store>,
        hash: ContentHash,
        code: Option<Code>,
    ) -> bool {
        let confirmed = holdings_in(&self.handoff.here, cx.members, hash);
        match code {
            Some(code) => {
                self.settings().code == Some(code) && confirmed.suffice_for(code, &self.candidates)
            }
            None => {
                confirmed.has(cx.me(), Piece::Whole) || self.suffice(cx.members, confirmed.wholes())
            }
        }
    }

    /// A peer wants to leave pieces. The answer waits until the disk has read this node's.
    pub(crate) fn on_handoff(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        peer: NodeId,
        call: PeerCall,
        asked: HandoffRequest,
    ) -> Result<(), StoreError> {
        if !self.begin_reading(cx, peer, Inquirer::Peer(call), asked)? {
            cx.output(Output::Answer(call, Err(BUSY)));
        }
        Ok(())
    }

    /// Has the disk read the pieces that a node asks about. Returns false if it is busy.
    fn begin_reading(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        from: NodeId,
        inquirer: Inquirer,
        asked: HandoffRequest,
    ) -> Result<bool, StoreError> {
        let account = if from == cx.me() {
            from
        } else {
            cx.members.account(from)
        };
        let state = &mut self.handoff;
        if state.readings.len() >= MAX_READINGS
            || state.readings.values().any(|(other, _)| *other == account)
        {
            return Ok(false);
        }
        state.whole.retain(|_, until| *until > cx.now.instant);
        let mut unread = Vec::new();
        let mut bytes = 0;
        for hash in asked.copies.keys() {
            for (_, file) in state.staying(cx.records.store(), *hash, inquirer)? {
                if bytes <= MAX_READ && !state.whole.contains_key(&file.hash) {
                    bytes += file.size;
                    unread.push(file.hash);
                }
            }
        }
        state.readings.insert(inquirer, (account, asked));
        cx.effects
            .extend((from != cx.me()).then(|| Effect::Charge(from, allowance::of_reading(bytes))));
        cx.output(Output::Inspect(inquirer, unread));
        Ok(true)
    }

    /// The disk has read files for a question, and found these intact.
    pub(crate) fn on_inspected(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        inquirer: Inquirer,
        read: &[ContentHash],
    ) -> Result<(), StoreError> {
        let store = cx.records.store();
        let state = &mut self.handoff;
        let Some((_, asked)) = state.readings.remove(&inquirer) else {
            return Ok(());
        };
        let mut here = Keeps::default();
        for (hash, names) in asked.copies {
            for (piece, file) in state.staying(store, hash, inquirer)? {
                if read.contains(&file.hash) && file.size > MAX_READ {
                    state.whole.insert(
                        file.hash,
                        cx.now.instant + REMEMBERED + Duration::from_secs(file.size / SLOW_READ),
                    );
                }
                let is_intact = read.contains(&file.hash) || state.whole.contains_key(&file.hash);
                if is_intact
                    && (store.names(hash)? == Some(names) || is_planted(Bug::NamesUnchecked))
                {
                    here.insert(hash, piece);
                }
            }
        }
        match inquirer {
            Inquirer::Peer(call) => cx.effects.push(Effect::Answer(call, Answer::Keeps(here))),
            Inquirer::Own(number) => state.on_answer(cx.me(), number, here),
        }
        Ok(())
    }
}
