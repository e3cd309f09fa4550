//! Restores files from the trash, some of them in each request.
//!
//! 1. A hold spares the entries from before the first request until after the last.
//! 2. The entries stay afterwards. They share their blocks with the restored files, so they take no
//!    room, and a restore that is run again chooses the same versions.
//! 3. A file that cannot be restored is reported, and does not stop the others. Only a lack of
//!    room ends the restore.

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use gossip_cdn_protocol::WallTime;
use gossip_cdn_protocol::model::grant::policy::Action;
use gossip_cdn_protocol::model::trash::{TrashEntry, TrashHold, TrashId, TrashPath, write_time};
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_schema::trash::{RestoredFile, TrashRestoreRequest, TrashRestoreResponse};
use gossip_cdn_server::write_queue::Uploader;

use super::entries::MergedEntries;
use super::{MAX_EXAMINED, TrashCursor, invalid, payload_of};
use crate::auth::{Principal, Resource};
use crate::health::Safety;
use crate::{Error, Service};

/// Most files that one request restores.
const MAX_FILES: usize = 200;
/// A request takes no further file once it has this many bytes.
const MAX_BYTES: u64 = 256 << 20;
/// How many small files are written at once, so that they share commits.
const SMALL_AT_ONCE: usize = 8;
/// The largest of those small files, in bytes.
const SMALL_SIZE: u64 = 128 << 10;

/// One request of a restore.
pub(super) struct TrashRestore<'a> {
    pub(super) service: &'a Service,
    pub(super) author: &'a Principal,
    pub(super) uploader: Uploader,
    pub(super) request: &'a TrashRestoreRequest,
    pub(super) path: TrashPath,
    /// The bucket and the folder of `to`. The folder is empty or ends in a slash.
    pub(super) destination: Option<(String, String)>,
    id: Option<TrashId>,
    cursor: TrashCursor,
}

impl Service {
    /// Restores the next files of `request`. After an error some of them may have been written, and
    /// the request can be repeated.
    pub async fn restore_from_trash(
        &self,
        author: &Principal,
        uploader: Uploader,
        request: &TrashRestoreRequest,
    ) -> Result<TrashRestoreResponse, Error> {
        self.authorize(author, Action::Admin, Resource::Node)?;
        // Without `since` or `id`, the newest version in the trash is chosen. A replacement puts
        // the old file there, so a second run would choose that, and undo the first.
        if request.replace && request.since.is_none() && request.id.is_none() {
            return Err(invalid(
                "To replace files, choose their versions with `since` or `id`.",
            ));
        }
        let path = request.path.parse()?;
        let restore = TrashRestore {
            service: self,
            author,
            uploader,
            request,
            destination: destination_of(request, &path)?,
            path,
            id: request.id.as_deref().map(str::parse).transpose()?,
            cursor: TrashCursor::parse(
                request.after.as_deref(),
                request.since.as_deref(),
                self.now(),
            )?,
        };
        let step = Box::pin(restore.step());
        if request.dry_run {
            return step.await;
        }

        let hold = TrashHold::Restore {
            path: restore.path.clone(),
            since: restore.cursor.since.unwrap_or_default(),
        };
        let response = self.with_hold(restore.cursor.hold, hold, step).await?;
        if response.next.is_none() {
            self.release_hold(restore.cursor.hold).await?;
        }
        Ok(response)
    }
}

