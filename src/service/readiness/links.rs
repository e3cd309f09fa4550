//! Finds links on which probes and votes pass, while transfers fail. The members at both ends of
//! such a link look healthy.
//!
//! 1. A node tests its links when its members have changed, and while it has uploads or transfers.
//!    An idle one sends nothing.
//! 2. A link is *stalled* if it drops large messages, as after a wrong MTU (a *black hole*, RFC
//!    2923): a large echo fails twice, and a small one succeeds after each. So a peer that is dead,
//!    hangs or is busy does not count.
//! 3. Probes use connections that are open already. A node *cannot connect* if a new connection
//!    fails to every tested member, in two rounds in a row, while some answer its probes.
//! 4. After a bad round the tests go on, so the node recovers by itself.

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
/// The maximum number of links that one round tests.
const MAX_TESTED: usize = 8;
/// After so many rounds without a new connection, the node counts as unable to connect. After one,
/// the other members may just have died.
const FAILED_ROUNDS: u32 = 2;

/// The result of the latest round. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Links(Arc<Mutex<Round>>);

/// The result of testing the links once.
#[derive(Debug, Default)]
struct Round {
    /// The addresses of the members whose links are stalled.
    stalled: Vec<String>,
    /// Whether any link has passed a large echo.
    has_working: bool,
    /// In how many rounds in a row, up to this one, no new connection could be opened.
    rounds_without_connection: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Link {
    Working,
    Stalled,
    Unknown,
}

impl Links {
    /// Stores the result of a round, and logs each link that has become stalled.
    fn update(&self, round: Round) {
        let previous = std::mem::replace(&mut *self.0.lock(), round);
        let could_connect = previous.rounds_without_connection < FAILED_ROUNDS;
        if could_connect && self.cannot_connect() {
            tracing::warn!(
                "cannot open new connections to the other members, although the open ones work; \
                 check the firewall, DNS and the limit on open files"
            );
        }
        for address in self.stalled() {
            if !previous.stalled.contains(&address) {
                tracing::warn!(
                    address,
                    "the link to a member passes small messages, but drops large ones; check its \
                     MTU"
                );
            }
        }
    }

    /// Returns the addresses of the members whose links are stalled.
    pub(crate) fn stalled(&self) -> Vec<String> {
        self.0.lock().stalled.clone()
    }

    /// Returns whether this node cannot open a connection to any member that answers its probes.
    pub(super) fn cannot_connect(&self) -> bool {
        self.0.lock().rounds_without_connection >= FAILED_ROUNDS
    }

    /// Returns whether the latest round has found no fault.
    fn are_fine(&self) -> bool {
        let round = self.0.lock();
        round.stalled.is_empty() && round.rounds_without_connection == 0
    }

    /// Returns whether at least two links are stalled, and none works. A single stalled link does
    /// not show which end is at fault, and would make both nodes unready.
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

    /// Tests the links to other members every [`INTERVAL`], unless the node is idle. Never returns.
    async fn watch_links_unboxed(&self) {
        let mut last_activity = None;
        loop {
            tokio::time::sleep(INTERVAL).await;
            let Ok(status) = self.driver.status().await else {
                continue;
            };

            // An idle node sends nothing, so links are tested only if one of these numbers has
            // changed, or the last round has found a fault.
            let uploads = self.blobs.counts.admitted.get();
            let activity = Some((status.live_members, status.counters.fetches, uploads));
            if activity == last_activity && self.links.are_fine() {
                continue;
            }
            last_activity = activity;

            if let Ok(round) = self.test_links().await {
                self.links.update(round);
            }
        }
    }

    /// Tests the links to some of the members, all at once.
    async fn test_links(&self) -> Result<Round, Error> {
        let targets = self.members_to_test().await?;
        let links = join_all(targets.iter().map(|target| self.test_link(target))).await;

        let mut round = Round::default();
        for (target, link) in targets.iter().zip(links) {
            match link {
                Link::Working => round.has_working = true,
                Link::Stalled => round.stalled.push(target.address.clone()),
                Link::Unknown => {}
            }
        }
        round.stalled.sort_unstable();
        if self.fails_to_connect(&targets).await? {
            let earlier = self.links.0.lock().rounds_without_connection;
            round.rounds_without_connection = earlier.saturating_add(1);
        }
        Ok(round)
    }

    /// Returns whether no new connection to any of the `targets` can be opened, although some of
    /// them answer this node's probes.
    async fn fails_to_connect(&self, targets: &[Target]) -> Result<bool, Error> {
        for target in targets {
            if self.peers.can_connect(self.id(), target).await {
                return Ok(false);
            }
        }
        let ids: Vec<_> = targets.iter().filter_map(|target| target.id).collect();
        let is_any_probed = self
            .driver
            .look(move |node, _| ids.iter().any(|id| node.membership().is_responsive(*id)));
        Ok(is_any_probed.await?)
    }

    /// Picks at most [`MAX_TESTED`] of the live, trusted members that this node has met.
    async fn members_to_test(&self) -> Result<Vec<Target>, Error> {
        // Hashing with the uptime shuffles the members differently in each round.
        let salt = format!("links {:?}", self.uptime());
        let targets = self.driver.look(move |node, _| {
            let members = node.membership();
            let mut ids: Vec<_> = members
                .others()
                .map(|(member, _)| member.id)
                .filter(|&id| members.is_live(id) && members.trusts(id) && members.has_met(id))
                .collect();
            ids.sort_by_cached_key(|id| rank(&salt, *id));
            ids.into_iter()
                .filter_map(|id| members.target(id))
                .take(MAX_TESTED)
                .collect()
        });
        Ok(targets.await?)
    }

    /// Tests the link to one member. It counts as stalled if a large echo fails twice, and a small
    /// one succeeds after each failure.
    async fn test_link(&self, target: &Target) -> Link {
        let head = peers::head(&self.store, &self.settings.cluster);
        for _ in 0..2 {
            // A busy node has at least received the large message.
            let large_echo = self.peers.echo(&head, target, LARGE).await;
            if matches!(large_echo, Ok(()) | Err(CallError::Busy)) {
                return Link::Working;
            }
            // If a small echo fails too, the cause is not the size.
            let small_echo = self.peers.echo(&head, target, 0).await;
            if small_echo.is_err() {
                return Link::Unknown;
            }
        }
        Link::Stalled
    }
}
