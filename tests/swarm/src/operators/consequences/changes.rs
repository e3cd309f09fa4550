//! Draws changes of settings. A node refuses some, such as a public prefix under a block.

use rand::RngExt as _;
use rand::seq::SliceRandom as _;
use serde_json::{Value, json};

use super::probes::{Difference, Party};
use super::scene::{FOLDERS, Key, PREFIXES, Scene, new_key};
use crate::actor::Actor;
use crate::request::{Reply, Request};

pub(super) struct Change {
    pub(super) request: Request,
    kind: Kind,
}

/// What a change needs besides its request.
enum Kind {
    Plain,
    /// It issues these keys.
    File(Vec<Key>),
    Rotation(Key),
    /// The bucket is emptied before, and created and filled again afterwards.
    Removal,
}

impl Change {
    pub(super) fn draw(actor: &mut Actor, scene: &mut Scene) -> Self {
        let bucket = scene.bucket.clone();
        let key = scene.pick_key(actor);
        let (request, kind) = match actor.random.random_range(0..100) {
            0..50 if scene.keys.is_empty() => draw_file(actor, scene, json!({}), "/-/setup"),
            0..14 => (draw_public(actor, &bucket), Kind::Plain),
            14..28 => (draw_bucket_policy(actor, scene), Kind::Plain),
            28..35 => (draw_block(actor, &bucket), Kind::Plain),
            35..44 => {
                let document = json!({"document": draw_policy(actor, &bucket, &[])});
                let request = Request::put(&format!("/-/policies/{bucket}"));
                (request.json(&document), Kind::Plain)
            }
            44..48 => (Request::delete(&format!("/-/keys/{}", key.id)), Kind::Plain),
            48..52 => {
                let request = Request::post(&format!("/-/keys/{}/rotation?overlap=0", key.id));
                (request, Kind::Rotation(key))
            }
            52..57 => (
                Request::delete(&format!("/-/buckets/{bucket}")),
                Kind::Removal,
            ),
            57..67 => (scene.sites[0].draw_request(actor), Kind::Plain),
            67..90 => (scene.sites[1].draw_request(actor), Kind::Plain),
            _ => draw_file(actor, scene, json!({}), "/-/setup"),
        };
        Self::new(scene, request, kind)
    }

    /// Draws a file that prunes only within the scene. Returns `None` if the export fails.
    pub(super) fn draw_pruning(actor: &mut Actor, scene: &mut Scene) -> Option<Self> {
        let mut setup = actor.inspect(&scene.node, "/-/setup");
        setup.as_object()?;
        if let Some(sites) = setup.get_mut("sites").and_then(Value::as_object_mut) {
            sites.retain(|name, _| scene.sites.iter().all(|site| site.name != *name));
        }
        if let Some(keys) = setup.get_mut("keys").and_then(Value::as_object_mut) {
            keys.remove(&scene.pick_key(actor).id);
        }
        let (request, kind) = draw_file(actor, scene, setup, "/-/setup?prune=true");
        Some(Self::new(scene, request, kind))
    }

    fn new(scene: &Scene, request: Request, kind: Kind) -> Self {
        let request = request.by(scene.operator.sender());
        Self { request, kind }
    }

    pub(super) fn describe(&self) -> String {
        format!("{} {}", self.request.describe(), self.request.text())
    }

    pub(super) fn prepare(&self, actor: &Actor, scene: &Scene) -> Option<()> {
        match self.kind {
            Kind::Removal => scene.empty(actor),
            Kind::Plain | Kind::File(_) | Kind::Rotation(_) => Some(()),
        }
    }

    /// Brings the scene up to date after `reply`.
    pub(super) fn finish(&self, actor: &Actor, scene: &mut Scene, reply: &Reply) -> Option<()> {
        match &self.kind {
            Kind::Removal => scene.fill(actor)?,
            // They are probed after a refusal too, which must not have issued them.
            Kind::File(keys) => scene.keys.extend(keys.iter().cloned()),
            Kind::Rotation(key) if reply.is_success() => {
                let issued = reply.json();
                scene.keys.push(Key {
                    id: issued["id"].as_str().unwrap().to_owned(),
                    secret: issued["secret"].as_str().unwrap().to_owned(),
                    predecessor: Some(key.id.clone()),
                    ..key.clone()
                });
            }
            Kind::Plain | Kind::Rotation(_) => {}
        }
        Some(())
    }

    /// Returns whether it was meant to rotate `key`.
    pub(super) fn rotates(&self, key: &Key) -> bool {
        matches!(&self.kind, Kind::Rotation(rotated) if rotated == key)
    }

    /// Returns whether `difference` comes from the new bucket that follows a removal. The rights of
    /// a key apply to that, and the `Deny` of the old one does not.
    pub(super) fn excuses(&self, difference: &Difference) -> bool {
        let is_key = matches!(difference.probe.party, Party::Key(_));
        matches!(self.kind, Kind::Removal) && is_key && difference.is_gain
    }
}

