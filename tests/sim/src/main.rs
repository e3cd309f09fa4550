//! The simulator's command line, which runs random seeds, measurements and scripted scenarios.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};
use gossip_cdn_sim::figures::Figure;
use gossip_cdn_sim::plant::ENOUGH;
use gossip_cdn_sim::report::{summary, swarm};
use gossip_cdn_sim::story::STORIES;
use gossip_cdn_sim::traps::TRAPS;
use gossip_cdn_sim::{Plant, Report, Scenario, Settings, hostile};

/// Simulates networks of Gossip CDN nodes with every fault, and checks that nothing is lost.
#[derive(Debug, Parser)]
#[command(name = "gossip-cdn-sim", args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// The seed, or the first of several.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// How many seeds to run, one after the other.
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// How many nodes there are at the beginning; drawn from 5 to 9 if not given.
    #[arg(long)]
    nodes: Option<usize>,
    /// How many simulated seconds faults last [default: 60, with --locks or --strong 12, for
    /// uploads 6]
    #[arg(long)]
    seconds: Option<u64>,
    /// How many random writes are tried [default: 150, with --locks 16, with --strong 90, for
    /// uploads 24]
    #[arg(long)]
    writes: Option<u64>,
    /// Run short seeds of three or four nodes, in which clients compete for a lock.
    #[arg(long)]
    locks: bool,
    /// Run short seeds of one to five nodes, in which clients write and read strong buckets.
    #[arg(long, conflicts_with = "locks")]
    strong: bool,
    /// Close the network, and give up to a third of its nodes to a hostile owner.
    #[arg(long)]
    owners: bool,
    /// Keep 1 to 3 copies of each block, with every fault on, while disks fill and nodes are
    /// drained.
    #[arg(long)]
    placement: bool,
    /// With --placement: operators also set and change erasure codes, and one node computes wrong
    /// shards.
    #[arg(long, requires = "placement")]
    shards: bool,
    /// A scenario with clients and faults of its own.
    #[arg(long, conflicts_with_all = ["locks", "strong", "owners", "placement"])]
    scenario: Option<Scenario>,
    /// A bug to plant, to see that it is caught.
    #[arg(long)]
    plant: Option<Plant>,
    /// Record and print a transcript.
    #[arg(long)]
    trace: bool,
    /// Weigh messages, and print the cost of each seed, and of all together.
    #[arg(long)]
    report: bool,
    /// How many seeds run at once.
    #[arg(long, default_value_t = 2)]
    threads: usize,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Measures large and long-lived networks, and prints each figure beside its goal. Fails if a
    /// goal is missed.
    Figures {
        /// The figures to measure; all if none is named.
        figures: Vec<Figure>,
    },
    /// Plants one bug after the other, and prints how many seeds it takes to notice each.
    Plants {
        /// The bugs to plant; all that this build can plant if none is named.
        plants: Vec<Plant>,
    },
    /// Prints the transcript of the scenario that catches a bug.
    Trap {
        /// The bug.
        plant: Plant,
        /// Run the scenario without the bug.
        #[arg(long)]
        without: bool,
    },
    /// Sends nodes messages with lies in them, and prints the result. Fails if a node ends, hangs,
    /// or needs too long for one message.
    Hostile {
        /// The first seed.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// How many messages with a lie in them.
        #[arg(long, default_value_t = 1_000_000)]
        lies: u64,
    },
    /// Runs the stories whose transcripts are kept.
    Story {
        /// Write the transcripts to the folder instead of printing them.
        #[arg(long)]
        bless: bool,
        /// The folder of the transcripts.
        #[arg(long, default_value = "tests/sim/transcripts")]
        folder: PathBuf,
    },
}

