//! The startup fence: a restarted node neither votes nor sends new messages until a quorum confirms
//! that its disk is up to date. This protects consensus from a node that has lost state (amnesia).
//!
//! A disk that was copied or restored from a backup lacks some of its node's messages, Paxos
//! ballots and votes. If the node reused the ids of the lost messages, peers could deliver
//! different messages under one id. If it forgot a vote, a decided log position could be decided
//! again differently. Therefore:
//!
//! 1. After startup, a node is fenced until it has caught up with a quorum of voters. Each of these
//!    voters also reports the last messages and votes that it has seen from this node. A fenced
//!    node does not vote or start a ballot. It accepts its clients' messages but **withholds**
//!    them: they are on disk, and no peer hears of them.
//! 2. If peers have seen a message, ballot or vote from this node that is not on its disk, the node
//!    replaces its key. The node id is derived from the key, so the node continues under a new
//!    identity.
//! 3. A withheld message gets a new id under the new key, since no peer has seen the old id. A
//!    message that was already sent keeps its id, and the node relays it like any other node's
//!    message.
//! 4. With a new key, the node is a learner (a node without a vote). The Paxos promises and
//!    accepted batches on its disk belong to the old identity.
//!
//! Undelivered messages that the node had already sent before the restart are retransmitted:
//! ordered messages immediately, and causal messages when the fence is lifted.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{AfterPersist, Effect, Replica, World};
use crate::log::causal::Causal;
use crate::log::conflict::Conflict;
use crate::log::disk::{Last, LogChange, Owner, Remembered};
use crate::log::message::{Body, Channel, Message, MessageId};
use crate::log::ordered;
use crate::log::rpc::{Field, LogAnswer, LogCall, Traces};
use crate::model::ids::NodeId;
use crate::model::time::WallTime;

/// Returns the node ids under which messages are this node's own: `me`, and the ids of earlier keys
/// under which it has sent messages that are still undelivered.
pub(super) fn owner(me: NodeId, remembered: &Remembered) -> Owner {
    let mut before: BTreeMap<NodeId, Last> = BTreeMap::new();
    let Some(stored) = &remembered.owner else {
        return Owner { node: me, before };
    };
    if stored.node == me {
        return stored.clone();
    }

    // This is the first run under a new key. Record the last message that was sent under each
    // earlier key. A withheld message was never sent, and gets a new id instead.
    for message in &remembered.kept {
        let id = message.id;
        if stored.has_sent(id) && !remembered.withheld.contains(&id) {
            let last = before.entry(id.sender).or_default();
            match id.channel {
                Channel::Causal => last.causal = last.causal.max(id.sequence),
                Channel::Ordered => last.ordered = last.ordered.max(id.sequence),
            }
        }
    }
    Owner { node: me, before }
}

