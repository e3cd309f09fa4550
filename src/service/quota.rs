//! Enforces quotas: how much a bucket may hold, and how many bytes an issued key may write in
//! total.
//!
//! A write costs the bytes of its content and of its record ([`version_cost`]), so an empty object
//! is not free. The quota of a bucket limits what the bucket holds now, and a delete makes room.
//! The quota of a key is never refunded.
//!
//! 1. An [`UploadMeter`] refuses a large upload early: by its announced length, or while its body
//!    arrives.
//! 2. The exact check comes just before a write. A write into a bucket holds a reservation until
//!    the store counts it, so the concurrent writes at one node cannot exceed a quota together.
//! 3. Nodes do not coordinate. A node learns of the writes at other nodes by gossip, so writes at
//!    several nodes can exceed a quota by what those nodes accept in the meantime.
//! 4. A strong bucket refuses a write only after a read barrier, because another node may have made
//!    room.

use std::collections::BTreeMap;
use std::sync::Arc;

use gossip_cdn_protocol::model::grant::KeyId;
use gossip_cdn_protocol::model::grant::ledger::{LedgerChange, LedgerError};
use gossip_cdn_protocol::model::object::upload_id::UploadId;
use gossip_cdn_protocol::model::object::{Object, Tags};
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::{BlobId, Payload};
use gossip_cdn_runtime::driver::Handle;
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::size::Rounded;
use gossip_cdn_store::{
    BucketUsage, Destination, RECORD_OVERHEAD, Store, record_cost, version_cost,
};
use parking_lot::Mutex;

use crate::Error;
use crate::auth::{Principal, Resource};
use crate::barriers::Barriers;
use crate::buckets::{Bucket, BucketConfig};

/// An upload that announces at most this many bytes gets only the exact check. Receiving it costs
/// little.
const SMALL_UPLOAD: u64 = 64 << 10;

/// The quotas of the buckets and keys of this node's owner.
#[derive(Clone)]
pub struct Quotas {
    store: Store,
    driver: Handle,
    barriers: Barriers,
    owner: OwnerId,
    /// The running writes into buckets that have a quota: at most one for each request in flight.
    reserved: Arc<Mutex<Vec<Arc<Demand>>>>,
}

/// The space that a write needs in a bucket.
#[derive(Debug)]
pub struct Demand {
    bucket: String,
    /// The place whose content the write replaces.
    destination: Destination,
    bytes: u64,
    /// The multipart upload that the write completes. Its parts stop counting when the write
    /// succeeds.
    completes: Option<UploadId>,
}

/// Holds the space for a write until it is dropped.
pub(crate) struct Reservation {
    /// The list of all running writes, from which `demand` is removed on drop.
    reserved: Arc<Mutex<Vec<Arc<Demand>>>>,
    demand: Arc<Demand>,
}

/// Counts the bytes of a request body, and stops the upload when it exceeds what was left of a
/// quota at its start.
pub struct UploadMeter {
    /// What the tightest quota still allows; `None` if the upload is not metered.
    headroom: Option<Headroom>,
}

/// The bytes of content that a quota still allows.
#[derive(Clone, Copy)]
struct Headroom {
    bytes: u64,
    /// The quota, for the error.
    limit: Limit,
}

/// What the destinations of some writes hold at present.
struct Occupancy(BTreeMap<Destination, BucketUsage>);

/// A quota that a write can exceed.
#[derive(Clone, Copy)]
pub(crate) enum Limit {
    /// The shared link has this many bytes left.
    Link(u64),
    /// The key has this many bytes left.
    Key(u64),
    /// The bucket may hold this many bytes.
    Bytes(u64),
    /// The bucket may hold this many objects.
    Objects(u64),
}

impl Quotas {
    pub(crate) fn new(store: Store, driver: Handle, barriers: Barriers) -> Self {
        Self {
            owner: store.identity().owner(),
            store,
            driver,
            barriers,
            reserved: Arc::default(),
        }
    }

    /// Returns the space that an object needs before any of its content has arrived.
    pub fn demand_of(&self, object: &Object) -> Demand {
        let destination =
            Destination::Object(BlobId::of_key(self.owner, &object.bucket, &object.key));
        Demand::new(&object.bucket, destination, record_cost("", Some(object)))
    }

