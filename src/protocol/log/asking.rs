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

/// How long a session waits for nodes to say how far they are.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a node waits after its first session without a majority. The wait doubles with each
/// further one in a row, up to [`MAX_BACKOFF`].
const INITIAL_BACKOFF: Duration = Duration::from_millis(100);
/// The longest such wait.
const MAX_BACKOFF: Duration = Duration::from_secs(1);
/// After this many exchanges in a row in which the same node's log differs, all senders are
/// compared.
const STRIKES: u32 = 3;

/// Identifies the session that an answer belongs to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SessionId(u64);

#[derive(Debug, Default)]
struct CatchUp {
    id: SessionId,
    /// Whether the session asks all voters, to find everything that a majority has.
    general: bool,
    awaiting: BTreeSet<NodeId>,
    answered: BTreeSet<NodeId>,
    /// How far each node is that may still have something new.
    sources: BTreeMap<NodeId, Known>,
    source: Option<NodeId>,
    /// Where the source's next page begins; `None` while a request is under way.
    next: Option<u64>,
    /// Whether its last page brought nothing new.
    idle: bool,
    until: Instant,
}

#[derive(Debug, Default)]
pub(super) struct Asking {
    session: Option<CatchUp>,
    sessions: u64,
    synchronised: bool,
    /// When to ask all voters again.
    general_at: Option<Instant>,
    /// How long this node waited after its last session, if that had no majority.
    pause: Duration,
    /// A node that is ahead and was not asked yet.
    ahead: Option<NodeId>,
    /// For each node, how many exchanges in a row showed that its log differs.
    strikes: BTreeMap<NodeId, u32>,
}

/// The next question to send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct LogQuestion {
    pub(super) to: NodeId,
    pub(super) ask: Ask,
    pub(super) session: SessionId,
}

/// Whether this node lacks something that another one has.
pub(super) fn lacks(theirs: &Known, ours: &Known) -> bool {
    let is_later =
        |(sender, last): (&NodeId, &u64)| ours.senders.get(sender).is_none_or(|ours| ours < last);
    theirs.slot > ours.slot || theirs.senders.iter().any(is_later)
}

impl Asking {
    pub(super) fn is_synchronised(&self) -> bool {
        self.synchronised
    }

    pub(super) fn is_busy(&self) -> bool {
        self.session.is_some()
    }

    /// Whether a page request is under way.
    pub(super) fn is_fetching(&self) -> bool {
        self.session
            .as_ref()
            .is_some_and(|session| session.source.is_some() && session.next.is_none())
    }

    /// The log may have a gap: the node has to ask all voters.
    pub(super) fn doubt(&mut self, now: Instant) {
        self.synchronised = false;
        self.general_at.get_or_insert(now);
    }

    /// That node has more. It is asked at once, or when the present session has ended.
    pub(super) fn on_ahead(&mut self, node: NodeId) {
        self.ahead = Some(node);
    }

    /// That node's log differs from this one. Returns whether to compare all senders with it, or
    /// `None` if a session is under way and the node is not asked now.
    pub(super) fn on_differ(&mut self, node: NodeId) -> Option<bool> {
        if self.session.is_some() {
            return None;
        }
        let strikes = self.strikes.entry(node).or_default();
        *strikes += 1;
        let full = *strikes >= STRIKES;
        if full {
            self.strikes.remove(&node);
        }
        Some(full)
    }

    /// That node's log is the same as this one.
    pub(super) fn on_equal(&mut self, node: NodeId) {
        self.strikes.remove(&node);
    }

    /// Starts a session: asks those nodes how far they are.
    pub(super) fn begin(
        &mut self,
        nodes: BTreeSet<NodeId>,
        general: bool,
        ours: &Known,
        now: Instant,
    ) -> Vec<LogQuestion> {
        self.sessions += 1;
        let id = SessionId(self.sessions);
        let questions = nodes
            .iter()
            .map(|node| LogQuestion {
                to: *node,
                ask: Ask::Versions(ours.clone()),
                session: id,
            })
            .collect();
        if general {
            self.general_at = None;
        }
        self.session = Some(CatchUp {
            id,
            general,
            awaiting: nodes,
            until: now + SOURCE_TIMEOUT,
            ..CatchUp::default()
        });
        questions
    }

    /// The nodes to ask now, if a session is due: `Some(None)` means all voters, `Some(Some(node))`
    /// one node.
    pub(super) fn due(&mut self, now: Instant) -> Option<Option<NodeId>> {
        if self.session.is_some() {
            return None;
        }
        if self.general_at.is_some_and(|at| at <= now) {
            return Some(None);
        }
        self.ahead.take().map(Some)
    }

    fn current(&mut self, id: SessionId) -> Option<&mut CatchUp> {
        self.session.as_mut().filter(|session| session.id == id)
    }

