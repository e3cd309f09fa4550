//! Tests of nodes that accept no connections.

use gossip_cdn_protocol::io::{Reply, Standing};
use gossip_cdn_protocol::log::message::Channel;
use gossip_cdn_protocol::membership::reachability::CHECK_INTERVAL;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::{MemberState, Reachability};
use gossip_cdn_sim::world::Unsynced;
use gossip_cdn_sim::{ClientRequest, World};

use crate::closed::seconds;

/// A network with a log, whose `hidden` hosts accept no connections. `prepare` sees it before any
/// host starts.
fn network(
    count: usize,
    hidden: impl IntoIterator<Item = usize>,
    prepare: impl FnOnce(&mut World),
) -> World {
    let mut world = World::calm(1, false);
    world.founds(0);
    (0..count).for_each(|_| _ = world.add());
    hidden.into_iter().for_each(|host| world.hide(host, []));
    prepare(&mut world);
    (0..count).for_each(|host| world.start(host));
    world.run_for(seconds(40));
    world
}

fn relays(world: &World, host: usize) -> Vec<usize> {
    let me = &world.members(host)[0].member;
    (0..world.count())
        .filter(|relay| me.relays().contains(&world.id(*relay)))
        .collect()
}

fn reachability(world: &World, host: usize) -> Reachability {
    world.reachability(host).expect("the host runs")
}

/// Asserts that an upload at each of these hosts gets three copies, and that an ordered message is
/// decided.
fn assert_works(world: &mut World, hosts: impl IntoIterator<Item = usize>) {
    for host in hosts {
        let mut wish = ClientRequest::put(None, world.now() + host as u64, 5000);
        (wish.write.copies, wish.write.timeout) = (3, seconds(2));
        let write = world.write(host, wish).expect("the host runs");
        let say = world
            .say(host, Channel::Ordered, Some(seconds(4)))
            .expect("the host runs");
        world.run_for(seconds(5));
        let written = world.reply(write);
        let said = world.reply(say);
        assert!(
            matches!(&written, Some(Reply::Write(Ok(written))) if written.copies >= 3),
            "n{host}: {written:?}"
        );
        assert!(
            matches!(&said, Some(Reply::Say(Ok(said))) if said.standing != Standing::Pending),
            "n{host}: {said:?}"
        );
    }
    assert_eq!(world.failure(), None);
}

#[test]
fn hidden_nodes_take_two_relays_and_survive_the_loss_of_one() {
    let mut world = network(5, 2..5, World::close);
    assert_eq!(
        Vec::from_iter((0..5).map(|host| relays(&world, host))),
        [vec![], vec![], vec![0, 1], vec![0, 1], vec![0, 1]]
    );
    assert!(
        matches!(world.voting_hosts(0)[..], [0, 1, _]),
        "{:?}",
        world.voting_hosts(0)
    );
    assert_works(&mut world, 0..5);
    world.crash(0, Unsynced::KeepAll);
    world.run_for(seconds(7));
    assert_works(&mut world, 1..5);
}

#[test]
fn hidden_nodes_leave_a_drained_relay_unless_it_is_their_last() {
    let mut world = network(4, 2..4, World::close);
    world.set_copies(0, 1, 3600);
    world.run_for(seconds(2));
    world.drain(0, true);
    world.run_for(seconds(5));
    assert_eq!([relays(&world, 2), relays(&world, 3)], [[1], [1]]);

    world.crash(0, Unsynced::KeepAll);
    world.drain(1, true);
    world.run_for(seconds(15));
    assert!((2..4).all(|host| relays(&world, host).contains(&1)));
    assert_eq!(world.failure(), None);
}

#[test]
fn neighbours_that_call_each_other_keep_their_relay_while_it_is_down() {
    let mut world = network(3, [], |world| {
        world.close();
        world.hide(1, [2]);
        world.hide(2, [1]);
    });
    world.crash(0, Unsynced::KeepAll);
    world.run_for(2 * CHECK_INTERVAL);
    assert_eq!([relays(&world, 1), relays(&world, 2)], [[0], [0]]);
}

#[test]
fn a_relay_with_a_new_key_still_calls_its_hidden_nodes() {
    let mut world = network(3, 1..3, World::close);
    world.crash(0, Unsynced::KeepAll);
    world.rotate(0);
    world.start(0);
    world.run_for(seconds(40));
    assert_works(&mut world, 0..3);
}

#[test]
fn one_reachable_member_is_enough_even_if_it_is_a_guest() {
    let mut world = network(3, 0..2, |world| {
        world.close();
        world.give_to_guest([2], OwnerId(7));
    });
    assert_eq!(
        [relays(&world, 0), relays(&world, 1), world.voting_hosts(0)],
        [vec![2], vec![2], vec![0, 1]]
    );
    assert_works(&mut world, 0..2);
}

