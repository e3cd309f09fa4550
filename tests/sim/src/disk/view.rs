//! Gives the protocol core read access to the committed state of a simulated disk.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::Bound;
use std::rc::Rc;

use gossip_cdn_protocol::log::chain::Link;
use gossip_cdn_protocol::log::disk::{LogStore, Place, Remembered};
use gossip_cdn_protocol::log::message::{Message, MessageId};
use gossip_cdn_protocol::log::ordered::{Ballot, Batch};
use gossip_cdn_protocol::log::outcome::Pin;
use gossip_cdn_protocol::model::grant::ledger::Ledger;
use gossip_cdn_protocol::model::item::{Item, KeyHash, RecordKey, first_key};
use gossip_cdn_protocol::model::layout::Layout;
use gossip_cdn_protocol::model::layout::retention::{LocalCopy, LocalShard, Names, Space};
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::model::record::floors::{Floor, Floors};
use gossip_cdn_protocol::model::time::TimeMemory;
use gossip_cdn_protocol::store::Missing;
use gossip_cdn_protocol::{BlobId, ContentHash, Record, Stamp, Store, StoreError};

use super::Platter;
use crate::plant::Plant;

/// The core's view of a disk.
#[derive(Debug, Clone)]
pub(crate) struct View(pub(super) Rc<RefCell<Platter>>);

impl Store for View {
    fn pins(&self) -> Result<Vec<Pin>, StoreError> {
        Ok(self.0.borrow().pinned.values().copied().collect())
    }

    fn has_objects(&self, owner: OwnerId, bucket: &str) -> Result<bool, StoreError> {
        let platter = self.0.borrow();
        let winners = platter
            .records()
            .filter(|(key, _)| key.blob.owner() == Some(owner))
            .filter_map(|(_, record)| record.winner());
        let mut places = winners.filter_map(|winner| winner.content.place());
        Ok(places.any(|(name, key)| name == bucket && !key.is_empty()))
    }

    fn time_memory(&self) -> Result<TimeMemory, StoreError> {
        Ok(self.0.borrow().time.clone())
    }

    fn ledger(&self) -> Result<Ledger, StoreError> {
        Ok(self.0.borrow().ledger.clone())
    }

    fn record(&self, key: RecordKey) -> Result<Option<Record>, StoreError> {
        Ok(self.0.borrow().lookup(key))
    }

    fn keys(&self, hash: KeyHash) -> Result<Vec<RecordKey>, StoreError> {
        let platter = self.0.borrow();
        Ok(platter
            .items(first_key(hash))
            .map(|(key, _)| key)
            .take_while(|key| key.hash == hash)
            .collect())
    }

    fn items(&self, from: RecordKey, limit: usize) -> Result<Vec<(RecordKey, Item)>, StoreError> {
        let platter = self.0.borrow();
        Ok(platter.items(from).take(limit).collect())
    }

    fn floors(&self) -> Result<Floors, StoreError> {
        Ok(self.0.borrow().floors.clone())
    }

    fn collectable(&self, floor: Floor, limit: usize) -> Result<Vec<(Stamp, BlobId)>, StoreError> {
        let platter = self.0.borrow();
        let all = platter
            .records()
            .filter_map(|(key, record)| Some((record.collected_at()?, key.blob)));
        let below = all
            .filter(|(at, _)| at.log == floor.log && at.stamp <= floor.stamp)
            .map(|(at, blob)| (at.stamp, blob));
        Ok(BTreeSet::from_iter(below).into_iter().take(limit).collect())
    }

    fn holds(&self, hash: ContentHash) -> Result<bool, StoreError> {
        let platter = self.0.borrow();
        Ok(platter.rows.contains_key(&hash) || platter.plant == Some(Plant::HoldsEverything))
    }

    fn is_being_pushed(&self, hash: ContentHash) -> bool {
        self.0.borrow().volatile.expected.contains(hash)
    }

    fn missing(
        &self,
        after: Option<ContentHash>,
        limit: usize,
    ) -> Result<Vec<Missing>, StoreError> {
        let platter = self.0.borrow();
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        Ok(platter
            .missing
            .range((from, Bound::Unbounded))
            .take(limit)
            .map(|(_, missing)| missing.clone())
            .collect())
    }

