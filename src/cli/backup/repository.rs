//! Reads and writes the objects below a prefix at another S3 server.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use jiff::Timestamp;
use rusty_s3::Method;

use crate::client::{chunk, collect};
use crate::error::CommandError;
use crate::remote::{
    Region, RemoteServer, S3Error, children, header, next_page, parse_xml, text_of, with_retries,
};

/// Most bytes of an object. An index of this size has over 20 million pieces.
const MAX_OBJECT: usize = 2 << 30;

/// A prefix in a bucket of the other server.
pub(super) struct Repository {
    /// The URL that the user has given.
    pub(super) url: String,
    server: RemoteServer,
    bucket: String,
    /// Empty, or with a slash at its end.
    prefix: String,
}

impl Repository {
    /// Creates a repository from a URL of the form `https://HOST/BUCKET[/PREFIX]`.
    pub(super) fn new(url: &str, region: Region) -> Result<Self, CommandError> {
        // The empty segment is between the two slashes of the scheme. The fifth is the whole
        // prefix.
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
            url: url.to_owned(),
            server: RemoteServer::new(&format!("{scheme}//{host}"), region)?,
            bucket: bucket.to_owned(),
            prefix,
        })
    }

    fn path(&self, name: &str) -> String {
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

    /// Makes one attempt to download an object, and stops reading once it exceeds [`MAX_OBJECT`].
    /// Fails if the result does not have the announced length.
    async fn get_once(&self, name: &str) -> Result<Bytes, S3Error> {
        let query = &[];
        let headers = &[];
        let mut response = self
            .server
            .send(Method::Get, &self.path(name), query, headers, Bytes::new())
            .await?;
        let mut body = BytesMut::new();
        while let Some(bytes) = chunk(&mut response).await? {
            body.extend_from_slice(&bytes);
            if body.len() > MAX_OBJECT {
                let why = format!("{name} is larger than any object of a backup");
                return Err(S3Error::other(why));
            }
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

    /// Uploads an object, with retries.
    pub(super) async fn put(&self, name: &str, body: Bytes) -> Result<(), S3Error> {
        // The checksum protects the body, which the signature does not cover. A bucket with object
        // lock also demands one.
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

    /// Lists the objects whose names begin with `start`. Returns the rest of each name, with the
    /// time of the upload on the server's clock.
    pub(super) async fn list(&self, start: &str) -> Result<BTreeMap<String, Timestamp>, S3Error> {
        let prefix = format!("{}{start}", self.prefix);
        let mut objects = BTreeMap::new();
        let mut cursor: Option<String> = None;
        loop {
            let mut query = vec![("list-type", "2"), ("prefix", prefix.as_str())];
            if let Some(cursor) = &cursor {
                query.push(("continuation-token", cursor));
            }
            let body = self.server.read(&self.bucket, &query).await?;
            let page = parse_xml(&body)?;

            for entry in children(page.root_element(), "Contents") {
                let name = text_of(entry, "Key").and_then(|key| key.strip_prefix(&prefix));
                let time = text_of(entry, "LastModified").and_then(|time| time.parse().ok());
                // Fail instead of skipping an invalid entry, because it could be a generation or a
                // lock.
                let (Some(name), Some(time)) = (name, time) else {
                    return Err(S3Error::other(format!(
                        "the listing of {} has an invalid key or date",
                        self.url
                    )));
                };
                objects.insert(name.to_owned(), time);
            }
            let token = text_of(page.root_element(), "NextContinuationToken");
            cursor = next_page(page.root_element(), token)?.map(str::to_owned);
            if cursor.is_none() {
                return Ok(objects);
            }
        }
    }
}
