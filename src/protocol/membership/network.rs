//! Implements [`Network`], through which the replicated log sees the members.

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

    /// Returns how long a voter that will not come back keeps its vote, or `None` for a voter that
    /// may come back.
    fn vacated_after(&self, node: NodeId) -> Option<Duration> {
        if self.vacating.contains(&node) {
            return Some(Duration::ZERO);
        }
        let Some(member) = self.member(node) else {
            // An unknown voter is given up only in a closed network.
            return self.is_closed().then_some(STRANGER_GRACE);
        };
        if member.state != MemberState::Forgotten {
            return None;
        }
        // An expelled member cannot come back, and a replaced member will not.
        if member.is_expelled() || self.is_replaced(member) {
            Some(Duration::ZERO)
        } else {
            Some(VOTER_GRACE)
        }
    }

    fn has_met(&self, node: NodeId) -> bool {
        Self::has_met(self, node) && self.trusts(node)
    }

    fn is_hidden(&self, node: NodeId) -> bool {
        Self::is_hidden(self, node)
    }

    fn has_left(&self, node: NodeId) -> bool {
        self.member(node)
            .is_some_and(|member| member.state == MemberState::Left)
    }

    fn is_draining(&self, node: NodeId) -> bool {
        self.draining.contains(&node)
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

    fn next(&self, n: usize) -> Vec<NodeId> {
        self.live.successors(self.me.id, n)
    }
}
