//! Tests the root key in a node's environment, and that only the admin key gets the network secret.

use gossip_cdn_cluster::{Node, ROOT, Start, eventually, key_id, root_key_variables, send};

use crate::virtual_time;

/// The key `admin:long-secret` as user and password.
const BASIC: (&str, &str) = ("authorization", "Basic YWRtaW46bG9uZy1zZWNyZXQ=");

#[test]
fn with_a_root_key_strangers_neither_read_nor_overwrite_nor_delete() {
    let _world = virtual_time();
    for flags in [&["--no-bootstrap"], &["--closed"]] {
        let node = Node::with_root_key("admin:long-secret", flags);
        assert_eq!(node.put_with("/backups/k", &[BASIC], b"kept").status, 201);
        node.get("/backups/k").problem(401);
        node.put("/backups/k", b"x").problem(401);
        node.delete("/backups/k").problem(401);
        node.post_with("/-/messages", &[], b"x").problem(401);
        node.post_with("/-/scrub", &[], b"").problem(401);
        for wrong in [
            "admin:wrong",
            "admin:",
            "long-secret",
            ":long-secret",
            "gossip:gossip-cdn",
        ] {
            node.ask(wrong, "DELETE", "/backups/k").problem(401);
        }
        assert_eq!(node.get_with("/backups/k", &[BASIC]).text(), "kept");
        assert_eq!(
            send("DELETE", &node.url("/backups/k"), &[BASIC], None).status,
            204
        );
    }
}

#[test]
fn a_secret_may_contain_colons() {
    let _world = virtual_time();
    let node = Node::with_root_key("team:long:secret:a:b", &["--closed"]);
    assert_eq!(
        ["team:long:secret:a:b", "team:long:secret:a"]
            .map(|key| node.ask(key, "PUT", "/a.txt").status),
        [201, 401]
    );
}

#[test]
fn an_issued_key_in_the_environment_of_a_node_keeps_its_limits_and_its_revocation() {
    let _world = virtual_time();
    let mut founder = Node::start(&["--closed"]);
    let key = founder.issue(&["read"]);
    let invitation = founder.invitation();
    founder.server.kill();
    let (id, secret) = key.split_once(':').unwrap();
    let variables = vec![
        ("AWS_ACCESS_KEY_ID".into(), id.into()),
        ("AWS_SECRET_ACCESS_KEY".into(), secret.into()),
    ];
    let node = Node::start_with(Start {
        flags: vec!["--join".into(), invitation],
        variables,
        ..Start::default()
    });
    // The node has not met anybody yet, so its ledger is empty.
    node.ask(&key, "PUT", "/a.txt").problem(503);
    founder.restart();
    eventually("the node has the ledger", || {
        node.read("/-/keys").text().contains(id)
    });
    assert_eq!(node.ask(&key, "GET", "/blobs").status, 200);
    node.ask(&key, "PUT", "/a.txt").problem(403);
    node.revoke(&key);
    assert!(
        node.ask(&key, "GET", "/blobs")
            .problem(401)
            .contains("revoked")
    );
}

#[test]
fn nothing_that_another_node_knows_gets_the_network_secret() {
    let _world = virtual_time();
    let founder = Node::locked();
    let mut stolen = founder.add_member(&[]);
    stolen.server.kill();
    stolen.restart_with_variables(root_key_variables(ROOT));
    for key in [&founder, &stolen].map(|node| node.issue(&["admin"])) {
        eventually("both nodes know the key", || {
            [&founder, &stolen]
                .iter()
                .all(|node| node.read("/-/keys").text().contains(key_id(&key)))
        });
        assert_eq!(
            [&founder, &stolen].map(|node| node.ask(&key, "PUT", "/a.txt").status),
            [201; 2]
        );
        assert!(
            founder
                .ask(&key, "POST", "/-/secret")
                .problem(403)
                .contains("admin key")
        );
        for path in [
            "/-/invitations".to_owned(),
            format!("/-/members/{}/expel", stolen.id()),
        ] {
            assert!(
                founder
                    .ask(&key, "POST", &path)
                    .problem(403)
                    .contains("admin key")
            );
        }
    }
    assert!(
        founder
            .ask(ROOT, "POST", "/-/secret")
            .problem(403)
            .contains("admin key")
    );
    founder
        .ask(&stolen.admin_key(), "POST", "/-/secret")
        .problem(401);
    stolen.as_admin("POST", "/-/secret").problem(409);
    assert_eq!(
        [
            founder.ask(ROOT, "POST", "/-/invitations").status,
            founder.as_admin("POST", "/-/secret").status
        ],
        [403, 200]
    );
}
