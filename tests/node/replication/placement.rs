//! Tests replica placement: only some nodes store each blob, but every node serves it.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::ops::Range;
use std::time::Duration;

use gossip_cdn_cluster::{Network, Node, eventually, node_command, noise, output_of, send};
use gossip_cdn_world::net::TcpStream;
use gossip_cdn_world::thread;

use crate::access::closed::{join, run};
use crate::virtual_time;

const MIB: u64 = 1 << 20;

/// Twelve blobs, half of them files, of 1.2 MB together.
fn upload(node: &Node) -> Vec<(String, Vec<u8>)> {
    let bodies = (0..12).map(|n| noise(if n % 2 == 0 { 1000 } else { 200_000 }, 2 * n + 1));
    bodies
        .map(|body| (node.upload("a.bin", &body), body))
        .collect()
}

fn await_copies(network: &Network, copies: u64) {
    let are_right = || {
        run(&network.nodes[0], &["ls"])
            .matches(&format!(" {copies} cop"))
            .count()
            == 12
    };
    eventually("every blob has its copies", || {
        network.total("kept") == 12 * copies && network.total("short") == 0 && are_right()
    });
}

/// The status line that an upload of that size gets without any byte of its body.
fn answer_to_head(node: &Node, size: u64) -> String {
    let mut stream = TcpStream::connect(node.server.authority()).unwrap();
    write!(
        stream,
        "PUT /large HTTP/1.1\r\nHost: localhost\r\nContent-Length: {size}\r\n\r\n"
    )
    .unwrap();
    BufReader::new(stream).lines().next().unwrap().unwrap()
}

#[test]
fn copies_come_back_after_a_loss_and_a_drain_ends_only_when_others_can_keep_them() {
    let _world = virtual_time();
    let mut network = Network::placed(2, &[64 * MIB; 3]);
    let blobs = upload(&network.nodes[0]);
    await_copies(&network, 2);
    assert!(
        network.nodes[0]
            .put("/b?copies=3", b"b")
            .problem(400)
            .contains("copies=2")
    );

    network.nodes.pop().unwrap().server.terminate();
    eventually("copies are missed", || network.total("short") > 0);
    assert!(
        network
            .nodes
            .iter()
            .any(|node| run(node, &["doctor"]).contains("too few copies"))
    );
    assert_eq!(
        run(&network.nodes[1], &["settings", "away=1s"]).trim(),
        "copies=2\ncode=off\naway=1s\ntrash=7d"
    );
    await_copies(&network, 2);

    let refused = output_of(
        node_command().args(["drain", "--node", &network.nodes[0].server.url]),
        &[],
    );
    assert!(
        refused.status.code() == Some(1)
            && String::from_utf8(refused.stderr)
                .unwrap()
                .contains("settings copies=1")
    );
    network.nodes[0].server.kill();
    network.nodes[0].restart();
    assert!(
        network.nodes[0]
            .put("/b", b"b")
            .problem(507)
            .contains("drained")
    );
    assert!(answer_to_head(&network.nodes[0], 2 * MIB).starts_with("HTTP/1.1 507"));
    run(&network.nodes[0], &["settings", "copies=1", "--yes"]);
    assert!(run(&network.nodes[0], &["drain"]).contains("can be shut down"));
    network.nodes[0].server.kill();
    assert!(
        blobs
            .iter()
            .all(|(path, body)| network.nodes[1].get(path).body == *body)
    );
}

#[test]
fn a_small_node_serves_everything_within_its_space_and_caches_what_is_read() {
    let _world = virtual_time();
    let network = Network::placed(1, &[1 << 50, MIB / 2]);
    let mut blobs = upload(&network.nodes[0]);
    let small = &network.nodes[1];
    let huge = noise(600_000, 99);
    assert!(small.put("/huge", &huge).problem(507).contains("--space"));
    blobs.push((network.nodes[0].upload("huge", &huge), huge));
    network.converge();
    for (path, body) in &blobs {
        assert!(small.get(path).body == *body);
        assert!(small.status()["block_bytes"].as_u64().unwrap() <= MIB / 2);
    }
    for (path, _) in &blobs[..12] {
        eventually("it is cached", || {
            small.get(path).header("cache-status").ends_with("hit")
        });
    }
    assert_eq!(
        (
            small.placement("kept"),
            &small.status()["damage"]["missing"]
        ),
        (0.into(), &0.into())
    );

    let path = small.upload("own", &noise(500_000, 101));
    eventually("the upload has displaced the cache, and moved on", || {
        small.placement("kept") == 0
    });
    assert!(
        network.nodes[0]
            .get(&path)
            .header("cache-status")
            .ends_with("hit")
    );
}

#[test]
fn ranges_of_a_block_are_passed_on_until_they_exceed_its_size() {
    let _world = virtual_time();
    let network = Network::placed(1, &[1 << 50, 256 * MIB]);
    let large = noise(24 << 20, 1);
    let path = network.nodes[0].upload("large", &large);
    let reader = &network.nodes[1];
    network.converge();
    let read = |range: Range<usize>| {
        let answer = reader.get_with(
            &path,
            &[("Range", &format!("bytes={}-{}", range.start, range.end - 1))],
        );
        assert!(answer.body == large[range]);
    };
    [
        5..6,
        20_000_000..20_065_536,
        1_000_001..2_900_000,
        large.len() - 9..large.len(),
    ]
    .into_iter()
    .for_each(read);
    let several = reader.get_with(&path, &[("Range", "bytes=0-9,9000000-9000009")]);
    assert!([0, 9_000_000].iter().all(|at| {
        several
            .body
            .windows(10)
            .any(|window| *window == large[*at..at + 10])
    }));
    read(2_000_000..16_500_000);
    assert_eq!(reader.status()["transfers"]["block_bytes_received"], 0);
    read(7_000_000..7_500_000);
    eventually("the first block is cached", || {
        reader.placement("cached_bytes") == 16 * MIB
    });
}

