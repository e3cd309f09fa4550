//! Reads, writes and lists an eventual bucket.

use crate::actor::Actor;
use crate::features::Feature;
use crate::objects::Kind;

#[derive(Default)]
pub(crate) struct EventualBuckets;

impl Feature for EventualBuckets {
    fn set_up(&self, actor: &mut Actor) {
        actor.create_bucket("edge", Kind::Eventual);
    }

    fn step(&self, actor: &mut Actor) {
        let bucket = actor.bucket(|bucket| bucket.kind == Kind::Eventual);
        if actor.chance(15) {
            let node = actor.node();
            actor.list(&node, &bucket);
        } else {
            let object = actor.object(&bucket, "");
            actor.use_object(&object);
        }
    }
}
