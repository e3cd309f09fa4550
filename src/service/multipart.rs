//! Multipart uploads. An upload and its parts are hidden records
//! ([`gossip_cdn_protocol::model::blocks::upload`]).
//!
//! 1. An upload into a strong bucket is ordered. Every node accepts its requests, and it outlives
//!    the node where it began. Any other upload is plain, and only that node accepts them.
//! 2. A part is acknowledged when it is on several disks, like an object.
//! 3. An upload is open while its record is live, and its bucket is the one in which it began. Its
//!    parts are removed only after it was closed.
//! 4. The write that completes an upload also closes it.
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

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use gossip_cdn_protocol::io::Write;
use gossip_cdn_protocol::model::blocks::Extent;
use gossip_cdn_protocol::model::blocks::upload::{ClientPart, Digests, Upload, UploadPart};
use gossip_cdn_protocol::model::condition::Change;
use gossip_cdn_protocol::model::grant::policy::Action;
use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_protocol::model::object::checksum::{Algorithm, ChecksumType};
use gossip_cdn_protocol::model::object::upload_id::UploadId;
use gossip_cdn_protocol::model::version::PayloadKind;
use gossip_cdn_protocol::{MemberState, Payload, Version, WallTime};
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
    /// The locks of the uploads that have a request in flight. Adding a part takes the lock shared;
    /// completing or aborting the upload takes it exclusively.
    locks: Arc<parking_lot::Mutex<BTreeMap<UploadId, Weak<RwLock<()>>>>>,
    pub(crate) permits: Permits,
}

/// How a client's request identifies an upload.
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

impl StoredPart {
    /// Returns the part that a version with the decrypted `payload` describes, or `None` if it is
    /// not a part that a client has uploaded.
    fn from_version(version: &Version, payload: &Payload) -> Option<Self> {
        let part = payload.part()?;
        let digests = part.multipart.as_ref()?.digests.clone();
        Some(Self {
            number: part.number,
            extent: payload.extent(),
            written: version.date().time,
            digests,
        })
    }
}

