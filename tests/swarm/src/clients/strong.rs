//! Reads, writes and lists strong buckets, also with preconditions.

use rand::RngExt as _;

use crate::actor::Actor;
use crate::features::Feature;
use crate::model::Freshness;
use crate::objects::{Kind, Object};
use crate::request::Request;

#[derive(Default)]
pub(crate) struct StrongBuckets;

impl Feature for StrongBuckets {
    fn step(&self, actor: &mut Actor) {
        let bucket = actor.bucket(|bucket| bucket.kind != Kind::Eventual);
        let object = actor.object(&bucket, "");
        let node = actor.node();
        match actor.random.random_range(0..100) {
            0..15 => drop(actor.list(&node, &bucket)),
            15..35 => compare_and_swap(actor, &object),
            35..45 => {
                let reply = actor.send(&node, &Request::get(&format!("{}?stale", object.path())));
                actor.judge_download(&object, &reply, Freshness::Local);
            }
            _ => actor.use_object(&object),
        }
    }
}

/// Reads an object at one node, and replaces it at another unless it has changed.
fn compare_and_swap(actor: &mut Actor, object: &Object) {
    let node = actor.node();
    let (read, expected) = actor.download(&node, object);
    let body = actor.new_body(object.is_private);
    let request = Request::put(object.path()).body(body.bytes());
    let request = if read.is_success() {
        request.header("if-match", read.header("etag"))
    } else {
        request.header("if-none-match", "*")
    };
    let request = actor.either_api(request);

    actor.pause(0..=2);
    let node = actor.node();
    let reply = actor.store(&node, object, body, request);
    // The model judges a read by what was known when it began, so it does not count this write.
    if reply.is_success() {
        let possible = actor.possible(&object.content, reply.span, Freshness::Linearizable);
        let may_have_expired = expected.is_none() && object.lifetime.get().is_some();
        if !possible.contains(&expected) && !may_have_expired {
            let text = format!("a write that expected {expected:?} has replaced {possible:?}");
            actor.fail(object.path(), text);
        }
    }
}
