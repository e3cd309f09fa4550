//! Tests that conditional writes are atomic across nodes, and that every node serves a write once
//! it is reported as visible.
//!
//! Set the environment variable `ROUNDS`, for example to 1000, to change the number of iterations
//! in the long tests.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use gossip_cdn_cluster::{Answer, Events, Network, Node, alive, eventually, noise, send, try_send};
use gossip_cdn_world::thread;

use crate::api::expected::{PATH, etag};
use crate::virtual_time;

const ONLY_NEW: (&str, &str) = ("if-none-match", "*");

fn rounds(usual: usize) -> usize {
    std::env::var("ROUNDS").map_or(usual, |rounds| rounds.parse().unwrap())
}

fn path(number: usize) -> String {
    format!("/blobs/{number:08x}-0000-4000-8000-000000000000")
}

/// Runs clients side by side, and returns their results.
fn clients<T: Send>(count: usize, client: impl Fn(usize) -> T + Sync) -> Vec<T> {
    thread::scope(|scope| {
        let client = &client;
        let running: Vec<_> = (0..count)
            .map(|number| scope.spawn(move || client(number)))
            .collect();
        running
            .into_iter()
            .map(|running| running.join().unwrap())
            .collect()
    })
}

/// Repeats a request at one node after the other until it is decided. Its name is also the body of
/// a PUT.
fn insist(
    nodes: &[Node],
    first: usize,
    method: &str,
    path: &str,
    condition: (&str, &str),
    name: &str,
) -> Answer {
    let mut nodes = nodes.iter().cycle().skip(first);
    let mut decided = None;
    eventually("the request is decided", || {
        let url = nodes.next().unwrap().url(path);
        let body = (method == "PUT").then_some(name.as_bytes());
        decided = try_send(method, &url, &[condition, ("idempotency-key", name)], body)
            .ok()
            .filter(|answer| !matches!(answer.status, 503 | 504));
        decided.is_some()
    });
    decided.unwrap()
}

#[test]
fn of_32_clients_at_three_nodes_one_creates_each_blob_though_a_node_is_killed() {
    let _world = virtual_time();
    let mut network = Network::voting(3);
    let keys = rounds(6);
    let statuses = clients(32, |client| {
        let create = |key| {
            if (client, key) == (0, keys / 2) {
                network.nodes[0].server.signal("KILL");
            }
            insist(
                &network.nodes,
                client,
                "PUT",
                &path(key),
                ONLY_NEW,
                &format!("{client} {key}"),
            )
            .status
        };
        (0..keys).map(create).collect::<Vec<_>>()
    });
    network.nodes[0].server.kill();
    network.nodes[0].restart();
    network.converge();
    for key in 0..keys {
        let winners: Vec<_> = statuses
            .iter()
            .map(|statuses| statuses[key])
            .enumerate()
            .filter(|(_, status)| *status != 412)
            .collect();
        let [(winner, 201)] = winners[..] else {
            panic!("blob {key} has the winners {winners:?}")
        };
        for node in &network.nodes {
            eventually("the winner is here", || {
                node.get(&path(key)).text() == format!("{winner} {key}")
            });
        }
    }
}

#[test]
fn two_clients_never_hold_a_lock_at_once_though_each_release_is_sent_twice() {
    let _world = virtual_time();
    let network = Network::voting(3);
    let taken = AtomicUsize::new(0);
    let is_held = AtomicBool::new(false);
    clients(8, |client| {
        for turn in (client..).take_while(|_| taken.load(SeqCst) < rounds(10)) {
            let name = format!("{client} {turn}");
            let status = insist(&network.nodes, turn, "PUT", PATH, ONLY_NEW, &name).status;
            if status == 412 {
                continue;
            }
            assert_eq!(status, 201);
            let was_held = is_held.swap(true, SeqCst);
            // The client holds the lock for as long as a request takes.
            network.nodes[turn % 3].get("/healthz");
            taken.fetch_add(1, SeqCst);
            is_held.store(false, SeqCst);
            let mine = ("if-match", &*etag(name.as_bytes()));
            let released = insist(&network.nodes, turn + 1, "DELETE", PATH, mine, &name).status;
            let again = insist(
                &network.nodes,
                turn + 2,
                "DELETE",
                PATH,
                mine,
                &format!("{name} again"),
            )
            .status;
            assert!(
                !was_held && released == 204 && matches!(again, 410 | 412),
                "{was_held} {released} {again}"
            );
        }
    });
}

