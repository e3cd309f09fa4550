//! Measures the design's performance goals in simulation, where real processes would need too many
//! nodes or too much time.
//!
//! Each result comes from one run with a fixed seed and stated settings, so the same commit always
//! prints the same output.

mod messages;
mod table;

use std::collections::BTreeSet;
use std::str::FromStr;
use std::time::Duration;

use gossip_cdn_protocol::BlobId;
use gossip_cdn_protocol::log::message::Channel;
use gossip_cdn_protocol::wire::Kind;

use crate::client::ClientRequest;
use crate::faults::Cpu;
use crate::meter::{Report, Samples, ratio, seconds};
use crate::network::Latency;
use crate::world::{Model, Unsynced, World};

pub use table::Table;

/// The figures that can be measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Figure {
    /// How fast a record reaches 1000 nodes, and in how many copies.
    Spread,
    /// How fast a failure is noticed among 1000 nodes.
    Detection,
    /// How many running nodes of 1000 are believed dead within an hour of a lossy network.
    FalseDeaths,
    /// The traffic of 1000 nodes that have nothing to tell each other.
    Idle,
    /// The cost of finding few, and many, differences in 1,000,000 records.
    Difference,
    /// How fast two halves agree after a cut during which both wrote.
    Cut,
    /// Whether months apart, or years away, lose anything or bring anything back.
    Apart,
    /// In how many rounds a causal message reaches 1000 nodes.
    Broadcast,
    /// The traffic between 25 distant nodes for each operation of their clients, and how long
    /// deliveries take.
    Batches,
}

/// A function that measures a figure and fills its table.
type Measurement = fn(&mut Table);

impl Figure {
    /// All of them.
    pub const ALL: [Self; 9] = [
        Self::Spread,
        Self::Detection,
        Self::FalseDeaths,
        Self::Idle,
        Self::Difference,
        Self::Cut,
        Self::Apart,
        Self::Broadcast,
        Self::Batches,
    ];

    /// Its name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Spread => "spread",
            Self::Detection => "detection",
            Self::FalseDeaths => "false-deaths",
            Self::Idle => "idle",
            Self::Difference => "difference",
            Self::Cut => "cut",
            Self::Apart => "apart",
            Self::Broadcast => "broadcast",
            Self::Batches => "batches",
        }
    }

    /// Measures it. Returns the figures beside their goals, and the number of missed goals.
    pub fn measure(self) -> (String, u64) {
        let measure_into: Measurement = match self {
            Self::Spread => spread,
            Self::Detection => detection,
            Self::FalseDeaths => false_deaths,
            Self::Idle => idle,
            Self::Difference => difference,
            Self::Cut => cut,
            Self::Apart => apart,
            Self::Broadcast => messages::broadcast,
            Self::Batches => messages::batches,
        };
        let mut table = Table::new(self.name());
        measure_into(&mut table);
        table.finish()
    }
}

impl FromStr for Figure {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let all = || Self::ALL.map(Self::name).join(", ");
        Self::ALL
            .into_iter()
            .find(|figure| figure.name() == text)
            .ok_or_else(|| format!("no such figure; there are: {}", all()))
    }
}

fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

const MANY: usize = 1000;
/// 50 ms one way.
const FAR: Latency = Latency::Constant(50_000);

fn many(loss: u32) -> World {
    let mut world = World::modelled(
        1,
        Model {
            latency: FAR,
            loss,
            bootstrap: false,
            ..Model::default()
        },
    );
    world.acquainted(MANY);
    world.run_for(secs(10));
    world.reset_report();
    world
}

fn spread(table: &mut Table) {
    for (loss, goals) in [(0, [500, 1500, 4000]), (200, [700, 3000, 6000])] {
        let mut world = many(loss);
        let writes = 5;
        for n in 0..writes {
            world.write(
                usize::try_from(n * 97).unwrap_or(0),
                ClientRequest::put(None, n, 1024),
            );
            world.run_for(secs(12));
        }
        let report = world.report();
        table.line(format_args!(
            "{MANY} nodes, 50 ms one way, {} % of messages lost, {writes} writes of 1 KiB",
            loss / 10
        ));
        times(table, "record", &report.spread, goals);
        let wanted = writes * (MANY as u64 - 1);
        table.at_most(
            "nodes that did not get it",
            wanted.saturating_sub(report.needed),
            0,
            |count| count.to_string(),
            "",
        );
        table.at_most(
            "record copies for each one needed",
            report.copies * 100 / report.needed.max(1),
            500,
            |c| ratio(c, 100),
            "",
        );
        table.at_most(
            "block bytes for each one stored",
            report.block_received * 100 / report.block_stored.max(1),
            105,
            |c| ratio(c, 100),
            "",
        );
        table.calls(&report);
        table.sound(&world);
    }
}