#[cfg_attr(feature = "long", test)]
fn a_hidden_node_that_is_not_called_by_chance_never_counts_as_unreachable() {
    let mut world = network(12, 2..12, World::close);
    for _ in 0..3000 {
        world.run_for(seconds(1));
        assert!(
            (2..12).all(|host| reachability(&world, host) == Reachability::Relayed),
            "at {} µs",
            world.now()
        );
    }
}

#[test]
fn hidden_voters_make_way_for_reachable_ones() {
    let mut world = network(3, 1..3, World::close);
    assert_eq!(world.voting_hosts(0), [0, 1, 2]);
    for _ in 0..2 {
        let host = world.add();
        world.start(host);
    }
    world.run_for(seconds(30));
    assert_eq!(world.voting_hosts(0), [0, 3, 4]);
}

#[test]
fn a_node_follows_the_changes_of_its_firewall_and_starts_with_its_last_relays() {
    let mut world = network(4, [], World::close);
    world.hide(3, []);
    world.run_for(seconds(30));
    assert_eq!(
        (relays(&world, 3).len(), reachability(&world, 3)),
        (2, Reachability::Relayed)
    );
    assert!(
        world
            .members(0)
            .iter()
            .all(|view| view.member.state == MemberState::Alive)
    );
    assert_works(&mut world, [3]);

    let before = relays(&world, 3);
    world.crash(3, Unsynced::KeepAll);
    world.start(3);
    assert_eq!(relays(&world, 3), before);
    world.expose(3);
    world.run_for(CHECK_INTERVAL + seconds(10));
    assert_eq!(
        (
            relays(&world, 3),
            reachability(&world, 3),
            world.voting_hosts(0)
        ),
        (vec![], Reachability::Direct, vec![0, 1, 2, 3])
    );
}

#[test]
fn a_firewall_against_one_member_makes_that_member_the_relay() {
    let mut world = network(8, [], World::close);
    world.hide(7, 1..7);
    world.run_for(seconds(45));
    assert_eq!(relays(&world, 7), [0]);
}

#[test]
fn a_hidden_node_of_an_open_network_is_unreachable_and_has_no_vote() {
    let mut world = network(4, [2], |_| ());
    assert_eq!(
        (reachability(&world, 2), world.voting_hosts(0)),
        (Reachability::Unreachable, vec![0, 1, 3])
    );
    world.expose(2);
    world.hide(3, []);
    world.run_for(seconds(50));
    assert_eq!(
        [2, 3].map(|host| reachability(&world, host)),
        [Reachability::Direct, Reachability::Unreachable]
    );
    assert_eq!(world.voting_hosts(0), [0, 1, 2]);
}

#[test]
fn a_member_that_is_hidden_only_from_one_other_can_still_be_a_relay() {
    let mut world = network(2, [], World::close);
    world.hide(0, [2]);
    world.run_for(seconds(30));
    let home = world.add();
    world.hide(home, []);
    world.start(home);
    world.run_for(seconds(30));
    assert_eq!(
        [relays(&world, 0), relays(&world, home)],
        [vec![1], vec![0, 1]]
    );
}

#[test]
fn neighbours_behind_one_router_do_not_outvote_the_server_of_an_open_network() {
    let mut world = network(3, [], |world| {
        [(1, 2), (2, 1)]
            .into_iter()
            .for_each(|(desk, other)| world.hide(desk, [other]))
    });
    world.run_for(seconds(30));
    assert_eq!(world.voting_hosts(0), [0]);
}

#[test]
fn no_voter_resigns_because_of_an_obstacle_that_is_gone() {
    // The first host can call nobody, so the others take themselves for hidden. It restarts and
    // cannot catch up, so they cannot leave their votes to it yet.
    let mut world = network(3, [], |_| ());
    world.hide(1, [2]);
    world.hide(2, [1]);
    world.crash(0, Unsynced::KeepAll);
    world.start(0);
    world.run_for(seconds(30));

    world.expose(1);
    world.expose(2);
    for _ in 0..100 {
        assert_eq!(world.voting_hosts(1), [0, 1, 2]);
        world.run_for(seconds(1) / 10);
    }
}

#[test]
fn a_node_that_reaches_nobody_is_only_cut_off() {
    let mut world = network(3, [2], World::close);
    (0..2).for_each(|host| world.crash(host, Unsynced::KeepAll));
    world.run_for(seconds(60));
    assert_eq!(
        (reachability(&world, 2), relays(&world, 2)),
        (Reachability::Relayed, vec![0, 1])
    );
}
