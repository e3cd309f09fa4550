//! Tests erasure codes: what they save, and that files outlast lost nodes, rotten shards and
//! changes of the code.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::time::Duration;

use gossip_cdn_cluster::{Network, Node, alive, eventually, noise};
use gossip_cdn_world::net::TcpStream;
use gossip_cdn_world::thread::sleep;

use super::backup::{back_up, restore};
use super::compression::text;
use super::damage::{block_file, flip, metric};
use crate::access::closed::{failure, run};
use crate::commands::cli;
use crate::replication::health::listed;
use crate::virtual_time;

const SPACE: u64 = 256 << 20;

/// Waits until the nodes keep so many shards and whole copies, and nothing else.
pub(crate) fn await_pieces(nodes: &[Node], shards: u64, copies: u64) {
    let total = |name| {
        nodes
            .iter()
            .map(|node| node.placement(name).as_u64().unwrap())
            .sum::<u64>()
    };
    eventually(
        &format!("there are {shards} shards and {copies} copies"),
        || total("shards") == shards && total("kept") == shards + copies,
    );
}

fn await_live(node: &Node, count: usize) {
    let live = || {
        node.placement("nodes")
            .as_array()
            .unwrap()
            .iter()
            .filter(|node| node["live"] == true)
            .count()
    };
    eventually(&format!("{count} nodes are live"), || live() == count);
}

