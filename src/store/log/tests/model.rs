//! Compares the stored log with the reference in memory, over random histories.

use std::collections::BTreeMap;

use super::*;
use crate::view::Memtables;

/// So few senders that random steps often meet.
const SENDERS: u8 = 3;

/// A step of a random history. Its changes follow from the steps before it.
#[derive(Debug, Clone)]
enum Step {
    Keep {
        sender: u8,
        channel: Channel,
        sequence: u64,
        word: u8,
    },
    Withhold(u8, u64),
    Release,
    Forget(u8, u64),
    Promise(u64),
    Accept {
        ahead: u64,
        round: u64,
        messages: Vec<(u8, u64, u8)>,
    },
    /// Decides messages of those senders. Each is the next undecided one of its sender, or repeats
    /// an earlier one.
    Decide {
        messages: Vec<(u8, bool, u8)>,
        epoch: bool,
    },
    /// Decides what was accepted for the next slot, if anything was.
    DecideAccepted,
    /// Accepts that many outcomes for a slot ahead.
    AcceptOutcomes(u64, usize),
    DecideOutcomes(usize),
    /// Skips that many slots.
    Skip(u64),
    Cut(u64),
    Lack(u64),
    CaughtUp(u64),
    DeliverCausal {
        sender: u8,
        word: u8,
    },
    DeliverSlot,
    Join(u8),
    /// Ends the persist; with `true` also the commit.
    End(bool),
    /// Ends a persist that also changes a record.
    Settle,
    Reopen,
    Crash,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let sender = || 1..=SENDERS;
    let channel = prop_oneof![Just(Channel::Causal), Just(Channel::Ordered)];
    let step = prop_oneof![
        4 => (sender(), channel, 1..5u64, 0..3u8).prop_map(|(sender, channel, sequence, word)| Step::Keep { sender, channel, sequence, word }),
        2 => (sender(), 1..5u64).prop_map(|(sender, sequence)| Step::Withhold(sender, sequence)),
        1 => Just(Step::Release),
        2 => (sender(), 1..5u64).prop_map(|(sender, sequence)| Step::Forget(sender, sequence)),
        1 => (0..9u64).prop_map(Step::Promise),
        3 => (0..3u64, 0..9u64, prop::collection::vec((sender(), 1..5u64, 0..3u8), 0..3))
            .prop_map(|(ahead, round, messages)| Step::Accept { ahead, round, messages }),
        4 => (prop::collection::vec((sender(), any::<bool>(), 0..3u8), 0..4), any::<bool>())
            .prop_map(|(messages, epoch)| Step::Decide { messages, epoch }),
        3 => Just(Step::DecideAccepted),
        2 => (0..3u64, 0..3usize).prop_map(|(ahead, count)| Step::AcceptOutcomes(ahead, count)),
        3 => (0..3usize).prop_map(Step::DecideOutcomes),
        1 => (1..3u64).prop_map(Step::Skip),
        2 => (0..9u64).prop_map(Step::Cut),
        1 => (0..4u64).prop_map(Step::Lack),
        1 => (0..4u64).prop_map(Step::CaughtUp),
        4 => (sender(), 0..3u8).prop_map(|(sender, word)| Step::DeliverCausal { sender, word }),
        5 => Just(Step::DeliverSlot),
        1 => (1..4u8).prop_map(Step::Join),
        4 => any::<bool>().prop_map(Step::End),
        1 => Just(Step::Settle),
        1 => Just(Step::Reopen),
        1 => Just(Step::Crash),
    ];
    prop::collection::vec(step, 0..60)
}

/// The sequence that a sender's next ordered message would have in the order.
fn next_ordered(model: &MemoryLog, sender: u8) -> u64 {
    let slots = model.slots(1, usize::MAX).unwrap();
    let decided = slots
        .iter()
        .flat_map(|(_, batch)| batch.messages())
        .filter(|message| message.id.sender == node(sender));
    decided
        .map(|message| message.id.sequence)
        .max()
        .unwrap_or(0)
        + 1
}

