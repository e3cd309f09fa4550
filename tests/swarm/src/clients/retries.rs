//! Repeats named writes, also after other writes to the same key. Each must take effect only once.

use crate::actor::Actor;
use crate::features::Feature;
use crate::model::Outcome;
use crate::objects::Bucket;
use crate::request::Request;

#[derive(Default)]
pub(crate) struct Retries;

impl Feature for Retries {
    fn step(&self, actor: &mut Actor) {
        let bucket = actor.bucket(Bucket::takes_rules);
        let object = actor.object(&bucket, "");
        let content = actor.chance(50).then(|| actor.new_body(object.is_private));
        let request = match content {
            Some(body) => Request::put(object.path()).body(body.bytes()),
            None => Request::delete(object.path()),
        };
        let name = format!("request-{}", actor.swarm.next_number());
        let request = if actor.chance(50) {
            request.s3().header("amz-sdk-invocation-id", name)
        } else {
            request.header("idempotency-key", name)
        };

        let day = actor.swarm.today.get();
        let node = actor.node();
        let first = actor.write(&node, &object.content, content, request.clone());
        if !first.is_success() {
            return;
        }
        // The answer is taken to be lost, and another client writes before the retry arrives.
        let node = actor.node();
        actor.upload(&node, &object);
        actor.pause(0..=3);

        let node = actor.node();
        let number = actor.begin_write(&node, &object.content, content);
        let retry = actor.send(&node, &request);
        // Nodes remember a name for only an hour.
        if retry.outcome != Outcome::Unknown && actor.swarm.today.get() == day {
            actor.end_write(&object.content, number, Outcome::Refused, false);
        }
        actor.download(&node, &object);
    }
}