fn times(table: &mut Table, what: &str, samples: &Samples, goals: [u64; 3]) {
    let found = [
        ("p50", samples.percentile(50)),
        ("p99", samples.percentile(99)),
        ("all", samples.greatest()),
    ];
    for ((name, micros), goal) in found.into_iter().zip(goals) {
        table.time(&format!("{what}, {name}"), micros, goal);
    }
}

fn detection(table: &mut Table) {
    for silent in [true, false] {
        detect(table, silent);
    }
}

/// A silent host answers nothing. A host whose process was killed refuses connections, so the
/// others notice it sooner.
fn detect(table: &mut Table, silent: bool) {
    let mut world = many(0);
    let kills = 20;
    for n in 0..kills {
        if silent {
            world.split([n * 47]);
        }
        world.crash(n * 47, Unsynced::KeepAll);
        world.run_for(secs(45));
    }
    let report = world.report();
    let how = if silent {
        "hosts vanish"
    } else {
        "processes are killed, their hosts refuse"
    };
    table.line(format_args!(
        "{MANY} nodes, 50 ms one way, {kills} {how}, one after the other"
    ));
    for (what, samples, goal) in [
        ("suspected", &report.suspected, 4000),
        ("dead", &report.dead, 10_000),
        ("known to all", &report.known, 13_000),
    ] {
        table.time(&format!("{what}, median"), samples.percentile(50), goal);
        let most = seconds(samples.percentile(99));
        let all = seconds(samples.greatest());
        table.line(format_args!(
            "  p99 {most} s, all {all} s, noticed {} of {kills}",
            samples.count()
        ));
    }
    table.line(format_args!(
        "false suspicions {}, false deaths {}",
        report.false_suspicions, report.false_deaths
    ));
    table.sound(&world);
}

fn false_deaths(table: &mut Table) {
    let mut world = many(50);
    world.run_for(secs(3600));
    let report = world.report();
    table.line(format_args!(
        "{MANY} nodes, 50 ms one way, 5 % of messages lost, one hour"
    ));
    table.at_most(
        "false deaths",
        report.false_deaths,
        0,
        |count| count.to_string(),
        "",
    );
    table.line(format_args!(
        "false suspicions {}, refutations {}",
        report.false_suspicions, report.refutations
    ));
    table.line(format_args!(
        "bytes a node and second {}",
        ratio(report.bytes(), report.node_seconds)
    ));
    table.calls(&report);
    table.sound(&world);
}

fn idle(table: &mut Table) {
    let mut world = World::modelled(
        1,
        Model {
            latency: FAR,
            bootstrap: false,
            ..Model::default()
        },
    );
    world.founds(0);
    world.acquainted(MANY);
    world.run_for(secs(60));
    world.say(0, Channel::Causal, None);
    world.run_for(secs(10));
    world.reset_report();
    world.run_for(secs(60));
    let report = world.report();
    let exchange = report.traffic(Kind::Exchange);
    table.line(format_args!(
        "{MANY} nodes in one message history, no writes, one minute; heads as measured at the \
         real node"
    ));
    table.bytes(
        "an exchange, both ways",
        exchange.bytes() / exchange.calls.max(1),
        512,
    );
    table.bytes(
        "a node and second",
        report.bytes() / report.node_seconds.max(1),
        1024,
    );
    table.calls(&report);
    table.sound(&world);
    for records in [1000, RECORDS] {
        idle_with(table, records);
    }
}

fn idle_with(table: &mut Table, records: u32) {
    let mut world = World::modelled(
        1,
        Model {
            bootstrap: false,
            ..Model::default()
        },
    );
    world.founds(0);
    world.acquainted(3);
    world.lay_over(records);
    world.run_for(secs(10));
    world.reset_report();
    world.run_for(secs(60));
    let exchange = world.report().traffic(Kind::Exchange);
    table.bytes(
        &format!("an exchange, both ways, of nodes with {records} records"),
        exchange.bytes() / exchange.calls.max(1),
        512,
    );
    table.sound(&world);
}

/// The number of differences, the most bytes for finding them, and the most calls.
const DIFFERENCES: [(u64, u64, u64); 6] = [
    (1, 2 << 10, 1),
    (100, 12 << 10, 10),
    (600, 600 * 64, 10),
    (2000, 2000 * 64, 10),
    (2800, 2800 * 64, 10),
    (50_000, 4 << 20, 10),
];
const RECORDS: u32 = 1_000_000;
/// The round trip between the two nodes, in microseconds. Everything else takes far less time here.
const ROUND_TRIP: u64 = 100_000;
/// From this many records on, the heads of the calls that carry them are small beside the records.
const MANY_RECORDS: u64 = 10_000;