/// The changes of a step. Applies them to the model too.
fn changes(model: &mut MemoryLog, step: &Step) -> Vec<LogChange> {
    let changes = changes_after(model, step);
    changes
        .iter()
        .for_each(|change| model.apply(change.clone()));
    changes
}

/// The changes of a step that comes after everything in the model.
fn changes_after(model: &MemoryLog, step: &Step) -> Vec<LogChange> {
    let before = model.remembered().unwrap();
    match step {
        Step::Keep {
            sender,
            channel,
            sequence,
            word,
        } => vec![LogChange::Keep(message(
            id(*sender, *channel, *sequence),
            *word,
        ))],
        Step::Withhold(sender, sequence) => vec![LogChange::Withhold(id(
            *sender,
            Channel::Ordered,
            *sequence,
        ))],
        Step::Release => vec![LogChange::Release],
        Step::Forget(sender, sequence) => {
            vec![LogChange::Forget(id(*sender, Channel::Ordered, *sequence))]
        }
        Step::Promise(round) => vec![LogChange::Promise(Ballot {
            round: *round,
            node: node(1),
        })],
        Step::Accept {
            ahead,
            round,
            messages,
        } => {
            let messages = messages.iter().map(|(sender, sequence, word)| {
                message(id(*sender, Channel::Ordered, *sequence), *word)
            });
            let ballot = Ballot {
                round: *round,
                node: node(2),
            };
            vec![LogChange::Accept(
                before.decided + 1 + ahead,
                Accepted {
                    ballot,
                    batch: batch(messages),
                },
            )]
        }
        Step::Decide { messages, epoch } => decide(model, messages, *epoch),
        Step::DecideAccepted => decide_accepted(model),
        Step::AcceptOutcomes(ahead, count) => {
            let accepted = Accepted {
                ballot: Ballot {
                    round: 4,
                    node: node(2),
                },
                batch: tail::verdicts(*count),
            };
            vec![LogChange::Accept(before.decided + 1 + ahead, accepted)]
        }
        Step::DecideOutcomes(count) => {
            vec![LogChange::Decide(
                before.decided + 1,
                tail::verdicts(*count),
                before.epoch.unwrap_or_else(epoch),
            )]
        }
        Step::Skip(count) => vec![LogChange::Skip(before.decided + count)],
        Step::Cut(slot) => vec![LogChange::Cut(*slot)],
        Step::Lack(slot) => vec![LogChange::Lack(*slot)],
        Step::CaughtUp(slot) => vec![LogChange::CaughtUp(*slot)],
        Step::DeliverCausal { sender, word } => {
            let last = before
                .causal
                .iter()
                .find(|message| message.id.sender == node(*sender))
                .map_or(0, |message| message.id.sequence);
            vec![deliver(
                before.index + 1,
                None,
                message(id(*sender, Channel::Causal, last + 1), *word),
            )]
        }
        Step::DeliverSlot => deliver_slot(model),
        Step::Join(n) => vec![LogChange::Join(founding(*n))],
        Step::End(_) | Step::Settle | Step::Reopen | Step::Crash => vec![],
    }
}

/// Decides the next slot with these messages, and with a new epoch if `changes_epoch`.
fn decide(model: &MemoryLog, messages: &[(u8, bool, u8)], changes_epoch: bool) -> Vec<LogChange> {
    let before = model.remembered().unwrap();
    let mut next = BTreeMap::new();
    let mut entries = Vec::new();
    for (sender, again, word) in messages {
        let next = next
            .entry(*sender)
            .or_insert_with(|| next_ordered(model, *sender));
        let sequence = if *again && *next > 1 {
            *next - 1
        } else {
            *next
        };
        *next = (*next).max(sequence + 1);
        entries.push(Entry::Message(message(
            id(*sender, Channel::Ordered, sequence),
            *word,
        )));
    }
    let mut epoch = before.epoch.unwrap_or_else(epoch);
    if changes_epoch {
        epoch.number += 1;
        entries.push(Entry::Epoch(epoch.clone()));
    }
    vec![LogChange::Decide(
        before.decided + 1,
        Batch::of(entries),
        epoch,
    )]
}

