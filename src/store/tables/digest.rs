//! Checks the indexes against the records, without sorting or storing either.
//!
//! The rows that the records imply and the rows that are stored are each summed into a [`Digest`].
//! The sums cover the indexes of lists, the references of live versions, the missing blocks, and
//! the counters of blobs and buckets.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher as _};

use gossip_cdn_protocol::Record;
use redb::{Error, Key, Value};

use super::indexes::{self, Action, IndexRows};
use super::{KeyBytes, ReferenceBytes, StoreTable};
use crate::objects::bucket_usage::{Counters, UsageChanges};
use crate::view::View;
use crate::{Usage, tables};

/// A sum of hashes, which does not depend on their order. It is compared only within one process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Digest(i128);

impl IndexRows for Digest {
    /// Adds the hash of a row to the sum, or subtracts it.
    fn apply<K: Key, V: Value>(
        &mut self,
        action: Action,
        table: StoreTable<K, V>,
        key: K::SelfType<'_>,
        value: V::SelfType<'_>,
    ) {
        let times = match action {
            Action::Add => 1,
            Action::Remove => -1,
        };
        let key = K::as_bytes(&key);
        let value = V::as_bytes(&value);
        self.add((table.number, key.as_ref(), value.as_ref()), times);
    }
}

impl Digest {
    /// Adds the index rows, the counters and the references that should exist for a record.
    pub(crate) fn add_record(&mut self, key: &KeyBytes, record: &Record) {
        let blob = tables::key_of(key).blob;
        let mut usage = Usage::default();
        indexes::update(self, blob, None, record, &mut usage);
        self.add_usage(&usage);

        let mut buckets = UsageChanges::default();
        buckets.on_record_changed(blob, None, record);
        for (bucket, counters) in buckets.counters() {
            self.add_bucket(bucket, counters);
        }

        for hash in BTreeSet::from_iter(record.blocks().map(|block| block.hash)) {
            self.add_live_reference(&tables::reference_key(hash, key));
        }
    }

    pub(crate) fn join(&mut self, other: Self) {
        self.0 = self.0.wrapping_add(other.0);
    }

    /// Computes the digest of the stored indexes, counters and references. If they are right, it
    /// equals the digest of all records.
    pub(crate) fn of_indexes(view: &View) -> Result<Self, Error> {
        let mut digest = Self::default();
        for table in [tables::NEWEST, tables::TOMBSTONES, tables::CONFLICTS] {
            digest.add_table(view, table)?;
        }
        digest.add_table(view, tables::NAMES)?;
        digest.add_table(view, tables::IDS)?;
        digest.add_table(view, tables::OBJECTS)?;
        digest.add_table(view, tables::ARCHIVE)?;
        digest.add_table(view, tables::UNFINISHED)?;
        digest.add_table(view, tables::EVENTS)?;
        digest.add_table(view, tables::LINKS)?;
        digest.add_table(view, tables::AUDIT)?;
        digest.add_table(view, tables::ENCRYPTED_SIZES)?;
        digest.add_table(view, tables::COLLECTABLE)?;

        digest.add_usage(&view.meta(tables::USAGE)?.unwrap_or_default());
        for row in view.range(tables::BUCKET_USAGE, ..)? {
            let (bucket, value) = row?;
            let (objects, bytes) = value.value();
            digest.add_bucket(bucket.value(), Counters { objects, bytes });
        }
        digest.add_references(view)?;
        Ok(digest)
    }

    /// Adds all rows of a table.
    fn add_table<K: Key + Copy, V: Value + Copy>(
        &mut self,
        view: &View,
        table: StoreTable<K, V>,
    ) -> Result<(), Error> {
        for row in view.range(table, ..)? {
            let (key, value) = row?;
            self.apply(Action::Add, table, key.value(), value.value());
        }
        Ok(())
    }

    /// Adds the stored references of live versions, and checks [`tables::MISSING`] on the way.
    ///
    /// Each referenced block that is not here is added once, and each row of that table is
    /// subtracted. So the two cancel out if the table is right.
    fn add_references(&mut self, view: &View) -> Result<(), Error> {
        let mut previous_hash = None;
        for row in view.range(tables::REFERENCES, ..)? {
            let (reference, is_live) = row?;
            if !is_live.value() {
                continue;
            }
            self.add_live_reference(reference.value());

            // The references to one block are adjacent.
            let (hash, _record) = tables::halves::<32, 24>(reference.value());
            if previous_hash != Some(hash) && !view.has(tables::BLOCKS, &hash)? {
                self.add(hash, 1);
            }
            previous_hash = Some(hash);
        }
        for row in view.range(tables::MISSING, ..)? {
            let (hash, _) = row?;
            self.add(hash.value(), -1);
        }
        Ok(())
    }

    fn add_live_reference(&mut self, reference: &ReferenceBytes) {
        self.apply(Action::Add, tables::REFERENCES, reference, true);
    }

    /// Adds the counters that follow from the records.
    fn add_usage(&mut self, usage: &Usage) {
        self.add("live", usage.live_blobs.into());
        self.add("tombstones", usage.tombstones.into());
        self.add("conflicts", usage.conflicts.into());
    }

