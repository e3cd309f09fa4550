//! Checks a suspect again, and rebuilds it from verified stripes.
//!
//! 1. A replacement is written beside the suspect, and takes its place only if it has the right
//!    hash.
//! 2. If no disk has room for both, the damaged pages are overwritten instead. No other page is
//!    written, so a crash leaves the suspect no worse than it was.

use std::io;
use std::sync::Arc;

use bao_tree::io::sync::ReadAt as _;
use bytes::Bytes;
use gossip_cdn_protocol::model::layout::SuspectCause;
use gossip_cdn_protocol::model::layout::code::Piece;
use gossip_cdn_protocol::{Block, ContentHash, StoreError};
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;

use super::SuspectRow;
use super::unverified::rest_of_page;
use crate::blocks::damage::Evidence;
use crate::blocks::medium::cause_of;
use crate::blocks::presence;
use crate::disks::file::DiskFile;
use crate::remote::ObjectName;
use crate::shards::striping::LABEL;
use crate::upload::spill::Spill;
use crate::writer::queue::{BlockRow, Request};
use crate::{BlockGuard, Booking, INLINE_MAX, Shared, Stripe, Striping, reading, tables};

/// A copy or a shard that stays on its disk, but does not count until it verifies again.
#[derive(Clone)]
pub struct Suspect {
    pub(super) shared: Arc<Shared>,
    /// The hash that its bytes should have.
    pub hash: ContentHash,
    pub(super) row: SuspectRow,
}

/// Where the right bytes of a suspect go.
enum Replacement {
    /// A small block, for the database.
    Memory(Vec<u8>),
    NewFile(Box<Spill>),
    /// The suspect's own file, and the offset of the next bytes.
    InPlace(DiskFile, u64),
}

impl Suspect {
    /// The length that it should have, in bytes.
    pub fn size(&self) -> u64 {
        self.row.size
    }

    /// Whether a check is pointless for now: its disk is offline, or is about to take back all its
    /// files.
    pub fn waits_for_disk(&self) -> bool {
        match self.shared.online_disk(self.row.location.disk) {
            Some(disk) => self.row.cause == SuspectCause::Offline && !disk.chores.lock().is_checked,
            None => self.shared.disks.knows(self.row.location.disk),
        }
    }

    /// Reads all its bytes again, and computes its tree again if necessary. If they match its hash,
    /// it counts again. If they are gone, it is forgotten. After an error it is still a suspect.
    pub async fn check(&self) -> io::Result<()> {
        let suspect = self.clone();
        spawn_blocking(move || suspect.check_now()).await?
    }

    fn check_now(&self) -> io::Result<()> {
        match self.verify() {
            Ok(Some(row)) => self.commit(row),
            Ok(None) => {
                self.shared
                    .note_damage(self.hash, Evidence::NoFile(self.row.location));
                Ok(())
            }
            Err(error) => {
                if let Some(cause) = cause_of(&error).filter(|cause| *cause > self.row.cause) {
                    self.shared
                        .note_damage(self.hash, Evidence::File(self.row.location, cause));
                }
                Err(error)
            }
        }
    }

    /// The row with which it counts again; `None` if its bytes are gone.
    fn verify(&self) -> io::Result<Option<BlockRow>> {
        let &Self {
            ref shared,
            hash,
            row,
        } = self;
        if row.size <= INLINE_MAX as u64 {
            let bytes =
                reading(|| tables::inline::get(&shared.view()?, hash)).map_err(io::Error::other)?;
            return bytes.map(|bytes| self.small_row(bytes)).transpose();
        }
        if let Some(serial) = row.object {
            let object = shared
                .open_object(ObjectName { hash, serial }, row.size)
                .map_err(io::Error::other)?;
            return match object.read_at(0, &mut [0]) {
                Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(None),
                Ok(_) | Err(_) => Err(io::Error::other(
                    "an object in the object store is verified only by rebuilding its file",
                )),
            };
        }
        match shared.online_disk(row.location.disk) {
            Some(disk) => presence::recognise(shared, &disk, hash),
            None if shared.disks.knows(row.location.disk) => {
                Err(io::ErrorKind::ResourceBusy.into())
            }
            None => Ok(None),
        }
    }

    fn small_row(&self, bytes: Bytes) -> io::Result<BlockRow> {
        if ContentHash::of(&bytes) != self.hash {
            return Err(io::ErrorKind::InvalidData.into());
        }
        Ok(BlockRow::small(&self.shared, self.hash, bytes))
    }

    fn commit(&self, row: BlockRow) -> io::Result<()> {
        let row = BlockRow {
            is_cache: self.row.is_cache,
            ..row
        };
        Handle::current()
            .block_on(
                self.shared
                    .queue
                    .ask(|reply| Request::Block(row, Some(reply))),
            )
            .map_err(io::Error::other)
    }

