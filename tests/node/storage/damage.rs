//! Tests bit rot: a node must never serve corrupt bytes, and must count the corruption and repair
//! its copy from a peer.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use gossip_cdn_cluster::{Network, Node, eventually, node_command, noise, output_of};

use crate::virtual_time;

/// Size of a block that is kept in a file, not in the database. It has many groups of 16 KiB.
const LARGE: usize = 3 << 20;

/// Flips a bit of a file.
pub(super) fn flip(path: &Path, offset: u64) {
    let file = std::fs::OpenOptions::new()
        .read(true)
        .write(true)
        .open(path)
        .unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[byte[0] ^ 0x40], offset).unwrap();
}

/// The file of the only large block of a node.
pub(super) fn block_file(node: &Node) -> PathBuf {
    let shelves = std::fs::read_dir(node.data.join("blocks")).unwrap();
    let mut files = shelves
        .flat_map(|shelf| std::fs::read_dir(shelf.unwrap().path()).unwrap())
        .map(|file| file.unwrap().path());
    files.next().unwrap()
}

/// Reads the bytes of a block from its file, without the Merkle tree that follows them.
pub(super) fn block_in(file: &Path) -> Option<Vec<u8>> {
    let mut bytes = std::fs::read(file).ok()?;
    if bytes.len() > 1 << 20 {
        // Each group of 16 KiB but the last adds a node of 64 bytes.
        let nodes = (bytes.len() - 1) / (16_384 + 64);
        bytes.truncate(bytes.len() - nodes * 64);
    }
    Some(bytes)
}

/// Flips so many bits in the middle of every place where the database holds these bytes.
fn flip_in_database(node: &Node, bytes: &[u8], bits: usize) {
    let path = node.data.join("store.redb");
    let all = std::fs::read(&path).unwrap();
    let places: Vec<usize> = (0..all.len() - bytes.len())
        .filter(|at| all[*at..].starts_with(bytes))
        .collect();
    assert!(
        !places.is_empty(),
        "the bytes stand in the database as they are"
    );
    for at in places {
        for bit in 0..bits {
            flip(&path, (at + bytes.len() / 2 + bit) as u64);
        }
    }
}

pub(super) fn damage(node: &Node, name: &str) -> u64 {
    node.status()["damage"][name].as_u64().unwrap()
}

pub(crate) fn metric(node: &Node, name: &str) -> u64 {
    let text = node.get("/metrics").text();
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix(name))
        .unwrap_or_else(|| panic!("no metric {name}"));
    line.trim().parse().unwrap()
}

pub(super) fn all_hold(nodes: &[Node], blocks: u64) -> bool {
    nodes.iter().all(|node| node.status()["blocks"] == blocks)
}

#[test]
fn damage_to_a_large_and_a_small_block_reaches_no_reader_and_is_repaired_from_another_node() {
    let _world = virtual_time();
    let mut network = Network::of(3);
    let large = noise(LARGE, 1);
    let small = noise(3000, 2);
    let paths = [
        network.nodes[0].upload("large.bin", &large),
        network.nodes[1].upload("small.bin", &small),
    ];
    eventually("all hold both", || all_hold(&network.nodes, 2));
    let node = &mut network.nodes[2];
    assert!(node.server.terminate().success());
    // The byte is deep inside, so the answer has begun when the node finds the damage.
    flip(&block_file(node), 2 << 20);
    // The database cannot correct two bits. The node refuses requests while it examines the
    // database.
    flip_in_database(node, &small, 2);
    node.restart();
    eventually("it serves the small block", || {
        let answer = node.get(&paths[1]);
        assert!(
            answer.status >= 500 || answer.body == small,
            "status {}",
            answer.status
        );
        answer.status == 200
    });
    for (path, bytes) in paths.iter().zip([&large, &small]) {
        for node in &network.nodes {
            let answer = node.get(path);
            assert!(
                answer.status == 200 && answer.body == *bytes,
                "{path}: {} bytes, status {}",
                answer.body.len(),
                answer.status
            );
        }
    }
    let node = &network.nodes[2];
    eventually("both were replaced", || damage(node, "replaced") == 2);
    assert_eq!([damage(node, "found"), damage(node, "missing")], [2, 0]);
    assert_eq!(
        [
            metric(node, "gossip_cdn_blocks_found_damaged_total"),
            metric(node, "gossip_cdn_blocks_replaced_total")
        ],
        [2, 2]
    );
    assert_eq!(metric(node, "gossip_cdn_blocks_damaged"), 0);
    assert_eq!(
        network.nodes[0].status()["misbehaviour"],
        serde_json::json!([]),
        "no wrong byte was sent to a peer"
    );
    // The replacement is on disk, too.
    let node = &mut network.nodes[2];
    node.server.kill();
    node.restart();
    assert_eq!(node.get(&paths[0]).body, large);
    assert_eq!(node.get(&paths[1]).body, small);
    assert_eq!(damage(node, "found"), 0);
}

