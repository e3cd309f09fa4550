//! Tests the cache when its origin fails, its node crashes, or its room runs out.

use gossip_cdn_cluster::{Node, noise};

use super::origin::{FRESH, MIB, Origin, Step, get, how, try_ask};
use crate::virtual_time;

#[test]
fn a_stale_response_replaces_an_error_if_the_origin_has_allowed_that() {
    let _world = virtual_time();
    let (step, reached) = Step::pair();
    let origin = Origin::start(move |seen, wire| match reached.get() {
        0 => wire.respond(
            200,
            &format!(
                "etag: \"1\"|cache-control: max-age=0, stale-if-error=600, {}",
                seen.path.trim_start_matches('/')
            ),
            "page",
        ),
        _ => wire.respond(503, "", "down"),
    });
    let nodes = origin.network();
    let all = |path: &str| {
        nodes
            .iter()
            .map(|node| get(node, path).status)
            .collect::<Vec<_>>()
    };
    assert_eq!([all("/public"), all("/must-revalidate")], [[200; 3]; 2]);
    step.raise();
    assert_eq!(
        [all("/public"), all("/must-revalidate")],
        [[200; 3], [503; 3]]
    );
    origin.fail();
    assert_eq!(
        [all("/public"), all("/must-revalidate")],
        [[200; 3], [502; 3]]
    );
    assert_eq!(
        how(&get(&nodes[0], "/new")),
        "fwd=miss; detail=origin-unreachable"
    );
}

#[test]
fn a_body_that_is_cut_off_is_neither_stored_nor_taken_for_whole() {
    let _world = virtual_time();
    let (step, reached) = Step::pair();
    let origin = Origin::start(
        move |seen, wire| match (reached.get(), seen.path.as_str()) {
            (1, _) => wire.respond(200, FRESH, "whole"),
            (_, "/chunked") => wire.send(format!(
                "HTTP/1.1 200 OK\r\n{FRESH}\r\ntransfer-encoding: chunked\r\n\r\n2\r\nwh\r\n"
            )),
            _ => wire.send(format!(
                "HTTP/1.1 200 OK\r\n{FRESH}\r\netag: \"1\"\r\ncontent-length: 5\r\n\r\nwh"
            )),
        },
    );
    let nodes = origin.network();
    let requests = || {
        nodes
            .iter()
            .flat_map(|node| ["/length", "/chunked"].map(|path| try_ask(node, "GET", path, &[])))
    };
    assert!(requests().all(|answer| answer.map_or(true, |answer| answer.status == 502)));
    step.raise();
    assert!(requests().all(|answer| answer.unwrap().text() == "whole"));
}

#[test]
fn entries_survive_a_kill_and_damaged_ones_are_fetched_again() {
    let _world = virtual_time();
    let size = |path: &str| if path == "/0" { 2 * MIB } else { 1000 };
    let origin = Origin::start(move |seen, wire| {
        wire.file(seen, FRESH, "\"1\"", &noise(size(&seen.path), 1))
    });
    let mut node = origin.node();
    let are_right = |node: &Node| {
        (0..20)
            .map(|number| format!("/{number}"))
            .all(|path| get(node, &path).body == noise(size(&path), 1))
    };
    assert!(are_right(&node));
    node.server.kill();
    node.restart();
    assert!(are_right(&node) && origin.count() == 20);

    node.server.kill();
    let file = node.data.join("cache/0.data");
    let mut bytes = std::fs::read(&file).unwrap();
    for at in [MIB + MIB / 2, bytes.len() - 1] {
        bytes[at] ^= 1;
    }
    std::fs::write(&file, bytes).unwrap();
    node.restart();
    assert!(are_right(&node) && origin.count() == 22);
}

#[test]
fn the_cache_stays_within_the_space_and_makes_way_for_uploads() {
    let _world = virtual_time();
    let origin = Origin::start(|seen, wire| {
        wire.file(
            seen,
            FRESH,
            "\"1\"",
            &noise(
                if seen.path == "/huge" {
                    30 * MIB
                } else {
                    MIB / 2
                },
                1,
            ),
        )
    });
    let node = origin.behind(Node::start(&["--no-bootstrap", "--space", "16MiB"]));
    let cached = || usize::try_from(node.status()["cache"]["bytes"].as_u64().unwrap()).unwrap();
    assert!(
        [(); 2]
            .iter()
            .all(|()| get(&node, "/hot").body.len() == MIB / 2)
    );
    assert!(get(&node, "/huge").body == noise(30 * MIB, 1));
    assert!(
        (8 * MIB..16 * MIB).contains(&cached()) && how(&get(&node, "/hot")) == "hit",
        "{}",
        cached()
    );
    let blob = node.upload("kept", &noise(15 * MIB, 2));
    assert!(cached() <= MIB && get(&node, "/huge").body == noise(30 * MIB, 1) && cached() <= MIB);
    assert!(node.get(&blob).body == noise(15 * MIB, 2));
}
