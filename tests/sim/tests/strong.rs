//! Tests strong buckets in the situations that their design names, and in those that random seeds
//! have found.

use std::assert_matches;
use std::time::Duration;

use gossip_cdn_protocol::io::{Reply, Unavailable, WriteError};
use gossip_cdn_protocol::log::message::Channel;
use gossip_cdn_protocol::log::tail::Retention;
use gossip_cdn_protocol::model::bucket::BucketConfig;
use gossip_cdn_protocol::model::object::archive::Versioning;
use gossip_cdn_protocol::model::object::checksum::{Algorithm, Checksum, Digest};
use gossip_cdn_protocol::model::object::parts::{MAX_PARTS, Parts};
use gossip_cdn_protocol::model::object::version_id::ObjectVersionId;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::wire::Kind;
use gossip_cdn_protocol::{BlobId, Command};
use gossip_cdn_sim::report::{summary, swarm};
use gossip_cdn_sim::traps::{BRIEF, TRAPS, newcomer, outlast_the_tail, three_voters};
use gossip_cdn_sim::world::{Again, Unsynced};
use gossip_cdn_sim::{ClientRequest, Latency, Model, STRONG, Settings, World};

const SECOND: Duration = Duration::from_secs(1);

fn network(retention: Retention) -> World {
    let mut world = World::calm(1, false);
    three_voters(&mut world, retention);
    world
}

#[track_caller]
fn write(world: &mut World, host: usize, wish: ClientRequest) {
    let result = world.write_and_wait(host, wish);
    assert!(
        matches!(result, Some(Ok(_))),
        "{result:?}, {:?}",
        world.failure()
    );
}

/// Stores the payload with that number under a key.
#[track_caller]
fn put(world: &mut World, host: usize, key: usize, number: u64) {
    write(world, host, STRONG[0].put(key, number));
}

/// Asserts that a host lists the payloads with these numbers, key by key.
#[track_caller]
fn assert_lists(world: &mut World, host: usize, numbers: [Option<u64>; 3]) {
    let expected = numbers.map(|number| STRONG[0].put(0, number?).hash());
    let found = world
        .list_and_wait(host, &STRONG[0])
        .map(|found| found.map(|hashes| hashes[..3].to_vec()));
    assert_eq!(
        (found, world.failure()),
        (Some(Ok(expected.to_vec())), None)
    );
}

#[track_caller]
fn recover(world: &mut World, host: usize) {
    let reply = world
        .recover(host)
        .and_then(|call| world.wait_for(|world| world.reply(call)));
    assert!(
        matches!(reply, Some(Reply::Recover(Ok(_)))),
        "{reply:?}, {:?}",
        world.failure()
    );
}

#[cfg_attr(feature = "long", test)]
fn seeds_pass_and_reach_the_rare_paths() {
    let outcomes = swarm(1, 40, &Settings::of_strong(), 2);
    let text = summary(&outcomes, "again");
    assert!(
        outcomes.iter().all(|outcome| outcome.failure.is_none()),
        "{text}"
    );
    let coverage = || outcomes.iter().map(|outcome| outcome.coverage);
    assert!(
        coverage()
            .map(|seen| seen.slots.min(seen.reads))
            .sum::<u64>()
            > 400,
        "{text}"
    );
    assert!(coverage().any(|seen| seen.copies > 0), "{text}");
    assert!(
        coverage().any(|seen| seen.skips > 0 && seen.catch_ups > 0)
            && coverage().any(|seen| seen.recoveries > 0),
        "{text}"
    );
}

#[cfg_attr(feature = "long", test)]
fn no_trap_springs_without_its_bug() {
    for trap in TRAPS {
        assert_eq!(trap.spring(false, false).failure, None, "{}", trap.plant);
    }
}

#[test]
fn an_acknowledged_write_survives_the_disk_of_its_requester() {
    for requester in 0..3 {
        let mut world = network(Retention::default());
        put(&mut world, requester, 0, 1);
        world.lose_disk(requester);
        world.run_for(10 * SECOND);
        for host in (0..3).filter(|host| *host != requester) {
            assert_lists(&mut world, host, [Some(1), None, None]);
            assert!(world.holds_winner(host, STRONG[0].keys[0]));
        }
    }
}

