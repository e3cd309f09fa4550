//! Sends the catalog of a backup: the path and the blocks of each file. With it, the command line
//! reads single files from a backup, although it cannot read the dump of the database.

use std::sync::Arc;

use bytes::Bytes;
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::model::encryption::Keyring;
use gossip_cdn_protocol::model::item::RecordKey;
use gossip_cdn_protocol::{BlobId, ContentHash, Record};
use gossip_cdn_schema::backup::{CatalogEntry, Frame, MAX_DATA};
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_store::Snapshot;
use tokio::sync::mpsc;

use super::client_gone;
use crate::Error;

/// The maximum number of records that one job reads; a guess.
const RECORDS_AT_ONCE: usize = 256;

/// A catalog that was sent.
pub(super) struct SentCatalog {
    pub(super) hash: ContentHash,
    /// How many records are left out because they cannot be read.
    pub(super) damaged_records: u64,
}

/// The part of a catalog that one job has read.
#[derive(Default)]
struct CatalogPage {
    lines: Vec<u8>,
    damaged_records: u64,
    /// The key of the last record; `None` if no record was left.
    last_key: Option<RecordKey>,
}

/// Sends the catalog of the files that belong to the owner of `keyring` or to no owner, followed by
/// its hash.
pub(super) async fn send(
    snapshot: &Arc<Snapshot>,
    keyring: &Arc<Keyring>,
    frames: &mpsc::Sender<Frame>,
) -> Result<SentCatalog, Error> {
    let mut hasher = Box::new(blake3::Hasher::new());
    let mut damaged_records = 0;
    let mut after = None;
    loop {
        let snapshot = Arc::clone(snapshot);
        let keyring = Arc::clone(keyring);
        let reading = spawn_blocking(move || read_page(&snapshot, &keyring, after));
        let page = reading.await.map_err(Error::internal)??;
        if page.last_key.is_none() {
            break; // No record is left.
        }
        after = page.last_key;
        damaged_records += page.damaged_records;
        hasher.update(&page.lines);
        for chunk in page.lines.chunks(MAX_DATA) {
            let frame = Frame::Data(Bytes::copy_from_slice(chunk));
            frames.send(frame).await.map_err(client_gone)?;
        }
    }

    let hash = ContentHash(hasher.finalize().into());
    frames.send(Frame::Piece(hash)).await.map_err(client_gone)?;
    Ok(SentCatalog {
        hash,
        damaged_records,
    })
}

/// Reads the records that follow the key `after`, and encodes the entries of their files as lines
/// of JSON. Skips the records of other owners, and counts those that are damaged.
fn read_page(
    snapshot: &Snapshot,
    keyring: &Keyring,
    after: Option<RecordKey>,
) -> Result<CatalogPage, Error> {
    let mut page = CatalogPage::default();
    for (key, record) in snapshot.records(after, RECORDS_AT_ONCE)? {
        page.last_key = Some(key);
        let owner = key.blob.owner();
        if owner.is_some_and(|owner| owner != keyring.owner()) {
            continue;
        }
        let Some(record) = record else {
            page.damaged_records += 1;
            continue;
        };
        if let Some(entry) = entry_of(key.blob, &record, keyring) {
            serde_json::to_writer(&mut page.lines, &entry).map_err(Error::internal)?;
            page.lines.push(b'\n');
        }
    }
    Ok(page)
}

/// Returns the entry of a record that has a blob or the current version of an object. Returns
/// `None` for a deleted file, a part of a multipart upload, or an earlier (archived) version.
fn entry_of(blob: BlobId, record: &Record, keyring: &Keyring) -> Option<CatalogEntry> {
    let version = record.winner()?;
    let payload = version.content.payload()?;
    if payload.part().is_some() || version.content.is_archived() {
        return None;
    }
    let path = match version.content.place() {
        Some((bucket, key)) => format!("{bucket}/{key}"),
        None => format!("blobs/{blob}"),
    };
    Some(CatalogEntry {
        path,
        file_name: payload.file_name().map(str::to_owned),
        modified: rfc3339(version.date().time),
        size: payload.size,
        hash: payload.hash,
        blocks: payload.list.clone(),
        keys: payload.is_encrypted().then(|| (blob, keyring.clone())),
    })
}
