//! Response types of `/-/health` and `/-/health/files`, which tell whether the files of the network
//! have their copies.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::blobs::BlobResponse;
use crate::plural::counted;

/// Whether the data of the whole network is safe.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct HealthResponse {
    /// The answer in one sentence.
    pub summary: String,
    /// The result of the last count, or null until the first one has finished and while the node is
    /// not ready.
    pub files: Option<FileCounts>,
    /// What the same count says about losses and space.
    pub storage: Option<Storage>,
    /// When that count began, in RFC 3339 format.
    pub counted: Option<String>,
    /// Whether a count is under way.
    pub counting: bool,
    /// Whether `files` is from the count under way, which has already found worse than the last
    /// one.
    pub partial: bool,
}

/// The state of a file's copies, from the best to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Safety {
    /// It has all its copies.
    Replicated,
    /// It is new, and has some of its copies.
    Copying,
    /// It has too few copies on the nodes that answer.
    UnderReplicated,
    /// No node that answers has it, but another member may, or a disk that fails or is still being
    /// searched.
    Unavailable,
    /// It has no intact copy. Its damaged pieces are kept, and their intact ranges are served.
    Damaged,
    /// No member has it.
    Lost,
}

/// The blobs and objects of the network, by the state of their copies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FileCounts {
    /// Files that have all their copies.
    pub replicated: u64,
    /// Files that were written in the last minute, and have some of their copies.
    pub copying: u64,
    /// Older files that have too few copies on the nodes that answer.
    pub under_replicated: u64,
    /// Files without a copy on the nodes that answer. Another member, or a disk that is offline,
    /// fails reads or is still being searched, may have one.
    pub unavailable: u64,
    /// Files without an intact copy. Their damaged pieces are kept, and their good parts are
    /// served.
    pub damaged: u64,
    /// Files of which no member has a copy.
    pub lost: u64,
}

/// How the files of the network are stored. Sizes are after compression, and count each file once.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Storage {
    /// How many more nodes may be lost before a file is. Null if there are no files.
    pub may_lose_nodes: Option<u64>,
    /// The size of all files, in bytes.
    pub bytes: u64,
    /// The part of it that an erasure code could cover: the founder's blocks of at least 512 KiB,
    /// outside releases.
    pub codable_bytes: u64,
    /// The part of it that does not have the erasure code of the settings yet, or still has pieces
    /// of another.
    pub converting_bytes: u64,
    /// The part of `converting_bytes` that cannot be converted, because too few nodes have room for
    /// the new shards or copies.
    pub stalled_bytes: u64,
}

/// A page of the blobs and objects that lack copies.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct AtRiskPage {
    /// The blobs and objects, each with its number of copies and its state.
    pub blobs: Vec<BlobResponse>,
    /// The ids of the members that are down but not forgotten. They may have further copies.
    pub absent: Vec<String>,
    /// Whether a file of this page has no known copy, but is not lost: a member has not answered, a
    /// disk is offline, fails reads or is still being searched, or damaged pieces are left.
    pub recoverable: bool,
    /// The cursor for the next page, or null on the last page. Any page may be empty.
    pub next: Option<String>,
}

impl Storage {
    /// Describes how many nodes the network may lose, and the progress of a conversion. Each
    /// sentence begins with a space, so that the text can be appended to [`FileCounts::summary`].
    pub fn summary(&self) -> String {
        let mut text = String::new();
        if let Some(nodes) = self.may_lose_nodes
            && nodes > 0
        {
            text += &format!(
                " The network may lose {} without losing a file.",
                counted(nodes, "more node")
            );
        }
        if self.converting_bytes > 0 {
            let converted_bytes = self.bytes.saturating_sub(self.converting_bytes);
            let percent = u128::from(converted_bytes) * 100 / u128::from(self.bytes.max(1));
            text += &format!(
                " {percent}% of the data is stored as the settings ask, and the rest awaits \
                 conversion."
            );
        }
        text
    }
}

impl FileCounts {
    /// Returns the number of files that are lost, damaged or unavailable.
    pub fn unreadable(&self) -> u64 {
        self.lost + self.damaged + self.unavailable
    }

    /// Returns whether these counts are worse than `other`. The number of lost files decides first,
    /// then those of damaged, unavailable and under-replicated files. Files that are still being
    /// copied do not count.
    pub fn is_worse_than(&self, other: &Self) -> bool {
        // Arrays compare lexicographically.
        self.worst_first() > other.worst_first()
    }

    /// Returns the numbers of the files that lack copies, with the worst state first, for a
    /// lexicographic comparison.
    fn worst_first(&self) -> [u64; 4] {
        [
            self.lost,
            self.damaged,
            self.unavailable,
            self.under_replicated,
        ]
    }

    /// Describes the counts in one sentence, the worst state first.
    pub fn summary(&self) -> String {
        let total = self.replicated + self.copying + self.under_replicated + self.unreadable();
        // Each state has its count, and a phrase in the singular and in the plural.
        let mut states = vec![
            (self.lost, "is lost", "are lost"),
            (self.damaged, "is damaged", "are damaged"),
            (
                self.unavailable,
                "has no copy on a node or disk that answers",
                "have no copy on a node or disk that answers",
            ),
            (
                self.under_replicated,
                "has too few copies",
                "have too few copies",
            ),
            (
                self.copying,
                "is still being copied",
                "are still being copied",
            ),
            (
                self.replicated,
                "has all its copies",
                "have all their copies",
            ),
        ];
        states.retain(|(count, ..)| *count > 0);

        match states[..] {
            [] => "No files are stored.".to_owned(),
            [(1, singular, _)] => format!("The only file {singular}."),
            [(_, _, plural)] => format!("All {total} files {plural}."),
            _ => {
                let mut clauses = Vec::new();
                for (count, singular, plural) in states {
                    let phrase = if count == 1 { singular } else { plural };
                    clauses.push(format!("{count} {phrase}"));
                }
                format!("Of {total} files, {}.", clauses.join(", "))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_begins_with_the_worst() {
        let none = FileCounts::default();
        for (files, summary) in [
            (none, "No files are stored."),
            (
                FileCounts {
                    replicated: 1,
                    ..none
                },
                "The only file has all its copies.",
            ),
            (FileCounts { lost: 2, ..none }, "All 2 files are lost."),
            (
                FileCounts {
                    replicated: 7,
                    ..none
                },
                "All 7 files have all their copies.",
            ),
            (
                FileCounts {
                    replicated: 7,
                    under_replicated: 2,
                    lost: 1,
                    ..none
                },
                "Of 10 files, 1 is lost, 2 have too few copies, 7 have all their copies.",
            ),
        ] {
            assert_eq!(files.summary(), summary);
        }
    }
}
