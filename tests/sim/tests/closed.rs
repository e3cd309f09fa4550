//! Tests that a closed network excludes uninvited and expelled nodes.

use std::assert_matches;
use std::time::Duration;

use gossip_cdn_protocol::io::{Majority, Reply, Standing, Written};
use gossip_cdn_protocol::log::message::Channel;
use gossip_cdn_protocol::model::admission::{OwnerKey, Scope};
use gossip_cdn_protocol::{Command, MemberState};
use gossip_cdn_sim::world::Unsynced;
use gossip_cdn_sim::{ClientRequest, World};

pub(crate) fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// The command that expels a host with that key.
fn expulsion(world: &World, key: &OwnerKey, host: usize) -> Command {
    Command::Expel(
        world.id(host),
        key.expel(&world.members(host)[0].member, Scope::Node),
        Majority::MustRemain,
    )
}

/// A closed network of `count` hosts that know each other.
pub(crate) fn closed(count: usize) -> World {
    let mut world = World::calm(1, false);
    world.close();
    for _ in 0..count {
        let host = world.add();
        world.start(host);
    }
    world.run_for(seconds(10));
    assert!((0..count).all(|host| live(&world, host).len() == count));
    world
}

/// The hosts that a host believes to be live, itself included.
fn live(world: &World, host: usize) -> Vec<usize> {
    let members = world.members(host);
    let is_live = |other: &usize| {
        members
            .iter()
            .any(|view| view.member.id == world.id(*other) && view.member.state.is_live())
    };
    (0..world.count()).filter(is_live).collect()
}

fn write(world: &mut World, host: usize) -> Written {
    let call = world
        .write(host, ClientRequest::put(None, 1, 5000))
        .expect("the host runs");
    world.run_for(seconds(5));
    let Some(Reply::Write(Ok(written))) = world.reply(call) else {
        panic!("not written: {:?}", world.failure())
    };
    written
}

pub(crate) fn expel(world: &mut World, by: usize, host: usize) {
    let call = world
        .ask(by, expulsion(world, &World::founder(), host))
        .expect("the host runs");
    world.run_for(seconds(2));
    assert_matches!(world.reply(call), Some(Reply::Forget(Ok(member))) if member.is_expelled());
}

#[test]
fn a_node_without_an_invitation_enters_no_list_and_reads_no_record() {
    let mut world = closed(3);
    let stranger = world.add();
    world.leave_out(stranger);
    world.start(stranger);
    world.run_for(seconds(5));
    let inside = write(&mut world, 0);
    let outside = write(&mut world, stranger);
    world.run_for(seconds(60));
    for host in 0..3 {
        assert_eq!(live(&world, host), [0, 1, 2]);
        assert!(
            world.holds_winner(host, inside.blob)
                && world.record(host, outside.blob).winner().is_none()
        );
    }
    assert!(
        live(&world, stranger) == [stranger]
            && world.record(stranger, inside.blob).winner().is_none()
    );
    assert_eq!(world.failure(), None);
}

#[test]
fn nobody_hears_an_expelled_node_two_seconds_later_nor_after_a_cut_nor_after_a_restart() {
    let mut world = closed(5);
    let cut = world.split([4]);
    world.crash(3, Unsynced::KeepAll);
    expel(&mut world, 0, 1);
    assert!([0, 2].iter().all(|host| !live(&world, *host).contains(&1)));
    let lost = write(&mut world, 1);
    world.mend(cut);
    world.start(3);
    world.run_for(seconds(60));
    (0..5).for_each(|host| world.crash(host, Unsynced::KeepAll));
    (0..5).for_each(|host| world.start(host));
    world.run_for(seconds(60));
    let kept = write(&mut world, 0);
    world.run_for(seconds(10));
    for host in [0, 2, 3, 4] {
        assert_eq!(live(&world, host), [0, 2, 3, 4]);
        let view = world
            .members(host)
            .into_iter()
            .find(|view| view.member.id == world.id(1))
            .expect("it is remembered");
        assert!(view.member.state == MemberState::Forgotten && view.member.is_expelled());
        assert!(
            world.holds_winner(host, kept.blob) && world.record(host, lost.blob).winner().is_none()
        );
    }
    assert!(world.record(1, kept.blob).winner().is_none());
    assert_eq!(world.failure(), None);
}

#[test]
fn the_other_one_of_two_voters_goes_on_alone_when_one_is_expelled() {
    for expelled in [1, 0] {
        let mut world = World::calm(1, false);
        world.close();
        world.founds(0);
        (0..2).for_each(|_| _ = world.add());
        (0..2).for_each(|host| world.start(host));
        world.run_for(seconds(20));
        let by = 1 - expelled;
        let call = world
            .ask(by, expulsion(&world, &World::founder(), expelled))
            .expect("the host runs");
        world.run_for(seconds(12));
        assert_matches!(world.reply(call), Some(Reply::Forget(Ok(_))));
        let call = world
            .say(by, Channel::Ordered, Some(seconds(10)))
            .expect("the host runs");
        world.run_for(seconds(10));
        assert!(
            matches!(world.reply(call), Some(Reply::Say(Ok(said))) if said.standing != Standing::Pending),
            "{expelled}"
        );
    }
}

#[test]
fn only_the_key_of_the_network_expels() {
    let mut world = closed(2);
    let call = world
        .ask(
            0,
            expulsion(
                &world,
                &OwnerKey::of_founder([6; 32], gossip_cdn_protocol::model::fixture::NETWORK),
                1,
            ),
        )
        .expect("the host runs");
    world.run_for(seconds(2));
    assert_matches!(world.reply(call), Some(Reply::Forget(Err(_))));
    assert_eq!(live(&world, 0), [0, 1]);
}

#[test]
fn a_third_node_joins_while_the_founder_and_the_bootstrap_node_are_off() {
    let mut world = closed(2);
    world.crash(0, Unsynced::KeepAll);
    world.stop_bootstrap();
    let third = world.add();
    world.start(third);
    let address = world.address(1);
    let id = world.id(1);
    let call = world
        .ask(third, Command::Introduce(address))
        .expect("the host runs");
    world.run_for(seconds(5));
    assert_matches!(world.reply(call), Some(Reply::Introduce(Ok(member))) if member.id == id);
    assert!(live(&world, 1).contains(&third));
}
