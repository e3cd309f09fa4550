//! The commands for stored files, whether they are in a bucket or not: `ls`, `cp`, `mv`, `rm` and
//! `du`.
//!
//! 1. A folder is the keys that begin with its name and a slash. So `a` never includes `ab`.
//! 2. A command changes a whole folder only with `-r`, and says how much it has changed, even after
//!    an error.
//! 3. A link to another network never stands for the file of that name in this one.

pub(crate) mod copy;
pub(crate) mod deletion;
pub(crate) mod inspect;
pub(crate) mod list;
pub(crate) mod remove;
pub(crate) mod space;

use std::fmt;
use std::str::FromStr;

use awc::http::Method;
use gossip_cdn_schema::buckets::{ObjectVersionResponse, ObjectVersionsResponse};
use gossip_cdn_schema::plural::counted;
use serde::Serialize;
use serde_json::Value;

use crate::address::{BlobName, BlobRef};
use crate::bucket::KeyRef;
use crate::client::{Client, with_query};
use crate::error::CommandError;
use crate::remote::header;
use crate::screen::{Screen, bytes, printable};

/// Entries requested at a time: the most that a node gives.
pub(crate) const PAGE: u32 = 1000;

/// How many files are copied or deleted at once.
const AT_ONCE: usize = 16;

/// What people write for a stored file or folder. A bucket whose name looks like a GUID needs a
/// slash after it.
#[derive(Debug, Clone)]
pub(crate) enum Operand {
    Blob(BlobName),
    Path(KeyRef),
}

impl FromStr for Operand {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.starts_with(['.', '/', '~']) {
            return Err(
                "expected BUCKET/PATH; for files on this machine, use `gossip-cdn put` and \
                 `gossip-cdn get`"
                    .into(),
            );
        }
        let (first, _) = text.split_once('/').unwrap_or_default();
        match text.parse() {
            blob if first.ends_with(':') => blob.map(Self::Blob),
            Ok(blob) if first.is_empty() => Ok(Self::Blob(blob)),
            Ok(_) | Err(_) => text.parse().map(Self::Path),
        }
    }
}

/// Finds a blob in the client's network. Paths, and the ids that follow from them, are the same in
/// every network. So the node in such a link must have the same version there as the client's node.
async fn resolve_here(client: &Client, name: &BlobName) -> Result<BlobRef, CommandError> {
    let blob = client.resolve(name).await?;
    let linked = client.of(&blob);
    let by_id = format!("/blobs/{}", blob.id);
    let path = match name {
        _ if linked.node == client.node => return Ok(blob),
        BlobName::Id(_) if !blob.id.is_of_key() => return Ok(blob),
        BlobName::Id(_) => &by_id,
        BlobName::Key { path, .. } => path.split('?').next().unwrap_or(path),
    };
    let version_at = async |client: &Client| {
        let answer = client
            .answer(client.read(path).method(Method::HEAD).send())
            .await?;
        let is_that_blob = header(&answer, "blob") == Some(&blob.id.to_string());
        Ok::<_, CommandError>(
            header(&answer, "version")
                .filter(|_| is_that_blob)
                .map(str::to_owned),
        )
    };
    match version_at(client).await? {
        ours @ Some(_) if ours == version_at(&linked).await? => Ok(blob),
        Some(_) | None => Err(CommandError::Usage(printable(&format!(
            "{} does not show the same file as {}; name your own file as BUCKET/PATH, or download \
             the link with `gossip-cdn get`",
            linked.node, client.node
        )))),
    }
}

/// Prints what has happened to one file. A reader that has ended, such as `head`, must not stop a
/// change halfway.
pub(crate) fn announce(screen: &Screen, json: &Value, text: &str) -> Result<(), CommandError> {
    match screen.show(json, text) {
        Err(CommandError::ReaderGone) => Ok(()),
        result => result,
    }
}

/// Visits the versions and the delete markers of all keys with a prefix.
async fn for_each_version(
    client: &Client,
    bucket: &str,
    prefix: &str,
    mut visit: impl FnMut(ObjectVersionResponse),
) -> Result<(), CommandError> {
    let mut after = Some(String::new());
    let mut after_version = None;
    while after.is_some() {
        let query = [
            ("prefix", Some(prefix.to_owned())),
            ("after", after),
            ("after_version", after_version),
            ("limit", Some(PAGE.to_string())),
        ];
        let page: ObjectVersionsResponse = client
            .json(&with_query(&format!("/-/versions/{bucket}"), &query))
            .await?;
        page.versions.into_iter().for_each(&mut visit);
        (after, after_version) = (page.next, page.next_version);
    }
    Ok(())
}

/// A number of files, and their size.
#[derive(Debug, Clone, Copy, Default, Serialize)]
struct Amount {
    files: u64,
    bytes: u64,
}

impl Amount {
    fn add(&mut self, size: u64) {
        self.files += 1;
        self.bytes = self.bytes.saturating_add(size);
    }
}

impl fmt::Display for Amount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", counted(self.files, "file"), bytes(self.bytes))
    }
}
