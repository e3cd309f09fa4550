//! Reads the heads, indexes and rules in the bucket of a site, and keeps a release on this node
//! (proposal 0050).
//!
//! Heads, indexes and rules are a stranger's input. Their size is limited, and they are parsed once
//! for each content.

use std::sync::Arc;

use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use gossip_cdn_protocol::store::Missing;
use gossip_cdn_protocol::{BlobId, ContentHash, StoreError};
use gossip_cdn_schema::site::{Index, MAX_INDEX, RULE_FILES, Release, Rules, Series, SiteHead};
use gossip_cdn_store::{Pin, Store};
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use tokio::task::spawn_blocking;

use crate::auth::Resource;
use crate::buckets::Bucket;
use crate::read::Found;
use crate::{Error, Service};

/// The most bytes of objects whose parsed form is kept.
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
    _pins: Vec<Pin>,
    missing: Vec<Missing>,
}

/// What this node has parsed lately.
pub(super) struct ParsedObjects {
    heads: Parsed<SiteHead>,
    releases: Parsed<LoadedRelease>,
    /// By the hashes of both files.
    rules: Parsed<Rules>,
}

/// What was parsed, or why it cannot be used, with the size of its text.
type Parsed<T> = Cache<ContentHash, (Result<Arc<T>, String>, u64), BySize>;

#[derive(Clone)]
struct BySize;

impl<T> Weighter<ContentHash, (T, u64)> for BySize {
    fn weight(&self, _: &ContentHash, (_, size): &(T, u64)) -> u64 {
        size + 1024
    }
}

/// A cache with one shard, because an item must fit into its shard.
fn parsed<T>() -> Parsed<T> {
    let options = quick_cache::OptionsBuilder::new()
        .shards(1)
        .estimated_items_capacity(64)
        .weight_capacity(MAX_PARSED)
        .build();
    Cache::with_options(
        options.expect("the options are constant and valid"),
        BySize,
        Default::default(),
        Default::default(),
    )
}

impl ParsedObjects {
    pub(super) fn new() -> Self {
        Self {
            heads: parsed(),
            releases: parsed(),
            rules: parsed(),
        }
    }
}

impl KeptFiles {
    /// Whether all of them are here.
    pub fn are_here(&self) -> bool {
        self.missing.is_empty()
    }

    /// Pins the payloads of those objects; `None` if the node has no room for them. Blocks.
    fn pin(store: &Store, blobs: Vec<BlobId>) -> Result<Option<Self>, Error> {
        let mut kept = Self {
            _pins: Vec::new(),
            missing: Vec::new(),
        };
        let mut bytes = 0_u64;
        for blob in blobs {
            let record = store.blob(blob)?.ok_or(Error::UnknownBlob)?;
            // Waiting would not bring back a file that somebody has deleted.
            let Some(payload) = record.winner().and_then(|winner| winner.content.payload()) else {
                continue;
            };
            bytes = bytes.saturating_add(payload.size);
            for block in payload.blocks() {
                kept._pins.push(store.pin_as_cache(block.hash));
                if store.block(block.hash)?.is_none() {
                    kept.missing.push(Missing::new(block, store.key(blob)));
                }
            }
        }
        Ok(store.may_cache(bytes).then_some(kept))
    }
}

impl Service {
    /// Whether a bucket is served by its releases. A public access block suspends that.
    pub fn shows_releases(&self, bucket: &str) -> Result<bool, StoreError> {
        Ok(self
            .buckets
            .bucket(bucket)?
            .is_some_and(|Bucket { config, .. }| {
                config.has_releases() && !config.access_block().ignore_acls
            }))
    }

