//! Handoff: safely drops a surplus replica of a payload (file content), for example during rebalancing. The replica
//! becomes a cached copy, which may be evicted. While a payload is referenced, this is the only way to give up a
//! replica.
//!
//! The protocol prevents two nodes from each dropping their copy because the other has one. It is unrelated to Dynamo's
//! hinted handoff.
//!
//! 1. The node marks its copy as being handed off. While the copy is marked, the node does not confirm it to other
//!    nodes that want to hand off their own copies.
//! 2. The node asks the keepers (the payload's replica set) to confirm their copies. The request carries a hash of all
//!    records that reference the payload ([`Names`]). A keeper confirms only if it computes the same hash and has read
//!    and verified its copy. Cached and marked copies are never confirmed.
//! 3. If enough keepers confirm within [`CONFIRMATION_TTL`] of the request, one commit turns the copy into cache. The
//!    commit has no effect if the records that reference the payload have changed meanwhile. The mark is removed after
//!    the commit, or when the node abandons the handoff.
//!
//! "Enough" is the network's replication factor, no matter how few nodes this node can reach.
//!
//! Concurrent handoffs are safe. When the last of them asks for confirmations, all the other copies being handed off
//! are already marked. So its confirmations come only from nodes that keep their copies.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Context, Effect, Pending, Placement, PlacementPurpose};
use crate::calls::PeerCall;
use crate::io::{Outbox, Output, Persist};
use crate::membership::{Membership, allowance};
use crate::model::error::StoreError;
use crate::model::ids::{ContentHash, NodeId};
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
/// One question is about at most so many bytes, or about one larger payload.
const MAX_READ: u64 = 4 * SLOW_READ;
/// A larger payload may be read too late for its question. So its reading counts for this long, and for the time that a
/// slow keeper needs for the same.
const REMEMBERED: Duration = Duration::from_secs(60);
/// Most questions for which a node reads at once.
const MAX_READINGS: usize = 4;

#[derive(Debug, Default)]
pub(super) struct Handoff {
    /// The marked copies: at most those of one repair round.
    marked: BTreeMap<ContentHash, Names>,
    /// The number of the open question, and when it was asked.
    question: Option<(u64, Instant)>,
    /// The keepers whose answers are still to come.
    open: BTreeSet<NodeId>,
    /// The keepers that said "here".
    here: BTreeMap<ContentHash, BTreeSet<NodeId>>,
    /// The questions of peers for which the disk reads, with the account of each peer.
    readings: BTreeMap<PeerCall, (NodeId, HandoffRequest)>,
    /// Until when large payloads count as whole. The speed of the disk bounds them.
    whole: BTreeMap<ContentHash, Instant>,
}

impl Handoff {
    pub(super) fn is_under_way(&self) -> bool {
        !self.marked.is_empty()
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.question.map(|(_, asked)| asked + ANSWER_TIMEOUT)
    }

    fn is_marked(&self, hash: ContentHash) -> bool {
        let is_ignored = is_planted(Bug::NoMark) || is_planted(Bug::MarkAfterAsking) && self.question.is_some();
        self.marked.contains_key(&hash) && !is_ignored
    }

    /// A keeper has answered the question with that number. A failed call is an empty answer.
    pub(super) fn on_answer(&mut self, peer: NodeId, number: u64, answer: Keeps) {
        if self.question.is_some_and(|(open, _)| open == number) && self.open.remove(&peer) {
            answer.hashes.into_iter().for_each(|hash| _ = self.here.entry(hash).or_default().insert(peer));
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
        out.extend(std::mem::take(&mut self.readings).into_keys().map(|call| Output::Answer(call, Err(BUSY))));
    }
}

impl Placement {
    /// Whether the copies of these different peers are enough for the network.
    pub(super) fn suffice<'a>(&self, members: &Membership, peers: impl IntoIterator<Item = &'a NodeId>) -> bool {
        let owners = peers.into_iter().filter_map(|id| members.owner_of(*id));
        self.settings().copies.number().is_some_and(|copies| suffice(owners, copies))
    }

