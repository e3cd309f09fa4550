//! Checks that every delivery and every Paxos decision was backed by durable state on a majority of
//! the voters.
//!
//! An epoch is one configuration of voters.
//!
//! 1. Before a causal message is first delivered, a majority of some epoch's voters stored it while
//!    in that epoch.
//! 2. Before a slot is first decided, a majority of its epoch's voters promised a ballot, and a
//!    majority accepted the slot's batch in that ballot.
//! 3. Once a majority has accepted a batch for a slot, no node accepts a different batch for that
//!    slot in a higher ballot (Lamport, "Paxos Made Simple", 2001, P2c).
//! 4. Each ballot has at most one batch per slot.
//! 5. An epoch ends only after a majority of its voters has stored everything that was delivered in
//!    earlier epochs.
//! 6. Every node decides the batch that a majority has accepted, and passes over no slots but those
//!    of outcomes.
//!
//! The checks count everything that a disk has ever held. They may therefore detect a violation
//! late, but they never report a false one.

use std::collections::{BTreeMap, BTreeSet};

use gossip_cdn_protocol::NodeId;
use gossip_cdn_protocol::log::disk::{Founding, LogChange, LogStore};
use gossip_cdn_protocol::log::epoch::Epoch;
use gossip_cdn_protocol::log::memory::MemoryLog;
use gossip_cdn_protocol::log::message::{Channel, MessageId};
use gossip_cdn_protocol::log::ordered::{Ballot, Batch};
use gossip_cdn_protocol::log::outcome::Outcomes;

/// The state on a node's disk.
#[derive(Debug, Default)]
struct Memory {
    founding: Option<Founding>,
    epoch: u64,
    decided: u64,
    kept: BTreeSet<MessageId>,
    delivered: BTreeMap<NodeId, u64>,
}

impl Memory {
    fn has(&self, id: MessageId) -> bool {
        self.kept.contains(&id)
            || self
                .delivered
                .get(&id.sender)
                .is_some_and(|last| id.sequence <= *last)
    }
}

/// Everything that was ever on the disks of one log's nodes.
#[derive(Debug, Default)]
struct Log {
    epochs: BTreeMap<u64, Epoch>,
    /// The epoch that follows each slot that changed it.
    changes: BTreeMap<u64, u64>,
    decided: u64,
    /// The nodes that had a message undelivered, by the epoch they were in.
    holders: BTreeMap<MessageId, BTreeMap<u64, BTreeSet<NodeId>>>,
    /// The first epoch whose majority had the message when it was delivered.
    delivered_in: BTreeMap<MessageId, u64>,
    promised: BTreeMap<Ballot, BTreeSet<NodeId>>,
    accepted: BTreeMap<u64, Vec<(Ballot, Batch, BTreeSet<NodeId>)>>,
    /// The batches that a majority has accepted, from slot 1 on, each with the number of its
    /// voters.
    chosen: Vec<(Batch, usize)>,
    /// The voters of the next slot.
    voters: Epoch,
    /// How many of the chosen batches the world has been told of.
    reported: usize,
}

/// A slot of outcomes that a majority has accepted.
#[derive(Debug)]
pub(crate) struct Chosen {
    pub(crate) founding: Founding,
    pub(crate) slot: u64,
    /// How many voters it had.
    pub(crate) voters: usize,
    pub(crate) outcomes: Outcomes,
}

impl Log {
    /// The epoch that a slot is decided in.
    fn epoch_of(&self, slot: u64) -> u64 {
        self.changes
            .range(..slot)
            .next_back()
            .map_or(1, |(_, epoch)| *epoch)
    }

    fn is_majority(&self, epoch: u64, nodes: &BTreeSet<NodeId>) -> bool {
        self.epochs
            .get(&epoch)
            .is_some_and(|epoch| epoch.is_majority(nodes))
    }

    fn on_accepted(
        &mut self,
        slot: u64,
        ballot: Ballot,
        batch: &Batch,
        node: NodeId,
    ) -> Result<(), String> {
        // The epoch of a later slot is not known yet.
        let epoch = (slot == self.decided + 1).then(|| self.epoch_of(slot));
        let all = self.accepted.entry(slot).or_default();
        let is_chosen = |nodes| {
            epoch
                .and_then(|epoch| self.epochs.get(&epoch))
                .is_some_and(|epoch| epoch.is_majority(nodes))
        };
        if all
            .iter()
            .any(|(earlier, other, nodes)| *earlier < ballot && other != batch && is_chosen(nodes))
        {
            return Err(format!(
                "another batch for slot {slot} than the one a majority had accepted before"
            ));
        }
        if all
            .iter()
            .any(|(known, other, _)| *known == ballot && other != batch)
        {
            return Err(format!("two batches for slot {slot} under one ballot"));
        }
        match all
            .iter_mut()
            .find(|(known, same, _)| *known == ballot && same == batch)
        {
            Some((_, _, nodes)) => _ = nodes.insert(node),
            None => all.push((ballot, batch.clone(), BTreeSet::from([node]))),
        }
        while let Some(batch) = self.next_accepted() {
            self.choose(batch);
        }
        Ok(())
    }