fn run_stories(bless: bool, folder: &Path) -> io::Result<ExitCode> {
    let mut out = io::stdout().lock();
    for story in STORIES {
        if bless {
            std::fs::write(
                folder.join(format!("{}.txt", story.name)),
                story.transcript(),
            )?;
        } else {
            writeln!(out, "{}\n{}", story.name, story.transcript())?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn measure(figures: &[Figure]) -> io::Result<ExitCode> {
    let figures = if figures.is_empty() {
        &Figure::ALL
    } else {
        figures
    };
    let mut all_missed = 0;
    for figure in figures {
        let (text, missed) = figure.measure();
        io::stdout().lock().write_all(text.as_bytes())?;
        all_missed += missed;
    }
    Ok(if all_missed == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// The longest that one message may take, in processor time.
const LONGEST: Duration = Duration::from_millis(50);

fn outlive(seed: u64, lies: u64, threads: usize) -> io::Result<ExitCode> {
    // A core that breaks its own assertions is a finding, which is reported below.
    std::panic::set_hook(Box::new(|_| {}));
    let survived = hostile::outlive(seed, lies, threads);
    let mut out = io::stdout().lock();
    for (seed, why) in &survived.failures {
        writeln!(
            out,
            "seed {seed} {why}\n  again: cargo run --profile swarm -p gossip-cdn-sim -- hostile \
             --lies 1 --seed {seed}"
        )?;
    }
    let hostile::Survived {
        lies,
        believed,
        delivered,
        slowest,
        slowest_input,
        slowest_seed,
        failures,
    } = &survived;
    writeln!(
        out,
        "{lies} messages with a lie in them, {} lives ended badly",
        failures.len()
    )?;
    writeln!(
        out,
        "{believed} requests answered, {delivered} messages delivered"
    )?;
    writeln!(
        out,
        "slowest: {slowest:?} of processor time, at most {LONGEST:?}; seed {slowest_seed}, after \
         {slowest_input}"
    )?;
    Ok(if failures.is_empty() && *slowest <= LONGEST {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// Plants the bugs. Fails if one of them goes unnoticed.
fn plant(plants: Vec<Plant>) -> io::Result<ExitCode> {
    // A core that breaks its own assertions is a finding, which is reported below.
    std::panic::set_hook(Box::new(|_| {}));
    let plants = if plants.is_empty() {
        Plant::all()
    } else {
        plants
    };
    let mut out = io::stdout().lock();
    let mut unnoticed = 0;
    for plant in &plants {
        match plant.caught() {
            Some((1, what)) => writeln!(out, "{plant}: 1 seed, {what}")?,
            Some((seeds, what)) => writeln!(out, "{plant}: {seeds} seeds, {what}")?,
            None => {
                unnoticed += 1;
                writeln!(out, "{plant}: UNNOTICED by {ENOUGH} seeds")?;
            }
        }
    }
    writeln!(
        out,
        "{} bugs, {} noticed",
        plants.len(),
        plants.len() - unnoticed
    )?;
    Ok(if unnoticed == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

fn spring(plant: Plant, is_planted: bool) -> io::Result<ExitCode> {
    let trap = TRAPS
        .iter()
        .find(|trap| trap.plant == plant)
        .ok_or_else(|| io::Error::other("random seeds catch this bug; use --plant"))?;
    let outcome = trap.spring(is_planted, true);
    writeln!(
        io::stdout().lock(),
        "{}{}",
        outcome.transcript,
        outcome.failure.as_deref().unwrap_or("no rule was broken")
    )?;
    let is_expected = if is_planted {
        outcome.finding().is_some()
    } else {
        outcome.failure.is_none()
    };
    Ok(if is_expected {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

impl Arguments {
    /// The command that runs a seed again, without the seed's number.
    fn replay(&self) -> String {
        let mut replay = String::from("cargo run --profile swarm -p gossip-cdn-sim --");
        if let Some(nodes) = self.nodes {
            replay += &format!(" --nodes {nodes}");
        }
        if let Some(seconds) = self.seconds {
            replay += &format!(" --seconds {seconds}");
        }
        if let Some(writes) = self.writes {
            replay += &format!(" --writes {writes}");
        }
        if self.locks {
            replay += " --locks";
        }
        if self.strong {
            replay += " --strong";
        }
        if self.placement {
            replay += " --placement";
        }
        if self.shards {
            replay += " --shards";
        }
        if self.owners {
            replay += " --owners";
        }
        if let Some(scenario) = self.scenario {
            replay += &format!(" --scenario {scenario:?}").to_lowercase();
        }
        if let Some(plant) = self.plant {
            replay += &format!(" --plant {plant}");
        }
        replay
    }
}

fn main() -> io::Result<ExitCode> {
    let arguments = Arguments::parse();
    match &arguments.command {
        Some(Command::Plants { plants }) => return plant(plants.clone()),
        Some(Command::Trap { plant, without }) => return spring(*plant, !*without),
        Some(Command::Hostile { seed, lies }) => return outlive(*seed, *lies, arguments.threads),
        Some(Command::Story { bless, folder }) => return run_stories(*bless, folder),
        Some(Command::Figures { figures }) => return measure(figures),
        None => {}
    }
    let usual = match arguments {
        Arguments { locks: true, .. } => Settings::of_locks(),
        Arguments { strong: true, .. } => Settings::of_strong(),
        Arguments {
            scenario: Some(Scenario::Uploads),
            ..
        } => Settings::of_uploads(),
        Arguments { .. } => Settings::default(),
    };
    let settings = Settings {
        nodes: arguments.nodes,
        seconds: arguments.seconds.unwrap_or(usual.seconds),
        writes: arguments.writes.unwrap_or(usual.writes),
        locks: arguments.locks,
        strong: arguments.strong,
        owners: arguments.owners,
        placement: arguments.placement,
        shards: arguments.shards,
        scenario: arguments.scenario,
        plant: arguments.plant,
        trace: arguments.trace,
        weigh: arguments.report,
    };
    let outcomes = swarm(
        arguments.seed,
        arguments.seeds,
        &settings,
        arguments.threads,
    );
    let mut out = io::stdout().lock();
    for outcome in &outcomes {
        out.write_all(outcome.transcript.as_bytes())?;
        if arguments.report && outcomes.len() > 1 {
            write!(out, "seed {}\n{}", outcome.seed, outcome.report)?;
        }
    }
    if arguments.report {
        let mut all = Report::default();
        outcomes
            .iter()
            .for_each(|outcome| all.merge(&outcome.report));
        write!(out, "all seeds\n{all}")?;
    }
    out.write_all(summary(&outcomes, &arguments.replay()).as_bytes())?;
    let passed = outcomes.iter().all(|outcome| outcome.failure.is_none());
    Ok(if passed {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}
