//! The files of a segment, and the format of an item in them.
//!
//! - `N.data` has the items, one after the other. An item is a series of chunks, each a CRC-64 (8
//!   bytes) followed by up to 256 KiB.
//! - `N.index` has a row for each item: half of its id (8 bytes), its offset (4) and its length
//!   (4). A length of 0 means that the item is deleted.
//!
//! Nothing is synced. A checksum covers the item's id, its length and the chunk's number too, so
//! whatever a crash or a bad disk leaves behind is either right or missing.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};
use gossip_cdn_platform::file::{Access, before_access, fill_if_cached};
use gossip_cdn_platform::memory_cache::{self, Cache};

use crate::id::Id;

/// The most bytes of an item that are read and verified at once.
pub(crate) const CHUNK: usize = 256 << 10;
/// The size of a checksum, in bytes.
const CHECKSUM: usize = 8;
/// The most segments whose files stay open for reading.
const OPEN_FILES: usize = 64;
/// The size of a row in an index file, in bytes.
const ROW: usize = 16;

/// Where an item is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Location {
    pub(super) segment: u32,
    offset: u32,
    /// The size of the item in the file, with its checksums.
    length: u32,
    /// The number of its row in the segment's index file.
    row: u16,
    /// Whether a client has read it since it was written there.
    pub(super) is_read: bool,
}

/// A segment to which items are still appended.
pub(super) struct OpenSegment {
    number: u32,
    /// The path of the data file.
    path: PathBuf,
    data: File,
    index: File,
    length: u32,
    rows: u16,
}

/// The folder of the segments.
pub(super) struct Folder {
    path: PathBuf,
    /// The data files that were read lately, by their segments.
    open: Cache<u32, Arc<File>>,
}

/// Encodes an item for the disk: splits it into chunks, and puts a checksum before each.
pub(super) fn encode(id: Id, bytes: &[u8]) -> Vec<u8> {
    let length = bytes.len() + bytes.len().div_ceil(CHUNK) * CHECKSUM;
    let mut item = Vec::with_capacity(length);
    for (number, chunk) in bytes.chunks(CHUNK).enumerate() {
        item.extend_from_slice(&checksum(id, length, number, chunk));
        item.extend_from_slice(chunk);
    }
    item
}

/// Computes the checksum of chunk `number` of an item whose encoding has `length` bytes.
fn checksum(id: Id, length: usize, number: usize, chunk: &[u8]) -> [u8; CHECKSUM] {
    let mut digest = Digest::new(CrcAlgorithm::Crc64Nvme);
    digest.update(&id.bytes());
    digest.update(&(length as u64).to_le_bytes());
    digest.update(&(number as u64).to_le_bytes());
    digest.update(chunk);
    digest.finalize().to_le_bytes()
}

/// Verifies a stored chunk, and returns it without its checksum. Returns `None` if it is damaged.
fn verified(id: Id, location: Location, number: usize, stored: Vec<u8>) -> Option<Bytes> {
    let (stored_checksum, chunk) = stored.split_first_chunk()?;
    if *stored_checksum != checksum(id, location.length as usize, number, chunk) {
        return None;
    }
    Some(Bytes::from(stored).slice(CHECKSUM..))
}

impl Location {
    /// Returns the range of a chunk, with its checksum, within the encoded item. The range is empty
    /// if the item has no such chunk.
    fn chunk_range(self, number: usize) -> Range<usize> {
        let start = number * (CHECKSUM + CHUNK);
        let rest = (self.length as usize).saturating_sub(start);
        start..start + rest.min(CHECKSUM + CHUNK)
    }

    /// Returns the number of chunks in the item.
    pub(super) fn chunks(self) -> usize {
        (self.length as usize).div_ceil(CHECKSUM + CHUNK)
    }

    /// Returns whether both locations name the same copy of an item.
    pub(crate) fn is_at(self, other: Self) -> bool {
        self.segment == other.segment && self.row == other.row
    }
}

/// Parses a row of a segment's index into the key and the location of an item. Returns `None` if
/// the item is deleted.
fn parse_row(segment: u32, row: u16, bytes: &[u8; ROW]) -> Option<(u64, Location)> {
    let (key, rest) = bytes.split_first_chunk()?;
    let offset = u32::from_le_bytes(*rest.first_chunk()?);
    let length = u32::from_le_bytes(*rest.last_chunk()?);
    if length == 0 {
        return None;
    }
    let location = Location {
        segment,
        offset,
        length,
        row,
        is_read: false,
    };
    Some((u64::from_le_bytes(*key), location))
}

/// Returns the offset of a row in an index file.
fn row_offset(row: u16) -> u64 {
    u64::from(row) * ROW as u64
}

impl OpenSegment {
    /// Returns whether the segment has reached `size` bytes, or has no room for another row.
    pub(super) fn is_full(&self, size: u64) -> bool {
        u64::from(self.length) >= size || self.rows == u16::MAX
    }

    /// Returns how many bytes appending an item adds to the files.
    pub(super) fn cost(item: &[u8]) -> u64 {
        (item.len() + ROW) as u64
    }

