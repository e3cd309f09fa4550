//! Upgrades the database of a folder in format 8, in which conditional writes were messages.
//!
//! That format has two tables that are no longer used: the decisions about conditional writes, and the payloads of
//! those that were still open. The tables of pins and of the tail have taken their numbers in the journal.
//!
//! 1. The upgrade is one transaction. It also empties the journal, so that no old row is read as a row of a new table.
//! 2. The format file already names the new format by then, so an earlier release never opens an upgraded database.
//! 3. The payload of an open conditional write stays, because another node may have seen that write decided.

use redb::{Database, Durability, Error, ReadableDatabase, ReadableTable, TableDefinition, TableError};

use super::change;
use crate::tables;
use crate::view::memtable::Memtable;

const DECISIONS: TableDefinition<'static, &[u8], &[u8]> = TableDefinition::new("decisions_v1");
/// The key is the hash of a payload, followed by the key of the message.
const PROPOSED: TableDefinition<'static, &[u8; 73], ()> = TableDefinition::new("proposed_v1");
const DECISIONS_NUMBER: u8 = 24;
const PROPOSED_NUMBER: u8 = 25;

/// Whether the database has the tables of format 8.
pub(super) fn is_due(db: &Database) -> Result<bool, Error> {
    Ok(!matches!(db.begin_read()?.open_table(PROPOSED), Err(TableError::TableDoesNotExist(_))))
}

/// Upgrades the database. `journaled` has the rows of the journal's records before `sequence`.
pub(super) fn apply(db: &Database, journaled: &Memtable, sequence: u64) -> Result<(), Error> {
    change(db, Durability::Immediate, |transaction| {
        for (number, mut rows) in journaled.tables() {
            match number {
                DECISIONS_NUMBER => {}
                PROPOSED_NUMBER => tables::put_into(transaction, PROPOSED, &mut rows)?,
                _ => tables::put(number, transaction, &mut rows)?,
            }
        }
        {
            let (proposed, mut unowned) = (transaction.open_table(PROPOSED)?, transaction.open_table(tables::UNOWNED.definition)?);
            for row in proposed.iter()? {
                unowned.remove(&tables::halves::<32, 41>(row?.0.value()).0)?;
            }
        }
        transaction.delete_table(DECISIONS)?;
        transaction.delete_table(PROPOSED)?;
        transaction.open_table(tables::PINS.definition)?;
        transaction.open_table(tables::TAIL.definition)?;
        tables::note_journaled(transaction, sequence)
    })
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::history::disk::HistoryStore as _;
    use gossip_cdn_protocol::{Record, Store as _};
    use redb::TableHandle;

    use super::*;
    use crate::fixture::{CLUSTER, Fixture, blob, content, copy_dir, noise, write};
    use crate::folder::faults::Faults;
    use crate::journal::{CAPACITY, Journal};
    use crate::tables::StoreTable;
    use crate::view::Memtables;

    /// Turns a folder into one of format 8. Its journal ends with a decision, and an open write of that payload.
    fn downgrade(dir: &std::path::Path, proposed: &[u8; 32]) {
        std::fs::write(dir.join("store.json"), format!(r#"{{"format": 8, "cluster": "{CLUSTER}"}}"#)).unwrap();
        let db = Database::open(dir.join("store.redb")).unwrap();
        change(&db, Durability::Immediate, |transaction| {
            transaction.delete_table(tables::PINS.definition)?;
            transaction.delete_table(tables::TAIL.definition)?;
            transaction.open_table(DECISIONS)?.insert(&b"subject"[..], &b"{}"[..])?;
            Ok(transaction.open_table(PROPOSED).map(drop)?)
        })
        .unwrap();
        let (key, sequence) = (super::super::journal_key(&db).unwrap().unwrap(), tables::journaled(&db.begin_read().unwrap()).unwrap());
        let (mut journal, _) = Journal::open(&dir.join("journal"), key, sequence, CAPACITY, Faults::default()).unwrap();
        let mut rows = Memtables::default().change(0, || Ok(db.begin_read()?)).unwrap();
        rows.insert(StoreTable { number: DECISIONS_NUMBER, definition: DECISIONS }, &b"another"[..], &b"{}"[..]);
        rows.insert(StoreTable { number: PROPOSED_NUMBER, definition: PROPOSED }, &tables::join(proposed, &[1; 41]), ());
        assert!(journal.append(&rows.into_body()).unwrap());
    }

    #[tokio::test]
    async fn a_folder_of_format_8_opens_after_a_crash_and_loses_only_its_two_old_tables() {
        let (fixture, bytes) = (Fixture::new(), noise(100_000, 1));
        let record = write(&Record::default(), 1, 5, content(b"a", None));
        fixture.persist(&[(blob(1), &record)]).await;
        fixture.fill_tables().await;
        let proposed = fixture.upload(&bytes).await;
        fixture.persist(&[(blob(2), &record)]).await;
        let dir = tempfile::tempdir().unwrap();
        copy_dir(fixture.dir(), dir.path());
        downgrade(dir.path(), &proposed.hash.0);

        let upgraded = Fixture::at(dir).unwrap();
        for opened in [&upgraded, &upgraded.after_a_crash()] {
            assert_eq!([1, 2].map(|n| opened.store.blob(blob(n)).unwrap()), [Some(record.clone()), Some(record.clone())]);
            assert_eq!((opened.store.pins(), opened.store.tail()), (Ok(vec![]), Ok(vec![])));
            assert!(opened.bytes(proposed.hash).as_ref() == Some(&bytes));
            let transaction = opened.store.shared.database.begin_read().unwrap();
            assert!(transaction.list_tables().unwrap().all(|table| ![DECISIONS.name(), PROPOSED.name()].contains(&table.name())));
            assert!(std::fs::read_to_string(opened.dir().join("store.json")).unwrap().contains(r#""format":11"#));
        }
    }
}
