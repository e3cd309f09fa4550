//! Tests which tombstones the floor removes, and what nodes that have missed them do.

use std::time::Duration;

use gossip_cdn_protocol::io::Written;
use gossip_cdn_protocol::model::bucket::BucketConfig;
use gossip_cdn_protocol::model::condition::{Change, Condition};
use gossip_cdn_protocol::model::object::archive::Versioning;
use gossip_cdn_protocol::model::object::edit::{Edit, EditKind};
use gossip_cdn_protocol::model::object::version_id::ObjectVersionId;
use gossip_cdn_sim::traps::three_voters;
use gossip_cdn_sim::traps::tombstones::{FORGETFUL, outlast_the_floor};
use gossip_cdn_sim::world::Again;
use gossip_cdn_sim::{ClientRequest, STRONG, World};

const REST: Duration = Duration::from_secs(30);

fn network() -> World {
    let mut world = World::calm(1, false);
    three_voters(&mut world, FORGETFUL);
    world
}

fn write(world: &mut World, wish: ClientRequest) -> Written {
    world
        .write_and_wait(0, wish)
        .expect("the host answers")
        .expect("the write is accepted")
}

fn configure(world: &mut World, config: BucketConfig) {
    let mut wish = STRONG[0].make_with(config);
    wish.write.condition = Condition::default();
    world.expect_derived_versions();
    write(world, wish);
}

#[test]
fn a_node_from_an_old_backup_ends_like_the_others_and_only_the_tombstone_of_the_bucket_stays() {
    let mut world = network();
    [STRONG[1].make(), STRONG[1].put(0, 1), STRONG[0].put(0, 2)]
        .into_iter()
        .for_each(|wish| _ = write(&mut world, wish));
    world.run_for(Duration::from_secs(1));
    world.back_up(2);
    [
        STRONG[1].delete(0),
        STRONG[1].remove(),
        STRONG[0].put(1, 3),
        STRONG[0].delete(1),
    ]
    .into_iter()
    .for_each(|wish| _ = write(&mut world, wish));
    outlast_the_floor(&mut world);
    world.put_back(2, Again::Restored);
    world.run_for(REST);
    assert_eq!(
        (world.failure(), world.gap(), world.coverage().dropped),
        (None, None, 1)
    );
    let has = |blob| world.record(2, blob).winner().is_some();
    assert_eq!(
        [STRONG[0].keys[0], STRONG[1].settings, STRONG[1].keys[0]].map(has),
        [true, true, false]
    );
    let slots = world.coverage().slots;
    world.run_for(REST);
    assert_eq!(
        world.coverage().slots,
        slots,
        "a log without tombstones rests"
    );
}

#[test]
fn a_node_does_not_wait_for_ever_for_an_archived_version_that_was_destroyed() {
    let mut world = network();
    configure(
        &mut world,
        BucketConfig {
            versioning: Some(Versioning::Enabled),
            ..BucketConfig::default()
        },
    );
    let [destroyed, kept] = [0, 1].map(|key| write(&mut world, STRONG[0].put(key, key as u64)));
    world.run_for(Duration::from_secs(1));
    let cut = world.split([2]);
    let mut destroy = STRONG[0].delete(0);
    let action = EditKind::Destroy(ObjectVersionId::Stamp(destroyed.version.stamp));
    destroy.write.change = Change::Edit(Box::new(Edit {
        bucket: STRONG[0].name.into(),
        key: "a".into(),
        action,
        clearance: Default::default(),
    }));
    [STRONG[0].put(0, 5), destroy, STRONG[0].delete(1)]
        .into_iter()
        .for_each(|wish| _ = write(&mut world, wish));
    outlast_the_floor(&mut world);
    world.mend(cut);
    world.run_for(REST);
    assert_eq!(
        [destroyed, kept].map(|written| world.has_block(2, written.payload.unwrap().hash)),
        [false, true]
    );
    assert!(world.roots_agree() && world.failure().is_none());
}

#[test]
fn a_plain_write_covers_a_tombstone_that_its_node_has_collected() {
    let mut world = network();
    write(&mut world, STRONG[0].put(0, 1));
    write(&mut world, STRONG[0].delete(0));
    let tombstone = world.record(0, STRONG[0].keys[0]);
    outlast_the_floor(&mut world);
    configure(
        &mut world,
        BucketConfig {
            is_eventual: true,
            ..BucketConfig::default()
        },
    );
    assert!(
        !write(&mut world, STRONG[0].put(0, 2))
            .version
            .writer
            .is_log()
    );
    assert!(
        world
            .record(0, STRONG[0].keys[0])
            .covers(tombstone.winner().unwrap())
    );
}
