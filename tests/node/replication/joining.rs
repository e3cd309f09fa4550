//! Kills a node in each state of each way of joining. After its restart, it must be in the same
//! state, serve what that state allows, and finish joining.
//!
//! Each test holds the node in its state by keeping other nodes down. No node runs in the state
//! `Restoring`, so `storage/backup.rs` tests that one.

use std::fs;

use gossip_cdn_cluster::peers::{Peers, await_whole, free_address, new_secret};
use gossip_cdn_cluster::{
    Network, Node, ROOT, Start, eventually, node_command, noise, refusal, root_key_variables,
    try_send,
};
use tempfile::TempDir;

use crate::access::peers::assert_serves_nothing;
use crate::storage::backup::{back_up, restore};
use crate::virtual_time;

const STATE_FILE: &str = "join-state.json";

/// The name of the state in the node's data folder.
fn state(node: &Node) -> String {
    let json = fs::read_to_string(node.data.join(STATE_FILE)).unwrap();
    json.split('"').nth(1).unwrap().to_owned()
}

/// Returns the error with which a node refuses to start in the data folder of `node`.
fn refusal_to_start(node: &Node) -> String {
    refusal(
        node_command()
            .args(["node", "--listen", "127.0.0.1:0", "--data"])
            .arg(&node.data),
    )
}

fn await_state(node: &Node, expected: &str) {
    eventually(expected, || state(node) == expected);
}

/// Waits for a state, and runs `check` before and after a kill in that state.
fn kill_in_state(node: &mut Node, expected: &str, check: impl Fn(&Node)) {
    await_state(node, expected);
    // The state is stored before the node writes its admin key and begins to serve.
    assert_eq!(node.get("/healthz").status, 200);
    check(node);
    let id = node.id().to_owned();
    node.server.kill();
    node.restart();
    check(node);
    assert_eq!(state(node), expected);
    assert_eq!(node.id(), id);
}

/// The statuses of a read with the admin key, the root key and an issued key.
fn statuses(node: &Node, issued: &str) -> [u16; 3] {
    [&node.admin_key(), ROOT, issued].map(|key| node.ask(key, "GET", "/blobs").status)
}

fn assert_finishes_joining(node: &Node, issued: &str) {
    await_state(node, "member");
    eventually("it serves all keys", || {
        statuses(node, issued) == [200; 3] && node.get("/readyz").status == 200
    });
}

fn await_forgotten(node: &Node, id: &str) {
    eventually("the old id is forgotten", || {
        node.read("/-/members").json()["members"]
            .as_array()
            .unwrap()
            .iter()
            .any(|member| member["id"] == id && member["state"] == "forgotten")
    });
}

/// Issues a key that all nodes know.
fn issue_everywhere(nodes: &[Node]) -> String {
    let key = nodes[0].issue(&["read"]);
    eventually("all nodes know the key", || {
        nodes.iter().all(|node| statuses(node, &key) == [200; 3])
    });
    key
}

/// The only voter, which is down; a member without a vote; and a node that has joined at that
/// member with an empty disk. Also returns an issued key.
fn join_without_voter() -> ([Node; 3], String) {
    let mut voter = Node::locked();
    let key = voter.issue(&["read"]);
    let learner = Node::start_with(Start {
        flags: vec!["--no-vote".into()],
        variables: voter.variables_with_peer(&voter),
        ..Start::default()
    });
    assert_finishes_joining(&learner, &key);
    let variables = voter.variables_with_peer(&learner);
    voter.server.kill();
    let node = Node::start_with(Start {
        variables,
        ..Start::default()
    });
    ([voter, learner, node], key)
}

#[test]
fn a_node_that_waits_for_its_peers_keeps_its_id_and_founds_the_network_with_them() {
    let _world = virtual_time();
    let peers = Peers::of(3);
    let mut node = peers.start(0);
    kill_in_state(&mut node, "waiting", |node| {
        assert_serves_nothing(node, &peers.addresses[1]);
    });

    let nodes = [node, peers.start(1), peers.start(2)];
    await_whole(&nodes);
    assert_eq!(nodes.each_ref().map(state), ["member"; 3]);
}

#[test]
fn a_node_that_joins_with_the_secret_serves_only_its_admin_key_until_it_has_copied_a_voter() {
    let _world = virtual_time();
    let ([mut voter, _learner, mut node], key) = join_without_voter();
    kill_in_state(&mut node, "copying", |node| {
        assert_eq!(statuses(node, &key), [200, 503, 503]);
        node.get("/readyz").problem(503);
    });

    voter.restart();
    assert_finishes_joining(&node, &key);
}