fn received(node: &Node) -> u64 {
    node.status()["transfers"]["block_bytes_received"]
        .as_u64()
        .unwrap()
}

#[test]
fn a_file_is_passed_on_at_its_first_read_and_cached_at_its_second() {
    let _world = virtual_time();
    let network = Network::placed(1, &[1 << 50, 256 * MIB]);
    let reader = &network.nodes[1];
    for (size, seed) in [(1000, 1), (200_000, 3), (20 << 20, 5)] {
        let bytes = noise(size, seed);
        let path = network.nodes[0].upload("file", &bytes);
        network.converge();
        let before = reader.placement("cached_bytes").as_u64().unwrap();
        let received_before = received(reader);
        let first = reader.get(&path);
        assert!(first.body == bytes);
        assert_eq!(first.header("cache-status"), "gossip-cdn; fwd=uri-miss");
        assert_eq!(received(reader), received_before);

        assert!(reader.get(&path).body == bytes);
        eventually("it is cached", || {
            reader.placement("cached_bytes") == before + size as u64
        });
        assert_eq!(reader.get(&path).header("cache-status"), "gossip-cdn; hit");
    }
}

#[test]
fn a_node_without_room_passes_on_a_large_blob_to_more_readers_than_can_read_ahead() {
    let _world = virtual_time();
    let network = Network::placed(1, &[1 << 50, MIB]);
    let large = noise((12 << 20) + 5, 1);
    let url = network.nodes[1].url(&network.nodes[0].upload("large", &large));
    network.converge();
    thread::scope(|scope| {
        (0..6).for_each(|_| _ = scope.spawn(|| assert!(send("GET", &url, &[], None).body == large)))
    });
}

#[test]
fn a_passed_on_download_outlasts_the_restart_of_its_only_holder() {
    let _world = virtual_time();
    let mut network = Network::placed(1, &[1 << 50, MIB]);
    let large = noise(32 << 20, 1);
    let path = network.nodes[0].upload("large", &large);
    network.converge();
    let mut stream = TcpStream::connect(network.nodes[1].server.authority()).unwrap();
    let mut answer = Vec::new();
    write!(
        stream,
        "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
    )
    .unwrap();
    (&stream).take(MIB).read_to_end(&mut answer).unwrap();
    network.nodes[0].server.kill();
    let reading = thread::spawn(move || stream.read_to_end(&mut answer).map(|_| answer));
    thread::sleep(Duration::from_secs(1));
    network.nodes[0].restart();
    assert!(reading.join().unwrap().unwrap().ends_with(&large));
}

#[test]
fn a_passed_on_download_goes_on_after_its_client_has_paused() {
    let _world = virtual_time();
    let network = Network::placed(1, &[1 << 50, MIB]);
    let large = noise(32 << 20, 1);
    let path = network.nodes[0].upload("large", &large);
    let reader = &network.nodes[1];
    network.converge();
    let mut stream = TcpStream::connect(reader.server.authority()).unwrap();
    let mut answer = Vec::new();
    write!(
        stream,
        "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
    )
    .unwrap();
    (&stream).take(4 * MIB).read_to_end(&mut answer).unwrap();
    // Chunks that were read ahead are dropped after two seconds.
    thread::sleep(Duration::from_secs(4));
    stream.read_to_end(&mut answer).unwrap();
    assert!(answer.ends_with(&large));
}

#[test]
fn a_guest_publishes_no_more_than_it_gives_and_changes_no_setting() {
    let _world = virtual_time();
    let founder = Node::start(&["--closed"]);
    let mut ada = join(&run(&founder, &["invite", "--owner", "ada"]));
    ada.server.kill();
    ada.restart_with(&["--space", "10kB"]);
    eventually("she has both offers", || {
        ada.placement("nodes").as_array().unwrap().len() == 2
    });
    let first = ada.upload("a", &noise(3000, 1));
    assert!(
        ada.write("/b", &noise(3000, 3))
            .problem(507)
            .contains("12000 bytes")
    );
    ada.as_admin("DELETE", &first);
    ada.upload("b", &noise(3000, 3));
    assert!(
        ada.as_admin("POST", "/-/placement?copies=1")
            .problem(403)
            .contains("founder")
    );
}

#[test]
fn a_repair_pauses_inside_a_blob_but_delays_neither_uploads_nor_readers() {
    let _world = virtual_time();
    let mut network = Network::placed(2, &[64 * MIB, 0, 0]);
    let large = noise(16 << 20, 1);
    let path = network.nodes[0].upload("large", &large);
    network.converge();
    network.nodes[1].server.kill();
    // At this rate, the first part of 4 MiB is worth an hour.
    network.nodes[1].restart_with(&[
        "--bootstrap",
        &network.bootstrap.url,
        "--space",
        "64MiB",
        "--rate",
        "repair=1kB",
    ]);
    let received = || {
        network.nodes[1].status()["transfers"]["block_bytes_received"]
            .as_u64()
            .unwrap()
    };
    eventually("the first part has come", || received() > 4 * MIB);

    assert_eq!(
        network.nodes[0]
            .put("/new?copies=2", &noise(200_000, 3))
            .status,
        201
    );
    assert!(received() < 5 * MIB);
    assert!(network.nodes[1].get(&path).body == large);
    eventually("the reader has ended the repair", || {
        network.nodes[1].placement("kept") == 2
    });
}
