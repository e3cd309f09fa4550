//! Opens the store at startup and performs crash recovery.
//!
//! 1. Every start increases the node's incarnation number, which lets other nodes tell new
//!    membership information from old. The number is durable before other nodes can see it.
//! 2. The journal (the write-ahead log) is replayed into memory before anything is read.
//! 3. Leftovers of a crash are deleted: temporary files, blocks that no record or pin refers to,
//!    and block files that are not in the database. Files of missing blocks are kept, whole or
//!    partly transferred. Blocks whose files are gone become missing
//!    ([`super::blocks::presence`]).
//! 4. Corrupt records are removed ([`super::tables::rows`]), and the same commit marks the records
//!    as incomplete in the log. Indexes that differ from the records are rebuilt. If the database
//!    is corrupt elsewhere or lacks a table, the store refuses to open ([`Database::triage`]). If
//!    it does open, it returns only data that was really written. A large store looks for damaged
//!    records and lost files after it has opened ([`super::tables::summary`]).
//! 5. After a disk error, the running node reopens the store by the same steps. Requests that were
//!    queued before the error are never written. The blocks of running uploads are not deleted.
//! 6. An error of the disk is never taken for a damaged or an absent database.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use gossip_cdn_protocol::ContentHash;
use gossip_cdn_protocol::model::admission::{Enrolment, NodeCredentials};
use gossip_cdn_protocol::model::grant::ledger::Ledger;
use gossip_cdn_protocol::model::item::ItemHasher;
use gossip_cdn_protocol::model::layout::Layout;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::model::signing::SecretKey;
use gossip_cdn_protocol::model::summary::Summary;
use parking_lot::Mutex;
use redb::{Durability, Error, ReadableDatabase, WriteTransaction};
use tokio::sync::mpsc;

use super::blocks::damage::{DamageCounts, Damages};
use super::blocks::guards::Guards;
use super::blocks::hot::Hot;
use super::blocks::presence;
use super::database::checked::sums_path;
use super::database::health::Health;
use super::database::triage::unchecked_path;
use super::database::{self, Database};
use super::disks::removal::{Reason, Removal};
use super::disks::{Disks, upkeep};
use super::folder::faults::Faults;
use super::folder::{Folder, at};
use super::incoming::arrivals::Arrivals;
use super::journal::{CAPACITY, Journal};
use super::space::{SpaceState, reserve};
use super::tables::rows::{self, Checked};
use super::tables::{self, KeyBytes};
use super::view::memtable::Memtable;
use super::view::{Memtables, View, read_rows};
use super::writer::committer::{Committer, unlink};
use super::writer::queue::{Queue, Request};
use super::{Identity, OpenError, Options, Shared, Usage, log, unless_damaged};

/// The state of an open store, and what its writer needs.
type Opened = (Arc<Shared>, mpsc::Receiver<Request>, Committer);

/// Opens a folder. If a block of the database fails its checksum meanwhile, begins again with a
/// triage.
pub(super) fn open(dir: &Path, options: Options, faults: Faults) -> Result<Opened, OpenError> {
    let health = Arc::<Health>::default();
    let opened = try_open(dir, options.clone(), faults.clone(), Arc::clone(&health));
    // The first attempt may have replaced the node's key already.
    if opened.is_ok() || !health.has_mismatch() || options.new_key {
        return opened;
    }
    health.recover_silently();
    try_open(dir, options, faults, health)
}

