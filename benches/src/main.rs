//! Benchmarks a node's download and upload throughput, and compares it with nginx on the same
//! machine.
//!
//! 1. The benchmark runs the release binary from its own folder as shipped: with all headers and
//!    metrics, and logging to a file at `info` level.
//! 2. The node and nginx get the same load in turn. Each reported figure is the median of several
//!    runs.
//! 3. A missed performance goal is only reported. A failed request is an error, with exit code 1.
//! 4. All child processes are stopped and all temporary folders are removed, even after a failure
//!    or Ctrl-C.

#![expect(
    clippy::disallowed_methods,
    reason = "a measurement reads the clock, and waits on threads of its own"
)]

mod bytes;
mod connections;
mod garage;
mod load;
mod memory;
mod peers;
mod plain;
mod rows;
mod served;
mod table;
mod tls;

use std::panic::catch_unwind;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};

use crate::served::Kind;
use crate::table::Failed;

/// Measures the release binaries. `cargo build --release -p gossip-cdn -p gossip-cdn-benches`
/// builds them; `benches/run` builds and measures.
#[derive(Debug, Parser)]
#[command(name = "gossip-cdn-benches")]
struct Arguments {
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, Subcommand)]
enum What {
    /// Downloads and uploads, beside nginx of the system's package, `dd`, and Garage if it is
    /// installed (`benches/install`). Needs wrk, nginx, openssl, Python, and 16 GB of disk.
    Bytes(Bytes),
    /// Ten thousand idle connections, slow readers and slow writers, and how long others wait
    /// meanwhile. Needs twice as many open files, half of them in another process.
    Connections(connections::Connections),
    /// Ten uploads and ten downloads of 1 GiB at once, and one upload of 10 GiB: how much memory a
    /// node has meanwhile. Needs 13 GiB of disk.
    Memory(memory::Memory),
    /// Holds connections open; `connections` starts this.
    #[command(hide = true)]
    Hold {
        /// Host and port.
        authority: String,
        /// How many connections.
        count: usize,
    },
}

/// How long, and where.
#[derive(Debug, clap::Args)]
pub(crate) struct Bytes {
    /// Rows whose name begins with this text, in upper or lower case; all rows without it.
    pub(crate) rows: Option<String>,
    /// The folder to work in, on the disk to be measured; it is left as it was.
    #[arg(long, default_value = ".")]
    pub(crate) data: PathBuf,
    /// How many turns each server has.
    #[arg(long, default_value_t = 5)]
    pub(crate) pairs: usize,
    /// How long a turn takes, in seconds.
    #[arg(long, default_value_t = 4)]
    pub(crate) seconds: u64,
    /// Connections of the load.
    #[arg(long, default_value_t = 32)]
    pub(crate) connections: usize,
    /// The kind of node.
    #[command(flatten)]
    pub(crate) node: Kind,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    gossip_cdn_cluster::interruption::heed();
    let measured = catch_unwind(|| match arguments.what {
        What::Bytes(bytes) => bytes::measure(&bytes).and_then(|table| table.print()),
        What::Connections(connections) => connections::measure(&connections),
        What::Memory(memory) => memory::measure(&memory),
        What::Hold { authority, count } => connections::hold(&authority, count),
    });
    // The harness panics when it cannot go on. By now the message is on stderr, and unwinding has
    // ended all processes.
    let Ok(measured) = measured else {
        return ExitCode::FAILURE;
    };
    match measured {
        Ok(()) => ExitCode::SUCCESS,
        Err(Failed(why)) => {
            table::remark(&why);
            ExitCode::FAILURE
        }
    }
}
