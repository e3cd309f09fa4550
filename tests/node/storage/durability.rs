//! Tests that acknowledged writes survive when the node is killed.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use ureq::http;

use gossip_cdn_cluster::{Network, Node, PATIENCE, ROOT, eventually, noise};
use gossip_cdn_world::thread;
use gossip_cdn_world::time::Instant;

use crate::virtual_time;

/// Uploads without panicking if the node dies. Returns the link's path if the upload was
/// acknowledged.
pub(crate) fn try_upload(url: &str, body: &[u8]) -> Option<String> {
    let agent: ureq::Agent = ureq::Agent::config_builder()
        .timeout_global(Some(PATIENCE))
        .build()
        .into();
    let request = http::Request::builder()
        .method("PUT")
        .uri(format!("{url}/x.bin"))
        .body(body)
        .unwrap();
    let mut response = agent.run(request).ok()?;
    assert_eq!(response.status().as_u16(), 201);
    let link = response.body_mut().read_to_string().ok()?;
    Some(link.trim().strip_prefix(url)?.to_owned())
}

#[test]
fn a_node_killed_in_the_middle_of_500_writes_has_every_acknowledged_one() {
    let mut network = Network::of(3);
    let url = network.nodes[0].server.url.clone();
    let next = AtomicUsize::new(0);
    let acknowledged = Mutex::new(BTreeMap::new());
    thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| {
                loop {
                    let n = next.fetch_add(1, Ordering::Relaxed);
                    // Small and large blocks, so that the kill interrupts both ways to the disk.
                    let length = if n.is_multiple_of(10) {
                        200_000 + n
                    } else {
                        1000 + n
                    };
                    let Some(path) = (n < 500)
                        .then(|| try_upload(&url, &noise(length, n as u64)))
                        .flatten()
                    else {
                        return;
                    };
                    acknowledged
                        .lock()
                        .unwrap()
                        .insert(path, (length, n as u64));
                }
            });
        }
        // The wait is for progress, so that a busy machine need not reach any rate.
        for done in 1..=250 {
            eventually("another write is done", || {
                acknowledged.lock().unwrap().len() >= done
            });
        }
        network.nodes[0].server.signal("KILL");
    });
    network.nodes[0].server.kill();
    let missed = network.nodes[1].upload("meanwhile.txt", b"meanwhile");
    network.nodes[0].restart();
    let acknowledged = acknowledged.into_inner().unwrap();
    assert!(
        (250..500).contains(&acknowledged.len()),
        "{} acknowledged: killed in the middle",
        acknowledged.len()
    );
    for (path, (length, seed)) in &acknowledged {
        let answer = network.nodes[0].get(path);
        assert_eq!(answer.status, 200, "{path}");
        assert!(answer.body == noise(*length, *seed), "{path}");
    }
    eventually("it fetches what it missed", || {
        network.nodes[0].get(&missed).body == b"meanwhile"
    });
    network.converge();
}

/// Sends a message without panicking if the node dies. Returns the node's answer, if there is one.
fn try_say(url: &str, query: &str, body: &str) -> Option<serde_json::Value> {
    let agent: ureq::Agent = ureq::Agent::config_builder()
        .timeout_global(Some(PATIENCE))
        .build()
        .into();
    let mut response = agent
        .post(format!("{url}/-/messages{query}"))
        .header("content-type", "text/plain")
        .send(body)
        .ok()?;
    serde_json::from_str(&response.body_mut().read_to_string().ok()?).ok()
}

/// Everything that a node has delivered, read page by page: each body with its number, if it has
/// one.
fn delivered(node: &Node) -> Vec<(String, Option<u64>)> {
    let mut all = Vec::new();
    let mut after = String::new();
    loop {
        let page = node.get(&format!("/-/messages?limit=1000{after}")).json();
        let messages = page["messages"].as_array().unwrap();
        all.extend(messages.iter().map(|message| {
            (
                message["body"].as_str().unwrap().to_owned(),
                message["number"].as_u64(),
            )
        }));
        let Some(next) = page["next"].as_str() else {
            return all;
        };
        after = format!("&after={next}");
    }
}

