//! Reads the content of an upload, and decides which length to announce for it.
//!
//! The size that a file system states can be wrong: most files state 0 bytes in `/proc` and 4096
//! bytes in `/sys`, whatever they contain. A file can also change while it is read.
//!
//! 1. The first chunk of a regular file is read before the request starts. If the file ends there,
//!    its length is known.
//! 2. A longer file is announced with its stated size, unless the first chunk has disproved that.
//! 3. If such a file ends early, the upload fails. If it goes on, as a log does, only the announced
//!    bytes are sent.

use std::fs::File;
use std::io::{self, Cursor, Read};
use std::path::PathBuf;

use bytes::Bytes;
use gossip_cdn_model::ContentHash;
use gossip_cdn_platform::process;
use gossip_cdn_platform::threads::spawn_blocking;
use tokio::sync::mpsc;

/// Bytes read from a file at a time.
const CHUNK: u64 = 1 << 20;

/// What to upload.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Content {
    /// The file at this path. It is streamed, so memory use does not depend on its size.
    File(PathBuf),
    /// Bytes in memory.
    Bytes(Bytes),
    /// The standard input of this process.
    StandardInput,
}

impl Content {
    /// The file at `path`.
    pub fn file(path: impl Into<PathBuf>) -> Self {
        Self::File(path.into())
    }

    /// Bytes in memory, such as a `Vec<u8>` or a `String`.
    pub fn bytes(bytes: impl Into<Bytes>) -> Self {
        Self::Bytes(bytes.into())
    }

    /// Returns whether a second attempt would read the same bytes. A pipe can be read only once.
    pub(super) fn is_repeatable(&self) -> bool {
        match self {
            Self::File(path) => path.is_file(),
            Self::Bytes(_) => true,
            Self::StandardInput => false,
        }
    }
}

/// An opened [`Content`].
pub(super) struct Input {
    reader: Box<dyn Read + Send>,
    /// The length to announce, if it is known.
    pub(super) length: Option<u64>,
    /// How many more bytes may be read.
    bytes_left: u64,
    /// The hash of the chunks so far. Its state is large, and moves to each blocking job.
    hasher: Box<blake3::Hasher>,
    /// Whether the input continued after its announced length.
    has_grown: bool,
}

/// The result of reading an [`Input`].
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Sent {
    pub(super) hash: ContentHash,
    /// Whether the input continued after its announced length.
    pub(super) has_grown: bool,
}

impl Input {
    fn new(reader: impl Read + Send + 'static, length: Option<u64>) -> Self {
        Self {
            reader: Box::new(reader),
            length,
            bytes_left: length.unwrap_or(u64::MAX),
            hasher: Box::default(),
            has_grown: false,
        }
    }

    /// Opens `content`, and finds out its length if possible. Blocks.
    pub(super) fn open(content: Content) -> io::Result<Self> {
        match content {
            Content::File(path) => {
                let file = File::open(path)?;
                let metadata = file.metadata()?;
                if metadata.is_file() {
                    Self::measure(file, metadata.len())
                } else {
                    // A pipe or a device has no length.
                    Ok(Self::new(file, None))
                }
            }
            Content::Bytes(bytes) => {
                let length = bytes.len() as u64;
                Ok(Self::new(Cursor::new(bytes), Some(length)))
            }
            Content::StandardInput => Ok(Self::new(process::input(), None)),
        }
    }

    /// Reads the first chunk of a regular file to decide which length to announce, because the
    /// `stated_size` of the file system can be wrong, as in `/proc`.
    fn measure(mut file: impl Read + Send + 'static, stated_size: u64) -> io::Result<Self> {
        let mut first_chunk = Vec::new();
        let bytes_read = file.by_ref().take(CHUNK).read_to_end(&mut first_chunk)? as u64;
        if bytes_read < CHUNK {
            // This is the whole file, so its length is certain.
            return Ok(Self::new(Cursor::new(first_chunk), Some(bytes_read)));
        }
        let is_plausible = stated_size >= bytes_read;
        let length = is_plausible.then_some(stated_size);
        Ok(Self::new(Cursor::new(first_chunk).chain(file), length))
    }