#[test]
fn a_minority_refuses_to_read_and_to_write() {
    let mut world = network(Retention::default());
    world.split([2]);
    put(&mut world, 0, 0, 1);
    assert_eq!(
        world.list_and_wait(2, &STRONG[0]),
        Some(Err(Unavailable::NoMajority))
    );
    world.run_for(10 * SECOND);
    assert_eq!(
        world.write_and_wait(2, STRONG[0].delete(0)),
        Some(Err(WriteError::Unavailable(Unavailable::NoMajority)))
    );
}

#[test]
fn a_newcomer_passes_over_the_slots_that_are_cut_and_lists_what_they_wrote() {
    let mut world = network(Retention {
        slots: Retention::default().slots,
        ..BRIEF
    });
    put(&mut world, 0, 1, 1);
    (2..100).for_each(|number| put(&mut world, 0, 0, number));
    let host = newcomer(&mut world);
    assert_lists(&mut world, host, [Some(99), Some(1), None]);
    assert_eq!(
        (world.coverage().skips, world.counters(host).catch_ups),
        (1, 1)
    );
}

#[cfg_attr(feature = "long", test)]
fn lists_end_under_steady_writes_at_a_node_that_gossip_reaches_first() {
    let mut world = network(BRIEF);
    let mut lists = Vec::new();
    for number in 0..300_usize {
        world.write(0, STRONG[0].put(number % 3, number as u64));
        lists.extend(
            world
                .list(2, &STRONG[0], SECOND / 10)
                .filter(|_| number < 200),
        );
        world.hold(2, Kind::Log);
        world.run_for(SECOND / 100);
        world.make_visible(0, STRONG[0].keys[number % 3]);
        world.run_for(SECOND / 100);
        world.release(2, Kind::Log);
        world.run_for(SECOND / 500);
    }
    assert!(
        lists
            .into_iter()
            .all(|list| matches!(world.found(list), Some(Ok(_)))),
        "{:?}",
        world.failure()
    );
    assert_eq!(world.failure(), None);
}

#[test]
fn an_upload_whose_second_copy_takes_many_periods_ends_under_steady_writes() {
    let mut world = network(BRIEF);
    let upload = world.write(1, STRONG[0].put_sized(0, 1, 30 << 20)).unwrap();
    (0..8).for_each(|_| outlast_the_tail(&mut world, 0));
    let reply = world.reply(upload);
    assert!(
        matches!(&reply, Some(Reply::Write(Ok(written))) if written.copies == 2),
        "{reply:?}, {:?}",
        world.failure()
    );
}

#[test]
fn a_recovery_keeps_a_write_that_the_survivor_has_only_accepted() {
    let mut world = network(Retention::default());
    put(&mut world, 0, 0, 1);
    world.run_for(SECOND);
    world.lose_disk(2);
    let slots = world.coverage().slots;
    world.write(0, STRONG[0].put(0, 2));
    world.wait_for(|world| (world.coverage().slots > slots).then_some(()));
    world.lose_disk(0);
    world.run_for(10 * SECOND);
    assert_eq!(
        world.record(1, STRONG[0].keys[0]).winning_hash(),
        STRONG[0].put(0, 1).hash()
    );
    recover(&mut world, 1);
    assert_lists(&mut world, 1, [Some(2), None, None]);
    assert!(world.holds_winner(1, STRONG[0].keys[0]));
}

#[test]
fn a_call_to_stop_voting_that_arrives_after_its_recovery_stops_nothing() {
    let mut world = network(Retention::default());
    world.lose_disk(2);
    world.hold(1, Kind::Freeze);
    recover(&mut world, 0);
    world.run_for(10 * SECOND);
    world.release(1, Kind::Freeze);
    world.run_for(SECOND);
    assert_eq!(world.voters(0), 2);
    put(&mut world, 0, 0, 1);
}

/// Each node is the second node of the other's attempt, and has pinned the bytes before its own
/// upload is durable.
#[test]
fn two_attempts_at_two_nodes_leave_only_when_both_disks_have_the_bytes() {
    for millis in 0..30 {
        let mut world = World::modelled(
            1,
            Model {
                fsync: 10_000,
                ..Model::default()
            },
        );
        three_voters(&mut world, Retention::default());
        world.crash(2, Unsynced::KeepAll);
        world.run_for(10 * SECOND);
        world.write(0, STRONG[0].put(0, 1).named("a"));
        world.run_for(Duration::from_millis(2 * millis));
        write(&mut world, 1, STRONG[0].put(0, 1).named("a"));
        assert_eq!(world.failure(), None);
    }
}

