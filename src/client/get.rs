//! Downloads blobs, verifies them, and resumes interrupted downloads.
//!
//! 1. A download is written to `NAME.part` (the partial file). It is renamed to `NAME` only when
//!    its content matches the hashes of the blocks in the node's list of versions.
//! 2. A partial file is always a prefix of the blob, even if several nodes send ranges in parallel,
//!    so a download resumes at the end of the partial file.
//! 3. A failed download leaves the partial file for the next attempt, and touches no other file.
//!    Only bytes that are known to be wrong are removed.

mod fetch;
mod hasher;
pub mod partial;

use std::io;
use std::path::{Path, PathBuf};

use gossip_cdn_model::blocks::Extent;
use gossip_cdn_model::{BlobId, Block, ContentHash, VersionId};
use gossip_cdn_schema::keys::base_name;
use serde::Deserialize;

pub use self::fetch::DownloadError;
use self::hasher::BlockHasher;
use self::partial::{HashingWriter, PartialFile};
use crate::address::BlobRef;
use crate::{Client, Error};

impl Client {
    /// Downloads a blob or an object to the file `target`, which is replaced only after the hash
    /// has been verified.
    ///
    /// The download is shared among this client's node and those of `others`, and succeeds as long
    /// as one of them serves the blob. Each client sends its own access key. A failed download
    /// leaves `TARGET.part`, and the next call resumes it. If the blob is replaced meanwhile, the
    /// error is [`Error::Conflict`].
    pub async fn get(
        &self,
        id: BlobId,
        target: impl AsRef<Path>,
        others: &[Self],
    ) -> Result<(), Error> {
        let (nodes, wanted) = self.prepare_download(id, others).await?;
        into_file(&nodes, &wanted, target.as_ref(), &|_| {})
            .await
            .map_err(|error| error.into_error(id))
    }

    /// Downloads a blob as [`Self::get`] does, but returns the verified content, which must fit
    /// into memory.
    pub async fn get_bytes(&self, id: BlobId, others: &[Self]) -> Result<Vec<u8>, Error> {
        let (nodes, wanted) = self.prepare_download(id, others).await?;
        let mut bytes = Vec::new();
        through(&nodes, &wanted, Box::new(&mut bytes), &|_| {})
            .await
            .map_err(|error| error.into_error(id))?;
        Ok(bytes)
    }

    /// Returns the clients of all nodes to download from, and the description of the blob `id`.
    async fn prepare_download(
        &self,
        id: BlobId,
        others: &[Self],
    ) -> Result<(Vec<Self>, WantedBlob), Error> {
        let mut nodes = vec![self.clone()];
        nodes.extend_from_slice(others);
        let blob = BlobRef {
            node: None,
            id,
            version: None,
            share: None,
        };
        let wanted = describe(&nodes, &blob).await?;
        Ok((nodes, wanted))
    }
}

/// What a download reports while it runs.
pub enum Progress {
    /// This many bytes have been written, including those of an earlier attempt.
    At(u64),
    /// The target has the wanted bytes already.
    AlreadyComplete(PathBuf),
    /// The partial file of the target had other bytes, and was removed.
    StartingOver(PathBuf),
}

/// The blob to fetch, as the node's list of versions describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WantedBlob {
    pub id: BlobId,
    /// Set if a certain version was requested instead of the winner.
    pub version: Option<VersionId>,
    pub etag: String,
    /// Its size and its blocks.
    pub extent: Extent,
    pub media_type: String,
    pub file_name: Option<String>,
}

/// The fields of the response to `GET /blobs/{id}/versions` that a download needs.
#[derive(Debug, Deserialize)]
struct VersionList {
    winner: VersionId,
    versions: Vec<ListedVersion>,
}

/// A version in a [`VersionList`]. A deleted version has none of the optional fields.
#[derive(Debug, Deserialize)]
struct ListedVersion {
    version: VersionId,
    deleted: bool,
    size: Option<u64>,
    etag: Option<String>,
    blake3: Option<ContentHash>,
    #[serde(default)]
    blocks: Vec<ListedBlock>,
    media_type: Option<String>,
    file_name: Option<String>,
    key: Option<String>,
}

