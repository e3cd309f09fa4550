//! Replaces the network secret as the manual says, while clients write.
//!
//! Every file must stay readable, and every site and webhook must keep working, although their keys
//! come from the secret. After a theft, access keys and shared links end. After a routine change,
//! their clients go on checking that the valid ones work, and that the revoked ones do not.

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
const KEEP_KEYS: &str = "GOSSIP_CDN_KEEP_KEYS";

/// Makes routine changes, or those after a theft.
#[derive(Default)]
pub(crate) struct NewSecret<const IS_ROUTINE: bool>;

impl<const IS_ROUTINE: bool> Feature for NewSecret<IS_ROUTINE> {
    fn fits(&self, shape: &Shape) -> bool {
        shape.is_closed
    }

    fn step(&self, actor: &mut Actor) {
        let Some(window) = actor.open_window(Clients::Paused) else {
            return;
        };
        // The manual forbids changes of keys while the nodes have different secrets.
        actor.await_gossip();
        let changes = if IS_ROUTINE {
            routine_settings(actor)
        } else {
            actor.swarm.has_new_secret.set(true);
            Some(settings_after_theft(actor))
        };
        let Some(changes) = changes else {
            return;
        };
        actor.swarm.is_replacing_secret.set(true);
        window.resume_clients();

        let mut settings = actor.swarm.settings.get();
        settings.retain(|(name, _)| name != SECRET);
        settings.extend(changes.clone());
        actor.note("the secret is replaced");
        restart_own_nodes(actor, &settings);

        let keep_keys = changes.iter().find(|(name, _)| name == KEEP_KEYS);
        for guest in actor.swarm.nodes.get() {
            if guest.is_guest {
                invite_again(actor, &guest, keep_keys.map_or("", |(_, value)| value));
            }
        }
        actor.insist("the old secret", |actor| {
            let node = actor.node();
            let output = actor.command(&node, "doctor").output;
            let may_go = output.contains("all members have the new one");
            may_go.then_some(()).ok_or(output)
        });
        settings.retain(|(name, _)| name != OLD_SECRET && name != KEEP_KEYS);
        restart_own_nodes(actor, &settings);
        actor.swarm.is_replacing_secret.set(false);
    }
}

/// Returns the settings that `secret --rotate` prints.
fn routine_settings(actor: &mut Actor) -> Option<Vec<(String, String)>> {
    let node = actor.node();
    let printed = actor.demand_command(&node, "secret --rotate")?;
    let pairs = printed.lines().filter_map(|line| line.split_once('='));
    Some(Vec::from_iter(
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())),
    ))
}

/// Returns a new secret, and the present one as the old.
fn settings_after_theft(actor: &Actor) -> Vec<(String, String)> {
    let mut settings = actor.swarm.settings.get().into_iter();
    let (_, old) = settings.find(|(name, _)| name == SECRET).unwrap();
    vec![
        (SECRET.to_owned(), new_secret()),
        (OLD_SECRET.to_owned(), old),
    ]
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

fn invite_again(actor: &mut Actor, guest: &Node, keep_keys: &str) {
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
        &[
            ("GOSSIP_CDN_JOIN", invitation.as_str().unwrap()),
            (KEEP_KEYS, keep_keys),
        ],
    );
}
