//! Hashes a download block by block, because a file that was uploaded in parts has no hash of its
//! whole.

use std::io;

use gossip_cdn_model::blocks::Extent;
use gossip_cdn_model::{Block, ContentHash};

/// Computes the hash that [`Extent::join`] gives a file. The default takes all bytes for one block.
#[derive(Default)]
pub(super) struct BlockHasher {
    /// The sizes of all blocks but the last.
    sizes: Vec<u64>,
    finished: Vec<Block>,
    /// The hasher of the next block.
    open: blake3::Hasher,
}

impl BlockHasher {
    /// A hasher that cuts its bytes where that file is cut.
    pub(super) fn like(file: &Extent) -> Self {
        let mut sizes = Vec::from_iter(file.blocks().map(|block| block.size));
        sizes.pop();
        Self {
            sizes,
            ..Self::default()
        }
    }

    pub(super) fn finish(mut self) -> io::Result<ContentHash> {
        self.end_block();
        Ok(Extent::join(self.finished).map_err(io::Error::other)?.hash)
    }

    fn end_block(&mut self) {
        self.finished.push(Block {
            hash: ContentHash(self.open.finalize().into()),
            size: self.open.count(),
        });
        self.open.reset();
    }
}

impl io::Write for BlockHasher {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let room = self
            .sizes
            .get(self.finished.len())
            .map_or(u64::MAX, |size| size - self.open.count());
        let length = usize::try_from(room).map_or(bytes.len(), |room| room.min(bytes.len()));
        self.open.update(&bytes[..length]);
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
        let matches = |pieces: &[&str]| {
            let mut hasher = BlockHasher::like(&file);
            pieces
                .iter()
                .for_each(|piece| hasher.write_all(piece.as_bytes()).unwrap());
            hasher.finish().unwrap() == file.hash
        };
        assert!(matches(&["abcdef"]) && matches(&["a", "bc", "def"]));
        assert!(!matches(&["abcde"]) && !matches(&["abcdefg"]) && !matches(&["abXdef"]));
    }
}