    /// Reads the content up to its announced length, hashes it, and sends it to `chunks`. A read
    /// error is sent as the last item.
    ///
    /// Each chunk is read by a blocking job of its own, which starts as soon as the chunk before it
    /// is in the channel. So reading overlaps with sending, and no thread waits for the network.
    pub(super) async fn send_to(mut self, chunks: mpsc::Sender<io::Result<Bytes>>) -> Sent {
        while self.bytes_left > 0 {
            let job = spawn_blocking(move || (self.read_chunk(), self));
            let (result, input) = job
                .await
                .unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
            self = input;

            let Some(item) = result.transpose() else {
                break;
            };
            let has_failed = item.is_err();
            let has_request_ended = chunks.send(item).await.is_err();
            if has_failed || has_request_ended {
                break;
            }
        }
        Sent {
            hash: ContentHash(*self.hasher.finalize().as_bytes()),
            has_grown: self.has_grown,
        }
    }

    /// Reads and hashes the next chunk. At the end of the input, returns `None` if its length is
    /// unknown, and fails if more bytes were announced. Blocks.
    fn read_chunk(&mut self) -> io::Result<Option<Bytes>> {
        let mut chunk = Vec::new();
        self.reader
            .by_ref()
            .take(self.bytes_left.min(CHUNK))
            .read_to_end(&mut chunk)?;
        if !chunk.is_empty() {
            self.hasher.update(&chunk);
            self.bytes_left -= chunk.len() as u64;
            // If one more byte follows the announced length, the file has grown.
            self.has_grown = self.bytes_left == 0 && self.reader.read_exact(&mut [0]).is_ok();
            return Ok(Some(chunk.into()));
        }
        if self.length.is_some() {
            return Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "the file became shorter while it was read, so nothing was stored; upload it \
                 again when it no longer changes",
            ));
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The announced length, the bytes sent or the error, and whether the file has grown.
    fn upload(actual: u64, stated: u64) -> (Option<u64>, Result<u64, io::ErrorKind>, bool) {
        let input = Input::measure(io::repeat(b'x').take(actual), stated).unwrap();
        let length = input.length;
        let (chunks, mut read) = mpsc::channel(9);
        let Sent { hash, has_grown } = actix_rt::System::new().block_on(input.send_to(chunks));
        let bytes = std::iter::from_fn(|| read.try_recv().ok())
            .collect::<io::Result<Vec<_>>>()
            .map(|chunks| chunks.concat());
        assert!(bytes.iter().all(|bytes| ContentHash::of(bytes) == hash));
        (
            length,
            bytes
                .map(|bytes| bytes.len() as u64)
                .map_err(|error| error.kind()),
            has_grown,
        )
    }

    #[test]
    fn a_short_file_is_sent_whole_whatever_size_it_states() {
        for (actual, stated) in [(6, 6), (6, 4096), (6, 0), (6, 2), (0, 4096), (6, 9 * CHUNK)] {
            assert_eq!(
                upload(actual, stated),
                (Some(actual), Ok(actual), false),
                "{actual} bytes, {stated} stated"
            );
        }
    }

    #[test]
    fn a_long_file_ends_at_its_stated_size_unless_that_is_clearly_wrong() {
        let long = CHUNK + 7;
        assert_eq!(upload(long, long), (Some(long), Ok(long), false));
        assert_eq!(upload(long, 4096), (None, Ok(long), false));
        assert_eq!(upload(long + 1, long), (Some(long), Ok(long), true));
        assert_eq!(
            upload(long - 1, long),
            (Some(long), Err(io::ErrorKind::UnexpectedEof), false)
        );
    }
}
