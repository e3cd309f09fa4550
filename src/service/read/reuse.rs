//! What a prepared response needs from the service: whether anything has changed on which it rests,
//! and the bytes of a stored file (proposal 0081).

use std::sync::Arc;

use bytes::Bytes;
use gossip_cdn_protocol::{BlobId, ContentHash, WallTime};
use gossip_cdn_runtime::driver::Handle;
use gossip_cdn_store::{Revision, Store};

use super::Found;
use crate::Service;
use crate::blobs::Counts;
use crate::readiness::joining::Duty;

/// The state of a node before a response was made.
#[derive(Debug, Clone, Copy)]
pub struct Baseline {
    records: Revision,
    sites: u64,
    /// An only voter reads strong buckets without a barrier, but only until another node joins.
    needs_no_barrier: bool,
}

/// The bytes of a small file that is read often.
pub struct HotFile {
    store: Store,
    counts: Arc<Counts>,
    block: ContentHash,
    size: u64,
}

/// Tells the network's time on any thread.
pub struct NetworkClock(Handle);

impl NetworkClock {
    /// Returns the same as [`Service::now`].
    pub fn now(&self) -> WallTime {
        self.0.now()
    }
}

impl Service {
    /// Returns a clock that can outlive this thread's service.
    pub fn clock(&self) -> NetworkClock {
        NetworkClock(self.driver.clone())
    }

    /// Returns the present state, with which [`Self::is_unchanged`] compares later. Call it before
    /// anything is read for a response.
    pub fn baseline(&self) -> Baseline {
        Baseline {
            records: self.store.revision(),
            sites: self.sites.revision(),
            needs_no_barrier: self.driver.needs_no_barrier(),
        }
    }

    /// Returns whether the sites and these `records` are known to be the same as at `baseline`.
    ///
    /// This node cannot know that if it has become or ceased to be the only voter, if it has missed
    /// a change of access, or if it is still joining.
    pub fn is_unchanged(&self, baseline: Baseline, records: &[BlobId]) -> bool {
        let is_same_record = |blob: &BlobId| self.store.is_unchanged(*blob, baseline.records);
        records.iter().all(is_same_record)
            && self.sites.revision() == baseline.sites
            && self.driver.needs_no_barrier() == baseline.needs_no_barrier
            && self.driver.missed_restrictions().is_none()
            && self.settings.joining.check(Duty::Clients).is_ok()
    }

    /// Returns the content of `found`, if it is one plain block that the store keeps in memory.
    pub fn hot_file(&self, found: &Found) -> Option<HotFile> {
        let segment = found.payload.extent().only_segment()?;
        let file = HotFile {
            store: self.store.clone(),
            counts: Arc::clone(&self.blobs.counts),
            block: segment.block.hash,
            size: segment.block.size,
        };
        (segment.is_plain() && file.read().is_some()).then_some(file)
    }
}

impl HotFile {
    /// Returns the bytes, unless they have left the memory.
    pub fn read(&self) -> Option<Bytes> {
        self.store.block_in_memory(self.block)
    }

    /// Counts a download of the whole file in the metrics.
    pub fn count_download(&self) {
        self.counts.downloads.inc();
        self.counts.downloaded_bytes.inc_by(self.size);
    }
}
