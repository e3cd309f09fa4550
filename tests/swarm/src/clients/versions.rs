//! Reads, lists and destroys the earlier versions of objects.

use std::sync::Arc;

use rand::RngExt as _;

use crate::actor::Actor;
use crate::features::Feature;
use crate::model::Freshness;
use crate::network::Node;
use crate::objects::{Bucket, Kind, Object, Version};
use crate::request::{Reply, Request, elements};

const BUCKET: &str = "archive";

#[derive(Default)]
pub(crate) struct Versions;

impl Feature for Versions {
    fn set_up(&self, actor: &mut Actor) {
        actor.create_bucket(BUCKET, Kind::Versioned);
    }

    fn step(&self, actor: &mut Actor) {
        use_versions(actor, BUCKET, 0);
    }

    fn check(&self, actor: &mut Actor) {
        check_versions(actor, BUCKET, 0);
    }
}

/// Takes a step in a bucket with versions, which locks each for `locked_days`.
pub(super) fn use_versions(actor: &mut Actor, bucket: &str, locked_days: u32) {
    let bucket = actor.bucket(|other| other.name == bucket);
    let object = actor.object(&bucket, "");
    let node = actor.node();
    let versions = object.versions.get();
    let Some(version) = actor.pick(&versions) else {
        actor.upload(&node, &object);
        return;
    };
    let subject = Subject {
        object,
        version,
        locked_days,
    };
    match actor.random.random_range(0..100) {
        0..40 => actor.use_object(&subject.object),
        40..70 => drop(subject.download(actor, &node)),
        70..85 => subject.destroy(actor, &node),
        _ => list(actor, &node, &bucket, locked_days),
    }
}

/// Checks that each version that must exist can be read.
pub(super) fn check_versions(actor: &mut Actor, bucket: &str, locked_days: u32) {
    let bucket = actor.bucket(|other| other.name == bucket);
    for subject in all_versions(&bucket, locked_days) {
        actor.insist(subject.object.path(), |actor| {
            let node = actor.node();
            let reply = subject.download(actor, &node);
            let is_definite = reply.is_success() || reply.is_not_found();
            is_definite.then_some(()).ok_or(reply.describe())
        });
    }
}

fn all_versions(bucket: &Bucket, locked_days: u32) -> Vec<Subject> {
    let mut subjects = Vec::new();
    for object in &bucket.objects {
        for version in object.versions.get() {
            subjects.push(Subject {
                object: Arc::clone(object),
                version,
                locked_days,
            });
        }
    }
    subjects
}

fn list(actor: &Actor, node: &Node, bucket: &Bucket, locked_days: u32) {
    let subjects = all_versions(bucket, locked_days);
    let request = Request::get(&format!("/{}?versions", bucket.name)).s3();
    let reply = actor.send(node, &request);
    if reply.is_success() {
        let text = reply.text();
        let ids = elements(&text, "VersionId");
        for subject in subjects {
            subject.judge(actor, &reply, ids.contains(&&*subject.version.id));
        }
    }
}

/// A version, with all that decides whether it must exist.
struct Subject {
    object: Arc<Object>,
    version: Arc<Version>,
    locked_days: u32,
}

impl Subject {
    fn target(&self) -> String {
        format!("{}?versionId={}", self.object.path(), self.version.id)
    }

    fn is_locked(&self, actor: &Actor) -> bool {
        actor.swarm.today.get() < self.version.day + self.locked_days
    }

    fn download(&self, actor: &Actor, node: &Node) -> Reply {
        let reply = actor.send(node, &Request::get(&self.target()).s3());
        let body = self.version.body;
        if reply.is_success() && !body.is(reply.body()) {
            actor.fail(self.object.path(), format!("this is not {body:?}"));
        } else if reply.is_success() || reply.is_not_found() {
            self.judge(actor, &reply, reply.is_success());
        }
        reply
    }

    /// Tries to destroy the version, if a later one has replaced it. The model does not follow an
    /// earlier version that becomes current again.
    fn destroy(&self, actor: &Actor, node: &Node) {
        let versions = self.object.versions.get();
        let is_later = |other: &Arc<Version>| other.upload.began >= self.version.upload.ended;
        if versions.iter().any(is_later) {
            let request = Request::delete(&self.target()).s3();
            let reply = actor.write(node, &self.version.exists, false, request);
            if reply.is_success() && self.is_locked(actor) {
                actor.fail(self.object.path(), "a locked version was destroyed");
            }
        }
    }

    /// Judges a reply that says whether the version exists.
    fn judge(&self, actor: &Actor, reply: &Reply, exists: bool) {
        let Version { id, body, day, .. } = &*self.version;
        let possible = actor.possible(&self.version.exists, reply.span, Freshness::Linearizable);
        let may_have_expired = self.object.may_have_expired(*day, actor.swarm.today.get());
        let may_be_gone = !self.is_locked(actor) && (may_have_expired || possible.contains(&false));
        if exists && !possible.contains(&true) {
            actor.fail(self.object.path(), format!("{id} with {body:?} is back"));
        } else if !exists && !may_be_gone {
            actor.fail(self.object.path(), format!("{id} with {body:?} is gone"));
        }
    }
}
