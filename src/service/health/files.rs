//! Finds out how many copies each file has, one page of records at a time.
//!
//! Every node has every record, so any node can check the whole network: it asks the other members
//! which of the blocks they keep. A file is as safe as its least safe block.
//!
//! 1. A file is lost only if every member that is not forgotten has denied having it, twice. A
//!    block that moves between two nodes can escape one count. A suspect piece, such as one on an
//!    offline disk, does not count as a denial. Neither does the answer of a node that has yet to
//!    find out which files its disks have.
//! 2. A file that is overwritten or deleted during the check is not reported, because its old bytes
//!    may be gone.
//! 3. For the same reason, a node whose records may be outdated checks nothing.

use std::time::Duration;

use futures_util::{Stream, TryStreamExt as _, stream};
use gossip_cdn_blocks::{Blocks, FileCopies};
use gossip_cdn_protocol::io::Counting;
use gossip_cdn_protocol::model::item::{KeyHash, RecordKey, first_key};
use gossip_cdn_protocol::model::layout::SuspectCause;
use gossip_cdn_protocol::model::layout::code::allows_coding;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::wire::MAX_COUNTED;
use gossip_cdn_protocol::{BlobId, Payload, Record, Store as _, Version, VersionId};
use gossip_cdn_runtime::driver::Handle;
use gossip_cdn_schema::health::{Safety, Storage};
use gossip_cdn_store::Store;

use crate::Error;
use crate::readiness::Indicators;

/// A file may lack copies for this long after its upload, before that counts as a risk.
const COPYING_GRACE: Duration = Duration::from_secs(60);
/// How long to wait before the second count, so that a concurrent overwrite can reach this node. A
/// guess: one round of gossip.
const RECOUNT_DELAY: Duration = Duration::from_millis(100);
/// How many pages are checked at once, so that a count does not take a round trip for each. The
/// other members look up all their blocks before they answer anything else, which limits this
/// number.
const PAGES_AT_ONCE: usize = 8;
/// Every erasure code that `doctor` may suggest applies to a block of at least this many bytes.
const MIN_CODABLE_SIZE: u64 = 512 << 10;

/// A blob or object, and its copies.
#[derive(Debug, Clone)]
pub struct CheckedFile {
    /// Its GUID.
    pub blob: BlobId,
    /// Its winning version.
    pub version: VersionId,
    /// The content of that version.
    pub payload: Payload,
    /// See [`FileCopies::copies`].
    pub copies: usize,
    /// How safe the file is with these copies.
    pub safety: Safety,
    /// See [`FileCopies::converting_bytes`].
    pub converting_bytes: u64,
    /// See [`FileCopies::stalled_bytes`].
    pub stalled_bytes: u64,
}

impl CheckedFile {
    /// Creates the entry for a version whose copies have not been counted yet.
    fn uncounted(blob: BlobId, version: VersionId, payload: Payload) -> Self {
        Self {
            blob,
            version,
            payload,
            copies: 0,
            safety: Safety::Unavailable,
            converting_bytes: 0,
            stalled_bytes: 0,
        }
    }

    /// Adds this file's sizes to the totals, and lowers the number of nodes that the network may
    /// lose to what this file survives.
    pub(super) fn add_to(&self, storage: &mut Storage) {
        let tolerated_losses = self.copies.saturating_sub(1) as u64;
        if storage
            .may_lose_nodes
            .is_none_or(|fewest| tolerated_losses < fewest)
        {
            storage.may_lose_nodes = Some(tolerated_losses);
        }

        storage.converting_bytes = storage
            .converting_bytes
            .saturating_add(self.converting_bytes);
        storage.stalled_bytes = storage.stalled_bytes.saturating_add(self.stalled_bytes);
        for block in self.payload.blocks() {
            storage.bytes = storage.bytes.saturating_add(block.size);
            if block.size >= MIN_CODABLE_SIZE && allows_coding(self.blob, [&self.payload]) {
                storage.codable_bytes = storage.codable_bytes.saturating_add(block.size);
            }
        }
    }
}

/// The files in a range of records.
#[derive(Debug)]
pub struct CheckedPage {
    /// The files.
    pub files: Vec<CheckedFile>,
    /// Where the next page begins, if there is one.
    pub next: Option<BlobId>,
}

/// Checks the loose blobs, and the objects of one owner.
#[derive(Clone)]
pub struct FileChecker {
    pub(crate) store: Store,
    pub(crate) driver: Handle,
    pub(crate) blocks: Blocks,
    pub(crate) owner: OwnerId,
}

impl FileChecker {
    /// Checks the records from `from` on, or all of them, and yields the files whose state is
    /// `threshold` or worse. Fails with [`Error::Busy`] while this node's records may be outdated.
    pub fn pages(
        &self,
        from: Option<BlobId>,
        threshold: Safety,
    ) -> impl Stream<Item = Result<CheckedPage, Error>> {
        let first = match from {
            Some(blob) => self.store.key(blob),
            None => first_key(KeyHash(0)),
        };
        let uncounted_pages = stream::try_unfold(Some(first), move |start| async move {
            let Some(start) = start else { return Ok(None) };
            // A page of tombstones causes no calls, so without this it would block the worker's
            // other requests.
            tokio::task::yield_now().await;
            let page = self.read_page(start, threshold)?;
            let next_start = page.next.map(|blob| self.store.key(blob));
            Ok(Some((page, next_start)))
        });
        uncounted_pages
            .map_ok(move |page| self.check_page(page, threshold))
            .try_buffered(PAGES_AT_ONCE)
    }

