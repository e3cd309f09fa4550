//! Reads what a piece has of one stripe, without verifying it. The only use of these bytes is
//! [`Stripe::combine`].
//!
//! | piece | part |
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
use gossip_cdn_protocol::model::layout::code::Piece;
use gossip_cdn_protocol::{Block, ContentHash};
use quick_cache::sync::Cache;
use redb::Error;

use crate::blocks::tree::{self, BLOCK, TREELESS_MAX, Tree};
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
        Self(Cache::new(16))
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
    /// What a piece has of the stripe with that number. **The bytes may be wrong.** Fails with
    /// [`io::ErrorKind::NotFound`] if this node has no such piece, or the block no such stripe.
    /// Blocks.
    pub fn read_unverified(&self, block: Block, piece: Piece, stripe: u64) -> io::Result<Bytes> {
        let shared = &self.shared;
        let stored =
            reading(|| StoredPiece::find(shared, block.hash, piece)).map_err(io::Error::other)?;
        let range = Stripe::range_in(block, stripe);
        let stored = stored
            .filter(|_| !range.is_empty())
            .ok_or(io::ErrorKind::NotFound)?;
        let data = stored.open(shared)?;
        match piece {
            Piece::Shard(shard) => {
                let span = Striping {
                    block,
                    code: shard.code(),
                }
                .span(&(stripe..stripe + 1));
                let is_inside =
                    |(offset, length): &(u64, usize)| offset + *length as u64 <= stored.file.size;
                let (offset, length) = span.filter(is_inside).ok_or(io::ErrorKind::NotFound)?;
                data.read(offset, length)
            }
            Piece::Whole if stored.file != block => Err(io::ErrorKind::NotFound.into()),
            Piece::Whole => match usize::try_from(block.size) {
                Ok(length) if length <= TREELESS_MAX => data.read(0, length),
                Ok(_) | Err(_) => stored.encode(shared, &data, &range).map(Bytes::from),
            },
        }
    }
}

impl StoredPiece {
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

    fn open(&self, shared: &Shared) -> io::Result<Tolerant> {
        let Block { hash, size } = self.file;
        if size <= INLINE_MAX as u64 {
            let bytes =
                reading(|| tables::inline::get(&shared.view()?, hash)).map_err(io::Error::other)?;
            return Ok(Tolerant::Memory(bytes.ok_or(io::ErrorKind::NotFound)?));
        }
        if let Some(serial) = self.object {
            return shared
                .open_object(ObjectName { hash, serial }, size)
                .map(Tolerant::Object)
                .map_err(io::Error::other);
        }
        let disk = shared
            .online_disk(self.location.disk)
            .ok_or(io::ErrorKind::ResourceBusy)?;
        Ok(Tolerant::File(
            disk.open(disk.block(hash))?
                .ok_or(io::ErrorKind::NotFound)?,
        ))
    }

    /// Encodes a range of a whole copy with its stored tree, or with a computed one if only the
    /// tree is damaged.
    fn encode(&self, shared: &Shared, data: &Tolerant, range: &Range<u64>) -> io::Result<Vec<u8>> {
        let Block { hash, size } = self.file;
        let disk = shared
            .online_disk(self.location.disk)
            .ok_or(io::ErrorKind::ResourceBusy)?;
        let mut outboard = match disk.open(disk.outboard(hash)) {
            Ok(Some(file)) => Tolerant::File(file),
            Ok(None) | Err(_) => Tolerant::Memory(Bytes::new()),
        };
        let mut encoded = Vec::new();
        match (Tree {
            hash,
            size,
            outboard: &outboard,
        })
        .encode(data, range, &mut encoded)
        {
            Ok(()) => return Ok(encoded),
            Err(EncodeError::ParentHashMismatch(_)) => {
                let compute = || {
                    tree::compute(data, size)
                        .map(|(found, tree)| (found == hash).then(|| tree.into()))
                };
                if let Some(computed) = shared
                    .computed_trees
                    .0
                    .get_or_insert_with(&(hash, self.location.serial), compute)?
                {
                    outboard = Tolerant::Memory(computed);
                }
            }
            Err(_) => {}
        }
        encoded.clear();
        let outboard = PostOrderOutboard {
            root: hash.0.into(),
            tree: BaoTree::new(size, BLOCK),
            data: outboard,
        };
        encode_ranges(data, outboard, &tree::chunks(range), &mut encoded)?;
        Ok(encoded)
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
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let page = buffer.len().min(rest_of_page(position));
        let read = match self {
            Self::Memory(bytes) => (&bytes[..]).read_at(position, buffer),
            Self::File(file) => file
                .read_at(position, buffer)
                .or_else(|_| file.read_at(position, &mut buffer[..page])),
            // An object store fails as a whole, and each further attempt would be a request.
            Self::Object(object) => return object.read_at(position, buffer),
        };
        if let Ok(count @ 1..) = read {
            return Ok(count);
        }
        buffer[..page].fill(0);
        Ok(page)
    }
}

impl Size for Tolerant {
    fn size(&self) -> io::Result<Option<u64>> {
        Ok(None)
    }
}

/// The number of bytes from an offset to the end of its page.
pub(super) fn rest_of_page(offset: u64) -> usize {
    PAGE - usize::try_from(offset % PAGE as u64).unwrap_or(0)
}
