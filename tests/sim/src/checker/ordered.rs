//! Checks ordered writes against a sequential model: one register for each blob, written in the
//! order of the slots.
//!
//! The checker learns a slot when a majority has it on disk, which is before any node knows
//! ([`crate::quorum`]).
//!
//! 1. Every outcome belongs to a client's request, and its version has that client's content.
//! 2. Its verdict is the one that the model gives, and its version covers the previous one of the
//!    same log. The sources of a write are live, and name all its blocks. So no object comes from
//!    an upload that was aborted. The slot that completes an upload also closes it.
//! 3. No version covers a version of a later timeline.
//! 4. An attempt is judged at most once. A request is judged again only after two periods.
//! 5. An answer is an outcome of the request. After a 503, the attempt never takes effect.
//! 6. A version is in no record before its slot is decided, unless a recovery has merged it from a
//!    slot that its node has not applied.
//! 7. **No key vanishes**: every payload that is stored under an object's GUID carries that
//!    object's key.
//!
//! The model does not know a blob's value while a plain write or another log may have won there. It
//! then checks only that a condition was true of the versions that the write has covered.

use std::collections::{BTreeMap, BTreeSet};

use gossip_cdn_protocol::io::{WriteError, Written};
use gossip_cdn_protocol::log::outcome::{Outcome, Outcomes, RequestId, Verdict};
use gossip_cdn_protocol::model::condition::{Condition, Precondition, Tag};
use gossip_cdn_protocol::model::error::Rejection;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::{
    BlobId, Content, ContentHash, NodeId, Payload, Record, Version, VersionId,
};

use super::{Checker, Made, is_wild};
use crate::client::{Bucket, EXISTS, value_of};

/// What a client has asked the log for.
#[derive(Debug, Clone)]
pub(crate) struct Request {
    pub(crate) host: usize,
    pub(crate) content: Content,
    pub(crate) condition: Condition,
    pub(crate) sources: Vec<BlobId>,
    /// When the first attempt began, in the world's microseconds.
    pub(crate) began: u64,
    /// The fewest disks that any of its attempts has promised for the bytes.
    pub(crate) disks: usize,
}

/// A request, and what has become of its attempts.
#[derive(Debug)]
struct Attempts {
    request: Request,
    made: usize,
    /// How many of them were told that they changed nothing.
    unavailable: usize,
    /// The verdicts, without those that repeat the one before.
    verdicts: Vec<Verdict>,
    /// The log and the period of the last outcome.
    last: Option<(NodeId, u64)>,
}

/// What one log has decided.
#[derive(Debug, Default)]
pub(super) struct Log {
    /// The versions of each blob, with their slots.
    pub(super) versions: BTreeMap<BlobId, Vec<(u64, Version)>>,
    /// The records that its founder had.
    pub(super) base: BTreeMap<BlobId, Record>,
}

#[derive(Debug, Default)]
pub(super) struct Orders {
    requests: BTreeMap<RequestId, Attempts>,
    /// Each log, by the writer of its versions.
    pub(super) logs: BTreeMap<NodeId, Log>,
    /// The versions that a disk was asked to accept, each with its slot.
    proposed: BTreeMap<BlobId, BTreeMap<Version, u64>>,
}

impl Log {
    fn last(&self, blob: BlobId) -> Option<&Version> {
        self.versions.get(&blob)?.last().map(|(_, version)| version)
    }

    fn value(&self, blob: BlobId) -> Option<ContentHash> {
        value_of(&self.last(blob)?.content)
    }

    /// Whether the sources of a request name all its blocks, if it has sources. A plain write could
    /// replace a source outside strong buckets and uploads, so such a source does not count.
    fn keeps_blocks_of(&self, request: &Request) -> bool {
        let sources = request
            .sources
            .iter()
            .filter(|source| source.is_hidden() || Bucket::of(**source).is_some());
        let kept = BTreeSet::from_iter(
            sources
                .filter_map(|source| self.last(*source))
                .flat_map(|last| last.content.blocks()),
        );
        request.sources.is_empty() || request.content.blocks().all(|block| kept.contains(&block))
    }
}

impl Attempts {
    /// Whether no more attempts have made a version than may have.
    fn is_accounted_for(&self) -> bool {
        self.verdicts.iter().filter_map(Verdict::version).count() <= self.made - self.unavailable
    }
}

