//! Read barriers: makes a read in a strong bucket see every write that was acknowledged before it
//! began.
//!
//! Reads are always answered from the local store. A barrier waits until that store is up to date,
//! which takes a round trip to other voters and fails in a minority.
//!
//! 1. A read with credentials passes a barrier first, unless the client accepts a stale answer.
//!    Shared links and presigned URLs are credentials, and every client of an open node counts as
//!    having some.
//! 2. A read without credentials is answered at once. Only if it finds nothing, or is refused, does
//!    it try a barrier and look again. So the public link of a new object opens at every node, and
//!    still opens in a minority.
//! 3. A request passes one barrier, however many records it reads. Only a list may need more
//!    (`Barriers::list`).
//! 4. Loose blobs, eventual buckets and the buckets of other owners are read without a barrier.

use std::time::Duration;

use gossip_cdn_protocol::io::{Barrier, Unavailable};
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::writes::consistency;
use gossip_cdn_protocol::{BlobId, Record, StoreError};
use gossip_cdn_runtime::driver::Handle;
use gossip_cdn_store::Store;
use tokio::sync::OnceCell;

use crate::Error;
use crate::auth::{Identity, Principal, Resource};

/// How long a read without credentials waits for a barrier. A guess: more than a round trip between
/// continents.
const ANONYMOUS_TIMEOUT: Duration = Duration::from_secs(1);
/// How many times a page of a list is read if gossip keeps overtaking the log. The second try
/// normally succeeds.
const LIST_TRIES: usize = 10;

/// How fresh the reads of one request must be, and the barrier that it has tried.
#[derive(Debug)]
pub struct Freshness {
    level: Level,
    /// The result of the request's barrier: see [`Handle::barrier`].
    barrier: OnceCell<Result<u64, Unavailable>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Level {
    /// Passes a barrier before the first read.
    Latest,
    /// Tries a barrier only after a miss or a refusal, and ignores its failure.
    Anonymous,
    /// Never passes a barrier.
    Stale,
}

impl Freshness {
    /// Returns the freshness that a client gets unless it asks for less.
    pub fn of(principal: &Principal) -> Self {
        if matches!(
            principal.identity,
            Identity::Anonymous | Identity::Rejected(_)
        ) {
            Self::anonymous()
        } else {
            Self::latest()
        }
    }

    /// Returns the freshness of linearizable reads, which pass a barrier first.
    pub fn latest() -> Self {
        Self {
            level: Level::Latest,
            barrier: OnceCell::new(),
        }
    }

    /// Returns the freshness of local reads that try a barrier only after a miss.
    pub fn anonymous() -> Self {
        Self {
            level: Level::Anonymous,
            barrier: OnceCell::new(),
        }
    }

    /// Returns the freshness of local reads that never pass a barrier.
    pub fn stale() -> Self {
        Self {
            level: Level::Stale,
            barrier: OnceCell::new(),
        }
    }

    /// Returns whether the request has waited for a barrier, whatever came of it.
    pub fn has_tried_barrier(&self) -> bool {
        self.barrier.initialized()
    }

    /// Returns whether the request has passed a barrier. If so, waiting for gossip would bring it
    /// no further ordered write.
    pub fn has_passed_barrier(&self) -> bool {
        matches!(self.barrier.get(), Some(Ok(_)))
    }
}

/// The read barriers of a node.
#[derive(Clone)]
pub struct Barriers {
    store: Store,
    driver: Handle,
    /// This node's owner.
    owner: OwnerId,
}

impl Barriers {
    pub(crate) fn new(store: Store, driver: Handle) -> Self {
        let owner = store.identity().owner();
        Self {
            store,
            driver,
            owner,
        }
    }

    /// Returns whether the log orders the bucket settings of this node's owner. It does not for a
    /// guest, whose buckets are all eventual.
    pub fn orders_buckets(&self) -> bool {
        self.owner == OwnerId::FOUNDER
    }

    /// Returns whether the resource is a strong bucket or is in one, according to the local store.
    /// An unknown bucket counts as strong.
    pub fn is_strong(&self, resource: Resource<'_>) -> Result<bool, StoreError> {
        if !self.may_be_strong(resource) {
            return Ok(false);
        }
        let read_record = |blob| {
            self.store
                .blob(blob)
                .map(Option::<Record>::unwrap_or_default)
        };
        match resource {
            Resource::Blob(blob) => consistency::is_strong(self.owner, blob, None, read_record),
            Resource::Bucket(bucket)
            | Resource::PartOf(bucket)
            | Resource::Object(_, bucket, _)
            | Resource::Listing(_, bucket, _) => {
                let settings = read_record(BlobId::of_key(self.owner, bucket, ""))?;
                Ok(!consistency::is_eventual(&settings))
            }
            Resource::Node | Resource::Membership | Resource::Invitation | Resource::OwnerKey => {
                Ok(false)
            }
        }
    }