    /// The batch that a majority has accepted for the slot after the last chosen one.
    fn next_accepted(&self) -> Option<Batch> {
        let all = self.accepted.get(&(self.chosen.len() as u64 + 1))?;
        all.iter()
            .find(|(_, _, nodes)| self.voters.is_majority(nodes))
            .map(|(_, batch, _)| batch.clone())
    }

    fn choose(&mut self, batch: Batch) {
        let next = batch.next_epoch(&self.voters);
        self.chosen.push((batch, self.voters.voters.len()));
        self.voters = next.unwrap_or_else(|| self.voters.clone());
    }

    fn chosen(&self, slot: u64) -> Option<&Batch> {
        self.chosen
            .get(usize::try_from(slot.checked_sub(1)?).ok()?)
            .map(|(batch, _)| batch)
    }

    /// A message is delivered, perhaps for the first time anywhere.
    fn on_delivered(&mut self, id: MessageId) -> Result<(), String> {
        if self.delivered_in.contains_key(&id) {
            return Ok(());
        }
        let holders = self.holders.get(&id).into_iter().flatten();
        let by = holders
            .filter(|(epoch, nodes)| self.is_majority(**epoch, nodes))
            .map(|(epoch, _)| *epoch)
            .next();
        self.delivered_in.insert(
            id,
            by.ok_or_else(|| format!("{id}, which no majority has"))?,
        );
        Ok(())
    }

    /// A slot is decided for the first time anywhere.
    fn on_decided(&mut self, slot: u64, batch: &Batch) -> Result<(), String> {
        let epoch = self.epoch_of(slot);
        let none = BTreeSet::new();
        let is_sound = |(ballot, accepted, nodes): &(Ballot, Batch, BTreeSet<NodeId>)| {
            let promised = self.promised.get(ballot).unwrap_or(&none);
            accepted == batch && self.is_majority(epoch, nodes) && self.is_majority(epoch, promised)
        };
        let sound = self
            .accepted
            .get(&slot)
            .is_some_and(|all| all.iter().any(is_sound));
        self.accepted.retain(|open, _| *open > slot);
        self.decided = slot;
        if sound {
            Ok(())
        } else {
            Err(format!(
                "slot {slot}, for which no majority of epoch {epoch} was started and accepted"
            ))
        }
    }

    /// A message that was delivered in an earlier epoch and that no majority of this epoch's voters
    /// has.
    fn unsettled(
        &self,
        epoch: &Epoch,
        has: impl Fn(NodeId, MessageId) -> bool,
    ) -> Option<MessageId> {
        let earlier = self
            .delivered_in
            .iter()
            .filter(|(_, by)| **by < epoch.number)
            .map(|(id, _)| *id);
        let having = |id| {
            epoch
                .voters
                .iter()
                .copied()
                .filter(|voter| has(*voter, id))
                .collect()
        };
        earlier
            .into_iter()
            .find(|id| !epoch.is_majority(&having(*id)))
    }
}

/// The state of all disks that matters for votes.
#[derive(Debug, Default)]
pub(crate) struct Quorums {
    nodes: BTreeMap<NodeId, Memory>,
    logs: BTreeMap<Founding, Log>,
    /// What nodes had when they left a log for another. Their last answers may still be on the way.
    left: BTreeMap<(NodeId, Founding), Memory>,
}

impl Quorums {
    /// A node starts with what is on its disk.
    pub(crate) fn on_start(&mut self, node: NodeId, disk: &MemoryLog) {
        let Ok(remembered) = disk.remembered() else {
            return;
        };
        let causal = |id: &MessageId| id.channel == Channel::Causal;
        let memory = Memory {
            founding: remembered.founding,
            epoch: remembered.epoch.map_or(1, |epoch| epoch.number),
            decided: remembered.decided,
            kept: remembered
                .kept
                .iter()
                .map(|message| message.id)
                .filter(causal)
                .collect(),
            delivered: remembered
                .causal
                .iter()
                .map(|message| (message.id.sender, message.id.sequence))
                .collect(),
        };
        self.nodes.insert(node, memory);
    }

    /// Changes became durable on a node's disk, in this order.
    pub(crate) fn on_durable(&mut self, node: NodeId, changes: &[LogChange]) -> Result<(), String> {
        changes
            .iter()
            .try_for_each(|change| self.on_change(node, change))
    }

    /// The slots of outcomes that were chosen since the last call.
    pub(crate) fn take_chosen(&mut self) -> Vec<Chosen> {
        let mut fresh = Vec::new();
        for (founding, log) in &mut self.logs {
            let reported = std::mem::replace(&mut log.reported, log.chosen.len());
            for (slot, (batch, voters)) in (reported as u64 + 1..).zip(&log.chosen[reported..]) {
                fresh.extend(batch.outcomes().map(|outcomes| Chosen {
                    founding: *founding,
                    slot,
                    voters: *voters,
                    outcomes: outcomes.clone(),
                }));
            }
        }
        fresh
    }

