//! Tests the quotas of buckets and keys, and that the create right can neither replace nor delete.

use gossip_cdn_cluster::{Answer, Node, eventually, send_raw};
use gossip_cdn_world::thread;
use serde_json::{Value, json};

use crate::access::closed::run;
use crate::access::keys::network;
use crate::virtual_time;

/// The cost of an empty object that [`put`] writes under a key of two letters.
const EMPTY: usize = 512 + 2 + "image/jpeg".len();

fn put(node: &Node, key: &str, path: &str, size: usize) -> Answer {
    node.ask_with(
        key,
        "PUT",
        path,
        &[("content-type", "image/jpeg")],
        Some(&vec![b'x'; size]),
    )
}

fn limit(node: &Node, bucket: &str, query: &str) {
    node.as_admin("PUT", &format!("/-/buckets/{bucket}"));
    assert_eq!(
        node.as_admin("PATCH", &format!("/-/buckets/{bucket}?{query}"))
            .status,
        200
    );
}

fn usage(node: &Node, bucket: &str) -> Value {
    node.read(&format!("/-/buckets/{bucket}")).json()["bucket"]["usage"].take()
}

/// Sends requests at the same time, and returns how many of them created something.
fn created(count: usize, request: impl Fn(usize) -> Answer + Sync) -> usize {
    let request = &request;
    thread::scope(|scope| {
        let running: Vec<_> = (0..count)
            .map(|n| scope.spawn(move || request(n).status))
            .collect();
        running
            .into_iter()
            .map(|request| request.join().unwrap())
            .filter(|status| *status == 201)
            .count()
    })
}

/// Asserts that the full bucket `app` refuses an upload without waiting for its whole body.
fn assert_refused_before_the_body_ends(node: &Node, key: &str) {
    // Neither request ever ends its body, so only an early refusal can answer it.
    let head = format!(
        "PUT /app/aa HTTP/1.1\r\nHost: {}\r\nAuthorization: Bearer {key}\r\n",
        node.server.authority()
    );
    for rest in [
        "Content-Length: 1000000\r\n\r\n".to_owned(),
        format!(
            "Transfer-Encoding: chunked\r\n\r\n100\r\n{}\r\n",
            "x".repeat(256)
        ),
    ] {
        let answer = send_raw(node.server.authority(), format!("{head}{rest}").as_bytes());
        assert!(
            answer.starts_with("HTTP/1.1 403") && answer.contains("bucket's quota"),
            "{answer}"
        );
    }
}

/// Asserts that a key without the admin right cannot get rid of a quota by removing its bucket or
/// by creating it again.
fn assert_only_an_admin_removes_a_quota(node: &Node) {
    limit(node, "empty", "max_objects=3");
    let remover = node.issue(&["read,write,delete"]);
    assert!(
        node.ask(&remover, "DELETE", "/-/buckets/empty")
            .problem(403)
            .contains("admin right")
    );
    assert_eq!(
        node.ask(&remover, "PUT", "/-/buckets/empty").json()["usage"]["max_objects"],
        3
    );
    assert_eq!(
        created(12, |n| put(node, &remover, &format!("/empty/{n}"), 0)),
        3
    );
    limit(node, "other", "max_objects=none");
    assert_eq!(node.ask(&remover, "DELETE", "/-/buckets/other").status, 204);
}

