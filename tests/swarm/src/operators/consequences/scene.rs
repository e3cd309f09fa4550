//! The bucket, the keys and the links of one step. Its changes would break the checks of the other
//! features, so it shares none of them.

use std::sync::Arc;

use serde_json::json;

use super::changes::{policy_of, statement};
use super::sites::Site;
use crate::actor::Actor;
use crate::model::{Freshness, Register, Span};
use crate::network::Node;
use crate::objects::{PRIVATE, PUBLIC};
use crate::request::{Reply, Request, Sender};

/// Each of these folders has the file `a`. Any setting may concern either of them.
pub(super) const FOLDERS: [&str; 2] = [PUBLIC, PRIVATE];
/// The whole bucket, and its folders.
pub(super) const PREFIXES: [&str; 3] = ["", PUBLIC, PRIVATE];
/// Five years, which no clock of the swarm is ahead by.
const LINK_SECONDS: u64 = 5 * 365 * 86_400;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Key {
    pub(super) id: String,
    pub(super) secret: String,
    /// Its name in the policy of a bucket, which a successor inherits.
    pub(super) name: String,
    /// The id of the key that it succeeds.
    pub(super) predecessor: Option<String>,
    /// The named policy that it has.
    pub(super) policy: Option<String>,
}

impl Key {
    pub(super) fn sender(&self) -> Sender {
        Sender::Key(format!("{}:{}", self.id, self.secret))
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Link {
    pub(super) id: String,
    pub(super) query: String,
    pub(super) folder: &'static str,
    /// Whether it takes uploads, and gives no downloads.
    pub(super) is_for_uploads: bool,
    pub(super) creator: Key,
}

pub(super) struct Scene {
    /// The name of the bucket, and of the named policy.
    pub(super) bucket: String,
    /// The node that gets all requests. It has heard of all earlier ones.
    pub(super) node: Arc<Node>,
    /// The key that makes the changes, by which the audit trail finds them.
    pub(super) operator: Key,
    pub(super) keys: Vec<Key>,
    pub(super) links: Vec<Link>,
    /// One that serves the bucket, and one in front of an origin. Either may not exist.
    pub(super) sites: [Site; 2],
    /// A number that grows with each write.
    revision: Register<usize>,
}

/// The methods that return an `Option` return `None` if the scene has to be given up.
impl Scene {
    pub(super) fn new(actor: &mut Actor, origin: String) -> Self {
        let bucket = format!("scene-{}", actor.swarm.next_number());
        Self {
            node: actor.node(),
            operator: new_key(actor, format!("{bucket}-operator"), None),
            keys: Vec::new(),
            links: Vec::new(),
            sites: [
                Site::new(bucket.clone(), None),
                Site::new(format!("{bucket}-app"), Some(origin)),
            ],
            revision: Register::ordered(format!("/{bucket}"), 0),
            bucket,
        }
    }

    /// Returns the subject of its requests in the history.
    pub(super) fn subject(&self) -> String {
        self.revision.name.clone()
    }

    /// Returns the ids of a key with permissions of its own, and of one with the named policy.
    pub(super) fn key_names(&self) -> [String; 2] {
        ["plain", "named"].map(|kind| format!("{}-{kind}", self.bucket))
    }

    pub(super) fn build(&mut self, actor: &Actor) -> Option<()> {
        let bucket = &self.bucket;
        self.fill(actor)?;
        let all = statement(
            "Allow",
            bucket,
            "",
            &["GetObject", "ListBucket", "PutObject"],
        );
        let document = json!({"document": policy_of(&[all])});
        self.require(
            actor,
            Request::put(&format!("/-/policies/{bucket}")).json(&document),
        )?;

        let [plain, named] = self.key_names();
        let plain = new_key(actor, plain, None);
        let named = new_key(actor, named, Some(bucket.clone()));
        for (key, mut fields) in [
            (&self.operator, json!({"may": ["admin"]})),
            (&plain, json!({"may": [format!("read,write:{bucket}")]})),
            (&named, json!({"policies": [bucket]})),
        ] {
            fields["id"] = json!(key.id);
            fields["secret"] = json!(key.secret);
            self.require(actor, Request::post("/-/keys").json(&fields))?;
        }
        self.keys = vec![plain, named];
        Some(())
    }

    /// Creates the bucket and its files, unless they exist.
    pub(super) fn fill(&self, actor: &Actor) -> Option<()> {
        let bucket = &self.bucket;
        self.require(actor, Request::put(&format!("/-/buckets/{bucket}")))?;
        for folder in FOLDERS {
            self.require(
                actor,
                Request::put(&format!("/{bucket}/{folder}a")).body("a"),
            )?;
        }
        Some(())
    }

    /// Deletes all files of the bucket.
    pub(super) fn empty(&self, actor: &Actor) -> Option<()> {
        let bucket = &self.bucket;
        let route = format!("/-/buckets/{bucket}?delimiter=");
        let listing = actor.inspect(&self.node, &route);
        for object in listing["objects"].as_array()? {
            let key = object["key"].as_str().unwrap();
            self.require(actor, Request::delete(&format!("/{bucket}/{key}")))?;
        }
        Some(())
    }

    /// Lets random keys make a link for downloads and one for uploads, if they may.
    pub(super) fn share(&mut self, actor: &mut Actor) -> Option<()> {
        for is_for_uploads in [false, true] {
            let creator = self.pick_key(actor);
            let folder = actor.pick(&FOLDERS).unwrap();
            let fields = json!({
                "bucket": self.bucket,
                "key": folder,
                "seconds": LINK_SECONDS,
                "quota": is_for_uploads.then_some(1 << 20),
            });
            let request = Request::post("/-/links").json(&fields);
            let link = self.send(actor, request.by(creator.sender()))?.json();
            if let Some((_, query)) = link["url"].as_str().and_then(|url| url.split_once('?')) {
                self.links.push(Link {
                    id: link["id"].as_str().unwrap().to_owned(),
                    query: query.to_owned(),
                    folder,
                    is_for_uploads,
                    creator,
                });
            }
        }
        Some(())
    }

    /// Goes to a random node that must have heard of all writes.
    pub(super) fn move_on(&mut self, actor: &mut Actor) {
        let now = actor.swarm.now();
        let mut nodes = actor.own_nodes();
        nodes.retain(|node| {
            let span = Span {
                node: node.id,
                began: now,
                ended: now,
            };
            let revisions = actor.possible(&self.revision, span, Freshness::Local);
            node.is_running() && revisions.len() == 1
        });
        if let Some(node) = actor.pick(&nodes) {
            self.node = node;
        }
    }

    /// Picks a key that works. If there is none, returns one that does not exist.
    pub(super) fn pick_key(&self, actor: &mut Actor) -> Key {
        let key = actor.pick(&self.keys);
        key.unwrap_or_else(|| new_key(actor, "nobody".to_owned(), None))
    }

    /// Sends a write, and returns its reply if that is a success or a refusal. After any other
    /// answer, even 503, some steps of a change may have been made.
    pub(super) fn send(&self, actor: &Actor, request: Request) -> Option<Reply> {
        let number = actor.swarm.next_number();
        let reply = actor.write(&self.node, &self.revision, number, request);
        (!reply.is_failure()).then_some(reply)
    }

    fn require(&self, actor: &Actor, request: Request) -> Option<()> {
        self.send(actor, request)?.is_success().then_some(())
    }
}

/// Returns a key with a secret that no other has had.
pub(super) fn new_key(actor: &Actor, id: String, policy: Option<String>) -> Key {
    Key {
        name: id.clone(),
        id,
        secret: format!("the-secret-number-{}", actor.swarm.next_number()),
        predecessor: None,
        policy,
    }
}