    /// Whether any node has left that log for another one.
    pub(crate) fn was_left(&self, founding: Founding) -> bool {
        self.left.keys().any(|(_, left)| *left == founding)
    }

    /// Every log that was ever founded, with its latest voters.
    pub(crate) fn logs(&self) -> impl Iterator<Item = (Founding, &Epoch)> {
        self.logs
            .iter()
            .map(|(founding, log)| (*founding, &log.voters))
    }

    fn on_change(&mut self, node: NodeId, change: &LogChange) -> Result<(), String> {
        if let LogChange::Join(founding) = change {
            let log = self.logs.entry(*founding).or_insert_with(|| Log {
                voters: founding.epoch(),
                ..Log::default()
            });
            log.epochs.insert(1, founding.epoch());
            let before = self.nodes.insert(
                node,
                Memory {
                    founding: Some(*founding),
                    epoch: 1,
                    ..Memory::default()
                },
            );
            self.left
                .extend(before.and_then(|memory| Some(((node, memory.founding?), memory))));
            return Ok(());
        }
        let memory = self.nodes.entry(node).or_default();
        let Some(log) = memory
            .founding
            .and_then(|founding| self.logs.get_mut(&founding))
        else {
            return Ok(());
        };
        match change {
            LogChange::Keep(message) if message.id.channel == Channel::Causal => {
                memory.kept.insert(message.id);
                log.holders
                    .entry(message.id)
                    .or_default()
                    .entry(memory.epoch)
                    .or_default()
                    .insert(node);
                Ok(())
            }
            LogChange::Deliver(place, message) if place.order.is_none() => {
                memory.kept.remove(&place.id);
                memory
                    .delivered
                    .insert(message.id.sender, message.id.sequence);
                log.on_delivered(place.id)
            }
            LogChange::Promise(ballot) => {
                log.promised.entry(*ballot).or_default().insert(node);
                Ok(())
            }
            LogChange::Accept(slot, accepted) => {
                log.on_accepted(*slot, accepted.ballot, &accepted.batch, node)
            }
            LogChange::Decide(slot, batch, epoch) => {
                memory.decided = *slot;
                if *slot > log.chosen.len() as u64
                    && batch.outcomes().is_some()
                    && log.voters.is_only(node)
                {
                    // An only voter accepts and decides outcomes in one step.
                    log.choose(batch.clone());
                    log.decided = *slot;
                }
                let is_chosen = log.chosen(*slot) == Some(batch);
                self.on_decide(node, *slot, batch, epoch)?;
                if is_chosen {
                    Ok(())
                } else {
                    Err(format!(
                        "another batch in slot {slot} than a majority has accepted"
                    ))
                }
            }
            LogChange::Skip(last) => {
                let mut skipped = std::mem::replace(&mut memory.decided, *last) + 1..=*last;
                let wrong =
                    skipped.find(|slot| log.chosen(*slot).and_then(Batch::outcomes).is_none());
                wrong.map_or(Ok(()), |slot| {
                    Err(format!("passed over slot {slot}, which holds no outcomes"))
                })
            }
            LogChange::Cut(_) | LogChange::Lack(_) | LogChange::CaughtUp(_) => Ok(()),
            LogChange::Forget(id) => {
                memory.kept.remove(id);
                Ok(())
            }
            LogChange::Join(_)
            | LogChange::Keep(_)
            | LogChange::Deliver(..)
            | LogChange::Reach(_) => Ok(()),
            LogChange::Withhold(_) | LogChange::Release | LogChange::Own(_) => Ok(()),
        }
    }

    fn on_decide(
        &mut self,
        node: NodeId,
        slot: u64,
        batch: &Batch,
        behind: &Epoch,
    ) -> Result<(), String> {
        let Some(founding) = self.nodes.get(&node).and_then(|memory| memory.founding) else {
            return Ok(());
        };
        let Some(log) = self.logs.get_mut(&founding) else {
            return Ok(());
        };
        if slot > log.decided {
            log.on_decided(slot, batch)?;
            let left = log.epoch_of(slot);
            if behind.number > left {
                let has = |voter, id| {
                    self.left
                        .get(&(voter, founding))
                        .or(self.nodes.get(&voter))
                        .is_some_and(|memory| memory.has(id))
                };
                let unsettled = log
                    .epochs
                    .get(&left)
                    .and_then(|epoch| log.unsettled(epoch, has));
                if let Some(id) = unsettled {
                    return Err(format!(
                        "an epoch behind {left}, which is not sealed: no majority of it has {id}"
                    ));
                }
                log.changes.insert(slot, behind.number);
                log.epochs.insert(behind.number, behind.clone());
            }
        }
        let Some(memory) = self
            .nodes
            .get_mut(&node)
            .filter(|memory| memory.epoch < behind.number)
        else {
            return Ok(());
        };
        memory.epoch = behind.number;
        for id in &memory.kept {
            log.holders
                .entry(*id)
                .or_default()
                .entry(behind.number)
                .or_default()
                .insert(node);
        }
        Ok(())
    }
}
