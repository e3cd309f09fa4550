//! Tests that `/readyz` keeps requests away from a node that is behind, and that only
//! `/readyz?strong` needs a majority.

use std::time::Duration;

use gossip_cdn_cluster::{Network, Node, alive, eventually};
use gossip_cdn_world::thread::sleep;

use crate::access::closed::{join, run};
use crate::commands::cli;
use crate::virtual_time;

fn is_ready(node: &Node) -> bool {
    node.get("/readyz").status == 200
}

#[test]
fn a_restarted_or_new_node_is_ready_only_when_it_has_the_writes_that_it_missed() {
    let _world = virtual_time();
    let mut network = Network::voting(3);
    network.nodes[2].server.kill();
    for key in 0..100 {
        eventually("the write is acknowledged", || {
            network.nodes[0].put(&format!("/app/{key}"), b"x").status < 300
        });
    }
    // The log does not have this write, so only a reconciliation brings it.
    network.nodes[0].upload("loose.txt", b"x");
    let assert_complete = |node: &Node| {
        eventually("it is ready", || is_ready(node));
        let loose = node.get("/blobs").json();
        let listed = node.get("/-/buckets/app?stale&limit=1000").json();
        // A node that hears from nobody for ten seconds is ready anyway.
        let has_waited = node.status()["uptime"].as_u64() >= Some(10);
        assert!(
            listed["objects"].as_array().map(Vec::len) == Some(100) || has_waited,
            "{listed}"
        );
        assert!(
            loose["blobs"].as_array().map(Vec::len) == Some(1) || has_waited,
            "{loose}"
        );
    };
    network.nodes[2].restart();
    assert_complete(&network.nodes[2]);
    network.add(&[]);
    assert_complete(&network.nodes[3]);
}

#[test]
fn one_of_two_voters_is_ready_alone_but_not_for_strong_buckets() {
    let _world = virtual_time();
    let mut network = Network::voting(2);
    network.nodes.iter_mut().for_each(|node| node.server.kill());
    network.nodes[0].restart();
    let node = &network.nodes[0];
    let first = node.get("/readyz");
    assert!(
        first.status == 503 || node.status()["uptime"].as_u64() >= Some(10),
        "it waits for the other node at first"
    );
    assert_eq!(node.get("/healthz").text(), "ok\n");
    eventually("it is ready without the other node", || is_ready(node));
    node.get("/readyz?strong").problem(503);
    network.nodes[1].restart();
    eventually("both answer", || {
        network.nodes[0].get("/readyz?strong").status == 200
    });
    network.nodes[1].server.kill();
    network.nodes[0].get("/readyz?strong").problem(503);
    cli::run(&network.nodes[0].server.url, &["ready"]).expect(0);
    assert!(
        cli::run(&network.nodes[0].server.url, &["ready", "--strong"])
            .expect(1)
            .said
            .contains("majority")
    );
    assert!(is_ready(&network.nodes[0]));
    let metrics = network.nodes[0].get("/metrics").text();
    assert!(
        metrics.contains("gossip_cdn_voters 2\n")
            && !metrics.contains("gossip_cdn_barriers_failed_total 0\n"),
        "{metrics}"
    );
}

/// Waits until the node says that it is refused, and checks that it then accepts no kind of write.
fn assert_refused(node: &Node) {
    eventually("it says why it is not ready", || {
        node.get("/readyz")
            .text()
            .contains("The network refuses this node")
    });
    let blob = "/blobs/5f0c3f4e-6f2b-4c57-9d7e-0a1b2c3d4e5f";
    for (method, path) in [
        ("PUT", "/a.txt"),
        ("PUT", blob),
        ("DELETE", blob),
        ("PUT", "/-/buckets/new"),
        ("POST", "/-/messages"),
    ] {
        let answer = node.ask_with(&node.admin_key(), method, path, &[], Some(b""));
        assert_eq!(answer.status, 503, "{method} {path}: {}", answer.text());
    }
    assert_eq!(node.read("/blobs").json()["blobs"], serde_json::json!([]));
}

#[test]
fn a_node_that_its_network_refuses_is_not_ready_and_takes_no_writes() {
    let _world = virtual_time();
    let founder = Node::locked();
    let invitation = founder.invitation();
    let mut restored = Node::start(&["--join", &invitation]);
    let expelled = founder.add_member(&[]);
    eventually("the invited nodes are ready", || {
        is_ready(&restored) && is_ready(&expelled)
    });
    assert_refused(&Node::start(&["--join", &invitation]));
    assert!(
        founder
            .as_admin("POST", &format!("/-/members/{}/expel", expelled.id()))
            .status
            < 300
    );
    assert_refused(&expelled);
    // This node knows the members, but they do not know its new key.
    restored.server.kill();
    restored.restore_in_place();
    restored.restart_with(&[]);
    assert_refused(&restored);
    eventually("the founder is ready", || is_ready(&founder));
    founder.upload("a.txt", b"a");
}

