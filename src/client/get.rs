//! Downloads blobs, verifies them, and resumes interrupted downloads.
//!
//! 1. A download is written to `NAME.part` (the part file). It is renamed to `NAME` only when its
//!    content matches the hashes of the blocks in the node's list of versions.
//! 2. A part file is always a prefix of the blob, even if several nodes send ranges in parallel, so
//!    a download resumes at the end of the part file.
//! 3. A failed download leaves the part file for the next attempt, and touches no other file. Only
//!    bytes that are known to be wrong are removed.

mod fetch;
mod hasher;
pub mod part;

use std::io;
use std::path::{Path, PathBuf};

use gossip_cdn_model::blocks::Extent;
use gossip_cdn_model::{BlobId, Block, ContentHash, VersionId};
use gossip_cdn_schema::keys::base_name;
use serde::Deserialize;

pub use self::fetch::Break;
use self::hasher::BlockHasher;
use self::part::{Part, Pipe};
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
        self.download(id, others, async |nodes, wanted| {
            into_file(nodes, wanted, target.as_ref(), &|_| {}).await
        })
        .await
    }

    /// Like [`Self::get`], but returns the verified content, which must fit into memory.
    pub async fn get_bytes(&self, id: BlobId, others: &[Self]) -> Result<Vec<u8>, Error> {
        let mut bytes = Vec::new();
        self.download(id, others, async |nodes, wanted| {
            through(nodes, wanted, Box::new(&mut bytes), &|_| {}).await
        })
        .await?;
        Ok(bytes)
    }

    async fn download(
        &self,
        id: BlobId,
        others: &[Self],
        receive: impl AsyncFnOnce(&[Self], &WantedBlob) -> Result<(), Break>,
    ) -> Result<(), Error> {
        let nodes = [std::slice::from_ref(self), others].concat();
        let wanted = describe(
            &nodes,
            &BlobRef {
                node: None,
                id,
                version: None,
                share: None,
            },
        )
        .await?;
        receive(&nodes, &wanted).await.map_err(|why| match why {
            Break::Changed => Error::Conflict(format!("{id} was replaced during the download")),
            Break::Fault(error) => error,
        })
    }
}

/// What a download reports while it runs.
pub enum Progress {
    /// This many bytes are there.
    At(u64),
    /// The target has the wanted bytes already.
    AlreadyComplete(PathBuf),
    /// The part file of the target had other bytes, and was removed.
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

/// The part of `GET /blobs/{id}/versions` that is needed here.
#[derive(Debug, Deserialize)]
struct VersionList {
    winner: VersionId,
    versions: Vec<Listed>,
}

/// A live version. A deleted one has only its name.
#[derive(Debug, Deserialize)]
struct Listed {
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

/// Asks the nodes in turn, and believes the first that knows the blob. (Bytes that do not match its
/// description are refused.)
pub async fn describe(nodes: &[Client], blob: &BlobRef) -> Result<WantedBlob, Error> {
    let mut first_fault = None;
    for node in nodes {
        let listing = node
            .json::<VersionList>(&format!("/blobs/{}/versions", blob.id))
            .await;
        match listing.and_then(|listing| WantedBlob::from_listing(blob, listing)) {
            Ok(wanted) => return Ok(wanted),
            Err(error) => first_fault.get_or_insert(error),
        };
    }
    Err(first_fault.unwrap_or_else(|| Error::Usage("--from requires at least one node".into())))
}

impl WantedBlob {
    fn from_listing(blob: &BlobRef, listing: VersionList) -> Result<Self, Error> {
        let version = blob.version.unwrap_or(listing.winner);
        let entry = listing
            .versions
            .into_iter()
            .find(|entry| entry.version == version);
        let entry = entry.ok_or_else(|| {
            Error::NotFound(format!(
                "version {version} of blob {} was replaced or never existed",
                blob.id
            ))
        })?;
        if entry.deleted {
            return Err(Error::NotFound(format!(
                "{} is deleted; `gossip-cdn data versions {}` lists its versions",
                blob.id, blob.id
            )));
        }
        let extent = if entry.blocks.is_empty() {
            entry
                .blake3
                .zip(entry.size)
                .map(|(hash, size)| Block { hash, size }.into())
        } else {
            Extent::join(entry.blocks.iter().map(|block| Block {
                hash: block.blake3,
                size: block.size,
            }))
            .ok()
        };
        let (Some(extent), Some(etag)) = (extent, entry.etag) else {
            return Err(Error::Failed(format!(
                "the node returned no metadata for {}",
                blob.id
            )));
        };
        Ok(Self {
            id: blob.id,
            version: blob.version,
            etag,
            extent,
            media_type: entry.media_type.unwrap_or_default(),
            file_name: entry
                .file_name
                .or(entry.key.map(|key| base_name(&key).to_owned())),
        })
    }