fn block_names(node: &Node) -> impl Iterator<Item = gossip_cdn_protocol::ContentHash> {
    let entries = walkdir::WalkDir::new(node.data.join("blocks"))
        .into_iter()
        .flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

fn computed(node: &Node) -> u64 {
    node.status()["transfers"]["shards_computed"]
        .as_u64()
        .unwrap()
}

/// Three nodes with the code 2+1, and the bytes of their object `/app/file`.
fn coded_network() -> (Network, Vec<u8>) {
    coded_network_with(2_500_000)
}

/// Three nodes with the code 2+1, and the bytes of their object `/app/file`, which has that size.
pub(super) fn coded_network_with(size: usize) -> (Network, Vec<u8>) {
    let network = Network::placed(2, &[SPACE; 3]);
    run(&network.nodes[0], &["settings", "code=2+1"]);
    let bytes = noise(size, 1);
    assert_eq!(network.nodes[0].put("/app/file", &bytes).status, 201);
    await_pieces(&network.nodes, 3, 0);
    (network, bytes)
}

/// Removes the cached copies of `/app/file`, so that only its shards are left.
pub(super) fn empty_caches(network: &mut Network, bytes: &[u8]) {
    let name = blake3::hash(bytes).to_string();
    for node in network
        .nodes
        .iter_mut()
        .filter(|node| node.placement("cached_bytes") != 0)
    {
        node.server.terminate();
        std::fs::remove_file(
            node.data
                .join("blocks")
                .join(name.get(..2).unwrap())
                .join(&name),
        )
        .unwrap();
        node.restart();
        eventually("the cache is empty", || {
            node.placement("cached_bytes") == 0 && node.get("/readyz?strong").status == 200
        });
    }
    eventually("all see each other", || {
        network
            .nodes
            .iter()
            .all(|node| alive(node) == network.nodes.len())
    });
}

#[test]
fn files_are_converted_from_copies_to_one_code_to_another_and_back() {
    let _world = virtual_time();
    let network = Network::placed(2, &[SPACE; 4]);
    let first = &network.nodes[0];
    let bodies = [noise(1_200_000, 1), text(900_000, 3), noise(100_000, 5)];
    let paths = bodies.each_ref().map(|body| first.upload("file", body));
    await_pieces(&network.nodes, 0, 6);
    let with_copies = network.total("kept_bytes");
    for (code, shards, copies, percent) in
        [("2+1", 6, 2, 78), ("3+1", 8, 2, 70), ("off", 0, 6, 100)]
    {
        assert!(
            run(first, &["settings", &format!("code={code}")]).contains(&format!("code={code}\n"))
        );
        await_pieces(&network.nodes, shards, copies);
        assert!(
            network.total("kept_bytes") * 100 <= with_copies * percent,
            "{code}"
        );
        eventually("the conversion has ended", || {
            let storage = first.get("/-/health?fresh").json()["storage"].take();
            storage["converting_bytes"] == 0 && storage["may_lose_nodes"] == 1
        });
        for node in &network.nodes {
            for (path, body) in paths.iter().zip(&bodies) {
                assert!(
                    node.get_with(path, &[("Range", "bytes=60000-69999")]).body
                        == body[60_000..70_000]
                );
            }
        }
    }
    assert!(paths.map(|path| network.nodes[3].get(&path).body) == bodies);
}

/// Restarts all nodes, each with the space that `space_of` returns for it. No node runs with its
/// new space while another still runs with its old one.
fn resize(network: &mut Network, space_of: impl Fn(&Node) -> u64) {
    let spaces = Vec::from_iter(network.nodes.iter().map(space_of));
    for node in &mut network.nodes {
        node.server.terminate();
    }
    for (node, space) in network.nodes.iter_mut().zip(&spaces) {
        let space = space.to_string();
        node.restart_with(&["--bootstrap", &network.bootstrap.url, "--space", &space]);
    }

    let knows_new_offers = |node: &Node| {
        let offers = node.placement("nodes");
        let offers = offers.as_array().unwrap();
        let known: u64 = offers
            .iter()
            .filter_map(|offer| offer["space"].as_u64())
            .sum();
        known == spaces.iter().sum::<u64>()
    };
    eventually("the nodes are ready, and know the new offers", || {
        network.nodes.iter().all(|node| {
            node.get("/readyz").status == 200
                && alive(node) == spaces.len()
                && knows_new_offers(node)
        })
    });
}

#[test]
fn a_conversion_on_full_nodes_says_why_it_waits_and_ends_once_there_is_room() {
    const WHY: &str = "cannot be converted, because too few nodes have room";
    let _world = virtual_time();
    let mut network = Network::placed(2, &[SPACE; 3]);
    let bodies = [1, 3, 5, 7, 9, 11].map(|seed| noise(600_000, seed));
    let paths = bodies
        .each_ref()
        .map(|body| network.nodes[0].upload("file", body));
    await_pieces(&network.nodes, 0, 12);
    eventually("the repair has ended", || network.total("open") == 0);
    let kept_bytes = |node: &Node| node.placement("kept_bytes").as_u64().unwrap();
    resize(&mut network, |node| kept_bytes(node) + 100_000);

    let ask = |node: &Node, command: &[&str]| cli::run(cli::at(node), command);
    let first = &network.nodes[0];
    let said = ask(first, &["data", "settings", "code=2+1"]).expect(0).said;
    assert!(
        said.contains(WHY) && !said.contains("now convert"),
        "{said}"
    );
    sleep(Duration::from_secs(70));
    assert_eq!(network.total("shards"), 0);
    for node in &network.nodes {
        for command in ["doctor", "status"] {
            let printed = ask(node, &[command]);
            assert!(printed.text().contains(WHY), "{}", printed.text());
        }
    }

    resize(&mut network, |node| kept_bytes(node) + (2 << 20));
    await_pieces(&network.nodes, 18, 0);
    let first = &network.nodes[0];
    eventually("nothing waits for room", || {
        ["doctor", "status"]
            .iter()
            .all(|command| !ask(first, &[command]).text().contains(WHY))
    });
    assert!(paths.map(|path| first.get(&path).body) == bodies);
}

#[test]
fn a_code_that_the_nodes_cannot_hold_is_refused() {
    let _world = virtual_time();
    let (network, _) = coded_network();
    let node = &network.nodes[0];
    for (setting, why) in [
        ("code=3+1", "needs 4 nodes"),
        ("copies=1", "needs copies=2"),
        ("copies=all", "exclude each other"),
    ] {
        assert!(
            failure(node, &["settings", setting]).contains(why),
            "{setting}"
        );
    }
    assert!(failure(node, &["drain"]).contains("needs 3 nodes"));
    assert!(run(node, &["settings"]).starts_with("copies=2\ncode=2+1\n"));
    assert!(run(node, &["doctor"]).contains("code=2+1") && run(node, &["status"]).contains("2+1"));
    assert_eq!(
        [
            metric(node, "gossip_cdn_shards "),
            metric(node, "gossip_cdn_usable_space_bytes ")
        ],
        [1, 2 * SPACE]
    );
    assert_eq!(node.delete("/app/file").status, 204);
    await_pieces(&network.nodes, 0, 0);
}

#[test]
fn a_block_has_whole_copies_for_as_long_as_a_release_names_it() {
    let _world = virtual_time();
    let (network, bytes) = coded_network();
    network.nodes[0].put("/app/-/files/video", &bytes);
    await_pieces(&network.nodes, 0, 2);
    eventually("the repair has ended", || network.total("open") == 0);
    network.nodes[0].delete("/app/-/files/video");
    await_pieces(&network.nodes, 3, 0);
}

#[test]
fn a_refused_upload_of_existing_bytes_leaves_no_whole_copy() {
    let _world = virtual_time();
    let (network, bytes) = coded_network();
    let wrong_digest = format!("sha-256=:{}=:", "A".repeat(43));
    for node in &network.nodes {
        eventually("the repair has ended", || network.total("open") == 0);
        node.put_with("/app/other", &[("repr-digest", &wrong_digest)], &bytes)
            .problem(400);
        // The status counts the block only after its commit.
        sleep(Duration::from_secs(1));
        await_pieces(&network.nodes, 3, 0);
    }
}

fn received(node: &Node) -> usize {
    let bytes = node.status()["transfers"]["block_bytes_received"].as_u64();
    usize::try_from(bytes.unwrap()).unwrap()
}

#[test]
fn a_first_read_stores_nothing_and_takes_the_own_shard_from_the_disk() {
    let _world = virtual_time();
    let (mut network, bytes) = coded_network();
    empty_caches(&mut network, &bytes);
    for node in &network.nodes {
        let before = received(node);
        assert!(node.get("/app/file").body == bytes);
        let moved = received(node) - before;
        assert!(moved <= bytes.len() * 55 / 100, "{moved} bytes");
        sleep(Duration::from_secs(1));
        assert_eq!(block_names(node).count(), 1);
    }
}

#[test]
fn a_crowd_of_first_readers_moves_a_block_twice() {
    let _world = virtual_time();
    let (mut network, bytes) = coded_network();
    empty_caches(&mut network, &bytes);
    let node = &network.nodes[1];
    let before = received(node);
    gossip_cdn_world::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| assert!(node.get("/app/file").body == bytes));
        }
    });
    // The node's own shard is half of the block.
    let moved = received(node) - before;
    assert!(moved <= bytes.len() * 110 / 100, "{moved} bytes");
    eventually("it is cached", || {
        node.placement("cached_bytes") == bytes.len()
    });
}

