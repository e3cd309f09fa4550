//! Tests block transfers between nodes, including when a sender or receiver is killed. Each byte
//! should be transferred about once, in few requests.

use std::io::{Read, Write};
use std::net::Shutdown;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use gossip_cdn_cluster::{Node, alive, eventually, noise};
use gossip_cdn_protocol::model::blocks::BLOCK_SIZE;
use gossip_cdn_protocol::placement::transfer::MAX_BATCH;
use gossip_cdn_world::net::{TcpListener, TcpStream};
use gossip_cdn_world::thread;

use crate::virtual_time;

/// The size of a file of several blocks.
pub(crate) const SIZE: u64 = 3 * BLOCK_SIZE + 12_345;
/// Bytes a second that a narrow road lets pass.
pub(crate) const NARROW: u64 = 6 << 20;

/// The road to a node. It can be narrow, and it counts the bytes of the node's answers.
pub(crate) struct Road {
    url: String,
    node: Arc<OnceLock<String>>,
    rate: Arc<AtomicU64>,
    passed: Arc<AtomicU64>,
}

impl Road {
    /// A wide road that does not lead to a node yet.
    pub(crate) fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let road = Self {
            url,
            node: Arc::default(),
            rate: Arc::new(u64::MAX.into()),
            passed: Arc::default(),
        };
        let node = Arc::clone(&road.node);
        let rate = Arc::clone(&road.rate);
        let passed = Arc::clone(&road.passed);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let Some(Ok(node)) = node.get().map(TcpStream::connect) else {
                    continue;
                };
                let from_client = client.try_clone().unwrap();
                let to_node = node.try_clone().unwrap();
                let rate = Arc::clone(&rate);
                let passed = Arc::clone(&passed);
                thread::spawn(move || {
                    carry(
                        from_client,
                        to_node,
                        &AtomicU64::new(u64::MAX),
                        &AtomicU64::new(0),
                    )
                });
                thread::spawn(move || carry(node, client, &rate, &passed));
            }
        });
        road
    }

    /// Starts a node at the end of this road. Other nodes reach it only by the road.
    pub(crate) fn node(&self) -> Node {
        let node = Node::start(&["--no-bootstrap", "--advertise", &self.url]);
        self.node.set(node.server.authority().to_owned()).unwrap();
        node
    }

    pub(crate) fn narrow(&self, rate: u64) {
        self.rate.store(rate, Ordering::Relaxed);
    }

    fn passed(&self) -> u64 {
        self.passed.load(Ordering::Relaxed)
    }
}

fn carry(mut from: TcpStream, mut to: TcpStream, rate: &AtomicU64, passed: &AtomicU64) {
    let mut piece = vec![0; 64 << 10];
    while let Ok(length @ 1..) = from.read(&mut piece) {
        let length_64 = length as u64;
        thread::sleep(Duration::from_micros(
            length_64.saturating_mul(1_000_000) / rate.load(Ordering::Relaxed),
        ));
        if to.write_all(&piece[..length]).is_err() {
            break;
        }
        passed.fetch_add(length_64, Ordering::Relaxed);
    }
    // Either side may be gone.
    drop(to.shutdown(Shutdown::Both));
    drop(from.shutdown(Shutdown::Both));
}

pub(crate) fn bytes() -> Vec<u8> {
    noise(usize::try_from(SIZE).unwrap(), 7)
}

pub(crate) fn counted(node: &Node, name: &str) -> u64 {
    node.status()["transfers"][format!("block_{name}")]
        .as_u64()
        .unwrap()
}

/// Number of requests for blocks that a node has sent.
fn fetches(node: &Node) -> u64 {
    node.status()["counters"]["fetches"].as_u64().unwrap()
}

pub(crate) fn holds(node: &Node) -> bool {
    node.status()["block_bytes"] == SIZE
}

/// The most bytes that may arrive when `missing` bytes are missing: 5 % more, and what was on the
/// wire when a holder died.
fn most(missing: u64) -> u64 {
    missing + missing / 20 + (4 << 20)
}

