//! Finds out when photos and videos were taken, for the order of an album (proposal 0051).
//!
//! 1. Only metadata is read: Exif near the start or the end of a photo, and the movie header in MP4
//!    and QuickTime.
//! 2. Files are untrusted input. Only a few short ranges of each are read, and only once for
//!    each content.
//! 3. Exif has local time, and many cameras leave the zone out. Their photos get the most common
//!    zone in the album.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use gossip_cdn_platform::memory_cache::{self, Cache};
use gossip_cdn_protocol::{BlobId, ContentHash};
use gossip_cdn_schema::time::parse_rfc3339;
use tokio::time::timeout;

use super::exif::Exif;
use super::thumbnails::JPEG_HEAD;
use crate::auth::Principal;
use crate::{Error, Service, media};

/// The maximum number of files whose times are cached: about 6 MB.
const MAX_REMEMBERED: usize = 65_536;
/// The maximum number of boxes of a movie that are read. Its header is usually among the first
/// five.
const MAX_BOXES: usize = 8;
/// How many files are read at once.
const AT_ONCE: usize = 8;
/// How long a request waits for the times. The next request continues with the rest.
const TIME_LIMIT: Duration = Duration::from_secs(5);
/// The seconds from 1904, the epoch of MP4 timestamps, to 1970.
const MOVIE_EPOCH: u64 = 2_082_844_800;

/// The times that this node has read lately. Clones share them.
#[derive(Clone)]
pub(crate) struct CaptureTimes(Arc<Cache<ContentHash, Option<CaptureTime>>>);

/// A time in seconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CaptureTime {
    Utc(i64),
    /// A local time, and the minutes by which its zone is ahead of UTC, if the file has them.
    Local(i64, Option<i16>),
}

impl Default for CaptureTimes {
    fn default() -> Self {
        Self(Arc::new(memory_cache::new(MAX_REMEMBERED)))
    }
}

impl Service {
    /// Returns when each of these files was taken, in seconds since 1970. An entry is `None` if the
    /// file has no such time, cannot be read, or was not read within the time limit.
    pub async fn capture_times(&self, reader: &Principal, files: &[BlobId]) -> Vec<Option<i64>> {
        let mut times = vec![None; files.len()];
        let reading = stream::iter(files.iter().zip(&mut times)).for_each_concurrent(
            AT_ONCE,
            |(blob, time)| async move {
                *time = self.capture_time(reader, *blob).await.unwrap_or(None);
            },
        );
        // After a timeout, the times that were read so far are returned.
        timeout(TIME_LIMIT, Box::pin(reading)).await.ok();
        in_utc(&times)
    }

    /// Returns when a photo or video was taken, from the cache or from the file's metadata. Fails
    /// if `reader` may not read the file.
    async fn capture_time(
        &self,
        reader: &Principal,
        blob: BlobId,
    ) -> Result<Option<CaptureTime>, Error> {
        let found = self.find(blob, None)?;
        found.release();
        self.authorize_version(reader, &found)?;

        let cache = &self.capture_times.0;
        let hash = found.payload.verified_hash();
        if let Some(time) = cache.get(&hash) {
            return Ok(time);
        }

        let size = found.payload.size;
        let read = async |start: u64, length: u64| {
            let version = self.find(blob, Some(found.version))?;
            let end = size.min(start + length);
            self.read_bytes(version, start..end).await
        };
        let is_movie = found
            .payload
            .object()
            .is_some_and(|object| is_video(&object.key));
        let time = if is_movie {
            movie_time(size, read).await?
        } else {
            photo_time(size, read).await?
        };
        cache.insert(hash, time);
        Ok(time)
    }
}

/// Converts the times to UTC. A local time without a zone gets the most common zone of the others.
fn in_utc(times: &[Option<CaptureTime>]) -> Vec<Option<i64>> {
    let default_zone = most_common_zone(times).unwrap_or(0);
    let convert = |time| match time {
        CaptureTime::Utc(seconds) => seconds,
        CaptureTime::Local(seconds, zone) => seconds - 60 * i64::from(zone.unwrap_or(default_zone)),
    };
    times.iter().map(|time| time.map(convert)).collect()
}