#[test]
fn a_download_from_shards_outlasts_an_overwrite() {
    let _world = virtual_time();
    // The file is larger than the buffers between a node and its client.
    let (mut network, bytes) = coded_network_with(16 << 20);
    empty_caches(&mut network, &bytes);
    let mut stream = TcpStream::connect(network.nodes[1].server.authority()).unwrap();
    let request = b"GET /app/file HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    stream.write_all(request).unwrap();
    let mut answer = Vec::new();
    (&stream).take(1000).read_to_end(&mut answer).unwrap();
    assert!(network.nodes[0].put("/app/file", b"new").status < 300);
    sleep(Duration::from_secs(10));
    stream.read_to_end(&mut answer).unwrap();
    assert!(answer.ends_with(&bytes));
}

#[test]
fn a_file_is_read_without_one_node_and_listed_as_lost_without_two() {
    let _world = virtual_time();
    let (mut network, bytes) = coded_network();
    empty_caches(&mut network, &bytes);
    network.nodes.pop();
    let reader = &network.nodes[1];
    assert!(
        reader
            .get_with("/app/file?stale", &[("Range", "bytes=131000-132999")])
            .body
            == bytes[131_000..133_000]
    );
    assert!(reader.get("/app/file?stale").body == bytes);
    // A node that loses all its peers at once doubts its own health, and may suspect them for over
    // a minute.
    await_live(&network.nodes[0], 2);
    network.nodes.pop();
    let last = &network.nodes[0];
    await_live(last, 1);
    last.get("/app/file?stale").problem(503);
    assert!(
        cli::run(cli::at(last), &["doctor"])
            .expect(1)
            .text()
            .contains("too few for code=2+1")
    );
    assert_eq!(
        listed(last, "--lost"),
        BTreeSet::from(["/app/file".to_owned()])
    );
}

