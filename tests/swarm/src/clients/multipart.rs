//! Uploads objects in parts, slowly enough for faults to come between the requests.

use std::sync::Arc;

use super::encryption;
use crate::actor::Actor;
use crate::exclusive::Exclusive;
use crate::features::Feature;
use crate::request::{Request, elements};

/// The least size of a part that is not the last.
const MIN_PART: usize = 5 << 20;

#[derive(Default)]
pub(crate) struct Multipart {
    /// An upload of two parts is large, so a run has only one.
    has_used_two_parts: Exclusive<bool>,
}

impl Feature for Multipart {
    fn step(&self, actor: &mut Actor) {
        let bucket = actor.bucket(|_| true);
        let object = actor.object(&bucket, "");
        let mut body = actor.new_body(object.is_private);
        if !self.has_used_two_parts.get() && actor.chance(3) {
            self.has_used_two_parts.set(true);
            body.size += MIN_PART;
        }

        let home = actor.node();
        let day = actor.swarm.today.get();
        let began = actor.swarm.now();
        let path = object.path();
        let reply = actor.send(&home, &Request::post(&format!("{path}?uploads")).s3());
        let text = reply.text();
        let Some(id) = elements(&text, "UploadId").pop() else {
            return;
        };
        let target = format!("{path}?uploadId={id}");
        let began_plain = reply.header(encryption::HEADER).is_empty();

        let mut list = String::new();
        for (number, part) in (1..).zip(body.bytes().chunks(MIN_PART)) {
            let node = actor.node();
            let request = Request::put(&format!("{target}&partNumber={number}"));
            let reply = actor.send(&node, &request.s3().body(part));
            if !reply.is_success() {
                actor.send(&node, &Request::delete(&target).s3());
                return;
            }
            let etag = reply.header("etag");
            list += &format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>");
        }
        actor.pause(0..=2);

        // In an eventual bucket, the write happens at the node where the upload began.
        let node = if object.is_strong() {
            actor.node()
        } else {
            Arc::clone(&home)
        };
        let xml = format!("<CompleteMultipartUpload>{list}</CompleteMultipartUpload>");
        let reply = actor.store(&node, &object, body, Request::post(&target).s3().body(xml));
        // An upload ends with its bucket, and after a week.
        let must_last = bucket.takes_rules() && actor.swarm.today.get() < day + 7;
        // A node asks for a part again if its copies have failed a read.
        let now = actor.swarm.now();
        let is_excused = reply.text().contains("<Code>InvalidPart</Code>")
            && actor.swarm.timeline.lock().had_read_errors(began, now);
        // Parts that were stored unencrypted must not become a file of an encrypted bucket.
        let is_overtaken = began_plain
            && reply.text().contains("Encryption was turned on")
            && actor.swarm.encrypted_later.lock().contains(bucket.name);
        if must_last && !is_excused && !is_overtaken && matches!(reply.status(), 400 | 404) {
            actor.fail(path, "an acknowledged part or its upload is gone");
        }
    }
}
