//! Lets the temporary folder of each strong bucket expire after a day, with its earlier versions.
//!
//! The model allows "not found" only once that day has passed, whichever feature reads the object.

use std::time::Duration;

use gossip_cdn_world::thread::sleep;

use crate::actor::Actor;
use crate::features::Feature;
use crate::objects::{Bucket, TEMPORARY};
use crate::request::Request;

#[derive(Default)]
pub(crate) struct Lifecycle;

impl Feature for Lifecycle {
    fn set_up(&self, actor: &mut Actor) {
        let xml = format!(
            "<LifecycleConfiguration><Rule><ID>temporary</ID><Status>Enabled</Status>\
             <Filter><Prefix>{TEMPORARY}</Prefix></Filter><Expiration><Days>1</Days></Expiration>\
             <NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays>\
             </NoncurrentVersionExpiration></Rule></LifecycleConfiguration>"
        );
        for bucket in actor.buckets(Bucket::takes_rules) {
            let request = Request::put(&format!("/{}?lifecycle", bucket.name));
            actor.demand(&request.s3().body(xml.clone()));
            for object in bucket.folder(TEMPORARY) {
                object.lifetime.set(Some(1));
            }
        }
    }

    fn step(&self, actor: &mut Actor) {
        let bucket = actor.bucket(Bucket::takes_rules);
        let object = actor.object(&bucket, TEMPORARY);
        actor.use_object(&object);
    }

    /// Checks that everything does expire in the end.
    fn check(&self, actor: &mut Actor) {
        // If a wrong clock has dated an object, its day begins when a node first examines it. That
        // may be only now, because the time has just been confirmed.
        sleep(Duration::from_secs(3));
        actor.pass_days(3);
        for bucket in actor.buckets(Bucket::takes_rules) {
            for object in bucket.folder(TEMPORARY) {
                actor.insist(object.path(), |actor| {
                    let node = actor.node();
                    let (reply, _) = actor.download(&node, &object);
                    let has_expired = reply.is_not_found();
                    has_expired.then_some(()).ok_or("it has not expired".into())
                });
            }
        }
    }
}
