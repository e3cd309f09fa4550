//! Tests that nodes with host names reach each other while DNS is down.

use std::time::Duration;

use gossip_cdn_cluster::peers::{Peers, await_whole};
use gossip_cdn_cluster::{Node, alive, eventually};
use gossip_cdn_world::thread::sleep;

use crate::virtual_time;

/// Starts three nodes that know each other only by names.
fn named_nodes() -> Vec<Node> {
    let peers = Peers::of(3);
    let names: Vec<String> = (peers.addresses.iter())
        .map(|address| address.replace("127.0.0.1", "node.test"))
        .collect();
    let mut nodes = Vec::new();
    for (index, name) in names.iter().enumerate() {
        let mut start = peers.settings(index, &["--advertise", &format!("http://{name}")]);
        start
            .variables
            .retain(|(name, _)| name != "GOSSIP_CDN_PEERS");
        start
            .variables
            .push(("GOSSIP_CDN_PEERS".into(), names.join(",")));
        nodes.push(Node::start_with(start));
    }
    await_whole(&nodes);
    nodes
}

#[test]
fn nodes_restart_and_replicate_without_dns() {
    let _world = virtual_time();
    let mut nodes = named_nodes();
    sleep(Duration::from_secs(10));

    // The restart also ends all connections that are open.
    for node in &mut nodes {
        node.machine().set_dns(false);
        node.server.kill();
    }
    for node in &mut nodes {
        node.restart();
    }
    await_whole(&nodes);
    sleep(Duration::from_secs(60));
    for node in &nodes {
        assert_eq!(alive(node), 3);
        let path = node.upload("file", &vec![7; 200_000]);
        for other in &nodes {
            eventually("it has the file", || other.read(&path).status == 200);
        }
    }
}

#[test]
fn a_node_with_a_damaged_file_of_addresses_asks_dns_and_writes_it_again() {
    let _world = virtual_time();
    let mut nodes = named_nodes();
    let file = nodes[0].data.join("addresses.json");
    nodes[0].server.kill();
    std::fs::write(&file, "{").unwrap();
    nodes[0].restart();
    await_whole(&nodes);
    eventually("the file has the names again", || {
        std::fs::read_to_string(&file)
            .unwrap()
            .contains("node.test")
    });
}
