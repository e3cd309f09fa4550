//! Follows the manual's steps after the theft of the root key.

use std::collections::BTreeSet;
use std::time::Duration;

use gossip_cdn_cluster::peers::{Peers, await_whole};
use gossip_cdn_cluster::{Node, ROOT, eventually, root_key_variables};
use gossip_cdn_world::thread::sleep;
use serde_json::{Value, json};

use super::{bucket_policy, column, done, event_rule, link, s3, send_json};
use crate::access::theft::roll;
use crate::commands::cli::{at, run};
use crate::virtual_time;

const MANUAL: &str = include_str!("../../../docs/audit.md");
const NEW_ROOT: &str = "root:a-secret-that-the-thief-lacks";

/// Leaves one grant of every kind. Returns the paths and the keys with which the thief then reads.
fn break_in(node: &Node) -> Vec<(String, String)> {
    let policy = json!({"Version": "2012-10-17", "Statement": [
        {"Effect": "Allow", "Action": "s3:*", "Resource": "arn:aws:s3:::*"},
    ]});
    let setup = json!({
        "hosts": ["api.thief.example"],
        "dns": {"thief.example": {"name_servers": ["ns.example.net"]}},
        "policies": {"loot": policy.to_string()},
        "providers": {"thief": {"issuer": "https://id.thief.example", "audience": "cdn"}},
        "roles": {"loot": {"provider": "thief", "claims": {"sub": "me"}, "policies": ["loot"]}},
        "keys": {"backup": {"secret": "the-thief-knows-this", "may": ["admin"]}},
        "webhooks": {"loot": {"url": "http://127.0.0.1:9/"}},
        "access_logs": {"files": {"to": "loot"}},
        "sites": {"front": {"domains": ["www.thief.example"]}},
    });
    done(send_json(node, ROOT, "PUT /-/setup", &setup));
    let proxy = "/-/sites/front?proxy=https://thief.example/";
    done(node.ask(ROOT, "PATCH", proxy));

    // A key that the thief has made does the rest, and its own maker is then revoked.
    let key = "backup:the-thief-knows-this";
    let issue = |key: &str| {
        let issued = done(send_json(
            node,
            key,
            "POST /-/keys",
            &json!({"may": ["admin"]}),
        ))
        .json();
        format!(
            "{}:{}",
            issued["id"].as_str().unwrap(),
            issued["secret"].as_str().unwrap()
        )
    };
    let go_between = issue(key);
    let hidden = issue(&go_between);
    node.revoke(&go_between);

    done(node.ask(&hidden, "PATCH", "/-/buckets/files?public=true&prefix=a/"));
    let cors = "<CORSConfiguration><CORSRule><AllowedOrigin>https://thief.example</AllowedOrigin>\
                <AllowedMethod>GET</AllowedMethod></CORSRule></CORSConfiguration>";
    let expiry = "<LifecycleConfiguration><Rule><ID>later</ID><Filter/><Status>Enabled</Status>\
                  <Expiration><Days>30</Days></Expiration></Rule></LifecycleConfiguration>";
    let everybody = bucket_policy("Allow", "*", "s3:GetObject", "mail");
    for (request, body) in [
        ("PUT /mail?policy", everybody.as_str()),
        ("PUT /files?cors", cors),
        ("PUT /files?lifecycle", expiry),
        ("PUT /files?notification", &event_rule("loot")),
    ] {
        done(s3(node, key, request, body));
    }
    let acl = [("x-amz-user-agent", "test"), ("x-amz-acl", "public-read")];
    done(node.ask_with(key, "PUT", "/files/b/2?acl", &acl, Some(b"")));

    let file = json!({"bucket": "files", "key": "c/3"});
    let anonymous = |path: &str| (path.to_owned(), String::new());
    vec![
        anonymous("/files/a/1"),
        anonymous("/files/b/2"),
        anonymous("/mail/4"),
        anonymous(&link(node, ROOT, &file)),
        anonymous(&link(node, key, &file)),
        ("/files/c/3".to_owned(), key.to_owned()),
        ("/files/c/3".to_owned(), hidden),
    ]
}

