//! Computes the rows that one commit changes: records, their indexes, and the garbage collection
//! (GC) of blocks. [`super::committer`] makes these rows durable.
//!
//! Blocks are deduplicated by hash and reference-counted. A *reference* ties a record to a block. A
//! *guard* protects a block temporarily, in memory, for example during an upload. A record's *live*
//! versions are those that no later write has superseded. [`retention`] has the rules, and this
//! module keeps the rows that they need.
//!
//! 1. The indexes always match the records ([`crate::tables::indexes`]).
//! 2. A record refers to the blocks of its live versions. After an overwrite, it also *retains* the
//!    old blocks until the new content has arrived on this node ([`references`]). A delete releases
//!    the old blocks immediately. In a bucket with versioning, both wait for the record that
//!    archives the old version.
//! 3. A block is *missing* exactly when a live version refers to it and this node has no copy.
//! 4. A block is garbage-collected in the first commit in which it has no reference, guard or pin.
//!    The pins of undecided writes are stored ([`pinning`]), and so are the deferrals that the core
//!    asks for ([`keeping`]).
//! 5. A corrupt or unreadable copy stays as a suspect, with all its references ([`suspects`]). If a
//!    live version refers to the block, the block becomes missing and is fetched again.
//! 6. The usage counters match the tables after every commit.
//! 7. As an exception to 4, a block stays while it is in the [`trash`].
//!
//! Garbage collection is how a node reclaims disk space. A large block is a file, which is
//! unlinked after the commit. A small block is a row in the database, whose pages are reused for
//! later writes or given back to the file system ([`crate::database::trim`]). So are those of the
//! tombstones that the core removes ([`floors`]).

mod eviction;
mod floors;
mod keeping;
mod locations;
mod offloading;
mod pinning;
mod references;
mod returned;
mod shards;
mod suspects;
mod trash;
mod trash_rows;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use gossip_cdn_protocol::model::encryption::FolderKeys;
use gossip_cdn_protocol::model::item::{ItemHasher, RecordKey};
use gossip_cdn_protocol::model::layout::retention;
use gossip_cdn_protocol::model::layout::{Layout, SuspectCause};
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::{ContentHash, Persist, Record};
use redb::Error;
use serde::Serialize;

use crate::blocks::guards::Guards;
use crate::disks::removal::{Reason, Removal};
use crate::disks::{DiskId, Location};
use crate::log::LogUpdate;
use crate::objects::bucket_usage::UsageChanges;
use crate::objects::schedule::{self, ScheduleChange};
use crate::tables::{self, KeyBytes, encoding, indexes, inline};
use crate::trash::TrashState;
use crate::view::Changes;
use crate::view::revisions::ChangedStripes;
use crate::{INLINE_MAX, Identity, Usage};

/// A commit that is being prepared.
pub(crate) struct Batch<'guards> {
    rows: Changes,
    guards: &'guards Guards,
    hasher: &'guards ItemHasher,
    trash: &'guards TrashState,
    folder_keys: &'guards FolderKeys,
    /// The counters as they were before this commit.
    stored_usage: Usage,
    buckets: UsageChanges,
    settings: trash::CachedSettings,
    /// The changes to the log, if there are any.
    log: Option<LogUpdate>,
    /// Blocks that may have lost their last reference. [`Self::finish`] deletes those that have.
    candidates: BTreeSet<ContentHash>,
    /// The candidates that are files of shards which other nodes have taken over.
    handed_off: BTreeSet<ContentHash>,
    /// Blocks that may have to go to the remote tier.
    newly_kept: Vec<ContentHash>,
    outcome: Outcome,
}

/// What remains to be done when the commit is on disk.
#[derive(Default)]
pub(crate) struct Outcome {
    pub(crate) usage: Usage,
    pub(crate) changed: ChangedStripes,
    /// The new identity of this node, if it changed.
    pub(crate) identity: Option<Identity>,
    /// Blocks that need not be fetched any more, because they have arrived or are no longer needed.
    pub(crate) resolved: Vec<ContentHash>,
    /// Blocks whose bytes this commit deletes. They stay condemned until their files are unlinked.
    pub(crate) deleted: Vec<ContentHash>,
    /// The files to unlink, each with its disk.
    pub(crate) removals: Vec<(DiskId, Removal)>,
    /// The disks that have received files.
    pub(crate) filled: BTreeSet<DiskId>,
    /// Files that are no longer needed, but cannot be deleted yet.
    pub(crate) strays: Vec<(DiskId, ContentHash)>,
    /// Copies that no longer count, each with the cause; `None` if its bytes are gone.
    pub(crate) damaged: Vec<(ContentHash, Option<SuspectCause>)>,
    /// How many damaged blocks were replaced.
    pub(crate) replaced: u64,
    /// How many suspects came back after the repair had finished without them.
    pub(crate) late_returns: u64,
    /// Bytes of the small blocks that were written.
    pub(crate) inline_added: u64,
    /// Bytes of the small blocks and of the records that were removed.
    pub(crate) removed_bytes: u64,
    /// The weight of the new uploads that may push entries out of the trash, by their owners.
    pub(crate) uploaded: BTreeMap<Option<OwnerId>, u64>,
}

