//! Tests that doubt about the time survives restarts and changes of the voters, and that it ends
//! when it should.

use std::time::Duration;

use gossip_cdn_protocol::model::object::lock::DAY;
use gossip_cdn_protocol::{Command, Reply};
use gossip_cdn_sim::World;
use gossip_cdn_sim::world::Unsynced;
use rand::rngs::ChaCha8Rng;
use rand::{RngExt as _, SeedableRng as _};

const JUMP: i64 = (400 * DAY).cast_signed();
/// By how many milliseconds a time may be wrong.
const TOLERANCE: u64 = 5000;

fn voters(seed: u64, count: usize) -> World {
    let mut world = World::calm(seed, false);
    world.founds(0);
    world.acquainted(count);
    world.run_for(Duration::from_secs(10));
    assert_eq!(world.voters(0), count);
    world
}

/// Sets the clock of host 0, and gives its core an input, with which it notices that.
fn set_clock(world: &mut World, ahead: i64) {
    world.set_clock(0, ahead);
    world.ask(0, Command::Count(vec![], Default::default()));
}

/// Runs for so many seconds, and asserts after every event that no host relies on a wrong time.
#[track_caller]
fn watch(world: &mut World, seconds: u64) {
    let end = world.now() + seconds * 1_000_000;
    while world.now() < end && world.step() {
        for host in 0..world.count() {
            assert!(
                world.error_of_time(host) <= Some(TOLERANCE),
                "n{host} relies on {:?}",
                world.time_at(host)
            );
        }
    }
    assert_eq!(world.failure(), None);
}

/// Stops a host as SIGTERM does, so that it may give up its vote.
fn stop(world: &mut World, host: usize) {
    world.ask(host, Command::Conclude);
    watch(world, 3);
    world.ask(host, Command::Leave);
    world.run_for(Duration::from_millis(10));
    world.crash(host, Unsynced::KeepAll);
}

fn restart(world: &mut World, host: usize) {
    world.crash(host, Unsynced::Keep(0));
    world.start(host);
    watch(world, 5);
}

#[test]
fn a_disputed_clock_is_not_trusted_when_the_other_voter_leaves_or_after_a_restart() {
    for ahead in [JUMP, -JUMP, 600_000] {
        let mut world = voters(1, 2);
        set_clock(&mut world, ahead);
        watch(&mut world, 5);
        stop(&mut world, 1);
        assert_eq!(world.voters(0), 1);
        restart(&mut world, 0);
        world.start(1);
        watch(&mut world, 10);
        set_clock(&mut world, 0);
        watch(&mut world, 5);
        assert!(world.error_of_time(0).is_some() && world.error_of_time(1).is_some());
    }
}

#[test]
fn a_newcomer_does_not_adopt_the_wrong_clock_of_a_single_voter() {
    let mut world = voters(1, 1);
    set_clock(&mut world, JUMP);
    let newcomer = world.add();
    world.start(newcomer);
    world.ask(newcomer, Command::Introduce(world.address(0)));
    watch(&mut world, 10);
    assert_eq!(world.founding(newcomer), world.founding(0));
}

#[test]
fn the_confirmation_of_the_operator_ends_a_dispute_for_good() {
    let mut world = voters(1, 2);
    set_clock(&mut world, JUMP);
    watch(&mut world, 5);
    stop(&mut world, 0);
    restart(&mut world, 1);
    assert_eq!(world.error_of_time(1), None);
    let (_, own) = world.time_at(1).unwrap();
    let call = world.ask(1, Command::ConfirmTime(own.wall)).unwrap();
    assert_eq!(
        world.wait_for(|world| world.reply(call)),
        Some(Reply::ConfirmTime(Ok(true)))
    );
    restart(&mut world, 1);
    assert_eq!(world.error_of_time(1), Some(0));
}

#[test]
fn no_order_of_jumps_stops_crashes_and_starts_makes_a_wrong_clock_trusted() {
    let seeds = if cfg!(feature = "long") { 300 } else { 6 };
    for seed in 0..seeds {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut world = voters(seed, rng.random_range(2..=3));
        for _ in 0..16 {
            let host = rng.random_range(0..world.count());
            match rng.random_range(0..3) {
                0 => set_clock(&mut world, JUMP * rng.random_range(-1..=1)),
                _ if world.time_at(host).is_none() => world.start(host),
                1 => stop(&mut world, host),
                _ => world.crash(host, Unsynced::Keep(0)),
            }
            watch(&mut world, rng.random_range(0..4));
        }
        set_clock(&mut world, 0);
        for host in 0..world.count() {
            world.start(host);
        }
        watch(&mut world, 30);
        assert!(
            (0..world.count()).all(|host| world.error_of_time(host).is_some()),
            "seed {seed}: the doubt has not ended"
        );
    }
}
