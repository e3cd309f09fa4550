//! Tests that whole nodes work in virtual time, and that a run can be repeated.

use gossip_cdn_cluster::peers::Peers;
use gossip_cdn_cluster::{eventually, noise};
use gossip_cdn_world::time::Instant;

use crate::virtual_time;

/// Uploads a file to one of three nodes, kills that node, and downloads the file from another.
/// Returns the nodes' ids, and how long all that took.
fn outlive_a_node() -> (Vec<String>, u128) {
    let _world = virtual_time();
    let began = Instant::now();
    let mut nodes = Peers::of(3).start_all();
    let content = noise(3 << 20, 1);
    assert_eq!(nodes[0].write("/-/buckets/photos", b"").status, 201);
    assert_eq!(nodes[0].write("/photos/cat", &content).status, 201);

    nodes[0].server.kill();
    eventually("another node serves the file", || {
        nodes[1].read("/photos/cat").body == content
    });
    let ids = nodes.iter().map(|node| node.id().to_owned()).collect();
    (ids, began.elapsed().as_millis())
}

#[test]
fn a_file_outlives_its_node_in_the_same_way_each_time() {
    assert_eq!(outlive_a_node(), outlive_a_node());
}
