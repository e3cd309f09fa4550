//! Destroys half of the voters or more, and runs `data recover`.
//!
//! A recovery keeps everything that a surviving node has. The clients wait until all nodes have all
//! their writes, so nothing may be lost or come back, except that the messages begin again.

use rand::seq::SliceRandom as _;

use super::replacement::start_successor;
use crate::actor::Actor;
use crate::features::Feature;
use crate::maintenance::Clients;
use crate::plan::Shape;

#[derive(Default)]
pub(crate) struct Recovery;

impl Feature for Recovery {
    fn fits(&self, shape: &Shape) -> bool {
        let lost = shape.nodes.div_ceil(2);
        shape.nodes > 1 && shape.copies.is_none_or(|copies| copies > lost)
    }

    fn step(&self, actor: &mut Actor) {
        let Some(window) = actor.open_window(Clients::Paused) else {
            return;
        };
        let mut nodes = actor.own_nodes();
        nodes.shuffle(&mut actor.random);
        let (lost, survivors) = nodes.split_at(nodes.len().div_ceil(2));
        if window.may_lose < lost.len() {
            return;
        }

        for node in lost {
            actor.destroy(node);
        }
        actor.demand_command(&survivors[0], "data recover --yes");
        for node in survivors {
            actor.insist("the recovery", |actor| {
                let [own, first] = [node, &survivors[0]]
                    .map(|node| actor.inspect(node, "/-/status")["epoch"]["history"].take());
                let has_followed = own.is_string() && own == first;
                has_followed.then_some(()).ok_or(format!("{node} is apart"))
            });
        }
        *actor.swarm.message_era.lock() += 1;
        drop(window);

        for node in lost {
            start_successor(actor, node);
        }
    }
}