fn try_open(
    dir: &Path,
    options: Options,
    faults: Faults,
    health: Arc<Health>,
) -> Result<Opened, OpenError> {
    let folder = Folder::claim(dir, &options.cluster, faults.clone())?;
    let refused = |error: Error| {
        // Then nothing is wrong with the database, and room may come back.
        if matches!(&error, Error::Io(source) if source.kind() == ErrorKind::StorageFull) {
            return OpenError::Io {
                path: dir.to_owned(),
                source: ErrorKind::StorageFull.into(),
            };
        }
        if health.blames_disk_for(&error) {
            return OpenError::Disk {
                dir: dir.to_owned(),
                reason: error.to_string(),
            };
        }
        OpenError::Database {
            dir: dir.to_owned(),
            reason: error.to_string(),
        }
    };
    let database = Database::new(options.cache_bytes, Arc::clone(&health), faults);
    let hasher = ItemHasher::new(&options.cluster);
    let must_check = triage_if_due(&folder, &database, &hasher).map_err(refused)?;
    let path = database_path(&folder)?;
    // redb panics on some kinds of damage.
    let db = unless_damaged(|| database.open(&path)).map_err(refused)?;
    let FolderContent {
        journal,
        bytes,
        recent,
        damage,
        summary,
        is_verified,
    } = unless_damaged(|| find(&folder, &db, &options, &hasher, must_check)).map_err(refused)?;
    database.put(db);
    if path != folder.database() {
        at(dir, folder.publish_database())?;
    }
    let view = || recent.view(|| database.begin_read());
    let (identity, usage) =
        unless_damaged(|| Ok((identity(&view()?, &options)?, view()?.meta(tables::USAGE)?)))
            .map_err(refused)?;
    unless_damaged(|| check_entry(&view()?, &identity, &options)).map_err(refused)??;
    // A node that has found a new secret in its configuration has the fresh key already.
    let identity =
        if options.new_key && (identity.secret != options.fresh_key || identity.incarnation == 1) {
            rotated(identity, options.fresh_key)?
        } else {
            identity
        };
    let invited = invited(&identity, options.entry.as_ref())?;
    let layout: Option<Layout> =
        unless_damaged(|| view()?.meta(tables::LAYOUT)).map_err(refused)?;
    let offered = layout
        .and_then(|layout| Some(layout.offers.get(&identity.id)?.space))
        .unwrap_or(0);
    let damages = Damages::default();
    damages.count(|counts| *counts = damage);
    let (queue, requests) = Queue::new();
    let shared = Arc::new(Shared {
        queue,
        guards: Guards::default(),
        arrivals: Arrivals::default(),
        traffic: Mutex::default(),
        checksums: Arc::default(),
        damages,
        journal_backlog: bytes.into(),
        owed: reserve::growth(bytes, 0).into(),
        claimed: 0.into(),
        freed: 0.into(),
        is_checkpointing: false.into(),
        usage: Mutex::new(usage.unwrap_or_default()),
        recent,
        counted: Mutex::new(Some(summary)),
        is_verified: is_verified.into(),
        hot: Hot::new(options.cache_bytes / 2),
        shard_hashes: Default::default(),
        computed_trees: Default::default(),
        buffer_budget: Arc::new(tokio::sync::Semaphore::new(crate::upload::BUFFER_BUDGET)),
        space: SpaceState::new(offered),
        remote: Default::default(),
        commits: 0.into(),
        generations: 0.into(),
        identity: Mutex::new(identity.clone()),
        hasher,
        options: Options {
            new_key: false,
            entry: None,
            ..options
        },
        database,
        disks: Disks::new(identity.incarnation),
        folder,
    });
    let mut committer = Committer::new(Arc::clone(&shared), journal);
    let begin = || {
        // The uploads of these blocks ended with the previous process.
        let unowned = unowned(&shared.view()?)?;
        let rows = rows_of_entry(&shared.view()?, &identity, invited)?;
        committer.begin_generation(identity, unowned.into_iter().collect(), rows)?;
        sweep(&shared)?;
        // Otherwise the first turn of the data folder does that.
        if is_verified {
            give_up_gone_files(&shared, &mut committer)
        } else {
            Ok(())
        }
    };
    unless_damaged(begin).map_err(refused)?;
    Ok((shared, requests, committer))
}

/// Opens a store again that failed or could not be read. Returns its journal. Nothing can be read
/// meanwhile.
pub(super) fn reopen(shared: &Shared) -> Result<Journal, Error> {
    let Shared {
        folder, database, ..
    } = shared;
    database.close();
    triage_if_due(folder, database, &shared.hasher)?;
    for path in [
        folder.database(),
        sums_path(&folder.database()),
        folder.journal(),
    ] {
        database::drop_page_cache(&File::open(path)?);
    }
    let db = unless_damaged(|| database.open(&folder.database()))?;
    let FolderContent {
        journal,
        bytes,
        recent,
        damage,
        summary,
        is_verified,
    } = unless_damaged(|| find(folder, &db, &shared.options, &shared.hasher, true))?;
    shared.is_verified.store(is_verified, Ordering::Relaxed);
    shared.recent.restart(recent);
    shared.journal_backlog.store(bytes, Ordering::Relaxed);
    shared
        .owed
        .store(reserve::growth(bytes, 0), Ordering::Relaxed);
    database.put(db);
    shared.damages.count(|counts| {
        (counts.records, counts.indexes) = (
            counts.records + damage.records,
            counts.indexes + damage.indexes,
        )
    });
    *shared.counted.lock() = Some(summary);
    *shared.usage.lock() = shared.view()?.meta(tables::USAGE)?.unwrap_or_default();
    Ok(journal)
}

