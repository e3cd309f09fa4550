//! Tests that a node starts open only on purpose.

use std::fs;

use gossip_cdn_cluster::{Node, Server, bootstrap, refusal};

use super::quiet_node;
use crate::virtual_time;

/// The flags of a node beyond loopback.
const EXPOSED: [&str; 2] = ["--listen=0.0.0.0:0", "--advertise=http://127.0.0.1:1"];

#[test]
fn a_new_node_is_not_open_beyond_loopback_unless_it_was_told_to() {
    let _world = virtual_time();
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    for listen in ["0.0.0.0:0", "[::]:0", "10.0.0.2:0", "[::ffff:10.0.0.2]:0"] {
        for flags in [&[][..], &["--no-bootstrap", "--found"], &["--open=false"]] {
            let error = refusal(quiet_node(&data, flags).args(["--listen", listen]));
            assert!(
                error.contains("GOSSIP_CDN_ROOT_KEY") && error.contains("--open"),
                "{error}"
            );
        }
    }
    assert!(!data.exists());

    let (bootstrap, _folder) = bootstrap();
    let named = format!("--bootstrap={}", bootstrap.url);
    for (number, flag) in ["--open", "--open=local", &named].iter().enumerate() {
        let data = folder.path().join(number.to_string());
        Server::start(quiet_node(&data, &EXPOSED).arg(flag)).kill();
        // The node remembers that.
        Server::start(&mut quiet_node(&data, &EXPOSED)).kill();
    }
}

#[test]
fn a_start_on_loopback_does_not_open_a_node_to_other_machines() {
    let _world = virtual_time();
    let mut node = Node::alone();
    node.server.kill();
    assert!(refusal(&mut quiet_node(&node.data, &EXPOSED)).contains("--open"));
}

#[test]
fn an_empty_key_or_an_unknown_variable_stops_a_node_that_would_be_open() {
    let _world = virtual_time();
    let folder = tempfile::tempdir().unwrap();
    let new = folder.path().join("data");
    for (name, value) in [
        ("GOSSIP_CDN_ROOT_KEY", ""),
        ("GOSSIP_CDN_ROOT_SECRET", " \r"),
        ("GOSSIP_CDN_ROOT_SECRET_FILE", ""),
        ("GOSSIP_CDN_SECRET", ""),
        ("MINIO_ROOT_USER", ""),
        ("AWS_SECRET_ACCESS_KEY", ""),
        ("GOSSIP_CDN_ROOT_USER", "admin"),
        ("GOSSIP_CDN_ROOTKEY", ""),
        ("GOSSIP_CDN_KEY_FILE", "/run/secrets/key"),
        ("GOSSIPCDN_ROOT_KEY", "admin"),
        ("gossip_cdn_root_key", "admin"),
    ] {
        for flag in ["--no-bootstrap", "--open"] {
            let error = refusal(quiet_node(&new, &[flag]).env(name, value));
            assert!(error.contains(&format!("{name}, which")), "{error}");
        }
    }
    let file = folder.path().join("node.toml");
    fs::write(&file, "root_key = ''\nroot_secret = ''").unwrap();
    assert!(refusal(quiet_node(&new, &["--config"]).arg(&file)).contains("root_key, which"));
    assert!(!new.exists());

    let mut node = Node::alone();
    node.server.kill();
    let error = refusal(quiet_node(&node.data, &[]).env("GOSSIP_CDN_ROOT_KEY", ""));
    assert!(error.contains("would be open"), "{error}");
}

#[test]
fn a_locked_folder_refuses_to_be_open() {
    let _world = virtual_time();
    let mut node = Node::start(&["--closed"]);
    node.server.kill();
    assert!(refusal(&mut quiet_node(&node.data, &["--open"])).contains("stays locked"));
}
