//! Counts requests, and which features and faults have really met.
//!
//! Two features have met if each had a successful request in the same run. A feature has met a
//! fault if one of its requests succeeded while that fault lasted.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::features::Role;
use crate::model::Outcome;
use crate::plan::Plan;

/// How many plans are drawn to find the pairs that are possible.
const SAMPLED_PLANS: u64 = 2000;

/// The requests and the pairs of one run, or of many.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coverage {
    succeeded: u64,
    /// Requests with an answer such as "not found" or "forbidden", which clients often ask for.
    denied: u64,
    /// Requests with a status from 500 on, or with no answer.
    failed: u64,
    /// The features that have had a success.
    features: BTreeSet<String>,
    /// Each in alphabetical order.
    pairs: BTreeSet<[String; 2]>,
}

fn pair(one: &str, other: &str) -> [String; 2] {
    [one.min(other).to_owned(), one.max(other).to_owned()]
}

impl Coverage {
    /// Counts a request or a command of `feature`, which has ended during `faults`.
    pub(crate) fn count(
        &mut self,
        feature: &str,
        outcome: Outcome,
        is_failure: bool,
        faults: &BTreeSet<&str>,
    ) {
        if is_failure {
            self.failed += 1;
        } else if outcome == Outcome::Done {
            self.succeeded += 1;
            let others = self.features.iter().map(String::as_str);
            for other in others.chain(faults.iter().copied()) {
                if other != feature {
                    self.pairs.insert(pair(feature, other));
                }
            }
            self.features.insert(feature.to_owned());
        } else {
            self.denied += 1;
        }
    }

    /// Returns the number of requests and commands, apart from the set-up and the final checks.
    pub fn requests(&self) -> u64 {
        self.succeeded + self.denied + self.failed
    }

    /// Returns the share of the requests that have succeeded, in percent.
    pub fn success_percent(&self) -> u64 {
        100 * self.succeeded / self.requests().max(1)
    }

    /// Adds the coverage of another run.
    pub fn add(&mut self, other: Self) {
        self.succeeded += other.succeeded;
        self.denied += other.denied;
        self.failed += other.failed;
        self.features.extend(other.features);
        self.pairs.extend(other.pairs);
    }
}

/// Returns the pairs that some plan has, except those of two faults.
fn possible_pairs() -> BTreeSet<[String; 2]> {
    let mut names = BTreeSet::new();
    for seed in 0..SAMPLED_PLANS {
        let rows = Plan::draw(seed).rows;
        for (index, one) in rows.iter().enumerate() {
            for other in &rows[..index] {
                if one.role != Role::Fault || other.role != Role::Fault {
                    names.insert([one.name, other.name]);
                }
            }
        }
    }
    names.iter().map(|[one, other]| pair(one, other)).collect()
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let requests = self.requests();
        let [succeeded, denied, failed] =
            [self.succeeded, self.denied, self.failed].map(|count| 100 * count / requests.max(1));
        writeln!(
            f,
            "{requests} requests: {succeeded}% succeeded, {denied}% were denied or found nothing, \
             {failed}% failed"
        )?;
        let possible = possible_pairs();
        let missing = Vec::from_iter(possible.difference(&self.pairs));
        let met = possible.len() - missing.len();
        writeln!(f, "{met} of {} possible pairs have met", possible.len())?;
        for [one, other] in missing {
            writeln!(f, "  missing: {one} with {other}")?;
        }
        Ok(())
    }
}
