//! Destroys a node while clients use it, and starts an empty one at its address.
//!
//! Often the node has only just acknowledged a large upload, over slow links. If that answer came
//! too early, the node takes the missing pieces with it. No cache has the file either, so a wrong
//! shard shows when the file is read.

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt as _;

use crate::actor::Actor;
use crate::body::TREELESS;
use crate::exclusive::Exclusive;
use crate::features::Feature;
use crate::maintenance::{Clients, Window};
use crate::model::Outage;
use crate::network::Node;
use crate::objects::{Bucket, Object};
use crate::plan::Shape;
use crate::request::Request;

#[derive(Default)]
pub(crate) struct Replacement {
    /// The last upload of each destroyed node. Nobody replaces these, which would hide a loss.
    last_uploads: Exclusive<Vec<Arc<Object>>>,
}

impl Feature for Replacement {
    fn fits(&self, shape: &Shape) -> bool {
        shape.nodes >= 3
    }

    fn step(&self, actor: &mut Actor) {
        if let Some(window) = actor.open_window(Clients::Working)
            && window.may_lose > 0
        {
            let node = actor.node();
            if actor.chance(70) {
                let file = upload_over_slow_links(actor, &node);
                self.last_uploads.lock().push(file);
            }
            replace(actor, &node, window);
        }
    }

    fn check(&self, actor: &mut Actor) {
        for file in self.last_uploads.get() {
            actor.check_object(&file);
        }
    }
}

/// Uploads a new file to a strong bucket, at a node that is about to be destroyed. Its links stay
/// slow, so that the log is faster than the pieces, and some pieces are faster than others.
fn upload_over_slow_links(actor: &mut Actor, node: &Node) -> Arc<Object> {
    let _outage = actor.outage(node, Outage::Away);
    for other in actor.own_nodes() {
        if other.id != node.id {
            let delay = Duration::from_millis(actor.pick(&[20, 100]).unwrap());
            actor.note(format!("the link from {node} to {other} takes {delay:?}"));
            node.machine.delay_link_to(&other.machine, delay);
        }
    }

    let bucket = actor.bucket(Bucket::takes_rules);
    let mut body = actor.new_body(true);
    body.size = actor.random.random_range(2 * TREELESS..3 * TREELESS);
    // This folder comes last, so the first page of a listing still has the shared keys.
    let path = format!("/{}/work/{}", bucket.name, body.id);
    let file = Object::new(path, true, true);
    let request = actor.either_api(Request::put(file.path()).body(body.bytes()));
    actor.store(node, &file, body, request);
    file
}

/// Replaces a node. Faults may hit the others while they rebuild its copies.
pub(super) fn replace(actor: &mut Actor, node: &Node, window: Window) {
    actor.destroy(node);
    drop(window);
    actor.pause(0..=5);
    start_successor(actor, node);
}

/// Starts an empty node at the address of a destroyed one, and watches it for a while.
pub(super) fn start_successor(actor: &mut Actor, destroyed: &Node) {
    let successor = actor.new_node(&destroyed.address, false);
    let disks = actor.draw_disks(&successor);
    actor.add_node(&successor, &disks, &[]);
    watch(actor, &successor);
    // A node retires the member whose address it has only if it needs no relay. Behind NAT, the
    // same address may be that of another machine.
    if needs_relay(actor, &successor) {
        let line = format!("member forget --yes {}", destroyed.last_id.get());
        actor.insist(&line, |actor| {
            let node = actor.node();
            let ended = actor.command(&node, &line);
            ended.is_success.then_some(()).ok_or(ended.output)
        });
    }
}

/// Waits until a member has called a new node, and returns whether that node needs a relay. It
/// thinks so if a member that it reaches can open no connection.
fn needs_relay(actor: &mut Actor, node: &Node) -> bool {
    let result = actor.retry(Duration::from_secs(45), |actor| {
        match actor.inspect(node, "/-/status")["reachability"].as_str() {
            Some("direct") => Ok(false),
            Some("relayed") => Ok(true),
            _ => Err(format!("nobody has called {node}")),
        }
    });
    result == Ok(true)
}

/// Asks a new node a few times whether it is ready.
pub(super) fn watch(actor: &mut Actor, node: &Node) {
    for _ in 0..3 {
        actor.pause(1..=4);
        if actor.command(node, "ready").is_success {
            return;
        }
    }
}
