//! Tests that nodes which are drained, stopped or replaced leave a majority to the others.

use std::ops::Range;
use std::time::Duration;

use gossip_cdn_protocol::io::{Command, Reply};
use gossip_cdn_protocol::log::message::Channel;
use gossip_cdn_sim::world::Unsynced;
use gossip_cdn_sim::{ClientRequest, World};

use super::{assert_all_alike, has_number, seconds, voters};

/// Short enough that no voter's election timer expires between two messages.
const BEAT: Duration = Duration::from_millis(100);

/// Stops these hosts at the same moment, as SIGTERM does. Meanwhile `writer` keeps the leader busy.
fn stop(world: &mut World, hosts: Range<usize>, writer: Option<usize>) {
    let mut stopping = Vec::new();
    for host in hosts {
        stopping.push((host, world.ask(host, Command::Conclude).expect("it runs")));
    }
    while !stopping.is_empty() {
        if let Some(writer) = writer {
            world.say(writer, Channel::Ordered, None);
        }
        world.run_for(BEAT);
        stopping.retain(|&(host, call)| {
            let is_concluded = world.reply(call) == Some(Reply::Concluded);
            if is_concluded {
                world.ask(host, Command::Leave);
                world.run_for(Duration::from_millis(10));
                world.crash(host, Unsynced::KeepAll);
            }
            !is_concluded
        });
        assert_eq!(world.failure(), None);
    }
}

fn orders_messages(world: &mut World, host: usize) -> bool {
    let call = world.say(host, Channel::Ordered, Some(seconds(6)));
    world.run_for(seconds(7));
    has_number(world.reply(call.expect("it runs")).as_ref())
}

#[test]
fn a_drained_node_gives_up_its_vote_to_a_busy_leader_and_votes_again_after_an_undo() {
    let mut world = voters(7);
    world.set_copies(0, 3, 3600);
    world.run_for(seconds(2));
    (3..7).for_each(|host| world.drain(host, true));
    for _ in 0..80 {
        world.say(0, Channel::Ordered, None);
        world.run_for(BEAT);
    }
    assert_eq!(world.voting_hosts(0), [0, 1, 2]);

    (4..7).for_each(|host| world.crash(host, Unsynced::KeepAll));
    world.drain(3, false);
    assert!(orders_messages(&mut world, 0));
    assert_eq!(world.voting_hosts(0), [0, 1, 2, 3]);
}

#[test]
fn a_node_whose_copies_have_nowhere_to_go_keeps_its_vote() {
    let mut world = voters(3);
    world.set_copies(0, 3, 3600);
    world.write(0, ClientRequest::put(None, 1, 1000));
    world.run_for(seconds(3));
    world.drain(2, true);
    world.run_for(seconds(10));
    assert_eq!(world.voting_hosts(0), [0, 1, 2]);

    world.set_copies(0, 2, 3600);
    world.run_for(seconds(10));
    assert_eq!(world.voting_hosts(0), [0, 1]);
}

#[test]
fn of_nodes_that_are_all_drained_one_keeps_its_vote() {
    let mut world = voters(3);
    world.set_copies(0, 1, 3600);
    world.run_for(seconds(2));
    (0..3).for_each(|host| world.drain(host, true));
    world.run_for(seconds(10));
    assert_eq!(world.voters(0), 1);
    assert!(orders_messages(&mut world, 0));
}

#[test]
fn nodes_that_stop_one_after_the_other_leave_a_majority_and_return_in_any_order() {
    for count in [2, 3, 5] {
        let mut world = voters(count);
        let last = count - 1;
        for host in 0..last {
            stop(&mut world, host..host + 1, Some(last));
        }
        assert_eq!(world.voting_hosts(last), [last]);
        assert!(orders_messages(&mut world, last));

        stop(&mut world, last..count, None);
        for host in 0..count {
            world.start(host);
            world.run_for(seconds(2));
        }
        world.run_for(seconds(15));
        assert_eq!(world.voters(0), count);
        assert_all_alike(&world);
    }
}

#[test]
fn four_of_seven_voters_may_stop_at_once() {
    let mut world = voters(7);
    stop(&mut world, 0..4, Some(6));
    assert_eq!(world.voting_hosts(6), [4, 5, 6]);
    assert!(orders_messages(&mut world, 6));
}

#[test]
fn a_stopping_voter_removes_crashed_ones_down_to_three() {
    let mut world = voters(5);
    (3..5).for_each(|host| world.crash(host, Unsynced::KeepAll));
    world.run_for(seconds(20));
    stop(&mut world, 2..3, None);
    assert_eq!(world.voting_hosts(0), [0, 1, 2]);
    assert!(orders_messages(&mut world, 0));

    world.start(2);
    world.run_for(seconds(5));
    world.crash(2, Unsynced::KeepAll);
    world.run_for(seconds(20));
    stop(&mut world, 1..2, None);
    assert_eq!(world.voting_hosts(0), [0, 1, 2]);
}

#[test]
fn in_an_open_network_an_emptied_node_takes_the_vote_of_its_predecessor() {
    let mut world = voters(3);
    for host in 0..3 {
        world.lose_disk(host);
        world.start(host);
        world.run_for(seconds(15));
        assert_eq!(
            (world.voting_hosts(host), world.voters(host)),
            (vec![0, 1, 2], 3)
        );
    }
    assert!(orders_messages(&mut world, 0));
}
