//! Tests that open networks stay apart, and that the founders of one new network do not.

use std::time::Duration;

use gossip_cdn_protocol::{BlobId, Command};
use gossip_cdn_sim::traps::newcomer;
use gossip_cdn_sim::{ClientRequest, STRONG, World};
use uuid::Uuid;

const SECOND: Duration = Duration::from_secs(1);

fn blob(number: usize) -> BlobId {
    BlobId(Uuid::from_u128(number as u128 + 1))
}

fn upload(world: &mut World, host: usize) {
    let result = world.write_and_wait(host, ClientRequest::put(Some(blob(host)), host as u64, 10));
    assert!(matches!(result, Some(Ok(_))), "{result:?}");
}

fn has(world: &World, host: usize, uploader: usize) -> bool {
    world.record(host, blob(uploader)).winner().is_some()
}

#[test]
fn a_newcomer_that_meets_two_networks_at_once_carries_nothing_between_them() {
    for seed in 1..=10 {
        let mut world = World::calm(seed, false);
        let cut = world.split([1]);
        for host in 0..2 {
            world.founds(host);
            newcomer(&mut world);
            world.run_for(3 * SECOND);
            upload(&mut world, host);
        }
        world.mend(cut);
        let late = newcomer(&mut world);
        for host in 0..2 {
            world.ask(late, Command::Introduce(world.address(host)));
            world.ask(host, Command::Introduce(world.address(late)));
        }
        world.run_for(30 * SECOND);

        let joined = usize::from(world.founding(late) == world.founding(1));
        assert!(
            has(&world, late, joined) && !has(&world, late, 1 - joined),
            "seed {seed}"
        );
        assert!(!has(&world, 0, 1) && !has(&world, 1, 0), "seed {seed}");
        let sizes = [late, joined, 1 - joined].map(|host| world.members(host).len());
        assert_eq!((sizes, world.failure()), ([2, 2, 1], None), "seed {seed}");
    }
}

#[test]
fn three_nodes_with_blobs_that_found_a_log_at_the_same_time_stay_one_network() {
    for seed in 1..=10 {
        let mut world = World::calm(seed, false);
        world.stand_alone();
        world.stop_bootstrap();
        world.acquainted(3);
        world.run_for(3 * SECOND);
        (0..3).for_each(|host| upload(&mut world, host));
        (0..3).for_each(|host| _ = world.write(host, STRONG[0].make()));
        world.run_for(30 * SECOND);
        assert!(
            (0..3).all(|host| world.founding(host) == world.founding(0)),
            "seed {seed}"
        );
        assert_eq!(
            (world.voters(0), world.gap(), world.failure()),
            (3, None, None),
            "seed {seed}"
        );
    }
}
