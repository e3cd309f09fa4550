//! Creates caches in memory, which many threads can share.
//!
//! A randomly keyed hash assigns each entry to one of a cache's shards, and decides which evicted
//! keys it remembers. So what it evicts differs from run to run. On a simulated [host] it has
//! one shard and a fixed hash, and evicts the same entries in every run.

use std::hash::{BuildHasher, DefaultHasher, Hash, RandomState};

pub use quick_cache::Weighter;
use quick_cache::{OptionsBuilder, UnitWeighter};

use crate::host;
use crate::threads::processors;

/// The library's default.
const SHARDS_PER_PROCESSOR: usize = 4;

/// A cache whose entries are weighed by `W`.
pub type Cache<K, V, W = UnitWeighter> = quick_cache::sync::Cache<K, V, W, Hashing>;

/// Hashes the keys of a cache. It has a random key, except on a simulated host.
#[derive(Debug, Clone)]
pub struct Hashing(Option<RandomState>);

impl BuildHasher for Hashing {
    type Hasher = DefaultHasher;

    fn build_hasher(&self) -> DefaultHasher {
        match &self.0 {
            Some(random) => random.build_hasher(),
            None => DefaultHasher::new(),
        }
    }
}

/// Creates a cache of at most `items` entries.
pub fn new<K: Eq + Hash, V: Clone>(items: usize) -> Cache<K, V> {
    weighted(items, items as u64, UnitWeighter)
}

/// Creates a cache whose entries weigh at most `capacity` together. The fewer `estimated_items`,
/// the fewer and larger are its shards.
pub fn weighted<K: Eq + Hash, V: Clone, W: Weighter<K, V> + Clone>(
    estimated_items: usize,
    capacity: u64,
    weighter: W,
) -> Cache<K, V, W> {
    let shards = processors().map_or(1, |count| count * SHARDS_PER_PROCESSOR);
    with_shards(shards, estimated_items, capacity, weighter)
}

/// Like [`weighted`], with at most that many shards. An entry must fit into its shard.
pub fn with_shards<K: Eq + Hash, V: Clone, W: Weighter<K, V> + Clone>(
    shards: usize,
    estimated_items: usize,
    capacity: u64,
    weighter: W,
) -> Cache<K, V, W> {
    let options = OptionsBuilder::new()
        .shards(shards)
        .estimated_items_capacity(estimated_items)
        .weight_capacity(capacity)
        .build()
        .expect("all required options are set");
    let hashing = Hashing((!host::is_simulated()).then(RandomState::new));
    Cache::with_options(options, weighter, hashing, Default::default())
}
