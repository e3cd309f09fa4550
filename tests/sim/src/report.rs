//! Runs many seeds (the *swarm*) and summarizes their results.

use std::fmt::Write;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::faults::{Plan, Tally};
use crate::meter::Report;
use crate::world::{Scenario, Settings, World};

/// How often the rarer things have happened to strong buckets and to uploads.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Coverage {
    /// Slots of outcomes that were decided.
    pub slots: u64,
    /// Copies that took over the bytes of their source.
    pub copies: u64,
    /// Ordered writes that were decided with shards, and without any whole copy.
    pub coded_writes: u64,
    /// Reads that were answered and checked.
    pub reads: u64,
    /// Lists that began again because gossip had brought a version.
    pub lists_repeated: u64,
    /// Holes of the log that nodes passed over.
    pub skips: u64,
    /// Catch-ups that ended.
    pub catch_ups: u64,
    /// Tombstones that nodes removed below their floors.
    pub collected: u64,
    /// Records that lost versions because other nodes lacked them.
    pub dropped: u64,
    /// Recoveries that founded a timeline.
    pub recoveries: u64,
    /// Nodes that an operator had to move to another log.
    pub adoptions: u64,
    /// Ordered writes that took over the blocks of parts.
    pub take_overs: u64,
    /// Those of them that completed a multipart upload.
    pub completions: u64,
    /// Ordered writes that were refused because a source was removed or replaced.
    pub sources_gone: u64,
    /// Plain writes that took over the blocks of parts.
    pub plain_take_overs: u64,
    /// Plain files with a part that was staged from smaller ones.
    pub chains: u64,
    /// Uploads whose parts a sweep found without an upload record, while the faults lasted.
    pub sweeps: u64,
    /// Restores of versions with several blocks that were asked for.
    pub restores: u64,
}

/// The result of a seed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// The seed.
    pub seed: u64,
    /// The rule it broke, if it broke one.
    pub failure: Option<String>,
    /// Events handled.
    pub events: u64,
    /// Writes tried.
    pub tried: u64,
    /// Writes acknowledged.
    pub acknowledged: u64,
    /// Copies that nodes handed off.
    pub handed_off: u64,
    /// What has happened to strong buckets.
    pub coverage: Coverage,
    /// Faults that acted.
    pub tally: Tally,
    /// The cost of the run.
    pub report: Report,
    /// The transcript, if the run was traced.
    pub transcript: String,
}

impl Outcome {
    /// The rule that the seed has seen broken. An invalid seed has noticed nothing: too little
    /// happened in it.
    pub fn finding(&self) -> Option<&str> {
        self.failure
            .as_deref()
            .filter(|failure| !failure.starts_with("invalid"))
    }
}

/// Runs one seed.
pub fn simulate(seed: u64, settings: &Settings) -> Outcome {
    let plan = |rng: &mut _| match settings {
        Settings {
            scenario: Some(Scenario::Uploads),
            ..
        } => Plan::draw_for_strong(rng, false),
        Settings {
            scenario: Some(_), ..
        } => Plan::calm(),
        Settings { strong: true, .. } => Plan::draw_for_strong(rng, settings.owners),
        Settings { locks: true, .. } => Plan::draw_for_locks(rng),
        Settings { owners: true, .. } => Plan::draw_for_owners(rng),
        Settings {
            placement: true, ..
        } => Plan::draw_for_placement(rng),
        Settings { .. } => Plan::draw(rng),
    };
    let life = match settings {
        Settings {
            scenario: Some(Scenario::Versions),
            ..
        } => World::swarm_versions,
        Settings {
            scenario: Some(Scenario::Conflicts),
            ..
        } => World::swarm_conflicts,
        Settings {
            scenario: Some(Scenario::Imports),
            ..
        } => World::race_an_import,
        Settings {
            scenario: Some(Scenario::Clocks),
            ..
        } => World::swarm_clocks,
        Settings {
            scenario: Some(Scenario::Uploads),
            ..
        } => World::swarm_uploads,
        Settings { strong: true, .. } => World::swarm_strong,
        Settings {
            placement: true, ..
        } => World::swarm_with_placement,
        Settings { .. } => World::swarm,
    };
    run(seed, World::new(seed, settings.clone(), plan), life)
}

