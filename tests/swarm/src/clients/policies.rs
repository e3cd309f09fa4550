//! Gives keys and roles a policy, takes temporary keys from them, and adds and removes a `Deny`.
//!
//! The policy opens the folder [`PRIVATE`] of all buckets. At times it denies the file `a` there,
//! and at times the policy of a bucket denies the file `b`.

mod credentials;

use std::sync::Arc;

use rand::RngExt as _;
use serde_json::{Value, json};

use crate::actor::Actor;
use crate::exclusive::Exclusive;
use crate::features::Feature;
use crate::model::{Freshness, Register};
use crate::network::Node;
use crate::objects::{Kind, Object, PRIVATE, TEMPORARY};
use crate::plan::Shape;
use crate::request::{Reply, Request, Sender};

const POLICY: &str = "/-/policies/folders";
const SECRET: &str = "the-secret-of-a-bound-key";

#[derive(Default)]
pub(crate) struct Policies {
    holes: Exclusive<Vec<Arc<Hole>>>,
    sources: Exclusive<Vec<Arc<Source>>>,
    holders: Exclusive<Vec<Arc<Holder>>>,
}

/// Some objects that a `Deny` covers at times.
struct Hole {
    /// The bucket whose policy has the `Deny`; `None` for the named policy.
    bucket: Option<&'static str>,
    is_allowed: Register<bool>,
}

/// A lasting key or a role. It has the named policy, and never comes back once it has ended.
struct Source {
    name: String,
    is_role: bool,
    is_valid: Register<bool>,
}

/// The holder of a lasting key, or of a temporary one.
struct Holder {
    sender: Sender,
    source: Arc<Source>,
    temporary: Option<Temporary>,
}

struct Temporary {
    /// The first and the last day that its issuer may have gone by.
    days: [u32; 2],
    /// A node knows the key that has signed it once it has heard from its issuer.
    is_known: Register<bool>,
}

impl Feature for Policies {
    fn fits(&self, shape: &Shape) -> bool {
        shape.is_closed
    }

    fn set_up(&self, actor: &mut Actor) {
        let buckets = actor.buckets(|it| it.kind != Kind::Transient && !it.has_site.get());
        let mut holes = vec![Hole::new(None)];
        holes.extend(buckets.iter().map(|bucket| Hole::new(Some(bucket.name))));
        actor.demand(&holes[0].request(true));
        self.holes.set(holes);
        let setup = json!({"providers": {"ci": credentials::provider()}});
        actor.demand(&Request::put("/-/setup").json(&setup));
        for is_role in [false, true] {
            let node = actor.node();
            self.add_source(actor, &node, is_role);
            if let Some(source) = self.sources.get().pop() {
                self.add_temporary(actor, &node, source);
            }
        }
    }

    fn step(&self, actor: &mut Actor) {
        if actor.swarm.is_replacing_secret.get() {
            return;
        }
        let node = actor.node();
        let is_role = actor.chance(50);
        let Some(source) = pick_recent(actor, &self.sources.get()) else {
            return self.add_source(actor, &node, is_role);
        };
        let Some(holder) = pick_recent(actor, &self.holders.get()) else {
            return self.add_temporary(actor, &node, source);
        };
        match actor.random.random_range(0..100) {
            0..8 => self.add_source(actor, &node, is_role),
            8..25 => self.add_temporary(actor, &node, source),
            25..30 => {
                holder.source.end(actor, &node);
                actor.await_gossip();
                self.read_everywhere(actor, &holder);
            }
            30..45 => {
                let hole = actor.pick(&self.holes.get()).unwrap();
                let is_allowed = actor.chance(40);
                let request = hole.request(is_allowed);
                actor.write(&node, &hole.is_allowed, is_allowed, request);
                actor.await_gossip();
                self.read_everywhere(actor, &holder);
            }
            45..52 => holder.trespass(actor, &node),
            52..70 => self.upload(actor, &node, &holder),
            _ => {
                let bucket = actor.bucket(|_| true);
                let object = actor.object(&bucket, PRIVATE);
                self.download(actor, &node, &holder, &object);
            }
        }
    }

