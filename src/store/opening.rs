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
//! 7. A folder of an earlier format is converted before its tables are used ([`formats`]).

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
use redb::{Durability, Error, ReadableDatabase, ReadableTable as _, WriteTransaction};
use tokio::sync::mpsc;

use super::blocks::damage::{DamageCounts, Damages};
use super::blocks::guards::Guards;
use super::blocks::hot::Hot;
use super::blocks::presence;
use super::database::checked::sums_path;
use super::database::health::Health;
use super::database::triage::unchecked_path;
use super::database::{self, Database};
use super::disks::Disks;
use super::disks::removal::{Reason, Removal};
use super::folder::faults::Faults;
use super::folder::new_secret::{self, SecretChange};
use super::folder::{Folder, at, formats, secrets};
use super::incoming::arrivals::Arrivals;
use super::journal::{CAPACITY, Journal};
use super::space::{SpaceState, reserve};
use super::tables::rows::{self, Checked};
use super::tables::{self, KeyBytes};
use super::trash::TrashState;
use super::view::memtable::Memtable;
use super::view::revisions::Revisions;
use super::view::{Memtables, View, read_rows};
use super::writer::committer::{Committer, unlink};
use super::writer::queue::{Queue, Request};
use super::{Identity, OpenError, Options, Shared, Usage, catch_corruption, log};

/// How many bytes of the ballast are released for each attempt to reopen a store that has found its
/// disk full. A guess: a commit of the greatest size.
const ROOM_TO_REOPEN: u64 = 4 << 20;

/// The state of an open store, and what its writer needs.
type Opened = (Arc<Shared>, mpsc::Receiver<Request>, Committer);

/// Opens the store in `dir`. If a page of the database fails its checksum meanwhile, tries once
/// more, beginning with a triage of the damage.
pub(super) fn open(dir: &Path, options: Options, faults: Faults) -> Result<Opened, OpenError> {
    let health = Arc::<Health>::default();
    let first_attempt = try_open(dir, options.clone(), faults.clone(), Arc::clone(&health));
    let needs_triage = first_attempt.is_err() && health.has_mismatch();
    // With `new_key` there is no second attempt: the first may have replaced the key already.
    if !needs_triage || options.new_key {
        return first_attempt;
    }
    health.recover_silently();
    try_open(dir, options, faults, health)
}

/// Makes one attempt to open the store: locks the folder, recovers the database and the journal,
/// and commits the node's next incarnation.
fn try_open(
    dir: &Path,
    options: Options,
    faults: Faults,
    health: Arc<Health>,
) -> Result<Opened, OpenError> {
    secrets::check_file(dir, &options)?;
    let folder = Folder::open(dir, &options.cluster, faults.clone())?;
    let to_open_error = |error| open_error(dir, &health, error);
    let ballast = Arc::clone(&folder.ballast);
    let database = Database::new(options.cache_bytes, Arc::clone(&health), faults, ballast);
    let hasher = ItemHasher::new(&options.cluster);

    // Recover the last commit. redb panics on some kinds of damage, hence `catch_corruption`.
    let must_check = triage_if_due(&folder, &database, &hasher).map_err(to_open_error)?;
    let path = database_path(&folder)?;
    let db = catch_corruption(|| database.open(&path)).map_err(to_open_error)?;
    formats::convert_folder(&folder, &db, &options, &health)?;
    let content = catch_corruption(|| recover(&folder, &db, &options, &hasher, must_check))
        .map_err(to_open_error)?;
    let FolderContent {
        journal,
        bytes,
        recent,
        damage,
        summary,
        is_verified,
    } = content;
    database.put(db);
    if path != folder.database() {
        at(dir, folder.publish_database())?;
    }

    let view = || recent.view(|| database.begin_read());
    let deciding = catch_corruption(|| decide_identity(dir, &view()?, &options));
    let identity = deciding.map_err(to_open_error)??;
    let usage = catch_corruption(|| view()?.meta(tables::USAGE)).map_err(to_open_error)?;
    let contacts = invited_contacts(&identity, options.entry.as_ref())?;
    let offered_space =
        catch_corruption(|| offered_space(&view()?, &identity)).map_err(to_open_error)?;

    let trash =
        catch_corruption(|| TrashState::load(&view()?, options.trash)).map_err(to_open_error)?;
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
        reserved_bytes: 0.into(),
        freed: 0.into(),
        trimmer: Default::default(),
        is_checkpointing: false.into(),
        usage: Mutex::new(usage.unwrap_or_default()),
        recent,
        counted: Mutex::new(Some(summary)),
        is_verified: is_verified.into(),
        hot: Hot::new(options.cache_bytes / 2),
        shard_hashes: Default::default(),
        computed_trees: Default::default(),
        buffers: Arc::default(),
        staged: Default::default(),
        expected_pushes: Default::default(),
        space: SpaceState::new(offered_space),
        trash,
        remote: Default::default(),
        commits: 0.into(),
        generations: 0.into(),
        revisions: Revisions::new(),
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
    catch_corruption(|| begin_incarnation(&shared, &mut committer, identity, contacts))
        .map_err(to_open_error)?;
    let keys = &shared.options.folder_keys;
    if let Err(error) = secrets::update_file(dir, &shared.identity.lock(), keys) {
        tracing::warn!(%error, "cannot note which secret opens the data folder");
    }
    Ok((shared, requests, committer))
}

