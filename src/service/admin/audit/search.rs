//! Searches the audit trail of all nodes. The caller has checked that the client may manage access.

use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::WallTime;
use gossip_cdn_protocol::model::owner::audit::AuditBatch;
use gossip_cdn_schema::access::audit::AuditResponse;
use gossip_cdn_schema::time::rfc3339;

use super::batches::entries_of;
use super::upkeep::max_bytes_of;
use super::{AuditEntry, NODE, Section};
use crate::{Error, Service};

/// Which entries to find. A gap matches any path and key.
#[derive(Debug)]
pub struct AuditQuery {
    /// Only those about this bucket, folder, object or GUID; empty for all.
    pub path: String,
    /// Only those of this actor.
    pub key: Option<String>,
    /// Only those from this time on.
    pub since: WallTime,
    /// Only those before this time.
    pub until: WallTime,
    /// The most entries to return.
    pub limit: usize,
}

impl AuditQuery {
    /// Returns whether `entry` has the path and the key that the query asks for. A gap always
    /// matches, because the missing entries may have matched.
    fn matches(&self, entry: &AuditEntry) -> bool {
        let is_about_path =
            self.covers(&entry.object) || entry.consequences.iter().any(|it| self.covers(&it.path));
        let is_of_key = self.key.as_ref().is_none_or(|key| *key == entry.actor);
        (is_about_path && is_of_key) || entry.action == "gap"
    }

    /// Returns whether `object` is the query's path, or is below it.
    fn covers(&self, object: &str) -> bool {
        let path = self.path.trim_matches('/');
        let is_below = |rest: &str| rest.is_empty() || rest.starts_with('/');
        path.is_empty() || object.strip_prefix(path).is_some_and(is_below)
    }
}

/// Returns a gap entry for each section that is nine tenths full, because it may have lost older
/// entries. The gap has the time of the section's oldest batch. `batches` has the latest first.
fn gaps_of_full_sections(batches: &[AuditBatch]) -> Vec<AuditEntry> {
    let mut gaps = Vec::new();
    for (section, what) in [
        (Section::Deletes, "deletes"),
        (Section::Routine, "sign-ins and links"),
    ] {
        let mut of_section = batches.iter().filter(|batch| batch.section == section);
        let bytes: u64 = of_section.clone().map(|batch| u64::from(batch.bytes)).sum();
        if bytes > max_bytes_of(section) / 10 * 9
            && let Some(oldest) = of_section.next_back()
        {
            gaps.push(AuditEntry {
                time: rfc3339(oldest.last),
                actor: NODE.to_owned(),
                action: "gap".to_owned(),
                detail: format!("Later entries may have pushed out the {what} before this time."),
                ..AuditEntry::default()
            });
        }
    }
    gaps
}

impl Service {
    /// Returns the latest entries that match `query`, the oldest of them first. The entries of
    /// other nodes take a few seconds to arrive here.
    pub async fn search_trail(&self, query: AuditQuery) -> Result<AuditResponse, Error> {
        self.require_locked()?;
        self.save_trail().await;
        let batches = self.blobs.batches().await?;
        let keyring = self.encryption.keyring()?;
        let owner = self.buckets.owner;

        let search = move || {
            // These texts sort like the times that they stand for.
            let period = rfc3339(query.since)..rfc3339(query.until);
            let mut latest_first = gaps_of_full_sections(&batches);
            // Such a gap covers all time before it, so it may lie after the end of the period.
            latest_first.retain(|gap| period.start <= gap.time);
            let mut unreadable = 0;
            for batch in batches.iter().filter(|batch| batch.last >= query.since) {
                // The search keeps one entry beyond the limit, to know whether there are more.
                // Batches come latest first. So if even that entry is later than all of this batch,
                // neither this batch nor a further one can change the result.
                let extra_entry = latest_first.get(query.limit);
                if extra_entry.is_some_and(|entry| entry.time > rfc3339(batch.last)) {
                    break;
                }
                let Some(entries) = entries_of(batch, owner, &keyring) else {
                    unreadable += 1;
                    continue;
                };
                let entries = entries.into_iter().rev().map(|(entry, _)| entry);
                let is_wanted = |it: &AuditEntry| period.contains(&it.time) && query.matches(it);
                latest_first.extend(entries.filter(is_wanted));
                latest_first.sort_by(|one, other| other.time.cmp(&one.time));
                latest_first.truncate(query.limit + 1);
            }
            let has_more = latest_first.len() > query.limit;
            latest_first.truncate(query.limit);
            latest_first.reverse();
            AuditResponse {
                entries: latest_first,
                has_more,
                unreadable,
            }
        };
        spawn_blocking(search).await.map_err(|_| Error::Stopped)
    }

    /// Saves the entries that wait at this node. Returns whether none is left.
    pub(super) async fn save_trail(&self) -> bool {
        let mut is_saved = true;
        for section in Section::ALL {
            if self.blobs.has_unsaved(section).await {
                is_saved &= self.blobs.save_section(section).await;
            }
        }
        is_saved
    }
}
