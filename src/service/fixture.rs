//! A test fixture that opens an empty store.

use std::path::Path;

use gossip_cdn_store::{Options, Store, Writer};

/// The store of a new node in that folder. Nothing is committed until the writer runs.
pub(crate) fn store(dir: &Path) -> (Store, Writer) {
    Store::open(dir, Options::small("test", [7; 32])).unwrap()
}
