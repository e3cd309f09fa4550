//! Starts, completes and aborts multipart uploads. An upload's parts are stored only on the node where the upload
//! began, and the upload id includes that node's id.
//!
//! 1. The parts are removed only after the object is durable. After a crash the client can complete the upload again.
//! 2. A completion continues if the client disconnects. If the client repeats the request, the second request waits for
//!    the running completion.
//! 3. Completion is idempotent. The object records the id of its upload, so a retry succeeds as long as that object is
//!    the current version of its key. The retry still waits for a second node to store a copy, because the first
//!    request may have ended before the copy was made.
//! 4. An unfinished upload and its parts count towards the quotas of the bucket and the key.
//! 5. Each unfinished upload holds a permit of the client that began it. The plan on disk names that client, so a
//!    restart does not reset its share.
//! 6. An upload ends with the bucket in which it began. It never completes into a later one of the same name.
//!
//! An upload that receives no part for a week is removed by [`crate::jobs`].

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::{fmt, io};

use gossip_cdn_platform::clock;
use gossip_cdn_protocol::io::Written;
use gossip_cdn_protocol::model::grant::IssuedKey;
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_protocol::model::object::checksum::{Algorithm, ChecksumType};
use gossip_cdn_protocol::model::version::PayloadKind;
use gossip_cdn_protocol::{NodeId, Payload, Stamp, WallTime};
use gossip_cdn_server::pool::{Client, Permit, Pool};
use gossip_cdn_server::tasks::Tasks;
use gossip_cdn_store::{ChargedKey, Destination, Digests, Multipart, PartWriter, Plan, Store};
use tokio::sync::{Mutex, OnceCell, OwnedMutexGuard};
use uuid::Uuid;

use crate::Error;
use crate::auth::{Principal, Resource};
use crate::barriers::Freshness;
use crate::blobs::{Arrived, Blobs, WriteOptions};
use crate::buckets::{Buckets, RequiredBucket};
use crate::quota::Demand;

/// Most unfinished uploads at one node. A guess: a list reads them all.
const MAX_UPLOADS: usize = 10_000;

/// The object that an upload has become.
#[derive(Debug)]
pub struct Completed {
    /// Its description.
    pub payload: Payload,
    /// On how many nodes it is known to be durable.
    pub copies: usize,
    /// The stamp of its upload.
    pub written: Stamp,
}

/// The name of an upload. It tells other nodes where its parts go.
#[derive(Debug, Clone, Copy)]
pub struct UploadId {
    /// A UUID of version 7, so that the uploads of a key are listed in the order in which they began.
    pub upload: Uuid,
    /// The node that stores its parts.
    pub node: NodeId,
}

impl UploadId {
    /// Parses an id that a client sent.
    pub fn read(text: &str) -> Result<Self, Error> {
        let id = text.split_once('.').and_then(|(upload, node)| Some(Self { upload: upload.parse().ok()?, node: node.parse().ok()? }));
        id.ok_or(Error::UnknownUpload)
    }
}

impl fmt::Display for UploadId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.upload, self.node)
    }
}

/// The multipart uploads of a node.
#[derive(Clone)]
pub struct MultipartUploads {
    pub(crate) store: Store,
    blobs: Blobs,
    buckets: Buckets,
    tasks: Tasks,
    /// The uploads that are being completed or aborted: at most one entry for each request in flight.
    locks: Arc<parking_lot::Mutex<BTreeMap<Uuid, Weak<Mutex<()>>>>>,
    pub(crate) pool: Pool,
    /// The permits of the unfinished uploads, once their plans have been read.
    permits: Arc<OnceCell<Permits>>,
}

type Permits = Arc<parking_lot::Mutex<BTreeMap<Uuid, Permit>>>;

impl MultipartUploads {
    pub(crate) fn new(store: Store, blobs: Blobs, buckets: Buckets, tasks: Tasks) -> Self {
        Self { store, blobs, buckets, tasks, locks: Arc::default(), pool: Pool::new(MAX_UPLOADS), permits: Arc::default() }
    }

    /// The unfinished uploads at this node whose keys are in that bucket and begin with `prefix`.
    pub async fn list(&self, bucket: &str, prefix: &str) -> Result<Vec<(UploadId, Plan)>, Error> {
        let node = self.store.identity().id;
        let mut uploads = Vec::new();
        for upload in self.store.multiparts().await.map_err(upload_error)? {
            // An upload may end meanwhile.
            let Ok(plan) = self.plan(&upload).await else { continue };
            if plan.object.bucket == bucket && plan.object.key.starts_with(prefix) {
                uploads.push((UploadId { upload: upload.id, node }, plan));
            }
        }
        Ok(uploads)
    }

