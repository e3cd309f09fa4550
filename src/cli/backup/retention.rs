//! The rule that says which generations are kept. It follows restic's `forget`.
//!
//! 1. Only periods with a run count, and the rule never asks for the present time. So a pause
//!    removes nothing, and a run with a wrong date takes at most one day, one week and one month.
//! 2. The rule is applied to the complete generations alone, so an incomplete one displaces none of
//!    them. It is also applied to all, so a network with one lost file still has its history.
//! 3. Only a flag lowers a number of the rule. So a run by hand removes nothing that the nightly
//!    one keeps, and one strict run does not make the later ones strict.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;

use clap::Args;
use gossip_cdn_model::WallTime;
use gossip_cdn_schema::time::rfc3339;
use serde::{Deserialize, Serialize};

use super::generation::Summary;

const DAY_MILLIS: u64 = 24 * 3600 * 1000;

/// How many generations are kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Retention {
    keep_last: NonZeroUsize,
    keep_daily: usize,
    keep_weekly: usize,
    keep_monthly: usize,
}

/// The numbers of the rule that the user has given.
#[derive(Debug, Clone, Copy, Default, Args)]
pub(super) struct RetentionArgs {
    /// Keep the generations of this many latest runs [default: 3, or more if the last run
    /// kept more]
    #[arg(long, value_name = "RUNS", env = "GOSSIP_CDN_KEEP_LAST")]
    keep_last: Option<NonZeroUsize>,
    /// Also keep the last generation of this many days, in UTC; only days with a run count
    /// [default: 7, likewise]
    #[arg(long, value_name = "DAYS", env = "GOSSIP_CDN_KEEP_DAILY")]
    keep_daily: Option<usize>,
    /// Also keep the last generation of this many weeks, which begin on Monday [default: 4,
    /// likewise]
    #[arg(long, value_name = "WEEKS", env = "GOSSIP_CDN_KEEP_WEEKLY")]
    keep_weekly: Option<usize>,
    /// Also keep the last generation of this many months [default: 6, likewise]
    #[arg(long, value_name = "MONTHS", env = "GOSSIP_CDN_KEEP_MONTHLY")]
    keep_monthly: Option<usize>,
}

impl RetentionArgs {
    /// Returns the rule for this run. Each number comes from its flag, or else is the default or
    /// the number in the rule of the `last` run, whichever is larger.
    pub(super) fn rule_after(self, last: Retention) -> Retention {
        let usual = Retention::default();
        Retention {
            keep_last: flag_or_larger(self.keep_last, usual.keep_last, last.keep_last),
            keep_daily: flag_or_larger(self.keep_daily, usual.keep_daily, last.keep_daily),
            keep_weekly: flag_or_larger(self.keep_weekly, usual.keep_weekly, last.keep_weekly),
            keep_monthly: flag_or_larger(self.keep_monthly, usual.keep_monthly, last.keep_monthly),
        }
    }
}

/// Returns the `given` number, or else the larger one of `usual` and `last`.
fn flag_or_larger<T: Ord>(given: Option<T>, usual: T, last: T) -> T {
    given.unwrap_or(usual.max(last))
}

impl Default for Retention {
    fn default() -> Self {
        Self {
            keep_last: const { NonZeroUsize::new(3).unwrap() },
            keep_daily: 7,
            keep_weekly: 4,
            keep_monthly: 6,
        }
    }
}

impl Retention {
    pub(super) fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Returns those of `runs` that the rule does not keep. `runs` must be sorted, the latest last.
    ///
    /// A run stays if the rule keeps it among all runs, or among the complete ones alone.
    pub(super) fn expired(self, runs: &[Summary]) -> Vec<Summary> {
        let all: Vec<&Summary> = runs.iter().rev().collect();
        let complete: Vec<&Summary> = runs.iter().rev().filter(|run| run.is_complete).collect();
        let mut kept = self.kept(&all);
        kept.extend(self.kept(&complete));
        runs.iter()
            .filter(|run| !kept.contains(run))
            .cloned()
            .collect()
    }