impl<'guards> Batch<'guards> {
    /// Begins a commit. The blocks in `released` are candidates for garbage collection.
    pub(crate) fn new(
        rows: Changes,
        guards: &'guards Guards,
        hasher: &'guards ItemHasher,
        trash: &'guards TrashState,
        folder_keys: &'guards FolderKeys,
        usage: Usage,
        released: BTreeSet<ContentHash>,
    ) -> Self {
        Self {
            rows,
            guards,
            hasher,
            trash,
            folder_keys,
            stored_usage: usage.clone(),
            settings: trash::CachedSettings::default(),
            buckets: UsageChanges::default(),
            log: None,
            candidates: released,
            handed_off: BTreeSet::new(),
            newly_kept: Vec::new(),
            outcome: Outcome {
                usage,
                ..Outcome::default()
            },
        }
    }

    /// Stores the key, the incarnation and the credentials of this node.
    pub(crate) fn set_identity(&mut self, identity: Identity) -> Result<(), Error> {
        // A new folder starts with the default layout, until it learns that of its network.
        let is_new_folder = !self.rows.has(tables::META, tables::SECRET)?;
        if is_new_folder {
            self.set_meta_json(tables::LAYOUT, &Layout::default())?;
        }
        self.set_meta(tables::SECRET, &identity.secret);
        self.set_meta_json(tables::INCARNATION, &identity.incarnation)?;
        if let Some(node_credentials) = &identity.node_credentials {
            self.set_meta_json(tables::CREDENTIALS, node_credentials)?;
            self.set_meta_json(tables::OWNER_SECRETS, &node_credentials.secrets)?;
        }
        self.outcome.identity = Some(identity);
        Ok(())
    }

    /// Stores `value` under `name` in [`tables::META`], encrypted if it has keys.
    pub(crate) fn set_meta(&mut self, name: &str, value: &[u8]) {
        let stored = crate::folder::secrets::encode(self.folder_keys, name, value);
        self.rows.insert(tables::META, name, stored.as_slice());
    }

    fn set_meta_json(&mut self, name: &str, value: &impl Serialize) -> Result<(), Error> {
        self.set_meta(name, &tables::to_json(&[], value)?);
        Ok(())
    }

    /// Removes and then adds rows of the schedule of expiry.
    pub(crate) fn reschedule(&mut self, change: &ScheduleChange) {
        for key in &change.removed {
            self.rows.remove(tables::SCHEDULE, key.as_slice());
        }
        for key in &change.added {
            self.rows.insert(tables::SCHEDULE, key.as_slice(), ());
        }
    }

    /// Applies everything that the protocol core has asked to persist in one change.
    pub(crate) fn persist(&mut self, persist: &Persist) -> Result<(), Error> {
        self.track_returned(persist)?;
        let mut removed = Vec::new();
        for change in &persist.records {
            let old = self.write_record(change.key, &change.record, change.state.0)?;
            removed.extend(self.on_record_replaced(change.key.blob, &old, &change.record)?);
        }
        for version in removed {
            self.put_in_trash(version)?;
        }
        self.apply_floors(persist)?;
        for change in &persist.pins {
            self.change_pin(*change)?;
        }
        for (hash, change) in persist.keeping.iter() {
            self.change_keeping(*hash, *change)?;
        }

        if let Some(layout) = &persist.layout {
            self.set_meta_json(tables::LAYOUT, layout)?;
        }
        for member in &persist.members {
            let json = tables::to_json(&[], member)?;
            self.rows
                .insert(tables::MEMBERS, member.id.0.as_bytes(), json.as_slice());
        }
        if let Some(incarnation) = &persist.incarnation {
            self.set_meta_json(tables::INCARNATION, incarnation)?;
        }
        if let Some(ledger) = &persist.ledger {
            self.set_meta_json(tables::LEDGER, ledger)?;
        }
        if let Some(time) = &persist.time {
            self.set_meta_json(tables::TIME, time)?;
        }
        if let Some(contacts) = &persist.contacts {
            self.set_meta_json(tables::CONTACTS, contacts)?;
        }

        for change in &persist.log {
            let log = match &mut self.log {
                Some(log) => log,
                None => self.log.insert(LogUpdate::current(&self.rows)?),
            };
            log.apply(&mut self.rows, change)?;
        }
        Ok(())
    }

    /// Replaces the record at `key` with `new`, whose state hash is `state`. A record without
    /// versions is removed. Returns the old record.
    fn write_record(&mut self, key: RecordKey, new: &Record, state: u64) -> Result<Record, Error> {
        let old = self.rows.record(key)?;
        let key = tables::key_bytes(key);
        if new.winner().is_some() {
            self.rows
                .insert_bytes(tables::RECORDS, &key, encoding::row(state, new).into());
        } else {
            self.rows.remove(tables::RECORDS, &key);
            self.outcome.removed_bytes += floors::TOMBSTONE_BYTES;
        }

        // A cached copy becomes a kept copy when a new version refers to its block.
        let empty = Record::default();
        for hash in retention::newly_kept(old.as_ref().unwrap_or(&empty), new) {
            self.unmark_cache(hash)?;
        }
        self.update_derived_rows(&key, old.as_ref(), new)?;
        Ok(old.unwrap_or(empty))
    }

    /// Updates the indexes, the counters, the schedule and the references to blocks, after the
    /// record at `key` has changed from `old` to `new`.
    pub(crate) fn update_derived_rows(
        &mut self,
        key: &KeyBytes,
        old: Option<&Record>,
        new: &Record,
    ) -> Result<(), Error> {
        let blob = tables::key_of(key).blob;
        indexes::update(&mut self.rows, blob, old, new, &mut self.outcome.usage);
        self.outcome.changed.on_record_changed(blob, old, new);
        self.buckets.on_record_changed(blob, old, new);
        schedule::on_record_changed(&mut self.rows, blob, old, new)?;
        self.update_references(key, old.unwrap_or(&Record::default()), new)?;
        self.release_if_archived(blob, new)
    }