#[test]
fn a_node_killed_in_the_middle_of_messages_has_every_acknowledged_one_once() {
    let mut node = Node::start(&["--no-bootstrap", "--found"]);
    let mut acknowledged = BTreeMap::new();
    let mut before = Vec::new();
    for life in 0..4 {
        let url = node.server.url.clone();
        eventually("it founds", || {
            node.status()["epoch"]["voters"]
                .as_array()
                .is_some_and(|voters| voters.len() == 1)
        });
        let said = Mutex::new(BTreeMap::new());
        thread::scope(|scope| {
            for client in 0..8 {
                let said = &said;
                let url = &url;
                scope.spawn(move || {
                    // Half of the clients wait for the number, the others only for the disk. Some
                    // messages fill several blocks.
                    let query = if client % 2 == 0 {
                        "?channel=ordered"
                    } else {
                        ""
                    };
                    for n in 0.. {
                        let body = format!("{life}.{client}.{n} {}", "x".repeat(n % 7 * 1500));
                        let Some(answer) = try_say(url, query, &body) else {
                            return;
                        };
                        said.lock().unwrap().insert(body, answer["number"].as_u64());
                    }
                });
            }
            eventually("some are acknowledged", || {
                said.lock().unwrap().len() >= 300
            });
            node.server.signal("KILL");
        });
        node.server.kill();
        node.restart();
        acknowledged.extend(said.into_inner().unwrap());
        eventually("all that was acknowledged is delivered", || {
            let here: BTreeMap<String, Option<u64>> = delivered(&node).into_iter().collect();
            acknowledged.iter().all(|(body, number)| {
                here.get(body)
                    .is_some_and(|found| number.is_none() || found == number)
            })
        });
        let here = delivered(&node);
        let once: std::collections::BTreeSet<&String> = here.iter().map(|(body, _)| body).collect();
        assert_eq!(once.len(), here.len(), "each once");
        assert!(
            here.starts_with(&before),
            "what was read before stands where it stood"
        );
        before = here;
    }
    assert!(acknowledged.len() >= 1200);
}

#[test]
fn a_node_that_is_stopped_and_started_goes_on_where_it_was() {
    let _world = virtual_time();
    let mut node = Node::alone();
    let id = node.id().to_owned();
    let small = node.upload("small.txt", b"small");
    let large = node.upload("large.bin", &noise(3 << 20, 1));
    let gone = node.upload("gone.txt", b"gone");
    node.delete(&gone);
    let root = node.root();
    assert!(node.server.terminate().success());
    node.restart();
    assert_eq!(node.id(), id);
    assert_eq!(node.root(), root);
    assert_eq!(node.get(&small).body, b"small");
    assert!(node.get(&large).body == noise(3 << 20, 1));
    node.get(&gone).problem(410);
}

#[test]
fn a_node_put_back_from_a_backup_takes_a_new_key_and_keeps_its_blobs() {
    let _world = virtual_time();
    let mut node = Node::alone();
    let path = node.upload("a.txt", b"a");
    assert!(node.server.terminate().success());
    node.restore_in_place();
    let restored = Node::start_in(&node.data, &["--no-bootstrap"]);
    assert_ne!(restored.id(), node.id());
    assert_eq!(restored.get(&path).body, b"a");
}

#[test]
fn a_node_stops_though_a_write_waits_for_copies_that_nobody_will_make() {
    let _world = virtual_time();
    let mut node = Node::alone();
    let url = node.server.url.clone();
    let send = |method: &'static str, path: &'static str| {
        let url = format!("{url}{path}");
        thread::spawn(move || {
            gossip_cdn_cluster::send(method, &url, &[("accept", "application/json")], Some(b"x"))
        })
    };
    let writing = send("PUT", "/x.bin?copies=2&timeout=300");
    let saying = send("POST", "/-/messages?channel=ordered&timeout=300");
    eventually("the write is on disk", || {
        node.get("/blobs").json()["blobs"].as_array().unwrap().len() == 1
    });
    eventually("the message is on disk", || {
        node.get("/-/messages?status=pending").json()["messages"]
            .as_array()
            .unwrap()
            .len()
            == 1
    });
    let asked = Instant::now();
    assert!(node.server.terminate().success());
    assert!(
        asked.elapsed() < Duration::from_secs(8),
        "it waited for others: {:?}",
        asked.elapsed()
    );
    let written = writing.join().unwrap();
    assert_eq!(
        (written.status, &written.json()["copies"]),
        (202, &1.into())
    );
    let said = saying.join().unwrap();
    assert_eq!(
        (said.status, &said.json()["status"]),
        (202, &"pending".into())
    );
    node.restart();
    assert_eq!(
        node.get("/blobs").json()["blobs"].as_array().unwrap().len(),
        1
    );
}

#[test]
fn a_write_during_which_the_store_fails_is_undecided_and_only_the_next_is_refused() {
    let _world = virtual_time();
    let s3 = [("x-amz-user-agent", "test")];
    for (headers, method) in [
        (&s3[..], "PUT"),
        (&s3, "DELETE"),
        (&[], "PUT"),
        (&[], "DELETE"),
    ] {
        let node = Node::locked();
        node.write("/files/a", b"old");
        node.machine().fail_writes(&node.data);
        let body = (method == "PUT").then_some(&b"new"[..]);
        let write = || node.ask_with(ROOT, method, "/files/a", headers, body);

        let first = write();
        assert_eq!(first.status, 504, "{method}: {}", first.text());
        assert!(first.text().contains("may or may not have taken effect"));
        assert_eq!(first.text().starts_with("<Error>"), !headers.is_empty());
        assert_eq!(write().status, 503);
    }
}
