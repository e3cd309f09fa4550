//! Tests that the work for a client ends when the client leaves. The tests wait for less time than
//! a node waits for a silent origin.

use std::io::{Read as _, Write as _};
use std::net::Shutdown;
use std::time::Duration;

use gossip_cdn_cluster::{Node, PATIENCE, eventually, noise};
use gossip_cdn_schema::keys::escaped;
use gossip_cdn_world::net::TcpStream;

use super::origin::{FRESH, MIB, NAME, Origin, Step, Wire, get_with};
use crate::virtual_time;

fn request(node: &Node, path: &str, headers: &str) -> TcpStream {
    let mut client = TcpStream::connect(node.server.authority()).unwrap();
    client.set_read_timeout(Some(PATIENCE)).unwrap();
    write!(
        client,
        "GET {path} HTTP/1.1\r\nhost: {NAME}\r\n{headers}\r\n"
    )
    .unwrap();
    client
}

/// Sends `ping` ten times a second until the node closes the connection.
fn ping_until_closed(wire: &mut Wire, ping: &str) {
    wire.0
        .set_read_timeout(Some(Duration::from_millis(100)))
        .unwrap();
    while wire
        .0
        .read(&mut [0])
        .is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock)
    {
        wire.send(ping);
    }
}

#[test]
fn a_stream_ends_at_the_origin_when_its_last_reader_leaves_even_if_it_is_silent() {
    let _world = virtual_time();
    let (closed, counted) = Step::pair();
    let origin = Origin::start(move |seen, wire| {
        if !seen.path.contains("headless") {
            wire.head(
                200,
                if seen.path.contains("stored") {
                    FRESH
                } else {
                    ""
                },
            );
            wire.send("!");
        }
        ping_until_closed(
            wire,
            if seen.path.contains("pinging") {
                "ping"
            } else {
                ""
            },
        );
        counted.raise();
    });
    let nodes = origin.network();
    let mut clients = Vec::new();
    for (number, node) in nodes.iter().enumerate() {
        for kind in [
            "headless",
            "silent",
            "pinging",
            "stored-silent",
            "stored-pinging",
        ] {
            let mut client = request(node, &format!("/{number}/{kind}"), "");
            // With nothing left to read, closing the socket does not reset the connection.
            let end: &[u8] = if kind == "headless" {
                b""
            } else if kind.ends_with("silent") {
                b"!\r\n"
            } else {
                b"!"
            };
            let mut received = Vec::new();
            while !received.ends_with(end) {
                let mut byte = [0];
                client.read_exact(&mut byte).unwrap();
                received.extend(byte);
            }
            clients.push(client);
        }
    }
    eventually("all requests have arrived", || {
        origin.count() == clients.len()
    });
    assert_eq!(closed.get(), 0);
    drop(clients);
    eventually("all streams are closed", || closed.get() == 15);
    assert_eq!(origin.count(), 15);
}

#[test]
fn the_fetch_of_a_missing_slice_ends_when_its_reader_leaves() {
    let _world = virtual_time();
    let (closed, counted) = Step::pair();
    let origin = Origin::start(move |seen, wire| {
        if seen.header("if-range").is_empty() {
            return wire.file(seen, FRESH, "\"1\"", &noise(2 * MIB, 1));
        }
        ping_until_closed(wire, "");
        counted.raise();
    });
    let node = origin.node();
    assert_eq!(
        get_with(&node, "/a", &[("range", &format!("bytes=0-{}", MIB - 1))]).status,
        206
    );
    let client = request(&node, "/a", "range: bytes=-10\r\n");
    eventually("the request has arrived", || origin.count() == 2);
    drop(client);
    closed.wait_for(1);
}

#[test]
fn a_client_that_closes_only_its_own_direction_gets_a_stored_page() {
    let (origin, _) = Origin::with_versions();
    let node = origin.node();
    get_with(&node, "/a", &[]);
    let mut client = request(&node, "/a", "");
    client.shutdown(Shutdown::Write).unwrap();
    let mut response = String::new();
    client.read_to_string(&mut response).unwrap();
    assert!(
        response.starts_with("HTTP/1.1 200") && response.ends_with("\r\n\r\n0"),
        "{response}"
    );
}

#[test]
fn bytes_after_a_request_do_not_hide_that_its_client_has_left() {
    let _world = virtual_time();
    let (closed, counted) = Step::pair();
    let origin = Origin::start(move |_, wire| {
        ping_until_closed(wire, "");
        counted.raise();
    });
    let node = origin.node();
    let clients = [1, 10_000].map(|lines| {
        let mut client = request(&node, &format!("/{lines}"), "");
        client.write_all("\r\n".repeat(lines).as_bytes()).unwrap();
        client
    });
    eventually("the requests have arrived", || origin.count() == 2);
    drop(clients);
    closed.wait_for(2);
}

#[test]
fn a_visitor_who_leaves_before_the_origin_answers_is_logged_with_499() {
    let _world = virtual_time();
    let origin = Origin::start(|seen, wire| match seen.path.as_str() {
        "/slow" => ping_until_closed(wire, ""),
        _ => wire.respond(200, FRESH, "hello"),
    });
    let node = origin.node();
    // A tail has the lines of the access log, from the time of its first request on.
    let start = node.read("/-/tail/www").json()["next"].take();
    let after = escaped(start.as_str().unwrap());
    let lines = || node.read(&format!("/-/tail/www?after={after}")).json()["requests"].take();

    get_with(&node, "/fast", &[]);
    let client = request(&node, "/slow", "");
    eventually("both requests have arrived", || origin.count() == 2);
    drop(client);
    eventually("both have a line", || lines()[1].is_object());
    let lines = lines();
    let outcomes: Vec<_> = (lines.as_array().unwrap().iter())
        .map(|line| (line["path"].as_str(), line["status"].as_u64()))
        .collect();
    assert_eq!(
        outcomes,
        [(Some("/fast"), Some(200)), (Some("/slow"), Some(499))]
    );
}