/// Parses the id of an upload that a client has sent.
pub fn parse_id(text: &str) -> Result<UploadId, Error> {
    text.parse().map_err(|_| Error::UnknownUpload)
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

    /// Returns whether `client` has begun this upload, or has the right to abort the uploads of
    /// others. All clients without a key count as one. The caller checks the right to upload.
    fn may_continue(&self, client: &Principal, upload: &Upload) -> Result<bool, Error> {
        // An upload is charged to the key that began it. If neither that request nor this one has a
        // key, `None` equals `None` here.
        let initiator = upload.charged_to.map(|charged| charged.key);
        if initiator == client.identity.number() {
            return Ok(true);
        }
        let Object { bucket, key, .. } = &upload.object;
        let object = Resource::Object(self.buckets.owner, bucket, key);
        let authorizer = &self.blobs.authorizer;
        authorizer.permits(client, Action::AbortMultipartUpload, object)
    }

    /// Lists the open uploads in `bucket` whose keys begin with `prefix`, each with the time at
    /// which it began. A client without the list right sees only those that it may continue.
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
        for (upload, version) in self.live_uploads()? {
            let key = &upload.object.key;
            if upload.object.bucket != bucket || !key.starts_with(prefix) {
                continue;
            }
            let listing = Resource::Listing(self.buckets.owner, bucket, key);
            let authorizer = &self.blobs.authorizer;
            let may_see = self.may_continue(client, &upload)?
                || authorizer
                    .check_own(client, Action::ListBucket, listing)
                    .is_ok();
            if !may_see || !self.is_open(&upload)? {
                continue;
            }
            // Unless the log orders an upload, only the node where it began can complete it.
            if !upload.id.is_ordered() && self.has_lost_its_node(upload.id).await? {
                continue;
            }
            uploads.push((upload, version.date().time));
        }
        Ok(uploads)
    }

    /// Returns the number of uploads that only this node can complete, and the bytes of all
    /// unfinished uploads.
    pub(crate) fn count_unfinished(&self) -> Result<(usize, u64), Error> {
        let uploads = self.live_uploads()?;
        let me = self.store.identity().id;
        let local_uploads = uploads
            .iter()
            .filter(|(upload, _)| !upload.id.is_ordered() && upload.id.node == me)
            .count();

        let buckets: BTreeSet<_> = uploads
            .iter()
            .map(|(upload, _)| &upload.object.bucket)
            .collect();
        let mut bytes = 0;
        for bucket in buckets {
            bytes += self.store.unfinished_bytes(self.buckets.owner, bucket)?;
        }
        Ok((local_uploads, bytes))
    }

    /// Begins an upload of `object`. Returns its id, and whether it is encrypted, once its record
    /// is durable. Fails if the network has no capacity, or the client has too many unfinished
    /// uploads.
    pub async fn begin(
        &self,
        author: &Principal,
        client: Client,
        object: Object,
        media_type: String,
        checksum: Option<(Algorithm, ChecksumType)>,
        asks_for_encryption: bool,
    ) -> Result<(UploadId, bool), Error> {
        self.blobs.check_accepted().await?;
        self.blobs.check_place(0).await?;

        let barriers = &self.blobs.barriers;
        let freshness = Freshness::latest();
        barriers
            .before_read(&freshness, Resource::Bucket(&object.bucket))
            .await?;
        let bucket = self.buckets.find(&freshness, &object.bucket).await?;
        // The incarnation distinguishes the bucket from a later one of the same name.
        let incarnation = self.buckets.incarnation(&bucket).await?;

        let is_ordered = barriers.is_strong(Resource::Bucket(&object.bucket))?;
        let id = self.blobs.blocks.new_upload_id(is_ordered)?;
        let permit = self.take_permit(client)?;

        // This reservation is only a check. If the bucket has no room for another object, the
        // client should learn that before it sends the parts.
        let quotas = &self.blobs.quotas;
        drop(quotas.reserve(quotas.demand_of(&object)).await?);

        let cost = record_cost(&media_type, Some(&object));
        let demand = Demand::new(&object.bucket, Destination::Upload(id), cost);
        let encryption = &self.blobs.encryption;
        let keyring = encryption
            .plan_object(&object, asks_for_encryption)?
            .keyring;
        object.validate().map_err(Error::Object)?;
        let mut upload = Upload {
            id,
            object,
            media_type,
            checksum,
            incarnation,
            charged_to: permits::charged_key(client),
            encrypted: None,
        };
        if let Some(keyring) = &keyring {
            keyring.encrypt_upload(&mut upload)?;
        }
        let record = id.record(self.buckets.owner);
        let write = Write::new(Some(record), Change::Begin(upload.into()));
        let _permit = self.permits.keep(id, permit);
        if let Err(error) = self.write_record(author, demand, write, None).await {
            self.permits.release(id);
            return Err(error);
        }

        // Other nodes find an ordered upload through the log. Any other upload must reach them
        // before the client sends its parts.
        if !id.is_ordered() {
            self.blobs.make_visible(record).await;
        }
        Ok((id, keyring.is_some()))
    }

    /// Finds the open upload that a request names. Another node may have closed it a moment ago.
    pub async fn find(&self, request: NamedUpload<'_>) -> Result<Upload, Error> {
        let result = self.find_locally(request);
        // The upload may have begun at another node, and not have arrived here yet.
        if matches!(result, Err(Error::UnknownUpload)) && self.catch_up(request).await? {
            return self.find_locally(request);
        }
        result
    }

    /// Finds the open upload that a request names, in this node's records and without a read
    /// barrier. An author without the write right finds only its own uploads.
    fn find_locally(&self, request: NamedUpload<'_>) -> Result<Upload, Error> {
        let upload = self.find_stored(request)?;
        self.blobs.encryption.decrypt_upload(upload)
    }

    /// Like [`Self::find_locally`], but needs no key, and leaves the headers encrypted.
    fn find_stored(&self, request: NamedUpload<'_>) -> Result<Upload, Error> {
        let id = parse_id(request.id)?;
        if !self.may_change(id) {
            return Err(Error::UnknownUpload);
        }
        let (upload, _) = self.live_upload(id)?.ok_or(Error::UnknownUpload)?;
        let has_same_path =
            upload.object.bucket == request.bucket && upload.object.key == request.key;
        if has_same_path && self.may_continue(request.author, &upload)? && self.is_open(&upload)? {
            Ok(upload)
        } else {
            Err(Error::UnknownUpload)
        }
    }

    /// Waits until this node has all writes that concern the upload (a read barrier), if the log
    /// orders the upload or its bucket is strong. Returns whether it waited.
    async fn catch_up(&self, request: NamedUpload<'_>) -> Result<bool, Error> {
        let barriers = &self.blobs.barriers;
        let needs_barrier = parse_id(request.id)?.is_ordered()
            || barriers.is_strong(Resource::Bucket(request.bucket))?;
        if needs_barrier {
            barriers.pass().await?;
        }
        Ok(needs_barrier)
    }

    /// Returns where the part with that number is written, and the quota that its record needs
    /// before any bytes have arrived.
    pub fn target_of(&self, upload: &Upload, number: u16) -> (Target, Demand) {
        let blob = upload.id.part(self.buckets.owner, number);
        let target = Target {
            blob: Some(blob),
            is_ordered: upload.id.is_ordered(),
            copies: None,
        };
        (target, Demand::of_part(&upload.object.bucket, blob, 0))
    }

    /// Stores the received `content` as the part with that number, replacing any earlier one. The
    /// write continues if the client disconnects.
    pub async fn add_part(
        &self,
        author: &Principal,
        upload: &Upload,
        number: u16,
        content: Kept,
        digests: Digests,
    ) -> Result<(), Error> {
        let (write, demand) = self.prepare_part(upload, number, &content, digests)?;

        let uploads = self.clone();
        let author = author.clone();
        let upload = upload.clone();
        let task = self.blobs.tasks.spawn(async move {
            let _lock = uploads.lock_of(upload.id).read_owned().await;
            uploads.check_open(&upload)?;
            uploads
                .write_record(&author, demand, write, Some(content))
                .await?;
            // Another node may have closed an ordered upload meanwhile. The sweep then removes this
            // part.
            uploads.check_open(&upload)
        });
        task.await.map_err(|_| Error::Stopped)?
    }

    /// Builds the write of a part's record, and returns it with the quota that it needs.
    fn prepare_part(
        &self,
        upload: &Upload,
        number: u16,
        content: &Kept,
        digests: Digests,
    ) -> Result<(Write, Demand), Error> {
        let Object { bucket, key, .. } = &upload.object;
        let blob = upload.id.part(self.buckets.owner, number);
        let part = UploadPart {
            upload: upload.id,
            number,
            target: self.buckets.id(bucket, key),
            multipart: Some(ClientPart {
                bucket: bucket.clone(),
                digests,
            }),
        };

        let payload = content.describe(String::new(), PayloadKind::Part(part.into()));
        let write = Write {
            sources: content.sources(),
            ..Write::new(Some(blob), Change::Put(payload))
        };
        Ok((write, Demand::of_part(bucket, blob, content.extent.size)))
    }

    /// Writes the record of an upload or a part if the quotas allow it, and waits for its second
    /// copy. The write continues if the client disconnects.
    async fn write_record(
        &self,
        author: &Principal,
        demand: Demand,
        write: Write,
        content: Option<Kept>,
    ) -> Result<(), Error> {
        let cost = demand.bytes();
        let reservation = self.blobs.quotas.reserve(demand).await?;
        self.blobs.quotas.charge(author, cost).await?;

        let blobs = Arc::clone(&self.blobs);
        let author = author.clone();
        let task = self.blobs.tasks.spawn(async move {
            let generation = content.as_ref().and_then(Kept::generation);
            let written = blobs.write(&author, write, generation).await?;
            // From now on the record counts towards the quota and keeps the blocks.
            drop(reservation);
            if let Some(mut content) = content {
                content.on_written(&written).await;
            }
            blobs
                .await_second_copy(written, usize::MAX, &WriteOptions::default())
                .await?;
            Ok(())
        });
        task.await.map_err(|_| Error::Stopped)?
    }

    /// Lists at most `limit` parts of an upload whose numbers are above `after`, in order. No
    /// acknowledged part is missing.
    pub async fn parts(
        &self,
        request: NamedUpload<'_>,
        after: u16,
        limit: usize,
    ) -> Result<Vec<StoredPart>, Error> {
        self.catch_up(request).await?;
        let upload = self.find_locally(request)?;
        self.local_parts(upload.id, after, limit)
    }

    /// Lists at most `limit` parts whose numbers are above `after`, from this node's records and
    /// without a read barrier.
    fn local_parts(
        &self,
        id: UploadId,
        after: u16,
        limit: usize,
    ) -> Result<Vec<StoredPart>, Error> {
        let records = self.store.parts(self.buckets.owner, id, after, limit)?;
        let mut parts = Vec::with_capacity(records.len());
        for (blob, version) in &records {
            if let Some(payload) = version.content.payload() {
                let payload = self.blobs.encryption.decrypt(*blob, payload)?;
                parts.extend(StoredPart::from_version(version, &payload));
            }
        }
        Ok(parts)
    }

    /// Removes an upload and its parts. The removal continues if the client disconnects.
    pub async fn abort(&self, request: NamedUpload<'_>) -> Result<(), Error> {
        let lock = self.lock_of(parse_id(request.id)?).write_owned().await;
        self.catch_up(request).await?;
        let id = self.find_stored(request)?.id;

        let uploads = self.clone();
        let task = self.blobs.tasks.spawn(async move {
            let _lock = lock;
            uploads.close(id).await?;
            uploads.remove_parts(id).await;
            Ok(())
        });
        task.await.map_err(|_| Error::Stopped)?
    }

    /// Deletes the record of an upload, so that it can no longer be completed. Succeeds if the
    /// record is already gone.
    async fn close(&self, id: UploadId) -> Result<(), Error> {
        let record = id.record(self.buckets.owner);
        let delete = Write::new(Some(record), Change::Delete);
        match self.blobs.write(&Principal::ADMIN, delete, None).await {
            Ok(_) | Err(Error::Deleted(_) | Error::UnknownBlob) => self.on_closed(id).await,
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Releases the permit of an upload whose record was deleted. If the upload is plain, also
    /// waits until the other nodes have heard of the deletion.
    async fn on_closed(&self, id: UploadId) {
        self.permits.release(id);
        if !id.is_ordered() {
            self.blobs.make_visible(id.record(self.buckets.owner)).await;
        }
    }

    /// Removes the parts of a closed upload. If that fails, the background sweep removes them
    /// later.
    async fn remove_parts(&self, id: UploadId) {
        if let Err(error) = self.blobs.blocks.remove_parts(id).await {
            tracing::debug!(
                upload = %id,
                ?error,
                "cannot remove the parts of a multipart upload yet"
            );
        }
    }

    /// Returns the lock of an upload, creating it if no other request uses it. Also forgets the
    /// locks that are no longer used.
    fn lock_of(&self, id: UploadId) -> Arc<RwLock<()>> {
        let mut locks = self.locks.lock();
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = locks.get(&id).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(id, Arc::downgrade(&lock));
        lock
    }

    /// Returns whether this node may write the records of an upload: the upload is ordered, or
    /// began at this node.
    fn may_change(&self, id: UploadId) -> bool {
        id.is_ordered() || id.node == self.store.identity().id
    }

    /// Returns whether the node where an upload began is forgotten or unknown, so that it will not
    /// return.
    async fn has_lost_its_node(&self, id: UploadId) -> Result<bool, Error> {
        let is_lost = self.blobs.driver.look(move |node, _| {
            if id.node == node.id() {
                return false;
            }
            let member = node.membership().member(id.node);
            member.is_none_or(|member| member.state == MemberState::Forgotten)
        });
        Ok(is_lost.await?)
    }

    /// Returns all uploads whose records are live, each with the version of its record.
    fn live_uploads(&self) -> Result<Vec<(Upload, Version)>, Error> {
        let mut uploads = Vec::new();
        for id in self.store.unfinished_uploads(self.buckets.owner)? {
            if let Some(upload) = self.live_upload(id)? {
                uploads.push(upload);
            }
        }
        Ok(uploads)
    }

    /// Returns the upload with that id and the version of its record, or `None` if the record is
    /// unknown or deleted.
    fn live_upload(&self, id: UploadId) -> Result<Option<(Upload, Version)>, Error> {
        if let Some(record) = self.store.blob(id.record(self.buckets.owner))?
            && let Some(winner) = record.winner()
            && let Some(upload) = winner.content.upload()
        {
            return Ok(Some((upload.clone(), winner.clone())));
        }
        Ok(None)
    }

    /// Returns whether an upload whose record is live can still be completed: its bucket has not
    /// been removed or recreated, and the upload has not become an object.
    fn is_open(&self, upload: &Upload) -> Result<bool, Error> {
        let Object { bucket, key, .. } = &upload.object;
        let has_same_bucket = self
            .buckets
            .bucket(bucket)?
            .is_some_and(|bucket| bucket.incarnation == Some(upload.incarnation));

        // Gossip may bring the object before the tombstone of its upload.
        let object_record = self
            .store
            .blob(self.buckets.id(bucket, key))?
            .unwrap_or_default();
        let is_completed = object_record
            .payloads()
            .filter_map(Payload::upload)
            .any(|id| id == upload.id);
        Ok(has_same_bucket && !is_completed)
    }

    /// Fails with [`Error::UnknownUpload`] if the upload has been closed since it was found.
    fn check_open(&self, upload: &Upload) -> Result<(), Error> {
        if self.live_upload(upload.id)?.is_some() && self.is_open(upload)? {
            Ok(())
        } else {
            Err(Error::UnknownUpload)
        }
    }
}
