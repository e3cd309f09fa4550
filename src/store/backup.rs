//! The store's part of backup and restore: a consistent [`Snapshot`] of a running store, and a
//! [`Restoration`] that turns a snapshot or a copied folder into the folder of a new node.
//!
//! A snapshot consists of blocks and a *dump*, which has all other rows. A row of the dump is the
//! number of its table (1 byte), and then its key and its value, each after its length (4 bytes,
//! big-endian).
//!
//! 1. A dump does not have the node's own key, so no node can ever run under the identity of a
//!    backup.
//! 2. In a closed network, the old identity stays as a forgotten member. So the shared links that
//!    it has signed remain valid, and it can still be expelled.
//! 3. A dump does not refer to the remote tier. The blocks that were there belong to the snapshot
//!    like all others.

mod restoration;
mod snapshot;
#[cfg(test)]
mod tests;

use gossip_cdn_protocol::{ContentHash, Member, MemberState, PublicKey};
use redb::Error;
pub use restoration::{Imported, Restoration};
pub use snapshot::{Needed, Snapshot};

use crate::view::View;
use crate::{Identity, tables};

/// The address in the entry of an old identity. No node calls a forgotten member.
const NO_ADDRESS: &str = "http://restored.invalid";

/// The member entry that stands for this identity after a restore; `None` if it needs none.
///
/// Its incarnation is 0, so every entry that the node has really published overrides it. Therefore
/// it cannot disturb the old node, if that still runs.
fn predecessor(view: &View, identity: &Identity) -> Result<Option<Member>, Error> {
    let id = identity.id;
    let key = PublicKey(identity.public);
    // A node has a row of its own only if it was expelled, which must not be forgotten.
    let is_expelled = view.has(tables::MEMBERS, id.0.as_bytes())?;
    let credentials = identity
        .clone()
        .credentials()
        .filter(|_| identity.is_admitted() && !is_expelled);
    let entry = Member {
        id,
        address: NO_ADDRESS.to_owned(),
        incarnation: 0,
        state: MemberState::Forgotten,
        key,
        proof: None,
    };
    Ok(credentials.map(|credentials| credentials.sign_claim(entry)))
}

/// The blocks that are here, with their sizes.
fn present(view: &View) -> Result<impl Iterator<Item = Result<(ContentHash, u64), Error>>, Error> {
    Ok(view
        .range(tables::BLOCKS, ..)?
        .map(|row| row.map(|(hash, size)| (ContentHash(*hash.value()), size.value()))))
}

/// The blocks that live versions name and that are not here, with their sizes.
fn missing(view: &View) -> Result<impl Iterator<Item = Result<(ContentHash, u64), Error>>, Error> {
    Ok(view
        .range(tables::MISSING, ..)?
        .map(|row| row.map(|(hash, row)| (ContentHash(*hash.value()), row.value().0))))
}