    /// Returns a meter for the body of an upload, or refuses the upload if its `announced` length
    /// exceeds a quota. If the upload goes into a bucket, `demand` returns the space that it needs
    /// there besides its content.
    pub async fn meter(
        &self,
        author: &Principal,
        announced: Option<u64>,
        demand: impl FnOnce() -> Option<Demand>,
    ) -> Result<UploadMeter, Error> {
        // Receiving a small upload costs little, so it is checked only when it is written.
        if announced.is_some_and(|length| length <= SMALL_UPLOAD) {
            return Ok(UploadMeter { headroom: None });
        }

        let of_key = self.key_headroom(author)?;
        let of_bucket = match demand() {
            Some(demand) => {
                self.check_with_barrier(&demand.bucket, || self.bucket_headroom(&demand, announced))
                    .await?
            }
            None => None,
        };

        let headrooms = [of_key, of_bucket].into_iter().flatten();
        let tightest = headrooms.min_by_key(|headroom| headroom.bytes);
        if let Some(headroom) = tightest {
            headroom.check(announced)?;
        }
        Ok(UploadMeter { headroom: tightest })
    }

    /// Returns what the quota of the author's key leaves for the content of a write, or `None` if
    /// the key has no quota.
    fn key_headroom(&self, author: &Principal) -> Result<Option<Headroom>, Error> {
        let Some(key) = limited_key(author) else {
            return Ok(None);
        };
        let access = self.driver.access()?;
        let bytes_left = match access.ledger().entry(key) {
            Ok(entry) => entry.bytes_left(),
            // An unknown or revoked key may write nothing.
            Err(_) => Some(0),
        };
        Ok(bytes_left.map(|left| Headroom {
            bytes: left.saturating_sub(RECORD_OVERHEAD),
            limit: Limit::Key(left),
        }))
    }

    /// Returns what the bucket's quota leaves for the content of a write, or `None` if the bucket
    /// does not limit its bytes. Fails if the write or its `announced` length does not fit.
    fn bucket_headroom(
        &self,
        demand: &Demand,
        announced: Option<u64>,
    ) -> Result<Option<Headroom>, Error> {
        let Some(Bucket { config, .. }) = Bucket::read(&self.store, self.owner, &demand.bucket)?
        else {
            return Ok(None);
        };
        if !config.has_quota() {
            return Ok(None);
        }
        let usage = self.checked_usage_after(&self.reserved.lock(), demand, &config)?;
        let Some(max_bytes) = config.max_bytes else {
            return Ok(None);
        };
        let headroom = Headroom {
            bytes: max_bytes.saturating_sub(usage.bytes),
            limit: Limit::Bytes(max_bytes),
        };
        headroom.check(announced)?;
        Ok(Some(headroom))
    }

    /// Runs `check`. If it refuses a write into a strong bucket, passes a read barrier and runs it
    /// again, because another node may have just made room or created the bucket.
    async fn check_with_barrier<T>(
        &self,
        bucket: &str,
        check: impl Fn() -> Result<T, Error>,
    ) -> Result<T, Error> {
        let result = check();
        let is_refused = matches!(result, Err(Error::Quota(..) | Error::UnknownBucket));
        if is_refused && self.barriers.is_strong(Resource::Bucket(bucket))? {
            Box::pin(self.barriers.pass()).await?;
            return check();
        }
        result
    }

    /// Deducts the cost of a write from the quota of its author's key. If too little is left, fails
    /// and deducts nothing.
    pub async fn charge(&self, author: &Principal, cost: u64) -> Result<(), Error> {
        let Some(key) = limited_key(author) else {
            return Ok(());
        };
        let change = LedgerChange::Charge(key, cost);
        Ok(self.driver.change_ledger(change).await??)
    }

    /// Reserves the space for a new version of a blob, if the blob is an object in a bucket that
    /// has a quota. `completes` is the multipart upload that the write completes, if any.
    pub(crate) async fn reserve_version(
        &self,
        blob: BlobId,
        payload: &Payload,
        completes: Option<UploadId>,
    ) -> Result<Option<Reservation>, Error> {
        let Some(object) = payload.object() else {
            return Ok(None);
        };
        // The core refuses a write into another owner's bucket.
        if blob.owner() != Some(self.owner) {
            return Ok(None);
        }
        let demand = Demand {
            bucket: object.bucket.clone(),
            destination: Destination::Object(blob),
            bytes: version_cost(payload),
            completes,
        };
        self.reserve(demand).await
    }

    /// Reserves the space that a stored `version` of the record `blob` needs once `tags` replace
    /// its present tags. Reserves nothing if the tags do not grow, or outside buckets.
    pub(crate) async fn reserve_tags(
        &self,
        blob: BlobId,
        version: &Payload,
        tags: &Tags,
    ) -> Result<Option<Reservation>, Error> {
        let Some(object) = version.object() else {
            return Ok(None);
        };
        if tags.size() <= object.tags.size() {
            return Ok(None);
        }
        let growth = tags.size() - object.tags.size();
        let bytes = version_cost(version).saturating_add(growth);
        let demand = Demand::new(&object.bucket, Destination::Record(blob), bytes);
        self.reserve(demand).await
    }