    /// Returns whether this node has a whole copy of a block that is not a suspect.
    fn is_here(&self, hash: ContentHash) -> Result<bool, Error> {
        self.rows.has(tables::BLOCKS, &hash.0)
    }

    /// Marks a block as one whose copy or shard on this node was damaged.
    fn note_damage(&mut self, hash: ContentHash) -> Result<(), Error> {
        if !self.rows.has(tables::DAMAGED, &hash.0)? {
            self.rows.insert(tables::DAMAGED, &hash.0, ());
            self.outcome.usage.damaged += 1;
        }
        Ok(())
    }

    /// Removes the mark that [`Self::note_damage`] sets. Returns whether the block was marked as
    /// damaged.
    fn forget_damage(&mut self, hash: ContentHash) -> Result<bool, Error> {
        let was_damaged = self.rows.has(tables::DAMAGED, &hash.0)?;
        if was_damaged {
            self.rows.remove(tables::DAMAGED, &hash.0);
            self.outcome.usage.damaged = self.outcome.usage.damaged.saturating_sub(1);
        }
        Ok(was_damaged)
    }

    /// Adds a kept copy of a block, or replaces the copy that is here. A small block brings its
    /// bytes in `inline`. A large block is in a file at `location`.
    pub(crate) fn add_block(
        &mut self,
        hash: ContentHash,
        size: u64,
        inline: Option<&Bytes>,
        location: Location,
    ) -> Result<(), Error> {
        // The block is deleted again at the end of the commit if nothing refers to it.
        self.candidates.insert(hash);
        self.outcome.resolved.push(hash);
        self.replace_suspect(hash, location)?;
        let was_here = self.is_here(hash)?;
        if was_here {
            self.unmark_cache(hash)?;
            self.unmark_trashed(hash)?;
        }

        if let Some(bytes) = inline {
            // The stored bytes of the same hash differ only if they are corrupt.
            let is_stored_intact =
                was_here && inline::get(&self.rows, hash)?.as_ref() == Some(bytes);
            if !is_stored_intact {
                if was_here {
                    inline::remove(&mut self.rows, hash)?;
                }
                inline::insert(&mut self.rows, hash, bytes.clone());
                self.outcome.inline_added += size;
            }
        } else {
            // The new file has just been verified. An older object in the remote tier has not, so
            // replace it.
            self.send_again(hash, size)?;
            self.set_location(hash, size, location)?;
            self.newly_kept.push(hash);
        }

        if !was_here {
            self.list_block(hash, size)?;
        }
        Ok(())
    }

    /// Lists a block that has just arrived as here. If it was missing, releases the old blocks that
    /// records retained until its arrival.
    fn list_block(&mut self, hash: ContentHash, size: u64) -> Result<(), Error> {
        self.rows.insert(tables::BLOCKS, &hash.0, size);
        self.outcome.usage.blocks += 1;
        self.outcome.usage.block_bytes = self.outcome.usage.block_bytes.saturating_add(size);
        self.on_shard_found(hash)?;

        if self.rows.has(tables::MISSING, &hash.0)? {
            self.rows.remove(tables::MISSING, &hash.0);
            if self.forget_damage(hash)? {
                self.outcome.replaced += 1;
            }
            self.release_in_all_records(hash)?;
        }
        Ok(())
    }

    /// Stops counting a block as here, after its copy was damaged or evicted. If a live version
    /// refers to the block, it becomes missing.
    fn lose_copy(&mut self, hash: ContentHash, size: u64) -> Result<(), Error> {
        let was_cache = self.unmark_cache(hash)?;
        self.unlist_block(hash, size)?;
        self.on_shard_lost(hash)?;
        if let Some(key) = self.live_referrer(hash)? {
            self.mark_missing(hash, &key)?;
            // Only the loss of a kept copy needs a repair.
            if !was_cache {
                self.note_damage(hash)?;
            }
        }
        self.stop_retaining_if_gone(hash)
    }

    /// Deletes the bytes of a block that the caller has marked as being deleted (condemned). A
    /// small block is deleted in this commit, and a file after it.
    fn remove_bytes(&mut self, disk: DiskId, removal: Removal) -> Result<(), Error> {
        self.outcome.deleted.push(removal.hash);
        match removal.size {
            Some(size) if size <= INLINE_MAX as u64 => {
                inline::remove(&mut self.rows, removal.hash)?;
                self.outcome.removed_bytes += size;
            }
            Some(_) | None => self.outcome.removals.push((disk, removal)),
        }
        Ok(())
    }

    /// Removes the rows that list a block as here, and queues the deletion of its object in the
    /// remote tier. Its bytes on the disk stay.
    fn unlist_block(&mut self, hash: ContentHash, size: u64) -> Result<(), Error> {
        self.unmark_trashed(hash)?;
        if size > INLINE_MAX as u64 {
            self.remove_location(hash, size)?;
        }
        self.rows.remove(tables::BLOCKS, &hash.0);
        self.rows.remove(tables::UNREFERENCED, &hash.0);
        self.outcome.usage.blocks = self.outcome.usage.blocks.saturating_sub(1);
        self.outcome.usage.block_bytes = self.outcome.usage.block_bytes.saturating_sub(size);
        self.withdraw_from_remote(hash, size)
    }

