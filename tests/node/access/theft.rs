//! Tests the replacement of the network secret after a theft, and the list of the secrets that a
//! thief gets.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use gossip_cdn_cluster::peers::{Peers, await_whole, new_secret};
use gossip_cdn_cluster::{Node, ROOT, Start, eventually, root_key_variables};
use gossip_cdn_schema::secrets::SECRETS;

use super::closed;
use crate::commands::cli::{at, run};
use crate::virtual_time;

/// Restarts the nodes one at a time with these variables.
pub(crate) fn roll(nodes: &mut [Node], variables: &[(String, String)]) {
    for node in nodes {
        node.server.terminate();
        node.restart_with_variables(variables.to_vec());
        eventually("the node is ready again", || {
            node.get("/readyz?strong").status == 200
        });
    }
}

/// The variables of a node that has the new secret beside the old one.
pub(crate) fn with_both(old: &Peers, new: &Peers) -> Vec<(String, String)> {
    [
        new.variables(),
        vec![("GOSSIP_CDN_OLD_SECRET".to_owned(), old.secret.clone())],
    ]
    .concat()
}

#[test]
fn after_the_secret_is_replaced_a_stolen_folder_neither_joins_nor_reads() {
    let _world = virtual_time();
    let old = Peers::of(3);
    let loot = tempfile::tempdir().unwrap();
    let mut nodes = old.start_all();
    let new = Peers {
        secret: new_secret(),
        ..old.clone()
    };
    let key = nodes[0].issue(&["admin"]);
    let ids = Vec::from_iter(nodes.iter().map(|node| node.id().to_owned()));
    assert_eq!(nodes[0].write("/app/before", b"before").status, 201);
    // A callback that fails during the founding hides a member for a while. The thief would not ask
    // it for its new key.
    eventually("no member has relays", || {
        !nodes[2].read("/-/members").text().contains("relays")
    });
    nodes[2].server.terminate();
    assert!(
        Command::new("cp")
            .arg("-a")
            .args([&nodes[2].data, loot.path()])
            .status()
            .unwrap()
            .success()
    );
    nodes[2].restart();

    roll(&mut nodes, &with_both(&old, &new));
    let newcomer = Node::start_with(Start {
        variables: old.variables(),
        ..Start::default()
    });
    eventually("the old secret admits nobody", || {
        newcomer.get("/readyz").problem(503).contains("secret")
    });
    eventually("doctor names the next step", || {
        run(at(&nodes[0]), &["doctor"])
            .text()
            .contains("all members have the new one")
    });
    roll(&mut nodes, &new.variables());
    await_whole(&nodes);
    assert!(nodes.iter().map(Node::id).eq(&ids));
    assert_eq!(nodes[0].write("/app/after", b"after").status, 201);
    let blob = nodes[0].upload("after.txt", b"after");
    assert_eq!(
        [ROOT, &key].map(|key| nodes[1].ask(key, "GET", "/app/before").status),
        [200, 401]
    );

    let thief = Node::start_as(
        &loot.path().join("data"),
        Start {
            variables: old.variables(),
            ..Start::default()
        },
    );
    eventually("the thief is refused", || {
        thief.status()["refusals"]
            .as_object()
            .is_some_and(|refusals| refusals.len() >= 2)
    });
    assert!(thief.read("/app/after").status != 200 && thief.read(&blob).status != 200);
    assert!(
        nodes
            .iter()
            .all(|node| !node.read("/-/members").text().contains(at(&thief)))
    );

    nodes[1].lose_disk();
    nodes[1].restart();
    await_whole(&nodes);
    assert_eq!(
        ["/app/before", "/app/after"].map(|path| nodes[1].read(path).text()),
        ["before", "after"]
    );
}

