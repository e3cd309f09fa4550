//! Turns a backup at another S3 server into one in a folder. An interrupted download is resumed.

use std::path::Path;

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use gossip_cdn_schema::backup::{Frame, Manifest};

use super::DownloadArgs;
use super::folder::BackupFolder;
use super::packs::{INDEX, Index, PREVIOUS, Repository, decrypt};
use crate::error::CommandError;
use crate::screen::Screen;

const DOWNLOADS_AT_ONCE: usize = 4;

pub(super) async fn run(
    screen: &Screen,
    url: &str,
    arguments: DownloadArgs,
    is_previous: bool,
    dir: &Path,
) -> Result<(), CommandError> {
    let repository = Repository::new(url, arguments.region)?;
    let file = arguments.identity.ok_or_else(|| {
        CommandError::Usage("add --identity with the file of the private key".to_owned())
    })?;
    let identities = age::IdentityFile::from_file(file.display().to_string())
        .and_then(|file| file.into_identities().map_err(std::io::Error::other));
    let identities = identities.map_err(|error| CommandError::of_file("read", &file, &error))?;
    let identities = Vec::from_iter(
        identities
            .iter()
            .map(|identity| &**identity as &dyn age::Identity),
    );

    let index = repository
        .get(if is_previous { PREVIOUS } else { INDEX })
        .await?;
    let index = index.ok_or_else(|| {
        CommandError::NotFound(format!(
            "{url} has no {} backup",
            if is_previous { "earlier" } else { "complete" }
        ))
    })?;
    let index = decrypt(&identities, &index).and_then(|json| serde_json::from_slice(&json).ok());
    let Index {
        manifest,
        mut packs,
    } = index.ok_or_else(|| {
        CommandError::Failed(format!(
            "the backup was not made for the key in {}, or its index is damaged",
            file.display()
        ))
    })?;
    let mut folder = open_folder(dir)?;
    folder.take(Frame::Keep(folder.held.iter().copied().collect()))?;
    packs.retain(|pack| !pack.pieces.keys().all(|hash| folder.held.contains(hash)));

    let bar = screen.bar("download", Some(packs.iter().map(|pack| pack.bytes).sum()));
    let hashes = packs.iter().flat_map(|pack| &pack.objects);
    let mut objects = stream::iter(hashes)
        .map(|hash| repository.get_data(*hash))
        .buffered(DOWNLOADS_AT_ONCE);
    let mut lost = 0;
    for pack in &packs {
        let mut is_damaged = false;
        for _ in &pack.objects {
            let plain = objects
                .try_next()
                .await?
                .flatten()
                .and_then(|object| decrypt(&identities, &object));
            is_damaged |= plain.is_none();
            let mut frames = BytesMut::from(Bytes::from(plain.unwrap_or_default()));
            bar.inc(frames.len() as u64);
            while let Some(frame) = Frame::decode(&mut frames)
                .map_err(|error| CommandError::Failed(error.to_string()))?
            {
                folder.take(frame)?;
            }
        }
        if is_damaged && pack.pieces.contains_key(&manifest.database) {
            return Err(CommandError::Failed(
                "the backup's copy of the database is damaged or missing; use another backup"
                    .to_owned(),
            ));
        }
        lost += if is_damaged {
            pack.pieces.len() as u64
        } else {
            0
        };
        folder.take(Frame::Discard)?;
    }
    bar.finish_and_clear();
    folder.store_staged()?;
    folder.commit(&Manifest {
        unreadable: manifest.unreadable + lost,
        ..manifest
    })
}

/// The folder is removed after the restore, so it must be new, or that of an earlier download.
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