    /// Returns the runs that any part of the rule keeps. A run may be listed several times.
    fn kept<'a>(self, latest_first: &[&'a Summary]) -> Vec<&'a Summary> {
        let mut kept = latest_first.to_vec();
        kept.truncate(self.keep_last.get());
        kept.extend(last_of_periods(latest_first, self.keep_daily, day));
        kept.extend(last_of_periods(latest_first, self.keep_weekly, week));
        kept.extend(last_of_periods(latest_first, self.keep_monthly, month));
        kept
    }
}

/// Returns the last run in each of the last `count` periods that have a run.
fn last_of_periods<'a, P: Ord>(
    latest_first: &[&'a Summary],
    count: usize,
    period_of: fn(WallTime) -> P,
) -> Vec<&'a Summary> {
    let mut periods = BTreeSet::new();
    let mut kept = Vec::new();
    for &run in latest_first {
        let is_last_of_its_period = periods.insert(period_of(run.time));
        if is_last_of_its_period && kept.len() < count {
            kept.push(run);
        }
    }
    kept
}

fn day(time: WallTime) -> u64 {
    time.0 / DAY_MILLIS
}

fn week(time: WallTime) -> u64 {
    // Day 0 was a Thursday.
    (day(time) + 3) / 7
}

/// Returns the month as `2026-12`.
fn month(time: WallTime) -> String {
    format!("{:.7}", rfc3339(time))
}

#[cfg(test)]
mod tests {
    use gossip_cdn_model::ContentHash;
    use gossip_cdn_schema::time::parse_rfc3339;

    use super::*;

    /// Adds a run for each of these nights, counted from 1 January 2026, and applies the rule.
    fn back_up(runs: &mut Vec<Summary>, nights: impl IntoIterator<Item = u64>, is_complete: bool) {
        let first = parse_rfc3339("2026-01-01T03:30:00Z").unwrap();
        let hash = ContentHash([0; 32]);
        for night in nights {
            runs.push(Summary {
                number: runs.last().map_or(1, |last| last.number + 1),
                time: WallTime(first.0 + night * DAY_MILLIS),
                cluster: hash,
                is_complete,
                is_local: false,
                retention: Retention::default(),
                index: hash,
                list: hash,
            });
            let expired = Retention::default().expired(runs);
            runs.retain(|run| !expired.contains(run));
        }
    }

    fn after_400_nights() -> Vec<Summary> {
        let mut runs = Vec::new();
        back_up(&mut runs, 0..400, true);
        runs
    }

    #[test]
    fn nightly_runs_leave_the_last_days_and_the_ends_of_weeks_and_months() {
        let date = |run: &Summary| format!("{:.10}", rfc3339(run.time));
        let dates: Vec<String> = after_400_nights().iter().map(date).collect();
        assert_eq!(
            dates.join(" "),
            "2026-09-30 2026-10-31 2026-11-30 2026-12-31 2027-01-17 2027-01-24 2027-01-29 \
             2027-01-30 2027-01-31 2027-02-01 2027-02-02 2027-02-03 2027-02-04"
        );
    }

    #[test]
    fn many_runs_on_one_day_displace_no_earlier_day() {
        let mut runs = after_400_nights();
        back_up(&mut runs, [399; 20], true);
        assert_eq!(runs[..12], after_400_nights()[..12]);
        assert_eq!(runs.len(), 12 + 3);
    }

    #[test]
    fn a_pause_or_a_wrong_date_takes_one_period_of_each_kind_and_that_run_expires_too() {
        for night in [0, 9000] {
            let mut runs = after_400_nights();
            back_up(&mut runs, [night], true);
            assert_eq!(runs.len(), 13 + 1 - 3);
            assert_eq!(runs.last().unwrap().number, 401);
            back_up(&mut runs, 400..600, true);
            assert!(runs[0].number > 401);
        }
    }

    #[test]
    fn incomplete_runs_displace_no_complete_one_and_are_thinned_out_too() {
        let mut runs = after_400_nights();
        back_up(&mut runs, 400..800, false);
        assert_eq!(runs[..13], after_400_nights());
        assert!((12..=15).contains(&runs[13..].len()));
    }
}