#[test]
fn a_restore_in_place_does_not_let_a_node_without_records_serve_the_root_key() {
    let _world = virtual_time();
    let ([mut voter, _learner, mut node], key) = join_without_voter();
    await_state(&node, "copying");
    node.server.kill();
    node.restore_in_place();
    node.restart();
    kill_in_state(&mut node, "restored", |node| {
        assert_eq!(statuses(node, &key), [200, 503, 503]);
    });

    voter.restart();
    eventually("it serves all keys", || statuses(&node, &key) == [200; 3]);
}

#[test]
fn a_node_that_replaces_a_member_serves_all_keys_and_goes_on_taking_over() {
    let _world = virtual_time();
    let peers = Peers::of(3);
    let mut nodes = peers.start_all();
    let key = issue_everywhere(&nodes);
    let old_id = nodes[0].id().to_owned();
    // One voter is left. It has the records, but cannot move a vote.
    nodes[1].server.kill();
    nodes[0].lose_disk();
    nodes[0].restart();
    kill_in_state(&mut nodes[0], "taking-over", |node| {
        eventually("it serves all keys", || statuses(node, &key) == [200; 3]);
        node.get("/readyz").problem(503);
    });

    nodes[1].restart();
    await_whole(&nodes);
    assert_finishes_joining(&nodes[0], &key);
    await_forgotten(&nodes[2], &old_id);
}

#[test]
fn a_restored_node_serves_no_issued_key_until_a_majority_is_back() {
    let _world = virtual_time();
    let peers = Peers::of(3);
    let backup = TempDir::new().unwrap();
    let mut nodes = peers.start_all();
    let key = issue_everywhere(&nodes);
    let old_id = nodes[0].id().to_owned();
    back_up(&nodes[0], backup.path(), &[]).expect(0);
    nodes[1].server.kill();
    nodes[2].server.kill();
    nodes[0].lose_disk();
    restore(backup.path(), &nodes[0].data).expect(0);
    nodes[0].restart();
    kill_in_state(&mut nodes[0], "restored", |node| {
        assert_eq!(statuses(node, &key), [200, 200, 503]);
        node.get("/readyz").problem(503);
    });

    nodes[1].restart();
    nodes[2].restart();
    assert_finishes_joining(&nodes[0], &key);
    await_whole(&nodes);
    await_forgotten(&nodes[2], &old_id);
}

#[test]
fn a_restored_node_at_another_address_retires_its_old_id_even_after_a_kill() {
    let _world = virtual_time();
    let mut network = Network::voting(3);
    let old = &mut network.nodes[2];
    let old_id = old.id().to_owned();
    old.server.kill();
    old.restore_in_place();
    let mut node = Node::start_in(&old.data, &["--bootstrap", &network.bootstrap.url]);
    // The others need some seconds to declare the old id dead, so it is most likely still alive.
    eventually("it has caught up", || state(&node) != "restored");
    node.server.kill();
    node.restart();

    await_state(&node, "member");
    await_forgotten(&network.nodes[0], &old_id);
}

#[test]
fn a_node_with_a_damaged_database_changes_nothing_until_a_majority_is_back() {
    let _world = virtual_time();
    let peers = Peers::of(3);
    let mut nodes = peers.start_all();
    let key = issue_everywhere(&nodes);
    nodes[0].server.terminate();
    nodes[1].server.kill();
    nodes[2].server.kill();
    let path = nodes[0].data.join("store.redb");
    let length = usize::try_from(path.metadata().unwrap().len()).unwrap();
    fs::write(&path, noise(length, 2)).unwrap();
    nodes[0].restart();
    assert_serves_nothing(&nodes[0], "is damaged");
    nodes[0].server.kill();
    nodes[0].restart();
    assert_serves_nothing(&nodes[0], "is damaged");
    assert!(path.exists());

    nodes[1].restart();
    nodes[2].restart();
    await_whole(&nodes);
    assert_finishes_joining(&nodes[0], &key);
}

