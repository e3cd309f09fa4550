//! Finds out when photos and videos were taken, for the order of an album (proposal 0051).
//!
//! 1. Only metadata is read: Exif in JPEG, HEIC, PNG and WebP, and the movie header in MP4 and QuickTime.
//! 2. Files are a stranger's input. Only a few short pieces of each are read, and only once for each content.
//! 3. Exif has local time, and many cameras leave the zone out. Those get the most common zone in the album.

use std::collections::BTreeMap;
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::sync::Arc;
use std::time::Duration;

use exif::{DateTime, In, Tag, Value};
use futures_util::{StreamExt as _, stream};
use gossip_cdn_protocol::{BlobId, ContentHash};
use gossip_cdn_schema::time::parse_rfc3339;
use quick_cache::sync::Cache;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::thumbnails::JPEG_HEAD;
use crate::auth::Principal;
use crate::{Error, Service};

/// Most contents whose time is remembered: about 6 MB.
const MAX_REMEMBERED: usize = 65_536;
/// Most pieces that are read of one file. Metadata is at its start, or behind its pictures.
const MAX_PIECES: usize = 3;
/// How many files are read at once.
const AT_ONCE: usize = 8;
/// How long an album waits for its times. The next request goes on with the rest.
const PATIENCE: Duration = Duration::from_secs(5);
/// The seconds from 1904, when the time of movies begins, to 1970.
const MOVIE_EPOCH: u64 = 2_082_844_800;

/// The times that this node has read lately. Clones share them.
#[derive(Clone)]
pub(crate) struct CaptureTimes(Arc<Cache<ContentHash, Option<CaptureTime>>>);

/// A time in seconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CaptureTime {
    Utc(i64),
    /// With the minutes by which its zone is ahead of UTC, if the file has them.
    Local(i64, Option<i16>),
}

/// The pieces of a file that have been fetched. A read anywhere else fails, and notes where it was.
#[derive(Default)]
struct Excerpt {
    size: u64,
    /// By their offsets.
    pieces: BTreeMap<u64, Vec<u8>>,
    position: u64,
    missed: Option<u64>,
}

impl Default for CaptureTimes {
    fn default() -> Self {
        Self(Arc::new(Cache::new(MAX_REMEMBERED)))
    }
}

impl Service {
    /// When each of these files was taken, in seconds since 1970; `None` if that is not known, or not in time.
    pub async fn capture_times(&self, reader: &Principal, files: &[BlobId]) -> Vec<Option<i64>> {
        let mut times = vec![None; files.len()];
        let reading = stream::iter(files.iter().zip(&mut times)).for_each_concurrent(AT_ONCE, |(blob, time)| async move {
            *time = self.capture_time(reader, *blob).await.ok().flatten();
        });
        timeout(PATIENCE, Box::pin(reading)).await.ok();
        in_utc(&times)
    }

    async fn capture_time(&self, reader: &Principal, blob: BlobId) -> Result<Option<CaptureTime>, Error> {
        let found = self.find(blob, None)?;
        found.release();
        self.authorize_version(reader, &found)?;
        let (known, hash, size) = (&self.capture_times.0, found.payload.verified_hash(), found.payload.size);
        if let Some(time) = known.get(&hash) {
            return Ok(time);
        }
        let (mut excerpt, mut time) = (Excerpt { size, missed: Some(0), ..Excerpt::default() }, None);
        for _ in 0..MAX_PIECES {
            let Some(start) = excerpt.missed.take().filter(|_| time.is_none()) else { break };
            excerpt.pieces.insert(start, self.read_bytes(self.find(blob, Some(found.version))?, start..size.min(start + JPEG_HEAD)).await?);
            (time, excerpt) = spawn_blocking(move || (time_in(&mut excerpt), excerpt)).await.map_err(Error::internal)?;
        }
        known.insert(hash, time);
        Ok(time)
    }
}

/// Rule 3.
fn in_utc(times: &[Option<CaptureTime>]) -> Vec<Option<i64>> {
    let mut zones = BTreeMap::<i16, usize>::new();
    for time in times {
        if let Some(CaptureTime::Local(_, Some(zone))) = time {
            *zones.entry(*zone).or_default() += 1;
        }
    }
    let common = zones.into_iter().max_by_key(|(_, count)| *count).map_or(0, |(zone, _)| zone);
    let convert = |time| match time {
        CaptureTime::Utc(seconds) => seconds,
        CaptureTime::Local(seconds, zone) => seconds - 60 * i64::from(zone.unwrap_or(common)),
    };
    times.iter().map(|time| time.map(convert)).collect()
}

fn time_in(file: &mut Excerpt) -> Option<CaptureTime> {
    exif_time(file).or_else(|| movie_time(file))
}

fn exif_time(file: &mut Excerpt) -> Option<CaptureTime> {
    file.position = 0;
    let exif = exif::Reader::new().continue_on_error(true).read_from_container(&mut BufReader::new(file));
    let exif = exif.or_else(|error| error.distill_partial_result(drop)).ok()?;
    let text = |tag| if let Value::Ascii(lines) = &exif.get_field(tag, In::PRIMARY)?.value { lines.first() } else { None };
    let mut time = DateTime::from_ascii(text(Tag::DateTimeOriginal)?).ok()?;
    text(Tag::OffsetTimeOriginal).and_then(|zone| time.parse_offset(zone).ok());
    let wall = parse_rfc3339(&format!("{time}Z").replace(' ', "T"))?;
    Some(CaptureTime::Local((wall.0 / 1000).try_into().ok()?, time.offset))
}

/// The creation time in the box `mvhd` (ISO/IEC 14496-12, section 8.2.2). Many programs write zero there.
fn movie_time(file: &mut Excerpt) -> Option<CaptureTime> {
    file.position = 0;
    file.enter(*b"moov")?;
    file.enter(*b"mvhd")?;
    let [version, ..] = file.array::<4>()?;
    let seconds = if version == 1 { u64::from_be_bytes(file.array()?) } else { u32::from_be_bytes(file.array()?).into() };
    seconds.checked_sub(MOVIE_EPOCH)?.try_into().ok().map(CaptureTime::Utc)
}

impl Excerpt {
    /// Moves to the content of the next box of that type.
    fn enter(&mut self, wanted: [u8; 4]) -> Option<()> {
        loop {
            let (start, size, kind) = (self.position, u32::from_be_bytes(self.array()?), self.array()?);
            let size = if size == 1 { u64::from_be_bytes(self.array()?) } else { size.into() };
            if kind == wanted {
                return Some(());
            }
            self.position = start.checked_add(size).filter(|end| *end >= self.position)?;
        }
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let mut bytes = [0; N];
        self.read_exact(&mut bytes).ok().map(|()| bytes)
    }
}

impl Read for Excerpt {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.position >= self.size {
            return Ok(0);
        }
        let piece = self.pieces.range(..=self.position).next_back();
        let rest = piece.and_then(|(start, bytes)| bytes.get(usize::try_from(self.position - start).ok()?..));
        let Some(mut rest) = rest.filter(|rest| !rest.is_empty()) else {
            self.missed.get_or_insert(self.position);
            return Err(io::Error::other("this piece has not been fetched"));
        };
        rest.read(buffer).inspect(|length| self.position += *length as u64)
    }
}

impl Seek for Excerpt {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let position = match to {
            SeekFrom::Start(offset) => Some(offset),
            SeekFrom::End(step) => self.size.checked_add_signed(step),
            SeekFrom::Current(step) => self.position.checked_add_signed(step),
        };
        self.position = position.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.position)
    }
}
