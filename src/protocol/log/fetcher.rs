//! Catch-up (state transfer): a node fetches the parts of the log that it lacks.
//!
//! A catch-up session first asks peers how far their logs reach ([`Known`]). It picks the peer with
//! the most decided slots (log positions) as its source, and breaks ties by the number of messages.
//! The node fetches the log from the source page by page, and moves to the next peer if the source
//! fails. It then fetches anything else that the other peers have.
//!
//! At startup, a session asks all voters. Later, a session asks a single peer that is found to be
//! ahead.
//!
//! 1. One session runs at a time, with one page request in flight. No page is requested while the
//!    disk is behind (backpressure).
//! 2. A page lists messages in the order in which the source delivered them, so they can be
//!    delivered immediately.
//! 3. If a page contains nothing new although the source has more, the next request restarts at the
//!    first entry that this node lacks. If that page contains nothing new either, the session stops
//!    using the source.
//! 4. A node is **synchronised** when it has everything that a quorum of voters reported. When the
//!    node has reason to suspect a gap in its log, for example after a restart, earlier reports no
//!    longer count and it asks again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::log::epoch::Epoch;
use crate::log::rpc::{Ask, Known, UpdateMe};
use crate::model::ids::NodeId;
use crate::model::time::Instant;

/// How long a session waits for peers to report how far their logs reach.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a node waits after its first session without a quorum. The wait doubles with each
/// further failure, up to [`MAX_BACKOFF`].
const INITIAL_BACKOFF: Duration = Duration::from_millis(100);
/// The longest wait between two sessions without a quorum.
const MAX_BACKOFF: Duration = Duration::from_secs(1);
/// After this many consecutive exchanges in which a peer's log differs, all senders are compared.
const MISMATCHES_BEFORE_FULL_COMPARISON: u32 = 3;
/// The value of `UpdateMe::from` that asks for the first entry that this node lacks.
const FIRST_MISSING: u64 = 0;

/// Identifies the catch-up session that an answer belongs to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SessionId(u64);

/// The peers that a session asks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FetchTarget {
    /// All voters, to find everything that a quorum has.
    AllVoters,
    /// One peer that may be ahead.
    Peer(NodeId),
}

/// The senders whose last messages two nodes compare.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SenderScope {
    All,
    /// Only those that have sent a message recently.
    Recent,
}

#[derive(Debug, Default)]
struct FetchSession {
    id: SessionId,
    asks_all_voters: bool,
    /// The peers that have not yet reported how far their logs reach.
    awaiting: BTreeSet<NodeId>,
    /// When to stop waiting for those peers.
    awaiting_until: Instant,
    /// The peers that count towards the quorum: they have reported, and have not failed since.
    answered: BTreeSet<NodeId>,
    /// The reports of the peers that may still have something new.
    sources: BTreeMap<NodeId, Known>,
    /// The peer from which pages are being fetched.
    source: Option<NodeId>,
    /// Where the source's next page begins; `None` while a request is in flight.
    next_page: Option<u64>,
    /// Whether the source's last page contained nothing new, although it announced another page.
    is_stalled: bool,
}

/// The state of this node's catch-up.
#[derive(Debug, Default)]
pub(super) struct LogFetcher {
    session: Option<FetchSession>,
    sessions_started: u64,
    is_synchronised: bool,
    /// When to ask all voters again.
    sync_at: Option<Instant>,
    /// How long this node waited after its last session, if that had no quorum.
    backoff: Duration,
    /// A peer that is ahead and has not been asked yet.
    peer_ahead: Option<NodeId>,
    /// For each peer, how many consecutive exchanges showed that its log differs.
    mismatches: BTreeMap<NodeId, u32>,
}

/// A request that a session has to send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FetchRequest {
    pub(super) to: NodeId,
    pub(super) ask: Ask,
    pub(super) session: SessionId,
}

/// Returns whether `theirs` has a slot or a causal message that `ours` lacks.
pub(super) fn is_ahead(theirs: &Known, ours: &Known) -> bool {
    if theirs.slot > ours.slot {
        return true;
    }
    theirs
        .senders
        .iter()
        .any(|(sender, their_last)| match ours.senders.get(sender) {
            Some(our_last) => their_last > our_last,
            None => true,
        })
}

/// Returns how many causal messages a node has delivered, according to its report.
fn message_count(report: &Known) -> u128 {
    report.senders.values().map(|last| u128::from(*last)).sum()
}

impl LogFetcher {
    pub(super) fn is_synchronised(&self) -> bool {
        self.is_synchronised
    }

    pub(super) fn has_session(&self) -> bool {
        self.session.is_some()
    }

    /// Returns whether a page request is in flight.
    pub(super) fn is_fetching(&self) -> bool {
        self.session.as_ref().is_some_and(FetchSession::is_fetching)
    }

