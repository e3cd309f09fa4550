//! Tests that several nodes are one cache, and that concurrent requests share a fetch.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};

use gossip_cdn_cluster::{Node, PATIENCE, eventually, noise, send};
use gossip_cdn_world::net::TcpStream;
use gossip_cdn_world::thread::scope;

use super::origin::{FRESH, MIB, NAME, Origin, Step, get, get_with, try_ask};
use crate::virtual_time;

/// Sends a request, and reads the headers and the first byte of the response.
fn begin(node: &Node, path: &str) -> BufReader<TcpStream> {
    let mut stream = TcpStream::connect(node.server.authority()).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    write!(
        stream,
        "GET {path} HTTP/1.1\r\nhost: {NAME}\r\nconnection: close\r\n\r\n"
    )
    .unwrap();
    let mut reader = BufReader::new(stream);
    assert!(
        (&mut reader).lines().any(|line| line.unwrap().is_empty())
            && !reader.fill_buf().unwrap().is_empty()
    );
    reader
}

#[test]
fn clients_of_all_nodes_follow_one_fetch_while_it_arrives_even_if_the_first_leaves() {
    let _world = virtual_time();
    let (step, awaited) = Step::pair();
    let origin = Origin::start(move |seen, wire| {
        let body = noise(3 * MIB, 1);
        let tag = if seen.path == "/tagged" {
            "etag: \"1\""
        } else {
            ""
        };
        wire.head(
            200,
            &format!("{FRESH}|{tag}|content-length: {}", body.len()),
        );
        wire.send(&body[..MIB + 1000]);
        awaited.wait_for(1);
        wire.send(&body[MIB + 1000..]);
    });
    let nodes = origin.network();
    let paths = ["/tagged", "/plain"];
    let first = paths.map(|path| begin(&nodes[0], path));
    let late: Vec<_> = nodes
        .iter()
        .cycle()
        .take(9)
        .flat_map(|node| paths.map(|path| begin(node, path)))
        .collect();
    drop(first);
    step.raise();
    for mut client in late {
        let mut body = Vec::new();
        client.read_to_end(&mut body).unwrap();
        assert!(body == noise(3 * MIB, 1));
    }
    assert_eq!(origin.count(), 2);
}

#[test]
fn those_who_wait_for_a_private_page_go_on_together_and_get_their_own() {
    let _world = virtual_time();
    let (arrived, counted) = Step::pair();
    let origin = Origin::start(move |seen, wire| {
        // No second response leaves before all requests have arrived, so none can have waited for
        // another.
        counted.raise();
        counted.wait_for(if counted.get() == 1 { 1 } else { 12 });
        wire.respond(200, "cache-control: private", seen.header("user"));
    });
    let nodes = origin.network();
    scope(|scope| {
        for (user, node) in nodes.iter().cycle().take(12).enumerate() {
            scope.spawn(move || {
                assert_eq!(
                    get_with(node, "/me", &[("user", &user.to_string())]).text(),
                    user.to_string()
                )
            });
        }
    });
    assert_eq!(arrived.get(), 12);
}

#[test]
fn each_variant_is_fetched_once() {
    let _world = virtual_time();
    let origin = Origin::start(|seen, wire| {
        wire.respond(
            200,
            &format!("{FRESH}|vary: accept-language"),
            seen.header("accept-language"),
        )
    });
    for (node, language) in origin
        .network()
        .iter()
        .flat_map(|node| ["de", "fr", "de"].map(|language| (node, language)))
    {
        assert_eq!(
            get_with(node, "/", &[("accept-language", language)]).text(),
            language
        );
    }
    assert_eq!(origin.count(), 2);
}

#[test]
fn a_home_that_hangs_dies_or_lacks_the_origin_is_passed_over() {
    let _world = virtual_time();
    let (origin, _) = Origin::with_versions();
    let mut nodes = origin.network();
    let all_answered = |node: &Node, folder: &str| {
        (0..12).all(|number| get(node, &format!("/{folder}/{number}")).text() == "0")
    };
    nodes[1].server.signal("STOP");
    assert!(all_answered(&nodes[0], "hangs"));
    nodes[1].server.kill();
    nodes[2].server.kill();
    assert!(all_answered(&nodes[0], "dies"));
    nodes[2].restart_with(&[]);
    assert!(all_answered(&nodes[0], "lacks"));
    assert_eq!(origin.count(), 36);
}

#[test]
fn a_write_drops_its_url_here_and_at_the_home_and_voids_a_running_fetch() {
    let _world = virtual_time();
    let (version, shown) = Step::pair();
    let (step, awaited) = Step::pair();
    let origin = Origin::start(move |seen, wire| {
        let version = shown.get();
        awaited.wait_for(usize::from(seen.method == "GET" && seen.path == "/slow"));
        wire.respond(
            if seen.method == "PATCH" { 403 } else { 200 },
            FRESH,
            version.to_string(),
        );
    });
    let nodes = origin.network();
    let paths = Vec::from_iter((0..6).map(|number| format!("/{number}")));
    assert!(paths.iter().all(|path| get(&nodes[0], path).text() == "0"));
    scope(|scope| {
        let slow = scope.spawn(|| get(&nodes[0], "/slow").text());
        eventually("the slow fetch has begun", || origin.count() == 7);
        version.raise();
        send(
            "POST",
            &nodes[0].url("/slow"),
            &[("host", NAME)],
            Some(b"new"),
        );
        step.raise();
        slow.join().unwrap();
    });
    assert_eq!(get(&nodes[0], "/slow").text(), "1");
    for (method, text) in [("PATCH", "0"), ("DELETE", "1")] {
        for path in &paths {
            try_ask(&nodes[0], method, path, &[]).unwrap();
            assert_eq!(get(&nodes[0], path).text(), text, "{method} {path}");
        }
    }
}