/// Returns for how long each thread of a real node's transfers has run.
#[cfg(target_os = "linux")]
fn times_of_transfer_threads(node: &Node) -> Vec<Duration> {
    let mut times = Vec::new();
    let threads = std::fs::read_dir(format!("/proc/{}/task", node.server.pid())).unwrap();
    for thread in threads.flatten() {
        // Other threads may end meanwhile.
        let read = |name| std::fs::read_to_string(thread.path().join(name)).unwrap_or_default();
        if read("comm").trim() == "transfers" {
            let nanos = read("schedstat")
                .split(' ')
                .next()
                .unwrap()
                .parse()
                .unwrap();
            times.push(Duration::from_nanos(nanos));
        }
    }
    times
}

#[cfg(target_os = "linux")]
#[test]
fn the_blocks_of_a_large_file_arrive_on_several_threads() {
    let holder = Node::alone();
    holder.upload("large.bin", &bytes());
    let newcomer = Node::alone();
    newcomer.introduce(&holder);
    eventually("the newcomer has the file", || holds(&newcomer));

    let times = times_of_transfer_threads(&newcomer);
    let processors = gossip_cdn_platform::threads::processors().unwrap();
    assert_eq!(times.len(), processors);
    // No processor receives and verifies a block of 16 MiB in less time.
    let busy = times.iter().filter(|time| time.as_millis() >= 5);
    assert!(busy.count() >= processors.min(2), "{times:?}");
}

#[test]
fn a_newcomer_takes_each_byte_once_from_several_holders_though_one_is_killed() {
    let _world = virtual_time();
    let roads = [Road::new(), Road::new(), Road::new()];
    let mut holders = [roads[0].node(), roads[1].node(), roads[2].node()];
    // Two holders are asked for two blocks each, before a third one is sought.
    let size = 5 * BLOCK_SIZE;
    let bytes = noise(usize::try_from(size).unwrap(), 7);
    let holds = |node: &Node| node.status()["block_bytes"] == size;
    let path = holders[0].upload("large.bin", &bytes);
    holders[0].introduce(&holders[1]);
    holders[0].introduce(&holders[2]);
    eventually("all three hold it", || holders.iter().all(holds));
    for node in &holders {
        eventually("they know each other", || alive(node) == 3);
    }

    roads.iter().for_each(|road| road.narrow(NARROW));
    let before = [roads[0].passed(), roads[1].passed(), roads[2].passed()];
    let newcomer = Node::alone();
    newcomer.introduce(&holders[2]);
    let brought = |n: usize| roads[n].passed() - before[n];
    eventually("each of them is sending", || {
        (0..3).all(|n| brought(n) > 1 << 20)
    });
    assert!(!holds(&newcomer), "in the middle of it");
    holders[0].server.kill();
    eventually("it is here", || holds(&newcomer));
    assert!(newcomer.get(&path).body == bytes);
    let received = counted(&newcomer, "bytes_received");
    assert_eq!(counted(&newcomer, "bytes_kept"), size);
    assert!(received <= most(size), "{received} bytes for {size}");
    assert_eq!(counted(&newcomer, "bytes_wrong"), 0);
    assert!(
        (1..3).all(|n| brought(n) > BLOCK_SIZE),
        "the others brought the rest: {} and {}",
        brought(1),
        brought(2)
    );
}

