//! Finds the blocks that no other live node keeps, and has them copied before this node stops.
//!
//! 1. The latest uploads are checked first, because they are the likeliest to have one copy. A scan
//!    of all blocks follows, which a large store does not finish.
//! 2. A block is copied like an upload into an eventual bucket: a peer is asked for an ack, and
//!    keeps the block even if it is no replica. The node does not wait if no peer would keep it,
//!    or none answers.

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
/// Most blocks that are being copied at once.
const COPIED_AT_ONCE: usize = 64;

/// The search for blocks that only this node keeps, and its result so far.
pub(super) struct SoleCopies {
    store: Store,
    driver: Handle,
    recent: RecentUploads,
    /// The blocks that were found and are not copied yet, each with a version that names it.
    left: BTreeMap<ContentHash, (Missing, VersionId)>,
    /// Whether every block has been checked.
    is_complete: bool,
}

impl SoleCopies {
    pub(super) fn new(store: Store, driver: Handle, recent: RecentUploads) -> Self {
        Self {
            store,
            driver,
            recent,
            left: BTreeMap::new(),
            is_complete: false,
        }
    }

    /// Finds the blocks, and waits for their copies. If it is cancelled, [`Self::report`] still
    /// knows what is left.
    pub(super) async fn replicate(&mut self) -> Result<(), Error> {
        if !self.driver.look(|node, _| node.has_other_members()).await? {
            self.is_complete = true;
            return Ok(());
        }
        self.check_recent().await?;
        self.scan().await?;
        loop {
            self.copy().await;
            // A request that has outlasted its wait may have published another upload.
            if !self.check_recent().await? {
                return Ok(());
            }
        }
    }

    /// Logs what the network lacks while this node is down.
    pub(super) fn report(&self) {
        let files = BTreeSet::from_iter(self.left.values().map(|(block, _)| block.key)).len();
        let bytes = self.left.values().map(|(block, _)| block.size).sum::<u64>();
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

    /// Returns whether there were any recent uploads.
    async fn check_recent(&mut self) -> Result<bool, Error> {
        let mut has_any = false;
        while let page @ [_, ..] = &self.recent.take()[..] {
            self.check(page).await?;
            has_any = true;
        }
        Ok(has_any)
    }

    async fn scan(&mut self) -> Result<(), Error> {
        let mut after = None;
        let until = Instant::now() + SCAN_TIME;
        while !self.is_complete && Instant::now() < until {
            let page = self.store.claimed(after, MAX_COUNTED)?;
            self.check(&page).await?;
            (after, self.is_complete) = (page.last().copied(), page.len() < MAX_COUNTED);
        }
        Ok(())
    }

    async fn check(&mut self, hashes: &[ContentHash]) -> Result<(), Error> {
        let mut kept = Vec::new();
        for hash in hashes {
            if self.store.copy(*hash)?.is_some_and(|copy| copy.is_kept) {
                kept.extend(describe_block(&self.store, *hash)?);
            }
        }
        let blocks: Vec<Missing> = kept.iter().map(|(block, _)| block.clone()).collect();
        let counts = self.driver.count(&blocks, Counting::All).await?.blocks;
        self.left.extend(
            kept.into_iter()
                .zip(counts)
                .filter(|(_, counted)| counted.copies == 1)
                .map(|(found, _)| (found.0.hash, found)),
        );
        Ok(())
    }

    async fn copy(&mut self) {
        let Self { driver, left, .. } = self;
        let driver = &*driver;
        if !left.is_empty() {
            tracing::info!(
                blocks = left.len(),
                "asking other nodes to copy the files that only this one has; a second signal \
                 ends the wait"
            );
        }
        let asked = stream::iter(left.clone()).map(|(hash, (block, version))| async move {
            (
                hash,
                driver
                    .replicate(Ack {
                        id: block.key.blob,
                        version,
                        block: Some(hash),
                    })
                    .await,
            )
        });
        let mut answers = std::pin::pin!(asked.buffer_unordered(COPIED_AT_ONCE));
        while let Some((hash, copies)) = answers.next().await {
            if copies > Some(1) {
                left.remove(&hash);
            }
        }
    }
}

/// A block and a live version that names it; `None` if there is no such version.
pub(crate) fn describe_block(
    store: &Store,
    hash: ContentHash,
) -> Result<Option<(Missing, VersionId)>, StoreError> {
    let Some(key) = store.claimants(hash, KeyHash(0), 1)?.pop() else {
        return Ok(None);
    };
    let record = store.record(key)?.unwrap_or_default();
    Ok(record.versions().iter().find_map(|version| {
        let block = version.content.blocks().find(|block| block.hash == hash)?;
        Some((Missing::new(block, key), version.id()))
    }))
}
