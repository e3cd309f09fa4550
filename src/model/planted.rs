//! Deliberate bugs for mutation testing: the simulator must detect each of them.
//!
//! Each bug breaks one guarantee of the protocol, at the place that enforces it (DeMillo, Lipton,
//! Sayward, "Hints on Test Data Selection", Computer 1978).
//!
//! 1. The bugs exist only in builds with `--cfg planted`. In other builds `is_planted` is always
//!    false and the compiler removes the branches.
//! 2. At most one bug is active per thread. Each simulated network runs on one thread, so several
//!    can run in parallel.

macro_rules! bugs {
    ($($(#[$broken:meta])* $bug:ident = $name:literal,)*) => {
        /// A rule of the core that is broken on purpose.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Bug {
            $($(#[$broken])* $bug,)*
        }

        impl Bug {
            /// All of them.
            pub const ALL: &[Self] = &[$(Self::$bug),*];

            /// Its name on the command line.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$bug => $name,)*
                }
            }
        }
    };
}

bugs! {
    /// A reconciliation leaves out the records that are tombstones.
    ForgottenTombstone = "forgotten-tombstone",
    /// A snapshot leaves out the records that are tombstones.
    SnapshotWithoutTombstones = "snapshot-without-tombstones",
    /// A rumor replaces the record that is here, however old it is.
    StaleRumor = "stale-rumor",
    /// A merge keeps the winner and drops its siblings.
    SiblingDropped = "sibling-dropped",
    /// A merge keeps versions that the new one covers.
    CoveredKept = "covered-kept",
    /// A write covers the winner and not its siblings.
    WinnerCoveredAlone = "winner-covered-alone",
    /// A write's stamp depends on the time alone, not on the stamps in the record.
    StampOfTheTime = "stamp-of-the-time",
    /// A change starts from the record on disk, not from the one that waits for the disk.
    LostUpdate = "core-lost-update",
    /// A version of this node's own leaves before the disk has it.
    LeavesEarly = "leaves-early",
    /// A node sends an ack for a version whose block it does not have yet.
    AckWithoutBlock = "ack-without-block",
    /// When a record is replaced, the sketch keeps the old item.
    SketchNotUpdated = "sketch-not-updated",
    /// A node takes two sets for equal if they have the same number of items.
    CountsCompared = "counts-compared",
    /// A node subtracts the cells of a peer from its own cells of another instant.
    CellsOfTwoInstants = "cells-of-two-instants",
    /// A node that is believed dead says that it lives without raising its incarnation.
    RefutationNotRaised = "refutation-not-raised",
    /// A node that hears of another's death raises the other's incarnation.
    RaisedByAnother = "raised-by-another",
    /// A causal message is delivered as soon as its node has it.
    DeliveredWithoutMajority = "delivered-without-majority",
    /// A causal message is delivered before its frontier is.
    DependencySkipped = "dependency-skipped",
    /// A voter that confirms a ballot does not report what it accepted.
    AcceptedForgotten = "accepted-forgotten",
    /// A voter says that it has a message before the disk has it.
    HeldEarly = "held-early",
    /// Every node that has a message counts for a majority, voter or not.
    LearnerCounted = "learner-counted",
    /// A node treats a call of another log as one of its own.
    LogsMerged = "logs-merged",
    /// A node treats the nodes of another open network as those of its own.
    NetworksMerged = "networks-merged",
    /// An epoch is changed before it is sealed.
    UnsealedEpoch = "unsealed-epoch",
    /// Acknowledgements of one epoch count for a majority of another.
    OldEpochCounted = "old-epoch-counted",
    /// A leader goes on in a new epoch without a Start.
    StartSkipped = "start-skipped",
    /// A node applies a Commit to whatever batch it accepted for the slot, under any ballot.
    CommitOfAnyBatch = "commit-of-any-batch",
    /// A message that stands in the order is proposed again, and delivered again.
    DeliveredTwice = "delivered-twice",
    /// A leader takes one vote for a batch as the votes of a majority.
    VoteTakenForMajority = "vote-taken-for-majority",
    /// A node that starts again reuses names that it may have sent and forgotten.
    NameGivenTwice = "name-given-twice",
    /// A node says "here" of a copy that it is leaving.
    NoMark = "no-mark",
    /// A node marks a copy only when it has the answers.
    MarkAfterAsking = "mark-after-asking",
    /// A "here" to an earlier question counts.
    StaleAnswerCounted = "stale-answer-counted",
    /// A node says "here" of cache.
    CacheCounted = "cache-counted",
    /// A node says "here" although other records name the block on its disk.
    NamesUnchecked = "names-unchecked",
    /// A node relies on a piece of its own that it has marked.
    OwnMarkedPiece = "own-marked-piece",
    /// Two shards with the same index count twice.
    IndexTwice = "index-twice",
    /// A node with two shards counts twice.
    NodeTwice = "node-twice",
    /// Shards of different codes count together.
    CodesMixed = "codes-mixed",
    /// As many whole copies as parity shards are taken for enough.
    WholesTooFew = "wholes-too-few",
    /// A shard is kept although only one node has computed it.
    ShardUnchecked = "shard-unchecked",
    /// A node takes a claim without checking its signatures.
    ClaimUnchecked = "claim-unchecked",
    /// A node believes what a guest says of the state of other owners' nodes.
    SlanderBelieved = "slander-believed",
    /// A node takes a version from a guest without checking its signature.
    VersionUnchecked = "version-unchecked",
    /// A node takes a guest's version of another owner's blob.
    OwnerUnchecked = "owner-unchecked",
    /// A node believes what a guest says of the log.
    ReaderBelieved = "reader-believed",
    /// The ack of each node of a guest counts.
    GuestCountedTwice = "guest-counted-twice",
    /// A node asks for a block only with the sizes that it remembers.
    FirstSizeKept = "first-size-kept",
    /// Stamps decide between an ordered write and a concurrent plain one.
    LogOutranked = "log-outranked",
    /// A guest's request to write another owner's blob counts.
    ProposerUnchecked = "proposer-unchecked",
    /// A write is requested while only one disk has its bytes.
    OneCopy = "one-copy",
    /// A pin ends after some time, whatever the log says.
    PinByTimer = "pin-by-timer",
    /// A node says that it holds a pin before its disk has it.
    PinNotDurable = "pin-not-durable",
    /// A write is requested as soon as its block can be read from the pinned shards.
    ShardsNotAwaited = "shards-not-awaited",
    /// A node drops the pins of an earlier log before absent members have returned.
    OldPinsDropped = "old-pins-dropped",
    /// The leader judges requests of any period.
    NoExpiry = "no-expiry",
    /// Each attempt of a request is judged again.
    NoNames = "no-names",
    /// The leader judges a request without the earlier outcomes of the same slot.
    BatchUnseen = "batch-unseen",
    /// The leader rejects a request because of a plain write that is not durable.
    RejectedEarly = "rejected-early",
    /// The stamp of an ordered write depends on the leader's time alone.
    StampOfClock = "stamp-of-clock",
    /// The leader refuses its own clients' requests without a slot.
    RefusalUnlogged = "refusal-unlogged",
    /// A voter merges the versions of a batch that it has only accepted.
    MergeAtAccept = "merge-at-accept",
    /// A write succeeds although its bucket was removed.
    PutIntoRemovedBucket = "put-into-removed-bucket",
    /// A node without room applies a slot without its versions.
    FullSkips = "full-skips",
    /// A slot counts as applied before the disk has it.
    AppliedBeforeDurable = "applied-before-durable",
    /// A read passes no barrier.
    NoBarrier = "no-barrier",
    /// A voter answers a barrier with its last decided slot, and not with its last accepted one.
    BarrierDecided = "barrier-decided",
    /// A read joins a barrier that began before it.
    BarrierJoined = "barrier-joined",
    /// A barrier passes although the voters have changed meanwhile.
    BarrierOldEpoch = "barrier-old-epoch",
    /// A voter answers barriers while it is silent after a start.
    SilentVoterAnswers = "silent-voter-answers",
    /// A learner counts itself among the voters of a barrier.
    LearnerCountsItself = "learner-counts-itself",
    /// A list shows versions that gossip brought before their slot.
    ListAhead = "list-ahead",
    /// The tail is cut within the present period.
    CutEarly = "cut-early",
    /// A catch-up counts although records were dropped.
    IncompleteCounts = "incomplete-counts",
    /// A catch-up counts for all slots that are decided at its end.
    SlotAtEnd = "slot-at-end",
    /// Stamps decide between concurrent versions of two timelines.
    TimelineUnranked = "timeline-unranked",
    /// A node goes on in its log although it knows of a later timeline.
    TimelineUnfenced = "timeline-unfenced",
    /// A recovery merges accepted batches for slots that a survivor has applied.
    RecoveryMergesLostBatch = "recovery-merges-lost-batch",
    /// A bucket whose settings are unknown counts as eventual.
    UnknownBucketEventual = "unknown-bucket-eventual",
    /// A request that names a key by its GUID is handled locally.
    GuidBypassesMode = "guid-bypasses-mode",
    /// A node says that it serves a record before its store has it.
    VisibleEarly = "visible-early",
    /// A client can write any content under the GUID of a key.
    KeyUnchecked = "key-unchecked",
    /// An import looks only at the record of its key, and not at the archived record of its
    /// version.
    ImportRevives = "import-revives",
    /// A client's change of an imported version keeps the import's mark.
    ImportMarkKept = "import-mark-kept",
    /// During an import, the delete of a key that has not arrived yet leaves no tombstone.
    EarlyDeleteForgotten = "early-delete-forgotten",
    /// A slot keeps only the last of its events for a webhook.
    EventOverwritten = "event-overwritten",
    /// The resolution of a conflict makes the event of the request that has met it.
    ResolutionAnnounced = "resolution-announced",
    /// A write in a bucket with versioning does not archive the version that it replaces.
    VersionNotArchived = "version-not-archived",
    /// A store releases the bytes of a replaced version before it has the archived record.
    ArchiveNotAwaited = "archive-not-awaited",
    /// A node deletes a block that has lost its last record, even if the node's records are not
    /// those of one slot.
    CollectedUnsettled = "collected-unsettled",
    /// A node deletes a block that has lost its pin, even if the node's records are not those of
    /// one slot.
    UnpinnedUnsettled = "unpinned-unsettled",
    /// A node deletes a block whose record changes twice in one commit, even if the node's records
    /// are not those of one slot.
    FirstRemovalMissed = "first-removal-missed",
    /// A node stays settled although gossip brings it an ordered version.
    StaysSettled = "stays-settled",
    /// A node calls blocks garbage without passing a barrier first.
    GarbageWithoutBarrier = "garbage-without-barrier",
    /// A copy succeeds although its source is no longer live.
    SourceUnchecked = "source-unchecked",
    /// A recovery keeps an accepted version only if its bytes are pinned.
    CopyNotRecovered = "copy-not-recovered",
    /// The leader checks only the first block of a write that takes blocks over.
    FirstBlockChecked = "first-block-checked",
    /// The leader completes an upload that was aborted.
    AbortedCompleted = "aborted-completed",
    /// The slot of a completion does not close its upload.
    UploadLeftOpen = "upload-left-open",
    /// The persist of a plain completion does not close its upload.
    PlainUploadLeftOpen = "plain-upload-left-open",
    /// A node merges the tombstone of a plain part before the record that has taken over its
    /// blocks.
    HeirNotAwaited = "heir-not-awaited",
    /// A node takes an heir for present, although that was removed for an heir of its own which is
    /// not.
    HeirOfHeirNotAwaited = "heir-of-heir-not-awaited",
    /// A write supersedes the losers of its key, without archiving them.
    LoserSuperseded = "loser-superseded",
    /// The locks of a loser do not count.
    LoserLockDropped = "loser-lock-dropped",
    /// The leader ignores retentions and legal holds.
    LockIgnored = "lock-ignored",
    /// The latest clock among the voters gives the network's time.
    LatestClockTrusted = "latest-clock-trusted",
    /// A node dates its writes by its own clock, although it knows the network's time.
    OwnClockTrusted = "own-clock-trusted",
    /// The date of a version is the time in its stamp, however far ahead that is.
    DatedByStamp = "dated-by-stamp",
    /// A date counts as confirmed without network time.
    DateUnmarked = "date-unmarked",
    /// A retention begins without network time.
    RetentionWithoutTime = "retention-without-time",
    /// A node changes its relays without a new incarnation number.
    RelaysWithoutIncarnation = "relays-without-incarnation",
    /// A network is founded although a listed peer has not answered.
    FoundedWithoutAll = "founded-without-all",
    /// A network is founded although the peers have not published the same plan.
    FoundedWithoutAgreement = "founded-without-agreement",
    /// A node starts before all its peers have stored the founding.
    StartedBeforeStored = "started-before-stored",
    /// A node that is not in its list of peers takes part in a founding.
    FoundedUnlisted = "founded-unlisted",
    /// One zone may have half of the votes.
    HalfInOneZone = "half-in-one-zone",
    /// A cached response carries the number of the purges at the end of its fetch.
    PurgeDatedByEnd = "purge-dated-by-end",
    /// A request shares a fetch that began before a purge of its URL.
    PurgedFetchJoined = "purged-fetch-joined",
    /// A home answers a node that knows more purges.
    HomeNotNotified = "home-not-notified",
    /// A node that has missed purges keeps its cache.
    PurgeGapIgnored = "purge-gap-ignored",
    /// A version below the floor is taken from any node.
    NoRefusal = "no-refusal",
    /// An incomplete node says that its records are complete.
    IncompleteVouches = "incomplete-vouches",
    /// A catch-up drops a version that the source lacks, although it is above the floor.
    DropAboveFloor = "drop-above-floor",
    /// A catch-up does not adopt the floors of its source.
    FloorNotAdopted = "floor-not-adopted",
    /// A catch-up drops nothing.
    NothingDropped = "nothing-dropped",
    /// A catch-up drops a version without asking a second node.
    NoCrossCheck = "no-cross-check",
    /// A catch-up drops a version although the second node has sent a later one.
    CrossCheckNotMerged = "cross-check-not-merged",
    /// A node that has given up its catch-up still vouches for what it lacks.
    GiverUpVouches = "giver-up-vouches",
    /// A recovery does not begin with the survivor that has the greatest floor.
    RecoveryBelowFloor = "recovery-below-floor",
}

std::thread_local! {
    static PLANTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

/// Whether this build has the bugs.
pub const POSSIBLE: bool = cfg!(planted);

/// Activates a bug in the cores that run on this thread, or none. Has no effect if [`POSSIBLE`] is
/// false.
pub fn plant(bug: Option<Bug>) {
    PLANTED.set(bug);
}

/// Returns whether `bug` is active on this thread.
#[inline]
pub fn is_planted(bug: Bug) -> bool {
    POSSIBLE && PLANTED.get() == Some(bug)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bug_is_in_only_where_the_build_asks_for_bugs() {
        for bug in Bug::ALL {
            plant(Some(*bug));
            assert!(
                Bug::ALL
                    .iter()
                    .all(|other| is_planted(*other) == (POSSIBLE && other == bug))
            );
        }
        plant(None);
        assert!(!Bug::ALL.iter().any(|bug| is_planted(*bug)));
    }
}