fn difference(table: &mut Table) {
    for (count, most_bytes, most_calls) in DIFFERENCES {
        let latency = Latency::Constant(ROUND_TRIP / 2);
        let mut world = World::modelled(
            1,
            Model {
                latency,
                bootstrap: false,
                ..Model::default()
            },
        );
        world.acquainted(2);
        world.lay_over(RECORDS);
        world.run_for(secs(3));
        world.crash(1, Unsynced::KeepAll);
        world.run_for(secs(60));
        for n in 0..count {
            world.write(0, ClientRequest::put(None, n, 1024));
            world.run_for(Duration::from_millis(u64::from(n % 100 == 99) * 50));
        }
        world.run_for(secs(5));
        world.reset_report();
        // The other node searches too, when it hears that this one is back. That is a second
        // search, so only the calls of this node count.
        world.count_alone(1);
        world.start(1);
        let began = world.now();
        while !world.roots_agree() && world.now() < began + 600_000_000 && world.failure().is_none()
        {
            world.run_for(Duration::from_millis(1));
        }
        let report = world.report();
        table.line(format_args!(
            "{count} differences in {RECORDS} records, found and given in {} s",
            seconds(world.now() - began)
        ));
        if !world.roots_agree() {
            table.missed(format_args!("MISSED: not equal after ten minutes"));
        }
        let (finding, transfer) = found_and_given(&report);
        let json = world.weight_of_records(0);
        table.bytes("finding", finding.1, most_bytes);
        // The first exchange, and then as many calls as fit into the time, one after the other.
        let sequential = world.searched_until().saturating_sub(began) / ROUND_TRIP;
        table.at_most(
            "calls to find them, one after the other",
            sequential.max(1),
            most_calls,
            |calls| calls.to_string(),
            "",
        );
        table.line(format_args!(
            "records themselves: {} calls, {} B, {} B each",
            transfer.0,
            transfer.1,
            transfer.1 / count
        ));
        if count >= MANY_RECORDS {
            table.at_most(
                "their bytes for each one of their JSON",
                transfer.1 * 100 / json.max(1),
                110,
                |c| ratio(c, 100),
                "",
            );
        }
        table.calls(&report);
        table.sound(&world);
    }
}

/// Calls and bytes of the search for differences, and of the transfer of records.
fn found_and_given(report: &Report) -> ((u64, u64), (u64, u64)) {
    let sum = |carries: bool| {
        let chosen = report
            .calls
            .iter()
            .filter(|(kind, _)| kind_of(**kind) == Some(carries));
        chosen.fold((0, 0), |(calls, bytes), (_, traffic)| {
            (calls + traffic.calls, bytes + traffic.bytes())
        })
    };
    (sum(false), sum(true))
}

/// Whether a kind of call carries records; `None` if it belongs to neither the search nor the
/// transfer.
fn kind_of(kind: Kind) -> Option<bool> {
    match kind {
        Kind::Records | Kind::Snapshot | Kind::Rumors => Some(true),
        Kind::Exchange | Kind::Cells | Kind::Partitions | Kind::Sketches | Kind::Items => {
            Some(false)
        }
        Kind::Keeps | Kind::Handoff | Kind::Layout => None,
        Kind::Members
        | Kind::Acks
        | Kind::Holds
        | Kind::Show
        | Kind::Grants
        | Kind::Probe
        | Kind::Callback
        | Kind::Push
        | Kind::Pin
        | Kind::Submit
        | Kind::Barrier
        | Kind::Garbage
        | Kind::Freeze
        | Kind::Log => None,
    }
}

