//! The records of the audit trail (proposal 0090).

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::encryption::{Encrypted, SecretField};
use crate::ids::BlobId;
use crate::owner::OwnerId;
use crate::owner::system::SystemRecord;
use crate::record::Record;
use crate::time::WallTime;

/// The parts of the trail. Each has its own bound, so that no part can crowd out another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Section {
    /// Changes of settings, and the gaps in the trail.
    Changes,
    /// Deleted files.
    Deletes,
    /// Sign-ins, links, purges, and refused changes.
    Routine,
}

/// Entries that one node has recorded. Only that node writes the batch, and without the log, so it
/// needs no majority.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuditBatch {
    /// A random name.
    pub id: Uuid,
    /// The part of the trail to which the entries belong.
    pub section: Section,
    /// The time of the latest entry. It can be later if the writer lacked the network's time.
    pub last: WallTime,
    /// The length of the lines before their compression, in bytes.
    pub bytes: u32,
    /// One line of JSON for each entry.
    pub lines: Encrypted<CompressedLines>,
}

/// Lines that are compressed with Zstandard, in base64.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct CompressedLines(pub String);

impl SecretField for CompressedLines {
    const NAME: &str = "audit";
}

impl Section {
    /// Every section.
    pub const ALL: [Self; 3] = [Self::Changes, Self::Deletes, Self::Routine];
}

impl AuditBatch {
    /// Returns the GUID under which `owner` stores the batch `id`.
    pub fn blob(id: Uuid, owner: OwnerId) -> BlobId {
        BlobId::hidden(owner, &format!("audit {id}"), false)
    }

    /// Returns the batch in a record, unless it was deleted.
    pub fn of(record: &Record) -> Option<&Self> {
        if let SystemRecord::Audit(batch) = record.winner()?.content.system()? {
            Some(batch)
        } else {
            None
        }
    }
}