    /// Begins an upload, durably. Fails if the network has no capacity, or the client has too many unfinished uploads.
    pub async fn begin(
        &self,
        author: &Principal,
        client: Client,
        object: Object,
        media_type: String,
        checksum: Option<(Algorithm, ChecksumType)>,
        begun: WallTime,
    ) -> Result<UploadId, Error> {
        let is_undated = self.blobs.driver.reached_time().is_none();
        self.blobs.check_accepted().await?;
        self.blobs.check_place(0).await?;
        let charged_to = match client {
            Client::Key(key) => Some(ChargedKey { key, is_presigned: false }),
            Client::Links(key) => Some(ChargedKey { key, is_presigned: true }),
            Client::Everybody | Client::Address(_) | Client::Node(_) => None,
        };
        let freshness = Freshness::latest();
        self.blobs.barriers.before_read(&freshness, Resource::Bucket(&object.bucket)).await?;
        let incarnation = self.buckets.incarnation(&self.buckets.find(&freshness, &object.bucket).await?).await?;
        let plan = Plan { object, media_type, begun, is_undated, charged_to, incarnation, checksum };
        let random: [u8; 10] = clock::random_bytes().map_err(Error::internal)?;
        let upload = uuid::Builder::from_unix_timestamp_millis(begun.0, &random).into_uuid();
        let permits = Arc::clone(self.permits().await.map_err(upload_error)?);
        let permit = self.pool.take(client, 1).ok_or_else(|| {
            let limit = format!("This client has used up its share of the node's limit of {MAX_UPLOADS} unfinished multipart uploads.");
            Error::Busy(1, format!("{limit} Complete or abort some."))
        })?;
        // If the bucket has no room for another object, the client should learn that before it sends the parts.
        drop(self.blobs.quotas.reserve(self.blobs.quotas.demand_of(&plan.object)).await?);
        let (demand, files) = (Demand::new(&plan.object.bucket, Destination::Upload(upload), plan.cost()), self.store.multipart(upload));
        let write = async move { files.begin(plan).await.map(|()| drop(permits.lock().insert(upload, permit))) };
        self.within_quotas(author, demand, write).await?;
        Ok(UploadId { upload, node: self.store.identity().id })
    }

    /// The permits of the unfinished uploads. The first call restores them from the plans on disk.
    pub(crate) async fn permits(&self) -> io::Result<&Permits> {
        let restore = || async {
            let mut permits = BTreeMap::new();
            for upload in self.store.multiparts().await? {
                let client = match upload.plan().await.ok().and_then(|plan| plan.charged_to) {
                    Some(ChargedKey { key, is_presigned: false }) => Client::Key(key),
                    Some(ChargedKey { key, is_presigned: true }) => Client::Links(key),
                    None => Client::Everybody,
                };
                permits.insert(upload.id, self.pool.restore(client, 1));
            }
            io::Result::Ok(Permits::new(permits.into()))
        };
        self.permits.get_or_try_init(restore).await
    }

    /// Removes an upload and its parts, and returns its permit, even if the client disconnects.
    pub(crate) async fn remove(&self, upload: &Multipart) -> io::Result<()> {
        let (uploads, upload) = (self.clone(), upload.clone());
        let work = self.tasks.spawn(async move {
            let (permits, removed) = (uploads.permits().await?, upload.remove().await);
            if removed.as_ref().err().is_none_or(|error| error.kind() == io::ErrorKind::NotFound) {
                permits.lock().remove(&upload.id);
            }
            removed
        });
        work.await.map_err(io::Error::other)?
    }

    /// Removes the parts of a published object, if they are there. If that fails, they expire later.
    async fn remove_completed(&self, upload: &Multipart) {
        if let Some(error) = self.remove(upload).await.err().filter(|error| error.kind() != io::ErrorKind::NotFound) {
            tracing::warn!(upload = %upload.id, "cannot remove the parts of a completed upload: {error}");
        }
    }

    /// Makes a received part of an upload into `bucket` durable. It replaces an earlier part with that number.
    pub async fn add_part(
        &self,
        author: &Principal,
        (bucket, upload): (&str, Uuid),
        part: Box<PartWriter>,
        written: WallTime,
        digests: Digests,
    ) -> Result<(), Error> {
        self.within_quotas(author, Demand::of_part(bucket, upload, part.number(), part.size()), part.finish(written, digests)).await
    }

    /// Runs a write if the quotas allow it. The space stays reserved until it ends, even if the client disconnects.
    async fn within_quotas(
        &self,
        author: &Principal,
        demand: Demand,
        write: impl Future<Output = io::Result<()>> + Send + 'static,
    ) -> Result<(), Error> {
        let (cost, space) = (demand.bytes(), self.blobs.quotas.reserve(demand).await?);
        self.blobs.quotas.charge(author, cost).await?;
        let writing = self.tasks.spawn(async move {
            let _space = space;
            write.await
        });
        writing.await.map_err(|_| Error::Stopped)?.map_err(|error| self.blobs.unless_offloading(upload_error(error), cost))
    }

