//! Stores the stream of a backup: each piece as a file in a folder, or in encrypted packs at
//! another S3 server.

use std::collections::BTreeSet;

use bytes::Bytes;
use gossip_cdn_model::{Block, ContentHash};
use gossip_cdn_schema::backup::{Frame, Manifest};

use super::folder::BackupFolder;
use super::upload::Uploader;
use crate::error::CommandError;

/// The receiver of a node's frames.
pub(super) enum Writer<'a> {
    Folder(Box<BackupFolder>),
    Bucket(Box<Uploader<'a>>),
}

/// The durable contents of a generation that has no file yet.
pub(super) struct Written {
    pub(super) manifest: Manifest,
    /// The index, as it is to be stored.
    pub(super) index: Bytes,
    /// The objects that hold the pieces.
    pub(super) objects: BTreeSet<ContentHash>,
    /// The bytes that this run has stored.
    pub(super) copied: u64,
}

impl Writer<'_> {
    /// Returns the pieces that the node need not send, because the `reusable` objects have them.
    pub(super) async fn resume(
        &mut self,
        reusable: BTreeSet<ContentHash>,
    ) -> Result<Vec<Block>, CommandError> {
        match self {
            Self::Folder(folder) => Ok(folder.with_sizes(reusable)),
            Self::Bucket(uploader) => uploader.resume(&reusable).await,
        }
    }

    pub(super) async fn write_frame(&mut self, frame: Frame) -> Result<(), CommandError> {
        match self {
            Self::Folder(folder) => folder.write_frame(frame),
            Self::Bucket(uploader) => uploader.write_frame(frame).await,
        }
    }

    /// Keeps what has arrived of an interrupted stream for the next run.
    pub(super) async fn save_progress(&mut self) -> Result<(), CommandError> {
        match self {
            Self::Folder(folder) => folder.store_staged(),
            Self::Bucket(uploader) => uploader.save_state().await,
        }
    }

    /// Makes all pieces durable after the last frame.
    pub(super) async fn finish(&mut self, manifest: Manifest) -> Result<Written, CommandError> {
        match self {
            Self::Folder(folder) => folder.finish(manifest),
            Self::Bucket(uploader) => uploader.finish(manifest).await,
        }
    }
}

/// Fails unless the dump of the node's database and the catalog of its files are among the verified
/// `pieces`.
pub(super) fn check_metadata(
    manifest: &Manifest,
    pieces: &BTreeSet<ContentHash>,
) -> Result<(), CommandError> {
    if pieces.contains(&manifest.database) && pieces.contains(&manifest.catalog) {
        return Ok(());
    }
    Err(CommandError::Failed(
        "the node's database was damaged on its way; run the command again".to_owned(),
    ))
}
