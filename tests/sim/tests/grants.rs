//! Tests that an owner's ledger of access keys reaches all of that owner's nodes and no others.

use gossip_cdn_protocol::model::grant::ledger::{Ledger, LedgerChange};
use gossip_cdn_protocol::model::grant::scope::KeyScope;
use gossip_cdn_protocol::model::grant::{Invalid, IssuedKey, KeyId, NEVER, Secret};
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::{Command, Reply};
use gossip_cdn_sim::World;
use gossip_cdn_sim::world::Unsynced;

use crate::closed::{closed, expel, seconds};

fn change(world: &mut World, host: usize, change: LedgerChange) {
    let call = world
        .ask(host, Command::Ledger(change))
        .expect("the host runs");
    world.run_for(seconds(1) / 4);
    assert_eq!(world.reply(call), Some(Reply::Ledger(Ok(()))));
}

/// Issues a key that says how many expulsions came before it.
fn issue(world: &mut World, host: usize, expulsions: usize) -> KeyId {
    let id = KeyId(world.now());
    let issuer = world.id(host);
    let scope = KeyScope::parse(["write:photos"]).expect("a permission");
    let key = IssuedKey {
        chosen_id: None,
        id,
        secret: Secret::new("secret"),
        name: String::new(),
        scope,
        until: NEVER,
        bytes: Some(100),
        issuer,
        expulsions,
        owner_key: World::founder().secret().network_key().fingerprint(),
        author: None,
        inherited_name: None,
    };
    change(world, host, LedgerChange::Issue(Box::new(key)));
    id
}

#[test]
fn a_revocation_reaches_nodes_that_were_off_or_cut_off_and_outlives_all_restarts() {
    let mut world = closed(5);
    let key = issue(&mut world, 0, 0);
    let is_revoked = |world: &World, host| world.ledger(host).entry(key) == Err(Invalid::Revoked);
    let cut = world.split([4]);
    world.crash(3, Unsynced::KeepAll);
    change(&mut world, 1, LedgerChange::RevokeKey(key));
    assert_eq!(
        [0, 1, 2, 4].map(|host| is_revoked(&world, host)),
        [true, true, true, false]
    );
    world.crash(1, Unsynced::KeepAll);
    world.run_for(seconds(60));
    world.mend(cut);
    world.start(3);
    world.run_for(seconds(60));
    [0, 2, 3, 4]
        .into_iter()
        .for_each(|host| world.crash(host, Unsynced::KeepAll));
    (0..5).for_each(|host| world.start(host));
    assert!((0..5).all(|host| is_revoked(&world, host)));
    assert_eq!(world.failure(), None);
}

#[test]
fn a_revoked_link_is_known_on_every_node_after_a_partition() {
    let mut world = closed(3);
    let link = KeyId(u64::MAX);
    let cut = world.split([2]);
    change(
        &mut world,
        2,
        LedgerChange::RevokeLink {
            id: link,
            until: NEVER,
            is_admin: true,
        },
    );
    assert!(!world.ledger(0).is_revoked(link, NEVER));
    world.mend(cut);
    world.run_for(seconds(30));
    assert!((0..3).all(|host| world.ledger(host).is_revoked(link, NEVER)));
    assert_eq!(world.failure(), None);
}

#[test]
fn bytes_that_were_used_on_both_sides_of_a_cut_add_up() {
    let mut world = closed(3);
    let key = issue(&mut world, 0, 0);
    let cut = world.split([2]);
    (0..3).for_each(|host| change(&mut world, host, LedgerChange::Charge(key, 30)));
    world.mend(cut);
    world.run_for(seconds(30));
    assert!((0..3).all(|host| {
        world
            .ledger(host)
            .entry(key)
            .is_ok_and(|entry| entry.bytes_left() == Some(10))
            && world.ledger(host) == world.ledger(0)
    }));
    assert_eq!(world.failure(), None);
}

#[test]
fn neither_a_stranger_nor_an_expelled_node_learns_a_secret_or_plants_one() {
    let mut world = closed(3);
    let stranger = world.add();
    world.leave_out(stranger);
    world.start(stranger);
    let planted = issue(&mut world, 2, 1);
    world.run_for(seconds(10));
    expel(&mut world, 0, 2);
    let fresh = issue(&mut world, 0, 1);
    world.run_for(seconds(30));
    let knowing = |key: KeyId| [0, 1, 2].map(|host| world.ledger(host).entry(key).is_ok());
    assert_eq!(
        (knowing(planted), knowing(fresh)),
        ([false, false, true], [true, true, false])
    );
    assert_eq!(
        (world.ledger(stranger), world.failure()),
        (Ledger::default(), None)
    );
}

#[test]
fn each_owner_has_a_ledger_of_its_own() {
    let mut world = World::calm(1, false);
    world.close();
    (0..4).for_each(|_| _ = world.add());
    world.give_to_guest([2, 3], OwnerId(7));
    (0..4).for_each(|host| world.start(host));
    world.run_for(seconds(10));
    let keys = [0, 2].map(|host| issue(&mut world, host, 0));
    world.run_for(seconds(30));
    let knowing = keys.map(|key| [0, 1, 2, 3].map(|host| world.ledger(host).entry(key).is_ok()));
    assert_eq!(
        (knowing, world.failure()),
        (
            [[true, true, false, false], [false, false, true, true]],
            None
        )
    );
}
