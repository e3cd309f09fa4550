//! Tests that a node neither loses nor gains a root key because of the shell that starts it.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use gossip_cdn_cluster::{Node, ROOT, Start, refusal, root_key_variables};

use super::{AWS, AWS_KEY, owned, quiet_node};
use crate::access::shared_links::share_blob;
use crate::virtual_time;

const AMAZON: [(&str, &str); 2] = [
    ("AWS_ACCESS_KEY_ID", "AKIAEXAMPLE"),
    ("AWS_SECRET_ACCESS_KEY", "of-amazon"),
];
const AMAZON_KEY: &str = "AKIAEXAMPLE:of-amazon";
const DROP: (&str, &str) = ("GOSSIP_CDN_DROP_ROOT_KEY", "true");

/// Returns the files at the top of a data folder, with their contents.
fn snapshot(data: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(data).unwrap().map(|it| it.unwrap().path());
    paths
        .filter_map(|path| Some((path.clone(), fs::read(path).ok()?)))
        .collect()
}

#[test]
fn a_start_without_the_root_key_is_refused_and_ends_no_link_unless_the_key_is_dropped() {
    let _world = virtual_time();
    let mut node = Node::locked();
    let link = share_blob(&node, ROOT, &node.upload("a.txt", b"a"));
    let issued = node.issue(&["read"]);
    node.server.terminate();

    let (id, secret) = issued.split_once(':').unwrap();
    let of_client = [(AWS[0].0, id), (AWS[1].0, secret)];
    let empty = [("GOSSIP_CDN_ROOT_KEY", ""), ("GOSSIP_CDN_ROOT_SECRET", "")];
    let refuses = |variables: &[(&str, &str)]| {
        let error = refusal(quiet_node(&node.data, &[]).envs(owned(variables)));
        assert!(error.contains("--drop-root-key"), "{error}");
    };
    let before = snapshot(&node.data);
    for variables in [&[][..], &empty, &of_client] {
        refuses(variables);
    }
    assert!(snapshot(&node.data) == before);
    refuses(&AWS);
    refuses(&AMAZON);
    let error =
        refusal(quiet_node(&node.data, &["--drop-root-key"]).envs(root_key_variables(ROOT)));
    assert!(error.contains("still in GOSSIP_CDN_ROOT_KEY"), "{error}");

    node.restart();
    assert_eq!(node.get(&link).status, 200);
    for variables in [&[DROP][..], &[]] {
        node.server.kill();
        node.restart_with_variables(owned(variables));
        assert_eq!(node.get(&link).status, 403);
        assert_eq!(node.ask(ROOT, "GET", "/blobs").status, 401);
    }
}

#[test]
fn the_aws_variables_replace_a_root_key_if_the_old_one_is_dropped() {
    let _world = virtual_time();
    let mut node = Node::locked();
    node.server.kill();
    node.restart_with_variables(owned(&[AWS[0], AWS[1], DROP]));
    assert_eq!(
        [ROOT, AWS_KEY].map(|key| node.ask(key, "GET", "/blobs").status),
        [401, 200]
    );
}

#[test]
fn a_key_of_amazon_becomes_no_root_key() {
    let _world = virtual_time();
    let start = |flag: &str| {
        Node::start_with(Start {
            flags: vec![flag.into()],
            variables: owned(&AMAZON),
            ..Start::default()
        })
    };
    assert_eq!(start("--no-bootstrap").status()["closed"], false);
    let mut node = start("--closed");
    for _ in 0..2 {
        assert_eq!(node.ask(AMAZON_KEY, "GET", "/blobs").status, 401);
        let settings = node.as_admin("POST", "/-/secret").text();
        assert!(settings.contains("gcdn-secret-") && !settings.contains("of-amazon"));
        node.server.kill();
        node.restart();
    }

    let folder = tempfile::tempdir().unwrap();
    let error = refusal(quiet_node(folder.path(), &["--listen=0.0.0.0:0"]).envs(AMAZON));
    assert!(error.contains("is Amazon's"), "{error}");
}

#[test]
fn a_key_of_amazon_that_is_the_root_key_stays_until_it_is_dropped() {
    let _world = virtual_time();
    let mut node = Node::with_root_key(AMAZON_KEY, &[]);
    let link = share_blob(&node, AMAZON_KEY, &node.upload("a.txt", b"a"));
    for (variables, statuses) in [
        (&AMAZON[..], [200, 200]),
        (&[AMAZON[0], AMAZON[1], DROP], [401, 403]),
    ] {
        node.server.kill();
        node.restart_with_variables(owned(variables));
        let listing = node.ask(AMAZON_KEY, "GET", "/blobs");
        assert_eq!([listing.status, node.get(&link).status], statuses);
    }
}