#[test]
fn a_damaged_block_that_nobody_else_has_is_missing_until_somebody_brings_it() {
    let _world = virtual_time();
    let mut node = Node::alone();
    let bytes = noise(LARGE, 3);
    let path = node.upload("large.bin", &bytes);
    assert!(node.server.terminate().success());
    flip(&block_file(&node), 2 << 20);
    node.restart();
    let part = node.get_with(&path, &[("range", "bytes=0-999999")]);
    assert!(
        part.status == 206 && part.body == bytes[..1_000_000],
        "a range that touches no damage is served"
    );
    assert_eq!(
        node.get_with(&path, &[("range", "bytes=2097152-2097152")])
            .status,
        503
    );
    assert_eq!(node.get(&path).status, 503);
    assert_eq!(node.head(&path).status, 200);
    eventually("it is known to be missing", || {
        damage(&node, "missing") == 1
    });
    node.server.kill();
    node.restart();
    assert_eq!(damage(&node, "missing"), 1, "for as long as nobody has it");
    assert_eq!(node.get(&path).status, 503);
    node.upload("again.bin", &bytes);
    eventually("it is here", || damage(&node, "missing") == 0);
    assert_eq!(node.get(&path).body, bytes);
}

#[test]
fn block_files_that_vanish_are_fetched_again_without_a_reader() {
    let _world = virtual_time();
    let mut network = Network::of(2);
    let bytes = noise(LARGE, 6);
    network.nodes[0].upload("large.bin", &bytes);
    eventually("both hold it", || all_hold(&network.nodes, 1));
    let node = &mut network.nodes[1];
    std::fs::rename(node.data.join("blocks"), node.data.join("away")).unwrap();
    eventually("the running node has replaced it", || {
        damage(node, "replaced") == 1
    });
    assert!(node.server.terminate().success());
    std::fs::remove_dir_all(node.data.join("blocks")).unwrap();
    node.restart();
    assert_eq!(damage(node, "found"), 1, "it knows from its start");
    eventually("the restarted node has replaced it", || {
        damage(node, "replaced") == 1
    });
    assert!(block_in(&block_file(node)).unwrap() == bytes);
}

#[test]
fn a_single_node_starts_without_its_block_folder_and_takes_it_back() {
    let _world = virtual_time();
    let mut node = Node::alone();
    let bytes = noise(LARGE, 7);
    let folder = node.data.join("blocks");
    let away = node.data.join("away");
    let paths = [
        node.upload("large.bin", &bytes),
        node.upload("small.txt", b"small"),
    ];
    assert!(node.server.terminate().success());
    std::fs::rename(&folder, &away).unwrap();
    node.restart();
    assert_eq!(
        (damage(&node, "missing"), node.status()["blocks"].as_u64()),
        (1, Some(1))
    );
    assert_eq!(node.get(&paths[1]).text(), "small");
    node.server.kill();
    std::fs::remove_dir_all(&folder).unwrap();
    std::fs::rename(&away, &folder).unwrap();
    node.restart();
    eventually("it has found the file", || damage(&node, "missing") == 0);
    assert!(node.get(&paths[0]).body == bytes);
}

#[test]
fn a_flipped_bit_in_the_log_is_corrected_before_another_node_catches_up_from_it() {
    let _world = virtual_time();
    let mut network = Network::of(3);
    eventually("all vote", || {
        network.nodes.iter().all(|node| {
            node.status()["epoch"]["voters"]
                .as_array()
                .is_some_and(|all| all.len() == 3)
        })
    });
    eventually("the bucket is made", || {
        network.nodes[0].put("/-/buckets/app", b"").status / 100 == 2
    });
    network.nodes[2].server.kill();
    eventually("it is written", || {
        network.nodes[1]
            .put("/app/the-invoice.txt", b"sum-1000-euro")
            .status
            / 100
            == 2
    });
    let hash = *blake3::hash(b"sum-1000-euro").as_bytes();
    network.nodes[0].server.kill();
    let node = &mut network.nodes[1];
    assert!(node.server.terminate().success());
    // The record and the log's copy of the write have the BLAKE3 hash before the SHA-256.
    flip_in_database(
        node,
        &[
            &hash[..],
            &<sha2::Sha256 as sha2::Digest>::digest(b"sum-1000-euro")[..4],
        ]
        .concat(),
        1,
    );
    for number in [1, 2, 0] {
        network.nodes[number].restart();
        if number == 2 {
            eventually("it has caught up", || {
                network.nodes[2].get("/app/the-invoice.txt").status == 200
            });
        }
    }
    for node in &network.nodes {
        eventually("it serves the object", || {
            node.get("/app/the-invoice.txt").text() == "sum-1000-euro"
        });
    }
    assert!(damage(&network.nodes[1], "corrected_bits") > 0);
    let doctor = output_of(
        node_command().args(["doctor", "--node", &network.nodes[1].server.url]),
        &[],
    );
    assert!(String::from_utf8_lossy(&doctor.stdout).contains("flipped bits were corrected"));
}

