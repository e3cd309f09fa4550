//! Lets disks fail their reads for a while, at one node or at many. No stored byte changes, so
//! nothing may be lost.

use rand::RngExt as _;
use rand::seq::SliceRandom as _;

use crate::actor::Actor;
use crate::features::Feature;
use crate::model::Outage;
use crate::request::Request;

#[derive(Default)]
pub(crate) struct ReadErrors;

impl Feature for ReadErrors {
    fn step(&self, actor: &mut Actor) {
        let mut nodes = actor.swarm.nodes.get();
        nodes.shuffle(&mut actor.random);
        nodes.truncate(actor.random.random_range(1..=nodes.len()));
        // If only the files of blocks fail, the nodes go on working, and act on the errors.
        let spares_database = actor.chance(70);

        let mut outages = Vec::new();
        for node in &nodes {
            outages.push(actor.outage(node, Outage::Unreadable));
            if spares_database {
                actor.begin_fault(format!("{node} cannot read its blocks"));
                for folder in node.block_folders() {
                    node.machine.fail_reads(&folder);
                }
            } else {
                actor.begin_fault(format!("{node} cannot read its disks"));
                node.machine.fail_reads(&node.folder);
            }
        }
        if actor.chance(30) {
            // A scrub meets the errors at every file.
            for node in &nodes {
                actor.probe(node, &Request::post("/-/scrub").by(node.admin()));
            }
        }
        actor.download_some();
        actor.pause(2..=10);
        for node in &nodes {
            node.machine.repair_disks();
        }
    }
}