/// Returns the node's identity for this start. The inner error says why the node may not use the
/// folder `dir`, and the outer one is a failure of the database.
fn decide_identity(
    dir: &Path,
    view: &View,
    options: &Options,
) -> Result<Result<Identity, OpenError>, Error> {
    if let Some(refusal) = secrets::set_aside_or_refuse(dir, view, options)? {
        return Ok(Err(refusal));
    }
    let identity = next_identity(view, options)?;
    Ok(match reason_to_refuse(view, &identity, options)? {
        Some(refusal) => Err(refusal),
        None => replace_key_if_asked(identity, options),
    })
}

/// Converts an error of the database, depending on whether the disk or the content is to blame.
pub(super) fn open_error(dir: &Path, health: &Health, error: Error) -> OpenError {
    let dir = dir.to_owned();
    if matches!(&error, Error::Io(source) if source.kind() == ErrorKind::StorageFull) {
        // Nothing is wrong with the database, and space may become free.
        return OpenError::Io {
            path: dir,
            source: ErrorKind::StorageFull.into(),
        };
    }
    let reason = error.to_string();
    if health.blames_disk_for(&error) {
        OpenError::Disk { dir, reason }
    } else {
        OpenError::Database { dir, reason }
    }
}

/// Returns the bytes that the stored layout says this node offers, or 0 if it has no offer.
fn offered_space(view: &View, identity: &Identity) -> Result<u64, Error> {
    let Some(layout) = view.meta::<Layout>(tables::LAYOUT)? else {
        return Ok(0);
    };
    Ok(layout
        .offers
        .get(&identity.id)
        .map_or(0, |offer| offer.space))
}

/// Makes the first commit after a start, which stores `identity`, and cleans up after the previous
/// process.
fn begin_incarnation(
    shared: &Shared,
    committer: &mut Committer,
    identity: Identity,
    contacts: Option<Vec<String>>,
) -> Result<(), Error> {
    // The uploads of these blocks ended with the previous process.
    let abandoned = unreferenced_blocks(&shared.view()?)?;
    let rows = enrolment_rows(&shared.view()?, &shared.options, &identity, contacts)?;
    committer.begin_generation(identity, abandoned.into_iter().collect(), rows)?;
    sweep_at_start(shared)?;

    // Look for lost files now only if the records were checked at this start. A large store skips
    // both, and does them in the background.
    if shared.is_verified.load(Ordering::Relaxed) {
        mark_gone_files_missing(shared, committer)?;
    }
    Ok(())
}