#[test]
fn a_damaged_index_of_keys_is_rebuilt_at_the_start() {
    let _world = virtual_time();
    let mut node = Node::alone();
    assert_eq!(node.put("/-/buckets/app", b"").status / 100, 2);
    assert_eq!(node.put("/app/listed-key", b"a").status, 201);
    assert!(node.server.terminate().success());
    flip_in_database(&node, b"app\0listed-key", 2);
    node.restart();
    assert_eq!([damage(&node, "indexes"), damage(&node, "records")], [1, 0]);
    eventually("the key is listed", || {
        node.get("/app/").text().contains("listed-key")
    });
    let doctor = output_of(
        node_command().args(["doctor", "--node", &node.server.url]),
        &[],
    );
    assert!(String::from_utf8_lossy(&doctor.stdout).contains("rebuilt"));
}

/// The opening of the store reads only the first page of each table. The protocol core, which
/// starts later, reads the last message.
#[test]
fn damage_that_is_found_late_in_a_start_exits_with_2_and_names_the_remedy() {
    let _world = virtual_time();
    let mut network = Network::voting(1);
    let node = &mut network.nodes[0];
    let messages = Vec::from_iter((0..20).map(|number| format!("<{number:02}>").repeat(250)));
    for message in &messages {
        let text = [("content-type", "text/plain")];
        let answer = node.post_with("/-/messages?channel=causal", &text, message.as_bytes());
        assert_eq!(answer.status / 100, 2, "{}", answer.text());
    }
    eventually("all are delivered", || {
        node.status()["history"]["messages"] == 20
    });
    assert!(node.server.terminate().success());
    flip_in_database(node, messages[19].as_bytes(), 2);

    let mut command = node_command();
    command.args(["node", "--listen", "127.0.0.1:0", "--data"]);
    let output = output_of(command.arg(&node.data), &[]);
    let said = String::from_utf8_lossy(&output.stderr);
    let last_line = said.lines().last().unwrap();
    assert_eq!(output.status.code(), Some(2), "{said}");
    assert!(last_line.contains("does not match its checksum"), "{said}");
    assert!(last_line.contains("cannot open the database"), "{said}");
    assert!(last_line.contains("gossip-cdn restore"), "{said}");
}

/// Runs the command line's `scrub` at a node. Returns its exit code and its output.
fn scrub(node: &Node) -> (Option<i32>, serde_json::Value) {
    let output = output_of(
        node_command().args(["scrub", "--json", "--node", &node.server.url]),
        &[],
    );
    (
        output.status.code(),
        serde_json::from_slice(&output.stdout).unwrap(),
    )
}

#[test]
fn a_scrub_reads_everything_once_finds_what_rotted_behind_the_nodes_back_and_has_it_replaced() {
    let _world = virtual_time();
    let network = Network::of(2);
    let large = noise(LARGE, 4);
    let small = noise(3000, 5);
    let path = network.nodes[0].upload("large.bin", &large);
    network.nodes[1].upload("small.bin", &small);
    eventually("both hold both", || all_hold(&network.nodes, 2));
    let node = &network.nodes[1];
    let (code, said) = scrub(node);
    assert_eq!(
        (code, said["scrub"]["bad"].as_u64()),
        (Some(0), Some(0)),
        "{said}"
    );
    assert_eq!(
        [&said["scrub"]["blocks"], &said["scrub"]["bytes"]],
        [2, LARGE + 3000]
    );
    flip(&block_file(node), 1 << 20);
    let (code, said) = scrub(node);
    assert_eq!(
        (code, said["scrub"]["bad"].as_u64()),
        (Some(0), Some(1)),
        "{said}"
    );
    assert_eq!(
        [
            &said["damage"]["found"],
            &said["damage"]["replaced"],
            &said["damage"]["missing"]
        ],
        [1, 1, 0]
    );
    assert_eq!(metric(node, "gossip_cdn_scrub_bad"), 1);
    assert_eq!(node.get(&path).body, large);
    assert_eq!(scrub(node).1["scrub"]["bad"], 0);
}

#[test]
fn a_scrub_that_was_interrupted_goes_on_where_it_was() {
    let _world = virtual_time();
    let mut node = Node::start(&["--no-bootstrap", "--rate", "scrub=1KiB"]);
    // The scrub pauses after its first block to keep its pace, whichever block that is.
    for seed in 0..3 {
        node.upload("large.bin", &noise(LARGE, 10 + 2 * seed));
    }
    assert_eq!(node.post_with("/-/scrub", &[], b"").status, 202);
    eventually("it is under way", || {
        node.status()["scrub"]["bytes"].as_u64().unwrap() > 0
    });
    assert_eq!(node.status()["scrub"]["running"], true);
    let begun = node.status()["scrub"]["begun"].clone();
    node.server.kill();
    node.restart_with(&["--no-bootstrap"]);
    eventually("it has ended", || {
        node.status()["scrub"]["running"] == false
    });
    let state = node.status()["scrub"].clone();
    assert_eq!(
        [&state["begun"], &state["blocks"], &state["bad"]],
        [&begun, &serde_json::json!(3), &serde_json::json!(0)]
    );
}