/// Whether the preconditions that simulated clients use hold for a blob with that payload.
pub(crate) fn holds(condition: &Condition, value: Option<ContentHash>) -> bool {
    condition.0.iter().all(|precondition| {
        let Precondition::HasTag(tags) = precondition else {
            return *precondition != Precondition::Absent || value.is_none();
        };
        value.is_some_and(|hash| tags.contains(&Tag::Content(hash.tag())))
    })
}

impl Checker {
    /// A node has made a request of a client's write.
    pub(crate) fn on_attempt(&mut self, id: RequestId, request: Request) {
        let disks = request.disks;
        let attempts = self.orders.requests.entry(id).or_insert(Attempts {
            request,
            made: 0,
            unavailable: 0,
            verdicts: vec![],
            last: None,
        });
        attempts.made += 1;
        attempts.request.disks = attempts.request.disks.min(disks);
    }

    pub(crate) fn request(&self, id: RequestId) -> Option<&Request> {
        self.orders
            .requests
            .get(&id)
            .map(|attempts| &attempts.request)
    }

    /// The payload of a blob, `age` versions before the last one that the log has decided.
    pub(crate) fn value(&self, log_id: NodeId, blob: BlobId, age: usize) -> Option<ContentHash> {
        let (_, version) = self
            .orders
            .logs
            .get(&log_id)?
            .versions
            .get(&blob)?
            .iter()
            .rev()
            .nth(age)?;
        value_of(&version.content)
    }

    /// A log is founded, over these records.
    pub(crate) fn on_founded(
        &mut self,
        log_id: NodeId,
        base: impl FnOnce() -> BTreeMap<BlobId, Record>,
    ) {
        self.orders.logs.entry(log_id).or_insert_with(|| Log {
            base: base(),
            ..Log::default()
        });
    }

    /// A node asks its disk to accept outcomes.
    pub(crate) fn on_proposed(&mut self, slot: u64, outcomes: &Outcomes) {
        for (outcome, version) in outcomes.versions() {
            let proposed = self
                .orders
                .proposed
                .entry(outcome.request.blob)
                .or_default();
            if proposed.get(version) != Some(&slot) {
                proposed.insert(version.clone(), slot);
            }
        }
    }

    /// An only voter asks its disk to decide outcomes. A crash may still lose them.
    pub(crate) fn on_decided_alone(&mut self, host: usize, outcomes: &Outcomes) {
        self.gc.on_decided(outcomes);
        outcomes
            .versions()
            .for_each(|(outcome, version)| self.add_ordered(host, outcome.request.blob, version));
    }

    /// A recovery has merged a version whose slot is not decided. Another version of its log may
    /// have its stamp.
    pub(super) fn on_salvaged(
        &mut self,
        host: usize,
        blob: BlobId,
        version: &Version,
        applied: Option<(NodeId, u64)>,
    ) {
        let slot = self
            .orders
            .proposed
            .get(&blob)
            .and_then(|proposed| proposed.get(version));
        if slot.is_some_and(|slot| {
            applied.is_none_or(|(log_id, applied)| log_id != version.writer || applied < *slot)
        }) {
            self.on_doubt(version.writer, 0);
            self.add_ordered(host, blob, version);
        }
    }

    /// The leader's record cannot be seen from outside, so the clock of an ordered version
    /// tells what it covers.
    fn add_ordered(&mut self, host: usize, blob: BlobId, version: &Version) {
        if is_wild(blob) || self.is_known(blob, version) {
            return;
        }
        let covers: BTreeSet<VersionId> = self
            .covered_by(blob, version)
            .map(|made| made.version.id())
            .filter(|id| *id != version.id())
            .collect();
        if self.twin_of(blob, version) == Some(false) {
            return self.add_twin(blob, version.clone(), covers);
        }
        self.add_made(
            blob,
            Made {
                version: version.clone(),
                covers,
                host,
                at: self.now,
                durable: false,
                acknowledged: false,
            },
        );
    }

    fn versions_of(&self, blob: BlobId) -> impl Iterator<Item = &Made> {
        self.made.get(&blob).into_iter().flat_map(BTreeMap::values)
    }

    pub(super) fn covered_by(
        &self,
        blob: BlobId,
        version: &Version,
    ) -> impl Iterator<Item = &Made> {
        self.versions_of(blob)
            .filter(|made| version.dominates(&made.version))
    }

