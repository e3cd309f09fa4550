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
//! 5. If the creating node had records, the log does not contain them. Every other node then
//!    catches up on the records before it judges a write or passes a barrier.

use std::collections::BTreeMap;

use rand::RngExt;
use uuid::Uuid;

use super::{AfterPersist, Effect, FAN_OUT, Replica, World};
use crate::log::disk::{Founding, LogChange, Owner};
use crate::log::epoch::Epoch;
use crate::log::message::{Channel, Frontier, Message, MessageId};
use crate::log::rpc::Head;
use crate::model::error::StoreError;
use crate::model::ids::NodeId;
use crate::model::time::{Instant, WallTime};
use crate::planted::{Bug, is_planted};

/// The maximum number of nodes that vote in a new log besides its founder.
const MAX_CO_FOUNDERS: usize = 2;

/// How this node reacts to a peer that belongs to another log.
struct LogComparison {
    /// Whether this node should switch to the peer's log.
    should_switch: bool,
    /// Whether the peer's log takes precedence, so that this node stops ordering writes if it
    /// stays.
    is_outranked: bool,
}

fn new_log_id(world: &mut World<'_>) -> Uuid {
    uuid::Builder::from_random_bytes(world.rng.random()).into_uuid()
}

/// Returns a copy of `message` for a new log, in which sequence numbers start again at 1.
/// `last_ids` tracks the last id that has been assigned for each sender and channel.
///
/// A message of an earlier key keeps its sender. So if another node with that key moves the same
/// message, it gets the same id and is recognised as a duplicate.
fn renumber(message: &Message, last_ids: &mut BTreeMap<(NodeId, Channel), MessageId>) -> Message {
    let MessageId {
        sender, channel, ..
    } = message.id;
    let last_sequence = last_ids.get(&(sender, channel)).map_or(0, |id| id.sequence);
    let id = MessageId {
        sender,
        channel,
        sequence: last_sequence + 1,
    };
    last_ids.insert((sender, channel), id);

    // The old dependencies are in the old log. Causal messages are moved first, and each ordered
    // message depends on all those of its sender.
    let mut frontier = Frontier::default();
    if channel == Channel::Ordered
        && let Some(last_causal) = last_ids.get(&(sender, Channel::Causal))
    {
        frontier.newest.insert(*last_causal);
    }
    Message {
        id,
        frontier,
        ..message.clone()
    }
}

impl Replica {
    /// Returns how many other nodes should vote in a new log from the beginning.
    fn wanted_co_founders(&self) -> usize {
        (self.reconfiguration.max_voters() - 1).min(MAX_CO_FOUNDERS)
    }

    /// Creates a new log, unless this node already belongs to one.
    ///
    /// Up to two verified peers become voters from the beginning. Until `wait_until`, this function
    /// does nothing and returns `false` if it knows too few of them.
    pub fn found(
        &mut self,
        world: &mut World<'_>,
        wait_until: Instant,
        has_no_records: bool,
        out: &mut Vec<Effect>,
    ) -> bool {
        if self.founding.is_some() || self.joining {
            return true;
        }
        let wanted = self.wanted_co_founders();
        let random_peers = world.network.few(FAN_OUT, world.rng);
        let co_founders: Vec<NodeId> = random_peers
            .into_iter()
            .filter(|node| world.network.has_met(*node))
            .take(wanted)
            .collect();
        if co_founders.len() < wanted && world.now.instant < wait_until {
            return false;
        }

        let founding = Founding {
            id: new_log_id(world),
            founder: self.me,
            others: [co_founders.first().copied(), co_founders.get(1).copied()],
            descent: None,
            began_empty: has_no_records,
            time: world.now.wall,
        };
        self.join(founding, out);
        true
    }

    /// Leaves this node's log, whose majority is lost, and creates a new one. Up to two of the
    /// given `voters` vote in it besides this node.
    ///
    /// With a `descent` ([`Founding::descent`]), the new log is a later timeline of the old one,
    /// and the other nodes switch to it by themselves. `replaced` has the logs that other survivors
    /// belong to.
    pub fn found_replacement_log(
        &mut self,
        world: &mut World<'_>,
        descent: Option<(Uuid, u16)>,
        replaced: &[Founding],
        voters: &[NodeId],
        out: &mut Vec<Effect>,
    ) {
        // Bucket events are ordered by this time, so it must rise even if a clock is wrong.
        let mut time = world.now.wall;
        for log in replaced.iter().chain(&self.founding) {
            time = time.max(WallTime(log.time.0.saturating_add(1)));
        }

        let mut co_founders = voters.iter().copied().take(self.wanted_co_founders());
        let founding = Founding {
            id: new_log_id(world),
            founder: self.me,
            others: [co_founders.next(), co_founders.next()],
            descent,
            began_empty: false,
            time,
        };
        self.adopt(founding, out);
    }

    /// Switches to the log `founding` on an operator's command. Does nothing if this node already
    /// belongs to that log, or is in the middle of a switch.
    pub fn adopt(&mut self, founding: Founding, out: &mut Vec<Effect>) {
        if self.founding != Some(founding) && !self.joining {
            self.join(founding, out);
        }
    }

