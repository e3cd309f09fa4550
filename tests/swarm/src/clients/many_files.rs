//! Uploads many small files, which nobody ever replaces.
//!
//! The shared keys are overwritten so often that a later write would hide the loss of an earlier
//! one. These files also fill the journals, so that checkpoints happen among the faults.

use std::sync::Arc;

use rand::RngExt as _;

use crate::actor::Actor;
use crate::body::INLINE;
use crate::exclusive::Exclusive;
use crate::features::Feature;
use crate::objects::{Kind, Object};
use crate::plan::Shape;
use crate::request::Request;

/// The most files of a run. Together they are larger than half of a journal.
const MAX_FILES: usize = 180;
const FILES_PER_STEP: usize = 12;

#[derive(Default)]
pub(crate) struct ManyFiles(Exclusive<Vec<Arc<Object>>>);

impl Feature for ManyFiles {
    /// In a larger network they take much longer, and the other nodes hide what one has lost.
    fn fits(&self, shape: &Shape) -> bool {
        shape.nodes <= 3
    }

    fn step(&self, actor: &mut Actor) {
        let node = actor.node();
        let files = self.0.get();
        if files.len() >= MAX_FILES {
            let file = actor.pick(&files).unwrap();
            actor.download(&node, &file);
            return;
        }

        let bucket = actor.bucket(|bucket| bucket.kind != Kind::Transient);
        for _ in 0..FILES_PER_STEP {
            let mut body = actor.new_body(true);
            body.size = actor.random.random_range(INLINE * 3 / 4..INLINE);
            // This folder comes last, so the first page of a listing still has the shared keys.
            let path = format!("/{}/work/{}", bucket.name, body.id);
            let file = Object::new(path, bucket.kind != Kind::Eventual, true);
            self.0.lock().push(Arc::clone(&file));
            let request = actor.either_api(Request::put(file.path()).body(body.bytes()));
            if !actor.store(&node, &file, body, request).is_success() {
                return;
            }
        }
    }

    fn check(&self, actor: &mut Actor) {
        for file in self.0.get() {
            actor.check_object(&file);
        }
    }
}
