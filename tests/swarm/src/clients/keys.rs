//! Issues access keys for one folder of a bucket, uses them inside and outside, and revokes them.

use std::sync::Arc;

use rand::RngExt as _;
use serde_json::json;

use crate::actor::Actor;
use crate::exclusive::Exclusive;
use crate::features::Feature;
use crate::model::Register;
use crate::network::Node;
use crate::objects::{Bucket, PRIVATE, TEMPORARY};
use crate::plan::Shape;
use crate::request::{Request, Sender};

/// A key that may read and write the folder [`PRIVATE`] of a bucket.
struct Key {
    id: String,
    sender: Sender,
    bucket: Arc<Bucket>,
    is_valid: Register<bool>,
}

#[derive(Default)]
pub(crate) struct Keys(Exclusive<Vec<Arc<Key>>>);

impl Feature for Keys {
    fn fits(&self, shape: &Shape) -> bool {
        shape.is_closed
    }

    fn step(&self, actor: &mut Actor) {
        if actor.swarm.is_replacing_secret.get() {
            return;
        }
        let node = actor.node();
        let Some(key) = actor.pick(&self.0.get()) else {
            return self.issue(actor, &node);
        };
        match actor.random.random_range(0..100) {
            0..10 => self.issue(actor, &node),
            10..16 => {
                let request = Request::delete(&format!("/-/keys/{}", key.id));
                actor.write(&node, &key.is_valid, false, request);
                actor.await_gossip();
                key.try_everywhere(actor);
            }
            16..26 => key.trespass(actor, &node),
            26..50 => key.upload(actor, &node),
            _ => key.download(actor, &node),
        }
    }

    fn check(&self, actor: &mut Actor) {
        for key in self.0.get() {
            key.try_everywhere(actor);
        }
    }
}

impl Keys {
    fn issue(&self, actor: &mut Actor, node: &Node) {
        let bucket = actor.bucket(|_| true);
        let folder = format!("{}/{PRIVATE}", bucket.name);
        let is_valid = Register::ordered(format!("/{folder}"), false);
        let rights = json!({"may": [format!("read,write:{folder}")]});
        let reply = actor.write(
            node,
            &is_valid,
            true,
            Request::post("/-/keys").json(&rights),
        );
        let issued = reply.json();
        if let Some(id) = issued["id"].as_str()
            && let Some(secret) = issued["secret"].as_str()
        {
            actor.note(format!("{id} is a key for {folder}"));
            self.0.lock().push(Arc::new(Key {
                id: id.to_owned(),
                sender: Sender::Key(format!("{id}:{secret}")),
                bucket,
                is_valid,
            }));
        }
    }
}

impl Key {
    fn try_everywhere(&self, actor: &Actor) {
        for node in actor.own_nodes() {
            let request = Request::get("/-/whoami").by(self.sender.clone());
            let reply = actor.send(&node, &request.about(&self.is_valid.name));
            actor.expect_right(&self.is_valid, &reply, 401);
        }
    }

    fn download(&self, actor: &mut Actor, node: &Node) {
        let object = actor.object(&self.bucket, PRIVATE);
        let request = actor.either_api(Request::get(object.path()).by(self.sender.clone()));
        let reply = actor.send(node, &request.about(&self.is_valid.name));
        actor.expect_right(&self.is_valid, &reply, 401);
        actor.judge_download(&object, &reply, object.freshness());
    }

    fn upload(&self, actor: &mut Actor, node: &Node) {
        let object = actor.object(&self.bucket, PRIVATE);
        let body = actor.new_body(true);
        let request = Request::put(object.path()).body(body.bytes());
        let request = actor.either_api(request.by(self.sender.clone()));
        let reply = actor.store(node, &object, body, request);
        actor.expect_right(&self.is_valid, &reply, 401);
    }

    /// Asks for a private object outside the key's folder.
    fn trespass(&self, actor: &mut Actor, node: &Node) {
        let bucket = actor.bucket(|_| true);
        let is_own = bucket.name == self.bucket.name;
        let object = actor.object(&bucket, if is_own { TEMPORARY } else { PRIVATE });
        let request = actor.either_api(Request::get(object.path()).by(self.sender.clone()));
        let reply = actor.send(node, &request);
        if reply.is_success() || reply.is_not_found() {
            actor.fail(object.path(), "a key has read outside its folder");
        }
    }
}
