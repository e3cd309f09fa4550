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
    /// Decides whether the source operand `text` is local or stored. `destination` is the other
    /// operand, as the user has written it. Fails if `text` could be both.
    pub(super) async fn source(&self, text: &str, destination: &str) -> Result<Side, CommandError> {
        let side = guess_side(text)?;
        let Side::Stored(Operand::Path(path)) = &side else {
            return Ok(side);
        };
        if text.starts_with(SCHEME) {
            return Ok(side);
        }
        // In the AWS CLI, a plain word next to an `s3://` operand is a local path.
        let is_aws_style = destination.starts_with(SCHEME);
        let exists_locally = Path::new(text).symlink_metadata().is_ok();
        if !exists_locally {
            if is_aws_style {
                return Err(CommandError::NotFound(printable(&format!(
                    "there is no {text} on this machine; for a bucket, write {SCHEME}{text}"
                ))));
            }
            return Ok(side);
        }
        // With `--force`, a wrong guess would replace files, so the style alone does not decide.
        let must_check_bucket = !is_aws_style || self.force;
        if must_check_bucket && self.can_list_bucket_of(path).await? {
            return Err(ambiguous(text));
        }
        Ok(Side::Local(text.into()))
    }

    /// Decides whether the destination operand `text` is local or stored, in a copy of a stored
    /// file. `source` is the other operand, as the user has written it. Fails if `text` could be
    /// both.
    pub(super) async fn destination(&self, text: &str, source: &str) -> Result<Side, CommandError> {
        let side = guess_side(text)?;
        let path = match &side {
            Side::Stored(_) => bucket_path(text)?,
            Side::Local(_) => return Ok(side),
        };
        let is_aws_style = source.starts_with(SCHEME);
        let may_be_local = is_aws_style || Path::new(&path.bucket).exists();
        let is_surely_stored = text.starts_with(SCHEME) || !may_be_local;
        if is_surely_stored {
            return Ok(Side::Stored(Operand::Path(path)));
        }
        // The listing only tests whether the bucket exists, so an empty one counts too.
        let may_be_bucket = match path.contains_files(self.client).await {
            Ok(_) => true,
            Err(CommandError::NotFound(_)) => false,
            // The bucket may exist, because a key that may only upload cannot list it. Next to an
            // `s3://` source, `text` is taken for a local path all the same, but not with
            // `--force`: a wrong guess would then replace files.
            Err(CommandError::Denied(_)) => !is_aws_style || self.force,
            Err(error) => return Err(error),
        };
        if may_be_bucket {
            return Err(ambiguous(text));
        }
        Ok(Side::Local(text.into()))
    }

    /// Returns whether the bucket of `path` exists, and the client may list `path` in it.
    async fn can_list_bucket_of(&self, path: &KeyRef) -> Result<bool, CommandError> {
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

/// Guesses the side from the form of `text` alone. A result of `Local` is certain, but one of
/// `Stored` may also be a relative path on this machine.
fn guess_side(text: &str) -> Result<Side, CommandError> {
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