    /// Reserves space, if the bucket has a quota. Hold the result until the write has succeeded or
    /// failed. Fails if the bucket does not exist.
    pub(crate) async fn reserve(&self, demand: Demand) -> Result<Option<Reservation>, Error> {
        let demand = Arc::new(demand);
        self.check_with_barrier(&demand.bucket, || self.reserve_now(&demand))
            .await
    }

    /// Reserves space according to this node's present records, without a read barrier. Returns
    /// `None` if the bucket has no quota.
    fn reserve_now(&self, demand: &Arc<Demand>) -> Result<Option<Reservation>, Error> {
        // A client may have removed the bucket while the bytes arrived.
        let Bucket { config, .. } =
            Bucket::read(&self.store, self.owner, &demand.bucket)?.ok_or(Error::UnknownBucket)?;
        if !config.has_quota() {
            return Ok(None);
        }
        let mut reserved = self.reserved.lock();

        // First assume that every running write adds a new object. That estimate reads no record,
        // and the exact check is needed only if it exceeds the quota.
        let (mut estimate, _) = self.store.occupancy(self.owner, &demand.bucket, &[])?;
        for write in demand.with_others_in_bucket(&reserved) {
            estimate.objects = estimate.objects.saturating_add(1);
            estimate.bytes = estimate.bytes.saturating_add(write.bytes);
        }
        let is_near_quota =
            check_objects(&config, estimate).is_err() || check_bytes(&config, estimate).is_err();
        if is_near_quota {
            self.checked_usage_after(&reserved, demand, &config)?;
        }

        reserved.push(Arc::clone(demand));
        Ok(Some(Reservation {
            reserved: Arc::clone(&self.reserved),
            demand: Arc::clone(demand),
        }))
    }

    /// Returns the highest usage that the bucket can have after `demand`, whichever of the
    /// `reserved` writes succeed. Fails if that exceeds a quota.
    ///
    /// A running write counts only by how much it exceeds the present content of its destination.
    /// So it is not counted twice once it is committed, and it counts in full if that content is
    /// deleted meanwhile.
    ///
    /// `demand` is the space that a new write needs, and `reserved` that of the writes in progress.
    /// A destination is the object, upload or part that a write replaces.
    fn checked_usage_after(
        &self,
        reserved: &[Arc<Demand>],
        demand: &Demand,
        config: &BucketConfig,
    ) -> Result<BucketUsage, Error> {
        let mut writes: Vec<&Demand> = demand.with_others_in_bucket(reserved).collect();
        let (mut usage, occupancy) = self.read_occupancy(&demand.bucket, &writes)?;

        // Of several writes to one destination only one remains, so the largest counts.
        writes.sort_unstable_by_key(|write| write.destination);
        for competing in writes.chunk_by(|a, b| a.destination == b.destination) {
            let destination = competing[0].destination;
            let old_bytes = occupancy.at(destination).bytes;
            let mut new_bytes = competing
                .iter()
                .map(|write| occupancy.net_bytes(write))
                .max()
                .unwrap_or(0);
            // The other writes may still fail, so the space that they would free is not available
            // yet.
            if destination != demand.destination {
                new_bytes = new_bytes.max(old_bytes);
            }
            usage.bytes = usage
                .bytes
                .saturating_sub(old_bytes)
                .saturating_add(new_bytes);
            if occupancy.is_new_object(destination) {
                usage.objects = usage.objects.saturating_add(1);
            }
        }

        // The number of objects matters only to a write that adds one.
        if occupancy.is_new_object(demand.destination) {
            check_objects(config, usage)?;
        }
        check_bytes(config, usage)?;
        Ok(usage)
    }

    /// Reads the usage of a bucket and, as of the same moment, what the `writes` would replace in
    /// it.
    fn read_occupancy(
        &self,
        bucket: &str,
        writes: &[&Demand],
    ) -> Result<(BucketUsage, Occupancy), Error> {
        let mut destinations = Vec::new();
        for write in writes {
            if let Some(upload) = write.completes {
                destinations.push(Destination::Upload(upload));
            }
            destinations.push(write.destination);
        }
        let (total, usages) = self.store.occupancy(self.owner, bucket, &destinations)?;
        let by_destination = destinations.into_iter().zip(usages).collect();
        Ok((total, Occupancy(by_destination)))
    }
}

impl Occupancy {
    fn at(&self, destination: Destination) -> BucketUsage {
        self.0.get(&destination).copied().unwrap_or_default()
    }