/// The identity of this node in a new generation of the same process. The key in memory is used
/// only if the disk has none.
pub(super) fn identity_after_reopening(shared: &Shared) -> Result<Identity, Error> {
    let options = Options {
        fresh_key: shared.identity.lock().secret,
        ..shared.options.clone()
    };
    identity(&shared.view()?, &options)
}

/// Cleans up after the first commit of a new generation in the same process. Blocks of uploads
/// under way stay.
pub(super) fn keep_pinned(shared: &Shared) -> Result<(), Error> {
    shared.guards.release_unguarded(unowned(&shared.view()?)?);
    sweep_unpinned(shared)
}

/// Removes block files without a row, unless something in this process is about to write that
/// row.
fn sweep_unpinned(shared: &Shared) -> Result<(), Error> {
    let view = shared.view()?;
    shared.folder.sweep(|hash| {
        let is_needed = needs_file(&view, hash)? || !shared.guards.condemn_files(hash);
        Ok::<_, Error>(is_needed)
    })?;
    shared.guards.end_all_deletions();
    Ok(())
}

/// Examines a closed database if one of its blocks has failed its checksum, or if it has no
/// checksums. Returns whether its records have to be checked because of this triage, or of an
/// earlier one.
fn triage_if_due(folder: &Folder, database: &Database, hasher: &ItemHasher) -> Result<bool, Error> {
    let path = folder.database();
    let is_due =
        path.try_exists()? && (database.health.has_mismatch() || !sums_path(&path).try_exists()?);
    if is_due {
        database.triage(&path, hasher)?;
    }
    Ok(is_due || unchecked_path(&path).try_exists()?)
}

/// The path of the database, or the temporary one at which a new database is created.
fn database_path(folder: &Folder) -> Result<PathBuf, OpenError> {
    let named = folder.database();
    if at(&named, named.try_exists())? {
        return Ok(named);
    }
    if at(&named, folder.has_blocks())? {
        // With an empty database the sweep would remove them all.
        return Err(OpenError::Database {
            dir: folder.dir.clone(),
            reason: "the database file store.redb is missing, although the folder contains block \
                     files"
                .to_owned(),
        });
    }
    Ok(folder.temporary_database())
}

/// What the folder holds: the journal, and in memory the rows that only the journal has.
struct FolderContent {
    journal: Journal,
    /// Length of these rows in the journal, in bytes.
    bytes: u64,
    recent: Memtables,
    /// The damage in records and indexes.
    damage: DamageCounts,
    /// The summary of all records that are not damaged.
    summary: Summary,
    /// Whether all records were checked.
    is_verified: bool,
}

