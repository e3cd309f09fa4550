//! Tests of the transfer scheduler.

use rand::SeedableRng;

use super::*;
use crate::model::blocks::BLOCK_SIZE;
use crate::model::fixture::node;
use crate::model::ids::{BlobId, PublicKey};
use crate::model::item::{ItemHasher, KeyHash, RecordKey};
use crate::model::member::{Member, MemberState};

fn missing(n: u8, size: u64) -> Missing {
    Missing {
        hash: ContentHash([n; 32]),
        size,
        key: RecordKey {
            hash: KeyHash(0),
            blob: BlobId(uuid::Uuid::nil()),
        },
    }
}

fn members(count: u8) -> Membership {
    let member = |n: u8| Member {
        id: node(n),
        address: format!("http://127.0.0.1:{n}"),
        incarnation: 1,
        state: MemberState::Alive,
        key: PublicKey([n; 32]),
        proof: None,
    };
    Membership::new(
        member(0),
        (1..=count).map(member).collect(),
        ItemHasher::new("x"),
        Instant(0),
    )
}

fn start(transfers: &mut Transfers, members: &Membership, now: Instant) -> Option<Fetch> {
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    while let Some(due) = transfers.due(now) {
        match transfers.choose(due.hash, members, &mut rng) {
            Choice::Holder(from) => {
                let fetch = transfers
                    .start(due.hash, from, members, now)
                    .expect("a member");
                transfers.check();
                return Some(fetch);
            }
            Choice::AllBusy => transfers.block(due.hash),
            Choice::Nobody => _ = transfers.pause(due.hash, now),
        }
    }
    transfers.check();
    None
}

#[test]
fn the_likeliest_holder_is_asked_first_then_the_next_then_strangers_then_a_pause() {
    let members = members(3);
    let mut transfers = Transfers::default();
    transfers.want(
        missing(1, 1 << 30),
        &[node(2), node(1)],
        Some(ClientCall(7)),
        Instant(0),
    );
    let mut asked = vec![];
    while let Some(fetch) = start(&mut transfers, &members, Instant(0)) {
        asked.extend(fetch.from.id);
        transfers.on_failed(fetch.transfer, ContentHash([1; 32]), Instant(0));
        transfers.on_ended(fetch.transfer, Instant(0));
    }
    assert_eq!(asked, [node(1), node(2), node(3)]);
    assert_eq!(transfers.deadline(), Some(Instant(0) + INITIAL_BACKOFF));
    transfers.want(missing(1, 1 << 30), &[], Some(ClientCall(8)), Instant(10));
    assert!(
        start(&mut transfers, &members, Instant(10)).is_some(),
        "a waiting reader does not wait for the pause"
    );
}

#[test]
fn small_blocks_travel_together_and_large_ones_alone() {
    let members = members(2);
    let mut transfers = Transfers::default();
    for n in 0..10 {
        let holders = [node(if n < 9 { 1 } else { 2 })];
        transfers.want(
            missing(n, if n < 8 { 100 } else { SMALL + 1 }),
            &holders,
            None,
            Instant(0),
        );
    }
    let sizes: Vec<usize> = std::iter::from_fn(|| start(&mut transfers, &members, Instant(0)))
        .map(|fetch| fetch.wants.len())
        .collect();
    assert_eq!(sizes, [8, 1, 1]);
    assert!(
        transfers.due(Instant(0)).is_none(),
        "each block is fetched once at a time"
    );
}

/// Starts every transfer that the limits allow.
fn start_due(transfers: &mut Transfers, members: &Membership) -> Vec<Fetch> {
    std::iter::from_fn(|| start(transfers, members, Instant(0))).collect()
}

#[test]
fn the_size_of_blocks_decides_how_many_are_in_flight_from_one_peer_and_from_all() {
    for (size, from_one, from_all) in [
        (100 << 10, 16, 48),
        (1 << 20, 8, 24),
        (MEDIUM, 2, 6),
        (BLOCK_SIZE, 2, 6),
    ] {
        for (peers, expected) in [(1, from_one), (10, from_all)] {
            let mut transfers = Transfers::default();
            (0..200).for_each(|n| {
                _ = transfers.want(missing(n, size), &[node(1 + n % peers)], None, Instant(0))
            });
            assert_eq!(
                start_due(&mut transfers, &members(peers)).len(),
                expected,
                "{size} bytes from {peers} peers"
            );
        }
    }
}