    /// Describes the removal of a block that garbage collection deletes.
    fn garbage_removal(&self, hash: ContentHash, size: u64) -> Removal {
        let reason = if self.handed_off.contains(&hash) {
            Reason::HandedOff
        } else {
            Reason::Unnamed
        };
        Removal {
            hash,
            size: Some(size),
            reason,
        }
    }

    /// Deletes a block that is here, unless something refers to it or still uses it.
    ///
    /// An unreferenced block that has to stay for now is noted in [`tables::UNREFERENCED`], so that
    /// the next start deletes it if nothing else does.
    fn delete_block_if_garbage(&mut self, hash: ContentHash, size: u64) -> Result<(), Error> {
        if self.references(hash)?.are_durable() {
            return Ok(());
        }
        // `condemn` marks the block as being deleted, unless another thread is using it.
        if !self.guards.condemn(hash) {
            self.rows.insert(tables::UNREFERENCED, &hash.0, ());
            return Ok(());
        }

        self.unmark_cache(hash)?;
        self.remove_bytes(self.disk_of(hash)?, self.garbage_removal(hash, size))?;
        self.unlist_block(hash, size)?;
        // Shards of the block may be left, which readers still need.
        if self.has_piece(hash)? {
            self.rows.insert(tables::UNREFERENCED, &hash.0, ());
        }
        Ok(())
    }

