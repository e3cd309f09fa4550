//! Creates a log, joins an existing log, or switches to another. Nodes that start separately can
//! each create a log, and have to agree on one when they meet.
//!
//! 1. Until the switch is on disk, the node neither sends nor accepts anything in the new log, and
//!    its copy of the old log does not change.
//! 2. Without an operator's command, a node leaves a log in only three cases:
//!    - The log yields to another one ([`Head::yields_to`]), and the node either created it or has
//!      checked with a quorum.
//!    - Most of the initial voters have left the log, and this node has accepted and delivered no
//!      message in it.
//!    - A trusted node belongs to a later timeline of the log, so an operator has recovered the
//!      network.
//! 3. A node never rejoins a log that it has left. Joining restarts its sequence numbers at 1, so
//!    rejoining would reuse message ids.
//! 4. If the creating node has already reached two other nodes, all three are voters from the
//!    start. Losing the creating node then loses no delivered message, and the other two can
//!    continue without it.
//! 5. If the creating node had records, the log does not tell them. Every other node then catches
//!    up on the records before it judges a write or passes a barrier.

use std::collections::BTreeMap;

use rand::RngExt;
use uuid::Uuid;

use super::{Effect, FAN_OUT, Replica, Then, World};
use crate::log::disk::{Founding, LogChange, Owner};
use crate::log::message::{Channel, Frontier, Message, MessageId};
use crate::log::rpc::Head;
use crate::model::ids::NodeId;
use crate::model::time::Instant;
use crate::planted::{Bug, is_planted};

fn new_id(world: &mut World<'_>) -> Uuid {
    uuid::Builder::from_random_bytes(world.rng.random()).into_uuid()
}

impl Replica {
    /// Founds a log, unless this node belongs to one. Returns false if it waits until then to meet
    /// more nodes that can vote from the beginning. `is_empty` says whether this node has no
    /// records.
    pub fn found(
        &mut self,
        world: &mut World<'_>,
        until: Instant,
        is_empty: bool,
        out: &mut Vec<Effect>,
    ) -> bool {
        if self.founding.is_some() || self.joining {
            return true;
        }
        let mut met = world
            .network
            .few(FAN_OUT, world.rng)
            .into_iter()
            .filter(|node| world.network.has_met(*node));
        let wanted = self.reconfiguration.count().min(3) - 1;
        let others = [0, 1].map(|place| if place < wanted { met.next() } else { None });
        if others.iter().flatten().count() < wanted && world.now.instant < until {
            return false;
        }
        self.join(
            Founding {
                id: new_id(world),
                founder: self.me,
                others,
                descent: None,
                began_empty: is_empty,
            },
            out,
        );
        true
    }

    /// Leaves this node's log, whose majority is lost, and founds another one with the first of
    /// these `voters`. With a `descent`, the nodes of the old log follow.
    pub fn found_again(
        &mut self,
        world: &mut World<'_>,
        descent: Option<(Uuid, u16)>,
        voters: &[NodeId],
        out: &mut Vec<Effect>,
    ) {
        let others = [0, 1].map(|place| {
            voters
                .get(place)
                .copied()
                .filter(|_| place + 1 < self.reconfiguration.count())
        });
        self.adopt(
            Founding {
                id: new_id(world),
                founder: self.me,
                others,
                descent,
                began_empty: false,
            },
            out,
        );
    }

    /// An operator tells this node to leave its log for that one.
    pub fn adopt(&mut self, founding: Founding, out: &mut Vec<Effect>) {
        if self.founding != Some(founding) && !self.joining {
            self.join(founding, out);
        }
    }

    pub(super) fn join(&mut self, founding: Founding, out: &mut Vec<Effect>) {
        self.joining = true;
        // Messages that were delivered in the old log keep their numbers there. The others are sent
        // again in the new one, numbered from 1. A message of an earlier key gets the name that
        // this key would have given it. If a node with that key did give it this name, the message
        // is recognised.
        let mut next: BTreeMap<(NodeId, Channel), u64> = BTreeMap::new();
        let own: Vec<Message> = self.own().cloned().collect();
        let mut changes = vec![LogChange::Join(founding)];
        let mut renamed = BTreeMap::new();
        changes.push(LogChange::Own(Owner {
            node: self.me,
            before: BTreeMap::new(),
        }));
        changes.extend(
            (!founding.began_empty && founding.founder != self.me).then_some(LogChange::Lack(0)),
        );
        for message in own {
            let sequence = next
                .entry((message.id.sender, message.id.channel))
                .or_default();
            *sequence += 1;
            let id = MessageId {
                sequence: *sequence,
                ..message.id
            };
            renamed.insert(message.id, id);
            // Causal messages come first in the list, so the ordered ones follow all of them.
            let causal = next
                .get(&(id.sender, Channel::Causal))
                .filter(|_| id.channel == Channel::Ordered);
            let before = causal.map(|last| MessageId {
                channel: Channel::Causal,
                sequence: *last,
                ..id
            });
            let frontier = Frontier {
                slot: 0,
                newest: before.into_iter().collect(),
            };
            changes.push(LogChange::Keep(Message {
                id,
                frontier,
                ..message
            }));
            changes.push(LogChange::Withhold(id));
        }
        self.persist(changes, Then::Join(founding, renamed), out);
    }

    /// This node's own undelivered messages, including those of earlier keys and those on their way
    /// to the disk.
    pub(super) fn own(&self) -> impl Iterator<Item = &Message> {
        let stored = self.disk.iter().filter_map(|then| {
            if let Then::OwnOrdered(message) = then {
                Some(message)
            } else {
                None
            }
        });
        let unpublished = stored.filter(|message| !self.is_published(message.id));
        self.in_channels()
            .filter(|message| self.owner.said(message.id))
            .chain(self.speech.messages())
            .chain(unpublished)
    }

    /// A trusted node has told this one which log it belongs to.
    pub(super) fn on_head(
        &mut self,
        world: &World<'_>,
        from: NodeId,
        head: Head,
        out: &mut Vec<Effect>,
    ) {
        if self.joining {
            return;
        }
        let Some(ours) = self.head() else {
            return self.join(head.founding, out);
        };
        if ours.founding == head.founding {
            return;
        }
        let (follows, is_outranked) = if head.founding.succeeds(&ours.founding) {
            let is_fenced = !is_planted(Bug::TimelineUnfenced);
            (is_fenced, is_fenced)
        } else if ours.founding.succeeds(&head.founding) || head.yields_to(&ours) {
            self.gone_over.remove(&from);
            (false, false)
        } else {
            let yields = ours.yields_to(&head) && !head.unsure;
            (
                self.is_abandoned_with(from, ours.founding) || yields,
                head.outranks(&ours),
            )
        };
        // If this node has left the other log before, it has used its numbers there, and others may
        // have delivered the messages that have them.
        if follows && !self.has_left(head.founding.id) {
            return self.join(head.founding, out);
        }
        if is_outranked {
            self.progress.on_rival(from, world.now.instant);
        }
        out.push(Effect::Apart(from, head.founding));
    }

    /// Notes that `node` belongs to another log. Returns whether too few of the first voters are
    /// left to go on, and this node knows of no message of theirs.
    fn is_abandoned_with(&mut self, node: NodeId, ours: Founding) -> bool {
        let epoch = ours.epoch();
        self.gone_over
            .extend(epoch.voters.contains(&node).then_some(node));
        self.ordered.epoch().number == 1 && self.is_mute() && epoch.is_majority(&self.gone_over)
    }
}