#[test]
fn a_busy_peer_is_asked_again_when_a_transfer_ends_and_smaller_blocks_do_not_overtake() {
    let members = members(1);
    let mut transfers = Transfers::default();
    (0..20).for_each(|n| {
        _ = transfers.want(
            missing(n, if n == 16 { MEDIUM } else { SMALL + 1 }),
            &[node(1)],
            None,
            Instant(0),
        )
    });
    let running = start_due(&mut transfers, &members);
    assert_eq!(
        transfers.deadline(),
        None,
        "the rest waits for an end, not for a time"
    );
    transfers.drop_want(running[0].wants[0].hash);
    transfers.on_ended(running[0].transfer, Instant(0));
    assert_eq!(
        Vec::from_iter(
            start_due(&mut transfers, &members)
                .into_iter()
                .flat_map(|fetch| fetch.wants)
        ),
        [missing(16, MEDIUM)]
    );
}

#[test]
fn large_blocks_leave_room_for_smaller_ones_and_for_readers() {
    let members = members(1);
    let mut transfers = Transfers::default();
    (0..3).for_each(|n| _ = transfers.want(missing(n, MEDIUM + 1), &[node(1)], None, Instant(0)));
    assert_eq!(start_due(&mut transfers, &members).len(), 2);
    (3..6).for_each(|n| _ = transfers.want(missing(n, 10), &[node(1)], None, Instant(0)));
    transfers.want(missing(6, SMALL + 1), &[node(1)], None, Instant(0));
    transfers.want_as_cache(
        missing(7, MEDIUM + 1),
        &[node(1)],
        ClientCall(1),
        Instant(0),
    );
    let started = start_due(&mut transfers, &members)
        .into_iter()
        .map(|fetch| (fetch.wants[0].hash.0[0], fetch.wants.len()));
    assert_eq!(Vec::from_iter(started), [(3, 3), (6, 1), (7, 1)]);
}

#[test]
fn a_waiting_reader_comes_first_and_turns_to_strangers() {
    let members = members(2);
    let mut transfers = Transfers::default();
    (0..3).for_each(|n| _ = transfers.want(missing(n, MEDIUM), &[node(1)], None, Instant(0)));
    while start(&mut transfers, &members, Instant(0)).is_some() {}
    transfers.want(
        missing(2, MEDIUM),
        &[node(1)],
        Some(ClientCall(1)),
        Instant(5),
    );
    let fetch = start(&mut transfers, &members, Instant(5)).expect("a stranger is free");
    assert_eq!(
        (fetch.from.id, fetch.wants[0].hash),
        (Some(node(2)), ContentHash([2; 32]))
    );
}

#[test]
fn a_record_that_lies_about_a_size_does_not_keep_the_block_away() {
    let members = members(1);
    let mut transfers = Transfers::default();
    transfers.want(missing(1, 10), &[node(1)], None, Instant(0));
    transfers.want(missing(1, 99), &[node(1)], None, Instant(0));
    let lie = start(&mut transfers, &members, Instant(0)).expect("starts");
    assert_eq!(lie.wants[0].size, 10);
    transfers.on_ended(lie.transfer, Instant(0));
    assert_eq!(start(&mut transfers, &members, Instant(0)), None);
    let truth =
        start(&mut transfers, &members, Instant(0) + INITIAL_BACKOFF).expect("starts again");
    assert_eq!(truth.wants[0].size, 99);
}

#[test]
fn what_a_transfer_does_not_report_is_asked_for_elsewhere() {
    let members = members(2);
    let mut transfers = Transfers::default();
    transfers.want(missing(1, 10), &[node(1)], None, Instant(0));
    let fetch = start(&mut transfers, &members, Instant(0)).expect("starts");
    transfers.on_ended(fetch.transfer, Instant(0));
    let next = start(&mut transfers, &members, Instant(0)).expect("starts again");
    assert_eq!(next.from.id, Some(node(2)));
    transfers.drop_want(ContentHash([1; 32]));
    transfers.on_ended(next.transfer, Instant(0));
    transfers.check();
    assert_eq!(transfers.count(), 0);
}

