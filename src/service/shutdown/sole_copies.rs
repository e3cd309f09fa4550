//! Finds the blocks that no other live node keeps, and has them copied before this node stops.
//!
//! 1. The latest uploads are checked first, because they are the likeliest to have one copy. A scan
//!    of all blocks follows, which a large store does not finish.
//! 2. A block is copied like an upload into an eventual bucket: a peer is asked for an ack, and
//!    keeps the block even if it is not one of its replicas. The node does not wait if no peer
//!    would keep it, or none answers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use gossip_cdn_protocol::io::Counting;
use gossip_cdn_protocol::model::item::KeyHash;
use gossip_cdn_protocol::store::Missing;
use gossip_cdn_protocol::wire::{Ack, MAX_COUNTED};
use gossip_cdn_protocol::{ContentHash, Store as _, StoreError, VersionId};
use gossip_cdn_runtime::driver::Handle;
use gossip_cdn_store::Store;
use tokio::time::Instant;

use crate::Error;
use crate::blobs::RecentUploads;

/// How long the scan of all blocks may take. This also bounds how many blocks it finds.
const SCAN_TIME: Duration = Duration::from_secs(2);
/// The maximum number of blocks that are copied at once.
const COPIED_AT_ONCE: usize = 64;

/// The search for blocks that only this node keeps, and its result so far.
pub(super) struct SoleCopies {
    store: Store,
    driver: Handle,
    recent: RecentUploads,
    /// The blocks that were found and are not copied yet, each with a version that names it.
    uncopied: BTreeMap<ContentHash, (Missing, VersionId)>,
    /// Whether every block has been checked.
    is_complete: bool,
}

impl SoleCopies {
    pub(super) fn new(store: Store, driver: Handle, recent: RecentUploads) -> Self {
        Self {
            store,
            driver,
            recent,
            uncopied: BTreeMap::new(),
            is_complete: false,
        }
    }

    /// Finds the blocks that only this node keeps, and waits until other nodes have copied them. If
    /// the future is cancelled, [`Self::report`] still knows which blocks are left.
    pub(super) async fn replicate(&mut self) -> Result<(), Error> {
        let has_peers = self.driver.look(|node, _| node.has_other_members()).await?;
        if !has_peers {
            self.is_complete = true;
            return Ok(());
        }

        self.check_recent().await?;
        self.scan().await?;
        loop {
            self.request_copies().await;
            // A request that was still running may have published another upload meanwhile.
            let has_new_uploads = self.check_recent().await?;
            if !has_new_uploads {
                return Ok(());
            }
        }
    }

    /// Logs how many files will be unavailable while this node is down, or that the search did not
    /// finish.
    pub(super) fn report(&self) {
        let records: BTreeSet<_> = self.uncopied.values().map(|(block, _)| block.key).collect();
        let files = records.len();
        let bytes: u64 = self.uncopied.values().map(|(block, _)| block.size).sum();
        if files > 0 {
            tracing::warn!(
                files,
                bytes,
                "no other live node has a copy of some files: keep this node's data folder, and \
                 start the node again to make them readable; `gossip-cdn ls --at-risk` at another \
                 node lists them"
            );
        } else if !self.is_complete {
            tracing::info!(
                "not all files were checked for copies; run `gossip-cdn doctor` at another node \
                 before you delete this one"
            );
        }
    }

    /// Checks the blocks of the recent uploads that have not been checked yet. Returns whether
    /// there were any.
    async fn check_recent(&mut self) -> Result<bool, Error> {
        let mut has_checked_any = false;
        loop {
            let hashes = self.recent.take();
            if hashes.is_empty() {
                return Ok(has_checked_any);
            }
            self.check_blocks(&hashes).await?;
            has_checked_any = true;
        }
    }

    /// Checks all blocks that records name, page by page, for at most [`SCAN_TIME`].
    async fn scan(&mut self) -> Result<(), Error> {
        let deadline = Instant::now() + SCAN_TIME;
        let mut after = None;
        while !self.is_complete && Instant::now() < deadline {
            let page = self.store.referenced(after, MAX_COUNTED)?;
            self.check_blocks(&page).await?;
            after = page.last().copied();
            self.is_complete = page.len() < MAX_COUNTED;
        }
        Ok(())
    }

    /// Counts the copies of these blocks, and adds those that only this node keeps to `uncopied`.
    async fn check_blocks(&mut self, hashes: &[ContentHash]) -> Result<(), Error> {
        let mut local_blocks = Vec::new();
        for &hash in hashes {
            let is_kept = self.store.copy(hash)?.is_some_and(|copy| copy.is_kept);
            if is_kept && let Some((block, version)) = describe_block(&self.store, hash)? {
                local_blocks.push((block, version));
            }
        }

        let blocks: Vec<Missing> = local_blocks
            .iter()
            .map(|(block, _)| block.clone())
            .collect();
        let counts = self.driver.count(&blocks, Counting::All).await?.blocks;
        for ((block, version), count) in local_blocks.into_iter().zip(counts) {
            if count.copies == 1 {
                self.uncopied.insert(block.hash, (block, version));
            }
        }
        Ok(())
    }

    /// Asks other nodes to copy the blocks in `uncopied`, and removes each block whose copy is
    /// confirmed.
    async fn request_copies(&mut self) {
        if !self.uncopied.is_empty() {
            tracing::info!(
                blocks = self.uncopied.len(),
                "asking other nodes to copy the files that only this one has; a second signal \
                 ends the wait"
            );
        }

        let driver = &self.driver;
        let requests =
            stream::iter(self.uncopied.clone()).map(|(hash, (block, version))| async move {
                let ack = Ack {
                    id: block.key.blob,
                    version,
                    block: Some(hash),
                };
                (hash, driver.replicate(ack).await)
            });
        let mut answers = std::pin::pin!(requests.buffer_unordered(COPIED_AT_ONCE));
        while let Some((hash, copies)) = answers.next().await {
            if copies.is_some_and(|copies| copies > 1) {
                self.uncopied.remove(&hash);
            }
        }
    }
}

/// Looks up a live version that refers to the block with that hash. Returns the block's size and
/// record, as the `Missing` that the core takes for counting copies, and the id of that version.
/// Returns `None` if there is no such version.
pub(crate) fn describe_block(
    store: &Store,
    hash: ContentHash,
) -> Result<Option<(Missing, VersionId)>, StoreError> {
    // Take the first of the records that refer to the block.
    let Some(key) = store.referrers(hash, KeyHash(0), 1)?.pop() else {
        return Ok(None);
    };
    let record = store.record(key)?.unwrap_or_default();
    for version in record.versions() {
        if let Some(block) = version.content.blocks().find(|block| block.hash == hash) {
            return Ok(Some((Missing::new(block, key), version.id())));
        }
    }
    Ok(None)
}