    fn check(&self, actor: &mut Actor) {
        for holder in self.holders.get() {
            let node = actor.node();
            let reply = actor.send(&node, &Request::get("/-/whoami").by(holder.sender.clone()));
            self.judge(actor, &holder, "", &reply);
            let last_day = holder.temporary.as_ref().map(|it| it.days[1]);
            if reply.is_success() && last_day.is_some_and(|day| day < actor.swarm.today.get()) {
                actor.fail("/-/whoami", "a temporary key has outlived its day");
            }
        }
    }
}

impl Policies {
    fn add_source(&self, actor: &Actor, node: &Node, is_role: bool) {
        let name = format!("bound-{}", actor.swarm.next_number());
        let source = Arc::new(Source {
            is_role,
            is_valid: Register::ordered(name.as_str(), false),
            name,
        });
        let name = source.name.as_str();
        let request = if is_role {
            let role = json!({"provider": "ci", "claims": {"sub": name}, "policies": ["folders"]});
            Request::put("/-/setup").json(&json!({"roles": {name: role}}))
        } else {
            let key = json!({"id": name, "secret": SECRET, "policies": ["folders"]});
            Request::post("/-/keys").json(&key)
        };
        if !actor
            .write(node, &source.is_valid, true, request)
            .is_success()
        {
            return;
        }
        if !is_role {
            self.holders.lock().push(Arc::new(Holder {
                sender: Sender::Key(format!("{name}:{SECRET}")),
                source: Arc::clone(&source),
                temporary: None,
            }));
        }
        self.sources.lock().push(source);
    }

    fn add_temporary(&self, actor: &Actor, node: &Node, source: Arc<Source>) {
        let request = if source.is_role {
            credentials::assume_role(&source.name)
        } else {
            credentials::assume_own_rights(node, &source.name, SECRET)
        };
        let first_day = actor.swarm.settled_day.get();
        let is_known = Register::ordered(source.name.as_str(), false);
        let reply = actor.write(node, &is_known, true, request);
        if !reply.is_success() {
            return;
        }
        actor.expect(&source.is_valid, &reply, Freshness::Access, |is| *is);
        if may_have_wrong_time(actor, &reply) {
            // Nobody knows when this key expires.
            return;
        }
        let days = [first_day, actor.swarm.today.get()];
        self.holders.lock().push(Arc::new(Holder {
            sender: credentials::holder_in(&reply),
            source,
            temporary: Some(Temporary { days, is_known }),
        }));
    }

    /// Asks each node, because a single one that misses a change is enough for a leak.
    fn read_everywhere(&self, actor: &mut Actor, holder: &Holder) {
        let bucket = actor.bucket(|_| true);
        for node in actor.own_nodes() {
            for object in bucket.folder(PRIVATE) {
                self.download(actor, &node, holder, &object);
            }
        }
    }

    fn download(&self, actor: &mut Actor, node: &Node, holder: &Holder, object: &Object) {
        let request = actor.either_api(Request::get(object.path()).by(holder.sender.clone()));
        let reply = actor.send(node, &request);
        self.judge(actor, holder, object.path(), &reply);
        actor.judge_download(object, &reply, object.freshness());
    }

    fn upload(&self, actor: &mut Actor, node: &Node, holder: &Holder) {
        let bucket = actor.bucket(|_| true);
        let object = actor.object(&bucket, PRIVATE);
        let body = actor.new_body(true);
        let request = Request::put(object.path()).body(body.bytes());
        let request = actor.either_api(request.by(holder.sender.clone()));
        let reply = actor.store(node, &object, body, request);
        let may_only_read = holder.temporary.is_some() && !holder.source.is_role;
        if !may_only_read {
            self.judge(actor, holder, object.path(), &reply);
        } else if reply.is_success() {
            actor.fail(object.path(), "a key has escaped its session policy");
        }
    }

