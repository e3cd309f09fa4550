//! Creates caches in memory, which many threads can share.
//!
//! A cache has several shards, and a randomly keyed hash assigns each entry to one of them. So what
//! it evicts differs from run to run. On a [host](crate::host) without threads it has one shard,
//! and evicts the same entries in every run.

use std::hash::Hash;

use quick_cache::sync::Cache;
use quick_cache::{OptionsBuilder, UnitWeighter, Weighter};

use crate::threads::processors;

/// The library's default.
const SHARDS_PER_PROCESSOR: usize = 4;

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
    let options = OptionsBuilder::new()
        .shards(processors().map_or(1, |count| count * SHARDS_PER_PROCESSOR))
        .estimated_items_capacity(estimated_items)
        .weight_capacity(capacity)
        .build()
        .expect("all required options are set");
    Cache::with_options(options, weighter, Default::default(), Default::default())
}
