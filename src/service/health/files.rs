//! Finds out how many copies each file has, one page of records at a time.
//!
//! Every node has every record, so any node can check the whole network: it asks the other members
//! which of the blocks they keep. A file is as safe as its least safe block.
//!
//! 1. A file is lost only if every member that is not forgotten has denied having it, twice. A
//!    block that moves between two nodes can escape one count. A suspect piece, such as one on an
//!    offline disk, is no denial.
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
use gossip_cdn_schema::health::Storage;
use gossip_cdn_store::Store;

use crate::Error;
use crate::readiness::Signs;

/// A file may lack copies for so long after its upload, before that counts as a risk.
const COPYING: Duration = Duration::from_secs(60);
/// How long to wait before the second count, for the news of an overwrite. A guess: one round of
/// gossip.
const NEWS: Duration = Duration::from_millis(100);
/// How many pages are checked at once, so that a count does not take a round trip for each. The
/// other members look up all their blocks before they answer anything else, which limits this
/// number.
const PAGES_AT_ONCE: usize = 8;
/// Every code that `doctor` may suggest applies to a block of so many bytes.
const CODABLE: u64 = 512 << 10;

/// The state of a file's copies, from the best to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Safety {
    /// It has all its copies.
    Replicated,
    /// It is new, and has some of its copies.
    Copying,
    /// It has too few copies on the nodes that answer.
    UnderReplicated,
    /// No node that answers has it, but another member or a failing disk may.
    Unavailable,
    /// It has no intact copy. Its damaged pieces are kept, and their good parts are served.
    Damaged,
    /// No member has it.
    Lost,
}

/// A blob or object, and its copies.
#[derive(Debug, Clone)]
pub struct CheckedFile {
    /// Its GUID.
    pub blob: BlobId,
    /// Its winning version.
    pub version: VersionId,
    /// The block of that version.
    pub payload: Payload,
    /// See [`FileCopies::copies`].
    pub copies: usize,
    /// What that means.
    pub safety: Safety,
    /// See [`FileCopies::converting_bytes`].
    pub converting_bytes: u64,
}