    /// Appends an encoded item to the data file, and a row for it to the index file.
    pub(super) fn append(&mut self, key: u64, item: &[u8]) -> io::Result<Location> {
        let location = Location {
            segment: self.number,
            offset: self.length,
            length: u32::try_from(item.len()).map_err(io::Error::other)?,
            row: self.rows,
            is_read: false,
        };
        before_access(&self.path, Access::Write)?;
        self.data.write_all_at(item, location.offset.into())?;

        let mut row = Vec::with_capacity(ROW);
        row.extend(key.to_le_bytes());
        row.extend(location.offset.to_le_bytes());
        row.extend(location.length.to_le_bytes());
        self.index.write_all_at(&row, row_offset(location.row))?;

        self.length += location.length;
        self.rows += 1;
        Ok(location)
    }
}

impl Folder {
    pub(super) fn new(path: PathBuf) -> Self {
        Self {
            path,
            open: memory_cache::new(OPEN_FILES),
        }
    }

    /// Lists the segments in the folder: the size of each one's files, by its number.
    pub(super) fn segments(&self) -> io::Result<BTreeMap<u32, u64>> {
        let mut sizes = BTreeMap::new();
        for file in fs::read_dir(&self.path)? {
            let file = file?;
            if let Some(stem) = file.path().file_stem()
                && let Ok(number) = stem.to_string_lossy().parse::<u32>()
            {
                *sizes.entry(number).or_default() += file.metadata()?.len();
            }
        }
        Ok(sizes)
    }

    /// Creates the empty files of the segment `number`.
    pub(super) fn create(&self, number: u32) -> io::Result<OpenSegment> {
        before_access(&self.path, Access::Write)?;
        fs::create_dir_all(&self.path)?;
        Ok(OpenSegment {
            number,
            path: self.data(number),
            data: File::create(self.data(number))?,
            index: File::create(self.index(number))?,
            length: 0,
            rows: 0,
        })
    }

    /// Deletes the files of a segment. A failure is only logged.
    pub(super) fn delete(&self, number: u32) {
        for file in [self.index(number), self.data(number)] {
            if let Err(error) = fs::remove_file(&file)
                && error.kind() != io::ErrorKind::NotFound
            {
                tracing::warn!(
                    file = %file.display(),
                    "cannot delete a file of the HTTP cache: {error}"
                );
            }
        }
        self.open.remove(&number);
    }

    /// Returns the keys and locations of a segment's items, except deleted ones. An unreadable
    /// index counts as empty.
    pub(super) fn rows(&self, segment: u32) -> Vec<(u64, Location)> {
        let path = self.index(segment);
        let index = before_access(&path, Access::Read)
            .and_then(|()| fs::read(&path))
            .unwrap_or_default();
        let (rows, _incomplete_row) = index.as_chunks::<ROW>();
        (0..u16::MAX)
            .zip(rows)
            .filter_map(|(row, bytes)| parse_row(segment, row, bytes))
            .collect()
    }

    /// Marks an item as deleted in the index file, so that it does not return after a restart.
    pub(super) fn erase(&self, location: Location) {
        let path = self.index(location.segment);
        let result = before_access(&path, Access::Write)
            .and_then(|()| OpenOptions::new().write(true).open(&path))
            .and_then(|index| index.write_all_at(&[0; ROW], row_offset(location.row)));
        if let Err(error) = result {
            tracing::debug!("cannot delete an item of the HTTP cache: {error}");
        }
    }

    /// Reads an encoded item without verifying it, to copy it. `limit` guards against a damaged
    /// length.
    pub(super) fn raw(&self, location: Location, limit: usize) -> io::Result<Vec<u8>> {
        self.read(location, 0..limit.min(location.length as usize))
    }

    /// Reads and verifies one chunk of an item.
    pub(super) fn chunk(&self, id: Id, location: Location, number: usize) -> io::Result<Bytes> {
        let stored = self.read(location, location.chunk_range(number))?;
        verified(id, location, number, stored).ok_or(io::ErrorKind::InvalidData.into())
    }

    /// Reads and verifies one chunk of an item without blocking. Returns `None` unless the file is
    /// already open and the chunk is in the page cache.
    pub(super) fn chunk_if_cached(
        &self,
        id: Id,
        location: Location,
        number: usize,
    ) -> Option<Bytes> {
        let file = self.open.get(&location.segment)?;
        let range = location.chunk_range(number);
        let offset = u64::from(location.offset) + range.start as u64;
        let mut stored = vec![0; range.len()];
        if !fill_if_cached(&file, offset, &mut stored) {
            return None;
        }
        verified(id, location, number, stored)
    }

    /// Reads a range of the encoded item at `location`, and keeps its file open for later reads.
    fn read(&self, location: Location, range: Range<usize>) -> io::Result<Vec<u8>> {
        let file = self.open.get_or_insert_with(&location.segment, || {
            File::open(self.data(location.segment)).map(Arc::new)
        })?;
        before_access(&self.path, Access::Read)?;
        let mut bytes = vec![0; range.len()];
        file.read_exact_at(&mut bytes, u64::from(location.offset) + range.start as u64)?;
        Ok(bytes)
    }

    fn data(&self, number: u32) -> PathBuf {
        self.path.join(format!("{number}.data"))
    }

    fn index(&self, number: u32) -> PathBuf {
        self.path.join(format!("{number}.index"))
    }
}
