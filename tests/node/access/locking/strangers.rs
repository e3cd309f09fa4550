//! Tests whom an open network serves. The public addresses are those of simulated machines.

use std::fs;

use gossip_cdn_cluster::{Node, Server, Start, alive, bootstrap_command, eventually, send};
use gossip_cdn_world::Machine;

use super::{logs, owned};
use crate::commands::cli::{at, run};
use crate::virtual_time;

const STRANGER: &str = "198.51.100.9";

/// Makes the test's own requests come from `address`.
fn come_from(address: &str) {
    Machine::of_test().set_address(address.parse().unwrap(), 24);
}

/// Returns a machine with that address, in a subnet of the usual size.
fn machine_at(address: &str) -> Machine {
    let machine = Machine::new("node");
    let prefix = if address.contains(':') { 64 } else { 24 };
    machine.set_address(address.parse().unwrap(), prefix);
    machine
}

/// Returns the settings of a node on a machine with that IPv4 address.
fn settings_at(address: &str, flags: &[&str]) -> Start {
    Start {
        listen: format!("{address}:7701"),
        flags: flags.iter().map(|&flag| flag.into()).collect(),
        machine: Some(machine_at(address)),
        ..Start::default()
    }
}

fn node_at(address: &str, flags: &[&str]) -> Node {
    Node::start_with(settings_at(address, flags))
}

fn status_from(address: &str, node: &Node, path: &str) -> u16 {
    come_from(address);
    node.get(path).status
}

#[test]
fn a_public_address_gets_nothing_from_an_open_node_without_the_flag() {
    let _world = virtual_time();
    let mut node = node_at("203.0.113.1", &["--no-bootstrap", "--open=local"]);
    let blob = node.upload("a.txt", b"a");
    // The third answer is a prepared one.
    for near in ["10.1.2.3", "203.0.113.200", "::ffff:203.0.113.2", "fd00::1"] {
        assert_eq!(status_from(near, &node, &blob), 200, "{near}");
    }

    let s3 = [("x-amz-content-sha256", "UNSIGNED-PAYLOAD")];
    let forged = [("x-forwarded-for", "10.0.0.1")];
    for stranger in [STRANGER, "::ffff:198.51.100.9", "2001:db8::9"] {
        come_from(stranger);
        for answer in [
            node.get(&blob),
            node.get("/"),
            node.get("/-/members"),
            node.put("/b.txt", b"b"),
            node.delete(&blob),
            node.put_with("/bucket", &s3, b""),
            node.get_with(&blob, &forged),
        ] {
            assert_eq!(answer.status, 403, "{stranger}");
            assert!(answer.text().contains("--open"), "{}", answer.text());
        }
    }

    for (flags, status) in [(&["--no-bootstrap", "--open"][..], 200), (&[], 403)] {
        node.server.kill();
        node.restart_with(flags);
        assert_eq!(status_from(STRANGER, &node, &blob), status);
    }
}

#[test]
fn a_nodes_own_subnet_of_ipv6_is_served() {
    let _world = virtual_time();
    let node = Node::start_with(Start {
        flags: vec!["--no-bootstrap".into()],
        machine: Some(machine_at("2001:db8:0:1::1")),
        ..Start::default()
    });
    assert_eq!(
        ["2001:db8:0:1::2", "2001:db8:0:2::2"].map(|from| status_from(from, &node, "/blobs")),
        [200, 403]
    );
}

#[test]
fn a_proxy_does_not_let_public_addresses_in() {
    let _world = virtual_time();
    for trusted in ["127.0.0.1", "10.9.9.9"] {
        let node = Node::start(&["--no-bootstrap", "--trusted-proxy", trusted]);
        for (name, value, status) in [
            ("x-forwarded-for", "192.168.0.7", 200),
            ("x-forwarded-for", STRANGER, 403),
            ("x-forwarded-for", "192.168.0.7, 198.51.100.9", 403),
            ("x-forwarded-for", "198.51.100.9, 192.168.0.7", 403),
            ("x-real-ip", STRANGER, 403),
            ("forwarded", "for=\"[2001:db8::9]:4711\"", 403),
        ] {
            let answer = node.get_with("/blobs", &[(name, value)]);
            assert_eq!(answer.status, status, "{name}: {value}");
        }
    }
}

