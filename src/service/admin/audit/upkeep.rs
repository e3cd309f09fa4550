//! The job of the audit trail. It saves the waiting entries, records gaps, counts the shares of the
//! keys, and removes old batches.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use std::{fs, mem};

use gossip_cdn_platform::file::replace;
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::WallTime;
use gossip_cdn_protocol::model::object::lock::DAY;
use gossip_cdn_protocol::model::owner::audit::AuditBatch;
use gossip_cdn_schema::time::rfc3339;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use super::batches::entries_of;
use super::{AuditEntry, Section};
use crate::auth::Principal;
use crate::blobs::WriteOptions;
use crate::{Error, Service};

/// The file in the data folder that exists from a start until all entries are saved at a stop.
const RUNNING: &str = "audit-running";
/// How often waiting entries are saved.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// How often the shares are counted, and old batches are removed.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(60);
/// How long entries stay, in milliseconds.
const KEPT: u64 = 90 * DAY;

/// What was counted in each batch of changes, by the id of the batch.
type Counted = BTreeMap<Uuid, BatchCount>;

/// How many bytes each actor has in one batch.
struct BatchCount {
    /// The length of the batch when it was counted. An open batch may have grown since.
    length: u32,
    by_actor: BTreeMap<String, u64>,
}

/// The root key, in the format in which entries name an actor and a time.
struct RootKeyAge {
    id: String,
    /// When the key got its present secret.
    since: String,
}

/// Returns how many bytes of lines a section keeps. Changes have no such limit, because each key's
/// share limits them instead.
pub(super) fn max_bytes_of(section: Section) -> u64 {
    match section {
        Section::Changes => u64::MAX,
        // About a million deletes, which take a tenth of that on the disk.
        Section::Deletes => 192 << 20,
        Section::Routine => 32 << 20,
    }
}

impl Service {
    /// Runs the job of the trail forever. `folder` is the node's data folder. At an open node,
    /// which keeps no trail, returns at once.
    pub async fn keep_trail(&self, folder: &Path) {
        if !self.blobs.trail.0.is_kept {
            return;
        }
        // A clean stop removes this file, so finding it means that the node has crashed.
        let marker = folder.join(RUNNING);
        if marker.exists() {
            let why = "The node did not stop cleanly. Its last deletes and sign-ins before this \
                       start may be missing.";
            self.record_gap(why.to_owned()).await;
        } else if let Err(error) = replace(&marker, &marker.with_extension("new"), b"") {
            tracing::warn!("the audit trail cannot show a gap after the next crash: {error}");
        }

        let mut counted = Counted::new();
        let mut next_upkeep = Instant::now();
        loop {
            sleep(SAVE_INTERVAL).await;
            // While saving fails, the queues may be too full for the entry about the gap.
            let is_all_saved = self.save_trail().await;
            if is_all_saved {
                self.record_queue_overflow().await;
            }
            self.save_uses_of_keys().await;
            if Instant::now() >= next_upkeep {
                next_upkeep = Instant::now() + UPKEEP_INTERVAL;
                self.record_exceeded_rates();
                if let Err(error) = self.tidy_trail(&mut counted).await {
                    let (_, _, why) = error.describe();
                    tracing::debug!("cannot tidy the audit trail; trying again later: {why}");
                }
            }
        }
    }

    /// Saves the last entries of a node that stops. The next start then records no gap.
    pub async fn close_trail(&self, folder: &Path) {
        self.record_queue_overflow().await;
        self.record_exceeded_rates();
        self.save_uses_of_keys().await;
        if self.save_trail().await {
            // If the file stays, the trail merely shows a gap where there is none.
            fs::remove_file(folder.join(RUNNING)).ok();
        }
    }

    /// Queues an entry for each actor that has exceeded its rate of routine entries, with the
    /// number that were left out. Resets the rates for the next minute.
    fn record_exceeded_rates(&self) {
        let rates = mem::take(&mut *self.blobs.trail.0.rates.lock());
        for (actor, rate) in rates.into_iter().filter(|(_, rate)| rate.left_out > 0) {
            let entry = AuditEntry {
                actor,
                action: format!("{} more routine requests in a minute", rate.left_out),
                result: "not listed".to_owned(),
                ..AuditEntry::default()
            };
            self.blobs.queue_entry(Section::Routine, entry);
        }
    }

    /// Records a gap if entries were dropped because a queue was full, and resets their count.
    async fn record_queue_overflow(&self) {
        let mut dropped = 0;
        for waiting in self.blobs.trail.0.waiting.lock().values_mut() {
            dropped += mem::take(&mut waiting.dropped);
        }
        if dropped > 0 {
            let why = format!("The node could not save {dropped} entries in time.");
            self.record_gap(why).await;
        }
    }

