//! Tests that replicas move to their assigned nodes and are repaired after a loss. The simulator
//! checks that every handoff leaves enough copies.

mod pushes;
mod shards;

use std::time::Duration;

use gossip_cdn_protocol::model::layout::{LayoutChange, LayoutError, SettingsChange};
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::wire::Kind;
use gossip_cdn_protocol::{BlobId, Command, Reply};
use gossip_cdn_sim::world::Unsynced;
use gossip_cdn_sim::{ClientRequest, World};

use crate::closed::seconds;

const BLOBS: u64 = 40;

pub(crate) fn blob(n: u64) -> BlobId {
    BlobId(uuid::Uuid::from_u128(n.into()))
}

/// A network whose nodes may be away for a minute.
fn network(nodes: usize, copies: u8) -> World {
    network_with(nodes, copies, 60)
}

/// A network that keeps this many copies (0 means all), and whose nodes may be away for this many
/// seconds.
pub(crate) fn network_with(nodes: usize, copies: u8, away: u32) -> World {
    let mut world = World::calm(1, false);
    world.acquainted(nodes);
    world.run_for(seconds(1));
    world.set_copies(0, copies, away);
    world.run_for(seconds(5));
    world
}

fn filled(mut world: World) -> World {
    (0..BLOBS).for_each(|n| _ = world.write(0, ClientRequest::put(Some(blob(n)), n, 1000)));
    world.run_for(seconds(20));
    world
}

/// The fewest and the most copies of a blob.
fn copies(world: &World) -> (usize, usize) {
    assert_eq!(world.failure(), None);
    (0..BLOBS)
        .map(|n| world.keeping(blob(n)).len())
        .fold((usize::MAX, 0), |(fewest, most), kept| {
            (fewest.min(kept), most.max(kept))
        })
}

fn kept_at(world: &World, host: usize) -> u64 {
    (0..BLOBS)
        .filter(|n| world.keeping(blob(*n)).contains(&host))
        .count() as u64
}

#[test]
fn others_take_over_from_a_node_only_after_its_time_and_give_back_when_it_returns_after_weeks() {
    let mut world = filled(network(5, 3));
    let had = kept_at(&world, 4);
    let at_writer = kept_at(&world, 0);
    world.crash(4, Unsynced::KeepAll);
    world.reset_report();
    world.run_for(seconds(50));
    assert_eq!((copies(&world), world.report().block_received), ((2, 3), 0));
    world.run_for(seconds(40));
    assert_eq!(copies(&world), (3, 3));
    // The writer finds its part in its cache.
    let fetched = had - (kept_at(&world, 0) - at_writer);
    world.leap(30 * 86_400_000);
    world.start(4);
    world.run_for(seconds(20));
    assert_eq!(
        (
            copies(&world),
            kept_at(&world, 4),
            world.report().block_received
        ),
        ((3, 3), had, fetched * 1000)
    );
}

#[test]
fn a_newcomer_gets_its_share_and_nothing_else_moves() {
    let mut world = filled(network(5, 2));
    world.reset_report();
    let newcomer = world.add();
    world.start(newcomer);
    world.run_for(seconds(30));
    assert!(kept_at(&world, newcomer) > 0);
    assert_eq!(
        (copies(&world), world.report().block_received),
        ((2, 2), kept_at(&world, newcomer) * 1000)
    );
}

#[test]
fn two_nodes_are_drained_at_once_but_not_a_third_that_is_needed() {
    let mut world = filled(network(5, 3));
    [0, 1].into_iter().for_each(|host| world.drain(host, true));
    world.run_for(seconds(20));
    world.drain(2, true);
    world.run_for(seconds(60));
    assert_eq!(
        (copies(&world), [0, 1, 2].map(|host| kept_at(&world, host))),
        ((3, 3), [0, 0, BLOBS])
    );
}

#[test]
fn a_node_that_is_cut_off_lets_go_of_nothing() {
    let mut world = filled(network(4, 1));
    let had = kept_at(&world, 3);
    let cut = world.split([3]);
    world.drain(3, true);
    world.run_for(seconds(200));
    assert!(had > 0 && kept_at(&world, 3) == had);
    world.mend(cut);
    world.run_for(seconds(120));
    assert_eq!((copies(&world), kept_at(&world, 3)), ((1, 1), 0));
}

#[test]
fn rotten_copies_do_not_count_for_a_node_that_leaves() {
    let mut world = filled(network(2, 2));
    for n in 0..BLOBS {
        let hash = world
            .record(1, blob(n))
            .winner()
            .and_then(|winner| winner.content.payload())
            .expect("it was written")
            .hash;
        world.rot(1, hash);
    }
    world.run_for(seconds(1));
    world.drain(0, true);
    world.set_copies(0, 1, 60);
    world.run_for(seconds(30));
    assert_eq!((copies(&world), kept_at(&world, 1)), ((1, 1), BLOBS));
}

