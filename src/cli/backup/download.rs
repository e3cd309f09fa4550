//! Downloads pieces from another S3 server into a folder. An interrupted download is resumed.

use std::collections::BTreeSet;
use std::path::Path;

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use gossip_cdn_model::ContentHash;
use gossip_cdn_schema::backup::{Frame, piece_path};

use super::encryption::decrypt;
use super::folder::BackupFolder;
use super::packs::Pack;
use super::place::Place;
use crate::error::CommandError;
use crate::screen::Screen;

const DOWNLOADS_AT_ONCE: usize = 4;

/// Downloads the `wanted` pieces that `dir` lacks, and decrypts them with `identities`. Pieces in
/// damaged objects are left out.
pub(super) async fn download(
    screen: &Screen,
    place: &Place,
    identities: &str,
    packs: &[Pack],
    mut wanted: BTreeSet<ContentHash>,
    dir: &Path,
) -> Result<(), CommandError> {
    let mut folder = BackupFolder::open(dir)?;
    wanted.retain(|hash| !piece_path(dir, *hash).exists());

    let bar = screen.bar("download", None);
    // The stream yields the objects in the order in which the loops below visit them.
    let hashes = packs.iter().flat_map(|pack| pack.objects_for(&wanted));
    let mut downloads = stream::iter(hashes)
        .map(|hash| place.object(*hash))
        .buffered(DOWNLOADS_AT_ONCE);
    for pack in packs {
        for _ in pack.objects_for(&wanted) {
            // An object that is missing, damaged or cannot be decrypted is skipped.
            if let Some(encrypted) = downloads.try_next().await?.flatten()
                && let Some(frames) = decrypt(identities, &encrypted)?
            {
                bar.inc(frames.len() as u64);
                write_frames(&mut folder, frames, &wanted)?;
            }
        }
        // A pack that is damaged, or was read only in part, may have left a piece unfinished.
        folder.write_frame(Frame::Discard)?;
        folder.store_staged()?;
    }
    bar.finish_and_clear();
    Ok(())
}

/// Decodes the frames of a decrypted object, and writes the `wanted` pieces to `folder`.
fn write_frames(
    folder: &mut BackupFolder,
    encoded: Vec<u8>,
    wanted: &BTreeSet<ContentHash>,
) -> Result<(), CommandError> {
    let mut buffer = BytesMut::from(Bytes::from(encoded));
    while let Some(frame) =
        Frame::decode(&mut buffer).map_err(|error| CommandError::Failed(error.to_string()))?
    {
        // The hash of a piece follows its data, so an unwanted piece is written and then discarded.
        let is_unwanted = matches!(&frame, Frame::Piece(hash) if !wanted.contains(hash));
        folder.write_frame(if is_unwanted { Frame::Discard } else { frame })?;
    }
    Ok(())
}
