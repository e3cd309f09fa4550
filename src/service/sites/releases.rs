//! Reads the heads, indexes and rules in the bucket of a site, and keeps a release on this node
//! (proposal 0050).
//!
//! Heads, indexes and rules are untrusted input. Their size is limited, and they are parsed once
//! for each content.

use std::sync::Arc;

use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use gossip_cdn_platform::memory_cache::{self, Cache, Weighter};
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::store::Missing;
use gossip_cdn_protocol::{BlobId, ContentHash, StoreError};
use gossip_cdn_schema::site::{Index, MAX_INDEX, RULE_FILES, Release, Rules, Series, SiteHead};
use gossip_cdn_store::{BlockGuard, Store};

use crate::auth::Resource;
use crate::buckets::Bucket;
use crate::read::Found;
use crate::{Error, Service};

/// The maximum total size of the objects whose parsed form is cached.
const MAX_PARSED: u64 = 4 * MAX_INDEX;
/// How many files of a release are fetched at once.
const FETCHED_AT_ONCE: usize = 32;
/// How often an object is read if it is replaced meanwhile.
const MAX_READS: usize = 3;

/// The index of a release, and its rules.
#[derive(Debug)]
pub struct LoadedRelease {
    /// The index.
    pub index: Index,
    /// The rules in it.
    pub rules: Rules,
}

/// Keeps the files of a release on this node, until it is dropped.
pub struct KeptFiles {
    _guards: Vec<BlockGuard>,
    missing: Vec<Missing>,
}

/// The caches of parsed heads, indexes and rules.
pub(super) struct ParsedObjects {
    heads: Parsed<SiteHead>,
    releases: Parsed<LoadedRelease>,
    /// The key is a hash of the hashes of both rule files.
    rules: Parsed<Rules>,
}

/// A cache by the hash of a text. A value is the result of parsing the text, and the text's size.
type Parsed<T> = Cache<ContentHash, (Result<Arc<T>, String>, u64), BySize>;

/// Weighs a cache entry by the size of its text, plus a fixed overhead.
#[derive(Clone)]
struct BySize;

impl<T> Weighter<ContentHash, (T, u64)> for BySize {
    fn weight(&self, _: &ContentHash, entry: &(T, u64)) -> u64 {
        let (_, size) = entry;
        size + 1024
    }
}

/// Creates an empty cache. It has a single shard, because a large entry must fit into its shard.
fn new_cache<T>() -> Parsed<T> {
    memory_cache::with_shards(1, 64, MAX_PARSED, BySize)
}

impl ParsedObjects {
    pub(super) fn new() -> Self {
        Self {
            heads: new_cache(),
            releases: new_cache(),
            rules: new_cache(),
        }
    }
}

impl KeptFiles {
    /// Returns whether all the files are at this node.
    pub fn are_here(&self) -> bool {
        self.missing.is_empty()
    }

    /// Protects the blocks of those objects from eviction, and notes which are missing. Returns
    /// `None` if the cache has no room for them all.
    async fn guard(store: &Store, blobs: Vec<BlobId>) -> Result<Option<Self>, Error> {
        let reader = store.clone();
        let listing = spawn_blocking(move || list_blocks(&reader, blobs));
        let Some(blocks) = listing.await.map_err(|_| Error::Stopped)?? else {
            return Ok(None);
        };

        let mut guards = Vec::new();
        for block in &blocks {
            guards.push(store.guard_as_cache(block.hash).await);
        }

        let store = store.clone();
        let find_missing = move || {
            let mut missing = Vec::new();
            for block in blocks {
                if store.block(block.hash)?.is_none() {
                    missing.push(block);
                }
            }
            Ok(Some(Self {
                _guards: guards,
                missing,
            }))
        };
        spawn_blocking(find_missing)
            .await
            .map_err(|_| Error::Stopped)?
    }
}