    fn add_bucket(&mut self, bucket: &[u8], counters: Counters) {
        self.add(("objects", bucket), counters.objects);
        self.add(("bytes", bucket), counters.bytes);
    }

    /// Adds the hash of `item`, multiplied by `times`, to the sum.
    fn add(&mut self, item: impl Hash, times: i128) {
        if times == 0 {
            return;
        }
        let mut hasher = DefaultHasher::new();
        item.hash(&mut hasher);
        let hash = i128::from(hasher.finish());
        self.0 = self.0.wrapping_add(hash.wrapping_mul(times));
    }
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::log::disk::{Founding, LogChange, LogStore as _};
    use gossip_cdn_protocol::model::object::Object;
    use gossip_cdn_protocol::model::owner::OwnerId;
    use gossip_cdn_protocol::{BlobId, Content, Payload, Persist};
    use redb::{ReadableTable as _, WriteTransaction};

    use super::*;
    use crate::fixture::{Fixture, blob, content, node, write};
    use crate::writer::queue::Request;

    /// A store with a row in each index.
    async fn filled() -> Fixture {
        let fixture = Fixture::new();
        let founding = Founding {
            id: uuid::Uuid::from_u128(1),
            founder: node(1),
            others: [None; 2],
            descent: None,
            began_empty: true,
            time: gossip_cdn_protocol::WallTime(0),
        };
        let log = vec![LogChange::Join(founding), LogChange::Skip(7)];
        fixture
            .store
            .persist(Persist {
                log,
                ..Persist::default()
            })
            .await
            .await
            .unwrap()
            .unwrap();
        let new = |writer, content| write(&Record::default(), writer, 5, content);
        // The name has the same further word twice, as far as the index keeps it.
        let mut conflict = new(2, content(b"here", Some(&"a ".repeat(50))));
        conflict.merge(&new(1, content(b"absent", None)));
        let payload = Payload {
            kind: Object::new("app", "key").into(),
            ..content(b"here", None).payload().unwrap().clone()
        };
        let object_id = BlobId::of_key(OwnerId::FOUNDER, "app", "key");
        let object = new(1, Content::Payload(payload));
        let _stored = fixture.upload(b"here").await;
        fixture
            .persist(&[
                (blob(1), &conflict),
                (blob(2), &new(1, Content::Tombstone)),
                (object_id, &object),
            ])
            .await;
        fixture
            .store
            .shared
            .queue
            .ask(Request::Checkpoint)
            .await
            .unwrap();
        fixture
    }

    /// Flips a bit in the last byte of the first key of a table.
    fn flip<K: Key, V: Value>(transaction: &WriteTransaction, table: StoreTable<K, V>) {
        let mut table = transaction.open_table(table.definition).unwrap();
        let first = table.first().unwrap().map(|(key, value)| {
            (
                K::as_bytes(&key.value()).as_ref().to_vec(),
                V::as_bytes(&value.value()).as_ref().to_vec(),
            )
        });
        let (mut key, value) = first.unwrap();
        table.remove(K::from_bytes(&key)).unwrap();
        *key.last_mut().unwrap() ^= 1;
        table
            .insert(K::from_bytes(&key), V::from_bytes(&value))
            .unwrap();
    }

    #[tokio::test]
    async fn a_flipped_bit_in_any_index_is_found_and_the_indexes_are_rebuilt() {
        let flips: [fn(&WriteTransaction); 9] = [
            |transaction| flip(transaction, tables::NEWEST),
            |transaction| flip(transaction, tables::NAMES),
            |transaction| flip(transaction, tables::IDS),
            |transaction| flip(transaction, tables::TOMBSTONES),
            |transaction| flip(transaction, tables::CONFLICTS),
            |transaction| flip(transaction, tables::OBJECTS),
            |transaction| flip(transaction, tables::BUCKET_USAGE),
            |transaction| flip(transaction, tables::REFERENCES),
            |transaction| flip(transaction, tables::MISSING),
        ];
        let mut fixture = filled().await.reopened();
        let state = |fixture: &Fixture| {
            (
                Digest::of_indexes(&fixture.store.shared.view().unwrap()).unwrap(),
                fixture.store.usage(),
            )
        };
        let right = state(&fixture);
        assert_eq!(
            (
                fixture.store.damage().indexes,
                fixture.store.check_rows().unwrap().are_indexes_right
            ),
            (0, true)
        );
        for (number, flip) in flips.into_iter().enumerate() {
            let transaction = fixture.store.shared.database.begin_write().unwrap();
            flip(&transaction);
            transaction.commit().unwrap();
            assert!(
                !fixture.store.check_rows().unwrap().are_indexes_right,
                "{number}"
            );
            fixture = fixture.reopened();
            assert_eq!(
                (fixture.store.damage().indexes, &state(&fixture)),
                (1, &right),
                "{number}"
            );
        }
        assert_eq!(
            fixture.store.remembered().unwrap().lacks,
            None,
            "no record was lost"
        );
    }
}