/// The `n`th of many small blocks.
fn one_of_many(n: usize) -> Missing {
    Missing {
        hash: ContentHash::of(&n.to_be_bytes()),
        ..missing(0, 10)
    }
}

#[test]
fn strangers_are_asked_for_many_at_once_too() {
    let members = members(4);
    let mut transfers = Transfers::default();
    let gone = node(100);
    (0..MAX_BATCH).for_each(|n| _ = transfers.want(one_of_many(n), &[gone], None, Instant(0)));
    let mut asked = vec![];
    while let Some(fetch) = start(&mut transfers, &members, Instant(0)) {
        asked.push(fetch.wants.len());
        transfers.on_ended(fetch.transfer, Instant(0));
    }
    assert_eq!(asked, [MAX_BATCH; RANDOM_TRIES]);
}

#[test]
fn what_nobody_has_makes_way_for_what_somebody_has() {
    let members = members(2);
    let mut transfers = Transfers::default();
    assert!((0..MAX_WANTS).all(|n| transfers.want(one_of_many(n), &[node(1)], None, Instant(0))));
    assert!(
        !transfers.want(one_of_many(MAX_WANTS), &[node(2)], None, Instant(0)),
        "none of them was tried yet"
    );
    while let Some(fetch) = start(&mut transfers, &members, Instant(0)) {
        transfers.on_ended(fetch.transfer, Instant(0));
    }
    assert!(transfers.is_short(Instant(0)), "all of them pause");
    let wanted = one_of_many(MAX_WANTS);
    assert!(transfers.want(wanted.clone(), &[node(2)], None, Instant(1)));
    assert_eq!(transfers.count(), MAX_WANTS);
    assert_eq!(
        start(&mut transfers, &members, Instant(1)).map(|fetch| fetch.wants),
        Some(vec![wanted])
    );
}

#[test]
fn a_candidate_that_is_back_is_asked_at_once() {
    let mut members = members(2);
    let claim = |members: &Membership, incarnation, state| Member {
        incarnation,
        state,
        ..members.member(node(1)).expect("known").clone()
    };
    let dead = claim(&members, 1, MemberState::Dead);
    members.merge(vec![dead], Instant(0));
    let mut transfers = Transfers::default();
    (0..2).for_each(|n| {
        _ = transfers.want(
            one_of_many(n),
            &[node(1 + u8::from(n > 0))],
            None,
            Instant(0),
        )
    });
    while let Some(fetch) = start(&mut transfers, &members, Instant(0)) {
        transfers.on_ended(fetch.transfer, Instant(0));
    }
    let back = claim(&members, 2, MemberState::Alive);
    members.merge(vec![back], Instant(1));
    assert_eq!(
        start(&mut transfers, &members, Instant(1)),
        None,
        "it pauses"
    );
    transfers.on_returned(node(1), Instant(1));
    let fetch = start(&mut transfers, &members, Instant(1)).expect("the pause is over");
    assert_eq!(
        (fetch.from.id, fetch.wants),
        (Some(node(1)), vec![one_of_many(0)])
    );
    assert_eq!(
        start(&mut transfers, &members, Instant(1)),
        None,
        "what it is no candidate for pauses on"
    );
}

#[test]
fn the_blocks_of_a_file_are_spread_over_its_likely_holders_and_then_over_strangers() {
    let members = members(3);
    let mut transfers = Transfers::default();
    (0..9).for_each(|n| {
        _ = transfers.want(
            missing(n, BLOCK_SIZE),
            &[node(2), node(1)],
            None,
            Instant(0),
        )
    });
    let holders = Vec::from_iter(
        start_due(&mut transfers, &members)
            .into_iter()
            .filter_map(|fetch| fetch.from.id),
    );
    assert_eq!(holders, [1, 2, 1, 2, 3, 3].map(node));
}

