//! Empties a bucket that clients use, removes it, and creates it again. Also tries to remove the
//! buckets of sites, which must not end the sites.

use crate::actor::Actor;
use crate::clients::cache;
use crate::features::Feature;
use crate::model::{Freshness, Outcome};
use crate::objects::Kind;
use crate::request::Request;

const BUCKET: &str = "scratch";

#[derive(Default)]
pub(crate) struct BucketRemoval;

impl Feature for BucketRemoval {
    fn set_up(&self, actor: &mut Actor) {
        actor.create_bucket(BUCKET, Kind::Transient);
    }

    fn step(&self, actor: &mut Actor) {
        // The buckets of sites look unused, because that of a cache has no files.
        let with_sites = actor.buckets(|bucket| bucket.has_site.get());
        let names = with_sites.iter().map(|bucket| bucket.name);
        for name in names.chain([cache::SITE]) {
            let node = actor.node();
            actor.command(&node, &format!("bucket rm {name}"));
        }
        remove_and_create(actor);
    }
}

fn remove_and_create(actor: &mut Actor) {
    let bucket = actor.bucket(|bucket| bucket.name == BUCKET);
    let node = actor.node();
    for object in &bucket.objects {
        actor.delete(&node, object);
    }

    let route = format!("/-/buckets/{BUCKET}");
    let incarnation = actor.swarm.next_number();
    let unpublishing = actor.begin_write(&node, &bucket.is_public, false);
    let request = Request::delete(&route);
    let reply = actor.write(&node, &bucket.incarnation, incarnation, request);
    actor.end_write(&bucket.is_public, unpublishing, reply.outcome, false);
    if reply.outcome == Outcome::Done {
        // Only an empty bucket can be removed.
        for object in &bucket.objects {
            actor.observe(object, &reply, Freshness::Linearizable, |body| {
                body.is_none()
            });
        }
    }

    actor.pause(0..=2);
    let node = actor.node();
    actor.send(&node, &Request::put(&route).about(&bucket.incarnation.name));
}