    /// Starts writing the switch to the log `founding` to disk. [`Self::finish_join`] follows when
    /// the write is durable.
    ///
    /// Messages that were delivered in the old log stay there. This node's undelivered messages
    /// move to the new log, where they are withheld at first.
    pub(super) fn join(&mut self, founding: Founding, out: &mut Vec<Effect>) {
        self.joining = true;
        let owner = Owner {
            node: self.me,
            before: BTreeMap::new(),
        };
        let mut changes = vec![LogChange::Join(founding), LogChange::Own(owner)];
        // The founder's earlier records are not in the log, so the other nodes have to fetch them.
        if !founding.began_empty && founding.founder != self.me {
            changes.push(LogChange::Lack(0));
        }

        let mut last_ids = BTreeMap::new();
        let mut new_ids = BTreeMap::new();
        for message in self.own_undelivered() {
            let moved = renumber(message, &mut last_ids);
            let new_id = moved.id;
            new_ids.insert(message.id, new_id);
            changes.push(LogChange::Keep(moved));
            changes.push(LogChange::Withhold(new_id));
        }
        self.persist(changes, AfterPersist::Join(founding, new_ids), out);
    }

    /// Rebuilds the replica from the disk, after the switch to the log `founding` has become
    /// durable. `new_ids` maps the old ids of this node's undelivered messages to their new ones.
    pub(super) fn finish_join(
        &mut self,
        world: &World<'_>,
        founding: Founding,
        new_ids: BTreeMap<MessageId, MessageId>,
        out: &mut Vec<Effect>,
    ) -> Result<(), StoreError> {
        let max_voters = self.reconfiguration.max_voters();
        let mut rebuilt = Self::new(self.me, max_voters, world.store, world.now.instant)?;
        rebuilt.fitness = self.fitness;
        rebuilt.stop_phase = self.stop_phase;
        rebuilt.numbering.cancel_gap();
        *self = rebuilt.with(self.wants_vote, self.tail.retention);

        let accepted: Vec<Effect> = new_ids.values().copied().map(Effect::Accepted).collect();
        out.push(Effect::Renamed(new_ids));
        out.extend(accepted);
        out.push(Effect::Joined(founding));
        Ok(())
    }

    /// Returns this node's own undelivered messages, including those of earlier keys, those that
    /// are withheld, and those that are being written to disk.
    fn own_undelivered(&self) -> impl Iterator<Item = &Message> {
        let in_channels = self
            .messages_in_channels()
            .filter(|message| self.owner.has_sent(message.id));
        // A message that was sent before it was durable is in its channel already.
        let in_flight = self
            .own_ordered_in_flight()
            .filter(|message| !self.is_published(message.id));
        in_channels.chain(self.fence.messages()).chain(in_flight)
    }

    /// Handles a trusted peer's summary of its log. If that is another log, this node either
    /// switches to it or reports that the two stay apart.
    pub(super) fn on_head(
        &mut self,
        world: &World<'_>,
        from: NodeId,
        theirs: Head,
        out: &mut Vec<Effect>,
    ) {
        if self.joining {
            return;
        }
        // A node without a log joins the first one that it meets.
        let Some(ours) = self.head() else {
            return self.join(theirs.founding, out);
        };
        if ours.founding == theirs.founding {
            return;
        }

        let comparison = self.compare_logs(from, &ours, &theirs);
        // A node never rejoins a log: it would reuse the ids of messages that it has sent there.
        if comparison.should_switch && !self.has_left(theirs.founding.id) {
            return self.join(theirs.founding, out);
        }
        if comparison.is_outranked {
            self.progress.on_rival(from, world.now.instant);
        }
        out.push(Effect::Apart(from, theirs.founding));
    }

    /// Returns whether the rules for two logs let this node leave its log, `ours`, for that of
    /// `peer`.
    pub(crate) fn yields_to(&mut self, peer: NodeId, ours: &Head, theirs: &Head) -> bool {
        self.compare_logs(peer, ours, theirs).should_switch
    }

    /// Returns the log that this node is joining, or else the one that it belongs to.
    pub(crate) fn destination(&self) -> Option<Founding> {
        if !self.joining {
            return self.founding;
        }
        self.persists.iter().find_map(|after| {
            if let AfterPersist::Join(founding, _) = after {
                Some(*founding)
            } else {
                None
            }
        })
    }

    /// Decides which of two different logs prevails, and tracks which of this log's first voters
    /// have left it.
    fn compare_logs(&mut self, peer: NodeId, ours: &Head, theirs: &Head) -> LogComparison {
        // A recovery has replaced this node's log.
        if theirs.founding.succeeds(&ours.founding) {
            let is_replaced = !is_planted(Bug::TimelineUnfenced);
            return LogComparison {
                should_switch: is_replaced,
                is_outranked: is_replaced,
            };
        }

        // The peer will switch to this node's log.
        if ours.founding.succeeds(&theirs.founding) || theirs.yields_to(ours) {
            self.departed_voters.remove(&peer);
            return LogComparison {
                should_switch: false,
                is_outranked: false,
            };
        }

        let first_epoch = ours.founding.epoch();
        if first_epoch.voters.contains(&peer) {
            self.departed_voters.insert(peer);
        }
        // The peer is `unsure` if it has not caught up, and so cannot tell whether its own log is
        // the one that has to yield.
        let should_yield = ours.yields_to(theirs) && !theirs.unsure;
        LogComparison {
            should_switch: should_yield || self.is_abandoned(&first_epoch),
            is_outranked: theirs.outranks(ours),
        }
    }

    /// Returns whether a majority of the first voters has left this log, while it is still in its
    /// first epoch and holds no message here.
    fn is_abandoned(&self, first_epoch: &Epoch) -> bool {
        self.ordered.epoch().number == 1
            && self.has_no_messages()
            && first_epoch.is_majority(&self.departed_voters)
    }
}
