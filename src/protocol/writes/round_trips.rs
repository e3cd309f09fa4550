//! Remembers how long peers took to answer, so that the nearest ones are asked first.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::model::ids::NodeId;
use crate::model::time::Instant;

/// All times are forgotten this often, so that a peer that was slow once gets another chance.
const MEMORY: Duration = Duration::from_secs(30);
/// The time that a failed call counts as.
const UNANSWERED: Duration = Duration::from_secs(10);

/// A moving average for each peer that was called lately.
#[derive(Debug, Default)]
pub(super) struct RoundTrips {
    times: BTreeMap<NodeId, Duration>,
    since: Instant,
}

impl RoundTrips {
    /// Records the duration of a call to `peer` that was made at `asked_at` and has just ended.
    pub(super) fn record(
        &mut self,
        peer: NodeId,
        asked_at: Instant,
        has_succeeded: bool,
        now: Instant,
    ) {
        if now.since(self.since) >= MEMORY {
            self.times.clear();
            self.since = now;
        }
        let elapsed = now.since(asked_at);
        let average = match self.times.get(&peer) {
            _ if !has_succeeded => UNANSWERED,
            Some(&previous) if previous < UNANSWERED => (previous * 3 + elapsed) / 4,
            // The average starts again after a failure.
            Some(_) | None => elapsed,
        };
        self.times.insert(peer, average);
    }

    /// Returns how long a peer usually takes. An unknown peer counts as near, so that it is tried.
    pub(super) fn average(&self, peer: NodeId) -> Duration {
        self.times.get(&peer).copied().unwrap_or_default()
    }

    /// Whether the last call to a peer failed.
    pub(super) fn has_failed(&self, peer: NodeId) -> bool {
        self.average(peer) >= UNANSWERED
    }
}