/// Lists the blocks of those objects, each in the form in which it can be fetched. Returns `None`
/// if the cache has no room for them all. This blocks on the disk.
fn list_blocks(store: &Store, blobs: Vec<BlobId>) -> Result<Option<Vec<Missing>>, Error> {
    let mut blocks = Vec::new();
    let mut total_bytes = 0_u64;
    for blob in blobs {
        let record = store.blob(blob)?.ok_or(Error::UnknownBlob)?;
        // A deleted file is skipped, because waiting would not bring it back.
        let Some(payload) = record.winner().and_then(|winner| winner.content.payload()) else {
            continue;
        };
        total_bytes = total_bytes.saturating_add(payload.size);
        for block in payload.blocks() {
            blocks.push(Missing::new(block, store.key(blob)));
        }
    }
    Ok(store.may_cache(total_bytes).then_some(blocks))
}

impl Service {
    /// Returns whether a bucket is served as a site with releases. A public access block that
    /// ignores ACLs suspends the site.
    pub fn shows_releases(&self, bucket: &str) -> Result<bool, StoreError> {
        let Some(Bucket { config, .. }) = self.buckets.bucket(bucket)? else {
            return Ok(false);
        };
        Ok(config.has_releases() && !config.access_block().ignore_acls)
    }

    /// Loads the head of a site's releases or previews, which is the object that lists them, or
    /// `None` if this node knows none. Fails if a full disk may have made this node miss a newer
    /// head, which may have a password.
    pub fn site_head<'a>(
        &'a self,
        bucket: &'a str,
        series: Series,
    ) -> LocalBoxFuture<'a, Result<Option<Arc<SiteHead>>, Error>> {
        Box::pin(async move {
            let key = series.head();
            self.require_up_to_date_access(Resource::Object(self.buckets.owner, bucket, &key))?;
            let parse =
                |json: Vec<u8>| serde_json::from_slice(&json).map_err(|error| error.to_string());
            self.load(&self.sites.parsed.heads, bucket, &key, parse)
                .await
        })
    }

    /// Loads the index and the rules of a release. Returns `None` if this node does not know the
    /// object with its index.
    pub fn release<'a>(
        &'a self,
        bucket: &'a str,
        series: Series,
        release: &'a Release,
    ) -> LocalBoxFuture<'a, Result<Option<Arc<LoadedRelease>>, Error>> {
        Box::pin(self.release_unboxed(bucket, series, release))
    }

    /// Loads and parses the index of a release, and the rules in that index.
    async fn release_unboxed(
        &self,
        bucket: &str,
        series: Series,
        release: &Release,
    ) -> Result<Option<Arc<LoadedRelease>>, Error> {
        let parse = |json: Vec<u8>| {
            let index: Index = serde_json::from_slice(&json).map_err(|error| error.to_string())?;
            let rules = Rules::parse(&index.rules)?;
            Ok(LoadedRelease { index, rules })
        };
        let key = release.index_key(series);
        self.load(&self.sites.parsed.releases, bucket, &key, parse)
            .await
    }

    /// Returns whether this node has all blocks of an object. An error of the store counts as
    /// `false`.
    pub fn has_object_here(&self, bucket: &str, key: &str) -> bool {
        let Ok(Some((_, payload))) = self.buckets.object(bucket, key) else {
            return false;
        };
        payload
            .blocks()
            .all(|block| matches!(self.store.block(block.hash), Ok(Some(_))))
    }

    /// Protects those objects of a bucket from eviction until the result is dropped. Returns `None`
    /// if this node has no room for them.
    pub async fn keep_files(
        &self,
        bucket: &str,
        keys: impl Iterator<Item = String>,
    ) -> Result<Option<KeptFiles>, Error> {
        let blobs = keys.map(|key| self.buckets.id(bucket, &key)).collect();
        KeptFiles::guard(&self.store, blobs).await
    }

    /// Fetches the blocks of `files` that this node lacks. While no live node has one of them, it
    /// keeps waiting.
    pub async fn fetch_files(&self, files: &mut KeptFiles) -> Result<(), Error> {
        let fetch = async |missing: &Missing| {
            let transfer = self.driver.want(missing.clone()).await;
            transfer.await
        };
        stream::iter(&files.missing)
            .map(fetch)
            .buffer_unordered(FETCHED_AT_ONCE)
            .try_collect::<()>()
            .await?;
        files.missing.clear();
        Ok(())
    }

    /// Loads the rules of a bucket without releases from its files `_redirects` and `_headers`. A
    /// file for which `may_read` returns `false` counts as absent.
    ///
    /// Fails if a file has an error, because the rule that is not understood may be meant to
    /// protect the site.
    pub async fn rules(
        &self,
        bucket: &str,
        may_read: impl Fn(&str) -> bool,
    ) -> Result<Arc<Rules>, Error> {
        let mut files = [None, None];
        // The cache key is made of the hashes of both files, with zeros for an absent one.
        let mut hashes = [[0; 32]; 2];
        for (index, name) in RULE_FILES.into_iter().enumerate() {
            if let Some(file) = self.find_live(self.buckets.id(bucket, name))?
                && may_read(name)
            {
                hashes[index] = file.payload.verified_hash().0;
                files[index] = Some(file);
            }
        }
        let cache_key = ContentHash::of(hashes.as_flattened());

        let cache = &self.sites.parsed.rules;
        let (rules, _size) = cache
            .get_or_insert_async(&cache_key, Box::pin(self.parse_rule_files(files)))
            .await?;
        rules.map_err(|why| {
            Error::internal(format_args!(
                "the site {bucket} is not served until its rules are corrected: {why}"
            ))
        })
    }

    /// Reads and parses the two rule files, of which an absent one counts as empty. Returns the
    /// value for the cache: the result of parsing, and the size of the texts.
    async fn parse_rule_files(
        &self,
        files: [Option<Found>; 2],
    ) -> Result<(Result<Arc<Rules>, String>, u64), Error> {
        let mut texts = [String::new(), String::new()];
        for (text, file) in texts.iter_mut().zip(files) {
            if let Some(file) = file {
                let bytes = self.read_whole(file).await?;
                *text = String::from_utf8_lossy(&bytes).into_owned();
            }
        }
        let size = texts.iter().map(|text| text.len() as u64).sum();
        Ok((Rules::parse(&texts).map(Arc::new), size))
    }

    /// Returns the parsed form of an object, or `None` if the object does not exist. The object is
    /// read and parsed only if `cache` has no entry for its content.
    async fn load<T>(
        &self,
        cache: &Parsed<T>,
        bucket: &str,
        key: &str,
        parse: impl Fn(Vec<u8>) -> Result<T, String>,
    ) -> Result<Option<Arc<T>>, Error> {
        for _ in 0..MAX_READS {
            let Some(found) = self.find_live(self.buckets.id(bucket, key))? else {
                return Ok(None);
            };
            let hash = found.payload.verified_hash();
            let size = found.payload.size;
            let entry = match cache.get(&hash) {
                Some(entry) => Ok(entry),
                None => {
                    let read_and_parse = async {
                        let bytes = self.read_whole(found).await?;
                        Ok((parse(bytes).map(Arc::new), size))
                    };
                    Box::pin(cache.get_or_insert_async(&hash, read_and_parse)).await
                }
            };

            let (parsed, _size) = match entry {
                Ok(entry) => entry,
                // The object was replaced during the read. Try again, because a head has the
                // passwords and must not count as missing.
                Err(Error::Deleted(_) | Error::UnknownVersion) => continue,
                Err(error) => return Err(error),
            };
            return parsed.map(Some).map_err(|why| {
                Error::internal(format_args!("{bucket}/{key} is not part of a site: {why}"))
            });
        }
        Err(Error::Busy(
            1,
            "This site is being published. Try again.".to_owned(),
        ))
    }

    /// Reads all bytes of exactly that version. Fails with [`Error::UnknownVersion`] if it was
    /// replaced, and its bytes are gone.
    fn read_whole(&self, found: Found) -> LocalBoxFuture<'_, Result<Vec<u8>, Error>> {
        Box::pin(self.read_whole_unboxed(found))
    }

    /// Reads all bytes of a version into memory. Fails if it has more than [`MAX_INDEX`] bytes.
    async fn read_whole_unboxed(&self, found: Found) -> Result<Vec<u8>, Error> {
        let size = found.payload.size;
        if size > MAX_INDEX {
            return Err(Error::internal(format_args!(
                "the rules and the index of a site can have at most {MAX_INDEX} bytes"
            )));
        }
        found.release();
        // The parsed form is kept in memory, so there is no second read that would put these blocks
        // into the cache. But the site needs them again after a restart.
        for block in found.payload.blocks() {
            self.reader.cache_at_first_read(block);
        }
        self.read_bytes(found, 0..size).await
    }
}
