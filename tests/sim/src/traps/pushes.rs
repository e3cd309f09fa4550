//! The traps for ordered writes whose bytes are pushed to other nodes.

use gossip_cdn_protocol::log::tail::Retention;
use gossip_cdn_protocol::model::layout::code::Code;
use gossip_cdn_protocol::wire::Kind;

use super::{SECOND, newcomer, three_voters};
use crate::client::{ClientRequest, STRONG};
use crate::world::World;

/// The size of a block that is large enough for a code.
pub const LARGE: u64 = 1 << 20;

/// Starts three voters and more hosts, `count` in all, with an empty strong bucket.
pub fn hosts(world: &mut World, count: usize) {
    world.max_voters(3);
    three_voters(world, Retention::default());
    for _ in 3..count {
        newcomer(world);
    }
    world.run_for(5 * SECOND);
}

/// Starts `count` hosts that keep large blocks with that code.
pub fn coded(world: &mut World, count: usize, code: Option<Code>) {
    hosts(world, count);
    // A code needs the nodes' offers, which they make only if not all of them keep every block.
    world.set_copies(0, 3, 60);
    world.run_for(5 * SECOND);
    world.set_code(0, code);
    world.run_for(5 * SECOND);
}

/// Uploads a large block at a host, and fails unless that succeeds.
fn upload(world: &mut World, host: usize) {
    let result = world.write_and_wait(host, STRONG[0].put_sized(0, 1, LARGE));
    world.require(
        matches!(result, Some(Ok(_))),
        "invalid trap: the upload fails",
    );
}

/// Three of four shards make the block readable, but survive only one loss.
pub(super) fn one_shard_does_not_arrive(world: &mut World) {
    coded(world, 4, Code::new(2, 2));
    world.hold(3, Kind::Pin);
    upload(world, 0);
}

pub(super) fn a_node_with_a_faulty_encoder_has_the_client(world: &mut World) {
    coded(world, 4, Code::new(2, 2));
    world.break_encoder(0);
    upload(world, 0);
    world.run_for(30 * SECOND);
    require_rest(world);
}

pub(super) fn the_only_holders_recover_while_the_others_decide(world: &mut World) {
    recover_apart(world, STRONG[0].put(0, 1), |_| {});
}

/// The voters have no room for blocks. They decide the write `wish` after hosts 3 and 4, which have
/// its bytes, were cut off. Those found a new log, and `meanwhile` runs before the cut ends.
pub fn recover_apart(world: &mut World, wish: ClientRequest, meanwhile: impl FnOnce(&mut World)) {
    hosts(world, 5);
    for voter in 0..3 {
        world.give(voter, 1);
    }
    world.set_copies(0, 2, 3600);
    world.run_for(20 * SECOND);

    world.hold(0, Kind::Submit);
    let call = world.write(1, wish);
    world.run_for(SECOND / 10);
    let cut = world.split([3, 4]);
    world.release(0, Kind::Submit);
    world.wait_for(|world| world.reply(call?));
    let is_decided = world.record(1, STRONG[0].keys[0]).is_live();
    world.require(is_decided, "invalid trap: the upload fails");

    world.run_for(20 * SECOND);
    world.recover(3);
    meanwhile(world);
    world.run_for(120 * SECOND);
    world.mend(cut);
    world.run_for(120 * SECOND);
    require_rest(world);
}

/// Fails unless all hosts have all versions, their bytes are in place, and no pin is left.
fn require_rest(world: &mut World) {
    if let Some(gap) = world.gap().or_else(|| world.log_gap()) {
        world.require(false, &gap);
    }
}
