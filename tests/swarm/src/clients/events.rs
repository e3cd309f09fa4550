//! Receives the events of strong buckets, and checks that each upload of any feature has one.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};

use super::web_server::{Response, serve};
use crate::actor::Actor;
use crate::exclusive::Exclusive;
use crate::features::Feature;
use crate::model::Outcome;
use crate::objects::{Bucket, Object};
use crate::request::Request;

/// The receiver of the events.
#[derive(Default)]
struct Receiver {
    is_down: bool,
    /// For each path, the sequencer and the size of each upload, in the order of their arrival.
    uploads: BTreeMap<String, Vec<(String, u64)>>,
}

impl Receiver {
    fn accept(&mut self, event: &Value) {
        let record = &event["Records"][0]["s3"];
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let key = text(&record["object"]["key"]).replace("%2F", "/");
        let path = format!("/{}/{key}", text(&record["bucket"]["name"]));
        let size = record["object"]["size"].as_u64().unwrap_or_default();
        let upload = (text(&record["object"]["sequencer"]), size);
        let uploads = self.uploads.entry(path).or_default();
        if !uploads.contains(&upload) {
            uploads.push(upload);
        }
    }

    /// Says what is wrong with the events of an object, if anything.
    fn check(&self, object: &Object) -> Result<(), String> {
        let events = self.uploads.get(object.path()).cloned().unwrap_or_default();
        if !events.is_sorted() {
            return Err(format!("the events came out of order: {events:?}"));
        }
        let mut sizes = Vec::from_iter(events.iter().map(|(_, size)| *size));
        for outcome in [Outcome::Done, Outcome::Unknown] {
            for write in object.content.writes() {
                let Some(body) = write.value.filter(|_| write.outcome == outcome) else {
                    continue;
                };
                if let Some(index) = sizes.iter().position(|size| *size == body.size as u64) {
                    sizes.remove(index);
                } else if outcome == Outcome::Done {
                    return Err(format!("{body:?} has no event: {events:?}"));
                }
            }
        }
        if !sizes.is_empty() {
            return Err(format!("no upload explains events of {sizes:?} bytes"));
        }
        Ok(())
    }
}

#[derive(Default)]
pub(crate) struct Events {
    receiver: Arc<Exclusive<Receiver>>,
    /// The buckets that have the rule. A feature that is set up later may create another.
    buckets: Exclusive<Vec<Arc<Bucket>>>,
}

impl Feature for Events {
    fn set_up(&self, actor: &mut Actor) {
        let receiver = Arc::clone(&self.receiver);
        let url = serve(move |request| {
            let mut receiver = receiver.lock();
            if !receiver.is_down {
                receiver.accept(&serde_json::from_slice(&request.body).unwrap_or_default());
            }
            Response {
                status: if receiver.is_down { 500 } else { 200 },
                cache_control: "no-store",
                body: Vec::new(),
            }
        });
        actor.demand(&Request::put("/-/webhooks/hook").json(&json!({"url": url})));

        let xml = "<NotificationConfiguration><QueueConfiguration>\
                   <Queue>arn:aws:sqs:::hook</Queue><Event>s3:ObjectCreated:*</Event>\
                   </QueueConfiguration></NotificationConfiguration>";
        for bucket in actor.buckets(Bucket::takes_rules) {
            let request = Request::put(&format!("/{}?notification", bucket.name));
            actor.demand(&request.s3().body(xml));
            self.buckets.lock().push(bucket);
        }
    }

    fn step(&self, actor: &mut Actor) {
        // While the receiver is down, events wait at nodes that the faults may hit.
        self.receiver.lock().is_down = actor.chance(30);
        let bucket = actor.bucket(Bucket::takes_rules);
        let object = actor.object(&bucket, "");
        actor.use_object(&object);
    }

    fn check(&self, actor: &mut Actor) {
        self.receiver.lock().is_down = false;
        for bucket in self.buckets.get() {
            for object in &bucket.objects {
                actor.insist(object.path(), |_| self.receiver.lock().check(object));
            }
        }
    }
}