#[test]
fn a_guest_that_refuses_the_founder_does_not_stop_its_writes() {
    let _world = virtual_time();
    let founder = Node::start(&["--closed"]);
    let mut guest = join(&run(&founder, &["invite", "--owner", "ada"]));
    eventually("the guest is in", || alive(&guest) == 2);
    let file = guest.folder().join("store.json");
    let mut format: serde_json::Value =
        serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
    format["cluster"] = "other".into();
    std::fs::write(file, format.to_string()).unwrap();
    guest.server.kill();
    guest.restart_with(&["--cluster", "other"]);
    eventually("the guest has refused", || {
        founder.status()["refusals"]
            .as_object()
            .is_some_and(|refusals| !refusals.is_empty())
    });
    assert!(is_ready(&founder) && founder.status()["refused"].is_null());
    founder.upload("a.txt", b"a");
}

#[test]
fn a_node_is_not_ready_before_a_member_has_admitted_it() {
    let _world = virtual_time();
    let mut founder = Node::locked();
    let invitation = founder.invitation();
    founder.server.kill();
    let newcomer = Node::start(&["--join", &invitation]);
    assert!(newcomer.get("/readyz").problem(503).contains("admitted"));
    founder.restart();
    eventually("it is admitted", || is_ready(&newcomer));
}

#[test]
fn readiness_is_told_under_every_host_name_and_ends_with_a_drain() {
    let _world = virtual_time();
    let node = Node::start(&["--no-bootstrap"]).serving("www.example.org", "site");
    assert_eq!(node.put("/site/index.html", b"home").status, 201);
    let check = |status: u16| {
        for host in ["localhost", "www.example.org", "unknown.example"] {
            assert_eq!(
                ["/readyz", "/readyz?strong"]
                    .map(|path| node.get_with(path, &[("host", host)]).status),
                [status; 2],
                "{host}"
            );
        }
    };
    eventually("it is ready", || is_ready(&node));
    check(200);
    node.get_with("/-/status", &[("host", "unknown.example")])
        .problem(421);
    run(&node, &["settings", "copies=1", "--yes"]);
    let drain = node.post_with("/-/placement?drain=true", &[], b"");
    assert_eq!(drain.status, 200);
    check(503);
    assert!(node.get("/readyz").problem(503).contains("drained"));
    run(&node, &["drain", "--undo"]);
    check(200);
}

#[test]
fn a_node_whose_disk_is_too_full_for_the_log_is_not_ready() {
    let _world = virtual_time();
    let mut network = Network::voting(1);
    network.add(&["--reserve", "1024TiB"]);
    eventually("it says why", || {
        network.nodes[1].get("/readyz").text().contains("too full")
    });
    network.nodes[1].get("/readyz").problem(503);
}

/// Waits until the last of three nodes is in that `state` for writes, and checks what `doctor` says
/// there and at another node. Then lets `repair` end the fault.
fn assert_takes_no_uploads(nodes: &[Node], state: &str, words: &str, repair: impl FnOnce()) {
    let strong = || nodes[2].get("/readyz?strong");
    eventually("it fails the strong check", || strong().status == 503);
    let problem = strong().json();
    assert_eq!(problem["type"], format!("urn:gossip-cdn:problem:{state}"));
    assert!(is_ready(&nodes[2]), "it still serves downloads");
    assert_eq!(nodes[0].get("/readyz?strong").status, 200);
    for node in [&nodes[0], &nodes[2]] {
        let ended = cli::run(&node.url(""), &["doctor"]).expect(1);
        let said = ended.text();
        assert!(said.contains(words), "{said}");
    }

    repair();
    eventually("it recovers by itself", || strong().status == 200);
}

#[test]
fn a_node_that_cannot_open_connections_is_not_ready_for_writes() {
    let _world = virtual_time();
    let network = Network::voting(3);
    let node = &network.nodes[2];
    sleep(Duration::from_secs(30));
    node.machine().set_outgoing_connections(false);
    node.put("/a.txt", b"a");
    let repair = || node.machine().set_outgoing_connections(true);
    let words = "connections to the other members";
    assert_takes_no_uploads(&network.nodes, "no-connections", words, repair);
}

#[test]
fn a_node_without_room_for_uploads_is_not_ready_for_writes() {
    let _world = virtual_time();
    let network = Network::voting(3);
    let node = &network.nodes[2];
    let size = 100 << 30;
    node.machine().set_space(size, size);
    sleep(Duration::from_secs(2));

    // Records still fit between the reserve and the headroom.
    let disk = &node.status()["disk"];
    let [reserve, headroom] = ["reserve", "headroom"].map(|name| disk[name].as_u64().unwrap());
    node.machine().set_space(size, reserve + headroom * 9 / 10);
    let repair = || node.machine().set_space(size, size);
    assert_takes_no_uploads(&network.nodes, "no-room", "disks takes uploads", repair);
}
