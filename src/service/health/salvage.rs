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
use gossip_cdn_protocol::model::version::PayloadKind;
use gossip_cdn_protocol::{BlobId, Member, Payload, Record, Version, VersionId};
use gossip_cdn_runtime::peers;
use gossip_cdn_server::pool::Client;

use super::Safety;
use crate::auth::{Principal, Resource};
use crate::blobs::{Arrived, Shape, WriteOptions};
use crate::buckets::RequiredBucket;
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
    /// Finds the version that would replace a lost file.
    pub async fn find_survivor(&self, blob: BlobId) -> Result<Survivor, Error> {
        if self.is_foreign_object(blob) {
            return Err(Error::UnknownBlob);
        }
        if self.barriers.is_strong(Resource::Blob(blob))? {
            self.barriers.pass().await?;
        }
        let found = self.find(blob, None)?;
        let version = found.version;
        let payload = found.payload.clone();
        let lost = found.record.clone();
        drop(found);
        if self
            .health
            .checker
            .safety(blob, version, payload.clone())
            .await?
            != Some(Safety::Lost)
        {
            let why = "This file is not known to be lost: a node has its content, a part of it, \
                       or may have it. Bring back the disks that are offline and the nodes that \
                       are down, or run `gossip-cdn member forget ID` if they are gone for good. \
                       If its copies are damaged, upload the same content again.";
            return Err(Error::Conflict("not-lost", why.to_owned()));
        }
        let place = |payload: &Payload| {
            payload
                .object()
                .map(|object| (object.bucket.clone(), object.key.clone()))
        };
        let survivors =
            self.surviving_versions(blob)
                .await?
                .into_iter()
                .filter_map(|(older, holder)| {
                    let mut old = older
                        .content
                        .payload()
                        .filter(|old| place(old) == place(&payload) && lost.covers(&older))?
                        .clone();
                    if let PayloadKind::Blob(blob) = &mut old.kind {
                        blob.is_public &= payload.is_public_blob();
                        blob.expires = None;
                    }
                    Some(Survivor {
                        version: older.id(),
                        payload: old,
                        holder,
                        blob,
                        lost: Some(lost.clone()),
                    })
                });
        // Among equal ones the last is chosen, which is this node's own.
        survivors
            .max_by_key(|survivor| survivor.version)
            .ok_or_else(|| {
                Error::NotFound(
                    "no-older-version",
                    "No node has an older version of this file. Upload it again, or delete it."
                        .to_owned(),
                )
            })
    }

    /// Finds an object that this node has dropped.
    pub fn find_dropped(&self, blob: BlobId) -> Result<Survivor, Error> {
        let dropped = self
            .store
            .dropped(blob)?
            .filter(|_| !self.is_foreign_object(blob));
        let found = dropped.as_ref().and_then(|dropped| {
            Some((
                dropped,
                dropped.content.payload()?,
                dropped.content.place()?,
                blob.owner()?,
            ))
        });
        let Some((dropped, payload, (bucket, key), owner)) = found else {
            return Err(Error::NotFound(
                "not-dropped",
                "This node keeps no such object: it has not dropped it within the last day, or it \
                 was salvaged."
                    .to_owned(),
            ));
        };
        let settings = BucketSettings::of(
            &self
                .store
                .blob(BlobId::of_key(owner, bucket, ""))?
                .unwrap_or_default(),
        );
        if settings.is_none_or(|settings| settings.created > Some(dropped.stamp.wall())) {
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
        if current != blob && self.store.dropped(current)?.is_some() {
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

    /// The ids of the next objects that this node has dropped; empty after the last one.
    pub fn dropped(&self, mut after: Option<BlobId>) -> Result<Vec<BlobId>, Error> {
        loop {
            let page = self.store.dropped_page(after, 1000)?;
            let own = Vec::from_iter(
                page.iter()
                    .map(|(blob, _)| *blob)
                    .filter(|blob| !self.is_foreign_object(*blob)),
            );
            match page.last() {
                Some((last, _)) if own.is_empty() => after = Some(*last),
                Some(_) | None => return Ok(own),
            }
        }
    }

    /// The versions of a blob whose bytes a trusted member has, and then those that this node has.
    async fn surviving_versions(
        &self,
        blob: BlobId,
    ) -> Result<Vec<(Version, Option<Member>)>, Error> {
        let members = self.driver.look(|node, _| {
            let members = node.membership();
            let trusted = members
                .others()
                .map(|(member, _)| member)
                .filter(|member| members.trusts(member.id));
            Vec::from_iter(trusted.filter(|member| members.is_live(member.id)).cloned())
        });
        let members = members.await?;
        let question = peers::head(&self.store, &self.settings.cluster).saying(blob);
        let answers = join_all(
            members
                .iter()
                .map(|member| self.peers.surviving_version(member, question.clone())),
        )
        .await;
        let mut versions = Vec::new();
        for (member, answer) in members.into_iter().zip(answers) {
            let busy = |_| {
                Error::Busy(
                    1,
                    format!(
                        "Node {} did not say which versions of this file it has. Try again.",
                        member.id
                    ),
                )
            };
            versions.extend(answer.map_err(busy)?.map(|version| (version, Some(member))));
        }
        versions.extend(
            self.store
                .surviving_version(blob)?
                .map(|version| (version, None)),
        );
        Ok(versions)
    }

    /// Writes the older version over the lost one.
    pub async fn salvage(
        &self,
        author: Principal,
        client: Client,
        survivor: Survivor,
    ) -> Result<Written, Error> {
        let Survivor {
            version,
            mut payload,
            holder,
            blob,
            lost,
        } = survivor;
        let permit = self.blobs.admit(client, payload.size).await?;
        let file = File {
            extent: payload.extent(),
            key: self.store.key(blob),
            writer: version.writer,
        };
        let all = 0..payload.size;
        let opened = match holder {
            Some(holder) => self.reader.open_at(file, vec![holder], &all).await?,
            None => self.reader.open(file, None, &all).await?,
        };
        let precondition = lost.as_ref().map_or(Precondition::Absent, |lost| {
            Precondition::Clock(lost.join())
        });
        let options = WriteOptions {
            condition: Condition(vec![precondition]),
            ..WriteOptions::default()
        };
        let target = self.blobs.target(Some(blob), None, &options)?;
        let bytes = opened.stream(all).map_err(|_| Error::NoHolder);
        let kept = self
            .blobs
            .receive(
                target,
                payload.object(),
                Shape::DigestedFile,
                Box::pin(bytes),
            )
            .await?;
        drop(permit);
        let is_object = payload.object().is_some();
        if let Some(object) = payload.object_mut() {
            // Otherwise this write would count as a repeat of that upload's completion.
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
            if lost.is_none() {
                self.store.forget_dropped(vec![blob]).await?;
            }
            return Ok(written);
        }
        let written = self
            .blobs
            .publish(Some(blob), vec![arrived], options)
            .await?;
        written
            .into_iter()
            .next()
            .ok_or_else(|| Error::internal("an upload made no version"))
    }
}
