//! Tests that blocks are compressed on disk, and that no client can tell.

use gossip_cdn_cluster::{Network, Node, eventually, noise};

use crate::access::closed::run;
use crate::virtual_time;

/// Bytes that shrink to about half.
pub(crate) fn text(length: usize, seed: u64) -> Vec<u8> {
    noise(length, seed)
        .into_iter()
        .map(|byte| b'a' + byte % 16)
        .collect()
}

fn stored(node: &Node) -> u64 {
    node.status()["block_bytes"].as_u64().unwrap()
}

#[test]
fn a_compressed_file_has_its_plain_bytes_and_digests_at_every_node() {
    let _world = virtual_time();
    let network = Network::placed(1, &[1 << 50, 1 << 30, 1 << 18]);
    let folder = tempfile::tempdir().unwrap();
    let download = folder.path().join("download");
    // The second block of the larger file does not shrink.
    for body in [
        text(700_000, 1),
        [text(16 << 20, 3), noise(400_000, 5)].concat(),
    ] {
        let written = network.nodes[0]
            .put_with("/log", &[("Accept", "application/json")], &body)
            .json();
        assert_eq!(
            (&written["size"], &written["blake3"]),
            (&body.len().into(), &blake3::hash(&body).to_string().into())
        );
        assert!(stored(&network.nodes[0]) < body.len() as u64 * 2 / 3);
        let id = written["id"].as_str().unwrap();
        network.converge();
        for node in &network.nodes {
            for range in [5..6, 262_000..263_000, body.len() - 500_000..body.len()] {
                let answer = node.get_with(
                    &format!("/blobs/{id}"),
                    &[("Range", &format!("bytes={}-{}", range.start, range.end - 1))],
                );
                assert!(answer.body == body[range]);
            }
            run(node, &["get", id, "--output", download.to_str().unwrap()]);
            assert!(std::fs::read(&download).unwrap() == body);
            std::fs::remove_file(&download).unwrap();
        }
    }
}

#[test]
fn a_compressed_object_of_a_strong_bucket_reaches_all_nodes_even_if_it_becomes_tiny() {
    let _world = virtual_time();
    let network = Network::voting(3);
    run(&network.nodes[0], &["bucket", "make", "logs"]);
    for body in [vec![0; 1 << 20], text(1 << 20, 1)] {
        assert!(network.nodes[0].put("/logs/today", &body).status < 300);
        for node in &network.nodes {
            eventually("the node has the object", || {
                node.get("/logs/today").body == body
            });
        }
    }
}

#[test]
fn small_files_random_files_releases_and_buckets_without_compression_stay_plain() {
    let _world = virtual_time();
    let node = Node::alone();
    for bucket in ["logs", "plain"] {
        run(&node, &["bucket", "make", bucket]);
    }
    assert!(
        run(&node, &["bucket", "set", "plain", "--compression", "false"])
            .contains("compression=false")
    );
    let log = text(300_000, 1);
    for (path, body) in [
        ("/logs/small", &text(200_000, 3)),
        ("/logs/random", &noise(300_000, 5)),
        ("/logs/-/files/script.js", &text(300_000, 7)),
        ("/plain/log", &log),
    ] {
        let before = stored(&node);
        assert_eq!(node.put(path, body).status, 201);
        assert_eq!(stored(&node) - before, body.len() as u64, "{path}");
    }
    let before = stored(&node);
    assert_eq!(
        node.put("/logs/log", &log).header("etag"),
        node.get("/plain/log").header("etag")
    );
    assert!((1..200_000).contains(&(stored(&node) - before)));
}
