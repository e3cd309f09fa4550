//! The files of a segment, and the format of an item in them.
//!
//! ```text
//! N.data    items, one after the other. An item is a series of blocks: a CRC-64 (8), and up to 256 KiB
//! N.index   a row for each item: half of its id (8), its offset (4), its length (4); a length of 0 means deleted
//! ```
//!
//! Nothing is synced. A checksum covers the item's id, its length and the block's number too, so
//! whatever a crash or a bad disk leaves behind is either right or missing.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};
use gossip_cdn_store::fill_if_cached;

use crate::id::Id;

/// The most bytes of an item that are read and verified at once.
pub(crate) const CHUNK: usize = 256 << 10;
const CHECKSUM: usize = 8;
/// The most segments whose files stay open for reading.
const OPEN_FILES: usize = 64;
const ROW: usize = 16;

/// Where an item is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Location {
    pub(super) segment: u32,
    offset: u32,
    /// Its bytes in the file, with the checksums.
    length: u32,
    row: u16,
    /// Whether a client has read it since it was written there.
    pub(super) is_read: bool,
}

/// A segment that takes more items.
pub(super) struct OpenSegment {
    number: u32,
    data: File,
    index: File,
    length: u32,
    rows: u16,
}

/// The folder of the segments.
pub(super) struct Folder {
    path: PathBuf,
    /// The data files that were read lately, by their segments.
    open: quick_cache::sync::Cache<u32, Arc<File>>,
}

/// An item as it is stored.
pub(super) fn encode(id: Id, bytes: &[u8]) -> Vec<u8> {
    let length = bytes.len() + bytes.len().div_ceil(CHUNK) * CHECKSUM;
    let mut item = Vec::with_capacity(length);
    for (number, chunk) in bytes.chunks(CHUNK).enumerate() {
        item.extend_from_slice(&checksum(id, length, number, chunk));
        item.extend_from_slice(chunk);
    }
    item
}

fn checksum(id: Id, length: usize, number: usize, chunk: &[u8]) -> [u8; CHECKSUM] {
    let mut digest = Digest::new(CrcAlgorithm::Crc64Nvme);
    for part in [
        &id.bytes()[..],
        &(length as u64).to_le_bytes(),
        &(number as u64).to_le_bytes(),
        chunk,
    ] {
        digest.update(part);
    }
    digest.finalize().to_le_bytes()
}

/// The bytes of a block without its checksum, if that matches.
fn verified(id: Id, location: Location, number: usize, stored: Vec<u8>) -> Option<Bytes> {
    let (sum, chunk) = stored.split_first_chunk()?;
    (*sum == checksum(id, location.length as usize, number, chunk))
        .then(|| Bytes::from(stored).slice(CHECKSUM..))
}

impl Location {
    /// The offset of a block in the item, and its length, with its checksum.
    fn chunk(self, number: usize) -> (usize, usize) {
        let start = number * (CHECKSUM + CHUNK);
        (
            start,
            (self.length as usize)
                .saturating_sub(start)
                .min(CHECKSUM + CHUNK),
        )
    }

    pub(super) fn chunks(self) -> usize {
        (self.length as usize).div_ceil(CHECKSUM + CHUNK)
    }

    pub(super) fn read(self, is_read: bool) -> Self {
        Self { is_read, ..self }
    }

    /// Whether both name the same copy of an item.
    pub(super) fn is_at(self, other: Self) -> bool {
        (self.segment, self.row) == (other.segment, other.row)
    }
}

impl OpenSegment {
    /// Whether it has reached `size` bytes, or has no room for another row.
    pub(super) fn is_full(&self, size: u64) -> bool {
        u64::from(self.length) >= size || self.rows == u16::MAX
    }

    /// The bytes that appending an item adds to the files.
    pub(super) fn cost(item: &[u8]) -> u64 {
        (item.len() + ROW) as u64
    }

    pub(super) fn append(&mut self, key: u64, item: &[u8]) -> io::Result<Location> {
        let length = u32::try_from(item.len()).map_err(io::Error::other)?;
        let location = Location {
            segment: self.number,
            offset: self.length,
            length,
            row: self.rows,
            is_read: false,
        };
        self.data.write_all_at(item, self.length.into())?;
        let row = [
            &key.to_le_bytes()[..],
            &self.length.to_le_bytes(),
            &length.to_le_bytes(),
        ]
        .concat();
        self.index
            .write_all_at(&row, u64::from(self.rows) * ROW as u64)?;
        (self.length, self.rows) = (self.length + length, self.rows + 1);
        Ok(location)
    }
}

