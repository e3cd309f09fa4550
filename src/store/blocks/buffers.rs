//! A buffer pool that reuses memory when blocks are read.
//!
//! Allocating a new buffer costs more than reading into it, because the operating system has to
//! provide and clear every page.
//!
//! 1. All threads share the pool, because a buffer is often dropped by another thread than the one
//!    that has filled it. It keeps at most [`MAX_IDLE_BYTES`], and no buffer that stays unused.
//! 2. A reused buffer still contains data from its previous use. Only the bytes that were newly
//!    read into it are exposed, so one client never receives another client's data.

use bytes::Bytes;
use parking_lot::Mutex;

/// The most idle bytes: a few of the largest chunks for each thread of a small machine.
const MAX_IDLE_BYTES: usize = 32 << 20;

static IDLE: Mutex<Idle> = Mutex::new(Idle::EMPTY);

/// The idle buffers.
struct Idle {
    /// The most recently used one last.
    buffers: Vec<Box<[u8]>>,
    bytes: usize,
    /// How many of the first buffers were not needed since buffers were last freed.
    unneeded: usize,
}

impl Idle {
    const EMPTY: Self = Self {
        buffers: Vec::new(),
        bytes: 0,
        unneeded: 0,
    };

    /// Removes and returns the most recently used buffer that has at least `length` bytes, and less
    /// than twice as many.
    fn take(&mut self, length: usize) -> Option<Box<[u8]>> {
        let usable_lengths = length..length.saturating_mul(2);
        let index = self
            .buffers
            .iter()
            .rposition(|buffer| usable_lengths.contains(&buffer.len()))?;
        if index < self.unneeded {
            self.unneeded -= 1;
        }
        let buffer = self.buffers.remove(index);
        self.bytes -= buffer.len();
        Some(buffer)
    }

    /// Keeps a buffer for reuse, unless there are enough idle bytes.
    fn put(&mut self, buffer: Box<[u8]>) {
        if self.bytes + buffer.len() <= MAX_IDLE_BYTES {
            self.bytes += buffer.len();
            self.buffers.push(buffer);
        }
    }

    /// Removes and returns the buffers that were not needed since the last call.
    fn take_unneeded(&mut self) -> Vec<Box<[u8]>> {
        let unneeded: Vec<_> = self.buffers.drain(..self.unneeded).collect();
        self.bytes -= unneeded.iter().map(|buffer| buffer.len()).sum::<usize>();
        // All other buffers count as unneeded from now on, until a read takes them.
        self.unneeded = self.buffers.len();
        unneeded
    }
}

/// Frees the buffers that no read has needed since the last call.
pub(crate) fn free_unneeded() {
    // With two statements, the lock is released before the memory is freed.
    let unneeded = IDLE.lock().take_unneeded();
    drop(unneeded);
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
        let idle = IDLE.lock().take(length);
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
        IDLE.lock().put(std::mem::take(&mut self.memory));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn memory(length: usize) -> Box<[u8]> {
        vec![0; length].into()
    }

    #[test]
    fn a_buffer_is_not_used_again_while_a_part_of_its_bytes_is_read() {
        let mut buffer = Buffer::new(1000);
        buffer.room().fill(7);
        let part = buffer.filled(10).slice(2..4);
        Buffer::new(1000).room().fill(8);
        assert_eq!(part, [7; 2][..]);
    }

    #[test]
    fn what_is_kept_is_bounded() {
        let mut idle = Idle::EMPTY;
        for _ in 0..40 {
            idle.put(memory(1 << 20));
        }
        assert_eq!((idle.bytes, idle.buffers.len()), (MAX_IDLE_BYTES, 32));
    }

    #[test]
    fn a_buffer_is_used_again_but_not_for_a_much_smaller_chunk() {
        let mut idle = Idle::EMPTY;
        idle.put(memory(1000));
        assert_eq!((idle.take(500), idle.take(1001)), (None, None));
        assert_eq!((idle.take(600), idle.bytes), (Some(memory(1000)), 0));
    }

    #[test]
    fn only_the_buffers_that_are_used_stay() {
        let mut idle = Idle::EMPTY;
        for length in [10, 100, 1000] {
            idle.put(memory(length));
        }
        assert_eq!(idle.take_unneeded(), []);
        let used = idle.take(100).unwrap();
        idle.put(used);
        assert_eq!(idle.take_unneeded(), [memory(10), memory(1000)]);
        assert_eq!((idle.take_unneeded(), idle.bytes), (vec![memory(100)], 0));
    }

    #[test]
    fn no_more_is_seen_than_was_read() {
        let buffer = Buffer::new(10);
        assert_eq!(buffer.filled(0).len(), 0);
        assert_eq!(Buffer::new(10).filled(11).len(), 10);
    }
}