    fn referrers(
        &self,
        hash: ContentHash,
        from: KeyHash,
        limit: usize,
    ) -> Result<Vec<RecordKey>, StoreError> {
        let platter = self.0.borrow();
        Ok(platter
            .owners
            .get(&hash)
            .into_iter()
            .flat_map(|(_, keys)| keys)
            .filter(|key| key.hash >= from)
            .take(limit)
            .copied()
            .collect())
    }

    fn copy(&self, hash: ContentHash) -> Result<Option<LocalCopy>, StoreError> {
        Ok(self.0.borrow().copy(hash))
    }

    fn shards(&self, hash: ContentHash) -> Result<Vec<LocalShard>, StoreError> {
        Ok(self.0.borrow().local_shards(hash).collect())
    }

    /// No simulated client can upload the bytes of a shard.
    fn is_shard(&self, _: ContentHash) -> Result<bool, StoreError> {
        Ok(false)
    }

    fn names(&self, hash: ContentHash) -> Result<Option<Names>, StoreError> {
        Ok(self.0.borrow().names(hash))
    }

    fn referenced(
        &self,
        after: Option<ContentHash>,
        limit: usize,
    ) -> Result<Vec<ContentHash>, StoreError> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        Ok(self
            .0
            .borrow()
            .owners
            .range((from, Bound::Unbounded))
            .take(limit)
            .map(|(hash, _)| *hash)
            .collect())
    }

    fn damaged(&self, limit: usize) -> Result<Vec<ContentHash>, StoreError> {
        Ok(self
            .0
            .borrow()
            .damaged
            .iter()
            .take(limit)
            .copied()
            .collect())
    }

    fn deferred(
        &self,
        after: Option<ContentHash>,
        limit: usize,
    ) -> Result<Vec<ContentHash>, StoreError> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        Ok(self
            .0
            .borrow()
            .deferred
            .range((from, Bound::Unbounded))
            .take(limit)
            .copied()
            .collect())
    }

    fn awaits(&self, hash: ContentHash) -> Result<bool, StoreError> {
        Ok(self.0.borrow().awaits(hash))
    }

    fn published(&self, guest: OwnerId) -> u64 {
        let platter = self.0.borrow();
        let versions = platter
            .records()
            .filter(|(key, _)| key.blob.owner() == Some(guest))
            .flat_map(|(_, record)| record.versions());
        versions
            .filter_map(|version| version.content.payload())
            .fold(0, |sum, payload| sum.saturating_add(payload.size))
    }

    fn space(&self) -> Space {
        self.0.borrow().space()
    }

    fn layout(&self) -> Result<Layout, StoreError> {
        Ok(self.0.borrow().layout.clone())
    }

    fn block_bytes(&self) -> Result<u64, StoreError> {
        Ok(self.0.borrow().block_bytes)
    }

    fn has_room(&self, _: usize) -> bool {
        !self.0.borrow().is_short
    }

    fn has_room_for_log(&self) -> bool {
        !self.0.borrow().is_full
    }

    fn is_behind(&self) -> bool {
        self.0.borrow().is_short
    }

    fn log(&self) -> &dyn LogStore {
        self
    }
}

impl LogStore for View {
    fn remembered(&self) -> Result<Remembered, StoreError> {
        self.0.borrow().log.remembered()
    }

    fn slots(&self, from: u64, limit: usize) -> Result<Vec<(u64, Batch)>, StoreError> {
        self.0.borrow().log.slots(from, limit)
    }

    fn tail(&self) -> Result<Vec<u64>, StoreError> {
        self.0.borrow().log.tail()
    }

    fn link(&self, slot: u64) -> Result<Option<Link>, StoreError> {
        self.0.borrow().log.link(slot)
    }

    fn ballot(&self, slot: u64) -> Result<Option<Ballot>, StoreError> {
        self.0.borrow().log.ballot(slot)
    }

    fn places(&self, from: u64, limit: usize) -> Result<Vec<Place>, StoreError> {
        self.0.borrow().log.places(from, limit)
    }

    fn place(&self, id: MessageId) -> Result<Option<Place>, StoreError> {
        self.0.borrow().log.place(id)
    }

    fn message(&self, id: MessageId) -> Result<Option<Message>, StoreError> {
        self.0.borrow().log.message(id)
    }

    fn first_index_after(&self, slot: u64) -> Result<u64, StoreError> {
        self.0.borrow().log.first_index_after(slot)
    }
}
