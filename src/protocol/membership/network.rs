//! The view of the members that the log gets.

use std::time::Duration;

use rand::rngs::ChaCha8Rng;

use super::Membership;
use crate::log::reconfiguration::VOTER_GRACE;
use crate::log::replica::Network;
use crate::model::ids::NodeId;
use crate::model::member::MemberState;

/// A voter of a closed network that is no member loses its vote after this time. Either it was
/// admitted only by a secret that has been replaced, or its claim is on its way, which takes less
/// time.
const STRANGER_GRACE: Duration = Duration::from_secs(5);

impl Network for Membership {
    fn is_live(&self, node: NodeId) -> bool {
        Self::is_live(self, node)
    }

    fn vacated_after(&self, node: NodeId) -> Option<Duration> {
        if self.vacating.contains(&node) {
            return Some(Duration::ZERO);
        }
        let Some(member) = self.member(node) else {
            return self.me.proof.is_some().then_some(STRANGER_GRACE);
        };
        // One that was expelled cannot come back, and one that was replaced will not.
        let grace = || {
            if member.is_expelled() || self.is_replaced(member) {
                Duration::ZERO
            } else {
                VOTER_GRACE
            }
        };
        (member.state == MemberState::Forgotten).then(grace)
    }

    fn has_met(&self, node: NodeId) -> bool {
        Self::has_met(self, node) && self.trusts(node)
    }

    fn is_hidden(&self, node: NodeId) -> bool {
        Self::is_hidden(self, node)
    }

    fn zone(&self, node: NodeId) -> Option<&str> {
        self.zones.get(&node).map(String::as_str)
    }

    fn account(&self, node: NodeId) -> NodeId {
        Self::account(self, node)
    }

    fn few(&self, n: usize, rng: &mut ChaCha8Rng) -> Vec<NodeId> {
        self.pick_some(n, &[], rng)
    }

    fn all(&self, most: usize) -> Option<Vec<NodeId>> {
        (self.met_count() <= most).then(|| self.acquaintance.met().ids().collect())
    }

    /// As `live` chooses them.
    fn next(&self, n: usize) -> Vec<NodeId> {
        self.live.successors(self.me.id, n)
    }
}
