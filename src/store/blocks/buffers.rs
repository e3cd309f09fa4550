//! A buffer pool that reuses memory when blocks are read.
//!
//! Allocating a new buffer costs more than reading into it, because the operating system has to
//! provide and clear every page.
//!
//! 1. A thread keeps at most [`MAX_IDLE_BYTES`] bytes of idle buffers. Further buffers are freed.
//! 2. A reused buffer still contains data from its previous use. Only the bytes that were newly
//!    read into it are exposed, so one client never receives another client's data.

use std::cell::RefCell;

use bytes::Bytes;

/// Idle bytes that a thread keeps: a few of the largest chunks.
const MAX_IDLE_BYTES: usize = 4 << 20;

thread_local! {
    static IDLE: RefCell<Idle> = const { RefCell::new(Idle { buffers: Vec::new(), bytes: 0 }) };
}

/// The idle buffers of a thread.
struct Idle {
    buffers: Vec<Box<[u8]>>,
    bytes: usize,
}

impl Idle {
    /// Removes and returns the smallest buffer that has at least `length` bytes, and less than
    /// twice as many.
    fn take(&mut self, length: usize) -> Option<Box<[u8]>> {
        let usable_lengths = length..length.saturating_mul(2);
        let (index, _) = self
            .buffers
            .iter()
            .enumerate()
            .filter(|(_, buffer)| usable_lengths.contains(&buffer.len()))
            .min_by_key(|(_, buffer)| buffer.len())?;
        let buffer = self.buffers.swap_remove(index);
        self.bytes -= buffer.len();
        Some(buffer)
    }

    /// Keeps a buffer for reuse, unless the thread has enough idle bytes.
    fn put(&mut self, buffer: Box<[u8]>) {
        if self.bytes + buffer.len() <= MAX_IDLE_BYTES {
            self.bytes += buffer.len();
            self.buffers.push(buffer);
        }
    }
}

/// Memory to read into.
#[derive(Debug)]
pub(super) struct Buffer {
    memory: Box<[u8]>,
    length: usize,
}

impl Buffer {
    /// Returns a buffer for `length` bytes, an idle one if possible. It may contain old data.
    pub(super) fn new(length: usize) -> Self {
        let idle = IDLE.with_borrow_mut(|idle| idle.take(length));
        Self {
            memory: idle.unwrap_or_else(|| vec![0; length].into_boxed_slice()),
            length,
        }
    }

    /// Returns the memory to read into.
    pub(super) fn room(&mut self) -> &mut [u8] {
        let length = self.length.min(self.memory.len());
        &mut self.memory[..length]
    }

    /// Converts the first `length` bytes, which the caller has filled, into [`Bytes`].
    pub(super) fn filled(mut self, length: usize) -> Bytes {
        self.length = self.length.min(length);
        Bytes::from_owner(self)
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.memory[..self.length.min(self.memory.len())]
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        let memory = std::mem::take(&mut self.memory);
        // Return the memory to the pool. This fails only if the thread is ending.
        IDLE.try_with(|idle| idle.borrow_mut().put(memory)).ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Other tests may have run on this thread.
    fn afresh() {
        IDLE.set(Idle {
            buffers: Vec::new(),
            bytes: 0,
        });
    }

    fn idle() -> usize {
        IDLE.with_borrow(|idle| {
            assert_eq!(
                idle.bytes,
                idle.buffers
                    .iter()
                    .map(|buffer| buffer.len())
                    .sum::<usize>()
            );
            idle.bytes
        })
    }

    #[test]
    fn a_buffer_is_used_again_when_its_bytes_are_gone() {
        afresh();
        let mut buffer = Buffer::new(1000);
        buffer.room().fill(7);
        let bytes = buffer.filled(10);
        let other = bytes.slice(2..4);
        assert_eq!((&bytes[..], &other[..]), (&[7; 10][..], &[7; 2][..]));
        drop(bytes);
        assert_eq!(idle(), 0, "a part of it is still read");
        drop(other);
        assert_eq!(idle(), 1000);
        assert_eq!(Buffer::new(600).room().len(), 600);
        let _used = Buffer::new(600);
        assert_eq!(idle(), 0);
    }

    #[test]
    fn what_is_kept_is_bounded() {
        afresh();
        let many: Vec<Buffer> = (0..10).map(|_| Buffer::new(1 << 20)).collect();
        drop(many);
        assert_eq!(idle(), MAX_IDLE_BYTES);
    }

    #[test]
    fn a_small_chunk_does_not_hold_a_large_buffer() {
        afresh();
        drop(Buffer::new(1 << 20));
        assert_eq!(Buffer::new(1000).memory.len(), 1000);
    }

    #[test]
    fn no_more_is_seen_than_was_read() {
        let buffer = Buffer::new(10);
        assert_eq!(buffer.filled(0).len(), 0);
        assert_eq!(Buffer::new(10).filled(11).len(), 10);
    }
}
