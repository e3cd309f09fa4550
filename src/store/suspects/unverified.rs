//! Reads what a piece has of one stripe, without verifying it. The only use of these bytes is
//! [`Stripe::combine`].
//!
//! | piece | bytes |
//! |---|---|
//! | a shard | its unit of the stripe |
//! | a whole copy with a Merkle tree | the Bao encoding of the stripe |
//! | a whole copy that is too short to have a tree | all its bytes |
//!
//! A page that cannot be read is returned as zeros, so a bad sector costs only its own group.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bao_tree::BaoTree;
use bao_tree::io::EncodeError;
use bao_tree::io::outboard::PostOrderOutboard;
use bao_tree::io::sync::{ReadAt, Size, encode_ranges};
use bytes::Bytes;
use gossip_cdn_platform::memory_cache;
use gossip_cdn_protocol::model::layout::code::Piece;
use gossip_cdn_protocol::{Block, ContentHash};
use quick_cache::sync::Cache;
use redb::Error;

use crate::blocks::tree::{self, BAO_GROUP, TREELESS_MAX, Tree};
use crate::disks::Location;
use crate::disks::file::DiskFile;
use crate::remote::ObjectName;
use crate::remote::object::RemoteObject;
use crate::{INLINE_MAX, Shared, Store, Stripe, Striping, reading, tables};

/// The unit in which a disk fails reads, in bytes.
const PAGE: usize = 4096;

/// The trees that were lately computed in place of damaged ones, by block and serial of its file.
/// `None` means that the file is damaged too. Without this cache, each stripe would hash its whole
/// block.
pub(crate) struct ComputedTrees(Cache<(ContentHash, u64), Option<Bytes>>);

impl Default for ComputedTrees {
    fn default() -> Self {
        Self(memory_cache::new(16))
    }
}

/// Where the bytes of a piece are, whether it is suspect or not.
struct StoredPiece {
    file: Block,
    location: Location,
    object: Option<u64>,
}

/// Stored bytes that read as zeros wherever the disk has none, or fails.
enum Tolerant {
    Memory(Bytes),
    File(DiskFile),
    Object(Arc<RemoteObject>),
}

impl Store {
    /// Reads what a piece has of the stripe with that number. **The bytes may be wrong.** Fails
    /// with [`io::ErrorKind::NotFound`] if this node has no such piece, or the block has no such
    /// stripe. Blocks the thread.
    pub fn read_unverified(&self, block: Block, piece: Piece, stripe: u64) -> io::Result<Bytes> {
        let shared = &self.shared;
        let stored = reading(|| StoredPiece::find(shared, block.hash, piece))
            .map_err(io::Error::other)?
            .ok_or(io::ErrorKind::NotFound)?;
        let range = Stripe::range_in(block, stripe);
        if range.is_empty() {
            return Err(io::ErrorKind::NotFound.into());
        }
        let data = stored.open(shared)?;

        // The caller may state a false size for the block, so check it against the stored piece.
        match piece {
            Piece::Shard(shard) => {
                let striping = Striping {
                    block,
                    code: shard.code(),
                };
                let (offset, length) = striping
                    .span(&(stripe..stripe + 1))
                    .ok_or(io::ErrorKind::NotFound)?;
                if offset + length as u64 > stored.file.size {
                    return Err(io::ErrorKind::NotFound.into());
                }
                data.read(offset, length)
            }
            Piece::Whole if stored.file != block => Err(io::ErrorKind::NotFound.into()),
            Piece::Whole => match usize::try_from(block.size) {
                // Without a stored tree, only the whole block can be verified.
                Ok(length) if length <= TREELESS_MAX => data.read(0, length),
                Ok(_) | Err(_) => stored.encode(shared, &data, &range).map(Bytes::from),
            },
        }
    }
}

impl StoredPiece {
    /// Looks up where this node has a piece of `block`, as a suspect or as a good copy.
    fn find(shared: &Shared, block: ContentHash, piece: Piece) -> Result<Option<Self>, Error> {
        let view = shared.view()?;
        let Some(hash) = view.possible_pieces(block)?.remove(&piece) else {
            return Ok(None);
        };
        if let Some(suspect) = view.suspect(hash)? {
            return Ok(Some(Self {
                file: Block {
                    hash,
                    size: suspect.size,
                },
                location: suspect.location,
                object: suspect.object,
            }));
        }
        let Some(copy) = view.copy(hash)? else {
            return Ok(None);
        };
        let object = view.get(tables::OFFLOADED, &hash.0)?.map(|row| row.value());
        Ok(Some(Self {
            file: Block {
                hash,
                size: copy.size,
            },
            location: view.location(hash)?,
            object,
        }))
    }

