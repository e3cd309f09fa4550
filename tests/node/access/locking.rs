//! Tests which settings lock a node, and that a node with a root key never ends up in a network
//! that anybody can join.

mod old_blobs;
mod openness;
mod paths;
mod root_key_in_use;
mod strangers;

use std::fs;
use std::path::Path;
use std::process::Command;

use gossip_cdn_cluster::peers::new_secret;
use gossip_cdn_cluster::{
    Node, ROOT, Server, Start, eventually, node_command, refusal, root_key_variables, send,
};

use crate::virtual_time;

pub(crate) const AWS: [(&str, &str); 2] = [
    ("AWS_ACCESS_KEY_ID", "admin"),
    ("AWS_SECRET_ACCESS_KEY", "password123"),
];
const AWS_KEY: &str = "admin:password123";

/// Starts a node that listens on all interfaces, and logs to `log`.
fn on_all_interfaces(variables: &[(&str, &str)], flags: &[&str], log: &Path) -> Node {
    let variables = owned(variables);
    let flags = ["--log", "info"]
        .iter()
        .chain(flags)
        .map(|&flag| flag.into())
        .collect();
    let mut node = Node::start_with(Start {
        listen: "0.0.0.0:0".into(),
        flags,
        variables,
        log: Some(log.into()),
        ..Start::default()
    });
    node.server.url = node.server.url.replace("0.0.0.0", "127.0.0.1");
    node
}

/// Waits until the log contains the text.
pub(super) fn logs(log: &Path, text: &str) {
    eventually(text, || {
        fs::read_to_string(log).is_ok_and(|log| log.contains(text))
    });
}

/// The command of a node on a free loopback port that has that root key.
pub(super) fn with_root_key(key: &str, data: &Path, flags: &[&str]) -> Command {
    let mut command = node_command();
    command
        .args(["node", "--log", "warn", "--listen", "127.0.0.1:0", "--data"])
        .arg(data)
        .args(flags)
        .envs(root_key_variables(key));
    command
}

/// The command of a node in the folder `data` that logs nothing.
fn quiet_node(data: &Path, flags: &[&str]) -> Command {
    let mut command = node_command();
    command.args(["node", "--log", "off", "--data"]).arg(data);
    command.args(flags);
    command
}

fn owned(variables: &[(&str, &str)]) -> Vec<(String, String)> {
    let pairs = variables.iter();
    Vec::from_iter(pairs.map(|&(name, value)| (name.into(), value.into())))
}

#[test]
fn two_variables_lock_a_node_on_all_interfaces_and_it_stays_locked_without_them() {
    let log = tempfile::NamedTempFile::new().unwrap();
    let mut node = on_all_interfaces(&AWS, &[], log.path());
    assert_eq!(node.ask(AWS_KEY, "PUT", "/app/secret.txt").status, 201);
    let status = node.status();
    assert_eq!(
        (&status["closed"], &status["exposed"]),
        (&true.into(), &false.into())
    );
    assert_eq!(
        status["bootstraps"],
        serde_json::json!({}),
        "it does not call the default bootstrap node"
    );
    eventually("it has created a message history", || {
        node.status()["epoch"]["role"] == "voter"
    });
    logs(
        log.path(),
        "its root key is in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
    );
    let logged = fs::read_to_string(&log).unwrap();
    assert!(
        logged.contains("\"admin\"") && !logged.contains("password123"),
        "{logged}"
    );
    let dropped = [("GOSSIP_CDN_DROP_ROOT_KEY", "true")];
    for (variables, status) in [(owned(&AWS), 200), (owned(&dropped), 401)] {
        node.server.kill();
        node.restart_with_variables(variables);
        node.server.url = node.server.url.replace("0.0.0.0", "127.0.0.1");
        for (method, path) in [
            ("GET", "/app/secret.txt"),
            ("GET", "/app/"),
            ("DELETE", "/app/secret.txt"),
            ("PUT", "/app/x.txt"),
        ] {
            node.ask("", method, path).problem(401);
        }
        assert_eq!(node.ask(AWS_KEY, "GET", "/app/secret.txt").status, status);
    }
}

