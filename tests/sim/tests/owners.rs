//! Tests that a malicious owner (the hostile guest) cannot disrupt honest nodes. No other faults
//! are injected, so any delay or false suspicion must come from the attack.

use std::assert_matches;
use std::ops::Range;
use std::time::Duration;

use gossip_cdn_protocol::MemberState;
use gossip_cdn_protocol::io::{Reply, Standing};
use gossip_cdn_protocol::log::message::Channel;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::model::record::MAX_VERSIONS;
use gossip_cdn_protocol::wire::{Kind, Request, SnapshotRequest};
use gossip_cdn_sim::world::Unsynced;
use gossip_cdn_sim::{ClientRequest, World};

const HONEST: Range<usize> = 0..4;
const SECOND: Duration = Duration::from_secs(1);

/// Four hosts of the founder, and so many of the hostile guest.
fn beset(seed: u64, hostile: usize) -> World {
    let mut world = World::calm(seed, false);
    world.close();
    world.founds(0);
    let all = HONEST.end + hostile;
    (0..all).for_each(|_| _ = world.add());
    world.give_to_hostile_guest(HONEST.end..all);
    (0..all).for_each(|host| world.start(host));
    world.run_for(20 * SECOND);
    world
}

fn assert_at_rest(world: &mut World, within: u32) {
    let mut gaps = (0..within * 10).map(|_| {
        world.run_for(SECOND / 10);
        world.gap()
    });
    assert!(
        gaps.any(|gap| gap.is_none()),
        "{:?}, {:?}",
        world.failure(),
        world.gap()
    );
    assert_eq!(world.failure(), None);
}

#[cfg_attr(feature = "long", test)]
fn honest_nodes_never_doubt_each_other_keep_their_votes_and_deliver_at_once() {
    for seed in 1..=5 {
        let mut world = beset(seed, 2);
        for host in HONEST.cycle().take(400) {
            let channel = if host % 2 == 0 {
                Channel::Ordered
            } else {
                Channel::Causal
            };
            let call = world
                .say(host, channel, Some(SECOND))
                .expect("the host runs");
            world.run_for(SECOND / 4);
            assert!(
                matches!(world.reply(call), Some(Reply::Say(Ok(said))) if said.standing != Standing::Pending),
                "{:?}",
                world.failure()
            );
            let members = world.members(host);
            let alive = members.iter().filter(|view| {
                view.member.charter().is_none() && view.member.state == MemberState::Alive
            });
            assert_eq!(
                (alive.count(), world.voters(host)),
                (HONEST.end, HONEST.end)
            );
        }
    }
}

#[cfg_attr(feature = "long", test)]
fn a_guest_with_three_times_as_many_nodes_does_not_keep_a_newcomer_waiting() {
    let mut world = beset(1, 12);
    (0..300).for_each(|seed| _ = world.write(0, ClientRequest::put(None, seed, 100)));
    assert_at_rest(&mut world, 30);
    let newcomer = world.add();
    world.start(newcomer);
    assert_at_rest(&mut world, 30);
}

#[test]
fn a_guest_that_never_compares_its_records_does_not_keep_a_restarted_founder_waiting() {
    let mut world = World::calm(1, false);
    world.close();
    world.founds(0);
    (0..2).for_each(|_| _ = world.add());
    world.give_to_guest([1], OwnerId(7));
    (0..2).for_each(|host| world.start(host));
    world.run_for(10 * SECOND);
    world.crash(0, Unsynced::KeepAll);
    (0..2).for_each(|host| world.hold(host, Kind::Exchange));
    world.start(0);
    world.run_for(5 * SECOND);
    assert!(world.awaits_reconciliation(0));
    world.run_for(10 * SECOND);
    assert!(
        world
            .members(0)
            .iter()
            .all(|view| view.member.state.is_live() && (view.is_self || view.last_heard.is_some()))
    );
    assert!(!world.awaits_reconciliation(0));
}

#[cfg_attr(feature = "long", test)]
fn more_forks_than_a_record_holds_leave_the_same_record_everywhere() {
    let mut world = beset(1, 0);
    HONEST.for_each(|host| world.fork_at(host, MAX_VERSIONS * 3 / 4));
    assert_at_rest(&mut world, 30);
    assert!(world.counters(0).conflicts > 0);
}

#[test]
fn a_guest_that_asks_for_ever_more_gets_its_allowance() {
    let mut world = beset(1, 0);
    for _ in 0..10_000 {
        world.send_as_adversary(
            0,
            Request::Snapshot(SnapshotRequest {
                first: 0,
                last: 255,
                after: None,
            }),
        );
        world.run_for(SECOND / 1000);
    }
    // Fifty a second, and two seconds in advance.
    assert!(
        (100..=601).contains(&world.counters(0).snapshot_pages_served),
        "{:?}",
        world.counters(0)
    );
}

#[cfg_attr(feature = "long", test)]
fn all_nodes_of_an_expelled_guest_are_out_two_seconds_later_and_after_a_cut_and_a_restart() {
    let mut world = beset(1, 2);
    let is_out = |world: &World, host| {
        world
            .members(host)
            .iter()
            .filter(|view| view.member.is_expelled())
            .count()
            == 3
    };
    let cut = world.split([3, 4]);
    world.expel_hostile_guest();
    world.run_for(2 * SECOND);
    assert!((0..3).all(|host| is_out(&world, host)) && !is_out(&world, 3));
    world.run_for(30 * SECOND);
    world.mend(cut);
    world.run_for(30 * SECOND);
    (0..6).for_each(|host| world.crash(host, Unsynced::Keep(0)));
    (0..6).for_each(|host| world.start(host));
    assert!(HONEST.into_iter().all(|host| is_out(&world, host)));
    assert_at_rest(&mut world, 30);
}

#[test]
fn all_voters_replace_their_keys_at_once_without_a_bootstrap_node_and_go_on_voting() {
    let mut world = beset(1, 1);
    world.stop_bootstrap();
    for host in HONEST {
        world.write(host, ClientRequest::put(None, 1, 100));
        world.crash(host, Unsynced::KeepAll);
        world.rotate(host);
    }
    HONEST.for_each(|host| world.start(host));
    let call = world
        .say(0, Channel::Ordered, Some(15 * SECOND))
        .expect("the host runs");
    world.run_for(15 * SECOND);
    assert_matches!(world.reply(call), Some(Reply::Say(Ok(said))) if said.standing != Standing::Pending);
    assert_eq!(world.voters(0), HONEST.end);
    assert_at_rest(&mut world, 30);
}
