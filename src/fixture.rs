//! Stores for tests.

use std::path::Path;

use gossip_cdn_store::{Options, Reserve, Store, Writer};

/// The store of a new node in that folder. Nothing is committed until the writer runs.
pub(crate) fn store(dir: &Path) -> (Store, Writer) {
    let options = Options {
        cluster: "test".into(),
        cache_bytes: 1 << 20,
        reserve: Reserve::Bytes(0),
        space: None,
        fresh_key: [7; 32],
        new_key: None,
        entry: None,
    };
    Store::open(dir, options).unwrap()
}
