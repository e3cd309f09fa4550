//! Fuzzes the protocol with malicious messages. No message may make a node crash, hang or fail an
//! assertion.
//!
//! Each run (a *generation*) connects a few nodes. The fuzzer mutates their messages (`lies`) and
//! changes senders and receivers (`arena`). The nodes' final state is not checked, because an
//! attacker who can impersonate any node can mislead them. Simulations with hostile hosts check the
//! final state instead.
//!
//! A run is determined by its seed. The only real measurement is the thread's CPU time for each
//! input.

mod arena;
mod lies;

pub(crate) use lies::Liar;

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use arena::Arena;

/// Messages with a lie in one generation.
const LIES_PER_GENERATION: u64 = 1000;
/// A generation takes a small part of a second. One that takes this long hangs.
const HANGS: Duration = Duration::from_secs(60);
/// An input that takes this long is slow. Most inputs take a hundredth of it.
const LONG: Duration = Duration::from_millis(10);

/// The results of several lives.
#[derive(Debug, Clone, Default)]
pub struct Survived {
    /// Messages with a lie that reached a core.
    pub lies: u64,
    /// Number of them that were neither refused nor malformed.
    pub believed: u64,
    /// Messages of the log that some node delivered.
    pub delivered: u64,
    /// The longest processor time of one input.
    pub slowest: Duration,
    /// The input that took it.
    pub slowest_input: String,
    /// The seed of the generation with that input.
    pub slowest_seed: u64,
    /// Lives that ended badly: their seed, and why.
    pub failures: Vec<(u64, String)>,
}

impl Survived {
    fn add(&mut self, other: Self) {
        self.lies += other.lies;
        self.believed += other.believed;
        self.delivered += other.delivered;
        if other.slowest > self.slowest {
            (self.slowest, self.slowest_input, self.slowest_seed) =
                (other.slowest, other.slowest_input, other.slowest_seed);
        }
        self.failures.extend(other.failures);
    }
}

/// Runs one generation, and runs it again if an input took long. The input takes as long again,
/// unless the machine was busy.
fn live(seed: u64) -> Survived {
    let first = live_once(seed);
    if first.slowest < LONG || !first.failures.is_empty() {
        first
    } else {
        std::cmp::min_by_key(first, live_once(seed), |generation| generation.slowest)
    }
}

fn live_once(seed: u64) -> Survived {
    let mut arena = Arena::new(seed);
    let ran = std::panic::catch_unwind(AssertUnwindSafe(|| arena.run(LIES_PER_GENERATION)));
    let mut survived = Survived {
        slowest_seed: seed,
        ..arena.survived().clone()
    };
    if let Err(panic) = ran {
        let text = panic
            .downcast_ref::<String>()
            .map(String::as_str)
            .or(panic.downcast_ref::<&str>().copied());
        let why = format!(
            "panicked: {}, by {}",
            text.unwrap_or("without a word"),
            arena.last()
        );
        survived.failures.push((seed, why));
    }
    survived
}

/// Runs generations from the seed `first` on, on `threads` threads, until `lies` lies were told. If
/// a generation hangs, it ends early and leaves the generation's thread behind.
pub fn outlive(first: u64, lies: u64, threads: usize) -> Survived {
    let seeds = Arc::new(AtomicU64::new(first));
    let lie_count = Arc::new(AtomicU64::new(0));
    let (sender, lives) = mpsc::channel();
    for thread in 0..threads.max(1) {
        let seeds = Arc::clone(&seeds);
        let lie_count = Arc::clone(&lie_count);
        let sender = sender.clone();
        let work = move || {
            while lie_count.load(Ordering::Relaxed) < lies {
                let seed = seeds.fetch_add(1, Ordering::Relaxed);
                let begun = sender.send((thread, seed, None));
                let survived = live(seed);
                lie_count.fetch_add(survived.lies, Ordering::Relaxed);
                if begun
                    .and(sender.send((thread, seed, Some(survived))))
                    .is_err()
                {
                    return;
                }
            }
        };
        #[expect(
            clippy::disallowed_methods,
            reason = "a thread that hangs is left behind, which a scope would wait for"
        )]
        drop(std::thread::spawn(work));
    }
    drop(sender);
    let mut all = Survived::default();
    let mut running = std::collections::BTreeMap::new();
    loop {
        match lives.recv_timeout(HANGS) {
            Ok((thread, seed, None)) => _ = running.insert(thread, seed),
            Ok((thread, _, Some(survived))) => {
                running.remove(&thread);
                all.add(survived);
            }
            Err(mpsc::RecvTimeoutError::Disconnected) => return all,
            Err(mpsc::RecvTimeoutError::Timeout) => {
                all.failures
                    .extend(running.into_values().map(|seed| (seed, "hangs".to_owned())));
                return all;
            }
        }
    }
}
