//! Tests that a node leaves without failed requests or lost files, whether it is stopped or
//! drained.

mod majority;

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::time::Duration;

use gossip_cdn_cluster::{Answer, Network, Node, Start, alive, eventually, noise, send};
use gossip_cdn_world::net::TcpStream;
use gossip_cdn_world::thread;

use crate::commands::cli::run;
use crate::commands::middleman::{Hold, Middleman};
use crate::virtual_time;

fn is_stopping(node: &Node) -> bool {
    node.get("/readyz").text().contains("stopping")
}

/// A request to the S3 API for the key `app/key`. A node without credentials accepts it unsigned.
fn s3(node: &str, method: &str, query: &str, body: &[u8]) -> Answer {
    send(
        method,
        &format!("{node}/app/key?{query}"),
        &[],
        (method != "GET").then_some(body),
    )
}

/// Begins a multipart upload that only this node can complete, and returns the query that names it.
fn begin_upload(node: &Node) -> String {
    eventually("the bucket exists", || {
        node.put("/-/buckets/app?consistency=eventual", b"").status < 300
    });
    let created = s3(&node.server.url, "POST", "uploads", b"").text();
    format!(
        "uploadId={}",
        created
            .split("UploadId>")
            .nth(1)
            .unwrap()
            .trim_end_matches("</")
    )
}

fn put_part(node: &str, upload: &str, number: u16, bytes: &[u8]) -> Answer {
    s3(node, "PUT", &format!("{upload}&partNumber={number}"), bytes)
}

fn complete(node: &Node, upload: &str, part: &Answer) -> Answer {
    let part = format!(
        "<Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part>",
        part.header("etag")
    );
    s3(
        &node.server.url,
        "POST",
        upload,
        format!("<CompleteMultipartUpload>{part}</CompleteMultipartUpload>").as_bytes(),
    )
}

/// A node with an upload that its only peer has begun to fetch, but cannot finish until the relay
/// is released.
fn with_sole_copy(log: &Path, bytes: &[u8]) -> (Node, Node, Middleman, String) {
    let start = Start {
        flags: vec!["--no-bootstrap".into()],
        log: Some(log.to_owned()),
        ..Start::default()
    };
    let mut source = Node::start_with(start);
    let peer = Node::alone();
    let relay = Middleman::start(&source, Hold::After(1 << 20));
    source.server.kill();
    source.restart_with(&["--no-bootstrap", "--advertise", &relay.url]);
    // The upload comes first, because it would be pushed to a known peer.
    let path = source.upload("large.bin?copies=1", bytes);
    source.introduce(&peer);
    eventually("the bytes are on their way", || relay.is_holding());
    (source, peer, relay, path)
}

#[test]
fn a_node_that_a_balancer_checks_fails_the_check_and_serves_on() {
    let _world = virtual_time();
    let mut node = Node::alone();
    for _ in 0..3 {
        thread::sleep(Duration::from_secs(1));
        assert_eq!(node.get("/readyz").status, 200);
    }
    node.server.signal("TERM");
    eventually("the check fails", || is_stopping(&node));
    node.upload("a.txt", b"a");
    assert!(node.server.terminate().success());
}

#[test]
fn a_stopping_node_finishes_its_requests_and_refuses_new_ones() {
    let _world = virtual_time();
    let mut node = Node::alone();
    let mut upload = TcpStream::connect(node.server.authority()).unwrap();
    upload
        .write_all(b"PUT /app/key HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\na")
        .unwrap();
    eventually("the upload has begun", || {
        node.get("/metrics")
            .text()
            .contains("gossip_cdn_pool_used{pool=\"uploads\"} 1")
    });
    node.server.signal("TERM");
    eventually("new requests are refused", || {
        node.get("/blobs").status == 503
    });
    upload.write_all(b"b").unwrap();
    assert_eq!(
        BufReader::new(upload).lines().next().unwrap().unwrap(),
        "HTTP/1.1 201 Created"
    );
    assert!(node.server.ended().success());
}

#[test]
fn a_stopping_node_serves_its_peer_until_its_last_upload_is_copied() {
    let _world = virtual_time();
    let log = tempfile::NamedTempFile::new().unwrap();
    let bytes = noise(24 << 20, 1);
    let (mut source, peer, relay, path) = with_sole_copy(log.path(), &bytes);
    source.server.signal("TERM");
    eventually("it is stopping", || is_stopping(&source));
    relay.release();
    assert!(source.server.ended().success());
    assert!(peer.get(&path).body == bytes);
    assert!(
        !std::fs::read_to_string(log.path())
            .unwrap()
            .contains("no other live node")
    );
}

