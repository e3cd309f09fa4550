//! Uses a bucket that locks each version in compliance mode, and tries to destroy its versions.

use super::versions::{check_versions, use_versions};
use crate::actor::Actor;
use crate::exclusive::Exclusive;
use crate::features::Feature;
use crate::objects::Kind;
use crate::request::Request;

const BUCKET: &str = "vault";

#[derive(Default)]
pub(crate) struct Locks {
    /// For how many days each version is locked.
    days: Exclusive<u32>,
}

impl Feature for Locks {
    fn set_up(&self, actor: &mut Actor) {
        // The short lock ends when days pass. Only a wrong clock is beyond the long one.
        let days = if actor.chance(50) { 3 } else { 300 };
        self.days.set(days);
        actor.create_bucket(BUCKET, Kind::Versioned);
        let xml = format!(
            "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>\
             <DefaultRetention><Mode>COMPLIANCE</Mode><Days>{days}</Days></DefaultRetention>\
             </Rule></ObjectLockConfiguration>"
        );
        let request = Request::put(&format!("/{BUCKET}?object-lock"));
        actor.demand(&request.s3().body(xml));
    }

    fn step(&self, actor: &mut Actor) {
        use_versions(actor, BUCKET, self.days.get());
    }

    fn check(&self, actor: &mut Actor) {
        check_versions(actor, BUCKET, self.days.get());
    }
}
