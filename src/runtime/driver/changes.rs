//! The change feed: notifies subscribed clients of changes on this node as they happen.
//!
//! 1. A change to a blob's metadata, or to the set of nodes that store the blob, is published only
//!    once it is durable.
//! 2. Publishing costs nothing without subscribers, and never waits for a slow subscriber.
//! 3. The hidden records of unfinished uploads are left out.

use std::collections::BTreeSet;

use gossip_cdn_protocol::io::{Event, Fetch, FetchError, RecordChange};
use gossip_cdn_protocol::model::item::KeyHash;
use gossip_cdn_protocol::wire::Request;
use gossip_cdn_protocol::{BlobId, ContentHash, NodeId, Payload, Persist, Store as _};
use gossip_cdn_schema::events::EventData;
use gossip_cdn_server::events::Feed;
use gossip_cdn_store::Store;

use super::exchanged::Exchanged;

/// Most blobs for which the arrival of one block is announced.
const MAX_ANNOUNCED_BLOBS: usize = 16;

/// Publishes the changes on this node to the feed.
#[derive(Debug, Clone)]
pub(super) struct Changes {
    pub(super) feed: Feed<EventData>,
    pub(super) exchanged: Exchanged,
    pub(super) me: NodeId,
}

/// What a persist changes for the subscribers.
#[derive(Default)]
pub(super) struct News {
    events: Vec<EventData>,
    /// The blocks that may have been pushed to this node. A fetch announces its own.
    maybe_pushed: BTreeSet<ContentHash>,
}

/// An exchange that this node has begun. It is recorded only if the peer answers.
pub(super) struct PendingExchange {
    exchanged: Exchanged,
    from: NodeId,
    to: NodeId,
}

impl PendingExchange {
    /// Records the exchange for the network map.
    pub(super) fn record(self) {
        self.exchanged.note(self.from, self.to);
    }
}

impl Changes {
    /// Returns what to announce once `persist` is durable.
    pub(super) fn news_of(&self, persist: &Persist) -> News {
        let mut news = News::default();
        if !self.feed.is_heard() {
            return news;
        }
        for change in &persist.records {
            if self.is_of_interest(change.key.blob) {
                news.events.extend(record_event(change));
                // The block of another node's write may have been pushed ahead of this record.
                if let Some(winner) = change.record.winner()
                    && winner.writer != self.me
                    && let Some(block) = winner.content.payload().and_then(Payload::only_block)
                {
                    news.maybe_pushed.insert(block.hash);
                }
            }
        }
        news.maybe_pushed.extend(persist.newly_pinned());
        news.maybe_pushed.extend(persist.newly_kept());
        news
    }

    /// Announces the `news` of a persist that has become durable.
    pub(super) fn on_durable(&self, news: News, store: &Store) {
        for event in news.events {
            self.feed.announce(event);
        }
        for hash in news.maybe_pushed {
            if store.holds(hash) == Ok(true) {
                self.announce_block(hash, store);
            }
        }
    }

    /// Announces this node as a holder of the blobs that use the block `hash`.
    fn announce_block(&self, hash: ContentHash, store: &Store) {
        let from_first = KeyHash(0);
        let keys = store.referrers(hash, from_first, MAX_ANNOUNCED_BLOBS);
        for key in keys.unwrap_or_default() {
            if self.is_of_interest(key.blob) {
                self.feed.announce(holder_event(key.blob, self.me));
            }
        }
    }

    /// Announces that this node begins to fetch blocks. Returns, for each block, the event to
    /// announce when it has arrived.
    pub(super) fn on_fetch(&self, fetch: &Fetch) -> Vec<(ContentHash, EventData)> {
        self.announce_call(self.me, fetch.from.id, "block");
        fetch
            .wants
            .iter()
            .filter(|missing| self.is_of_interest(missing.key.blob))
            .map(|missing| (missing.hash, holder_event(missing.key.blob, self.me)))
            .collect()
    }

    /// Announces those of the `pending_events` whose blocks have arrived, according to the
    /// `results` of their fetch.
    pub(super) fn on_fetched(
        &self,
        pending_events: Vec<(ContentHash, EventData)>,
        results: &[(ContentHash, Result<(), FetchError>)],
    ) {
        for (hash, event) in pending_events {
            if results.contains(&(hash, Ok(()))) {
                self.feed.announce(event);
            }
        }
    }

    /// Announces on the change feed that this node calls the node `to`. If the call is the periodic
    /// gossip exchange, and `to` is known, returns a value with which to record it when the answer
    /// arrives.
    pub(super) fn on_call(&self, to: Option<NodeId>, request: &Request) -> Option<PendingExchange> {
        self.announce_call(self.me, to, request.kind().subject());
        if !matches!(request, Request::Exchange(_)) {
            return None;
        }
        let to = to?;
        Some(PendingExchange {
            exchanged: self.exchanged.clone(),
            from: self.me,
            to,
        })
    }

    /// Announces that the node `from` calls this one, and any copies that it acknowledges.
    pub(super) fn on_request(&self, from: NodeId, request: &Request) {
        self.announce_call(from, Some(self.me), request.kind().subject());
        if matches!(request, Request::Exchange(_)) {
            self.exchanged.note(from, self.me);
        }
        if let Request::Acks(acks) = request {
            for ack in &acks.acks {
                if self.is_of_interest(ack.id) {
                    self.feed.announce(holder_event(ack.id, from));
                }
            }
        }
    }

    /// Announces an event of the core if it is a change of a member's state.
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

    /// Returns whether the feed has subscribers, and `blob` is visible to them.
    fn is_of_interest(&self, blob: BlobId) -> bool {
        self.feed.is_heard() && !blob.is_hidden()
    }

    /// Announces a call between two nodes, unless the id of the called node is unknown.
    fn announce_call(&self, from: NodeId, to: Option<NodeId>, kind: &'static str) {
        if let Some(to) = to
            && self.feed.is_heard()
        {
            self.feed.announce(EventData::Exchange {
                from: from.to_string(),
                to: to.to_string(),
                kind,
            });
        }
    }
}

/// Returns the event for a changed record, or `None` if the record has no version.
fn record_event(change: &RecordChange) -> Option<EventData> {
    let winner = change.record.winner()?;
    Some(EventData::Record {
        id: change.key.blob.to_string(),
        version: winner.id().to_string(),
        deleted: winner.content.is_tombstone(),
        versions: change.record.versions().len(),
    })
}

/// Returns the event which says that `node` now holds the bytes of `blob`.
fn holder_event(blob: BlobId, node: NodeId) -> EventData {
    EventData::Holder {
        id: blob.to_string(),
        node: node.to_string(),
    }
}
