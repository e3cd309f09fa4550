//! Rebuilds a replica from its disk, at startup and after it has joined a log.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::Replica;
use super::fence::{self, Fence};
use super::forks::Forks;
use super::numbering::Numbering;
use super::voters::{Fitness, StopPhase};
use super::writes::Progress;
use crate::log::causal::{Causal, CausalMemory};
use crate::log::chain::Link;
use crate::log::delivery::Delivery;
use crate::log::disk::{LogStore, Owner, Remembered};
use crate::log::epoch::Epoch;
use crate::log::fetcher::LogFetcher;
use crate::log::message::{Channel, Message, MessageId};
use crate::log::ordered::{Batch, Ordered, advance_if_next};
use crate::log::page_server::PageServer;
use crate::log::reconfiguration::Reconfiguration;
use crate::log::send_queue::SendQueue;
use crate::log::tail::{Retention, Tail};
use crate::model::error::StoreError;
use crate::model::ids::NodeId;
use crate::model::time::Instant;

impl Replica {
    /// Loads the replica of node `me` from its disk. The replica is fenced until it has caught up
    /// with a quorum. It adds no voter when `max_voters` nodes vote.
    pub fn new(
        me: NodeId,
        max_voters: usize,
        store: &dyn LogStore,
        now: Instant,
    ) -> Result<Self, StoreError> {
        let mut remembered = store.remembered()?;
        let undelivered_slots = load_undelivered_slots(store, &remembered)?;
        let tail = Tail::load(store, now)?;
        let last_link = store.link(remembered.decided)?.unwrap_or(Link::START);
        let epoch = current_epoch(&remembered);
        let owner = fence::owner(me, &remembered);
        let is_owner_stored = remembered
            .owner
            .as_ref()
            .is_some_and(|stored| stored.node == me);

        // The fence holds back some of the undelivered messages, and the channels get the rest.
        let (fence, pending) = Fence::new(me, &remembered);
        let (pending_ordered, pending_causal): (Vec<Message>, Vec<Message>) = pending
            .into_iter()
            .partition(|message| message.id.channel == Channel::Ordered);

        let memory = causal_memory(&owner, &remembered, pending_causal);
        let mut causal = Causal::new(me, epoch.clone(), memory, now);
        causal.withhold_own_messages();
        causal.depend_on_slot(last_reported_slot(
            &remembered,
            &undelivered_slots,
            &pending_ordered,
        ));

        // The ordered channel counts a message when it is decided, not only when it is delivered.
        let mut last_decided = remembered.ordered.clone();
        for message in undelivered_slots
            .iter()
            .flat_map(|(_, batch)| batch.messages())
        {
            advance_if_next(&mut last_decided, message);
        }
        let last_sequence = last_own_sequence(me, &last_decided, &pending_ordered, &fence);

        let delivery = Delivery::new(&remembered, undelivered_slots);
        let progress = Progress::new(&remembered);
        let founding = remembered.founding;
        let left_logs = remembered.left.clone();

        remembered.ordered = last_decided;
        let mut ordered = Ordered::new(me, epoch, remembered, now);
        for message in pending_ordered {
            ordered.on_message(message, now);
        }
        ordered.set_may_lead(false);

        let mut fetcher = LogFetcher::default();
        fetcher.require_sync(now);

        Ok(Self {
            me,
            founding,
            left_logs,
            joining: false,
            causal,
            ordered,
            delivery,
            send_queue: SendQueue::default(),
            fetcher,
            page_server: PageServer::default(),
            reconfiguration: Reconfiguration::new(max_voters),
            forks: Forks::new(last_link),
            numbering: Numbering::new(me, last_sequence),
            owner,
            is_owner_stored,
            fence,
            persists: VecDeque::new(),
            recent_senders: BTreeMap::new(),
            reconfigure_at: now,
            leader_hint: None,
            resigns_in_epoch: None,
            fitness: Fitness::Fit,
            stop_phase: StopPhase::Running,
            departed_voters: BTreeSet::new(),
            wants_vote: true,
            tail,
            progress,
        })
    }

