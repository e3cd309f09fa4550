//! Walks the sorted listings of both servers side by side (a merge join), so memory does not grow
//! with a bucket.

use std::collections::{BTreeMap, VecDeque};

use futures_util::future::try_join;
use futures_util::{Stream, stream};
use gossip_cdn_schema::buckets::import::{ComparedPage, ComparedVersion};

use crate::remote::{Pairs, S3Error};

/// The versions of one key at both servers, the oldest first.
pub(super) struct KeyVersions {
    pub(super) key: String,
    pub(super) at_source: Vec<ComparedVersion>,
    pub(super) at_target: Vec<ComparedVersion>,
}

/// The listing of one server, which is read page by page.
struct Listing<F> {
    read_page: F,
    /// The versions that were read and not yet taken, sorted by key, the newest of each key first.
    buffer: VecDeque<ComparedVersion>,
    /// The query parameters of the next page; `None` at the end.
    cursor: Option<BTreeMap<String, String>>,
}

impl<F: AsyncFn(Pairs<'_>) -> Result<ComparedPage, S3Error>> Listing<F> {
    fn new(read_page: F) -> Self {
        Self {
            read_page,
            buffer: VecDeque::new(),
            cursor: Some(BTreeMap::new()),
        }
    }

    /// Returns the next key, or `None` at the end of the listing. Reads pages until all versions of
    /// that key are in the buffer.
    async fn peek_key(&mut self) -> Result<Option<String>, S3Error> {
        while !self.has_several_keys()
            && let Some(cursor) = self.cursor.take()
        {
            let page = (self.read_page)(&as_pairs(&cursor)).await?;
            let repeats_page = page.next.as_ref() == Some(&cursor);
            if repeats_page || self.is_out_of_order(&page) {
                return Err(S3Error::other("the server does not list its keys in order"));
            }
            self.append(page);
        }
        Ok(self.buffer.front().map(|version| version.key.clone()))
    }

    /// Returns whether the buffer has more than one key, and thus all versions of its first key.
    fn has_several_keys(&self) -> bool {
        match (self.buffer.front(), self.buffer.back()) {
            (Some(first), Some(last)) => first.key != last.key,
            _ => false,
        }
    }

    /// Returns whether `page` begins with a key that sorts before the end of the buffer.
    fn is_out_of_order(&self, page: &ComparedPage) -> bool {
        match (self.buffer.back(), page.versions.first()) {
            (Some(previous), Some(next)) => next.key < previous.key,
            _ => false,
        }
    }

    /// Adds the versions of `page` to the buffer, and advances the cursor.
    fn append(&mut self, page: ComparedPage) {
        // If the last version of the previous page was deleted meanwhile, a server may list its key
        // again from the start. Drop the versions that are listed again.
        if let Some(first) = page.versions.first() {
            let repeated = self
                .buffer
                .iter()
                .position(|version| version.key == first.key && version.identity == first.identity);
            if let Some(index) = repeated {
                self.buffer.truncate(index);
            }
        }
        self.buffer.extend(page.versions);
        self.cursor = page.next;
    }

    /// Removes the versions of `key` from the front of the buffer, and returns them, the oldest
    /// first.
    fn take_versions(&mut self, key: &str) -> Vec<ComparedVersion> {
        let count = self
            .buffer
            .iter()
            .take_while(|version| version.key == key)
            .count();
        self.buffer.drain(..count).rev().collect()
    }
}

/// Borrows the cursor of a page as query parameters.
pub(super) fn as_pairs(cursor: &BTreeMap<String, String>) -> Vec<(&str, &str)> {
    cursor
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_str()))
        .collect()
}

/// Returns a sorted stream of the keys that either server lists, each with its versions at both
/// servers. Each argument reads the page at a given cursor.
pub(super) fn join(
    read_source_page: impl AsyncFn(Pairs<'_>) -> Result<ComparedPage, S3Error>,
    read_target_page: impl AsyncFn(Pairs<'_>) -> Result<ComparedPage, S3Error>,
) -> impl Stream<Item = Result<KeyVersions, S3Error>> {
    let listings = (
        Listing::new(read_source_page),
        Listing::new(read_target_page),
    );
    stream::try_unfold(listings, async |(mut source, mut target)| {
        let key = match try_join(source.peek_key(), target.peek_key()).await? {
            (Some(source_key), Some(target_key)) => source_key.min(target_key),
            (Some(key), None) | (None, Some(key)) => key,
            (None, None) => return Ok(None),
        };
        let versions = KeyVersions {
            at_source: source.take_versions(&key),
            at_target: target.take_versions(&key),
            key,
        };
        Ok(Some((versions, (source, target))))
    })
}
