//! Makes a folder of each bucket public and private again, and reads as a stranger.

use crate::actor::Actor;
use crate::exclusive::Exclusive;
use crate::features::Feature;
use crate::model::Freshness;
use crate::objects::{Bucket, Object, PUBLIC};
use crate::plan::Shape;
use crate::request::{Request, Sender};

#[derive(Default)]
pub(crate) struct PublicBuckets {
    /// Whether a client is switching buckets. A second one would reopen what the first has closed,
    /// before a node that has missed the change is found out.
    is_switching: Exclusive<bool>,
}

impl Feature for PublicBuckets {
    fn fits(&self, shape: &Shape) -> bool {
        shape.is_closed
    }

    fn set_up(&self, actor: &mut Actor) {
        for bucket in actor.buckets(|bucket| !bucket.has_site.get()) {
            set_public(actor, &bucket, true);
        }
    }

    fn step(&self, actor: &mut Actor) {
        if !self.is_switching.get() && actor.chance(50) {
            self.is_switching.set(true);
            switch_some(actor);
            self.is_switching.set(false);
        } else {
            let bucket = actor.bucket(|_| true);
            let folder = if actor.chance(85) { PUBLIC } else { "" };
            let object = actor.object(&bucket, folder);
            read_everywhere(actor, &bucket, &object);
        }
    }

    fn check(&self, actor: &mut Actor) {
        for bucket in actor.buckets(|_| true) {
            read_folder_everywhere(actor, &bucket);
        }
    }
}

/// Makes some private buckets public and some public ones private, and sees that the latter close.
fn switch_some(actor: &mut Actor) {
    let mut closed = Vec::new();
    for bucket in actor.buckets(|bucket| !bucket.has_site.get()) {
        if actor.chance(70) {
            let last = bucket.is_public.writes().pop();
            let was_public = last.is_some_and(|write| write.value);
            set_public(actor, &bucket, !was_public);
            closed.extend(was_public.then_some(bucket));
        }
    }
    if !closed.is_empty() {
        actor.await_gossip();
    }
    for bucket in closed {
        read_folder_everywhere(actor, &bucket);
    }
}

fn set_public(actor: &mut Actor, bucket: &Bucket, is_public: bool) {
    let node = actor.node();
    let name = bucket.name;
    let target = format!("/-/buckets/{name}?public={is_public}&prefix={PUBLIC}");
    actor.write(&node, &bucket.is_public, is_public, Request::patch(&target));
}

fn read_folder_everywhere(actor: &Actor, bucket: &Bucket) {
    for object in bucket.folder(PUBLIC) {
        read_everywhere(actor, bucket, &object);
    }
}

/// Asks each node for an object, because a single one that misses a change is enough for a leak.
fn read_everywhere(actor: &Actor, bucket: &Bucket, object: &Object) {
    for node in actor.swarm.nodes.get() {
        let owner = if node.is_guest { "/~founder" } else { "" };
        let request = Request::get(&format!("{owner}{}", object.path()));
        let reply = actor.send(&node, &request.by(Sender::Stranger).about(object.path()));
        if reply.is_success() {
            actor.expect(&bucket.is_public, &reply, Freshness::Access, |is| *is);
            actor.judge_download(object, &reply, Freshness::Local);
        } else if node.is_guest && actor.swarm.has_encryption.get() {
            // A guest cannot serve an encrypted file.
        } else if !reply.is_failure() && !object.is_private {
            // A stranger cannot distinguish a missing object from a private one.
            let possible = actor.possible(&bucket.is_public, reply.span, Freshness::Local);
            if !possible.contains(&false) {
                actor.observe(object, &reply, Freshness::Local, |body| body.is_none());
            }
        }
    }
}
