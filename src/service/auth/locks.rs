//! Decides who may set which retention (object lock). Nobody can end a retention in compliance
//! mode, so a wrong one must be refused before it begins.
//!
//! 1. No retention may be longer than the longest retention of its bucket, whoever asks for it.
//!    A bucket without one still limits compliance mode to [`COMPLIANCE_DAYS`].
//! 2. A key without the lock right can only lengthen the default retention of its own upload. So it
//!    can neither escape that retention, nor choose its mode, nor lock anything in a bucket that
//!    has no default.

use std::sync::Arc;

use gossip_cdn_protocol::WallTime;
use gossip_cdn_protocol::model::grant::policy::Action;
use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_protocol::model::object::lock::{DAY, LockMode, Retention};

use super::{Denial, Principal, Resource};
use crate::Error;
use crate::buckets::{BucketConfig, Buckets};

/// The longest retention that a key without the lock right may ask for, if the bucket has no
/// longest retention.
const DAYS_WITHOUT_RIGHT: u16 = 365;
/// The longest retention in compliance mode, if the bucket has no longest retention and no longer
/// default: ten years, which covers the usual legal periods, but not a mistyped year.
const COMPLIANCE_DAYS: u16 = 3653;
/// By how many milliseconds a retention may miss a limit. A client computes the date earlier, and
/// by its own clock.
const TOLERANCE_MS: u64 = 3_600_000;

/// Checks that a requested retention does not exceed the bucket's longest retention.
pub(super) fn check_length(
    config: &BucketConfig,
    requested: Retention,
    now: WallTime,
) -> Result<(), Denial> {
    match longest_days(config, requested.mode) {
        Some(days) if exceeds(requested, days, now) => Err(Denial::RetentionTooLong(days)),
        _ => Ok(()),
    }
}

/// Returns how many days a retention in `mode` may last in a bucket, or `None` without a limit.
fn longest_days(config: &BucketConfig, mode: LockMode) -> Option<u16> {
    if config.max_retention_days.is_some() || mode == LockMode::Governance {
        return config.max_retention_days;
    }
    // Compliance mode has a limit even if the bucket sets none. The bucket's own default retention
    // in that mode must fit into it.
    let default = config.lock.and_then(|lock| lock.default_retention);
    let default = default.filter(|default| default.mode == LockMode::Compliance);
    let default_days = default.map_or(0, |default| default.period.days());
    let default_days = u16::try_from(default_days).unwrap_or(u16::MAX);
    Some(default_days.max(COMPLIANCE_DAYS))
}

/// Checks the retention of an upload by a key without the lock right. Such a key may only ask for
/// the bucket's default retention, or for a longer one in the same mode.
pub(super) fn check_without_right(
    config: &BucketConfig,
    requested: Retention,
    now: WallTime,
) -> Result<(), Denial> {
    let default =
        default_retention(config, now).ok_or(Denial::Lacks(Action::PutObjectRetention))?;
    let is_shorter = requested.until.0.saturating_add(TOLERANCE_MS) < default.until.0;
    if is_shorter || requested.mode != default.mode {
        return Err(Denial::NotDefaultRetention(default));
    }

    // If the bucket sets no longest retention, `DAYS_WITHOUT_RIGHT` limits how far such a key may
    // go beyond the default.
    let is_longer = requested.until.0 > default.until.0.saturating_add(TOLERANCE_MS);
    let bucket_has_limit = config.max_retention_days.is_some();
    if is_longer && !bucket_has_limit && exceeds(requested, DAYS_WITHOUT_RIGHT, now) {
        return Err(Denial::Lacks(Action::PutObjectRetention));
    }
    check_length(config, requested, now)
}

/// Returns whether a retention ends more than `days` days after `now`, beyond the tolerance.
fn exceeds(retention: Retention, days: u16, now: WallTime) -> bool {
    retention.until.0 > now.0.saturating_add(u64::from(days) * DAY + TOLERANCE_MS)
}

/// Returns the retention that the bucket gives a version that is written at `now`.
fn default_retention(config: &BucketConfig, now: WallTime) -> Option<Retention> {
    config.lock?.retention(now)
}

