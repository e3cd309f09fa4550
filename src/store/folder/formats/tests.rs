//! Tests conversions, with steps that stand for those of later releases.

use std::assert_matches;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::{ContentHash, Persist, Record};
use tempfile::TempDir;

use super::*;
use crate::fixture::{self, CLUSTER, Fixture, blob, content, copy_dir, files, options, write};
use crate::folder::faults::Faults;
use crate::folder::{check_format_file, format_file_path};
use crate::{DamageCounts, Request, Restoration, Snapshot, Store};

const FILE_NAME: &str = "The Name of the File";
const BYTES: &[u8] = b"the bytes of the file";

const NEXT: &[Step] = &[|transaction| append(transaction, "1")];
const NEXT_BUT_ONE: &[Step] = &[NEXT[0], |transaction| append(transaction, "2")];

thread_local! {
    static LATER_STEPS: Cell<&'static [Step]> = const { Cell::new(&[]) };
}

pub(super) fn steps() -> Vec<Step> {
    [STEPS, LATER_STEPS.get()].concat()
}

/// Runs `act` as a release that has these steps after the real ones.
fn as_release<T>(later_steps: &'static [Step], act: impl FnOnce() -> T) -> T {
    let before = LATER_STEPS.replace(later_steps);
    let result = act();
    LATER_STEPS.set(before);
    result
}

/// Appends `suffix` to the only contact, which thus shows which steps have run, and how often.
fn append(transaction: &WriteTransaction, suffix: &str) -> Result<(), Error> {
    let mut meta = transaction.open_table(tables::META.definition)?;
    let [contact]: [String; 1] = tables::from_json(meta.get(tables::CONTACTS)?.unwrap().value())?;
    let json = tables::to_json(&[], &[contact + suffix])?;
    meta.insert(tables::CONTACTS, json.as_slice())?;
    Ok(())
}

fn record() -> Record {
    write(&Record::default(), 1, 5, content(BYTES, Some(FILE_NAME)))
}

/// A store with a blob in its tables. A second blob and the contact `a` are only in its journal.
async fn old_store() -> Fixture {
    let fixture = Fixture::new();
    let store = &fixture.store;
    let _stored = fixture.upload(BYTES).await;
    fixture.persist(&[(blob(1), &record())]).await;
    store.shared.queue.ask(Request::Checkpoint).await.unwrap();
    let change = Persist {
        contacts: Some(vec!["a".to_owned()]),
        ..fixture::persist(&[(blob(2), &record())])
    };
    store.persist(change).await.await.unwrap().unwrap();
    fixture.drain().await;

    let view = store.shared.view().unwrap();
    let meta = view.stored(tables::META).unwrap();
    assert!(meta.get(tables::CONTACTS).unwrap().is_none());
    fixture
}

/// Copies a folder as a crash would leave it, into memory if possible, as the planned faults need.
fn copy_of(dir: &Path) -> TempDir {
    let copy = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
    let copy = copy.unwrap();
    copy_dir(dir, copy.path());
    copy
}

fn open(later_steps: &'static [Step], dir: &TempDir) -> Result<Store, OpenError> {
    let (store, _writer) = as_release(later_steps, || Store::open(dir.path(), options()))?;
    Ok(store)
}

/// Checks that `store` has everything of [`old_store`], with its contact converted to `contact`.
#[track_caller]
fn check(store: &Store, contact: &str) {
    assert_eq!(store.contacts().unwrap(), [contact]);
    for number in [1, 2] {
        assert_eq!(store.blob(blob(number)).unwrap(), Some(record()));
    }
    let bytes = fixture::bytes(store, ContentHash::of(BYTES));
    assert_eq!(bytes.as_deref(), Some(BYTES));
}

fn format_in_file(dir: &TempDir) -> u32 {
    let checked = as_release(NEXT_BUT_ONE, || check_format_file(dir.path(), CLUSTER));
    checked.unwrap().unwrap()
}

fn contents(dir: &TempDir) -> Vec<Vec<u8>> {
    let paths = files(dir.path());
    paths.iter().map(|path| fs::read(path).unwrap()).collect()
}

#[test]
fn each_step_raises_both_formats_by_one() {
    let count = u32::try_from(STEPS.len()).unwrap();
    let formats = || (of_folders(), Snapshot::formats());
    assert_eq!(formats(), (29..=29 + count, 21..=21 + count));
    assert_eq!(
        as_release(NEXT_BUT_ONE, formats),
        (29..=31 + count, 21..=23 + count)
    );
}

#[test]
fn tables_that_name_no_format_are_those_of_the_first_release() {
    let backend = redb::backends::InMemoryBackend::new();
    let db = redb::Builder::new().create_with_backend(backend).unwrap();
    let transaction = db.begin_write().unwrap();
    let meta = transaction.open_table(tables::META.definition).unwrap();
    assert_eq!(stored(&meta).unwrap(), 29);
}

#[tokio::test]
async fn each_step_runs_once_and_in_order_also_on_the_rows_of_the_journal() {
    let old = old_store().await;
    let at_once = copy_of(old.dir());
    let one_by_one = copy_of(old.dir());
    check(&open(NEXT, &one_by_one).unwrap(), "a1");
    for dir in [&at_once, &at_once, &one_by_one] {
        let store = open(NEXT_BUT_ONE, dir).unwrap();
        check(&store, "a12");
        assert_eq!(store.identity().id, old.store.identity().id);
        assert_eq!(store.damage(), DamageCounts::default());
        assert_eq!(format_in_file(dir), current() + 2);
    }
}

