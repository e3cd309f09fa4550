//! Implements the steps of the scrub (the periodic check for bit rot): find the next block,
//! verify its hash, and save the progress.
//!
//! 1. Every byte is read and hashed, even if it was verified before.
//! 2. The saved progress survives a restart of the node.

use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::BoxFuture;
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::{ContentHash, StoreError};
use serde::{Deserialize, Serialize};

use crate::blocks::damage::Evidence;
use crate::blocks::file_reader::{FileReader, ReadError};
use crate::blocks::{self, BlockReader};
use crate::tables::rows;
use crate::{Degraded, Store, reading, tables};

/// How many bytes of a block are checked in one step.
const STEP: u64 = 1 << 20;

/// The progress of a scrub, or its result after the end. Times are milliseconds since 1970.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubState {
    /// Whether a scrub is under way.
    pub running: bool,
    /// The block checked last, in the order of hashes.
    pub behind: Option<ContentHash>,
    /// When the scrub began. Before the first one: when the folder was new.
    pub begun: u64,
    /// When the last scrub ended.
    pub finished: Option<u64>,
    /// Blocks checked.
    pub blocks: u64,
    /// Bytes checked.
    pub bytes: u64,
    /// Blocks found damaged.
    pub bad: u64,
    /// Rows of records found damaged. The next start repairs them.
    pub records_bad: u64,
}

/// The result of a check of the records and their indexes.
pub(crate) struct RowCheck {
    /// How many records are damaged.
    pub(crate) damaged: usize,
    /// False if all records are intact, and the indexes differ from them.
    pub(crate) are_indexes_right: bool,
}

/// The result of opening a block for a check.
pub enum Inspection {
    /// The block is not here any more.
    Gone,
    /// It is damaged, and no longer counts as here.
    Damaged,
    /// It is small and intact, and has that many bytes.
    Intact(u64),
    /// It is large, and has to be checked step by step.
    InSteps(Steps),
}

/// Checks a large block in steps.
pub struct Steps {
    pub(crate) file: FileReader,
    offset: u64,
}

impl Steps {
    /// Verifies the next bytes of the block, and returns how many they were. Returns 0 at the end.
    pub async fn step(&mut self) -> Result<u64, ReadError> {
        let length = STEP.min(self.file.size() - self.offset);
        if length > 0 {
            let bytes = usize::try_from(length).map_err(std::io::Error::other)?;
            self.file.verify(self.offset, bytes).await?;
            self.offset += length;
        }
        Ok(length)
    }
}

impl Store {
    /// Returns the stored block with the lowest hash above `behind`, or the first block if that is
    /// `None`.
    pub fn next_block(
        &self,
        behind: Option<ContentHash>,
    ) -> Result<Option<ContentHash>, StoreError> {
        let start = behind
            .as_ref()
            .map_or(Bound::Unbounded, |hash| Bound::Excluded(&hash.0));
        reading(|| {
            let view = self.shared.view()?;
            let next = view
                .range(tables::BLOCKS, (start, Bound::Unbounded))?
                .next()
                .transpose()?;
            Ok(next.map(|(hash, _)| ContentHash(*hash.value())))
        })
    }

    /// Opens a block for a check. A small block is verified at once, and a large one by the steps
    /// in the result.
    pub async fn inspect(&self, hash: ContentHash) -> Result<Inspection, StoreError> {
        let shared = Arc::clone(&self.shared);
        let opening = spawn_blocking(move || blocks::open_blocking(&shared, hash));
        let shared = &self.shared;
        let file = match opening.await.map_err(super::task_error)?? {
            None if shared.damages.is_noted(hash) => return Ok(Inspection::Damaged),
            None => return Ok(Inspection::Gone),
            Some(BlockReader::Inline(bytes)) => return Ok(Inspection::Intact(bytes.len() as u64)),
            Some(BlockReader::File(file)) => file,
        };

        // The local file of an offloaded block may be evicted at any time. So also test that its
        // object exists, by reading the last byte of that.
        if !file.is_from_remote()
            && let Some(object) = shared.object(hash, file.size())?
        {
            match object.check_end().await {
                Ok(()) => {}
                Err(error) if error.kind() == std::io::ErrorKind::InvalidData => {
                    shared.note_damage(hash, Evidence::Object(object.name));
                    return Ok(Inspection::Damaged);
                }
                Err(error) => {
                    return Err(StoreError(format!(
                        "cannot read block {hash} from the object store: {error}"
                    )));
                }
            }
        }
        Ok(Inspection::InSteps(Steps { file, offset: 0 }))
    }

    /// Reads every byte of a block, and returns whether this node has an intact copy.
    pub fn is_whole(&self, hash: ContentHash) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let mut steps = match self.inspect(hash).await {
                Ok(Inspection::InSteps(steps)) => steps,
                Ok(Inspection::Intact(_)) => return true,
                Ok(Inspection::Gone | Inspection::Damaged) | Err(_) => return false,
            };
            loop {
                match steps.step().await {
                    Ok(0) => return true,
                    Ok(_) => {}
                    Err(_) => return false,
                }
            }
        })
    }

    /// Checks all records, and the indexes against them. Blocks the thread.
    pub(crate) fn check_rows(&self) -> Result<RowCheck, StoreError> {
        let shared = &self.shared;
        reading(|| {
            // During a checkpoint the database has no summary to check.
            let no_checkpoint = shared.database.checkpoint.lock();
            let view = shared.view()?;
            drop(no_checkpoint);

            let mut checked = rows::Checked::new(&shared.hasher);
            for partition in 0..=u8::MAX {
                // A node that stops waits for this thread.
                if shared.queue.is_closed() {
                    return Err(redb::Error::DatabaseClosed);
                }
                checked.join(rows::check_partitions(
                    &view,
                    &shared.hasher,
                    partition..=partition,
                )?);
            }

            // The indexes can be judged only against intact records. If a record is damaged, they
            // are not compared, and pass as right.
            let damaged = checked.damaged.len();
            let are_indexes_right = damaged > 0 || checked.matches_indexes(&view)?;
            Ok(RowCheck {
                damaged,
                are_indexes_right,
            })
        })
    }

    /// Checks the records and their indexes, if the start has skipped that. Damage degrades the
    /// store, whose reopening then repairs it. Blocks the thread.
    pub(crate) fn verify_records(&self) -> Result<(), StoreError> {
        if self.shared.is_verified.load(Ordering::Relaxed) {
            return Ok(());
        }
        let rows = self.check_rows()?;
        if rows.damaged == 0 && rows.are_indexes_right {
            self.shared.is_verified.store(true, Ordering::Relaxed);
        } else {
            self.shared.database.health.degrade(Degraded {
                why: "a record or an index is damaged".to_owned(),
                no_room: false,
            });
        }
        Ok(())
    }

    /// Returns the progress of a scrub that was stored last.
    pub fn scrub(&self) -> Result<Option<ScrubState>, StoreError> {
        reading(|| self.shared.view()?.meta(tables::SCRUB))
    }

    /// Stores the progress of a scrub. It is durable when this returns.
    pub async fn keep_scrub(&self, state: &ScrubState) -> Result<(), StoreError> {
        self.put_meta(tables::SCRUB, state).await
    }
}
