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
    /// A call that was made at `asked` has ended.
    pub(super) fn note(&mut self, peer: NodeId, asked: Instant, has_succeeded: bool, now: Instant) {
        if now.since(self.since) >= MEMORY {
            *self = Self {
                times: BTreeMap::new(),
                since: now,
            };
        }
        let took = now.since(asked);
        let average = |before: &Duration| {
            if *before < UNANSWERED {
                (*before * 3 + took) / 4
            } else {
                took
            }
        };
        self.times.insert(
            peer,
            if has_succeeded {
                self.times.get(&peer).map_or(took, average)
            } else {
                UNANSWERED
            },
        );
    }

    /// How long a peer takes. An unknown one counts as near, so that it is tried.
    pub(super) fn of(&self, peer: NodeId) -> Duration {
        self.times.get(&peer).copied().unwrap_or_default()
    }

    /// Whether the last call to a peer failed.
    pub(super) fn has_failed(&self, peer: NodeId) -> bool {
        self.of(peer) >= UNANSWERED
    }
}
