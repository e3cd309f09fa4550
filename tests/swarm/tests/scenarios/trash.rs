//! The trash of a network whose nodes are away or short of space. `tests/s3/trash.py` undoes the
//! mistakes of real clients at full size.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use gossip_cdn_cluster::peers::Peers;
use gossip_cdn_cluster::{Node, ROOT, noise};
use gossip_cdn_world::Machine;
use gossip_cdn_world::thread::{self, sleep};
use serde_json::{Value, json};

use crate::equal_nodes::{
    BUCKET, S3, await_copies, await_one_network, command, create_bucket, output, put, s3, start,
    stop, wait_until,
};
use crate::s3::{VERSIONING, elements, now};
use crate::virtual_time;

/// Starts nodes with that much `space` each, and with these `settings`.
fn start_with(count: usize, space: &str, settings: &str) -> Vec<Node> {
    let peers = Peers::of(count);
    let launch = |index| Node::start_with(peers.settings(index, &["--space", space]));
    let nodes = Vec::from_iter((0..count).map(launch));
    await_one_network(&nodes);
    create_bucket(&nodes[0]);
    output(&nodes[0], &format!("data settings {settings}"));
    sleep(Duration::from_secs(5));
    nodes
}

fn delete(node: &Node, key: &str) {
    wait_until("a delete is acknowledged", || {
        s3(node, "DELETE", &format!("/{key}"), b"").status == 204
    });
}

fn read(node: &Node, key: &str) -> Option<Vec<u8>> {
    let answer = s3(node, "GET", &format!("/{key}"), b"");
    assert!([200, 404].contains(&answer.status), "{}", answer.text());
    (answer.status == 200).then_some(answer.body)
}

fn entries(node: &Node) -> Vec<Value> {
    node.read("/-/trash").json()["files"]
        .as_array()
        .unwrap()
        .clone()
}

/// Restores files, and returns the outcome for each.
fn restore(node: &Node, request: &Value) -> Vec<String> {
    let headers = [("content-type", "application/json")];
    let body = request.to_string();
    let answer = node.ask_with(
        ROOT,
        "POST",
        "/-/trash/restore",
        &headers,
        Some(body.as_bytes()),
    );
    assert_eq!(answer.status, 200, "{}", answer.text());
    let files = answer.json()["files"].take();
    let outcomes = files
        .as_array()
        .unwrap()
        .iter()
        .map(|file| file["outcome"].as_str().unwrap());
    outcomes.map(str::to_owned).collect()
}

/// Starts a node again, and waits until it has all records.
fn bring_back(nodes: &mut [Node], index: usize) {
    nodes[index].restart();
    await_one_network(nodes);
    wait_until("the node has caught up", || {
        nodes[index].root() == nodes[0].root()
    });
}

fn block_files(node: &Node) -> usize {
    let shelves = node.folder().join("blocks").read_dir().unwrap();
    shelves
        .map(|shelf| shelf.unwrap().path().read_dir().unwrap().count())
        .sum()
}

#[test]
fn a_node_that_returns_after_days_makes_no_restore_bring_back_older_deletes() {
    let _world = virtual_time();
    let mut nodes = start(&Peers::of(3));
    for key in ["old", "both", "new"] {
        put(&nodes[0], key, b"first");
    }
    await_copies(&nodes);
    stop(&mut nodes[2]);
    // The other nodes forget these two removals, so only the word of the third is left.
    output(&nodes[0], "data settings trash=1m");
    delete(&nodes[0], "old");
    put(&nodes[0], "both", b"second");
    output(&nodes[0], "data settings trash=7d");

    let days = 3 * 86_400_000;
    Machine::of_test().set_clock_offset(days);
    for node in &nodes {
        node.machine().set_clock_offset(days);
    }
    sleep(Duration::from_secs(90));
    assert!(entries(&nodes[0]).is_empty());
    delete(&nodes[0], "both");
    delete(&nodes[0], "new");
    bring_back(&mut nodes, 2);

    output(&nodes[2], &format!("trash restore {BUCKET} --since 1h"));
    assert_eq!(read(&nodes[1], "old"), None);
    assert_eq!(read(&nodes[1], "both").unwrap(), b"second");
    assert_eq!(read(&nodes[1], "new").unwrap(), b"first");
}

