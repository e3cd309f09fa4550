//! The traps for the garbage collection of tombstones. In each, one host is away while a key is
//! deleted and the floor passes.

use std::time::Duration;

use gossip_cdn_protocol::log::tail::Retention;
use gossip_cdn_protocol::wire::Kind;

use super::{BRIEF, SECOND, outlast_the_tail, put, three_voters};
use crate::client::{ClientRequest, STRONG};
use crate::world::{Unsynced, World};

/// A [`BRIEF`] tail, and a floor that passes tombstones at once.
pub const FORGETFUL: Retention = Retention {
    tombstones: Duration::ZERO,
    ..BRIEF
};
/// The numbers of the key that stays, and of the one that is deleted.
const LIVE: usize = 0;
const DELETED: usize = 1;

/// Lets the floor pass all tombstones, and then leave the tail.
pub fn outlast_the_floor(world: &mut World) {
    world.run_for(3 * SECOND);
    outlast_the_tail(world, 0);
    world.require(
        world.coverage().collected > 0,
        "invalid: no tombstone was collected",
    );
}

/// That host gets both keys, and is cut off before one is deleted. Returns the cut.
fn miss_a_delete(world: &mut World, host: usize) -> u64 {
    put(world, 0, LIVE, 1);
    put(world, 0, DELETED, 2);
    world.run_for(SECOND);
    let cut = world.split([host]);
    world.write_and_wait(0, STRONG[0].delete(DELETED));
    outlast_the_floor(world);
    cut
}

fn has(world: &World, host: usize, key: usize) -> bool {
    world.record(host, STRONG[0].keys[key]).winner().is_some()
}

fn expect_only_the_live_key(world: &mut World, hosts: &[usize]) {
    world.run_for(30 * SECOND);
    world.require(
        hosts.iter().all(|host| has(world, *host, LIVE)),
        "a live key is lost",
    );
    world.require(
        !hosts.iter().any(|host| has(world, *host, DELETED)),
        "a deleted key has a record",
    );
}

/// The host also brings a plain blob that no other one gets.
pub(super) fn a_node_returns_after_the_floor(world: &mut World) {
    three_voters(world, FORGETFUL);
    let cut = miss_a_delete(world, 2);
    world.write_and_wait(2, ClientRequest::put(None, 3, 100));
    [0, 1].into_iter().for_each(|host| world.deafen(host));
    world.mend(cut);
    expect_only_the_live_key(world, &[0, 1, 2]);
}

/// The host has the floor already, and gossips while it still has the deleted key.
pub(super) fn a_catch_up_is_slow(world: &mut World) {
    three_voters(world, FORGETFUL);
    let cut = miss_a_delete(world, 2);
    [0, 1]
        .into_iter()
        .for_each(|host| world.hold(host, Kind::Items));
    world.mend(cut);
    world.run_for(25 * SECOND);
    [0, 1]
        .into_iter()
        .for_each(|host| world.release(host, Kind::Items));
    expect_only_the_live_key(world, &[0, 1, 2]);
}

pub(super) fn a_source_has_lost_a_record_unawares(world: &mut World) {
    return_to_a_faulty_source(world, |_| ());
}

/// The witness has a later version than the host that returns.
pub(super) fn a_source_has_lost_a_key_that_was_overwritten(world: &mut World) {
    return_to_a_faulty_source(world, |world| {
        put(world, 0, LIVE, 3);
        outlast_the_tail(world, 0);
        world.deafen(2);
    });
}

/// Host 1 has lost the live key, and gossip does not repair that. It is the only source that
/// answers host 2.
fn return_to_a_faulty_source(world: &mut World, meanwhile: fn(&mut World)) {
    // The model of registers would notice the loss at once.
    world.expect_derived_versions();
    three_voters(world, FORGETFUL);
    let cut = miss_a_delete(world, 2);
    meanwhile(world);
    world.remove_record(1, STRONG[0].keys[LIVE], false);
    world.deafen(1);
    world.start(1);
    world.hold(2, Kind::Log);
    world.hold(0, Kind::Partitions);
    world.mend(cut);
    world.run_for(30 * SECOND);
    world.release(2, Kind::Log);
    world.run_for(120 * SECOND);
    world.require(
        world.coverage().dropped == 1,
        "a live key was dropped, or a deleted one was not",
    );
}

/// The only voter goes on without the live key, because the other host is away.
pub(super) fn an_only_voter_has_lost_a_record(world: &mut World) {
    world.expect_derived_versions();
    world.retain(FORGETFUL);
    world.founds(0);
    world.acquainted(1);
    world.run_for(5 * SECOND);
    let learner = world.add();
    world.give_up_vote(learner);
    world.start(learner);
    world.run_for(5 * SECOND);
    world.write_and_wait(0, STRONG[0].make());
    let cut = miss_a_delete(world, learner);
    world.damage(0, STRONG[0].keys[LIVE]);
    world.start(0);
    world.run_for(30 * SECOND);
    world.mend(cut);
    world.run_for(60 * SECOND);
    world.require(
        has(world, 0, LIVE) && has(world, learner, LIVE),
        "the last copy of a live key is lost",
    );
}

/// The operator recovers at the host that was away, before it has heard of the floor.
pub(super) fn a_stale_node_recovers(world: &mut World) {
    three_voters(world, FORGETFUL);
    let cut = miss_a_delete(world, 2);
    world.crash(0, Unsynced::KeepAll);
    world.hold(2, Kind::Log);
    world.mend(cut);
    world.run_for(30 * SECOND);
    world.recover(2);
    world.run_for(SECOND);
    world.release(2, Kind::Log);
    expect_only_the_live_key(world, &[1, 2]);
    world.require(world.coverage().recoveries == 1, "the recovery has failed");
}