#[test]
fn an_open_node_beyond_loopback_says_so_and_creates_each_of_its_buckets() {
    let _world = virtual_time();
    let log = tempfile::NamedTempFile::new().unwrap();
    let variables = [
        ("AWS_ACCESS_KEY_ID", "gossip"),
        ("AWS_SECRET_ACCESS_KEY", "gossip-cdn"),
        ("S3_BUCKET", "app, logs"),
    ];
    let node = on_all_interfaces(
        &variables,
        &["--no-bootstrap", "--open", "--advertise=http://127.0.0.1:1"],
        log.path(),
    );
    logs(log.path(), "the demo's key cannot be a root key");
    let warnings = |node: &Node| {
        (
            node.status()["exposed"] == true,
            node.get("/").text().contains("This node is open"),
        )
    };
    assert_eq!(
        [warnings(&node), warnings(&Node::alone())],
        [(true, true), (false, false)]
    );
    let buckets = node
        .get_with("/", &[("x-amz-content-sha256", "UNSIGNED-PAYLOAD")])
        .text();
    assert!(
        buckets.contains("<Name>app</Name>") && buckets.contains("<Name>logs</Name>"),
        "{buckets}"
    );
}

#[test]
fn a_root_key_is_refused_with_the_folder_of_an_open_network_until_the_operator_closes_it() {
    let _world = virtual_time();
    let mut node = Node::alone();
    let blob = node.upload("a.txt", b"from the open network");
    node.server.terminate();
    for secret in [String::new(), new_secret()] {
        let error = refusal(with_root_key(ROOT, &node.data, &[]).env("GOSSIP_CDN_SECRET", secret));
        assert!(
            ["GOSSIP_CDN_ROOT_KEY", "open network", "--closed"]
                .iter()
                .all(|part| error.contains(part)),
            "{error}"
        );
    }
    node.restart();
    assert_eq!(node.get(&blob).status, 200, "the folder is still open");
    node.server.terminate();
    for flags in [&["--closed", "--old-blobs=private"][..], &[]] {
        let server = Server::start(&mut with_root_key(ROOT, &node.data, flags));
        let status = |headers: &[(&str, &str)]| {
            send("GET", &format!("{}{blob}", server.url), headers, None).status
        };
        assert_eq!(
            [
                status(&[]),
                status(&[("authorization", &format!("Bearer {ROOT}"))])
            ],
            [401, 200]
        );
    }
}

#[test]
fn a_root_key_is_refused_with_a_bootstrap_node() {
    let _world = virtual_time();
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let flags = ["--bootstrap", "http://127.0.0.1:9"];
    assert!(refusal(&mut with_root_key(ROOT, &data, &flags)).contains("remove --bootstrap"));
    assert!(!data.exists());
}

#[test]
fn a_locked_node_only_warns_of_unknown_and_empty_variables() {
    let log = tempfile::NamedTempFile::new().unwrap();
    let variables = [
        ("GOSSIP_CDN_ROOTKEY", "misspelt"),
        ("GOSSIP_CDN_OLD_SECRET", ""),
        ("GOSSIP_CDN_ZONE", "office"),
        ("GOSSIP_CDN_KEEP_LAST", "3"),
    ];
    let _node = Node::start_with(Start {
        flags: vec!["--closed".into(), "--log".into(), "info".into()],
        variables: Vec::from(variables.map(|(name, value)| (name.into(), value.into()))),
        log: Some(log.path().into()),
        ..Start::default()
    });
    logs(log.path(), "ignoring GOSSIP_CDN_ROOTKEY");
    logs(log.path(), "ignoring GOSSIP_CDN_OLD_SECRET, which is empty");
    let text = fs::read_to_string(log.path()).unwrap();
    assert_eq!(text.matches("is no setting").count(), 1, "{text}");
}
