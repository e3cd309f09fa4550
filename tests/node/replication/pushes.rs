//! Tests that an upload is pushed to the nodes that are to keep it, and what its acknowledgement
//! means (proposal 0078).

use std::time::Duration;

use gossip_cdn_cluster::peers::Peers;
use gossip_cdn_cluster::{Node, PATIENCE, ROOT, eventually, noise, try_send, within};
use gossip_cdn_protocol::ContentHash;
use gossip_cdn_world::thread::{self, sleep};
use serde_json::{Value, json};

use super::fake_peer::{BLOB, FakePeer};
use crate::access::closed::run;
use crate::storage::shards::await_pieces;
use crate::virtual_time;

/// A block in the database, a file without a tree, and a file with one. Only the last gets shards.
const SIZES: [usize; 3] = [4 << 10, 100 << 10, 2_200_000];
const COPIES: &str = "copies=2 code=off";
const SHARDS: &str = "copies=2 code=2+1";
/// A small node is a replica only if there are too few large ones.
const SMALL: &str = "--space 16MiB";
const LARGE: &str = "--space 1TiB";
/// This header sends a request to the S3 API.
const S3: (&str, &str) = ("x-amz-user-agent", "test");

/// Waits until `claim` holds, which may take the minute after which a voter is replaced.
fn at_last(what: &str, claim: impl FnMut() -> bool) {
    within(4 * PATIENCE, what, claim);
}

fn await_ready(node: &Node) {
    at_last("the node is ready", || {
        try_send("GET", &node.url("/readyz?strong"), &[], None)
            .is_ok_and(|answer| answer.status == 200)
    });
}

/// Starts a node for each line of `flags`, of which `voters` vote. The network has these
/// `settings`, and the strong bucket `app`.
fn start(flags: &[&str], voters: usize, settings: &str) -> Vec<Node> {
    let peers = Peers::of(flags.len());
    let mut nodes = Vec::new();
    for (index, line) in flags.iter().enumerate() {
        let words = Vec::from_iter(line.split(' '));
        nodes.push(Node::start_with(peers.settings(index, &words)));
    }
    for node in &nodes {
        await_ready(node);
        at_last("the node knows all offers and voters", || {
            node.placement("nodes").as_array().unwrap().len() == flags.len()
                && node.voters().len() == voters
        });
    }

    let command = format!("data settings {settings}");
    run(&nodes[0], &Vec::from_iter(command.split(' ')));
    assert_eq!(nodes[0].write("/-/buckets/app", b"").status, 201);
    for node in &nodes {
        eventually("the settings have spread", || {
            run(node, &["data", "settings"]).starts_with(&settings.replace(' ', "\n"))
        });
    }
    // New settings make each node check all its blocks. No upload should be among those.
    sleep(Duration::from_secs(2));
    nodes
}

/// Uploads random bytes to a new path, and returns them.
fn upload(node: &Node, path: &str, size: usize) -> Vec<u8> {
    let bytes = content_of(path, size);
    let answer = node.write(path, &bytes);
    assert_eq!(answer.status, 201, "{path}: {}", answer.text());
    bytes
}

/// Returns bytes that no other path has.
fn content_of(path: &str, size: usize) -> Vec<u8> {
    [path.as_bytes(), &noise(size - path.len(), 1)].concat()
}

fn await_served(nodes: &[Node], path: &str, bytes: &[u8]) {
    for node in nodes {
        at_last(&format!("{path} is served"), || {
            node.read(path).body == bytes
        });
    }
}

/// Returns the hashes of the files of blocks and shards on these nodes. This takes no virtual time.
fn files(nodes: &[Node]) -> Vec<ContentHash> {
    let mut hashes = Vec::new();
    for node in nodes {
        let entries = walkdir::WalkDir::new(node.data.join("blocks"));
        for entry in entries.into_iter().flatten() {
            if let Ok(hash) = entry.file_name().to_string_lossy().parse() {
                hashes.push(hash);
            }
        }
    }
    hashes
}

/// Counts the files that have `bytes` as a whole.
fn whole_copies(nodes: &[Node], bytes: &[u8]) -> usize {
    let hash = ContentHash::of(bytes);
    files(nodes).iter().filter(|file| **file == hash).count()
}