    /// Whether a majority has accepted that version, or a recovery has merged it.
    pub(super) fn is_decided(&self, blob: BlobId, version: &Version) -> bool {
        let versions = self
            .orders
            .logs
            .get(&version.writer)
            .and_then(|log| log.versions.get(&blob));
        versions
            .is_some_and(|versions| versions.iter().rev().any(|(_, decided)| decided == version))
            || version.writer.is_log() && self.is_doubted(version.writer)
    }

    /// Whether a recovery has merged that version, and its log has not decided it.
    pub(super) fn is_only_salvaged(&self, blob: BlobId, id: VersionId) -> bool {
        let decided = self
            .orders
            .logs
            .get(&id.writer)
            .and_then(|log| log.versions.get(&blob));
        self.is_doubted(id.writer)
            && !decided
                .into_iter()
                .flatten()
                .any(|(_, version)| version.id() == id)
    }

    /// Whether a later write has replaced that version.
    pub(crate) fn is_overwritten(&self, blob: BlobId, version: &Version) -> bool {
        self.versions_of(blob)
            .any(|made| made.version.dominates(version))
    }

    /// Whether a version is durable and on some disk, and no later write has replaced it.
    pub(crate) fn is_standing(&self, blob: BlobId, version: &Version) -> bool {
        let is_durable = self
            .made(blob, version.id())
            .is_some_and(|made| made.durable && made.version == *version);
        is_durable
            && !self.memory.is_lost(blob, version.id())
            && !self.is_overwritten(blob, version)
    }

    /// Whether a node of that log must show `own`, the log's version, because no other version can
    /// win.
    pub(super) fn is_certain(&self, log_id: NodeId, blob: BlobId, own: Option<&Version>) -> bool {
        let loses = |other: &Version, own: &Version| {
            own.dominates(other)
                || !self.gc.has_collected(own)
                    && other.writer.timeline() < log_id.timeline()
                    && other.clock.entry(log_id) < own.stamp
        };
        let mut others = self
            .versions_of(blob)
            .map(|made| &made.version)
            .filter(|other| other.writer != log_id);
        !self.is_doubted(log_id)
            && !own.is_some_and(|own| self.may_be_undone(own))
            && others.all(|other| own.is_some_and(|own| loses(other, own)))
    }

    /// A majority has accepted the outcomes of the next slot of that log.
    pub(crate) fn on_chosen(&mut self, log_id: NodeId, slot: u64, outcomes: &Outcomes) {
        if self.has_derived_versions {
            return self.gc.on_decided(outcomes);
        }

        for outcome in outcomes
            .list
            .iter()
            .filter(|outcome| !is_wild(outcome.request.blob))
        {
            let blob = outcome.request.blob;
            if let Err(what) = self.check_outcome(log_id, outcomes.period, outcome) {
                let verdict = outcome.verdict.version().map_or_else(
                    || format!("{:?}", outcome.verdict),
                    |version| version.id().to_string(),
                );
                return self.fail(format!("slot {slot} {what}: {verdict} of {blob}"));
            }
            if let Some((version, request)) =
                outcome.verdict.version().zip(self.request(outcome.request))
            {
                self.add_ordered(request.host, blob, version);
                self.orders
                    .logs
                    .entry(log_id)
                    .or_default()
                    .versions
                    .entry(blob)
                    .or_default()
                    .push((slot, version.clone()));
                self.expect_closing(slot, outcomes, outcome.request);
            }
        }
        self.check_floor(log_id, slot, outcomes);
    }

    /// A request has made its version. If that completes an upload, the same slot must delete the
    /// upload's record. The model judges that delete as if the client had asked for it.
    fn expect_closing(&mut self, slot: u64, outcomes: &Outcomes, id: RequestId) {
        let Some(request) = self.request(id) else {
            return;
        };
        let upload = request.content.payload().and_then(Payload::upload);
        let Some(blob) = upload
            .map(|upload| upload.record(OwnerId::FOUNDER))
            .filter(|record| request.sources.contains(record))
        else {
            return;
        };
        let closing = RequestId { blob, ..id };
        let delete = Request {
            content: Content::Tombstone,
            condition: Condition::default(),
            sources: Vec::new(),
            ..request.clone()
        };
        self.on_attempt(closing, delete);
        let is_closed = outcomes
            .versions()
            .any(|(outcome, _)| outcome.request == closing);
        self.require(is_closed, || {
            format!("slot {slot} completes the upload {blob}, and leaves it open")
        });
    }

