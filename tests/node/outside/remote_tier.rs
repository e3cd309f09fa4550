//! Tests a node that stores its blocks in an external object store. A bucket on another node acts
//! as that store.

use std::path::Path;

use gossip_cdn_cluster::{Node, Start, eventually, node_command, noise, refusal};

use crate::access::closed::run;
use crate::storage::backup::{back_up, restore};
use crate::storage::shards::await_pieces;

const PREFIX: &str = "s3://tier/one";

fn start(store: &Node, flags: &[&str]) -> Start {
    let url = store.server.url.as_str();
    let secret = "gossip-cdn";
    let all = [
        ("AWS_ENDPOINT_URL", url),
        ("AWS_ALLOW_HTTP", "true"),
        ("AWS_ACCESS_KEY_ID", "gossip"),
        ("AWS_SECRET_ACCESS_KEY", secret),
    ];
    let flags = flags
        .iter()
        .chain(&["--no-bootstrap"])
        .map(|&flag| flag.into())
        .collect();
    Start {
        flags,
        variables: all.map(|(name, value)| (name.into(), value.into())).into(),
        ..Start::default()
    }
}

fn refused(
    data: &Path,
    Start {
        flags, variables, ..
    }: Start,
) -> String {
    let mut command = node_command();
    refusal(
        command
            .args(["node", "--listen", "127.0.0.1:0", "--data"])
            .arg(data)
            .args(flags)
            .envs(variables)
            .env("GOSSIP_CDN_LOG", "error"),
    )
}

fn await_sent(node: &Node) {
    eventually("everything is sent", || {
        node.placement("object_store")["unsent_bytes"] == 0
    });
}

#[test]
fn a_node_keeps_more_than_its_space_and_outlives_its_object_store_being_away() {
    let mut store = Node::start(&["--no-bootstrap", "--s3-bucket", "tier"]);
    let folder = tempfile::tempdir().unwrap();
    let mut node = Node::start_as(
        folder.path(),
        start(&store, &["--remote-tier", PREFIX, "--space", "9MB"]),
    );
    // The first is sent in parts, and has to make way for the second.
    let large = noise(8_500_000, 1);
    let small = noise(900_000, 3);
    let first = node.upload("large", &large);
    await_sent(&node);

    store.server.kill();
    let second = node.upload("small", &small);
    node.server.kill();
    node.restart();
    assert!(
        node.get(&first).problem(503).contains("object store") && node.get(&second).body == small
    );
    let doctor = node_command()
        .args(["doctor", "--node", &node.server.url])
        .output()
        .unwrap();
    assert!(
        !doctor.status.success()
            && String::from_utf8(doctor.stdout)
                .unwrap()
                .contains("the object store is failing")
    );

    store.restart();
    await_sent(&node);
    // Only the object store has the bytes for this restore.
    node.delete(&first);
    run(&node, &["trash", "restore", "--blobs"]);
    await_sent(&node);
    assert!(node.get(&first).body == large);
    assert!(
        node.get_with(&first, &[("Range", "bytes=8388600-8388699")])
            .body
            == large[8_388_600..8_388_700]
    );
    let peer = Node::alone();
    peer.introduce(&node);
    eventually("the peer has both", || {
        peer.status()["block_bytes"] == 9_400_000
    });

    store.server.kill();
    eventually("the peer stands in", || {
        node.get_with(&first, &[("Range", "bytes=0-99")]).body == large[..100]
    });
    node.delete(&first);
    run(&node, &["trash", "empty", "--blobs", "--yes"]);
    store.restart();
    eventually("the object is deleted", || {
        store.placement("kept_bytes").as_u64().unwrap() < 1_000_000
    });
}

