//! The format of a backup at another S3 server (proposal 0067). Every object is a file of age
//! (age-encryption.org/v1).
//!
//! ```text
//! PREFIX/index.age         the manifest and the packs of the last run that came to its end
//! PREFIX/previous.age      while runs lack contents: the index from before the first of them
//! PREFIX/state.age         the packs so far; only this object can be read without the private key, by the admin key
//! PREFIX/data/<hash>.age   frames as the node has sent them, named by the hash of the encrypted bytes
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read as _, Write as _};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use gossip_cdn_model::ContentHash;
use gossip_cdn_schema::backup::Manifest;
use rusty_s3::Method;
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

/// All that a restore needs to know.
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
    pub(super) fn new(url: &str, region: Region) -> Result<Self, CommandError> {
        let parts = Vec::from_iter(url.trim_end_matches('/').splitn(5, '/'));
        let [
            scheme @ ("http:" | "https:"),
            "",
            host,
            bucket,
            ref prefix @ ..,
        ] = parts[..]
        else {
            return Err(CommandError::Usage(
                "write the place of the backup as https://HOST/BUCKET/PREFIX".to_owned(),
            ));
        };
        let prefix = prefix
            .first()
            .map(|prefix| format!("{prefix}/"))
            .unwrap_or_default();
        Ok(Self {
            server: RemoteServer::new(&format!("{scheme}//{host}"), region)?,
            bucket: bucket.to_owned(),
            prefix,
        })
    }

    pub(super) fn path(&self, name: &str) -> String {
        format!("{}/{}{name}", self.bucket, self.prefix)
    }

    /// `None` if there is no such object.
    pub(super) async fn get(&self, name: &str) -> Result<Option<Bytes>, S3Error> {
        let attempt = async || {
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
            let is_whole = header(&response, "content-length")
                .is_none_or(|length| length.parse() == Ok(body.len()));
            if is_whole {
                Ok(body.freeze())
            } else {
                Err(S3Error::other(format!(
                    "the download of {name} was cut short"
                )))
            }
        };
        match with_retries(attempt).await {
            Err(error) if error.is_any(&[404]) => Ok(None),
            body => body.map(Some),
        }
    }

    /// `None` if the object is missing or damaged.
    pub(super) async fn get_data(&self, hash: ContentHash) -> Result<Option<Bytes>, S3Error> {
        Ok(self
            .get(&data_name(hash))
            .await?
            .filter(|bytes| ContentHash::of(bytes) == hash))
    }

    pub(super) async fn put(&self, name: &str, body: Bytes) -> Result<(), S3Error> {
        // The signature does not cover the body, and a bucket with object lock demands a checksum.
        let mut crc = flate2::Crc::new();
        crc.update(&body);
        self.change(
            Method::Put,
            name,
            &[(
                "x-amz-checksum-crc32",
                &STANDARD.encode(crc.sum().to_be_bytes()),
            )],
            body,
        )
        .await
    }

    pub(super) async fn delete(&self, name: &str) -> Result<(), S3Error> {
        self.change(Method::Delete, name, &[], Bytes::new()).await
    }

    async fn change(
        &self,
        method: Method,
        name: &str,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> Result<(), S3Error> {
        with_retries(async || {
            Ok(collect(
                self.server
                    .send(method, &self.path(name), &[], headers, body.clone())
                    .await?,
            )
            .await?)
        })
        .await
        .map(drop)
    }

    /// The hashes of all objects with data.
    pub(super) async fn list(&self) -> Result<BTreeSet<ContentHash>, S3Error> {
        let prefix = format!("{}data/", self.prefix);
        let mut hashes = BTreeSet::new();
        let mut cursor: Option<String> = None;
        loop {
            let mut query = vec![("list-type", "2"), ("prefix", prefix.as_str())];
            query.extend(
                cursor
                    .as_deref()
                    .map(|cursor| ("continuation-token", cursor)),
            );
            let body = self.server.read(&self.bucket, &query).await?;
            let page = parse_xml(&body)?;
            let keys =
                children(page.root_element(), "Contents").filter_map(|entry| text_of(entry, "Key"));
            hashes.extend(keys.filter_map(|key| {
                key.strip_prefix(&prefix)?
                    .strip_suffix(".age")?
                    .parse::<ContentHash>()
                    .ok()
            }));
            cursor = text_of(page.root_element(), "NextContinuationToken").map(str::to_owned);
            if cursor.is_none() {
                return Ok(hashes);
            }
        }
    }
}

pub(super) fn encrypt(
    recipients: &[Box<dyn age::Recipient>],
    plain: &[u8],
) -> Result<Bytes, CommandError> {
    let encrypt = || {
        let encryptor = age::Encryptor::with_recipients(recipients.iter().map(Box::as_ref))
            .map_err(std::io::Error::other)?;
        let mut writer = encryptor.wrap_output(Vec::new())?;
        writer.write_all(plain)?;
        writer.finish()
    };
    encrypt()
        .map(Bytes::from)
        .map_err(|error| CommandError::Failed(format!("cannot encrypt the backup: {error}")))
}

/// `None` if it is for another key, or damaged.
pub(super) fn decrypt(identities: &[&dyn age::Identity], encrypted: &[u8]) -> Option<Vec<u8>> {
    let mut plain = Vec::new();
    age::Decryptor::new_buffered(encrypted)
        .ok()?
        .decrypt(identities.iter().copied())
        .ok()?
        .read_to_end(&mut plain)
        .ok()?;
    Some(plain)
}