    /// Path and query of its bytes.
    fn path(&self) -> String {
        match self.version {
            Some(version) => format!("/blobs/{}?version={version}", self.id),
            None => format!("/blobs/{}", self.id),
        }
    }
}

/// Writes the bytes as they come. Their hash can be checked only at the end.
pub async fn through(
    nodes: &[Client],
    wanted: &WantedBlob,
    output: Box<dyn io::Write + '_>,
    progress: &dyn Fn(Progress),
) -> Result<(), Break> {
    let mut pipe = Pipe::new(output, &wanted.extent);
    let fetched = fetch::fetch(nodes, wanted, &mut pipe, progress).await;
    let taken = pipe.taken;
    let hash = pipe.finish().map_err(|error| Error::of_output(&error));
    match fetched {
        Err(Break::Changed) if taken > 0 => Err(Error::Conflict(format!(
            "{} was replaced during the download: discard the output",
            wanted.id
        ))
        .into()),
        Err(error) => Err(error),
        Ok(()) if wanted.extent.hash == hash? => Ok(()),
        Ok(()) => Err(Error::Failed(format!(
            "the data of {} does not match its hash: discard the output",
            wanted.id
        ))
        .into()),
    }
}

/// Downloads to `target` through its part file.
pub async fn into_file(
    nodes: &[Client],
    wanted: &WantedBlob,
    target: &Path,
    progress: &dyn Fn(Progress),
) -> Result<(), Break> {
    if holds(target, wanted)? {
        progress(Progress::AlreadyComplete(target.into()));
        return Ok(());
    }
    loop {
        let (part, mut pipe) = Part::open(target, &wanted.extent)?;
        let resumed = pipe.taken;
        progress(Progress::At(resumed));
        let fetched = fetch::fetch(nodes, wanted, &mut pipe, progress).await;
        match fetched {
            Err(Break::Changed) => {
                part.remove()?;
                return Err(Break::Changed);
            }
            Err(error) => {
                part.leave()?;
                return Err(error);
            }
            Ok(()) => {}
        }
        let hash = pipe
            .finish()
            .map_err(|error| Error::of_file("write", &part.path, &error))?;
        if hash == wanted.extent.hash {
            return Ok(part.publish(target)?);
        }
        part.remove()?;
        if resumed == 0 {
            return Err(Error::Failed(format!(
                "the data of {} does not match its hash and was discarded",
                wanted.id
            ))
            .into());
        }
        progress(Progress::StartingOver(target.into()));
    }
}

/// Whether the file at `path` has the wanted bytes.
pub fn holds(path: &Path, wanted: &WantedBlob) -> Result<bool, Error> {
    let is_as_long = path
        .metadata()
        .is_ok_and(|metadata| metadata.is_file() && metadata.len() == wanted.extent.size);
    Ok(is_as_long && part::hash_by(path, BlockHasher::like(&wanted.extent))? == wanted.extent.hash)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "67e55044-10b1-426f-9247-bb680e5fe0c8";

    fn listing() -> VersionList {
        let json = format!(
            r#"{{"id": "{ID}", "winner": "0000000000000002.{ID}", "reason": "only one", "versions": [
                {{"version": "0000000000000002.{ID}", "deleted": false, "size": 3, "etag": "\"x\"", "blake3": "{}"}},
                {{"version": "0000000000000001.{ID}", "deleted": true, "size": null, "etag": null}}]}}"#,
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
        assert!(matches!(
            WantedBlob::from_listing(&link(3), listing()),
            Err(Error::NotFound(_))
        ));
    }
}
