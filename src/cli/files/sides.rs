//! Decides whether an operand of `cp` or `mv` is on this machine or in a bucket.
//!
//! 1. `s3://`, and a link, always mean a stored file. `-`, and a path that begins with `.`, `/` or
//!    `~` or with no valid bucket name, always mean this machine.
//! 2. Any other word is taken for what exists. If it could be both, the command is refused.
//! 3. Next to an operand with `s3://`, such a word is a path on this machine, as in the AWS CLI. If
//!    a bucket has that name too, it is refused as a destination, and with `--force`.

use std::path::{Path, PathBuf};

use super::Operand;
use super::key_ref::{KeyRef, SCHEME};
use crate::client::Client;
use crate::error::CommandError;
use crate::screen::printable;

/// Where an operand is.
#[derive(Debug)]
pub(super) enum Side {
    Local(PathBuf),
    Stored(Operand),
}

/// What the operands of one command are judged by.
pub(super) struct Sides<'a> {
    pub(super) client: &'a Client,
    /// Whether the command may replace files.
    pub(super) force: bool,
}

impl Sides<'_> {
    /// Finds the source `text` of a copy to `destination`.
    pub(super) async fn source(&self, text: &str, destination: &str) -> Result<Side, CommandError> {
        let side = by_spelling(text)?;
        let Side::Stored(Operand::Path(path)) = &side else {
            return Ok(side);
        };
        if text.starts_with(SCHEME) {
            return Ok(side);
        }
        let follows_aws = destination.starts_with(SCHEME);
        if Path::new(text).symlink_metadata().is_err() {
            if follows_aws {
                return Err(CommandError::NotFound(printable(&format!(
                    "there is no {text} on this machine; for a bucket, write {SCHEME}{text}"
                ))));
            }
            return Ok(side);
        }
        let is_clear = follows_aws && !self.force;
        if !is_clear && self.is_bucket(path).await? {
            return Err(ambiguous(text));
        }
        Ok(Side::Local(text.into()))
    }

    /// Finds the destination `text` of a copy of a stored file, which the user has written as
    /// `source`.
    pub(super) async fn destination(&self, text: &str, source: &str) -> Result<Side, CommandError> {
        let side = by_spelling(text)?;
        let path = match &side {
            Side::Stored(_) => bucket_path(text)?,
            Side::Local(_) => return Ok(side),
        };
        let seems_local = source.starts_with(SCHEME) || Path::new(&path.bucket).exists();
        if text.starts_with(SCHEME) || !seems_local {
            return Ok(Side::Stored(Operand::Path(path)));
        }
        // A key that may only upload cannot see its bucket.
        let may_be_bucket = match path.contains_files(self.client).await {
            Ok(_) => true,
            Err(CommandError::NotFound(_)) => false,
            Err(CommandError::Denied(_)) => self.force || !source.starts_with(SCHEME),
            Err(error) => return Err(error),
        };
        if may_be_bucket {
            return Err(ambiguous(text));
        }
        Ok(Side::Local(text.into()))
    }

    /// Returns whether the bucket of `path` exists, and the client could copy from there.
    async fn is_bucket(&self, path: &KeyRef) -> Result<bool, CommandError> {
        match path.contains_files(self.client).await {
            Ok(_) => Ok(true),
            Err(CommandError::NotFound(_) | CommandError::Denied(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }
}

/// Parses a destination that must be in a bucket.
pub(super) fn bucket_path(text: &str) -> Result<KeyRef, CommandError> {
    text.parse().map_err(|error| {
        CommandError::Usage(printable(&format!(
            "the destination {text} is not BUCKET/PATH: {error}"
        )))
    })
}

/// Returns the side that the form of `text` suggests. Only a path on this machine is certain.
fn by_spelling(text: &str) -> Result<Side, CommandError> {
    match text.parse() {
        Ok(operand) => Ok(Side::Stored(operand)),
        // A mistyped URL or an unset shell variable must not become a local path.
        Err(error) if text.is_empty() || text.contains("://") || text.starts_with("s3:") => {
            Err(CommandError::Usage(printable(&format!("{text}: {error}"))))
        }
        Err(_) => Ok(Side::Local(text.into())),
    }
}

fn ambiguous(text: &str) -> CommandError {
    CommandError::Usage(printable(&format!(
        "{text} could be on this machine or in a bucket; write ./{text} or {SCHEME}{text}"
    )))
}
