//! The arguments that say which files of the trash a command means.

use clap::Args;
use gossip_cdn_model::trash::TrashPath;
use gossip_cdn_schema::time::Span;

use crate::address::BlobName;
use crate::bucket::versions::parse_time;
use crate::error::CommandError;
use crate::files::Operand;
use crate::screen::printable;

/// A part of the trash.
#[derive(Debug, Args)]
#[group(multiple = false)]
pub(super) struct TrashSelection {
    /// A bucket, a folder or a file; or the id or the link of a blob outside buckets
    #[arg(value_name = "BUCKET[/PATH]|ID|LINK", value_parser = parse_path)]
    path: Option<TrashPath>,
    /// All blobs outside buckets
    #[arg(long)]
    blobs: bool,
    /// All buckets and blobs
    #[arg(long)]
    all: bool,
}

impl TrashSelection {
    /// Returns the files that the user has named, or else all files.
    pub(super) fn or_everything(self) -> TrashPath {
        match self.path {
            Some(path) => path,
            None if self.blobs => TrashPath::Blobs,
            None => TrashPath::Everything,
        }
    }

    /// Returns the files that the user has named. Fails if the user has named none.
    pub(super) fn required(self) -> Result<TrashPath, CommandError> {
        if self.path.is_none() && !self.blobs && !self.all {
            let why = "name the files: BUCKET[/PATH], the id of a blob, --blobs or --all";
            return Err(CommandError::Usage(why.into()));
        }
        Ok(self.or_everything())
    }
}

/// Parses `BUCKET[/PATH]`, or the id of a blob that is outside all buckets.
fn parse_path(text: &str) -> Result<TrashPath, String> {
    match text.parse()? {
        Operand::Path(path) => Ok(TrashPath::Objects {
            bucket: path.bucket,
            path: path.key,
        }),
        Operand::Blob(BlobName::Id(blob)) if !blob.id.is_of_key() => Ok(TrashPath::Blob(blob.id)),
        Operand::Blob(_) => Err("this file is in a bucket, so name it as BUCKET/PATH".into()),
    }
}

/// Converts the value of `--since` to the form that the node expects. A duration stays as it is, so
/// that it counts from the node's time.
pub(super) fn parse_since(text: &str) -> Result<String, String> {
    if text.parse::<Span>().is_ok() {
        return Ok(text.to_owned());
    }
    match parse_time(text) {
        Ok(time) => Ok(time.to_string()),
        Err(_) => {
            Err("expected a duration such as 10m, or a time such as 2027-01-31T12:00Z".into())
        }
    }
}

/// Converts the path of a file in a node's response to the form that the commands accept.
pub(super) fn as_operand(path: &str) -> &str {
    path.strip_prefix("-/blobs/").unwrap_or(path)
}

/// Names a part of the trash in a sentence.
pub(super) fn describe(path: &TrashPath) -> String {
    match path {
        TrashPath::Everything => "the trash".to_owned(),
        TrashPath::Blobs => "the trash of the blobs outside buckets".to_owned(),
        TrashPath::Blob(blob) => format!("the trash of {blob}"),
        TrashPath::Objects { .. } => printable(&format!("the trash of {path}")),
    }
}