#[test]
fn an_only_voter_that_leaves_keeps_the_bytes_of_the_write_that_it_has_just_decided() {
    let mut world = World::calm(1, false);
    world.founds(0);
    newcomer(&mut world);
    write(&mut world, 0, STRONG[0].make());
    world.write(0, STRONG[0].put(0, 1));
    world.ask(0, Command::Leave);
    world.run_for(SECOND);
    assert_eq!(
        (world.holds_winner(0, STRONG[0].keys[0]), world.failure()),
        (true, None)
    );
}

#[test]
fn the_checksums_of_ten_thousand_parts_reach_every_node_and_the_archive() {
    let mut world = network(Retention::default());
    let bucket = &STRONG[1];
    write(
        &mut world,
        0,
        bucket.make_with(BucketConfig {
            versioning: Some(Versioning::Enabled),
            ..BucketConfig::default()
        }),
    );
    let checksums: Vec<_> = (0..MAX_PARTS)
        .map(|number| Checksum::new(Algorithm::Sha256, Digest(number.to_be_bytes().repeat(16))))
        .collect();
    let parts = Parts::new(
        Some(Algorithm::Sha256),
        checksums.iter().map(|checksum| (1, Some(checksum))),
    );
    let upload = |seed| {
        bucket
            .put_sized(0, seed, MAX_PARTS.into())
            .with_object(|object| {
                object.checksum = Some(checksums[0].clone());
                object.parts = parts.clone();
            })
    };
    world.expect_derived_versions();
    let first = world
        .write_and_wait(1, upload(1))
        .unwrap()
        .unwrap()
        .version
        .stamp;
    write(&mut world, 2, upload(2));
    world.run_for(SECOND);
    let archived = BlobId::of_archived(
        OwnerId::FOUNDER,
        bucket.name,
        "a",
        ObjectVersionId::Stamp(first),
    );
    for host in 0..3 {
        for blob in [bucket.keys[0], archived] {
            let stored = world
                .record(host, blob)
                .winner()
                .unwrap()
                .object()
                .unwrap()
                .part_list();
            assert!(
                stored
                    .iter()
                    .map(|part| part.checksum.as_ref())
                    .eq(checksums.iter().map(Some)),
                "n{host}"
            );
        }
    }
    assert_eq!(world.failure(), None);
}

/// A node with a bucket and a message, and its restored copy, which is cut off and has written in a
/// log of its own. Returns the host of the copy, and the cut.
fn node_and_restored_copy(seed: u64, is_closed: bool) -> (World, usize, u64) {
    let mut world = World::calm(seed, false);
    if is_closed {
        world.close();
    }
    world.founds(0);
    newcomer(&mut world);
    write(&mut world, 0, STRONG[0].make());
    world.say(0, Channel::Ordered, None);
    world.run_for(SECOND);
    let copy = world.copy_disk(0, Again::Restored);
    let cut = world.split([copy]);
    world.start(copy);
    put(&mut world, copy, 0, 1);
    (world, copy, cut)
}

#[test]
fn a_node_that_meets_its_restored_copy_can_adopt_the_log_of_the_copy() {
    let (mut world, copy, cut) = node_and_restored_copy(1, false);
    world.mend(cut);
    world.run_for(40 * SECOND);
    let call = world
        .ask(0, Command::AdoptLog(world.founding(copy).unwrap().id))
        .unwrap();
    assert_matches!(
        world.wait_for(|world| world.reply(call)),
        Some(Reply::AdoptLog(Ok(_)))
    );
    assert_lists(&mut world, 0, [Some(1), None, None]);
}

