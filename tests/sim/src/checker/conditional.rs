//! Checks the invariants of conditional writes and of object keys.
//!
//! 1. Every version decided by consensus was proposed by an honest node, which stored the proposal before the decision.
//! 2. **No double winners**: the proposer had seen the previous version of the blob that the same history decided.
//! 3. If a client's write succeeds, the version has the client's content, and the condition was true on the proposer.
//! 4. A request creates at most one version, however often it is retried. It creates none if the client is told that
//!    the condition failed.
//! 5. **No key vanishes**: every payload that is stored under an object's GUID carries that object's key.

use std::collections::{BTreeMap, BTreeSet};

use gossip_cdn_protocol::cas::write::ConditionalWrite;
use gossip_cdn_protocol::history::disk::HistoryChange;
use gossip_cdn_protocol::io::{Write, WriteError, Written};
use gossip_cdn_protocol::model::condition::Change;
use gossip_cdn_protocol::{BlobId, ContentHash, NodeId, Record, Stamp, Version, VersionId};

use super::{Checker, Made};

#[derive(Debug, Clone)]
struct Proposal {
    host: usize,
    seen: Stamp,
    covers: BTreeSet<VersionId>,
    /// The winner's payload at that host.
    over: Option<ContentHash>,
    /// The requests for which it was proposed. Two deletes can be exactly alike.
    requests: BTreeSet<Option<ContentHash>>,
}

#[derive(Debug, Default)]
pub(super) struct Contests {
    proposals: BTreeMap<(BlobId, Version), Proposal>,
    /// The proposals that have reached a disk.
    saved: BTreeSet<(BlobId, Version)>,
    /// The last version of each blob and history.
    last: BTreeMap<(BlobId, NodeId), VersionId>,
    /// The version of each request; `None` if it was refused.
    results: BTreeMap<ContentHash, Option<VersionId>>,
}

impl Checker {
    /// A host sends a conditional write, over the record `before`.
    pub(crate) fn on_proposed(&mut self, host: usize, write: ConditionalWrite, before: &Record) {
        let Some(version) = write.version else { return };
        let proposal = Proposal {
            host,
            seen: write.seen,
            covers: self.seen(write.blob, before),
            over: before.winning_hash(),
            requests: BTreeSet::new(),
        };
        let known = self.contests.proposals.entry((write.blob, version)).or_insert(proposal.clone());
        // Hosts can propose the very same version after different successes. Only the later one can succeed.
        if known.seen < write.seen {
            *known = proposal;
        }
        known.requests.insert(write.request);
    }

    /// A change of a history is durable.
    pub(crate) fn on_saved(&mut self, change: &HistoryChange) {
        if let HistoryChange::Keep(message) = change {
            self.contests.saved.extend(message.conditional_write().and_then(|write| Some((write.blob, write.version?))));
        }
    }

    /// A version of a history is in a record for the first time.
    pub(super) fn on_decided(&mut self, blob: BlobId, version: &Version) {
        let id = version.id();
        let Some(Proposal { host, covers, requests, .. }) = self.contests.proposals.get(&(blob, version.clone())).cloned() else {
            return self.fail(format!("no honest node has proposed version {id} of {blob}"));
        };
        let is_saved = self.contests.saved.contains(&(blob, version.clone()));
        self.require(is_saved, || format!("version {id} of {blob} is decided while n{host} could still lose its bytes"));
        if let Some(last) = self.contests.last.insert((blob, id.origin), id) {
            self.require(covers.contains(&last), || format!("{blob} has two winners: {id} had not seen {last}"));
        }
        if let [request] = Vec::from_iter(requests)[..] {
            self.on_result(request, Some(id));
        }
        self.add_made(blob, Made { version: version.clone(), covers, host, at: self.now, durable: false, acknowledged: false });
    }

    fn on_result(&mut self, request: Option<ContentHash>, result: Option<VersionId>) {
        let Some(request) = request else { return };
        let first = *self.contests.results.entry(request).or_insert(result);
        self.require(first == result, || format!("one request has two results: {first:?} and {result:?}"));
    }

    /// The client of a conditional write gets its answer.
    pub(crate) fn on_judged(&mut self, write: &Write, result: &Result<Written, WriteError>) {
        let (Some(condition), Some(blob)) = (&write.condition, write.blob) else { return };
        let request = condition.request(&write.change);
        match result {
            Ok(Written { version: id, .. }) => {
                self.on_result(request, Some(*id));
                let is_right = self.made(blob, *id).is_some_and(|Made { version, .. }| {
                    let is_said = match &write.change {
                        Change::Put(payload) => version.content.payload() == Some(payload),
                        Change::Delete => version.content.payload().is_none(),
                        Change::Restore(source) => {
                            self.has_doubts() || self.made(blob, *source).is_some_and(|source| source.version.content == version.content)
                        }
                    };
                    is_said && self.contests.proposals.get(&(blob, version.clone())).is_some_and(|proposal| condition.holds(proposal.over))
                });
                self.require(is_right, || format!("version {id} of {blob} lacks its client's content, or breaks its condition"));
            }
            Err(WriteError::Unexpected(_) | WriteError::Deleted(_) | WriteError::Unknown) => self.on_result(request, None),
            Err(_) => {}
        }
    }

    /// Fails if a version would take a key out of its bucket without a delete.
    pub(super) fn check_place(&mut self, host: usize, blob: BlobId, version: &Version) {
        let Some(payload) = version.content.payload().filter(|_| blob.is_of_key()) else { return };
        let named = payload.object.as_ref().zip(blob.owner()).map(|(object, owner)| BlobId::of_key(owner, &object.bucket, &object.key));
        self.require(named == Some(blob), || format!("at n{host} the key of {blob} vanishes from its bucket"));
    }
}
