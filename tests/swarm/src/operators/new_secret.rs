//! Replaces the network secret as the manual says, while clients write.
//!
//! Every file must stay readable, and every site and webhook must keep working, although their keys
//! come from the secret. Only access keys and shared links end.

use gossip_cdn_cluster::peers::new_secret;

use crate::actor::Actor;
use crate::features::Feature;
use crate::maintenance::Clients;
use crate::model::Outage;
use crate::network::Node;
use crate::plan::Shape;
use crate::request::Request;

const SECRET: &str = "GOSSIP_CDN_SECRET";
const OLD_SECRET: &str = "GOSSIP_CDN_OLD_SECRET";

#[derive(Default)]
pub(crate) struct NewSecret;

impl Feature for NewSecret {
    fn fits(&self, shape: &Shape) -> bool {
        shape.is_closed
    }

    fn step(&self, actor: &mut Actor) {
        let Some(window) = actor.open_window(Clients::Paused) else {
            return;
        };
        // The manual forbids changes of keys while the nodes have different secrets.
        actor.await_gossip();
        actor.swarm.has_new_secret.set(true);
        actor.swarm.is_replacing_secret.set(true);
        window.resume_clients();

        let mut settings = actor.swarm.settings.get();
        let (name, _) = settings
            .iter_mut()
            .find(|(name, _)| name == SECRET)
            .unwrap();
        OLD_SECRET.clone_into(name);
        settings.push((SECRET.to_owned(), new_secret()));
        actor.note("the secret is replaced");
        restart_own_nodes(actor, &settings);

        for guest in actor.swarm.nodes.get() {
            if guest.is_guest {
                invite_again(actor, &guest);
            }
        }
        actor.insist("the old secret", |actor| {
            let node = actor.node();
            let output = actor.command(&node, "doctor").output;
            let may_go = output.contains("all members have the new one");
            may_go.then_some(()).ok_or(output)
        });
        settings.retain(|(name, _)| name != OLD_SECRET);
        restart_own_nodes(actor, &settings);
        actor.swarm.is_replacing_secret.set(false);
    }
}

/// Restarts the founder's nodes one at a time with these `settings`.
fn restart_own_nodes(actor: &mut Actor, settings: &[(String, String)]) {
    actor.swarm.settings.set(settings.to_vec());
    for node in actor.own_nodes() {
        let _outage = actor.outage(&node, Outage::Away);
        actor.stop(&node);
        actor.start(&node);
        actor.insist(&node.to_string(), |actor| {
            let status = actor.inspect(&node, "/-/status");
            let is_back = status["synchronised"] == true && status["live_members"].is_number();
            is_back.then_some(()).ok_or("it is not back".to_owned())
        });
    }
}

fn invite_again(actor: &mut Actor, guest: &Node) {
    let host = actor.node();
    let request = Request::post("/-/invitations?owner=ada&seconds=100000000").by(host.admin());
    let Some(reply) = actor.insist("the invitation", |actor| actor.demand_at(&host, &request))
    else {
        return;
    };
    let _outage = actor.outage(guest, Outage::Away);
    actor.stop(guest);
    let invitation = reply.json()["invitation"].take();
    actor.launch(
        guest,
        "",
        &[("GOSSIP_CDN_JOIN", invitation.as_str().unwrap())],
    );
}