/// Returns whether the disk shows that a message with this id has been delivered.
fn is_delivered_on_disk(remembered: &Remembered, id: MessageId) -> bool {
    match id.channel {
        Channel::Causal => remembered
            .causal
            .iter()
            .any(|last| last.id.sender == id.sender && id.sequence <= last.id.sequence),
        Channel::Ordered => remembered
            .ordered
            .get(&id.sender)
            .is_some_and(|last| id.sequence <= *last),
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FenceState {
    /// The node has not caught up with a quorum yet.
    Fenced,
    /// The node has caught up, and the release of its withheld messages is being written to disk.
    Releasing,
    Lifted,
}

/// The state of the startup fence, and the messages that it withholds.
#[derive(Debug)]
pub(super) struct Fence {
    state: FenceState,
    /// The ids of the withheld messages of this node's present key.
    withheld: BTreeSet<MessageId>,
    /// Those of them that are ordered and durable; at most [`ordered::MAX_WAITING`]. The causal
    /// channel holds the causal ones.
    ordered: Vec<Message>,
    /// Withheld messages that need a new id, because theirs is of an earlier key or has been used
    /// by another message.
    to_resubmit: VecDeque<Message>,
    /// The old id of the message that is being resubmitted.
    resubmitting: Option<MessageId>,
}

impl Fence {
    /// Creates the fence of a node that has just started. Also returns those of the undelivered
    /// messages on disk that go to the channels; the fence keeps the others.
    ///
    /// The startup fence keeps a restarted node from voting and from sending new messages (they are
    /// *withheld*) until a quorum has confirmed that its disk is up to date.
    pub(super) fn new(me: NodeId, remembered: &Remembered) -> (Self, Vec<Message>) {
        let mut fence = Self {
            state: FenceState::Fenced,
            withheld: BTreeSet::new(),
            ordered: Vec::new(),
            to_resubmit: VecDeque::new(),
            resubmitting: None,
        };
        let mut for_channels = Vec::new();
        let mut withheld_causal = Vec::new();
        for message in remembered.kept.iter().cloned() {
            let id = message.id;
            if !remembered.withheld.contains(&id) {
                for_channels.push(message);
            } else if id.sender != me || is_delivered_on_disk(remembered, id) {
                // The id belongs to an earlier key, or to a message that has been delivered.
                fence.to_resubmit.push_back(message);
            } else {
                fence.withheld.insert(id);
                match id.channel {
                    Channel::Ordered => fence.ordered.push(message),
                    // The causal channel withholds this node's messages itself.
                    Channel::Causal => withheld_causal.push(message),
                }
            }
        }
        for_channels.extend(withheld_causal);
        (fence, for_channels)
    }

    /// Returns the withheld ordered messages of this node's present key.
    pub(super) fn withheld_ordered(&self) -> &[Message] {
        &self.ordered
    }

    /// Returns the withheld messages that are in neither channel.
    pub(super) fn messages(&self) -> impl Iterator<Item = &Message> {
        self.ordered.iter().chain(&self.to_resubmit)
    }
}

impl Replica {
    /// Returns whether the startup fence is in place, so that this node withholds its votes and its
    /// own messages.
    pub fn is_silent(&self) -> bool {
        self.fence.state != FenceState::Lifted
    }

    /// Creates a message of this node in `channel`, and starts writing it to disk. Returns its id,
    /// or `None` while too many messages are pending.
    pub(super) fn submit(
        &mut self,
        world: &mut World<'_>,
        channel: Channel,
        media_type: String,
        body: Body,
        sent: WallTime,
        out: &mut Vec<Effect>,
    ) -> Option<MessageId> {
        let now = world.now.instant;
        match channel {
            Channel::Causal => {
                let mut effects = Vec::new();
                let id = self
                    .causal
                    .on_local(media_type, body, sent, now, &mut effects)?;
                self.withhold_if_fenced(id);
                self.route_causal(world, effects, None, out);
                Some(id)
            }
            Channel::Ordered => {
                let message = self.new_ordered_message(media_type, body, sent)?;
                let id = message.id;
                self.withhold_if_fenced(id);
                if self.may_send_early(id) {
                    self.ordered.on_message(message.clone(), now);
                }
                let changes = self.changes_to_store(message.clone());
                self.persist(changes, AfterPersist::OwnOrdered(message), out);
                Some(id)
            }
        }
    }

    /// Creates this node's next ordered message, or returns `None` if too many are waiting.
    fn new_ordered_message(
        &mut self,
        media_type: String,
        body: Body,
        sent: WallTime,
    ) -> Option<Message> {
        // This includes messages that are withheld or being written to disk.
        let waiting = self
            .numbering
            .last()
            .saturating_sub(self.ordered.last_ordered(self.me));
        if waiting >= ordered::MAX_WAITING as u64 {
            return None;
        }

        let (id, last_before_gap) = self.numbering.next();
        let mut frontier = self.causal.frontier_of_ordered();
        if let Some(last_before_gap) = last_before_gap {
            frontier.newest.insert(last_before_gap);
        }
        Some(Message {
            id,
            frontier,
            media_type,
            body,
            sent,
        })
    }

    /// Handles an ordered message of this node that has become durable: passes it to the ordered
    /// channel unless it is withheld, and reports it as accepted.
    pub(super) fn on_own_ordered_stored(
        &mut self,
        world: &World<'_>,
        message: Message,
        out: &mut Vec<Effect>,
    ) {
        let id = message.id;
        self.numbering.on_durable(id);
        if self.fence.withheld.contains(&id) {
            self.fence.ordered.push(message);
        } else {
            // If the message was sent early, the channel has it already, and this does no harm.
            self.ordered.on_message(message, world.now.instant);
        }
        self.report_accepted(id, out);
    }

    /// Returns whether an ordered message may be sent before it is durable.
    ///
    /// That requires that the startup fence is lifted, that the disk does not still hold the
    /// message under an old id, that no crash could make this node reuse the id, and that no crash
    /// could lose a causal message on which it depends.
    fn may_send_early(&self, id: MessageId) -> bool {
        !self.is_silent()
            && self.fence.resubmitting.is_none()
            && self.numbering.may_send(id)
            && self.causal.are_own_messages_durable()
    }

    fn withhold_if_fenced(&mut self, id: MessageId) {
        if self.fence.state == FenceState::Fenced {
            self.fence.withheld.insert(id);
        }
    }

    /// Returns the changes that store an undelivered message. If the message is being resubmitted,
    /// the same write deletes it under its old id.
    pub(super) fn changes_to_store(&mut self, message: Message) -> Vec<LogChange> {
        let id = message.id;
        let mut changes = vec![LogChange::Keep(message)];
        if self.fence.withheld.contains(&id) {
            changes.push(LogChange::Withhold(id));
        }
        if let Some(old_id) = self.fence.resubmitting.take() {
            changes.push(LogChange::Forget(old_id));
        }
        changes
    }

    /// Gives new ids to the withheld messages that cannot keep their old ones. This waits until the
    /// node has caught up, and so knows what others have delivered under the old ids.
    pub(super) fn resubmit_withheld(&mut self, world: &mut World<'_>, out: &mut Vec<Effect>) {
        while self.is_synchronised()
            && let Some(message) = self.fence.to_resubmit.pop_front()
        {
            if !self.try_resubmit(world, &message, out) {
                self.fence.to_resubmit.push_front(message);
                return;
            }
        }
    }

    /// Submits a withheld message under a new id, or deletes it if it has been delivered under its
    /// old id. Returns `false` if neither is possible yet.
    ///
    /// A withheld message was accepted after a restart, and has not been sent to any peer.
    fn try_resubmit(
        &mut self,
        world: &mut World<'_>,
        message: &Message,
        out: &mut Vec<Effect>,
    ) -> bool {
        let old_id = message.id;
        if self.is_delivered(old_id) {
            let place = world.store.place(old_id);
            let stored = world.store.message(old_id);
            let (Ok(Some(_)), Ok(Some(delivered))) = (place, stored) else {
                // The delivery is still being written. If the disk cannot be read, the next write
                // fails too and stops the core.
                return false;
            };
            if delivered == *message {
                // The disk is from a backup, and the node sent this message after the backup was
                // made.
                self.persist(vec![LogChange::Forget(old_id)], AfterPersist::Nothing, out);
                return true;
            }
        }

        // This makes the write that stores the new message also delete the old one.
        self.fence.resubmitting = Some(old_id);
        let media_type = message.media_type.clone();
        let body = message.body.clone();
        let new_id = self.submit(world, old_id.channel, media_type, body, message.sent, out);
        if new_id.is_none() {
            self.fence.resubmitting = None;
        }
        new_id.is_some()
    }

    /// Lifts the startup fence if this node has caught up with a quorum. If messages are withheld,
    /// their release is written to disk first, and the fence is lifted when that write completes.
    ///
    /// The startup fence keeps a restarted node from voting and from sending new messages (they are
    /// *withheld*) until a quorum has confirmed that its disk is up to date.
    pub(super) fn try_lift_fence(&mut self, world: &mut World<'_>, out: &mut Vec<Effect>) {
        if self.fence.state != FenceState::Fenced || !self.is_synchronised() {
            return;
        }
        if self.fence.withheld.is_empty() {
            return self.lift_fence(world, out);
        }
        // Wait while a delivered message has the id of the next one to resubmit. The release would
        // delete the withheld message before `try_resubmit` has compared the two.
        if let Some(message) = self.fence.to_resubmit.front()
            && self.is_delivered(message.id)
        {
            return;
        }

        self.fence.state = FenceState::Releasing;
        let mut changes = vec![LogChange::Release];
        // The messages that still need a new id stay withheld.
        for message in &self.fence.to_resubmit {
            changes.push(LogChange::Withhold(message.id));
        }
        self.persist(changes, AfterPersist::Released, out);
    }

    /// Lifts the startup fence: sends the withheld messages, and lets this node vote and lead.
    pub(super) fn lift_fence(&mut self, world: &mut World<'_>, out: &mut Vec<Effect>) {
        self.fence.state = FenceState::Lifted;
        self.fence.withheld.clear();
        self.update_candidacy(world, out);

        for message in std::mem::take(&mut self.fence.ordered) {
            self.ordered.on_message(message, world.now.instant);
        }
        self.with_causal(world, out, Causal::release_own_messages);

        // The founder of a new log starts the first ballot without waiting for a timeout.
        let is_founder = self.founding.is_some_and(|log| log.founder == self.me);
        if is_founder {
            self.with_ordered(world, out, |ordered, now, _, out| ordered.begin(now, out));
        }
    }

    /// Returns the last messages and votes that this node has seen from `node`. After a restart,
    /// that node checks whether its disk remembers them.
    pub(super) fn traces(&self, node: NodeId) -> Traces {
        let (ballot, slot) = self.ordered.votes_of(node);
        Traces {
            causal: self.causal.last_sequence_of(node),
            ordered: self.ordered.last_sequence_of(node),
            ballot,
            slot,
        }
    }

    /// Returns a conflict if `call` mentions a message, ballot or vote of this node that this node
    /// does not remember.
    pub fn contradicted_by_call(&self, call: &LogCall) -> Option<Conflict> {
        if self.current_log()?.id != call.log {
            return None;
        }
        call.ask
            .visit_fields(&mut |field| self.check_remembered(field))
            .err()
    }

    /// Returns a conflict if `answer` mentions a message, ballot or vote of this node that this
    /// node does not remember. The answer must be to a call about this node's log.
    pub fn contradicted_by_answer(&self, answer: &LogAnswer) -> Option<Conflict> {
        if self.joining {
            return None;
        }
        answer
            .visit_fields(&mut |field| self.check_remembered(field))
            .err()
    }

    /// Checks that this node remembers whatever a field from a peer attributes to it.
    ///
    /// A conflict means that this node's disk has lost state, or that another node uses its key.
    fn check_remembered(&self, field: Field<'_>) -> Result<(), Conflict> {
        match field {
            Field::Message(_, message) => self.check_message(message),
            Field::CausalId(id) => self.check_id(id),
            Field::Ballot(ballot) => {
                if ballot.node == self.me && !self.ordered.has_promised(ballot) {
                    return Err(Conflict::UnknownVote(ballot));
                }
                Ok(())
            }
            Field::Traces(traces) => self.check_traces(traces),
            Field::Outcome { .. } | Field::Floor(_) | Field::Number(_) | Field::List { .. } => {
                Ok(())
            }
        }
    }

    /// Checks a message from a peer against this node's memory. If it has an id of this node, it
    /// must equal the pending message with that id. And this node must have sent every message of
    /// its own that is mentioned.
    fn check_message(&self, message: &Message) -> Result<(), Conflict> {
        if let Some(ours) = self.own_pending_message(message.id)
            && ours != message
        {
            return Err(Conflict::UnknownMessage(message.id));
        }
        for dependency in &message.frontier.newest {
            self.check_id(*dependency)?;
        }
        self.check_id(message.id)
    }

    /// Checks that this node remembers the last messages and the last vote that a peer has seen
    /// from it.
    fn check_traces(&self, traces: &Traces) -> Result<(), Conflict> {
        if traces.causal > 0 {
            self.check_id(MessageId::causal(self.me, traces.causal))?;
        }
        if traces.ordered > 0 {
            self.check_id(MessageId::ordered(self.me, traces.ordered))?;
        }
        if let Some(ballot) = traces.ballot
            && !self.ordered.has_voted(ballot, traces.slot)
        {
            return Err(Conflict::UnknownVote(ballot));
        }
        Ok(())
    }

    /// Returns this node's own message with this id, if a channel holds it undelivered.
    fn own_pending_message(&self, id: MessageId) -> Option<&Message> {
        if id.sender != self.me {
            return None;
        }
        match id.channel {
            Channel::Causal => self.causal.pending_message(id),
            Channel::Ordered => self.ordered.waiting_message(id),
        }
    }

    /// Checks a message id that a peer knows. It is a conflict if the id is this node's, but this
    /// node has not assigned it yet or still withholds its message.
    fn check_id(&self, id: MessageId) -> Result<(), Conflict> {
        if id.sender != self.me {
            return Ok(());
        }
        let last_assigned = match id.channel {
            Channel::Causal => self.causal.last_sent(),
            Channel::Ordered => self.numbering.last(),
        };
        if id.sequence > last_assigned || self.fence.withheld.contains(&id) {
            return Err(Conflict::UnknownMessage(id));
        }
        Ok(())
    }
}
