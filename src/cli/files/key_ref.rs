//! A `BUCKET/PATH` from the command line, which may name a file, a folder or a whole bucket.

use std::fmt;
use std::str::FromStr;

use gossip_cdn_model::object::Object;
use gossip_cdn_schema::buckets::KeysResponse;
use gossip_cdn_schema::keys::{is_folder, path_of};

use super::pages::Pages;
use crate::address::BlobName;
use crate::client::{Client, with_query};
use crate::error::CommandError;
use crate::screen::printable;

/// What may stand before any path in a bucket, as in the AWS CLI.
pub(crate) const SCHEME: &str = "s3://";

/// Returns a path without its `s3://`, if it has one.
pub(crate) fn without_scheme(text: &str) -> &str {
    text.strip_prefix(SCHEME).unwrap_or(text)
}

/// Parses a path argument that the node gets as text. A path with `s3://` is validated, and loses
/// that scheme. Any other text stays as it is, because it may also be an id.
pub(crate) fn path_text(text: &str) -> Result<String, String> {
    if text.starts_with(SCHEME) {
        text.parse::<KeyRef>()?;
    }
    Ok(without_scheme(text).to_owned())
}

/// A bucket, and a key in it that may be empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KeyRef {
    pub(crate) bucket: String,
    pub(crate) key: String,
}

impl FromStr for KeyRef {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = without_scheme(text);
        let (bucket, key) = text.split_once('/').unwrap_or((text, ""));
        Object::new(bucket, key)
            .validate()
            .map_err(|error| error.to_string())?;
        Ok(Self {
            bucket: bucket.to_owned(),
            key: key.to_owned(),
        })
    }
}

impl fmt::Display for KeyRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.bucket, self.key)
    }
}

impl KeyRef {
    /// Returns the prefix of all keys in the folder at this path: the key with a final slash, or
    /// nothing for a whole bucket.
    pub(crate) fn prefix(&self) -> String {
        if is_folder(&self.key) {
            self.key.clone()
        } else {
            format!("{}/", self.key)
        }
    }

    /// Returns the name of the file at this path, at the node of `client`.
    pub(crate) fn blob_name(&self, client: &Client) -> BlobName {
        BlobName::Key {
            node: client.node.clone(),
            path: path_of(&self.bucket, &self.key),
        }
    }

    /// Starts a listing of the folder at this path.
    pub(crate) fn pages(&self, recursive: bool) -> Pages<KeysResponse> {
        Pages::of_keys(&self.bucket, self.prefix(), recursive)
    }

    /// Starts a listing of all files in the folder at this path and in its subfolders.
    pub(crate) fn recursive_pages(&self) -> Pages<KeysResponse> {
        self.pages(true)
    }

    /// Looks up the file at this path, and returns a page that lists only that file. If there is no
    /// such file, fails with the error of [`Self::not_a_file_error`].
    pub(crate) async fn file(&self, client: &Client) -> Result<KeysResponse, CommandError> {
        // Among the keys with this prefix, the key itself sorts first.
        let query = [
            ("prefix", Some(self.key.clone())),
            ("limit", Some("1".into())),
        ];
        let route = with_query(&format!("/-/buckets/{}", self.bucket), &query);
        let page: KeysResponse = client.json(&route).await?;

        let exists = page
            .objects
            .first()
            .is_some_and(|first| first.key == self.key);
        if !exists {
            return Err(self.not_a_file_error(client).await);
        }
        Ok(KeysResponse { next: None, ..page })
    }

    /// Returns whether this path names a folder and no file. Returns `false` if the client may not
    /// list the folder.
    pub(crate) async fn is_only_folder(&self, client: &Client) -> bool {
        if !self.contains_files(client).await.unwrap_or(false) {
            return false;
        }
        // The lookup of the file fails with `Usage` if it finds only a folder.
        matches!(
            self.file(client).await,
            Err(CommandError::NotFound(_) | CommandError::Usage(_) | CommandError::Denied(_))
        )
    }

    /// Fails if this path names both a file and a folder. A command with `-r` would otherwise move
    /// or delete the folder when it is first run, and the file when it is repeated.
    pub(crate) async fn refuse_ambiguity(&self, client: &Client) -> Result<(), CommandError> {
        let names_file = !is_folder(&self.key) && self.file(client).await.is_ok();
        if names_file && self.contains_files(client).await.unwrap_or(false) {
            let advice = "add a slash for the folder, or leave out -r for the file";
            return Err(CommandError::Usage(printable(&format!(
                "{self} is both a file and a folder; {advice}"
            ))));
        }
        Ok(())
    }

    /// Returns whether there are any files in or below the folder at this path.
    pub(crate) async fn contains_files(&self, client: &Client) -> Result<bool, CommandError> {
        let first_page = self.recursive_pages().next(client).await?;
        Ok(first_page.is_some_and(|page| !page.read.objects.is_empty()))
    }

    /// Returns the error for a path that names no file: `Usage` if the path names a folder or a
    /// bucket, and otherwise `NotFound`.
    pub(crate) async fn not_a_file_error(&self, client: &Client) -> CommandError {
        match self.contains_files(client).await {
            Ok(contains_files) if contains_files || self.key.is_empty() => {
                CommandError::Usage(printable(&format!("{self} is a folder; add -r")))
            }
            Err(missing_bucket @ CommandError::NotFound(_)) => missing_bucket,
            Ok(_) | Err(_) => {
                CommandError::NotFound(printable(&format!("there is no file or folder {self}")))
            }
        }
    }
}
