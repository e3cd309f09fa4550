//! Runs seeds of the swarm of whole nodes. `tests/README.md` says how to use it.

#![expect(
    clippy::disallowed_methods,
    reason = "it reports the real time of each seed"
)]

use std::ops::Range;
use std::process::{Command, ExitCode};
use std::time::Instant;

use clap::Parser;
use clap::builder::PossibleValuesParser;
use gossip_cdn_swarm::{Coverage, Plan, feature_names, run};
use parking_lot::Mutex;

/// Runs whole nodes in virtual time, with a random set of features and faults for each seed.
#[derive(Debug, Parser)]
struct Arguments {
    /// Runs one seed, and prints its whole history. WORLD_LOG=info adds the logs of the nodes
    #[arg(long, required_unless_present = "seeds", conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Runs the seeds from A up to but not including B, and reports which features have met
    #[arg(long, value_name = "A..B", value_parser = parse_range)]
    seeds: Option<Range<u64>>,
    /// How many of these seeds run at a time, each in a process of its own
    #[arg(long, default_value_t = 1)]
    jobs: usize,
    /// Runs each seed twice, and fails if the requests, statuses or times differ
    #[arg(long)]
    twice: bool,
    /// Leaves a feature or a fault out. May be given several times
    #[arg(long, value_name = "FEATURE", value_parser = PossibleValuesParser::new(feature_names()))]
    without: Vec<String>,
    /// Prints the coverage as JSON in place of the history, for the process that runs many seeds
    #[arg(long, hide = true)]
    child: bool,
}

fn parse_range(text: &str) -> Result<Range<u64>, &'static str> {
    let parse = || {
        let (start, end) = text.split_once("..")?;
        Some(start.parse().ok()?..end.parse().ok()?)
    };
    parse().ok_or("give a range such as 0..100")
}

impl Arguments {
    /// Returns the flags that run one seed with these options.
    fn flags_for(&self, seed: u64) -> String {
        let mut flags = format!("--seed {seed}");
        if self.twice {
            flags += " --twice";
        }
        for feature in &self.without {
            flags += &format!(" --without {feature}");
        }
        flags
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let has_passed = match arguments.seeds.clone() {
        Some(seeds) => run_many(&arguments, seeds),
        None => run_one(&arguments, arguments.seed.unwrap()),
    };
    ExitCode::from(u8::from(!has_passed))
}

/// Runs a seed in this process, and returns whether it has passed.
fn run_one(arguments: &Arguments, seed: u64) -> bool {
    let mut plan = Plan::draw(seed);
    for feature in &arguments.without {
        plan.remove(feature);
    }
    if !arguments.child {
        println!("{plan}");
    }
    let began = Instant::now();
    let history = run(&plan);
    let real_seconds = began.elapsed().as_secs();
    let mut failure = history.failure();
    if arguments.twice && failure.is_none() {
        failure = history.difference(&run(&plan));
    }

    if arguments.child {
        println!("{}", serde_json::to_string(&history.coverage).unwrap());
    } else {
        println!("{history}");
    }
    let Some(failure) = failure else {
        println!(
            "seed {seed} passed: {} requests, {}% succeeded, {} s of virtual time in \
             {real_seconds} s",
            history.coverage.requests(),
            history.coverage.success_percent(),
            history.seconds(),
        );
        return true;
    };
    let flags = arguments.flags_for(seed);
    println!("seed {seed} FAILED with {plan}\n{failure}");
    // The paths are part of what the nodes replicate.
    let folder = std::env::temp_dir();
    println!(
        "To repeat it: TMPDIR={} cargo run --bin gossip-cdn-swarm -- {flags}\n",
        folder.display()
    );
    false
}

/// Runs each seed in a child process, and returns whether all have passed.
fn run_many(arguments: &Arguments, seeds: Range<u64>) -> bool {
    let count = seeds.clone().count();
    let seeds = Mutex::new(seeds);
    let coverage = Mutex::new(Coverage::default());
    let failed = Mutex::new(Vec::new());
    let next_seed = || seeds.lock().next();
    std::thread::scope(|scope| {
        for _ in 0..arguments.jobs {
            scope.spawn(|| {
                while let Some(seed) = next_seed() {
                    match run_child(arguments, seed) {
                        Some(covered) => coverage.lock().add(covered),
                        None => failed.lock().push(seed),
                    }
                }
            });
        }
    });

    let mut failed = failed.into_inner();
    failed.sort_unstable();
    print!("{}", coverage.into_inner());
    println!("{} of {count} seeds have passed", count - failed.len());
    if !failed.is_empty() {
        println!("These have failed: {failed:?}");
    }
    failed.is_empty()
}

/// Runs a seed in a child process, prints its report, and returns its coverage if it has passed.
fn run_child(arguments: &Arguments, seed: u64) -> Option<Coverage> {
    let mut command = Command::new(std::env::current_exe().unwrap());
    let flags = arguments.flags_for(seed);
    let output = command.args(flags.split(' ')).arg("--child").output();
    let output = output.unwrap();

    let text = String::from_utf8_lossy(&output.stdout);
    let Some((coverage, report)) = text.split_once('\n') else {
        println!(
            "seed {seed} FAILED: its process ended with {}",
            output.status
        );
        return None;
    };
    // The standard error has the logs of all nodes, of which only a panic matters here.
    let errors = String::from_utf8_lossy(&output.stderr);
    let panic = errors.lines().skip_while(|line| !line.contains("panicked"));
    for line in panic.take(3) {
        println!("{line}");
    }
    print!("{report}");
    let has_passed = output.status.success();
    has_passed.then(|| serde_json::from_str(coverage).unwrap())
}
