mod tail;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use gossip_cdn_protocol::log::disk::{LogChange, Order};
use gossip_cdn_protocol::log::epoch::Epoch;
use gossip_cdn_protocol::log::memory::MemoryLog;
use gossip_cdn_protocol::log::message::{Body, Frontier};
use gossip_cdn_protocol::log::ordered::{Accepted, Ballot};
use gossip_cdn_protocol::{Persist, Record, WallTime};
use proptest::prelude::*;
use redb::{ReadableDatabase as _, ReadableTableMetadata as _};

use super::*;
use crate::fixture::{Fixture, blob, content, node, options, persist, start, write as written};
use crate::view::Memtables;

/// So few senders that random steps often meet.
const SENDERS: u8 = 3;

impl Log {
    /// How the log began; `None` before the node belongs to any.
    pub(crate) fn founding(&self) -> Option<Founding> {
        self.state.founding
    }
}

fn founding(n: u8) -> Founding {
    Founding {
        id: Uuid::from_u128(u128::from(n)),
        founder: node(n),
        others: [None; 2],
        descent: None,
        began_empty: false,
    }
}

fn id(sender: u8, channel: Channel, sequence: u64) -> MessageId {
    MessageId {
        sender: node(sender),
        channel,
        sequence,
    }
}

fn message(id: MessageId, word: u8) -> Message {
    let body = if word == 0 {
        Body::of(vec![0xff, 0])
    } else {
        Body::of(vec![b'a'; usize::from(word)])
    };
    let newest = BTreeSet::from([MessageId {
        sender: node(9),
        channel: Channel::Causal,
        sequence: 4,
    }]);
    Message {
        id,
        frontier: Frontier { slot: 2, newest },
        media_type: "text/plain".into(),
        body,
        sent: WallTime(7),
    }
}

fn causal(sender: u8, sequence: u64) -> Message {
    message(id(sender, Channel::Causal, sequence), 5)
}

fn ordered(sender: u8, sequence: u64) -> Message {
    message(id(sender, Channel::Ordered, sequence), 5)
}

fn batch(messages: impl IntoIterator<Item = Message>) -> Batch {
    Batch::of(messages.into_iter().map(Entry::Message).collect())
}

fn epoch() -> Epoch {
    Epoch::founding([node(1)])
}

fn deliver(index: u64, order: Option<Order>, message: Message) -> LogChange {
    LogChange::Deliver(
        Place {
            id: message.id,
            index,
            order,
            delivered: WallTime(1000 + index),
        },
        message,
    )
}

async fn change(fixture: &Fixture, log: Vec<LogChange>) {
    fixture
        .store
        .persist(Persist {
            log,
            ..Persist::default()
        })
        .await
        .await
        .unwrap()
        .unwrap();
}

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

/// Compares what the core reads with the model.
fn check_store(store: &Store, model: &MemoryLog) {
    assert_eq!(store.remembered(), model.remembered());
    assert_eq!(
        (store.slots(2, 2), store.places(2, 2)),
        (model.slots(2, 2), model.places(2, 2))
    );
    assert_eq!(store.first_index_after(1), model.first_index_after(1));
    for name in [id(1, Channel::Causal, 1), id(2, Channel::Ordered, 1)] {
        assert_eq!(store.place(name), model.place(name));
        let known = store.message(name).unwrap();
        assert!(
            known == model.message(name).unwrap() || known.is_some_and(|known| known.id == name)
        );
    }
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

proptest! {
    #![proptest_config(crate::fixture::cases(256))]
    /// Tests rows with some bytes changed, inserted or removed, and random bytes.
    #[test]
    fn any_bytes_are_a_row_that_reads_back_or_an_error(
        noise in prop::collection::vec(any::<u8>(), 0..200),
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>(), 0..3u8), 0..4),
    ) {
        let voters = Epoch { number: 2, voters: BTreeSet::from([node(1), node(2)]) };
        let mut entries = vec![Entry::Message(ordered(1, 1)), Entry::Epoch(voters), Entry::Message(message(ordered(2, 1).id, 0))];
        entries.extend(tail::verdicts(5).entries.iter().cloned());
        let mut row = rows::encode_slot(&Batch::of(entries), Some(Ballot { round: 300, node: node(1) }));
        for (at, byte, how) in &damage {
            let at = at.index(row.len());
            match how {
                0 => row[at] ^= byte,
                1 => row.insert(at, *byte),
                _ => _ = row.remove(at),
            }
        }
        for row in [row, noise] {
            if let Ok(accepted) = rows::decode_accepted(&row) {
                let again = rows::encode_slot(&accepted.batch, Some(accepted.ballot));
                prop_assert!(again.len() <= row.len(), "nothing was made up");
                prop_assert_eq!(rows::decode_accepted(&again).unwrap(), accepted);
            }
        }
    }
}