#[test]
fn an_invited_node_accepts_no_writes_until_a_member_has_admitted_it() {
    let _world = virtual_time();
    let mut founder = Node::locked();
    let invitation = founder.invitation();
    founder.server.kill();
    let mut node = Node::start(&["--join", &invitation]);
    // Its store knows that it has met nobody, so it needs no state of its own.
    kill_in_state(&mut node, "member", |node| {
        assert!(node.get("/readyz").problem(503).contains("admitted"));
        node.write("/a.txt", b"a").problem(503);
    });

    founder.restart();
    eventually("it is admitted", || node.get("/readyz").status == 200);
    node.upload("a.txt", b"a");
}

#[test]
fn a_node_of_a_second_network_stays_stopped_and_joins_the_first_with_an_empty_folder() {
    let _world = virtual_time();
    let secret = vec![("GOSSIP_CDN_SECRET".to_owned(), new_secret())];
    let mut founder = Node::start_with(Start {
        listen: free_address(),
        variables: [root_key_variables(ROOT), secret].concat(),
        ..Start::default()
    });
    let mut member = founder.add_peer();
    let old = member.upload("old.txt", b"old");
    let variables = founder.variables_with_peer(&member);
    member.server.kill();
    founder.lose_disk();
    founder.restart();
    member.restart();
    eventually("the second network stops", || {
        try_send("GET", &founder.url("/readyz"), &[], None)
            .is_ok_and(|answer| answer.text().contains("second-network"))
    });
    member.server.kill();
    kill_in_state(&mut founder, "second-network", |node| {
        assert_serves_nothing(node, "Nothing was deleted");
    });

    founder.lose_disk();
    member.restart();
    founder.restart_with_variables(variables);
    eventually("it has the data again", || {
        founder.read(&old).body == b"old"
    });
}

#[test]
fn a_node_whose_state_cannot_be_read_does_not_start() {
    let _world = virtual_time();
    let mut node = Peers::of(2).start(0);
    node.server.kill();
    let path = node.data.join(STATE_FILE);
    let mut bytes = fs::read(&path).unwrap();
    bytes[30] ^= 1;
    fs::write(&path, bytes).unwrap();
    let error = refusal_to_start(&node);
    assert!(error.contains(STATE_FILE), "{error}");
}

#[test]
fn a_restored_node_whose_state_is_deleted_accepts_no_revoked_key() {
    let _world = virtual_time();
    let peers = Peers::of(3);
    let backup = TempDir::new().unwrap();
    let mut nodes = peers.start_all();
    let key = issue_everywhere(&nodes);
    let status = |node: &Node| node.ask(&key, "GET", "/blobs").status;
    back_up(&nodes[0], backup.path(), &[]).expect(0);
    nodes[0].revoke(&key);
    eventually("all nodes know the revocation", || {
        nodes.iter().all(|node| status(node) == 401)
    });
    nodes[1].server.kill();
    nodes[2].server.kill();
    nodes[0].lose_disk();
    restore(backup.path(), &nodes[0].data).expect(0);

    fs::remove_file(nodes[0].data.join(STATE_FILE)).unwrap();
    let error = refusal_to_start(&nodes[0]);
    assert!(error.contains("restore --in-place"), "{error}");
    nodes[0].restore_in_place();
    nodes[0].restart();
    assert_eq!(status(&nodes[0]), 503);

    nodes[1].restart();
    nodes[2].restart();
    eventually("it has caught up", || {
        let status = status(&nodes[0]);
        assert_ne!(status, 200, "a revoked key works");
        status == 401
    });
}

#[test]
fn a_single_node_whose_state_is_deleted_serves_again_after_a_restore_in_place() {
    let _world = virtual_time();
    let mut node = Node::locked();
    let key = node.issue(&["read"]);
    let blob = node.upload("a.txt", b"a");
    node.server.kill();

    fs::remove_file(node.data.join(STATE_FILE)).unwrap();
    let error = refusal_to_start(&node);
    assert!(error.contains(STATE_FILE), "{error}");
    node.restore_in_place();
    node.restart();
    assert_finishes_joining(&node, &key);
    assert_eq!(node.read(&blob).text(), "a");
}

#[test]
fn a_database_without_its_state_and_its_format_file_does_not_count_as_new() {
    let _world = virtual_time();
    let mut node = Node::locked();
    node.server.kill();
    for name in [STATE_FILE, "store.json"] {
        fs::remove_file(node.data.join(name)).unwrap();
    }
    let error = refusal_to_start(&node);
    assert!(error.contains(STATE_FILE), "{error}");
}