#[test]
fn after_an_emptying_no_node_has_the_pieces_not_even_one_that_was_away() {
    let _world = virtual_time();
    let mut nodes = start_with(3, "1GiB", "copies=2 code=2+1");
    for (seed, key) in (0..).zip(["gone/a", "gone/b", "gone/c", "gone-not"]) {
        put(&nodes[0], key, &noise(200_000, 2 * seed));
    }
    await_copies(&nodes);
    delete(&nodes[0], "gone/a");
    sleep(Duration::from_secs(2));
    stop(&mut nodes[2]);
    for key in ["gone/b", "gone/c", "gone-not"] {
        delete(&nodes[0], key);
    }
    assert!(nodes.iter().all(|node| block_files(node) == 4));
    output(&nodes[0], &format!("trash empty {BUCKET}/gone --yes"));
    assert_eq!(entries(&nodes[1]).len(), 1);
    put(&nodes[0], "gone/c", b"hides the delete");

    bring_back(&mut nodes, 2);
    wait_until("the pieces are gone", || {
        nodes.iter().all(|node| block_files(node) == 1)
    });
    delete(&nodes[0], "gone/c");
    assert_eq!(restore(&nodes[2], &json!({ "path": "/" })), ["restored"; 2]);
    assert_eq!(read(&nodes[1], "gone-not").unwrap(), noise(200_000, 6));
}

#[test]
fn no_restore_makes_a_private_file_public_unasked() {
    let _world = virtual_time();
    let mut nodes = start(&Peers::of(3));
    let set_acl = |node: &Node, target: &str, acl| {
        let answer = node.ask_with(
            ROOT,
            "PUT",
            &format!("/{BUCKET}{target}"),
            &[S3, ("x-amz-acl", acl)],
            Some(b""),
        );
        assert_eq!(answer.status, 200, "{}", answer.text());
    };
    put(&nodes[0], "a-private", b"1");
    for key in ["/b-public", "/c-withdrawn", "/d-overwritten"] {
        set_acl(&nodes[0], key, "public-read");
    }
    await_copies(&nodes);
    stop(&mut nodes[2]);
    delete(&nodes[0], "a-private");
    delete(&nodes[0], "b-public");
    set_acl(&nodes[0], "/c-withdrawn?acl", "private");
    delete(&nodes[0], "c-withdrawn");
    set_acl(&nodes[0], "/d-overwritten", "private");
    set_acl(&nodes[0], "?acl", "public-read");
    bring_back(&mut nodes, 2);

    let node = &nodes[2];
    let elsewhere = json!({ "path": "checked/b-public", "to": "other" });
    assert_eq!(restore(node, &elsewhere), ["would-be-public"]);
    let outcomes = restore(
        node,
        &json!({ "path": BUCKET, "since": "1h", "replace": true }),
    );
    assert_eq!(
        outcomes,
        ["would-be-public", "restored", "restored", "would-be-public"]
    );
    let is_public = |key| node.get(&format!("/{BUCKET}/{key}")).status == 200;
    let keys = ["a-private", "b-public", "c-withdrawn", "d-overwritten"];
    assert_eq!(keys.map(is_public), [false, true, false, false]);
    restore(
        node,
        &json!({ "path": "checked/a-private", "public": true }),
    );
    assert!(is_public("a-private"));
}

#[test]
fn a_file_that_was_moved_to_a_private_place_becomes_public_again_only_if_asked() {
    let _world = virtual_time();
    let node = Node::locked();
    let send = |target: &str, header, body: &[u8]| {
        let answer = node.ask_with(ROOT, "PUT", target, &[S3, header], Some(body));
        assert_eq!(answer.status, 200, "{}", answer.text());
    };
    send("/shown", ("x-amz-acl", "public-read"), b"");
    send("/hidden", ("x-amz-acl", "private"), b"");
    node.write("/hidden/original", b"published later");
    let files = [
        ("a-hidden", "a mistake"),
        ("b-renamed", "still public"),
        ("c-published", "published later"),
        ("d-empty", ""),
    ];
    for (key, content) in files {
        node.write(&format!("/shown/{key}"), content.as_bytes());
    }
    for (from, to) in [
        ("/shown/a-hidden", "/hidden/a"),
        ("/shown/b-renamed", "/shown/b"),
        ("/shown/d-empty", "/hidden/d"),
    ] {
        send(to, ("x-amz-copy-source", from), b"");
    }
    for (key, _) in files {
        node.as_admin("DELETE", &format!("/shown/{key}"));
    }

    assert_eq!(
        restore(&node, &json!({ "path": "shown", "since": "1h" })),
        ["would-be-public", "restored", "restored", "restored"]
    );
    assert_ne!(node.get("/shown/a-hidden").status, 200);
    restore(&node, &json!({ "path": "shown/a-hidden", "public": true }));
    assert_eq!(node.get("/shown/a-hidden").body, b"a mistake");
}