/// How many rows a table has in the database, without those in memory.
fn stored<K: redb::Key, V: Value>(fixture: &Fixture, table: StoreTable<K, V>) -> u64 {
    fixture
        .store
        .shared
        .database
        .begin_read()
        .unwrap()
        .open_table(table.definition)
        .unwrap()
        .len()
        .unwrap()
}

#[tokio::test]
async fn what_fills_the_journal_goes_into_the_tables_and_is_read_all_the_while() {
    let fixture = Fixture::new();
    let large = |sequence| Message {
        body: Body::of(vec![b'a'; 60_000]),
        ..causal(1, sequence)
    };
    change(&fixture, vec![LogChange::Join(founding(1))]).await;
    for index in 1..=200 {
        change(&fixture, vec![deliver(index, None, large(index))]).await;
        let log = fixture.store.log().unwrap().unwrap();
        assert_eq!(log.size().messages, index);
        assert_eq!(log.page(index - 1, 9).unwrap().len(), 1);
        assert_eq!(log.find(large(1).id).unwrap().unwrap().1.unwrap().index, 1);
        // These reads have met the checkpoint. It must end before the tables are examined.
        while fixture
            .store
            .shared
            .is_checkpointing
            .load(Ordering::Acquire)
        {
            tokio::task::yield_now().await;
        }
    }
    let journaled = |fixture: &Fixture| {
        tables::journaled(&fixture.store.shared.database.begin_read().unwrap()).unwrap()
    };
    assert!(
        (60..200).contains(&journaled(&fixture)),
        "the tables have some of it"
    );
    assert_eq!(
        fixture.dir().join("journal").metadata().unwrap().len(),
        crate::journal::CAPACITY as u64
    );
    let crashed = fixture.after_a_crash();
    for index in 1..=200 {
        assert_eq!(
            crashed.store.place(large(index).id).unwrap().unwrap().index,
            index
        );
    }
}

#[tokio::test]
async fn a_message_is_in_the_journal_before_it_is_answered_and_in_the_tables_later() {
    let fixture = Fixture::new();
    change(&fixture, vec![LogChange::Join(founding(1))]).await;
    change(&fixture, vec![LogChange::Keep(causal(1, 1))]).await;
    assert_eq!(
        fixture
            .store
            .log()
            .unwrap()
            .unwrap()
            .find(causal(1, 1).id)
            .unwrap(),
        Some((causal(1, 1), None))
    );
    assert_eq!(stored(&fixture, tables::KEPT), 0);
    assert_eq!(stored(&fixture.reopened(), tables::KEPT), 1);
}

#[tokio::test]
async fn a_node_without_a_log_reads_nothing() {
    let fixture = Fixture::new();
    fixture
        .persist(&[(
            blob(1),
            &written(&Record::default(), 1, 5, content(b"a", None)),
        )])
        .await;
    assert!(fixture.store.log().unwrap().is_none());
    assert_eq!(fixture.store.logs_set_aside().unwrap(), []);
    check_store(&fixture.store, &MemoryLog::default());
}