/// Lets a world live, and returns what became of it.
pub(crate) fn run(seed: u64, mut world: World, life: fn(&mut World)) -> Outcome {
    // A core that breaks its own assertions is a finding like any other. It must not end the other
    // seeds.
    let ran = std::panic::catch_unwind(AssertUnwindSafe(|| life(&mut world)));
    let broken = ran.err().map(|panic| {
        let text = panic
            .downcast_ref::<String>()
            .map(String::as_str)
            .or(panic.downcast_ref::<&str>().copied());
        format!("panicked: {}", text.unwrap_or("without a word"))
    });
    let (events, tried, acknowledged) = world.totals();
    Outcome {
        seed,
        failure: broken.or(world.failure().cloned()),
        events,
        tried,
        acknowledged,
        handed_off: world.handed_off(),
        coverage: world.coverage(),
        tally: world.tally().clone(),
        report: world.report(),
        transcript: world.transcript().text().to_owned(),
    }
}

/// Runs `count` seeds from `first` on, on `threads` threads. The outcomes come in the order of the
/// seeds.
pub fn swarm(first: u64, count: u64, settings: &Settings, threads: usize) -> Vec<Outcome> {
    let next = AtomicU64::new(0);
    let work = || {
        let mut outcomes = Vec::new();
        loop {
            let n = next.fetch_add(1, Ordering::Relaxed);
            if n >= count {
                return outcomes;
            }
            outcomes.push(simulate(first + n, settings));
        }
    };
    let mut outcomes: Vec<Outcome> = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..threads.max(1)).map(|_| scope.spawn(work)).collect();
        workers
            .into_iter()
            .flat_map(|worker| {
                worker
                    .join()
                    .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            })
            .collect()
    });
    outcomes.sort_by_key(|outcome| outcome.seed);
    outcomes
}

/// The summary of a swarm. `replay` is the command that runs a seed again, without the seed's
/// number.
pub fn summary(outcomes: &[Outcome], replay: &str) -> String {
    let mut tally = Tally::default();
    outcomes
        .iter()
        .for_each(|outcome| tally.add(&outcome.tally));
    let total = |count: fn(&Outcome) -> u64| outcomes.iter().map(count).sum::<u64>();
    let failed: Vec<&Outcome> = outcomes
        .iter()
        .filter(|outcome| outcome.failure.is_some())
        .collect();
    let mut text = String::new();
    for outcome in &failed {
        let what = outcome.failure.as_deref().unwrap_or_default();
        let written = writeln!(
            text,
            "seed {} failed: {what}\n  again: {replay} --seed {}",
            outcome.seed, outcome.seed
        );
        debug_assert!(written.is_ok(), "writing to a string cannot fail");
    }
    let events = total(|outcome| outcome.events);
    let tried = total(|outcome| outcome.tried);
    let acknowledged = total(|outcome| outcome.acknowledged);
    if let handed_off @ 1.. = total(|outcome| outcome.handed_off) {
        text += &format!("copies handed off {handed_off}\n");
    }
    if let coded @ 1.. = total(|outcome| outcome.coverage.coded_writes) {
        text += &format!("writes ordered with shards alone {coded}\n");
    }
    if let reads @ 1.. = total(|outcome| outcome.coverage.reads) {
        text += &format!(
            "slots {}, copies {}, reads {reads}, lists repeated {}, skips {}, catch-ups {}, \
             recoveries {}, adoptions {}\n",
            total(|outcome| outcome.coverage.slots),
            total(|outcome| outcome.coverage.copies),
            total(|outcome| outcome.coverage.lists_repeated),
            total(|outcome| outcome.coverage.skips),
            total(|outcome| outcome.coverage.catch_ups),
            total(|outcome| outcome.coverage.recoveries),
            total(|outcome| outcome.coverage.adoptions),
        );
    }
    if let collected @ 1.. = total(|outcome| outcome.coverage.collected) {
        text += &format!(
            "tombstones collected {collected}, records dropped {}\n",
            total(|outcome| outcome.coverage.dropped)
        );
    }
    if let plain @ 1.. = total(|outcome| outcome.coverage.plain_take_overs) {
        text += &format!(
            "take-overs {} ordered and {plain} plain, completions {}, sources gone {}, chains {}, \
             sweeps {}, restores {}\n",
            total(|outcome| outcome.coverage.take_overs),
            total(|outcome| outcome.coverage.completions),
            total(|outcome| outcome.coverage.sources_gone),
            total(|outcome| outcome.coverage.chains),
            total(|outcome| outcome.coverage.sweeps),
            total(|outcome| outcome.coverage.restores),
        );
    }
    text + &format!(
        "seeds {}, failed {}\nevents {events}\nwrites {tried}, acknowledged \
         {acknowledged}\nfaults that acted: {tally}\n",
        outcomes.len(),
        failed.len()
    )
}
