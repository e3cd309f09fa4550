//! Buffers that begin at a page boundary, so that direct I/O can write them without a copy.

use crate::disks::direct::PAGE;

/// Bytes that are being gathered for a write.
///
/// They are aligned for as long as they fit the capacity that was asked for. Beyond that the buffer
/// grows like a vector, so a few bytes cost no padding.
#[derive(Default)]
pub(crate) struct AlignedBuffer {
    /// The padding, and then the bytes.
    memory: Vec<u8>,
    padding: usize,
}

impl AlignedBuffer {
    /// Creates an empty buffer with aligned room for `capacity` bytes.
    pub(crate) fn with_capacity(capacity: usize) -> Self {
        let mut memory = Vec::<u8>::with_capacity(capacity + PAGE);
        // Fill the memory up to its first page boundary, so that the real bytes begin there.
        // `align_offset` may give up and return `usize::MAX`, hence the `min`.
        let padding = memory.as_ptr().align_offset(PAGE).min(PAGE);
        memory.extend_from_slice(&[0; PAGE][..padding]);
        Self { memory, padding }
    }

    /// Removes the bytes, and keeps the memory.
    pub(crate) fn clear(&mut self) {
        self.memory.truncate(self.padding);
    }

    pub(crate) fn len(&self) -> usize {
        self.memory.len() - self.padding
    }

    #[cfg(test)]
    pub(crate) fn capacity(&self) -> usize {
        self.memory.capacity()
    }

    pub(crate) fn extend_from_slice(&mut self, bytes: &[u8]) {
        self.memory.extend_from_slice(bytes);
    }

    /// Keeps the first `length` bytes, and returns the others in a buffer of their own.
    pub(crate) fn split_off(&mut self, length: usize) -> Self {
        let memory = self.memory[self.padding + length..].to_vec();
        self.memory.truncate(self.padding + length);
        Self { memory, padding: 0 }
    }

    /// Returns the bytes in a vector without spare capacity.
    pub(crate) fn into_vec(mut self) -> Vec<u8> {
        self.memory.drain(..self.padding);
        self.memory.shrink_to_fit();
        self.memory
    }
}

impl AsRef<[u8]> for AlignedBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.memory[self.padding..]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_stays_aligned_when_it_is_used_again() {
        let mut buffer = AlignedBuffer::with_capacity(3 * PAGE);
        buffer.extend_from_slice(b"old");
        buffer.clear();
        buffer.extend_from_slice(b"ab");
        buffer.extend_from_slice(&[b'c'; 3 * PAGE - 2]);
        assert_eq!(buffer.as_ref().as_ptr().align_offset(PAGE), 0);
        assert_eq!(buffer.split_off(3).len(), 3 * PAGE - 3);
        assert_eq!(buffer.into_vec(), b"abc");
    }
}