/// The copy's log holds no message, so it should yield. But the copy cannot return to the log that
/// it has left.
#[test]
fn a_log_that_should_yield_and_cannot_stops_and_can_be_adopted() {
    for seed in 1..=6 {
        let (mut world, copy, cut) = node_and_restored_copy(seed, true);
        recover(&mut world, copy);
        world.mend(cut);
        world.run_for(40 * SECOND);
        assert_eq!(
            world.write_and_wait(copy, STRONG[0].put(1, 2)),
            Some(Err(WriteError::Unavailable(Unavailable::Superseded)))
        );
        put(&mut world, 0, 1, 3);
        let call = world
            .ask(0, Command::AdoptLog(world.founding(copy).unwrap().id))
            .unwrap();
        assert_matches!(
            world.wait_for(|world| world.reply(call)),
            Some(Reply::AdoptLog(Ok(_)))
        );
        world.run_for(10 * SECOND);
        assert_lists(&mut world, copy, [Some(1), Some(3), None]);
    }
}

#[test]
fn a_node_that_wants_no_vote_keeps_it_while_the_majority_needs_it() {
    let mut world = network(Retention::default());
    world.give_up_vote(2);
    (1..3).for_each(|host| world.crash(host, Unsynced::KeepAll));
    world.start(2);
    world.run_for(40 * SECOND);
    put(&mut world, 0, 0, 1);
    assert_eq!(world.voters(0), 3);
    world.start(1);
    world.run_for(20 * SECOND);
    assert_eq!(world.voters(0), 2);
}

#[test]
fn lone_nodes_that_meet_stay_apart_until_they_are_merged_and_keep_what_each_has_written() {
    let mut world = World::calm(1, false);
    world.stand_alone();
    let cuts = [0, 1, 2].map(|host| world.split([host]));
    for host in 0..3 {
        newcomer(&mut world);
        write(&mut world, host, STRONG[0].make());
        put(&mut world, host, host, host as u64);
    }
    cuts.into_iter().for_each(|cut| world.mend(cut));
    world.run_for(40 * SECOND);
    assert_lists(&mut world, 0, [Some(0), None, None]);
    assert_lists(&mut world, 2, [None, None, Some(2)]);
    assert_eq!([0, 1, 2].map(|host| world.members(host).len()), [1; 3]);

    for host in 1..3 {
        world.ask(host, Command::AdoptLog(world.founding(0).unwrap().id));
    }
    world.run_for(40 * SECOND);
    assert_eq!(
        (world.gap(), world.history_gap(), world.voters(0)),
        (None, None, 3)
    );
    (0..3).for_each(|host| assert_lists(&mut world, host, [Some(0), Some(1), Some(2)]));
}

#[test]
fn a_founder_that_has_lost_all_its_nodes_gets_its_buckets_back_from_a_guest() {
    let mut world = World::calm(1, false);
    world.close();
    world.founds(0);
    (0..3).for_each(|_| _ = world.add());
    world.give_to_guest([2], OwnerId(7));
    (0..3).for_each(|host| world.start(host));
    world.run_for(10 * SECOND);
    write(&mut world, 0, STRONG[0].make());
    put(&mut world, 1, 0, 1);
    world.run_for(5 * SECOND);
    (0..2).for_each(|host| world.lose_disk(host));
    world.start(0);
    world.run_for(20 * SECOND);
    recover(&mut world, 0);
    put(&mut world, 0, 1, 2);
    assert_lists(&mut world, 0, [Some(1), Some(2), None]);
    assert!(world.holds_winner(0, STRONG[0].keys[0]));
}

#[test]
fn four_laptops_that_fall_asleep_in_turn_leave_three_servers_their_majority() {
    let mut world = network(Retention::default());
    let laptops = [(); 4].map(|()| newcomer(&mut world));
    world.run_for(10 * SECOND);
    assert_eq!(world.voters(0), 7);
    for laptop in laptops {
        world.crash(laptop, Unsynced::KeepAll);
        world.run_for(45 * SECOND);
    }
    world.run_for(30 * SECOND);
    assert_eq!(world.voters(0), 3);
    world.crash(1, Unsynced::KeepAll);
    put(&mut world, 0, 0, 1);
    world.start(laptops[0]);
    assert_lists(&mut world, laptops[0], [Some(1), None, None]);
}

#[cfg_attr(feature = "long", test)]
fn no_acknowledged_or_locked_version_is_lost() {
    for seed in 1..=40 {
        let mut world = World::calm(seed, false);
        world.swarm_versions();
        assert_eq!(world.failure(), None, "seed {seed}");
    }
}

