//! Tests the rotation of keys, and that links and invitations end with the keys that made them.

use std::time::Duration;

use gossip_cdn_cluster::peers::{Peers, await_whole};
use gossip_cdn_cluster::{Node, ROOT, eventually, key_id, root_key_variables};
use gossip_cdn_world::thread::sleep;
use serde_json::{Value, json};

use super::{bucket_policy, column, done, link, s3, send_json};
use crate::access::shared_links::share;
use crate::commands::cli::{at, run};
use crate::virtual_time;

fn key_in(response: &Value) -> String {
    let field = |name: &str| response[name].as_str().unwrap();
    format!("{}:{}", field("id"), field("secret"))
}

fn listed(node: &Node, key: &str) -> Value {
    let keys = node.read("/-/keys").json();
    let mut keys = keys["keys"].as_array().unwrap().iter();
    keys.find(|it| it["id"] == key_id(key)).unwrap().clone()
}

#[test]
fn a_successor_has_the_rights_the_denials_and_the_links_of_a_rotated_key() {
    let _world = virtual_time();
    let nodes = Peers::of(2).start_all();
    let [node, other] = &nodes[..] else { panic!() };
    node.write("/app/a", b"a");
    let old = node.issue(&["read,delete:app"]);
    let user = format!("arn:aws:iam::000000000000:user/{}", key_id(&old));
    let policy = bucket_policy("Deny", &user, "s3:DeleteObject", "app");
    done(s3(node, ROOT, "PUT /app?policy", &policy));
    let stored = link(node, &old, &json!({"bucket": "app", "key": "a"}));

    let words = ["key", "rotate", key_id(&old), "--overlap", "20s", "--json"];
    let new = key_in(&run(at(node), &words).expect(0).json());
    run(at(node), &words).expect(4);
    let reads = || [&old, &new].map(|key| other.ask(key, "GET", "/app/a").status);
    assert_eq!(reads(), [200, 200]);
    assert_eq!(other.ask(&new, "DELETE", "/app/a").status, 403);
    let void = policy.replace(key_id(&old), key_id(&new));
    assert!(
        s3(node, ROOT, "PUT /app?policy", &void)
            .text()
            .contains("is a successor")
    );
    assert_eq!(listed(node, &old)["successor"], key_id(&new));

    sleep(Duration::from_secs(22));
    assert_eq!(reads(), [401, 200]);
    assert_eq!(other.ask("", "GET", &stored).status, 200);
    let links = done(other.ask(&new, "GET", "/-/links")).json();
    assert_eq!(links["links"].as_array().unwrap().len(), 1);

    let said = run(at(node), &["key", "revoke", key_id(&new)])
        .expect(0)
        .said;
    assert!(said.contains("this ends the link"), "{said}");
    eventually("the link ends with the successor", || {
        other.ask("", "GET", &stored).status != 200
    });
}

#[test]
fn a_rotation_neither_doubles_a_quota_nor_is_undone_by_a_setup_file() {
    let _world = virtual_time();
    let node = Node::locked();
    let apply = |may: &str| {
        let key = json!({"secret": "summer-2026", "may": [may], "bytes": "100KB"});
        send_json(&node, ROOT, "PUT /-/setup", &json!({"keys": {"shop": key}}))
    };
    done(apply("write"));
    let new = key_in(&done(node.as_admin("POST", "/-/keys/shop/rotation")).json());
    let upload = |key: &str| {
        node.ask_with(key, "PUT", "/a", &[], Some(&vec![0; 60_000]))
            .status
    };
    assert_eq!([upload("shop:summer-2026"), upload(&new)], [201, 403]);
    for may in ["write", "read,write"] {
        assert!(apply(may).problem(400).contains(key_id(&new)));
    }
}