fn find(
    folder: &Folder,
    db: &redb::Database,
    options: &Options,
    hasher: &ItemHasher,
    must_check: bool,
) -> Result<FolderContent, Error> {
    let path = folder.journal();
    // A database without a name has no tables yet.
    let known = if folder.database().try_exists()? {
        journal_key(db)?
    } else {
        None
    };
    let is_there = path.try_exists()?;
    if known.is_some() && !is_there {
        return Err(Error::Corrupted(
            "the journal is missing (the write-ahead log, in the file `journal`)".to_owned(),
        ));
    }
    // The journal has its full size before the database learns its key. Its lost end may have held
    // acknowledged writes.
    if known.is_some() && path.metadata()?.len() < CAPACITY as u64 {
        return Err(Error::Corrupted(
            "the journal is truncated (the write-ahead log, in the file `journal`)".to_owned(),
        ));
    }
    let key = known.unwrap_or_else(|| {
        blake3::derive_key(
            "gossip-cdn 2026 journal of the message history",
            &options.fresh_key,
        )
    });
    let sequence = if known.is_some() {
        tables::journaled(&db.begin_read()?)?
    } else {
        0
    };
    let (journal, bodies) = Journal::open(&path, key, sequence, CAPACITY, folder.faults.clone())?;
    if !is_there {
        folder.sync()?;
    }
    if known.is_none() {
        change(db, Durability::Immediate, |transaction| {
            tables::make(transaction)?;
            transaction
                .open_table(tables::META.definition)?
                .insert(tables::JOURNAL_KEY, &key[..])?;
            Ok(())
        })?;
    }
    let bytes = bodies.iter().map(|body| body.len() as u64).sum();
    let rows = Memtable::default();
    (sequence..)
        .zip(bodies)
        .try_for_each(|(sequence, body)| read_rows(&body, &rows, sequence))?;
    tables::require_all(&db.begin_read()?)?;
    let recent = Memtables::of(rows, journal.sequence());
    let view = || recent.view(|| Ok(db.begin_read()?));
    if !must_check && let Some(summary) = tables::summary::kept(&view()?, hasher.sketch())? {
        return Ok(FolderContent {
            journal,
            bytes,
            recent,
            damage: DamageCounts::default(),
            summary,
            is_verified: false,
        });
    }
    let checked = rows::check(view, hasher)?;
    let is_right = checked.damaged.is_empty() && checked.matches_indexes(&view()?)?;
    let Checked {
        damaged, summary, ..
    } = checked;
    let counts = DamageCounts {
        records: damaged.len() as u64,
        indexes: u64::from(!is_right && damaged.is_empty()),
        ..DamageCounts::default()
    };
    let mut found = FolderContent {
        journal,
        bytes,
        recent,
        damage: counts,
        summary,
        is_verified: true,
    };
    if !is_right {
        found.repair(db, &damaged, hasher)?;
    }
    // If it stays, the next start only takes longer.
    std::fs::remove_file(unchecked_path(&folder.database())).ok();
    Ok(found)
}

impl FolderContent {
    /// Puts everything into the tables, removes the damaged rows, and makes the indexes anew.
    fn repair(
        &mut self,
        db: &redb::Database,
        damaged: &[KeyBytes],
        hasher: &ItemHasher,
    ) -> Result<(), Error> {
        change(db, Durability::None, |transaction| {
            self.recent.freeze(0).put_into(transaction)?;
            rows::drop_damaged(transaction, damaged)
        })?;
        let usage = tables::to_json(&[], &rows::remake(db, hasher)?)?;
        change(db, Durability::Immediate, |transaction| {
            transaction
                .open_table(tables::META.definition)?
                .insert(tables::USAGE, usage.as_slice())?;
            if !damaged.is_empty() {
                log::mark_incomplete(transaction)?;
            }
            tables::note_journaled(transaction, self.journal.sequence())
        })?;
        // A row with a damaged key may be out of order, and then a search does not find it.
        if !damaged.is_empty()
            && !rows::check(
                || Memtables::default().view(|| Ok(db.begin_read()?)),
                hasher,
            )?
            .damaged
            .is_empty()
        {
            return Err(Error::Corrupted(
                "a damaged record cannot be removed".to_owned(),
            ));
        }
        match damaged.len() {
            0 => tracing::error!(
                "the indexes did not match the records and were rebuilt; check the disk that \
                 holds the data folder"
            ),
            found => tracing::error!(
                found,
                "removed corrupt records (blob metadata); they will be fetched again from other \
                 nodes"
            ),
        }
        self.journal.restart();
        (self.bytes, self.recent) = (
            0,
            Memtables::of(Memtable::default(), self.journal.sequence()),
        );
        Ok(())
    }
}

/// Makes one commit.
pub(super) fn change(
    db: &redb::Database,
    durability: Durability,
    change: impl FnOnce(&WriteTransaction) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut transaction = db.begin_write()?;
    transaction.set_durability(durability)?;
    // Without quick repair, redb reads the whole file at a start after a crash. A commit that is
    // not durable needs none.
    transaction.set_quick_repair(matches!(durability, Durability::Immediate));
    change(&transaction)?;
    Ok(transaction.commit()?)
}

