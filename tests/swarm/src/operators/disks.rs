//! Adds disks to running nodes, and empties and removes them.

use crate::actor::Actor;
use crate::features::Feature;

#[derive(Default)]
pub(crate) struct Disks;

impl Feature for Disks {
    fn step(&self, actor: &mut Actor) {
        let node = actor.node();
        let listed = actor.inspect(&node, "/-/disks");
        let Some(disks) = listed.as_object() else {
            return;
        };
        let paths = Vec::from_iter(disks.keys());
        if paths.len() < 2 {
            let path = actor.new_disk(&node);
            actor.command(&node, &format!("disk add {path}"));
            return;
        }
        let path = actor.pick(&paths).unwrap();
        if actor.command(&node, &format!("disk rm {path}")).is_success {
            // The command has said that the disk can be unmounted.
            std::fs::remove_dir_all(path).unwrap();
        }
    }
}