#[cfg_attr(feature = "long", test)]
fn no_version_and_no_lock_is_lost_when_both_sides_of_a_recovery_meet() {
    for seed in 1..=40 {
        let mut world = World::calm(seed, false);
        world.swarm_conflicts();
        assert_eq!(world.failure(), None, "seed {seed}");
    }
}

#[cfg_attr(feature = "long", test)]
fn one_wrong_clock_changes_no_date_and_no_retention() {
    for seed in 1..=40 {
        let mut world = World::calm(seed, false);
        world.swarm_clocks();
        assert_eq!(world.failure(), None, "seed {seed}");
    }
}

/// Three voters with 50 ms between them, which have measured how long their pins take.
fn distant_network() -> World {
    let mut world = World::modelled(
        1,
        Model {
            latency: Latency::Constant(25_000),
            fsync: 200,
            ..Model::default()
        },
    );
    three_voters(&mut world, Retention::default());
    (0..12).for_each(|seed| _ = world.write_and_wait(0, STRONG[0].put(0, seed)));
    world
}

#[test]
fn a_slot_waits_a_moment_for_a_pin_that_is_nearly_back_from_a_distant_node() {
    let mut world = distant_network();
    for (gap, slots) in [(5, 1), (30, 2)] {
        let before = world.coverage().slots;
        world.write(0, STRONG[0].put(0, 100 + gap));
        world.run_for(Duration::from_millis(gap));
        world
            .write_and_wait(0, STRONG[0].put(1, 200 + gap))
            .unwrap()
            .unwrap();
        assert_eq!(world.coverage().slots - before, slots);
    }
}

#[test]
fn nodes_rarely_reconcile_the_versions_that_the_log_is_bringing() {
    let mut world = distant_network();
    // A learner hears of a slot only when the leader's disk has it, so its records always
    // differ.
    let learner = world.add();
    world.give_up_vote(learner);
    world.start(learner);
    world.run_for(10 * SECOND);
    world.slow_disk(0, 200);
    let reconciliations = |world: &World| world.counters(learner).reconciliations;
    let before = reconciliations(&world);
    for seed in 100..600 {
        world.write(0, STRONG[0].put(0, seed));
        world.run_for(Duration::from_millis(40));
    }
    assert!(
        (1..=5).contains(&(reconciliations(&world) - before)),
        "{} in 20 exchanges",
        reconciliations(&world) - before
    );
}

#[test]
fn a_full_node_knows_that_a_bucket_has_become_private_until_it_has_stored_that() {
    let mut world = network(Retention::default());
    let public = STRONG[1].make_with(BucketConfig {
        public: [String::new()].into(),
        ..BucketConfig::default()
    });
    let settings = world.write_and_wait(0, public).unwrap().unwrap().blob;
    world.run_for(SECOND);
    world.fill(2, true);
    put(&mut world, 0, 0, 1);
    world.run_for(5 * SECOND);
    assert!(!world.has_missed_restriction(2, settings));
    let mut private = STRONG[1].make();
    private.write.condition.0.clear();
    write(&mut world, 0, private);
    world.run_for(3 * SECOND);
    assert!(world.has_missed_restriction(2, settings));
    world.fill(2, false);
    world.run_for(5 * SECOND);
    assert!(!world.has_missed_restriction(2, settings));
    assert_eq!(world.failure(), None);
}

#[test]
fn the_earlier_versions_of_an_import_stay_below_the_latest_one() {
    for seed in 0..8 {
        let mut world = World::calm(seed, false);
        world.import_earlier_versions();
        assert_eq!(world.failure(), None, "seed {seed}");
    }
}

#[test]
fn a_full_node_that_starts_alone_trusts_no_stored_access_until_a_member_answers() {
    let mut world = network(Retention::default());
    let settings = world
        .write_and_wait(0, STRONG[1].make())
        .unwrap()
        .unwrap()
        .blob;
    world.run_for(SECOND);
    world.fill(2, true);
    for host in 0..3 {
        world.crash(host, Unsynced::KeepAll);
    }
    world.start(2);
    world.run_for(30 * SECOND);
    assert!(world.has_missed_restriction(2, settings));
    world.start(0);
    world.start(1);
    world.run_for(30 * SECOND);
    assert!(!world.has_missed_restriction(2, settings));
    assert_eq!(world.failure(), None);
}