pub(super) fn journal_key(db: &redb::Database) -> Result<Option<[u8; 32]>, Error> {
    let row = db
        .begin_read()?
        .open_table(tables::META.definition)?
        .get(tables::JOURNAL_KEY)?
        .map(|row| row.value().try_into());
    row.transpose()
        .map_err(|_| Error::Corrupted("the journal's checksum key is not 32 bytes long".to_owned()))
}

/// The identity of this node in its next incarnation.
fn identity(rows: &View, options: &Options) -> Result<Identity, Error> {
    let known = rows
        .get(tables::META, tables::SECRET)?
        .and_then(|row| <[u8; 32]>::try_from(row.value()).ok());
    let (mut secret, incarnation) = match known {
        Some(secret) => (
            secret,
            rows.meta::<u64>(tables::INCARNATION)?.unwrap_or_default(),
        ),
        None => (options.fresh_key, 0),
    };
    let mut node_credentials = rows.meta::<NodeCredentials>(tables::CREDENTIALS)?;
    if let Some(credentials) = &mut node_credentials
        && options
            .entry
            .as_ref()
            .is_some_and(|entry| credentials.are_exposed_by(entry))
    {
        // A node that can sign no further key becomes another node.
        if let Some(rotated) =
            credentials.rotated(&secret.into(), SecretKey::from(options.fresh_key).public())
        {
            *credentials = rotated;
        }
        secret = options.fresh_key;
    }
    Ok(Identity::new(
        secret,
        incarnation.saturating_add(1),
        node_credentials.as_ref(),
        options.entry.as_ref(),
    ))
}

/// The same node with another key.
fn rotated(identity: Identity, secret: [u8; 32]) -> Result<Identity, OpenError> {
    let node_credentials = identity.node_credentials.and_then(|node_credentials| {
        node_credentials.rotated(&identity.secret.into(), SecretKey::from(secret).public())
    });
    Ok(Identity {
        secret,
        node_credentials: Some(node_credentials.ok_or(OpenError::NoSuccessor)?),
        ..identity
    })
}

/// Whether what the folder holds allows the node the place in a network that it is about to take.
fn check_entry(
    rows: &View,
    identity: &Identity,
    options: &Options,
) -> Result<Result<(), OpenError>, Error> {
    if options.refuses_open_folder
        && rows.has(tables::META, tables::SECRET)?
        && !rows.has(tables::META, tables::CREDENTIALS)?
    {
        return Ok(Err(OpenError::OpenNetwork));
    }
    if matches!(options.entry, Some(Enrolment::Configured(_)))
        && identity.node_credentials.is_none()
    {
        return Err(Error::Corrupted(
            "the database file store.redb is missing or empty".to_owned(),
        ));
    }
    let usage: Usage = rows.meta(tables::USAGE)?.unwrap_or_default();
    let brings_blobs =
        usage.live_blobs + usage.tombstones > 0 && !rows.has(tables::META, tables::CREDENTIALS)?;
    Ok(match &identity.node_credentials {
        Some(node_credentials)
            if brings_blobs && node_credentials.admission.owner() != OwnerId::FOUNDER =>
        {
            Err(OpenError::NotEmpty)
        }
        Some(_) | None => Ok(()),
    })
}

/// The addresses of members in an invitation that the node has taken; `None` without one.
fn invited(
    identity: &Identity,
    entry: Option<&Enrolment>,
) -> Result<Option<Vec<String>>, OpenError> {
    match (&identity.node_credentials, entry) {
        (Some(node_credentials), Some(entry)) if !node_credentials.fit(entry) => {
            Err(OpenError::OtherNetwork)
        }
        (Some(_), Some(Enrolment::Invited(invitation))) => Ok(Some(
            invitation
                .entrances
                .iter()
                .map(|entrance| entrance.address.clone())
                .collect(),
        )),
        _ => Ok(None),
    }
}

