//! Measures networks of real nodes. Each subcommand starts the processes that it needs and prints a
//! table that compares the results with their goals.
//!
//! 1. The program runs the binaries from its own folder. Build them first, in release mode.
//! 2. All child processes are stopped and all temporary folders are removed, even after a failure,
//!    Ctrl-C or SIGTERM.
//! 3. Network namespaces are unnamed, so they disappear when their last process exits.
//! 4. A missed performance goal is only reported. Lost or corrupt data is an error, with exit
//!    code 1.

#![expect(clippy::disallowed_methods, reason = "a measurement reads the clock")]

mod blobs;
mod harness;
mod messages;

use std::panic::catch_unwind;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};

use crate::harness::report::{Broken, Report};

/// Measures the release binaries of Gossip CDN: build them first, with
/// `cargo build --release --workspace`.
#[derive(Debug, Parser)]
#[command(name = "gossip-cdn-figures")]
struct Arguments {
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, Subcommand)]
enum What {
    /// Time from the answer at one node until all three serve the blob.
    Spread {
        /// How many blobs of 1 KiB.
        #[arg(long, default_value_t = 1000)]
        writes: u64,
    },
    /// Traffic between two nodes that have nothing to tell each other. Needs root.
    Idle {
        /// How many records both have; a list measures one after the other.
        #[arg(long, value_delimiter = ',', default_value = "1000,1000000")]
        records: Vec<u64>,
        /// How long to measure, in seconds.
        #[arg(long, default_value_t = 30)]
        seconds: u64,
    },
    /// The cost of finding where two nodes differ. Needs root.
    Differences {
        /// How many records both have.
        #[arg(long, default_value_t = 1_000_000)]
        records: u64,
        /// How many differences to make and to find; a list measures one after the other.
        #[arg(long, value_delimiter = ',', default_value = "1,100,2000")]
        differences: Vec<u64>,
    },
    /// A start after kill -9.
    Start {
        /// How many blobs of 1 KiB.
        #[arg(long, default_value_t = 1_000_000)]
        records: u64,
    },
    /// Bytes that a delete leaves on disk.
    Tombstones {
        /// How many deletes.
        #[arg(long, default_value_t = 100_000)]
        count: u64,
    },
    /// An empty node joins a full one; another does so and is killed halfway. The full one is
    /// killed too and starts again.
    Newcomer {
        /// How many records.
        #[arg(long, default_value_t = 1_000_000)]
        records: u64,
    },
    /// Two halves of a network that cannot reach each other, and their reunion. Needs root.
    Cut {
        /// Writes and deletes of each side.
        #[arg(long, default_value_t = 10_000)]
        writes: u64,
        /// How long they are apart at least, in seconds.
        #[arg(long, default_value_t = 90)]
        seconds: u64,
    },
    /// Many nodes, of which a third is killed and started again while writes go on.
    Crowd {
        /// How many nodes.
        #[arg(long, default_value_t = 25)]
        nodes: usize,
        /// How long the writes go on, in seconds.
        #[arg(long, default_value_t = 30)]
        seconds: u64,
    },
    /// A large blob reaches two newcomers although one of its three holders dies, and one
    /// newcomer, which starts again. Needs root, and disk space for six times the size.
    Block {
        /// The size of the blob.
        #[arg(long, default_value_t = 1024)]
        mebibytes: u64,
    },
    /// One of five nodes dies for good under reads and writes, and its copies come back. The nodes
    /// take their rate from `GOSSIP_CDN_RATE`.
    Repair(blobs::placement::Size),
    /// A node with a tenth of the blobs' size serves all of them.
    Small(blobs::placement::Size),
    /// Six nodes of unequal spaces are filled until they refuse uploads. A seventh joins six that
    /// are half full.
    Fill(blobs::placement::Size),
    /// A node is drained while another restarts and a third stands still.
    Drain(blobs::placement::Size),
    /// Heartbeats on a segment: how soon nodes meet, and suspect one that stands still. Needs root.
    Lan {
        /// How often to measure.
        #[arg(long, default_value_t = 10)]
        times: u64,
    },
    /// By how much a bucket exceeds its quota when clients write to three locked nodes at once.
    Quota {
        /// How many objects of 1 KiB fit into the quota.
        #[arg(long, default_value_t = 20_000)]
        objects: usize,
        /// How many clients write to each node.
        #[arg(long, default_value_t = 16)]
        clients: usize,
    },
    /// A node put back from an old copy of its folder, with and without `restore --in-place`.
    Restored,
    /// Messages at five nodes, of which two die and come back and one is cut off; then a check of
    /// the five histories. Needs root.
    Chronicle {
        /// How many clients, spread over all nodes.
        #[arg(long, default_value_t = 20)]
        clients: usize,
        /// How long they send messages, in seconds.
        #[arg(long, default_value_t = 30)]
        seconds: u64,
    },
    /// A sixth node joins when there is already a long history to read.
    Latecomer {
        /// How many messages.
        #[arg(long, default_value_t = 100_000)]
        messages: u64,
    },
    /// How long one client waits until its ordered message is delivered, beside one client of etcd.
    /// Needs etcd (package etcd-server).
    Alone {
        /// How many networks, one after the other.
        #[arg(long, default_value_t = 5)]
        networks: usize,
    },
    /// Ordered messages a second, beside etcd. Needs etcd (package etcd-server).
    Decisions {
        /// How many clients, spread over all nodes.
        #[arg(long, default_value_t = 192)]
        clients: usize,
        /// How long to count, in seconds.
        #[arg(long, default_value_t = 10)]
        seconds: u64,
        /// How many turns each of the two has.
        #[arg(long, default_value_t = 3)]
        turns: usize,
    },
    /// Two of three nodes are down for a while. The third accepts messages, shows them as pending,
    /// and delivers them once another is back.
    Minority {
        /// How long they are down, in minutes.
        #[arg(long, default_value_t = 3)]
        minutes: u64,
    },
    /// The leader of ordered messages is killed again and again.
    Succession {
        /// How often.
        #[arg(long, default_value_t = 100)]
        times: u64,
    },
}

