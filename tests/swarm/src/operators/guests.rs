//! Invites a guest, whose node stores copies for the founder, and publishes a blob of its own.

use std::sync::Arc;

use gossip_cdn_cluster::peers::free_address;

use crate::actor::Actor;
use crate::exclusive::Exclusive;
use crate::features::Feature;
use crate::model::{Freshness, Outcome};
use crate::network::Node;
use crate::objects::Object;
use crate::plan::Shape;
use crate::request::{Request, Sender};

#[derive(Default)]
pub(crate) struct Guests {
    node: Exclusive<Option<Arc<Node>>>,
    blobs: Exclusive<Vec<Arc<Object>>>,
}

impl Feature for Guests {
    fn fits(&self, shape: &Shape) -> bool {
        shape.is_closed
    }

    fn step(&self, actor: &mut Actor) {
        let Some(guest) = self.node.get() else {
            return self.invite(actor);
        };
        self.publish(actor, &guest);
        if let Some(blob) = actor.pick(&self.blobs.get()) {
            let node = actor.node();
            if actor
                .send(&node, &Request::delete(blob.path()))
                .is_success()
            {
                actor.fail(blob.path(), "the founder has deleted the blob of a guest");
            }
            let reply = actor.send(&node, &Request::get(blob.path()).by(Sender::Stranger));
            actor.judge_download(&blob, &reply, Freshness::Local);
        }
    }

    fn check(&self, actor: &mut Actor) {
        for blob in self.blobs.get() {
            actor.check_object(&blob);
        }
    }
}

impl Guests {
    fn invite(&self, actor: &mut Actor) {
        let host = actor.node();
        // The invitation must outlast the days that pass, and any wrong clock.
        let request = Request::post("/-/invitations?owner=ada&seconds=100000000");
        let reply = actor.send(&host, &request.by(host.admin()));
        if let Some(invitation) = reply.json()["invitation"].as_str() {
            let guest = actor.new_node(&free_address(), true);
            actor.add_node(&guest, "", &[("GOSSIP_CDN_JOIN", invitation)]);
            self.node.set(Some(guest));
        }
    }

    fn publish(&self, actor: &mut Actor, guest: &Node) {
        let mut body = actor.new_body(false);
        // The founder's nodes do not report whether a guest's files are safe. This size keeps the
        // blob in their databases, where no bit is flipped.
        body.size = body.size.min(20_000);
        let request = Request::post("/blobs?public").body(body.bytes());
        let reply = actor.send(guest, &request.by(guest.admin()));
        if let Some((_, guid)) = reply.header("location").split_once("/blobs/") {
            let blob = Object::new(format!("/blobs/{guid}"), false, false);
            let number = actor.begin_write(guest, &blob.content, Some(body));
            actor.end_write(&blob.content, number, Outcome::Done, false);
            self.blobs.lock().push(blob);
        }
    }
}
