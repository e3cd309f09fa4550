//! Fills the disks of a node with other people's data.

use crate::actor::Actor;
use crate::features::Feature;
use crate::model::Outage;

/// The size of a disk in bytes, of which a node keeps 1 GiB in reserve and 1 GiB for metadata.
pub(super) const SIZE: u64 = 100 << 30;
/// Its usual free space.
pub(super) const USUALLY_FREE: u64 = 80 << 30;

/// The free space in MiB at which a node refuses blocks, then records, then the log, and at which
/// every write fails. A node that lacks the log but still works has the most to get wrong.
const LEVELS: [u64; 6] = [1500, 800, 100, 100, 100, 0];

#[derive(Default)]
pub(crate) struct FullDisks;

impl Feature for FullDisks {
    fn step(&self, actor: &mut Actor) {
        let node = actor.any_node();
        let free = actor.pick(&LEVELS).unwrap();
        actor.begin_fault(format!("{node} has {free} MiB free"));
        let _outage = actor.outage(&node, Outage::Full);
        node.machine.set_space(SIZE, free << 20);
        // The others go on only if they are a majority, and the node then falls far behind.
        let longest = if actor.swarm.shape.nodes < 3 { 12 } else { 50 };
        actor.pause(longest / 2..=longest);
        node.machine.set_space(SIZE, USUALLY_FREE);
    }
}
