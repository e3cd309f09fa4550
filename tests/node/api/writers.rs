//! Tests that uploads below the minimum rate are aborted, while slow but steady uploads succeed.

use std::io::{ErrorKind, Read as _, Write as _};
use std::time::Duration;

use gossip_cdn_cluster::{Node, eventually, noise};
use gossip_cdn_world::net::TcpStream;
use gossip_cdn_world::thread;
use gossip_cdn_world::time::Instant;

use crate::virtual_time;

/// Begins an upload that announces more than it will send.
fn begin(node: &Node, request: &str, first: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(node.server.authority()).unwrap();
    write!(
        stream,
        "{request} HTTP/1.1\r\nhost: {}\r\n",
        node.server.authority()
    )
    .unwrap();
    stream.write_all(first).unwrap();
    stream
        .set_read_timeout(Some(Duration::from_millis(200)))
        .unwrap();
    stream
}

/// Reads what the node has sent meanwhile. Returns whether the connection is closed.
fn heard(stream: &mut TcpStream, answer: &mut Vec<u8>) -> bool {
    let mut piece = [0; 4096];
    match stream.read(&mut piece) {
        Ok(0) => true,
        Ok(count) => {
            answer.extend_from_slice(&piece[..count]);
            false
        }
        Err(error) => !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut),
    }
}

fn stalled(node: &Node) -> u64 {
    let text = node.get("/metrics").text();
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix("gossip_cdn_bodies_stalled_total "))
        .unwrap();
    line.parse().unwrap()
}

#[test]
fn writers_that_dribble_are_cut_and_leave_nothing_behind() {
    let node = Node::start(&[
        "--no-bootstrap",
        "--client-idle",
        "3",
        "--rate",
        "min-upload=1000",
    ]);
    // Once the node has answered, all its threads have opened the files that they need.
    node.upload("first", b"first");
    let files = || {
        std::fs::read_dir(format!("/proc/{}/fd", node.server.pid()))
            .unwrap()
            .count()
    };
    let before = files();
    // The body is large enough that the node has begun a file.
    let body = [
        b"content-length: 100000000\r\n\r\n".to_vec(),
        noise(5 << 20, 1),
    ]
    .concat();
    let chunked = b"transfer-encoding: chunked\r\n\r\n5\r\nhello\r\n";
    let form =
        b"content-type: multipart/form-data; boundary=B\r\ncontent-length: 1000\r\n\r\n--B\r\n";
    let start = Instant::now();
    let mut writers = [
        (begin(&node, "PUT /dribbles.bin", &body), &b"x"[..]),
        (begin(&node, "POST /blobs", chunked), b"1\r\nx\r\n"),
        (begin(&node, "POST /blobs", form), b"-"),
        (begin(&node, "POST /-/messages", chunked), b"1\r\nx\r\n"),
    ]
    .map(|(stream, drop)| (stream, drop, Vec::new()));
    for (stream, drop, answer) in &mut writers {
        while !heard(stream, answer) {
            assert!(
                start.elapsed() < Duration::from_secs(60),
                "a connection is still open"
            );
            // The connection may be closed by now. The next read finds that out.
            stream.write_all(drop).ok();
        }
        let answer = String::from_utf8_lossy(answer);
        assert!(
            answer.starts_with("HTTP/1.1 408") && answer.contains("body-stalled"),
            "{answer}"
        );
    }
    assert!(
        start.elapsed() >= Duration::from_secs(2),
        "they were given their time: {:?}",
        start.elapsed()
    );
    assert_eq!(stalled(&node), 4);
    assert_eq!(
        node.get("/blobs").json()["blobs"].as_array().unwrap().len(),
        1
    );
    assert_eq!(node.status()["block_bytes"], 5);
    eventually("connections and files are closed", || files() <= before + 1);
}

#[test]
fn a_writer_that_is_slow_but_honest_is_not_cut() {
    let _world = virtual_time();
    let node = Node::start(&[
        "--no-bootstrap",
        "--client-idle",
        "2",
        "--rate",
        "min-upload=1000",
    ]);
    let mut stream = begin(
        &node,
        "PUT /slow.bin",
        b"content-length: 40000\r\nconnection: close\r\n\r\n",
    );
    // 4000 bytes a second, four times the minimum, for five times the longest wait.
    let mut answer = Vec::new();
    for _ in 0..20 {
        stream.write_all(&[7; 2000]).unwrap();
        assert!(
            !heard(&mut stream, &mut answer),
            "cut: {}",
            String::from_utf8_lossy(&answer)
        );
        thread::sleep(Duration::from_millis(300));
    }
    eventually("the upload is answered", || heard(&mut stream, &mut answer));
    assert!(
        answer.starts_with(b"HTTP/1.1 201"),
        "{}",
        String::from_utf8_lossy(&answer)
    );
    assert_eq!(stalled(&node), 0);
}
