//! Counts the copies of files. A file has as many as the block that has the fewest.

use std::collections::BTreeSet;

use futures_util::future::BoxFuture;
use gossip_cdn_protocol::io::Counting;
use gossip_cdn_protocol::model::blocks::Extent;
use gossip_cdn_protocol::model::layout::{Redundancy, SuspectCause};
use gossip_cdn_protocol::store::Missing;
use gossip_cdn_protocol::{BlobId, Block, Store as _, StoreError};

use crate::{Blocks, Error};

/// The copies of one file on the nodes that have answered.
#[derive(Debug, Clone, Copy)]
pub struct FileCopies {
    /// Their number. Shards count as the copies that would survive as many losses. Cache does not
    /// count.
    pub copies: usize,
    /// Whether one of its blocks has none, is not in a cache, and has no suspect piece either.
    pub is_gone: bool,
    /// If one of its blocks depends on suspect pieces, the gravest of their causes.
    pub suspect: Option<SuspectCause>,
    /// Whether one of its blocks has fewer than it should.
    pub is_short: bool,
    /// The stored bytes of those blocks that do not have the code of the settings yet, or still
    /// have old pieces.
    pub converting_bytes: u64,
}

/// The copies of several files.
#[derive(Debug)]
pub struct CopiesOfFiles {
    /// One for each file, in their order.
    pub files: Vec<FileCopies>,
    /// Whether every member that is not forgotten has answered, so that there are no other copies.
    pub is_complete: bool,
}

impl FileCopies {
    /// Whether it has only one copy or none, although it should have more.
    pub fn lacks_second_copy(&self) -> bool {
        self.is_short && self.copies < 2
    }
}

impl Blocks {
    /// Whether all these blocks are at this node.
    pub fn has_all(&self, mut blocks: impl Iterator<Item = Block>) -> Result<bool, StoreError> {
        blocks.try_fold(true, |is_here, block| {
            Ok(is_here && self.store.holds(block.hash)?)
        })
    }

    /// Asks the other nodes for their copies of these files, each of which comes with a record that
    /// names it.
    pub fn count<'a>(
        &'a self,
        files: &'a [(BlobId, Extent)],
        counting: Counting,
    ) -> BoxFuture<'a, Result<CopiesOfFiles, Error>> {
        Box::pin(self.count_unboxed(files, counting))
    }

    async fn count_unboxed(
        &self,
        files: &[(BlobId, Extent)],
        counting: Counting,
    ) -> Result<CopiesOfFiles, Error> {
        let missing = |(blob, extent): &(BlobId, Extent)| {
            let key = self.store.key(*blob);
            Vec::from_iter(
                BTreeSet::from_iter(extent.blocks())
                    .into_iter()
                    .map(|block| Missing::new(block, key)),
            )
        };
        let blocks: Vec<Vec<Missing>> = files.iter().map(missing).collect();
        let counts = self.driver.count(&blocks.concat(), counting).await?;
        let mut counted = counts.blocks.into_iter();
        let mut files = Vec::new();
        for blocks in blocks {
            let mut file = FileCopies {
                copies: usize::MAX,
                is_gone: false,
                suspect: None,
                is_short: false,
                converting_bytes: 0,
            };
            for (
                block,
                Redundancy {
                    copies,
                    wanted,
                    is_cached,
                    is_converting,
                    suspect,
                },
            ) in blocks.iter().zip(&mut counted)
            {
                file.is_short |= copies < wanted;
                file.converting_bytes += if is_converting && copies > 0 {
                    block.size
                } else {
                    0
                };
                file.copies = file.copies.min(copies);
                if copies == 0 && !is_cached && !self.store.holds(block.hash)? {
                    file.is_gone |= suspect.is_none();
                    file.suspect = file.suspect.max(suspect);
                }
            }
            files.push(file);
        }
        Ok(CopiesOfFiles {
            files,
            is_complete: counts.is_complete,
        })
    }
}