impl CheckedFile {
    pub(super) fn add_to(&self, storage: &mut Storage) {
        let losses = self.copies.saturating_sub(1) as u64;
        storage.may_lose_nodes = Some(
            storage
                .may_lose_nodes
                .map_or(losses, |fewest| fewest.min(losses)),
        );
        storage.converting_bytes = storage
            .converting_bytes
            .saturating_add(self.converting_bytes);
        for block in self.payload.blocks() {
            storage.bytes = storage.bytes.saturating_add(block.size);
            if block.size >= CODABLE && allows_coding(self.blob, [&self.payload]) {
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
    /// Checks the records from `from` on, or all of them, and yields the files that are in the
    /// state `least` or a worse one. Fails with [`Error::Busy`] while this node's records may be
    /// outdated.
    pub fn pages(
        &self,
        from: Option<BlobId>,
        least: Safety,
    ) -> impl Stream<Item = Result<CheckedPage, Error>> {
        let unchecked = stream::try_unfold(Some(from), move |from| async move {
            let Some(from) = from else { return Ok(None) };
            // A page of tombstones asks nobody, and would not let the worker's requests run.
            tokio::task::yield_now().await;
            let page = self.read(from, least)?;
            let rest = page.next.map(Some);
            Ok(Some((page, rest)))
        });
        unchecked
            .map_ok(move |page| self.check(page, least))
            .try_buffered(PAGES_AT_ONCE)
    }

    /// The files of a page, not yet counted.
    fn read(&self, from: Option<BlobId>, least: Safety) -> Result<CheckedPage, Error> {
        let from = from.map_or(first_key(KeyHash(0)), |blob| self.store.key(blob));
        let mut records = self.store.records(from, MAX_COUNTED + 1, usize::MAX)?;
        let next = records
            .split_off(records.len().min(MAX_COUNTED))
            .pop()
            .map(|(key, _)| key.blob);
        let mut files = Vec::new();
        for file in records
            .iter()
            .filter_map(|(key, record)| self.file_of(*key, record))
        {
            if least < Safety::Unavailable || !self.blocks.has_all(file.payload.blocks())? {
                files.push(file);
            }
        }
        Ok(CheckedPage { files, next })
    }

    async fn check(&self, page: CheckedPage, least: Safety) -> Result<CheckedPage, Error> {
        if let Some(why) = self.why_outdated().await? {
            return Err(Error::Busy(
                5,
                format!("{why} It cannot tell which files have their copies; ask another node."),
            ));
        }
        let mut files = self.judge(page.files).await?;
        files.retain(|file| file.safety >= least);
        Ok(CheckedPage {
            files,
            next: page.next,
        })
    }

    /// The state of a version. `None` if it has no copy and is not the winner any more, or if this
    /// node cannot know.
    pub(crate) async fn safety(
        &self,
        blob: BlobId,
        version: VersionId,
        payload: Payload,
    ) -> Result<Option<Safety>, Error> {
        if self.why_outdated().await?.is_some() {
            return Ok(None);
        }
        let judged = self
            .judge(vec![CheckedFile {
                blob,
                version,
                payload,
                copies: 0,
                safety: Safety::Unavailable,
                converting_bytes: 0,
            }])
            .await?;
        Ok(judged.first().map(|file| file.safety))
    }

    async fn why_outdated(&self) -> Result<Option<String>, Error> {
        Ok(self
            .driver
            .look(|node, _| Signs::why_outdated(node))
            .await?)
    }

    /// The file in a record, not yet counted. The settings of a bucket are no file: they are all in
    /// their record.
    fn file_of(&self, RecordKey { blob, .. }: RecordKey, record: &Record) -> Option<CheckedFile> {
        let winner = record.winner().filter(|_| {
            !blob.is_hidden() && (!blob.is_of_key() || blob.owner() == Some(self.owner))
        })?;
        let payload = winner.content.payload()?.clone();
        Some(CheckedFile {
            blob,
            version: winner.id(),
            payload,
            copies: 0,
            safety: Safety::Unavailable,
            converting_bytes: 0,
        })
    }

    async fn judge(&self, mut files: Vec<CheckedFile>) -> Result<Vec<CheckedFile>, Error> {
        self.count(&mut files).await?;
        let mut doubtful = Vec::from_iter(files.extract_if(.., |file| file.copies == 0));
        if doubtful.iter().any(|file| file.safety == Safety::Lost) {
            tokio::time::sleep(NEWS).await;
        }
        self.count(&mut doubtful).await?;
        for file in doubtful {
            if self
                .store
                .blob(file.blob)?
                .unwrap_or_default()
                .winner()
                .map(Version::id)
                == Some(file.version)
            {
                files.push(file);
            }
        }
        Ok(files)
    }

    async fn count(&self, files: &mut [CheckedFile]) -> Result<(), Error> {
        let counts = self
            .blocks
            .count(
                &Vec::from_iter(files.iter().map(|file| (file.blob, file.payload.extent()))),
                Counting::All,
            )
            .await?;
        let now = self.driver.now();
        for (
            file,
            FileCopies {
                copies,
                is_gone,
                suspect,
                is_short,
                converting_bytes,
            },
        ) in files.iter_mut().zip(counts.files)
        {
            let is_new =
                Duration::from_millis(now.0.abs_diff(file.version.stamp.wall().0)) < COPYING;
            file.copies = copies;
            file.converting_bytes = converting_bytes;
            file.safety = match (is_gone, counts.is_complete) {
                (true, true) => Safety::Lost,
                (true, false) => Safety::Unavailable,
                (false, true) if suspect == Some(SuspectCause::Mismatch) => Safety::Damaged,
                _ if suspect.is_some() => Safety::Unavailable,
                _ if !is_short => Safety::Replicated,
                (false, true) if is_new => Safety::Copying,
                (false, _) => Safety::UnderReplicated,
            };
        }
        Ok(())
    }
}
