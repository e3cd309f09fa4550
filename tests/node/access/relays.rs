//! Tests whom a relay serves, and what a hidden node answers through it. `tests/consistency/nat.py`
//! has real routers.

use std::io::{Read as _, Write as _};

use gossip_cdn_cluster::voice::Voice;
use gossip_cdn_cluster::{Node, eventually, noise, send};
use gossip_cdn_protocol::NodeId;

use crate::access::keys::{enter, invited};
use crate::virtual_time;

/// No node listens there, so a node that advertises it is hidden.
const NOWHERE: &str = "http://127.0.0.1:9";

#[test]
fn a_relay_joins_only_members_and_opens_none_of_the_clients_apis() {
    let _world = virtual_time();
    let relay = Node::locked();
    let [hidden, other] = [(); 2].map(|()| relay.add_member(&["--advertise", NOWHERE]));
    eventually("both have a relay", || {
        [&hidden, &other]
            .iter()
            .all(|node| node.status()["reachability"] == "relayed")
    });
    let bytes = noise(300_000, 1);
    let admin = hidden.admin_key();
    let uploaded = hidden.ask_with(&admin, "PUT", "/file.bin?copies=3", &[], Some(&bytes));
    assert_eq!(uploaded.status, 201, "{}", uploaded.text());

    let guest = Voice::new([5; 32]);
    let stranger = Voice::new([6; 32]);
    let target = hidden.id().parse::<NodeId>().unwrap();
    let at_relay = relay.server.authority();
    enter(&relay, &invited(&relay, &["--owner", "ada"], 5));
    assert!(
        stranger.through(at_relay, target).is_err(),
        "a stranger is refused"
    );
    assert!(
        guest.through(at_relay, stranger.id).is_err(),
        "so is a target that has no standby connection"
    );

    let mut plain = guest.through(at_relay, target).unwrap();
    plain
        .write_all(b"GET /healthz HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n")
        .unwrap();
    let mut answer = Vec::new();
    drop(plain.read_to_end(&mut answer));
    assert!(!answer.starts_with(b"HTTP"), "plain HTTP is not answered");

    let caller = guest.clone();
    let authority = at_relay.to_owned();
    let base = guest.towards(move || caller.through(&authority, target));
    eventually("a member may read the status", || {
        send("GET", &format!("{base}/-/status"), &[], None).status == 200
    });
    let bearer = format!("Bearer {admin}");
    for (method, path) in [
        ("GET", "/blobs"),
        ("GET", "/"),
        ("POST", "/-/secret"),
        ("POST", "/gossip/other"),
        ("GET", "/b?uploads"),
    ] {
        let headers = [
            ("authorization", bearer.as_str()),
            ("x-amz-date", "20260101T000000Z"),
        ];
        let answer = send(
            method,
            &format!("{base}{path}"),
            &headers[..1 + usize::from(path.contains('?'))],
            None,
        );
        assert!(
            answer
                .problem(403)
                .contains("only requests between members"),
            "{method} {path}"
        );
    }
}

#[test]
fn a_hidden_node_finds_its_relay_again_if_that_took_a_new_key_while_it_was_away() {
    let _world = virtual_time();
    let mut relay = Node::locked();
    let mut hidden = relay.add_member(&["--advertise", NOWHERE]);
    eventually("it has a relay", || {
        hidden.status()["reachability"] == "relayed"
    });
    hidden.server.terminate();
    relay.server.terminate();
    relay.restart_with(&["--new-key"]);
    relay.upload("news.txt", b"news");
    hidden.restart_with(&["--advertise", NOWHERE]);
    eventually("it has caught up", || hidden.root() == relay.root());
}
