//! Clients write and delete in a bucket with versions, while the nodes are killed in turn, and the
//! receiver of the bucket's events is down, out of a node's reach, or refuses some of them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use gossip_cdn_cluster::peers::Peers;
use gossip_cdn_cluster::{Node, PATIENCE, eventually, within};
use gossip_cdn_world::Machine;
use gossip_cdn_world::net::{TcpListener, TcpStream};
use gossip_cdn_world::thread::{self, sleep};
use gossip_cdn_world::time::Instant;
use parking_lot::Mutex;
use rand::rngs::ChaCha8Rng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use crate::s3::{self, VERSIONING, elements};
use crate::virtual_time;

const WRITERS: u64 = 4;
/// The keys are few, so that each has many events whose order can go wrong.
const KEYS: u32 = 20;
/// How many events a node sends in one round. The queue must grow beyond that.
const PAGE: u64 = 512;
/// How long the receiver takes for an event. It is slow, so that kills interrupt deliveries.
const RECEIVER_DELAY: Duration = Duration::from_millis(400);

/// A version or a delete marker, with the name of the event that announces it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Change {
    key: String,
    event: String,
    version: String,
}

/// A request that the receiver has accepted.
struct Delivery {
    /// Its headers, by their names in lowercase.
    headers: BTreeMap<String, String>,
    body: String,
}

/// The receiver of a webhook. While it is down, it closes each connection without an answer.
#[derive(Default)]
struct Receiver {
    is_down: AtomicBool,
    /// Whether it answers 400 to the events of the keys that are numbers.
    is_picky: AtomicBool,
    deliveries: Mutex<Vec<Delivery>>,
}

impl Receiver {
    /// Serves until the world ends. Returns the receiver's URL.
    fn listen(self: Arc<Self>) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        thread::spawn(move || {
            while let Ok((stream, _)) = listener.accept() {
                let receiver = Arc::clone(&self);
                // A connection breaks when its node is killed.
                thread::spawn(move || receiver.serve(&stream));
            }
        });
        url
    }

    fn serve(&self, mut stream: &TcpStream) -> io::Result<()> {
        let mut reader = BufReader::new(stream);
        loop {
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                if reader.read_line(&mut head)? == 0 {
                    return Ok(());
                }
            }
            let mut headers = BTreeMap::new();
            for (name, value) in head.lines().filter_map(|line| line.split_once(": ")) {
                headers.insert(name.to_ascii_lowercase(), value.to_owned());
            }
            let mut body = vec![0; headers["content-length"].parse().unwrap()];
            reader.read_exact(&mut body)?;
            if self.is_down.load(Ordering::Relaxed) {
                return Ok(());
            }
            let body = String::from_utf8(body).unwrap();
            let message: Value = serde_json::from_str(&body).unwrap();
            let key = message["Records"][0]["s3"]["object"]["key"].as_str();
            if self.is_picky.load(Ordering::Relaxed) && key.unwrap().parse::<u32>().is_ok() {
                stream.write_all(b"HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\n\r\n")?;
                continue;
            }
            self.deliveries.lock().push(Delivery { headers, body });
            sleep(RECEIVER_DELAY);
            stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n")?;
        }
    }

    /// Returns each event with its sequencer, in the order in which they first came. Every delivery
    /// must have a signature by `secret`.
    fn first_deliveries(&self, secret: &str) -> Vec<(Change, String)> {
        let key = STANDARD.decode(secret.strip_prefix("whsec_").unwrap());
        let key = key.unwrap();
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let mut events = Vec::new();
        for Delivery { headers, body } in self.deliveries.lock().iter() {
            let id = &headers["webhook-id"];
            let signed = format!("{id}.{}.{body}", headers["webhook-timestamp"]);
            let signature = STANDARD.encode(s3::hmac_sha256(&key, &signed));
            assert_eq!(headers["webhook-signature"], format!("v1,{signature}"));

            let message: Value = serde_json::from_str(body).unwrap();
            for record in message["Records"].as_array().unwrap() {
                let object = &record["s3"]["object"];
                let change = Change {
                    key: text(&object["key"]),
                    event: text(&record["eventName"]),
                    version: text(&object["versionId"]),
                };
                let event = (change, text(&object["sequencer"]));
                if !events.contains(&event) {
                    events.push(event);
                }
            }
        }
        events
    }
}

