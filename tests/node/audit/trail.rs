//! Tests the audit trail.

use std::time::Duration;

use gossip_cdn_cluster::peers::Peers;
use gossip_cdn_cluster::{Node, ROOT, eventually, key_id};
use gossip_cdn_world::thread::sleep;
use serde_json::{Value, json};

use super::{column, done, s3, send_json};
use crate::commands::cli::{at, run};
use crate::virtual_time;

fn entries(node: &Node, query: &str) -> Value {
    done(node.read(&format!("/-/audit?{query}"))).json()["entries"].clone()
}

#[test]
fn deletes_sign_ins_and_refused_changes_are_recorded_with_their_actor_and_object() {
    let _world = virtual_time();
    let node = Node::locked();
    let blob = node.upload("loose.txt", b"a");
    for path in ["/shop/a", "/shop/b", "/shop/c", "/shopping/d"] {
        node.write(path, b"a");
    }
    let key = node.issue(&["read,delete,destroy"]);
    done(node.ask(&key, "POST", "/-/sessions"));
    done(node.ask(&key, "DELETE", &blob));
    done(node.ask(&key, "DELETE", "/shopping/d"));
    done(s3(&node, &key, "DELETE /shop/a", ""));
    done(node.as_admin("PATCH", "/-/buckets/shop?keep_versions=7d"));
    done(s3(&node, &key, "DELETE /shop/b", ""));
    done(s3(&node, &key, "DELETE /shop/c?versionId=null", ""));
    assert_eq!(
        node.ask(&key, "PATCH", "/-/buckets/shop?public=true")
            .status,
        403
    );
    assert_eq!(
        node.ask("", "PATCH", "/-/buckets/shop?public=true").status,
        401
    );

    let of_key = entries(&node, &format!("key={}", key_id(&key)));
    let mut seen = Vec::new();
    for entry in of_key.as_array().unwrap() {
        assert!(entry["address"].is_string(), "{entry}");
        let field = |name: &str| entry[name].as_str().unwrap();
        seen.push(format!(
            "{} {} {}",
            field("result"),
            field("action"),
            field("object")
        ));
    }
    for expected in [
        "done POST /-/sessions",
        &format!("done delete {}", blob.split('/').nth(2).unwrap()),
        "done delete shopping/d",
        "done delete shop/a",
        "done delete shop/b",
        "done delete version shop/c",
        "403 PATCH /-/buckets/shop shop",
    ] {
        assert!(
            seen.iter().any(|line| line.starts_with(expected)),
            "{expected}: {seen:#?}"
        );
    }
    assert_eq!(seen.len(), 7);
    assert_eq!(entries(&node, "path=shop").as_array().unwrap().len(), 5);
    assert_eq!(column(&entries(&node, "path=shop/b"), "object"), ["shop/b"]);
    let latest = node.read("/-/audit?path=shop&limit=1").json();
    assert!(latest["has_more"] == true && column(&latest["entries"], "result") == ["403"]);
}

#[test]
fn a_revocation_at_a_lone_node_is_recorded_before_it_is_acknowledged_and_a_crash_leaves_a_gap() {
    let _world = virtual_time();
    let mut nodes = Peers::of(3).start_all();
    let key = nodes[0].issue(&["read"]);
    nodes[0].server.terminate();
    nodes[0].restart();
    nodes[1].server.terminate();
    nodes[2].server.terminate();

    nodes[0].revoke(&key);
    nodes[0].server.kill();
    for node in &mut nodes {
        node.restart();
    }
    let revocation = format!("DELETE /-/keys/{}", key_id(&key));
    eventually("another node has the revocation and the gap", || {
        let trail = nodes[1].read("/-/audit");
        trail.status == 200
            && column(&trail.json()["entries"], "action") == ["POST /-/keys", &revocation, "gap"]
    });
}

#[test]
fn a_change_under_a_clock_that_is_years_behind_outlasts_its_correction() {
    let _world = virtual_time();
    let node = Node::locked();
    let key = node.issue(&["read"]);
    let two_years = 730 * 24 * 3600 * 1000;
    node.machine().set_clock_offset(-two_years);
    sleep(Duration::from_secs(5));
    node.revoke(&key);

    node.machine().set_clock_offset(0);
    sleep(Duration::from_mins(3));
    let revocation = format!("DELETE /-/keys/{}", key_id(&key));
    assert!(column(&entries(&node, ""), "action").contains(&revocation));
}

