//! Object lock: retention periods and legal holds, which forbid the removal of a version (proposal 0048).
//!
//! A lock is stored with its version, and the coordinator checks it in one step with the removal. No right lifts a
//! retention in compliance mode.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::Object;
use crate::record::Record;
use crate::time::WallTime;

/// In [`Object::system_metadata`]: the [`Retention`].
pub const RETENTION: &str = "retention";
/// In [`Object::system_metadata`]: `ON` while the version has a legal hold.
pub const LEGAL_HOLD: &str = "legal-hold";
/// The entry of a bucket's settings that has its [`LockSettings`], as JSON.
pub const LOCK: &str = "lock";
/// The milliseconds of a day.
pub const DAY: u64 = 86_400_000;

/// Who may end a retention early.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum LockMode {
    /// An administrator who asks for that.
    Governance,
    /// Nobody.
    Compliance,
}

/// For how long a version must be kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    /// Who may end it early.
    pub mode: LockMode,
    /// When it ends.
    pub until: WallTime,
}

/// The settings of a bucket that allows locks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockSettings {
    /// The mode of the retention that new versions get, unless they bring their own.
    pub mode: Option<LockMode>,
    /// The length of that retention, in days,
    pub days: Option<u16>,
    /// or in years of 365 days.
    pub years: Option<u16>,
}

/// What a client brings against a lock.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Clearance {
    /// A time that the clocks of a majority of the voters have reached. With the default, no retention has ended.
    pub now: WallTime,
    /// Whether the client overrides governance mode.
    pub bypasses_governance: bool,
}

impl LockMode {
    /// Its name in S3.
    pub fn name(self) -> &'static str {
        match self {
            Self::Governance => "GOVERNANCE",
            Self::Compliance => "COMPLIANCE",
        }
    }

    /// The mode of that name.
    pub fn named(name: &str) -> Option<Self> {
        [Self::Governance, Self::Compliance].into_iter().find(|mode| mode.name() == name)
    }
}

impl Retention {
    fn binds(self, clearance: Clearance) -> bool {
        clearance.now < self.until && !(self.mode == LockMode::Governance && clearance.bypasses_governance)
    }

    /// Whether it may be replaced by `new`, or removed. It may always be extended in the same mode.
    pub(crate) fn may_become(self, new: Option<Self>, clearance: Clearance) -> bool {
        !self.binds(clearance) || new.is_some_and(|new| new.mode == self.mode && new.until >= self.until)
    }
}

impl fmt::Display for Retention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.mode.name(), self.until.0)
    }
}

impl FromStr for Retention {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (mode, until) = text.split_once(' ').ok_or(())?;
        Ok(Self { mode: LockMode::named(mode).ok_or(())?, until: WallTime(until.parse().map_err(drop)?) })
    }
}

impl LockSettings {
    /// The settings in a record of a bucket's settings; `None` if the bucket allows no locks.
    pub fn of(settings: &Record) -> Option<Self> {
        settings.payloads().find_map(|payload| serde_json::from_str(payload.object.as_ref()?.system_metadata.get(LOCK)?).ok())
    }

    /// The default retention of a version that is written at that time.
    pub fn retention(self, written: WallTime) -> Option<Retention> {
        let days = self.days.map(u64::from).or(self.years.map(|years| 365 * u64::from(years)))?;
        Some(Retention { mode: self.mode?, until: WallTime(written.0.saturating_add(days * DAY)) })
    }
}

impl Object {
    /// Its retention, even if that has ended.
    pub fn retention(&self) -> Option<Retention> {
        self.system_metadata.get(RETENTION)?.parse().ok()
    }

    /// Whether a lock forbids its removal.
    pub fn is_locked(&self, clearance: Clearance) -> bool {
        self.system_metadata.get(LEGAL_HOLD).is_some_and(|status| status == "ON")
            || self.retention().is_some_and(|retention| retention.binds(clearance))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retention_is_only_extended_until_it_ends_or_governance_is_bypassed() {
        let of = |mode, until| Retention { mode, until: WallTime(until) };
        let at = |now, bypasses_governance| Clearance { now: WallTime(now), bypasses_governance };
        let (governance, compliance) = (of(LockMode::Governance, 10), of(LockMode::Compliance, 10));
        for (old, new, clearance, is_allowed) in [
            (compliance, Some(of(LockMode::Compliance, 11)), at(0, false), true),
            (compliance, Some(of(LockMode::Compliance, 9)), at(0, true), false),
            (compliance, Some(of(LockMode::Governance, 11)), at(0, true), false),
            (compliance, None, at(9, true), false),
            (compliance, None, at(10, false), true),
            (governance, None, at(0, false), false),
            (governance, None, at(0, true), true),
        ] {
            assert_eq!(old.may_become(new, clearance), is_allowed, "{old} to {new:?} with {clearance:?}");
        }
    }
}
