//! Reads and writes blobs outside buckets.

use std::sync::Arc;

use crate::actor::Actor;
use crate::features::Feature;
use crate::objects::Object;
use crate::request::{Request, Sender};

/// Two GUIDs of the form that the founder's nodes generate, and two common ones.
const GUIDS: [&str; 4] = [
    "67e55044-10b1-826f-9247-bb6800000000",
    "0a1b2c3d-10b1-826f-9247-bb6800000000",
    "f81d4fae-7dec-41d0-a765-00a0c91e6bf6",
    "9b1deb4d-3b7d-4bad-9bdd-2b0d7b3dcb6d",
];

pub(crate) struct LooseBlobs {
    blobs: [Arc<Object>; GUIDS.len()],
}

impl Default for LooseBlobs {
    fn default() -> Self {
        let blobs = GUIDS.map(|guid| Object::new(format!("/blobs/{guid}"), false, true));
        Self { blobs }
    }
}

impl Feature for LooseBlobs {
    fn step(&self, actor: &mut Actor) {
        let blob = actor.pick_popular(&self.blobs).unwrap();
        if actor.swarm.shape.is_closed && actor.chance(10) {
            let node = actor.any_node();
            actor.send(&node, &Request::get(blob.path()).by(Sender::Stranger));
        } else {
            actor.use_object(&blob);
        }
    }

    fn check(&self, actor: &mut Actor) {
        for blob in &self.blobs {
            actor.check_object(blob);
        }
    }
}
