//! Tests the slots of outcomes: their encoding, and the room that they take.

use gossip_cdn_protocol::Content;
use gossip_cdn_protocol::log::outcome::{Outcome, Outcomes, RequestId, Verdict};
use gossip_cdn_protocol::model::error::Rejection;
use gossip_cdn_protocol::model::record::floors::Floor;

use super::*;

fn outcome(name: u64, verdict: Verdict) -> Outcome {
    Outcome {
        request: RequestId {
            blob: blob(1),
            name: Uuid::from_u128(name.into()),
        },
        requester: node(2),
        verdict,
    }
}

fn making(record: &Record) -> Verdict {
    Verdict::Written {
        version: Box::new(record.winner().unwrap().clone()),
        replaced: true,
    }
}

fn slot_of(list: Vec<Outcome>) -> Batch {
    Batch::of(vec![Entry::Outcomes(Outcomes {
        period: 300,
        list,
        floor: Some(Floor {
            log: node(9),
            stamp: gossip_cdn_protocol::Stamp(7),
        }),
    })])
}

/// A slot with the first `count` kinds of verdicts.
pub(super) fn verdicts(count: usize) -> Batch {
    let record = written(&Record::default(), 1, 5, content(b"a", Some("name")));
    let version = record.winner().unwrap().id();
    let rejections = [
        Rejection::Unexpected(None),
        Rejection::Unexpected(record.winning_hash()),
        Rejection::Unknown,
        Rejection::Deleted(version),
        Rejection::NoSuchVersion,
        Rejection::SourceGone,
        Rejection::Exists,
        Rejection::NoBucket,
        Rejection::BucketNotEmpty,
        Rejection::NoRoom,
        Rejection::StampsExhausted,
        Rejection::ClockTooLong,
    ];
    let made = [
        making(&record),
        making(&written(&record, 2, 6, Content::Tombstone)),
        Verdict::Repeated {
            version,
            replaced: false,
        },
    ];
    let all = made.into_iter().chain(rejections.map(Verdict::Rejected));
    slot_of(
        (0..)
            .zip(all)
            .take(count)
            .map(|(name, verdict)| outcome(name, verdict))
            .collect(),
    )
}

#[test]
fn every_verdict_reads_back_and_a_truncated_slot_is_an_error() {
    let batch = verdicts(usize::MAX);
    let row = rows::encode_slot(&batch, None);
    assert_eq!(rows::decode_batch(&row).unwrap(), batch);
    assert!((0..row.len()).all(|end| rows::decode_batch(&row[..end]).is_err()));
}

#[tokio::test]
async fn outcomes_that_were_accepted_are_not_written_again_when_they_are_decided() {
    let fixture = Fixture::new();
    let batch = verdicts(usize::MAX);
    let accepted = Accepted {
        ballot: Ballot {
            round: 1,
            node: node(1),
        },
        batch: batch.clone(),
    };
    change(
        &fixture,
        vec![LogChange::Join(founding(1)), LogChange::Accept(1, accepted)],
    )
    .await;
    let journaled = || fixture.store.shared.journal_backlog.load(Ordering::Relaxed);
    let before = journaled();
    change(&fixture, vec![LogChange::Decide(1, batch.clone(), epoch())]).await;
    assert!(journaled() - before < rows::encode_slot(&batch, None).len() as u64);
    assert_eq!(
        fixture.after_a_crash().store.slots(1, 9).unwrap(),
        [(1, batch)]
    );
}

#[tokio::test]
async fn the_tail_of_a_log_is_deleted_when_the_node_leaves_it() {
    let fixture = Fixture::new();
    let slots = [verdicts(1), batch([ordered(1, 1)]), verdicts(2)];
    let decided = (1..)
        .zip(slots)
        .map(|(slot, batch)| LogChange::Decide(slot, batch, epoch()));
    change(
        &fixture,
        [LogChange::Join(founding(1))]
            .into_iter()
            .chain(decided)
            .collect(),
    )
    .await;
    assert_eq!(fixture.store.tail().unwrap(), [1, 3]);
    change(&fixture, vec![LogChange::Join(founding(2))]).await;
    let fixture = fixture.reopened();
    assert_eq!(
        (
            stored(&fixture, tables::TAIL),
            stored(&fixture, tables::SLOTS)
        ),
        (0, 1)
    );
}

/// Overwrites one key in the odd slots, and refuses a write in the even ones. Keeps the last `tail`
/// slots.
async fn renew(fixture: &Fixture, slots: std::ops::Range<u64>, tail: u64) {
    let mut record = fixture.store.blob(blob(1)).unwrap().unwrap_or_default();
    for slot in slots {
        let mut persist = Persist::default();
        let mut stored = None;
        let mut verdict = Verdict::Rejected(Rejection::Unexpected(record.winning_hash()));
        if slot % 2 == 1 {
            let bytes = format!("the lease, as renewed in slot {slot}");
            stored = Some(fixture.upload(bytes.as_bytes()).await);
            record = written(&record, 1, slot, content(bytes.as_bytes(), None));
            (persist, verdict) = (
                crate::fixture::persist(&[(blob(1), &record)]),
                making(&record),
            );
        }
        let decision = LogChange::Decide(slot, slot_of(vec![outcome(slot, verdict)]), epoch());
        persist.log = vec![
            decision,
            LogChange::Reach(slot),
            LogChange::Cut(slot.saturating_sub(tail)),
        ];
        drop((fixture.store.persist(persist).await, stored));
    }
    fixture.drain().await;
}

#[tokio::test]
async fn the_database_reuses_the_room_of_slots_that_are_cut() {
    let round = 1000;
    let tail = 500;
    let mut fixture = Fixture::new();
    change(&fixture, vec![LogChange::Join(founding(1))]).await;
    let mut pages = Vec::new();
    for first in (0..6).map(|n| 1 + n * round) {
        renew(&fixture, first..first + round, tail).await;
        // This moves all rows from the journal into the tables.
        fixture = fixture.reopened();
        pages.push(
            fixture
                .store
                .shared
                .database
                .begin_write()
                .unwrap()
                .stats()
                .unwrap()
                .allocated_pages(),
        );
    }
    assert!(pages[5] < pages[2] * 11 / 10, "{pages:?}");
    assert_eq!(
        [
            stored(&fixture, tables::SLOTS),
            stored(&fixture, tables::CHAIN),
            stored(&fixture, tables::TAIL)
        ],
        [tail; 3]
    );
    assert_eq!(fixture.store.usage().blocks, 1);
}