#[test]
fn a_node_killed_in_the_middle_fetches_only_the_blocks_that_are_missing() {
    let _world = virtual_time();
    let road = Road::new();
    let holder = road.node();
    let bytes = bytes();
    let path = holder.upload("large.bin", &bytes);
    road.narrow(2 * NARROW);
    let mut node = Node::alone();
    node.introduce(&holder);
    eventually("a whole block is here", || {
        node.status()["block_bytes"].as_u64() >= Some(BLOCK_SIZE)
    });
    let kept = node.status()["block_bytes"].as_u64().unwrap();
    assert!(kept < SIZE, "in the middle of it");
    node.server.kill();
    node.restart();
    eventually("it is here", || holds(&node));
    assert!(node.get(&path).body == bytes);
    let missing = SIZE - kept;
    let received = counted(&node, "bytes_received");
    assert!(
        counted(&node, "bytes_kept") <= missing,
        "some of the first {kept} bytes were not found again"
    );
    assert!(received <= most(missing), "{received} bytes for {missing}");
    assert_eq!(std::fs::read_dir(node.data.join("tmp")).unwrap().count(), 0);
}

#[test]
fn a_reader_at_a_node_that_has_little_of_it_gets_all_of_it_in_order_and_the_end_ahead_of_the_middle()
 {
    let _world = virtual_time();
    let roads = [Road::new(), Road::new()];
    let holders = [roads[0].node(), roads[1].node()];
    let bytes = bytes();
    let path = holders[0].upload("large.bin", &bytes);
    holders[0].introduce(&holders[1]);
    eventually("both hold it", || holders.iter().all(holds));
    roads.iter().for_each(|road| road.narrow(NARROW));
    let node = Node::alone();
    node.introduce(&holders[0]);
    // The bytes may arrive before the record is on disk, and until then the blob cannot be read.
    eventually("it has begun", || {
        counted(&node, "bytes_kept") > 0 && node.head(&path).status == 200
    });
    // This is in the last whole block.
    let start = bytes.len() - 20_000;
    let end = node.get_with(&path, &[("range", &format!("bytes={start}-"))]);
    assert_eq!(end.status, 206, "{}", end.text());
    assert!(end.body == bytes[start..]);
    assert!(!holds(&node), "the end was here before the middle");
    assert!(node.get(&path).body == bytes);
    eventually("it is here", || holds(&node));
    assert!(counted(&node, "bytes_received") <= most(SIZE));
}

#[test]
fn many_readers_of_what_is_on_its_way_cost_one_transfer_of_each_block() {
    let _world = virtual_time();
    let road = Road::new();
    let holder = road.node();
    let bytes = bytes();
    let path = holder.upload("large.bin", &bytes);
    let node = Node::alone();
    road.narrow(2 * NARROW);
    let before = road.passed();
    node.introduce(&holder);
    eventually("the record is here", || node.head(&path).status == 200);
    thread::scope(|scope| {
        let readers = [(); 8].map(|()| scope.spawn(|| node.get(&path)));
        for reader in readers {
            let answer = reader.join().unwrap();
            assert!(answer.body == bytes);
            assert!(
                answer.header("cache-status").contains("fwd=uri-miss"),
                "{}",
                answer.header("cache-status")
            );
        }
    });
    assert_eq!(fetches(&node), SIZE.div_ceil(BLOCK_SIZE));
    let passed = road.passed() - before;
    assert!(passed <= most(SIZE), "{passed} bytes for {SIZE}");
}

#[test]
fn a_flood_of_small_blocks_costs_requests_per_batch() {
    let _world = virtual_time();
    const COUNT: usize = 600;
    let holder = Node::alone();
    let node = Node::alone();
    (0..COUNT).for_each(|n| drop(holder.upload("small.bin", &n.to_be_bytes())));
    node.introduce(&holder);
    eventually("all are here", || node.status()["blocks"] == COUNT);
    let least = COUNT.div_ceil(MAX_BATCH) as u64;
    // The records come in several messages, and the node fetches at once what it knows of.
    assert!(
        fetches(&node) <= 10 * least,
        "{} requests for {COUNT} blocks",
        fetches(&node)
    );
    let kept = counted(&node, "bytes_kept");
    let received = counted(&node, "bytes_received");
    assert_eq!(
        (kept, received),
        (
            (COUNT * size_of::<usize>()) as u64,
            (COUNT * (size_of::<usize>() + 4)) as u64
        )
    );
}