/// Creates the bucket `events`, which keeps versions and sends its events to `receiver`. Returns
/// the secret of the webhook.
fn subscribe(node: &Node, receiver: &Arc<Receiver>) -> String {
    let settings = json!({"url": Arc::clone(receiver).listen()}).to_string();
    let headers = [("content-type", "application/json")];
    let body = Some(settings.as_bytes());
    let answer = node.ask_with(&node.admin_key(), "PUT", "/-/webhooks/test", &headers, body);
    let webhook = answer.json();

    s3::put(node, "/events", "");
    s3::put(node, "/events?versioning=", VERSIONING);
    let rules = format!(
        "<NotificationConfiguration><QueueConfiguration><Queue>{}</Queue>\
         <Event>s3:ObjectCreated:*</Event><Event>s3:ObjectRemoved:*</Event>\
         </QueueConfiguration></NotificationConfiguration>",
        webhook["arn"].as_str().unwrap()
    );
    s3::put(node, "/events?notification=", &rules);
    webhook["secret"].as_str().unwrap().to_owned()
}

/// Returns how many events wait for the receiver, as far as the node knows.
fn waiting(node: &Node) -> u64 {
    let list = node.read("/-/webhooks").json();
    list["webhooks"][0]["waiting"].as_u64().unwrap()
}

/// Writes and deletes at random nodes until `is_done`, and repeats each request until a node
/// acknowledges it. Returns the number of acknowledged requests.
fn keep_writing(addresses: &[String], seed: u64, is_done: &AtomicBool) -> usize {
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let mut count = 0;
    while !is_done.load(Ordering::Relaxed) {
        sleep(Duration::from_millis(random.random_range(0..4000)));
        let is_delete = random.random_ratio(1, 4);
        let method = if is_delete { "DELETE" } else { "PUT" };
        let path = format!("/events/{}", random.random_range(0..KEYS));
        let body = format!("write {count} of writer {seed}");
        within(4 * PATIENCE, "a node acknowledges the write", || {
            let address = &addresses[random.random_range(0..addresses.len())];
            let answer = s3::try_send_to(address, method, &path, &body);
            answer.is_some_and(|answer| matches!(answer.status, 200 | 204))
        });
        count += 1;
    }
    count
}

/// Deletes all keys again and again, until more than a page of events waits. That takes less
/// processor time than a request for each event.
fn fill_queue(node: &Node) {
    let mut objects = String::new();
    for key in 0..KEYS {
        objects += &format!("<Object><Key>{key}</Key></Object>");
    }
    let body = format!("<Delete>{objects}</Delete>");
    eventually("more than a page of events waits", || {
        let answer = s3::send(node, "POST", "/events?delete=", &body);
        assert_eq!(answer.status, 200, "{}", answer.text());
        waiting(node) > PAGE
    });
}

/// Kills each node in turn, and starts it again after `pause`.
fn kill_each(nodes: &mut [Node], pause: Duration) {
    for node in nodes {
        sleep(Duration::from_secs(4));
        assert!(!node.server.has_ended(), "the node has ended by itself");
        node.server.kill();
        sleep(pause);
        node.restart();
        eventually("it is back", || node.get("/readyz?strong").status == 200);
    }
}

