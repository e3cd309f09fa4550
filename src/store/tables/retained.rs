//! Finds the versions of a blob whose bytes are on this node, so that one of them can replace a
//! lost file.
//!
//! A record has only live versions. So while the bytes of a covered version are retained
//! ([`crate::writer::commit`]), that version is kept in a table of its own.
//!
//! 1. A row is removed in the commit that stops retaining its block for its record.
//! 2. A row that is missing or corrupt only means that its version is not found.
//! 3. Of a version with several blocks, only the row of the first has all fields.

use gossip_cdn_protocol::{BlobId, Content, ContentHash, StoreError, Version};

use crate::tables::{self, KeyBytes, encoding};
use crate::{Store, reading};

/// The key of a row.
pub(crate) fn key_of(record: &KeyBytes, hash: ContentHash) -> [u8; 56] {
    tables::join(record, &hash.0)
}

/// The value of a row: a checksum, and the version.
pub(crate) fn row_of(version: &Version) -> Vec<u8> {
    let mut encoded = Vec::new();
    encoding::write_version(&mut encoded, version);
    [&ContentHash::of(&encoded).tag()[..], &encoded].concat()
}

/// What the further blocks of a version note of it: all but its lists. Their rows would take
/// gigabytes otherwise.
pub(crate) fn outline_of(version: &Version) -> Version {
    let mut outline = version.clone();
    if let Content::Payload(payload) = &mut outline.content {
        payload.list = Default::default();
        if let Some(object) = payload.object_mut() {
            (object.parts, object.part_md5s, object.headers, object.tags) = Default::default();
        }
    }
    outline
}

/// The version in a row; `None` if the row is corrupt.
pub(crate) fn version_of(row: &[u8]) -> Option<Version> {
    let (_, encoded) = row
        .split_first_chunk()
        .filter(|(checksum, encoded)| **checksum == ContentHash::of(encoded).tag())?;
    encoding::Rest(encoded).version().ok()
}

impl Store {
    /// The newest version of a blob, live or covered, whose bytes are here.
    pub fn surviving_version(&self, blob: BlobId) -> Result<Option<Version>, StoreError> {
        reading(|| {
            let view = self.shared.view()?;
            let key = self.key(blob);
            let mut versions = view.record(key)?.unwrap_or_default().versions().to_vec();
            let [first, last] =
                [0, u8::MAX].map(|byte| key_of(&tables::key_bytes(key), ContentHash([byte; 32])));
            for row in view.range(tables::RETAINED_VERSIONS, &first..=&last)? {
                versions.extend(version_of(row?.1.value()));
            }
            versions.sort_by_key(Version::id);
            for version in versions.into_iter().rev() {
                let mut is_here = version.content.payload().is_some();
                for block in version.content.blocks() {
                    is_here = is_here && view.has(tables::BLOCKS, &block.hash.0)?;
                }
                if is_here {
                    return Ok(Some(version));
                }
            }
            Ok(None)
        })
    }
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::{Content, Record};

    use super::*;
    use crate::fixture::{Fixture, blob, content, write};

    #[tokio::test]
    async fn a_covered_version_survives_overwrites_whose_bytes_never_come_and_a_crash_but_no_delete()
     {
        let fixture = Fixture::new();
        let stored = fixture.upload(b"1").await;
        let first = write(&Record::default(), 1, 5, content(b"1", Some("one")));
        fixture.persist(&[(blob(1), &first)]).await;
        drop(stored);
        let second = write(&first, 2, 6, content(b"2", None));
        fixture.persist(&[(blob(1), &second)]).await;
        let third = write(&second, 2, 7, content(b"3", None));
        fixture.persist(&[(blob(1), &third)]).await;
        let fixture = fixture.after_a_crash();
        assert_eq!(
            fixture.store.surviving_version(blob(1)),
            Ok(first.winner().cloned())
        );
        fixture
            .persist(&[(blob(1), &write(&third, 2, 8, Content::Tombstone))])
            .await;
        assert_eq!(fixture.store.surviving_version(blob(1)), Ok(None));
    }

    #[test]
    fn a_flipped_bit_hides_a_version() {
        let version = write(&Record::default(), 1, 5, content(b"1", Some("one")))
            .winner()
            .cloned()
            .unwrap();
        let mut row = row_of(&version);
        assert_eq!(version_of(&row), Some(version));
        *row.last_mut().unwrap() ^= 1;
        assert_eq!(version_of(&row), None);
    }
}
