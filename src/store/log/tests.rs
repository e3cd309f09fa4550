mod model;
mod tail;

use std::collections::BTreeSet;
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
        time: WallTime(0),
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
