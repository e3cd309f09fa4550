//! Describes the overwritten (*covered*) versions whose bytes a record retains.
//!
//! A record has only live versions. So while the bytes of a covered version are retained
//! ([`crate::writer::commit`]), its outline is kept in a table of its own.
//!
//! 1. A row is removed in the commit that stops retaining its block for its record.
//! 2. A row that is missing or corrupt only means that its version is not found.

use gossip_cdn_protocol::{Content, ContentHash, Version};

use crate::tables::{self, KeyBytes, encoding};

/// Returns the key of the row that has the covered version for which `record` retains the block
/// `hash`.
pub(crate) fn key_of(record: &KeyBytes, hash: ContentHash) -> [u8; 56] {
    tables::join(record, &hash.0)
}

/// Encodes a version, preceded by a checksum.
pub(crate) fn row_of(version: &Version) -> Vec<u8> {
    let mut encoded = Vec::new();
    encoding::write_version(&mut encoded, version);
    [&ContentHash::of(&encoded).tag()[..], &encoded].concat()
}

/// Returns a copy of a version without its lists of blocks, parts, headers and tags. Each retained
/// block of an overwritten version has a row with this outline, because whole versions could take
/// gigabytes.
pub(crate) fn outline_of(version: &Version) -> Version {
    let mut outline = version.clone();
    if let Content::Payload(payload) = &mut outline.content {
        payload.list = Default::default();
        payload.encryption = Default::default();
        if let Some(object) = payload.object_mut() {
            object.parts = Default::default();
            object.part_md5s = Default::default();
            object.headers = Default::default();
            object.tags = Default::default();
        }
    }
    outline
}

/// Decodes what [`row_of`] has encoded. Returns `None` if the row is corrupt.
pub(crate) fn version_of(row: &[u8]) -> Option<Version> {
    let (checksum, encoded) = row.split_first_chunk()?;
    if *checksum != ContentHash::of(encoded).tag() {
        return None;
    }
    encoding::RowReader(encoded).version().ok()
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
        fixture.store.tidy_trash(1 << 30, None).await.unwrap();
        assert_eq!(fixture.trash().await[0].version, first.versions()[0]);
        assert!(fixture.bytes(ContentHash::of(b"1")).is_some());
        fixture
            .persist(&[(blob(1), &write(&third, 2, 8, Content::Tombstone))])
            .await;
        assert_eq!(fixture.trash().await, []);
        assert!(fixture.bytes(ContentHash::of(b"1")).is_none());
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