#[derive(Debug, Deserialize)]
struct ListedBlock {
    blake3: ContentHash,
    size: u64,
}

/// Asks the nodes in turn for the size and the hashes of `blob`, and returns the first description.
/// If all nodes fail, returns the first error.
pub async fn describe(nodes: &[Client], blob: &BlobRef) -> Result<WantedBlob, Error> {
    let path = format!("/blobs/{}/versions", blob.id);
    let mut first_error = None;
    for node in nodes {
        let listing = node.json::<VersionList>(&path).await;
        let is_listed = listing.is_ok();
        match listing.and_then(|listing| WantedBlob::from_listing(blob, listing)) {
            Ok(wanted) => return Ok(wanted),
            // The listing is unusable, for example without a digest because the node lacks the
            // file's key. The error of a download gives the reason, so prefer that.
            Err(error @ Error::Failed(_)) if is_listed => {
                let download = node.read(&format!("/blobs/{}", blob.id)).send();
                let error = node.success(download).await.err().unwrap_or(error);
                first_error = first_error.or(Some(error));
            }
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }
    Err(first_error.unwrap_or_else(|| Error::Usage("--from requires at least one node".into())))
}

impl ListedVersion {
    /// Returns the size and the blocks of this version, or `None` if they are missing or invalid.
    fn extent(&self) -> Option<Extent> {
        // A version that lists no blocks consists of a single one.
        if self.blocks.is_empty() {
            let block = Block {
                hash: self.blake3?,
                size: self.size?,
            };
            return Some(block.into());
        }
        let blocks = self.blocks.iter().map(|block| Block {
            hash: block.blake3,
            size: block.size,
        });
        Extent::join(blocks).ok()
    }
}

impl WantedBlob {
    /// Describes the version that `blob` names. If it names none, describes the winner of
    /// `listing`: the version that reads return.
    fn from_listing(blob: &BlobRef, listing: VersionList) -> Result<Self, Error> {
        let id = blob.id;
        let version = blob.version.unwrap_or(listing.winner);
        let Some(entry) = listing
            .versions
            .into_iter()
            .find(|entry| entry.version == version)
        else {
            return Err(Error::NotFound(format!(
                "version {version} of blob {id} was replaced or never existed"
            )));
        };
        if entry.deleted {
            return Err(Error::NotFound(format!(
                "{id} is deleted; `gossip-cdn data versions {id}` lists its versions"
            )));
        }
        let (Some(extent), Some(etag)) = (entry.extent(), entry.etag) else {
            return Err(Error::Failed(format!(
                "the node returned no metadata for {id}"
            )));
        };

        let name_from_key = entry.key.map(|key| base_name(&key).to_owned());
        Ok(Self {
            id,
            version: blob.version,
            etag,
            extent,
            media_type: entry.media_type.unwrap_or_default(),
            file_name: entry.file_name.or(name_from_key),
        })
    }

    /// Returns the path and the query of the request for the blob's bytes.
    fn path(&self) -> String {
        match self.version {
            Some(version) => format!("/blobs/{}?version={version}", self.id),
            None => format!("/blobs/{}", self.id),
        }
    }
}

/// Downloads `wanted`, and writes its bytes to `output` as they arrive. The hash can be checked
/// only at the end, so after an error the output may have wrong bytes.
pub async fn through(
    nodes: &[Client],
    wanted: &WantedBlob,
    output: Box<dyn io::Write + '_>,
    progress: &dyn Fn(Progress),
) -> Result<(), DownloadError> {
    let id = wanted.id;
    let mut writer = HashingWriter::new(output, &wanted.extent);
    let fetched = fetch::fetch(nodes, wanted, &mut writer, progress).await;
    let has_output = writer.position > 0;
    // The output is flushed even if the download has failed.
    let finished = writer.finish();

    // The caller cannot start again with the new version once the output has bytes of the old one.
    if has_output && matches!(fetched, Err(DownloadError::Changed)) {
        let why = format!("{id} was replaced during the download: discard the output");
        return Err(Error::Conflict(why).into());
    }
    fetched?;

    let hash = finished.map_err(|error| Error::of_output(&error))?;
    if hash != wanted.extent.hash {
        let why = format!("the data of {id} does not match its hash: discard the output");
        return Err(Error::Failed(why).into());
    }
    Ok(())
}

/// Downloads `wanted` to the partial file of `target`, verifies it, and renames it to `target`.
///
/// The download resumes after the bytes that the partial file already has. If the hash then does
/// not match, those bytes may be wrong, so the download starts again from the beginning.
pub async fn into_file(
    nodes: &[Client],
    wanted: &WantedBlob,
    target: &Path,
    progress: &dyn Fn(Progress),
) -> Result<(), DownloadError> {
    if holds(target, wanted)? {
        progress(Progress::AlreadyComplete(target.into()));
        return Ok(());
    }
    loop {
        let (partial, mut writer) = PartialFile::open(target, &wanted.extent)?;
        let is_resumed = writer.position > 0;
        progress(Progress::At(writer.position));

        let fetched = fetch::fetch(nodes, wanted, &mut writer, progress).await;
        if let Err(error) = fetched {
            match &error {
                DownloadError::Changed => partial.remove()?,
                DownloadError::Failed(_) => partial.keep_unless_empty()?,
            }
            return Err(error);
        }

        let hash = writer
            .finish()
            .map_err(|error| Error::of_file("write", &partial.path, &error))?;
        if hash == wanted.extent.hash {
            partial.rename_to(target)?;
            return Ok(());
        }

        partial.remove()?;
        if !is_resumed {
            let why = format!(
                "the data of {} does not match its hash and was discarded",
                wanted.id
            );
            return Err(Error::Failed(why).into());
        }
        progress(Progress::StartingOver(target.into()));
    }
}

/// Returns whether the file at `path` has exactly the bytes of `wanted`.
pub fn holds(path: &Path, wanted: &WantedBlob) -> Result<bool, Error> {
    let has_same_size = path
        .metadata()
        .is_ok_and(|metadata| metadata.is_file() && metadata.len() == wanted.extent.size);
    if !has_same_size {
        return Ok(false);
    }
    let hash = partial::hash_with(path, BlockHasher::for_extent(&wanted.extent))?;
    Ok(hash == wanted.extent.hash)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const ID: &str = "67e55044-10b1-426f-9247-bb680e5fe0c8";

    fn listing() -> VersionList {
        let json = format!(
            r#"{{"id": "{ID}", "winner": "0000000000000002.{ID}",
                "reason": "only one", "versions": [
                {{"version": "0000000000000002.{ID}", "deleted": false,
                  "size": 3, "etag": "\"x\"", "blake3": "{}"}},
                {{"version": "0000000000000001.{ID}", "deleted": true,
                  "size": null, "etag": null}}]}}"#,
            ContentHash::of(b"abc")
        );
        serde_json::from_str(&json).unwrap()
    }

    fn wanted() -> WantedBlob {
        WantedBlob::from_listing(&ID.parse().unwrap(), listing()).unwrap()
    }

    #[test]
    fn the_winner_is_wanted_unless_a_link_names_a_version() {
        assert_eq!(wanted().path(), format!("/blobs/{ID}"));
        let link = |stamp: u8| {
            format!("http://a:1/blobs/{ID}?version=000000000000000{stamp}.{ID}")
                .parse::<BlobRef>()
                .unwrap()
        };
        assert_eq!(
            WantedBlob::from_listing(&link(2), listing())
                .unwrap()
                .path(),
            format!("/blobs/{ID}?version=0000000000000002.{ID}")
        );
        assert!(
            matches!(
                WantedBlob::from_listing(&link(1), listing()),
                Err(Error::NotFound(_))
            ),
            "a tombstone has no bytes"
        );
        assert_matches!(
            WantedBlob::from_listing(&link(3), listing()),
            Err(Error::NotFound(_))
        );
    }
}
