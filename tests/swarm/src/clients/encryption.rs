//! Encrypts some uploads, some buckets, or everything, and searches all disks for these uploads.
//!
//! The other features copy, restore and back up the encrypted files like any others. None of that
//! may put their plain bytes on the disk of a node, be it a guest's or the founder's.

use std::collections::BTreeSet;
use std::fs;

use memchr::memmem;
use walkdir::WalkDir;

use crate::actor::Actor;
use crate::body::id_in;
use crate::exclusive::Exclusive;
use crate::features::Feature;
use crate::objects::Kind;
use crate::plan::Shape;
use crate::request::Request;

pub(crate) const HEADER: &str = "x-amz-server-side-encryption";

#[derive(Default)]
pub(crate) struct Encryption {
    /// The ids of the bodies that were sent only in uploads that had to be encrypted.
    secrets: Exclusive<BTreeSet<u64>>,
}

impl Feature for Encryption {
    fn fits(&self, shape: &Shape) -> bool {
        shape.is_closed
    }

    fn set_up(&self, actor: &mut Actor) {
        actor.swarm.has_encryption.set(true);
        let kind = actor.pick(&[Kind::Strong, Kind::Eventual]).unwrap();
        actor.create_bucket("safe", kind);
        actor.demand(&Request::patch("/-/buckets/safe?encryption=true"));
        if actor.chance(30) {
            let file = actor.swarm.new_folder("setup").join("setup.toml");
            fs::write(&file, "encryption = true\n").unwrap();
            let node = actor.node();
            actor.demand_command(&node, &format!("apply {}", file.display()));
        }
    }

    fn step(&self, actor: &mut Actor) {
        let node = actor.node();
        let bucket = actor.bucket(|bucket| bucket.kind != Kind::Transient);
        let is_safe = bucket.name == "safe";
        if !is_safe && actor.chance(10) {
            let is_on = actor.chance(50);
            if is_on {
                actor.swarm.encrypted_later.lock().insert(bucket.name);
            }
            let target = format!("/-/buckets/{}?encryption={is_on}", bucket.name);
            actor.send(&node, &Request::patch(&target));
            return;
        }

        let object = actor.object(&bucket, "");
        let body = actor.new_body(object.is_private);
        self.secrets.lock().insert(body.id);
        let request = Request::put(object.path()).body(body.bytes());
        if is_safe {
            let request = actor.either_api(request);
            actor.store(&node, &object, body, request);
        } else {
            let request = request.s3().header(HEADER, "AES256");
            let reply = actor.store(&node, &object, body, request);
            if reply.is_success() && reply.header(HEADER) != "AES256" {
                actor.fail(object.path(), "the answer does not confirm the encryption");
            }
        }
        if actor.chance(2) {
            self.search_disks(actor);
        }
    }

    fn check(&self, actor: &mut Actor) {
        self.search_disks(actor);
    }
}

impl Encryption {
    fn search_disks(&self, actor: &Actor) {
        let secrets = self.secrets.get();
        for node in actor.swarm.nodes.get() {
            for file in WalkDir::new(&node.folder).into_iter().flatten() {
                let bytes = fs::read(file.path()).unwrap_or_default();
                let mut ids =
                    memmem::find_iter(&bytes, "<body ").filter_map(|at| id_in(&bytes[at..]));
                if let Some(id) = ids.find(|id| secrets.contains(id)) {
                    let text = format!("the encrypted body {id} is in {:?}", file.file_name());
                    return actor.fail(&node.to_string(), text);
                }
            }
        }
    }
}
