//! Writes the verified groups of a transfer to their file.
//!
//! 1. Groups that a client reads, or is about to read, go through the page cache one by one.
//! 2. Those of a large kept copy are buffered, and written around the page cache like an upload.
//! 3. Bytes are written before they are counted, so readers see only bytes that are there.

use std::io;
use std::sync::atomic::Ordering;

use gossip_cdn_protocol::placement::transfer::MEDIUM;

use super::arrivals::Arrival;
use crate::Shared;
use crate::disks::file::DiskFile;
use crate::space::reserve::Reservation;

/// Most bytes that are buffered. The free space of the disk is checked at the same interval.
const STEP: u64 = 1 << 20;

/// Takes consecutive groups.
pub(super) struct Sink<'a> {
    shared: &'a Shared,
    arrival: &'a Arrival,
    /// A second handle to the file, if that is written with direct I/O. That mode would break the
    /// reads of the shared handle.
    direct: Option<DiskFile>,
    /// The offset of `buffered`.
    start: u64,
    buffered: Vec<u8>,
    /// The disk space that is reserved for the next bytes, and the offset at which it ends.
    room: Option<(Reservation<'a>, u64)>,
}

impl<'a> Sink<'a> {
    /// Creates a sink that writes the verified groups (16 KiB each) of an arriving block to its
    /// file, from the offset `start` on. A large block that is not for the cache is written with
    /// direct I/O.
    pub(super) fn new(shared: &'a Shared, arrival: &'a Arrival, start: u64) -> Self {
        let is_large_kept_copy = arrival.size > MEDIUM && !shared.space.is_for_cache(arrival.hash);
        // Reopening fails if the file was discarded, and so has no name any more. Its readers may
        // still need bytes, so the sink then writes through the handle that is open already.
        let direct = is_large_kept_copy
            .then(|| arrival.data.reopen().ok())
            .flatten();
        Self {
            shared,
            arrival,
            direct,
            start,
            buffered: Vec::new(),
            room: None,
        }
    }

    /// Takes the next verified group. Writes it at once, unless the file is written with direct
    /// I/O.
    pub(super) fn push(&mut self, group: &[u8]) -> io::Result<()> {
        let offset = self.start + self.buffered.len() as u64;
        // Disk space is reserved one step at a time, and released once that step is written.
        let needs_reservation = self.room.as_ref().is_none_or(|(_, end)| offset >= *end);
        if needs_reservation {
            self.flush()?;
            self.room = None;
            let step = STEP.min(self.arrival.size.saturating_sub(offset));
            self.room = Some((
                self.shared
                    .reserve_room_in(&self.arrival.data, self.arrival.size, step)?,
                offset + step,
            ));
        }

        // Readers need the bytes in the page cache.
        if self.arrival.readers.load(Ordering::Acquire) > 0 {
            self.direct = None;
        }
        self.buffered.extend_from_slice(group);
        if self.direct.is_none() {
            self.flush()
        } else {
            Ok(())
        }
    }

    /// Writes the buffered groups. After an error they are lost.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        if self.buffered.is_empty() {
            return Ok(());
        }
        let written = match &self.direct {
            Some(direct) => direct.write_around_cache(self.start, &self.buffered),
            None => self.arrival.data.file.write(self.start, &self.buffered),
        };
        if written.is_ok() {
            self.count();
        }
        self.buffered.clear();
        written
    }

    /// Records the buffered groups as written: in the checksums, the progress and the traffic
    /// counts.
    fn count(&mut self) {
        self.shared
            .checksums
            .learn(self.arrival.hash, self.start, &self.buffered);
        let length = self.buffered.len() as u64;
        let mut state = self.arrival.state();
        let before = state.progress.received();
        state.progress.insert(self.start..self.start + length);
        let new = state.progress.received() - before;
        drop(state);
        self.start += length;

        let mut traffic = self.shared.traffic.lock();
        traffic.kept += new;
        traffic.redundant += length - new;
        drop(traffic);
        self.arrival.notify_progress();
    }
}