    /// Sets whether this node wants a vote, and how much of the log of writes it keeps.
    #[must_use]
    pub fn with(mut self, wants_vote: bool, retention: Retention) -> Self {
        self.wants_vote = wants_vote;
        self.tail.retention = retention;
        self.ordered.window = retention.slots;
        self
    }
}

/// Reads the slots that are decided and not yet delivered, in order.
fn load_undelivered_slots(
    store: &dyn LogStore,
    remembered: &Remembered,
) -> Result<VecDeque<(u64, Batch)>, StoreError> {
    let mut slots = VecDeque::new();
    let mut last_read = remembered.slot;
    while last_read < remembered.decided {
        let Some((slot, batch)) = store.slots(last_read + 1, 1)?.pop() else {
            // The log ends with deleted slots of outcomes. An empty batch stands in for them.
            slots.push_back((remembered.decided, Batch::default()));
            break;
        };
        slots.push_back((slot, batch));
        last_read = slot;
    }
    Ok(slots)
}

/// Returns the epoch that applies after the last decided slot. Without a log, it has no voters.
fn current_epoch(remembered: &Remembered) -> Epoch {
    match (&remembered.epoch, remembered.founding) {
        (Some(epoch), _) => epoch.clone(),
        (None, Some(founding)) => founding.epoch(),
        (None, None) => Epoch::default(),
    }
}

/// Returns the highest sequence number among this node's decided, pending and withheld ordered
/// messages, or 0 if there is none.
fn last_own_sequence(
    me: NodeId,
    last_decided: &BTreeMap<NodeId, u64>,
    pending: &[Message],
    fence: &Fence,
) -> u64 {
    let mut last = last_decided.get(&me).copied().unwrap_or(0);
    for message in pending.iter().chain(fence.withheld_ordered()) {
        if message.id.sender == me {
            last = last.max(message.id.sequence);
        }
    }
    last
}

/// Returns the last decided or accepted slot that holds one of this node's `pending` ordered
/// messages, or 0 if there is none.
///
/// This node may have reported that slot to a client before it crashed, so its new causal messages
/// must depend on the slot. The slot will be decided even if its batch never had a majority: the
/// message in it is in no earlier slot, and this node forwards it until it is ordered.
fn last_reported_slot(
    remembered: &Remembered,
    undelivered_slots: &VecDeque<(u64, Batch)>,
    pending: &[Message],
) -> u64 {
    let pending_ids: BTreeSet<MessageId> = pending.iter().map(|message| message.id).collect();
    let decided = undelivered_slots.iter().map(|(slot, batch)| (*slot, batch));
    let accepted = remembered
        .accepted
        .iter()
        .map(|(slot, accepted)| (*slot, &accepted.batch));

    let mut last_slot = 0;
    for (slot, batch) in decided.chain(accepted) {
        if batch
            .messages()
            .any(|message| pending_ids.contains(&message.id))
        {
            last_slot = last_slot.max(slot);
        }
    }
    last_slot
}

/// Reconstructs the state of the causal channel from the disk.
fn causal_memory(owner: &Owner, remembered: &Remembered, pending: Vec<Message>) -> CausalMemory {
    // The disk does not store the channel's set of newest messages. The last delivered message of
    // each sender serves as well, except those on which another of them depends. The set may just
    // be larger than necessary.
    let last_delivered = &remembered.causal;
    let mut newest: BTreeSet<MessageId> = last_delivered.iter().map(|message| message.id).collect();
    for message in last_delivered {
        for dependency in &message.frontier.newest {
            newest.remove(dependency);
        }
    }

    // For each of this node's keys, its last sent message is newer than any delivered one.
    for sender in owner.before.keys().chain([&owner.node]) {
        let last_sent = pending
            .iter()
            .map(|message| message.id)
            .filter(|id| id.sender == *sender && owner.has_sent(*id))
            .max();
        if let Some(last_sent) = last_sent {
            newest.retain(|id| id.sender != *sender);
            newest.insert(last_sent);
        }
    }

    let delivered = last_delivered
        .iter()
        .map(|message| (message.id.sender, message.id.sequence))
        .collect();
    CausalMemory {
        delivered,
        pending,
        newest,
        slot: remembered.slot,
    }
}