    /// Reads the files in one page of records, without counting their copies. Leaves out files that
    /// cannot be as bad as `threshold`.
    fn read_page(&self, start: RecordKey, threshold: Safety) -> Result<CheckedPage, Error> {
        // One extra record is read, to find where the next page begins.
        let records = self.store.records(start, MAX_COUNTED + 1, usize::MAX)?;
        let next = records.get(MAX_COUNTED).map(|(key, _)| key.blob);

        let mut files = Vec::new();
        for (key, record) in records.iter().take(MAX_COUNTED) {
            let Some(file) = self.file_of(key.blob, record) else {
                continue;
            };
            // The caller wants only unreadable files, and one whose blocks are all here is
            // readable.
            if threshold >= Safety::Unavailable && self.blocks.has_all(file.payload.blocks())? {
                continue;
            }
            files.push(file);
        }
        Ok(CheckedPage { files, next })
    }

    /// Counts the copies of a page's files, and keeps those whose state is `threshold` or worse.
    async fn check_page(&self, page: CheckedPage, threshold: Safety) -> Result<CheckedPage, Error> {
        if let Some(why) = self.why_outdated().await? {
            return Err(Error::Busy(
                5,
                format!("{why} It cannot tell which files have their copies; ask another node."),
            ));
        }
        let mut files = self.check_files(page.files).await?;
        files.retain(|file| file.safety >= threshold);
        Ok(CheckedPage {
            files,
            next: page.next,
        })
    }

    /// Counts the copies of one version, and returns its state. Returns `None` if this node's
    /// records may be outdated, or if the version has no copy and has been replaced.
    pub(crate) async fn safety(
        &self,
        blob: BlobId,
        version: VersionId,
        payload: Payload,
    ) -> Result<Option<Safety>, Error> {
        if self.why_outdated().await?.is_some() {
            return Ok(None);
        }
        let file = CheckedFile::uncounted(blob, version, payload);
        let checked = self.check_files(vec![file]).await?;
        Ok(checked.first().map(|file| file.safety))
    }

    /// Returns why this node's records may be outdated, or `None` if they seem current.
    async fn why_outdated(&self) -> Result<Option<String>, Error> {
        Ok(self
            .driver
            .look(|node, _| Indicators::why_outdated(node))
            .await?)
    }

    /// Returns the file in a record, with its copies not yet counted. Returns `None` for an
    /// internal record such as a part of an upload, for an object of another owner, and for a
    /// record whose current version has no bytes, such as a tombstone or the settings of a bucket.
    fn file_of(&self, blob: BlobId, record: &Record) -> Option<CheckedFile> {
        let is_foreign_object = blob.is_of_key() && blob.owner() != Some(self.owner);
        if blob.is_hidden() || is_foreign_object {
            return None;
        }
        let winner = record.winner()?;
        let payload = winner.content.payload()?.clone();
        Some(CheckedFile::uncounted(blob, winner.id(), payload))
    }

    /// Counts the copies of the files, and returns the files with their states.
    ///
    /// Files without a copy are counted a second time, because a block that moves between two nodes
    /// can escape one count. They are left out if they have been overwritten or deleted meanwhile.
    async fn check_files(&self, mut files: Vec<CheckedFile>) -> Result<Vec<CheckedFile>, Error> {
        self.count_copies(&mut files).await?;

        let mut doubtful: Vec<_> = files.extract_if(.., |file| file.copies == 0).collect();
        if doubtful.iter().any(|file| file.safety == Safety::Lost) {
            tokio::time::sleep(RECOUNT_DELAY).await;
        }
        self.count_copies(&mut doubtful).await?;

        for file in doubtful {
            let record = self.store.blob(file.blob)?.unwrap_or_default();
            if record.winner().map(Version::id) == Some(file.version) {
                files.push(file);
            }
        }
        Ok(files)
    }

    /// Asks the members for their copies once, and stores the result in each file.
    async fn count_copies(&self, files: &mut [CheckedFile]) -> Result<(), Error> {
        let extents: Vec<_> = files
            .iter()
            .map(|file| (file.blob, file.payload.extent()))
            .collect();
        let counts = self.blocks.count(&extents, Counting::All).await?;

        let now = self.driver.now();
        for (file, count) in files.iter_mut().zip(counts.files) {
            let written = file.version.stamp.wall();
            let age = Duration::from_millis(now.0.abs_diff(written.0));
            file.copies = count.copies;
            file.converting_bytes = count.converting_bytes;
            file.stalled_bytes = count.stalled_bytes;
            file.safety = safety_of(count, counts.is_complete, age);
        }
        Ok(())
    }
}

/// Classifies a file by the count of its copies and by its age. `have_all_answered` says whether
/// every member has answered, so that there can be no other copies.
fn safety_of(count: FileCopies, have_all_answered: bool, age: Duration) -> Safety {
    // A block of the file has no copy (`is_gone`), only copies that have failed a read or a check
    // (`suspect`), or too few copies (`is_short`).
    if have_all_answered && count.is_gone {
        Safety::Lost
    } else if have_all_answered && count.suspect == Some(SuspectCause::Mismatch) {
        Safety::Damaged
    } else if count.is_gone || count.suspect.is_some() {
        Safety::Unavailable
    } else if !count.is_short {
        Safety::Replicated
    } else if have_all_answered && age < COPYING_GRACE {
        Safety::Copying
    } else {
        Safety::UnderReplicated
    }
}