fn measure(what: What) -> Result<Report, Broken> {
    match what {
        What::Spread { writes } => blobs::spread::measure(writes),
        What::Idle { records, seconds } => blobs::idle::measure(&records, seconds),
        What::Differences {
            records,
            differences,
        } => blobs::differences::measure(records, &differences),
        What::Start { records } => blobs::start::measure(records),
        What::Tombstones { count } => blobs::tombstones::measure(count),
        What::Newcomer { records } => blobs::newcomer::measure(records),
        What::Cut { writes, seconds } => blobs::cut::measure(writes, seconds),
        What::Crowd { nodes, seconds } => blobs::crowd::measure(nodes, seconds),
        What::Block { mebibytes } => blobs::block::measure(mebibytes),
        What::Repair(size) => blobs::placement::repair(size.bytes()),
        What::Small(size) => blobs::placement::small(size.bytes()),
        What::Fill(size) => blobs::placement::fill(size.bytes()),
        What::Drain(size) => blobs::placement::drain(size.bytes()),
        What::Lan { times } => blobs::lan::measure(times),
        What::Quota { objects, clients } => blobs::quota::measure(objects, clients),
        What::Restored => blobs::restored::measure(),
        What::Chronicle { clients, seconds } => {
            messages::chronicle::measure(clients, Duration::from_secs(seconds))
        }
        What::Latecomer { messages } => messages::latecomer::measure(messages),
        What::Alone { networks } => messages::alone::measure(networks),
        What::Decisions {
            clients,
            seconds,
            turns,
        } => messages::decisions::measure(clients, Duration::from_secs(seconds), turns),
        What::Minority { minutes } => {
            messages::minority::measure(Duration::from_secs(60 * minutes))
        }
        What::Succession { times } => messages::succession::measure(times),
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    gossip_cdn_cluster::interruption::heed();
    gossip_cdn_cluster::overtime::allow();
    // The harness panics when it cannot go on. By now the message is on stderr, and unwinding has
    // ended all processes.
    let broken = match catch_unwind(|| measure(arguments.what)) {
        Ok(Ok(report)) => report.print(),
        Ok(Err(broken)) => Err(broken),
        Err(_) => return ExitCode::FAILURE,
    };
    match broken {
        Ok(()) => ExitCode::SUCCESS,
        Err(broken) => {
            harness::report::remark(&broken.to_string());
            ExitCode::FAILURE
        }
    }
}
