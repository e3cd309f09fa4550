//! The change feed: notifies subscribed clients of changes on this node as they happen.
//!
//! 1. A change to a blob's metadata, or to the set of nodes that store the blob, is published only
//!    once it is durable.
//! 2. Publishing costs nothing without subscribers, and never waits for a slow subscriber.
//! 3. The hidden records of unfinished uploads are left out.

use gossip_cdn_protocol::io::{Event, Fetch, FetchError};
use gossip_cdn_protocol::wire::Request;
use gossip_cdn_protocol::{BlobId, ContentHash, NodeId, Persist};
use gossip_cdn_schema::events::EventData;
use gossip_cdn_server::events::Feed;

use super::exchanged::Exchanged;

/// Announces changes.
#[derive(Debug, Clone)]
pub(super) struct Changes {
    pub(super) feed: Feed<EventData>,
    pub(super) exchanged: Exchanged,
    pub(super) me: NodeId,
}

impl Changes {
    /// The changes to announce once this persist is durable.
    pub(super) fn of_persist(&self, persist: &Persist) -> Vec<EventData> {
        let change = |change: &gossip_cdn_protocol::io::RecordChange| {
            let winner = change.record.winner()?;
            let id = change.key.blob.to_string();
            let version = winner.id().to_string();
            let deleted = winner.content.is_tombstone();
            Some(EventData::Record {
                id,
                version,
                deleted,
                versions: change.record.versions().len(),
            })
        };
        persist
            .records
            .iter()
            .filter(|change| self.is_of_interest(change.key.blob))
            .filter_map(change)
            .collect()
    }

    /// Announces the call, and returns the changes to announce once the blocks are here.
    pub(super) fn of_fetch(&self, fetch: &Fetch) -> Vec<(ContentHash, EventData)> {
        self.called(self.me, fetch.from.id, "block");
        let wants = fetch
            .wants
            .iter()
            .filter(|missing| self.is_of_interest(missing.key.blob));
        wants
            .map(|missing| (missing.hash, holder(missing.key.blob, self.me)))
            .collect()
    }

    /// Announces the blocks that are here.
    pub(super) fn fetched(
        &self,
        wanted: Vec<(ContentHash, EventData)>,
        results: &[(ContentHash, Result<(), FetchError>)],
    ) {
        let came = |hash: &ContentHash| {
            results
                .iter()
                .any(|(found, result)| found == hash && result.is_ok())
        };
        self.announce(
            wanted
                .into_iter()
                .filter(|(hash, _)| came(hash))
                .map(|(_, change)| change),
        );
    }

    pub(super) fn announce(&self, changes: impl IntoIterator<Item = EventData>) {
        changes
            .into_iter()
            .for_each(|change| self.feed.announce(change));
    }

    /// This node calls another one. The returned function notes the exchange, if it is one; call it
    /// on success.
    pub(super) fn on_call(&self, to: Option<NodeId>, request: &Request) -> impl FnOnce() + use<> {
        self.called(self.me, to, request.kind().subject());
        let exchange = to
            .filter(|_| matches!(request, Request::Exchange(_)))
            .map(|to| (self.exchanged.clone(), self.me, to));
        move || {
            exchange
                .into_iter()
                .for_each(|(exchanged, from, to)| exchanged.note(from, to))
        }
    }

    /// Another node calls this one.
    pub(super) fn on_request(&self, from: NodeId, request: &Request) {
        self.called(from, Some(self.me), request.kind().subject());
        if matches!(request, Request::Exchange(_)) {
            self.exchanged.note(from, self.me);
        }
        if let Request::Acks(acks) = request {
            self.announce(
                acks.acks
                    .iter()
                    .filter(|ack| self.is_of_interest(ack.id))
                    .map(|ack| holder(ack.id, from)),
            );
        }
    }

    pub(super) fn on_event(&self, event: &Event) {
        if let Event::MemberChanged(id, state) = event
            && self.feed.is_heard()
        {
            self.feed.announce(EventData::Member {
                id: id.to_string(),
                state: state.name(),
            });
        }
    }

    fn is_of_interest(&self, blob: BlobId) -> bool {
        self.feed.is_heard() && !blob.is_hidden()
    }

    fn called(&self, from: NodeId, to: Option<NodeId>, kind: &'static str) {
        if let Some(to) = to.filter(|_| self.feed.is_heard()) {
            self.feed.announce(EventData::Exchange {
                from: from.to_string(),
                to: to.to_string(),
                kind,
            });
        }
    }
}

fn holder(blob: BlobId, node: NodeId) -> EventData {
    EventData::Holder {
        id: blob.to_string(),
        node: node.to_string(),
    }
}