#[test]
fn a_private_copy_counts_even_if_it_is_encrypted_or_in_the_trash() {
    let _world = virtual_time();
    let node = Node::locked();
    node.ask_with(
        ROOT,
        "PUT",
        "/shown",
        &[S3, ("x-amz-acl", "public-read")],
        Some(b""),
    );
    for bucket in ["plain", "encrypted"] {
        node.as_admin("PUT", &format!("/-/buckets/{bucket}"));
    }
    node.as_admin("PATCH", "/-/buckets/encrypted?encryption=true");
    let moves = [
        ("a", "/plain/a", true),
        ("b", "/encrypted/b", false),
        ("c", "/encrypted/c", true),
    ];
    // All files have the same size, but nothing has copied this one.
    node.write("/shown/d", b"d");
    node.as_admin("DELETE", "/shown/d");
    for (key, copy, is_copy_deleted) in moves {
        let original = format!("/shown/{key}");
        node.write(&original, key.as_bytes());
        let source = ("x-amz-copy-source", original.as_str());
        let copied = node.ask_with(ROOT, "PUT", copy, &[S3, source], Some(b""));
        assert_eq!(copied.status, 200);
        node.as_admin("DELETE", &original);
        if is_copy_deleted {
            node.as_admin("DELETE", copy);
        }
    }
    assert_eq!(
        restore(&node, &json!({ "path": "shown", "since": "1h" })),
        [
            "would-be-public",
            "would-be-public",
            "would-be-public",
            "restored"
        ]
    );
}