impl Buckets {
    /// Checks the retention of an upload again when it ends, because the bucket's settings may have
    /// changed meanwhile.
    ///
    /// If the author lacks the lock right and the default retention ends later, the version gets
    /// the default. Otherwise a key could shorten the retention by delaying the end of its upload.
    pub(crate) fn enforce_default_retention(
        &self,
        author: &Principal,
        object: &mut Arc<Object>,
    ) -> Result<(), Error> {
        let Some(requested) = object.retention else {
            return Ok(());
        };
        let Some(bucket) = self.bucket(&object.bucket)? else {
            return Ok(());
        };
        let now = self.now();

        let resource = Resource::Object(self.owner, &object.bucket, &object.key);
        let has_lock_right =
            self.blobs
                .authorizer
                .permits(author, Action::PutObjectRetention, resource)?;
        if has_lock_right {
            check_length(&bucket.config, requested, now)?;
        } else if let Some(default) = default_retention(&bucket.config, now)
            && default.mode == requested.mode
            && default.until > requested.until
        {
            // A version without a retention of its own gets the default.
            Arc::make_mut(object).retention = None;
        } else {
            check_without_right(&bucket.config, requested, now)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::model::object::lock::LockMode::{Compliance, Governance};
    use gossip_cdn_protocol::model::object::lock::{DefaultRetention, LockSettings, Period};

    use super::*;

    const NOW: WallTime = WallTime(1000 * DAY);

    fn bucket(default: Option<(LockMode, u16)>, longest: Option<u16>) -> BucketConfig {
        let default_retention = default.map(|(mode, days)| DefaultRetention {
            mode,
            period: Period::Days(days),
        });
        BucketConfig {
            lock: Some(LockSettings { default_retention }),
            max_retention_days: longest,
            ..BucketConfig::default()
        }
    }

    fn retention(mode: LockMode, days: u64) -> Retention {
        Retention {
            mode,
            until: WallTime(NOW.0 + days * DAY),
        }
    }

    #[test]
    fn a_key_without_the_lock_right_can_only_lengthen_the_default_retention() {
        for (default, longest, mode, days, is_allowed) in [
            (None, None, Governance, 1, false),
            (None, Some(90), Governance, 1, false),
            (Some((Compliance, 30)), None, Compliance, 29, false),
            (Some((Compliance, 30)), None, Governance, 30, false),
            (Some((Governance, 30)), None, Compliance, 30, false),
            (Some((Compliance, 30)), None, Compliance, 30, true),
            (Some((Compliance, 30)), None, Compliance, 365, true),
            (Some((Compliance, 30)), None, Compliance, 366, false),
            (Some((Compliance, 700)), None, Compliance, 700, true),
            (Some((Compliance, 700)), None, Compliance, 701, false),
            (Some((Compliance, 30)), Some(90), Compliance, 91, false),
            (Some((Compliance, 30)), Some(900), Compliance, 900, true),
        ] {
            let verdict =
                check_without_right(&bucket(default, longest), retention(mode, days), NOW);
            assert_eq!(
                verdict.is_ok(),
                is_allowed,
                "{mode:?} for {days} days, with {default:?} and at most {longest:?}"
            );
        }
    }

    #[test]
    fn a_retention_that_nobody_can_end_lasts_ten_years_unless_the_bucket_allows_more() {
        for (default, longest, mode, days, is_allowed) in [
            (None, None, Compliance, 3653, true),
            (None, None, Compliance, 3654, false),
            (None, None, Governance, 36_500, true),
            (None, Some(36_500), Compliance, 36_500, true),
            (Some((Compliance, 9000)), None, Compliance, 9000, true),
            (Some((Compliance, 9000)), None, Compliance, 9001, false),
            (Some((Governance, 9000)), None, Compliance, 9000, false),
        ] {
            let verdict = check_length(&bucket(default, longest), retention(mode, days), NOW);
            assert_eq!(verdict.is_ok(), is_allowed, "{mode:?} for {days} days");
        }
    }

    #[test]
    fn a_client_whose_clock_differs_by_minutes_can_ask_for_exactly_the_limit() {
        let config = bucket(Some((Compliance, 30)), Some(30));
        for now in [NOW.0 - 900_000, NOW.0 + 900_000] {
            assert!(check_without_right(&config, retention(Compliance, 30), WallTime(now)).is_ok());
        }
    }
}