    /// A node said how far it is, or did not answer.
    pub(super) fn on_versions(&mut self, id: SessionId, from: NodeId, known: Option<Known>) {
        let Some(session) = self.current(id) else {
            return;
        };
        session.awaiting.remove(&from);
        if let Some(known) = known {
            session.answered.insert(from);
            session.sources.insert(from, known);
        }
    }

    /// A page was taken. `next` is where the following page begins; `moved` says whether this one
    /// brought anything new.
    pub(super) fn on_page(&mut self, id: SessionId, from: NodeId, next: Option<u64>, moved: bool) {
        let Some(session) = self
            .current(id)
            .filter(|session| session.source == Some(from))
        else {
            return;
        };
        let was_idle = std::mem::replace(&mut session.idle, !moved && next.is_some());
        if session.idle && was_idle {
            return self.on_page_failed(id, from);
        }
        session.next = next.map(|next| if moved { next } else { 0 });
        // The source has sent everything that it reported. If some of it cannot be delivered yet,
        // it waits for something that this source did not report.
        if next.is_none() {
            session.source = None;
            session.sources.remove(&from);
        }
    }

    /// A source sent no page, so the next one is asked.
    pub(super) fn on_page_failed(&mut self, id: SessionId, from: NodeId) {
        let Some(session) = self
            .current(id)
            .filter(|session| session.source == Some(from))
        else {
            return;
        };
        session.sources.remove(&from);
        session.source = None;
        // This node does not have what the source had, so the source's answer does not count.
        session.answered.remove(&from);
    }

    /// The next page to request, if there is one. Ends the session when there is nothing more to
    /// ask.
    pub(super) fn proceed(
        &mut self,
        me: NodeId,
        epoch: &Epoch,
        ours: &Known,
        now: Instant,
    ) -> Option<LogQuestion> {
        let session = self.session.as_mut()?;
        if session.until <= now {
            session.awaiting.clear();
        }
        if !session.awaiting.is_empty() || session.source.is_some() && session.next.is_none() {
            return None;
        }
        if let (Some(source), Some(from)) = (session.source, session.next.take()) {
            return session.page(source, from, ours);
        }
        session.sources.retain(|_, theirs| lacks(theirs, ours));
        let messages = |theirs: &Known| {
            theirs
                .senders
                .values()
                .map(|last| u128::from(*last))
                .sum::<u128>()
        };
        let best = session
            .sources
            .iter()
            .max_by_key(|(_, theirs)| (theirs.slot, messages(theirs)));
        match best.map(|(node, _)| *node) {
            Some(source) => {
                (session.source, session.idle) = (Some(source), false);
                session.page(source, 0, ours)
            }
            None => {
                self.end(me, epoch, now);
                None
            }
        }
    }

    fn end(&mut self, me: NodeId, epoch: &Epoch, now: Instant) {
        let Some(session) = self.session.take().filter(|session| session.general) else {
            return;
        };
        let mut answered = session.answered;
        answered.insert(me);
        if epoch.is_majority(&answered) && self.general_at.is_none() {
            (self.synchronised, self.pause) = (true, Duration::ZERO);
        } else {
            self.pause = (self.pause * 2).clamp(INITIAL_BACKOFF, MAX_BACKOFF);
            self.general_at = Some(now + self.pause);
        }
    }

    /// When to call [`Self::proceed`] or [`Self::due`].
    pub(super) fn deadline(&self) -> Option<Instant> {
        match &self.session {
            Some(session) => Some(session.until).filter(|_| !session.awaiting.is_empty()),
            None => self.general_at,
        }
    }

    /// Asserts what must hold at all times.
    pub(super) fn check(&self) {
        assert!(
            !self.synchronised || self.general_at.is_none(),
            "a synchronised node must have no catch-up scheduled"
        );
    }
}

impl CatchUp {
    fn page(&mut self, source: NodeId, from: u64, ours: &Known) -> Option<LogQuestion> {
        let known = |sender: &NodeId| ours.senders.get(sender).map_or(0, |last| *last);
        let later = self
            .sources
            .get(&source)?
            .senders
            .iter()
            .filter(|(sender, last)| known(sender) < **last);
        let senders = later.map(|(sender, _)| (*sender, known(sender))).collect();
        Some(LogQuestion {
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
        let mut asking = Asking::default();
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
        let question = asking.begin([node(2)].into(), true, &ours, now).remove(0);
        asking.on_versions(question.session, node(2), Some(theirs));
        let mut page = 0;
        while page < most && asking.proceed(node(1), &epoch, &ours, now).is_some() {
            asking.on_page(
                question.session,
                node(2),
                Some(u64::from(page) + 1),
                brings(page),
            );
            page += 1;
        }
        asking.check();
        assert!(
            page == most || !asking.is_synchronised(),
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
