//! Remembers which nodes have lately been slow to pin a piece, so that later writes avoid them.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::model::blocks::Block;
use crate::model::ids::NodeId;
use crate::model::time::Instant;
use crate::placement::transfer::SMALL;
use crate::store::Store;
use crate::writes::Context;
use crate::writes::round_trips::RoundTrips;

/// How long a node gets no large blocks after it has been slow with one.
const SLOW_FOR: Duration = Duration::from_secs(30);
/// A shard lags if it takes twice as long as all earlier shards of its block, and this much more.
const LAG: Duration = Duration::from_millis(25);
/// A node is slow when so many of its shards have lagged in a row. One busy moment is no reason to
/// give up on shards.
const MAX_LAGS: u32 = 3;

/// What the latest pushes have shown of each node.
#[derive(Debug, Default)]
pub(super) struct PeerHealth {
    /// How long the pins of small blocks take.
    pub(super) round_trips: RoundTrips,
    /// Until when each node is avoided for large blocks. A node behind a narrow link answers small
    /// calls in good time.
    slow_until: BTreeMap<NodeId, Instant>,
    /// How many of each node's latest shards have lagged, if its last one has.
    lags: BTreeMap<NodeId, u32>,
}

impl PeerHealth {
    /// Returns whether `node` is expected to pin a piece of `block` in the usual time.
    pub(super) fn is_healthy(
        &self,
        cx: &Context<'_, impl Store>,
        node: NodeId,
        block: Block,
    ) -> bool {
        let is_slow = block.size > SMALL
            && self
                .slow_until
                .get(&node)
                .is_some_and(|until| cx.now.instant < *until);
        is_reachable(cx, node) && !is_slow && !self.round_trips.has_failed(node)
    }

    /// Returns how long the pin of a small block usually takes at `node`.
    pub(super) fn round_trip(&self, node: NodeId) -> Duration {
        self.round_trips.average(node)
    }

    /// Notes that `node` has pinned a shard after `elapsed`, and marks the node as slow if
    /// [`MAX_LAGS`] of its shards in a row have lagged. `slowest_other` is the longest time that an
    /// earlier shard of the same block has taken.
    ///
    /// A write waits for all its shards, so a node that is never late can still hold up every
    /// upload.
    pub(super) fn on_shard_pinned(
        &mut self,
        node: NodeId,
        elapsed: Duration,
        slowest_other: Option<Duration>,
        now: Instant,
    ) {
        let allowance = LAG + self.round_trip(node);
        let has_lagged = slowest_other.is_some_and(|other| elapsed > 2 * other + allowance);
        if !has_lagged {
            self.lags.remove(&node);
            return;
        }
        let lags = self.lags.entry(node).or_default();
        *lags = MAX_LAGS.min(*lags + 1);
        if *lags == MAX_LAGS {
            self.on_slow(node, now);
        }
    }

    /// Notes that the push of a large block to `node` is late, or has timed out.
    pub(super) fn on_slow(&mut self, node: NodeId, now: Instant) {
        self.slow_until.retain(|_, until| now < *until);
        self.slow_until.insert(node, now + SLOW_FOR);
    }
}

/// Returns whether `node` is this node, or a live peer that has not failed a probe.
pub(super) fn is_reachable(cx: &Context<'_, impl Store>, node: NodeId) -> bool {
    node == cx.me() || cx.members.is_responsive(node)
}
