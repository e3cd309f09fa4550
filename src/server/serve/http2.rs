//! The limits of an HTTP/2 connection that its library does not enforce.
//!
//! 1. A client can stall a stream while its connection works. If responses wait for a client that
//!    has taken nothing for a while, the connection is closed.
//! 2. A request goes on after its stream is reset, and then no longer counts against the limit of
//!    streams. So the requests in progress are limited too.
//! 3. The library queues `DATA` frames, and flow control counts only their bytes
//!    (RUSTSEC-2026-0258). So tiny frames are limited.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::{Instant, sleep};

/// The name of HTTP/2 in a TLS handshake.
pub const PROTOCOL: &[u8] = b"h2";
/// The most concurrent streams of a connection. RFC 9113 recommends no fewer.
pub(super) const MAX_STREAMS: u32 = 100;
/// The most requests in progress, including those whose streams were reset.
pub(super) const MAX_REQUESTS: usize = 4 * MAX_STREAMS as usize;
/// The largest headers of a request, in bytes.
pub(super) const MAX_HEADERS: u32 = 64 << 10;
/// A `DATA` frame with fewer bytes than this is tiny. Padding can add up to 256 bytes that are
/// never queued.
const TINY: usize = 64;
/// The most tiny frames on a connection, apart from those that end a request.
const MAX_TINY: u32 = 4096;
/// The most bytes of padding in a frame, including the byte with its length.
const MAX_PADDING: usize = 256;
/// The length of the preface that a client sends before its first frame.
const PREFACE: usize = 24;
/// The length of the header of a frame (RFC 9113 section 4.1).
const HEADER: usize = 9;
/// The type of a `DATA` frame, and two of its flags (RFC 9113 section 6.1).
const DATA: u8 = 0x0;
const END_STREAM: u8 = 0x1;
const PADDED: u8 = 0x8;

/// Follows the frames that a client sends, to count the tiny ones.
pub(super) struct Frames {
    /// The number of bytes before the header of the next frame.
    to_skip: usize,
    /// The bytes of that header that have arrived.
    header: Vec<u8>,
    tiny_frames: u32,
}

/// Notes whether the responses of a connection wait for its client.
pub(crate) struct Stalls {
    /// How many responses have a chunk that the client has not taken.
    waiting: Cell<usize>,
    /// When the client last took one, or the first began to wait.
    progress: Cell<Instant>,
}

impl Frames {
    pub(super) fn new() -> Self {
        Self {
            to_skip: PREFACE,
            header: Vec::with_capacity(HEADER),
            tiny_frames: 0,
        }
    }

    /// Follows the next `bytes` from the client, which may begin and end anywhere in a frame.
    /// Returns false if the client has sent too many tiny frames.
    pub(super) fn on_read(&mut self, mut bytes: &[u8]) -> bool {
        while !bytes.is_empty() {
            // Skip the preface, or the content of the current frame.
            let skipped = bytes.len().min(self.to_skip);
            self.to_skip -= skipped;
            bytes = &bytes[skipped..];

            // Whatever follows belongs to the header of the next frame.
            let copied = bytes.len().min(HEADER - self.header.len());
            self.header.extend(&bytes[..copied]);
            bytes = &bytes[copied..];

            // A complete header has a 24-bit length, a type, flags and a stream id.
            if let [high, middle, low, frame_type, flags, _, _, _, _] = self.header[..] {
                let length = u32::from_be_bytes([0, high, middle, low]) as usize;
                if is_tiny_data(frame_type, flags, length) {
                    self.tiny_frames += 1;
                }
                self.to_skip = length;
                self.header.clear();
            }
        }
        self.tiny_frames <= MAX_TINY
    }
}

/// Returns whether a frame with that header is a tiny `DATA` frame that does not end its request.
fn is_tiny_data(frame_type: u8, flags: u8, length: usize) -> bool {
    let ends_request = flags & END_STREAM != 0;
    let is_padded = flags & PADDED != 0;
    // The length includes any padding, so assume the most that a frame can have.
    let min_length = if is_padded { TINY + MAX_PADDING } else { TINY };
    frame_type == DATA && !ends_request && length < min_length
}

impl Stalls {
    pub(super) fn new() -> Self {
        Self {
            waiting: Cell::new(0),
            progress: Cell::new(Instant::now()),
        }
    }

    /// Notes that a response has a chunk that waits for the client. If no other chunk is waiting,
    /// the time that counts as a stall starts now.
    pub(super) fn on_chunk(&self) {
        if self.waiting.get() == 0 {
            self.progress.set(Instant::now());
        }
        self.waiting.update(|waiting| waiting + 1);
    }

    /// Notes that the client has taken a waiting chunk, which counts as progress.
    pub(super) fn on_chunk_taken(&self) {
        self.waiting.update(|waiting| waiting - 1);
        self.progress.set(Instant::now());
    }

    /// Notes that a response has ended before the client took its waiting chunk.
    pub(super) fn on_chunk_dropped(&self) {
        self.waiting.update(|waiting| waiting - 1);
    }

    /// Completes when responses have waited for `limit` without any progress.
    pub(super) async fn exceed(&self, limit: Duration) {
        while self.waiting.get() == 0 || self.progress.get().elapsed() < limit {
            sleep(limit / 4).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[test]
    fn only_tiny_data_frames_count_however_the_bytes_are_split() {
        for (length, kind, flags, is_allowed) in [
            (63, 0, 0, false),
            (64, 0, 0, true),
            (0, 0, 1, true),
            (4, 8, 0, true),
        ] {
            let frame = [
                vec![0, 0, length, kind, flags, 0, 0, 0, 1],
                vec![0; length.into()],
            ]
            .concat();
            let bytes = [vec![0; PREFACE], frame.repeat(MAX_TINY as usize + 1)].concat();
            let mut frames = Frames::new();
            assert_eq!(
                bytes.chunks(7).all(|chunk| frames.on_read(chunk)),
                is_allowed,
                "{length} {kind} {flags}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_has_stalled_only_if_responses_wait_and_none_moves() {
        let stalls = Stalls::new();
        let limit = Duration::from_secs(30);
        assert!(timeout(limit * 3, stalls.exceed(limit)).await.is_err());
        stalls.on_chunk();
        for _ in 0..3 {
            stalls.on_chunk();
            assert!(timeout(limit / 2, stalls.exceed(limit)).await.is_err());
            stalls.on_chunk_taken();
        }
        assert!(timeout(limit * 2, stalls.exceed(limit)).await.is_ok());
    }
}
