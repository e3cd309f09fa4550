//! Multipart uploads. An upload and its parts are hidden records
//! ([`gossip_cdn_protocol::model::blocks::upload`]).
//!
//! 1. An upload into a strong bucket is ordered. Every node takes its requests, and it outlives the
//!    node where it began. Any other upload is plain, and only that node takes them.
//! 2. A part is acknowledged when it is on two disks, like an object.
//! 3. An upload is open while its record is live, and its bucket is the one in which it began. Its
//!    parts are removed only after it was closed.
//! 4. The log closes an ordered upload in the slot of its completion. A plain upload is closed by a
//!    second write, and counts as closed meanwhile because its key's object names it.
//! 5. An unfinished upload and its parts count towards the quotas of the bucket and the key.
//!
//! | file | contents |
//! |---|---|
//! | `completion` | makes the object |
//! | `permits` | each client's share of the limit on unfinished uploads |
//! | `sweep` | removes what clients and crashes have left behind |

mod completion;
mod permits;
mod sweep;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use gossip_cdn_protocol::io::Write;
use gossip_cdn_protocol::model::blocks::Extent;
use gossip_cdn_protocol::model::blocks::upload::{
    ClientPart, Digests, Upload, UploadId, UploadPart,
};
use gossip_cdn_protocol::model::condition::Change;
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_protocol::model::object::checksum::{Algorithm, ChecksumType};
use gossip_cdn_protocol::model::version::PayloadKind;
use gossip_cdn_protocol::{BlobId, Payload, Version, WallTime};
use gossip_cdn_server::pool::Client;
use gossip_cdn_store::{Destination, Store, record_cost};
use tokio::sync::RwLock;

pub use self::completion::{Completed, Completion, Progress};
use self::permits::Permits;
pub use self::sweep::sweep_uploads;
use crate::Error;
use crate::auth::{Principal, Resource};
use crate::barriers::Freshness;
use crate::blobs::{Blobs, Kept, Target, WriteOptions};
use crate::buckets::Buckets;
use crate::quota::Demand;

/// The multipart uploads of a node's owner.
#[derive(Clone)]
pub struct MultipartUploads {
    store: Store,
    blobs: Arc<Blobs>,
    buckets: Buckets,
    /// At most one for each request in flight. Parts share the lock of their upload, and its end
    /// takes it alone.
    locks: Arc<parking_lot::Mutex<BTreeMap<UploadId, Weak<RwLock<()>>>>>,
    pub(crate) permits: Permits,
}

/// The upload that a client's request names.
#[derive(Debug, Clone, Copy)]
pub struct NamedUpload<'a> {
    /// The client.
    pub author: &'a Principal,
    /// The id, as the client has sent it.
    pub id: &'a str,
    /// The bucket in the request's path.
    pub bucket: &'a str,
    /// The key in that path.
    pub key: &'a str,
}

/// A part that a client has uploaded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredPart {
    /// Its place among the parts.
    pub number: u16,
    /// Its bytes.
    pub extent: Extent,
    /// When it was uploaded.
    pub written: WallTime,
    /// Its MD5 and its checksum.
    pub digests: Digests,
}

/// Parses the id of an upload that a client has sent.
pub fn parse_id(text: &str) -> Result<UploadId, Error> {
    text.parse().map_err(|_| Error::UnknownUpload)
}

/// Whether a client that may upload has begun this upload, or may continue those of others.
fn may_continue(client: &Principal, upload: &Upload) -> bool {
    let Some(issued) = client.issued_key() else {
        return true;
    };
    let has_begun = upload
        .charged_to
        .is_some_and(|charged| charged.key == issued.id.0);
    has_begun
        || issued
            .scope
            .allows(Right::Write, &upload.object.bucket, &upload.object.key)
}

impl MultipartUploads {
    pub(crate) fn new(store: Store, blobs: Blobs, buckets: Buckets) -> Self {
        Self {
            store,
            blobs: Arc::new(blobs),
            buckets,
            locks: Arc::default(),
            permits: Permits::new(),
        }
    }

