//! Remembers which nodes this node has recently gossiped with, so that the network map can show the
//! traffic.
//!
//! 1. An outgoing gossip call is recorded when its response arrives. An incoming call is recorded
//!    when its request arrives.
//! 2. Only the latest [`MAX_EXCHANGES`] calls are kept, so memory is bounded no matter how many
//!    nodes call.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use gossip_cdn_protocol::NodeId;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Most exchanges remembered: enough for two minutes, if each second this node starts one and
/// answers one.
const MAX_EXCHANGES: usize = 256;
/// How long an exchange is shown; the same as on a bootstrap node's map.
const RETENTION: Duration = Duration::from_secs(60);

/// The time of the last exchange for each pair of calling and called node.
#[derive(Debug, Clone, Default)]
pub(super) struct Exchanged(Arc<Mutex<BTreeMap<(NodeId, NodeId), Instant>>>);

impl Exchanged {
    /// Records that `from` has called `to`. Forgets the oldest exchange if there are too many.
    pub(super) fn note(&self, from: NodeId, to: NodeId) {
        let mut exchanges = self.0.lock();
        exchanges.insert((from, to), Instant::now());
        if exchanges.len() > MAX_EXCHANGES
            && let Some((&oldest, _)) = exchanges.iter().min_by_key(|(_, time)| **time)
        {
            exchanges.remove(&oldest);
        }
    }

    /// Returns the exchanges of the last minute: the calling node, the called node and the time.
    pub(super) fn recent(&self) -> Vec<(NodeId, NodeId, Instant)> {
        let exchanges = self.0.lock();
        exchanges
            .iter()
            .filter(|(_, time)| time.elapsed() < RETENTION)
            .map(|((from, to), time)| (*from, *to, *time))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_latest_exchanges_are_remembered_for_a_minute_and_no_more_than_there_is_room_for() {
        let exchanged = Exchanged::default();
        let me = NodeId::from_public_key(&[0; 32]);
        let caller = |number: usize| {
            let mut key = [1; 32];
            key[..8].copy_from_slice(&number.to_be_bytes());
            NodeId::from_public_key(&key)
        };
        for number in 0..MAX_EXCHANGES + 10 {
            exchanged.note(caller(number), me);
            tokio::time::advance(Duration::from_millis(10)).await;
        }
        let recent = exchanged.recent();
        assert_eq!(recent.len(), MAX_EXCHANGES);
        assert!((10..MAX_EXCHANGES + 10).all(|number| {
            recent
                .iter()
                .any(|(from, to, _)| (*from, *to) == (caller(number), me))
        }));
        tokio::time::advance(RETENTION).await;
        exchanged.note(me, caller(3));
        assert_eq!(
            exchanged
                .recent()
                .iter()
                .map(|(from, to, _)| (*from, *to))
                .collect::<Vec<_>>(),
            [(me, caller(3))]
        );
    }
}