#[tokio::test]
async fn an_earlier_release_refuses_a_converted_folder_even_without_its_format_file() {
    let dir = copy_of(old_store().await.dir());
    drop(open(NEXT, &dir).unwrap());
    let before = contents(&dir);
    assert_matches!(open(&[], &dir), Err(OpenError::OtherFormat { .. }));
    assert!(contents(&dir) == before);

    fs::remove_file(format_file_path(dir.path())).unwrap();
    assert_matches!(open(&[], &dir), Err(OpenError::OtherFormat { .. }));
    check(&open(NEXT, &dir).unwrap(), "a1");
    assert_eq!(format_in_file(&dir), current() + 1);
}

#[test]
fn a_new_database_needs_no_step_even_beside_an_earlier_format_file() {
    const FAILING: &[Step] = &[|_| Err(Error::Corrupted("the step has run".to_owned()))];
    let dir = tempfile::tempdir().unwrap();
    drop(Folder::open(dir.path(), CLUSTER, Faults::default()).unwrap());
    for _ in 0..2 {
        drop(open(FAILING, &dir).unwrap());
        assert_eq!(format_in_file(&dir), current() + 1);
    }
}

#[tokio::test]
async fn a_conversion_that_crashes_at_any_write_can_be_run_again() {
    let old = old_store().await;
    let mut formats_after_crash = BTreeSet::new();
    for first in 1.. {
        let dir = copy_of(old.dir());
        let faults = Faults::default();
        faults.plan(|plan| plan.failing = Some((first, u64::MAX)));
        let opening = || Store::open_with(dir.path(), options(), faults.clone());
        drop(as_release(NEXT_BUT_ONE, opening));
        if faults.count() < first {
            break;
        }

        let format = format_in_file(&dir);
        formats_after_crash.insert(format);
        if format == current() {
            check(&open(&[], &copy_of(dir.path())).unwrap(), "a");
        }
        check(&open(NEXT_BUT_ONE, &dir).unwrap(), "a12");
    }
    assert_eq!(formats_after_crash, [current(), current() + 2].into());
}

#[tokio::test]
async fn a_step_that_fails_is_not_taken_for_damage_and_leaves_the_folder_to_the_earlier_release() {
    const FAILING: &[Step] = &[NEXT[0], |_| Err(Error::Corrupted("a bug".to_owned()))];
    const PANICKING: &[Step] = &[NEXT[0], |_| panic!("a bug")];
    let dir = copy_of(old_store().await.dir());
    for later_steps in [FAILING, PANICKING] {
        assert_matches!(open(later_steps, &dir), Err(OpenError::Conversion { .. }));
    }
    check(&open(&[], &dir).unwrap(), "a");
}

#[tokio::test]
async fn a_damaged_index_is_repaired_in_a_folder_that_lacks_a_table_of_the_next_format() {
    const ADDS_TABLE: &[Step] = &[NEXT[0], |transaction| {
        transaction.open_table(tables::AUDIT.definition)?;
        for row in transaction.open_table(tables::NAMES.definition)?.iter()? {
            row?;
        }
        Ok(())
    }];
    let dir = copy_of(old_store().await.dir());
    let store = open(NEXT, &dir).unwrap();
    let transaction = store.shared.database.begin_write().unwrap();
    assert!(transaction.delete_table(tables::AUDIT.definition).unwrap());
    transaction.commit().unwrap();
    drop(store);

    let path = dir.path().join("store.redb");
    let mut bytes = fs::read(&path).unwrap();
    let indexed_name = FILE_NAME.to_lowercase().into_bytes();
    for at in 0..bytes.len() {
        if bytes[at] == indexed_name[0] && bytes[at..].starts_with(&indexed_name) {
            bytes[at + 10..at + 14].fill(b'#');
        }
    }
    fs::write(path, bytes).unwrap();

    let store = open(ADDS_TABLE, &dir).unwrap();
    check(&store, "a1");
    assert_eq!(store.damage().indexes, 1);
}

async fn dump_of(store: &Store) -> Vec<u8> {
    let pause = store.pause_gc().await;
    let (snapshot, _blocks) = store.snapshot(pause, OwnerId::FOUNDER, |_| true).unwrap();
    let mut dump = Vec::new();
    snapshot.dump(&mut dump).unwrap();
    dump
}

fn restore(later_steps: &'static [Step], dump: &[u8], dir: &TempDir) -> Result<Store, OpenError> {
    let piece = dir.path().join("piece");
    fs::write(&piece, BYTES).unwrap();
    let source = |_| fs::File::open(&piece).map(Some);
    let data = dir.path().join("data");
    as_release(later_steps, || {
        let keys = [9; 32].into();
        let (restoration, _imported) =
            Restoration::of_dump(&data, &[], CLUSTER, keys, dump, &source, false)?;
        restoration.finish(gossip_cdn_protocol::model::fixture::node(1), true)
    })
}

#[tokio::test]
async fn a_dump_gets_the_steps_that_it_lacks_and_one_of_a_later_format_is_refused() {
    let old = old_store().await;
    let converted = as_release(NEXT, || Fixture::at(copy_of(old.dir()))).unwrap();
    let old_dump = dump_of(&old.store).await;
    let next_dump = dump_of(&converted.store).await;
    let dir = tempfile::tempdir().unwrap();

    let refusal = restore(&[], &next_dump, &dir).unwrap_err().to_string();
    assert!(refusal.contains("this release cannot read"), "{refusal}");
    for dump in [old_dump, next_dump] {
        check(&restore(NEXT_BUT_ONE, &dump, &dir).unwrap(), "a12");
    }
}
