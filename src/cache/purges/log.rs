//! Keeps a node's [`Purges`] on the disk, as lines of JSON with checksums: a snapshot, and the
//! lists that were taken in since.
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
use gossip_cdn_protocol::model::purge::{PurgeList, Purges};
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
    /// The open file and the bytes after its snapshot; `None` if the next write is a snapshot.
    /// Whoever changes the purges holds this lock, so the file has the changes in their order.
    file: Mutex<Option<(Arc<File>, usize)>>,
    /// Whether the node has asked the others for the purges that it has missed while it was down.
    pub(super) is_reconciled: watch::Sender<bool>,
}

impl PurgeLog {
    /// Reads the file in the folder of the cache. Without a usable one, it deletes the folder.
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

    /// Waits until entries may be served.
    pub(crate) async fn reconciled(&self) {
        if !*self.is_reconciled.borrow() {
            self.is_reconciled
                .subscribe()
                .wait_for(|is_reconciled| *is_reconciled)
                .await
                .ok();
        }
    }

    /// Takes in the lists that `lists` makes from the present state, and blocks until all purges so
    /// far are durable. They are in force even if that fails.
    pub(super) fn take(
        &self,
        node: NodeId,
        lists: impl FnOnce(&Purges) -> Vec<(NodeId, PurgeList)>,
    ) -> io::Result<()> {
        let mut file = self.file.lock();
        let mut lines = Vec::new();
        let lists = lists(&self.read());
        for (author, list) in lists {
            let taken = self.purges.write().take(author, list);
            lines.extend(
                taken
                    .map(|new| line(&(author, new)))
                    .transpose()?
                    .unwrap_or_default(),
            );
        }
        let written = match file.take().filter(|(_, appended)| *appended < MAX_APPENDED) {
            Some((open, appended)) => (&*open)
                .write_all(&lines)
                .map(|()| (open, appended + lines.len())),
            None => self.write_snapshot(node).map(|open| (Arc::new(open), 0)),
        };
        let open = written.map(|written| Arc::clone(&file.insert(written).0));
        drop(file);
        open.and_then(|open| open.sync_data())
            .or_else(|error| self.discard(&error))
    }

    /// Writes the file unless this run has done so, so that the cache survives a restart. It
    /// blocks.
    pub(crate) fn ensure_saved(&self, node: NodeId) {
        if self.file.lock().is_none() {
            self.take(node, |_| Vec::new()).ok();
        }
    }

    fn write_snapshot(&self, node: NodeId) -> io::Result<File> {
        let snapshot = line(&(node, &*self.read()))?;
        fs::create_dir_all(&self.folder)?;
        replace(
            &self.folder.join(FILE),
            &self.folder.join("purges.new"),
            &snapshot,
        )
    }

    fn discard(&self, error: &io::Error) -> io::Result<()> {
        tracing::warn!(
            "cannot save the purges, so the HTTP cache will be empty after a restart: {error}"
        );
        let mut file = self.file.lock();
        *file = None;
        match fs::remove_file(self.folder.join(FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.and_then(|()| File::open(&self.folder)?.sync_all()),
        }
    }
}

fn line(value: &impl serde::Serialize) -> io::Result<Vec<u8>> {
    Ok([checked_json::to_vec(value)?, b"\n".to_vec()].concat())
}

/// The value of a line. Its last byte may be anything, so that damage to the line break does not
/// pass for a crash.
fn parse<T: serde::de::DeserializeOwned>(line: &[u8]) -> Option<T> {
    checked_json::from_slice(line.split_last()?.1).ok()
}

fn replay(text: &str, node: NodeId) -> Option<Purges> {
    let mut lines = text.as_bytes().split_inclusive(|byte| *byte == b'\n');
    let (owner, mut purges): (NodeId, Purges) = parse(lines.next()?)?;
    for line in lines {
        let Some((author, list)) = parse(line) else {
            // A last line without its end was never confirmed.
            if line.ends_with(b"\n") {
                return None;
            } else {
                break;
            }
        };
        purges.take(author, list);
    }
    purges.on_start();
    (owner == node).then_some(purges)
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::model::purge::PurgeTarget;

    use super::*;

    #[test]
    fn purges_survive_a_restart_and_a_cache_without_them_is_deleted() {
        let parent = tempfile::tempdir().unwrap();
        let [node, other] = [1, 2].map(|key| NodeId::from_public_key(&[key; 32]));
        let folder = parent.path().join("cache");
        let targets = ["/a", "/b"].map(|path| [PurgeTarget::url("a", path)]);
        let log = PurgeLog::open(&folder, node).unwrap();
        let before = log.read().number();
        targets.iter().for_each(|target| {
            log.take(node, |purges| vec![(node, purges.next(node, 0, target))])
                .unwrap()
        });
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
            log.take(node, |purges| vec![(node, purges.next(node, 0, target))])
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
