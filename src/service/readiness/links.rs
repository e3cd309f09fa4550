//! Finds links that pass small messages and drop large ones, as after a wrong MTU (a *black hole*,
//! RFC 2923).
//!
//! Probes and votes are small, so the members at both ends of such a link look healthy, while every
//! transfer fails.
//!
//! 1. A node tests its links when its members have changed, and while it has uploads or transfers.
//!    An idle one sends nothing.
//! 2. A link is stalled if a large echo fails twice, and a small one succeeds after each. So a peer
//!    that is dead, hangs or is busy does not count.
//! 3. While a link is stalled, the tests go on, so the node recovers by itself.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{LocalBoxFuture, join_all};
use gossip_cdn_protocol::calls::Target;
use gossip_cdn_protocol::io::CallError;
use gossip_cdn_runtime::peers;
use parking_lot::Mutex;

use crate::jobs::rank;
use crate::{Error, Service};

/// The pause between two rounds of tests.
const INTERVAL: Duration = Duration::from_secs(5);
/// Bytes of a large echo: more than a jumbo frame holds.
const LARGE: usize = 10_000;
/// Most links that one round tests.
const MAX_TESTED: usize = 8;

/// The result of the latest round. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Links(Arc<Mutex<Round>>);

#[derive(Debug, Default)]
struct Round {
    /// The addresses of the members whose links are stalled.
    stalled: Vec<String>,
    /// Whether any link has passed a large echo.
    has_working: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Link {
    Working,
    Stalled,
    Unknown,
}

impl Links {
    /// The addresses of the members whose links are stalled.
    pub(crate) fn stalled(&self) -> Vec<String> {
        self.0.lock().stalled.clone()
    }

    /// Whether the links to all members that answer are stalled. A single link does not tell at
    /// which end the fault is, and would make both unready.
    pub(super) fn are_all_stalled(&self) -> bool {
        let round = self.0.lock();
        round.stalled.len() > 1 && !round.has_working
    }
}

impl Service {
    /// Runs the job that tests the links, until the node stops.
    pub fn watch_links(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(self.watch_links_unboxed())
    }

    async fn watch_links_unboxed(&self) {
        let mut tested = None;
        loop {
            tokio::time::sleep(INTERVAL).await;
            let Ok(status) = self.driver.status().await else {
                continue;
            };
            let activity = Some((
                status.live_members,
                status.counters.fetches,
                self.blobs.counts.admitted.get(),
            ));
            if (std::mem::replace(&mut tested, activity) != activity
                || !self.links.stalled().is_empty())
                && let Ok(round) = self.test_links().await
            {
                let earlier = std::mem::replace(&mut *self.links.0.lock(), round).stalled;
                for address in self
                    .links
                    .stalled()
                    .iter()
                    .filter(|address| !earlier.contains(address))
                {
                    tracing::warn!(
                        address,
                        "the link to a member passes small messages, but drops large ones; check \
                         its MTU"
                    );
                }
            }
        }
    }

    async fn test_links(&self) -> Result<Round, Error> {
        let draw = format!("links {:?}", self.uptime());
        let chosen = self.driver.look(move |node, _| {
            let members = node.membership();
            let mut live = Vec::from_iter(
                members
                    .others()
                    .map(|(member, _)| member.id)
                    .filter(|id| members.is_live(*id)),
            );
            live.retain(|id| members.trusts(*id) && members.has_met(*id));
            live.sort_by_cached_key(|id| rank(&draw, *id));
            Vec::from_iter(
                live.into_iter()
                    .filter_map(|id| members.target(id))
                    .take(MAX_TESTED),
            )
        });
        let targets = chosen.await?;
        let links = join_all(targets.iter().map(|target| self.test_link(target))).await;
        let stalled = targets
            .iter()
            .zip(&links)
            .filter(|(_, link)| **link == Link::Stalled)
            .map(|(target, _)| target.address.clone());
        let mut stalled = Vec::from_iter(stalled);
        stalled.sort_unstable();
        Ok(Round {
            stalled,
            has_working: links.contains(&Link::Working),
        })
    }

    async fn test_link(&self, target: &Target) -> Link {
        let head = peers::head(&self.store, &self.settings.cluster);
        let echo = |bytes| self.peers.echo(&head, target, bytes);
        // A busy node has at least received the large message.
        let passes = async || matches!(echo(LARGE).await, Ok(()) | Err(CallError::Busy));
        if passes().await {
            Link::Working
        } else if echo(0).await.is_err() {
            Link::Unknown
        } else if passes().await {
            Link::Working
        } else if echo(0).await.is_ok() {
            Link::Stalled
        } else {
            Link::Unknown
        }
    }
}