#[tokio::test]
async fn what_was_taken_before_any_log_is_read_and_is_gone_from_there_with_the_first() {
    let fixture = Fixture::new();
    change(
        &fixture,
        vec![
            LogChange::Keep(causal(1, 1)),
            LogChange::Keep(ordered(1, 1)),
        ],
    )
    .await;
    let log = fixture.store.log().unwrap().unwrap();
    assert_eq!(
        (log.founding(), log.kept().unwrap()),
        (None, vec![causal(1, 1), ordered(1, 1)])
    );
    drop(log);
    change(
        &fixture,
        vec![LogChange::Join(founding(1)), LogChange::Keep(causal(1, 1))],
    )
    .await;
    let log = fixture.store.log().unwrap().unwrap();
    assert_eq!(
        (log.founding(), log.kept().unwrap()),
        (Some(founding(1)), vec![causal(1, 1)])
    );
    assert_eq!(
        log.view.range(tables::KEPT, ..).unwrap().count(),
        1,
        "nothing stands under no log"
    );
    assert!(fixture.store.log_of(Uuid::nil()).unwrap().is_none());
}

#[tokio::test]
async fn a_log_set_aside_stays_readable_as_it_was() {
    let fixture = Fixture::new();
    let first = causal(1, 1);
    let second = causal(2, 1);
    change(
        &fixture,
        vec![
            LogChange::Join(founding(1)),
            deliver(1, None, first.clone()),
            LogChange::Keep(second.clone()),
        ],
    )
    .await;
    assert_eq!(fixture.store.logs_set_aside().unwrap(), []);
    change(
        &fixture,
        vec![
            LogChange::Join(founding(2)),
            deliver(1, None, message(first.id, 9)),
        ],
    )
    .await;
    let fixture = fixture.reopened();
    let size = LogSize {
        messages: 1,
        bytes: 5,
    };
    assert_eq!(
        fixture.store.logs_set_aside().unwrap(),
        [(founding(1), size)]
    );
    let aside = fixture.store.log_of(founding(1).id).unwrap().unwrap();
    assert_eq!((aside.founding(), aside.size()), (Some(founding(1)), size));
    let page = aside.page(0, 9).unwrap();
    assert_eq!((page.len(), &page[0].1), (1, &first));
    assert_eq!(aside.kept().unwrap(), [second]);
    let current = fixture.store.log().unwrap().unwrap();
    assert_eq!(
        current.find(first.id).unwrap().unwrap().0,
        message(first.id, 9)
    );
    assert!(fixture.store.log_of(founding(3).id).unwrap().is_none());
}

#[tokio::test]
async fn a_message_is_found_with_what_became_of_it() {
    let fixture = Fixture::new();
    let kept = causal(1, 1);
    let decided = ordered(2, 1);
    change(
        &fixture,
        vec![
            LogChange::Join(founding(1)),
            LogChange::Keep(kept.clone()),
            LogChange::Decide(1, batch([decided.clone()]), epoch()),
        ],
    )
    .await;
    let find = |id| fixture.store.log().unwrap().unwrap().find(id).unwrap();
    assert_eq!(find(kept.id), Some((kept.clone(), None)));
    assert_eq!(
        find(decided.id),
        Some((decided.clone(), None)),
        "decided, and not delivered"
    );
    assert_eq!(find(id(3, Channel::Causal, 1)), None);
    let order = Order { slot: 1, number: 1 };
    change(
        &fixture,
        vec![
            deliver(1, Some(order), decided.clone()),
            LogChange::Reach(1),
            deliver(2, None, kept.clone()),
        ],
    )
    .await;
    let place = |id, index, order| Place {
        id,
        index,
        order,
        delivered: WallTime(1000 + index),
    };
    assert_eq!(
        find(decided.id),
        Some((decided.clone(), Some(place(decided.id, 1, Some(order)))))
    );
    assert_eq!(
        find(kept.id),
        Some((kept.clone(), Some(place(kept.id, 2, None))))
    );
    assert_eq!(fixture.store.log().unwrap().unwrap().kept().unwrap(), []);
}

