//! Tests the routes that read and edit single settings of a bucket.

use gossip_cdn_cluster::{Answer, Node, ROOT};
use serde_json::{Value, json};

use super::{s3, send_json};
use crate::virtual_time;

fn node_with_bucket() -> Node {
    let node = Node::locked();
    assert_eq!(node.as_admin("PUT", "/-/buckets/app").status, 201);
    node
}

fn edit(node: &Node, key: &str, changes: &Value) -> Answer {
    let headers = [("content-type", "application/json")];
    let body = changes.to_string();
    let path = "/-/settings/app";
    node.ask_with(key, "PATCH", path, &headers, Some(body.as_bytes()))
}

fn settings(node: &Node) -> Value {
    node.read("/-/settings/app").json()["settings"].take()
}

#[test]
fn an_edit_is_refused_as_a_whole_if_one_of_its_settings_has_changed() {
    let _world = virtual_time();
    let node = node_with_bucket();
    node.as_admin("PATCH", "/-/buckets/app?max_objects=5");
    let before = settings(&node);
    let outdated = json!({
        "max_bytes": {"from": null, "to": 9000},
        "max_objects": {"from": null, "to": 7},
    });
    let refusal = edit(&node, ROOT, &outdated).problem(409);
    assert!(refusal.contains("max_objects"), "{refusal}");
    assert_eq!(settings(&node), before);

    let reset = json!({"max_objects": {"from": 5, "to": null}});
    for _ in 0..2 {
        assert_eq!(edit(&node, ROOT, &reset).status, 204);
    }
    assert_eq!(settings(&node)["max_objects"], Value::Null);
}

#[test]
fn an_edit_with_a_wrong_value_changes_nothing() {
    let _world = virtual_time();
    let node = node_with_bucket();
    let lock = json!({"default_retention": null});
    let protect = json!({
        "versioning": {"from": null, "to": "enabled"},
        "lock": {"from": null, "to": lock},
    });
    assert_eq!(edit(&node, ROOT, &protect).status, 204);
    let before = settings(&node);

    let foreign = json!({"Statement": [{
        "Effect": "Allow", "Principal": "*", "Action": "s3:GetObject",
        "Resource": "arn:aws:s3:::other/*",
    }]});
    for (name, value, status) in [
        ("site", json!(null), 400),
        ("public", json!(["images"]), 400),
        ("is_listable", json!(true), 400),
        ("policy", json!(foreign.to_string()), 400),
        (
            "cors",
            json!([{"origins": ["*"], "methods": ["PATCH"]}]),
            400,
        ),
        ("cors", json!([]), 400),
        ("lifecycle", json!([{"id": "no action"}]), 400),
        ("lifecycle", json!([{"days": 1, "colour": "red"}]), 400),
        (
            "events",
            json!([{"webhook": "none", "on": ["s3:ObjectCreated:*"]}]),
            400,
        ),
        ("tags", json!({"": "no key"}), 400),
        ("trash", json!("2y"), 400),
        ("max_retention_days", json!(0), 400),
        ("versioning", json!(null), 409),
        ("lock", json!(null), 409),
        ("is_eventual", json!(true), 409),
    ] {
        let answer = edit(
            &node,
            ROOT,
            &json!({name: {"from": before[name], "to": value}}),
        );
        assert_eq!(answer.status, status, "{name}: {}", answer.text());
    }
    let incomplete = json!({"max_objects": {"from": null}});
    assert_eq!(edit(&node, ROOT, &incomplete).status, 400);
    assert_eq!(settings(&node), before);
}

