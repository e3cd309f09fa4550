//! The format of a backup at another S3 server (proposal 0067). Every object is a file of age
//! (age-encryption.org/v1).
//!
//! - `PREFIX/index.age` has the manifest and the packs of the last run that finished.
//! - `PREFIX/previous.age` exists while runs lack contents. It is the index from before the first
//!   of those runs.
//! - `PREFIX/state.age` lists the packs that were written so far. It is encrypted with the admin
//!   key, and is the only object that can be read without the private key.
//! - `PREFIX/data/<hash>.age` has frames as the node has sent them. It is named by the hash of the
//!   encrypted bytes.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read as _, Write as _};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use gossip_cdn_model::ContentHash;
use gossip_cdn_schema::backup::Manifest;
use rusty_s3::Method;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::client::{chunk, collect};
use crate::error::CommandError;
use crate::remote::{
    Region, RemoteServer, S3Error, children, header, parse_xml, text_of, with_retries,
};

pub(super) const INDEX: &str = "index.age";
pub(super) const PREVIOUS: &str = "previous.age";
pub(super) const STATE: &str = "state.age";
/// Most bytes of an object. An index of this size has over 20 million pieces.
const MAX_OBJECT: usize = 2 << 30;

/// Pieces that are stored together: many small ones in one object, or a large one in many.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Pack {
    /// The hashes of the objects, in their order.
    pub(super) objects: Vec<ContentHash>,
    /// The size of each piece that is still needed.
    pub(super) pieces: BTreeMap<ContentHash, u64>,
    /// The size of all pieces that were written into it.
    pub(super) bytes: u64,
}

impl Pack {
    /// Returns whether more than half of the pack's bytes belong to pieces that are no longer
    /// needed.
    pub(super) fn is_mostly_obsolete(&self) -> bool {
        let needed_bytes: u64 = self.pieces.values().sum();
        2 * needed_bytes < self.bytes
    }
}

/// The description of a finished backup, from which a restore starts.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Index {
    pub(super) manifest: Manifest,
    pub(super) packs: Vec<Pack>,
}

/// A prefix in a bucket of the other server.
pub(super) struct Repository {
    server: RemoteServer,
    bucket: String,
    /// Empty, or with a slash at its end.
    prefix: String,
}

pub(super) fn data_name(hash: ContentHash) -> String {
    format!("data/{hash}.age")
}

impl Repository {
    /// Creates a repository from a URL of the form `https://HOST/BUCKET[/PREFIX]`.
    pub(super) fn new(url: &str, region: Region) -> Result<Self, CommandError> {
        let segments: Vec<&str> = url.trim_end_matches('/').splitn(5, '/').collect();
        let [
            scheme @ ("http:" | "https:"),
            "",
            host,
            bucket,
            ref rest @ ..,
        ] = segments[..]
        else {
            return Err(CommandError::Usage(
                "write the place of the backup as https://HOST/BUCKET/PREFIX".to_owned(),
            ));
        };
        let prefix = match rest.first() {
            Some(prefix) => format!("{prefix}/"),
            None => String::new(),
        };
        Ok(Self {
            server: RemoteServer::new(&format!("{scheme}//{host}"), region)?,
            bucket: bucket.to_owned(),
            prefix,
        })
    }

    pub(super) fn path(&self, name: &str) -> String {
        format!("{}/{}{name}", self.bucket, self.prefix)
    }