    /// Judges the reply to a request of `holder` for the object at `path`. A success needs all its
    /// rights, and a refusal needs one that may be missing.
    fn judge(&self, actor: &Actor, holder: &Holder, path: &str, reply: &Reply) {
        let holes = self.holes.get();
        let covering = holes.iter().filter(|hole| hole.covers(path));
        let mut rights = Vec::from_iter(covering.map(|hole| &hole.is_allowed));
        rights.push(&holder.source.is_valid);
        if reply.is_success() {
            for right in rights {
                actor.expect(right, reply, Freshness::Access, |is_given| *is_given);
            }
            return;
        }

        // Only the HTTP API counts, because S3 also refuses a signature if a clock is wrong.
        let is_refusal = matches!(reply.status(), 401 | 403) && !reply.json().is_null();
        let temporary = holder.temporary.as_ref();
        let has_expired = temporary.is_some_and(|it| {
            it.days[0] < actor.swarm.today.get() || may_have_wrong_time(actor, reply)
        });
        rights.extend(temporary.map(|it| &it.is_known));
        let may_lack = |right: &&Register<bool>| {
            let possible = actor.possible(right, reply.span, Freshness::Local);
            possible.contains(&false)
        };
        let has_reason =
            has_expired || actor.swarm.has_new_secret.get() || rights.iter().any(may_lack);
        if is_refusal && !has_reason {
            let text = format!("{path} is allowed, but the answer is {}", reply.describe());
            actor.fail(&holder.source.name, text);
        }
    }
}

/// Returns whether the node that gave `reply` may have gone by a wrong clock of its own. It does so
/// only if no majority of other clocks can correct it.
fn may_have_wrong_time(actor: &Actor, reply: &Reply) -> bool {
    let span = reply.span;
    let timeline = actor.swarm.timeline.lock();
    let may_lack_majority =
        actor.swarm.shape.nodes <= 2 || timeline.had_outage(span.began, span.ended);
    may_lack_majority && timeline.had_wrong_clock(span.node, span.began, span.ended)
}

impl Hole {
    fn new(bucket: Option<&'static str>) -> Arc<Self> {
        let name = bucket.map_or(POLICY.to_owned(), |name| format!("/{name}?policy"));
        let is_allowed = Register::ordered(name, true);
        Arc::new(Self { bucket, is_allowed })
    }

    fn covers(&self, path: &str) -> bool {
        match self.bucket {
            None => path.ends_with(&format!("/{PRIVATE}a")),
            Some(bucket) => path == format!("/{bucket}/{PRIVATE}b"),
        }
    }

    /// Returns the request that removes or adds the `Deny`.
    fn request(&self, is_allowed: bool) -> Request {
        let route = &self.is_allowed.name;
        let Some(bucket) = self.bucket else {
            let mut statements = vec![statement("Allow", &format!("*/{PRIVATE}*"))];
            if !is_allowed {
                statements.push(statement("Deny", &format!("*/{PRIVATE}a")));
            }
            return Request::put(route).json(&json!({"document": document(&statements)}));
        };
        if is_allowed {
            return Request::delete(route).s3();
        }
        // The keys and links of other features are not meant.
        let mut deny = statement("Deny", &format!("{bucket}/{PRIVATE}b"));
        deny["Principal"] = json!("*");
        deny["Condition"] = json!({"StringLike": {"aws:username": "*bound-*"}});
        Request::put(route).s3().body(document(&[deny]))
    }
}

impl Source {
    fn end(&self, actor: &Actor, node: &Node) {
        let kind = if self.is_role { "roles" } else { "keys" };
        let request = Request::delete(&format!("/-/{kind}/{}", self.name));
        actor.write(node, &self.is_valid, false, request);
    }
}

impl Holder {
    /// Asks for a private object outside the policy's folder.
    fn trespass(&self, actor: &mut Actor, node: &Node) {
        let bucket = actor.bucket(|_| true);
        let object = actor.object(&bucket, TEMPORARY);
        let request = actor.either_api(Request::get(object.path()).by(self.sender.clone()));
        let reply = actor.send(node, &request);
        if reply.is_success() || reply.is_not_found() {
            actor.fail(object.path(), "a key has read outside its policy");
        }
    }
}

/// Picks one of the last few of `all`, which are the most likely to be valid.
fn pick_recent<T: Clone>(actor: &mut Actor, all: &[T]) -> Option<T> {
    actor.pick(&all[all.len().saturating_sub(4)..])
}

fn statement(effect: &str, path: &str) -> Value {
    json!({"Effect": effect, "Action": "s3:*", "Resource": format!("arn:aws:s3:::{path}")})
}

fn document(statements: &[Value]) -> String {
    json!({"Version": "2012-10-17", "Statement": statements}).to_string()
}
