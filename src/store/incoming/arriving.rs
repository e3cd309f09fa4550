//! Lets a client read a large block while it is still being transferred from a peer.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use gossip_cdn_protocol::NodeId;
use tokio::time::Instant;

use super::arrivals::Arrival;
use crate::FileReader;
use crate::blocks::checksums::Checksums;

/// How long a reader waits for the next bytes.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// No bytes came for a long while, or the transfers were given up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the download from another node stalled")]
pub struct Stalled;

/// A reader of a large block while it arrives.
pub struct Arriving {
    /// Length of the whole block in bytes.
    pub size: u64,
    arrival: Arc<Arrival>,
    checksums: Arc<Checksums>,
}

impl Clone for Arriving {
    fn clone(&self) -> Self {
        Self::new(Arc::clone(&self.arrival), Arc::clone(&self.checksums))
    }
}

impl Drop for Arriving {
    fn drop(&mut self) {
        self.arrival.readers.fetch_sub(1, Ordering::AcqRel);
        // Transfers may have gone on for this reader alone.
        self.arrival.notify_change();
    }
}

/// Bytes that a reader waits for. Transfers fetch them before others.
struct WaitingReader<'a> {
    arrival: &'a Arrival,
    offset: u64,
}

impl Drop for WaitingReader<'_> {
    fn drop(&mut self) {
        self.arrival.state().progress.end_wait(self.offset);
    }
}

impl Arriving {
    pub(crate) fn new(arrival: Arc<Arrival>, checksums: Arc<Checksums>) -> Self {
        arrival.readers.fetch_add(1, Ordering::AcqRel);
        Self {
            size: arrival.size,
            arrival,
            checksums,
        }
    }

    /// Waits until the byte at `offset` is verified, or lies beyond the end. Returns the end of the
    /// verified bytes from there on. Gives up if no byte of the block arrives for 30 s.
    pub async fn wait_beyond(&mut self, offset: u64) -> Result<u64, Stalled> {
        let mut changed = self.arrival.changed.subscribe();
        let mut groups = changed.borrow_and_update().groups;
        let mut deadline = Instant::now() + STALL_TIMEOUT;
        let mut reader = None;
        loop {
            {
                let mut state = self.arrival.state();
                let readable = state.progress.readable(offset);
                if readable > offset || offset >= self.size {
                    return Ok(readable);
                }
                if state.over && state.transfers == 0 {
                    return Err(Stalled);
                }
                // Register the wait once, so that transfers fetch this offset first.
                reader.get_or_insert_with(|| {
                    state.progress.begin_wait(offset);
                    WaitingReader {
                        arrival: &self.arrival,
                        offset,
                    }
                });
            }
            match tokio::time::timeout_at(deadline, changed.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) | Err(_) => return Err(Stalled),
            }
            // Only newly written bytes extend the deadline, and other changes do not.
            let latest_groups = changed.borrow_and_update().groups;
            if latest_groups != groups {
                groups = latest_groups;
                deadline = Instant::now() + STALL_TIMEOUT;
            }
        }
    }

    /// Returns whether no transfer will write to its file any more.
    pub fn is_over(&self) -> bool {
        self.arrival.state().over
    }

    /// Returns the holder that is sending the block. `None` until that is known.
    pub fn source(&self) -> Option<NodeId> {
        self.arrival.state().holder
    }

    /// Returns a reader of the bytes that have arrived. It keeps working after the file has got its
    /// final name.
    pub fn file(&self) -> FileReader {
        let Arrival {
            hash,
            size,
            writer,
            tree,
            ..
        } = &*self.arrival;
        FileReader::of_transfer(
            Arc::clone(&self.checksums),
            *hash,
            *size,
            writer.data.file.clone(),
            tree.clone(),
        )
    }
}
