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
use futures_util::future::BoxFuture;
use gossip_cdn_platform::memory_cache::{self, Cache};
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::model::layout::code::Piece;
use gossip_cdn_protocol::{Block, ContentHash};
use redb::Error;

use crate::blocks::medium::Excerpt;
use crate::blocks::tree::{self, BAO_GROUP, TREELESS_MAX, Trailer, Tree, TreeHasher};
use crate::blocks::writer::run_to_end;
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

/// The bytes of a piece, once they are open.
#[derive(Clone)]
enum OpenPiece {
    Local(TolerantBytes),
    Object(Arc<RemoteObject>),
}

/// Stored bytes that read as zeros wherever the disk has none, or fails.
#[derive(Clone)]
enum TolerantBytes {
    Memory(Bytes),
    File(DiskFile),
    /// The Merkle tree at the end of a file.
    Tree(Arc<Trailer<Self>>),
    /// Some bytes of an object. An object store fails as a whole, so none of them are made up.
    Fetched(Arc<Excerpt>),
}

impl Store {
    /// Reads what a piece has of the stripe with that number. **The bytes may be wrong.** Fails
    /// with [`io::ErrorKind::NotFound`] if this node has no such piece, or the block has no such
    /// stripe.
    pub fn read_unverified(
        &self,
        block: Block,
        piece: Piece,
        stripe: u64,
    ) -> BoxFuture<'_, io::Result<Bytes>> {
        Box::pin(self.read_unverified_unboxed(block, piece, stripe))
    }

    async fn read_unverified_unboxed(
        &self,
        block: Block,
        piece: Piece,
        stripe: u64,
    ) -> io::Result<Bytes> {
        let range = Stripe::range_in(block, stripe);
        if range.is_empty() {
            return Err(io::ErrorKind::NotFound.into());
        }
        let shared = Arc::clone(&self.shared);
        let opening = spawn_blocking(move || {
            let stored = reading(|| StoredPiece::find(&shared, block.hash, piece))
                .map_err(io::Error::other)?
                .ok_or(io::ErrorKind::NotFound)?;
            let data = stored.open(&shared)?;
            io::Result::Ok((stored, data))
        });
        let (stored, data) = opening.await??;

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
                data.read(offset..offset + length as u64).await
            }
            Piece::Whole if stored.file != block => Err(io::ErrorKind::NotFound.into()),
            // Without a stored tree, only the whole block can be verified.
            Piece::Whole if block.size <= TREELESS_MAX as u64 => data.read(0..block.size).await,
            Piece::Whole => Ok(stored.encode(&self.shared, &data, range).await?.into()),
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
    fn open(&self, shared: &Shared) -> io::Result<OpenPiece> {
        let Block { hash, size } = self.file;
        if size <= INLINE_MAX as u64 {
            let bytes =
                reading(|| tables::inline::get(&shared.view()?, hash)).map_err(io::Error::other)?;
            let bytes = bytes.ok_or(io::ErrorKind::NotFound)?;
            return Ok(OpenPiece::Local(TolerantBytes::Memory(bytes)));
        }
        if let Some(serial) = self.object {
            let object = shared
                .open_object(ObjectName { hash, serial }, size)
                .map_err(io::Error::other)?;
            return Ok(OpenPiece::Object(object));
        }

        let disk = shared
            .online_disk(self.location.disk)
            .ok_or(io::ErrorKind::ResourceBusy)?;
        let file = disk
            .open(disk.block(hash))?
            .ok_or(io::ErrorKind::NotFound)?;
        Ok(OpenPiece::Local(TolerantBytes::File(file)))
    }

    /// Returns the Bao encoding of a range of a whole copy, whose bytes are `piece`, even if it
    /// does not match the hash. Uses the stored Merkle tree, or a computed one if only the tree is
    /// damaged.
    async fn encode(
        &self,
        shared: &Arc<Shared>,
        piece: &OpenPiece,
        range: Range<u64>,
    ) -> io::Result<Vec<u8>> {
        let Block { hash, size } = self.file;
        let mut outboard = piece.tree(size).await?;
        let data = piece.load(range.clone()).await?;

        // A verified encoding shows whether the range is intact, and if not, whether its tree is
        // wrong.
        let verified = {
            let outboard = outboard.clone();
            let data = data.clone();
            let range = range.clone();
            spawn_blocking(move || {
                let stored_tree = Tree {
                    hash,
                    size,
                    outboard: &outboard,
                };
                let mut encoded = Vec::new();
                stored_tree
                    .encode(data, &range, &mut encoded)
                    .map(|()| encoded)
            })
        };
        let is_tree_wrong = match verified.await? {
            Ok(encoded) => return Ok(encoded),
            Err(error) => matches!(error, EncodeError::ParentHashMismatch(_)),
        };
        if is_tree_wrong && let Some(computed) = self.computed_tree(shared, piece).await? {
            outboard = TolerantBytes::Memory(computed);
        }

        // Encode the range again, this time without verifying it.
        spawn_blocking(move || {
            let outboard = PostOrderOutboard {
                root: hash.0.into(),
                tree: BaoTree::new(size, BAO_GROUP),
                data: outboard,
            };
            let mut encoded = Vec::new();
            encode_ranges(data, outboard, &tree::chunks(&range), &mut encoded)?;
            Ok(encoded)
        })
        .await?
    }

    /// Returns the Merkle tree of the whole copy `piece`, computed from its bytes. Returns `None`
    /// if those do not match the hash. Either result is cached.
    ///
    /// The work goes on if the caller gives up. Otherwise a block that takes longer to hash than a
    /// peer waits would never get its tree.
    async fn computed_tree(
        &self,
        shared: &Arc<Shared>,
        piece: &OpenPiece,
    ) -> io::Result<Option<Bytes>> {
        let Block { hash, size } = self.file;
        let piece = piece.clone();
        let compute = async move {
            let mut hasher = TreeHasher::new(Vec::new());
            for start in (0..size).step_by(TREELESS_MAX) {
                let bytes = piece
                    .read(start..size.min(start + TREELESS_MAX as u64))
                    .await?;
                // The hasher moves to the blocking pool, and comes back with the result.
                hasher = spawn_blocking(move || hasher.update(&bytes).map(|()| hasher)).await??;
            }
            let (actual_hash, tree) = hasher.finish()?;
            Ok((actual_hash == hash).then(|| tree.into()))
        };
        let shared = Arc::clone(shared);
        let key = (hash, self.location.serial);
        let lookup = run_to_end(async move {
            let ComputedTrees(cache) = &shared.computed_trees;
            cache.get_or_insert_async(&key, compute).await
        });
        lookup.await?
    }
}