#[test]
fn only_the_admin_right_without_a_bucket_gets_anything_from_the_trash() {
    let _world = virtual_time();
    let node = Node::locked();
    node.write("/photos/a", b"the secret");
    let guid = node.guid_of("/photos/a");
    let link = node
        .as_admin("POST", &format!("/-/shares?blob={guid}"))
        .json()["url"]
        .take();
    let link = link.as_str().unwrap().strip_prefix(&node.url("")).unwrap();
    assert_eq!(node.get(link).body, b"the secret");
    node.as_admin("DELETE", "/photos/a");
    let id = entries(&node)[0]["id"].take();
    let content = format!("/-/trash/content?path=photos/a&id={}", id.as_str().unwrap());

    for key in [
        String::new(),
        node.issue(&["read,write"]),
        node.issue(&["read,write,admin:photos"]),
    ] {
        for (method, path) in [
            ("GET", "/-/trash?path=photos"),
            ("GET", &content),
            ("DELETE", "/-/trash?path=photos"),
        ] {
            assert!(
                [401, 403].contains(&node.ask(&key, method, path).status),
                "{path}"
            );
        }
        let headers = [("content-type", "application/json")];
        let answer = node.ask_with(
            &key,
            "POST",
            "/-/trash/restore",
            &headers,
            Some(br#"{"path":"photos"}"#),
        );
        assert!([401, 403].contains(&answer.status));
        for path in ["/photos/a", &format!("/blobs/{guid}"), link] {
            assert!(node.ask(&key, "GET", path).status >= 400, "{path}");
        }
    }
    assert_eq!(node.ask(ROOT, "GET", &content).body, b"the secret");
}

#[test]
fn a_restore_overwrites_only_if_asked_and_can_be_repeated() {
    let _world = virtual_time();
    let nodes = start(&Peers::of(1));
    let node = &nodes[0];
    put(node, "key", b"old");
    put(node, "key", b"good");
    sleep(Duration::from_secs(1));
    let since = now().to_string();
    put(node, "key", b"bad");
    put(node, "key", b"worse");
    assert_eq!(
        restore(node, &json!({ "path": BUCKET, "since": since })),
        ["exists"]
    );
    assert_eq!(read(node, "key").unwrap(), b"worse");
    for outcome in ["restored", "unchanged"] {
        let request = json!({ "path": BUCKET, "since": since, "replace": true });
        assert_eq!(restore(node, &request), [outcome]);
        assert_eq!(read(node, "key").unwrap(), b"good");
    }
}

#[test]
fn a_version_enters_the_trash_when_it_is_destroyed_and_not_when_it_is_archived_or_tagged() {
    let _world = virtual_time();
    let nodes = start(&Peers::of(1));
    let node = &nodes[0];
    put(node, "key", b"first");
    let tags = b"<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>";
    assert_eq!(s3(node, "PUT", "/key?tagging", tags).status, 200);
    assert_eq!(
        s3(node, "PUT", "?versioning", VERSIONING.as_bytes()).status,
        200
    );
    put(node, "key", b"second");
    delete(node, "key");
    put(node, "key", b"third");
    assert!(entries(node).is_empty());

    sleep(Duration::from_secs(1));
    let since = now().to_string();
    for id in elements(&s3(node, "GET", "?versions", b"").text(), "VersionId")
        .iter()
        .rev()
    {
        delete(node, &format!("key?versionId={id}"));
    }
    assert_eq!(entries(node).len(), 3);
    assert_eq!(
        restore(node, &json!({ "path": BUCKET, "since": since })),
        ["restored"]
    );
    assert_eq!(read(node, "key").unwrap(), b"third");
}

#[test]
fn the_destruction_of_an_earlier_version_makes_no_restore_roll_a_file_back() {
    let _world = virtual_time();
    let nodes = start(&Peers::of(1));
    let node = &nodes[0];
    put(node, "key", b"first");
    s3(node, "PUT", "?versioning", VERSIONING.as_bytes());
    put(node, "key", b"second");
    sleep(Duration::from_secs(1));
    let mut request = json!({ "path": "/", "since": now().to_string(), "replace": true });
    delete(node, "key?versionId=null");
    assert!(restore(node, &request).is_empty());
    put(node, "key", b"third");
    assert_eq!(restore(node, &request), ["failed"]);
    request["id"] = entries(node)[0]["id"].take();
    assert_eq!(restore(node, &request), ["restored"]);
    assert_eq!(read(node, "key").unwrap(), b"first");
}

#[test]
fn a_restore_fails_if_uploads_have_pushed_out_a_part_of_what_it_was_asked_for() {
    let _world = virtual_time();
    let nodes = start_with(3, "10MiB", "copies=3");
    for number in 0..40 {
        put(
            &nodes[0],
            &(number % 20).to_string(),
            &noise(100_000, 2 * number),
        );
    }
    sleep(Duration::from_secs(5));
    let ended = command(&nodes[1], "trash restore --all --since 1h --replace");
    let said = String::from_utf8_lossy(&ended.stderr);
    assert!(
        !ended.status.success() && said.contains("may be missing"),
        "{said}"
    );
    assert_eq!(read(&nodes[2], "19").unwrap(), noise(100_000, 38));
}

#[test]
fn nodes_that_were_full_get_all_their_files_back() {
    let _world = virtual_time();
    let nodes = start_with(3, "10MiB", "copies=3");
    for number in 0..20 {
        put(&nodes[0], &number.to_string(), &noise(515_000, 2 * number));
    }
    await_copies(&nodes);
    output(&nodes[0], &format!("rm -r {BUCKET}"));
    // Like any upload, a restore goes by the room that the other nodes have announced.
    sleep(Duration::from_secs(30));
    assert_eq!(
        restore(&nodes[0], &json!({ "path": "/" })),
        ["restored"; 20]
    );
}

#[test]
fn the_shards_of_overwritten_files_make_way_for_uploads() {
    let _world = virtual_time();
    let nodes = start_with(4, "20MB", "copies=2 code=2+1 trash=off");
    for round in 0..16 {
        for key in 0..10 {
            let content = noise(400_000, 2 * (10 * round + key));
            assert_eq!(
                s3(&nodes[0], "PUT", &format!("/{key}"), &content).status,
                200
            );
        }
        // Only nodes from which a peer has read keep overwritten content.
        read(&nodes[usize::try_from(round).unwrap() % 4], "0").unwrap();
        sleep(Duration::from_millis(500));
    }
}

#[test]
fn a_backup_has_the_files_that_are_deleted_while_it_runs() {
    let _world = virtual_time();
    let nodes = start_with(3, "1GiB", "copies=2 code=2+1 trash=off");
    for number in 0..30 {
        put(&nodes[0], &number.to_string(), &noise(140_000, 2 * number));
    }
    let folder = tempfile::tempdir().unwrap();
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            for number in (0..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                delete(&nodes[1], &number.to_string());
                put(
                    &nodes[1],
                    &(30 + number).to_string(),
                    &noise(140_000, 60 + 2 * number),
                );
            }
        });
        let ended = command(&nodes[0], &format!("backup {}", folder.path().display()));
        is_done.store(true, Ordering::Relaxed);
        assert!(ended.status.success(), "{ended:?}");
    });
    wait_until("the hold has ended", || {
        nodes.iter().all(|node| node.placement("trash_bytes") == 0)
    });
}