#[test]
fn a_flood_of_refused_requests_is_counted_and_not_listed() {
    let _world = virtual_time();
    let node = Node::locked();
    let key = node.issue(&["read"]);
    let path = format!("/-/keys/{}", "a".repeat(2000));
    for _ in 0..100 {
        assert_eq!(node.ask(&key, "DELETE", &path).status, 403);
    }
    sleep(Duration::from_secs(62));
    let actions = column(&entries(&node, &format!("key={}", key_id(&key))), "action");
    let (listed, counted): (Vec<_>, Vec<_>) = actions.iter().partition(|it| it.contains("DELETE"));
    let count = |action: &&String| action.split(' ').next().unwrap().parse::<usize>().unwrap();
    assert!(listed.len() < 30);
    assert_eq!(listed.len() + counted.iter().map(count).sum::<usize>(), 100);
}

#[test]
fn an_expiry_names_its_rule() {
    let _world = virtual_time();
    let node = Node::locked();
    node.write("/tmp/old", b"a");
    let rule = "<LifecycleConfiguration><Rule><ID>spring-cleaning</ID><Filter/>\
                <Status>Enabled</Status><Expiration><Date>2020-01-01T00:00:00Z</Date></Expiration>\
                </Rule></LifecycleConfiguration>";
    done(s3(&node, ROOT, "PUT /tmp?lifecycle", rule));
    eventually("the object has expired", || {
        sleep(Duration::from_secs(1));
        column(&entries(&node, "path=tmp/old"), "actor") == ["a lifecycle rule"]
    });
    let printed = run(at(&node), &["audit", "tmp"]).expect(0);
    assert!(
        printed
            .text()
            .contains(r#"delete tmp/old: rule "spring-cleaning""#)
    );
    assert!(
        printed
            .text()
            .contains(r#"starts the lifecycle rule "spring-cleaning""#)
    );
}

#[test]
fn a_key_that_has_filled_its_share_can_only_take_access_away() {
    let _world = virtual_time();
    let node = Node::locked();
    node.write("/app/a", b"a");
    done(node.as_admin("PATCH", "/-/buckets/app?public=true"));
    let victim = node.issue(&["read"]);
    let noisy = node.issue(&["admin"]);

    // Each version of this policy replaces all statements of the last, which makes a large entry.
    let put_policy = |key: &str, version: usize| {
        let statement = |number| {
            let resource = format!("arn:aws:s3:::{version}-{number}/{}", "x".repeat(250));
            json!({"Effect": "Allow", "Action": "s3:GetObject", "Resource": resource})
        };
        let statements = Vec::from_iter((0..50).map(statement));
        let policy = json!({"Version": "2012-10-17", "Statement": statements});
        send_json(
            &node,
            key,
            "PUT /-/policies/big",
            &json!({"document": policy.to_string()}),
        )
    };
    let refusal = (0..200)
        .map(|version| put_policy(&noisy, version))
        .find(|it| it.status != 204);
    assert!(refusal.unwrap().problem(403).contains("audit trail"));

    // The share is counted again from the trail.
    sleep(Duration::from_secs(70));
    put_policy(&noisy, 1000).problem(403);
    done(node.ask(&noisy, "PATCH", "/-/buckets/app?public=false"));
    done(node.ask(&noisy, "DELETE", &format!("/-/keys/{}", key_id(&victim))));
    done(put_policy(ROOT, 1001));
    let latest = entries(&node, &format!("key={}&limit=1", key_id(&noisy)));
    assert_eq!(column(&latest, "object"), [key_id(&victim)]);
}

#[test]
fn the_disks_have_the_trail_and_the_authors_only_in_encrypted_form() {
    let _world = virtual_time();
    let node = Node::locked();
    let printed = done(node.as_admin("POST", "/-/invitations?owner=ada")).json();
    let guest = Node::start(&["--join", printed["invitation"].as_str().unwrap()]);
    let key = json!({"id": "marked-actor", "secret": "any-long-secret", "may": ["admin"]});
    let key = node.issue_with(&key);
    node.write("/app/a", b"a");
    done(node.ask(&key, "PATCH", "/-/buckets/app?public=true"));
    node.upload("last-record.txt", b"a");
    eventually("the guest has the records", || {
        let has = |text: &str| has_text(&guest, text);
        has("last-record.txt") && has(r#"{"audit":"#) && has(r#""authors":"#)
    });

    assert!(!has_text(&guest, "marked-actor"));
    assert!(!guest.read("/-/audit").text().contains("marked-actor"));
    assert!(node.read("/-/audit").text().contains("marked-actor"));
}

/// Returns whether a file in the node's data folder has `text`.
fn has_text(node: &Node, text: &str) -> bool {
    let files = std::fs::read_dir(&node.data).unwrap();
    let mut contents = files.filter_map(|file| std::fs::read(file.ok()?.path()).ok());
    contents.any(|bytes| memchr::memmem::find(&bytes, text.as_bytes()).is_some())
}