#[test]
fn an_object_store_that_lags_makes_nodes_busy_but_never_full() {
    let store = Node::start(&["--no-bootstrap", "--s3-bucket", "tier"]);
    let nodes = [("one", "20MB"), ("two", "2MB"), ("three", "2MB")].map(|(name, space)| {
        Node::start_with(start(
            &store,
            &[
                "--remote-tier",
                &format!("s3://tier/{name}"),
                "--space",
                space,
            ],
        ))
    });
    nodes[1..].iter().for_each(|node| node.introduce(&nodes[0]));
    eventually("a first write is acknowledged", || {
        nodes[0].put("/app/first", b"x").status < 300
    });
    eventually("all three vote", || {
        nodes.iter().all(|node| node.voters().len() == 3)
    });
    let upload = |seed: u64| {
        let answer = nodes[0].put(&format!("/app/{seed}"), &noise(900_000, seed));
        assert!(matches!(answer.status, 201 | 503), "{}", answer.text());
        answer.status
    };
    store.server.signal("STOP");
    assert_eq!([1, 3].map(upload), [201; 2]);
    eventually("both other disks are full", || {
        nodes[1..]
            .iter()
            .all(|node| node.placement("object_store")["unsent_bytes"] == 1_800_000)
    });
    assert_eq!(upload(5), 503);
    store.server.signal("CONT");
    eventually("there is room again", || upload(5) == 201);
}

#[test]
fn a_backup_has_what_is_only_in_the_object_store_and_is_restored_without_it() {
    let store = Node::start(&["--no-bootstrap", "--s3-bucket", "tier"]);
    let folder = tempfile::tempdir().unwrap();
    let [backup, data] = ["backup", "data"].map(|name| folder.path().join(name));
    let node = Node::start_with(start(&store, &["--remote-tier", PREFIX, "--space", "2MB"]));
    // The first has to make way for the second.
    let contents = [noise(1_500_000, 1), noise(1_500_000, 3)];
    let paths = contents.each_ref().map(|bytes| node.upload("large", bytes));
    back_up(&node, &backup, &["--local"]).expect(0);
    drop((node, store));
    restore(&backup, &data).expect(0);
    let restored = Node::start_in(&data, &["--no-bootstrap"]);
    assert!(paths.map(|path| restored.get(&path).body) == contents);
}

#[test]
fn a_folder_and_its_prefix_belong_together() {
    let store = Node::start(&["--no-bootstrap", "--s3-bucket", "tier"]);
    let folder = tempfile::tempdir().unwrap();
    let mut node = Node::start_as(
        &folder.path().join("one"),
        start(&store, &["--remote-tier", PREFIX]),
    );
    assert!(node.server.terminate().success());
    assert!(
        refused(
            &folder.path().join("two"),
            start(&store, &["--remote-tier", PREFIX])
        )
        .contains(node.id())
    );
    assert!(
        refused(
            &node.data,
            start(&store, &["--remote-tier", "s3://tier/two"])
        )
        .contains("used before")
    );
    assert!(refused(&node.data, start(&store, &[])).contains("specify its URL with --remote-tier"));
    assert!(
        refused(&node.data, start(&store, &["--remote-tier", "ftp://tier"]))
            .contains("s3://BUCKET/PREFIX")
    );
}

#[test]
fn shards_are_kept_in_the_object_store_and_read_from_it() {
    let store = Node::start(&["--no-bootstrap", "--s3-bucket", "tier"]);
    let mut nodes = ["one", "two", "three"].map(|name| {
        Node::start_with(start(
            &store,
            &[
                "--remote-tier",
                &format!("s3://tier/{name}"),
                "--space",
                "3MB",
            ],
        ))
    });
    for node in &nodes[1..] {
        node.introduce(&nodes[0]);
    }
    eventually("a first write is acknowledged", || {
        nodes[0].put("/app/first", b"x").status < 300
    });
    eventually("all three vote", || {
        nodes.iter().all(|node| node.voters().len() == 3)
    });
    nodes[0].delete("/app/first");
    run(&nodes[0], &["settings", "copies=2", "code=2+1"]);
    let mut files = Vec::new();
    // The shards of a node take more than its disk.
    for count in 1..=7 {
        let bytes = noise(1_000_000, 2 * count);
        files.push((nodes[0].upload("large", &bytes), bytes));
        await_pieces(&nodes, 3 * count, 0);
    }
    eventually("the object store has the shards alone", || {
        (10_500_000..10_900_000).contains(&store.placement("kept_bytes").as_u64().unwrap())
    });
    nodes[0].server.kill();
    assert!(
        files
            .iter()
            .all(|(path, bytes)| nodes[1].get(path).body == *bytes)
    );
}
