//! Tests the statistics, the tail and the access logs. `tests/s3/traffic.py` has the large runs.

use std::time::Duration;

use gossip_cdn_cluster::{Answer, Node, ROOT, eventually, noise};
use gossip_cdn_world::thread::sleep;
use serde_json::{Value, json};

use super::origin::{FRESH, Origin, get, get_with, node_with, purge, try_ask};
use crate::access::pools::metric;
use crate::virtual_time;

fn origin() -> Origin {
    Origin::start(|seen, wire| match seen.path.as_str() {
        "/session" => wire.respond(200, &format!("{FRESH}|set-cookie: a=1"), "hello"),
        "/private" => wire.respond(200, "cache-control: private", "hello"),
        "/plain" => wire.respond(200, "", "hello"),
        "/broken" => wire.respond(500, "", "hello"),
        _ => wire.respond(200, FRESH, "hello"),
    })
}

/// The report at that path, once it has so many requests. A request is counted just after its last
/// byte.
fn report(node: &Node, path: &str, requests: usize) -> Value {
    eventually(&format!("{path} has {requests} requests"), || {
        node.read(path).json()["totals"]["requests"] == requests
    });
    node.read(path).json()
}

fn counts(list: &Value) -> Value {
    list.as_array()
        .unwrap()
        .iter()
        .map(|entry| (entry["name"].as_str().unwrap(), entry["requests"].clone()))
        .collect()
}

fn put_json(node: &Node, key: &str, path: &str, body: &Value) -> Answer {
    node.ask_with(
        key,
        "PUT",
        path,
        &[("content-type", "application/json")],
        Some(body.to_string().as_bytes()),
    )
}

#[test]
fn each_node_answers_for_all_and_names_those_that_are_missing() {
    let _world = virtual_time();
    let origin = origin();
    let mut nodes = origin.network();
    let tail = |after: &Value| {
        let after: String = after
            .as_str()
            .unwrap_or("{}")
            .bytes()
            .map(|byte| format!("%{byte:02x}"))
            .collect();
        nodes[0]
            .read(&format!("/-/tail/www?cache=hit&status=2xx&after={after}"))
            .json()
    };
    let start = tail(&Value::Null)["next"].take();
    for node in nodes.iter().cycle().take(9) {
        get_with(
            node,
            "/a?token=S3cret",
            &[("referer", "https://blog.example/S3cret")],
        );
    }
    for node in &nodes {
        let report = report(node, "/-/traffic/www", 9);
        assert_eq!(
            [
                &report["totals"]["bytes"],
                &report["totals"]["origin_responses"]
            ],
            [45, origin.count()]
        );
        let lists = ["paths", "referrers", "networks"].map(|list| counts(&report["top"][list]));
        assert_eq!(
            lists,
            [
                json!({ "/a?token": 9 }),
                json!({ "blog.example": 9 }),
                json!({ "127.0.0.0/24": 9 })
            ]
        );
    }
    let hits = report(&nodes[0], "/-/traffic", 9)["totals"]["hits"].take();
    eventually("the tail has all hits", || {
        hits == tail(&start)["requests"].as_array().unwrap().len()
    });
    assert!(hits != 0 && !tail(&start).to_string().contains("S3cret"));
    assert_eq!(tail(&tail(&start)["next"])["requests"], json!([]));

    assert!(nodes[2].server.terminate().success());
    assert_eq!(
        report(&nodes[0], "/-/traffic/www", 6)["missing"],
        json!([nodes[2].server.url])
    );
    nodes[2].restart();
    assert_eq!(
        report(&nodes[0], "/-/traffic/www?since=90d", 9)["missing"],
        json!([])
    );
}

#[test]
fn each_miss_has_its_reason() {
    let _world = virtual_time();
    let origin = origin();
    let node = node_with(&origin.site());
    for path in [
        "/a",
        "/a",
        "/a?fbclid=1",
        "/a?fbclid=2",
        "/a?visit=1",
        "/session",
        "/session",
        "/private",
        "/plain",
        "/broken",
    ] {
        get(&node, path);
    }
    purge(&node, "/a");
    get(&node, "/a");
    get_with(&node, "/b", &[("cookie", "a=1")]);
    for method in ["HEAD", "DELETE"] {
        try_ask(&node, method, "/c", &[]).unwrap();
    }
    let report = report(&node, "/-/traffic/www", 14);
    let expected = json!({ "absent": 1, "query:fbclid": 2, "query:visit": 1, "set-cookie": 2, "private": 1, "no-lifetime": 1,
        "origin-failed": 1, "purged": 1, "credentials": 1, "head": 1, "method": 1 });
    assert_eq!(counts(&report["reasons"]), expected);
    assert!(
        report["reasons"][0]["advice"]
            .as_str()
            .unwrap()
            .contains("ignore_query")
    );
}

