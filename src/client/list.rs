//! Lists, finds and deletes blobs and the objects in buckets.

use awc::http::Method;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use gossip_cdn_model::{BlobId, ContentHash};
use gossip_cdn_schema::keys::path_of;
use serde::Deserialize;

use crate::address::BlobName;
use crate::client::with_query;
use crate::{Client, Error};

/// The maximum number of objects that are deleted at the same time.
const CONCURRENT_DELETES: usize = 16;

/// The description of a blob.
#[derive(Debug, Clone, Deserialize)]
#[non_exhaustive]
pub struct Blob {
    /// The blob's GUID.
    pub id: BlobId,
    /// The blob's link. After an upload to a locked node, it is a shared link that expires.
    pub url: String,
    /// The file name, if the blob has one.
    pub file_name: Option<String>,
    /// The size in bytes.
    pub size: u64,
    /// The BLAKE3 hash of the content.
    pub blake3: ContentHash,
}

/// An object in a bucket.
#[derive(Debug, Clone, Deserialize)]
#[non_exhaustive]
pub struct Object {
    /// The GUID by which the object is downloaded and deleted.
    pub id: BlobId,
    /// The full key.
    pub key: String,
    /// The size in bytes.
    pub size: u64,
    /// The BLAKE3 hash of the content, unless an S3 client has uploaded it in several blocks.
    pub blake3: Option<ContentHash>,
}

/// A page of a list. Any page may be short or empty.
#[derive(Debug, Clone, Deserialize)]
pub struct Page<T> {
    /// The entries.
    #[serde(alias = "blobs", alias = "objects", alias = "messages")]
    pub items: Vec<T>,
    /// The value to pass as `after` for the next page, or `None` on the last page.
    pub next: Option<String>,
}

impl Client {
    /// Deletes objects of a bucket, several at a time. An object that does not exist is no error.
    pub async fn delete_objects(
        &self,
        bucket: &str,
        keys: impl Iterator<Item = &String>,
    ) -> Result<(), Error> {
        let delete = async |key: &String| {
            let path = path_of(bucket, key);
            match self.perform(Method::DELETE, &path).await {
                Ok(_) | Err(Error::NotFound(_)) => Ok(()),
                Err(error) => Err(error),
            }
        };
        stream::iter(keys)
            .map(&delete)
            .buffer_unordered(CONCURRENT_DELETES)
            .try_collect()
            .await
    }

    /// Lists the blobs that are in no bucket, newest first.
    pub async fn list(&self, after: Option<&str>) -> Result<Page<Blob>, Error> {
        self.json(&with_query("/blobs", &[("after", after.map(Into::into))]))
            .await
    }

    /// Lists the objects of a bucket whose keys begin with `prefix`, sorted by key.
    pub async fn list_objects(
        &self,
        bucket: &str,
        prefix: &str,
        after: Option<&str>,
    ) -> Result<Page<Object>, Error> {
        let path = format!("/-/buckets/{bucket}");
        let query = [
            ("prefix", Some(prefix.into())),
            ("after", after.map(Into::into)),
        ];
        self.json(&with_query(&path, &query)).await
    }

    /// Returns the GUID of the object with `key`, by which it is downloaded and deleted.
    pub async fn find_object(&self, bucket: &str, key: &str) -> Result<BlobId, Error> {
        let name = BlobName::Key {
            node: self.node.clone(),
            path: path_of(bucket, key),
        };
        Ok(self.resolve(&name).await?.id)
    }

    /// Deletes a blob or an object on all nodes. After [`Error::Undecided`], the deletion may still
    /// take effect.
    pub async fn delete(&self, id: BlobId) -> Result<(), Error> {
        self.perform(Method::DELETE, &format!("/blobs/{id}"))
            .await
            .map(drop)
    }
}
