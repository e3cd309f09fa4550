//! Tests that the bytes of an ordered write go straight to the nodes that are to keep them, and
//! that they survive what was promised as soon as the write is acknowledged.

use gossip_cdn_protocol::Reply;
use gossip_cdn_protocol::io::WriteError;
use gossip_cdn_protocol::model::layout::code::{Code, Piece};
use gossip_cdn_protocol::wire::Kind;
use gossip_cdn_sim::report::{summary, swarm};
use gossip_cdn_sim::traps::pushes::{LARGE, coded, hosts, recover_apart};
use gossip_cdn_sim::{STRONG, Settings, World};

use crate::closed::seconds;

/// Uploads a block at a host. Returns the pieces that each host keeps at the acknowledgement.
#[track_caller]
fn upload(world: &mut World, host: usize, seed: u64, size: u64) -> Vec<Vec<Piece>> {
    let wish = STRONG[0].put_sized(0, seed, size);
    let hash = wish.hash().expect("a put has bytes");
    let result = world.write_and_wait(host, wish);
    assert_eq!(world.failure(), None);
    assert!(matches!(result, Some(Ok(_))), "{result:?}");
    world.kept_pieces(hash)
}

fn count_wholes(pieces: &[Vec<Piece>]) -> usize {
    let has_whole = |kept: &&Vec<Piece>| kept.contains(&Piece::Whole);
    pieces.iter().filter(has_whole).count()
}

fn coded_network() -> World {
    let mut world = World::calm(1, false);
    coded(&mut world, 6, Code::new(4, 2));
    world
}

#[test]
fn a_coded_upload_has_all_its_shards_at_the_acknowledgement_and_nothing_is_fetched() {
    let mut world = coded_network();
    for host in 0..6 {
        let pieces = upload(&mut world, host, host as u64, LARGE);
        assert!(pieces.iter().all(|kept| kept.len() == 1), "{pieces:?}");
        assert_eq!(count_wholes(&pieces), 0);
        world.run_for(seconds(5));
    }
    assert_eq!((world.gap(), world.take_shard_counts()), (None, [0, 0]));
}

#[test]
fn a_faulty_encoder_or_a_silent_node_makes_an_upload_send_whole_copies_that_get_shards_later() {
    let mut faulty = coded_network();
    faulty.break_encoder(0);
    let mut silent = coded_network();
    silent.hold(5, Kind::Pin);
    for mut world in [faulty, silent] {
        assert_eq!(count_wholes(&upload(&mut world, 0, 1, LARGE)), 2);
        world.run_for(seconds(60));
        assert_eq!((world.failure(), world.gap()), (None, None));
    }
}

#[test]
fn a_node_whose_shards_keep_lagging_is_left_to_repair_until_it_has_recovered() {
    let mut world = coded_network();
    let mut seeds = 0..;
    let mut wholes_of_uploads = |world: &mut World, count| {
        let mut wholes = Vec::new();
        for seed in seeds.by_ref().take(count) {
            wholes.push(count_wholes(&upload(world, 0, seed, LARGE)));
            world.run_for(seconds(1));
        }
        wholes
    };

    world.slow_disk(5, 100);
    assert_eq!(wholes_of_uploads(&mut world, 5), [0, 0, 0, 2, 2]);
    world.slow_disk(5, 1);
    world.run_for(seconds(60));
    assert_eq!(wholes_of_uploads(&mut world, 2), [0, 0]);
    assert_eq!((world.failure(), world.gap()), (None, None));
}

#[test]
fn only_the_replicas_store_an_upload_and_none_of_them_fetches_it() {
    for size in [1000, LARGE] {
        let mut world = World::calm(1, false);
        hosts(&mut world, 6);
        world.set_copies(0, 3, 60);
        world.run_for(seconds(5));
        for seed in 0..12 {
            upload(&mut world, 0, seed, size);
            world.run_for(seconds(3));
            assert_eq!(world.keeping(STRONG[0].keys[0]).len(), 3);
        }
        let fetched: u64 = (0..6).map(|host| world.counters(host).blocks_fetched).sum();
        assert_eq!((fetched, world.handed_off()), (0, 0));
    }
}

#[test]
fn an_upload_is_in_two_zones_at_the_acknowledgement_although_one_zone_is_slow() {
    for size in [1000, LARGE] {
        let mut world = World::calm(1, false);
        world.spread_over_zones(2);
        hosts(&mut world, 6);
        world.set_copies(0, 3, 60);
        world.run_for(seconds(30));
        for host in [1, 3, 5] {
            world.slow_disk(host, 30);
        }
        for seed in 0..12 {
            let pieces = upload(&mut world, 0, seed, size);
            for zone in 0..2 {
                let mut in_zone = pieces.iter().skip(zone).step_by(2);
                assert!(in_zone.any(|kept| !kept.is_empty()), "{pieces:?}");
            }
        }
    }
}

#[test]
fn an_attempt_that_another_one_overtakes_before_it_has_its_pins_is_answered_as_a_repeat() {
    let mut world = World::calm(1, false);
    hosts(&mut world, 3);
    let wish = STRONG[0].put(0, 1).named("twice");
    world.hold(1, Kind::Pin);
    let slow = world.write(1, wish.clone()).unwrap();
    let first = world.write_and_wait(0, wish).unwrap().unwrap();
    let Some(Reply::Write(Ok(second))) = world.wait_for(|world| world.reply(slow)) else {
        panic!("not written: {:?}", world.failure())
    };
    assert_eq!(first.version, second.version);
    assert_eq!([first.is_repeat, second.is_repeat], [false, true]);
}

#[test]
fn a_retry_that_the_new_log_rejects_does_not_end_the_pins_of_the_old_one() {
    let mut world = World::calm(1, false);
    let wish = STRONG[0].put(0, 1).over(None).named("twice");
    recover_apart(&mut world, wish.clone(), |world| {
        world.run_for(seconds(10));
        upload(world, 3, 2, 1000);
        let retry = world.write_and_wait(3, wish);
        let is_rejected = matches!(retry, Some(Err(WriteError::Rejected(_))));
        assert!(is_rejected, "{retry:?}");
    });
    assert_eq!(world.failure(), None);
}

#[cfg_attr(feature = "long", test)]
fn random_seeds_order_writes_that_have_only_shards() {
    let settings = Settings {
        placement: true,
        shards: true,
        ..Settings::of_strong()
    };
    let outcomes = swarm(1, 10, &settings, 2);
    let text = summary(&outcomes, "again");
    assert!(outcomes.iter().all(|it| it.failure.is_none()), "{text}");
    assert!(
        outcomes.iter().any(|it| it.coverage.coded_writes > 0),
        "{text}"
    );
}