#[test]
fn a_deny_of_an_s3_action_holds_for_the_settings_too() {
    let _world = virtual_time();
    let node = node_with_bucket();
    let policy = json!({"Statement": [{
        "Effect": "Deny", "Principal": "*", "Resource": "arn:aws:s3:::app",
        "Action": ["s3:PutBucketVersioning", "s3:DeleteBucketPolicy", "s3:GetBucketPolicy"],
    }]})
    .to_string();
    let answer = edit(
        &node,
        ROOT,
        &json!({"policy": {"from": null, "to": policy}}),
    );
    assert_eq!(answer.status, 204, "{}", answer.text());

    let key = node.issue(&["admin:app"]);
    assert_eq!(node.ask(&key, "GET", "/-/settings/app").status, 403);
    for (changes, status) in [
        (json!({"versioning": {"from": null, "to": "enabled"}}), 403),
        (json!({"policy": {"from": policy, "to": null}}), 403),
        (json!({"max_objects": {"from": null, "to": 1}}), 204),
    ] {
        assert_eq!(edit(&node, &key, &changes).status, status, "{changes}");
    }
}

#[test]
fn a_setting_needs_the_right_to_its_s3_action() {
    let _world = virtual_time();
    let node = node_with_bucket();
    let statement = json!({
        "Effect": "Allow", "Action": "gossip:Admin", "Resource": "arn:aws:s3:::app",
    });
    let document = json!({"Version": "2012-10-17", "Statement": [statement]});
    let body = json!({"document": document.to_string()}).to_string();
    let headers = [("content-type", "application/json")];
    let stored = node.ask_with(
        ROOT,
        "PUT",
        "/-/policies/quotas",
        &headers,
        Some(body.as_bytes()),
    );
    assert!(stored.status < 300, "{}", stored.text());
    let key = node.issue_with(&json!({"policies": ["quotas"]}));

    assert_eq!(node.ask(&key, "GET", "/-/settings/app").status, 403);
    let names = settings(&node);
    let mut allowed = Vec::new();
    for name in names.as_object().unwrap().keys() {
        if edit(&node, &key, &json!({name: {"from": null, "to": null}})).status != 403 {
            allowed.push(name.as_str());
        }
    }
    allowed.sort_unstable();
    let without_s3_action = [
        "is_eventual",
        "is_uncompressed",
        "max_bytes",
        "max_objects",
        "trash",
    ];
    assert_eq!(allowed, without_s3_action);

    let admin = node.issue(&["admin:app"]);
    assert_eq!(node.ask(&admin, "GET", "/-/settings/app").status, 200);
    for (name, value) in names.as_object().unwrap() {
        let answer = edit(&node, &admin, &json!({name: {"from": value, "to": value}}));
        assert_eq!(answer.status, 204, "{name}");
    }
}

#[test]
fn tags_and_lifecycle_rules_have_the_same_limits_on_every_route() {
    let _world = virtual_time();
    let node = node_with_bucket();
    for (name, value, why) in [
        ("lifecycle", json!([{"days": u32::MAX}]), "at most 1000000"),
        ("lifecycle", json!([{"days": 0}]), "positive"),
        (
            "lifecycle",
            json!([{"days": 1, "tags": [["", "a"]]}]),
            "unique key",
        ),
        ("tags", json!({"a": "b".repeat(257)}), "unique key"),
    ] {
        let edited = edit(&node, ROOT, &json!({name: {"from": null, "to": value}}));
        assert!(edited.problem(400).contains(why), "{value}");
        for bucket in ["app", "new"] {
            let setup = json!({"buckets": {bucket: {name: value}}});
            let applied = send_json(&node, ROOT, "PUT /-/setup", &setup);
            assert!(applied.problem(400).contains(why), "{value}");
        }
    }
    assert_eq!(node.read("/-/buckets/new").status, 404);

    for (days, status) in [(1_000_001, 400), (1_000_000, 200)] {
        let rules = format!(
            "<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter/><Expiration><Days>\
             {days}</Days></Expiration></Rule></LifecycleConfiguration>"
        );
        assert_eq!(s3(&node, ROOT, "PUT /app?lifecycle", &rules).status, status);
    }
    let upload = s3(&node, ROOT, "PUT /app/a", "a");
    assert!(upload.header("x-amz-expiration").contains("expiry-date"));
}
