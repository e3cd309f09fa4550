//! The format of a generation: a small signed file in `generations/`, which names two objects.
//!
//! ```text
//! generation --> list     the hashes of the objects with its pieces; never encrypted
//!            \-> index    the manifest and the packs; encrypted at another S3 server
//! ```
//!
//! 1. Objects and pieces are named by their hashes, so the signature covers every byte.
//! 2. Generations are ordered by their numbers, which no clock affects. Only simultaneous runs can
//!    get the same number.

use std::collections::BTreeSet;

use gossip_cdn_model::admission::{Attestation, Signer};
use gossip_cdn_model::{ContentHash, NodeId, WallTime};
use gossip_cdn_schema::backup::Manifest;
use gossip_cdn_schema::time::rfc3339;
use serde::{Deserialize, Serialize};

use super::packs::Pack;
use super::place::Place;
use super::retention::Retention;
use super::to_json;
use crate::error::CommandError;
use crate::screen::printable;

/// The folder with the files of the generations.
pub(super) const GENERATIONS: &str = "generations/";
/// Change the number with the format, so that earlier releases remove nothing.
const DIGEST_PURPOSE: &str = "gossip-cdn 2026 a generation of a backup, format 1";

/// What a node signs of a generation. Whoever can read the place sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Summary {
    pub(super) number: u64,
    /// The moment that the generation shows.
    pub(super) time: WallTime,
    /// The hash of the cluster's name.
    pub(super) cluster: ContentHash,
    /// Whether the run got all recent writes, and all contents that it asked for.
    pub(super) is_complete: bool,
    /// Whether the run had the flag `--local`.
    pub(super) is_local: bool,
    /// The rule by which the run has removed generations.
    #[serde(default, skip_serializing_if = "Retention::is_default")]
    pub(super) retention: Retention,
    pub(super) index: ContentHash,
    pub(super) list: ContentHash,
}

#[derive(Serialize, Deserialize)]
struct GenerationFile {
    summary: Summary,
    attestation: Attestation,
}

/// The object from which the reader of a generation starts.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Index {
    pub(super) manifest: Manifest,
    /// Empty in a folder, where each piece is an object.
    pub(super) packs: Vec<Pack>,
}

/// A generation with a valid signature. Its signer may be anybody.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Generation {
    pub(super) summary: Summary,
    pub(super) signer: Signer,
}

/// A group of generations to which a retention rule is applied. They have the same fingerprint, and
/// with `--local` also the same node. So a forged or partial generation cannot make a genuine or
/// full one expire.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Series {
    fingerprint: String,
    scope: Option<NodeId>,
}

impl Series {
    /// Returns the series to which a generation by `signer` belongs. `is_local` is the flag
    /// `--local`.
    pub(super) fn new(signer: &Signer, is_local: bool) -> Self {
        Self {
            fingerprint: signer.fingerprint(),
            scope: is_local.then_some(signer.node),
        }
    }
}

/// All generations in a place.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Generations {
    /// In the order of their runs.
    pub(super) valid: Vec<Generation>,
    /// The paths of the files that cannot be parsed, or have an invalid signature.
    pub(super) invalid: Vec<String>,
}

impl Summary {
    /// Returns the hash that the node signs.
    pub(super) fn digest(&self) -> Result<ContentHash, CommandError> {
        Ok(ContentHash(blake3::derive_key(
            DIGEST_PURPOSE,
            &to_json(self)?,
        )))
    }

    /// Returns the path of the generation's file: its number, its day, and digits that distinguish
    /// simultaneous runs.
    pub(super) fn path(&self) -> String {
        let time = rfc3339(self.time);
        let index = self.index.to_string();
        format!("{GENERATIONS}{:06}-{time:.10}-{index:.8}.json", self.number)
    }

    /// Stores the generation's file, with which the generation begins to exist.
    pub(super) async fn write(
        &self,
        place: &Place,
        attestation: Attestation,
    ) -> Result<(), CommandError> {
        let file = GenerationFile {
            summary: self.clone(),
            attestation,
        };
        place.write(&self.path(), to_json(&file)?.into()).await
    }
}

