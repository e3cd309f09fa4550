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

use super::{Effect, Replica, Then, World};
use crate::log::causal::Causal;
use crate::log::conflict::Conflict;
use crate::log::disk::{Last, LogChange, Owner, Remembered};
use crate::log::message::{Body, Channel, Message, MessageId};
use crate::log::ordered;
use crate::log::rpc::{LogAnswer, LogCall, Part, Traces};
use crate::model::ids::NodeId;
use crate::model::time::WallTime;

/// The ids under which messages are a node's own. If the disk does not know the node's key, this is
/// the first run under that key, and the stored messages were sent under the key before it.
pub(super) fn owner(me: NodeId, remembered: &Remembered) -> Owner {
    let Some(last) = remembered.owner.clone().filter(|owner| owner.node != me) else {
        return remembered.owner.clone().unwrap_or(Owner {
            node: me,
            before: BTreeMap::new(),
        });
    };
    let kept: Vec<MessageId> = remembered
        .kept
        .iter()
        .map(|message| message.id)
        .filter(|id| last.said(*id) && !remembered.withheld.contains(id))
        .collect();
    let of = |sender: NodeId, channel: Channel| {
        let numbers = kept
            .iter()
            .filter(move |id| id.sender == sender && id.channel == channel)
            .map(|id| id.sequence);
        numbers.max().unwrap_or(0)
    };
    let senders: BTreeSet<NodeId> = kept.iter().map(|id| id.sender).collect();
    let last = |sender| {
        (
            sender,
            Last {
                causal: of(sender, Channel::Causal),
                ordered: of(sender, Channel::Ordered),
            },
        )
    };
    Owner {
        node: me,
        before: senders.into_iter().map(last).collect(),
    }
}

/// What a node withholds.
#[derive(Debug)]
pub(super) struct Speech {
    silent: bool,
    /// Whether the release of the withheld messages is on its way to the disk.
    releasing: bool,
    /// Names of the withheld messages.
    withheld: BTreeSet<MessageId>,
    /// The ordered ones of them that are durable; at most [`ordered::MAX_WAITING`].
    ordered: Vec<Message>,
    /// Messages that were withheld under an earlier key and need a new name.
    again: VecDeque<Message>,
    /// The earlier name of the message that is getting a new one.
    renamed: Option<MessageId>,
}

impl Speech {
    /// What a node withholds after a start, and the stored messages that go to the channels.
    pub(super) fn new(me: NodeId, remembered: &Remembered) -> (Self, Vec<Message>) {
        let (withheld, published): (Vec<Message>, Vec<Message>) = remembered
            .kept
            .iter()
            .cloned()
            .partition(|message| remembered.withheld.contains(&message.id));
        // Another message may have been delivered under the name of a withheld one. Then the name
        // belongs to the delivered message.
        let delivered = |id: MessageId| match id.channel {
            Channel::Causal => remembered
                .causal
                .iter()
                .any(|last| last.id.sender == id.sender && id.sequence <= last.id.sequence),
            Channel::Ordered => remembered
                .ordered
                .get(&id.sender)
                .is_some_and(|last| id.sequence <= *last),
        };
        let (own, again): (Vec<Message>, Vec<Message>) = withheld
            .into_iter()
            .partition(|message| message.id.sender == me && !delivered(message.id));
        let again = again.into();
        let (ordered, causal): (Vec<Message>, Vec<Message>) = own
            .into_iter()
            .partition(|message| message.id.channel == Channel::Ordered);
        let withheld = ordered
            .iter()
            .chain(&causal)
            .map(|message| message.id)
            .collect();
        (
            Self {
                silent: true,
                releasing: false,
                withheld,
                ordered,
                again,
                renamed: None,
            },
            published.into_iter().chain(causal).collect(),
        )
    }

    /// The number of the last withheld ordered message.
    pub(super) fn last_ordered(&self) -> Option<u64> {
        self.ordered.iter().map(|message| message.id.sequence).max()
    }

    /// The messages that are in no channel.
    pub(super) fn messages(&self) -> impl Iterator<Item = &Message> {
        self.ordered.iter().chain(&self.again)
    }

    /// An ordered message of this node is durable. Returns it, unless it is withheld.
    pub(super) fn unless_withheld(&mut self, message: Message) -> Option<Message> {
        if !self.withheld.contains(&message.id) {
            return Some(message);
        }
        self.ordered.push(message);
        None
    }
}