    /// Marks copies, and asks their keepers.
    pub(super) fn begin_handoff(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        copies: Vec<(&Missing, Vec<NodeId>)>,
    ) -> Result<(), StoreError> {
        let (mut questions, mut bytes) = (BTreeMap::<NodeId, BTreeMap<_, _>>::new(), 0);
        for (&Missing { hash, size, .. }, keepers) in copies {
            if bytes > 0 && bytes + size > MAX_READ {
                self.repair_queue.hurry(hash, cx.now.instant);
            } else if let Some(names) = cx.records.store().names(hash)? {
                bytes += size;
                self.handoff.marked.insert(hash, names);
                keepers.into_iter().for_each(|keeper| _ = questions.entry(keeper).or_default().insert(hash, names));
            }
        }
        let number = cx.ids.next();
        self.handoff.question = self.handoff.is_under_way().then_some((number, cx.now.instant));
        for (peer, copies) in questions {
            if cx.call(peer, Request::Handoff(HandoffRequest { copies }), PlacementPurpose::Handoff(number)) {
                self.handoff.open.insert(peer);
            }
        }
        Ok(())
    }

    /// When all keepers have answered or the time is up, hands off the copies that enough of them have.
    pub(super) fn end_handoff(&mut self, cx: &mut Context<'_, impl Store>) {
        let Handoff { question, open, .. } = &mut self.handoff;
        let Some((_, asked)) = question.take_if(|(_, asked)| open.is_empty() || cx.now.instant >= *asked + ANSWER_TIMEOUT) else { return };
        open.clear();
        let Handoff { marked, here, .. } = &self.handoff;
        let is_safe =
            |hash| cx.now.instant <= asked + CONFIRMATION_TTL && here.get(hash).is_some_and(|peers| self.suffice(cx.members, peers));
        let keeping: Vec<_> =
            marked.iter().filter(|(hash, _)| is_safe(*hash)).map(|(hash, names)| (*hash, KeepingChange::HandOff(*names))).collect();
        if keeping.is_empty() {
            return self.handoff.unmark();
        }
        self.persist(cx, Persist { keeping, ..Persist::default() }, Pending { unmarks: true, ..Pending::default() });
    }

    /// A peer wants to leave copies. The answer waits until the disk has read this node's.
    pub(crate) fn on_handoff(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        peer: NodeId,
        call: PeerCall,
        asked: HandoffRequest,
    ) -> Result<(), StoreError> {
        let (account, Handoff { readings, whole, .. }) = (cx.members.account(peer), &mut self.handoff);
        if readings.len() >= MAX_READINGS || readings.values().any(|(other, _)| *other == account) {
            cx.output(Output::Answer(call, Err(BUSY)));
            return Ok(());
        }
        whole.retain(|_, until| *until > cx.now.instant);
        let (mut unread, mut bytes) = (Vec::new(), 0);
        for hash in asked.copies.keys().filter(|hash| !whole.contains_key(hash)) {
            if let Some(copy) = cx.records.store().copy(*hash)?.filter(|_| bytes <= MAX_READ) {
                bytes += copy.size;
                unread.push(*hash);
            }
        }
        readings.insert(call, (account, asked));
        cx.effects.push(Effect::Charge(peer, allowance::of_reading(bytes)));
        cx.output(Output::Inspect(call, unread));
        Ok(())
    }

    /// The disk has read copies for a peer's question, and found these whole.
    pub(crate) fn on_inspected(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        call: PeerCall,
        read: &[ContentHash],
    ) -> Result<(), StoreError> {
        let (store, state) = (cx.records.store(), &mut self.handoff);
        let Some((_, asked)) = state.readings.remove(&call) else { return Ok(()) };
        let mut here = Keeps::default();
        for (hash, names) in asked.copies {
            let Some(copy) = store.copy(hash)? else { continue };
            if read.contains(&hash) && copy.size > MAX_READ {
                state.whole.insert(hash, cx.now.instant + REMEMBERED + Duration::from_secs(copy.size / SLOW_READ));
            }
            let is_whole = read.contains(&hash) || state.whole.contains_key(&hash);
            let stays = (copy.is_kept || is_planted(Bug::CacheCounted)) && !state.is_marked(hash);
            if is_whole && stays && (store.names(hash)? == Some(names) || is_planted(Bug::NamesUnchecked)) {
                here.hashes.insert(hash);
            }
        }
        cx.effects.push(Effect::Answer(call, Answer::Keeps(here)));
        Ok(())
    }
}