    /// Opens the bytes of the piece: in the database, in the remote tier, or in a file.
    fn open(&self, shared: &Shared) -> io::Result<Tolerant> {
        let Block { hash, size } = self.file;
        if size <= INLINE_MAX as u64 {
            let bytes =
                reading(|| tables::inline::get(&shared.view()?, hash)).map_err(io::Error::other)?;
            return Ok(Tolerant::Memory(bytes.ok_or(io::ErrorKind::NotFound)?));
        }
        if let Some(serial) = self.object {
            let object = shared
                .open_object(ObjectName { hash, serial }, size)
                .map_err(io::Error::other)?;
            return Ok(Tolerant::Object(object));
        }

        let disk = shared
            .online_disk(self.location.disk)
            .ok_or(io::ErrorKind::ResourceBusy)?;
        let file = disk
            .open(disk.block(hash))?
            .ok_or(io::ErrorKind::NotFound)?;
        Ok(Tolerant::File(file))
    }

    /// Returns the Bao encoding of a range of a whole copy, whose bytes are `data`, even if it does
    /// not match the hash. Uses the stored Merkle tree, or a computed one if only the tree is
    /// damaged.
    fn encode(&self, shared: &Shared, data: &Tolerant, range: &Range<u64>) -> io::Result<Vec<u8>> {
        let Block { hash, size } = self.file;
        let disk = shared
            .online_disk(self.location.disk)
            .ok_or(io::ErrorKind::ResourceBusy)?;
        let mut outboard = match disk.open(disk.outboard(hash)) {
            Ok(Some(file)) => Tolerant::File(file),
            // A tree that cannot be opened reads as zeros.
            Ok(None) | Err(_) => Tolerant::Memory(Bytes::new()),
        };

        // A verified encoding shows whether the range is intact, and if not, whether its tree is
        // wrong.
        let mut encoded = Vec::new();
        let stored_tree = Tree {
            hash,
            size,
            outboard: &outboard,
        };
        let Err(error) = stored_tree.encode(data, range, &mut encoded) else {
            return Ok(encoded);
        };
        if matches!(error, EncodeError::ParentHashMismatch(_))
            && let Some(computed) = self.computed_tree(shared, data)?
        {
            outboard = Tolerant::Memory(computed);
        }

        // Encode the range again, this time without verifying it.
        encoded.clear();
        let outboard = PostOrderOutboard {
            root: hash.0.into(),
            tree: BaoTree::new(size, BAO_GROUP),
            data: outboard,
        };
        encode_ranges(data, outboard, &tree::chunks(range), &mut encoded)?;
        Ok(encoded)
    }

    /// Computes the Merkle tree of a whole copy from its bytes, `data`, or takes it from the cache.
    /// Returns `None` if those bytes do not match the hash.
    fn computed_tree(&self, shared: &Shared, data: &Tolerant) -> io::Result<Option<Bytes>> {
        let Block { hash, size } = self.file;
        let ComputedTrees(cache) = &shared.computed_trees;
        cache.get_or_insert_with(&(hash, self.location.serial), || {
            let (actual_hash, tree) = tree::compute(data, size)?;
            Ok((actual_hash == hash).then(|| tree.into()))
        })
    }
}

impl Tolerant {
    fn read(&self, offset: u64, length: usize) -> io::Result<Bytes> {
        let mut bytes = vec![0; length];
        self.read_exact_at(offset, &mut bytes)?;
        Ok(bytes.into())
    }
}

impl ReadAt for Tolerant {
    /// Reads some bytes. If the page at `position` is absent or unreadable, returns zeros up to the
    /// end of that page.
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let length_in_page = buffer.len().min(rest_of_page(position));
        let result = match self {
            Self::Memory(bytes) => (&bytes[..]).read_at(position, buffer),
            // A long read may fail because of a later page, so try the first page alone too.
            Self::File(file) => file
                .read_at(position, buffer)
                .or_else(|_| file.read_at(position, &mut buffer[..length_in_page])),
            // An object store fails as a whole, and each further attempt would be a request.
            Self::Object(object) => return object.read_at(position, buffer),
        };
        match result {
            Ok(0) | Err(_) => {
                buffer[..length_in_page].fill(0);
                Ok(length_in_page)
            }
            Ok(count) => Ok(count),
        }
    }
}

impl Size for Tolerant {
    fn size(&self) -> io::Result<Option<u64>> {
        Ok(None)
    }
}

/// Returns the number of bytes from an offset to the end of its page.
pub(super) fn rest_of_page(offset: u64) -> usize {
    PAGE - usize::try_from(offset % PAGE as u64).unwrap_or(0)
}