    /// The open uploads whose keys are in that bucket and begin with `prefix`, each with its
    /// beginning. A client without the list right sees only those that it may continue.
    pub async fn list(
        &self,
        client: &Principal,
        freshness: &Freshness,
        bucket: &str,
        prefix: &str,
    ) -> Result<Vec<(Upload, WallTime)>, Error> {
        self.blobs
            .barriers
            .before_read(freshness, Resource::Bucket(bucket))
            .await?;
        let mut uploads = Vec::new();
        for (upload, version) in self.all()? {
            let is_wanted = upload.object.bucket == bucket && upload.object.key.starts_with(prefix);
            let listing = Resource::Listing(self.buckets.owner, bucket, &upload.object.key);
            let may_see =
                may_continue(client, &upload) || client.check(Right::List, listing).is_ok();
            if is_wanted
                && may_see
                && self.is_open(&upload)?
                && (upload.id.is_ordered() || !self.has_lost_its_node(upload.id).await?)
            {
                uploads.push((upload, version.date().time));
            }
        }
        Ok(uploads)
    }

    /// How many uploads only this node can complete, and the bytes of all unfinished uploads.
    pub(crate) fn count(&self) -> Result<(usize, u64), Error> {
        let uploads = self.all()?;
        let me = self.store.identity().id;
        let own = uploads
            .iter()
            .filter(|(upload, _)| !upload.id.is_ordered() && upload.id.node == me)
            .count();
        let buckets = std::collections::BTreeSet::from_iter(
            uploads.iter().map(|(upload, _)| &upload.object.bucket),
        );
        let bytes = buckets
            .into_iter()
            .map(|bucket| self.store.unfinished_bytes(self.buckets.owner, bucket));
        Ok((own, bytes.sum::<Result<_, _>>()?))
    }

    /// Begins an upload, durably. Fails if the network has no capacity, or the client has too many
    /// unfinished uploads.
    pub async fn begin(
        &self,
        author: &Principal,
        client: Client,
        (object, media_type): (Object, String),
        checksum: Option<(Algorithm, ChecksumType)>,
    ) -> Result<UploadId, Error> {
        self.blobs.check_accepted().await?;
        self.blobs.check_place(0).await?;
        let freshness = Freshness::latest();
        self.blobs
            .barriers
            .before_read(&freshness, Resource::Bucket(&object.bucket))
            .await?;
        let incarnation = self
            .buckets
            .incarnation(&self.buckets.find(&freshness, &object.bucket).await?)
            .await?;
        let id = self.blobs.blocks.new_upload_id(
            self.blobs
                .barriers
                .is_strong(Resource::Bucket(&object.bucket))?,
        )?;
        let permit = self.take_permit(client)?;
        // If the bucket has no room for another object, the client should learn that before it
        // sends the parts.
        drop(
            self.blobs
                .quotas
                .reserve(self.blobs.quotas.demand_of(&object))
                .await?,
        );
        let demand = Demand::new(
            &object.bucket,
            Destination::Upload(id),
            record_cost(&media_type, Some(&object)),
        );
        let upload = Upload {
            id,
            object,
            media_type,
            checksum,
            incarnation,
            charged_to: permits::charged_key(client),
        };
        let record = id.record(self.buckets.owner);
        self.write(
            author,
            demand,
            Write::new(Some(record), Change::Begin(upload.into())),
            None,
        )
        .await?;
        self.permits.keep(id, permit);
        if !id.is_ordered() {
            self.blobs.make_visible(record).await;
        }
        Ok(id)
    }

    /// The open upload that a request names. It may have been closed at another node a moment ago.
    pub async fn find(&self, named: NamedUpload<'_>) -> Result<Upload, Error> {
        match self.find_here(named) {
            Err(Error::UnknownUpload) if self.refresh(named).await? => self.find_here(named),
            found => found,
        }
    }

    /// The same by this node's records. An author without the write right finds only its own
    /// uploads.
    fn find_here(
        &self,
        NamedUpload {
            author,
            id,
            bucket,
            key,
        }: NamedUpload<'_>,
    ) -> Result<Upload, Error> {
        let id = Some(parse_id(id)?)
            .filter(|id| self.may_change(*id))
            .ok_or(Error::UnknownUpload)?;
        let (upload, _) = self.upload(id)?.ok_or(Error::UnknownUpload)?;
        let is_named = upload.object.bucket == bucket && upload.object.key == key;
        if may_continue(author, &upload) && is_named && self.is_open(&upload)? {
            Ok(upload)
        } else {
            Err(Error::UnknownUpload)
        }
    }

