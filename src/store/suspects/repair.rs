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
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::model::layout::SuspectCause;
use gossip_cdn_protocol::model::layout::code::Piece;
use gossip_cdn_protocol::{Block, ContentHash, StoreError};

use super::unverified::rest_of_page;
use crate::blocks::damage::{Evidence, SuspectRow};
use crate::blocks::medium::cause_of;
use crate::blocks::presence;
use crate::blocks::writer::Appender;
use crate::database::health::is_full;
use crate::disks::file::DiskFile;
use crate::remote::ObjectName;
use crate::view::View;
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
    NewFile(Appender),
    /// The suspect's own file, and the offset of the next bytes.
    InPlace(DiskFile, u64),
}

impl Suspect {
    /// Returns the length that it should have, in bytes.
    pub fn size(&self) -> u64 {
        self.row.size
    }

    /// Returns whether a check of the suspect is pointless for now: its disk is offline, or has
    /// just returned and is about to have all its files checked.
    pub fn waits_for_disk(&self) -> bool {
        let id = self.row.location.disk;
        let Some(disk) = self.shared.online_disk(id) else {
            // A disk that the operator has removed will not return.
            return self.shared.disks.knows(id);
        };
        self.row.cause == SuspectCause::Offline && !disk.chores.lock().is_checked
    }

    /// Reads all bytes of the suspect again, and computes its Merkle tree again if necessary. If
    /// the bytes match its hash, it counts as stored again. If they are gone, it is forgotten.
    /// After an error it is still a suspect.
    pub async fn check(&self) -> io::Result<()> {
        if let Some(serial) = self.row.object
            && self.is_object_gone(serial).await?
        {
            self.shared
                .note_damage(self.hash, Evidence::NoFile(self.row.location));
            return Ok(());
        }
        self.check_now().await
    }

    /// Returns whether the remote tier says that the suspect's object is gone.
    async fn is_object_gone(&self, serial: u64) -> io::Result<bool> {
        let name = ObjectName {
            hash: self.hash,
            serial,
        };
        let object = self
            .shared
            .open_object(name, self.row.size)
            .map_err(io::Error::other)?;
        let first_byte = object.read(0..1).await;
        Ok(first_byte.is_err_and(|error| error.kind() == io::ErrorKind::InvalidData))
    }

    /// Verifies the stored bytes of the suspect, and makes them a good copy
    /// again if they are intact. Reports them to the writer if they are gone, or fail for a graver
    /// cause than before.
    async fn check_now(&self) -> io::Result<()> {
        let location = self.row.location;
        match self.verify().await {
            Ok(Some(row)) => self.commit(row).await,
            Ok(None) => {
                self.shared
                    .note_damage(self.hash, Evidence::NoFile(location));
                Ok(())
            }
            Err(error) => {
                // The database keeps the gravest cause.
                if let Some(cause) = cause_of(&error)
                    && cause > self.row.cause
                {
                    self.shared
                        .note_damage(self.hash, Evidence::File(location, cause));
                }
                Err(error)
            }
        }
    }

    /// Verifies the stored bytes of the suspect, and returns the row that makes them a copy again.
    /// Returns `None` if the bytes are gone, and fails if they are wrong or cannot be read.
    async fn verify(&self) -> io::Result<Option<BlockRow>> {
        let shared = &self.shared;
        let hash = self.hash;
        if self.row.size <= INLINE_MAX as u64 {
            let lookup =
                shared.run_reading(move |shared| tables::inline::get(&shared.view()?, hash));
            let Some(bytes) = lookup.await.map_err(io::Error::other)? else {
                return Ok(None);
            };
            return Ok(Some(self.small_row(bytes)?));
        }

        if self.row.object.is_some() {
            return Err(io::Error::other(
                "an object in the object store is verified only by rebuilding its file",
            ));
        }

        let id = self.row.location.disk;
        match shared.online_disk(id) {
            Some(disk) => presence::prepare_adoption(shared, &disk, hash).await,
            // The disk is offline.
            None if shared.disks.knows(id) => Err(io::ErrorKind::ResourceBusy.into()),
            // The operator has removed the disk.
            None => Ok(None),
        }
    }

    /// Returns the row that stores a small block. Fails unless `bytes` match the hash.
    fn small_row(&self, bytes: Bytes) -> io::Result<BlockRow> {
        if ContentHash::of(&bytes) != self.hash {
            return Err(io::ErrorKind::InvalidData.into());
        }
        Ok(BlockRow::small(&self.shared, self.hash, bytes))
    }

    /// Commits the row of a verified copy, and waits for that. A suspect that was cache becomes
    /// cache again.
    async fn commit(&self, row: BlockRow) -> io::Result<()> {
        let row = BlockRow {
            is_cache: self.row.is_cache,
            ..row
        };
        let commit = self
            .shared
            .queue
            .ask(|reply| Request::Block(row, Some(reply)));
        commit.await.map_err(io::Error::other)
    }

    /// Returns the block that the suspect belongs to, and which piece of that block it is. Returns
    /// `None` for a shard whose block no live version refers to.
    pub fn piece(&self) -> Result<Option<(Block, Piece)>, StoreError> {
        reading(|| {
            let view = self.shared.view()?;
            if view.has(tables::SHARD_FILES, &self.hash.0)? {
                return self.piece_as_shard(&view);
            }
            let block = Block {
                hash: self.hash,
                size: self.row.size,
            };
            Ok(Some((block, Piece::Whole)))
        })
    }

