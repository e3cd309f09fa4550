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

    /// Whether a second attempt would read the same bytes. A pipe can be read only once.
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
}

/// What was read of an input.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Sent {
    pub(super) hash: ContentHash,
    /// Whether the input continued after its announced length.
    pub(super) has_grown: bool,
}

impl Input {
    /// Opens the content. Blocks.
    pub(super) fn open(content: Content) -> io::Result<Self> {
        let file = match content {
            Content::File(path) => File::open(path)?,
            Content::Bytes(bytes) => {
                return Ok(Self {
                    length: Some(bytes.len() as u64),
                    reader: Box::new(Cursor::new(bytes)),
                });
            }
            Content::StandardInput => {
                return Ok(Self {
                    reader: Box::new(io::stdin()),
                    length: None,
                });
            }
        };
        let metadata = file.metadata()?;
        if metadata.is_file() {
            Self::measure(file, metadata.len())
        } else {
            Ok(Self {
                reader: Box::new(file),
                length: None,
            })
        }
    }

    fn measure(mut file: impl Read + Send + 'static, stated: u64) -> io::Result<Self> {
        let mut first = Vec::new();
        let read = file.by_ref().take(CHUNK).read_to_end(&mut first)? as u64;
        Ok(if read < CHUNK {
            Self {
                reader: Box::new(Cursor::new(first)),
                length: Some(read),
            }
        } else {
            Self {
                reader: Box::new(Cursor::new(first).chain(file)),
                length: (stated >= read).then_some(stated),
            }
        })
    }

    /// Reads and hashes the content, and passes it on. Blocks.
    pub(super) fn read_through(mut self, chunks: &mpsc::Sender<io::Result<Bytes>>) -> Sent {
        let mut hasher = blake3::Hasher::new();
        let mut left = self.length.unwrap_or(u64::MAX);
        while left > 0 {
            let mut chunk = Vec::new();
            let read = match self
                .reader
                .by_ref()
                .take(left.min(CHUNK))
                .read_to_end(&mut chunk)
            {
                Ok(0) if self.length.is_none() => break,
                Ok(0) => Err(io::Error::new(
                    io::ErrorKind::UnexpectedEof,
                    "the file became shorter while it was read, so nothing was stored; upload it \
                     again when it no longer changes",
                )),
                read => read.map(|_| Bytes::from(chunk)),
            };
            if let Ok(chunk) = &read {
                hasher.update(chunk);
                left -= chunk.len() as u64;
            }
            let failed = read.is_err();
            // The upload was broken off, so no more chunks are needed.
            if chunks.blocking_send(read).is_err() || failed {
                break;
            }
        }
        Sent {
            hash: ContentHash(*hasher.finalize().as_bytes()),
            has_grown: left == 0 && self.reader.read_exact(&mut [0]).is_ok(),
        }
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
        let Sent { hash, has_grown } = input.read_through(&chunks);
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