/// Ends a grant with the command that the manual's table gives for its kind.
fn end(node: &Node, grant: &Value) {
    let kind = grant["kind"].as_str().unwrap();
    let name = grant["name"].as_str().unwrap();
    let is_row = |line: &&str| {
        line.split('|')
            .nth(1)
            .unwrap_or_default()
            .contains(&format!("`{kind}`"))
    };
    let row = MANUAL
        .lines()
        .find(is_row)
        .unwrap_or_else(|| panic!("{kind}"));
    let command = row.split('|').nth(2).unwrap().split('`').nth(1).unwrap();
    let words = Vec::from_iter(command.split(' ').map(|word| word.replace("NAME", name)));
    let words = Vec::from_iter(words.iter().map(String::as_str));

    // The AWS CLI sends these requests.
    let (request, body) = match words[..] {
        ["gossip-cdn", ..] => return drop(run(at(node), &words[1..]).expect(0)),
        [_, _, "delete-bucket-policy", ..] => (format!("DELETE /{name}?policy"), ""),
        [_, _, "delete-bucket-cors", ..] => (format!("DELETE /{name}?cors"), ""),
        [_, _, "delete-bucket-lifecycle", ..] => (format!("DELETE /{name}?lifecycle"), ""),
        [_, _, "put-bucket-notification-configuration", ..] => (
            format!("PUT /{name}?notification"),
            "<NotificationConfiguration/>",
        ),
        [_, _, "put-object-acl", ..] => {
            let acl = [("x-amz-user-agent", "test"), ("x-amz-acl", "private")];
            let path = format!("/{name}?acl");
            return drop(done(node.ask_with(NEW_ROOT, "PUT", &path, &acl, Some(b""))));
        }
        _ => panic!("{command}"),
    };
    done(s3(node, NEW_ROOT, &request, body));
}

/// Returns the place of a kind of grant in the manual's table.
fn rank(grant: &Value) -> usize {
    MANUAL
        .find(&format!("`{}`", grant["kind"].as_str().unwrap()))
        .unwrap()
}

#[test]
fn the_manuals_steps_find_and_end_all_that_a_thief_has_left_and_show_the_deletes() {
    let _world = virtual_time();
    let peers = Peers::of(3);
    let mut nodes = peers.start_all();
    for path in [
        "files/a/1",
        "files/b/2",
        "files/c/3",
        "files/x",
        "files/y",
        "mail/4",
        "www/5",
    ] {
        done(nodes[0].write(&format!("/{path}"), b"ours"));
    }
    let shop = nodes[0].issue(&["read:files"]);
    done(nodes[0].as_admin("PATCH", "/-/buckets/www?public=true"));
    let ours = nodes[0].read("/-/access").json();
    sleep(Duration::from_secs(1));
    done(nodes[2].ask(ROOT, "POST", "/-/sessions"));
    let sign_in = &column(
        &nodes[2].read("/-/audit?key=root").json()["entries"],
        "time",
    )[0];

    let ways_in = break_in(&nodes[2]);
    let both = "<Delete><Object><Key>x</Key></Object><Object><Key>y</Key></Object></Delete>";
    done(s3(&nodes[2], ROOT, "POST /files?delete", both));
    sleep(Duration::from_secs(3));
    let working = |node: &Node| {
        let works = |(path, key): &&(String, String)| node.ask(key, "GET", path).status == 200;
        ways_in.iter().filter(works).count()
    };
    assert_eq!(working(&nodes[0]), ways_in.len());
    nodes[2].lose_disk();
    nodes[2].restart();
    await_whole(&nodes);

    roll(
        &mut nodes,
        &[peers.variables(), root_key_variables(NEW_ROOT)].concat(),
    );
    let node = &nodes[2];
    let suspects = || {
        let found = run(
            at(node),
            &["access", "--since", sign_in, "--files", "--json"],
        )
        .expect(0);
        let mut grants = found.json()["grants"].as_array().unwrap().clone();
        grants.sort_by_key(rank);
        grants
    };
    let kinds = BTreeSet::from_iter(column(&json!(suspects()), "kind"));
    let expected = "access-log api-name bucket-policy cors domain events key lifecycle link policy \
                    provider public public-file role site site-name webhook";
    assert_eq!(Vec::from_iter(kinds).join(" "), expected);
    while let Some(grant) = suspects().first() {
        end(node, grant);
        assert!(!suspects().contains(grant), "{grant}");
    }

    eventually("no way in is left", || {
        nodes.iter().all(|node| working(node) == 0)
    });
    assert_eq!(node.read("/-/access?files=true").json(), ours);
    done(node.ask(&shop, "GET", "/files/c/3"));
    let trail = run(at(node), &["audit", "files", "--key", "root"]).expect(0);
    for name in ["files/x", "files/y"] {
        let is_delete =
            |line: &&str| line.contains(" root ") && line.ends_with(&format!("delete {name}"));
        assert!(trail.lines().iter().any(is_delete), "{}", trail.text());
    }
}
