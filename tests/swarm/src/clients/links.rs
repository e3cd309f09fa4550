//! Shares the private folder of a bucket by links, which end when they are revoked and when their
//! bucket is removed.

use std::sync::Arc;

use rand::RngExt as _;
use serde_json::json;

use crate::actor::Actor;
use crate::exclusive::Exclusive;
use crate::features::Feature;
use crate::model::{Freshness, Register};
use crate::network::Node;
use crate::objects::{Bucket, Kind, PRIVATE, TEMPORARY};
use crate::plan::Shape;
use crate::request::{Request, Sender};

/// Five years, which no clock of the swarm is ahead by.
const LIFETIME_SECONDS: u64 = 5 * 365 * 86_400;

struct Link {
    id: String,
    /// The query that opens the folder.
    query: String,
    bucket: Arc<Bucket>,
    /// The latest incarnation that its bucket can have had when it was made.
    incarnation: usize,
    is_valid: Register<bool>,
}

#[derive(Default)]
pub(crate) struct Links(Exclusive<Vec<Arc<Link>>>);

impl Feature for Links {
    fn fits(&self, shape: &Shape) -> bool {
        shape.is_closed
    }

    fn step(&self, actor: &mut Actor) {
        if actor.swarm.is_replacing_secret.get() {
            return;
        }
        let node = actor.node();
        let Some(link) = actor.pick(&self.0.get()) else {
            return self.share(actor, &node);
        };
        match actor.random.random_range(0..100) {
            0..10 => self.share(actor, &node),
            10..16 => {
                let request = Request::delete(&format!("/-/links/{}", link.id));
                actor.write(&node, &link.is_valid, false, request);
                actor.await_gossip();
                link.open_everywhere(actor);
            }
            16..26 => {
                // Outside its folder, the holder of a link is a stranger.
                let object = actor.object(&link.bucket, TEMPORARY);
                let request = Request::get(&format!("{}?{}", object.path(), link.query));
                actor.send(&node, &request.by(Sender::Stranger));
            }
            _ => link.open(actor, &node),
        }
    }

    fn check(&self, actor: &mut Actor) {
        for link in self.0.get() {
            link.open_everywhere(actor);
        }
    }
}

impl Links {
    fn share(&self, actor: &mut Actor, node: &Node) {
        let bucket = actor.bucket(|_| true);
        let is_valid = Register::ordered(format!("/{}/{PRIVATE}", bucket.name), false);
        let fields = json!({"bucket": bucket.name, "key": PRIVATE, "seconds": LIFETIME_SECONDS});
        let reply = actor.write(
            node,
            &is_valid,
            true,
            Request::post("/-/links").json(&fields),
        );
        let link = reply.json();
        if let Some(id) = link["id"].as_str()
            && let Some((_, query)) = link["url"].as_str().and_then(|url| url.split_once('?'))
        {
            actor.note(format!("the link {id} is ?{query}"));
            let last_removal = bucket.incarnation.writes().pop();
            self.0.lock().push(Arc::new(Link {
                id: id.to_owned(),
                query: query.to_owned(),
                incarnation: last_removal.map_or(0, |removal| removal.value),
                bucket,
                is_valid,
            }));
        }
    }
}

impl Link {
    fn open_everywhere(&self, actor: &mut Actor) {
        for node in actor.own_nodes() {
            self.open(actor, &node);
        }
    }

    fn open(&self, actor: &mut Actor, node: &Node) {
        let object = actor.object(&self.bucket, PRIVATE);
        let request = Request::get(&format!("{}?{}", object.path(), self.query));
        let request = request.by(Sender::Invited).about(&self.is_valid.name);
        let reply = actor.send(node, &request);
        if reply.is_success() {
            let incarnation = &self.bucket.incarnation;
            actor.expect(incarnation, &reply, Freshness::Access, |incarnation| {
                *incarnation <= self.incarnation
            });
        }
        // A refusal may also come from the removal of the bucket.
        if reply.is_success() || self.bucket.kind != Kind::Transient {
            actor.expect_right(&self.is_valid, &reply, 403);
            actor.judge_download(&object, &reply, object.freshness());
        }
    }
}
