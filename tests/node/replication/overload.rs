//! Tests that distance and an election are no overload, and what a refused upload leaves.
//! `benches/clusters/run uploads crowds` has the crowds of real clients.

use std::io::Write as _;
use std::time::Duration;

use gossip_cdn_cluster::{Network, Node, eventually, send};
use gossip_cdn_world::thread::{scope, sleep};

use crate::access::pools::{begin, metric};
use crate::commands::cli;
use crate::virtual_time;

/// Lets 40 clients upload four files each to `node`, and returns the answers that say that it is
/// busy.
fn refusals(node: &Node) -> Vec<String> {
    let base = node.url("/app");
    let upload = |client: usize| {
        let url = |file| format!("{base}/{client}-{file}");
        let answers = (0..4).map(|file| send("PUT", &url(file), &[], Some(b"bytes")));
        let texts = answers.map(|answer| answer.text());
        Vec::from_iter(texts.filter(|text| text.contains("overloaded") || text.contains("many")))
    };
    scope(|scope| {
        let clients = Vec::from_iter((0..40).map(|client| scope.spawn(move || upload(client))));
        let refusals = clients.into_iter().map(|client| client.join().unwrap());
        refusals.flatten().collect()
    })
}

#[test]
fn neither_distance_nor_an_election_makes_a_node_refuse_uploads() {
    let _world = virtual_time();
    let mut network = Network::voting(3);
    let nodes = &mut network.nodes;
    eventually("it is written", || {
        nodes[0].put("/app/a", b"a").status < 300
    });
    for (one, other) in [(0, 1), (0, 2), (1, 2)] {
        let delay = Duration::from_millis(80);
        nodes[one]
            .machine()
            .delay_link_to(nodes[other].machine(), delay);
    }
    let leads = |node: &Node| node.status()["epoch"]["leader"] == node.id();
    nodes.sort_by_cached_key(leads);
    assert_eq!(refusals(&nodes[0]), [""; 0]);

    nodes[2].server.kill();
    assert_eq!(refusals(&nodes[0]), [""; 0]);
    assert_eq!(nodes[0].get("/app/39-3").status, 200);
    assert_eq!(metric(&nodes[0], "overloaded"), 0);
}

#[test]
fn an_upload_whose_client_has_left_the_queue_is_dropped_and_reported() {
    let _world = virtual_time();
    let node = Node::start(&["--no-bootstrap", "--max-uploads", "1"]);
    let running = begin(&node, "", "PUT /app/slow", "content-length: 9\r\n");
    eventually("it is admitted", || node.status()["uploads"] == 1);

    let mut waiting = begin(&node, "", "PUT /app/left", "content-length: 1\r\n");
    waiting.write_all(b"a").unwrap();
    sleep(Duration::from_millis(1200));
    assert_eq!(metric(&node, "uploads_waiting"), 1);
    drop((waiting, running));
    sleep(Duration::from_secs(2));

    assert_eq!(node.get("/app/left").status, 404);
    assert_eq!(metric(&node, "uploads_shed_total{reason=\"abandoned\"}"), 1);
    let ended = cli::run(&node.url(""), &["doctor"]);
    let said = ended.text();
    assert!(said.contains("overloaded with uploads"), "{said}");
    assert_eq!(node.get("/readyz?strong").status, 200);
}
