//! Collects traffic and latency statistics for a run. They use only virtual time, so they are
//! comparable between commits.

use std::collections::BTreeMap;
use std::fmt::{self, Write};

use gossip_cdn_protocol::wire::Kind;

use crate::wire::{ANSWER_HEAD, REQUEST_HEAD};

/// Many values, kept to one part in 64: the bucket of a value is its first seven binary digits and
/// its length.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Samples {
    buckets: BTreeMap<u64, u64>,
    count: u64,
    sum: u64,
    greatest: u64,
}

const DIGITS: u32 = 6;

impl Samples {
    /// Adds a value.
    pub fn add(&mut self, value: u64) {
        *self.buckets.entry(bucket(value)).or_default() += 1;
        self.count += 1;
        self.sum += value;
        self.greatest = self.greatest.max(value);
    }

    fn merge(&mut self, other: &Self) {
        for (bucket, count) in &other.buckets {
            *self.buckets.entry(*bucket).or_default() += count;
        }
        self.count += other.count;
        self.sum += other.sum;
        self.greatest = self.greatest.max(other.greatest);
    }

    /// Number of values.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// The greatest value, exactly.
    pub fn greatest(&self) -> u64 {
        self.greatest
    }

    /// The least value that this many per cent of the values do not exceed. It is at most one part
    /// in 64 too great.
    pub fn percentile(&self, percent: u64) -> u64 {
        let rank = (self.count * percent).div_ceil(100).max(1);
        let mut seen = 0;
        for (bucket, count) in &self.buckets {
            seen += count;
            if seen >= rank {
                return upper(*bucket).min(self.greatest);
            }
        }
        self.greatest
    }
}

/// The bucket of a value; buckets are in the order of their values.
fn bucket(value: u64) -> u64 {
    let shift = (u64::BITS - value.leading_zeros()).saturating_sub(DIGITS + 1);
    u64::from(shift) << (DIGITS + 1) | value >> shift
}

fn upper(bucket: u64) -> u64 {
    let shift = bucket >> (DIGITS + 1);
    let digits = bucket & ((1 << (DIGITS + 1)) - 1);
    (digits << shift) + (1 << shift) - 1
}

/// Microseconds, written as seconds.
pub(crate) fn seconds(micros: u64) -> String {
    format!("{}.{:02}", micros / 1_000_000, micros % 1_000_000 / 10_000)
}

impl fmt::Display for Samples {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [half, most, all] =
            [self.percentile(50), self.percentile(99), self.greatest].map(seconds);
        write!(
            f,
            "p50 {half} s, p99 {most} s, all {all} s ({} of them)",
            self.count
        )
    }
}

/// The calls of one kind.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Calls made.
    pub calls: u64,
    /// Requests that arrived; duplicates count again.
    pub delivered: u64,
    /// Calls whose answer came in time.
    pub answered: u64,
    /// Bytes of the requests sent, heads included.
    pub request_bytes: u64,
    /// Bytes of the answers sent, heads included.
    pub answer_bytes: u64,
}

impl Traffic {
    /// Bytes of both directions.
    pub fn bytes(&self) -> u64 {
        self.request_bytes + self.answer_bytes
    }

    /// A request with a body and a path of these sizes, in bytes.
    pub(crate) fn on_request(&mut self, path: u64, body: u64) {
        self.calls += 1;
        self.request_bytes += body + path + REQUEST_HEAD;
    }

    pub(crate) fn on_answer(&mut self, body: u64) {
        self.delivered += 1;
        self.answer_bytes += body + ANSWER_HEAD;
    }

    fn add(&mut self, other: &Self) {
        self.calls += other.calls;
        self.delivered += other.delivered;
        self.answered += other.answered;
        self.request_bytes += other.request_bytes;
        self.answer_bytes += other.answer_bytes;
    }
}