    /// Returns whether a write to `destination` adds an object to the bucket.
    fn is_new_object(&self, destination: Destination) -> bool {
        matches!(destination, Destination::Object(_)) && self.at(destination).objects == 0
    }

    /// Returns the bytes of a write, less those of the multipart upload that it completes. That
    /// upload's parts already count, and stop counting when the write succeeds.
    fn net_bytes(&self, write: &Demand) -> u64 {
        let Some(upload) = write.completes else {
            return write.bytes;
        };
        let parts = self.at(Destination::Upload(upload));
        write.bytes.saturating_sub(parts.bytes)
    }
}

impl Headroom {
    /// Fails if the announced length of an upload does not fit.
    fn check(self, announced: Option<u64>) -> Result<(), Limit> {
        match announced {
            Some(length) if length > self.bytes => Err(self.limit),
            Some(_) | None => Ok(()),
        }
    }
}

impl Demand {
    /// Returns the space that a part of a multipart upload needs: its `size`, and its record.
    pub fn of_part(bucket: &str, part: BlobId, size: u64) -> Self {
        Self::new(
            bucket,
            Destination::Record(part),
            size.saturating_add(RECORD_OVERHEAD),
        )
    }

    pub(crate) fn new(bucket: &str, destination: Destination, bytes: u64) -> Self {
        Self {
            bucket: bucket.to_owned(),
            destination,
            bytes,
            completes: None,
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the space demands of all writes that compete for this bucket's quota: those among
    /// `reserved` that are in the same bucket, followed by this one.
    fn with_others_in_bucket<'a>(
        &'a self,
        reserved: &'a [Arc<Self>],
    ) -> impl Iterator<Item = &'a Self> {
        reserved
            .iter()
            .map(Arc::as_ref)
            .filter(|other| other.bucket == self.bucket)
            .chain([self])
    }
}

impl UploadMeter {
    /// Returns a meter for an upload through a shared link that has `bytes_left`. Fails if the
    /// `announced` length does not fit.
    pub(crate) fn of_link(bytes_left: u64, announced: Option<u64>) -> Result<Self, Error> {
        let headroom = Headroom {
            bytes: bytes_left,
            limit: Limit::Link(bytes_left),
        };
        headroom.check(announced)?;
        Ok(Self {
            headroom: Some(headroom),
        })
    }

    /// Counts a chunk of the body, and returns it unchanged. Fails if it exceeds the quota.
    pub fn take<B: AsRef<[u8]>>(&mut self, chunk: B) -> Result<B, Error> {
        if let Some(headroom) = &mut self.headroom {
            let length = chunk.as_ref().len() as u64;
            headroom.bytes = headroom.bytes.checked_sub(length).ok_or(headroom.limit)?;
        }
        Ok(chunk)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.reserved
            .lock()
            .retain(|demand| !Arc::ptr_eq(demand, &self.demand));
    }
}

impl From<Limit> for Error {
    fn from(limit: Limit) -> Self {
        let bucket_full = |max: u64, unit: &str| {
            let quota = counted(max, unit);
            let sentence = format!(
                "This write would exceed the bucket's quota of {quota}; nothing was written. \
                 Delete some objects, or ask for a larger quota."
            );
            Self::Quota("bucket-quota", sentence)
        };
        match limit {
            Limit::Link(left) => Self::Quota(
                "link-quota",
                format!(
                    "This file does not fit: the link has {} left. Ask its sender for a new one.",
                    Rounded(left)
                ),
            ),
            Limit::Key(left) => LedgerError::Spent(left).into(),
            Limit::Bytes(max) => bucket_full(max, "byte"),
            Limit::Objects(max) => bucket_full(max, "object"),
        }
    }
}

/// Fails if `usage` has more objects than the bucket's quota allows.
fn check_objects(config: &BucketConfig, usage: BucketUsage) -> Result<(), Limit> {
    match config.max_objects {
        Some(max) if usage.objects > max => Err(Limit::Objects(max)),
        Some(_) | None => Ok(()),
    }
}

/// Fails if `usage` has more bytes than the bucket's quota allows.
fn check_bytes(config: &BucketConfig, usage: BucketUsage) -> Result<(), Limit> {
    match config.max_bytes {
        Some(max) if usage.bytes > max => Err(Limit::Bytes(max)),
        Some(_) | None => Ok(()),
    }
}

/// Returns the id of the author's issued key, if that key has a quota.
pub(crate) fn limited_key(author: &Principal) -> Option<KeyId> {
    author
        .issued_key()
        .filter(|key| key.bytes.is_some())
        .map(|key| key.id)
}