#[test]
fn a_log_has_refused_requests_too_and_never_becomes_public() {
    let _world = virtual_time();
    let mut node = Node::locked();
    let setup = json!({ "buckets": { "open": { "public": true } }, "access_logs": { "app": { "to": "logs", "days": 7 } } });
    assert_eq!(put_json(&node, ROOT, "/-/setup", &setup).status, 200);
    let exported = node.read("/-/setup").json();
    assert_eq!(exported["buckets"]["logs"]["lifecycle"][0]["days"], 7);
    assert_eq!(
        put_json(&node, ROOT, "/-/setup?prune=true", &exported).json()["changes"],
        json!([])
    );
    let publish = |node: &Node| {
        put_json(
            node,
            ROOT,
            "/-/setup",
            &json!({ "buckets": { "logs": { "public": true } } }),
        )
        .status
    };
    let log_to = |key: &str, to: &str| {
        put_json(&node, key, "/-/access-logs/app", &json!({ "to": to })).status
    };
    assert_eq!(
        [
            publish(&node),
            log_to(ROOT, "open"),
            log_to(&node.issue(&["admin:app"]), "logs"),
            log_to(ROOT, "logs")
        ],
        [400, 409, 403, 204]
    );

    assert_eq!(node.as_admin("DELETE", "/-/buckets/logs").status, 409);

    node.get("/made-up/a");
    node.write("/app/a", b"hello");
    node.get("/app/a?token=S3cret");
    report(&node, "/-/traffic/app", 2);
    assert!(node.server.terminate().success());
    node.restart();
    assert_eq!(
        counts(&report(&node, "/-/traffic", 2)["top"]["subjects"]),
        json!({ "bucket app": 2 })
    );
    assert_eq!(
        [
            node.as_admin("DELETE", "/-/access-logs/app").status,
            publish(&node)
        ],
        [204, 200]
    );
    let mut lines = Vec::new();
    for object in node.read("/-/buckets/logs?delimiter=").json()["objects"]
        .as_array()
        .unwrap()
    {
        let path = format!("/logs/{}", object["key"].as_str().unwrap());
        assert!(
            path.starts_with("/logs/access-logs/app/bucket/2100-") && node.get(&path).status == 401,
            "{path}"
        );
        lines.extend(
            node.read(&path)
                .text()
                .lines()
                .map(|line| serde_json::from_str::<Value>(line).unwrap()),
        );
    }
    let logged = Value::from_iter(
        lines
            .iter()
            .map(|line| (line["path"].as_str().unwrap(), line["status"].clone())),
    );
    assert_eq!(logged, json!({ "/app/a": 201, "/app/a?token": 401 }));
}

#[test]
fn lines_that_cannot_be_stored_wait_even_across_a_restart() {
    let _world = virtual_time();
    let mut node = Node::locked();
    let limit = |node: &Node, bytes: &str| {
        put_json(
            node,
            ROOT,
            "/-/setup",
            &json!({ "buckets": { "logs": { "max_bytes": bytes } } }),
        )
        .status
    };
    node.write("/app/a", b"hello");
    let blob = node.read("/app/a").header("blob").to_owned();
    assert_eq!(
        [
            limit(&node, "1"),
            put_json(&node, ROOT, "/-/access-logs/app", &json!({ "to": "logs" })).status
        ],
        [200, 204]
    );
    assert_eq!(node.read(&format!("/blobs/{blob}")).text(), "hello");
    report(&node, "/-/traffic/app", 3);
    assert!(node.server.terminate().success());
    node.restart();
    eventually("the report names the cause", || {
        node.read("/-/traffic/app").json()["log_errors"]
            .to_string()
            .contains("quota")
    });
    assert_eq!(limit(&node, "1GiB"), 200);
    let key = || {
        node.read("/-/buckets/logs?delimiter=").json()["objects"][0]["key"]
            .as_str()
            .map(str::to_owned)
    };
    eventually("the file is stored", || key().is_some());
    assert!(
        node.read(&format!("/logs/{}", key().unwrap()))
            .text()
            .contains(&blob)
    );
}

#[test]
fn a_stranger_cannot_fill_the_store_through_an_access_log() {
    let _world = virtual_time();
    let node = Node::locked_with(&["--space", "20MiB"]);
    node.write("/app/a", b"a");
    let log_with = |log: Value| put_json(&node, ROOT, "/-/access-logs/app", &log).status;
    let flood = || {
        sleep(Duration::from_secs(1));
        for number in 0..200 {
            node.get(&format!("/app/{number:01000}"));
        }
        sleep(Duration::from_secs(40));
        let files = node.read("/-/buckets/logs?delimiter=").json();
        let files = files["objects"].as_array().unwrap().iter();
        files
            .map(|file| file["size"].as_u64().unwrap())
            .sum::<u64>()
    };

    // Each of the 30 days gets its share of a tenth of the space.
    assert_eq!(log_with(json!({ "to": "logs" })), 204);
    let share = (2 << 20) / 30;
    let stored = flood();
    assert!((share - 2000..=share).contains(&stored), "{stored}");
    assert_eq!(flood(), stored);
    assert!(metric(&node, "access_log_dropped_lines_total") > 300);

    // A larger limit helps, until only a tenth of the space is left.
    assert_eq!(log_with(json!({ "to": "logs", "max_bytes": 0 })), 400);
    assert_eq!(log_with(json!({ "to": "logs", "max_bytes": "1GiB" })), 204);
    let stored = flood();
    assert!(stored > 200_000, "{stored}");
    assert_eq!(node.write("/app/large", &noise(18 << 20, 1)).status, 201);
    assert_eq!(flood(), stored);
}
