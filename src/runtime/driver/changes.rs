//! The change feed: notifies subscribed clients of changes on this node as they happen.
//!
//! 1. A change to a blob's metadata, or to the set of nodes that store the blob, is published only once it is durable.
//! 2. Publishing costs nothing without subscribers, and never waits for a slow subscriber.

use gossip_cdn_protocol::io::{Event, Fetch, FetchError};
use gossip_cdn_protocol::wire::Request;
use gossip_cdn_protocol::{BlobId, ContentHash, MemberState, NodeId, Persist, VersionId};
use gossip_cdn_server::events::Feed;

use super::exchanged::Exchanged;

/// Something that changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// A record.
    Record {
        /// The blob.
        blob: BlobId,
        /// Its winner now.
        winner: VersionId,
        /// Whether the winner is a tombstone.
        deleted: bool,
        /// How many live versions there are.
        versions: usize,
    },
    /// A node holds the payload of a blob durably.
    Holder {
        /// The blob.
        blob: BlobId,
        /// The node.
        node: NodeId,
    },
    /// A member is new or has another state.
    Member {
        /// The member.
        id: NodeId,
        /// Its state.
        state: MemberState,
    },
    /// A node called another one.
    Exchange {
        /// The calling node.
        from: NodeId,
        /// The called node.
        to: NodeId,
        /// The purpose, in one word.
        kind: &'static str,
    },
}

/// Announces changes.
#[derive(Debug, Clone)]
pub(super) struct Changes {
    pub(super) feed: Feed<Change>,
    pub(super) exchanged: Exchanged,
    pub(super) me: NodeId,
}

/// A call that waits for its answer; with both nodes if it is an exchange.
pub(super) struct Calling(Option<(Exchanged, NodeId, NodeId)>);

impl Calling {
    /// Notes the exchange if the call succeeded.
    pub(super) fn answered(self, well: bool) {
        if let Some((exchanged, from, to)) = self.0.filter(|_| well) {
            exchanged.note(from, to);
        }
    }
}

impl Changes {
    /// The changes to announce once this persist is durable.
    pub(super) fn of_persist(&self, persist: &Persist) -> Vec<Change> {
        if !self.feed.is_heard() {
            return Vec::new();
        }
        let change = |change: &gossip_cdn_protocol::io::RecordChange| {
            let winner = change.record.winner()?;
            let deleted = winner.content.payload().is_none();
            Some(Change::Record { blob: change.key.blob, winner: winner.id(), deleted, versions: change.record.versions().len() })
        };
        persist.records.iter().filter_map(change).collect()
    }

    /// Announces the call, and returns the changes to announce once the payloads are here.
    pub(super) fn of_fetch(&self, fetch: &Fetch) -> Vec<(ContentHash, Change)> {
        self.called(Some(self.me), fetch.from.id, "payload");
        let wants = fetch.wants.iter().filter(|_| self.feed.is_heard());
        wants.map(|missing| (missing.hash, Change::Holder { blob: missing.key.blob, node: self.me })).collect()
    }

    /// Announces the payloads that are here.
    pub(super) fn fetched(&self, wanted: Vec<(ContentHash, Change)>, results: &[(ContentHash, Result<(), FetchError>)]) {
        let came = |hash: &ContentHash| results.iter().any(|(found, result)| found == hash && result.is_ok());
        self.tell(wanted.into_iter().filter(|(hash, _)| came(hash)).map(|(_, change)| change));
    }

    pub(super) fn tell(&self, changes: impl IntoIterator<Item = Change>) {
        changes.into_iter().for_each(|change| self.feed.tell(change));
    }

    /// This node calls another one.
    pub(super) fn on_call(&self, to: Option<NodeId>, request: &Request) -> Calling {
        self.called(Some(self.me), to, request.kind().subject());
        let exchange = matches!(request, Request::Exchange(_));
        Calling(to.filter(|_| exchange).map(|to| (self.exchanged.clone(), self.me, to)))
    }

    /// Another node calls this one.
    pub(super) fn on_request(&self, from: NodeId, request: &Request) {
        self.called(Some(from), Some(self.me), request.kind().subject());
        if matches!(request, Request::Exchange(_)) {
            self.exchanged.note(from, self.me);
        }
        if let Request::Acks(acks) = request {
            self.tell(acks.acks.iter().map(|ack| Change::Holder { blob: ack.id, node: from }));
        }
    }

    pub(super) fn on_event(&self, event: &Event) {
        if let Event::MemberChanged(id, state) = event {
            self.tell([Change::Member { id: *id, state: *state }]);
        }
    }

    fn called(&self, from: Option<NodeId>, to: Option<NodeId>, kind: &'static str) {
        if let (Some(from), Some(to)) = (from, to)
            && self.feed.is_heard()
        {
            self.tell([Change::Exchange { from, to, kind }]);
        }
    }
}
