//! Remembers the changes of access that this node has heard of, but has had no room to store
//! (proposal 0019).
//!
//! Only the root and admin keys get anything on the strength of a record that is listed here.
//!
//! 1. A change counts unless it is known to take no access away. So a new setting of buckets counts
//!    by default.
//! 2. A record is listed until the store has the change, or until a later change has undone it.
//! 3. If the node cannot know what it has missed, all records count: after a start with a full disk
//!    until the first reconciliation, when it has missed too much, and while its store has failed.
//! 4. A node whose store has failed also misses the revocations of keys and links.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::model::bucket::{BucketConfig, BucketSettings};
use crate::model::error::StoreError;
use crate::model::grant::identity::Identities;
use crate::model::ids::{BlobId, NodeId};
use crate::model::item::RecordKey;
use crate::model::object::Acl;
use crate::model::record::Record;
use crate::model::summary::Root;
use crate::model::version::vector_clock::VectorClock;
use crate::model::version::{Payload, Version};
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
    /// Whether keys and links may be affected too. This implies `is_incomplete`.
    affects_credentials: bool,
}

impl MissedRestrictions {
    /// Whether the stored record of that blob may grant access that has been taken away.
    pub fn affects(&self, blob: BlobId) -> bool {
        self.is_incomplete || self.records.contains_key(&blob)
    }

    /// Whether a key or a link may have been revoked without this node's knowledge.
    pub fn affects_credentials(&self) -> bool {
        self.affects_credentials
    }

    /// Whether no record is affected.
    pub fn is_empty(&self) -> bool {
        !self.is_incomplete && self.records.is_empty()
    }

    /// Returns whether `record` has all the missed versions of a listed blob, or `None` if the blob
    /// is not listed.
    fn is_covered_by(&self, blob: BlobId, record: &Record) -> Option<bool> {
        let missed = self.records.get(&blob)?;
        let order = record.join().causal_cmp(missed);
        Some(matches!(order, Some(Ordering::Greater | Ordering::Equal)))
    }

    fn list(&mut self, blob: BlobId, latest: &Record) {
        Arc::make_mut(&mut self.records).insert(blob, latest.join());
    }

    fn unlist(&mut self, blob: BlobId) {
        Arc::make_mut(&mut self.records).remove(&blob);
    }
}

impl<S: Store> Node<S> {
    /// Returns the records whose stored state may grant more access than their latest state does.
    ///
    /// The result `is_incomplete` if this node cannot know which changes it has missed. All records
    /// then count as listed.
    pub fn missed_restrictions(&self) -> MissedRestrictions {
        let has_not_learned_yet = self.has_started_full && self.awaits_trusted_member();
        let cannot_learn = self.stopped.is_some() && self.has_other_members();
        let is_incomplete = self.missed.is_incomplete || has_not_learned_yet || cannot_learn;
        MissedRestrictions {
            records: Arc::clone(&self.missed.records),
            is_incomplete,
            affects_credentials: cannot_learn,
        }
    }

    /// Updates the list of missed restrictions for a peer's verified `versions`, which the disk has
    /// no room to merge into the `stored` record.
    ///
    /// A missed restriction is a change that may take public access away, and that the disk had no
    /// room to store.
    pub(super) fn note_unstored_versions(
        &mut self,
        blob: BlobId,
        stored: &Record,
        versions: &Record,
    ) -> Result<(), StoreError> {
        let mut latest = stored.clone();
        let has_changed = latest.merge(versions);
        if !has_changed {
            return Ok(());
        }

        let restricts = self.may_restrict(blob, stored, &latest)?;
        match self.missed.is_covered_by(blob, &latest) {
            // The blob is listed for a version that this peer lacks. A peer that lags behind cannot
            // undo what another peer has shown.
            Some(false) => {}
            Some(true) if restricts => self.missed.list(blob, &latest),
            // A later change has undone the restriction.
            Some(true) => self.missed.unlist(blob),
            // The blob is not listed yet.
            None if restricts => self.list_new_restriction(blob, &latest),
            None => {}
        }
        Ok(())
    }

    /// Adds a record to the list of missed restrictions. If the list is full, all records count as
    /// possibly restricted.
    ///
    /// A missed restriction is a change that may take public access away, and that the disk had no
    /// room to store.
    fn list_new_restriction(&mut self, blob: BlobId, latest: &Record) {
        let listed = self.missed.records.len();
        let own_owner = self.membership.me().owner();
        let is_foreign = blob.owner().is_some_and(|owner| owner != own_owner);
        if is_foreign && listed >= MAX_LISTED / 2 {
            // Another owner must not be able to fill the list, which would end all public reads
            // here.
            return;
        }

        if listed >= MAX_LISTED {
            self.missed.is_incomplete = true;
        } else {
            self.missed.list(blob, latest);
        }
    }

