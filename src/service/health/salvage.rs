//! Replaces a lost file with the newest older version whose bytes survive (proposal 0039).
//!
//! 1. Only a lost file is salvaged, so no content that could still be read is replaced.
//! 2. The older version is uploaded again, with its media type, name and metadata. That write fails
//!    if the file has changed meanwhile.
//! 3. A blob stays public only if both versions are.
//! 4. Only trusted members are asked, because this node cannot check their description of a
//!    version.
//!
//! An object that this node has dropped (proposal 0070) is uploaded in the same way, unless its key
//! exists.

use futures_util::TryStreamExt as _;
use futures_util::future::join_all;
use gossip_cdn_blocks::File;
use gossip_cdn_protocol::io::Written;
use gossip_cdn_protocol::model::bucket::BucketSettings;
use gossip_cdn_protocol::model::condition::{Condition, Precondition};
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::model::version::PayloadKind;
use gossip_cdn_protocol::{BlobId, Member, Payload, Record, Version, VersionId, WallTime};
use gossip_cdn_runtime::peers;
use gossip_cdn_server::write_queue::Uploader;

use super::Safety;
use crate::auth::{Principal, Resource};
use crate::blobs::{Arrived, Opened, Shape, WriteOptions};
use crate::buckets::RequiredBucket;
use crate::read::Found;
use crate::{Error, Service};

/// An older version that can replace a lost file.
#[derive(Debug)]
pub struct Survivor {
    /// The older version.
    pub version: VersionId,
    /// Its description.
    pub payload: Payload,
    /// The node that has its bytes; `None` for this one.
    holder: Option<Member>,
    blob: BlobId,
    /// The record in which the lost version is the winner; `None` for a dropped object.
    lost: Option<Record>,
}

impl Service {
    /// Finds the newest older version of a lost file whose bytes some node still has. Fails if the
    /// file is not lost.
    pub async fn find_survivor(&self, blob: BlobId) -> Result<Survivor, Error> {
        if self.is_foreign_object(blob) {
            return Err(Error::UnknownBlob);
        }
        if self.barriers.is_strong(Resource::Blob(blob))? {
            self.barriers.pass().await?;
        }
        let lost = self.find(blob, None)?;
        // End the read transaction before waiting for other nodes.
        lost.release();
        let Found {
            version,
            payload,
            record,
            ..
        } = lost;
        self.require_lost(blob, version, &payload).await?;

        let mut survivors = Vec::new();
        for (older, holder) in self.surviving_versions(blob).await? {
            // Only a version that the current record has overwritten counts as older.
            if record.covers(&older)
                && let Some(replacement) = replacement_for(&payload, &older)
            {
                survivors.push(Survivor {
                    version: older.id(),
                    payload: replacement,
                    holder,
                    blob,
                    lost: Some(record.clone()),
                });
            }
        }

        // `max_by_key` picks the last of equal versions, so this node's own copy is preferred.
        let newest = survivors
            .into_iter()
            .max_by_key(|survivor| survivor.version);
        newest.ok_or_else(|| {
            let why = "No node has an older version of this file. Upload it again, or delete it.";
            Error::NotFound("no-older-version", why.to_owned())
        })
    }

    /// Fails unless every member confirms that the content of that version is gone.
    async fn require_lost(
        &self,
        blob: BlobId,
        version: VersionId,
        payload: &Payload,
    ) -> Result<(), Error> {
        let safety = self
            .health
            .checker
            .safety(blob, version, payload.clone())
            .await?;
        if safety == Some(Safety::Lost) {
            return Ok(());
        }
        let why = "This file is not known to be lost: a node has its content, a part of it, or \
                   may have it. Bring back the disks that are offline and the nodes that are \
                   down, or run `gossip-cdn member forget ID` if they are gone for good. If its \
                   copies are damaged, upload the same content again.";
        Err(Error::Conflict("not-lost", why.to_owned()))
    }