    fn check_outcome(
        &mut self,
        log_id: NodeId,
        period: u64,
        outcome: &Outcome,
    ) -> Result<(), &'static str> {
        let blob = outcome.request.blob;
        let verdict = &outcome.verdict;
        let Some(attempts) = self.orders.requests.get_mut(&outcome.request) else {
            // The hostile guest may ask for anything, as long as it is refused.
            return if verdict.version().is_none() {
                Ok(())
            } else {
                Err("has a version that no client asked for")
            };
        };
        let before = attempts.last.replace((log_id, period));
        if attempts
            .verdicts
            .iter()
            .any(|earlier| earlier.repeated() == *verdict)
        {
            return Ok(());
        }
        // A lack of room passes, so it answers only the attempts of its own period.
        let periods = if attempts.verdicts.last() == Some(&Verdict::Rejected(Rejection::NoRoom)) {
            1
        } else {
            2
        };
        attempts.verdicts.push(verdict.clone());
        if attempts.verdicts.len() > attempts.made
            || before.is_some_and(|(of, earlier)| of == log_id && period < earlier + periods)
        {
            return Err("judges a request a second time");
        }
        if !attempts.is_accounted_for() {
            return Err("has a write whose client was told that it changed nothing");
        }
        let request = attempts.request.clone();
        if let Some(version) = verdict.version() {
            self.check_version(log_id, blob, &request, version)?;
        }
        self.check_verdict(log_id, blob, &request, verdict)
    }

    fn check_version(
        &self,
        log_id: NodeId,
        blob: BlobId,
        request: &Request,
        version: &Version,
    ) -> Result<(), &'static str> {
        if version.writer != log_id || version.content != request.content {
            return Err("has a version that does not say what its client said");
        }
        if self
            .orders
            .logs
            .get(&log_id)
            .and_then(|log| log.last(blob))
            .is_some_and(|last| !version.dominates(last))
        {
            return Err("has a version that does not cover the one before");
        }
        if version
            .clock
            .iter()
            .any(|(other, _)| other.succeeds(log_id))
        {
            return Err("overwrites a version of a later timeline");
        }
        // The leader may or may not have seen a version of its own that never became durable.
        let winner = |all: bool| {
            let covered = self
                .covered_by(blob, version)
                .filter(|made| all || made.durable || self.is_decided(blob, &made.version));
            let winner = covered.map(|made| &made.version).collect::<Vec<_>>();
            let live = winner
                .iter()
                .rev()
                .filter(|lower| !winner.iter().rev().any(|upper| upper.dominates(lower)));
            live.max_by_key(|live| (live.writer.timeline(), live.id()))
                .and_then(|live| value_of(&live.content))
        };
        let is_modelled = self.is_certain(
            log_id,
            blob,
            self.orders.logs.get(&log_id).and_then(|log| log.last(blob)),
        );
        let held = is_modelled
            || self.has_doubts()
            || [true, false]
                .into_iter()
                .any(|all| holds(&request.condition, winner(all)));
        if held {
            Ok(())
        } else {
            Err("has a version against its condition")
        }
    }

    fn check_verdict(
        &self,
        log_id: NodeId,
        blob: BlobId,
        request: &Request,
        verdict: &Verdict,
    ) -> Result<(), &'static str> {
        let Some(log) = self.orders.logs.get(&log_id) else {
            return Ok(());
        };
        let bucket = Bucket::of(blob);
        let needed = bucket.iter().flat_map(|bucket| {
            if blob == bucket.settings {
                &bucket.keys[..]
            } else {
                std::slice::from_ref(&bucket.settings)
            }
        });
        let is_certain = |blob| self.is_certain(log_id, blob, log.last(blob));
        let sources = request
            .sources
            .iter()
            .flat_map(|source| [Some(*source), Bucket::of(*source).map(|its| its.settings)]);
        // Only a version of this log keeps blocks for a write, whatever other versions there are.
        if verdict.version().is_some() && !self.is_doubted(log_id) && !log.keeps_blocks_of(request)
        {
            return Err("has a version with a block that none of its sources keeps");
        }
        if !sources.flatten().all(is_certain) {
            return Ok(());
        }
        let has_ended = request
            .sources
            .iter()
            .any(|source| log.value(*source).is_none());
        if verdict.version().is_some() && has_ended {
            return Err("has a version although one of its sources was removed");
        }
        if !needed.copied().chain([blob]).all(is_certain) {
            return Ok(());
        }
        let value = log.value(blob);
        let reasons = [
            (has_ended || !log.keeps_blocks_of(request)).then_some(Rejection::SourceGone),
            bucket
                .filter(|bucket| blob != bucket.settings && log.value(bucket.settings).is_none())
                .map(|_| Rejection::NoBucket),
            (request.content == Content::Tombstone && value.is_none()).then(|| {
                log.last(blob)
                    .map_or(Rejection::Unknown, |last| Rejection::Deleted(last.id()))
            }),
            (!holds(&request.condition, value)).then_some(Rejection::Unexpected(
                value.filter(|value| *value != EXISTS),
            )),
            (request.condition.empty_bucket().and(bucket))
                .filter(|bucket| bucket.keys.iter().any(|key| log.value(*key).is_some()))
                .map(|_| Rejection::BucketNotEmpty),
        ];
        // The bytes of another log's version may lie behind a tombstone, and a delete removes them.
        let has_siblings = self
            .versions_of(blob)
            .any(|made| made.version.writer != log_id);
        let is_right = match verdict {
            Verdict::Written { replaced, .. } => {
                let is_allowed =
                    |reason: &Rejection| has_siblings && matches!(reason, Rejection::Deleted(_));
                *replaced == value.is_some() && reasons.iter().flatten().all(is_allowed)
            }
            Verdict::Rejected(Rejection::NoRoom) => self.was_short,
            Verdict::Rejected(Rejection::Unknown | Rejection::Deleted(_))
                if log
                    .last(blob)
                    .is_some_and(|last| self.gc.has_collected(last)) =>
            {
                request.content.is_tombstone()
            }
            // Only the clients of other blobs restore versions.
            Verdict::Rejected(Rejection::NoSuchVersion) => bucket.is_none(),
            // Without its settings, the leader cannot know that the bucket of other clients is
            // eventual.
            Verdict::Rejected(Rejection::NoBucket) if bucket.is_none() => blob.is_of_key(),
            Verdict::Rejected(rejection) => reasons.contains(&Some(*rejection)),
            Verdict::Repeated { .. } => false,
        };
        if is_right {
            Ok(())
        } else {
            Err("has a verdict that a register would not give")
        }
    }

    /// The client of an attempt gets its answer.
    pub(crate) fn on_answered(&mut self, id: RequestId, result: &Result<Written, WriteError>) {
        let Some(attempts) = self
            .orders
            .requests
            .get_mut(&id)
            .filter(|_| !self.has_derived_versions)
        else {
            return;
        };
        let is_answer = |verdict: &Verdict| match (verdict, result) {
            (Verdict::Written { version, replaced }, Ok(written)) => {
                (version.id(), version.content.payload(), *replaced)
                    == (written.version, written.payload.as_ref(), written.replaced)
            }
            (Verdict::Rejected(rejection), Err(error)) => WriteError::from(*rejection) == *error,
            (Verdict::Written { .. } | Verdict::Repeated { .. } | Verdict::Rejected(_), _) => false,
        };
        let is_right = match result {
            _ if attempts.verdicts.iter().any(is_answer) => true,
            Err(WriteError::Undecided | WriteError::Store(_)) => true,
            Err(WriteError::Rejected(rejection))
                if !matches!(
                    rejection,
                    Rejection::NoSuchVersion | Rejection::ClockTooLong
                ) =>
            {
                false
            }
            Err(_) => {
                attempts.unavailable += 1;
                attempts.is_accounted_for()
            }
            Ok(_) => false,
        };
        self.require(is_right, || {
            format!(
                "a client of {} gets an answer that the log does not give: {result:?}",
                id.blob
            )
        });
    }

    /// Fails if a version would take a key out of its bucket without a delete.
    pub(super) fn check_place(&mut self, host: usize, blob: BlobId, version: &Version) {
        if version.content.is_tombstone() || !blob.is_of_key() {
            return;
        }
        let named = version
            .content
            .place()
            .zip(blob.owner())
            .map(|((bucket, key), owner)| BlobId::of_key(owner, bucket, key));
        let hidden = version
            .content
            .place_in_upload()
            .zip(blob.owner())
            .map(|((upload, number), owner)| upload.part(owner, number));
        self.require(named.or(hidden) == Some(blob), || {
            format!("at n{host} the key of {blob} vanishes from its bucket")
        });
    }
}