#[test]
fn a_voter_that_missed_the_new_secret_loses_its_vote_with_the_old_secret() {
    let _world = virtual_time();
    let old = Peers::of(3);
    let mut nodes = old.start_all();
    let new = Peers {
        secret: new_secret(),
        ..old.clone()
    };
    roll(&mut nodes[..2], &with_both(&old, &new));
    nodes[2].lose_disk();
    nodes[2].restart_with_variables(new.variables());
    eventually("the emptied node votes", || {
        nodes[0].voters().contains(&nodes[2].id().to_owned())
    });
    roll(&mut nodes, &new.variables());
    await_whole(&nodes);
}

#[test]
fn a_new_secret_does_not_revive_a_key_that_a_guest_has_lost_by_an_expulsion() {
    let _world = virtual_time();
    let mut founder = Node::locked();
    let invite = |founder: &Node| {
        closed::invitation_in(&closed::run(founder, &["invite", "--owner", "ada"])).to_owned()
    };
    let mut ada = Node::start(&["--join", &invite(&founder)]);
    eventually("the guest is in", || ada.get("/readyz").status == 200);
    let stolen = ada.add_member(&[]);
    let key = ada.issue(&["read"]);
    closed::run(&ada, &["member", "expel", stolen.id(), "--yes"]);
    ada.ask(&key, "GET", "/blobs").problem(401);

    let secrets = [
        ("GOSSIP_CDN_SECRET", new_secret()),
        ("GOSSIP_CDN_OLD_SECRET", founder.secret()),
    ];
    let mut variables = root_key_variables(ROOT);
    variables.extend(secrets.map(|(name, value)| (name.to_owned(), value)));
    roll(std::slice::from_mut(&mut founder), &variables);
    ada.server.terminate();
    ada.restart_with(&["--join", &invite(&founder)]);
    eventually("the guest is in again", || ada.get("/readyz").status == 200);
    ada.ask(&key, "GET", "/blobs").problem(401);
}

fn files_in(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    paths
        .flat_map(|path| {
            if path.is_dir() {
                files_in(&path)
            } else {
                vec![path]
            }
        })
        .collect()
}

#[test]
fn every_file_of_a_node_is_known_to_hold_a_listed_secret_or_none_and_an_expulsion_names_those_it_leaves()
 {
    /// A new entry of the data folder belongs here, or in the list of secrets.
    const HARMLESS: &[&str] = &[
        "addresses.json",
        "encryption.json",
        "join-state.json",
        "store.json",
        "store.sums",
        "blocks",
        "uploads",
        "lock",
        "openness",
        "reserve",
        "traffic.redb",
    ];
    let _world = virtual_time();
    let node = Node::locked();
    let mut stolen = node.add_peer();
    let key = node.issue(&["admin"]);
    eventually("it knows the key", || {
        stolen.ask(&key, "GET", "/-/status").status == 200
    });
    stolen.upload("large", &vec![1; 1 << 20]);
    let texts =
        [&key, &stolen.admin_key(), ROOT].map(|key| key.split_once(':').unwrap().1.to_owned());
    stolen.server.terminate();
    for file in files_in(&stolen.data) {
        let entry = file
            .strip_prefix(&stolen.data)
            .unwrap()
            .iter()
            .next()
            .unwrap()
            .to_str()
            .unwrap();
        if !SECRETS.iter().any(|secret| secret.files.contains(&entry)) {
            let content = String::from_utf8_lossy(&fs::read(&file).unwrap()).into_owned();
            assert!(
                HARMLESS.contains(&entry) && texts.iter().all(|text| !content.contains(text)),
                "{entry}"
            );
        }
    }
    let said = run(
        at(&node),
        &["member", "expel", stolen.id().split_at(8).0, "--yes"],
    )
    .expect(0)
    .said;
    assert!(
        SECRETS
            .iter()
            .filter_map(|secret| secret.remedy)
            .all(|remedy| said.contains(remedy)),
        "{said}"
    );
    node.ask(&key, "GET", "/-/status").problem(401);
    assert!(
        run(at(&node), &["doctor"])
            .text()
            .contains("replace the secret")
    );
    assert_eq!(closed::states(&node), ["alive", "expelled"]);
}