    /// Ends the commit: deletes the blocks that have become garbage, and writes the counters.
    /// Returns the outcome, and the rows for the journal.
    pub(crate) fn finish(mut self) -> Result<(Outcome, Vec<u8>), Error> {
        self.keep_trash_from_collection()?;
        // Shards come first, because their files become candidates too.
        self.unlist_garbage_shards()?;
        for hash in std::mem::take(&mut self.candidates) {
            match self.rows.number(tables::BLOCKS, &hash.0)? {
                Some(size) => self.delete_block_if_garbage(hash, size)?,
                None => self.delete_suspect_if_garbage(hash)?,
            }
        }
        self.queue_newly_kept()?;

        if let Some(mut log) = self.log.take() {
            log.close(&mut self.rows)?;
        }
        self.buckets.apply(&mut self.rows)?;
        if self.outcome.usage != self.stored_usage {
            let json = tables::to_json(&[], &self.outcome.usage)?;
            self.rows
                .insert(tables::META, tables::USAGE, json.as_slice());
        }
        Ok((self.outcome, self.rows.into_body()))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use gossip_cdn_protocol::model::item::ItemHasher;
    use gossip_cdn_protocol::model::object::Object;
    use gossip_cdn_protocol::model::object::archive::ArchiveLink;
    use gossip_cdn_protocol::model::object::version_id::ObjectVersionId;
    use gossip_cdn_protocol::model::owner::OwnerId;
    use gossip_cdn_protocol::{BlobId, Content, Payload, Stamp, Store as _, Version};
    use proptest::prelude::*;
    use redb::backends::InMemoryBackend;
    use redb::{Database, ReadableDatabase};

    use super::references::named_blocks;
    use super::*;
    use crate::fixture::{CLUSTER, Fixture, blob, content, noise, write};
    use crate::tables::{StoreTable, retained};
    use crate::view::{Memtables, View};

    fn hash_of(version: &Version) -> Option<ContentHash> {
        version.content.payload().map(|payload| payload.hash)
    }

    /// A blob whose only version names bytes that are here and not guarded.
    async fn uploaded(fixture: &Fixture) -> Record {
        let _stored = fixture.upload(b"old").await;
        let first = write(&Record::default(), 1, 5, content(b"old", None));
        fixture.persist(&[(blob(1), &first)]).await;
        first
    }

    #[tokio::test]
    async fn covered_bytes_are_kept_until_the_covering_bytes_are_here() {
        let fixture = Fixture::new();
        let [old, newer, newest] = [noise(100_000, 1), noise(100_000, 2), noise(10, 3)];
        let hash = |bytes: &[u8]| ContentHash::of(bytes);
        let first = write(&Record::default(), 1, 5, content(&old, None));
        let stored = fixture.upload(&old).await;
        fixture.persist(&[(blob(1), &first)]).await;
        drop(stored);
        // Two later versions arrive, one after the other. Their bytes are elsewhere.
        let second = write(&first, 2, 6, content(&newer, None));
        fixture.persist(&[(blob(1), &second)]).await;
        let third = write(&second, 2, 7, content(&newest, None));
        fixture.persist(&[(blob(1), &third)]).await;
        fixture.drain().await;
        assert!(fixture.bytes(hash(&old)).is_some());
        assert_eq!(
            fixture
                .store
                .missing(None, 9)
                .unwrap()
                .iter()
                .map(|missing| missing.hash)
                .collect::<Vec<_>>(),
            [hash(&newest)]
        );
        // The bytes of the second version cover nothing any more, and are not kept.
        let stored = fixture.upload(&newer).await;
        drop(stored);
        fixture.drain().await;
        assert!(fixture.bytes(hash(&newer)).is_none() && fixture.bytes(hash(&old)).is_some());
        let fixture = fixture.reopened();
        fixture
            .store
            .put_verified(hash(&newest), newest.clone().into())
            .await
            .unwrap();
        fixture.drain().await;
        assert!(fixture.bytes(hash(&old)).is_none() && fixture.files("blocks").is_empty());
        assert!(fixture.bytes(hash(&newest)) == Some(newest));
    }

    #[tokio::test]
    async fn bytes_that_two_covered_versions_named_wait_for_what_covers_either() {
        let fixture = Fixture::new();
        let first = uploaded(&fixture).await;
        // The first version is covered by one whose bytes are elsewhere. A sibling of that one
        // names the old bytes again.
        let mut record = write(&first, 1, 6, content(b"elsewhere", None));
        fixture.persist(&[(blob(1), &record)]).await;
        let sibling = write(&Record::default(), 3, 7, content(b"old", None));
        record.merge(&sibling);
        fixture.persist(&[(blob(1), &record)]).await;
        // A node that does not know the first two versions deletes the sibling.
        record.merge(&write(&sibling, 3, 8, Content::Tombstone));
        fixture.persist(&[(blob(1), &record)]).await;
        assert!(
            fixture.bytes(ContentHash::of(b"old")).is_some(),
            "the first version is still covered by bytes that are not here"
        );
        fixture
            .store
            .put_verified(ContentHash::of(b"elsewhere"), b"elsewhere".to_vec().into())
            .await
            .unwrap();
        fixture.store.tidy_trash(0, None).await.unwrap();
        assert!(fixture.bytes(ContentHash::of(b"old")).is_none());
    }

    #[tokio::test]
    async fn bytes_that_two_siblings_named_wait_for_what_covers_each() {
        let fixture = Fixture::new();
        let a = write(&Record::default(), 1, 5, content(b"same", None));
        let b = write(&Record::default(), 2, 6, content(b"same", None));
        let mut record = a.clone();
        record.merge(&b);
        let stored = [fixture.upload(b"same").await, fixture.upload(b"here").await];
        fixture.persist(&[(blob(1), &record)]).await;
        // One sibling is covered by bytes that are elsewhere, while the other still names the same
        // bytes. Then the other is covered by bytes that are here.
        record.merge(&write(&a, 1, 7, content(b"elsewhere", None)));
        fixture.persist(&[(blob(1), &record)]).await;
        record.merge(&write(&b, 2, 8, content(b"here", None)));
        fixture.persist(&[(blob(1), &record)]).await;
        drop(stored);
        fixture.drain().await;
        assert!(
            fixture.bytes(ContentHash::of(b"same")).is_some(),
            "the first sibling is covered by bytes that are not here"
        );
        fixture
            .store
            .put_verified(ContentHash::of(b"elsewhere"), b"elsewhere".to_vec().into())
            .await
            .unwrap();
        fixture.drain().await;
        fixture.store.tidy_trash(0, None).await.unwrap();
        assert!(fixture.bytes(ContentHash::of(b"same")).is_none());
    }

    #[tokio::test]
    async fn what_waits_for_bytes_that_siblings_name_waits_for_what_covers_each() {
        let fixture = Fixture::new();
        let first = uploaded(&fixture).await;
        // Two siblings name bytes that are elsewhere. One of them covers the first version.
        let second = write(&first, 1, 6, content(b"both", None));
        let sibling = write(&Record::default(), 2, 7, content(b"both", None));
        let mut record = second.clone();
        for change in [
            &sibling,
            &write(&second, 1, 8, content(b"newest", None)),
            &write(&sibling, 2, 9, Content::Tombstone),
        ] {
            record.merge(change);
            fixture.persist(&[(blob(1), &record)]).await;
            assert!(fixture.bytes(ContentHash::of(b"old")).is_some());
        }
        fixture
            .store
            .put_verified(ContentHash::of(b"newest"), b"newest".to_vec().into())
            .await
            .unwrap();
        fixture.drain().await;
        assert!(fixture.bytes(ContentHash::of(b"old")).is_none());
    }

    #[tokio::test]
    async fn the_bytes_of_a_replaced_null_version_outlast_an_earlier_state_of_its_archived_record()
    {
        let fixture = Fixture::new();
        let key = BlobId::of_key(OwnerId::FOUNDER, "app", "key");
        let null = BlobId::of_archived(OwnerId::FOUNDER, "app", "key", ObjectVersionId::Null);
        let linked = |record: Record, link| {
            Record::from(vec![Version {
                archive: Some(link),
                ..record.versions()[0].clone()
            }])
        };
        let old = |object: Object| {
            Content::Payload(Payload {
                kind: object.into(),
                ..content(b"old", None).payload().unwrap().clone()
            })
        };
        let first = write(&Record::default(), 1, 5, old(Object::new("app", "key")));
        let stored = fixture.upload(b"old").await;
        fixture.persist(&[(key, &first)]).await;
        drop(stored);
        // A version with an id and the same bytes replaces it, and is replaced in turn.
        let since = ArchiveLink::Since(Stamp::default());
        let with_id = Object {
            has_id: true,
            written: Some(Stamp(6)),
            ..Object::new("app", "key")
        };
        let second = linked(write(&first, 1, 6, old(with_id)), since);
        fixture.persist(&[(key, &second)]).await;
        fixture
            .persist(&[(
                key,
                &linked(write(&second, 1, 7, Content::Tombstone), since),
            )])
            .await;
        let destroyed = linked(
            write(&Record::default(), 1, 8, Content::Tombstone),
            ArchiveLink::Of {
                key,
                stamp: Stamp(7),
            },
        );
        fixture
            .persist(&[(
                BlobId::of_archived(
                    OwnerId::FOUNDER,
                    "app",
                    "key",
                    ObjectVersionId::Stamp(Stamp(6)),
                ),
                &destroyed,
            )])
            .await;

        let mut archived = Record::default();
        for (state, is_kept) in [(&first, true), (&second, false)] {
            let link = ArchiveLink::Of {
                key,
                stamp: state.versions()[0].stamp,
            };
            archived = linked(write(&archived, 1, 7, Content::Tombstone), link);
            fixture.persist(&[(null, &archived)]).await;
            fixture.drain().await;
            fixture.store.tidy_trash(0, None).await.unwrap();

            assert_eq!(fixture.bytes(ContentHash::of(b"old")).is_some(), is_kept);
        }
    }

    #[tokio::test]
    async fn the_bytes_of_a_losing_null_version_wait_only_until_it_is_archived_under_its_stamp() {
        let fixture = Fixture::new();
        let key = BlobId::of_key(OwnerId::FOUNDER, "app", "key");
        let own = BlobId::of_archived(
            OwnerId::FOUNDER,
            "app",
            "key",
            ObjectVersionId::Stamp(Stamp(5)),
        );
        let linked = |record: Record, link| {
            Record::from(vec![Version {
                archive: Some(link),
                ..record.versions()[0].clone()
            }])
        };
        let old = |object: Object| {
            Content::Payload(Payload {
                kind: object.into(),
                ..content(b"old", None).payload().unwrap().clone()
            })
        };
        let loser = write(
            &Record::default(),
            1,
            5,
            old(Object {
                written: Some(Stamp(5)),
                ..Object::new("app", "key")
            }),
        );
        let stored = fixture.upload(b"old").await;
        fixture.persist(&[(key, &loser)]).await;
        drop(stored);
        fixture
            .persist(&[(
                key,
                &linked(
                    write(&loser, 1, 7, Content::Tombstone),
                    ArchiveLink::Since(Stamp::default()),
                ),
            )])
            .await;
        let link = ArchiveLink::Of {
            key,
            stamp: Stamp(u64::MAX >> 8),
        };
        let object = Object {
            has_id: true,
            is_archived: true,
            written: Some(Stamp(5)),
            ..Object::new("app", "key")
        };
        let archived = linked(write(&Record::default(), 1, 8, old(object)), link);
        for (state, is_kept) in [
            (&archived, true),
            (
                &linked(write(&archived, 1, 9, Content::Tombstone), link),
                false,
            ),
        ] {
            fixture.persist(&[(own, state)]).await;
            fixture.drain().await;
            assert_eq!(fixture.bytes(ContentHash::of(b"old")).is_some(), is_kept);
        }
    }

    #[tokio::test]
    async fn a_tombstone_needs_no_bytes() {
        let fixture = Fixture::new();
        let first = uploaded(&fixture).await;
        let waiting = write(&first, 2, 6, content(b"elsewhere", None));
        fixture.persist(&[(blob(1), &waiting)]).await;
        assert!(fixture.bytes(ContentHash::of(b"old")).is_some());
        fixture
            .persist(&[(blob(1), &write(&waiting, 2, 7, Content::Tombstone))])
            .await;
        assert!(fixture.bytes(ContentHash::of(b"old")).is_none());
        assert_eq!(fixture.store.missing(None, 9).unwrap(), []);
    }

    #[tokio::test]
    async fn a_block_stays_as_long_as_one_blob_names_it() {
        let fixture = Fixture::new();
        let stored = fixture.upload(b"both").await;
        let first = write(&Record::default(), 1, 5, content(b"both", None));
        fixture
            .persist(&[(blob(1), &first), (blob(2), &first)])
            .await;
        drop(stored);
        fixture
            .persist(&[(blob(1), &write(&first, 1, 6, Content::Tombstone))])
            .await;
        assert!(fixture.bytes(ContentHash::of(b"both")).is_some());
        fixture
            .persist(&[(blob(2), &write(&first, 1, 6, Content::Tombstone))])
            .await;
        assert!(fixture.bytes(ContentHash::of(b"both")).is_none());
    }

    #[tokio::test]
    async fn what_is_missing_is_told_with_a_record_that_names_it_and_in_pages() {
        let fixture = Fixture::new();
        let hasher = ItemHasher::new(CLUSTER);
        let first = write(&Record::default(), 1, 5, content(b"both", None));
        fixture
            .persist(&[(blob(1), &first), (blob(2), &first)])
            .await;
        fixture
            .persist(&[(blob(1), &write(&first, 1, 6, Content::Tombstone))])
            .await;
        let missing = fixture.store.missing(None, 9).unwrap();
        assert_eq!(missing.len(), 1);
        assert_eq!((missing[0].size, missing[0].key), (4, hasher.key(blob(2))));
        for n in 3..10 {
            let record = write(
                &Record::default(),
                1,
                5,
                content(&[u8::try_from(n).unwrap()], None),
            );
            fixture.persist(&[(blob(n), &record)]).await;
        }
        let mut after = None;
        let mut found = Vec::new();
        loop {
            let page = fixture.store.missing(after, 3).unwrap();
            let Some(last) = page.last() else { break };
            after = Some(last.hash);
            found.extend(page.into_iter().map(|missing| missing.hash));
        }
        assert!(found.len() == 8 && found.is_sorted());
    }

    /// A step in a random sequence of what a node hears.
    #[derive(Debug, Clone)]
    enum Step {
        /// A node writes a version of blob `at`. `bytes` 0 means a tombstone. `apart`: the node had
        /// seen no other version.
        Hear {
            at: u128,
            writer: u8,
            bytes: u8,
            apart: bool,
        },
        /// Bytes arrive.
        Arrive(u8),
        /// The copy of these bytes is found damaged, if there is one.
        Damage(u8),
        /// The commit ends here.
        Commit,
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let hear = (0..2u128, 1..4u8, 0..5u8, any::<bool>());
        let step = prop_oneof![
            3 => hear.prop_map(|(at, writer, bytes, apart)| Step::Hear { at, writer, bytes, apart }),
            2 => (1..5u8).prop_map(Step::Arrive),
            1 => (1..5u8).prop_map(Step::Damage),
            1 => Just(Step::Commit),
        ];
        prop::collection::vec(step, 0..30)
    }

    /// Every version ever heard of, by blob, and the records that they form.
    #[derive(Default)]
    struct Heard {
        records: BTreeMap<u128, Record>,
        versions: Vec<(u128, Version)>,
        /// Versions that were live while their bytes were here.
        readable: BTreeSet<(u128, Version)>,
    }

    impl Heard {
        fn note_readable(&mut self, here: &BTreeSet<ContentHash>) {
            for (at, record) in &self.records {
                let readable = record
                    .versions()
                    .iter()
                    .filter(|version| hash_of(version).is_some_and(|hash| here.contains(&hash)));
                self.readable
                    .extend(readable.map(|version| (*at, version.clone())));
            }
        }
    }

    fn hear(
        heard: &mut Heard,
        batch: &mut Batch<'_>,
        at: u128,
        writer: u8,
        bytes: u8,
        apart: bool,
    ) {
        let old = heard.records.entry(at).or_default();
        let stamp = u64::try_from(heard.versions.len()).unwrap() + 1;
        let seen = if apart {
            Record::default()
        } else {
            old.clone()
        };
        let content = if bytes == 0 {
            Content::Tombstone
        } else {
            content(&[bytes], Some("name"))
        };
        let written = write(&seen, writer, stamp, content);
        let version = written
            .versions()
            .iter()
            .find(|version| version.stamp.0 == stamp)
            .unwrap()
            .clone();
        old.insert(version.clone());
        heard.versions.push((at, version));
        let hasher = ItemHasher::new(CLUSTER);
        batch
            .write_record(hasher.key(blob(at)), old, hasher.state(old).0)
            .unwrap();
    }

    fn hashes<V: redb::Value>(
        rows: &View,
        table: StoreTable<&'static [u8; 32], V>,
    ) -> BTreeSet<ContentHash> {
        rows.range(table, ..)
            .unwrap()
            .map(|row| ContentHash(*row.unwrap().0.value()))
            .collect()
    }

    fn here(rows: &View) -> BTreeSet<ContentHash> {
        hashes(rows, tables::BLOCKS)
    }

    /// Checks the invariants of this module against every row.
    fn check(rows: &View, heard: &Heard, usage: &Usage) {
        let here = here(rows);
        let winners = heard.records.values().filter_map(Record::winner);
        let (live, deleted): (Vec<&Version>, Vec<&Version>) =
            winners.partition(|winner| hash_of(winner).is_some());
        assert_eq!(rows.range(tables::NEWEST, ..).unwrap().count(), live.len());
        assert_eq!(rows.range(tables::NAMES, ..).unwrap().count(), live.len());
        assert_eq!(rows.range(tables::IDS, ..).unwrap().count(), live.len());
        assert_eq!(
            rows.range(tables::TOMBSTONES, ..).unwrap().count(),
            deleted.len()
        );
        let conflicts = heard
            .records
            .iter()
            .filter(|(_, record)| record.versions().len() > 1);
        let conflicts: BTreeSet<_> = conflicts
            .map(|(at, record)| tables::stamp_bytes(record.winner().unwrap().stamp, blob(*at)))
            .collect();
        assert_eq!(
            rows.range(tables::CONFLICTS, ..)
                .unwrap()
                .map(|row| *row.unwrap().0.value())
                .collect::<BTreeSet<_>>(),
            conflicts
        );
        assert_eq!(usage.conflicts, conflicts.len() as u64);
        let expected = (
            live.len() as u64,
            deleted.len() as u64,
            here.len() as u64,
            here.len() as u64,
        );
        assert_eq!(
            (
                usage.live_blobs,
                usage.tombstones,
                usage.blocks,
                usage.block_bytes
            ),
            expected
        );

        let named: BTreeSet<ContentHash> = heard
            .records
            .values()
            .flat_map(|record| named_blocks(record).into_keys())
            .collect();
        let missing = hashes(rows, tables::MISSING);
        assert_eq!(missing, named.difference(&here).copied().collect());
        let damaged = hashes(rows, tables::DAMAGED);
        assert!(damaged.is_subset(&missing) && usage.damaged == damaged.len() as u64);

        let mut referenced: BTreeSet<ContentHash> = named.clone();
        let mut described = BTreeSet::new();
        for row in rows.range(tables::RETAINED, ..).unwrap() {
            let row = row.unwrap().0;
            let (key, rest) = row.value().split_first_chunk::<24>().unwrap();
            let wait = ContentHash(*rest.first_chunk().unwrap());
            let hash = tables::retained_hash(row.value());
            assert!(
                rows.has(tables::REFERENCES, &tables::reference_key(hash, key))
                    .unwrap()
            );
            assert_eq!(
                rows.get(tables::REFERENCES, &tables::reference_key(wait, key))
                    .unwrap()
                    .map(|row| row.value()),
                Some(true)
            );
            assert!(
                here.contains(&hash) && missing.contains(&wait),
                "it waits for what is missing"
            );
            referenced.insert(hash);
            described.insert(retained::key_of(key, hash));
        }
        assert_eq!(
            described,
            rows.range(tables::RETAINED_VERSIONS, ..)
                .unwrap()
                .map(|row| *row.unwrap().0.value())
                .collect()
        );
        assert!(
            here.is_subset(&referenced),
            "nothing is here that no record refers to"
        );
        assert!(
            hashes(rows, tables::UNREFERENCED).is_empty() && hashes(rows, tables::INLINE) == here
        );
        for row in rows.range(tables::REFERENCES, ..).unwrap() {
            let (pair, live) = row.unwrap();
            let hash = ContentHash(*pair.value().first_chunk().unwrap());
            let record = &heard.records[&tables::key_of(&tables::referrer_key(pair.value()))
                .blob
                .0
                .as_u128()];
            assert_eq!(live.value(), named_blocks(record).contains_key(&hash));
            assert!(live.value() || here.contains(&hash));
        }
    }

    /// Checks a block that was removed: every version that could be read from it is covered by
    /// one whose bytes are here, or by a tombstone.
    fn check_gone(gone: ContentHash, heard: &Heard, here: &BTreeSet<ContentHash>) {
        for (at, version) in heard
            .readable
            .iter()
            .filter(|(_, version)| hash_of(version) == Some(gone))
        {
            let mut coverers = heard
                .versions
                .iter()
                .filter(|(other, coverer)| other == at && coverer.dominates(version));
            assert!(
                coverers
                    .any(|(_, coverer)| hash_of(coverer).is_none_or(|hash| here.contains(&hash))),
                "{gone} went too early"
            );
        }
    }

    proptest! {
            #![proptest_config(crate::fixture::cases(4000))]
            #[test]
            fn indexes_references_and_counters_agree_with_the_records_after_every_commit(steps in steps()) {
                let database = Database::builder().create_with_backend(InMemoryBackend::new()).unwrap();
                let put = |change: &dyn Fn(&redb::WriteTransaction)| {
                    let transaction = database.begin_write().unwrap();
                    change(&transaction);
                    transaction.commit().unwrap();
                };
                put(&|transaction| tables::make(transaction).unwrap());
                let recent = Memtables::default();
                let guards = Guards::default();
                let mut heard = Heard::default();
                let mut usage = Usage::default();
                let mut before = BTreeSet::new();
                for (number, commit) in (0..).zip(steps.split(|step| matches!(step, Step::Commit))) {
                    let rows = recent.change(number, || Ok(database.begin_read()?)).unwrap();
                    let hasher = ItemHasher::new("test");
                    let trash = TrashState::default();
                    let keys = FolderKeys::default();
    let mut batch = Batch::new(rows, &guards, &hasher, &trash, &keys, usage, BTreeSet::new());
                    // Like the writer, remove damaged copies before anything else in a commit.
                    for step in commit {
                        let Step::Damage(bytes) = *step else { continue };
                        let hash = ContentHash::of(&[bytes]);
                        if here(&batch.rows).contains(&hash) {
                            inline::remove(&mut batch.rows, hash).unwrap();
                            batch.on_damage_report(hash, &crate::blocks::damage::Evidence::Inline, false).unwrap();
                            before.remove(&hash);
                            // Versions with these bytes, and versions that they cover, need not
                            // stay readable.
                            let lost = heard.versions.iter().filter(|(_, version)| hash_of(version) == Some(hash));
                            let free = |at: u128, version: &Version| {
                                lost.clone().any(|(other, lost)| *other == at && (lost == version || lost.dominates(version)))
                            };
                            heard.readable.retain(|(at, version)| !free(*at, version));
                        }
                    }
                    for step in commit {
                        match *step {
                            Step::Hear { at, writer, bytes, apart } => hear(&mut heard, &mut batch, at, writer, bytes, apart),
                            Step::Arrive(bytes) => batch.add_block(ContentHash::of(&[bytes]), 1, Some(&Bytes::copy_from_slice(&[bytes])), Location::default()).unwrap(),
                            Step::Damage(_) | Step::Commit => (),
                        }
                        heard.note_readable(&here(&batch.rows));
                        before.extend(here(&batch.rows));
                    }
                    let (outcome, _) = batch.finish().unwrap();
                    usage = outcome.usage;
                    guards.end_deletions(&outcome.deleted);
                    recent.publish(number + 1);
                    // Now and then the tables take the rows in memory.
                    if number % 3 == 2 {
                        let rows = recent.freeze(number + 1);
                        put(&|transaction| rows.put_into(transaction).unwrap());
                        if number % 2 == 0 {
                            recent.drop_frozen();
                        }
                    }
                    let rows = recent.view(|| Ok(database.begin_read()?)).unwrap();
                    check(&rows, &heard, &usage);
                    let after = here(&rows);
                    before.difference(&after).for_each(|gone| check_gone(*gone, &heard, &after));
                    before = after;
                }
            }
        }
}