    /// Waits until this node has all ordered writes that concern an upload. Returns whether there
    /// may be any.
    async fn refresh(&self, named: NamedUpload<'_>) -> Result<bool, Error> {
        let has_any = parse_id(named.id)?.is_ordered()
            || self
                .blobs
                .barriers
                .is_strong(Resource::Bucket(named.bucket))?;
        if has_any {
            self.blobs.barriers.pass().await?;
        }
        Ok(has_any)
    }

    /// The write of the part with that number, and what it needs besides its bytes.
    pub fn target_of(&self, upload: &Upload, number: u16) -> (Target, Demand) {
        let blob = upload.id.part(self.buckets.owner, number);
        (
            Target {
                blob: Some(blob),
                is_ordered: upload.id.is_ordered(),
                copies: None,
            },
            Demand::of_part(&upload.object.bucket, blob, 0),
        )
    }

    /// Makes received bytes the part with that number. It replaces an earlier one.
    pub async fn add_part(
        &self,
        author: &Principal,
        (upload, number): (&Upload, u16),
        kept: Kept,
        digests: Digests,
    ) -> Result<(), Error> {
        let Object { bucket, key, .. } = &upload.object;
        let blob = upload.id.part(self.buckets.owner, number);
        let multipart = Some(ClientPart {
            bucket: bucket.clone(),
            digests,
        });
        let part = UploadPart {
            upload: upload.id,
            number,
            target: self.buckets.id(bucket, key),
            multipart,
        };
        // An earlier part with this number may have become the object just before a crash.
        let replaces = !upload.id.is_ordered() && self.store.blob(blob)?.is_some();
        let heir = if replaces {
            self.blobs.blocks.heir_at(part.target)?
        } else {
            None
        };
        let put = Change::Put(kept.describe(String::new(), PayloadKind::Part(part.into())));
        let demand = Demand::of_part(bucket, blob, kept.extent.size);
        let write = Write {
            sources: kept.sources(),
            heir,
            ..Write::new(Some(blob), put)
        };
        let uploads = self.clone();
        let author = author.clone();
        let upload = upload.clone();
        let adding = self.blobs.tasks.spawn(async move {
            let _lock = uploads.lock(upload.id).read_owned().await;
            uploads.check_open(&upload)?;
            uploads.write(&author, demand, write, Some(kept)).await?;
            // Another node may have closed an ordered upload meanwhile. The sweep then removes this
            // part.
            uploads.check_open(&upload)
        });
        adding.await.map_err(|_| Error::Stopped)?
    }

    /// Writes a hidden record if the quotas allow it, and waits for its second copy, even if the
    /// client disconnects.
    async fn write(
        &self,
        author: &Principal,
        demand: Demand,
        write: Write,
        kept: Option<Kept>,
    ) -> Result<(), Error> {
        let cost = demand.bytes();
        let space = self.blobs.quotas.reserve(demand).await?;
        self.blobs.quotas.charge(author, cost).await?;
        let blobs = Arc::clone(&self.blobs);
        let author = author.clone();
        let writing = self.blobs.tasks.spawn(async move {
            let written = blobs
                .write(&author, write, kept.as_ref().and_then(Kept::generation))
                .await?;
            drop((space, kept));
            blobs
                .await_second_copy(written, usize::MAX, &WriteOptions::default())
                .await
                .map(drop)
        });
        writing.await.map_err(|_| Error::Stopped)?
    }

    /// At most `limit` parts of an upload after that number, in order. Every part that was
    /// acknowledged is among them.
    pub async fn parts(
        &self,
        named: NamedUpload<'_>,
        after: u16,
        limit: usize,
    ) -> Result<Vec<StoredPart>, Error> {
        self.refresh(named).await?;
        self.parts_here(self.find_here(named)?.id, after, limit)
    }

    fn parts_here(&self, id: UploadId, after: u16, limit: usize) -> Result<Vec<StoredPart>, Error> {
        let stored = |(_, version): (BlobId, Version)| {
            let payload = version.content.payload()?;
            let part = payload.part()?;
            let digests = part.multipart.as_ref()?.digests.clone();
            Some(StoredPart {
                number: part.number,
                extent: payload.extent(),
                written: version.date().time,
                digests,
            })
        };
        Ok(self
            .store
            .parts(self.buckets.owner, id, after, limit)?
            .into_iter()
            .filter_map(stored)
            .collect())
    }