    /// The head of a series, as this node knows it; `None` if there is none. Fails if the node has
    /// had no room for a newer head, which may have a password.
    pub fn site_head<'a>(
        &'a self,
        bucket: &'a str,
        series: Series,
    ) -> LocalBoxFuture<'a, Result<Option<Arc<SiteHead>>, Error>> {
        Box::pin(async move {
            self.require_current_access(Resource::Object(
                self.buckets.owner,
                bucket,
                &series.head(),
            ))?;
            let parse =
                |json: Vec<u8>| serde_json::from_slice(&json).map_err(|error| error.to_string());
            self.load(&self.sites.parsed.heads, bucket, &series.head(), parse)
                .await
        })
    }

    /// The index of a release; `None` if this node does not know its object.
    pub fn release<'a>(
        &'a self,
        bucket: &'a str,
        series: Series,
        release: &'a Release,
    ) -> LocalBoxFuture<'a, Result<Option<Arc<LoadedRelease>>, Error>> {
        Box::pin(self.release_unboxed(bucket, series, release))
    }

    async fn release_unboxed(
        &self,
        bucket: &str,
        series: Series,
        release: &Release,
    ) -> Result<Option<Arc<LoadedRelease>>, Error> {
        let parse = |json: Vec<u8>| {
            let index: Index = serde_json::from_slice(&json).map_err(|error| error.to_string())?;
            Rules::parse(&index.rules).map(|rules| LoadedRelease { index, rules })
        };
        self.load(
            &self.sites.parsed.releases,
            bucket,
            &release.index_key(series),
            parse,
        )
        .await
    }

    /// Whether this node has the bytes of an object.
    pub fn has_object_here(&self, bucket: &str, key: &str) -> bool {
        let payload = self.buckets.object(bucket, key).ok().flatten();
        payload.is_some_and(|(_, payload)| {
            payload.blocks().all(|block| {
                self.store
                    .block(block.hash)
                    .is_ok_and(|here| here.is_some())
            })
        })
    }

    /// Protects those objects of a bucket from eviction; `None` if this node has no room for them.
    pub async fn keep_files(
        &self,
        bucket: &str,
        keys: impl Iterator<Item = String>,
    ) -> Result<Option<KeptFiles>, Error> {
        let blobs = keys.map(|key| self.buckets.id(bucket, &key)).collect();
        let store = self.store.clone();
        spawn_blocking(move || KeptFiles::pin(&store, blobs))
            .await
            .map_err(|_| Error::Stopped)?
    }

    /// Fetches those of the files that are not here. It waits as long as no live node has one of
    /// them.
    pub async fn fetch_files(&self, files: &mut KeptFiles) -> Result<(), Error> {
        let fetch = async |missing: &Missing| self.driver.want(missing.clone()).await.await;
        stream::iter(&files.missing)
            .map(fetch)
            .buffer_unordered(FETCHED_AT_ONCE)
            .try_collect::<()>()
            .await?;
        files.missing.clear();
        Ok(())
    }

    /// The rules in those of a plain bucket's rule files that `may_read` allows. Fails if one has
    /// an error, because the rule that is not understood may be meant to protect the site.
    pub async fn rules(
        &self,
        bucket: &str,
        may_read: impl Fn(&str) -> bool,
    ) -> Result<Arc<Rules>, Error> {
        let find = |name: &str| {
            self.find_live(self.buckets.id(bucket, name))
                .map(|found| found.filter(|_| may_read(name)))
        };
        let files = [find(RULE_FILES[0])?, find(RULE_FILES[1])?];
        let hashes = files.each_ref().map(|file| {
            file.as_ref()
                .map_or([0; 32], |file| file.payload.verified_hash().0)
        });
        let parse = async {
            let mut texts = [const { String::new() }; 2];
            for (text, file) in texts.iter_mut().zip(files) {
                *text = if let Some(file) = file {
                    String::from_utf8_lossy(&self.read_whole(file).await?).into()
                } else {
                    String::new()
                };
            }
            Ok::<_, Error>((
                Rules::parse(&texts).map(Arc::new),
                texts.concat().len() as u64,
            ))
        };
        let (rules, _) = self
            .sites
            .parsed
            .rules
            .get_or_insert_async(&ContentHash::of(hashes.as_flattened()), Box::pin(parse))
            .await?;
        rules.map_err(|why| {
            Error::internal(format_args!(
                "the site {bucket} is not served until its rules are corrected: {why}"
            ))
        })
    }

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
            let loaded = match cache.get(&hash) {
                Some(loaded) => Ok(loaded),
                None => {
                    let parse = async {
                        self.read_whole(found)
                            .await
                            .map(|bytes| (parse(bytes).map(Arc::new), size))
                    };
                    Box::pin(cache.get_or_insert_async(&hash, parse)).await
                }
            };
            match loaded {
                // A head that was just replaced must not count as missing, because it has the
                // passwords.
                Err(Error::Deleted(_) | Error::UnknownVersion) => {}
                loaded => {
                    return loaded?.0.map(Some).map_err(|why| {
                        Error::internal(format_args!("{bucket}/{key} is not part of a site: {why}"))
                    });
                }
            }
        }
        Err(Error::Busy(
            1,
            "This site is being published. Try again.".to_owned(),
        ))
    }

    /// The bytes of exactly that version. Fails with [`Error::UnknownVersion`] if it was replaced,
    /// and they are gone.
    fn read_whole(&self, found: Found) -> LocalBoxFuture<'_, Result<Vec<u8>, Error>> {
        Box::pin(self.read_whole_unboxed(found))
    }

    async fn read_whole_unboxed(&self, found: Found) -> Result<Vec<u8>, Error> {
        let size = found.payload.size;
        if size > MAX_INDEX {
            return Err(Error::internal(format_args!(
                "the rules and the index of a site can have at most {MAX_INDEX} bytes"
            )));
        }
        found.release();
        self.read_bytes(found, 0..size).await
    }
}
