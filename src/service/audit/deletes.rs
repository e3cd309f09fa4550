//! Records deletes. Every write passes here, so no API and no job can forget that.

use gossip_cdn_protocol::io::{Write, Written};
use gossip_cdn_protocol::model::condition::Change;
use gossip_cdn_protocol::model::object::edit::EditKind;
use gossip_cdn_schema::time::rfc3339;

use super::{AuditEntry, Section};
use crate::Error;
use crate::auth::{Origin, Principal};
use crate::blobs::Blobs;

impl Blobs {
    /// Returns the entry for `write` if it deletes a file or a version. Call it before the write,
    /// because a tombstone does not have the key of its object.
    pub(crate) fn entry_for(&self, author: &Principal, write: &Write) -> Option<AuditEntry> {
        if !self.trail.0.is_kept {
            return None;
        }
        let mut entry = match &write.change {
            Change::Delete => self.entry_for_tombstone(write)?,
            Change::Edit(edit) => {
                let (action, detail) = match edit.action {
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

    /// Returns `None` for a hidden record, and for the settings of a bucket.
    fn entry_for_tombstone(&self, write: &Write) -> Option<AuditEntry> {
        let blob = write.blob.filter(|blob| !blob.is_hidden())?;
        let record = self.store.blob(blob).ok().flatten().unwrap_or_default();
        let object = match (record.place(), &write.bucket) {
            (Some((_, "")), _) => return None,
            (Some((bucket, key)), _) => format!("{bucket}/{key}"),
            // This node has not heard of the object yet, so only its GUID is known.
            (None, Some(bucket)) => format!("{bucket}/{blob}"),
            (None, None) => blob.to_string(),
        };
        Some(AuditEntry {
            action: "delete".to_owned(),
            object,
            ..AuditEntry::default()
        })
    }

    /// Queues the `entry` of a delete, unless the delete has certainly changed nothing.
    pub(crate) fn record_delete(&self, mut entry: AuditEntry, result: &Result<Written, Error>) {
        entry.result = match result {
            Ok(written) if written.is_repeat => return,
            Ok(_) => "done".to_owned(),
            Err(Error::Undecided | Error::Unreplicated) => "undecided".to_owned(),
            Err(_) => return,
        };
        entry.time = rfc3339(self.driver.now());
        self.trail.push(Section::Deletes, entry);
    }
}