/// The rows that change with a node's place in its network. `contacts` are addresses of nodes that
/// it has to meet.
fn rows_of_entry(
    rows: &View,
    identity: &Identity,
    contacts: Option<Vec<String>>,
) -> Result<Vec<(&'static str, Vec<u8>)>, Error> {
    let mut changed = Vec::new();
    if let Some(contacts) = contacts {
        changed.push((tables::CONTACTS, tables::to_json(&[], &contacts)?));
    }
    let before = rows
        .meta::<NodeCredentials>(tables::CREDENTIALS)?
        .map(|credentials| credentials.owner_fingerprint());
    if let Some(fingerprint) = identity
        .node_credentials
        .as_ref()
        .map(NodeCredentials::owner_fingerprint)
        && before != Some(fingerprint)
        && let Some(mut ledger) = rows.meta::<Ledger>(tables::LEDGER)?
    {
        // No node with the new secret has given this one an access key yet, so a thief has planted
        // any that claims it.
        ledger.retain(|key| key.owner_key != fingerprint);
        changed.push((tables::LEDGER, tables::to_json(&[], &ledger)?));
    }
    Ok(changed)
}

/// Blocks of uploads whose record never came, or has not come yet.
fn unowned(rows: &View) -> Result<Vec<ContentHash>, Error> {
    rows.range(tables::UNOWNED, ..)?
        .map(|row| Ok(ContentHash(*row?.0.value())))
        .collect()
}

/// Whether the block is here, or missing: then its file may be the only copy that is left.
fn needs_file(view: &View, hash: ContentHash) -> Result<bool, Error> {
    Ok(view.has(tables::BLOCKS, &hash.0)? || view.lacks(hash)?)
}

/// Makes the blocks missing whose files are gone.
fn give_up_gone_files(shared: &Shared, committer: &mut Committer) -> Result<(), Error> {
    for byte in 0..=u8::MAX {
        for gone in presence::compare(shared, &shared.folder.disk, byte)?
            .gone
            .chunks(presence::AT_ONCE)
        {
            let noted = gone.iter().cloned().collect();
            // After an error the store is degraded, and the running node checks the files when it
            // has recovered.
            let Some(outcome) = committer.write(Vec::new(), BTreeSet::new(), &noted) else {
                return Ok(());
            };
            unlink(shared, &outcome);
        }
    }
    Ok(())
}

