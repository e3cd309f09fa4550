//! Tests what becomes of the links of an open network when it is locked.

use gossip_cdn_cluster::{Network, Node, eventually, refusal};

use super::quiet_node;
use crate::virtual_time;

#[test]
fn locking_says_first_that_links_end_and_can_keep_the_old_blobs_public() {
    let _world = virtual_time();
    let mut network = Network::of(2);
    let nodes = &mut network.nodes;
    let contents = [Vec::new(), b"small".to_vec(), vec![7; 100_000]];
    let blobs = contents
        .each_ref()
        .map(|bytes| nodes[0].upload("a.txt?copies=2", bytes));
    let deleted = nodes[0].upload("deleted.txt", b"deleted");
    assert_eq!(nodes[0].delete(&deleted).status, 204);
    for node in nodes.iter_mut() {
        node.server.kill();
    }

    let error = refusal(&mut quiet_node(&nodes[0].data, &["--closed"]));
    assert!(
        error.contains("401") && error.contains("--old-blobs public"),
        "{error}"
    );
    let error = refusal(&mut quiet_node(&nodes[0].data, &["--old-blobs=public"]));
    assert!(error.contains("this node is open"), "{error}");

    nodes[0].restart_with(&["--closed", "--old-blobs=public"]);
    let serves_all = |node: &Node| {
        let mut files = blobs.iter().zip(&contents);
        files.all(|(blob, bytes)| {
            let answer = node.get(blob);
            answer.status == 200 && answer.body == *bytes
        })
    };
    eventually("the first node serves them", || serves_all(&nodes[0]));

    let invitation = nodes[0].invitation();
    let join = ["--join", &invitation, "--old-blobs=public"];
    assert!(refusal(&mut quiet_node(&nodes[1].data, &join[..2])).contains("--old-blobs"));
    nodes[1].restart_with(&join);
    eventually("the second node serves them", || serves_all(&nodes[1]));
    for node in nodes {
        assert_eq!(node.get(&deleted).status, 401);
        assert_eq!(node.put(&blobs[1], b"overwritten").status, 401);
        assert_eq!(node.status()["conflicts"], 0);
    }
}

#[test]
fn old_blobs_can_be_published_later_and_newer_ones_stay_private() {
    let _world = virtual_time();
    let mut node = Node::alone();
    let old = Vec::from_iter((0..40).map(|_| node.upload("old.txt", b"old")));
    node.server.kill();
    node.restart_with(&["--closed", "--old-blobs=private"]);
    let new = node.upload("new.txt", b"new");
    assert_eq!(node.write(&old[0], b"replaced").status, 200);
    assert_eq!(node.get(&old[1]).status, 401);

    node.server.kill();
    node.restart_with(&["--old-blobs=public"]);
    eventually("the job has ended", || {
        node.status()["jobs"]["old-blobs"] == "finished"
    });
    assert!(old[1..].iter().all(|blob| node.get(blob).body == b"old"));
    assert_eq!([&new, &old[0]].map(|blob| node.get(blob).status), [401; 2]);
}

#[test]
fn an_open_node_without_files_is_locked_without_a_choice() {
    let _world = virtual_time();
    let mut node = Node::start(&["--no-bootstrap", "--found"]);
    eventually("it is ready", || node.get("/readyz?strong").status == 200);
    node.server.terminate();
    node.restart_with(&["--closed"]);
    assert_eq!(node.get("/blobs").status, 401);
}
