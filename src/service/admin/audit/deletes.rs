//! Records deletes. Every write passes here, so no API and no job can forget that.

use gossip_cdn_protocol::io::{Write, Written};
use gossip_cdn_protocol::model::condition::Change;
use gossip_cdn_protocol::model::object::edit::EditKind;

use super::{AuditEntry, Section};
use crate::Error;
use crate::auth::{Origin, Principal};
use crate::blobs::Blobs;

/// A delete whose result is not known yet. If this is dropped, because the client has left, the
/// trail gets the delete as undecided.
pub(crate) struct PendingDelete<'a> {
    blobs: &'a Blobs,
    entry: Option<Box<AuditEntry>>,
}

impl PendingDelete<'_> {
    /// Records the delete, unless its `result` shows that it has changed nothing. This only updates
    /// or discards the entry; dropping `self` then queues it.
    pub(crate) fn finish(mut self, result: &Result<Written, Error>) {
        match (result, &mut self.entry) {
            (Ok(written), Some(entry)) if !written.is_repeat => entry.result = "done".to_owned(),
            // The delete may still take effect, so the entry stays "undecided".
            (Err(Error::Undecided | Error::Unreplicated), _) => {}
            // The delete has failed, or repeats an earlier one, or there is no entry.
            _ => self.entry = None,
        }
    }
}

impl Drop for PendingDelete<'_> {
    fn drop(&mut self) {
        if let Some(entry) = self.entry.take() {
            self.blobs.queue_entry(Section::Deletes, *entry);
        }
    }
}

impl Blobs {
    /// Begins to record `write`, if it deletes a file or a version. Call it before the write,
    /// because a tombstone does not have the key of its object.
    pub(crate) fn watch_delete(&self, author: &Principal, write: &Write) -> PendingDelete<'_> {
        PendingDelete {
            blobs: self,
            entry: self.entry_for(author, write).map(Box::new),
        }
    }

    /// Returns the entry for `write` with the result "undecided". Returns `None` if it deletes no
    /// file or version, or if this node keeps no trail.
    fn entry_for(&self, author: &Principal, write: &Write) -> Option<AuditEntry> {
        if !self.trail.0.is_kept {
            return None;
        }
        let mut entry = match &write.change {
            Change::Delete => self.entry_for_tombstone(write)?,
            Change::Edit(edit) => {
                let (action, detail) = match edit.action {
                    // In a bucket with versions, a plain delete adds a delete marker.
                    EditKind::Mark => ("delete", String::new()),
                    EditKind::Destroy(id) => ("delete version", format!("version {id}")),
                    EditKind::ImportMarker(_)
                    | EditKind::Revert(_)
                    | EditKind::Annotate { .. }
                    | EditKind::Resolve(_) => return None,
                };
                AuditEntry {
                    action: action.to_owned(),
                    object: format!("{}/{}", edit.bucket, edit.key),
                    detail,
                    ..AuditEntry::default()
                }
            }
            Change::Put(_)
            | Change::Configure(_)
            | Change::Begin(_)
            | Change::System(_)
            | Change::Restore(_) => return None,
        };

        entry.actor = self.trail.name_of(author);
        entry.result = "undecided".to_owned();
        match &author.origin {
            Origin::Node => {}
            Origin::Client(address) => entry.address = Some(*address),
            Origin::Rule(id) => {
                entry.detail = format!("rule {id:?} {}", entry.detail)
                    .trim_end()
                    .to_owned();
            }
        }
        Some(entry)
    }

    /// Returns an entry that names the file which `write` deletes. Returns `None` for a hidden
    /// record, and for the settings of a bucket.
    fn entry_for_tombstone(&self, write: &Write) -> Option<AuditEntry> {
        let blob = write.blob.filter(|blob| !blob.is_hidden())?;
        let record = self.store.blob(blob).ok().flatten().unwrap_or_default();
        let object = match (record.place(), &write.bucket) {
            // The record of the empty key has the settings of its bucket.
            (Some((_, "")), _) => return None,
            (Some((bucket, key)), _) => format!("{bucket}/{key}"),
            // This node has not heard of the object yet, so only its GUID is known.
            (None, Some(bucket)) => format!("{bucket}/{blob}"),
            // A blob outside buckets.
            (None, None) => blob.to_string(),
        };
        Some(AuditEntry {
            action: "delete".to_owned(),
            object,
            ..AuditEntry::default()
        })
    }
}