impl TrashRestore<'_> {
    /// Chooses the versions of the next files, and writes them.
    async fn step(&self) -> Result<TrashRestoreResponse, Error> {
        let service = self.service;
        service.barriers.pass().await?;
        let mut entries = MergedEntries::new(service, &self.path, self.cursor.after.clone());
        let (chosen, next) = self.choose(&mut entries).await?;
        let readable = service.readable_blocks(chosen.iter()).await?;
        let links = service.reading_links().await?;

        let mut files = Vec::new();
        // A run is either one large file, or neighbouring small ones that are written concurrently.
        for run in chosen.chunk_by(|one, other| is_small(one) && is_small(other)) {
            let writes = stream::iter(run)
                .map(|entry| Box::pin(self.rewrite(entry, readable.has_all_of(entry), &links)));
            let written: Vec<RestoredFile> = writes.buffered(SMALL_AT_ONCE).try_collect().await?;
            files.extend(written);
        }
        let missing = entries.missing.into_iter().collect();
        // Entries that have left the trash early matter only if they may be from `since` or later.
        let pushed_out = entries
            .pushed_out
            .filter(|time| self.target_time().is_some_and(|since| *time >= since));
        Ok(TrashRestoreResponse {
            files,
            pushed_out: pushed_out.map(rfc3339),
            next,
            missing,
        })
    }

    /// Returns the time to which the request wants to take the files back, which is its `since`.
    /// Returns `None` if it has none, or picks its versions by `id` or `lost`.
    fn target_time(&self) -> Option<WallTime> {
        if self.id.is_some() || self.request.lost {
            return None;
        }
        self.cursor.since
    }

    /// Chooses a version for each of the next files. Also returns the `next` of the response.
    ///
    /// The versions of a file arrive together, the newest first. A page ends only between files.
    async fn choose(
        &self,
        entries: &mut MergedEntries<'_>,
    ) -> Result<(Vec<TrashEntry>, Option<String>), Error> {
        let mut chosen = Vec::new();
        let mut bytes = 0;
        let mut best: Option<TrashEntry> = None;
        let mut previous_name = None;
        while let Some(entry) = entries.next().await? {
            let name = entry.name();
            let finished_file = previous_name.take_if(|previous| !name.is_same_file(previous));
            if let Some(finished_file) = finished_file {
                // A new file begins, so the choice for the previous one is final.
                if let Some(choice) = best.take() {
                    bytes += payload_of(&choice)?.size;
                    chosen.push(choice);
                }
                let is_page_full = chosen.len() >= MAX_FILES
                    || bytes >= MAX_BYTES
                    || entries.examined >= MAX_EXAMINED;
                if is_page_full {
                    return Ok((chosen, Some(self.cursor.encode_after(finished_file)?)));
                }
            }
            previous_name = Some(name);

            let is_searching = best
                .as_ref()
                .is_none_or(|best| self.prefers_older_than(best));
            if is_searching && self.is_wanted(&entry).await? {
                best = Some(entry);
            }
        }
        chosen.extend(best);
        Ok((chosen, None))
    }

    /// Returns whether to look for an older version than `best`, the choice so far.
    ///
    /// Without a target time, the newest version is right. With one, it is the version that was
    /// current then, or else the first one after that. So the search continues while `best` was
    /// uploaded at or after the target time.
    fn prefers_older_than(&self, best: &TrashEntry) -> bool {
        let uploaded = best.version.written().wall();
        self.target_time().is_some_and(|since| uploaded >= since)
    }

    /// Returns whether an entry has the request's `id`, was removed in its period, and has
    /// something to restore. With `lost`, the file's current content must also be lost, and the
    /// entry must be complete.
    async fn is_wanted(&self, entry: &TrashEntry) -> Result<bool, Error> {
        let has_id = self.id.is_none_or(|id| id == TrashId::of(&entry.version));
        if !has_id || !self.cursor.is_in_period(entry) || self.has_nothing_to_restore(entry)? {
            return Ok(false);
        }
        if !self.request.lost {
            return Ok(true);
        }
        if !self.is_lost(entry).await? {
            return Ok(false);
        }
        let readable = self.service.readable_blocks([entry].into_iter()).await?;
        Ok(readable.has_all_of(entry))
    }

    /// Returns whether to skip an entry because it has nothing to restore.
    fn has_nothing_to_restore(&self, entry: &TrashEntry) -> Result<bool, Error> {
        let Some((_, folder)) = &self.destination else {
            return self.is_history_of_unchanged_file(entry);
        };
        // The empty object that marks a folder cannot go to the root of a bucket: it has no key
        // there.
        let gets_empty_key = folder.is_empty() && self.path.relative(&entry.name().key).is_empty();
        Ok(gets_empty_key && payload_of(entry)?.size == 0)
    }

    /// Returns whether `entry` is an earlier (archived) version of a file that has not changed
    /// since the target time.
    fn is_history_of_unchanged_file(&self, entry: &TrashEntry) -> Result<bool, Error> {
        let Some(since) = self.target_time() else {
            return Ok(false);
        };
        if !entry.version.content.is_archived() {
            return Ok(false);
        }
        let blob = self.service.guid_to_restore_to(entry, payload_of(entry)?);
        let record = self.service.store.blob(blob)?.unwrap_or_default();
        Ok(record
            .winner()
            .is_some_and(|current| write_time(current) < since))
    }

    /// Returns whether every member confirms that the current content of the entry's file is gone.
    pub(super) async fn is_lost(&self, entry: &TrashEntry) -> Result<bool, Error> {
        let service = self.service;
        let Some(found) =
            service.find_live(service.guid_to_restore_to(entry, payload_of(entry)?))?
        else {
            return Ok(false);
        };
        found.release(); // The check calls other nodes, so end the read transaction first.
        let checking = service
            .health
            .checker
            .safety(found.blob, found.version, found.payload);
        Ok(Box::pin(checking).await? == Some(Safety::Lost))
    }
}

fn is_small(entry: &TrashEntry) -> bool {
    payload_of(entry).is_ok_and(|payload| payload.size <= SMALL_SIZE)
}

/// Parses the `to` of a request for the files in `source`. Returns a bucket and a folder, which is
/// empty or ends in a slash. Returns `None` if the files go back to their own place.
fn destination_of(
    request: &TrashRestoreRequest,
    source: &TrashPath,
) -> Result<Option<(String, String)>, Error> {
    let Some(to) = &request.to else {
        return Ok(None);
    };
    if request.lost {
        return Err(invalid(
            "Lost files are restored in their own place, so leave out `to`.",
        ));
    }
    let (TrashPath::Objects { .. }, TrashPath::Objects { bucket, mut path }) =
        (source, to.parse()?)
    else {
        return Err(invalid(
            "Only the files of one bucket can be restored to another place, which is in a bucket.",
        ));
    };
    if !path.is_empty() && !path.ends_with('/') {
        path.push('/');
    }
    Ok(Some((bucket, path)))
}
