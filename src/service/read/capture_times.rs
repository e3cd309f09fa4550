//! Finds out when photos and videos were taken, for the order of an album (proposal 0051).
//!
//! 1. Only metadata is read: Exif near the start or the end of a photo, and the movie header in MP4
//!    and QuickTime.
//! 2. Files are a stranger's input. Only a few short pieces of each are read, and only once for
//!    each content.
//! 3. Exif has local time, and many cameras leave the zone out. Those get the most common zone in
//!    the album.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use gossip_cdn_protocol::{BlobId, ContentHash};
use gossip_cdn_schema::time::parse_rfc3339;
use quick_cache::sync::Cache;
use tokio::time::timeout;

use super::exif::Exif;
use super::thumbnails::JPEG_HEAD;
use crate::auth::Principal;
use crate::{Error, Service, media};

/// Most contents whose time is remembered: about 6 MB.
const MAX_REMEMBERED: usize = 65_536;
/// Most boxes of a movie that are looked at. Its header is usually among the first five.
const MAX_BOXES: usize = 8;
/// How many files are read at once.
const AT_ONCE: usize = 8;
/// How long an album waits for its times. The next request goes on with the rest.
const TIME_LIMIT: Duration = Duration::from_secs(5);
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

impl Default for CaptureTimes {
    fn default() -> Self {
        Self(Arc::new(Cache::new(MAX_REMEMBERED)))
    }
}

impl Service {
    /// When each of these files was taken, in seconds since 1970; `None` if that is not known, or
    /// not in time.
    pub async fn capture_times(&self, reader: &Principal, files: &[BlobId]) -> Vec<Option<i64>> {
        let mut times = vec![None; files.len()];
        let reading = stream::iter(files.iter().zip(&mut times)).for_each_concurrent(
            AT_ONCE,
            |(blob, time)| async move {
                *time = self.capture_time(reader, *blob).await.ok().flatten();
            },
        );
        timeout(TIME_LIMIT, Box::pin(reading)).await.ok();
        in_utc(&times)
    }

    async fn capture_time(
        &self,
        reader: &Principal,
        blob: BlobId,
    ) -> Result<Option<CaptureTime>, Error> {
        let found = self.find(blob, None)?;
        found.release();
        self.authorize_version(reader, &found)?;
        let known = &self.capture_times.0;
        let hash = found.payload.verified_hash();
        let size = found.payload.size;
        if let Some(time) = known.get(&hash) {
            return Ok(time);
        }
        let read = async |start: u64, length: u64| {
            self.read_bytes(
                self.find(blob, Some(found.version))?,
                start..size.min(start + length),
            )
            .await
        };
        let time = if found
            .payload
            .object()
            .is_some_and(|object| is_video(&object.key))
        {
            movie_time(size, read).await?
        } else {
            match exif_time(&read(0, JPEG_HEAD).await?) {
                None if size > JPEG_HEAD => exif_time(&read(size - JPEG_HEAD, JPEG_HEAD).await?),
                time => time,
            }
        };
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
    let common = zones
        .into_iter()
        .max_by_key(|(_, count)| *count)
        .map_or(0, |(zone, _)| zone);
    let convert = |time| match time {
        CaptureTime::Utc(seconds) => seconds,
        CaptureTime::Local(seconds, zone) => seconds - 60 * i64::from(zone.unwrap_or(common)),
    };
    times.iter().map(|time| time.map(convert)).collect()
}

/// The name decides, because many S3 clients declare no type.
fn is_video(key: &str) -> bool {
    media::media_type(None, Some(key)).is_ok_and(|media_type| media_type.starts_with("video/"))
}

fn exif_time(piece: &[u8]) -> Option<CaptureTime> {
    let exif = Exif::find(piece)?;
    let wall = parse_rfc3339(&(exif.time()?.replacen(':', "-", 2).replace(' ', "T") + "Z"))?;
    // `-05:30` is read as -530.
    let zone = exif
        .zone()
        .and_then(|zone| zone.replace(':', "").parse::<i16>().ok())
        .map(|zone| zone / 100 * 60 + zone % 100);
    Some(CaptureTime::Local((wall.0 / 1000).try_into().ok()?, zone))
}

/// The creation time in the box `mvhd` inside `moov` (ISO/IEC 14496-12, section 8.2.2). Many
/// programs write zero there. `read` gets an offset and a length.
async fn movie_time(
    size: u64,
    read: impl AsyncFn(u64, u64) -> Result<Vec<u8>, Error>,
) -> Result<Option<CaptureTime>, Error> {
    let number = |bytes: &[u8]| {
        bytes
            .iter()
            .fold(0, |number, byte| number << 8 | u64::from(*byte))
    };
    let mut start = 0;
    for _ in 0..MAX_BOXES {
        // A box begins with its size and its type. The size 1 means that a longer one follows.
        let Ok(head) = <[u8; 20]>::try_from(read(start, 20).await?) else {
            break;
        };
        let step = match (&head[4..8], number(&head[..4])) {
            (b"mvhd", _) => {
                let seconds = number(if head[8] == 1 {
                    &head[12..]
                } else {
                    &head[12..16]
                });
                return Ok(seconds
                    .checked_sub(MOVIE_EPOCH)
                    .and_then(|seconds| seconds.try_into().ok())
                    .map(CaptureTime::Utc));
            }
            (b"moov", _) => 8,
            (_, 1) => number(&head[8..16]),
            (_, length) => length,
        };
        start = start.saturating_add(step);
        if start >= size {
            break;
        }
    }
    Ok(None)
}
