//! Tests conditional writes under races, retries and crashes, and read-after-write consistency
//! across nodes.

use std::time::Duration;

use gossip_cdn_protocol::Command;
use gossip_cdn_protocol::calls::ClientCall;
use gossip_cdn_protocol::io::{Reply, Unavailable, WriteError, Written};
use gossip_cdn_protocol::model::error::Rejection;
use gossip_cdn_protocol::wire::Kind;
use gossip_cdn_sim::world::Unsynced;
use gossip_cdn_sim::{ClientRequest, World, key};

const SECOND: Duration = Duration::from_secs(1);

fn voters() -> World {
    let mut world = World::calm(1, false);
    world.founds(0);
    world.acquainted(3);
    world.run_for(10 * SECOND);
    assert_eq!(world.voters(0), 3);
    assert!(write(&mut world, 0, ClientRequest::make_bucket()).is_ok());
    world.run_for(SECOND);
    world
}

fn take(client: u64) -> ClientRequest {
    ClientRequest::put_key("lock", client, 10).over(None)
}

fn reply(world: &mut World, call: Option<ClientCall>) -> Reply {
    let end = world.now() + 30_000_000;
    loop {
        if let Some(reply) = world.reply(call.expect("the host runs")) {
            return reply;
        }
        assert!(
            world.step() && world.now() < end,
            "no answer: {:?}",
            world.failure()
        );
    }
}

fn write(world: &mut World, host: usize, wish: ClientRequest) -> Result<Written, WriteError> {
    let call = world.write(host, wish);
    result(reply(world, call)).expect("the reply to a write")
}

fn result(reply: Reply) -> Option<Result<Written, WriteError>> {
    if let Reply::Write(result) = reply {
        Some(result)
    } else {
        None
    }
}

/// Asserts that all hosts come to rest with that client's lock and its bytes.
#[track_caller]
fn assert_held_by(world: &mut World, client: u64) {
    world.run_for(40 * SECOND);
    assert_eq!(
        (world.failure(), world.gap(), world.history_gap()),
        (None, None, None)
    );
    assert_eq!(
        world.record(0, key("lock")).winning_hash(),
        take(client).hash()
    );
}

#[test]
fn of_three_that_create_at_three_nodes_one_does() {
    let mut world = voters();
    let calls = [0, 1, 2].map(|host| world.write(host, take(host as u64)));
    let results = calls.map(|call| result(reply(&mut world, call)).unwrap());
    let winner = results.iter().position(Result::is_ok).unwrap() as u64;
    assert_eq!(
        results
            .iter()
            .filter(|result| **result == Err(Rejection::Unexpected(take(winner).hash()).into()))
            .count(),
        2
    );
    assert_held_by(&mut world, winner);
}

#[test]
fn the_second_copy_of_a_delete_does_not_end_the_next_lock() {
    let mut world = voters();
    write(&mut world, 0, take(1)).unwrap();
    world.run_for(SECOND);
    let cut = world.split([2]);
    write(&mut world, 0, ClientRequest::delete(key("lock"))).unwrap();
    let next = write(&mut world, 0, take(2)).unwrap();
    let again = write(&mut world, 2, ClientRequest::delete(key("lock"))).unwrap();
    assert!(again.version > next.version);
    world.mend(cut);
    assert_held_by(&mut world, 2);
}

#[test]
fn a_later_plain_write_at_the_same_node_does_not_swallow_a_conditional_one() {
    let mut world = voters();
    world.hold(1, Kind::Log);
    world.deafen(1);
    let call = world.write(1, take(1));
    world.run_for(SECOND / 10);
    let plain = write(&mut world, 1, ClientRequest::put_key("lock", 2, 10)).unwrap();
    world.release(1, Kind::Log);
    assert!(plain.version > result(reply(&mut world, call)).unwrap().unwrap().version);
    assert_held_by(&mut world, 1);
    assert!(
        world
            .record(0, key("lock"))
            .version(plain.version)
            .is_some(),
        "the loser is kept"
    );
}

#[test]
fn a_retry_gets_the_answer_of_its_first_attempt_whatever_was_written_since() {
    let mut world = voters();
    let first = Written {
        is_repeat: true,
        ..write(&mut world, 0, take(1).named("a")).unwrap()
    };
    assert_eq!(write(&mut world, 1, take(1).named("a")).unwrap(), first);
    write(&mut world, 1, take(2).named("b")).unwrap_err();
    write(
        &mut world,
        2,
        ClientRequest::delete(key("lock"))
            .over(take(1).hash())
            .named("c"),
    )
    .unwrap();
    assert_eq!(write(&mut world, 2, take(1).named("a")).unwrap(), first);
    write(&mut world, 2, take(2).named("b")).unwrap_err();
    write(&mut world, 2, take(3)).unwrap();
    assert_held_by(&mut world, 3);
}