    /// Finds an object whose record this node has dropped, but whose bytes it still keeps. Fails if
    /// salvaging the object would revive a removed bucket's content or hide a later version.
    ///
    /// A node drops a record that the other nodes lack, assuming that it was deleted while the node
    /// was away. The bytes stay for a day, in case that was wrong.
    pub fn find_dropped(&self, blob: BlobId) -> Result<Survivor, Error> {
        let dropped = self.store.dropped(blob)?.ok_or_else(not_dropped)?;
        if self.is_foreign_object(blob) {
            return Err(not_dropped());
        }
        let payload = dropped.content.payload().ok_or_else(not_dropped)?;
        let (bucket, key) = dropped.content.place().ok_or_else(not_dropped)?;
        let owner = blob.owner().ok_or_else(not_dropped)?;

        if !self.has_bucket_since(owner, bucket, dropped.stamp.wall())? {
            return Err(Error::Conflict(
                "bucket-removed",
                format!(
                    "The bucket of {bucket}/{key} was removed, and its objects cannot be salvaged."
                ),
            ));
        }
        let current = BlobId::of_key(owner, bucket, key);
        if self.find_live(current)?.is_some() {
            return Err(Error::Conflict(
                "key-exists",
                format!("{bucket}/{key} exists; move it away to salvage this version."),
            ));
        }
        // An archived version has another GUID than its key's current version.
        let is_archived = blob != current;
        if is_archived && self.store.dropped(current)?.is_some() {
            return Err(Error::Conflict(
                "not-current",
                format!(
                    "A later version of {bucket}/{key} was dropped too; salvage {current} first."
                ),
            ));
        }

        Ok(Survivor {
            version: dropped.id(),
            payload: payload.as_new_version(),
            holder: None,
            blob,
            lost: None,
        })
    }

    /// Returns whether the bucket exists, and was not created after `time`.
    fn has_bucket_since(
        &self,
        owner: OwnerId,
        bucket: &str,
        time: WallTime,
    ) -> Result<bool, Error> {
        // The settings of a bucket are stored under its empty key.
        let record = self.store.blob(BlobId::of_key(owner, bucket, ""))?;
        let Some(settings) = BucketSettings::of(&record.unwrap_or_default()) else {
            return Ok(false);
        };
        Ok(settings.created.is_none_or(|created| created <= time))
    }

    /// Returns the next page of the ids of objects that this node has dropped, leaving out those of
    /// other owners. The result is empty after the last page.
    ///
    /// A node drops an object that the other nodes lack, assuming that it was deleted meanwhile.
    pub fn dropped(&self, mut after: Option<BlobId>) -> Result<Vec<BlobId>, Error> {
        loop {
            let page = self.store.dropped_page(after, 1000)?;
            let Some((last, _)) = page.last() else {
                return Ok(Vec::new());
            };
            let own_objects: Vec<BlobId> = page
                .iter()
                .map(|(blob, _)| *blob)
                .filter(|blob| !self.is_foreign_object(*blob))
                .collect();
            if !own_objects.is_empty() {
                return Ok(own_objects);
            }
            after = Some(*last);
        }
    }

    /// Asks each live, trusted member for the newest version of a blob whose bytes it has. Returns
    /// each version with its holder. This node's own version comes last, with `None` as its holder.
    async fn surviving_versions(
        &self,
        blob: BlobId,
    ) -> Result<Vec<(Version, Option<Member>)>, Error> {
        let members = self.live_trusted_members().await?;
        let question = peers::head(&self.store, &self.settings.cluster).saying(blob);
        let calls = members
            .iter()
            .map(|member| self.peers.surviving_version(member, question.clone()));
        let answers = join_all(calls).await;

        let mut versions = Vec::new();
        for (member, answer) in members.into_iter().zip(answers) {
            match answer {
                Ok(Some(version)) => versions.push((version, Some(member))),
                Ok(None) => {}
                Err(_) => {
                    let why = format!(
                        "Node {} did not say which versions of this file it has. Try again.",
                        member.id
                    );
                    return Err(Error::Busy(1, why));
                }
            }
        }
        if let Some(version) = self.store.surviving_version(blob)? {
            versions.push((version, None));
        }
        Ok(versions)
    }

