//! Reads a node's listings of buckets and keys, page by page.

use std::marker::PhantomData;

use gossip_cdn_schema::buckets::{BucketResponse, BucketsResponse, KeysResponse};
use serde::de::DeserializeOwned;

use crate::client::{Client, with_query};
use crate::error::CommandError;
use crate::screen::Verbatim;

/// The number of entries to request at a time, which is the most that a node returns.
pub(super) const PAGE_SIZE: u32 = 1000;

/// A page of a listing of buckets or keys.
pub(crate) trait Page: DeserializeOwned {
    /// Returns the cursor of the next page, or `None` if this page is the last.
    fn next_cursor(&self) -> Option<String>;
}

impl Page for BucketsResponse {
    fn next_cursor(&self) -> Option<String> {
        self.next.clone()
    }
}

impl Page for KeysResponse {
    fn next_cursor(&self) -> Option<String> {
        self.next.clone()
    }
}

/// A listing of buckets or keys, which is fetched page by page.
pub(crate) struct Pages<P> {
    path: String,
    prefix: String,
    delimiter: Option<String>,
    /// The cursor of the next page, or `None` after the last page.
    cursor: Option<String>,
    page: PhantomData<P>,
}

impl Pages<BucketsResponse> {
    /// Starts a listing of the buckets that a client may see.
    pub(crate) fn of_buckets() -> Self {
        Self {
            path: "/-/buckets".to_owned(),
            prefix: String::new(),
            delimiter: None,
            cursor: Some(String::new()),
            page: PhantomData,
        }
    }
}

impl Pages<KeysResponse> {
    /// Starts a listing of the keys in `bucket` that begin with `prefix`. Unless it is `recursive`,
    /// the listing has one entry for each subfolder instead of the keys in it.
    pub(super) fn of_keys(bucket: &str, prefix: String, recursive: bool) -> Self {
        Self {
            path: format!("/-/buckets/{bucket}"),
            prefix,
            delimiter: (!recursive).then(|| "/".to_owned()),
            cursor: Some(String::new()),
            page: PhantomData,
        }
    }
}

impl<P: Page> Pages<P> {
    /// Fetches the next page. Returns `None` after the last page.
    pub(crate) async fn next(
        &mut self,
        client: &Client,
    ) -> Result<Option<Verbatim<P>>, CommandError> {
        let Some(cursor) = self.cursor.take() else {
            return Ok(None);
        };
        let query = [
            ("prefix", Some(self.prefix.clone())),
            ("delimiter", self.delimiter.clone()),
            ("after", Some(cursor.clone())),
            ("limit", Some(PAGE_SIZE.to_string())),
        ];
        let page: Verbatim<P> = client.json(&with_query(&self.path, &query)).await?;

        self.cursor = page.read.next_cursor();
        if self.cursor == Some(cursor) {
            return Err(CommandError::Failed(format!(
                "cannot continue the listing: {} returned the same page twice",
                client.node
            )));
        }
        Ok(Some(page))
    }
}

/// Returns all buckets that the client may see.
pub(super) async fn all_buckets(client: &Client) -> Result<Vec<BucketResponse>, CommandError> {
    let mut pages = Pages::of_buckets();
    let mut buckets = Vec::new();
    while let Some(page) = pages.next(client).await? {
        buckets.extend(page.read.buckets);
    }
    Ok(buckets)
}
