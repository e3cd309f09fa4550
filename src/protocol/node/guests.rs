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

use std::time::Duration;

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
    /// Returns those of a peer's versions of a blob that this node may merge into `ours`. A trusted
    /// peer's versions all pass. Of an untrusted peer's versions, only the new ones with a valid
    /// signature pass.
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
        let mut verified = Record::default();
        for version in theirs.versions() {
            if !ours.covers(version) && self.verify_version(now, from, blob, version, out) {
                verified.insert(version.clone());
            }
        }
        verified
    }

    /// Returns whether a version from an untrusted peer was signed by a member that may write it.
    /// The cost of the check is charged to the peer's owner.
    fn verify_version(
        &mut self,
        now: Now,
        from: NodeId,
        blob: BlobId,
        version: &Version,
        out: &mut Outbox,
    ) -> bool {
        let Some(network) = self.network() else {
            return false;
        };
        // An unknown signer may have just joined. A later exchange brings the version again.
        let Some(signer) = version.signer().and_then(|id| self.membership.member(id)) else {
            return false;
        };
        // Nodes with slower clocks would refuse a stamp that is almost too far ahead.
        if !Horizon::at(now.wall).reaches_with_margin(version.stamp) {
            return false;
        }
        if self.is_over_allowance(now, from) {
            return false;
        }

        // An ordered write is signed by the log's leader, which must be a node that may vote. Any
        // other write is signed by the node that has made it.
        let is_ordered = version.writer.is_log();
        let is_entitled = if is_ordered {
            signer.may_vote()
        } else {
            may_write(signer, blob) || is_planted(Bug::OwnerUnchecked)
        };
        let is_valid = is_entitled
            && (signer.has_written(network, blob, version) || is_planted(Bug::VersionUnchecked));

        // The signature may have to be checked against each key that the signer has had.
        let price: Duration = signer.keys().map(|_| allowance::SIGNATURE).sum();
        self.charge(now, from, price);
        if !is_entitled && !is_ordered {
            let details = format!("blob {blob} was written by a node of the wrong owner");
            self.report_misbehaviour(from, Misbehaviour::Malformed, details, out);
        }
        is_valid
    }

    /// Checks a request for an ordered write from an untrusted node. Returns the request without
    /// the versions that fail verification, or `None` if the node may not submit it.
    pub(super) fn verify_request(
        &mut self,
        now: Now,
        from: NodeId,
        mut request: WriteRequest,
        out: &mut Outbox,
    ) -> Option<WriteRequest> {
        if self.is_over_allowance(now, from) {
            return None;
        }
        let price = allowance::SIGNATURE * 2 + allowance::of_logging(request.weight());
        self.charge(now, from, price);

        let sender = self.membership.member(from)?;
        if !may_write(sender, request.id.blob) && !is_planted(Bug::ProposerUnchecked) {
            return None;
        }

        // `seen` holds records that the sender has attached, because gossip may not have brought
        // them to the leader yet.
        for entry in &mut request.seen {
            let versions = std::mem::take(&mut entry.versions);
            entry.versions =
                self.verify_versions(now, from, entry.id, &Record::default(), versions, out);
        }
        request
            .seen
            .retain(|entry| entry.versions.winner().is_some());
        Some(request)
    }
}
