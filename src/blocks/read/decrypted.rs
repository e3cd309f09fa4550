//! Streams the decrypted bytes of one block. They may still be compressed.
//!
//! A block that its key does not open ends the stream with an error. It does not count as damaged,
//! because the store has verified that it is the block which the record names.

use std::io;
use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use futures_util::stream::{LocalBoxStream, try_unfold};
use futures_util::{StreamExt as _, TryStreamExt as _};
use gossip_cdn_protocol::model::blocks::Segment;
use gossip_cdn_protocol::model::encryption::{BlockDecryptor, BlockEncryption, BlockKey, KeyError};

use super::File;
use super::stream::{self, ChunkBudget, Source};

pub(super) type Chunks = LocalBoxStream<'static, io::Result<Bytes>>;

/// A block, as it is after its decryption.
pub(super) struct DecryptedBlock {
    pub(super) source: Source,
    pub(super) segment: Segment,
    /// `None` if the block is not encrypted.
    pub(super) key: Option<Rc<BlockKey>>,
    pub(super) budget: ChunkBudget,
}

/// The state of a stream over one range of an encrypted block.
struct Decryption {
    stored: Chunks,
    decryptor: Box<BlockDecryptor>,
    budget: ChunkBudget,
}

/// Returns the range of the stored block that holds the decrypted bytes in `range`.
pub(super) fn stored_range(segment: Segment, range: Range<u64>) -> Range<u64> {
    match segment.encryption {
        Some(_) => BlockEncryption::stored_range(&range, segment.block.size),
        None => range,
    }
}

impl File {
    /// Wraps `source`, which has the stored bytes of `segment`, so that reads of it are decrypted
    /// if necessary. Fails if the block is encrypted, and this file has no key for it.
    pub(super) fn decrypted_block(
        &self,
        source: Source,
        segment: Segment,
        budget: &ChunkBudget,
    ) -> io::Result<DecryptedBlock> {
        let mut key = None;
        if let Some(encryption) = &segment.encryption {
            let block_key = match &self.keyring {
                Some(keyring) => keyring.block_key(self.key.blob, encryption),
                None => Err(KeyError::NoKey),
            };
            key = Some(Rc::new(block_key.map_err(io::Error::other)?));
        }
        Ok(DecryptedBlock {
            source,
            segment,
            key,
            budget: budget.clone(),
        })
    }
}

impl DecryptedBlock {
    /// Streams the decrypted bytes in `range`.
    pub(super) fn read(&self, range: Range<u64>) -> Chunks {
        let needed = stored_range(self.segment, range.clone());
        let stored = stream::read(self.source.clone(), needed).boxed_local();
        let Some(key) = &self.key else {
            return stored;
        };
        let decryption = Decryption {
            stored,
            decryptor: Box::new(key.decryptor(self.segment.block.size, range)),
            budget: self.budget.clone(),
        };
        try_unfold(decryption, Decryption::next).boxed_local()
    }
}

impl Decryption {
    /// Returns the next decrypted bytes together with this state, or `None` at the end.
    async fn next(mut self) -> io::Result<Option<(Bytes, Self)>> {
        while !self.decryptor.is_done() {
            let result = match self.stored.try_next().await? {
                Some(stored) => self.decryptor.update(&stored),
                // The block is shorter than its encryption requires.
                None => Err(KeyError::Mismatch),
            };
            let plain = Bytes::from(result.map_err(io::Error::other)?);
            if !plain.is_empty() {
                // Charge the plain bytes to the budget in place of the stored ones. While the
                // budget is used up, `stored` yields only small chunks, so their plain bytes can go
                // uncharged.
                let charged = self.budget.charge(plain.clone(), plain.len());
                return Ok(Some((charged.unwrap_or(plain), self)));
            }
        }
        Ok(None)
    }
}
