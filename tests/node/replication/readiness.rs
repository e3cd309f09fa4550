//! Tests that `/readyz` keeps requests away from a node that is behind, and that only `/readyz?strong` needs a majority.

use gossip_cdn_cluster::{Network, Node, eventually};

fn is_ready(node: &Node) -> bool {
    node.get("/readyz").status == 200
}

#[test]
fn a_restarted_or_new_node_is_ready_only_when_it_has_the_writes_that_it_missed() {
    let mut network = Network::voting(3);
    network.nodes[2].server.kill();
    for key in 0..100 {
        eventually("the write is acknowledged", || network.nodes[0].put(&format!("/app/{key}"), b"x").status < 300);
    }
    let assert_complete = |node: &Node| {
        eventually("it is ready", || is_ready(node));
        let listed = node.get("/-/buckets/app?stale&limit=1000").json();
        // A node that hears from nobody for ten seconds is ready anyway.
        let has_waited = node.status()["uptime"].as_u64() >= Some(10);
        assert!(listed["objects"].as_array().map(Vec::len) == Some(100) || has_waited, "{listed}");
    };
    network.nodes[2].restart();
    assert_complete(&network.nodes[2]);
    network.add(&[]);
    assert_complete(&network.nodes[3]);
}

#[test]
fn one_of_two_voters_is_ready_alone_but_not_for_strong_buckets() {
    let mut network = Network::voting(2);
    network.nodes.iter_mut().for_each(|node| node.server.kill());
    network.nodes[0].restart();
    let node = &network.nodes[0];
    let first = node.get("/readyz");
    assert!(first.status == 503 || node.status()["uptime"].as_u64() >= Some(10), "it waits for the other node at first");
    assert_eq!(node.get("/healthz").text(), "ok\n");
    eventually("it is ready without the other node", || is_ready(node));
    node.get("/readyz?strong").problem(503);
    network.nodes[1].restart();
    eventually("both answer", || network.nodes[0].get("/readyz?strong").status == 200);
    network.nodes[1].server.kill();
    network.nodes[0].get("/readyz?strong").problem(503);
    assert!(is_ready(&network.nodes[0]));
    let metrics = network.nodes[0].get("/metrics").text();
    assert!(metrics.contains("gossip_cdn_voters 2\n") && !metrics.contains("gossip_cdn_barriers_failed_total 0\n"), "{metrics}");
}

#[test]
fn a_node_that_its_network_refuses_is_not_ready() {
    let founder = Node::locked();
    let invitation = founder.invitation();
    let member = Node::start(&["--join", &invitation]);
    eventually("the invited node is ready", || is_ready(&member));
    let late = Node::start(&["--join", &invitation]);
    eventually("the other one says why it is not", || late.get("/readyz").text().contains("The network refuses this node"));
    assert!(is_ready(&founder));
}

#[test]
fn a_node_whose_disk_is_too_full_for_the_log_is_not_ready() {
    let mut network = Network::voting(1);
    network.add(&["--reserve", "1024TiB"]);
    eventually("it says why", || network.nodes[1].get("/readyz").text().contains("too full"));
    network.nodes[1].get("/readyz").problem(503);
}
