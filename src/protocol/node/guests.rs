//! Checks the versions and the write requests that untrusted nodes send in a closed network. What
//! has passed this boundary is passed on to other nodes of the same owner without another check.
//!
//! 1. A plain version counts if a node of the GUID's owner or of the founder has signed it. For a
//!    common GUID, any member's signature is enough.
//! 2. An ordered version counts if a node of the founder has signed it as the leader.
//! 3. A request for an ordered write counts if its sender may write the blob.
//! 4. The checks ignore whether the signer has been expelled since. Otherwise, nodes that received
//!    a version before the expulsion would keep it while the other nodes reject it, and they would
//!    never converge.

use crate::io::{Misbehaviour, Outbox};
use crate::membership::allowance;
use crate::model::horizon::Horizon;
use crate::model::ids::{BlobId, NodeId};
use crate::model::record::Record;
use crate::model::time::Now;
use crate::model::version::Version;
use crate::node::Node;
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::wire::WriteRequest;
use crate::writes::may_write;

impl<S: Store> Node<S> {
    /// Those of a peer's versions of a blob that count, if they would change `ours`.
    pub(super) fn verify_versions(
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
            if self.verify_version(now, from, blob, version, out) {
                genuine.insert(version.clone());
            }
        }
        genuine
    }

    fn verify_version(
        &mut self,
        now: Now,
        from: NodeId,
        blob: BlobId,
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
        let is_entitled = if version.writer.is_log() {
            signer.may_vote()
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
                .sum::<std::time::Duration>(),
        );
        if !may && !version.writer.is_log() {
            self.report_misbehaviour(
                from,
                Misbehaviour::Malformed,
                format!("blob {blob} was written by a node of the wrong owner"),
                out,
            );
        }
        is_genuine
    }

    /// What counts of a request that an untrusted node submits; `None` if it may not submit it.
    pub(super) fn verify_request(
        &mut self,
        now: Now,
        from: NodeId,
        mut request: WriteRequest,
        out: &mut Outbox,
    ) -> Option<WriteRequest> {
        if self.debt(now, from) >= allowance::REFUSAL_THRESHOLD {
            return None;
        }
        self.charge(
            now,
            from,
            allowance::SIGNATURE * 2 + allowance::of_logging(request.weight()),
        );
        let sender = self.membership.member(from)?;
        if !may_write(sender, request.id.blob) && !is_planted(Bug::ProposerUnchecked) {
            return None;
        }
        for entry in &mut request.seen {
            entry.versions = self.verify_versions(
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
}
