//! Tests that overwriting a key never fails a read of it at another node.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::time::Duration;

use gossip_cdn_cluster::{Answer, Network, Node, eventually, noise};
use gossip_cdn_world::net::TcpStream;
use gossip_cdn_world::thread;

use crate::virtual_time;

const MIB: u64 = 1 << 20;
const KEY: &str = "/hot/latest";
/// With this header, an open node answers as S3.
const S3: (&str, &str) = ("x-amz-content-sha256", "UNSIGNED-PAYLOAD");
const WRITES: u8 = 60;

/// The content of a version. Its first byte and its length both tell its number.
fn version(number: u8) -> Vec<u8> {
    vec![number; 200_000 + usize::from(number)]
}

fn write(node: &Node, number: u8) {
    let answer = node.put_with(
        KEY,
        &[("content-type", &format!("application/v{number}"))],
        &version(number),
    );
    assert!(answer.status < 300, "{}", answer.text());
}

/// Checks that the headers and the body are those of one version, without its first `skipped`
/// bytes.
fn assert_one_version(answer: &Answer, skipped: usize) {
    assert_eq!(
        answer.status,
        if skipped == 0 { 200 } else { 206 },
        "{}",
        answer.text()
    );
    let number = answer.body[0];
    let whole = version(answer.body[0]);
    assert!(answer.body == whole[skipped..]);
    assert_eq!(
        answer.header("content-type"),
        format!("application/v{number}")
    );
    if skipped > 0 {
        assert_eq!(
            answer.header("content-range"),
            format!("bytes {skipped}-{}/{}", whole.len() - 1, whole.len())
        );
    }
}

/// Reads the key in every way. With `may_copy`, also copies it.
fn read(node: &Node, may_copy: bool) {
    for api in [&[][..], &[S3]] {
        assert_one_version(&node.get_with(KEY, api), 0);
        assert_one_version(
            &node.get_with(KEY, &[api, &[("range", "bytes=70000-")]].concat()),
            70_000,
        );
    }
    let zip = node.get("/hot/?zip");
    assert!(
        zip.status == 200 && zip.body.len() > 200_000,
        "{}: {}",
        zip.status,
        String::from_utf8_lossy(&zip.body)
    );
    if may_copy {
        let target = format!("/copies/{}", node.id());
        let copied = node.put_with(&target, &[S3, ("x-amz-copy-source", KEY)], b"");
        assert_eq!(copied.status, 200, "{}", copied.text());
        assert_one_version(&node.get(&target), 0);
    }
}

/// Overwrites the key at the first node, at most 20 times a second, while each other node reads it.
fn overwrite_while_others_read(network: &Network) {
    let (writer, readers) = network.nodes.split_first().unwrap();
    assert_eq!(writer.put_with("/copies", &[S3], b"").status, 200);
    write(writer, 0);
    network.converge();
    thread::scope(|scope| {
        let writing = scope.spawn(|| {
            for number in 1..=WRITES {
                thread::scope(|scope| {
                    scope.spawn(|| write(writer, number));
                    thread::sleep(Duration::from_millis(50));
                });
            }
        });
        let writing = std::sync::Arc::new(writing);
        for (place, node) in readers.iter().enumerate() {
            let writing = std::sync::Arc::clone(&writing);
            scope.spawn(move || {
                read(node, place == 0);
                while !writing.is_finished() {
                    read(node, place == 0);
                }
            });
        }
    });
}

#[test]
fn a_hot_key_is_read_without_errors_at_replicas_at_other_nodes_and_at_a_node_that_cannot_cache() {
    let _world = virtual_time();
    overwrite_while_others_read(&Network::placed(
        2,
        &[256 * MIB, 256 * MIB, 256 * MIB, 100_000],
    ));
}

#[test]
fn a_hot_key_is_read_without_errors_where_every_node_keeps_everything() {
    let _world = virtual_time();
    overwrite_while_others_read(&Network::of(3));
}

#[test]
fn a_slow_download_outlives_an_overwrite_at_a_replica_and_at_a_node_that_passes_it_on() {
    let _world = virtual_time();
    // The file is larger than the buffers between a node and its client.
    let network = Network::placed(1, &[1 << 50, MIB]);
    let old = noise(24 << 20, 1);
    assert_eq!(network.nodes[0].put(KEY, &old).status, 201);
    network.converge();
    let begin = |node: &Node| {
        let mut stream = TcpStream::connect(node.server.authority()).unwrap();
        write!(
            stream,
            "GET {KEY} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n"
        )
        .unwrap();
        let mut stream = BufReader::new(stream);
        let head: Vec<_> = stream
            .by_ref()
            .lines()
            .map(Result::unwrap)
            .take_while(|line| !line.is_empty())
            .collect();
        assert!(head[0].starts_with("HTTP/1.1 200"), "{head:?}");
        stream
    };
    let downloads: Vec<_> = network.nodes.iter().map(begin).collect();
    write(&network.nodes[0], 1);
    eventually("both nodes serve the new version", || {
        network
            .nodes
            .iter()
            .all(|node| node.get(KEY).body == version(1))
    });
    for mut download in downloads {
        let mut body = Vec::new();
        download.read_to_end(&mut body).unwrap();
        assert!(body == old, "{} of {} bytes", body.len(), old.len());
    }
}

#[test]
fn a_reader_whose_version_is_gone_gets_the_new_one_with_its_own_headers_and_conditions() {
    let _world = virtual_time();
    // The first version fits only the holder. The third node completes the majority while the
    // holder is frozen.
    let mut network = Network::placed(1, &[1 << 50, MIB, MIB]);
    assert_eq!(network.nodes[0].put(KEY, &noise(2 << 20, 1)).status, 201);
    network.converge();
    let [holder, reader, _] = &mut network.nodes[..] else {
        panic!("there are three nodes")
    };
    let reader = &*reader;
    let old_tag = holder.head(KEY).header("etag").to_owned();
    // The readers wait for the frozen holder until their version is overwritten.
    holder.server.signal("STOP");
    thread::scope(|scope| {
        let range = ("range", "bytes=70000-");
        scope.spawn(move || assert_one_version(&reader.get_with(KEY, &[range]), 70_000));
        scope.spawn(move || assert_one_version(&reader.get_with(KEY, &[S3, range]), 70_000));
        scope.spawn(|| assert_eq!(reader.get_with(KEY, &[("if-match", &old_tag)]).status, 412));
        scope.spawn(|| {
            assert_eq!(
                reader.get_with(KEY, &[S3, ("if-match", &old_tag)]).status,
                412
            )
        });
        let is_reading = || {
            reader
                .get("/metrics")
                .text()
                .contains("gossip_cdn_pool_used{pool=\"requests\"} 5")
        };
        eventually("the four requests and this one are in progress", is_reading);
        write(reader, 1);
        holder.server.kill();
    });
}

#[test]
fn overwritten_bytes_make_way_for_uploads() {
    let _world = virtual_time();
    let network = Network::placed(1, &[MIB, 0]);
    let stored = || {
        let bytes = |name| network.nodes[0].placement(name).as_u64().unwrap();
        bytes("kept_bytes") + bytes("trash_bytes")
    };
    let mut most = 0;
    for number in 0..12 {
        write(&network.nodes[0], number);
        eventually("the other node relays the version", || {
            network.nodes[1].get(KEY).body == version(number)
        });
        most = stored().max(most);
    }
    assert!(most <= MIB);
    assert!(most > 400_000, "some have stayed");
}
