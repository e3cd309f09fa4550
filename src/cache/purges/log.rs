//! Keeps a node's [`Purges`] on the disk, as lines of JSON with checksums: a snapshot, and the
//! lists that were merged since.
//!
//! The entries of the cache are valid only together with this file. If it is missing, damaged or
//! another node's, the cache starts empty. So if the file cannot be written, deleting it is enough
//! to keep every purge in force.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use gossip_cdn_platform::file::replace;
use gossip_cdn_protocol::NodeId;
use gossip_cdn_protocol::model::owner::purge::{PurgeList, Purges};
use gossip_cdn_store::checked_json;
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use tokio::sync::watch;

const FILE: &str = "purges.jsonl";
/// After this many bytes of lists, the file is replaced by a new snapshot.
const MAX_APPENDED: usize = 1 << 20;

/// The purges of a node.
pub(crate) struct PurgeLog {
    folder: PathBuf,
    purges: RwLock<Purges>,
    /// `None` if the next write is a snapshot. This lock is held during every change of the purges,
    /// so the file has the changes in their order.
    file: Mutex<Option<OpenLog>>,
    /// Whether the node has asked the others for the purges that it has missed while it was down.
    pub(super) is_reconciled: watch::Sender<bool>,
}

/// The file while lines are appended to it.
struct OpenLog {
    file: Arc<File>,
    /// The number of bytes after the snapshot.
    appended: usize,
}

impl PurgeLog {
    /// Reads the log in the folder of the cache. If there is no usable log, deletes the folder.
    pub(crate) fn open(folder: &Path, node: NodeId) -> io::Result<Self> {
        let saved = fs::read_to_string(folder.join(FILE))
            .ok()
            .and_then(|text| replay(&text, node));
        if saved.is_none() && folder.exists() {
            tracing::info!(
                "the HTTP cache starts empty, because its list of purges is missing or is that of \
                 another node"
            );
            fs::remove_dir_all(folder)?;
        }
        let purges = RwLock::new(saved.unwrap_or_default());
        Ok(Self {
            folder: folder.to_owned(),
            purges,
            file: Mutex::default(),
            is_reconciled: watch::Sender::new(false),
        })
    }

    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Purges> {
        self.purges.read()
    }

    /// Waits until the node has pulled the purges that it missed while it was down. No entry may be
    /// served before.
    pub(crate) async fn reconciled(&self) {
        if !*self.is_reconciled.borrow() {
            self.is_reconciled
                .subscribe()
                .wait_for(|is_reconciled| *is_reconciled)
                .await
                .ok();
        }
    }

    /// Merges the lists that `make_lists` builds from the current purges, and blocks until all
    /// purges so far are durable. The purges are in force even if that fails.
    pub(super) fn merge(
        &self,
        node: NodeId,
        make_lists: impl FnOnce(&Purges) -> Vec<(NodeId, PurgeList)>,
    ) -> io::Result<()> {
        let mut log = self.file.lock();
        let lists = make_lists(&self.read());
        let mut lines = Vec::new();
        for (author, list) in lists {
            // `take` puts the list into force, and returns what was new in it.
            let new_purges = self.purges.write().take(author, list);
            if let Some(new_purges) = new_purges {
                lines.extend(encode_line(&(author, new_purges))?);
            }
        }
        let written = self.write(&mut log, node, &lines);
        drop(log);

        match written.and_then(|file| file.sync_data()) {
            Ok(()) => Ok(()),
            // Deleting the log is as safe as writing it: the next start then empties the cache.
            Err(error) => self.discard(&error),
        }
    }

    /// Appends `lines` to the log, or writes a new snapshot if the log is not open or has grown too
    /// long. Returns the file, which the caller must sync. After an error, the log is closed.
    fn write(
        &self,
        log: &mut Option<OpenLog>,
        node: NodeId,
        lines: &[u8],
    ) -> io::Result<Arc<File>> {
        let open = match log.take() {
            Some(mut open) if open.appended < MAX_APPENDED => {
                open.file.as_ref().write_all(lines)?;
                open.appended += lines.len();
                open
            }
            // The snapshot has all purges in memory, which include those in `lines`.
            Some(_) | None => OpenLog {
                file: Arc::new(self.write_snapshot(node)?),
                appended: 0,
            },
        };
        let file = Arc::clone(&open.file);
        *log = Some(open);
        Ok(file)
    }

    /// Writes the log unless it is already open, because a cache without a log does not survive a
    /// restart. Blocks.
    pub(crate) fn ensure_saved(&self, node: NodeId) {
        if self.file.lock().is_none() {
            self.merge(node, |_| Vec::new()).ok();
        }
    }

