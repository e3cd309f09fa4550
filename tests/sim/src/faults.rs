//! Chooses the kinds of fault to inject for a seed, and counts how often each one occurred.
//!
//! Each seed enables only some kinds, because one fault can mask a bug that another would reveal.
//! This is swarm testing (Groce et al., ISSTA 2012).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use rand::RngExt;
use rand::rngs::ChaCha8Rng;

use crate::network::{Latency, Weather};

/// Kinds of faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// A request never arrived.
    LostRequest,
    /// A request arrived, its answer never did.
    LostAnswer,
    /// A request arrived twice.
    Duplicate,
    /// A message overtook another.
    Reorder,
    /// A message was stopped by a cut of one direction.
    OneWayCut,
    /// A host refused a connection, as behind NAT or a one-way firewall.
    Firewall,
    /// A message was stopped by a partition.
    Partition,
    /// A process was killed, and all or some of what waited for the disk reached it.
    CrashKeeping,
    /// A process was killed, and what waited for the disk was lost.
    CrashLosing,
    /// The disk refused a persist: the core ended and was built anew.
    DiskFault,
    /// A disk took long to sync.
    SlowDisk,
    /// A killed or stopped node started again.
    Restart,
    /// A node ran with a wrong clock.
    ClockSkew,
    /// A node's clock jumped.
    ClockJump,
    /// A new node joined.
    Join,
    /// A node left gracefully.
    Leave,
    /// A holder sent bytes that are not what was asked for.
    WrongBytes,
    /// A holder went silent in the middle of a transfer.
    BrokenTransfer,
    /// The bootstrap node did not answer.
    BootstrapDown,
    /// A host's messages took many times as long, both ways.
    SlowHost,
    /// A clock was off by more than a tenth of a second because of its rate.
    ClockDrift,
    /// A process was stopped for seconds, and then handled at once what had arrived meanwhile.
    Pause,
    /// A node came back under another address, and a call went to the old one, which no node or
    /// another node has now.
    NewAddress,
    /// Hundreds of writes came to one node at once.
    Flood,
    /// A node came back after years, by the wall clocks.
    YearsAway,
    /// Two nodes that could not reach each other founded a log each.
    TwoFounders,
    /// A node's disk was put back to an earlier state of its own.
    RestoredDisk,
    /// A second node was started on a copy of a disk.
    CopiedDisk,
    /// The bytes of a block rotted on a disk, and a node found that.
    RottenByte,
    /// A node lied in its own name.
    Liar,
    /// A disk was lost for good, and its host came back as a new node.
    LostDisk,
    /// A disk had no room for blocks, nor for the log.
    FullDisk,
    /// A store found a record damaged, and removed it.
    DamagedRecord,
    /// The network split just after the voters had changed.
    CutAfterEpoch,
    /// A request arrived once more, several periods later.
    LateCall,
    /// A voter was gone for more than a minute.
    SleepingVoter,
    /// Nodes began apart, so that each may have founded a log and written before they met.
    LoneNodes,
    /// Most nodes lost their disks.
    LostMajority,
    /// All nodes of the founder lost their disks, and only a guest had the records.
    LostFounder,
    /// An operator recovered during a partition, on one side of it or on both.
    RashRecovery,
}

impl FaultKind {
    /// Those that any seed may have.
    const COMMON: [Self; 30] = [
        Self::LostRequest,
        Self::LostAnswer,
        Self::Duplicate,
        Self::Reorder,
        Self::OneWayCut,
        Self::Partition,
        Self::CrashKeeping,
        Self::CrashLosing,
        Self::DiskFault,
        Self::SlowDisk,
        Self::Restart,
        Self::ClockSkew,
        Self::ClockJump,
        Self::Join,
        Self::Leave,
        Self::WrongBytes,
        Self::BrokenTransfer,
        Self::BootstrapDown,
        Self::SlowHost,
        Self::ClockDrift,
        Self::Pause,
        Self::NewAddress,
        Self::Flood,
        Self::YearsAway,
        Self::TwoFounders,
        Self::RestoredDisk,
        Self::CopiedDisk,
        Self::RottenByte,
        Self::Liar,
        Self::Firewall,
    ];

