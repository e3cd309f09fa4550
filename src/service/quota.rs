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

use gossip_cdn_protocol::model::blocks::upload::UploadId;
use gossip_cdn_protocol::model::grant::KeyId;
use gossip_cdn_protocol::model::grant::ledger::{LedgerChange, LedgerEntry, LedgerError};
use gossip_cdn_protocol::model::object::Object;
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
const SMALL: u64 = 64 << 10;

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
pub(crate) struct Reservation(Arc<Mutex<Vec<Arc<Demand>>>>, Arc<Demand>);

/// Counts the bytes of a request body, and stops the upload when it exceeds what was left of a
/// quota at its start.
pub struct UploadMeter {
    /// The bytes that the tightest quota still allows, and that quota.
    left: Option<(u64, Limit)>,
}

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

    /// The demand of an object before any of its content has arrived.
    pub fn demand_of(&self, object: &Object) -> Demand {
        let destination =
            Destination::Object(BlobId::of_key(self.owner, &object.bucket, &object.key));
        Demand::new(&object.bucket, destination, record_cost("", Some(object)))
    }

    /// Starts to count an upload, or refuses it if its announced length exceeds a quota. `demand`
    /// returns what the upload needs besides its content, if it goes into a bucket.
    pub async fn meter(
        &self,
        author: &Principal,
        announced: Option<u64>,
        demand: impl FnOnce() -> Option<Demand>,
    ) -> Result<UploadMeter, Error> {
        if announced.is_some_and(|length| length <= SMALL) {
            return Ok(UploadMeter { left: None });
        }
        let mut limits = Vec::new();
        if let Some(key) = limited_key(author) {
            let access = self.driver.access()?;
            let left = access
                .ledger()
                .entry(key)
                .map_or(Some(0), LedgerEntry::bytes_left);
            limits
                .extend(left.map(|left| (left.saturating_sub(RECORD_OVERHEAD), Limit::Key(left))));
        }
        if let Some(demand) = demand() {
            limits.extend(
                self.check_latest(&demand.bucket, || self.room_for(&demand, announced))
                    .await?,
            );
        }
        match limits.into_iter().min_by_key(|(left, _)| *left) {
            Some((left, limit)) if announced > Some(left) => Err(limit.into()),
            left => Ok(UploadMeter { left }),
        }
    }

    /// The bytes that the bucket's quota leaves for the content of a write, and that quota.
    fn room_for(
        &self,
        demand: &Demand,
        announced: Option<u64>,
    ) -> Result<Option<(u64, Limit)>, Error> {
        let bucket = Bucket::read(&self.store, self.owner, &demand.bucket)?;
        let Some(Bucket { config, .. }) = bucket.filter(|bucket| bucket.config.has_quota()) else {
            return Ok(None);
        };
        let usage = self.usage_after(&self.reserved.lock(), demand, &config)?;
        match config
            .max_bytes
            .map(|most| (most.saturating_sub(usage.bytes), Limit::Bytes(most)))
        {
            Some((left, limit)) if announced > Some(left) => Err(limit.into()),
            room => Ok(room),
        }
    }

    /// Runs a check of a bucket, and runs it again after a barrier if it refuses a write into a
    /// strong bucket.
    async fn check_latest<T>(
        &self,
        bucket: &str,
        check: impl Fn() -> Result<T, Error>,
    ) -> Result<T, Error> {
        let result = check();
        if matches!(result, Err(Error::Quota(..) | Error::UnknownBucket))
            && self.barriers.is_strong(Resource::Bucket(bucket))?
        {
            Box::pin(self.barriers.pass()).await?;
            return check();
        }
        result
    }

    /// Deducts the cost of a write from the quota of its author's key. Deducts nothing if too
    /// little is left.
    pub async fn charge(&self, author: &Principal, cost: u64) -> Result<(), Error> {
        let Some(key) = limited_key(author) else {
            return Ok(());
        };
        Ok(self
            .driver
            .change_ledger(LedgerChange::Charge(key, cost))
            .await??)
    }

    /// Reserves the space for a new version of a blob, if the blob is an object in a bucket that
    /// has a quota.
    pub(crate) async fn reserve_version(
        &self,
        blob: BlobId,
        payload: &Payload,
        completes: Option<UploadId>,
    ) -> Result<Option<Reservation>, Error> {
        // The core refuses a write into another owner's bucket.
        let Some(object) = payload
            .object()
            .filter(|_| blob.owner() == Some(self.owner))
        else {
            return Ok(None);
        };
        self.reserve(Demand {
            completes,
            ..Demand::new(
                &object.bucket,
                Destination::Object(blob),
                version_cost(payload),
            )
        })
        .await
    }

    /// Reserves space, if the bucket has a quota. Hold the result until the write has succeeded or
    /// failed. Fails if the bucket does not exist.
    pub(crate) async fn reserve(&self, demand: Demand) -> Result<Option<Reservation>, Error> {
        let demand = Arc::new(demand);
        self.check_latest(&demand.bucket, || self.reserve_now(&demand))
            .await
    }

    fn reserve_now(&self, demand: &Arc<Demand>) -> Result<Option<Reservation>, Error> {
        // A client may have removed the bucket while the bytes arrived.
        let Bucket { config, .. } =
            Bucket::read(&self.store, self.owner, &demand.bucket)?.ok_or(Error::UnknownBucket)?;
        if !config.has_quota() {
            return Ok(None);
        }
        let mut reserved = self.reserved.lock();
        // Far from the quota, it is enough to assume that no write replaces anything. That reads no
        // record.
        let (mut most, _) = self.store.occupancy(self.owner, &demand.bucket, &[])?;
        for running in demand.with_rivals(&reserved) {
            most = BucketUsage {
                objects: most.objects.saturating_add(1),
                bytes: most.bytes.saturating_add(running.bytes),
            };
        }
        if exceeded(&config, most, true).is_some() {
            self.usage_after(&reserved, demand, &config)?;
        }
        reserved.push(Arc::clone(demand));
        Ok(Some(Reservation(
            Arc::clone(&self.reserved),
            Arc::clone(demand),
        )))
    }

    /// The most that the bucket can hold after `demand`, however the running writes end. Fails if
    /// that is too much.
    ///
    /// A running write counts only by how much it exceeds the present content of its destination.
    /// So it is not counted twice once it is committed, and it counts in full if that content is
    /// deleted meanwhile.
    fn usage_after(
        &self,
        reserved: &[Arc<Demand>],
        demand: &Demand,
        config: &BucketConfig,
    ) -> Result<BucketUsage, Error> {
        let mut running: Vec<&Demand> = demand.with_rivals(reserved).collect();
        let replaced = running.iter().flat_map(|running| {
            running
                .completes
                .map(Destination::Upload)
                .into_iter()
                .chain([running.destination])
        });
        let destinations: Vec<Destination> = replaced.collect();
        let (mut usage, held) = self
            .store
            .occupancy(self.owner, &demand.bucket, &destinations)?;
        let held: BTreeMap<Destination, BucketUsage> = destinations.into_iter().zip(held).collect();
        let held_in =
            |destination: Destination| held.get(&destination).copied().unwrap_or_default();
        let parts_of = |running: &Demand| {
            running
                .completes
                .map_or(0, |upload| held_in(Destination::Upload(upload)).bytes)
        };
        let is_new_object = |destination: Destination| {
            matches!(destination, Destination::Object(_)) && held_in(destination).objects == 0
        };
        running.sort_unstable_by_key(|running| running.destination);
        for writes in running.chunk_by(|one, other| one.destination == other.destination) {
            let destination = writes[0].destination;
            let largest = writes
                .iter()
                .map(|write| write.bytes.saturating_sub(parts_of(write)))
                .max()
                .unwrap_or(0);
            // The other writes may still fail, so the space that they would free is not available
            // yet.
            let after = if destination == demand.destination {
                largest
            } else {
                largest.max(held_in(destination).bytes)
            };
            usage.bytes = usage
                .bytes
                .saturating_sub(held_in(destination).bytes)
                .saturating_add(after);
            usage.objects = usage
                .objects
                .saturating_add(is_new_object(destination).into());
        }
        exceeded(config, usage, is_new_object(demand.destination))
            .map_or(Ok(usage), |limit| Err(limit.into()))
    }
}