    /// Schedules a session with all voters, because the log may have a gap.
    pub(super) fn require_sync(&mut self, now: Instant) {
        self.is_synchronised = false;
        self.sync_at.get_or_insert(now);
    }

    /// Notes that `peer` is ahead. It is asked as soon as no session is running.
    pub(super) fn on_ahead(&mut self, peer: NodeId) {
        self.peer_ahead = Some(peer);
    }

    /// Counts an exchange which showed that the log of `peer` differs, and returns which senders to
    /// compare with that peer. Returns `None`, and counts nothing, while a session is running.
    pub(super) fn on_differ(&mut self, peer: NodeId) -> Option<SenderScope> {
        if self.session.is_some() {
            return None;
        }
        let mismatches = self.mismatches.entry(peer).or_default();
        *mismatches += 1;
        if *mismatches < MISMATCHES_BEFORE_FULL_COMPARISON {
            return Some(SenderScope::Recent);
        }
        self.mismatches.remove(&peer);
        Some(SenderScope::All)
    }

    /// Notes that the log of `peer` equals this node's log.
    pub(super) fn on_equal(&mut self, peer: NodeId) {
        self.mismatches.remove(&peer);
    }

    /// Starts a session. Returns the requests that ask `peers` how far their logs reach.
    pub(super) fn begin(
        &mut self,
        peers: BTreeSet<NodeId>,
        target: FetchTarget,
        ours: &Known,
        now: Instant,
    ) -> Vec<FetchRequest> {
        self.sessions_started += 1;
        let id = SessionId(self.sessions_started);
        let requests = peers
            .iter()
            .map(|peer| FetchRequest {
                to: *peer,
                ask: Ask::Versions(ours.clone()),
                session: id,
            })
            .collect();

        let asks_all_voters = target == FetchTarget::AllVoters;
        if asks_all_voters {
            self.sync_at = None;
        }
        self.session = Some(FetchSession {
            id,
            asks_all_voters,
            awaiting: peers,
            awaiting_until: now + SOURCE_TIMEOUT,
            ..FetchSession::default()
        });
        requests
    }

    /// Returns the target of the session that should start now, if there is one.
    pub(super) fn take_due_target(&mut self, now: Instant) -> Option<FetchTarget> {
        if self.session.is_some() {
            return None;
        }
        if self.sync_at.is_some_and(|at| at <= now) {
            return Some(FetchTarget::AllVoters);
        }
        self.peer_ahead.take().map(FetchTarget::Peer)
    }

    /// Returns the running session if it has this id. Answers to earlier sessions are ignored.
    fn running_session(&mut self, id: SessionId) -> Option<&mut FetchSession> {
        self.session.as_mut().filter(|session| session.id == id)
    }

    /// Records a peer's report of how far its log reaches. `None` means that the call failed.
    pub(super) fn on_versions(&mut self, id: SessionId, from: NodeId, report: Option<Known>) {
        let Some(session) = self.running_session(id) else {
            return;
        };
        session.awaiting.remove(&from);
        if let Some(report) = report {
            session.answered.insert(from);
            session.sources.insert(from, report);
        }
    }

    /// Records that a page from the source has been applied. `next_page` is where the following
    /// page begins, or `None` after the last page.
    pub(super) fn on_page(
        &mut self,
        id: SessionId,
        from: NodeId,
        next_page: Option<u64>,
        made_progress: bool,
    ) {
        let Some(session) = self.running_session(id) else {
            return;
        };
        if session.source != Some(from) {
            return;
        }

        let was_stalled = session.is_stalled;
        session.is_stalled = !made_progress && next_page.is_some();
        if next_page.is_none() {
            // The source has sent everything that it reported. If some of it cannot be delivered
            // yet, it depends on something that this source did not report.
            session.next_page = None;
            session.source = None;
            session.sources.remove(&from);
        } else if made_progress {
            session.next_page = next_page;
        } else if was_stalled {
            // Two useless pages in a row: this source might go on forever.
            self.on_page_failed(id, from);
        } else {
            // One useless page: start again at the first entry that this node lacks.
            session.next_page = Some(FIRST_MISSING);
        }
    }

    /// Drops a source that sent no usable page, so that the session moves to the next source.
    pub(super) fn on_page_failed(&mut self, id: SessionId, from: NodeId) {
        let Some(session) = self.running_session(id) else {
            return;
        };
        if session.source != Some(from) {
            return;
        }
        session.sources.remove(&from);
        session.source = None;
        // This node does not have what the source had, so the source's answer does not count.
        session.answered.remove(&from);
    }

