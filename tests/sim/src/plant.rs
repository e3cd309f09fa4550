//! Defines deliberate bugs that the simulator must detect, to show that its checks work (mutation
//! testing).
//!
//! Some bugs are in the core's environment, such as a disk that loses writes or a connection that
//! drops data. The others are in the core itself ([`gossip_cdn_protocol::planted`]), and are
//! compiled only with `--cfg planted`.

use std::fmt;
use std::str::FromStr;

use gossip_cdn_protocol::planted::{self, Bug};

use crate::models::{foundings, pieces, purges};
use crate::report::{Outcome, swarm};
use crate::traps::TRAPS;
use crate::world::Settings;

/// A planted bug must show within this many seeds. Nearly all do within ten. The rarest need a
/// crash between the row of a block and its file, or a Commit for a voter that missed its batch
/// and holds another: one seed in a hundred has them.
pub const ENOUGH: u64 = 500;

/// Number of seeds that look for a bug at once.
const AT_ONCE: usize = 2;

/// The bugs that show only where an owner is hostile.
const AMONG_OWNERS: [Bug; 8] = [
    Bug::ClaimUnchecked,
    Bug::SlanderBelieved,
    Bug::VersionUnchecked,
    Bug::OwnerUnchecked,
    Bug::ReaderBelieved,
    Bug::GuestCountedTwice,
    Bug::FirstSizeKept,
    Bug::ProposerUnchecked,
];

/// The bugs that show soonest where clients compete for a lock.
const AMONG_LOCKS: [Bug; 3] = [Bug::LogOutranked, Bug::VisibleEarly, Bug::KeyUnchecked];

/// The bugs that random clients of strong buckets reveal.
const IN_STRONG_BUCKETS: [Bug; 17] = [
    Bug::ProposerUnchecked,
    Bug::OneCopy,
    Bug::PinNotDurable,
    Bug::NoNames,
    Bug::BatchUnseen,
    Bug::StampOfClock,
    Bug::RefusalUnlogged,
    Bug::MergeAtAccept,
    Bug::PutIntoRemovedBucket,
    Bug::FullSkips,
    Bug::AppliedBeforeDurable,
    Bug::NoBarrier,
    Bug::BarrierDecided,
    Bug::LearnerCountsItself,
    Bug::CutEarly,
    Bug::UnknownBucketEventual,
    Bug::GuidBypassesMode,
];

/// The bugs that show only where nodes hand off copies.
const IN_PLACEMENT: [Bug; 5] = [
    Bug::NoMark,
    Bug::MarkAfterAsking,
    Bug::StaleAnswerCounted,
    Bug::CacheCounted,
    Bug::NamesUnchecked,
];

/// The bugs that show only with erasure codes.
const WITH_SHARDS: [Bug; 3] = [Bug::OwnMarkedPiece, Bug::WholesTooFew, Bug::ShardUnchecked];

/// A bug put in on purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Plant {
    /// The disk reports a persist as durable when it is queued.
    AckBeforePersist,
    /// The disk keeps the winner of a record and drops its siblings.
    OneSibling,
    /// The wire carries the winner of a record and drops its siblings.
    SiblingsStayHome,
    /// The driver drops tombstones on their way to the disk and reports them as durable.
    DropTombstones,
    /// Tombstones are collected at the next start.
    CollectTombstones,
    /// Blocks are reported as fetched without their bytes.
    FetchedWithoutBytes,
    /// Bytes from a holder are stored without looking at their hash.
    UnverifiedBytes,
    /// If two changes of one record wait for the disk together, the later one is lost.
    LostUpdate,
    /// The bytes of a covered version are deleted before those of the covering version are here.
    EarlyGc,
    /// The store says that it holds every block.
    HoldsEverything,
    /// A node starts again with the incarnation it had.
    SameIncarnation,
    /// A block's row is durable before its file.
    RowBeforeFile,
    /// If a transfer ends early, the part that arrived is taken for the whole block.
    PartTakenForWhole,
    /// After a core has ended because its key is used elsewhere, the next core has the same key.
    OldKey,
    /// Bytes that are found rotten count as sound.
    RotIgnored,
    /// The store lets a copy become cache although a pin names it.
    PinLetGo,
    /// The store removes a damaged record, and does not mark its records as incomplete.
    DamageIgnored,
    /// A node pushes the shards of an upload without checking what its encoder has computed.
    EncoderUnchecked,
    /// A mutation of the core.
    Core(Bug),
}