/// Closes the database of a store that has failed, recovers it from the disk as at a start, and
/// returns the journal. Nothing can be read meanwhile.
pub(super) fn reopen(shared: &Shared) -> Result<Journal, Error> {
    let Shared {
        folder,
        database,
        options,
        hasher,
        ..
    } = shared;
    database.close();
    // Some file systems report a full disk only at a sync, or need room to overwrite the journal.
    if database.health.degraded().is_some_and(|why| why.no_room) {
        folder.ballast.release(ROOM_TO_REOPEN);
    }
    triage_if_due(folder, database, hasher)?;
    // After a failed sync, the page cache may hold writes that never reached the disk.
    for path in [
        folder.database(),
        sums_path(&folder.database()),
        folder.journal(),
    ] {
        database::drop_page_cache(&File::open(path)?);
    }

    let db = catch_corruption(|| database.open(&folder.database()))?;
    let must_check = true;
    let content = catch_corruption(|| recover(folder, &db, options, hasher, must_check))?;

    // Replace everything in memory that describes the folder.
    shared
        .is_verified
        .store(content.is_verified, Ordering::Relaxed);
    shared.recent.restart(content.recent);
    shared
        .journal_backlog
        .store(content.bytes, Ordering::Relaxed);
    shared
        .owed
        .store(reserve::growth(content.bytes, 0), Ordering::Relaxed);
    database.put(db);
    shared.damages.count(|counts| {
        counts.records += content.damage.records;
        counts.indexes += content.damage.indexes;
    });
    *shared.counted.lock() = Some(content.summary);
    *shared.usage.lock() = shared.view()?.meta(tables::USAGE)?.unwrap_or_default();
    Ok(content.journal)
}

/// Returns the identity of this node after its store was reopened in the same process. The key in
/// memory is used only if the disk has none.
pub(super) fn identity_after_reopening(shared: &Shared) -> Result<Identity, Error> {
    let options = Options {
        fresh_key: shared.identity.lock().secret,
        ..shared.options.clone()
    };
    next_identity(&shared.view()?, &options)
}

/// Cleans up after the first commit of a reopened store. The blocks of running uploads stay.
pub(super) fn sweep_after_reopening(shared: &Shared) -> Result<(), Error> {
    shared
        .guards
        .release_unguarded(unreferenced_blocks(&shared.view()?)?);
    sweep_unguarded(shared)
}

/// Removes the block files that have no row, unless they are guarded: then something in this
/// process is about to write that row.
fn sweep_unguarded(shared: &Shared) -> Result<(), Error> {
    let view = shared.view()?;
    shared.folder.sweep::<Error>(|hash| {
        if needs_file(&view, hash)? {
            return Ok(true);
        }
        // The file stays if it cannot be marked as being deleted, because it is guarded.
        let is_condemned = shared.guards.condemn_files(hash);
        Ok(!is_condemned)
    })?;
    shared.guards.end_all_deletions();
    Ok(())
}

/// Runs a triage of the closed database, which decides whether its damage can be tolerated, if one
/// of its pages has failed its checksum, or if it has no checksums. Returns whether all records
/// must be checked, because of this triage or an earlier one.
fn triage_if_due(folder: &Folder, database: &Database, hasher: &ItemHasher) -> Result<bool, Error> {
    let path = folder.database();
    if path.try_exists()? {
        let is_due = database.health.has_mismatch() || !sums_path(&path).try_exists()?;
        if is_due {
            database.triage(&path, hasher)?;
            return Ok(true);
        }
    }
    Ok(unchecked_path(&path).try_exists()?)
}