    /// Its block, and which piece of that it is. `None` for a shard whose block no live version
    /// names.
    pub fn piece(&self) -> Result<Option<(Block, Piece)>, StoreError> {
        reading(|| {
            let view = self.shared.view()?;
            let Some(hash) = view
                .get(tables::SHARD_FILES, &self.hash.0)?
                .map(|row| ContentHash(*row.value().0))
            else {
                return Ok(Some((
                    Block {
                        hash: self.hash,
                        size: self.row.size,
                    },
                    Piece::Whole,
                )));
            };
            let stated_size = view.get(tables::MISSING, &hash.0)?.map(|row| row.value().0);
            let Some(size) = view.copy(hash)?.map(|copy| copy.size).or(stated_size) else {
                return Ok(None);
            };
            let Some((shard, _)) = view
                .listed_shards(hash)?
                .into_iter()
                .find(|(_, file)| *file == self.hash)
            else {
                return Ok(None);
            };
            // A record may state a false size, with which the units would land at the wrong
            // offsets.
            let striping = Striping {
                block: Block { hash, size },
                code: shard.code(),
            };
            let last = striping.span(&(striping.count().saturating_sub(1)..striping.count()));
            let fits = last
                .is_some_and(|(offset, length)| offset + (length + LABEL) as u64 == self.row.size);
            Ok(fits.then_some((striping.block, Piece::Shard(shard))))
        })
    }

    /// Rebuilds it from the stripes of its block, which `read` supplies by their numbers. It counts
    /// again if this succeeds, and stays a suspect otherwise.
    pub async fn rebuild(&self, read: impl AsyncFn(u64) -> io::Result<Stripe>) -> io::Result<()> {
        let _guard = BlockGuard::new(&self.shared, self.hash);
        let mut booking = Booking::new(&self.shared);
        let mut result = booking.extend(self.row.size).await;
        if result.is_ok() {
            result = self.write(Self::begin_beside, &read).await;
        }
        match result {
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
                ) =>
            {
                self.write(Self::begin_in_place, &read).await
            }
            result => result,
        }
    }

    async fn write(
        &self,
        begin: fn(&Self) -> io::Result<Replacement>,
        read: &impl AsyncFn(u64) -> io::Result<Stripe>,
    ) -> io::Result<()> {
        let (block, piece) = self
            .piece()
            .map_err(io::Error::other)?
            .ok_or(io::ErrorKind::NotFound)?;
        let suspect = self.clone();
        let is_inline = self.row.size <= INLINE_MAX as u64;
        let mut replacement = if is_inline {
            Replacement::Memory(Vec::new())
        } else {
            spawn_blocking(move || begin(&suspect)).await??
        };
        for number in Stripe::covering(&(0..block.size)) {
            let stripe = read(number).await?;
            let shared = Arc::clone(&self.shared);
            replacement = spawn_blocking(move || {
                replacement.append(&shared, &bytes_of(block, piece, stripe)?)
            })
            .await??;
        }
        let suspect = self.clone();
        spawn_blocking(move || suspect.finish(replacement)).await?
    }

    fn begin_beside(&self) -> io::Result<Replacement> {
        Ok(Replacement::NewFile(Box::new(Spill::new(
            &self.shared,
            self.row.size,
        )?)))
    }

    fn begin_in_place(&self) -> io::Result<Replacement> {
        let disk = self
            .shared
            .online_disk(self.row.location.disk)
            .ok_or(io::ErrorKind::ResourceBusy)?;
        Ok(Replacement::InPlace(
            disk.open_for_repair(self.hash, self.row.size)?,
            0,
        ))
    }

    fn finish(&self, replacement: Replacement) -> io::Result<()> {
        match replacement {
            Replacement::Memory(bytes) => self.commit(self.small_row(bytes.into())?),
            Replacement::NewFile(spill) => {
                // A file is named by its own hash. So a wrongly computed shard lands elsewhere, and
                // is collected.
                let row = spill.place(&self.shared)?;
                let is_right = row.hash == self.hash;
                self.commit(row)?;
                if is_right {
                    Ok(())
                } else {
                    Err(io::ErrorKind::InvalidData.into())
                }
            }
            Replacement::InPlace(file, _) => file.sync().and_then(|()| self.check_now()),
        }
    }
}

/// Verifies a stripe, and returns the bytes that a piece has for it.
fn bytes_of(block: Block, piece: Piece, stripe: Stripe) -> io::Result<Vec<u8>> {
    let plain = stripe.verified(block)?;
    let Piece::Shard(shard) = piece else {
        return Ok(plain);
    };
    let striping = Striping {
        block,
        code: shard.code(),
    };
    let is_last = stripe.range.end == block.size;
    let mut unit = striping.unit(shard, stripe)?.to_vec();
    if is_last {
        unit.extend(striping.label(shard));
    }
    Ok(unit)
}

impl Replacement {
    fn append(self, shared: &Shared, bytes: &[u8]) -> io::Result<Self> {
        match self {
            Self::Memory(earlier) => Ok(Self::Memory([&earlier, bytes].concat())),
            Self::NewFile(spill) => Ok(Self::NewFile(Box::new(spill.absorb(shared, bytes)?))),
            Self::InPlace(file, offset) => {
                overwrite_differences(&file, offset, bytes)?;
                Ok(Self::InPlace(file, offset + bytes.len() as u64))
            }
        }
    }
}

/// Writes `bytes` at `offset`, but only into the pages that differ or cannot be read.
fn overwrite_differences(file: &DiskFile, mut offset: u64, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        let (right, rest) = bytes.split_at(bytes.len().min(rest_of_page(offset)));
        let mut stored = vec![0; right.len()];
        if file.read_exact_at(offset, &mut stored).is_err() || stored != right {
            file.write(offset, right)?;
        }
        offset += right.len() as u64;
        bytes = rest;
    }
    Ok(())
}