impl Plant {
    /// The bugs around the core.
    const AROUND: [Self; 18] = [
        Self::AckBeforePersist,
        Self::OneSibling,
        Self::SiblingsStayHome,
        Self::DropTombstones,
        Self::CollectTombstones,
        Self::FetchedWithoutBytes,
        Self::UnverifiedBytes,
        Self::LostUpdate,
        Self::EarlyGc,
        Self::HoldsEverything,
        Self::SameIncarnation,
        Self::RowBeforeFile,
        Self::PartTakenForWhole,
        Self::OldKey,
        Self::RotIgnored,
        Self::PinLetGo,
        Self::DamageIgnored,
        Self::EncoderUnchecked,
    ];

    /// All bugs that this build can plant.
    pub fn all() -> Vec<Self> {
        let core = Bug::ALL
            .iter()
            .filter(|_| planted::POSSIBLE)
            .map(|bug| Self::Core(*bug));
        Self::AROUND.into_iter().chain(core).collect()
    }

    /// The mutation of the core, if it is one.
    pub(crate) fn of_core(self) -> Option<Bug> {
        if let Self::Core(bug) = self {
            Some(bug)
        } else {
            None
        }
    }

    /// The first seed that notices the bug, and the failure; `None` if [`ENOUGH`] seeds do not
    /// notice it. A bug that has a trap of its own must fall into that.
    pub fn caught(self) -> Option<(u64, String)> {
        let noticed = |outcome: Outcome| Some((outcome.seed, outcome.finding()?.to_owned()));
        if let Some(trap) = TRAPS.iter().find(|trap| trap.plant == self) {
            return noticed(trap.spring(true, false));
        }
        let is_among = |bugs: &[Bug]| self.of_core().is_some_and(|bug| bugs.contains(&bug));
        if is_among(&purges::BUGS) {
            return (1..=ENOUGH)
                .find_map(|seed| Some((seed, purges::simulate(seed, self.of_core()).err()?)));
        }
        if is_among(&pieces::BUGS) {
            return (1..=ENOUGH)
                .find_map(|seed| Some((seed, pieces::simulate(seed, self.of_core()).err()?)));
        }
        if is_among(&foundings::BUGS) {
            return (1..=ENOUGH)
                .find_map(|seed| Some((seed, foundings::simulate(seed, self.of_core()).err()?)));
        }
        let usual = if is_among(&IN_STRONG_BUCKETS) {
            Settings::of_strong()
        } else {
            Settings::default()
        };
        let usual = if is_among(&AMONG_LOCKS) {
            Settings::of_locks()
        } else {
            usual
        };
        let shards = is_among(&WITH_SHARDS);
        let settings = Settings {
            plant: Some(self),
            owners: is_among(&AMONG_OWNERS),
            placement: shards || is_among(&IN_PLACEMENT),
            shards,
            ..usual
        };
        (1..=ENOUGH).step_by(AT_ONCE).find_map(|first| {
            swarm(first, AT_ONCE as u64, &settings, AT_ONCE)
                .into_iter()
                .find_map(noticed)
        })
    }

    /// Its name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::AckBeforePersist => "ack-before-persist",
            Self::OneSibling => "one-sibling",
            Self::SiblingsStayHome => "siblings-stay-home",
            Self::DropTombstones => "drop-tombstones",
            Self::CollectTombstones => "collect-tombstones",
            Self::FetchedWithoutBytes => "fetched-without-bytes",
            Self::UnverifiedBytes => "unverified-bytes",
            Self::LostUpdate => "lost-update",
            Self::EarlyGc => "early-gc",
            Self::HoldsEverything => "holds-everything",
            Self::SameIncarnation => "same-incarnation",
            Self::RowBeforeFile => "row-before-file",
            Self::PartTakenForWhole => "part-taken-for-whole",
            Self::OldKey => "old-key",
            Self::RotIgnored => "rot-ignored",
            Self::PinLetGo => "pin-let-go",
            Self::DamageIgnored => "damage-ignored",
            Self::EncoderUnchecked => "encoder-unchecked",
            Self::Core(bug) => bug.name(),
        }
    }
}

impl fmt::Display for Plant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Plant {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let names = || {
            Self::all()
                .into_iter()
                .map(Self::name)
                .collect::<Vec<_>>()
                .join(", ")
        };
        let hint = if planted::POSSIBLE {
            ""
        } else {
            "; those of the core need RUSTFLAGS='--cfg planted'"
        };
        Self::all()
            .into_iter()
            .find(|plant| plant.name() == text)
            .ok_or_else(|| format!("no such bug; there are: {}{hint}", names()))
    }
}
