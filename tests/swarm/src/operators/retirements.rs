//! Adds nodes until they have most of the votes, and then retires them by the steps of the guide,
//! without a pause.

use gossip_cdn_cluster::peers::free_address;

use crate::actor::Actor;
use crate::exclusive::Exclusive;
use crate::features::Feature;
use crate::maintenance::Clients;
use crate::plan::Shape;

/// With more nodes, the new ones would get no majority of the seven votes.
const MAX_NODES: usize = 3;

#[derive(Default)]
pub(crate) struct Retirements {
    /// It happens once in a run, because the clients wait meanwhile.
    is_done: Exclusive<bool>,
}

impl Feature for Retirements {
    fn fits(&self, shape: &Shape) -> bool {
        shape.nodes <= MAX_NODES && shape.copies.is_some_and(|copies| copies <= shape.nodes)
    }

    fn step(&self, actor: &mut Actor) {
        if self.is_done.get() || actor.own_nodes().len() > MAX_NODES {
            return;
        }
        // A drain does not move the trash, so clients must not fill that of the newcomers.
        let Some(_window) = actor.open_window(Clients::Paused) else {
            return;
        };
        self.is_done.set(true);

        let staying = actor.node();
        let mut retired = Vec::new();
        for _ in 0..=actor.own_nodes().len() {
            let node = actor.new_node(&free_address(), false);
            actor.launch(&node, "", &[]);
            retired.push(node);
        }
        let mut ids = Vec::new();
        for node in &retired {
            ids.extend(actor.insist("a new voter", |actor| {
                let status = actor.inspect(node, "/-/status");
                let voters = status["epoch"]["voters"].as_array();
                let votes = voters.is_some_and(|voters| voters.contains(&status["id"]));
                let id = status["id"].as_str().filter(|_| votes);
                id.map(str::to_owned).ok_or(format!("{node} has no vote"))
            }));
        }

        for node in &retired {
            actor.demand_command(node, "member drain");
        }
        // A machine that can be shut down can also be unplugged.
        let is_unplugged = actor.chance(50);
        for node in &retired {
            if is_unplugged {
                node.kill();
            } else {
                actor.stop(node);
            }
        }
        actor.demand_command(&staying, "ready --strong");
        for id in ids {
            actor.demand_command(&staying, &format!("member forget {id}"));
        }
    }
}
