//! The commands for stored files, whether they are in a bucket or not: `ls`, `stat`, `cp`,
//! `mv`, `rm` and `du`.
//!
//! 1. A folder is the keys that begin with its name and a slash. So `a` never includes `ab`.
//! 2. A command changes a whole folder only with `-r`, and says how much it has changed, even after
//!    an error.
//! 3. A link to another network never stands for the file of that name in this one.

pub(crate) mod copy;
pub(crate) mod deletion;
pub(crate) mod exclusions;
pub(crate) mod inspect;
pub(crate) mod key_ref;
pub(crate) mod list;
mod moved_links;
pub(crate) mod pages;
pub(crate) mod remove;
mod sides;
pub(crate) mod space;
pub(crate) mod stat;
pub(crate) mod targets;

use std::fmt;
use std::str::FromStr;

use awc::http::Method;
use gossip_cdn_model::BlobId;
use gossip_cdn_schema::buckets::{ObjectVersionResponse, ObjectVersionsResponse};
use gossip_cdn_schema::keys::is_folder;
use gossip_cdn_schema::plural::counted;
use serde::Serialize;
use serde_json::Value;

use self::key_ref::{KeyRef, SCHEME};
use self::pages::PAGE_SIZE;
use crate::Connection;
use crate::address::{BlobName, BlobRef};
use crate::client::{Client, with_query};
use crate::error::CommandError;
use crate::remote::header;
use crate::screen::{Screen, bytes, printable};

/// How many files are copied or deleted at once.
const AT_ONCE: usize = 16;

/// A stored file or folder, as the user names it on the command line. A bucket whose name looks
/// like a GUID needs a slash after it.
#[derive(Debug, Clone)]
pub(crate) enum Operand {
    Blob(BlobName),
    Path(KeyRef),
}

impl FromStr for Operand {
    type Err = String;

    /// Parses a link, a blob id, or `BUCKET[/PATH]` with or without `s3://`.
    fn from_str(text: &str) -> Result<Self, String> {
        if text.starts_with(SCHEME) {
            return text.parse().map(Self::Path);
        }
        if text.starts_with(['.', '/', '~']) {
            return Err("expected BUCKET/PATH, not a path on this machine".into());
        }
        match text.split_once('/') {
            Some((scheme, _)) if scheme.ends_with(':') => text.parse().map(Self::Blob),
            Some(_) => text.parse().map(Self::Path),
            // A single word is a blob id if it has that form, and otherwise a bucket.
            None => match text.parse() {
                Ok(blob) => Ok(Self::Blob(blob)),
                Err(_) => text.parse().map(Self::Path),
            },
        }
    }
}

impl Operand {
    /// Returns a client that can read this file, and the file's name for that client. Fails if the
    /// operand is a folder. With `accepts_stale`, the client accepts outdated answers.
    pub(crate) async fn into_reader(
        self,
        connection: Connection,
        accepts_stale: bool,
    ) -> Result<(Client, BlobName), CommandError> {
        match self {
            Self::Blob(name) => {
                let chosen_nodes = &[];
                let client = connection
                    .reader(std::slice::from_ref(&name), chosen_nodes)
                    .await?;
                Ok((client.with_stale_reads(accepts_stale), name))
            }
            Self::Path(path) => {
                let client = connection.client().await?.with_stale_reads(accepts_stale);
                if is_folder(&path.key) || path.is_only_folder(&client).await {
                    let why = format!("{path} is a folder; `gossip-cdn ls` lists its files");
                    return Err(CommandError::Usage(printable(&why)));
                }
                let name = path.blob_name(&client);
                Ok((client, name))
            }
        }
    }
}

/// Resolves an id or a link to a blob in the client's own network.
///
/// A path, and the id that is derived from it, can name unrelated files in different networks. So
/// if such a link names another node, both nodes must have the same version of the file.
async fn resolve_in_own_network(client: &Client, name: &BlobName) -> Result<BlobRef, CommandError> {
    let blob = client.resolve(name).await?;
    let linked_client = client.for_blob(&blob);
    if linked_client.node == client.node {
        return Ok(blob);
    }
    // Find the path at which to ask both nodes for their version.
    let route = match name {
        BlobName::Id(_) if blob.id.is_of_key() => format!("/blobs/{}", blob.id),
        // An id that is not derived from a path is unique across networks.
        BlobName::Id(_) => return Ok(blob),
        BlobName::Key { path, .. } => path.split('?').next().unwrap_or(path).to_owned(),
    };

    let own_version = current_version(client, &route, blob.id).await?;
    if own_version.is_some()
        && own_version == current_version(&linked_client, &route, blob.id).await?
    {
        return Ok(blob);
    }
    Err(CommandError::Usage(printable(&format!(
        "{} does not show the same file as {}; name your own file as BUCKET/PATH, or download the \
         link with `gossip-cdn get`",
        linked_client.node, client.node
    ))))
}

/// Returns the version that the client's node serves at `route`, or `None` if it does not serve the
/// blob `id` there.
async fn current_version(
    client: &Client,
    route: &str,
    id: BlobId,
) -> Result<Option<String>, CommandError> {
    let request = client.read(route).method(Method::HEAD);
    let response = client.answer(request.send()).await?;
    if header(&response, "blob") != Some(&id.to_string()) {
        return Ok(None);
    }
    Ok(header(&response, "version").map(str::to_owned))
}

/// Prints what has happened to one file. Ignores a closed pipe, so that a reader such as `head`
/// cannot stop a change halfway.
pub(crate) fn announce(screen: &Screen, json: &Value, text: &str) -> Result<(), CommandError> {
    match screen.show(json, text) {
        Err(CommandError::ReaderGone) => Ok(()),
        result => result,
    }
}

/// Calls `visit` for each version and delete marker of the keys that begin with `prefix`.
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
            ("limit", Some(PAGE_SIZE.to_string())),
        ];
        let page: ObjectVersionsResponse = client
            .json(&with_query(&format!("/-/versions/{bucket}"), &query))
            .await?;
        for version in page.versions {
            visit(version);
        }
        after = page.next;
        after_version = page.next_version;
    }
    Ok(())
}

/// A number of files, and their size.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub(crate) struct Amount {
    pub(crate) files: u64,
    bytes: u64,
}

impl Amount {
    pub(crate) fn add(&mut self, size: u64) {
        self.files += 1;
        self.bytes = self.bytes.saturating_add(size);
    }
}

impl fmt::Display for Amount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", counted(self.files, "file"), bytes(self.bytes))
    }
}