/// Lists all versions and delete markers of the bucket.
fn list_changes(node: &Node) -> BTreeSet<Change> {
    let kinds = [
        ("Version", "ObjectCreated:Put"),
        ("DeleteMarker", "ObjectRemoved:DeleteMarkerCreated"),
    ];
    let mut changes = BTreeSet::new();
    let mut target = "/events?versions=".to_owned();
    loop {
        let page = s3::send(node, "GET", &target, "").text();
        for (element, event) in kinds {
            for entry in elements(&page, element) {
                changes.insert(Change {
                    key: elements(entry, "Key")[0].to_owned(),
                    event: event.to_owned(),
                    version: elements(entry, "VersionId")[0].to_owned(),
                });
            }
        }
        if elements(&page, "IsTruncated") == ["false"] {
            return changes;
        }
        let key = elements(&page, "NextKeyMarker")[0];
        let version = elements(&page, "NextVersionIdMarker")[0];
        target = format!("/events?key-marker={key}&version-id-marker={version}&versions=");
    }
}

/// Asserts that the versions and the sequencers of each key rise. The id of a version is the stamp
/// of its write.
fn check_order(events: &[(Change, String)]) {
    let mut latest = BTreeMap::new();
    for (change, sequencer) in events {
        let version = &change.version;
        if let Some((old_version, old_sequencer)) = latest.insert(&change.key, (version, sequencer))
        {
            assert!(
                old_version < version && old_sequencer < sequencer,
                "{change:?} with {sequencer} came after {old_version} with {old_sequencer}"
            );
        }
    }
}

#[test]
fn no_event_is_lost_or_out_of_order_while_nodes_are_killed_and_the_receiver_is_down() {
    // After the longer pause, another node has taken over the deliveries.
    const SHORT: Duration = Duration::from_secs(1);
    const LONG: Duration = Duration::from_secs(12);
    let _world = virtual_time();
    let peers = Peers::of(3);
    let mut nodes = peers.start_all();
    let receiver = Arc::new(Receiver::default());
    let secret = subscribe(&nodes[0], &receiver);

    let is_done = Arc::new(AtomicBool::new(false));
    let mut writers = Vec::new();
    for seed in 0..WRITERS {
        let addresses = peers.addresses.clone();
        let is_done = Arc::clone(&is_done);
        writers.push(thread::spawn(move || {
            keep_writing(&addresses, seed, &is_done)
        }));
    }
    kill_each(&mut nodes, SHORT);
    receiver.is_down.store(true, Ordering::Relaxed);
    kill_each(&mut nodes, LONG);
    fill_queue(&nodes[0]);
    receiver.is_down.store(false, Ordering::Relaxed);
    kill_each(&mut nodes, LONG);
    is_done.store(true, Ordering::Relaxed);
    let mut acknowledged = 0;
    for writer in writers {
        acknowledged += writer.join().unwrap();
    }

    let changes = list_changes(&nodes[0]);
    assert!(changes.len() >= acknowledged);
    for node in &nodes {
        within(4 * PATIENCE, "the queue is empty", || waiting(node) == 0);
    }
    let events = receiver.first_deliveries(&secret);
    let announced = BTreeSet::from_iter(events.iter().map(|(change, _)| change.clone()));
    let unmatched = Vec::from_iter(changes.symmetric_difference(&announced));
    assert!(
        unmatched.is_empty(),
        "only a write or only an event: {unmatched:?}"
    );
    check_order(&events);
}

#[test]
fn writes_do_not_wait_for_a_receiver_that_is_slow_or_down() {
    let _world = virtual_time();
    let nodes = Peers::of(3).start_all();
    let receiver = Arc::new(Receiver::default());
    subscribe(&nodes[0], &receiver);
    s3::put(&nodes[0], "/silent", "");
    s3::put(&nodes[0], "/silent?versioning=", VERSIONING);
    let time_writes = |bucket: &str| {
        let start = Instant::now();
        for number in 0..12 {
            let path = format!("/{bucket}/{number}");
            s3::put(&nodes[number % nodes.len()], &path, "content");
        }
        start.elapsed()
    };

    let without_events = time_writes("silent");
    for is_down in [false, true] {
        receiver.is_down.store(is_down, Ordering::Relaxed);
        let with_events = time_writes("events");
        assert!(
            with_events < without_events * 3 / 2,
            "{with_events:?} with events, and {without_events:?} without"
        );
    }
}