    /// Its name in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::LostRequest => "lost-request",
            Self::LostAnswer => "lost-answer",
            Self::Duplicate => "duplicate",
            Self::Reorder => "reorder",
            Self::OneWayCut => "one-way-cut",
            Self::Firewall => "firewall",
            Self::Partition => "partition",
            Self::CrashKeeping => "crash-keeping",
            Self::CrashLosing => "crash-losing",
            Self::DiskFault => "disk-fault",
            Self::SlowDisk => "slow-disk",
            Self::Restart => "restart",
            Self::ClockSkew => "clock-skew",
            Self::ClockJump => "clock-jump",
            Self::Join => "join",
            Self::Leave => "leave",
            Self::WrongBytes => "wrong-bytes",
            Self::BrokenTransfer => "broken-transfer",
            Self::BootstrapDown => "bootstrap-down",
            Self::SlowHost => "slow-host",
            Self::ClockDrift => "clock-drift",
            Self::Pause => "pause",
            Self::NewAddress => "new-address",
            Self::Flood => "flood",
            Self::YearsAway => "years-away",
            Self::TwoFounders => "two-founders",
            Self::RestoredDisk => "restored-disk",
            Self::CopiedDisk => "copied-disk",
            Self::RottenByte => "rotten-byte",
            Self::Liar => "liar",
            Self::LostDisk => "lost-disk",
            Self::FullDisk => "full-disk",
            Self::DamagedRecord => "damaged-record",
            Self::CutAfterEpoch => "cut-after-epoch",
            Self::LateCall => "late-call",
            Self::SleepingVoter => "sleeping-voter",
            Self::LoneNodes => "lone-nodes",
            Self::LostMajority => "lost-majority",
            Self::LostFounder => "lost-founder",
            Self::RashRecovery => "rash-recovery",
        }
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// How often each kind acted: only faults that made a difference count, not every attempt.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tally {
    counts: BTreeMap<FaultKind, u64>,
}

impl Tally {
    pub(crate) fn acted(&mut self, kind: FaultKind) {
        *self.counts.entry(kind).or_default() += 1;
    }

    /// How often that kind acted.
    pub fn count(&self, kind: FaultKind) -> u64 {
        self.counts.get(&kind).copied().unwrap_or_default()
    }

    /// How many kinds acted.
    pub fn kinds(&self) -> usize {
        self.counts.len()
    }

    /// Adds the counts of another tally.
    pub fn add(&mut self, other: &Self) {
        for (kind, count) in &other.counts {
            *self.counts.entry(*kind).or_default() += count;
        }
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let each: Vec<String> = self
            .counts
            .iter()
            .map(|(kind, count)| format!("{kind} {count}"))
            .collect();
        f.write_str(&each.join(", "))
    }
}

/// The faults and conditions of one seed.
#[derive(Debug, Clone)]
pub(crate) struct Plan {
    pub(crate) on: BTreeSet<FaultKind>,
    pub(crate) weather: Weather,
    /// Usual time of an fsync, in microseconds.
    pub(crate) fsync: u64,
    /// The time that a host needs for a message; none if it is not set.
    pub(crate) cpu: Option<Cpu>,
    /// How many times sooner than usual a fault ends.
    pub(crate) haste: u64,
}

/// The time that a host needs for messages. It handles one at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cpu {
    /// Microseconds for each message.
    pub per_message: u64,
    /// Bytes of JSON read, checked and written in a microsecond.
    pub bytes_per_micro: u64,
}

/// Every seed has at least this many kinds.
const FEWEST_KINDS: usize = 6;

impl Plan {
    /// No faults.
    pub(crate) fn calm() -> Self {
        Self {
            on: BTreeSet::new(),
            weather: Weather::FAIR,
            fsync: 2000,
            cpu: None,
            haste: 1,
        }
    }

    /// Draws the kinds of faults, and how bad they are.
    pub(crate) fn draw(rng: &mut ChaCha8Rng) -> Self {
        Self::draw_with(rng, 0.6)
    }

    /// Draws a plan in which every common kind of fault is on.
    pub(crate) fn draw_for_placement(rng: &mut ChaCha8Rng) -> Self {
        Self::draw_with(rng, 1.0)
    }