    /// Removes records from the list of missed restrictions once the store has caught up on them.
    /// `keys` are the records that have just become durable.
    ///
    /// A missed restriction is a change that may take public access away, and that the disk had no
    /// room to store.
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
                self.missed.unlist(key.blob);
            }
        }
        Ok(())
    }

    /// Notes that any record here may grant outdated access, if this node's disk is full and a
    /// trusted peer has far more records.
    ///
    /// The node cannot list the changes that it misses: one reconciliation finds a limited number
    /// of differences, and a full node stores none of them, so it finds the same ones again.
    pub(super) fn notice_backlog(&mut self, peer: NodeId, their_root: Root) {
        let our_count = self.records.summary().root().count;
        let lacking = their_root.count.saturating_sub(our_count);
        if lacking >= MAX_FOUND as u64 / 2
            && self.membership.trusts(peer)
            && !self.records.has_room_on_disk(0)
        {
            self.missed.is_incomplete = true;
        }
    }

    /// Clears the flag that this node has missed more changes of access than it could list, after a
    /// reconciliation with `peer`. This requires a trusted peer and room on the disk: only then has
    /// the reconciliation stored those changes.
    pub(super) fn end_backlog(&mut self, peer: NodeId) {
        if self.missed.is_incomplete
            && self.membership.trusts(peer)
            && self.records.has_room_on_disk(MAX_RECORDS)
        {
            self.missed.is_incomplete = false;
        }
    }

    /// Returns whether the `latest` state of a record may allow less than the `stored` state does.
    fn may_restrict(
        &self,
        blob: BlobId,
        stored: &Record,
        latest: &Record,
    ) -> Result<bool, StoreError> {
        // Any change of a policy or a role may take a right away.
        if blob == Identities::blob(self.membership.me().owner()) {
            return Ok(true);
        }
        if let Some(old) = BucketSettings::of(stored) {
            let Some(new) = BucketSettings::of(latest) else {
                return Ok(true);
            };
            let is_recreated = new.incarnation != old.incarnation;
            return Ok(is_recreated || !keeps_access(&old.config, new.config));
        }

        let Some(old) = stored.winner().and_then(|winner| winner.content.payload()) else {
            return Ok(false);
        };
        // In a bucket with releases, the only objects that change are its heads, which contain the
        // site's passwords.
        if let Some(owner) = blob.owner()
            && let Some(object) = old.object()
        {
            // A bucket's settings are stored under the empty object key.
            let settings_key = self.records.key(BlobId::of_key(owner, &object.bucket, ""));
            let settings = self.records.record(settings_key)?;
            if BucketSettings::of(&settings).is_some_and(|settings| settings.config.has_releases())
            {
                return Ok(true);
            }
        }

        let restricts = |version: &Version| match version.content.payload() {
            Some(new) => !is_as_public(old, new),
            None => true,
        };
        Ok(latest.versions().iter().any(restricts))
    }
}

/// Whether the `new` settings of a bucket differ from the `old` ones only in ways that take no
/// access away.
fn keeps_access(old: &BucketConfig, new: BucketConfig) -> bool {
    let keeps_prefixes = old
        .public
        .iter()
        .all(|prefix| new.has_public_prefix(prefix));
    // Reset the harmless settings to their old values, so that any remaining difference may take
    // access away. Turning listing on is harmless, but turning it off is not.
    let remaining = BucketConfig {
        public: old.public.clone(),
        is_listable: old.is_listable && new.is_listable,
        max_bytes: old.max_bytes,
        max_objects: old.max_objects,
        versioning: old.versioning,
        lifecycle: old.lifecycle.clone(),
        is_uncompressed: old.is_uncompressed,
        encryption: old.encryption,
        trash: old.trash,
        events: old.events.clone(),
        tags: old.tags.clone(),
        ..new
    };
    keeps_prefixes && remaining == *old
}

/// Returns whether the `new` version of a file is public wherever the `old` version is.
fn is_as_public(old: &Payload, new: &Payload) -> bool {
    if let Some(old_object) = old.object()
        && let Some(new_object) = new.object()
    {
        new_object.acl == old_object.acl || new_object.acl == Some(Acl::PublicRead)
    } else {
        new.is_public_blob() || !old.is_public_blob()
    }
}
