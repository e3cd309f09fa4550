//! Counts the memory that requests without a key cost a node (proposal 0080).
//!
//! The node runs in this process, in virtual time, so the allocator's counts are the same in each
//! run.

use std::alloc::System;
use std::io::Write as _;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use gossip_cdn_cluster::Node;
use gossip_cdn_fuzz::cost::{compare_sizes, filled, routes, start_node};
use gossip_cdn_world::net::TcpStream;
use gossip_cdn_world::thread::sleep;
use gossip_cdn_world::{Program, World};
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// The smaller and the larger size of the part of a request that is filled.
const SIZES: [usize; 2] = [2000, 8000];
/// The most bytes that a request may allocate for each further byte that it has. A quadratic cost
/// of one byte for each pair would be 10,000.
const MAX_FOR_A_BYTE: usize = 500;
/// How many requests stall at once, and how many bytes of its body each has sent.
const STALLED: usize = 200;
const SENT: usize = 65_000;
/// The most memory for a stalled request, on average, in bytes. That includes the buffers of the
/// simulated connection.
const MAX_FOR_STALLED: usize = 150 << 10;

/// Runs `test` with a node in virtual time. The tests take turns, because they share the counts.
fn with_node(test: impl FnOnce(&Node)) {
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let program = Program {
        definition: gossip_cdn_program::definition,
        run: gossip_cdn_program::run,
    };
    let _world = World::enter(0, program);
    test(&start_node(3));
}

fn bytes_in_use() -> usize {
    let stats = ALLOCATOR.stats();
    stats
        .bytes_allocated
        .saturating_sub(stats.bytes_deallocated)
}

#[test]
fn what_a_request_allocates_is_linear_in_its_size() {
    with_node(|node| {
        let costs = compare_sizes(node, SIZES, || ALLOCATOR.stats().bytes_allocated);
        assert!(costs.len() > 700, "{}", costs.len());
        let limit = MAX_FOR_A_BYTE * (SIZES[1] - SIZES[0]);
        let too_costly = costs
            .into_iter()
            .filter(|(_, [small, large])| large.saturating_sub(*small) > limit);
        assert_eq!(Vec::from_iter(too_costly), []);
    });
}

/// Returns the beginnings of requests that stall: in their headers, and in each kind of body.
fn stalling_requests(node: &Node) -> Vec<String> {
    let letters = "a".repeat(SENT);
    let with_body = |request: &str, host: &str, kind: &str, start: &str| {
        format!(
            "{request} HTTP/1.1\r\nhost: {host}\r\ncontent-type: {kind}\r\ncontent-length: \
             1000000\r\n\r\n{start}{letters}"
        )
    };
    let form = "multipart/form-data; boundary=b";
    let field = "--b\r\ncontent-disposition: form-data; name=\"a\"\r\n\r\n";
    let mut requests = vec![
        format!("GET / HTTP/1.1\r\nhost: localhost\r\na: {letters}"),
        with_body("POST /files", "localhost", form, field),
        with_body("POST /files?delete", "files.localhost", "text/xml", "<"),
        with_body("PUT /a", "files.localhost", "text/plain", ""),
        with_body("POST /a", "cache.example.org", "text/plain", ""),
        with_body("POST /a", "www.example.org", "text/plain", ""),
    ];
    for (method, path) in routes(node) {
        if ["PUT", "POST", "PATCH"].contains(&method) {
            let request = format!("{method} {}", filled(&path, "files"));
            requests.push(with_body(&request, "localhost", "application/json", "\""));
        }
    }
    requests
}

/// Sends `start` on so many new connections, and returns the memory that each then takes.
fn cost_of_stalling(node: &Node, start: &str, count: usize) -> usize {
    let before = bytes_in_use();
    let connections = Vec::from_iter((0..count).map(|_| {
        let mut connection = TcpStream::connect(node.server.authority()).unwrap();
        // The node may have refused the request already.
        connection.write_all(start.as_bytes()).ok();
        connection
    }));
    // By now the node has closed the connections of the requests that it has refused.
    sleep(Duration::from_secs(3));
    let cost = bytes_in_use().saturating_sub(before) / count;
    drop(connections);
    sleep(Duration::from_secs(3));
    cost
}

#[test]
fn many_requests_that_stall_hold_little_memory_each() {
    with_node(|node| {
        let mut too_costly = Vec::new();
        for start in stalling_requests(node) {
            // A pool lets the first few requests have much, so only a crowd shows whether it works.
            let cost = [4, STALLED]
                .into_iter()
                .map(|count| cost_of_stalling(node, &start, count))
                .find(|cost| *cost <= MAX_FOR_STALLED);
            if cost.is_none() {
                too_costly.push(start.lines().take(2).collect::<String>());
            }
        }
        assert_eq!(too_costly, [""; 0]);
    });
}