#[test]
fn a_bucket_holds_exactly_its_quota_at_one_node() {
    let mut node = Node::locked();
    let key = node.issue(&["read,write,delete:app"]);
    let cost = EMPTY + 100;
    limit(&node, "app", &format!("max_bytes={}", 10 * cost));
    node.ask(&key, "PATCH", "/-/buckets/app?max_bytes=none")
        .problem(403);
    node.as_admin("PATCH", "/-/buckets/app?max_objects=many")
        .problem(400);
    assert_eq!(put(&node, &key, "/app/aa", 100).status, 201);
    assert_eq!(
        created(40, |n| put(&node, &key, &format!("/app/{n:02}"), 100)),
        9
    );
    node.server.kill();
    node.restart();
    let full = json!({"objects": 10, "bytes": 10 * cost, "unfinished_bytes": 0, "max_objects": null, "max_bytes": 10 * cost});
    assert_eq!(usage(&node, "app"), full);
    assert!(
        put(&node, &key, "/app/bb", 0)
            .problem(403)
            .contains("quota of 6240 bytes"),
        "an empty object is not free"
    );
    assert_eq!(
        [101, 100, 40].map(|size| put(&node, &key, "/app/aa", size).status),
        [403, 200, 200],
        "an overwrite counts the difference"
    );
    let with_header = node.ask_with(
        &key,
        "PUT",
        "/app/aa",
        &[("content-type", "image/jpeg"), ("expires", &"x".repeat(94))],
        Some(b""),
    );
    with_header.problem(403);

    assert_refused_before_the_body_ends(&node, &key);

    run(
        &node,
        &[
            "bucket",
            "quota",
            "app",
            "--bytes",
            "none",
            "--objects",
            "1",
        ],
    );
    let listed = run(&node, &["bucket", "ls"]);
    assert!(
        listed.contains("10 of 1 object") && !listed.contains("1 objects"),
        "{listed}"
    );
    assert!(
        put(&node, &key, "/app/bb", 0)
            .problem(403)
            .contains("quota of 1 object;")
    );
    let replaced = put(&node, &key, "/app/aa", 5000);
    assert_eq!(replaced.status, 200);
    limit(&node, "app", "max_bytes=0");
    let restore = format!(
        "/blobs/{}?from_version={}",
        node.read("/app/aa").header("blob"),
        replaced.header("version")
    );
    assert!(
        node.as_admin("PUT", &restore)
            .problem(403)
            .contains("quota")
    );
    assert_eq!(node.ask(&key, "DELETE", "/app/aa").status, 204);
    assert_eq!(usage(&node, "app")["bytes"], 9 * cost);

    let narrow = node.issue(&["read:app/0/"]);
    assert_eq!(
        node.ask(&narrow, "GET", "/-/buckets").json()["buckets"][0].get("usage"),
        Some(&Value::Null)
    );
    limit(&node, "app", "public=true&listable=true");
    node.get("/-/buckets/app").problem(401);

    assert_only_an_admin_removes_a_quota(&node);
}

#[test]
fn three_nodes_all_refuse_writes_into_a_full_bucket() {
    let _world = virtual_time();
    let nodes: [Node; 3] = network();
    limit(&nodes[0], "app", "max_objects=12");
    eventually("all nodes know the quota", || {
        nodes
            .iter()
            .all(|node| usage(node, "app")["max_objects"] == 12)
    });
    let accepted = created(60, |n| nodes[n % 3].write(&format!("/app/{n}"), b"x"));
    assert!((12..=36).contains(&accepted), "{accepted}");
    for node in &nodes {
        eventually("the node has counted all objects", || {
            usage(node, "app")["objects"] == accepted
        });
        assert!(node.write("/app/more", b"x").problem(403).contains("quota"));
    }
}

#[test]
fn a_node_that_has_not_heard_of_a_quota_cannot_reset_it() {
    let _world = virtual_time();
    let [old, mut creator, mut remover] = [(); 3].map(|()| Node::alone());
    limit(&old, "app", "max_objects=1");
    assert_eq!(
        [&creator, &remover].map(|node| node.put("/-/buckets/app", b"").status),
        [201; 2]
    );
    assert_eq!(remover.delete("/-/buckets/app").status, 204);
    for node in [&mut creator, &mut remover] {
        node.restart_to_merge_into(&old);
        node.introduce(&old);
    }
    eventually("the nodes agree", || {
        old.root() == creator.root() && old.root() == remover.root()
    });
    assert_eq!(
        ["/app/a", "/app/b"].map(|path| remover.put(path, b"x").status),
        [201, 403]
    );
}