/// Decides the batch that is accepted for the next slot, unless it skips a message of a sender.
fn decide_accepted(model: &MemoryLog) -> Vec<LogChange> {
    let before = model.remembered().unwrap();
    let Some(accepted) = before.accepted.get(&(before.decided + 1)) else {
        return vec![];
    };
    let mut next = BTreeMap::new();
    let without_gaps = accepted.batch.messages().all(|message| {
        let sender = (1..=SENDERS)
            .find(|sender| node(*sender) == message.id.sender)
            .unwrap();
        let next = next
            .entry(sender)
            .or_insert_with(|| next_ordered(model, sender));
        let before = *next;
        *next = before.max(message.id.sequence + 1);
        message.id.sequence <= before
    });
    if !without_gaps {
        return vec![];
    }
    vec![LogChange::Decide(
        before.decided + 1,
        accepted.batch.clone(),
        before.epoch.unwrap_or_else(epoch),
    )]
}

/// Delivers the new messages of the next decided slot, if there is such a slot.
fn deliver_slot(model: &MemoryLog) -> Vec<LogChange> {
    let before = model.remembered().unwrap();
    let mut index = before.index;
    let mut number = before.number;
    let mut last = before.ordered;
    let Some((slot, batch)) = model.slots(before.slot + 1, 1).unwrap().pop() else {
        return vec![];
    };
    let mut changes = Vec::new();
    for message in batch.messages() {
        let last = last.entry(message.id.sender).or_default();
        if message.id.sequence > *last {
            (index, number, *last) = (index + 1, number + 1, message.id.sequence);
            changes.push(deliver(
                index,
                Some(Order { slot, number }),
                message.clone(),
            ));
        }
    }
    changes.push(LogChange::Reach(slot));
    changes
}

/// Compares everything that can be read with the model.
fn check(log: Option<Log>, model: &MemoryLog) {
    let Some(log) = log else {
        return assert_eq!(*model, MemoryLog::default());
    };
    assert_eq!(log.remembered().unwrap(), model.remembered().unwrap());
    assert_eq!(log.tail().unwrap(), model.tail().unwrap());
    let slots = model.slots(0, usize::MAX).unwrap();
    for (from, limit) in [(0, usize::MAX), (1, 2), (2, 1), (9, 9)] {
        assert_eq!(
            log.slots(from, limit).unwrap(),
            model.slots(from, limit).unwrap()
        );
        assert_eq!(
            log.places(from, limit).unwrap(),
            model.places(from, limit).unwrap()
        );
    }
    for slot in 0..12 {
        assert_eq!(
            link(&log.view, log.id, slot).unwrap(),
            model.link(slot).unwrap()
        );
        // The ballot is deleted with its slot.
        let is_here = slots.iter().any(|(number, _)| *number == slot);
        assert_eq!(
            log.ballot(slot).unwrap(),
            model.ballot(slot).unwrap().filter(|_| is_here)
        );
        assert_eq!(
            log.first_index_after(slot).unwrap(),
            model.first_index_after(slot).unwrap()
        );
    }
    for sender in 1..=SENDERS {
        for name in (1..9).flat_map(|sequence| {
            [
                id(sender, Channel::Causal, sequence),
                id(sender, Channel::Ordered, sequence),
            ]
        }) {
            // A message that is decided and not delivered yet is known too.
            let decided = || {
                slots
                    .iter()
                    .flat_map(|(_, batch)| batch.messages())
                    .find(|message| message.id == name)
                    .cloned()
            };
            let known = model.message(name).unwrap().or_else(decided);
            assert_eq!(
                log.find(name).unwrap(),
                known.map(|message| (message, model.place(name).unwrap()))
            );
        }
    }
    let delivered: Vec<(Place, Message)> = model
        .delivered()
        .map(|(place, message)| (*place, message.clone()))
        .collect();
    let mut pages = log.page(0, 2).unwrap();
    while let Some((last, _)) = pages.last()
        && let page = log.page(last.index, 2).unwrap()
        && !page.is_empty()
    {
        pages.extend(page);
    }
    assert_eq!(pages, delivered);
    let bytes = delivered
        .iter()
        .map(|(_, message)| message.body.bytes().len() as u64)
        .sum();
    assert_eq!(
        log.size(),
        LogSize {
            messages: delivered.len() as u64,
            bytes
        }
    );
    assert_eq!(
        (log.founding(), log.kept().unwrap()),
        (model.founding(), model.remembered().unwrap().kept)
    );
}

