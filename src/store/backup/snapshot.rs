//! Takes a consistent snapshot of a running store, without holding up its readers or its writer.
//!
//! 1. The dump and the small blocks come from one view, which shows every commit that was
//!    acknowledged before.
//! 2. A block file of that view stays until its [`Needed`] is dropped, even if its blob is
//!    overwritten or deleted. So does a missing block that arrives later.

use std::io::{self, Write};

use bytes::Bytes;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::{ContentHash, NodeId, StoreError};
use redb::Error;

use super::{missing, predecessor, present};
use crate::view::View;
use crate::{BlockGuard, INLINE_MAX, Identity, Store, Usage, reading, tables};

/// The tables that a dump leaves out: the small blocks, the locations of files, the suspects, and
/// the state of the remote tier.
const OMITTED_TABLES: [u8; 9] = [
    tables::SUSPECTS.number,
    tables::LOCATIONS.number,
    tables::INLINE.number,
    tables::SLICES.number,
    tables::UNSENT.number,
    tables::OFFLOADED.number,
    tables::SPARE.number,
    tables::UNDELETED.number,
    tables::SUMMARY.number,
];
/// The single values that belong to one identity or one journal. The usage is written separately.
const OMITTED_VALUES: [&str; 5] = [
    tables::SECRET,
    tables::INCARNATION,
    tables::JOURNAL_KEY,
    tables::JOURNALED,
    tables::USAGE,
];

/// The store as of one moment. Drop it soon: until then the database cannot reuse its pages.
pub struct Snapshot {
    view: View,
    identity: Identity,
    usage: Usage,
}

/// A block that belongs to a snapshot.
#[derive(Debug)]
pub struct Needed {
    /// Its hash.
    pub hash: ContentHash,
    /// Its length in bytes.
    pub size: u64,
    /// Whether this node had it at the moment of the snapshot.
    pub is_here: bool,
    _guard: Option<BlockGuard>,
}

impl Store {
    /// Takes a snapshot, and lists its blocks: all that are here, and the missing ones of
    /// `owner`'s blobs and of common blobs. Those for which `is_saved` returns true are listed too,
    /// but not protected from garbage collection. Blocks.
    pub fn snapshot(
        &self,
        owner: OwnerId,
        is_saved: impl Fn(ContentHash) -> bool,
    ) -> Result<(Snapshot, Vec<Needed>), StoreError> {
        // Otherwise a file could be collected after the view has begun, and before the file is
        // pinned.
        let _pause = self.shared.pause_gc();
        reading(|| {
            let view = self.shared.view()?;
            let mut blocks = Vec::new();
            let mut add = |hash, size, is_here| {
                let is_in_view = is_here && size <= INLINE_MAX as u64;
                let _guard =
                    (!is_in_view && !is_saved(hash)).then(|| BlockGuard::new(&self.shared, hash));
                blocks.push(Needed {
                    hash,
                    size,
                    is_here,
                    _guard,
                });
            };
            for block in present(&view)? {
                let (hash, size) = block?;
                add(hash, size, true);
            }
            for block in missing(&view)? {
                let (hash, size) = block?;
                if is_claimed_by(&view, hash, owner)? {
                    add(hash, size, false);
                }
            }
            let usage = view.meta(tables::USAGE)?.unwrap_or_default();
            Ok((
                Snapshot {
                    view,
                    identity: self.identity(),
                    usage,
                },
                blocks,
            ))
        })
    }
}

fn is_claimed_by(view: &View, hash: ContentHash, owner: OwnerId) -> Result<bool, Error> {
    let (first, last) = tables::owners_of(hash);
    for row in view.range(tables::OWNERS, &first..=&last)? {
        if tables::key_of(&tables::owner_key(row?.0.value()))
            .blob
            .owner()
            .is_none_or(|of| of == owner)
        {
            return Ok(true);
        }
    }
    Ok(false)
}

impl Snapshot {
    /// The format of the dump. Raise it when a table that the dump includes changes its layout.
    pub const FORMAT: u32 = 17;

    /// The node whose store it shows.
    pub fn node(&self) -> NodeId {
        self.identity.id
    }

    /// The number of blobs that are not deleted.
    pub fn live_blobs(&self) -> u64 {
        self.usage.live_blobs
    }

    /// The bytes of a small block; `None` if it was not here, is a file, or is corrupt.
    pub fn small_block(&self, hash: ContentHash) -> Result<Option<Bytes>, StoreError> {
        Ok(reading(|| tables::inline::get(&self.view, hash))?
            .filter(|bytes| ContentHash::of(bytes) == hash))
    }

    /// Writes the dump. Blocks.
    pub fn dump(&self, sink: &mut impl Write) -> Result<(), StoreError> {
        let is_omitted = |table, key: &[u8]| {
            table == tables::META.number && OMITTED_VALUES.iter().any(|name| name.as_bytes() == key)
        };
        reading(|| {
            tables::visit(
                &self.view,
                &OMITTED_TABLES,
                &mut |table, key, value| match is_omitted(table, key) {
                    true => Ok(()),
                    false => write_row(sink, table, key, value),
                },
            )?;
            let usage = tables::to_json(
                &[],
                &Usage {
                    remote: None,
                    suspects: 0,
                    disks: Default::default(),
                    ..self.usage.clone()
                },
            )?;
            write_row(sink, tables::META.number, tables::USAGE.as_bytes(), &usage)?;
            if let Some(member) = predecessor(&self.view, &self.identity)? {
                write_row(
                    sink,
                    tables::MEMBERS.number,
                    member.id.0.as_bytes(),
                    &tables::to_json(&[], &member)?,
                )?;
            }
            Ok(sink.flush()?)
        })
    }
}

fn write_row(sink: &mut impl Write, table: u8, key: &[u8], value: &[u8]) -> io::Result<()> {
    sink.write_all(&[table])?;
    [key, value].into_iter().try_for_each(|field| {
        sink.write_all(
            &u32::try_from(field.len())
                .map_err(io::Error::other)?
                .to_be_bytes(),
        )?;
        sink.write_all(field)
    })
}