#[test]
fn a_stopping_node_logs_the_files_that_only_it_has() {
    let _world = virtual_time();
    let log = tempfile::NamedTempFile::new().unwrap();
    let (mut source, peer, _relay, _) = with_sole_copy(log.path(), &noise(4 << 20, 1));
    drop(peer);
    assert!(source.server.terminate().success());
    let said = std::fs::read_to_string(log.path()).unwrap();
    assert!(
        said.contains("keep this node's data folder") && said.contains("files=1 bytes=4194304"),
        "{said}"
    );
}

#[test]
fn a_part_waits_for_the_node_of_its_upload_until_that_node_is_forgotten() {
    let _world = virtual_time();
    let mut network = Network::voting(3);
    let upload = begin_upload(&network.nodes[2]);
    let abandoned = begin_upload(&network.nodes[2]);
    let [node, _, home] = &mut network.nodes[..] else {
        unreachable!()
    };
    assert!(home.server.terminate().success());
    let part = thread::scope(|scope| {
        let sending = scope.spawn(|| put_part(&node.server.url, &upload, 1, b"part"));
        eventually("the part waits", || {
            node.get("/metrics")
                .text()
                .contains("gossip_cdn_pool_used{pool=\"uploads\"} 1")
        });
        home.restart();
        sending.join().unwrap()
    });
    assert_eq!(part.status, 200, "{}", part.text());
    eventually("the upload completes", || {
        complete(node, &upload, &part).status == 200
    });
    assert!(home.server.terminate().success());
    eventually("it is forgotten", || {
        alive(node) == 2 && node.delete(&format!("/-/members/{}", home.id())).status == 204
    });
    for method in ["GET", "DELETE"] {
        assert!(
            s3(&node.server.url, method, &abandoned, b"")
                .text()
                .contains("NoSuchUpload"),
            "{method}"
        );
    }
}

#[test]
fn parts_count_for_the_space_and_end_with_their_bucket() {
    let _world = virtual_time();
    let node = Node::start(&["--no-bootstrap", "--space", "3MiB"]);
    let url = &node.server.url;
    let bytes = noise(2 << 20, 1);
    let upload = begin_upload(&node);
    assert_eq!(
        [1, 2].map(|number| put_part(url, &upload, number, &bytes).status),
        [200, 507]
    );
    node.put("/loose.bin", &bytes).problem(507);
    assert_eq!(
        [
            node.delete("/-/buckets/app").status,
            node.put("/-/buckets/app?consistency=eventual", b"").status
        ],
        [204, 201]
    );
    assert!(!node.get("/app?uploads").text().contains("<Upload>"));
    assert!(
        put_part(url, &upload, 2, b"x")
            .text()
            .contains("NoSuchUpload")
    );
    eventually("the parts are freed", || node.status()["block_bytes"] == 0);
    // This object and its part together would exceed the space.
    let upload = begin_upload(&node);
    let completed = complete(&node, &upload, &put_part(url, &upload, 1, &bytes));
    assert_eq!(completed.status, 200, "{}", completed.text());
}

#[test]
fn a_drain_names_unfinished_uploads_and_damaged_files() {
    let _world = virtual_time();
    let network = Network::placed(1, &[1 << 50, 1 << 24]);
    let node = &network.nodes[0];
    let url = &network.nodes[0].server.url;
    let upload = begin_upload(node);
    let path = node.upload("a.bin", &noise(200_000, 1));
    assert!(
        run(url, &["drain"])
            .expect(1)
            .said
            .contains("1 unfinished multipart upload")
    );
    assert_eq!(
        put_part(url, &upload, 1, b"the node is not drained").status,
        200
    );
    let files = walkdir::WalkDir::new(node.data.join("blocks"))
        .into_iter()
        .flatten()
        .filter(|entry| entry.file_type().is_file());
    for file in files {
        std::fs::write(file.path(), noise(200_000, 2)).unwrap();
    }
    assert!(
        run(url, &["drain", "--force"])
            .expect(1)
            .said
            .contains("1 file could not be moved")
    );
    assert_eq!(node.delete(&path).status, 204);
    assert!(
        run(url, &["drain", "--force"])
            .expect(0)
            .text()
            .contains("ends 1 unfinished multipart upload")
    );
    assert_eq!(s3(url, "DELETE", &upload, b"").status, 204);
    assert!(
        run(url, &["drain"])
            .expect(0)
            .text()
            .contains("can be shut down")
    );
}