impl Generation {
    /// Parses the file of a generation at `path`. Returns `None` if it is malformed, has an invalid
    /// signature, or has the wrong name. The name is checked so that copies of one file cannot make
    /// other generations expire.
    fn parse(path: &str, bytes: &[u8]) -> Option<Self> {
        let GenerationFile {
            summary,
            attestation,
        } = serde_json::from_slice(bytes).ok()?;
        let signer = attestation.verify(summary.digest().ok()?)?;
        (summary.path() == path).then_some(Self { summary, signer })
    }

    /// Returns the node whose contents the generation has, or `None` for the whole network.
    pub(super) fn scope(&self) -> Option<NodeId> {
        self.summary.is_local.then_some(self.signer.node)
    }

    /// Returns the series of this generation.
    pub(super) fn series(&self) -> Series {
        Series::new(&self.signer, self.summary.is_local)
    }

    /// Returns all objects that the generation needs, or `None` if its list is missing or damaged.
    pub(super) async fn objects(
        &self,
        place: &Place,
    ) -> Result<Option<Vec<ContentHash>>, CommandError> {
        let Some(list) = place.object(self.summary.list).await? else {
            return Ok(None);
        };
        // The list is a sequence of 32-byte hashes.
        let (hashes, _) = list.as_chunks();
        let mut objects = vec![self.summary.index, self.summary.list];
        objects.extend(hashes.iter().copied().map(ContentHash));
        Ok(Some(objects))
    }
}

impl Generations {
    /// Lists the paths of the generations' files.
    pub(super) async fn paths(place: &Place) -> Result<BTreeSet<String>, CommandError> {
        let mut names = place.list(GENERATIONS).await?;
        // File managers and some S3 clients leave hidden files or markers in folders.
        names.retain(|name| !name.is_empty() && !name.starts_with('.'));
        Ok(names
            .iter()
            .map(|name| format!("{GENERATIONS}{name}"))
            .collect())
    }

    /// Reads and verifies the files of all generations.
    pub(super) async fn read(place: &Place) -> Result<Self, CommandError> {
        let mut generations = Self::default();
        for path in Self::paths(place).await? {
            // Another run may have removed the generation since the listing.
            let Some(bytes) = place.read(&path).await? else {
                continue;
            };
            match Generation::parse(&path, &bytes) {
                Some(generation) => generations.valid.push(generation),
                None => generations.invalid.push(path),
            }
        }
        let order = |generation: &Generation| (generation.summary.number, generation.summary.time);
        generations.valid.sort_by_key(order);
        Ok(generations)
    }

    /// Returns the generations of `series`, the latest last.
    pub(super) fn summaries_of(&self, series: &Series) -> Vec<Summary> {
        let mut summaries = Vec::new();
        for generation in &self.valid {
            if generation.series() == *series {
                summaries.push(generation.summary.clone());
            }
        }
        summaries
    }

    /// Returns the number of a new generation. Fails if a forged one has taken the last number.
    pub(super) fn next_number(&self) -> Result<u64, CommandError> {
        let Some(last) = self.valid.last() else {
            return Ok(1);
        };
        last.summary.number.checked_add(1).ok_or_else(|| {
            let path = last.summary.path();
            CommandError::Failed(format!("{path} has an impossible number; delete that file"))
        })
    }

    /// Fails if the file of a generation is invalid. The error ends with `advice`.
    pub(super) fn check_all_valid(&self, advice: &str) -> Result<(), CommandError> {
        if self.invalid.is_empty() {
            return Ok(());
        }
        Err(CommandError::Failed(format!(
            "cannot verify {}: damaged, forged, or from a later release; {advice}",
            printable(&self.invalid.join(", "))
        )))
    }
}

/// Stores the list of a generation, which consists of the hashes of its `objects`. Returns the hash
/// of the list.
pub(super) async fn write_list(
    place: &Place,
    objects: &BTreeSet<ContentHash>,
) -> Result<ContentHash, CommandError> {
    let list: Vec<u8> = objects.iter().flat_map(|hash| hash.0).collect();
    place.put_object(list.into()).await
}