    /// Removes an upload and its parts.
    pub async fn abort(&self, named: NamedUpload<'_>) -> Result<(), Error> {
        let lock = self.lock(parse_id(named.id)?).write_owned().await;
        self.refresh(named).await?;
        let id = self.find_here(named)?.id;
        let uploads = self.clone();
        let aborting = self.blobs.tasks.spawn(async move {
            let _lock = lock;
            uploads.close(id).await?;
            uploads.remove_parts(id).await;
            Ok(())
        });
        aborting.await.map_err(|_| Error::Stopped)?
    }

    /// Deletes the record of an upload. No later write can make an object from it.
    async fn close(&self, id: UploadId) -> Result<(), Error> {
        let record = id.record(self.buckets.owner);
        match self
            .blobs
            .write(
                &Principal::Admin,
                Write::new(Some(record), Change::Delete),
                None,
            )
            .await
        {
            Ok(_) | Err(Error::Deleted(_) | Error::UnknownBlob) => self.permits.release(id),
            Err(error) => return Err(error),
        }
        if !id.is_ordered() {
            self.blobs.make_visible(record).await;
        }
        Ok(())
    }

    /// Removes the parts of a closed upload. If that fails, the sweep does.
    async fn remove_parts(&self, id: UploadId) {
        if let Err(error) = self.blobs.blocks.remove_parts(id).await {
            tracing::debug!(upload = %id, ?error, "cannot remove the parts of a multipart upload yet");
        }
    }

    fn lock(&self, id: UploadId) -> Arc<RwLock<()>> {
        let mut locks = self.locks.lock();
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = locks.get(&id).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(id, Arc::downgrade(&lock));
        lock
    }

    /// Whether this node may write the records of an upload.
    fn may_change(&self, id: UploadId) -> bool {
        id.is_ordered() || id.node == self.store.identity().id
    }

    /// Whether the node where an upload began will not return.
    async fn has_lost_its_node(&self, id: UploadId) -> Result<bool, Error> {
        let is_forgotten = |member: &gossip_cdn_protocol::Member| {
            member.state == gossip_cdn_protocol::MemberState::Forgotten
        };
        Ok(self
            .blobs
            .driver
            .look(move |node, _| {
                id.node != node.id() && node.membership().member(id.node).is_none_or(is_forgotten)
            })
            .await?)
    }

    /// All uploads whose records are live, each with its version.
    fn all(&self) -> Result<Vec<(Upload, Version)>, Error> {
        self.store
            .unfinished_uploads(self.buckets.owner)?
            .into_iter()
            .filter_map(|id| self.upload(id).transpose())
            .collect()
    }

    /// The upload with that id and its version, if its record is live.
    fn upload(&self, id: UploadId) -> Result<Option<(Upload, Version)>, Error> {
        let record = self
            .store
            .blob(id.record(self.buckets.owner))?
            .unwrap_or_default();
        Ok(record
            .winner()
            .and_then(|winner| Some((winner.content.upload()?.clone(), winner.clone()))))
    }

    /// Whether an upload whose record is live still has its bucket, and has not become an object.
    /// The record of a plain upload outlives its completion if its node crashes just then.
    fn is_open(
        &self,
        Upload {
            id,
            object,
            incarnation,
            ..
        }: &Upload,
    ) -> Result<bool, Error> {
        let has_bucket = self
            .buckets
            .bucket(&object.bucket)?
            .is_some_and(|bucket| bucket.incarnation == Some(*incarnation));
        let record = self
            .store
            .blob(self.buckets.id(&object.bucket, &object.key))?
            .unwrap_or_default();
        Ok(has_bucket
            && record
                .payloads()
                .filter_map(Payload::upload)
                .all(|upload| upload != *id))
    }

    fn check_open(&self, upload: &Upload) -> Result<(), Error> {
        if self.upload(upload.id)?.is_some() && self.is_open(upload)? {
            Ok(())
        } else {
            Err(Error::UnknownUpload)
        }
    }
}
