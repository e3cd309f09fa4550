//! Counts the copies of files. A file has as many copies as its least replicated block.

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
    /// The number of copies. Shards count as the copies that would survive as many losses. Cache
    /// does not count.
    pub copies: usize,
    /// Whether one of its blocks has no copy, is not in a cache, and has no suspect piece either.
    pub is_gone: bool,
    /// If one of its blocks depends on suspect pieces, the gravest of their causes.
    pub suspect: Option<SuspectCause>,
    /// Whether one of its blocks has fewer copies than it should.
    pub is_short: bool,
    /// The stored bytes of those blocks that do not have the code of the settings yet, or still
    /// have old pieces.
    pub converting_bytes: u64,
    /// How many of those bytes cannot be converted, because too few nodes have room.
    pub stalled_bytes: u64,
}

/// The copies of several files.
#[derive(Debug)]
pub struct CopiesOfFiles {
    /// One entry for each file, in the order of the request.
    pub files: Vec<FileCopies>,
    /// Whether every member that is not forgotten has answered, so that there are no other copies.
    pub is_complete: bool,
}

impl FileCopies {
    /// Whether the file has only one copy or none, although it should have more.
    pub fn lacks_second_copy(&self) -> bool {
        self.is_short && self.copies < 2
    }
}

impl Blocks {
    /// Returns whether this node has all of these blocks.
    pub fn has_all(&self, blocks: impl Iterator<Item = Block>) -> Result<bool, StoreError> {
        for block in blocks {
            if !self.store.holds(block.hash)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Counts the copies of `files` by asking the other nodes. Each file is given as the id of its
    /// record and its extent.
    pub fn count<'a>(
        &'a self,
        files: &'a [(BlobId, Extent)],
        counting: Counting,
    ) -> BoxFuture<'a, Result<CopiesOfFiles, Error>> {
        Box::pin(self.count_unboxed(files, counting))
    }

    /// Counts the copies of all blocks of `files` in one go, and sums them up for each file.
    async fn count_unboxed(
        &self,
        files: &[(BlobId, Extent)],
        counting: Counting,
    ) -> Result<CopiesOfFiles, Error> {
        let blocks_by_file: Vec<Vec<Missing>> = files
            .iter()
            .map(|(blob, extent)| self.distinct_blocks(*blob, extent))
            .collect();
        let all_blocks = blocks_by_file.concat();
        let counts = self.driver.count(&all_blocks, counting).await?;

        // The counts are in the order of `all_blocks`, so each file takes the next few.
        let mut redundancies = counts.blocks.into_iter();
        let mut files = Vec::new();
        for blocks in &blocks_by_file {
            files.push(self.summarize_file(blocks.iter().zip(&mut redundancies))?);
        }
        Ok(CopiesOfFiles {
            files,
            is_complete: counts.is_complete,
        })
    }

    /// Returns the blocks of a file without duplicates, each with the key of the record `blob`.
    fn distinct_blocks(&self, blob: BlobId, extent: &Extent) -> Vec<Missing> {
        let key = self.store.key(blob);
        let blocks: BTreeSet<Block> = extent.blocks().collect();
        blocks
            .into_iter()
            .map(|block| Missing::new(block, key))
            .collect()
    }

    /// Derives the copies of a file from the redundancy of each of its blocks.
    fn summarize_file<'a>(
        &self,
        blocks: impl Iterator<Item = (&'a Missing, Redundancy)>,
    ) -> Result<FileCopies, StoreError> {
        let mut file = FileCopies {
            copies: usize::MAX,
            is_gone: false,
            suspect: None,
            is_short: false,
            converting_bytes: 0,
            stalled_bytes: 0,
        };
        for (block, redundancy) in blocks {
            file.copies = file.copies.min(redundancy.copies);
            file.is_short |= redundancy.copies < redundancy.wanted;
            if redundancy.is_converting && redundancy.copies > 0 {
                file.converting_bytes += block.size;
                if redundancy.is_stalled {
                    file.stalled_bytes += block.size;
                }
            }

            let is_readable =
                redundancy.copies > 0 || redundancy.is_cached || self.store.holds(block.hash)?;
            if !is_readable {
                // The block is lost, unless a suspect piece, one that has failed a check, remains.
                // Keep the gravest cause of such a suspicion.
                file.is_gone |= redundancy.suspect.is_none();
                file.suspect = file.suspect.max(redundancy.suspect);
            }
        }
        Ok(file)
    }
}
