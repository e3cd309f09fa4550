//! Object lock: retention periods and legal holds, which forbid the removal of a version (proposal
//! 0048).
//!
//! A lock is stored with its version, and the leader checks it in one step with the removal.
//! No right lifts a retention in compliance mode.

use serde::{Deserialize, Serialize};

use super::Object;
use crate::time::WallTime;

/// The milliseconds of a day.
pub const DAY: u64 = 86_400_000;

/// Who may end a retention early.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum LockMode {
    /// An administrator who explicitly bypasses the retention.
    Governance,
    /// Nobody.
    Compliance,
}

/// For how long a version must be kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Retention {
    /// Who may end the retention early.
    pub mode: LockMode,
    /// When the retention ends.
    pub until: WallTime,
}

/// The settings of a bucket that allows locks.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(deny_unknown_fields)]
pub struct LockSettings {
    /// The retention that new versions get, unless they bring their own.
    pub default_retention: Option<DefaultRetention>,
}

/// A retention that begins when a version is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DefaultRetention {
    /// Who may end the retention early.
    pub mode: LockMode,
    /// How long the retention lasts.
    pub period: Period,
}

/// The length of a retention, in the unit that the client chose.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Period {
    /// So many days.
    Days(u16),
    /// So many years of 365 days.
    Years(u16),
}

/// What decides whether a lock stops a request: the time, and whether the client overrides
/// governance mode.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Clearance {
    /// The network's time ([`crate::NetworkTime::reached`]). With the default, no retention has
    /// ended.
    pub now: WallTime,
    /// Whether the client overrides governance mode.
    pub bypasses_governance: bool,
}

impl LockMode {
    /// Returns this mode's name in S3.
    pub fn name(self) -> &'static str {
        match self {
            Self::Governance => "GOVERNANCE",
            Self::Compliance => "COMPLIANCE",
        }
    }

    /// Parses the name of a mode in S3.
    pub fn named(name: &str) -> Option<Self> {
        [Self::Governance, Self::Compliance]
            .into_iter()
            .find(|mode| mode.name() == name)
    }
}

impl Retention {
    /// Returns whether this retention is still in force for a request with `clearance`.
    fn binds(self, clearance: Clearance) -> bool {
        let has_ended = clearance.now >= self.until;
        let is_bypassed = self.mode == LockMode::Governance && clearance.bypasses_governance;
        !has_ended && !is_bypassed
    }

    /// Returns whether this retention may be replaced by `new`, or removed if `new` is `None`. It
    /// may always be extended in the same mode.
    pub(crate) fn may_become(self, new: Option<Self>, clearance: Clearance) -> bool {
        let is_extension = new.is_some_and(|new| new.mode == self.mode && new.until >= self.until);
        is_extension || !self.binds(clearance)
    }
}

impl Period {
    /// Returns this period's length in days.
    pub fn days(self) -> u64 {
        match self {
            Self::Days(days) => u64::from(days),
            Self::Years(years) => 365 * u64::from(years),
        }
    }
}

impl LockSettings {
    /// Ranks settings by their default retention: first by its mode, and then by its length.
    pub(crate) fn strictness(&self) -> Option<(LockMode, u64)> {
        self.default_retention
            .map(|retention| (retention.mode, retention.period.days()))
    }

    /// Returns the default retention of a version that is written at the time `written`, if the
    /// bucket has one.
    pub fn retention(self, written: WallTime) -> Option<Retention> {
        let DefaultRetention { mode, period } = self.default_retention?;
        Some(Retention {
            mode,
            until: WallTime(written.0.saturating_add(period.days() * DAY)),
        })
    }
}

impl Object {
    /// Returns whether a legal hold or a retention forbids the removal of this version.
    ///
    /// `clearance` has the current time, and whether the request bypasses governance mode.
    pub fn is_locked(&self, clearance: Clearance) -> bool {
        let is_retained = self
            .retention
            .is_some_and(|retention| retention.binds(clearance));
        self.legal_hold == Some(true) || is_retained
    }

    /// Makes this object's locks at least as strict as those of `other`: it gets the later end, the
    /// stricter mode, and any legal hold.
    pub fn add_locks(&mut self, other: &Self) {
        // The order is `None < Some(false) < Some(true)`.
        self.legal_hold = self.legal_hold.max(other.legal_hold);
        self.retention = match (self.retention, other.retention) {
            (Some(ours), Some(theirs)) => Some(Retention {
                mode: ours.mode.max(theirs.mode),
                until: ours.until.max(theirs.until),
            }),
            (ours, theirs) => ours.or(theirs),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retention_is_only_extended_until_it_ends_or_governance_is_bypassed() {
        let of = |mode, until| Retention {
            mode,
            until: WallTime(until),
        };
        let at = |now, bypasses_governance| Clearance {
            now: WallTime(now),
            bypasses_governance,
        };
        let governance = of(LockMode::Governance, 10);
        let compliance = of(LockMode::Compliance, 10);
        for (old, new, clearance, is_allowed) in [
            (
                compliance,
                Some(of(LockMode::Compliance, 11)),
                at(0, false),
                true,
            ),
            (
                compliance,
                Some(of(LockMode::Compliance, 9)),
                at(0, true),
                false,
            ),
            (
                compliance,
                Some(of(LockMode::Governance, 11)),
                at(0, true),
                false,
            ),
            (compliance, None, at(9, true), false),
            (compliance, None, at(10, false), true),
            (governance, None, at(0, false), false),
            (governance, None, at(0, true), true),
        ] {
            assert_eq!(
                old.may_become(new, clearance),
                is_allowed,
                "{old:?} to {new:?} with {clearance:?}"
            );
        }
    }
}
