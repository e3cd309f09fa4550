//! Tests that a write waits for a second durable copy, provided that placement assigns the block
//! to another live node.

use std::time::Duration;

use gossip_cdn_protocol::Command;
use gossip_cdn_protocol::calls::ClientCall;
use gossip_cdn_protocol::io::Reply;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::wire::Ack;
use gossip_cdn_sim::world::Unsynced;
use gossip_cdn_sim::{ClientRequest, Latency, Model, World};

use crate::closed::seconds;
use crate::placement::{blob, network_with};

const STEP: Duration = Duration::from_millis(1);

/// A network that keeps this many copies; 0 means all.
fn network(nodes: usize, copies: u8) -> World {
    network_with(nodes, copies, 3600)
}

/// Runs the world until the call is answered. Returns the reply and the simulated time that it
/// took.
fn await_reply(world: &mut World, call: ClientCall) -> (Reply, Duration) {
    for steps in 0..200_000 {
        if let Some(reply) = world.reply(call) {
            assert_eq!(world.failure(), None);
            return (reply, STEP * steps);
        }
        world.run_for(STEP);
    }
    panic!("no reply: {:?}", world.failure());
}

/// Writes at host 0, and begins to wait for the second copy.
fn upload(world: &mut World, wish: ClientRequest) -> ClientCall {
    let call = world.write(0, wish).expect("the host runs");
    let (Reply::Write(Ok(written)), _) = await_reply(world, call) else {
        panic!("not written")
    };
    world
        .ask(
            0,
            Command::Replicate(Ack::of(written.blob, written.version)),
        )
        .expect("the host runs")
}

/// The simulated time until the wait succeeds with that many copies.
fn replicated(world: &mut World, call: ClientCall, copies: usize) -> Duration {
    let (reply, time) = await_reply(world, call);
    assert_eq!(reply, Reply::Replicated(Some(copies)));
    time
}

#[test]
fn another_node_keeps_the_block_at_the_reply_whether_or_not_the_writer_is_a_replica() {
    for (nodes, copies) in [(2, 0), (3, 3), (6, 2)] {
        let mut world = network(nodes, copies);
        for n in 0..12 {
            let call = upload(&mut world, ClientRequest::put(Some(blob(n)), n, 1 << 20));
            replicated(&mut world, call, 2);
            assert!(
                world.keeping(blob(n)).iter().any(|host| *host != 0),
                "blob {n} with {nodes} nodes"
            );
        }
    }
}

#[test]
fn nothing_is_awaited_if_no_other_node_would_keep_the_block() {
    let mut draining = network(2, 3);
    let mut full = network(2, 3);
    let mut with_guest = World::calm(1, false);
    draining.drain(1, true);
    full.give(1, 1000);
    with_guest.close();
    (0..2).for_each(|_| _ = with_guest.add());
    with_guest.give_to_guest([1], OwnerId(7));
    (0..2).for_each(|host| with_guest.start(host));
    let cases = [
        ("alone", &mut network(1, 3)),
        ("one copy", &mut network(3, 1)),
        ("draining", &mut draining),
        ("full", &mut full),
    ];
    for (case, world) in cases.into_iter().chain([("guest", &mut with_guest)]) {
        world.run_for(seconds(15));
        let call = upload(world, ClientRequest::put(Some(blob(1)), 1, 1 << 20));
        assert_eq!(
            world.reply(call),
            Some(Reply::Replicated(Some(1))),
            "{case}"
        );
    }
}

#[test]
fn another_node_takes_the_place_of_a_replica_that_has_just_died() {
    let mut world = network(3, 2);
    world.crash(1, Unsynced::KeepAll);
    let calls: Vec<_> = (0..12)
        .map(|n| upload(&mut world, ClientRequest::put(Some(blob(n)), n, 1000)))
        .collect();
    calls
        .into_iter()
        .for_each(|call| _ = replicated(&mut world, call, 2));
    assert!((0..12).all(|n| world.keeping(blob(n)).contains(&2)));
}

/// Uploads a small blob at host 0, and returns how long it has waited for that many copies.
fn wait_of_upload(world: &mut World, n: u64, copies: usize) -> Duration {
    let call = upload(world, ClientRequest::put(Some(blob(n)), n, 1000));
    replicated(world, call, copies)
}

#[test]
fn a_node_whose_peers_are_killed_goes_on_with_one_copy_within_a_second() {
    for (nodes, copies, delay) in [
        (2, 3, 0),
        (3, 0, 0),
        (3, 2, 0),
        (3, 3, 0),
        (3, 3, 2),
        (5, 3, 0),
        (5, 3, 10),
        (12, 2, 0),
    ] {
        let mut world = network(nodes, copies);
        for host in 1..nodes {
            world.crash(host, Unsynced::KeepAll);
        }
        world.run_for(seconds(delay));
        let wait = wait_of_upload(&mut world, 1, 1);
        assert!(
            wait < Duration::from_millis(900),
            "{wait:?} with {nodes} nodes and {copies} copies, after {delay} s"
        );
    }
}