/// Writes ten new keys, and waits until the receiver has their events.
fn write_and_await_events(node: &Node, receiver: &Receiver, secret: &str, limit: Duration) {
    let before = receiver.first_deliveries(secret).len();
    for number in before..before + 10 {
        s3::put(node, &format!("/events/new-{number}"), "content");
    }
    within(limit, "the events of the new keys arrive", || {
        receiver.first_deliveries(secret).len() == before + 10
    });
}

#[test]
fn another_node_delivers_the_events_if_a_firewall_keeps_one_from_the_receiver() {
    let _world = virtual_time();
    let nodes = Peers::of(3).start_all();
    let receiver = Arc::new(Receiver::default());
    let secret = subscribe(&nodes[0], &receiver);
    // One of them is in charge when its turn comes.
    for (index, walled) in nodes.iter().enumerate() {
        let other = &nodes[(index + 1) % nodes.len()];
        walled.machine().cut_from(&Machine::of_test());
        write_and_await_events(other, &receiver, &secret, Duration::from_secs(30));
        // The job stays where it has gone.
        sleep(Duration::from_secs(30));
        write_and_await_events(other, &receiver, &secret, Duration::from_secs(3));
        walled.machine().reconnect_to(&Machine::of_test());
        sleep(Duration::from_secs(30));
    }
    let queue = &nodes[0].read("/-/webhooks").json()["webhooks"][0];
    assert_eq!(
        (&queue["waiting"], &queue["error"]),
        (&0.into(), &Value::Null)
    );
}

#[test]
fn keys_that_the_receiver_refuses_hold_up_no_others_and_follow_in_order() {
    let _world = virtual_time();
    let nodes = Peers::of(3).start_all();
    let receiver = Arc::new(Receiver::default());
    receiver.is_picky.store(true, Ordering::Relaxed);
    let secret = subscribe(&nodes[0], &receiver);
    fill_queue(&nodes[0]);
    for node in &nodes {
        write_and_await_events(node, &receiver, &secret, Duration::from_secs(10));
        sleep(Duration::from_secs(20));
    }
    let queue = &nodes[0].read("/-/webhooks").json()["webhooks"][0];
    assert_eq!(queue["error"], "the receiver answered 400 Bad Request");

    receiver.is_picky.store(false, Ordering::Relaxed);
    within(4 * PATIENCE, "the queue is empty", || {
        waiting(&nodes[0]) == 0
    });
    let events = receiver.first_deliveries(&secret);
    assert_eq!(events.len(), list_changes(&nodes[0]).len());
    check_order(&events);
    // All nodes have failed and tried again, but only one of them goes on after a success.
    let repeats = receiver.deliveries.lock().len() - events.len();
    assert!(repeats < events.len() / 10, "{repeats} repeats");
}

#[test]
fn the_job_also_passes_on_if_the_firewall_closes_amid_the_events_of_one_key() {
    let _world = virtual_time();
    let nodes = Peers::of(3).start_all();
    let receiver = Arc::new(Receiver::default());
    let secret = subscribe(&nodes[0], &receiver);
    for (index, walled) in nodes.iter().enumerate() {
        let other = &nodes[(index + 1) % nodes.len()];
        for _ in 0..10 {
            s3::put(other, "/events/hot", "content");
        }
        let delivered = || receiver.first_deliveries(&secret).len();
        eventually("some have arrived", || delivered() >= 10 * index + 4);
        walled.machine().cut_from(&Machine::of_test());
        within(Duration::from_secs(45), "all have arrived", || {
            delivered() == 10 * index + 10
        });
        walled.machine().reconnect_to(&Machine::of_test());
        sleep(Duration::from_secs(30));
    }
    check_order(&receiver.first_deliveries(&secret));
}