    /// Returns the other members that are live, and that this node trusts.
    async fn live_trusted_members(&self) -> Result<Vec<Member>, Error> {
        let members = self.driver.look(|node, _| {
            let membership = node.membership();
            membership
                .others()
                .map(|(member, _)| member)
                .filter(|member| membership.trusts(member.id) && membership.is_live(member.id))
                .cloned()
                .collect()
        });
        Ok(members.await?)
    }

    /// Uploads the content of `survivor`, an older version whose bytes still exist, as a new
    /// version of its lost or dropped file. Fails if the file has changed since the survivor was
    /// found.
    pub async fn salvage(
        &self,
        author: Principal,
        uploader: Uploader,
        survivor: Survivor,
    ) -> Result<Written, Error> {
        let ticket = self.blobs.admit(uploader, survivor.payload.size).await?;
        let opened = self.open_survivor(&survivor).await?;
        let Survivor {
            mut payload,
            blob,
            lost,
            ..
        } = survivor;

        // `lost` is the record to replace. An object whose record was dropped has none.
        let precondition = match &lost {
            Some(record) => Precondition::Clock(record.join()),
            None => Precondition::Absent,
        };
        let options = WriteOptions {
            condition: Condition(vec![precondition]),
            ..WriteOptions::default()
        };
        let target = self.blobs.target(Some(blob), None, &options)?;
        let bytes = opened.stream(0..payload.size).map_err(|_| Error::NoHolder);
        let kept = self
            .blobs
            .receive(
                &ticket,
                target,
                payload.object(),
                Shape::DigestedFile,
                Box::pin(bytes),
            )
            .await?;

        let is_object = payload.object().is_some();
        if let Some(object) = payload.object_mut() {
            // With the id of its multipart upload, this write would count as a retry of that
            // upload's completion.
            object.upload = None;
        }
        let arrived = Arrived {
            kept,
            media_type: payload.media_type,
            kind: payload.kind,
            author,
        };

        if is_object {
            let written = self
                .buckets
                .put(arrived, options, RequiredBucket::Existing)
                .await?;
            let was_dropped = lost.is_none();
            if was_dropped {
                self.store.forget_dropped(vec![blob]).await?;
            }
            Ok(written)
        } else {
            let versions = self
                .blobs
                .publish(Some(blob), vec![arrived], options)
                .await?;
            versions
                .into_iter()
                .next()
                .ok_or_else(|| Error::internal("an upload made no version"))
        }
    }

    /// Opens the whole content of a survivor, an older version whose bytes still exist, at the node
    /// that has it.
    async fn open_survivor(&self, survivor: &Survivor) -> Result<Opened, Error> {
        let file = File {
            extent: survivor.payload.extent(),
            key: self.store.key(survivor.blob),
            writer: survivor.version.writer,
        };
        let range = 0..survivor.payload.size;
        let opened = match &survivor.holder {
            Some(holder) => {
                self.reader
                    .open_at(file, vec![holder.clone()], &range)
                    .await?
            }
            None => self.reader.open(file, None, &range).await?,
        };
        Ok(opened)
    }
}

/// Returns the payload with which `older` would replace the `lost` one. Returns `None` if `older`
/// has no bytes, or names another bucket or key.
fn replacement_for(lost: &Payload, older: &Version) -> Option<Payload> {
    let payload = older.content.payload()?;
    let older_name = payload.object().map(|object| (&object.bucket, &object.key));
    let lost_name = lost.object().map(|object| (&object.bucket, &object.key));
    if older_name != lost_name {
        return None;
    }

    let mut replacement = payload.clone();
    if let PayloadKind::Blob(blob) = &mut replacement.kind {
        // A blob stays public only if both versions are public.
        blob.is_public &= lost.is_public_blob();
        blob.expires = None;
    }
    Some(replacement)
}

/// Returns the error for an object that this node does not keep as dropped.
fn not_dropped() -> Error {
    Error::NotFound(
        "not-dropped",
        "This node keeps no such object: it has not dropped it within the last day, or it was \
         salvaged."
            .to_owned(),
    )
}
