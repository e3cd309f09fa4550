//! Tests the name server of a real node. `tests/consistency/steering.py` has a real resolver, and
//! faults of the network.

use std::net::UdpSocket;

use gossip_cdn_cluster::{
    Answer, Node, PATIENCE, ROOT, Start, eventually, node_command, refusal, root_key_variables,
};
use hickory_proto::op::{Message, Query};
use hickory_proto::rr::RecordType;
use serde_json::{Value, json};

use crate::virtual_time;

fn send_json(node: &Node, method: &str, path: &str, body: &Value) -> Answer {
    node.ask_with(
        ROOT,
        method,
        path,
        &[("content-type", "application/json")],
        Some(body.to_string().as_bytes()),
    )
}

fn set_domain(node: &Node, name: &str, change: &Value) -> Answer {
    send_json(node, "PATCH", &format!("/-/dns/domains/{name}"), change)
}

/// The addresses that a name server gives for the domain, in order.
fn addresses(server: &str) -> Vec<String> {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    let query = Message::query()
        .add_query(Query::query(
            "cdn.example.org.".parse().unwrap(),
            RecordType::A,
        ))
        .to_vec()
        .unwrap();
    socket.send_to(&query, server).unwrap();
    let mut packet = [0; 512];
    let length = socket.recv(&mut packet).unwrap();
    let mut found = Vec::from_iter(
        Message::from_vec(&packet[..length])
            .unwrap()
            .answers
            .iter()
            .map(|record| record.data.to_string()),
    );
    found.sort();
    found
}

#[test]
fn the_answers_follow_the_zones_the_operator_and_the_health_of_the_nodes() {
    let folder = tempfile::tempdir().unwrap();
    let log = folder.path().join("log");
    let flags = "--no-bootstrap --dns 127.0.0.1:0 --rate dns=0 --public-address 192.0.2.1 \
                 --log-format json --log info";
    let flags = flags.split(' ').map(String::from).collect();
    let first = Node::start_with(Start {
        flags,
        variables: root_key_variables(ROOT),
        log: Some(log.clone()),
        ..Start::default()
    });
    let server = || {
        Some(
            std::fs::read_to_string(&log)
                .ok()?
                .split_once("\"dns\":\"")?
                .1
                .split_once('"')?
                .0
                .to_owned(),
        )
    };
    eventually("the log has the name server's address", || {
        server().is_some()
    });
    let server = server().unwrap();
    let gives = |expected: &[&str]| {
        eventually(&format!("the answer is {expected:?}"), || {
            addresses(&server) == expected
        })
    };

    assert_eq!(
        set_domain(
            &first,
            "cdn.example.org",
            &json!({ "name_servers": ["ns1.example.org"] })
        )
        .status,
        200
    );
    let _without_public_address = first.add_member(&["--no-vote"]);
    let mut second = first.add_member(&[
        "--no-vote",
        "--public-address",
        "192.0.2.2",
        "--zone",
        "near",
    ]);
    gives(&["192.0.2.1", "192.0.2.2"]);
    assert_eq!(
        set_domain(
            &first,
            "cdn.example.org",
            &json!({ "networks": { "127.0.0.0/8": ["near"] } })
        )
        .status,
        200
    );
    gives(&["192.0.2.2"]);
    for (method, expected) in [("PUT", "192.0.2.1"), ("DELETE", "192.0.2.2")] {
        assert_eq!(
            first
                .ask_with(
                    ROOT,
                    method,
                    &format!("/-/dns/withheld/{}", second.id()),
                    &[],
                    Some(b"")
                )
                .status,
            204
        );
        gives(&[expected]);
    }
    second.server.kill();
    gives(&["192.0.2.1"]);
}

#[test]
fn a_wrong_domain_changes_nothing_and_a_right_one_is_exported() {
    let _world = virtual_time();
    let node = Node::locked();
    let setup = json!({ "dns": { "example.org": { "name_servers": ["ns.example.org"], "records": ["ns A 192.0.2.1"] } } });
    assert_eq!(send_json(&node, "PUT", "/-/setup", &setup).status, 200);
    for (name, change, why) in [
        ("example.net", json!({}), "name servers"),
        (
            "cdn.example.org",
            json!({ "name_servers": ["ns.example.org"] }),
            "is within",
        ),
        (
            "example.org",
            json!({ "remove": ["ns A 192.0.2.1"] }),
            "needs the record",
        ),
        (
            "example.org",
            json!({ "records": ["@ CNAME example.net."] }),
            "no CNAME",
        ),
        (
            "example.org",
            json!({ "zone_file": "ns A 192.0.2.2\nns CNAME @" }),
            "line 2: a name with a CNAME",
        ),
        (
            "example.org",
            json!({ "zone_file": "ns A 192.0.2.2\n@ NS ns.provider.example." }),
            "line 2: the file has other name servers",
        ),
        (
            "example.org",
            json!({ "zone_file": "; nothing" }),
            "no records",
        ),
        (
            "example.org",
            json!({ "networks": { "10.1.2.0/16": ["east"] } }),
            "as 10.1.0.0/16",
        ),
    ] {
        let answer = set_domain(&node, name, &change);
        assert!(
            answer.status == 400 && answer.text().contains(why),
            "{}",
            answer.text()
        );
    }
    assert_eq!(node.read("/-/setup").json(), setup);
    assert!(refusal(node_command().args(["node", "--rate", "dns=5"])).contains("add --dns"));
}

#[test]
fn a_zone_file_comes_back_and_what_is_not_served_is_reported() {
    let _world = virtual_time();
    let node = Node::locked();
    let change = |change: Value| set_domain(&node, "example.org", &change).json();
    let shown = || node.read("/-/dns/domains/example.org").text().to_owned();

    let file = "$TTL 1h\n@ NS ns.example.net.\nsub NS ns.example.net.\nwww.sub A 192.0.2.1\n";
    assert_eq!(
        change(json!({ "zone_file": file }))["warnings"],
        json!([
            "line 2: the name servers are now ns.example.net; unless these are your nodes, name \
             those with --ns",
            "line 4: it is not served, because sub.example.org. is delegated"
        ])
    );
    assert_eq!(
        change(json!({ "remove": ["WWW.sub.example.org. IN A 192.0.2.1"] })),
        json!({ "removed": ["www.sub 3600 A 192.0.2.1"], "warnings": [] })
    );
    assert_eq!(
        shown(),
        "$ORIGIN example.org.\n\
         @ 300 SOA ns.example.net. hostmaster.example.org. 1 86400 7200 3600000 30\n\
         @ 300 NS ns.example.net.\n\
         sub 3600 NS ns.example.net.\n"
    );

    let setup = node.read("/-/setup").json();
    assert_eq!(
        change(json!({ "zone_file": shown() }))["removed"],
        json!([])
    );
    assert_eq!(node.read("/-/setup").json(), setup);
}