#[test]
fn whoever_lifts_a_deny_becomes_the_creator_of_what_that_exposes() {
    let _world = virtual_time();
    let node = Node::locked();
    node.write("/app/a", b"a");
    let deny = bucket_policy("Deny", "*", "s3:GetObject", "app");
    done(s3(&node, ROOT, "PUT /app?policy", &deny));
    done(node.ask(ROOT, "PATCH", "/-/buckets/app?public=true"));
    let key = node.issue(&["admin:app"]);
    let creators = || {
        let grants = node.read("/-/access?path=app").json();
        column(&grants["grants"], "created_by")[0].clone()
    };
    done(node.ask(&key, "PATCH", "/-/buckets/app?max_objects=9&trash=1d"));
    assert_eq!(creators(), "root");
    done(s3(&node, &key, "DELETE /app?policy", ""));
    assert_eq!(creators(), key_id(&key));
}

#[test]
fn a_key_shows_its_creator_and_the_hour_of_its_last_use_at_any_node() {
    let _world = virtual_time();
    let nodes = Peers::of(2).start_all();
    let issued = done(send_json(
        &nodes[0],
        ROOT,
        "POST /-/keys",
        &json!({"may": ["read"]}),
    ));
    let key = key_in(&issued.json());
    assert_eq!(listed(&nodes[0], &key)["created_by"], "root");
    assert!(listed(&nodes[0], &key)["last_used"].is_null());

    done(nodes[1].ask(&key, "GET", "/blobs"));
    eventually("the other node knows of the use", || {
        let hour = listed(&nodes[0], &key)["last_used"].clone();
        hour.as_str()
            .is_some_and(|hour| hour.ends_with(":00:00.000Z"))
    });
}

#[test]
fn revoking_a_key_lists_what_outlives_it_and_can_revoke_its_keys() {
    let _world = virtual_time();
    let node = Node::locked();
    node.write("/app/a", b"a");
    let issue = |key: &str| {
        key_in(
            &done(send_json(
                &node,
                key,
                "POST /-/keys",
                &json!({"may": ["admin"]}),
            ))
            .json(),
        )
    };
    let parent = issue(ROOT);
    // The chain stays known although a key in it is gone.
    let go_between = issue(&parent);
    let child = issue(&go_between);
    node.revoke(&go_between);
    let grandchild = issue(&child);
    let unrelated = issue(ROOT);
    done(node.ask(&grandchild, "PATCH", "/-/buckets/app?public=true"));
    let works =
        || [&child, &grandchild, &unrelated].map(|key| node.ask(key, "GET", "/blobs").status);

    let revoke = ["key", "revoke", key_id(&parent)];
    let said = run(at(&node), &revoke).expect(0).said;
    assert!(said.contains(key_id(&grandchild)) && said.contains("public read access to app/"));
    assert_eq!(works(), [200; 3]);
    run(at(&node), &[&revoke[..], &["--with-issued"]].concat()).expect(0);
    assert_eq!(works(), [401, 401, 200]);
}

#[test]
fn a_new_root_key_ends_the_links_of_the_old_one_also_those_of_a_node_that_is_gone() {
    let _world = virtual_time();
    let peers = Peers::of(3);
    let mut nodes = peers.start_all();
    nodes[0].write("/app/a", b"a");
    let stored = link(&nodes[2], ROOT, &json!({"bucket": "app", "key": "a"}));
    let links = [stored, share(&nodes[2], ROOT, "bucket=app&key=a")];
    let opens = |node: &Node| {
        links
            .each_ref()
            .map(|link| node.ask("", "GET", link).status == 200)
    };
    nodes[2].lose_disk();
    nodes[2].restart();
    await_whole(&nodes);
    assert_eq!(opens(&nodes[0]), [true, true]);

    let variables = [peers.variables(), root_key_variables("root:a-new-secret")].concat();
    nodes[0].server.terminate();
    nodes[0].restart_with_variables(variables);
    eventually("both links have ended", || {
        opens(&nodes[1]) == [false, false]
    });
    // The thief cannot make a new one at a node that has yet to restart.
    let late = send_json(
        &nodes[1],
        ROOT,
        "POST /-/links",
        &json!({"bucket": "app", "key": "a"}),
    );
    assert!(late.problem(409).contains("replaced"));
}