impl Demand {
    /// The demand of a part of a multipart upload that has `size` bytes.
    pub fn of_part(bucket: &str, part: BlobId, size: u64) -> Self {
        Self::new(
            bucket,
            Destination::Part(part),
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

    /// This demand, and the reserved ones in the same bucket.
    fn with_rivals<'a>(&'a self, reserved: &'a [Arc<Self>]) -> impl Iterator<Item = &'a Self> {
        reserved
            .iter()
            .map(|other| &**other)
            .filter(|other| other.bucket == self.bucket)
            .chain([self])
    }
}

impl UploadMeter {
    /// Starts to count an upload by a link that has so many bytes left, or refuses it by its
    /// announced length.
    pub(crate) fn of_link(left: u64, announced: Option<u64>) -> Result<Self, Error> {
        if announced > Some(left) {
            Err(Limit::Link(left).into())
        } else {
            Ok(Self {
                left: Some((left, Limit::Link(left))),
            })
        }
    }

    /// Counts a chunk and passes it on.
    pub fn take<B: AsRef<[u8]>>(&mut self, chunk: B) -> Result<B, Error> {
        if let Some((left, limit)) = &mut self.left {
            *left = left
                .checked_sub(chunk.as_ref().len() as u64)
                .ok_or(*limit)?;
        }
        Ok(chunk)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.0.lock().retain(|demand| !Arc::ptr_eq(demand, &self.1));
    }
}

impl From<Limit> for Error {
    fn from(limit: Limit) -> Self {
        let full = |most: u64, unit: &str| {
            let quota = counted(most, unit);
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
            Limit::Bytes(most) => full(most, "byte"),
            Limit::Objects(most) => full(most, "object"),
        }
    }
}

/// The quota that this usage exceeds. The number of objects matters only to a write that adds one.
fn exceeded(config: &BucketConfig, usage: BucketUsage, adds_object: bool) -> Option<Limit> {
    let objects = config
        .max_objects
        .filter(|most| adds_object && usage.objects > *most)
        .map(Limit::Objects);
    objects.or(config
        .max_bytes
        .filter(|most| usage.bytes > *most)
        .map(Limit::Bytes))
}

/// The author's key, if it has a quota.
pub(crate) fn limited_key(author: &Principal) -> Option<KeyId> {
    author
        .issued_key()
        .filter(|key| key.bytes.is_some())
        .map(|key| key.id)
}