impl OpenPiece {
    /// Returns the stored Merkle tree of a whole copy of `size` bytes.
    async fn tree(&self, size: u64) -> io::Result<TolerantBytes> {
        match self {
            Self::Local(data) => {
                let file = data.clone();
                Ok(TolerantBytes::Tree(Arc::new(Trailer { file, size })))
            }
            Self::Object(object) => match object.tree().await {
                Ok(tree) => Ok(TolerantBytes::Memory(tree.bytes)),
                // A tree that is cut off reads as zeros. The bytes before it may be intact.
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    Ok(TolerantBytes::Memory(Bytes::new()))
                }
                Err(error) => Err(error),
            },
        }
    }

    /// Returns a source from which blocking work can read `range`.
    async fn load(&self, range: Range<u64>) -> io::Result<TolerantBytes> {
        match self {
            Self::Local(data) => Ok(data.clone()),
            Self::Object(object) => Ok(TolerantBytes::Fetched(Arc::new(object.read(range).await?))),
        }
    }

    async fn read(&self, range: Range<u64>) -> io::Result<Bytes> {
        let length = usize::try_from(range.end - range.start).map_err(io::Error::other)?;
        let data = self.load(range.clone()).await?;
        spawn_blocking(move || {
            let mut bytes = vec![0; length];
            data.read_exact_at(range.start, &mut bytes)?;
            Ok(bytes.into())
        })
        .await?
    }
}

impl ReadAt for TolerantBytes {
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
            Self::Tree(tree) => return tree.read_at(position, buffer),
            Self::Fetched(excerpt) => return excerpt.read_at(position, buffer),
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

impl Size for TolerantBytes {
    fn size(&self) -> io::Result<Option<u64>> {
        Ok(None)
    }
}

/// Returns the number of bytes from an offset to the end of its page.
pub(super) fn rest_of_page(offset: u64) -> usize {
    PAGE - usize::try_from(offset % PAGE as u64).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt as _;
    use tokio::time::{sleep, timeout};

    use super::*;
    use crate::fixture::{Fixture, noise};

    #[tokio::test]
    async fn a_tree_is_computed_although_its_reader_has_given_up() {
        let fixture = Fixture::new();
        let shared = &fixture.store.shared;
        let bytes = Bytes::from(noise(8 * TREELESS_MAX, 1));
        let stored = StoredPiece {
            file: Block {
                hash: ContentHash::of(&bytes),
                size: bytes.len() as u64,
            },
            location: Location::default(),
            object: None,
        };
        let piece = OpenPiece::Local(TolerantBytes::Memory(bytes));
        assert!(
            stored
                .computed_tree(shared, &piece)
                .now_or_never()
                .is_none()
        );

        let ComputedTrees(cache) = &shared.computed_trees;
        let key = (stored.file.hash, stored.location.serial);
        let computed = async {
            while cache.get(&key).flatten().is_none() {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(Duration::from_secs(60), computed).await.unwrap();
    }
}