#[test]
fn revoking_an_admin_warns_of_the_links_of_other_keys() {
    let _world = virtual_time();
    let node = Node::locked();
    node.write("/app/a", b"a");
    let warning = "leaves the links of other keys working";
    let is_warned_by_command = |may: &str| {
        let key = node.issue(&[may]);
        let ended = run(at(&node), &["key", "revoke", key_id(&key)]).expect(0);
        ended.said.contains(warning)
    };
    assert!(!is_warned_by_command("admin"), "there is no link yet");

    link(&node, ROOT, &json!({"bucket": "app", "key": "a"}));
    assert!(is_warned_by_command("admin"));
    assert!(!is_warned_by_command("admin:app"));
    assert!(!is_warned_by_command("read"));

    // The console and setup files revoke keys below the command, and must say the same.
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("setup.toml");
    std::fs::write(&file, "[buckets.app]\n").unwrap();
    node.issue(&["admin"]);
    let words = ["apply", "--prune", "--yes", file.to_str().unwrap()];
    assert!(run(at(&node), &words).expect(0).said.contains(warning));
}

#[test]
fn an_invitation_is_listed_and_ends_if_it_is_revoked_or_its_admin_key_is_replaced() {
    let _world = virtual_time();
    let mut node = Node::locked();
    let member = node.add_member(&[]);
    let revoked = done(node.as_admin("POST", "/-/invitations")).json();
    let orphan = node.invitation();
    let invitations = |node: &Node| {
        let kinds = column(&node.read("/-/access").json()["grants"], "kind");
        kinds.iter().filter(|kind| *kind == "invitation").count()
    };
    let is_refused = |invitation: &str| {
        let newcomer = Node::start(&["--join", invitation]);
        eventually("the newcomer is refused", || {
            let refusals = newcomer.status()["refusals"].to_string();
            refusals.contains("invitation has expired")
        });
    };
    assert_eq!(invitations(&node), 3);

    let id = revoked["id"].as_str().unwrap();
    run(at(&node), &["member", "uninvite", id]).expect(0);
    assert_eq!(invitations(&node), 2);
    is_refused(revoked["invitation"].as_str().unwrap());

    node.server.terminate();
    std::fs::remove_file(node.data.join("admin-key")).unwrap();
    node.restart();
    eventually("no invitation is left", || invitations(&member) == 0);
    is_refused(&orphan);
    assert_eq!(node.status()["live_members"], 2);
}

#[test]
fn access_and_audit_take_the_name_of_a_key_but_no_name_hides_an_id() {
    let _world = virtual_time();
    let node = Node::locked();
    let key = node.issue_with(&json!({"name": "deploy", "may": ["admin"]}));
    node.issue_with(&json!({"name": "root", "may": ["admin"]}));
    for (key, bucket) in [(key.as_str(), "first"), (ROOT, "second")] {
        node.write(&format!("/{bucket}/a"), b"a");
        done(node.ask(key, "PATCH", &format!("/-/buckets/{bucket}?public=true")));
    }
    for [command, flag] in [["access", "--created-by"], ["audit", "--key"]] {
        for (word, expected) in [("deploy", [true, false]), ("root", [false, true])] {
            let found = run(at(&node), &[command, flag, word]).expect(0);
            let buckets = ["first/", "second/"].map(|it| found.text().contains(it));
            assert_eq!(buckets, expected, "{command} {word}");
        }
    }
}

#[test]
fn a_setup_file_cannot_name_a_rotated_key_with_any_secret() {
    let _world = virtual_time();
    let node = Node::locked();
    node.write("/app/a", b"a");
    let apply = |secret: &str| {
        let key = json!({"secret": secret, "may": ["read:app"]});
        send_json(&node, ROOT, "PUT /-/setup", &json!({"keys": {"shop": key}}))
    };
    done(apply("summer-2026"));
    let words = ["key", "rotate", "shop", "--overlap", "20s", "--json"];
    let successor = run(at(&node), &words).expect(0).json();

    let new_secret = successor["secret"].as_str().unwrap();
    for secret in ["summer-2026", new_secret, "winter-2027"] {
        assert!(apply(secret).problem(400).contains("It was rotated"));
    }
    let read = || node.ask("shop:summer-2026", "GET", "/app/a").status;
    assert_eq!(read(), 200);
    sleep(Duration::from_secs(22));
    assert_eq!(read(), 401);
}