#[test]
fn a_full_node_keeps_what_it_has_and_the_next_one_takes_what_is_new() {
    let mut world = filled(network(4, 2));
    let had = kept_at(&world, 3);
    world.run_short(3, true);
    (BLOBS..2 * BLOBS).for_each(|n| _ = world.write(0, ClientRequest::put(Some(blob(n)), n, 1000)));
    world.run_for(seconds(30));
    assert_eq!((copies(&world), kept_at(&world, 3)), ((2, 2), had));
    assert!((BLOBS..2 * BLOBS).all(|n| world.keeping(blob(n)).len() == 2));
}

#[test]
fn uploads_do_not_wait_for_the_repair_rate_when_a_node_is_full() {
    let mut world = network(4, 3);
    world.run_short(3, true);
    world.run_for(seconds(20));
    // The first repair round of a block comes after 400 ms.
    (0..BLOBS).for_each(|n| _ = world.write(0, ClientRequest::put(Some(blob(n)), n, 1000)));
    world.run_for(Duration::from_millis(350));
    assert_eq!(copies(&world), (3, 3));
}

#[test]
fn with_all_copies_again_cache_is_kept_and_the_rest_is_fetched() {
    let mut world = filled(network(4, 1));
    assert_eq!(copies(&world), (1, 1));
    world.set_copies(2, 0, 60);
    world.run_for(seconds(20));
    assert_eq!(copies(&world), (4, 4));
}

#[test]
fn a_guest_neither_changes_the_settings_nor_gets_the_founders_last_copy() {
    let mut world = World::calm(1, false);
    world.close();
    (0..4).for_each(|_| _ = world.add());
    world.give_to_guest([1, 2], OwnerId(7));
    world.give_to_guest([3], OwnerId(8));
    (0..4).for_each(|host| world.start(host));
    world.set_copies(0, 2, 60);
    world.run_for(seconds(15));
    let mut world = filled(world);
    let call = world
        .ask(
            1,
            Command::Layout(LayoutChange::Settings(SettingsChange {
                away: Some(0),
                ..SettingsChange::default()
            })),
        )
        .expect("the host runs");
    assert_eq!(
        (world.reply(call), copies(&world)),
        (Some(Reply::Layout(Err(LayoutError::Guest))), (2, 2))
    );
    world.drain(0, true);
    world.run_for(seconds(60));
    assert_eq!((copies(&world), kept_at(&world, 0)), ((3, 3), BLOBS));
}

#[test]
fn others_keep_nothing_new_for_an_overdrawn_guest_but_still_move_what_they_have() {
    // With four copies, every node would keep everything.
    for copies in [2, 4] {
        let mut world = World::calm(1, false);
        let guest = OwnerId(7);
        let [early, late] = [1, 2].map(|n| BlobId::random(guest, [n; 16]));
        world.close();
        (0..3).for_each(|_| _ = world.add());
        world.give_to_guest([1], guest);
        (0..2).for_each(|host| world.start(host));
        world.set_copies(0, copies, 60);
        world.run_for(seconds(15));
        world.write(1, ClientRequest::put(Some(early), 1, 1000));
        world.give(1, 3000);
        world.run_for(seconds(5));

        // The guest raises its space for one upload, and the founder never hears of that.
        let cut = world.split([1]);
        world.give(1, 9000);
        world.run_for(seconds(2));
        world.write(1, ClientRequest::put(Some(late), 2, 1000));
        world.give(1, 3000);
        world.run_for(seconds(15));
        // A node sees that the guest is overdrawn only if it has the layout and the earlier record,
        // and believes the guest alive. The later record waits until that holds at both nodes.
        world.start(2);
        world.run_for(seconds(5));
        for host in [0, 2] {
            world.hold(host, Kind::Records);
        }
        world.mend(cut);
        world.run_for(seconds(10));
        for host in [0, 2] {
            world.release(host, Kind::Records);
        }
        world.run_for(seconds(60));
        assert_eq!(
            (world.keeping(late), world.record(0, late).versions().len()),
            (vec![1], 1),
            "{copies}"
        );
        world.drain(0, true);
        world.run_for(seconds(30));
        assert!(world.keeping(early).contains(&2));

        // The space of a draining node still counts.
        world.drain(1, true);
        world.run_for(seconds(1));
        world.give(1, 9000);
        world.run_for(seconds(30));
        assert!(world.keeping(late).contains(&2));
        assert_eq!(world.failure(), None);
    }
}
