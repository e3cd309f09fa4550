//! Tests that nodes stay connected and keep serving clients while an outsider sends them malicious
//! messages.

use std::sync::LazyLock;

use gossip_cdn_cluster::voice::Voice;
use gossip_cdn_cluster::{Network, Node, alive, eventually, send};
use gossip_cdn_protocol::wire::{NetworkTag, VERSION};
use serde_json::{Value, json};
use uuid::Uuid;

use crate::virtual_time;

/// The sender: a node that does not exist.
static STRANGER: LazyLock<Voice> = LazyLock::new(|| Voice::new([66; 32]));

fn say(node: &Node, kind: &str, body: &Value) -> u16 {
    // Anybody can read which network an open node belongs to.
    let tag = node.network().map(|id| NetworkTag::of(id.parse().unwrap()));
    let message =
        json!({"v": VERSION, "c": "gossip-cdn", "w": tag, "n": STRANGER.id, "i": 1, "b": body})
            .to_string();
    send(
        "POST",
        &format!("{}/gossip/{kind}", STRANGER.to(node)),
        &[("content-type", "application/json")],
        Some(message.as_bytes()),
    )
    .status
}

/// Sends a letter about the message history that the node belongs to.
fn tell(node: &Node, tell: &Value, slots: &Value) -> u16 {
    let letter = json!({"tell": tell, "slots": slots});
    say(
        node,
        "history",
        &json!({"h": node.status()["epoch"]["history"], "ask": {"tell": letter}}),
    )
}

fn message(name: &str) -> Value {
    json!({"id": format!("{name}.{}", STRANGER.id), "media_type": "text/plain", "body": {"text": "x"}, "sent": 1})
}

/// Asserts that a blob and a message get from each node to the others.
fn serves(nodes: &[Node]) {
    for node in nodes {
        let blob = node.upload("a.txt", node.id().as_bytes());
        eventually("a blob is everywhere", || {
            nodes
                .iter()
                .all(|other| other.get(&blob).body == node.id().as_bytes())
        });
        let said = node.post_with(
            "/-/messages?channel=ordered&timeout=30",
            &[("content-type", "text/plain")],
            b"a",
        );
        assert_eq!(said.status, 201, "{}", said.text());
    }
}

#[test]
fn messages_in_the_wrong_place_and_numbers_beyond_all_bounds_change_nothing() {
    let _world = virtual_time();
    let network = Network::founded(3);
    let keys: Vec<String> = network
        .nodes
        .iter()
        .map(|node| node.id().to_owned())
        .collect();
    let great = u64::MAX - 1;
    for node in &network.nodes {
        let id = node.id();
        for refused in [
            tell(
                node,
                &json!({"epoch": 0, "messages": [message("o1")]}),
                &json!({}),
            ),
            tell(
                node,
                &json!({"epoch": 0, "holds": [format!("o1.{}", STRANGER.id)]}),
                &json!({}),
            ),
            tell(
                node,
                &json!({"epoch": 0}),
                &json!({"9": {"entries": [{"message": message("c1")}]}}),
            ),
            tell(node, &json!({"epoch": great}), &json!({})),
            say(
                node,
                "rumors",
                &json!({"suspicions": [{"id": id, "incarnation": great, "by": STRANGER.id}]}),
            ),
        ] {
            assert_eq!(refused, 400);
        }
    }
    serves(&network.nodes);
    assert!(
        network
            .nodes
            .iter()
            .zip(&keys)
            .all(|(node, key)| node.status()["id"] == **key)
    );
}

#[test]
fn members_that_do_not_exist_keep_nobody_from_talking_and_outlast_no_restart() {
    let _world = virtual_time();
    let mut network = Network::founded(3);
    let invented: Vec<Value> = (0..2000_u32)
        .map(|n| {
            let mut key = [7; 32];
            key[..4].copy_from_slice(&n.to_be_bytes());
            let id = gossip_cdn_protocol::NodeId::from_public_key(&key);
            let key: String = key.iter().map(|byte| format!("{byte:02x}")).collect();
            json!({"id": id, "address": "http://127.0.0.1:9", "incarnation": 1, "state": "alive", "key": key})
        })
        .collect();
    assert_eq!(
        say(
            &network.nodes[0],
            "members",
            &json!({"members": invented, "full": false})
        ),
        200
    );
    assert!(alive(&network.nodes[0]) > 2000);
    serves(&network.nodes);
    assert_eq!(
        network.nodes[0].status()["live_members"],
        3,
        "only those count that have answered"
    );
    network.nodes.truncate(1);
    network.nodes[0].server.kill();
    network.nodes[0].restart();
    assert!(
        network.nodes[0].get("/-/members").json()["members"]
            .as_array()
            .is_some_and(|members| members.len() < 1000)
    );
}

#[test]
fn a_write_that_the_others_would_not_take_is_refused() {
    let _world = virtual_time();
    let network = Network::founded(2);
    let blob = Uuid::from_u128(7);
    // The record says that as many nodes have written this blob as one record can name, and that it
    // was deleted last.
    let mut clock: serde_json::Map<String, Value> = (0..17_468_u128)
        .map(|n| (Uuid::from_u128(n).to_string(), json!(format!("{:016x}", 1))))
        .collect();
    let stamp = format!("{:016x}", 2);
    clock.insert(STRANGER.id.to_string(), json!(stamp));
    let version =
        json!({"stamp": stamp, "writer": STRANGER.id, "content": "tombstone", "clock": clock});
    assert_eq!(
        say(
            &network.nodes[0],
            "rumors",
            &json!({"records": [{"id": blob, "versions": [version]}]})
        ),
        200
    );
    let put = |node: &Node| node.put(&format!("/blobs/{blob}"), b"anew");
    eventually("both know it", || {
        network
            .nodes
            .iter()
            .all(|node| node.get(&format!("/blobs/{blob}")).status == 410)
    });
    for node in &network.nodes {
        let refused = put(node);
        assert_eq!(
            (refused.status, refused.json()["type"].clone()),
            (400, json!("urn:gossip-cdn:problem:history-too-long"))
        );
    }
    serves(&network.nodes);
}
