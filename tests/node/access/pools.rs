//! Tests that no client can take all of a node's upload slots, zips, requests or connections.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};

use gossip_cdn_cluster::{Node, PATIENCE, eventually, noise};
use gossip_cdn_world::net::TcpStream;

use crate::virtual_time;

/// Sends the headers of a request on a new connection. `more` has further header lines.
pub(crate) fn begin(node: &Node, key: &str, request: &str, more: &str) -> TcpStream {
    let stream = TcpStream::connect(node.server.authority()).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    send_on(&stream, key, request, more);
    stream
}

/// Sends the headers of a request on that connection.
pub(super) fn send_on(mut stream: &TcpStream, key: &str, request: &str, more: &str) {
    let credential = if key.is_empty() {
        String::new()
    } else {
        format!("authorization: Bearer {key}\r\n")
    };
    stream
        .write_all(
            format!("{request} HTTP/1.1\r\nhost: localhost\r\n{credential}{more}\r\n").as_bytes(),
        )
        .unwrap();
}

/// Reads the headers of the next response, and returns its status.
pub(super) fn status(stream: &TcpStream) -> u16 {
    let lines = BufReader::with_capacity(1, stream)
        .lines()
        .map(Result::unwrap);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    head[0].split(' ').nth(1).unwrap().parse().unwrap()
}

/// The value of a metric, by its name and labels.
pub(crate) fn metric(node: &Node, name: &str) -> usize {
    let prefix = format!("gossip_cdn_{name} ");
    node.read("/metrics")
        .text()
        .lines()
        .find_map(|line| line.strip_prefix(&prefix))
        .unwrap()
        .parse()
        .unwrap()
}

fn wait_until_used(node: &Node, pool: &str, amount: usize) {
    eventually(&format!("{amount} of the pool {pool} are in use"), || {
        metric(node, &format!("pool_used{{pool=\"{pool}\"}}")) == amount
    });
}

/// Repeats a request, and keeps its connection, until one is refused.
fn hog(node: &Node, key: &str, request: &str) -> Vec<TcpStream> {
    let admitted = |stream: &TcpStream| match status(stream) {
        200 => true,
        503 => false,
        other => panic!("{request} got {other}"),
    };
    (0..100)
        .map(|_| begin(node, key, request, ""))
        .take_while(admitted)
        .collect()
}

#[test]
fn a_client_that_takes_all_it_can_leaves_room_for_another_key() {
    let _world = virtual_time();
    let node = Node::locked_with(&[
        "--max-uploads",
        "8",
        "--max-connections",
        "128",
        "--workers",
        "1",
    ]);
    let greedy = node.issue(&["read,write"]);
    let other = node.issue(&["read,write"]);

    let uploads: Vec<_> = (0..8)
        .map(|_| begin(&node, &greedy, "PUT /app/slow", "content-length: 1000\r\n"))
        .collect();
    wait_until_used(&node, "uploads", 6);
    assert!(
        node.ask(&greedy, "PUT", "/app/k")
            .problem(503)
            .contains("--max-uploads")
    );
    assert_eq!(node.ask(&other, "PUT", "/app/k").status, 201);
    drop(uploads);
    wait_until_used(&node, "uploads", 0);

    let message = begin(
        &node,
        &greedy,
        "POST /-/messages",
        "content-length: 60000\r\n",
    );
    wait_until_used(&node, "body_bytes", 60_000);
    drop(message);

    // The file is larger than the buffers of a connection, so a zip ends only if its client reads.
    assert_eq!(node.write("/site/large", &noise(16 << 20, 1)).status, 201);
    assert_eq!(
        node.as_admin("PATCH", "/-/buckets/site?public=true&listable=true")
            .status
            / 100,
        2
    );
    let link = node.ask(&other, "POST", "/-/shares?bucket=app&key=").json()["url"]
        .as_str()
        .unwrap()
        .to_owned();
    let zips = hog(&node, "", "GET /site/?zip");
    assert_eq!(zips.len(), 9);
    assert_eq!(node.ask(&other, "GET", "/app/?zip").status, 200);
    assert_eq!(
        node.get(&format!("/app/?zip&{}", link.split_once('?').unwrap().1))
            .status,
        200
    );
    drop(zips);
    wait_until_used(&node, "zips", 0);

    let streams = hog(&node, &greedy, "GET /-/events");
    assert_eq!(
        streams.len(),
        48,
        "three quarters of the requests in progress"
    );
    wait_until_used(&node, "event_streams", 48);
    assert_eq!(node.ask(&other, "GET", "/app/k").status, 200);

    // All of these come from the same address.
    let kept = begin(&node, &other, "HEAD /app/k", "");
    assert_eq!(status(&kept), 200);
    let flood: Vec<_> = (0..200)
        .map(|_| begin(&node, "", "HEAD /healthz", ""))
        .inspect(|idle| assert_eq!(status(idle), 200))
        .collect();
    assert_eq!(
        (&flood[0]).read(&mut [0]).unwrap(),
        0,
        "the oldest idle connection is closed"
    );
    send_on(&kept, &other, "HEAD /app/k", "");
    assert_eq!(
        (status(&kept), node.ask(&other, "GET", "/app/k").status),
        (200, 200)
    );
    wait_until_used(&node, "event_streams", 48);
}

#[test]
fn a_json_body_has_a_time_limit() {
    let _world = virtual_time();
    let node = Node::start(&["--no-bootstrap", "--client-idle", "1"]);
    assert_eq!(
        status(&begin(
            &node,
            "",
            "POST /-/members",
            "content-type: application/json\r\ncontent-length: 100\r\n"
        )),
        408
    );
}
