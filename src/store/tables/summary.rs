//! Keeps the summary of the records (the hashes for anti-entropy) with each checkpoint, so that a
//! start need not read them. A small database has none, because reading it takes only a moment.
//!
//! 1. A kept summary is that of the table of records in the same commit. The rows in memory are
//!    added when it is read.
//! 2. A store that starts with it serves at once, because every page that is read has a checksum.
//!    The scrubber then checks the records, the indexes and the summary. If it finds a fault, the
//!    store is reopened and repaired.
//!
//! Its one row has the sum (16 bytes) and the count (8) of each partition, and then the items (16),
//! the checks (8) and the count (2) of each cell of the sketch.

use gossip_cdn_protocol::model::item::sketch::{Cell, MAX_CELLS, Sketch, SketchHasher};
use gossip_cdn_protocol::model::summary::{PARTITIONS, Root, Summary};
use redb::{Error, ReadableTable as _, ReadableTableMetadata as _, WriteTransaction};

use super::encoding::RowReader;
use super::rows::item;
use crate::tables::{self, KeyBytes};
use crate::view::View;

/// A database with fewer records has no summary. Checking so many takes about a quarter of a
/// second.
const FEWEST_RECORDS: u64 = if cfg!(test) { 3000 } else { 50_000 };

/// Returns the summary of all records in `view`: the stored summary, updated with the records that
/// have changed since the last checkpoint. Returns `None` if the database has no summary.
pub(crate) fn kept(view: &View, hasher: &SketchHasher) -> Result<Option<Summary>, Error> {
    let Some(row) = view.get(tables::SUMMARY, 0)? else {
        return Ok(None);
    };
    let mut summary = decode(&mut RowReader(row.value()), hasher)?;
    for (key, new) in view.recent_rows(tables::RECORDS.number) {
        let key: KeyBytes = RowReader(&key).array()?;
        if let Some(old) = view.stored(tables::RECORDS)?.get(&key)? {
            summary.remove(item(&key, old.value())?);
        }
        if let Some(new) = new {
            summary.add(item(&key, &new)?);
        }
    }
    Ok(Some(summary))
}

/// Removes the stored summary of the records at the beginning of a checkpoint, which will make it
/// outdated. It is the only row of its table, with the key 0.
pub(crate) fn remove(checkpoint: &WriteTransaction) -> Result<(), Error> {
    checkpoint
        .open_table(tables::SUMMARY.definition)?
        .remove(0)?;
    Ok(())
}

/// Stores the summary of `view` (the hashes of its records, for anti-entropy) in a checkpoint that
/// has all rows of that view. Does nothing in a small database, where a start can quickly compute
/// it.
pub(crate) fn keep(
    view: &View,
    hasher: &SketchHasher,
    checkpoint: &WriteTransaction,
) -> Result<(), Error> {
    if checkpoint.open_table(tables::RECORDS.definition)?.len()? < FEWEST_RECORDS {
        return Ok(());
    }
    let summary = match kept(view, hasher)? {
        Some(summary) => summary,
        None => count(view, hasher)?,
    };
    checkpoint
        .open_table(tables::SUMMARY.definition)?
        .insert(0, encode(&summary).as_slice())?;
    Ok(())
}

/// Computes the summary by reading the rows of all records.
fn count(view: &View, hasher: &SketchHasher) -> Result<Summary, Error> {
    let mut summary = Summary::new(hasher.clone());
    for row in view.range(tables::RECORDS, ..)? {
        let (key, row) = row?;
        summary.add(item(key.value(), row.value())?);
    }
    Ok(summary)
}

/// Encodes a summary. The module's documentation has the layout.
fn encode(summary: &Summary) -> Vec<u8> {
    let mut row = Vec::new();
    for Root { sum, count } in summary.partitions() {
        row.extend(sum.to_be_bytes());
        row.extend(count.to_be_bytes());
    }
    for Cell {
        items,
        checks,
        count,
    } in summary.sketch().cells()
    {
        row.extend(items.to_be_bytes());
        row.extend(checks.to_be_bytes());
        row.extend(count.to_be_bytes());
    }
    row
}

/// Decodes the row that [`encode`] has written.
fn decode(reader: &mut RowReader<'_>, hasher: &SketchHasher) -> Result<Summary, Error> {
    let mut partitions = Box::new([Root::default(); PARTITIONS]);
    let mut cells = Vec::with_capacity(MAX_CELLS);
    for root in partitions.iter_mut() {
        *root = Root {
            sum: u128::from_be_bytes(reader.array()?),
            count: u64::from_be_bytes(reader.array()?),
        };
    }
    for _ in 0..MAX_CELLS {
        let items = u128::from_be_bytes(reader.array()?);
        let checks = u64::from_be_bytes(reader.array()?);
        cells.push(Cell {
            items,
            checks,
            count: u16::from_be_bytes(reader.array()?),
        });
    }
    Ok(Summary::of(partitions, Sketch::of(hasher.clone(), cells)))
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::{Content, Record, Store as _};

    use super::*;
    use crate::database::triage::unchecked_path;
    use crate::fixture::{Fixture, blob, content, write};

    async fn large() -> (Fixture, Record) {
        let fixture = Fixture::new();
        let record = write(&Record::default(), 1, 5, Content::Tombstone);
        fixture
            .persist(&Vec::from_iter(
                (0..=FEWEST_RECORDS).map(|number| (blob(number.into()), &record)),
            ))
            .await;
        (fixture.reopened(), record)
    }

    #[tokio::test]
    async fn a_large_store_starts_with_the_right_summary_before_it_has_checked_its_records() {
        let (fixture, old) = large().await;
        let new = write(&old, 1, 6, content(b"new", None));
        fixture
            .persist(&[
                (blob(0), &Record::default()),
                (blob(1), &new),
                (blob(1 << 40), &new),
            ])
            .await;
        for fixture in [fixture.after_a_crash(), fixture.reopened()] {
            let store = &fixture.store;
            let hasher = fixture.store.shared.hasher.sketch();
            assert!(
                !store.is_verified()
                    && store.count(hasher).unwrap()
                        == count(&store.shared.view().unwrap(), hasher).unwrap()
            );
            store.verify_records().unwrap();
            assert!(store.is_verified() && store.degraded().is_none());
        }
    }

    #[tokio::test]
    async fn a_wrong_summary_is_found_in_the_background_or_at_once_after_a_triage() {
        let (fixture, _) = large().await;
        let transaction = fixture.store.shared.database.begin_write().unwrap();
        let empty = encode(&Summary::new(fixture.store.shared.hasher.sketch().clone()));
        transaction
            .open_table(tables::SUMMARY.definition)
            .unwrap()
            .insert(0, empty.as_slice())
            .unwrap();
        transaction.commit().unwrap();
        let copy = fixture.after_a_crash();
        copy.store.verify_records().unwrap();
        assert!(!copy.store.is_verified() && copy.store.degraded().is_some());
        copy.store.reopen().await.unwrap();

        let marker = unchecked_path(&fixture.store.shared.folder.database());
        std::fs::write(&marker, "").unwrap();
        for fixture in [copy, fixture.reopened()] {
            let summary = fixture
                .store
                .count(fixture.store.shared.hasher.sketch())
                .unwrap();
            assert_eq!(
                (
                    fixture.store.is_verified(),
                    fixture.store.damage().indexes,
                    summary.root().count
                ),
                (true, 1, FEWEST_RECORDS + 1)
            );
            assert!(!marker.exists());
        }
    }
}
