//! Tests that a node with a configured S3 key pair requires a credential for every write.

use gossip_cdn_cluster::{Node, send};

use crate::access::closed::run;
use crate::access::tokens::{ask, token};

const PAIR: [&str; 4] = ["--s3-key", "admin", "--s3-secret", "long-secret"];
/// That pair as user and password.
const BASIC: (&str, &str) = ("authorization", "Basic YWRtaW46bG9uZy1zZWNyZXQ=");

#[test]
fn strangers_neither_overwrite_nor_delete_in_any_kind_of_network() {
    for network in [&["--no-bootstrap"][..], &["--closed"], &["--closed", "--open-clients"]] {
        let node = Node::start(&[network, &PAIR].concat());
        assert_eq!(node.put_with("/backups/k", &[BASIC], b"kept").status, 201);
        node.put("/backups/k", b"x").problem(401);
        node.delete("/backups/k").problem(401);
        node.post_with("/messages", &[], b"x").problem(401);
        for wrong in ["admin:wrong", "admin:", "long-secret", "gossip:gossip-cdn"] {
            ask(&node, wrong, "DELETE", "/backups/k").problem(401);
        }
        assert_eq!(node.get_with("/backups/k", &[BASIC]).text(), "kept");
        for credential in [&[BASIC][..], &[]] {
            assert!(send("POST", &node.url("/scrub"), credential, Some(b"")).problem(401).contains("admin-token"));
        }
        run(&node, &["rm", &node.url("/backups/k"), "--token", "admin:long-secret"]);
    }
}

#[test]
fn an_issued_pair_in_the_settings_of_a_node_keeps_its_limits_and_its_revocation() {
    let mut node = Node::start(&["--closed"]);
    let printed = token(&node, &["--s3", "--may", "read"]);
    let [key, secret] = [0, 1].map(|line| printed.lines().nth(line).unwrap().split_once('=').unwrap().1);
    node.server.terminate();
    node.restart_with(&["--s3-key", key, &format!("--s3-secret={secret}")]);
    let pair = format!("{key}:{secret}");
    assert_eq!(ask(&node, &pair, "GET", "/blobs").status, 200);
    ask(&node, &pair, "PUT", "/a.txt").problem(403);
    run(&node, &["revoke", key]);
    assert!(ask(&node, &pair, "GET", "/blobs").problem(401).contains("revoked"));
}

#[test]
fn a_pair_works_as_a_token_even_if_it_contains_colons() {
    let node = Node::start(&["--no-bootstrap", "--s3-key", "team:app", "--s3-secret", "a:b"]);
    assert_eq!(["team:app:a:b", "team:app:a"].map(|token| ask(&node, token, "PUT", "/a.txt").status), [201, 401]);
}
