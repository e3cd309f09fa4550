//! Runs the access fuzzer for longer than the test suite does. The exit code is 1 if it finds a
//! leak, or a request that costs too much.

use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use gossip_cdn_fuzz::{Target, cost, run, start_node};
use jiff::fmt::friendly::SpanParser;

/// Asks a node for a private object in many spellings, and checks that only the right key gets it.
///
/// By default it starts the gossip-cdn binary from its own folder, so build that first.
#[derive(Debug, Parser)]
struct Arguments {
    /// The number of different requests. Each is sent up to three times: with no key, the other key
    /// and the right key
    #[arg(long, default_value_t = 100_000)]
    requests: u64,
    /// The seed from which the requests are generated
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The number of connections
    #[arg(long, default_value_t = 4)]
    threads: usize,
    /// The most processor time that one large request may cost a node. The default is for an
    /// optimised build
    #[arg(long, value_name = "TIME", default_value = "60ms", value_parser = parse_duration, conflicts_with = "node")]
    max_cost: Duration,
    /// Tests a running node instead, such as http://127.0.0.1:7701. This overwrites objects in the
    /// buckets backups and other
    #[arg(long, value_name = "URL", requires_all = ["key", "other_key"])]
    node: Option<String>,
    /// A key of that node that may read and write everything
    #[arg(long, value_name = "ID:SECRET", requires = "node")]
    key: Option<String>,
    /// A key of that node that may not read the bucket backups
    #[arg(long, value_name = "ID:SECRET", requires = "node")]
    other_key: Option<String>,
}

fn parse_duration(text: &str) -> Result<Duration, jiff::Error> {
    SpanParser::new().parse_unsigned_duration(text)
}

fn main() -> ExitCode {
    let Arguments {
        requests,
        seed,
        threads,
        max_cost,
        node,
        key,
        other_key,
    } = Arguments::parse();
    gossip_cdn_cluster::overtime::allow();
    let (_node, target) = if let (Some(url), Some(key), Some(other_key)) = (node, key, other_key) {
        (
            None,
            Target {
                authority: url
                    .trim_start_matches("http://")
                    .trim_end_matches('/')
                    .to_owned(),
                key,
                other_key,
            },
        )
    } else {
        match cost::run(max_cost) {
            Ok(report) => println!("{report}"),
            Err(finding) => {
                println!("a request costs too much: {finding}");
                return ExitCode::FAILURE;
            }
        }
        let (node, target) = start_node();
        (Some(node), target)
    };
    match run(&target, seed, requests, threads) {
        Ok(report) => {
            println!("no leak in {requests} requests of seed {seed}\n{report}");
            ExitCode::SUCCESS
        }
        Err(finding) => {
            println!("{finding}");
            ExitCode::FAILURE
        }
    }
}