#[test]
fn a_block_that_a_stranger_lacks_waits_for_its_busy_holder() {
    let members = members(2);
    let mut transfers = Transfers::default();
    (0..3).for_each(|n| _ = transfers.want(missing(n, BLOCK_SIZE), &[node(1)], None, Instant(0)));
    let [first, _, absent] = &start_due(&mut transfers, &members)[..] else {
        panic!("each block has a transfer")
    };
    transfers.on_ended(absent.transfer, Instant(0));
    assert_eq!(
        (
            start(&mut transfers, &members, Instant(0)),
            transfers.deadline()
        ),
        (None, None)
    );
    transfers.drop_want(first.wants[0].hash);
    transfers.on_ended(first.transfer, Instant(0));
    let last = start(&mut transfers, &members, Instant(0)).expect("the holder is free");
    assert_eq!((last.from.id, &last.wants), (Some(node(1)), &absent.wants));
}

#[test]
fn repairs_leave_room_for_uploads_and_a_block_that_others_want_is_not_throttled() {
    let members = members(5);
    let mut transfers = Transfers::default();
    let rate = NonZeroU64::MIN;
    let rates = |transfers: &mut Transfers| {
        Vec::from_iter(
            std::iter::from_fn(|| start(transfers, &members, Instant(0))).map(|fetch| fetch.rate),
        )
    };
    for n in 0..20 {
        assert!(transfers.want_as_repair(missing(n, SMALL + 1), &[node(1)], rate, Instant(0)));
    }
    assert_eq!(
        rates(&mut transfers),
        [Some(rate); 16],
        "as many bytes are in flight as for uploads"
    );
    transfers.want(missing(18, SMALL + 1), &[node(1)], None, Instant(0));
    transfers.want_as_repair(missing(30, SMALL), &[node(1)], rate, Instant(0));
    assert_eq!(
        rates(&mut transfers),
        [None, None],
        "both come from a peer that sends a repair"
    );

    let running = ContentHash([0; 32]);
    let waiting = ContentHash([19; 32]);
    [running, waiting]
        .into_iter()
        .for_each(|hash| transfers.drop_planned(hash, Instant(0)));
    assert!(transfers.wants(running) && !transfers.wants(waiting));
}

#[test]
fn one_repair_leaves_room_for_another_and_is_hurried_when_an_upload_wants_it() {
    let members = members(4);
    let mut transfers = Transfers::default();
    let block = missing(1, BLOCK_SIZE);
    transfers.want_as_repair(
        block.clone(),
        &[1, 2, 3, 4].map(node),
        NonZeroU64::MIN,
        Instant(0),
    );
    let running = Vec::from_iter(
        start_due(&mut transfers, &members)
            .into_iter()
            .map(|fetch| fetch.transfer),
    );
    assert_eq!((running.len(), transfers.take_hurried()), (1, vec![]));
    transfers.want_as_repair(
        missing(2, BLOCK_SIZE),
        &[node(1)],
        NonZeroU64::MIN,
        Instant(0),
    );
    assert!(start(&mut transfers, &members, Instant(0)).is_some());
    transfers.want(block, &[], None, Instant(0));
    assert_eq!(transfers.take_hurried(), running);
    transfers.check();
}

#[test]
fn repairs_keep_their_turns_when_uploads_come_and_members_return() {
    let mut transfers = Transfers::default();
    let numbered = |n: usize| Missing {
        hash: ContentHash::of(&n.to_be_bytes()),
        ..missing(0, SMALL)
    };
    let plan = |n: &usize| {
        transfers.want_as_repair(
            numbered(*n),
            &[node(1)],
            NonZeroU64::MIN,
            Instant(*n as u64),
        )
    };
    let planned: Vec<_> = (1..=MAX_WANTS).filter(plan).collect();
    assert!(planned.len() > MAX_WANTS / 2);
    transfers.on_returned(node(1), Instant(0));
    assert_eq!(transfers.deadline(), Some(Instant(1)));
    assert!((0..=u8::MAX).all(|n| transfers.want(missing(n, SMALL), &[node(1)], None, Instant(0))));
    assert!(planned.iter().all(|n| transfers.wants(numbered(*n).hash)));
}