    /// Returns the next page request, or `None` if the session has to wait for an answer. Also
    /// returns `None`, and ends the session, when no source has anything new.
    pub(super) fn proceed(
        &mut self,
        me: NodeId,
        epoch: &Epoch,
        ours: &Known,
        now: Instant,
    ) -> Option<FetchRequest> {
        let session = self.session.as_mut()?;
        if session.awaiting_until <= now {
            session.awaiting.clear();
        }
        if !session.awaiting.is_empty() || session.is_fetching() {
            return None;
        }

        // Continue with the current source.
        let next_page = session.next_page.take();
        if let Some(source) = session.source
            && let Some(from) = next_page
        {
            return session.page_request(source, from, ours);
        }

        // Otherwise switch to the source that is furthest ahead.
        session.sources.retain(|_, theirs| is_ahead(theirs, ours));
        let furthest = session
            .sources
            .iter()
            .max_by_key(|(_, theirs)| (theirs.slot, message_count(theirs)));
        let Some((&source, _)) = furthest else {
            self.end_session(me, epoch, now);
            return None;
        };
        session.source = Some(source);
        session.is_stalled = false;
        session.page_request(source, FIRST_MISSING, ours)
    }

    /// Ends the session. If it asked all voters, this node is now synchronised, or else schedules
    /// another attempt.
    fn end_session(&mut self, me: NodeId, epoch: &Epoch, now: Instant) {
        let Some(session) = self.session.take() else {
            return;
        };
        if !session.asks_all_voters {
            return;
        }

        let mut answered = session.answered;
        answered.insert(me);
        // If a gap was suspected during the session, the answers may be out of date.
        let needs_another_sync = self.sync_at.is_some();
        if epoch.is_majority(&answered) && !needs_another_sync {
            self.is_synchronised = true;
            self.backoff = Duration::ZERO;
        } else {
            self.backoff = (self.backoff * 2).clamp(INITIAL_BACKOFF, MAX_BACKOFF);
            self.sync_at = Some(now + self.backoff);
        }
    }

    /// Returns when to call [`Self::proceed`] or [`Self::take_due_target`].
    pub(super) fn deadline(&self) -> Option<Instant> {
        match &self.session {
            // The session has all reports that it awaited, and now advances only on answers.
            Some(session) if session.awaiting.is_empty() => None,
            Some(session) => Some(session.awaiting_until),
            None => self.sync_at,
        }
    }

    /// Asserts the invariants.
    pub(super) fn check(&self) {
        assert!(
            !self.is_synchronised || self.sync_at.is_none(),
            "a synchronised node must have no catch-up scheduled"
        );
    }
}

impl FetchSession {
    fn is_fetching(&self) -> bool {
        self.source.is_some() && self.next_page.is_none()
    }

    /// Builds the request for the page of `source` that begins at index `from`. The request lists
    /// only the senders of which the source has more messages than this node.
    fn page_request(&self, source: NodeId, from: u64, ours: &Known) -> Option<FetchRequest> {
        let theirs = self.sources.get(&source)?;
        let mut senders = BTreeMap::new();
        for (sender, their_last) in &theirs.senders {
            let our_last = ours.senders.get(sender).copied().unwrap_or(0);
            if our_last < *their_last {
                senders.insert(*sender, our_last);
            }
        }
        Some(FetchRequest {
            to: source,
            ask: Ask::UpdateMe(UpdateMe {
                slot: ours.slot,
                senders,
                from,
            }),
            session: self.id,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::fixture::node;

    /// How many pages the node fetches, up to `most`, from a source that always announces another
    /// one.
    fn pages(brings: impl Fn(u32) -> bool, most: u32) -> u32 {
        let mut fetcher = LogFetcher::default();
        let now = Instant(0);
        let epoch = Epoch {
            number: 1,
            voters: [1, 2].map(node).into(),
        };
        let ours = Known::default();
        let theirs = Known {
            slot: 1 << 40,
            ..Known::default()
        };
        let question = fetcher
            .begin([node(2)].into(), FetchTarget::AllVoters, &ours, now)
            .remove(0);
        fetcher.on_versions(question.session, node(2), Some(theirs));
        let mut page = 0;
        while page < most && fetcher.proceed(node(1), &epoch, &ours, now).is_some() {
            fetcher.on_page(
                question.session,
                node(2),
                Some(u64::from(page) + 1),
                brings(page),
            );
            page += 1;
        }
        fetcher.check();
        assert!(
            page == most || !fetcher.is_synchronised(),
            "its word counts for nothing"
        );
        page
    }

    #[test]
    fn a_source_that_goes_on_and_brings_nothing_is_left() {
        assert_eq!(pages(|_| true, 1000), 1000);
        assert_eq!(
            pages(|page| page % 2 == 0, 1000),
            1000,
            "there was a gap in what was lacking"
        );
        assert_eq!(pages(|page| page < 10, 1000), 12);
    }
}