#[test]
fn a_key_pays_for_the_record_of_every_write() {
    let _world = virtual_time();
    let node = Node::locked();
    let key = node.issue_with(&json!({"may": ["write"], "bytes": 6000}));
    let used = || {
        node.read("/-/keys").json()["keys"][0]["used"]
            .as_u64()
            .unwrap()
    };
    let cost = |method: &str, path: &str, headers: &[(&str, &str)], body: &str| {
        let before = used();
        (
            node.ask_with(&key, method, path, headers, Some(body.as_bytes()))
                .status,
            used() - before,
        )
    };
    let jpeg = ("content-type", "image/jpeg");
    let long = "x".repeat(1000);
    assert_eq!(
        [(); 2].map(|()| cost("PUT", "/-/buckets/app", &[], "")),
        [(201, 512 + 3), (200, 0)]
    );
    assert_eq!(
        cost(
            "PUT",
            &format!("/app/{long}"),
            &[jpeg, ("expires", &long)],
            ""
        ),
        (201, 512 + 10 + 1000 + 7 + 1000)
    );
    assert_eq!(
        cost(
            "PUT",
            &format!("/app/{long}"),
            &[jpeg, ("if-none-match", "*")],
            "x"
        ),
        (412, 0)
    );
    assert_eq!(cost("POST", "/-/messages", &[jpeg], ""), (202, 512 + 10));
    let file = "--b\r\nContent-Disposition: form-data; name=f; filename=a\r\nContent-Type: \
                image/jpeg\r\n\r\nx\r\n";
    let form = |files| {
        cost(
            "POST",
            "/blobs",
            &[("content-type", "multipart/form-data; boundary=b")],
            &format!("{}--b--\r\n", file.repeat(files)),
        )
    };
    let blobs = node.status()["blobs"].take();
    assert_eq!(
        (form(5), node.status()["blobs"].take()),
        ((403, 0), blobs),
        "a form is stored whole or not at all"
    );
    assert_eq!(form(4), (201, 4 * (512 + 10 + 1 + 1)));
    assert_eq!(
        [
            cost("PUT", "/-/buckets/more", &[], ""),
            cost("PUT", "/app/a", &[], "")
        ],
        [(403, 0); 2]
    );
}

#[test]
fn the_create_right_neither_replaces_nor_deletes() {
    let node = Node::locked();
    let key = node.issue(&["read,create"]);
    let first = put(&node, &key, "/app/aa", 1);
    assert_eq!(
        [first.status, put(&node, &key, "/app/aa", 1).status],
        [201, 200],
        "an identical retry succeeds"
    );
    let object = format!("/blobs/{}", node.read("/app/aa").header("blob"));
    let loose = node.upload("a.txt", b"x");
    for path in [
        "/app/aa",
        "/-/buckets/app/aa",
        &object,
        &loose,
        &format!("{loose}/b.txt"),
    ] {
        put(&node, &key, path, 2).problem(403);
        node.ask(&key, "DELETE", path).problem(403);
    }
    let other_headers = [("content-type", "image/jpeg"), ("content-encoding", "gzip")];
    node.ask_with(&key, "PUT", "/app/aa", &other_headers, Some(b"x"))
        .problem(403);
    for path in [&object, &loose] {
        let read = node.read(path);
        node.ask_with(
            &key,
            "PUT",
            &format!("{path}?from_version={}", read.header("version")),
            &[],
            Some(b""),
        )
        .problem(403);
        assert_eq!(read.text(), "x");
    }
    node.ask(&key, "DELETE", "/-/buckets/app").problem(403);

    let answers = std::sync::Mutex::new(Vec::new());
    let racing = |size| {
        let answer = put(&node, &key, "/app/bb", size);
        answers.lock().unwrap().push((answer.status, size));
        answer
    };
    assert_eq!(created(16, racing), 1);
    let mut answers = answers.into_inner().unwrap();
    answers.sort_unstable();
    assert!(
        answers[1..].iter().all(|(status, _)| *status == 403),
        "{answers:?}"
    );
    assert_eq!(node.read("/app/bb").body.len(), answers[0].1);
}
