//! Sends messages, and checks that all nodes or none deliver each: once, and in causal order.

use std::collections::{BTreeMap, BTreeSet};

use crate::actor::Actor;
use crate::exclusive::Exclusive;
use crate::features::Feature;
use crate::model::{NodeId, Outcome};
use crate::network::Node;
use crate::request::Request;

const ROUTE: &str = "/-/messages";

/// The number of a message, which is also its text.
type Number = usize;

struct Message {
    node: NodeId,
    /// The history to which it was sent. A recovery or a restore begins another.
    era: u32,
    outcome: Outcome,
    /// The messages that must come before it.
    causes: BTreeSet<Number>,
    /// Whether some node has said that it has delivered it.
    is_delivered: bool,
    /// Its position among the ordered messages, once a node has named one.
    position: Option<u64>,
}

#[derive(Default)]
struct Model {
    messages: BTreeMap<Number, Message>,
    /// The longest history that each node has shown in each era.
    histories: BTreeMap<(u32, NodeId), Vec<Number>>,
    /// What the next causal message of each node must follow.
    causes: BTreeMap<(u32, NodeId), BTreeSet<Number>>,
}

#[derive(Default)]
pub(crate) struct Messages(Exclusive<Model>);

impl Feature for Messages {
    fn step(&self, actor: &mut Actor) {
        let node = actor.node();
        if actor.chance(50) {
            self.send(actor, &node);
        } else {
            self.read(actor, &node);
        }
    }

    fn check(&self, actor: &mut Actor) {
        for node in actor.own_nodes() {
            self.read(actor, &node);
        }
        for node in actor.own_nodes() {
            actor.insist(ROUTE, |actor| {
                let history = self.read(actor, &node).ok_or("there is no history")?;
                match self.first_missing(actor, &history) {
                    Some(number) => Err(format!("{node} has not delivered message {number}")),
                    None => Ok(()),
                }
            });
        }
    }
}

impl Messages {
    fn send(&self, actor: &mut Actor, node: &Node) {
        let is_ordered = actor.chance(50);
        let number = actor.swarm.next_number();
        let era = actor.swarm.message_era.get();
        let mut model = self.0.lock();
        let causes = model.causes.entry((era, node.id)).or_default().clone();
        let message = Message {
            node: node.id,
            era,
            outcome: Outcome::Unknown,
            causes: if is_ordered { BTreeSet::new() } else { causes },
            is_delivered: false,
            position: None,
        };
        model.messages.insert(number, message);
        drop(model);

        let channel = if is_ordered { "ordered" } else { "causal" };
        let request = Request::post(&format!("{ROUTE}?channel={channel}&timeout=3"))
            .header("content-type", "text/plain")
            .header("x-message", number.to_string())
            .body(number.to_string());
        let reply = actor.send(node, &request);

        let mut model = self.0.lock();
        let message = model.messages.get_mut(&number).unwrap();
        message.outcome = reply.outcome;
        message.is_delivered |= reply.status() == 201;
        message.position = message.position.or(reply.json()["number"].as_u64());
        if reply.status() == 201 || reply.is_success() && !is_ordered {
            let causes = model.causes.entry((era, node.id)).or_default();
            causes.insert(number);
        }
    }

    /// Reads and judges the history of a node.
    fn read(&self, actor: &Actor, node: &Node) -> Option<Vec<Number>> {
        let key = (actor.swarm.message_era.get(), node.id);
        let earlier = self.0.lock().histories.get(&key).cloned();
        let reply = actor.send(node, &Request::get(&format!("{ROUTE}?limit=1000")));
        let page = reply.json();

        let mut model = self.0.lock();
        let mut history = Vec::new();
        for entry in page["messages"].as_array()? {
            let number = entry["body"].as_str().and_then(|text| text.parse().ok());
            let number = number.unwrap_or_default();
            if let Err(error) = model.deliver(key.0, &history, number, entry["number"].as_u64()) {
                actor.fail(ROUTE, format!("message {number} {error}: {history:?}"));
            }
            history.push(number);
        }
        if let Some(earlier) = earlier
            && !history.starts_with(&earlier)
        {
            actor.fail(ROUTE, format!("{earlier:?} has become {history:?}"));
        }
        model.causes.entry(key).or_default().extend(&history);
        let longest = model.histories.entry(key).or_default();
        if history.len() > longest.len() {
            longest.clone_from(&history);
        }
        Some(history)
    }

    /// Returns a message that every node must deliver, but that `history` lacks.
    fn first_missing(&self, actor: &Actor, history: &[Number]) -> Option<Number> {
        let timeline = actor.swarm.timeline.lock();
        for (number, message) in &self.0.lock().messages {
            // A message that is only accepted is on the disk of its node.
            let is_kept = message.outcome == Outcome::Done && !timeline.is_destroyed(message.node);
            let is_due = message.is_delivered || is_kept;
            if is_due && message.era == actor.swarm.message_era.get() && !history.contains(number) {
                return Some(*number);
            }
        }
        None
    }
}

impl Model {
    /// Notes that a node has delivered a message after those in `before`, or says why it must not.
    fn deliver(
        &mut self,
        era: u32,
        before: &[Number],
        number: Number,
        position: Option<u64>,
    ) -> Result<(), String> {
        let message = self.messages.get_mut(&number).ok_or("was never sent")?;
        if message.outcome == Outcome::Refused {
            return Err("was refused".to_owned());
        }
        if before.contains(&number) {
            return Err("is delivered twice".to_owned());
        }
        if message.era != era {
            return Ok(());
        }
        if let Some(cause) = message.causes.iter().find(|cause| !before.contains(cause)) {
            return Err(format!("is delivered before its cause {cause}"));
        }
        if message.position.is_some() && message.position != position {
            let earlier = message.position;
            return Err(format!("has the positions {earlier:?} and {position:?}"));
        }
        message.is_delivered = true;
        message.position = position;
        Ok(())
    }
}