    /// Returns the block of the suspect, and which of its shards the suspect is. Returns `None` if
    /// the size of the block is unknown, or does not agree with the size of the suspect.
    fn piece_as_shard(&self, view: &View) -> Result<Option<(Block, Piece)>, redb::Error> {
        let Some((striping, shard)) = view.shard_in_file(self.hash)? else {
            return Ok(None);
        };
        // A record may state a false size, with which a repair would write at the wrong offsets.
        if striping.shard_size() != Some(self.row.size) {
            return Ok(None);
        }
        Ok(Some((striping.block, Piece::Shard(shard))))
    }

    /// Rebuilds the suspect from the stripes of its block, which `read` supplies by their numbers.
    /// It counts as stored again if this succeeds, and stays a suspect otherwise.
    ///
    /// The right bytes go into a new file. Only if no disk has room for that is the suspect's own
    /// file overwritten.
    pub async fn rebuild(&self, read: impl AsyncFn(u64) -> io::Result<Stripe>) -> io::Result<()> {
        let _guard = BlockGuard::new(&self.shared, self.hash);
        let mut booking = Booking::new(&self.shared);
        let mut result = booking.extend(self.row.size).await;
        // A small block needs no booking, because it takes the place of the suspect within the
        // database.
        if result.is_ok() || self.row.size <= INLINE_MAX as u64 {
            result = self.write(self.begin_beside(), &read).await;
        }
        match result {
            Err(error) if is_full(&error) && self.row.size > INLINE_MAX as u64 => {
                self.write(self.begin_in_place().await?, &read).await
            }
            result => result,
        }
    }

    /// Writes the right bytes of the suspect to `replacement` stripe by stripe, and commits them.
    async fn write(
        &self,
        mut replacement: Replacement,
        read: &impl AsyncFn(u64) -> io::Result<Stripe>,
    ) -> io::Result<()> {
        let (block, piece) = self
            .piece()
            .map_err(io::Error::other)?
            .ok_or(io::ErrorKind::NotFound)?;
        for number in Stripe::covering(&(0..block.size)) {
            let stripe = read(number).await?;
            let bytes = spawn_blocking(move || piece_bytes(block, piece, stripe)).await??;
            replacement.append(bytes).await?;
        }
        self.finish(replacement).await
    }

    /// Begins an empty replacement that leaves the suspect untouched: in memory if the block is
    /// small enough for the database, and otherwise in a new file.
    fn begin_beside(&self) -> Replacement {
        let size = self.row.size;
        if size <= INLINE_MAX as u64 {
            return Replacement::Memory(Vec::new());
        }
        Replacement::NewFile(Appender::start(&self.shared, size, Bytes::new()))
    }

    /// Opens the suspect's own file, so that its wrong pages can be overwritten.
    async fn begin_in_place(&self) -> io::Result<Replacement> {
        let disk = self
            .shared
            .online_disk(self.row.location.disk)
            .ok_or(io::ErrorKind::ResourceBusy)?;
        let hash = self.hash;
        let size = self.row.size;
        let file = spawn_blocking(move || disk.open_for_repair(hash, size)).await??;
        Ok(Replacement::InPlace(file, 0))
    }

    /// Makes a complete replacement durable, and commits it. Fails if it has the wrong hash.
    async fn finish(&self, replacement: Replacement) -> io::Result<()> {
        match replacement {
            Replacement::Memory(bytes) => self.commit(self.small_row(bytes.into())?).await,
            Replacement::NewFile(appender) => {
                // A file is named by its own hash. So a wrongly computed shard gets another name,
                // under which garbage collection deletes it after the commit.
                let row = appender.finish().await?;
                let is_right = row.hash == self.hash;
                self.commit(row).await?;
                if is_right {
                    Ok(())
                } else {
                    Err(io::ErrorKind::InvalidData.into())
                }
            }
            Replacement::InPlace(file, _) => {
                spawn_blocking(move || file.sync()).await??;
                // The check also writes the Merkle tree, if that is wrong.
                self.check_now().await
            }
        }
    }
}

/// Verifies a stripe, and returns the bytes that `piece` has for it: the plain bytes for a whole
/// copy, or one unit for a shard.
fn piece_bytes(block: Block, piece: Piece, stripe: Stripe) -> io::Result<Vec<u8>> {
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
    // The file of a shard ends with its label.
    if is_last {
        unit.extend(striping.label(shard));
    }
    Ok(unit)
}

impl Replacement {
    /// Adds the next verified bytes of the block. A repair in place writes only the pages that
    /// differ.
    async fn append(&mut self, bytes: Vec<u8>) -> io::Result<()> {
        match self {
            Self::Memory(earlier) => {
                earlier.extend(bytes);
                Ok(())
            }
            Self::NewFile(appender) => appender.append(bytes.into()).await,
            Self::InPlace(file, offset) => {
                let file = file.clone();
                let start = *offset;
                *offset += bytes.len() as u64;
                spawn_blocking(move || overwrite_differences(&file, start, &bytes)).await?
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
            file.write(offset, &Bytes::copy_from_slice(right))?;
        }
        offset += right.len() as u64;
        bytes = rest;
    }
    Ok(())
}
