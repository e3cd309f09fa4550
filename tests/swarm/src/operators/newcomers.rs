//! Starts a new node while all others are down, and writes there.
//!
//! If the bootstrap node has lost its folder too, the newcomer founds a second network. The others
//! must work as soon as they return, and the operator then merges the two as `doctor` advises.
//! Either way the newcomer stays, and nothing that it has acknowledged may be lost.

use std::sync::Arc;

use gossip_cdn_cluster::peers::free_address;

use crate::actor::Actor;
use crate::exclusive::Exclusive;
use crate::features::Feature;
use crate::maintenance::Clients;
use crate::model::Outage;
use crate::network::Node;
use crate::objects::Object;
use crate::plan::Shape;
use crate::request::Request;

/// The newcomer's blob, under a common GUID.
const BLOB: &str = "/blobs/1b9d6bcd-bbfd-4b2d-9b5d-ab8dfbbd4bed";
/// Its object. A merge would give a shared bucket the newcomer's settings, so it has its own.
const OBJECT: &str = "/newcomer/file";

#[derive(Default)]
pub(crate) struct Newcomers {
    /// What the newcomer has acknowledged. There is one in a run, because the clients wait for it.
    files: Exclusive<Vec<Arc<Object>>>,
}

impl Feature for Newcomers {
    fn fits(&self, shape: &Shape) -> bool {
        // Of two single nodes, `doctor` may advise to move either.
        !shape.is_closed && shape.nodes > 1
    }

    fn step(&self, actor: &mut Actor) {
        if !self.files.lock().is_empty() {
            return;
        }
        let Some(_window) = actor.open_window(Clients::Paused) else {
            return;
        };
        let nodes = actor.own_nodes();
        let Some(network) = await_network(actor, &nodes[0]) else {
            return;
        };

        let mut outages = Vec::new();
        for node in &nodes {
            actor.note(format!("{node} is killed"));
            outages.push(actor.outage(node, Outage::Away));
            node.kill();
        }
        let newcomer = self.start_alone(actor);
        for node in &nodes {
            actor.start(node);
        }
        drop(outages);
        for node in &nodes {
            actor.demand_command(node, "ready --strong");
        }

        let Some(newcomers_network) = await_network(actor, &newcomer) else {
            return;
        };
        let mut flags = String::new();
        if newcomers_network != network {
            flags = format!("--merge-into {network}");
            let advice = format!("each node of the network {newcomers_network} with `{flags}`");
            for node in nodes.iter().chain([&newcomer]) {
                actor.insist("doctor", |actor| {
                    let ended = actor.command(node, "doctor --json");
                    let is_advised = !ended.is_success && ended.output.contains(&advice);
                    is_advised.then_some(()).ok_or(ended.output)
                });
            }
        }
        actor.note(format!("{newcomer} is restarted with `{flags}`"));
        actor.stop(&newcomer);
        actor.add_node(&newcomer, &flags, &[]);
        actor.demand_command(&newcomer, "ready --strong");
        self.await_files(actor);
        actor.await_registrations();
        check_copies(actor);
    }

    fn check(&self, actor: &mut Actor) {
        for file in self.files.get() {
            actor.check_object(&file);
        }
    }
}

impl Newcomers {
    /// Starts the newcomer, and writes there what it must accept.
    fn start_alone(&self, actor: &mut Actor) -> Arc<Node> {
        let mut files = vec![Object::new(BLOB.to_owned(), false, false)];
        if actor.chance(70) {
            actor.empty_bootstrap();
            // A bucket needs a history, which the newcomer will now found.
            files.push(Object::new(OBJECT.to_owned(), true, false));
        }
        let newcomer = actor.new_node(&free_address(), false);
        actor.launch(&newcomer, "", &[]);
        for file in &files {
            actor.insist(file.path(), |actor| {
                let reply = actor.upload(&newcomer, file);
                reply.is_success().then_some(()).ok_or(reply.describe())
            });
        }
        self.files.set(files);
        actor.pause(0..=15);
        newcomer
    }

    /// Waits until all nodes serve the newcomer's files. Until gossip has brought them, even a
    /// strong bucket lacks them, so these requests are not judged by the model.
    fn await_files(&self, actor: &mut Actor) {
        for node in actor.own_nodes() {
            for file in self.files.get() {
                actor.insist(file.path(), |actor| {
                    actor.demand_at(&node, &Request::get(file.path()))
                });
            }
        }
    }
}

/// Waits until a node belongs to a network, and returns the id of that network.
fn await_network(actor: &mut Actor, node: &Node) -> Option<String> {
    actor.insist(&node.to_string(), |actor| {
        let status = actor.inspect(node, "/-/status");
        let id = status["history"]["ancestor"].as_str();
        id.map(str::to_owned).ok_or("it has no network".to_owned())
    })
}

/// Checks that all nodes keep as many copies as the network did before, and not the newcomer's
/// default.
fn check_copies(actor: &mut Actor) {
    let copies = actor.swarm.shape.copies_text();
    for node in actor.own_nodes() {
        actor.insist("the settings", |actor| {
            let found = actor.inspect(&node, "/-/placement")["copies"].take();
            let error = format!("{node} keeps {found} copies instead of {copies}");
            (found == copies).then_some(()).ok_or(error)
        });
    }
}