    /// Draws a plan in which each common kind of fault is on with that probability.
    fn draw_with(rng: &mut ChaCha8Rng, probability: f64) -> Self {
        let mut on: BTreeSet<FaultKind> = FaultKind::COMMON
            .into_iter()
            .filter(|_| rng.random_bool(probability))
            .collect();
        while on.len() < FEWEST_KINDS {
            on.insert(FaultKind::COMMON[rng.random_range(0..FaultKind::COMMON.len())]);
        }
        let mut chance = |kind: FaultKind, worst: u32| {
            if on.contains(&kind) {
                rng.random_range(5..worst)
            } else {
                0
            }
        };
        let lost_requests = chance(FaultKind::LostRequest, 200);
        let lost_answers = chance(FaultKind::LostAnswer, 200);
        let duplicates = chance(FaultKind::Duplicate, 300);
        let stragglers = chance(FaultKind::Reorder, 200);
        let fastest = rng.random_range(100..20_000);
        let latency = match rng.random_range(0..3) {
            _ if !on.contains(&FaultKind::Reorder) => Latency::Constant(fastest),
            0 => Latency::LongTail(fastest),
            _ => Latency::Uniform(fastest, fastest * 10),
        };
        let weather = Weather {
            latency,
            stragglers,
            lost_requests,
            lost_answers,
            duplicates,
            bandwidth: None,
        };
        // From a good disk to one that is slower than the network. There, messages that must not
        // leave too early wait long.
        let fsync = [500, 5000, 50_000, 200_000][rng.random_range(0..4_usize)];
        Self {
            on,
            weather,
            fsync,
            cpu: None,
            haste: 1,
        }
    }

    /// Draws a plan for a network with a hostile guest. It leaves out the faults after which only
    /// that guest might have a copy, and those that are the work of a trusted node or an operator.
    pub(crate) fn draw_for_owners(rng: &mut ChaCha8Rng) -> Self {
        let left_out = [
            FaultKind::RestoredDisk,
            FaultKind::CopiedDisk,
            FaultKind::RottenByte,
            FaultKind::Liar,
            FaultKind::TwoFounders,
        ];
        let mut plan = Self::draw(rng);
        plan.on.retain(|kind| !left_out.contains(kind));
        plan
    }

    /// Draws a plan for a short seed about a lock, which relies on disks that remember and on one
    /// log. Some faults must be sure to act within seconds.
    pub(crate) fn draw_for_locks(rng: &mut ChaCha8Rng) -> Self {
        let mut plan = Self::draw_for_owners(rng);
        while !(plan.has(FaultKind::Reorder) && plan.has(FaultKind::Duplicate)) {
            plan = Self::draw_for_owners(rng);
        }
        plan.on.remove(&FaultKind::Flood);
        plan.on
            .extend([FaultKind::ClockSkew, FaultKind::CrashLosing]);
        plan
    }

    /// Draws a plan for a short seed of strong buckets. Its faults are brief and its weather is
    /// mostly mild, so that many slots are decided. A trusted node that lies could pass off an
    /// incomplete catch-up, so none does.
    pub(crate) fn draw_for_strong(rng: &mut ChaCha8Rng, has_hostile_guest: bool) -> Self {
        let mut plan = if has_hostile_guest {
            Self::draw_for_owners(rng)
        } else {
            Self::draw(rng)
        };
        plan.on.retain(|kind| {
            ![FaultKind::Flood, FaultKind::Liar, FaultKind::TwoFounders].contains(kind)
        });
        let common = [
            (FaultKind::FullDisk, 2),
            (FaultKind::CutAfterEpoch, 2),
            (FaultKind::LateCall, 2),
            (FaultKind::SleepingVoter, 8),
        ];
        let drastic = [
            (FaultKind::LostDisk, 2),
            (FaultKind::DamagedRecord, 2),
            (FaultKind::LostMajority, 6),
            (FaultKind::RashRecovery, 6),
            (FaultKind::LoneNodes, 16),
            (FaultKind::TwoFounders, 32),
        ];
        let kinds = common
            .into_iter()
            .chain(drastic.into_iter().filter(|_| !has_hostile_guest));
        plan.on.extend(
            kinds
                .filter(|(_, one_in)| rng.random_ratio(1, *one_in))
                .map(|(kind, _)| kind),
        );
        plan.haste = 1 << rng.random_range(1..4);
        if rng.random_ratio(7, 8) {
            let Weather {
                lost_requests,
                lost_answers,
                duplicates,
                ..
            } = &mut plan.weather;
            [lost_requests, lost_answers, duplicates]
                .into_iter()
                .for_each(|chance| *chance /= 6);
            plan.fsync = plan.fsync.min(20_000);
        }
        plan
    }

    pub(crate) fn has(&self, kind: FaultKind) -> bool {
        self.on.contains(&kind)
    }
}