fn cut(table: &mut Table) {
    let cpu = Cpu {
        per_message: 50,
        bytes_per_micro: 50,
    };
    let model = Model {
        latency: Latency::Constant(10_000),
        bandwidth: Some(125),
        cpu: Some(cpu),
        bootstrap: false,
        ..Model::default()
    };
    let nodes = 20;
    let writes = 10_000;
    let mut world = World::modelled(1, model);
    world.acquainted(nodes);
    world.run_for(secs(10));
    let side: BTreeSet<usize> = (0..nodes / 2).collect();
    let cut = world.split(side.clone());
    world.run_for(secs(120));
    for n in 0..writes {
        let host = usize::try_from(n).unwrap_or(0) % (nodes / 2);
        world.write(host, ClientRequest::put(None, 2 * n + 1, 1024));
        world.write(host + nodes / 2, ClientRequest::put(None, 2 * n + 2, 1024));
        world.run_for(Duration::from_millis(20));
    }
    world.run_for(secs(60));
    world.reset_report();
    world.mend(cut);
    let mended = world.now();
    let limit = mended + 600_000_000;
    let wait = |world: &mut World, step: u64, done: &dyn Fn(&World) -> bool| {
        while !done(world) && world.now() < limit && world.failure().is_none() {
            world.run_for(Duration::from_millis(step));
        }
        world.now()
    };
    wait(&mut world, 10, &|world| world.met_across(&side).is_some());
    let met = world.met_across(&side).unwrap_or(limit);
    let merged = wait(&mut world, 100, &World::roots_agree);
    let here = wait(&mut world, 500, &|world| world.gap().is_none());
    table.line(format_args!(
        "{nodes} nodes in two halves, {writes} writes of 1 KiB a side, cut for over five minutes"
    ));
    table.line(format_args!(
        "10 ms one way, 125 B a microsecond out of each node, 50 microseconds a message and one \
         for 50 B"
    ));
    table.time("first exchange across", met - mended, 60_000);
    table.time(
        "records merged, after that",
        merged.saturating_sub(met),
        10_000,
    );
    table.time(
        "blocks everywhere, after that",
        here.saturating_sub(merged),
        10_000,
    );
    if let Some(gap) = world.gap() {
        table.missed(format_args!("MISSED: after ten minutes {gap}"));
    }
    let report = world.report();
    table.at_most(
        "block bytes for each one stored",
        report.block_received * 100 / report.block_stored.max(1),
        105,
        |c| ratio(c, 100),
        "",
    );
    table.at_most(
        "record copies for each one needed",
        report.copies * 100 / report.needed.max(1),
        500,
        |c| ratio(c, 100),
        "",
    );
    table.calls(&report);
    table.sound(&world);
}

const DAY: i64 = 86_400_000;

fn blob(n: u64) -> BlobId {
    BlobId(uuid::Uuid::from_u128(u128::from(n) << 64 | 1))
}

/// Waits until the world is at rest. Reports how long it took, or what is missing.
fn rest(table: &mut Table, world: &mut World, what: &str) {
    let began = world.now();
    while world.gap().is_some() && world.now() < began + 600_000_000 && world.failure().is_none() {
        world.run_for(Duration::from_millis(500));
    }
    match world.gap() {
        Some(gap) => table.missed(format_args!("{what}: MISSED, {gap}")),
        None => table.line(format_args!(
            "{what}: nothing lost, nothing back, at rest after {} s",
            seconds(world.now() - began)
        )),
    }
    table.sound(world);
}

/// On each side, deletes 100 of the 500 blobs, writes over 50, and creates 50.
fn write_apart(world: &mut World, sides: &[usize]) {
    for (side, host) in sides.iter().enumerate() {
        let side = side as u64;
        for n in 0..200 {
            let seed = 10_000 * (side + 1) + n;
            let wish = match n {
                0..100 => ClientRequest::delete(blob(side * 50 + n)),
                100..150 => ClientRequest::put(Some(blob(200 + side * 25 + n)), seed, 1000),
                _ => ClientRequest::put(None, seed, 1000),
            };
            world.write(*host, wish);
            world.run_for(Duration::from_millis(20));
        }
    }
}

fn apart(table: &mut Table) {
    let mut world = World::modelled(
        1,
        Model {
            bootstrap: false,
            ..Model::default()
        },
    );
    world.acquainted(8);
    world.run_for(secs(5));
    for n in 0..500 {
        world.write(
            usize::try_from(n % 8).unwrap_or(0),
            ClientRequest::put(Some(blob(n)), n, 1000),
        );
        world.run_for(Duration::from_millis(10));
    }
    rest(table, &mut world, "500 blobs on 8 nodes");
    let cut = world.split(0..4);
    for _ in 0..3 {
        world.run_for(secs(600));
        world.leap(60 * DAY);
        write_apart(&mut world, &[1, 6]);
    }
    world.run_for(secs(600));
    world.mend(cut);
    rest(
        table,
        &mut world,
        "two groups, cut for six months by their clocks, both writing and deleting",
    );
    world.crash(7, Unsynced::KeepAll);
    world.run_for(secs(600));
    write_apart(&mut world, &[0]);
    world.leap(5 * 365 * DAY);
    world.run_for(secs(600));
    world.start(7);
    rest(
        table,
        &mut world,
        "a node, away for five years by the clocks",
    );
}
