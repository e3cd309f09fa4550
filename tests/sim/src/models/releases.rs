//! A model of how publishers release a site and delete its old files (proposal 0050), on a
//! linearizable bucket.
//!
//! Three publishers take their steps in any order, and are killed at any point. A release has one
//! file for each of two paths, and the head keeps two releases.
//!
//! The invariant: every file that the head names exists.

use std::collections::BTreeSet;

use rand::rngs::ChaCha8Rng;
use rand::{RngExt as _, SeedableRng as _};

const STEPS: u64 = 600;

/// A rule that can be left out, to show that it is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    /// The files are listed before the head is replaced.
    ListBeforeSwap,
    /// The head is replaced only if it is the one that was read.
    CompareAndSwap,
    /// Each attempt uploads under a name of its own, and not under the hash of the content.
    FreshNames,
}

/// The attempt that has sent it, its path, and its content.
type File = (u64, usize, u8);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Head {
    serial: u64,
    releases: Vec<[File; 2]>,
}

#[derive(Default)]
struct Publisher {
    step: u8,
    read: Head,
    next: Head,
    listed: BTreeSet<File>,
}

/// Runs one seed. Returns how many releases there were, or how the invariant was broken.
pub fn simulate(seed: u64, without: Option<Rule>) -> Result<u64, String> {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let has = |rule| without != Some(rule);
    let mut head = Head::default();
    let mut files = BTreeSet::new();
    let mut publishers = <[Publisher; 3]>::default();
    for time in 1..=STEPS {
        let publisher = &mut publishers[rng.random_range(0..3)];
        publisher.step += 1;
        match publisher.step {
            _ if rng.random_bool(0.03) => *publisher = Publisher::default(),
            1 => publisher.read = head.clone(),
            2 => {
                let known = publisher.read.releases.concat();
                let name = if has(Rule::FreshNames) { time } else { 0 };
                let release = [0, 1].map(|path| {
                    let new = (name, path, rng.random_range(0..4));
                    let kept = known
                        .iter()
                        .copied()
                        .find(|file| (file.1, file.2) == (new.1, new.2));
                    files.extend(kept.is_none().then_some(new));
                    kept.unwrap_or(new)
                });
                let releases = [release]
                    .into_iter()
                    .chain(publisher.read.releases.first().copied())
                    .collect();
                publisher.next = Head {
                    serial: publisher.read.serial + 1,
                    releases,
                };
            }
            3 => publisher.listed = files.clone(),
            4 if head == publisher.read || !has(Rule::CompareAndSwap) => {
                head = publisher.next.clone()
            }
            4 => *publisher = Publisher::default(),
            5 if !has(Rule::ListBeforeSwap) => publisher.listed = files.clone(),
            _ => match publisher.listed.pop_first() {
                Some(file) => files.retain(|other| {
                    *other != file || publisher.next.releases.concat().contains(other)
                }),
                None => *publisher = Publisher::default(),
            },
        }
        if let Some(file) = head
            .releases
            .concat()
            .into_iter()
            .find(|file| !files.contains(file))
        {
            return Err(format!(
                "seed {seed}, step {time}: the head names {file:?}, which is gone"
            ));
        }
    }
    Ok(head.serial)
}