/// The cost of one run, or of several.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// Whether messages were weighed.
    pub weighed: bool,
    /// Seconds that all nodes ran, added up.
    pub node_seconds: u64,
    /// Calls between nodes.
    pub calls: BTreeMap<Kind, Traffic>,
    /// Calls to the bootstrap node.
    pub joins: Traffic,
    /// Versions made.
    pub changes: u64,
    /// Versions that reached a disk that had neither them nor a later one, their writer's disk
    /// excepted. These had to be sent.
    pub needed: u64,
    /// Records received by running nodes, in any kind of message.
    pub copies: u64,
    /// Bytes of blocks that arrived whole, wrong ones included. A block whose transfer ended
    /// early does not count.
    pub block_received: u64,
    /// Block bytes that arrived and were stored on a disk that did not have them.
    pub block_stored: u64,
    /// Time from a write until each other disk had its version.
    pub spread: Samples,
    /// Time from a process's death to the first suspicion.
    pub suspected: Samples,
    /// Time from a process's death until the first node believes it dead.
    pub dead: Samples,
    /// Time from a process's death until all running nodes believe it dead.
    pub known: Samples,
    /// Number of generations in which a running node was suspected by another.
    pub false_suspicions: u64,
    /// Number of generations in which a running node was believed dead by another.
    pub false_deaths: u64,
    /// Incarnations raised.
    pub refutations: u64,
    /// Differences that could not be decoded from the cells at hand.
    pub decode_failures: u64,
    /// Calls that a busy or stopping node refused.
    pub busy: u64,
}

impl Report {
    /// Adds another run.
    pub fn merge(&mut self, other: &Self) {
        self.weighed |= other.weighed;
        self.node_seconds += other.node_seconds;
        for (kind, traffic) in &other.calls {
            self.calls.entry(*kind).or_default().add(traffic);
        }
        self.joins.add(&other.joins);
        self.changes += other.changes;
        self.needed += other.needed;
        self.copies += other.copies;
        self.block_received += other.block_received;
        self.block_stored += other.block_stored;
        self.spread.merge(&other.spread);
        self.suspected.merge(&other.suspected);
        self.dead.merge(&other.dead);
        self.known.merge(&other.known);
        self.false_suspicions += other.false_suspicions;
        self.false_deaths += other.false_deaths;
        self.refutations += other.refutations;
        self.decode_failures += other.decode_failures;
        self.busy += other.busy;
    }

    pub(crate) fn of(&mut self, kind: Kind) -> &mut Traffic {
        self.calls.entry(kind).or_default()
    }

    /// Calls of one kind.
    pub fn traffic(&self, kind: Kind) -> Traffic {
        self.calls.get(&kind).copied().unwrap_or_default()
    }

    /// Bytes of all calls between nodes.
    pub fn bytes(&self) -> u64 {
        self.calls.values().map(Traffic::bytes).sum()
    }

    /// The line of the table for one kind of call.
    fn line(&self, name: &str, traffic: &Traffic) -> String {
        let weight = if self.weighed {
            let each = traffic.bytes() / traffic.calls.max(1);
            format!(", {} bytes, {each} a call", traffic.bytes())
        } else {
            String::new()
        };
        format!(
            "  {name}: {} calls, {} answered{weight}\n",
            traffic.calls, traffic.answered
        )
    }
}

/// A quotient with two decimal places.
pub(crate) fn ratio(of: u64, by: u64) -> String {
    let hundredths = u128::from(of) * 100 / u128::from(by.max(1));
    format!("{}.{:02}", hundredths / 100, hundredths % 100)
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rounds = self.traffic(Kind::Exchange).calls;
        writeln!(
            f,
            "rounds {rounds}, {} a node and second",
            ratio(rounds, self.node_seconds)
        )?;
        f.write_str("calls by kind, heads included:\n")?;
        for (kind, traffic) in &self.calls {
            f.write_str(&self.line(kind.name(), traffic))?;
        }
        f.write_str(&self.line("join", &self.joins))?;
        if self.weighed {
            writeln!(
                f,
                "bytes a node and second: {}",
                ratio(self.bytes(), self.node_seconds)
            )?;
        }
        writeln!(
            f,
            "changes {}, record copies received for each one needed: {}",
            self.changes,
            ratio(self.copies, self.needed)
        )?;
        writeln!(
            f,
            "block bytes received for each one stored: {}",
            ratio(self.block_received, self.block_stored)
        )?;
        writeln!(f, "spread: {}", self.spread)?;
        writeln!(f, "killed, then suspected: {}", self.suspected)?;
        writeln!(f, "killed, then believed dead: {}", self.dead)?;
        writeln!(f, "killed, then known to all: {}", self.known)?;
        writeln!(
            f,
            "false suspicions {}, false deaths {}, refutations {}",
            self.false_suspicions, self.false_deaths, self.refutations
        )?;
        writeln!(
            f,
            "decode failures {}, busy answers {}",
            self.decode_failures, self.busy
        )?;
        f.write_char('\n')
    }
}