/// Sums a number in `/-/placement` over the nodes.
fn total(nodes: &[Node], name: &str) -> u64 {
    let numbers = nodes.iter().map(|node| node.placement(name));
    numbers.map(|number| number.as_u64().unwrap()).sum()
}

/// Counts the calls of these `routes` below `/gossip/` that the nodes have answered.
fn calls(nodes: &[Node], routes: &[&str]) -> u64 {
    let mut count = 0;
    for node in nodes {
        let metrics = node.read("/metrics").text();
        for route in routes {
            let series = format!(r#"gossip_cdn_requests_total{{api="peer",operation="{route}","#);
            for line in metrics.lines().filter(|line| line.starts_with(&series)) {
                count += line.rsplit(' ').next().unwrap().parse::<u64>().unwrap();
            }
        }
    }
    count
}

/// Calls `change` for each link between the two groups.
fn for_links(some: &[Node], others: &[Node], change: impl Fn(&Node, &Node)) {
    for one in some {
        for other in others {
            change(one, other);
        }
    }
}

fn delay(some: &[Node], others: &[Node], millis: u64) {
    let delay = Duration::from_millis(millis);
    for_links(some, others, |one, other| {
        one.machine().delay_link_to(other.machine(), delay)
    });
}

fn cut(some: &[Node], others: &[Node]) {
    for_links(some, others, |one, other| {
        one.machine().cut_from(other.machine())
    });
}

fn reconnect(some: &[Node], others: &[Node]) {
    for_links(some, others, |one, other| {
        one.machine().reconnect_to(other.machine())
    });
}

#[test]
fn an_ordered_write_is_stored_only_at_its_replicas_without_a_fetch_a_count_or_a_handoff() {
    let _world = virtual_time();
    let nodes = start(&[SMALL, LARGE, LARGE, LARGE, LARGE], 5, "copies=3");
    for size in SIZES {
        upload(&nodes[0], &format!("/app/http-{size}"), size);
        assert_eq!(files(&nodes[..1]), []);
        let path = format!("/app/s3-{size}");
        let bytes = content_of(&path, size);
        let answer = nodes[1].ask_with(ROOT, "PUT", &path, &[S3], Some(&bytes));
        assert_eq!(answer.status, 200, "{}", answer.text());
    }
    sleep(Duration::from_secs(5));
    assert_eq!(nodes[0].status()["blocks"], 0);
    assert_eq!(total(&nodes, "kept"), 3 * 2 * SIZES.len() as u64);
    assert_eq!(total(&nodes, "cached_bytes"), 0);

    // A request for the metrics makes its node count the copies of all files.
    for index in 1..nodes.len() {
        cut(&nodes[..index], &nodes[index..]);
    }
    assert!(calls(&nodes, &["pin"]) > 0);
    assert_eq!(calls(&nodes, &["block", "blocks"]), 0);
    assert_eq!(calls(&nodes, &["keeps", "leaving"]), 0);
}

#[test]
fn no_block_of_an_eventual_bucket_or_a_loose_blob_is_fetched() {
    let _world = virtual_time();
    let nodes = start(&[LARGE; 3], 3, "copies=3");
    let created = nodes[0].write("/-/buckets/edge?consistency=eventual", b"");
    assert_eq!(created.status, 201);

    let mut copies = 0;
    for size in SIZES {
        for path in [format!("/edge/{size}"), format!("/loose-{size}")] {
            upload(&nodes[0], &path, size);
            copies += 3;
            await_pieces(&nodes, 0, copies);
            assert_eq!(calls(&nodes, &["block", "blocks"]), 0, "{path}");
        }
    }
    assert!(calls(&nodes, &["push"]) > 0);
}

#[test]
fn a_coded_upload_has_exactly_its_shards_when_it_is_acknowledged() {
    let _world = virtual_time();
    let nodes = start(&[SMALL, LARGE, LARGE, LARGE], 4, SHARDS);
    delay(&nodes[..3], &nodes[3..], 50);
    // The first node is no replica, and the second one is.
    for (uploads, node) in (1..).zip(&nodes[..2]) {
        let bytes = upload(node, &format!("/app/{uploads}"), 600_000);
        assert_eq!(whole_copies(&nodes, &bytes), 0);
        let counts = Vec::from_iter(nodes.chunks(1).map(|node| files(node).len()));
        assert_eq!(counts, [0, uploads, uploads, uploads]);
    }
    sleep(Duration::from_secs(5));
    let totals = ["shards", "kept", "cached_bytes"].map(|name| total(&nodes, name));
    assert_eq!(totals, [6, 6, 0]);
    assert_eq!(calls(&nodes, &["block", "stripes", "witness"]), 0);
}

/// Uploads files at the node with the index `client`, destroys the first `lost` nodes right after
/// the last acknowledgement, and reads the files at the others.
fn upload_and_destroy(mut nodes: Vec<Node>, client: usize, lost: usize) {
    // Large pieces then take much longer than the log, and longest to the last node.
    let last = nodes.len() - 1;
    delay(&nodes[..1], &nodes[1..last], 10);
    delay(&nodes[..last], &nodes[last..], 40);
    let mut uploads = Vec::new();
    for size in SIZES {
        let path = format!("/app/{size}");
        uploads.push((upload(&nodes[client], &path, size), path));
    }
    for node in &mut nodes[..lost] {
        node.lose_disk();
    }
    for (bytes, path) in uploads {
        await_served(&nodes[lost..], &path, &bytes);
    }
}

#[test]
fn no_file_is_lost_with_a_node_that_is_destroyed_right_after_the_acknowledgement() {
    let _world = virtual_time();
    for settings in [COPIES, SHARDS] {
        for client in [0, 1] {
            // With two copies, the destroyed node and the distant one are the replicas.
            upload_and_destroy(start(&[LARGE, SMALL, LARGE], 3, settings), client, 1);
        }
    }
}

#[test]
fn no_file_is_lost_with_one_of_three_zones_right_after_the_acknowledgement() {
    let _world = virtual_time();
    for settings in [COPIES, SHARDS] {
        let zones = ["--zone a", "--zone a", "--zone b", "--zone c"];
        let nodes = start(&zones, 3, settings);
        at_last("each zone has one vote", || {
            let voters = nodes[0].voters();
            let votes = |node: &Node| voters.iter().any(|voter| voter == node.id());
            voters.len() == 3 && nodes[2..].iter().all(votes)
        });
        upload_and_destroy(nodes, 0, 2);
    }
}

/// Cuts off two of five nodes right after two acknowledgements, before they hear of the decisions.
/// They have both copies of one file, and two of the three shards of the other.
fn outlast_a_cut(recovers: bool) {
    let nodes = start(&[SMALL, SMALL, SMALL, LARGE, LARGE], 5, SHARDS);
    let majority = &nodes[..3];
    let minority = &nodes[3..];
    delay(majority, minority, 100);
    let uploads = [("/app/copies", 100_000), ("/app/shards", 200_000)];
    thread::scope(|scope| {
        for (path, size) in uploads {
            scope.spawn(move || upload(&majority[0], path, size));
        }
    });
    cut(majority, minority);
    assert_eq!([files(majority).len(), files(minority).len()], [1, 4]);

    // The majority drops the absent voters meanwhile.
    sleep(Duration::from_secs(70));
    if recovers {
        run(&minority[0], &["data", "recover", "--yes"]);
        await_ready(&minority[0]);
        upload(&minority[0], "/app/later", 1000);
        sleep(Duration::from_secs(20));
    }
    reconnect(majority, minority);
    at_last("all nodes have the same log and records", || {
        let state = |node: &Node| (node.status()["epoch"]["history"].take(), node.root());
        let wanted = state(&minority[0]);
        nodes.iter().all(|node| state(node) == wanted)
    });
    // The pins end now, and the records must keep the pieces.
    sleep(Duration::from_secs(10));
    for (path, size) in uploads {
        await_served(&nodes, path, &content_of(path, size));
    }
}

#[test]
fn a_long_cut_right_after_the_acknowledgement_loses_no_file() {
    let _world = virtual_time();
    outlast_a_cut(false);
}

#[test]
fn a_recovery_by_the_minority_that_has_the_pieces_loses_no_file() {
    let _world = virtual_time();
    outlast_a_cut(true);
}

#[test]
fn without_one_node_a_coded_upload_gets_whole_copies_and_later_its_shards() {
    let _world = virtual_time();
    for is_dead in [true, false] {
        let mut nodes = start(&[LARGE; 3], 3, SHARDS);
        if is_dead {
            nodes[2].server.kill();
        } else {
            nodes[2].server.signal("STOP");
        }
        let bytes = upload(&nodes[0], "/app/file", 300_000);
        assert_eq!(whole_copies(&nodes[..2], &bytes), 2);

        if is_dead {
            nodes[2].restart();
        } else {
            nodes[2].server.signal("CONT");
        }
        await_ready(&nodes[2]);
        await_pieces(&nodes, 3, 0);
        await_served(&nodes, "/app/file", &bytes);
    }
}

#[test]
fn an_ordered_write_waits_for_the_copies_that_its_client_asks_for() {
    let _world = virtual_time();
    let mut nodes = start(&[LARGE; 3], 3, "copies=3");
    delay(&nodes[..2], &nodes[2..], 100);
    let bytes = upload(&nodes[0], "/app/three?copies=3&timeout=20", 600_000);
    assert_eq!(whole_copies(&nodes, &bytes), 3);

    nodes[2].server.kill();
    let bytes = noise(SIZES[1], 3);
    let answer = nodes[0].write("/app/two?copies=3&timeout=1", &bytes);
    assert_eq!(answer.status, 202, "{}", answer.text());
    assert_eq!(whole_copies(&nodes, &bytes), 2);
}

#[test]
fn a_node_that_is_cut_off_stores_a_loose_blob_although_it_is_no_replica() {
    let _world = virtual_time();
    let nodes = start(&[SMALL, LARGE, LARGE], 3, COPIES);
    cut(&nodes[..1], &nodes[1..]);
    let path = format!("/blobs/{BLOB}");
    let bytes = noise(SIZES[2], 1);
    let answer = nodes[0].write(&path, &bytes);
    assert_eq!((answer.status, answer.header("durable-copies")), (201, "1"));
    assert_eq!(whole_copies(&nodes[..1], &bytes), 1);
    assert!(nodes[0].read(&path).body == bytes);

    reconnect(&nodes[..1], &nodes[1..]);
    at_last("the replicas have it", || {
        whole_copies(&nodes[1..], &bytes) == 2
    });
}

/// Returns a call of that `kind` that brings a `piece` of the block `bytes`. A pin is for a log
/// that no node has.
fn call_with(kind: &str, piece: &Value, bytes: &[u8]) -> Value {
    let hash = ContentHash::of(bytes);
    let piece = json!({"hash": hash, "size": bytes.len(), "piece": piece, "has_bytes": true});
    if kind == "push" {
        return json!({"pieces": [piece]});
    }
    let request = json!({"blob": BLOB, "name": BLOB});
    json!({"h": BLOB, "pins": [{"request": request, "period": 0, "piece": piece}]})
}

#[test]
fn wrong_short_or_unwanted_bytes_of_a_peer_leave_nothing() {
    let _world = virtual_time();
    let nodes = [Node::alone()];
    let node = &nodes[0];
    let fake = FakePeer::start();
    fake.meet(node);
    let is_empty = || {
        let mut temporary = node.data.join("tmp").read_dir().unwrap();
        temporary.next().is_none() && files(&nodes).is_empty() && node.status()["blocks"] == 0
    };

    let whole = json!("whole");
    for (kind, status) in [("push", 200), ("pin", 429)] {
        for size in [SIZES[0], SIZES[1]] {
            let bytes = noise(size, 1);
            let call = call_with(kind, &whole, &bytes);
            fake.push(node, kind, &call, &noise(size, 3)).problem(400);
            fake.push(node, kind, &call, &bytes[1..]).problem(400);
            assert_eq!(files(&nodes), []);
            // Neither a record nor a pin refers to the right bytes.
            assert_eq!(fake.push(node, kind, &call, &bytes).status, status);
            sleep(Duration::from_secs(3));
            eventually("nothing is left", is_empty);
        }
    }

    // Three hashes, and half of the block with its proof.
    let shard = noise(3 * 32 + 65_760, 3);
    let call = call_with("pin", &json!({"shard": "2+1/0"}), &noise(128 << 10, 1));
    fake.push(node, "pin", &call, &shard).problem(400);
    eventually("nothing is left of the shard", is_empty);

    // This peer gives no block to a node that asks for one.
    let bytes = noise(SIZES[1], 5);
    let call = call_with("push", &whole, &bytes);
    assert_eq!(fake.push(node, "push", &call, &bytes).status, 200);
    fake.tell(node, ContentHash::of(&bytes), bytes.len());
    sleep(Duration::from_secs(3));
    await_served(&nodes, &format!("/blobs/{BLOB}"), &bytes);
}