    /// Returns whether the resource could be in a strong bucket, judging only by its kind and its
    /// owner. Unlike [`Self::is_strong`], it reads no settings, so it reveals nothing about the
    /// resource.
    fn may_be_strong(&self, resource: Resource<'_>) -> bool {
        if !self.orders_buckets() {
            return false;
        }
        match resource {
            Resource::Blob(blob) => blob.is_of_key() && blob.owner() == Some(self.owner),
            Resource::Object(owner, ..) | Resource::Listing(owner, ..) => owner == self.owner,
            Resource::Bucket(_) | Resource::PartOf(_) => true,
            Resource::Node | Resource::Membership | Resource::Invitation | Resource::OwnerKey => {
                false
            }
        }
    }

    /// Waits until the local store is up to date (a read barrier), if the resource is in a strong
    /// bucket and the request needs the latest state. Returns true if the barrier has just passed,
    /// so that anything read earlier may be outdated.
    pub async fn before_read(
        &self,
        freshness: &Freshness,
        resource: Resource<'_>,
    ) -> Result<bool, Error> {
        let may_need_barrier = freshness.level == Level::Latest
            && !freshness.has_passed_barrier()
            && !self.driver.needs_no_barrier();
        if may_need_barrier && self.is_strong(resource)? {
            self.pass_once(freshness).await
        } else {
            Ok(false)
        }
    }

    /// Passes the request's barrier after a resource in a strong bucket was not found. Returns true
    /// if the barrier has just passed, so that the caller should look again.
    pub async fn after_miss(
        &self,
        freshness: &Freshness,
        resource: Resource<'_>,
    ) -> Result<bool, Error> {
        if self.is_strong(resource)? {
            self.pass_once(freshness).await
        } else {
            Ok(false)
        }
    }

    /// Waits until the local store is up to date (a read barrier), after access to the resource was
    /// refused. Returns true if the barrier has just passed, so that the caller should check again.
    ///
    /// This also waits if the bucket is eventual: it may have become public, or the record that
    /// links a GUID to its bucket may be on its way.
    pub(crate) async fn after_refusal(
        &self,
        freshness: &Freshness,
        resource: Resource<'_>,
    ) -> Result<bool, Error> {
        if self.may_be_strong(resource) {
            self.pass_once(freshness).await
        } else {
            Ok(false)
        }
    }

    /// Reads a page of a list with `read`, as fresh as the request needs. The list has the keys of
    /// `bucket`, or the buckets themselves if that is `None`. `read` must use one view of the
    /// store.
    ///
    /// Gossip may bring a version before the log has reached its slot, so that a page would show a
    /// write without an earlier one. If such an early version has arrived since the barrier, the
    /// barrier and the read are repeated.
    pub(crate) async fn list<T>(
        &self,
        freshness: &Freshness,
        bucket: Option<Resource<'_>>,
        read: impl Fn() -> Result<T, StoreError>,
    ) -> Result<T, Error> {
        if freshness.level != Level::Latest {
            return Ok(read()?);
        }
        let is_ordered = match bucket {
            Some(bucket) => self.is_strong(bucket)?,
            None => self.orders_buckets(),
        };
        if !is_ordered {
            return Ok(read()?);
        }

        let mut early_versions = self.barrier_of(freshness).await?;
        for _ in 0..LIST_TRIES {
            let page = read()?;
            if self.driver.early_versions() == early_versions {
                return Ok(page);
            }
            early_versions = self.driver.barrier(Barrier::List).await?;
        }
        Err(Unavailable::CatchingUp.into())
    }

    /// Waits until the store has the latest settings of the owner's buckets, and the latest objects
    /// of the strong ones.
    pub async fn pass(&self) -> Result<(), Error> {
        if self.orders_buckets() {
            self.driver.barrier(Barrier::Read).await?;
        }
        Ok(())
    }

    /// Waits until the local store is up to date (a read barrier), at most once for each request,
    /// and not at all if the request accepts stale reads. Returns true only for the call that has
    /// started the barrier, and only if the barrier has passed.
    async fn pass_once(&self, freshness: &Freshness) -> Result<bool, Error> {
        let is_first_call = !freshness.barrier.initialized();
        match freshness.level {
            Level::Latest => {
                self.barrier_of(freshness).await?;
                Ok(is_first_call)
            }
            Level::Anonymous => {
                // A request without credentials is still answered if the barrier fails.
                let has_passed = self.barrier_of(freshness).await.is_ok();
                Ok(has_passed && is_first_call)
            }
            Level::Stale => Ok(false),
        }
    }

    /// Returns the result of the request's barrier. The first call starts the barrier, and later
    /// calls share its result. A request without credentials waits only for [`ANONYMOUS_TIMEOUT`].
    ///
    /// A barrier waits until the local store has all acknowledged writes. Its result is the number
    /// of versions that had arrived ahead of the log by then, which `list` compares.
    async fn barrier_of(&self, freshness: &Freshness) -> Result<u64, Unavailable> {
        let pass = || async {
            let barrier = self.driver.barrier(Barrier::Read);
            if freshness.level == Level::Latest {
                return barrier.await;
            }
            tokio::time::timeout(ANONYMOUS_TIMEOUT, barrier)
                .await
                .unwrap_or(Err(Unavailable::NoMajority))
        };
        // Most requests never get here, so this future is boxed to keep their futures small.
        *Box::pin(freshness.barrier.get_or_init(pass)).await
    }
}
