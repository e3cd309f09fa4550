//! Hashes a download block by block, because a file that was uploaded in parts has no hash of its
//! whole.

use std::io;

use gossip_cdn_model::blocks::Extent;
use gossip_cdn_model::{Block, ContentHash};

/// Computes the hash that [`Extent::join`] gives a file. The default hasher treats all bytes as one
/// block.
#[derive(Default)]
pub(super) struct BlockHasher {
    /// The sizes of all blocks but the last.
    sizes: Vec<u64>,
    finished: Vec<Block>,
    /// The hasher of the block that is being written.
    current: blake3::Hasher,
}

impl BlockHasher {
    /// Returns a hasher that cuts its input into blocks of the same sizes as those of `extent`.
    pub(super) fn for_extent(extent: &Extent) -> Self {
        let mut sizes: Vec<u64> = extent.blocks().map(|block| block.size).collect();
        // The last block takes all remaining bytes, so that extra bytes change the hash.
        sizes.pop();
        Self {
            sizes,
            ..Self::default()
        }
    }

    /// Returns the hash of the whole file.
    pub(super) fn finish(mut self) -> io::Result<ContentHash> {
        self.end_block();
        Ok(Extent::join(self.finished).map_err(io::Error::other)?.hash)
    }

    /// Records the hash and the size of the current block, and starts the next one.
    fn end_block(&mut self) {
        self.finished.push(Block {
            hash: ContentHash(self.current.finalize().into()),
            size: self.current.count(),
        });
        self.current.reset();
    }
}

impl io::Write for BlockHasher {
    /// Hashes as many of `bytes` as fit into the current block.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let room = match self.sizes.get(self.finished.len()) {
            Some(block_size) => block_size - self.current.count(),
            // The last block has no limit.
            None => u64::MAX,
        };
        let length = usize::try_from(room).unwrap_or(usize::MAX).min(bytes.len());
        self.current.update(&bytes[..length]);
        if length as u64 == room {
            self.end_block();
        }
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn only_the_bytes_of_a_file_give_its_hash() {
        let file = Extent::join(["ab", "cde", "f"].map(|text| Block {
            hash: ContentHash::of(text.as_bytes()),
            size: text.len() as u64,
        }))
        .unwrap();
        let matches = |chunks: &[&str]| {
            let mut hasher = BlockHasher::for_extent(&file);
            for chunk in chunks {
                hasher.write_all(chunk.as_bytes()).unwrap();
            }
            hasher.finish().unwrap() == file.hash
        };
        assert!(matches(&["abcdef"]) && matches(&["a", "bc", "def"]));
        assert!(!matches(&["abcde"]) && !matches(&["abcdefg"]) && !matches(&["abXdef"]));
    }
}