    /// The plan of an upload. If its bucket has been removed, this removes the upload instead. This node knew the
    /// bucket when the upload began, so it needs no barrier to be sure.
    pub async fn plan(&self, upload: &Multipart) -> Result<Plan, Error> {
        let plan = upload.plan().await.map_err(upload_error)?;
        if self.buckets.bucket(&plan.object.bucket)?.is_some_and(|bucket| bucket.incarnation == Some(plan.incarnation)) {
            return Ok(plan);
        }
        self.remove(upload).await.map_err(upload_error)?;
        Err(Error::UnknownUpload)
    }

    /// The upload with that id, if it is for that key. An author without the write right finds only its own uploads.
    pub async fn find(&self, author: &Principal, id: &str, bucket: &str, key: &str) -> Result<(Multipart, Plan), Error> {
        let upload = self.store.multipart(UploadId::read(id)?.upload);
        let plan = self.plan(&upload).await?;
        let began = |issued: &IssuedKey| plan.charged_to.as_ref().is_some_and(|charged| charged.key == issued.id.0);
        let may_touch = author.issued_key().is_none_or(|issued| began(issued) || issued.scope.allows(Right::Write, bucket, key));
        if may_touch && plan.object.bucket == bucket && plan.object.key == key { Ok((upload, plan)) } else { Err(Error::UnknownUpload) }
    }

    /// Removes an upload and its parts.
    pub async fn abort(&self, author: &Principal, id: &str, bucket: &str, key: &str) -> Result<(), Error> {
        let (upload, _) = self.find(author, id, bucket, key).await?;
        let _lock = self.lock(upload.id).await;
        self.remove(&upload).await.map_err(upload_error)
    }

    /// Waits until no other request completes or aborts that upload.
    pub fn lock(&self, upload: Uuid) -> impl Future<Output = OwnedMutexGuard<()>> {
        let mut locks = self.locks.lock();
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = locks.get(&upload).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(upload, Arc::downgrade(&lock));
        lock.lock_owned()
    }

    /// The key's object, if an earlier request made it from that upload.
    pub async fn completed(&self, upload: Uuid, bucket: &str, key: &str) -> Result<Option<Completed>, Error> {
        let Some((written, payload)) = self.object_of(upload, bucket, key).await? else { return Ok(None) };
        let copies = self.buckets.confirm(bucket, key).await?;
        self.remove_completed(&self.store.multipart(upload)).await;
        Ok(Some(Completed { payload, copies, written }))
    }

    /// Whether the key's object was made from an upload that began at another node. If so, [`Self::completed`] works
    /// without that node.
    pub async fn is_completed(&self, upload: Uuid, bucket: &str, key: &str) -> Result<bool, Error> {
        Ok(self.object_of(upload, bucket, key).await?.is_some())
    }

    /// The key's object and the stamp of its upload, if it was made from that upload.
    async fn object_of(&self, upload: Uuid, bucket: &str, key: &str) -> Result<Option<(Stamp, Payload)>, Error> {
        self.blobs.barriers.before_read(&Freshness::latest(), Resource::Bucket(bucket)).await?;
        let Some((stamp, payload)) = self.buckets.object(bucket, key)? else { return Ok(None) };
        let written = payload.object().and_then(|object| object.written).unwrap_or(stamp);
        Ok((payload.upload() == Some(upload)).then_some((written, payload)))
    }

    /// Publishes the object of `size` bytes that `join` makes from the parts, and removes them. `lock` is the upload's.
    pub async fn complete(
        &self,
        client: Client,
        (upload, lock): (Multipart, OwnedMutexGuard<()>),
        size: u64,
        options: WriteOptions,
        join: impl Future<Output = Result<Arrived, Error>> + Send + 'static,
    ) -> Result<Completed, Error> {
        self.blobs.check_size(size)?;
        let joining = upload.begin_joining();
        let (permit, uploads) = (self.blobs.admit(client, size).await?, self.clone());
        let work = self.tasks.spawn(async move {
            let _held = (lock, permit, joining);
            let bucket = RequiredBucket::Incarnation(upload.plan().await.map_err(upload_error)?.incarnation);
            let mut arrived = join.await?;
            if let PayloadKind::Object(object) = &mut arrived.kind {
                Arc::make_mut(object).upload = Some(upload.id);
            }
            let Written { copies, version, payload, .. } = uploads.buckets.put(arrived, options, bucket).await?;
            uploads.remove_completed(&upload).await;
            let payload = payload.ok_or_else(|| Error::internal("a completed upload has no payload"))?;
            Ok(Completed { payload, copies, written: version.stamp })
        });
        work.await.map_err(|_| Error::Stopped)?
    }
}

/// Converts an error of the files of a multipart upload.
pub fn upload_error(error: io::Error) -> Error {
    if error.kind() == io::ErrorKind::NotFound {
        Error::UnknownUpload
    } else if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof) {
        Error::Part("An uploaded part is damaged, or was replaced during this request. Upload the parts again.".to_owned())
    } else {
        Error::of_disk(error)
    }
}