proptest! {
    #![proptest_config(crate::fixture::cases(1000))]
    /// Some of the rows are in the tables, the others in memory.
    #[test]
    fn every_commit_reads_as_the_model(steps in steps(), settles in 1..9usize) {
        let database = redb::Database::builder().create_with_backend(redb::backends::InMemoryBackend::new()).unwrap();
        let put = |change: &dyn Fn(&redb::WriteTransaction)| {
            let transaction = database.begin_write().unwrap();
            change(&transaction);
            transaction.commit().unwrap();
        };
        put(&|transaction| tables::make(transaction).unwrap());
        let mut model = MemoryLog::default();
        let recent = Memtables::default();
        let begin = || Ok(database.begin_read()?);
        for (number, commit) in steps.split(|step| matches!(step, Step::End(true))).enumerate() {
            let changes: Vec<LogChange> = commit.iter().flat_map(|step| changes(&mut model, step)).collect();
            if !changes.is_empty() {
                let mut rows = recent.change(number as u64, begin).unwrap();
                let mut log = LogUpdate::current(&rows).unwrap();
                changes.iter().for_each(|change| log.apply(&mut rows, change).unwrap());
                log.close(&mut rows).unwrap();
                recent.publish(number as u64 + 1);
            }
            if number % settles == 0 {
                let rows = recent.freeze(number as u64 + 1);
                put(&|transaction| rows.put_into(transaction).unwrap());
                recent.drop_frozen();
            }
            check(Log::current(recent.view(begin).unwrap()).unwrap(), &model);
        }
    }
}

proptest! {
    #![proptest_config(crate::fixture::cases(4))]
    #[test]
    fn the_disk_reads_as_the_model_whenever_it_is_opened_again(steps in steps()) {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            let mut fixture = Fixture::new();
            let mut model = MemoryLog::default();
            let mut log = Vec::new();
            let mut waiting = Vec::new();
            let record = written(&Record::default(), 1, 5, content(b"a", None));
            for step in steps.iter().chain([&Step::End(true), &Step::Crash, &Step::Reopen]) {
                log.extend(changes(&mut model, step));
                let beside = if matches!(step, Step::Settle) { persist(&[(blob(1), &record)]) } else { Persist::default() };
                if matches!(step, Step::End(_) | Step::Settle | Step::Reopen | Step::Crash) {
                    let log = std::mem::take(&mut log);
                    waiting.push(fixture.store.persist(Persist { log, ..beside }).await);
                }
                if matches!(step, Step::End(true) | Step::Settle | Step::Reopen | Step::Crash) {
                    for durable in waiting.drain(..) {
                        durable.await.unwrap().unwrap();
                    }
                    if matches!(step, Step::Crash) {
                        fixture = fixture.after_a_crash();
                    } else if matches!(step, Step::Reopen) {
                        fixture = fixture.reopened();
                    }
                    check(fixture.store.log().unwrap(), &model);
                    check_store(&fixture.store, &model);
                }
            }
        });
    }
}