/// Returns the zone that most of the times have, or `None` if none has a zone.
fn most_common_zone(times: &[Option<CaptureTime>]) -> Option<i16> {
    let mut counts = BTreeMap::<i16, usize>::new();
    for time in times {
        if let Some(CaptureTime::Local(_, Some(zone))) = time {
            *counts.entry(*zone).or_default() += 1;
        }
    }
    let (zone, _) = counts.into_iter().max_by_key(|(_, count)| *count)?;
    Some(zone)
}

/// Returns whether a key has the extension of a video. The stored media type is not used, because
/// many S3 clients declare none.
fn is_video(key: &str) -> bool {
    media::media_type(None, Some(key)).is_ok_and(|media_type| media_type.starts_with("video/"))
}

/// Looks for the Exif time near the start of a photo of `size` bytes, and then near its end. `read`
/// gets an offset and a length.
async fn photo_time(
    size: u64,
    read: impl AsyncFn(u64, u64) -> Result<Vec<u8>, Error>,
) -> Result<Option<CaptureTime>, Error> {
    if let Some(time) = exif_time(&read(0, JPEG_HEAD).await?) {
        return Ok(Some(time));
    }
    if size <= JPEG_HEAD {
        return Ok(None);
    }
    Ok(exif_time(&read(size - JPEG_HEAD, JPEG_HEAD).await?))
}

/// Finds Exif data in a chunk of a file, and returns its capture time.
fn exif_time(chunk: &[u8]) -> Option<CaptureTime> {
    let exif = Exif::find(chunk)?;
    // `2026:07:01 10:30:00` becomes `2026-07-01T10:30:00Z`.
    let text = exif.time()?.replacen(':', "-", 2).replace(' ', "T") + "Z";
    let millis = parse_rfc3339(&text)?.0;
    let seconds = i64::try_from(millis / 1000).ok()?;
    Some(CaptureTime::Local(
        seconds,
        exif.zone().and_then(parse_zone),
    ))
}

/// Parses a zone such as `-05:30` into the minutes by which it is ahead of UTC.
fn parse_zone(text: &str) -> Option<i16> {
    // `-05:30` is read as -530, so that hours and minutes both have the sign.
    let number: i16 = text.replace(':', "").parse().ok()?;
    let hours = number / 100;
    let minutes = number % 100;
    Some(hours * 60 + minutes)
}

/// Walks the boxes of an MP4 or QuickTime file of `size` bytes, to find the creation time in the
/// box `mvhd` inside `moov` (ISO/IEC 14496-12, section 8.2.2). `read` gets an offset and a length.
async fn movie_time(
    size: u64,
    read: impl AsyncFn(u64, u64) -> Result<Vec<u8>, Error>,
) -> Result<Option<CaptureTime>, Error> {
    let mut offset = 0;
    for _ in 0..MAX_BOXES {
        let Ok(head) = <[u8; 20]>::try_from(read(offset, 20).await?) else {
            break;
        };
        // A box begins with its size and its type, in four bytes each.
        let box_size = big_endian(&head[..4]);
        let step = match &head[4..8] {
            b"mvhd" => return Ok(creation_time(&head)),
            // Skip only the header, to enter the box.
            b"moov" => 8,
            // The size 1 means that the real size follows in eight bytes.
            _ if box_size == 1 => big_endian(&head[8..16]),
            _ => box_size,
        };
        offset = offset.saturating_add(step);
        if offset >= size {
            break;
        }
    }
    Ok(None)
}

/// Reads the creation time from the first bytes of an `mvhd` box. Returns `None` for a time before
/// 1970, because many programs write zero there.
fn creation_time(head: &[u8; 20]) -> Option<CaptureTime> {
    // The time has eight bytes in version 1 of the box, and four in version 0.
    let version = head[8];
    let field = if version == 1 {
        &head[12..20]
    } else {
        &head[12..16]
    };
    let seconds = big_endian(field).checked_sub(MOVIE_EPOCH)?;
    Some(CaptureTime::Utc(seconds.try_into().ok()?))
}

/// Decodes a big-endian number of at most eight bytes.
fn big_endian(bytes: &[u8]) -> u64 {
    let mut padded = [0; 8];
    padded[8 - bytes.len()..].copy_from_slice(bytes);
    u64::from_be_bytes(padded)
}
