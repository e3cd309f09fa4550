//! Tests who may make the calls between the nodes of one owner: those for the cache, certificates,
//! DNS, traffic and jobs.

use gossip_cdn_cluster::voice::Voice;
use gossip_cdn_cluster::{Answer, Node, send};
use gossip_cdn_protocol::wire::VERSION;
use serde_json::json;

use crate::access::keys::{enter, invited};
use crate::virtual_time;

const CALLS: [&str; 7] = [
    "cache",
    "purges",
    "certificates",
    "visitors",
    "traffic",
    "tail",
    "job",
];
/// The statuses of these calls once they are admitted, at a node that has no origin and no
/// certificate.
const ADMITTED: [u16; 7] = [409, 200, 404, 200, 200, 200, 204];
/// A body that has the fields of all these calls.
const BODY: &str = r#"{"job": "expiry", "stamps": {}, "lists": {}, "name": "a.example", "directory": "", "subject": "all", "filter": {}, "positions": {},
    "window": {"from": 0, "last": 0, "series_step": 60, "summary_step": 60}}"#;

fn post(base: &str, path: &str, body: &str) -> Answer {
    send(
        "POST",
        &format!("{base}/gossip/{path}"),
        &[("content-type", "application/json")],
        Some(body.as_bytes()),
    )
}

fn statuses(base: &str, query: &str) -> [u16; 7] {
    CALLS.map(|call| post(base, &format!("{call}?{query}"), BODY).status)
}

#[test]
fn a_stranger_and_a_guest_are_refused_whatever_their_version() {
    let _world = virtual_time();
    let node = Node::locked();
    let stranger = Voice::new([1; 32]).to(&node);
    let guest = enter(&node, &invited(&node, &["--owner", "ada"], 2));
    for version in [VERSION, VERSION + 2] {
        assert_eq!(statuses(&stranger, &format!("v={version}")), [403; 7]);
        assert_eq!(statuses(&guest, &format!("v={version}")), [403; 7]);
    }
}

#[test]
fn a_node_of_the_same_owner_needs_a_compatible_version() {
    let _world = virtual_time();
    let node = Node::locked();
    let own = enter(&node, &invited(&node, &[], 1));
    assert_eq!(statuses(&own, &format!("v={VERSION}")), ADMITTED);
    assert_eq!(
        statuses(&own, &format!("v={}&new=1", VERSION + 1)),
        ADMITTED
    );
    assert_eq!(statuses(&own, &format!("v={}", VERSION + 2)), [426; 7]);
    assert_eq!(statuses(&own, "new=1"), [400; 7]);
}

#[test]
fn the_members_of_an_open_network_share_their_caches_but_no_certificates() {
    let _world = virtual_time();
    let node = Node::alone();
    let voice = Voice::new([1; 32]);
    let base = voice.to(&node);
    assert_eq!(
        statuses(&base, &format!("v={VERSION}")),
        [403; 7],
        "it is not a member yet"
    );
    let claim = json!({"id": voice.id, "address": "http://127.0.0.1:9", "incarnation": 1, "state": "alive", "key": voice.public});
    let message =
        json!({"v": VERSION, "c": "gossip-cdn", "i": 1, "b": {"members": [claim], "full": false}});
    assert_eq!(post(&base, "members", &message.to_string()).status, 200);
    // The node is not able to do a job before it has caught up with this member.
    assert_eq!(
        statuses(&base, &format!("v={VERSION}")),
        [409, 200, 403, 200, 200, 200, 409]
    );
}
