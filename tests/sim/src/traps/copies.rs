//! The traps for copies, which take over the bytes of their source without a pin.

use gossip_cdn_protocol::Command;
use gossip_cdn_protocol::log::tail::Retention;
use gossip_cdn_protocol::wire::Kind;

use super::{SECOND, newcomer, put, three_voters};
use crate::client::{ClientRequest, STRONG};
use crate::world::World;

/// Starts three voters, of which hosts 0 and 2 keep all blocks.
pub fn two_replicas(world: &mut World) {
    world.max_voters(3);
    three_voters(world, Retention::default());
    world.set_copies(0, 2, 3600);
    world.run_for(5 * SECOND);
    world.give(1, 0);
    world.run_for(5 * SECOND);
}

/// The request that copies the first key to the second.
pub fn copy(world: &World) -> ClientRequest {
    let source = STRONG[0].keys[0];
    STRONG[0]
        .copy(1, source, &world.record(0, source))
        .expect("the first key has bytes")
}

/// Renames the first key to the second. Gossip brings all hosts the delete.
pub fn rename(world: &mut World) {
    world.write_and_wait(0, copy(world));
    world.write_and_wait(0, STRONG[0].delete(0));
    world.ask(0, Command::MakeVisible(STRONG[0].keys[0]));
}

/// From now on, a host learns only of the records that are shown to it.
fn fall_behind(world: &mut World, host: usize) {
    world.hold(host, Kind::Log);
    world.deafen(host);
}

/// Host 2 is settled by a read, and then falls behind.
pub(super) fn gossip_brings_half_of_a_rename(world: &mut World) {
    two_replicas(world);
    put(world, 0, 0, 1);
    world.list_and_wait(2, &STRONG[0]);
    world.run_for(10 * SECOND);
    fall_behind(world, 2);
    rename(world);
    world.run_for(3 * SECOND);
    world.release(2, Kind::Log);
    world.run_for(10 * SECOND);
}

/// Host 2 has only a pin when it hears of the delete. Then it applies one slot after the other.
pub(super) fn a_rename_overtakes_its_upload(world: &mut World) {
    two_replicas(world);
    fall_behind(world, 2);
    put(world, 0, 0, 1);
    rename(world);
    world.run_for(SECOND / 2);
    world.release(2, Kind::Log);
    world.run_for(10 * SECOND);
}

/// The bytes move on from the second key to the third. Host 2 hears of the end of the second before
/// any slot.
pub(super) fn a_renamed_key_is_written_again_in_the_same_slot(world: &mut World) {
    two_replicas(world);
    put(world, 0, 0, 1);
    put(world, 0, 2, 2);
    world.run_for(10 * SECOND);
    fall_behind(world, 2);
    let [_, second, third] = STRONG[0].keys;
    let again = STRONG[0].copy(0, third, &world.record(0, third));
    // The first request takes a slot, and the other two share the next one.
    for request in [copy(world), STRONG[0].delete(0)].into_iter().chain(again) {
        world.write(0, request);
    }
    world.run_for(SECOND / 4);
    STRONG[0]
        .copy(2, second, &world.record(0, second))
        .and_then(|request| world.write_and_wait(0, request));
    world.write_and_wait(0, STRONG[0].delete(1));
    world.ask(0, Command::MakeVisible(second));
    world.run_for(SECOND / 4);
    world.release(2, Kind::Log);
    world.run_for(10 * SECOND);
}

/// Host 2 cannot settle and asks its peers. One of them is further behind than the upload.
pub(super) fn a_peer_has_never_heard_of_the_source(world: &mut World) {
    two_replicas(world);
    let peer = newcomer(world);
    world.run_for(10 * SECOND);
    world.drain(peer, true);
    world.run_for(5 * SECOND);
    fall_behind(world, peer);
    put(world, 0, 0, 1);
    world.run_for(SECOND);
    fall_behind(world, 2);
    rename(world);
    world.run_for(30 * SECOND);
}

pub(super) fn the_source_is_deleted_first(world: &mut World) {
    three_voters(world, Retention::default());
    put(world, 0, 0, 1);
    let late = copy(world);
    world.write_and_wait(0, STRONG[0].delete(0));
    world.write_and_wait(1, late);
}

/// The others have accepted the copy, and never hear that it is decided.
pub(super) fn only_the_lost_leader_has_applied_a_copy(world: &mut World) {
    three_voters(world, Retention::default());
    put(world, 0, 0, 1);
    world.run_for(SECOND);
    world.write(0, copy(world));
    world.wait_for(|world| world.pending(0, STRONG[0].keys[1]).is_live().then_some(()));
    for host in 1..3 {
        fall_behind(world, host);
    }
    world.run_for(SECOND / 10);
    world.lose_disk(0);
    let recovery = world.recover(1);
    world.wait_for(|world| world.reply(recovery?));
    world.run_for(SECOND);
    world.require(
        world.record(1, STRONG[0].keys[1]).is_live(),
        "a recovery has lost a copy that was acknowledged",
    );
}
