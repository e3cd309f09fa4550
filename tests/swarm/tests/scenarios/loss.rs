//! Loses files for good, and checks that the operator learns of exactly those within a minute, and
//! that the advice of `doctor` brings them back. `tests/consistency/loss.py` checks the alert in a
//! real Prometheus.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use gossip_cdn_cluster::peers::Peers;
use gossip_cdn_cluster::{Node, noise};
use gossip_cdn_world::thread;
use gossip_cdn_world::time::Instant;

use crate::doctor::Operator;
use crate::equal_nodes::{
    Files, await_copies, await_gone, command, destroy_from, forget, lost_files, output, put, s3,
    set_copies, start, stop, wait_until,
};
use crate::virtual_time;

/// The time from a loss until the operator must know.
const LIMIT: Duration = Duration::from_secs(60);
/// Small blocks are stored in the database, and large ones as files.
const SIZES: [usize; 3] = [1000, 100_000, 100_000];

/// Returns the metric of the files in that state, once the node has counted them.
fn files_in_state(node: &Node, state: &str) -> Option<usize> {
    let series = format!("gossip_cdn_files{{state=\"{state}\"}} ");
    let metrics = node.read("/metrics").text();
    let count = metrics.lines().find_map(|line| line.strip_prefix(&series));
    count.map(|count| count.parse().unwrap())
}

/// Uploads files, and waits until every node says that they are safe.
fn fill(nodes: &[Node]) -> Files {
    set_copies(nodes, nodes.len().min(2));
    let mut uploaders = nodes.iter().cycle();
    let mut files = Files::new();
    for (number, size) in (0..90).zip(SIZES.into_iter().cycle()) {
        let key = format!("key{number}");
        let content = noise(size, 2 * number);
        let answer = s3(
            uploaders.next().unwrap(),
            "PUT",
            &format!("/{key}"),
            &content,
        );
        assert_eq!(answer.status, 200);
        files.insert(key, content);
    }
    await_copies(nodes);
    for node in nodes {
        wait_until("the node counts all files as safe", || {
            files_in_state(node, "replicated") == Some(files.len())
        });
        output(node, "doctor");
    }
    files
}

/// Checks that each node reports a loss in time, and returns the keys that each one names.
///
/// It reads no object, because a failed read could tell a node what it should find out by itself.
fn await_reports(nodes: &[Node], since: Instant) -> Vec<BTreeSet<String>> {
    let mut named = Vec::new();
    for node in nodes {
        wait_until("doctor reports lost files first", || {
            let ended = command(node, "doctor");
            let report = String::from_utf8(ended.stdout).unwrap();
            ended.status.code() == Some(1) && report.lines().next().unwrap().contains("lost")
        });
        let keys = BTreeSet::from_iter(lost_files(node).into_keys());
        assert!(!keys.is_empty());
        wait_until("the metrics count these files", || {
            files_in_state(node, "lost") == Some(keys.len())
        });
        named.push(keys);
    }
    assert!(since.elapsed() <= LIMIT, "{:?}", since.elapsed());
    named
}

/// Returns the keys whose GET fails. All others must have the right content.
fn failing_keys(node: &Node, files: &Files) -> BTreeSet<String> {
    thread::scope(|scope| {
        let mut reads = Vec::new();
        for key in files.keys() {
            reads.push(scope.spawn(move || s3(node, "GET", &format!("/{key}"), b"")));
        }
        let mut failing = BTreeSet::new();
        for ((key, content), read) in files.iter().zip(reads) {
            let answer = read.join().unwrap();
            if answer.status == 200 {
                assert!(answer.body == *content, "{key}");
            } else {
                failing.insert(key.clone());
            }
        }
        failing
    })
}

#[test]
fn two_of_five_nodes_are_destroyed_with_two_copies() {
    let _world = virtual_time();
    let mut operator = Operator::default();
    let mut nodes = start(&Peers::of(5));
    let files = fill(&nodes);
    let ids = destroy_from(&mut nodes, 3);
    let cause = "no copy on a node or disk that answers";
    operator.hears(&nodes[0], cause, "gossip-cdn member forget");
    await_gone(&nodes[0], &ids);

    let since = Instant::now();
    forget(&nodes[0], &ids);
    let named = await_reports(&nodes, since);
    for node in &nodes {
        operator.hears(node, "lost", "upload the files again");
    }
    for (node, keys) in nodes.iter().zip(&named) {
        assert_eq!(*keys, named[0]);
        assert_eq!(failing_keys(node, &files), *keys);
    }

    for key in &named[0] {
        put(&nodes[0], key, &files[key]);
    }
    operator.sees_cured(&nodes);
}

#[test]
fn the_block_folder_of_a_single_node_is_gone_at_its_start() {
    let _world = virtual_time();
    let mut operator = Operator::default();
    let mut nodes = start(&Peers::of(1));
    let files = fill(&nodes);
    stop(&mut nodes[0]);
    let blocks = nodes[0].data.join("blocks");
    let saved = nodes[0].data.with_file_name("saved");
    fs::rename(&blocks, &saved).unwrap();

    let since = Instant::now();
    nodes[0].restart();
    let named = await_reports(&nodes, since);
    operator.hears(&nodes[0], "gone from this node's disk", "copy them back");
    assert_eq!(failing_keys(&nodes[0], &files), named[0]);

    for entry in walkdir::WalkDir::new(&saved).sort_by_file_name() {
        let from = entry.unwrap().into_path();
        let to = blocks.join(from.strip_prefix(&saved).unwrap());
        if from.is_dir() {
            fs::create_dir_all(to).unwrap();
        } else {
            fs::copy(from, to).unwrap();
        }
    }
    stop(&mut nodes[0]);
    nodes[0].restart();
    operator.sees_cured(&nodes);
}