    /// Atomically replaces the file with one line that holds all purges, and returns the new file.
    fn write_snapshot(&self, node: NodeId) -> io::Result<File> {
        let snapshot = encode_line(&(node, &*self.read()))?;
        fs::create_dir_all(&self.folder)?;
        let temporary = self.folder.join("purges.new");
        replace(&self.folder.join(FILE), &temporary, &snapshot)
    }

    /// Deletes the file after a failed write. The next start then empties the cache, so no purge is
    /// lost.
    fn discard(&self, error: &io::Error) -> io::Result<()> {
        tracing::warn!(
            "cannot save the purges, so the HTTP cache will be empty after a restart: {error}"
        );
        let mut file = self.file.lock();
        *file = None;
        match fs::remove_file(self.folder.join(FILE)) {
            Ok(()) => File::open(&self.folder)?.sync_all(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
        }
    }
}

/// Encodes a value as one line of JSON with a checksum.
fn encode_line(value: &impl serde::Serialize) -> io::Result<Vec<u8>> {
    let mut line = checked_json::to_vec(value)?;
    line.push(b'\n');
    Ok(line)
}

/// Reverses [`encode_line`]. The last byte is ignored, so that a line with a damaged line break is
/// not mistaken for one that a crash has cut off.
fn decode_line<T: serde::de::DeserializeOwned>(line: &[u8]) -> Option<T> {
    let (_line_break, json) = line.split_last()?;
    checked_json::from_slice(json).ok()
}

/// Rebuilds the purges from the text of the log. Returns `None` if the log is damaged, or belongs
/// to another node.
fn replay(text: &str, node: NodeId) -> Option<Purges> {
    let mut lines = text.as_bytes().split_inclusive(|byte| *byte == b'\n');
    let (owner, mut purges): (NodeId, Purges) = decode_line(lines.next()?)?;
    if owner != node {
        return None;
    }

    for line in lines {
        match decode_line(line) {
            Some((author, list)) => {
                purges.take(author, list);
            }
            // A complete line that cannot be decoded means damage.
            None if line.ends_with(b"\n") => return None,
            // A crash has cut off the last line, so its purges were never confirmed.
            None => break,
        }
    }
    purges.on_start();
    Some(purges)
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::model::owner::purge::PurgeTarget;

    use super::*;

    #[test]
    fn purges_survive_a_restart_and_a_cache_without_them_is_deleted() {
        let parent = tempfile::tempdir().unwrap();
        let [node, other] = [1, 2].map(|key| NodeId::from_public_key(&[key; 32]));
        let folder = parent.path().join("cache");
        let targets = ["/a", "/b"].map(|path| [PurgeTarget::url("a", path)]);
        let log = PurgeLog::open(&folder, node).unwrap();
        let before = log.read().number();
        for target in &targets {
            log.merge(node, |purges| vec![(node, purges.next(node, 0, target))])
                .unwrap();
        }
        let text = fs::read_to_string(folder.join(FILE)).unwrap();
        for (text, opener, is_kept) in [
            (text.clone() + "[\"cut", node, true),
            (text.clone(), other, false),
            (text + "x\n", node, false),
        ] {
            fs::create_dir_all(&folder)
                .and_then(|()| fs::write(folder.join(FILE), text))
                .unwrap();
            let again = PurgeLog::open(&folder, opener).unwrap();
            assert_eq!(
                (
                    targets
                        .iter()
                        .all(|target| again.read().cover(before, target)),
                    folder.exists()
                ),
                (is_kept, is_kept)
            );
        }
    }

    #[test]
    fn no_flipped_bit_undoes_a_purge() {
        let folder = tempfile::tempdir().unwrap();
        let node = NodeId::from_public_key(&[1; 32]);
        let targets = ["/a", "/b"].map(|path| [PurgeTarget::url("a", path)]);
        let log = PurgeLog::open(&folder.path().join("cache"), node).unwrap();
        let before = log.read().number();
        for target in &targets {
            log.merge(node, |purges| vec![(node, purges.next(node, 0, target))])
                .unwrap();
        }
        let intact = fs::read(log.folder.join(FILE)).unwrap();
        for at in 0..intact.len() {
            let mut bytes = intact.clone();
            bytes[at] ^= 1;
            let replayed = replay(str::from_utf8(&bytes).unwrap(), node);
            assert!(
                replayed
                    .is_none_or(|purges| targets.iter().all(|target| purges.cover(before, target))),
                "{at}"
            );
        }
    }
}