    /// Returns since when the root key has its present secret. Returns `None` if this node has no
    /// root key, or if the ledger lacks that key.
    fn root_key_age(&self) -> Result<Option<RootKeyAge>, Error> {
        let access = self.driver.access()?;
        let alias = self.settings.link_aliases.root;
        let root = alias.and_then(|alias| access.ledger().root_alias(alias));
        let id = self.blobs.trail.0.root_key.clone();
        let since = root.map(|root| rfc3339(root.since));
        Ok(id.zip(since).map(|(id, since)| RootKeyAge { id, since }))
    }

    /// Removes the batches that have expired or no longer fit into their section. This includes the
    /// batches of other nodes, because a batch may outlive its node. Then counts how many bytes of
    /// changes each actor has in the remaining batches.
    ///
    /// `counted` caches the counts between calls, so that only changed batches are decrypted.
    async fn tidy_trail(&self, counted: &mut Counted) -> Result<(), Error> {
        let batches = self.blobs.batches().await?;
        let (kept, surplus) = split_surplus(batches, self.reached_time());
        for batch in surplus {
            let blob = AuditBatch::blob(batch.id, self.buckets.owner);
            let options = WriteOptions::default();
            self.blobs.delete(&Principal::ADMIN, blob, &options).await?;
        }

        let keyring = self.encryption.keyring()?;
        let owner = self.buckets.owner;
        let root = self.root_key_age()?;
        let mut earlier = mem::take(counted);
        let recount = move || {
            let mut recounted = Counted::new();
            for batch in kept.iter().filter(|it| it.section == Section::Changes) {
                let by_actor = match earlier.remove(&batch.id) {
                    Some(cached) if cached.length == batch.bytes => cached.by_actor,
                    Some(_) | None => {
                        let entries = entries_of(batch, owner, &keyring).unwrap_or_default();
                        bytes_by_actor(entries, root.as_ref())
                    }
                };
                let length = batch.bytes;
                recounted.insert(batch.id, BatchCount { length, by_actor });
            }
            recounted
        };
        *counted = spawn_blocking(recount).await.map_err(|_| Error::Stopped)?;

        let mut shares = BTreeMap::new();
        for (actor, bytes) in counted.values().flat_map(|count| &count.by_actor) {
            *shares.entry(actor.clone()).or_default() += bytes;
        }
        *self.blobs.trail.0.shares.lock() = shares;
        Ok(())
    }
}

/// Adds up the lengths of `entries` for each actor. Skips the entries that the root key made with
/// an earlier secret, because a thief of that secret may have filled the key's share.
fn bytes_by_actor(
    entries: Vec<(AuditEntry, usize)>,
    root: Option<&RootKeyAge>,
) -> BTreeMap<String, u64> {
    let mut shares: BTreeMap<String, u64> = BTreeMap::new();
    for (entry, bytes) in entries {
        if let Some(RootKeyAge { id, since }) = root
            && entry.actor == *id
            && entry.time < *since
        {
            continue;
        }
        *shares.entry(entry.actor).or_default() += bytes as u64;
    }
    shares
}

/// Splits `batches`, which has the latest first, into those that stay and those that go. A batch
/// goes if it has expired, or if it does not fit into its section together with the later ones.
/// `now` is `None` if the time is uncertain, and then nothing expires.
fn split_surplus(
    batches: Vec<AuditBatch>,
    now: Option<WallTime>,
) -> (Vec<AuditBatch>, Vec<AuditBatch>) {
    let mut sizes = BTreeMap::<Section, u64>::new();
    batches.into_iter().partition(|batch| {
        let size = sizes.entry(batch.section).or_default();
        *size += u64::from(batch.bytes);
        let has_expired = now.is_some_and(|now| batch.last.0.saturating_add(KEPT) < now.0);
        *size <= max_bytes_of(batch.section) && !has_expired
    })
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::model::encryption::Encrypted;

    use super::*;

    fn batch(section: Section, day: u64, megabytes: u32) -> AuditBatch {
        AuditBatch {
            id: Uuid::from_u128(day.into()),
            section,
            last: WallTime(day * DAY),
            bytes: megabytes << 20,
            lines: Encrypted::from_bytes(&[0; 64]).unwrap(),
        }
    }

    #[test]
    fn a_flood_of_deletes_pushes_out_only_deletes_and_age_needs_a_certain_time() {
        let batches = vec![
            batch(Section::Deletes, 100, 150),
            batch(Section::Deletes, 99, 150),
            batch(Section::Routine, 98, 1),
            batch(Section::Changes, 10, 1000),
            batch(Section::Changes, 9, 1),
        ];
        let removed = |now| {
            let (_, surplus) = split_surplus(batches.clone(), now);
            Vec::from_iter(surplus.iter().map(|batch| batch.last.0 / DAY))
        };
        assert_eq!(removed(None), [99]);
        assert_eq!(removed(Some(WallTime(100 * DAY))), [99, 9]);
    }
}
