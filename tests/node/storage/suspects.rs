//! Tests files of which no copy, or too few shards, are intact: their good parts are kept, served
//! and combined.

use std::time::Duration;

use gossip_cdn_cluster::{Network, Node, eventually, noise};
use gossip_cdn_world::thread;

use super::damage::{all_hold, block_file, block_in, damage, flip};
use super::shards::{await_pieces, coded_network_with, empty_caches};
use crate::commands::cli;
use crate::virtual_time;

const SIZE: usize = 6 << 20;

/// Lets a node find all its damage, without waiting for a repair.
fn scrub(node: &Node) {
    assert_eq!(node.post_with("/-/scrub", &[], b"").status, 202);
    eventually("the scrub has ended", || {
        node.status()["scrub"]["running"] == false
    });
}

/// Whether a node has no suspect, and each of its block files has the hash in its name.
fn is_intact(node: &Node) -> bool {
    let entries = walkdir::WalkDir::new(node.data.join("blocks"))
        .into_iter()
        .flatten();
    let mut files = entries.filter(|entry| entry.file_name().len() == 64);
    damage(node, "suspect") == 0
        && files.all(|file| {
            block_in(file.path())
                .is_some_and(|bytes| file.file_name() == blake3::hash(&bytes).to_hex().as_str())
        })
}

fn await_repair(nodes: &[Node]) {
    for node in nodes {
        scrub(node);
    }
    eventually("all pieces are repaired", || nodes.iter().all(is_intact));
}

#[test]
fn a_file_whose_shards_are_damaged_in_different_stripes_is_read_and_repaired() {
    let _world = virtual_time();
    for (size, offsets) in [
        (SIZE, &[100_000, 2_900_000][..]),
        (500_000, &[10, 100_000, 200_000]),
    ] {
        let (mut network, bytes) = coded_network_with(size);
        empty_caches(&mut network, &bytes);
        for (node, offset) in network.nodes.iter().zip(offsets) {
            flip(&block_file(node), *offset);
        }
        for node in &network.nodes {
            let answer = node.get("/app/file");
            assert!(answer.body == bytes, "{size}: status {}", answer.status);
        }
        await_repair(&network.nodes);
        await_pieces(&network.nodes, 3, 0);
    }
}

#[test]
fn a_file_whose_copies_are_damaged_in_different_groups_is_repaired_whether_it_is_read_or_not() {
    let _world = virtual_time();
    for (size, is_read) in [(2_500_000, true), (2_500_000, false), (500_000, true)] {
        let network = Network::of(2);
        let bytes = noise(size, 1);
        let path = network.nodes[0].upload("file", &bytes);
        eventually("both hold it", || all_hold(&network.nodes, 1));
        // These neighbouring groups are in one stripe.
        flip(&block_file(&network.nodes[0]), 300_000);
        flip(&block_file(&network.nodes[1]), 320_000);
        if is_read {
            assert!(
                network
                    .nodes
                    .iter()
                    .all(|node| node.get(&path).body == bytes),
                "{size}"
            );
        }
        await_repair(&network.nodes);
        assert!(all_hold(&network.nodes, 1));
    }
}

#[test]
fn a_single_node_serves_a_file_whose_tree_is_damaged_and_computes_the_tree_again() {
    let _world = virtual_time();
    let node = Node::alone();
    let bytes = noise(SIZE, 1);
    let path = node.upload("file", &bytes);
    let file = block_file(&node);
    let intact = std::fs::read(&file).unwrap();
    flip(&file, SIZE as u64 + 3);
    assert!(node.get(&path).body == bytes);
    eventually("the copy counts again", || damage(&node, "replaced") == 1);
    assert!(std::fs::read(&file).unwrap() == intact);
}

#[test]
fn the_only_copy_of_a_file_serves_every_good_group_and_is_not_called_lost() {
    let _world = virtual_time();
    let mut node = Node::alone();
    let bytes = noise(SIZE, 1);
    let path = node.upload("file", &bytes);
    let bad_group = (3 << 20) + 16_384..(3 << 20) + 32_768;
    flip(&block_file(&node), bad_group.start as u64);
    scrub(&node);
    for good in [0..100, 3_000_000..bad_group.start, bad_group.end..SIZE] {
        let answer = node.get_with(
            &path,
            &[("range", &format!("bytes={}-{}", good.start, good.end - 1))],
        );
        assert!(
            answer.body == bytes[good.clone()],
            "{good:?}: status {}",
            answer.status
        );
    }
    let refusal = node.get(&path);
    assert!(
        refusal.status == 503
            && refusal.text().contains("damaged")
            && !refusal.text().contains("delete")
    );
    eventually("it counts as damaged", || {
        node.get("/-/health?fresh").json()["files"]["damaged"] == 1
    });
    let advice = cli::run(cli::at(&node), &["doctor"])
        .expect(1)
        .text()
        .to_owned();
    assert!(
        advice.contains("The only file is damaged") && !advice.contains("delete them"),
        "{advice}"
    );

    node.server.kill();
    flip(&block_file(&node), bad_group.start as u64);
    node.restart();
    eventually("the copy counts again", || is_intact(&node));
    assert!(node.get(&path).body == bytes);
}

#[test]
fn the_command_line_names_the_damage_and_repairs_it_with_an_unchanged_file() {
    let _world = virtual_time();
    let node = Node::alone();
    let folder = tempfile::tempdir().unwrap();
    let bytes = noise(500_000, 1);
    std::fs::write(folder.path().join("file"), &bytes).unwrap();
    let put = ["put", folder.path().to_str().unwrap(), "--to", "app"];
    cli::run(cli::at(&node), &put).expect(0);
    flip(&block_file(&node), 9);
    scrub(&node);
    eventually("it counts as damaged", || {
        node.get("/-/health?fresh").json()["files"]["damaged"] == 1
    });
    assert!(
        cli::run(cli::at(&node), &["get", "app/file", "-o", "-"])
            .expect(1)
            .said
            .contains("damaged in all its copies")
    );
    cli::run(cli::at(&node), &put).expect(0);
    assert!(node.get("/app/file").body == bytes && is_intact(&node));
}

#[test]
fn a_damaged_version_is_not_called_unknown_if_its_key_is_overwritten_during_the_read() {
    let _world = virtual_time();
    // With this header, an open node answers as S3.
    let s3 = [("x-amz-content-sha256", "UNSIGNED-PAYLOAD")];
    let node = Node::alone();
    let versioning = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    assert_eq!(node.put_with("/app", &s3, b"").status, 200);
    assert_eq!(
        node.put_with("/app?versioning", &s3, versioning).status,
        200
    );
    let first = node.put_with("/app/file", &s3, &noise(100_000, 1));
    let version = format!("/app/file?versionId={}", first.header("x-amz-version-id"));
    flip(&block_file(&node), 0);
    scrub(&node);

    // A read that finds no bytes waits a moment for a newer version of its record.
    let answer = thread::scope(|scope| {
        let reading = scope.spawn(|| node.get_with(&version, &s3));
        thread::sleep(Duration::from_millis(100));
        assert_eq!(node.put_with("/app/file", &s3, b"second").status, 200);
        reading.join().unwrap()
    });
    assert_eq!(answer.status, 503, "{}", answer.text());
}
