//! Downloads a backup from another S3 server into a folder. An interrupted download is resumed.

use std::path::Path;

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use gossip_cdn_schema::backup::Frame;

use super::DownloadArgs;
use super::folder::BackupFolder;
use super::packs::{INDEX, Index, PREVIOUS, Repository, decrypt, decrypt_json};
use crate::error::CommandError;
use crate::screen::Screen;

const DOWNLOADS_AT_ONCE: usize = 4;

/// Downloads and decrypts the backup at `url` into `dir`. With `is_previous`, downloads the earlier
/// backup instead of the latest one.
pub(super) async fn run(
    screen: &Screen,
    url: &str,
    arguments: DownloadArgs,
    is_previous: bool,
    dir: &Path,
) -> Result<(), CommandError> {
    let repository = Repository::new(url, arguments.region)?;
    let Some(key_file) = arguments.identity else {
        return Err(CommandError::Usage(
            "add --identity with the file of the private key".to_owned(),
        ));
    };
    let private_keys = age::IdentityFile::from_file(key_file.display().to_string())
        .and_then(|file| file.into_identities().map_err(std::io::Error::other))
        .map_err(|error| CommandError::of_file("read", &key_file, &error))?;
    let identities: Vec<&dyn age::Identity> = private_keys
        .iter()
        .map(|key| &**key as &dyn age::Identity)
        .collect();

    let index_name = if is_previous { PREVIOUS } else { INDEX };
    let Some(encrypted_index) = repository.get(index_name).await? else {
        let kind = if is_previous { "earlier" } else { "complete" };
        return Err(CommandError::NotFound(format!(
            "{url} has no {kind} backup"
        )));
    };
    let Some(mut index) = decrypt_json::<Index>(&identities, &encrypted_index) else {
        return Err(CommandError::Failed(format!(
            "the backup was not made for the key in {}, or its index is damaged",
            key_file.display()
        )));
    };

    // Keep what an interrupted download has stored, and skip the packs that it has finished.
    let mut folder = open_folder(dir)?;
    folder.write_frame(Frame::Keep(folder.existing.iter().copied().collect()))?;
    let is_stored = |hash| folder.existing.contains(&hash);
    index
        .packs
        .retain(|pack| !pack.pieces.keys().copied().all(is_stored));

    let lost_pieces = download_packs(screen, &repository, &identities, &index, &mut folder).await?;
    index.manifest.unreadable += lost_pieces;
    folder.store_staged()?;
    folder.commit(&index.manifest)
}

/// Downloads and decrypts the packs of `index` into `folder`. Returns the number of pieces in
/// damaged packs. Fails if the pack with the database is damaged.
///
/// A pack is a group of encrypted objects that together hold some pieces, the backup's files.
async fn download_packs(
    screen: &Screen,
    repository: &Repository,
    identities: &[&dyn age::Identity],
    index: &Index,
    folder: &mut BackupFolder,
) -> Result<u64, CommandError> {
    let total_bytes = index.packs.iter().map(|pack| pack.bytes).sum();
    let bar = screen.bar("download", Some(total_bytes));
    // The stream yields the objects in the order in which the loops below visit them.
    let hashes = index.packs.iter().flat_map(|pack| &pack.objects);
    let mut downloads = stream::iter(hashes)
        .map(|hash| repository.get_data(*hash))
        .buffered(DOWNLOADS_AT_ONCE);

    let mut lost_pieces = 0;
    for pack in &index.packs {
        let mut is_damaged = false;
        for _ in &pack.objects {
            // `None` means that the object is missing or damaged.
            let encrypted = downloads.try_next().await?.flatten();
            match encrypted.and_then(|object| decrypt(identities, &object)) {
                Some(frames) => {
                    bar.inc(frames.len() as u64);
                    write_frames(folder, frames)?;
                }
                None => is_damaged = true,
            }
        }
        if is_damaged {
            if pack.pieces.contains_key(&index.manifest.database) {
                return Err(CommandError::Failed(
                    "the backup's copy of the database is damaged or missing; use another backup"
                        .to_owned(),
                ));
            }
            lost_pieces += pack.pieces.len() as u64;
        }
        // A damaged pack may have left a piece unfinished.
        folder.write_frame(Frame::Discard)?;
    }
    bar.finish_and_clear();
    Ok(lost_pieces)
}

/// Decodes the frames of a decrypted object, and writes them to `folder`.
fn write_frames(folder: &mut BackupFolder, encoded: Vec<u8>) -> Result<(), CommandError> {
    let mut buffer = BytesMut::from(Bytes::from(encoded));
    while let Some(frame) =
        Frame::decode(&mut buffer).map_err(|error| CommandError::Failed(error.to_string()))?
    {
        folder.write_frame(frame)?;
    }
    Ok(())
}

/// Opens the folder for a download. The folder is removed after the restore, so it must be new or
/// have the marker file of an earlier download.
fn open_folder(dir: &Path) -> Result<BackupFolder, CommandError> {
    let marker = dir.join("download");
    if dir.exists() && !marker.exists() {
        return Err(CommandError::Usage(format!(
            "{} exists; name a new folder with --download-to",
            dir.display()
        )));
    }
    let folder = BackupFolder::open(dir)?;
    std::fs::write(&marker, "").map_err(|error| CommandError::of_file("write", &marker, &error))?;
    Ok(folder)
}