#[test]
fn a_minority_answers_503_and_changes_nothing_but_an_undecided_write_can_be_repeated_after_a_restart()
 {
    let _world = virtual_time();
    let mut network = Network::voting(3);
    let bodies = [noise(10, 1), noise(300_000, 2)];
    for kept in [7, 9] {
        assert_eq!(
            network.nodes[0]
                .put_with(&path(kept), &[ONLY_NEW], b"with a majority")
                .status,
            201
        );
    }
    // A stopped process does not refuse connections, so the first node notices nothing for a while.
    network.nodes[1..]
        .iter()
        .for_each(|node| node.server.signal("STOP"));
    let node = &network.nodes[0];
    // An upload is never submitted without its second copy. A delete has no bytes, so it is.
    clients(3, |number| match bodies.get(number) {
        Some(body) => node.put_with(&path(number), &[ONLY_NEW], body).problem(503),
        None => send(
            "DELETE",
            &node.url(&path(7)),
            &[("if-match", "*"), ("idempotency-key", "undecided")],
            None,
        )
        .problem(504),
    });
    assert_eq!(
        node.get("/-/messages?status=pending").json()["messages"],
        serde_json::json!([])
    );
    network.nodes[1..]
        .iter_mut()
        .for_each(|node| node.server.kill());
    let node = &network.nodes[0];
    eventually("it misses the others", || alive(node) == 1);
    node.put_with(PATH, &[ONLY_NEW], b"refused").problem(503);
    send("DELETE", &node.url(&path(9)), &[("if-match", "*")], None).problem(503);
    assert_eq!(node.put(&path(8), b"plain").status, 201);

    network.nodes[0].server.kill();
    network.nodes.iter_mut().for_each(Node::restart);
    assert_eq!(
        insist(
            &network.nodes,
            1,
            "DELETE",
            &path(7),
            ("if-match", "*"),
            "undecided"
        )
        .status,
        204
    );
    for refused in [&path(0), &path(1), PATH] {
        assert_eq!(
            insist(&network.nodes, 0, "PUT", refused, ONLY_NEW, "free").status,
            201
        );
    }
    assert_eq!(network.nodes[0].get(&path(9)).status, 200);
}

#[test]
fn a_repeated_request_gets_its_first_answer_also_after_a_restart() {
    let _world = virtual_time();
    let mut node = Node::alone();
    let create =
        |node: &Node, body: &[u8]| node.put_with(PATH, &[ONLY_NEW, ("idempotency-key", "a")], body);
    let first = create(&node, b"one");
    node.server.kill();
    node.restart();
    create(&node, b"other bytes").problem(412);
    for _ in 0..2 {
        let again = create(&node, b"one");
        assert_eq!(
            (again.status, again.header("version")),
            (201, first.header("version"))
        );
        assert_eq!(
            send(
                "DELETE",
                &node.url(PATH),
                &[("if-match", "*"), ("idempotency-key", "b")],
                None
            )
            .status,
            204
        );
    }
    node.get(PATH).problem(410);
    eventually("no bytes stay", || node.status()["block_bytes"] == 0);
}

#[test]
fn conditional_writes_are_no_messages_and_leave_no_gap_between_them() {
    let _world = virtual_time();
    let node = Node::alone();
    assert_eq!(node.put_with(PATH, &[ONLY_NEW], b"secret").status, 201);
    assert_eq!(
        node.post_with("/-/messages?channel=ordered", &[], b"public")
            .json()["sequence"],
        1
    );
    assert_eq!(
        node.get("/-/messages").json()["messages"][0]["body"],
        "public"
    );
    assert_eq!(node.status()["history"]["messages"], 1);
    assert_eq!(
        Events::open(&node.server, "/-/messages/stream?after=0", None)
            .next("message")
            .1["body"],
        "public"
    );
}

#[test]
fn another_node_serves_and_lists_a_visible_write_at_once() {
    let _world = virtual_time();
    let network = Network::of(3);
    for turn in 0..rounds(40) {
        let path = path(turn / 4);
        let body = turn.to_string();
        let deletes = turn % 4 == 3;
        let writer = &network.nodes[turn % 3];
        let reader = &network.nodes[(turn + 1) % 3];
        let visibly = format!("{path}?visible");
        let written = if deletes {
            writer.delete(&visibly)
        } else {
            writer.put(&visibly, body.as_bytes())
        };
        assert!(written.status < 300, "{}", written.text());
        let listed = reader.get("/blobs").json()["blobs"][0]["version"].clone();
        assert_eq!(
            listed.as_str(),
            (!deletes).then(|| written.header("version")),
            "turn {turn}"
        );
        assert_eq!(
            reader.head(&path).header("version"),
            written.header("version")
        );
        let read = reader.get(&path);
        assert!(
            if deletes {
                read.status == 410
            } else {
                read.text() == body
            },
            "turn {turn}: {}",
            read.text()
        );
    }
}
