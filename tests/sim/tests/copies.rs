//! Tests copies between strong buckets, and the deferred garbage collection that makes them safe.

use std::assert_matches;
use std::time::Duration;

use gossip_cdn_protocol::Command;
use gossip_cdn_protocol::io::WriteError;
use gossip_cdn_protocol::model::bucket::BucketConfig;
use gossip_cdn_protocol::model::condition::Condition;
use gossip_cdn_protocol::model::error::Rejection;
use gossip_cdn_protocol::wire::Kind;
use gossip_cdn_sim::traps::copies::{copy, rename, two_replicas};
use gossip_cdn_sim::world::Unsynced;
use gossip_cdn_sim::{STRONG, World};

const SECOND: Duration = Duration::from_secs(1);

/// A network in which hosts 0 and 2 keep the block of the first key, and that of the third.
fn network() -> World {
    let mut world = World::calm(1, false);
    two_replicas(&mut world);
    for key in [0, 2] {
        world.write_and_wait(0, STRONG[0].put(key, key as u64));
    }
    world.run_for(10 * SECOND);
    world
}

/// Whether a host has the block that was uploaded to that key.
fn has(world: &World, host: usize, key: usize) -> bool {
    STRONG[0]
        .put(key, key as u64)
        .hash()
        .is_some_and(|hash| world.has_block(host, hash))
}

fn make_eventual(world: &mut World) {
    let mut change = STRONG[0].make_with(BucketConfig {
        is_eventual: true,
        ..BucketConfig::default()
    });
    change.write.condition = Condition::default();
    assert_matches!(world.write_and_wait(0, change), Some(Ok(_)));
}

#[test]
fn a_host_without_the_bytes_copies_them_without_fetching_them() {
    let mut world = network();
    let written = world.write_and_wait(1, copy(&world));
    assert_eq!(written.unwrap().unwrap().copies, 2);
    world.write_and_wait(1, STRONG[0].delete(0));
    world.run_for(10 * SECOND);
    assert_eq!(
        (
            world.keeping(STRONG[0].keys[1]),
            has(&world, 1, 0),
            world.failure()
        ),
        (vec![0, 2], false, None)
    );
}

#[test]
fn a_host_that_is_too_full_to_apply_the_log_frees_what_was_deleted_and_keeps_what_was_renamed() {
    let mut world = network();
    world.fill(2, true);
    rename(&mut world);
    world.write_and_wait(0, STRONG[0].delete(2));
    world.run_for(20 * SECOND);
    assert!(
        STRONG[0]
            .keys
            .iter()
            .all(|key| !world.record(2, *key).is_live()),
        "it has heard only of the deletes"
    );
    assert_eq!(
        (has(&world, 2, 0), has(&world, 2, 2), world.failure()),
        (true, false, None)
    );
}

#[test]
fn a_deferral_outlasts_a_restart_and_ends_when_the_host_has_settled() {
    let mut world = network();
    [Kind::Log, Kind::Garbage]
        .into_iter()
        .for_each(|kind| world.hold(2, kind));
    world.write_and_wait(0, STRONG[0].delete(2));
    world.run_for(5 * SECOND);
    world.crash(2, Unsynced::KeepAll);
    world.start(2);
    world.run_for(5 * SECOND);
    assert!(!world.record(2, STRONG[0].keys[2]).is_live() && has(&world, 2, 2));
    world.release(2, Kind::Log);
    world.run_for(20 * SECOND);
    assert_eq!((has(&world, 2, 2), world.failure()), (false, None));
}

#[test]
fn a_source_in_a_bucket_that_has_become_eventual_is_refused() {
    let mut world = network();
    world.write_and_wait(0, STRONG[1].make());
    make_eventual(&mut world);
    let source = STRONG[0].keys[0];
    let late = STRONG[1].copy(0, source, &world.record(0, source)).unwrap();
    world.expect_derived_versions();
    assert_eq!(
        world.write_and_wait(0, late),
        Some(Err(WriteError::Rejected(Rejection::SourceGone)))
    );
}

#[test]
fn a_plain_delete_that_overtakes_a_copy_frees_nothing() {
    let mut world = network();
    world.list_and_wait(2, &STRONG[0]);
    world.hold(2, Kind::Log);
    world.deafen(2);
    world.write_and_wait(0, copy(&world));
    make_eventual(&mut world);
    world.expect_derived_versions();
    assert!(
        !world
            .write_and_wait(0, STRONG[0].delete(0))
            .unwrap()
            .unwrap()
            .version
            .writer
            .is_log()
    );
    world.ask(0, Command::MakeVisible(STRONG[0].keys[0]));
    world.run_for(3 * SECOND);
    assert!(!world.record(2, STRONG[0].keys[0]).is_live() && has(&world, 2, 0));
}