fn draw_public(actor: &mut Actor, bucket: &str) -> Request {
    let is_public = actor.chance(60);
    let prefix = actor.pick(&PREFIXES).unwrap();
    let query = match actor.random.random_range(0..4) {
        0 => format!("listable={is_public}"),
        1 => format!("public=true&prefix={prefix}&listable=true"),
        _ => format!("public={is_public}&prefix={prefix}"),
    };
    Request::patch(&format!("/-/buckets/{bucket}?{query}"))
}

fn draw_block(actor: &mut Actor, bucket: &str) -> Request {
    let target = format!("/{bucket}?publicAccessBlock");
    if actor.chance(35) {
        return Request::delete(&target).s3();
    }
    let mut xml = String::new();
    for (name, percent) in [
        ("BlockPublicAcls", 15),
        ("IgnorePublicAcls", 50),
        ("BlockPublicPolicy", 15),
        ("RestrictPublicBuckets", 50),
    ] {
        xml += &format!("<{name}>{}</{name}>", actor.chance(percent));
    }
    let xml = format!("<PublicAccessBlockConfiguration>{xml}</PublicAccessBlockConfiguration>");
    Request::put(&target).s3().body(xml)
}

fn draw_bucket_policy(actor: &mut Actor, scene: &Scene) -> Request {
    let target = format!("/{}?policy", scene.bucket);
    if actor.chance(25) {
        return Request::delete(&target).s3();
    }
    let policy = draw_policy(actor, &scene.bucket, &principals_of(scene));
    Request::put(&target).s3().body(policy)
}

fn principals_of(scene: &Scene) -> Vec<Value> {
    let user = |name| json!({"AWS": format!("arn:aws:iam::000000000000:user/{name}")});
    let [plain, named] = scene.key_names().map(user);
    vec![json!("*"), json!("*"), plain, named]
}

/// Draws a policy whose statements have one of `principals`, if there are any.
fn draw_policy(actor: &mut Actor, bucket: &str, principals: &[Value]) -> String {
    let mut statements = Vec::new();
    for _ in 0..actor.random.random_range(1..=3) {
        let effect = if actor.chance(65) { "Allow" } else { "Deny" };
        let prefix = actor.pick(&PREFIXES).unwrap();
        let mut actions = ["GetObject", "ListBucket", "PutObject"];
        actions.shuffle(&mut actor.random);
        let count = actor.random.random_range(1..=actions.len());
        let mut statement = statement(effect, bucket, prefix, &actions[..count]);
        if let Some(principal) = actor.pick(principals) {
            statement["Principal"] = principal;
        }
        statements.push(statement);
    }
    policy_of(&statements)
}

pub(super) fn statement(effect: &str, bucket: &str, prefix: &str, actions: &[&str]) -> Value {
    let mut resources = vec![format!("arn:aws:s3:::{bucket}/{prefix}*")];
    if actions.contains(&"ListBucket") {
        resources.push(format!("arn:aws:s3:::{bucket}"));
    }
    let actions = Vec::from_iter(actions.iter().map(|action| format!("s3:{action}")));
    json!({"Effect": effect, "Action": actions, "Resource": resources})
}

pub(super) fn policy_of(statements: &[Value]) -> String {
    json!({"Version": "2012-10-17", "Statement": statements}).to_string()
}

/// Adds random settings of the scene to `setup`.
fn draw_file(actor: &mut Actor, scene: &mut Scene, mut setup: Value, to: &str) -> (Request, Kind) {
    let bucket = scene.bucket.clone();
    let mut entry = json!({});
    if actor.chance(50) {
        entry["public"] = json!([actor.pick(&FOLDERS)]);
        entry["listable"] = json!(actor.chance(50));
    }
    if actor.chance(30) {
        entry["policy"] = json!(draw_policy(actor, &bucket, &principals_of(scene)));
    }
    setup["buckets"][&bucket] = entry;
    if actor.chance(30) {
        setup["policies"][&bucket] = json!(draw_policy(actor, &bucket, &[]));
    }
    for site in &mut scene.sites {
        if actor.chance(25) {
            setup["sites"][&site.name] = site.draw_settings(actor);
        }
    }

    let mut keys = Vec::new();
    let [plain, named] = scene.key_names();
    for (id, policy) in [(plain, None), (named, Some(bucket.clone()))] {
        if actor.chance(if scene.keys.is_empty() { 80 } else { 30 }) {
            let key = new_key(actor, id, policy);
            let may = format!("read,write:{bucket}/{}", actor.pick(&PREFIXES).unwrap());
            setup["keys"][&key.id] = match &key.policy {
                Some(policy) => json!({"secret": key.secret, "policies": [policy]}),
                None => json!({"secret": key.secret, "may": [may]}),
            };
            keys.push(key);
        }
    }
    (Request::put(to).json(&setup), Kind::File(keys))
}