impl Replica {
    /// Whether this node withholds its votes and its own messages.
    pub fn is_silent(&self) -> bool {
        self.speech.silent
    }

    /// Makes a message of what a client sent. Returns its name, or `None` while too many messages
    /// are pending.
    pub(super) fn say(
        &mut self,
        world: &mut World<'_>,
        channel: Channel,
        media_type: String,
        body: Body,
        sent: WallTime,
        out: &mut Vec<Effect>,
    ) -> Option<MessageId> {
        match channel {
            Channel::Causal => {
                let mut effects = Vec::new();
                let id = self.causal.on_local(
                    media_type,
                    body,
                    sent,
                    world.now.instant,
                    &mut effects,
                )?;
                self.withhold(id);
                self.route_causal(world, effects, None, out);
                Some(id)
            }
            Channel::Ordered => {
                // This includes messages that are withheld or on their way to the disk.
                if self.names.last().saturating_sub(self.ordered.own())
                    >= ordered::MAX_WAITING as u64
                {
                    return None;
                }
                let (id, before) = self.names.next();
                self.withhold(id);
                let mut frontier = self.causal.frontier_of_ordered();
                frontier.newest.extend(before);
                let message = Message {
                    id,
                    frontier,
                    media_type,
                    body,
                    sent,
                };
                if self.may_send_early(id) {
                    self.ordered.on_message(message.clone(), world.now.instant);
                }
                let changes = self.keep(message.clone());
                self.persist(changes, Then::OwnOrdered(message), out);
                Some(id)
            }
        }
    }

    /// Whether an ordered message may be sent before it is durable. It may not if it has another
    /// name on disk, or if it names a message that the disk may forget or regards as withheld.
    fn may_send_early(&self, id: MessageId) -> bool {
        !self.speech.silent
            && self.speech.renamed.is_none()
            && self.names.may_send(id)
            && self.causal.has_kept_own()
    }

    fn withhold(&mut self, id: MessageId) {
        if self.speech.silent && !self.speech.releasing {
            self.speech.withheld.insert(id);
        }
    }

    /// The changes that store a message.
    pub(super) fn keep(&mut self, message: Message) -> Vec<LogChange> {
        let withheld = self
            .speech
            .withheld
            .contains(&message.id)
            .then_some(LogChange::Withhold(message.id));
        let renamed = self.speech.renamed.take().map(LogChange::Forget);
        std::iter::once(LogChange::Keep(message))
            .chain(withheld)
            .chain(renamed)
            .collect()
    }

    /// Gives new names to the messages that were withheld under an earlier key, as soon as this
    /// node knows what others delivered under their old names. If others delivered the same
    /// message, the node sent it after the backup was made, and it needs no new name.
    pub(super) fn say_again(&mut self, world: &mut World<'_>, out: &mut Vec<Effect>) {
        while self.is_synchronised()
            && let Some(message) = self.speech.again.pop_front()
        {
            let Message {
                id,
                media_type,
                body,
                sent,
                ..
            } = message.clone();
            if self.is_delivered(id) {
                let (Ok(Some(_)), Ok(Some(delivered))) =
                    (world.store.place(id), world.store.message(id))
                else {
                    // The delivery is on its way to the disk. If the disk cannot be read, the next
                    // write fails too and stops the core.
                    return self.speech.again.push_front(message);
                };
                if delivered == message {
                    self.persist(vec![LogChange::Forget(id)], Then::Forgotten, out);
                    continue;
                }
            }
            self.speech.renamed = Some(id);
            if self
                .say(world, id.channel, media_type, body, sent, out)
                .is_none()
            {
                self.speech.renamed = None;
                self.speech.again.push_front(message);
                return;
            }
        }
    }

    /// Ends the silence when this node knows everything that a majority knows. It sends the
    /// withheld messages as soon as their release is on disk.
    pub(super) fn end_silence(&mut self, world: &mut World<'_>, out: &mut Vec<Effect>) {
        if !self.speech.silent || self.speech.releasing || !self.is_synchronised() {
            return;
        }
        if self.speech.withheld.is_empty() {
            return self.speak(world, out);
        }
        // Another message was delivered under the name of a withheld one. Compare the two first,
        // because the release gives the name to the delivered one.
        if self
            .speech
            .again
            .front()
            .is_some_and(|message| self.is_delivered(message.id))
        {
            return;
        }
        self.speech.releasing = true;
        // Messages that were withheld under an earlier key and have no new name yet stay withheld.
        let again = self
            .speech
            .again
            .iter()
            .map(|message| LogChange::Withhold(message.id));
        let changes = std::iter::once(LogChange::Release).chain(again).collect();
        self.persist(changes, Then::Released, out);
    }