#[test]
fn a_stranger_joins_neither_through_a_node_nor_through_the_bootstrap_node_but_members_stay() {
    let _world = virtual_time();
    let folder = tempfile::tempdir().unwrap();
    let start_bootstrap = |flags: &[&str]| {
        let mut command = bootstrap_command();
        command.args(flags);
        Server::start(
            command
                .args(["--listen=10.0.0.1:7700", "--data"])
                .arg(folder.path().join("bootstrap")),
        )
    };
    let mut bootstrap = start_bootstrap(&["--open"]);
    let flags = ["--bootstrap=http://10.0.0.1:7700"];
    let mut members = ["203.0.113.1", "192.0.2.1"].map(|address| node_at(address, &flags));
    eventually("they have met", || members.iter().all(|it| alive(it) == 2));

    bootstrap.terminate();
    let bootstrap = start_bootstrap(&[]);
    let log = folder.path().join("log");
    let stranger = Node::start_with(Start {
        log: Some(log.clone()),
        ..settings_at(STRANGER, &flags)
    });
    logs(&log, "start it with --open");
    let body = format!(r#"{{"address": "{}"}}"#, members[0].server.url);
    let json = [("content-type", "application/json")];
    let introduction = stranger.post_with("/-/members", &json, body.as_bytes());
    assert_ne!(introduction.status, 200);

    // A member is known by its key, even if its calls come from another address now.
    members[1].server.kill();
    let moved = "100.0.0.1".parse().unwrap();
    members[1].machine().set_address(moved, 24);
    members[1].restart();
    let blob = members[1].upload("a.txt?copies=2", b"a");
    assert_eq!(members[0].get(&blob).body, b"a");
    assert_eq!([&members[0], &members[1], &stranger].map(alive), [2, 2, 1]);

    let list = format!("{}/-/members", bootstrap.url);
    assert!(!send("GET", &list, &[], None).text().contains(stranger.id()));
    for (address, status) in [("192.0.2.1", 200), ("192.0.2.2", 403)] {
        assert_eq!(status_from(address, &members[0], &blob), status);
        assert_eq!(send("GET", &list, &[], None).status, status);
    }
}

#[test]
fn a_node_of_the_first_release_serves_as_before_and_fails_doctor_until_its_operator_has_chosen() {
    let _world = virtual_time();
    for (choice, status) in [("--open", 200), ("--open=local", 403)] {
        come_from("10.0.0.9");
        let mut node = node_at("203.0.113.1", &["--no-bootstrap", "--open=local"]);
        node.server.kill();
        // That release has not written this file.
        fs::remove_file(node.data.join("openness")).unwrap();
        node.restart_with(&["--no-bootstrap"]);
        node.server.kill();
        node.restart_with_variables(owned(&[("GOSSIP_CDN_SERVICE_HOST", "10.0.0.1")]));
        assert_eq!(status_from(STRANGER, &node, "/blobs"), 200);
        let report = run(at(&node), &["doctor"]).expect(1);
        assert!(report.text().contains("--open=local"), "{}", report.text());

        node.server.kill();
        node.restart_with_variables(Vec::new());
        node.server.kill();
        node.restart_with(&["--no-bootstrap", choice]);
        assert_eq!(status_from(STRANGER, &node, "/blobs"), status);
        come_from("10.0.0.9");
        eventually("it is ready", || node.get("/readyz?strong").status == 200);
        run(at(&node), &["doctor"]).expect(0);

        node.server.kill();
        node.restart_with(&["--no-bootstrap"]);
        assert_eq!(status_from(STRANGER, &node, "/blobs"), 403);
        node.server.kill();
    }
}
