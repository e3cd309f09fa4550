//! The requests and responses of `/-/trash`.
//!
//! A *path* names some files: `BUCKET`, `BUCKET/FOLDER/`, `BUCKET/NAME` for the file and the folder
//! of that name, `-/blobs` for all blobs outside buckets, `-/blobs/GUID`, or `/` for everything.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A version of a file in the trash.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct TrashedFile {
    /// `BUCKET/KEY`, or `-/blobs/GUID`.
    pub path: String,
    /// Distinguishes the versions of one file.
    pub id: String,
    /// The file name of a blob outside buckets.
    pub file_name: Option<String>,
    /// The size in bytes.
    pub size: u64,
    /// The media type.
    pub media_type: String,
    /// When the version was uploaded, in RFC 3339.
    pub uploaded: String,
    /// When it was deleted or overwritten, in RFC 3339. Null if that happened while all nodes that
    /// have this entry were away.
    pub removed: Option<String>,
    /// Whether another version of the file exists now.
    pub replaced: bool,
    /// Whether the live nodes still have all its bytes.
    pub complete: bool,
    /// Whether a thumbnail was uploaded with it.
    pub thumbnail: bool,
}

/// A page of the trash.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct TrashPage {
    /// The versions by their paths, and then the newest first. A page may be empty although others
    /// follow.
    pub files: Vec<TrashedFile>,
    /// The `after` of the next page. Null on the last one.
    pub next: Option<String>,
    /// The base URLs of the owner's nodes that did not answer. They may have further files.
    pub missing: Vec<String>,
}

/// Which files to restore, and how.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct TrashRestoreRequest {
    /// The files: `BUCKET[/PATH]`, `-/blobs[/GUID]`, or `/` for all.
    pub path: String,
    /// A time in RFC 3339, or how long ago, such as `10m`. Each file gets the first version that
    /// was removed since then. Without it, each gets its newest version.
    pub since: Option<String>,
    /// Restores only the version with this id.
    pub id: Option<String>,
    /// Writes objects into this `BUCKET[/FOLDER]`, instead of where they were.
    pub to: Option<String>,
    /// Whether to overwrite the files that exist. This needs `since` or `id`.
    pub replace: bool,
    /// Restores only the files whose content is lost, each from its newest complete version.
    pub lost: bool,
    /// Whether files may become public that are not known to have been public in the same place.
    pub public: bool,
    /// Whether to only report what would happen.
    pub dry_run: bool,
    /// The `next` of the previous response. The other fields must stay the same.
    pub after: Option<String>,
}

/// What a restore has done about one file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RestoreOutcome {
    /// The file was written, or would be without `dry_run`.
    Restored,
    /// The file has that content and metadata already.
    Unchanged,
    /// Another version exists, and `replace` was not set.
    Exists,
    /// The file would become public, and `public` was not set.
    WouldBePublic,
    /// The file could not be restored.
    Failed,
}

/// One file of a restore.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct RestoredFile {
    /// Its path in the trash.
    pub path: String,
    /// The id of the chosen version.
    pub id: String,
    /// The path to which it is written.
    pub to: String,
    /// The size in bytes.
    pub size: u64,
    /// What has happened.
    pub outcome: RestoreOutcome,
    /// Why it has failed.
    pub error: Option<String>,
    /// What the caller should know, such as a rule that will delete the file again.
    pub warnings: Vec<String>,
}

/// The result of one step of a restore.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct TrashRestoreResponse {
    /// The files of this step.
    pub files: Vec<RestoredFile>,
    /// A time in RFC 3339, if the trash no longer reaches back to `since`. Files that were removed
    /// up to then have made way for uploads, so the restore may lack some that it cannot name.
    pub pushed_out: Option<String>,
    /// The `after` of the next step, which must follow within five minutes. Null after the last.
    pub next: Option<String>,
    /// The base URLs of the owner's nodes that did not answer. They may have further files.
    pub missing: Vec<String>,
}

/// The result of emptying a part of the trash.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct EmptiedResponse {
    /// The base URLs of the nodes that did not answer. They remove the files when they return.
    pub missing: Vec<String>,
}

/// The settings of the trash.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TrashSettings {
    /// How long files stay in the trash unless their bucket says otherwise, such as `7d` or `off`.
    /// A change applies to the files that are removed afterwards.
    pub period: String,
}