    /// Sends what was withheld, and votes from now on.
    pub(super) fn speak(&mut self, world: &mut World<'_>, out: &mut Vec<Effect>) {
        (self.speech.silent, self.speech.releasing) = (false, false);
        self.speech.withheld.clear();
        self.update_candidacy(world, out);
        for message in std::mem::take(&mut self.speech.ordered) {
            self.ordered.on_message(message, world.now.instant);
        }
        self.with_causal(world, out, Causal::speak);
        if self
            .founding
            .is_some_and(|founding| founding.founder == self.me)
        {
            self.with_ordered(world, out, |ordered, now, _, out| ordered.begin(now, out));
        }
    }

    /// What this node has seen of another one that has just started.
    pub(super) fn traces(&self, node: NodeId) -> Traces {
        let (ballot, slot) = self.ordered.votes_of(node);
        Traces {
            causal: self.causal.last_of(node),
            ordered: self.ordered.last_of(node),
            ballot,
            slot,
        }
    }

    /// Checks whether a call shows that others have seen something of this node that it does not
    /// remember.
    pub fn contradicted_by_call(&self, call: &LogCall) -> Option<Conflict> {
        let ours = !self.joining
            && self
                .founding
                .is_some_and(|founding| founding.id == call.log);
        if ours {
            call.ask
                .each(&mut |part| self.denial(part).map_or(Ok(()), Err))
                .err()
        } else {
            None
        }
    }

    /// Checks whether an answer to a call about this node's log shows that others have seen
    /// something of this node that it does not remember.
    pub fn contradicted_by_answer(&self, answer: &LogAnswer) -> Option<Conflict> {
        if self.joining {
            None
        } else {
            answer
                .each(&mut |part| self.denial(part).map_or(Ok(()), Err))
                .err()
        }
    }

    fn denial(&self, part: Part<'_>) -> Option<Conflict> {
        match part {
            Part::Message(_, message) => {
                let is_another = self
                    .undelivered_own(message.id)
                    .is_some_and(|ours| ours != message);
                let mut names = message.frontier.newest.iter().chain([&message.id]);
                is_another
                    .then_some(Conflict::UnknownMessage(message.id))
                    .or_else(|| names.find_map(|id| self.denial_of_name(*id)))
            }
            Part::Name(id) => self.denial_of_name(id),
            Part::Ballot(ballot) => {
                let unknown = ballot.node == self.me && !self.ordered.has_voted(Some(ballot), 0);
                unknown.then_some(Conflict::UnknownVote(ballot))
            }
            Part::Traces(Traces {
                causal,
                ordered,
                ballot,
                slot,
            }) => {
                let last = [(Channel::Causal, *causal), (Channel::Ordered, *ordered)]
                    .into_iter()
                    .filter(|(_, sequence)| *sequence > 0);
                let mut names = last.map(|(channel, sequence)| MessageId {
                    sender: self.me,
                    channel,
                    sequence,
                });
                let vote = ballot.filter(|_| !self.ordered.has_voted(*ballot, *slot));
                names
                    .find_map(|id| self.denial_of_name(id))
                    .or(vote.map(Conflict::UnknownVote))
            }
            Part::Outcome(..) | Part::Floor(_) | Part::Number(_) | Part::List(..) => None,
        }
    }

    /// This node's own message of that name, if a channel holds it undelivered.
    fn undelivered_own(&self, id: MessageId) -> Option<&Message> {
        let held = if id.channel == Channel::Causal {
            self.causal.known(id)
        } else {
            self.ordered.known(id)
        };
        held.filter(|message| message.id.sender == self.me)
    }

    fn denial_of_name(&self, id: MessageId) -> Option<Conflict> {
        let last = match id.channel {
            Channel::Causal => self.causal.sent(),
            Channel::Ordered => self.names.last(),
        };
        let unknown =
            id.sender == self.me && (id.sequence > last || self.speech.withheld.contains(&id));
        unknown.then_some(Conflict::UnknownMessage(id))
    }
}
