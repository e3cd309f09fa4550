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
/// The lengths of the client's preface, and of the header of a frame.
const PREFACE: usize = 24;
const HEADER: usize = 9;

/// Follows the frames that a client sends.
pub(super) struct Frames {
    /// The bytes before the next header.
    skipped: usize,
    header: Vec<u8>,
    tiny: u32,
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
            skipped: PREFACE,
            header: Vec::with_capacity(HEADER),
            tiny: 0,
        }
    }

    /// Returns false if the client has sent too many tiny frames.
    pub(super) fn on_read(&mut self, mut bytes: &[u8]) -> bool {
        while !bytes.is_empty() {
            let count = bytes.len().min(if self.skipped > 0 {
                self.skipped
            } else {
                HEADER - self.header.len()
            });
            if self.skipped > 0 {
                self.skipped -= count;
            } else {
                self.header.extend(&bytes[..count]);
            }
            bytes = &bytes[count..];
            if let [high, middle, low, kind, flags, _, _, _, _] = self.header[..] {
                self.skipped =
                    usize::from(high) << 16 | usize::from(middle) << 8 | usize::from(low);
                let is_data = kind == 0;
                let is_last = flags & 1 != 0;
                let padding = if flags & 8 == 0 { 0 } else { 256 };
                self.tiny += u32::from(is_data && !is_last && self.skipped < TINY + padding);
                self.header.clear();
            }
        }
        self.tiny <= MAX_TINY
    }
}

impl Stalls {
    pub(super) fn new() -> Self {
        Self {
            waiting: Cell::new(0),
            progress: Cell::new(Instant::now()),
        }
    }

    /// A response has a chunk for the client.
    pub(super) fn on_chunk(&self) {
        if self.waiting.replace(self.waiting.get() + 1) == 0 {
            self.progress.set(Instant::now());
        }
    }

    /// That chunk no longer waits. `is_taken` is false if its response has ended instead.
    pub(super) fn on_done(&self, is_taken: bool) {
        self.waiting.update(|waiting| waiting - 1);
        if is_taken {
            self.progress.set(Instant::now());
        }
    }

    /// Completes when responses have waited that long without any progress.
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
            stalls.on_done(true);
        }
        assert!(timeout(limit * 2, stalls.exceed(limit)).await.is_ok());
    }
}
