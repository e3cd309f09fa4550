//! Checks the versions, requests and log slots that untrusted nodes send in a closed network. What
//! has passed this boundary is passed on to other nodes of the same owner without another check.
//!
//! 1. A plain version counts if a node of the GUID's owner or of the founder has signed it. For a
//!    common GUID, any member's signature is enough.
//! 2. An ordered version counts if a coordinator has signed it, and either the coordinator may
//!    write the blob or the version has the [`Seal`] of a node that may.
//! 3. A call about the log is refused as a whole if one of its versions does not count. So every
//!    node applies the same versions.
//! 4. The checks ignore whether the signer has been expelled since. Otherwise, nodes that received
//!    a version before the expulsion would keep it while the other nodes reject it, and they would
//!    never converge.

use crate::io::{Misbehaviour, Outbox};
use crate::log::rpc::Part;
use crate::membership::allowance;
use crate::model::admission::Seal;
use crate::model::horizon::Horizon;
use crate::model::ids::{BlobId, NodeId};
use crate::model::record::Record;
use crate::model::time::Now;
use crate::model::version::{Content, Version};
use crate::node::Node;
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::wire::WriteRequest;
use crate::writes::may_write;

impl<S: Store> Node<S> {
    /// Those of a peer's versions of a blob that count, if they would change `ours`.
    pub(super) fn genuine(
        &mut self,
        now: Now,
        from: NodeId,
        blob: BlobId,
        ours: &Record,
        theirs: Record,
        out: &mut Outbox,
    ) -> Record {
        if self.membership.trusts(from) {
            return theirs;
        }
        let mut genuine = Record::default();
        for version in theirs
            .versions()
            .iter()
            .filter(|version| !ours.covers(version))
        {
            if self.is_genuine(now, from, blob, ours, version, out) {
                genuine.insert(version.clone());
            }
        }
        genuine
    }

    fn is_genuine(
        &mut self,
        now: Now,
        from: NodeId,
        blob: BlobId,
        ours: &Record,
        version: &Version,
        out: &mut Outbox,
    ) -> bool {
        // News of the signer may be on its way. A later exchange brings the version again.
        let Some((signer, network)) = version
            .signer()
            .and_then(|signer| self.membership.member(signer))
            .zip(self.network())
        else {
            return false;
        };
        if !Horizon::at(now.wall).reaches_easily(version.stamp)
            || self.debt(now, from) >= allowance::REFUSAL_THRESHOLD
        {
            return false;
        }
        let may = may_write(signer, blob) || is_planted(Bug::OwnerUnchecked);
        // A version that does not cover another one may still win over it, unless that is of a
        // later timeline.
        let may_replace =
            |held: &Version| version.dominates(held) || !held.writer.succeeds(version.writer);
        let is_fresh = |seal: &Seal| {
            !ours
                .versions()
                .iter()
                .any(|held| may_replace(held) && seal.is_older_than(version.writer, held))
        };
        let is_sealed = || {
            version.seal.as_ref().is_some_and(|seal| {
                is_fresh(seal) && self.seal_holds(seal, version.writer, blob, &version.content)
            })
        };
        let is_entitled = if version.writer.is_log() {
            signer.may_vote() && (may || is_sealed() || is_planted(Bug::SealUnchecked))
        } else {
            may
        };
        let is_genuine = is_entitled
            && (signer.has_written(network, blob, version) || is_planted(Bug::VersionUnchecked));
        self.charge(
            now,
            from,
            signer
                .keys()
                .map(|_| allowance::SIGNATURE)
                .sum::<std::time::Duration>()
                * (1 + u32::from(!may)),
        );
        if !may && !version.writer.is_log() {
            self.misbehaved(
                from,
                Misbehaviour::Malformed,
                format!("blob {blob} was written by a node of the wrong owner"),
                out,
            );
        }
        is_genuine
    }

    /// Whether a node that may write the blob has asked that log for that content.
    fn seal_holds(&self, seal: &Seal, log: NodeId, blob: BlobId, content: &Content) -> bool {
        let writer = self
            .membership
            .member(seal.writer)
            .filter(|writer| may_write(writer, blob));
        writer
            .zip(self.network())
            .is_some_and(|(writer, network)| seal.holds(network, writer, log, blob, content))
    }

    /// What counts of a request that an untrusted node submits; `None` if it may not submit it.
    pub(super) fn genuine_request(
        &mut self,
        now: Now,
        from: NodeId,
        mut request: WriteRequest,
        out: &mut Outbox,
    ) -> Option<WriteRequest> {
        let log = self.log_writer_id()?;
        if self.debt(now, from) >= allowance::REFUSAL_THRESHOLD {
            return None;
        }
        self.charge(
            now,
            from,
            allowance::SIGNATURE * 2 + allowance::of_logging(request.weight()),
        );
        let is_sealed = |seal: &Seal| {
            seal.period == request.period
                && self.seal_holds(seal, log, request.id.blob, &request.content)
        };
        let is_its_own = may_write(self.membership.member(from)?, request.id.blob)
            || is_planted(Bug::ProposerUnchecked);
        // Only a voter passes on the requests of others.
        let is_passed_on = self.membership.speaks_for_log(from) && request.seal.is_some();
        if !(is_its_own || is_passed_on) || !request.seal.as_ref().is_none_or(is_sealed) {
            return None;
        }
        for entry in &mut request.seen {
            entry.versions = self.genuine(
                now,
                from,
                entry.id,
                &Record::default(),
                std::mem::take(&mut entry.versions),
                out,
            );
        }
        request
            .seen
            .retain(|entry| entry.versions.winner().is_some());
        Some(request)
    }

    /// Checks one part of a call or an answer about the log. Fails if it is a version or a floor
    /// that does not count.
    pub(super) fn check_outcome(
        &mut self,
        now: Now,
        from: NodeId,
        part: Part<'_>,
        out: &mut Outbox,
    ) -> Result<(), ()> {
        // A floor has no signature, so only a trusted node can bring a new one.
        if matches!(part, Part::Floor(floor) if Some(&floor.stamp) > self.records.floors().stamps.get(&floor.log))
        {
            return Err(());
        }
        let Part::Outcome(outcome, _) = part else {
            return Ok(());
        };
        let Some(version) = outcome.verdict.version() else {
            return Ok(());
        };
        // If the disk cannot be read, the next write fails too and stops the core.
        let ours = self
            .records
            .record(self.records.key(outcome.request.blob))
            .map_err(drop)?;
        let is_of_this_log = Some(version.writer) == self.log_writer_id();
        let counts = ours.covers(version)
            || is_of_this_log
                && self.is_genuine(now, from, outcome.request.blob, &ours, version, out);
        if counts { Ok(()) } else { Err(()) }
    }
}