#[test]
fn at_a_node_that_is_cut_off_only_the_first_upload_waits_and_all_spread_after_the_healing() {
    for (nodes, copies, delay) in [
        (2, 3, 0),
        (3, 0, 0),
        (3, 2, 0),
        (3, 3, 0),
        (3, 3, 2),
        (3, 3, 10),
        (7, 3, 0),
    ] {
        let case = format!("with {nodes} nodes and {copies} copies, after {delay} s");
        let mut world = network(nodes, copies);
        let cut = world.split([0]);
        world.run_for(seconds(delay));
        let wait = wait_of_upload(&mut world, 0, 1);
        assert!(wait < Duration::from_millis(3500), "{wait:?} {case}");
        for n in 1..=30 {
            assert_eq!(
                wait_of_upload(&mut world, n, 1),
                Duration::ZERO,
                "upload {n} {case}"
            );
            world.run_for(seconds(3));
        }
        world.mend(cut);
        world.run_for(seconds(60));
        assert!(
            (0..=30).all(|n| world.keeping(blob(n)).iter().any(|host| *host != 0)),
            "{case}"
        );
    }
}

#[test]
fn uploads_get_their_second_copy_again_soon_after_the_healing() {
    for length in [0, 2, 10, 30, 100, 200, 300] {
        let mut world = network(3, 3);
        let cut = world.split([0]);
        wait_of_upload(&mut world, 1, 1);
        world.run_for(seconds(length));
        world.mend(cut);
        world.run_for(seconds(3));
        wait_of_upload(&mut world, 2, 2);
    }
}

#[test]
fn the_last_peer_that_answers_takes_the_copies_of_replicas_that_are_cut_off() {
    for (nodes, copies) in [(3, 2), (6, 2), (6, 0)] {
        let mut world = network(nodes, copies);
        world.split([0, 1]);
        for n in 0..12 {
            wait_of_upload(&mut world, n, 2);
            assert!(
                world.keeping(blob(n)).contains(&1),
                "blob {n} with {nodes} nodes"
            );
        }
    }
}

#[test]
fn a_cut_of_two_seconds_costs_no_upload_its_second_copy() {
    let mut world = network(2, 3);
    let cut = world.split([0]);
    let call = upload(&mut world, ClientRequest::put(Some(blob(1)), 1, 1000));
    world.run_for(seconds(2));
    world.mend(cut);
    replicated(&mut world, call, 2);
}

#[test]
fn a_peer_that_is_distant_or_has_a_slow_disk_or_a_long_transfer_still_gives_its_copy() {
    let mut distant = World::modelled(
        1,
        Model {
            latency: Latency::Constant(900_000),
            ..Model::default()
        },
    );
    distant.acquainted(2);
    distant.run_for(seconds(20));
    let mut slow = network(2, 0);
    slow.slow_disk(1, 2000);
    for (case, mut world, size) in [
        ("distant", distant, 1000),
        ("slow disk", slow, 1000),
        ("long transfer", network(2, 0), 40 << 20),
    ] {
        let call = upload(&mut world, ClientRequest::put(Some(blob(1)), 1, size));
        let wait = replicated(&mut world, call, 2);
        assert!(
            wait > seconds(3),
            "{case}: {wait:?} is too short to show anything"
        );
    }
}

#[test]
fn the_wait_fails_if_a_live_peer_gets_no_copy_and_a_larger_block_gets_more_time() {
    for (size, timeout) in [(1000, 20), (10 << 20, 30)] {
        let mut world = network(2, 0);
        // While the network keeps all copies, a node does not tell the others that it is full.
        world.give(1, 1);
        let call = upload(&mut world, ClientRequest::put(Some(blob(1)), 1, size));
        let (reply, time) = await_reply(&mut world, call);
        assert_eq!((reply, time.as_secs()), (Reply::Replicated(None), timeout));
    }
}

#[test]
fn a_node_that_stops_does_not_report_a_copy_that_it_has_not_seen() {
    let mut world = network(2, 3);
    let waiting = upload(&mut world, ClientRequest::put(Some(blob(1)), 1, 1 << 30));
    world.ask(0, Command::Conclude);
    let late = upload(&mut world, ClientRequest::put(Some(blob(2)), 2, 1 << 30));
    assert_eq!(
        [waiting, late].map(|call| world.reply(call)),
        [Some(Reply::Replicated(None)), Some(Reply::Replicated(None))]
    );
}

#[test]
fn overwritten_versions_are_confirmed_by_the_copy_of_their_successor() {
    for (nodes, copies) in [(2, 0), (6, 2)] {
        let mut world = network(nodes, copies);
        let writes: Vec<_> = (0..8)
            .filter_map(|n| world.write(0, ClientRequest::put(Some(blob(1)), n, 1 << 20)))
            .collect();
        let replies: Vec<_> = writes
            .into_iter()
            .map(|call| await_reply(&mut world, call).0)
            .collect();
        for reply in replies {
            let Reply::Write(Ok(written)) = reply else {
                panic!("not written")
            };
            let call = world
                .ask(
                    0,
                    Command::Replicate(Ack::of(written.blob, written.version)),
                )
                .expect("the host runs");
            replicated(&mut world, call, 2);
            assert!(world.keeping(blob(1)).iter().any(|host| *host != 0));
        }
    }
}

#[test]
fn blobs_with_the_same_bytes_are_all_confirmed_when_the_bytes_arrive() {
    let mut world = network(2, 0);
    let [first, second] =
        [1, 2].map(|n| upload(&mut world, ClientRequest::put(Some(blob(n)), 1, 12 << 20)));
    replicated(&mut world, first, 2);
    assert!(
        replicated(&mut world, second, 2) < Duration::from_millis(50),
        "it does not wait for the next request"
    );
}
