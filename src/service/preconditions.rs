//! Evaluates conditional reads (RFC 9110 section 13), which may result in 304 Not Modified or 412 Precondition Failed.
//!
//! The APIs accept different spellings of entity tags, so each parses them itself. This module compares the dates and
//! applies the conditions in the standard order.

use std::time::{Duration, SystemTime};

use gossip_cdn_protocol::{Stamp, WallTime};

/// The preconditions of a read. A field is `None` if the request does not have that header.
#[derive(Debug, Clone, Copy)]
pub struct ReadConditions {
    /// Whether `If-Match` names the version.
    pub if_match: Option<bool>,
    /// Whether `If-None-Match` names the version.
    pub if_none_match: Option<bool>,
    /// The date in `If-Unmodified-Since`.
    pub if_unmodified_since: Option<SystemTime>,
    /// The date in `If-Modified-Since`.
    pub if_modified_since: Option<SystemTime>,
}

/// The result of a read's preconditions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadOutcome {
    /// As if there were no precondition.
    Proceed,
    /// 304.
    NotModified,
    /// 412.
    Failed,
}

impl ReadConditions {
    /// Evaluates them for the version with that stamp, in the order of RFC 9110 section 13.2.2.
    pub fn evaluate(self, stamp: Stamp, now: WallTime) -> ReadOutcome {
        let modified = last_modified(stamp, now);
        // Until its second is over, another write may get the same date.
        let is_final = stamp.wall().0 / 1000 < now.0 / 1000;
        if !self.if_match.unwrap_or_else(|| self.if_unmodified_since.is_none_or(|since| modified <= since)) {
            ReadOutcome::Failed
        } else if self.if_none_match.unwrap_or_else(|| is_final && self.if_modified_since.is_some_and(|since| modified <= since)) {
            ReadOutcome::NotModified
        } else {
            ReadOutcome::Proceed
        }
    }
}

/// When a version was written, in whole seconds like HTTP dates. Never later than now, even if the clock of another
/// node is ahead (RFC 9110 section 8.8.2.1).
pub fn last_modified(stamp: Stamp, now: WallTime) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(stamp.wall().min(now).0 / 1000)
}