impl Folder {
    pub(super) fn new(path: PathBuf) -> Self {
        Self {
            path,
            open: quick_cache::sync::Cache::new(OPEN_FILES),
        }
    }

    /// The numbers of the segments in ascending order, each with the size of its files.
    pub(super) fn segments(&self) -> io::Result<Vec<(u32, u64)>> {
        let mut sizes = std::collections::BTreeMap::new();
        for file in fs::read_dir(&self.path)? {
            let file = file?;
            if let Some(number) = Path::new(&file.file_name())
                .file_stem()
                .and_then(|stem| stem.to_str()?.parse::<u32>().ok())
            {
                *sizes.entry(number).or_default() += file.metadata()?.len();
            }
        }
        Ok(sizes.into_iter().collect())
    }

    pub(super) fn create(&self, number: u32) -> io::Result<OpenSegment> {
        fs::create_dir_all(&self.path)?;
        Ok(OpenSegment {
            number,
            data: File::create(self.data(number))?,
            index: File::create(self.index(number))?,
            length: 0,
            rows: 0,
        })
    }

    pub(super) fn delete(&self, number: u32) {
        for file in [self.index(number), self.data(number)] {
            if let Some(error) = fs::remove_file(&file)
                .err()
                .filter(|error| error.kind() != io::ErrorKind::NotFound)
            {
                tracing::warn!(file = %file.display(), "cannot delete a file of the HTTP cache: {error}");
            }
        }
        self.open.remove(&number);
    }

    /// The items of a segment that are not deleted, with their keys. An unreadable index has none.
    pub(super) fn rows(&self, segment: u32) -> Vec<(u64, Location)> {
        let index = fs::read(self.index(segment)).unwrap_or_default();
        let parse = |(row, bytes): (u16, &[u8; ROW])| {
            let (key, rest) = bytes.split_first_chunk()?;
            let offset = u32::from_le_bytes(*rest.first_chunk()?);
            let length = u32::from_le_bytes(*rest.last_chunk()?);
            (length > 0).then_some((
                u64::from_le_bytes(*key),
                Location {
                    segment,
                    offset,
                    length,
                    row,
                    is_read: false,
                },
            ))
        };
        (0..u16::MAX)
            .zip(index.as_chunks().0)
            .filter_map(parse)
            .collect()
    }

    /// Marks an item as deleted, so that it does not return after a restart.
    pub(super) fn erase(&self, Location { segment, row, .. }: Location) {
        let erased = OpenOptions::new().write(true).open(self.index(segment));
        if let Err(error) =
            erased.and_then(|index| index.write_all_at(&[0; ROW], u64::from(row) * ROW as u64))
        {
            tracing::debug!("cannot delete an item of the HTTP cache: {error}");
        }
    }

    /// An item as it is stored, to copy it. `limit` guards against a damaged length.
    pub(super) fn raw(&self, location: Location, limit: usize) -> io::Result<Vec<u8>> {
        self.read(location, 0, limit.min(location.length as usize))
    }

    /// One block of an item, verified.
    pub(super) fn chunk(&self, id: Id, location: Location, number: usize) -> io::Result<Bytes> {
        let (start, length) = location.chunk(number);
        verified(id, location, number, self.read(location, start, length)?)
            .ok_or(io::ErrorKind::InvalidData.into())
    }

    /// The same without blocking; `None` unless its file is open, and the system has the block in
    /// memory.
    pub(super) fn chunk_if_cached(
        &self,
        id: Id,
        location: Location,
        number: usize,
    ) -> Option<Bytes> {
        let file = self.open.get(&location.segment)?;
        let (start, length) = location.chunk(number);
        let mut stored = vec![0; length];
        fill_if_cached(
            &file,
            u64::from(location.offset) + start as u64,
            &mut stored,
        )
        .then(|| verified(id, location, number, stored))?
    }

    fn read(&self, location: Location, start: usize, length: usize) -> io::Result<Vec<u8>> {
        let file = self.open.get_or_insert_with(&location.segment, || {
            File::open(self.data(location.segment)).map(Arc::new)
        })?;
        let mut bytes = vec![0; length];
        file.read_exact_at(&mut bytes, u64::from(location.offset) + start as u64)?;
        Ok(bytes)
    }

    fn data(&self, number: u32) -> PathBuf {
        self.path.join(format!("{number}.data"))
    }

    fn index(&self, number: u32) -> PathBuf {
        self.path.join(format!("{number}.index"))
    }
}
