//! Remembers the changes of access that this node has heard of, but has had no room to store
//! (proposal 0019).
//!
//! The service grants strangers nothing on the strength of a record that is listed here.
//!
//! 1. A change counts unless it is known to take no access away. So a new setting of buckets counts
//!    by default.
//! 2. A record is listed until the store has the change, or until a later change has undone it.
//! 3. If the node cannot know what it has missed, all records count: after a start with a full disk
//!    until the first reconciliation, when it has missed too much, and while its store has failed.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::model::bucket::{BucketConfig, BucketSettings};
use crate::model::error::StoreError;
use crate::model::ids::{BlobId, NodeId};
use crate::model::item::RecordKey;
use crate::model::object::Acl;
use crate::model::record::Record;
use crate::model::summary::Root;
use crate::model::vector_clock::VectorClock;
use crate::model::version::Payload;
use crate::node::Node;
use crate::store::Store;
use crate::sync::reconciliation::MAX_FOUND;
use crate::wire::MAX_RECORDS;

/// Most records that are listed. The list is copied when it changes.
const MAX_LISTED: usize = 4096;

/// The stored records that may grant more access than their latest versions do. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct MissedRestrictions {
    /// For each record, the clock of the versions that were missed. At most [`MAX_LISTED`].
    records: Arc<BTreeMap<BlobId, VectorClock>>,
    /// Whether any other record may be affected too.
    is_incomplete: bool,
}

impl MissedRestrictions {
    /// Whether the stored record of that blob may grant access that has been taken away.
    pub fn affects(&self, blob: BlobId) -> bool {
        self.is_incomplete || self.records.contains_key(&blob)
    }

    /// Whether no record is affected.
    pub fn is_empty(&self) -> bool {
        !self.is_incomplete && self.records.is_empty()
    }

    /// Whether a listed record has all versions that were missed; `None` if it is not listed.
    fn is_covered_by(&self, blob: BlobId, record: &Record) -> Option<bool> {
        let missed = self.records.get(&blob)?;
        Some(
            record
                .join()
                .causal_cmp(missed)
                .is_some_and(|order| order.is_ge()),
        )
    }
}

impl<S: Store> Node<S> {
    /// The changes of access that this node's store lacks.
    pub fn missed_restrictions(&self) -> MissedRestrictions {
        let is_uninformed = self.has_started_full && self.awaits_trusted_member();
        let cannot_learn = self.stopped.is_some() && self.has_other_members();
        let is_incomplete = self.missed.is_incomplete || is_uninformed || cannot_learn;
        MissedRestrictions {
            records: Arc::clone(&self.missed.records),
            is_incomplete,
        }
    }

    /// There is no room to merge a peer's genuine `versions` into the `stored` record.
    pub(super) fn note_unstored_versions(
        &mut self,
        blob: BlobId,
        stored: &Record,
        versions: &Record,
    ) -> Result<(), StoreError> {
        let mut latest = stored.clone();
        if !latest.merge(versions) {
            return Ok(());
        }
        let is_own = blob
            .owner()
            .is_none_or(|owner| owner == self.membership.me().owner());
        let listed = self.missed.records.len();
        match (
            self.missed.is_covered_by(blob, &latest),
            self.may_restrict(blob, stored, &latest)?,
        ) {
            // A peer that lags behind cannot undo what another one has shown.
            (Some(false), _) | (None, false) => {}
            (Some(true), false) => _ = Arc::make_mut(&mut self.missed.records).remove(&blob),
            // Another owner's changes must not end all public reads here.
            (None, true) if !is_own && listed >= MAX_LISTED / 2 => {}
            (None, true) if listed >= MAX_LISTED => self.missed.is_incomplete = true,
            (_, true) => _ = Arc::make_mut(&mut self.missed.records).insert(blob, latest.join()),
        }
        Ok(())
    }

    /// Takes those of the records off the list that the store has caught up on.
    pub(super) fn unlist_stored_restrictions(
        &mut self,
        keys: &[RecordKey],
    ) -> Result<(), StoreError> {
        for key in keys {
            if !self.missed.records.contains_key(&key.blob) {
                continue;
            }
            let stored = self.records.store().record(*key)?.unwrap_or_default();
            if !stored.is_live() || self.missed.is_covered_by(key.blob, &stored) == Some(true) {
                Arc::make_mut(&mut self.missed.records).remove(&key.blob);
            }
        }
        Ok(())
    }

    /// A peer has shown its root. A full node repeats the same reconciliation again and again, so
    /// it would never see the differences that are beyond the limit of one.
    pub(super) fn notice_backlog(&mut self, peer: NodeId, theirs: Root) {
        let gap = theirs
            .count
            .saturating_sub(self.records.summary().root().count);
        if gap >= MAX_FOUND as u64 / 2
            && self.membership.trusts(peer)
            && !self.records.has_room_on_disk(0)
        {
            self.missed.is_incomplete = true;
        }
    }

    /// A reconciliation with `peer` has ended. If there was room, this node now has what it could
    /// not list.
    pub(super) fn end_backlog(&mut self, peer: NodeId) {
        if self.missed.is_incomplete
            && self.membership.trusts(peer)
            && self.records.has_room_on_disk(MAX_RECORDS)
        {
            self.missed.is_incomplete = false;
        }
    }

    /// Whether strangers may be allowed less by the `latest` state of a record than by the `stored`
    /// one.
    fn may_restrict(
        &self,
        blob: BlobId,
        stored: &Record,
        latest: &Record,
    ) -> Result<bool, StoreError> {
        if let Some(old) = BucketSettings::of(stored) {
            let is_harmless = |new: BucketSettings| {
                new.incarnation == old.incarnation && keeps_access(&old.config, new.config)
            };
            return Ok(!BucketSettings::of(latest).is_some_and(is_harmless));
        }
        let Some(old) = stored.winner().and_then(|winner| winner.content.payload()) else {
            return Ok(false);
        };
        // The objects that are replaced in a bucket with releases are its heads, whose bytes have
        // the passwords.
        if let Some((owner, object)) = blob.owner().zip(old.object()) {
            let settings =
                self.records
                    .record(self.records.key(BlobId::of_key(owner, &object.bucket, "")))?;
            if BucketSettings::of(&settings).is_some_and(|settings| settings.config.has_releases())
            {
                return Ok(true);
            }
        }
        Ok(!latest.versions().iter().all(|version| {
            version
                .content
                .payload()
                .is_some_and(|new| is_as_public(old, new))
        }))
    }
}

/// Whether the `new` settings of a bucket differ from the `old` ones only in ways that take no
/// access away.
fn keeps_access(old: &BucketConfig, new: BucketConfig) -> bool {
    let keeps_prefixes = old
        .public
        .iter()
        .all(|prefix| new.has_public_prefix(prefix));
    let rest = BucketConfig {
        public: old.public.clone(),
        is_listable: old.is_listable && new.is_listable,
        max_bytes: old.max_bytes,
        max_objects: old.max_objects,
        versioning: old.versioning,
        lifecycle: old.lifecycle.clone(),
        is_uncompressed: old.is_uncompressed,
        events: old.events.clone(),
        tags: old.tags.clone(),
        ..new
    };
    keeps_prefixes && rest == *old
}

/// Whether the `new` version of a file is public wherever the `old` one is.
fn is_as_public(old: &Payload, new: &Payload) -> bool {
    match old.object().zip(new.object()) {
        Some((old, new)) => new.acl == old.acl || new.acl == Some(Acl::PublicRead),
        None => new.is_public_blob() || !old.is_public_blob(),
    }
}
