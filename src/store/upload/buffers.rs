//! The memory for the bytes of uploads.
//!
//! 1. A buffer above [`SMALL_BUFFER`] is lent from a budget. Uploads that stay in memory have a
//!    budget of their own, so they cannot slow down those that only pass through.
//! 2. The largest buffers are used again, because new pages cost more than the copy into them.
//!    Those that stay unused for a second are freed.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::blocks::tree::GROUP;
use crate::blocks::writer::aligned::AlignedBuffer;
use crate::{INLINE_MAX, Store, blocks};

/// Most bytes that are buffered before they are hashed and written at once.
pub(super) const BUFFER: usize = 1 << 20;
/// The bytes that every upload may buffer without a loan.
pub(super) const SMALL_BUFFER: usize = 64 << 10;
const _: () = assert!(SMALL_BUFFER > INLINE_MAX && SMALL_BUFFER.is_multiple_of(GROUP));
/// Most bytes of the larger buffers on their way to a file. Twenty-four fast uploads can each fill
/// one buffer and write another.
pub(super) const STREAMING_BUDGET: usize = 48 * BUFFER;
/// Most bytes of the blocks that stay in memory until they are pushed: twelve of the usual size, or
/// five with their shards.
pub(super) const STAGING_BUDGET: usize = 200 * BUFFER;

/// The budgets and the idle buffers of a store.
pub(crate) struct Buffers {
    /// One permit for each byte of [`STREAMING_BUDGET`].
    pub(super) streaming: Arc<Semaphore>,
    /// One permit for each byte of [`STAGING_BUDGET`].
    pub(super) staging: Arc<Semaphore>,
    idle: Mutex<Idle>,
}

/// Empty buffers of [`BUFFER`] bytes.
#[derive(Default)]
struct Idle {
    /// The most recently used one last.
    buffers: Vec<AlignedBuffer>,
    /// How many of the first buffers were not needed since buffers were last freed. It is the least
    /// length that the list has had since then.
    unneeded: usize,
}

/// A buffer that is complete. It counts against its budget for as long as anything uses it.
struct FullBuffer {
    bytes: AlignedBuffer,
    loan: Option<OwnedSemaphorePermit>,
    buffers: Arc<Buffers>,
}

impl Default for Buffers {
    fn default() -> Self {
        Self {
            streaming: Arc::new(Semaphore::new(STREAMING_BUDGET)),
            staging: Arc::new(Semaphore::new(STAGING_BUDGET)),
            idle: Mutex::default(),
        }
    }
}

impl Buffers {
    /// Returns an empty buffer with room for `size` bytes. One of the largest size is an idle one
    /// if possible.
    pub(super) fn take(&self, size: usize) -> AlignedBuffer {
        if size == BUFFER {
            let mut idle = self.idle.lock();
            if let Some(buffer) = idle.buffers.pop() {
                // If this buffer counted as unneeded, it no longer does.
                idle.unneeded = idle.unneeded.min(idle.buffers.len());
                return buffer;
            }
        }
        AlignedBuffer::with_capacity(size)
    }

    /// Turns a buffer into shared bytes. When their last clone is dropped, the `loan` ends, and a
    /// buffer of the largest size becomes idle.
    pub(super) fn share(
        self: &Arc<Self>,
        bytes: AlignedBuffer,
        loan: Option<OwnedSemaphorePermit>,
    ) -> Bytes {
        Bytes::from_owner(FullBuffer {
            bytes,
            loan,
            buffers: Arc::clone(self),
        })
    }
}

impl Store {
    /// Frees the buffers that no upload and no read has needed since the last call. Call it every
    /// second.
    pub fn free_idle_buffers(&self) {
        blocks::buffers::free_unneeded();
        let mut idle = self.shared.buffers.idle.lock();
        let unneeded = idle.unneeded;
        let freed: Vec<AlignedBuffer> = idle.buffers.drain(..unneeded).collect();
        // All other buffers count as unneeded from now on, until an upload takes them.
        idle.unneeded = idle.buffers.len();
        // Release the lock before the memory is freed.
        drop(idle);
        drop(freed);
    }
}

impl AsRef<[u8]> for FullBuffer {
    fn as_ref(&self) -> &[u8] {
        self.bytes.as_ref()
    }
}

impl Drop for FullBuffer {
    /// Keeps a buffer of the largest size for reuse.
    fn drop(&mut self) {
        let lent_bytes = self.loan.as_ref().map(OwnedSemaphorePermit::num_permits);
        if lent_bytes == Some(BUFFER) {
            let mut buffer = std::mem::take(&mut self.bytes);
            buffer.clear();
            self.buffers.idle.lock().buffers.push(buffer);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{Fixture, noise};

    #[tokio::test]
    async fn buffers_are_used_again_and_freed_when_nothing_needs_them() {
        let fixture = Fixture::new();
        let idle_count = || fixture.store.shared.buffers.idle.lock().buffers.len();
        fixture.upload(&noise(10 * BUFFER, 1)).await;
        assert!((1..=3).contains(&idle_count()), "{}", idle_count());
        fixture.store.free_idle_buffers();
        assert_ne!(idle_count(), 0, "they were needed a moment ago");
        fixture.store.free_idle_buffers();
        assert_eq!(idle_count(), 0);
    }
}