/// Returns the path of the database. If there is none yet, returns the temporary path at which a
/// new database is created.
fn database_path(folder: &Folder) -> Result<PathBuf, OpenError> {
    let named = folder.database();
    if at(&named, named.try_exists())? {
        return Ok(named);
    }
    if at(&named, folder.has_blocks())? {
        // With a new, empty database, the cleanup at the start would delete all these block files.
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

/// A journal that was opened, with the rows that only it has.
pub(super) struct Replayed {
    pub(super) journal: Journal,
    /// Length of these rows in the journal, in bytes.
    bytes: u64,
    pub(super) recent: Memtables,
}

/// Replays the journal, checks all records and their indexes, and repairs the damage that it finds.
/// Unless `must_check`, a large store skips the check, and relies on its stored summary.
fn recover(
    folder: &Folder,
    db: &redb::Database,
    options: &Options,
    hasher: &ItemHasher,
    must_check: bool,
) -> Result<FolderContent, Error> {
    let Replayed {
        journal,
        bytes,
        recent,
    } = replay_journal(folder, db, options)?;
    tables::require_all(&db.begin_read()?)?;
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
    let mut damage = DamageCounts::default();
    if !checked.damaged.is_empty() {
        damage.records = checked.damaged.len() as u64;
    } else if !checked.matches_indexes(&view()?)? {
        damage.indexes = 1;
    }

    let Checked {
        damaged, summary, ..
    } = checked;
    let mut content = FolderContent {
        journal,
        bytes,
        recent,
        damage,
        summary,
        is_verified: true,
    };
    if damage.records > 0 || damage.indexes > 0 {
        content.repair(db, &damaged, hasher)?;
    }
    // If this marker cannot be removed, the next start only takes longer.
    std::fs::remove_file(unchecked_path(&folder.database())).ok();
    Ok(content)
}

/// Opens the journal, and reads the rows that the database lacks into memory. For a new database,
/// creates the journal and the tables.
pub(super) fn replay_journal(
    folder: &Folder,
    db: &redb::Database,
    options: &Options,
) -> Result<Replayed, Error> {
    let path = folder.journal();
    // A database that still has its temporary name has no tables yet.
    let is_new = !folder.database().try_exists()?;
    let stored_key = if is_new { None } else { journal_key(db)? };
    let has_journal_file = path.try_exists()?;

    let (key, first_sequence) = if let Some(key) = stored_key {
        require_whole_journal(&path, has_journal_file)?;
        (key, tables::journaled(&db.begin_read()?)?)
    } else {
        let context = "gossip-cdn 2026 journal of the message history";
        (blake3::derive_key(context, &options.fresh_key), 0)
    };
    let (journal, bodies) =
        Journal::open(&path, key, first_sequence, CAPACITY, folder.faults.clone())?;
    if !has_journal_file {
        folder.sync()?;
    }
    if stored_key.is_none() {
        change(db, Durability::Immediate, |transaction| {
            tables::make(transaction)?;
            if is_new {
                formats::note_current(transaction)?;
            }
            transaction
                .open_table(tables::META.definition)?
                .insert(tables::JOURNAL_KEY, &key[..])?;
            Ok(())
        })?;
    }

    let bytes = bodies.iter().map(|body| body.len() as u64).sum();
    let rows = Memtable::default();
    for (sequence, body) in (first_sequence..).zip(bodies) {
        read_rows(&body, &rows, sequence)?;
    }
    let recent = Memtables::of(rows, journal.sequence());
    Ok(Replayed {
        journal,
        bytes,
        recent,
    })
}

/// Fails if the journal of a database that has used one is missing or truncated. What is lost may
/// have held acknowledged writes.
fn require_whole_journal(path: &Path, exists: bool) -> Result<(), Error> {
    if !exists {
        return Err(Error::Corrupted(
            "the journal is missing (the write-ahead log, in the file `journal`)".to_owned(),
        ));
    }
    // A journal has its full size before the database learns its key.
    if path.metadata()?.len() < CAPACITY as u64 {
        return Err(Error::Corrupted(
            "the journal is truncated (the write-ahead log, in the file `journal`)".to_owned(),
        ));
    }
    Ok(())
}

impl FolderContent {
    /// Moves the journal's rows into the tables, removes the `damaged` records, and rebuilds the
    /// indexes. The journal is empty afterwards.
    fn repair(
        &mut self,
        db: &redb::Database,
        damaged: &[KeyBytes],
        hasher: &ItemHasher,
    ) -> Result<(), Error> {
        // Only the last commit is durable, so a crash leaves no half of the repair.
        change(db, Durability::None, |transaction| {
            self.recent.freeze(0).put_into(transaction)?;
            rows::drop_damaged(transaction, damaged)
        })?;
        let usage = tables::to_json(&[], &rows::rebuild_derived_rows(db, hasher)?)?;
        change(db, Durability::Immediate, |transaction| {
            transaction
                .open_table(tables::META.definition)?
                .insert(tables::USAGE, usage.as_slice())?;
            if !damaged.is_empty() {
                log::mark_incomplete(transaction)?;
            }
            tables::note_journaled(transaction, self.journal.sequence())
        })?;

        if damaged.is_empty() {
            tracing::error!(
                "the indexes did not match the records and were rebuilt; check the disk that \
                 holds the data folder"
            );
        } else {
            // A row with a damaged key may be out of order, and then its removal does not find it.
            let view = || Memtables::default().view(|| Ok(db.begin_read()?));
            if !rows::check(view, hasher)?.damaged.is_empty() {
                return Err(Error::Corrupted(
                    "a damaged record cannot be removed".to_owned(),
                ));
            }
            tracing::error!(
                found = damaged.len(),
                "removed corrupt records (blob metadata); they will be fetched again from other \
                 nodes"
            );
        }

        self.journal.restart();
        self.bytes = 0;
        self.recent = Memtables::of(Memtable::default(), self.journal.sequence());
        Ok(())
    }
}

/// Runs `change` in a write transaction of `db`, and commits that.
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

/// Returns the key of the journal's checksums, or `None` if the database has never had a journal.
pub(super) fn journal_key(db: &redb::Database) -> Result<Option<[u8; 32]>, Error> {
    let meta = db.begin_read()?.open_table(tables::META.definition)?;
    let Some(row) = meta.get(tables::JOURNAL_KEY)? else {
        return Ok(None);
    };
    match row.value().try_into() {
        Ok(key) => Ok(Some(key)),
        Err(_) => Err(Error::Corrupted(
            "the journal's checksum key is not 32 bytes long".to_owned(),
        )),
    }
}

/// Returns the identity of this node in its next incarnation. The node takes the fresh key of
/// `options` if it has no key yet, or if its network's secret has been replaced after a theft.
fn next_identity(view: &View, options: &Options) -> Result<Identity, Error> {
    let mut secret = options.fresh_key;
    let mut incarnation: u64 = 0;
    if let Some(value) = view.secret_value(options, tables::SECRET)?
        && let Ok(stored_secret) = <[u8; 32]>::try_from(value)
    {
        secret = stored_secret;
        incarnation = view.meta(tables::INCARNATION)?.unwrap_or_default();
    }

    let mut node_credentials = stored_credentials(view, options)?;
    if let Some(credentials) = &mut node_credentials
        && let Some(entry) = &options.entry
        && credentials.are_exposed_by(entry)
    {
        if options.routine_change.is_some() {
            // `reason_to_refuse` checks that it names this very change.
            *credentials = credentials.readmitted(&secret.into(), entry);
        } else {
            // The old key signs the new one. If it can sign no further key, the node gets a new id.
            let new_key = SecretKey::from(options.fresh_key).public();
            if let Some(rotated) = credentials.rotated(&secret.into(), new_key) {
                *credentials = rotated;
            }
            secret = options.fresh_key;
        }
    }
    Ok(Identity::new(
        secret,
        incarnation.saturating_add(1),
        node_credentials.as_ref(),
        options.entry.as_ref(),
    ))
}

/// Returns the credentials that the node had when it last ran.
fn stored_credentials(view: &View, options: &Options) -> Result<Option<NodeCredentials>, Error> {
    let Some(mut credentials) = view.meta::<NodeCredentials>(tables::CREDENTIALS)? else {
        return Ok(None);
    };
    credentials.secrets = view.secret_json(options, tables::OWNER_SECRETS)?;
    // An invited node has its data key only in the ledger. The ledger drops that key when the
    // owner's secret changes, so the credentials keep a copy.
    let ledger: Ledger = view.secret_json(options, tables::LEDGER)?;
    let data_keys = &mut credentials.secrets.data_keys;
    data_keys.extend(ledger.data_key().cloned());
    Ok(Some(credentials))
}

/// Gives the node the fresh key of `options`, if they ask for a new key. The old key signs the new
/// one, so the node keeps its id.
fn replace_key_if_asked(identity: Identity, options: &Options) -> Result<Identity, OpenError> {
    // A node that has found a new secret in its configuration has the fresh key already.
    let is_replaced = identity.secret == options.fresh_key && identity.incarnation > 1;
    if !options.new_key || is_replaced {
        return Ok(identity);
    }

    let credentials = identity.node_credentials.ok_or(OpenError::NoSuccessor)?;
    let new_key = SecretKey::from(options.fresh_key).public();
    let rotated = credentials
        .rotated(&identity.secret.into(), new_key)
        .ok_or(OpenError::NoSuccessor)?;
    Ok(Identity {
        secret: options.fresh_key,
        node_credentials: Some(rotated),
        ..identity
    })
}

/// Returns why the content of the folder keeps the node from taking its place in a network, or
/// `None` if nothing does.
fn reason_to_refuse(
    view: &View,
    identity: &Identity,
    options: &Options,
) -> Result<Option<OpenError>, Error> {
    // Only the folder of a node in a closed network has credentials.
    if options.refuses_open_folder
        && view.has(tables::META, tables::SECRET)?
        && !view.has(tables::META, tables::CREDENTIALS)?
    {
        return Ok(Some(OpenError::OpenNetwork));
    }
    // A secret in the configuration does not say which network to enter. The node then needs the
    // credentials in its database, so their absence means that the database was lost.
    let needs_credentials = matches!(options.entry, Some(Enrolment::Configured(_)));
    if needs_credentials && identity.node_credentials.is_none() {
        return Err(Error::Corrupted(
            "the database file store.redb is missing or empty".to_owned(),
        ));
    }

    if let Some(before) = &stored_credentials(view, options)?
        && let Some(after) = &identity.node_credentials
        && let Some(refusal) = (SecretChange { before, after }).refusal(view, options)?
    {
        return Ok(Some(refusal));
    }

    // A guest may not bring blobs into the network that it joins.
    let usage: Usage = view.meta(tables::USAGE)?.unwrap_or_default();
    let has_records = usage.live_blobs + usage.tombstones > 0;
    let brings_blobs = has_records && !view.has(tables::META, tables::CREDENTIALS)?;
    let is_guest = identity.owner() != OwnerId::FOUNDER;
    if brings_blobs && is_guest {
        return Ok(Some(OpenError::NotEmpty));
    }
    let has_open_files = brings_blobs && usage.live_blobs > 0;
    Ok((has_open_files && options.refuses_open_files).then_some(OpenError::OpenFiles))
}

/// Returns the addresses of the members that the node's invitation names, or `None` if it has no
/// invitation. Fails if `entry` is for another network or owner than the node's credentials.
fn invited_contacts(
    identity: &Identity,
    entry: Option<&Enrolment>,
) -> Result<Option<Vec<String>>, OpenError> {
    let (Some(credentials), Some(entry)) = (&identity.node_credentials, entry) else {
        return Ok(None);
    };
    if !credentials.fit(entry) {
        return Err(OpenError::OtherNetwork);
    }
    let Enrolment::Invited(invitation) = entry else {
        return Ok(None);
    };
    if let Some(key) = invitation.guest_key()
        && credentials.owner_key().is_some()
        && key.public() != credentials.owner_public_key()
    {
        return Err(OpenError::OtherGuestSecret);
    }
    let addresses = invitation
        .entrances
        .iter()
        .map(|entrance| entrance.address.clone());
    Ok(Some(addresses.collect()))
}

/// Returns the names and values of the metadata rows that change with the node's place in its
/// network: the `contacts` that it has to meet, and its ledger.
fn enrolment_rows(
    view: &View,
    options: &Options,
    identity: &Identity,
    contacts: Option<Vec<String>>,
) -> Result<Vec<(&'static str, Vec<u8>)>, Error> {
    let mut rows = Vec::new();
    if let Some(contacts) = contacts {
        rows.push((tables::CONTACTS, tables::to_json(&[], &contacts)?));
    }

    let Some(credentials) = &identity.node_credentials else {
        return Ok(rows);
    };
    let mut is_exposed = secrets::is_key_exposed(view, identity, &options.folder_keys)?;
    let mut ledger: Ledger = view.secret_json(options, tables::LEDGER)?;
    if let Some(before) = &stored_credentials(view, options)?
        && before.owner_fingerprint() != credentials.owner_fingerprint()
    {
        let change = SecretChange {
            before,
            after: credentials,
        };
        change.apply(view, options, &mut ledger)?;
        is_exposed |= change.keeps_plain_key(view, options)?;
    }
    new_secret::warn_if_too_late(credentials, options, &ledger);
    if is_exposed {
        let owner = credentials.owner_public_key();
        rows.push((tables::EXPOSED_UNDER, tables::to_json(&[], &owner)?));
    }
    if let Some(data_key) = credentials.data_key() {
        ledger.set_data_key(data_key);
    }
    rows.push((tables::LEDGER, tables::to_json(&[], &ledger)?));
    Ok(rows)
}

/// Lists the stored blocks that no record refers to. They are from uploads whose records never
/// came, or have not come yet.
fn unreferenced_blocks(view: &View) -> Result<Vec<ContentHash>, Error> {
    let mut hashes = Vec::new();
    for row in view.range(tables::UNREFERENCED, ..)? {
        let (hash, _) = row?;
        hashes.push(ContentHash(*hash.value()));
    }
    Ok(hashes)
}

/// Returns whether the file of a block must stay: the block is stored, or it is missing, and the
/// file may be its last copy.
fn needs_file(view: &View, hash: ContentHash) -> Result<bool, Error> {
    Ok(view.has(tables::BLOCKS, &hash.0)? || view.lacks(hash)?)
}

/// Marks the blocks whose files are gone from the data folder as missing.
fn mark_gone_files_missing(shared: &Shared, committer: &mut Committer) -> Result<(), Error> {
    for byte in 0..=u8::MAX {
        let differences = presence::compare(shared, &shared.folder.disk, byte)?;
        for gone in differences.gone.chunks(presence::AT_ONCE) {
            let reports = gone.iter().cloned().collect();
            let Some(outcome) = committer.write(Vec::new(), BTreeSet::new(), &reports) else {
                // The commit has failed, so the store is degraded. The running node checks the
                // files when it has recovered.
                return Ok(());
            };
            unlink(shared, &outcome);
        }
    }
    Ok(())
}

/// Removes the block files that nothing needs.
fn sweep_at_start(shared: &Shared) -> Result<(), Error> {
    let view = shared.view()?;
    let disk = &shared.folder.disk;
    let has_remote_tier = shared.usage.lock().remote.is_some();
    shared.folder.sweep(|hash| {
        // A crash may have left the file of a block that was evicted to the remote tier.
        let is_only_remote = has_remote_tier
            && view.has(tables::OFFLOADED, &hash.0)?
            && !view.has(tables::SPARE, &hash.0)?;
        if is_only_remote {
            disk.remove(Removal {
                hash,
                size: None,
                reason: Reason::Offloaded,
            });
        }
        needs_file(&view, hash)
    })
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::collections::BTreeMap;
    use std::path::PathBuf;

    use gossip_cdn_protocol::{NodeId, Record, Store as _};

    use super::super::Store;
    use super::super::fixture::{
        Fixture, blob, content, files, noise, options, persist, start, write,
    };
    use super::*;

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
        assert_matches!(refused(fixture.dir(), options()), OpenError::Locked { .. });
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

        let known = formats::of_folders();
        for format in [known.end() + 1, known.start() - 1] {
            let json = format!(r#"{{"format": {format}, "whatever": []}}"#);
            std::fs::write(dir.path().join("store.json"), json).unwrap();
            let before = snapshot(dir.path());
            let error = refused(dir.path(), options());
            assert!(
                matches!(error, OpenError::OtherFormat { found, ours, .. } if found == format && ours == *known.end()),
                "{error}"
            );
            assert!(
                ["newer release", "nothing was changed", "--data"]
                    .iter()
                    .all(|text| error.to_string().contains(text)),
                "{error}"
            );
            assert_eq!(snapshot(dir.path()), before);
        }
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
        let restored = crate::Restoration::of_copy(dir.path(), [9; 32].into())
            .unwrap()
            .finish(gossip_cdn_protocol::model::fixture::node(1), true)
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
        let store = crate::Restoration::of_copy(dir.path(), [9; 32].into())
            .unwrap()
            .finish(gossip_cdn_protocol::model::fixture::node(1), true)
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
        assert_matches!(refused(dir.path(), options()), OpenError::Database { .. });
        assert!(block.exists());
    }

    #[test]
    fn a_crash_at_the_very_first_start_leaves_a_folder_that_opens() {
        let dir = tempfile::tempdir().unwrap();
        // The format file is written, the database is half made.
        drop(Folder::open(dir.path(), "test", Faults::default()).unwrap());
        std::fs::write(dir.path().join("tmp").join("store.redb"), [0; 100]).unwrap();
        let (store, _writer) = Store::open(dir.path(), options()).unwrap();
        assert_eq!(store.identity().incarnation, 1);
        assert!(dir.path().join("store.redb").exists());
    }
}
