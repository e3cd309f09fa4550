//! Remembers when nodes were out of touch, and concludes what each must have heard of.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{NodeId, Time};

/// How long connected nodes may take to hear of a change. Gossip needs a fraction of a second, and
/// anti-entropy a few rounds of one second.
pub(crate) const SOON: Duration = Duration::from_secs(10);
/// How long nodes may take to find each other again after an outage.
const RECONNECTION: Duration = Duration::from_secs(15);
/// How long after the last outage every node knows everything.
pub(crate) const SETTLED: Duration = RECONNECTION.saturating_add(SOON);

/// Why a node may miss changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outage {
    /// It is down, cut off or behind slow links.
    Away,
    /// Its disk fails reads.
    Unreadable,
    /// Its disk is full. It must still hear that a right has ended.
    Full,
}

#[derive(Debug)]
struct Period {
    node: NodeId,
    outage: Outage,
    from: Time,
    /// `None` while it lasts.
    until: Option<Time>,
}

impl Period {
    fn overlaps(&self, from: Time, until: Time) -> bool {
        self.from < until && self.until.is_none_or(|end| from < end + RECONNECTION)
    }
}

/// The outages of all nodes.
#[derive(Debug, Default)]
pub(crate) struct Timeline {
    periods: Vec<Period>,
    /// The nodes whose data is gone. Each has an outage that never ends.
    destroyed: BTreeSet<NodeId>,
    /// When the clock of a node was wrong. The end is `None` while it lasts.
    wrong_clocks: Vec<(NodeId, Time, Option<Time>)>,
}

impl Timeline {
    /// Begins an outage, and returns its number.
    pub(crate) fn begin(&mut self, node: NodeId, outage: Outage, now: Time) -> usize {
        self.periods.push(Period {
            node,
            outage,
            from: now,
            until: None,
        });
        self.periods.len() - 1
    }

    pub(crate) fn end(&mut self, number: usize, now: Time) {
        self.periods[number].until = Some(now);
    }

    pub(crate) fn destroy(&mut self, node: NodeId, now: Time) {
        self.begin(node, Outage::Away, now);
        self.destroyed.insert(node);
    }

    pub(crate) fn begin_wrong_clock(&mut self, node: NodeId, now: Time) {
        self.wrong_clocks.push((node, now, None));
    }

    pub(crate) fn end_wrong_clock(&mut self, node: NodeId, now: Time) {
        for (_, _, end) in self.wrong_clocks.iter_mut().filter(|it| it.0 == node) {
            end.get_or_insert(now);
        }
    }

    /// Returns whether the clock of `node` was wrong between those times.
    pub(crate) fn had_wrong_clock(&self, node: NodeId, from: Time, until: Time) -> bool {
        self.wrong_clocks.iter().any(|&(id, began, end)| {
            id == node && began <= until && end.is_none_or(|end| from <= end)
        })
    }

    /// Returns whether any node had an outage between those times, or shortly before.
    pub(crate) fn had_outage(&self, from: Time, until: Time) -> bool {
        let mut periods = self.periods.iter();
        periods.any(|period| period.overlaps(from, until))
    }

    pub(crate) fn is_destroyed(&self, node: NodeId) -> bool {
        self.destroyed.contains(&node)
    }

    pub(crate) fn is_full(&self, node: NodeId) -> bool {
        self.periods.iter().any(|period| {
            period.node == node && period.outage == Outage::Full && period.until.is_none()
        })
    }

    /// Returns whether no node has an outage now, apart from those that are destroyed.
    pub(crate) fn is_calm(&self) -> bool {
        let mut periods = self.periods.iter();
        periods.all(|period| period.until.is_some() || self.is_destroyed(period.node))
    }

    /// Returns whether the disk of `node` was full or failing between those times, or shortly
    /// before.
    pub(crate) fn had_disk_trouble(&self, node: NodeId, from: Time, until: Time) -> bool {
        self.periods.iter().any(|period| {
            period.node == node && period.outage != Outage::Away && period.overlaps(from, until)
        })
    }

    /// Returns whether any node's disk failed reads between those times, or shortly before.
    pub(crate) fn had_read_errors(&self, from: Time, until: Time) -> bool {
        let mut periods = self.periods.iter();
        periods.any(|period| period.outage == Outage::Unreadable && period.overlaps(from, until))
    }

    /// Returns whether `node` must have heard of `news` by the time `by`. If `spares_full_disk`, a
    /// full disk at `node` is an excuse.
    pub(super) fn has_heard(
        &self,
        news: News,
        node: NodeId,
        by: Time,
        spares_full_disk: bool,
    ) -> bool {
        if news.node == node {
            return news.at <= by;
        }
        let hinders_node = |period: &Period| {
            period.node == node && (spares_full_disk || period.outage != Outage::Full)
        };
        let is_direct = self.has_quiet_time(news.at, by, |period| {
            hinders_node(period) || period.node == news.node
        });
        // Some other node has the news too, even if the first one is gone.
        is_direct
            || news.is_on_two_disks
                && self.has_quiet_time(news.at, by, |period| {
                    period.node == node || !self.is_destroyed(period.node)
                })
    }

    /// Returns whether no outage that `matters` has disturbed some time of [`SOON`] between `from`
    /// and `until`.
    fn has_quiet_time(&self, from: Time, until: Time, matters: impl Fn(&Period) -> bool) -> bool {
        let periods = Vec::from_iter(self.periods.iter().filter(|period| matters(period)));
        let ends = periods.iter().filter_map(|period| period.until);
        let mut starts = ends.map(|end| from.max(end + RECONNECTION)).chain([from]);
        starts.any(|start| {
            let end = start + SOON;
            end <= until && !periods.iter().any(|period| period.overlaps(start, end))
        })
    }
}

/// The fact that a node knew of a write at some time.
#[derive(Debug, Clone, Copy)]
pub(super) struct News {
    pub(super) node: NodeId,
    pub(super) at: Time,
    /// Whether the write was promised to survive the loss of this node.
    pub(super) is_on_two_disks: bool,
}
