//! Copies objects between all buckets, so that keys with different rules share their blocks.

use crate::actor::Actor;
use crate::features::Feature;
use crate::request::Request;

#[derive(Default)]
pub(crate) struct Copies;

impl Feature for Copies {
    fn step(&self, actor: &mut Actor) {
        let [source, target] = [(); 2].map(|()| {
            let bucket = actor.bucket(|_| true);
            actor.object(&bucket, "")
        });
        if source.path() == target.path() || source.is_private && !target.is_private {
            return;
        }
        let node = actor.node();
        let (read, Some(body)) = actor.download(&node, &source) else {
            actor.upload(&node, &source);
            return;
        };

        // With the precondition, the model knows in advance which content the copy gets.
        let request = Request::put(target.path())
            .s3()
            .header("x-amz-copy-source", source.path())
            .header("x-amz-copy-source-if-match", read.header("etag"));
        let node = actor.node();
        let reply = actor.store(&node, &target, body, request);
        if reply.is_success() {
            let freshness = source.freshness();
            actor.observe(&source, &reply, freshness, |content| content == Some(body));
            if actor.chance(25) {
                // The copy must outlast its source.
                actor.delete(&node, &source);
            }
        }
    }
}
