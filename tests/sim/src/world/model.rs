//! Defines the settings of a simulation run, such as the number of hosts and writes and the
//! duration of faults.

use crate::faults::Cpu;
use crate::network::Latency;
use crate::plant::Plant;

/// The scenarios with clients of their own. All but the last have a bucket with versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Scenario {
    /// Nodes crash, are cut off or fall behind.
    Versions,
    /// Clients write to both sides of a recovery.
    Conflicts,
    /// An import and a client write the same keys.
    Imports,
    /// One clock jumps by 400 days.
    Clocks,
    /// Clients upload files in parts, with the faults of strong buckets.
    Uploads,
}

/// How to run a seed.
#[derive(Debug, Clone)]
pub struct Settings {
    /// How many hosts there are at the beginning; drawn from 5 to 9 if not given.
    pub nodes: Option<usize>,
    /// How long faults last, in simulated seconds.
    pub seconds: u64,
    /// How many writes are tried.
    pub writes: u64,
    /// Whether the network is closed and has several owners, one of them hostile.
    pub owners: bool,
    /// Whether clients compete for a lock.
    pub locks: bool,
    /// Whether clients use strong buckets. [`Self::writes`] then counts all their requests.
    pub strong: bool,
    /// Whether each block is kept by only some nodes. Every kind of fault is on then.
    pub placement: bool,
    /// Whether operators also set erasure codes, and one host has a faulty encoder. It needs
    /// [`Self::placement`].
    pub shards: bool,
    /// A scenario with faults of its own, which runs instead of a random plan.
    pub scenario: Option<Scenario>,
    /// A bug to plant.
    pub plant: Option<Plant>,
    /// Whether to record a transcript.
    pub trace: bool,
    /// Whether to weigh messages.
    pub weigh: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            nodes: None,
            seconds: 60,
            writes: 150,
            owners: false,
            locks: false,
            strong: false,
            placement: false,
            shards: false,
            scenario: None,
            plant: None,
            trace: false,
            weigh: false,
        }
    }
}

impl Settings {
    /// Short seeds of three or four hosts, in which clients compete for a lock.
    pub fn of_locks() -> Self {
        Self {
            seconds: 12,
            writes: 16,
            locks: true,
            ..Self::default()
        }
    }

    /// Short seeds of one to five hosts, in which clients use strong buckets.
    pub fn of_strong() -> Self {
        Self {
            seconds: 12,
            writes: 90,
            strong: true,
            ..Self::default()
        }
    }

    /// Shorter seeds of as many hosts, in which clients upload files in parts.
    pub fn of_uploads() -> Self {
        Self {
            seconds: 6,
            writes: 24,
            scenario: Some(Scenario::Uploads),
            ..Self::default()
        }
    }
}

/// The hosts and the network of a world that is driven by hand.
#[derive(Debug, Clone, Copy)]
pub struct Model {
    /// How long messages take.
    pub latency: Latency,
    /// This many of a thousand requests, and of a thousand answers, are lost.
    pub loss: u32,
    /// Bytes that a host sends in a microsecond; `None` for no limit.
    pub bandwidth: Option<u64>,
    /// The time that a host needs for messages.
    pub cpu: Option<Cpu>,
    /// Usual time of an fsync, in microseconds.
    pub fsync: u64,
    /// Whether there is a bootstrap node.
    pub bootstrap: bool,
}

impl Default for Model {
    fn default() -> Self {
        Self {
            latency: Latency::Constant(1000),
            loss: 0,
            bandwidth: None,
            cpu: None,
            fsync: 2000,
            bootstrap: true,
        }
    }
}