/// Removes files that nothing needs, and finds those of blocks that are on their way.
fn sweep(shared: &Shared) -> Result<(), Error> {
    let view = shared.view()?;
    let has_remote = shared.usage.lock().remote.is_some();
    shared.folder.sweep(|hash| {
        if has_remote
            && view.has(tables::OFFLOADED, &hash.0)?
            && !view.has(tables::SPARE, &hash.0)?
        {
            shared.folder.disk.remove(Removal {
                hash,
                size: None,
                reason: Reason::Offloaded,
            });
        }
        needs_file(&view, hash)
    })?;
    upkeep::keep_partials(
        shared,
        &shared.folder.disk,
        shared.folder.disk.find_partials()?,
    )
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::path::PathBuf;

    use gossip_cdn_protocol::{NodeId, Record, Store as _};

    use super::super::Store;
    use super::super::fixture::{
        Fixture, blob, content, files, noise, options, persist, start, write,
    };
    use super::*;
    use crate::folder::FORMAT;

    fn refused(dir: &Path, options: Options) -> OpenError {
        Store::open(dir, options).err().unwrap()
    }

    fn snapshot(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
        files(dir)
            .into_iter()
            .map(|path| (path.clone(), std::fs::read(path).unwrap()))
            .collect()
    }

    #[test]
    fn the_folder_is_locked_against_a_second_store() {
        let fixture = Fixture::new();
        assert!(matches!(
            refused(fixture.dir(), options()),
            OpenError::Locked { .. }
        ));
    }

    #[test]
    fn a_folder_is_free_when_store_and_writer_are_gone() {
        let fixture = Fixture::new().reopened();
        assert_eq!(fixture.store.identity().incarnation, 2);
    }

    #[test]
    fn another_cluster_or_another_format_is_refused_and_the_folder_is_untouched() {
        let dir = tempfile::tempdir().unwrap();
        drop(Store::open(dir.path(), options()).unwrap());
        std::fs::write(dir.path().join("tmp").join("0"), "left by a crash").unwrap();
        let before = snapshot(dir.path());
        let other = refused(
            dir.path(),
            Options {
                cluster: "other".into(),
                ..options()
            },
        );
        assert!(
            matches!(&other, OpenError::OtherCluster { found, wanted } if found == "test" && wanted == "other"),
            "{other}"
        );
        assert_eq!(snapshot(dir.path()), before);

        let format_file = dir.path().join("store.json");
        std::fs::write(
            &format_file,
            format!(r#"{{"format": {}, "whatever": []}}"#, FORMAT + 1),
        )
        .unwrap();
        let before = snapshot(dir.path());
        let newer = refused(dir.path(), options());
        assert!(
            matches!(newer, OpenError::NewerFormat { found, ours: FORMAT, .. } if found == FORMAT + 1),
            "{newer}"
        );
        assert_eq!(snapshot(dir.path()), before);

        std::fs::write(&format_file, r#"{"format": 11, "cluster": "test"}"#).unwrap();
        let before = snapshot(dir.path());
        let older = refused(dir.path(), options());
        assert!(
            matches!(older, OpenError::OlderFormat { found: 11, .. }),
            "{older}"
        );
        assert!(
            ["development build", "nothing was changed", "--data"]
                .iter()
                .all(|text| older.to_string().contains(text)),
            "{older}"
        );
        assert_eq!(snapshot(dir.path()), before);
    }

    #[test]
    fn a_folder_that_lacks_a_table_is_refused_with_a_remedy() {
        let dir = tempfile::tempdir().unwrap();
        let (store, writer) = Store::open(dir.path(), options()).unwrap();
        let transaction = store.shared.database.begin_write().unwrap();
        assert!(
            transaction
                .delete_table(tables::OBJECTS.definition)
                .unwrap()
        );
        transaction.commit().unwrap();
        drop((store, writer));
        let message = refused(dir.path(), options()).to_string();
        assert!(
            ["objects_v1", "gossip-cdn restore", "--data"]
                .iter()
                .all(|part| message.contains(part)),
            "{message}"
        );
    }

    #[test]
    fn a_folder_without_its_journal_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        drop(Store::open(dir.path(), options()).unwrap());
        std::fs::remove_file(dir.path().join("journal")).unwrap();
        let refused = refused(dir.path(), options());
        assert!(refused.to_string().contains("journal"), "{refused}");
        assert!(!dir.path().join("journal").exists());
    }

    #[test]
    fn a_truncated_journal_is_refused_and_stays_as_it_is() {
        let dir = tempfile::tempdir().unwrap();
        drop(Store::open(dir.path(), options()).unwrap());
        let journal = File::options()
            .write(true)
            .open(dir.path().join("journal"))
            .unwrap();
        for length in [CAPACITY as u64 - 1, 4096, 0] {
            journal.set_len(length).unwrap();
            let message = refused(dir.path(), options()).to_string();
            assert!(
                message.contains("journal is truncated") && message.contains("gossip-cdn restore"),
                "{message}"
            );
            assert_eq!(journal.metadata().unwrap().len(), length);
        }
    }

    #[test]
    fn a_folder_that_cannot_be_made_is_an_error_that_names_it() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        std::fs::write(&file, "").unwrap();
        let error = refused(&file.join("node"), options());
        assert!(
            error.to_string().contains(&file.display().to_string()),
            "{error}"
        );
    }

    #[test]
    fn identity_stays_and_the_incarnation_grows_with_every_start() {
        let dir = tempfile::tempdir().unwrap();
        let open = |options| Store::open(dir.path(), options).unwrap().0.identity();
        let first = open(options());
        let second = open(Options {
            fresh_key: [9; 32],
            ..options()
        });
        assert_eq!((first.incarnation, second.incarnation), (1, 2));
        assert_eq!((first.id, first.secret), (second.id, second.secret));
        assert_eq!(first.id, NodeId::from_public_key(&first.public));
        let restored = crate::Restoration::of_copy(dir.path(), [9; 32])
            .unwrap()
            .finish(true)
            .unwrap()
            .identity();
        assert_eq!((restored.incarnation, restored.secret), (1, [9; 32]));
        assert_ne!(restored.id, first.id);
    }

    #[tokio::test]
    async fn a_restored_folder_keeps_its_blobs_and_an_incarnation_that_grew_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let (store, writer) = Store::open(dir.path(), options()).unwrap();
        let record = write(&Record::default(), 1, 5, content(b"a", None));
        let grown = gossip_cdn_protocol::Persist {
            incarnation: Some(40),
            ..persist(&[(blob(1), &record)])
        };
        let durable = store.persist(grown).await;
        store.close();
        start(writer).join().unwrap().unwrap();
        assert_eq!(durable.await.unwrap(), Ok(()));
        drop(store);
        let (store, writer) = Store::open(dir.path(), options()).unwrap();
        assert_eq!(store.identity().incarnation, 41);
        drop((store, writer));
        let store = crate::Restoration::of_copy(dir.path(), [9; 32])
            .unwrap()
            .finish(true)
            .unwrap();
        assert_eq!(store.blob(blob(1)).unwrap(), Some(record));
    }

    #[tokio::test]
    async fn another_key_is_taken_behind_what_is_queued_and_lasts() {
        let fixture = Fixture::new();
        let was = fixture.store.identity();
        let record = write(&Record::default(), 1, 5, content(b"a", None));
        let grown = gossip_cdn_protocol::Persist {
            incarnation: Some(40),
            ..persist(&[(blob(1), &record)])
        };
        let durable = fixture.store.persist(grown).await;
        fixture.store.take_key([9; 32]).await.unwrap();
        assert_eq!(durable.await.unwrap(), Ok(()));
        let is = fixture.store.identity();
        assert_eq!((is.secret, is.incarnation), ([9; 32], 1));
        assert_ne!(is.id, was.id);
        let crashed = fixture.after_a_crash();
        assert_eq!(
            (
                crashed.store.identity().id,
                crashed.store.identity().incarnation
            ),
            (is.id, 2)
        );
        assert_eq!(crashed.store.blob(blob(1)).unwrap(), Some(record));
    }

    #[tokio::test]
    async fn what_a_crash_left_halfway_is_swept() {
        let fixture = Fixture::new();
        let kept = noise(100_000, 1);
        let stored = fixture.upload(&kept).await;
        let record = write(&Record::default(), 1, 5, content(&kept, None));
        fixture.persist(&[(blob(1), &record)]).await;
        // Two uploads whose records never come, an upload under way, and a file whose row never
        // came.
        let orphans = [
            fixture.upload(&noise(100_000, 2)).await,
            fixture.upload(&noise(10, 3)).await,
        ];
        let mut under_way = fixture.store.upload();
        for seed in 4..7 {
            under_way.write(noise(1 << 20, seed).into()).await.unwrap();
        }
        fixture.drain().await;
        let rowless = ContentHash::of(b"rowless");
        std::fs::write(fixture.store.shared.folder.disk.block(rowless), b"rowless").unwrap();
        std::fs::write(fixture.store.shared.folder.disk.outboard(rowless), b"").unwrap();
        assert!(!fixture.files("tmp").is_empty());

        let crashed = fixture.after_a_crash();
        assert!(crashed.files("tmp").is_empty());
        assert_eq!(crashed.files("blocks").len(), 1);
        for orphan in &orphans {
            assert!(!crashed.store.holds(orphan.hash).unwrap());
        }
        assert_eq!(crashed.store.usage().block_bytes, 100_000);
        assert!(crashed.bytes(stored.hash) == Some(kept));
    }

    #[test]
    fn block_files_without_their_database_are_not_swept() {
        let dir = tempfile::tempdir().unwrap();
        drop(Store::open(dir.path(), options()).unwrap());
        std::fs::remove_file(dir.path().join("store.redb")).unwrap();
        let block = dir.path().join("blocks").join("ab").join("ab".repeat(32));
        std::fs::write(&block, "bytes").unwrap();
        assert!(matches!(
            refused(dir.path(), options()),
            OpenError::Database { .. }
        ));
        assert!(block.exists());
    }

    #[test]
    fn a_crash_at_the_very_first_start_leaves_a_folder_that_opens() {
        let dir = tempfile::tempdir().unwrap();
        // The format file is written, the database is half made.
        drop(Folder::claim(dir.path(), "test", Faults::default()).unwrap());
        std::fs::write(dir.path().join("tmp").join("store.redb"), [0; 100]).unwrap();
        let (store, _writer) = Store::open(dir.path(), options()).unwrap();
        assert_eq!(store.identity().incarnation, 1);
        assert!(dir.path().join("store.redb").exists());
    }
}