#[cfg_attr(feature = "long", test)]
fn a_crash_at_any_moment_leaves_one_decision_and_its_bytes() {
    for (millis, unsynced) in
        (0..16).flat_map(|millis| [(millis, Unsynced::Keep(0)), (millis, Unsynced::KeepAll)])
    {
        let mut world = voters();
        world.write(1, take(1).named("a"));
        world.run_for(Duration::from_millis(millis));
        world.crash(1, unsynced);
        world.start(1);
        world.run_for(10 * SECOND);
        assert_eq!(world.gap(), None);
        write(&mut world, 1, take(1).named("a")).unwrap();
        assert_held_by(&mut world, 1);
    }
}

#[test]
fn a_minority_changes_nothing_once_it_knows_and_keeps_what_it_has_sent_before() {
    let mut world = voters();
    world.hold(0, Kind::Submit);
    let call = world.write(2, take(1));
    world.run_for(SECOND / 10);
    let cut = world.split([2]);
    assert_eq!(
        write(
            &mut world,
            2,
            ClientRequest::put_key("other", 2, 10).over(None)
        ),
        Err(WriteError::NoSecondCopy)
    );
    assert_eq!(
        result(reply(&mut world, call)),
        Some(Err(WriteError::Undecided))
    );
    world.release(0, Kind::Submit);
    world.run_for(20 * SECOND);
    assert_eq!(
        write(
            &mut world,
            2,
            ClientRequest::put_key("other", 2, 10).over(None)
        ),
        Err(WriteError::Unavailable(Unavailable::NoMajority))
    );
    world.crash(2, Unsynced::Keep(0));
    world.start(2);
    world.mend(cut);
    assert_held_by(&mut world, 1);
    assert_eq!(world.record(2, key("other")).winner(), None);
}

#[test]
fn a_client_that_cannot_wait_still_keeps_the_bytes_until_its_slot_is_decided() {
    let mut world = voters();
    (0..3).for_each(|host| world.hold(host, Kind::Log));
    let call = world.write(1, take(1));
    world.ask(1, Command::Conclude);
    assert_eq!(
        result(reply(&mut world, call)),
        Some(Err(WriteError::Undecided))
    );
    (0..3).for_each(|host| world.release(host, Kind::Log));
    assert_held_by(&mut world, 1);
}

#[test]
fn a_newcomer_takes_the_decisions_from_the_log() {
    let mut world = voters();
    let first = write(&mut world, 0, take(1).named("a")).unwrap();
    write(&mut world, 0, ClientRequest::put_key("lock", 2, 10)).unwrap();
    let newcomer = world.add();
    world.start(newcomer);
    let again = write(&mut world, newcomer, take(1).named("a")).unwrap();
    assert!(again.is_repeat);
    assert_eq!(
        (again.version, again.replaced),
        (first.version, first.replaced)
    );
    assert_held_by(&mut world, 2);
}

#[test]
fn a_visible_write_is_on_every_disk_and_a_silent_member_costs_a_second() {
    let mut world = voters();
    for number in 0..30 {
        let host = number % 3;
        let put = ClientRequest::put_key("a", number as u64, 10);
        let written = write(
            &mut world,
            host,
            if number % 4 == 3 {
                ClientRequest::delete(key("a"))
            } else {
                put
            },
        )
        .unwrap();
        let call = world.make_visible(host, written.blob);
        assert_eq!(reply(&mut world, call), Reply::Visible(true));
        assert!((0..3).all(
            |host| world.record(host, written.blob).winner().unwrap().id() == written.version
        ));
    }
    world.split([2]);
    let began = world.now();
    let call = world.make_visible(0, key("a"));
    assert_eq!(reply(&mut world, call), Reply::Visible(false));
    assert_eq!(world.now() - began, 1_000_000);
}

#[test]
fn writes_do_not_wait_for_unresponsive_members_to_serve_them_until_these_are_back() {
    for side in [0, 2] {
        let mut world = voters();
        let cut = world.split([side]);
        world.make_visible(0, key("a"));
        world.run_for(3 * SECOND);
        let began = world.now();
        let call = world.make_visible(0, key("a"));
        assert_eq!(reply(&mut world, call), Reply::Visible(false));
        assert!(world.now() - began < 100_000, "with host {side} cut off");
        world.mend(cut);
        world.run_for(2 * SECOND);
        let call = world.make_visible(0, key("a"));
        assert_eq!(reply(&mut world, call), Reply::Visible(true));
    }
}
