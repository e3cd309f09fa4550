//! Tests that blocks get, change and rebuild their shards. The simulator checks that every handoff
//! leaves enough.

use gossip_cdn_protocol::model::layout::capacity::Misfit;
use gossip_cdn_protocol::model::layout::code::{Code, Piece};
use gossip_cdn_protocol::model::layout::{LayoutChange, LayoutError};
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::{BlobId, Command, Reply};
use gossip_cdn_sim::models::pieces;
use gossip_cdn_sim::world::Unsynced;
use gossip_cdn_sim::{ClientRequest, World};

use crate::closed::seconds;
use crate::placement::network_with;

const BLOBS: u8 = 12;

fn blobs() -> impl Iterator<Item = BlobId> {
    (0..BLOBS).map(|n| BlobId::random(OwnerId::FOUNDER, [n; 16]))
}

fn network(nodes: usize, code: Option<Code>) -> World {
    let mut world = network_with(nodes, 3, 60);
    world.set_code(0, code);
    world.run_for(seconds(1));
    world
}

fn filled(mut world: World) -> World {
    for (blob, seed) in blobs().zip(0..) {
        world.write(0, ClientRequest::put(Some(blob), seed, 1 << 20));
    }
    world.run_for(seconds(20));
    world
}

/// Each blob has exactly the shards of that code, or three copies.
#[track_caller]
fn assert_kept_as(world: &World, code: Option<Code>) {
    assert_eq!(world.failure(), None);
    let expected = code.map_or(vec![Piece::Whole; 3], |code| {
        code.shards().map(Piece::Shard).collect()
    });
    for blob in blobs() {
        assert_eq!(
            Vec::from_iter(world.pieces(blob).into_iter().map(|(piece, _)| piece)),
            expected
        );
    }
}

fn kept_at(world: &World, host: usize) -> u64 {
    blobs()
        .flat_map(|blob| world.pieces(blob))
        .filter(|(_, holder)| *holder == host)
        .count() as u64
}

#[test]
fn the_code_changes_back_and_forth_on_nearly_full_disks_although_one_encoder_is_faulty() {
    let mut world = filled(network(6, None));
    world.break_encoder(0);
    (0..6).for_each(|host| world.give(host, 8 << 20));
    for code in [Code::new(2, 2), Code::new(4, 2), None] {
        world.set_code(1, code);
        world.run_for(seconds(60));
        assert_kept_as(&world, code);
    }
}

#[test]
fn a_plain_upload_gets_only_a_second_whole_copy_and_a_newcomer_copies_only_its_own_shards() {
    let mut world = filled(network(6, Code::new(4, 2)));
    assert_eq!(world.take_shard_counts(), [0, 6 * u64::from(BLOBS)]);
    assert_eq!(world.report().block_received, u64::from(BLOBS) << 20);
    world.reset_report();
    let newcomer = world.add();
    world.start(newcomer);
    world.run_for(seconds(30));
    assert_kept_as(&world, Code::new(4, 2));
    assert!(kept_at(&world, newcomer) > 0);
    assert_eq!(
        (world.take_shard_counts(), world.report().block_received),
        ([kept_at(&world, newcomer), 0], 0)
    );
}

#[test]
fn the_shards_of_a_lost_node_are_rebuilt_only_after_its_time_even_at_a_faulty_encoder() {
    let mut world = filled(network(5, Code::new(2, 2)));
    let had = kept_at(&world, 4);
    world.break_encoder(1);
    world.crash(4, Unsynced::KeepAll);
    world.take_shard_counts();
    world.run_for(seconds(50));
    assert_eq!(world.take_shard_counts(), [0, 0]);
    world.run_for(seconds(50));
    assert_kept_as(&world, Code::new(2, 2));
    assert_eq!(world.take_shard_counts(), [0, had]);
}

#[test]
fn shards_of_the_old_code_are_rebuilt_while_a_change_cannot_finish() {
    let mut world = filled(network(4, Code::new(2, 1)));
    world.crash(3, Unsynced::KeepAll);
    world.run_for(seconds(30));
    world.set_code(0, Code::new(2, 2));
    world.run_for(seconds(90));
    assert_kept_as(&world, Code::new(2, 1));
}

#[test]
fn new_blocks_get_whole_copies_while_a_replica_is_down_and_shards_when_it_returns() {
    let mut world = network(4, Code::new(2, 2));
    world.crash(3, Unsynced::KeepAll);
    world.run_for(seconds(30));
    let mut world = filled(world);
    assert_kept_as(&world, None);
    world.start(3);
    world.run_for(seconds(30));
    assert_kept_as(&world, Code::new(2, 2));
}

#[test]
fn three_nodes_go_back_from_a_code_to_keeping_everything() {
    let mut world = filled(network(3, Code::new(2, 1)));
    assert_kept_as(&world, Code::new(2, 1));
    world.set_code(0, None);
    world.run_for(seconds(30));
    assert_kept_as(&world, None);
}

#[test]
fn a_code_or_a_drain_that_leaves_too_few_nodes_is_refused_and_changes_nothing() {
    let [held, wider] = [2, 3].map(|data| Code::new(data, 2).unwrap());
    let mut world = network(4, Some(held));
    let set = world.set_code(0, Some(wider)).unwrap();
    assert_eq!(
        world.reply(set),
        Some(Reply::Layout(Err(LayoutError::Code(Misfit::TooFewNodes(
            wider, 4
        )))))
    );
    let drain = world
        .ask(1, Command::Layout(LayoutChange::Drain(true)))
        .unwrap();
    assert_eq!(
        world.reply(drain),
        Some(Reply::Layout(Err(LayoutError::Needed(
            Misfit::TooFewNodes(held, 3)
        ))))
    );
    assert_kept_as(&filled(world), Some(held));
}

#[test]
fn pieces_survive_as_many_losses_as_their_count_says() {
    for seed in 1..=100 {
        assert_eq!(pieces::simulate(seed, None), Ok(()));
    }
}