    /// Downloads an object, with retries. Returns `None` if it does not exist.
    pub(super) async fn get(&self, name: &str) -> Result<Option<Bytes>, S3Error> {
        match with_retries(async || self.get_once(name).await).await {
            Ok(body) => Ok(Some(body)),
            Err(error) if error.has_any_status(&[404]) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Makes one attempt to download an object. Fails if the body does not have the announced
    /// length.
    async fn get_once(&self, name: &str) -> Result<Bytes, S3Error> {
        let mut response = self
            .server
            .send(Method::Get, &self.path(name), &[], &[], Bytes::new())
            .await?;
        let mut body = BytesMut::new();
        while body.len() <= MAX_OBJECT
            && let Some(bytes) = chunk(&mut response).await?
        {
            body.extend_from_slice(&bytes);
        }

        if let Some(length) = header(&response, "content-length")
            && length.parse() != Ok(body.len())
        {
            return Err(S3Error::other(format!(
                "the download of {name} was cut short"
            )));
        }
        Ok(body.freeze())
    }

    /// Downloads the data object with this hash. Returns `None` if it is missing or damaged.
    pub(super) async fn get_data(&self, hash: ContentHash) -> Result<Option<Bytes>, S3Error> {
        let object = self.get(&data_name(hash)).await?;
        Ok(object.filter(|bytes| ContentHash::of(bytes) == hash))
    }

    /// Uploads an object, with retries.
    pub(super) async fn put(&self, name: &str, body: Bytes) -> Result<(), S3Error> {
        // The signature does not cover the body, and a bucket with object lock demands a checksum.
        let mut crc = flate2::Crc::new();
        crc.update(&body);
        let checksum = STANDARD.encode(crc.sum().to_be_bytes());
        let headers = [("x-amz-checksum-crc32", checksum.as_str())];
        self.change(Method::Put, name, &headers, body).await
    }

    pub(super) async fn delete(&self, name: &str) -> Result<(), S3Error> {
        self.change(Method::Delete, name, &[], Bytes::new()).await
    }

    /// Sends a request that changes an object, with retries. Discards the response's body.
    async fn change(
        &self,
        method: Method,
        name: &str,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> Result<(), S3Error> {
        let path = self.path(name);
        with_retries(async || {
            let response = self
                .server
                .send(method, &path, &[], headers, body.clone())
                .await?;
            collect(response).await?;
            Ok(())
        })
        .await
    }

    /// Returns the hashes of all data objects on the server.
    pub(super) async fn list(&self) -> Result<BTreeSet<ContentHash>, S3Error> {
        let prefix = format!("{}data/", self.prefix);
        let mut hashes = BTreeSet::new();
        let mut cursor: Option<String> = None;
        loop {
            let mut query = vec![("list-type", "2"), ("prefix", prefix.as_str())];
            if let Some(cursor) = &cursor {
                query.push(("continuation-token", cursor));
            }
            let body = self.server.read(&self.bucket, &query).await?;
            let page = parse_xml(&body)?;

            for entry in children(page.root_element(), "Contents") {
                if let Some(key) = text_of(entry, "Key")
                    && let Some(hash) = hash_in_key(key, &prefix)
                {
                    hashes.insert(hash);
                }
            }
            cursor = text_of(page.root_element(), "NextContinuationToken").map(str::to_owned);
            if cursor.is_none() {
                return Ok(hashes);
            }
        }
    }
}

/// Parses a key of the form `<prefix><hash>.age`.
fn hash_in_key(key: &str, prefix: &str) -> Option<ContentHash> {
    key.strip_prefix(prefix)?.strip_suffix(".age")?.parse().ok()
}

/// Encrypts `plain` so that each of the recipients can decrypt it.
pub(super) fn encrypt(
    recipients: &[Box<dyn age::Recipient>],
    plain: &[u8],
) -> Result<Bytes, CommandError> {
    let failed = |error| CommandError::Failed(format!("cannot encrypt the backup: {error}"));
    let encryptor = age::Encryptor::with_recipients(recipients.iter().map(Box::as_ref))
        .map_err(|error| failed(std::io::Error::other(error)))?;
    let mut writer = encryptor.wrap_output(Vec::new()).map_err(failed)?;
    writer.write_all(plain).map_err(failed)?;
    writer.finish().map(Bytes::from).map_err(failed)
}

/// Decrypts an object. Returns `None` if it is damaged, or was encrypted for another key.
pub(super) fn decrypt(identities: &[&dyn age::Identity], encrypted: &[u8]) -> Option<Vec<u8>> {
    let decryptor = age::Decryptor::new_buffered(encrypted).ok()?;
    let mut reader = decryptor.decrypt(identities.iter().copied()).ok()?;
    let mut plain = Vec::new();
    reader.read_to_end(&mut plain).ok()?;
    Some(plain)
}

/// Decrypts an object and parses it as JSON. Returns `None` if either step fails.
pub(super) fn decrypt_json<T: DeserializeOwned>(
    identities: &[&dyn age::Identity],
    encrypted: &[u8],
) -> Option<T> {
    serde_json::from_slice(&decrypt(identities, encrypted)?).ok()
}
