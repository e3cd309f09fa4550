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
    pub(super) wanted: Vec<ComparedVersion>,
    pub(super) held: Vec<ComparedVersion>,
}

/// The listing of one server.
struct Listing<F> {
    page: F,
    versions: VecDeque<ComparedVersion>,
    /// The parameters of the next page; `None` at the end.
    next: Option<BTreeMap<String, String>>,
}

impl<F: AsyncFn(Pairs<'_>) -> Result<ComparedPage, S3Error>> Listing<F> {
    fn new(page: F) -> Self {
        Self {
            page,
            versions: VecDeque::new(),
            next: Some(BTreeMap::new()),
        }
    }

    /// The next key. Reads until all its versions are here.
    async fn first_key(&mut self) -> Result<Option<String>, S3Error> {
        let key_of = |version: Option<&ComparedVersion>| version.map(|version| version.key.clone());
        while key_of(self.versions.front()) == key_of(self.versions.back())
            && let Some(cursor) = self.next.take()
        {
            let query = Vec::from_iter(
                cursor
                    .iter()
                    .map(|(name, value)| (name.as_str(), value.as_str())),
            );
            let ComparedPage { versions, next } = (self.page)(&query).await?;
            if next.as_ref() == Some(&cursor)
                || !versions.is_empty() && key_of(versions.first()) < key_of(self.versions.back())
            {
                return Err(S3Error::other("the server does not list its keys in order"));
            }
            // A server may begin a key again if the version at the end of the last page is gone.
            if let Some(again) = self.versions.iter().position(|held| {
                Some((&held.key, held.identity))
                    == versions.first().map(|first| (&first.key, first.identity))
            }) {
                self.versions.truncate(again);
            }
            self.versions.extend(versions);
            self.next = next;
        }
        Ok(key_of(self.versions.front()))
    }

    fn take(&mut self, key: &str) -> Vec<ComparedVersion> {
        let count = self
            .versions
            .iter()
            .take_while(|version| version.key == key)
            .count();
        self.versions.drain(..count).rev().collect()
    }
}

/// All keys of two listings, each of which is given as the function that reads a page.
pub(super) fn join(
    source: impl AsyncFn(Pairs<'_>) -> Result<ComparedPage, S3Error>,
    target: impl AsyncFn(Pairs<'_>) -> Result<ComparedPage, S3Error>,
) -> impl Stream<Item = Result<KeyVersions, S3Error>> {
    stream::try_unfold(
        (Listing::new(source), Listing::new(target)),
        async |(mut source, mut target)| {
            let (one, other) = try_join(source.first_key(), target.first_key()).await?;
            let versions = one.into_iter().chain(other).min().map(|key| KeyVersions {
                wanted: source.take(&key),
                held: target.take(&key),
                key,
            });
            Ok(versions.map(|versions| (versions, (source, target))))
        },
    )
}