#[tokio::test]
async fn a_message_that_was_kept_decided_and_delivered_is_stored_once() {
    let fixture = Fixture::new();
    let large = Message {
        body: Body::of(vec![b'a'; 5000]),
        ..ordered(1, 1)
    };
    let ballot = Ballot {
        round: 1,
        node: node(1),
    };
    let accepted = Accepted {
        ballot,
        batch: batch([large.clone()]),
    };
    change(
        &fixture,
        vec![
            LogChange::Join(founding(1)),
            LogChange::Keep(large.clone()),
            LogChange::Accept(1, accepted),
        ],
    )
    .await;
    change(
        &fixture,
        vec![LogChange::Decide(1, batch([large.clone()]), epoch())],
    )
    .await;
    change(
        &fixture,
        vec![
            deliver(1, Some(Order { slot: 1, number: 1 }), large),
            LogChange::Reach(1),
        ],
    )
    .await;
    let view = &fixture.store.log().unwrap().unwrap().view;
    let rows = view
        .range(tables::SLOTS, ..)
        .unwrap()
        .chain(view.range(tables::PLACES, ..).unwrap());
    let stored: usize = rows.map(|row| row.unwrap().1.value().len()).sum();
    assert_eq!(view.range(tables::KEPT, ..).unwrap().count(), 0);
    assert!((5000..5500).contains(&stored), "{stored}");
}

#[tokio::test]
async fn pages_end_at_their_bytes() {
    let fixture = Fixture::new();
    let large = |sequence| Message {
        body: Body::of(vec![b'a'; PAGE_BYTES / 2]),
        ..causal(1, sequence)
    };
    let mut log = vec![LogChange::Join(founding(1))];
    log.extend((1..=5).map(|n| deliver(n, None, large(n))));
    change(&fixture, log).await;
    let log = fixture.store.log().unwrap().unwrap();
    let indexes = |after, limit| {
        log.page(after, limit)
            .unwrap()
            .into_iter()
            .map(|(place, _)| place.index)
            .collect::<Vec<_>>()
    };
    assert_eq!(
        (
            indexes(0, 9),
            indexes(2, 9),
            indexes(2, 1),
            indexes(4, 9),
            indexes(5, 9)
        ),
        (vec![1, 2], vec![3, 4], vec![3], vec![5], vec![])
    );
}

#[tokio::test]
async fn a_view_stays_as_it_was_while_the_log_goes_on() {
    let fixture = Fixture::new();
    change(
        &fixture,
        vec![LogChange::Join(founding(1)), deliver(1, None, causal(1, 1))],
    )
    .await;
    let view = fixture.store.log().unwrap().unwrap();
    change(
        &fixture,
        vec![deliver(2, None, causal(1, 2)), LogChange::Join(founding(2))],
    )
    .await;
    assert_eq!(
        (
            view.page(0, 9).unwrap().len(),
            view.size().messages,
            view.founding()
        ),
        (1, 1, Some(founding(1)))
    );
}

#[tokio::test]
async fn records_and_log_of_one_persist_are_durable_together_or_not_at_all() {
    let record = written(&Record::default(), 1, 5, content(b"a", None));
    let gaps = [
        vec![LogChange::Skip(0)],
        vec![LogChange::Decide(2, batch([]), epoch())],
        vec![deliver(2, None, causal(1, 1))],
        vec![deliver(1, None, causal(1, 2))],
    ];
    for gap in gaps {
        let dir = tempfile::tempdir().unwrap();
        let (store, writer) = Store::open(dir.path(), options()).unwrap();
        let mut bad = Persist {
            log: vec![LogChange::Join(founding(1)), LogChange::Keep(causal(2, 1))],
            ..persist(&[(blob(1), &record)])
        };
        bad.log.extend(gap);
        let durable = store.persist(bad).await;
        let writer = start(writer);
        assert!(durable.await.unwrap().is_err());
        assert!(
            store.degraded().is_some(),
            "what contradicts the log is written by nobody"
        );
        assert!(store.log().unwrap().is_none() && store.blob(blob(1)).unwrap().is_none());
        store.close();
        writer.join().unwrap().unwrap();
    }
    let fixture = Fixture::new();
    let good = Persist {
        log: vec![LogChange::Join(founding(1)), LogChange::Keep(causal(2, 1))],
        ..persist(&[(blob(1), &record)])
    };
    fixture.store.persist(good).await.await.unwrap().unwrap();
    let fixture = fixture.after_a_crash();
    assert_eq!(fixture.store.blob(blob(1)).unwrap(), Some(record));
    assert_eq!(fixture.store.remembered().unwrap().kept, [causal(2, 1)]);
}
