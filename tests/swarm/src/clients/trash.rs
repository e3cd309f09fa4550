//! Reads, restores and erases what the other features have deleted or overwritten.
//!
//! Faults may push entries out, so only the final check demands that a delete can be undone.

use std::sync::Arc;

use serde_json::{Value, json};

use crate::actor::Actor;
use crate::body::Body;
use crate::exclusive::Exclusive;
use crate::features::Feature;
use crate::model::Outcome;
use crate::network::Node;
use crate::objects::{Kind, Object, PRIVATE};
use crate::request::{Request, Sender};

#[derive(Default)]
pub(crate) struct Trash {
    /// The ids of the entries that were erased, each with its object.
    erased: Exclusive<Vec<(Arc<Object>, Value)>>,
}

impl Feature for Trash {
    fn step(&self, actor: &mut Actor) {
        let bucket = actor.bucket(|_| true);
        let object = actor.object(&bucket, "");
        let node = actor.node();
        let entries = list(actor, &node, &object);
        let Some(entry) = actor.pick(&entries) else {
            actor.upload(&node, &object);
            return;
        };
        if actor.chance(15) {
            let request = Request::delete(&format!("/-/trash?path={}", path_of(&object)));
            let is_erased = actor
                .send(&node, &request.about(object.path()))
                .is_success();
            // A version may be listed for a moment on its way into the archive, and be destroyed
            // later.
            if is_erased && bucket.kind != Kind::Versioned {
                self.erased.lock().push((object, entry["id"].clone()));
            }
        } else if let Some(body) = download(actor, &object, &entry) {
            restore(actor, &object, &entry, body);
        }
    }

    fn check(&self, actor: &mut Actor) {
        actor.insist_on_health();
        for (object, id) in self.erased.get() {
            let node = actor.node();
            if list(actor, &node, &object)
                .iter()
                .any(|entry| entry["id"] == id)
            {
                actor.fail(object.path(), format!("the erased entry {id} is back"));
            }
        }
        for bucket in actor.buckets(|bucket| bucket.kind != Kind::Versioned) {
            let object = actor.object(&bucket, PRIVATE);
            actor.insist(object.path(), |actor| undo_a_delete(actor, &object));
        }
    }
}

fn path_of(object: &Object) -> &str {
    object.path().trim_start_matches('/')
}

/// Returns the entries of an object, the newest first. There are none after a failure.
fn list(actor: &Actor, node: &Node, object: &Object) -> Vec<Value> {
    let request = Request::get(&format!("/-/trash?path={}", path_of(object)));
    let page = actor.send(node, &request.about(object.path())).json();
    page["files"].as_array().cloned().unwrap_or_default()
}

/// Downloads an entry, which must have a content that its object may have had. A stranger must not
/// get it.
fn download(actor: &mut Actor, object: &Object, entry: &Value) -> Option<Body> {
    let target = format!(
        "/-/trash/content?path={}&id={}",
        path_of(object),
        entry["id"].as_str()?
    );
    let request = Request::get(&target).about(object.path());
    let any_node = actor.any_node();
    if actor.swarm.shape.is_closed
        && actor
            .probe(&any_node, &request.clone().by(Sender::Stranger))
            .is_success()
    {
        actor.fail(object.path(), "a stranger has read the trash");
    }

    let node = actor.node();
    let reply = actor.send(&node, &request);
    if !reply.is_success() {
        return None;
    }
    for write in object.content.writes() {
        if write.outcome != Outcome::Refused
            && write.value.is_some_and(|body| body.is(reply.body()))
        {
            return write.value;
        }
    }
    actor.fail(
        object.path(),
        "the trash has a content that the object never had",
    );
    None
}

/// Restores an entry that has the content `body`, and returns what has come of that.
fn restore(actor: &mut Actor, object: &Object, entry: &Value, body: Body) -> Outcome {
    let mut fields = json!({
        "path": path_of(object),
        "id": entry["id"],
        "replace": actor.chance(70),
        "public": !object.is_private,
    });
    let node = actor.node();
    let number = actor.begin_write(&node, &object.content, Some(body));
    let send = |fields: &Value| {
        let request = Request::post("/-/trash/restore").json(fields);
        actor.send(&node, &request.about(object.path())).json()["files"][0].clone()
    };
    let mut file = send(&fields);
    // Other clients share the private folder. Only a refusal that is due to a link has a reason.
    if file["outcome"] == "would-be-public" && file["error"].is_string() {
        fields["public"] = true.into();
        file = send(&fields);
    }
    let outcome = match file["outcome"].as_str() {
        Some("restored") => Outcome::Done,
        Some("exists" | "unchanged") => Outcome::Refused,
        _ => Outcome::Unknown,
    };
    actor.end_write(&object.content, number, outcome, false);
    outcome
}

/// Uploads an object, deletes it, and gets it back.
fn undo_a_delete(actor: &mut Actor, object: &Object) -> Result<(), String> {
    let node = actor.node();
    actor.upload(&node, object);
    let (_, uploaded) = actor.download(&node, object);
    actor.delete(&node, object);
    let entries = list(actor, &node, object);
    let entry = entries.first().ok_or("the trash is empty")?;
    let body = download(actor, object, entry).ok_or("the entry cannot be read")?;
    if uploaded != Some(body) || restore(actor, object, entry, body) != Outcome::Done {
        return Err("the delete cannot be undone".to_owned());
    }
    actor.download(&node, object);
    Ok(())
}