#[test]
fn a_rotten_shard_changes_no_answer_and_is_rebuilt() {
    let _world = virtual_time();
    let (mut network, bytes) = coded_network();
    empty_caches(&mut network, &bytes);
    let files = Vec::from_iter(network.nodes.iter().map(block_file));
    for (index, file) in files.iter().enumerate() {
        let intact = std::fs::read(file).unwrap();
        let node = &mut network.nodes[index];
        node.server.terminate();
        flip(file, 1000);
        node.restart();
        eventually("it sees the others", || alive(node) == 3);
        assert!(
            node.get_with("/app/file?stale", &[("Range", "bytes=0-9999")])
                .body
                == bytes[..10_000]
        );
        run(node, &["scrub"]);
        eventually("the shard is rebuilt", || {
            computed(node) == 1 && std::fs::read(file).is_ok_and(|now| now == intact)
        });
        await_pieces(&network.nodes, 3, 0);
    }
}

#[test]
fn a_drained_node_passes_its_shard_on_and_that_of_a_lost_node_is_rebuilt() {
    let _world = virtual_time();
    let (mut network, bytes) = coded_network();
    empty_caches(&mut network, &bytes);
    let all_computed = |network: &Network| network.nodes.iter().map(computed).sum::<u64>();
    let before = all_computed(&network);
    network.add(&["--space", &SPACE.to_string()]);
    eventually("it has joined", || {
        network.nodes[2]
            .placement("nodes")
            .as_array()
            .unwrap()
            .len()
            == 4
    });
    assert!(run(&network.nodes[2], &["drain"]).contains("can be shut down"));
    await_pieces(&network.nodes[2..3], 0, 0);
    await_pieces(&network.nodes, 3, 0);
    assert_eq!(all_computed(&network), before);

    network.nodes.pop();
    run(&network.nodes[2], &["drain", "--undo"]);
    run(&network.nodes[2], &["settings", "away=1s"]);
    // Until the lost node is given up, the returning one may take the place of a live replica, and
    // copy its shard.
    eventually("the lost shard is rebuilt", || {
        let files = Vec::from_iter(network.nodes.iter().flat_map(block_names));
        files.len() == 3 && BTreeSet::from_iter(files).len() == 3
    });
    await_pieces(&network.nodes, 3, 0);
    network.nodes.remove(0);
    assert!(network.nodes[1].get("/app/file?stale").body == bytes);
}

#[test]
fn the_backup_of_one_node_has_whole_files() {
    let _world = virtual_time();
    let (mut network, bytes) = coded_network();
    empty_caches(&mut network, &bytes);
    let folder = tempfile::tempdir().unwrap();
    let [backup, data] = ["backup", "data"].map(|name| folder.path().join(name));
    back_up(&network.nodes[1], &backup, &[]).expect(0);
    drop(network);
    restore(&backup, &data).expect(0);
    assert!(
        Node::start_in(&data, &["--no-bootstrap"])
            .get("/app/file?stale")
            .body
            == bytes
    );
}

#[test]
fn a_local_backup_of_a_coded_network_says_that_it_has_only_shards() {
    let _world = virtual_time();
    let (network, _) = coded_network();
    let folder = tempfile::tempdir().unwrap();
    let says_so = |flags: &[&str]| {
        let ended = back_up(&network.nodes[0], &folder.path().join("backup"), flags);
        ended.expect(0).said.contains("only this node's shards")
    };
    assert!(says_so(&["--local"]) && !says_so(&[]));
}
