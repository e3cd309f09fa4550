//! Maintains the secondary indexes that are used to list and search blobs.
//!
//! 1. A blob that is not deleted is indexed by time, by name and by GUID, according to its current
//!    version. A deleted blob is in the index of tombstones. An object in a bucket is in the index
//!    of objects instead of the time, name and GUID indexes, so buckets do not flood the lists of
//!    blobs.
//! 2. A blob with concurrent versions is also in the index of conflicts, even if the version that
//!    won is a delete.
//! 3. The index of names has each name with case and accents [folded]. For word search, it also has
//!    each suffix of the name that starts at a later word, prefixed with [`WORDS`]. For example,
//!    `My Café.jpg` is indexed as `my cafe.jpg`, and also under the suffixes `cafe.jpg` and `jpg`.
//! 4. A hidden record is in none of these indexes, and is not counted as a blob.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use gossip_cdn_protocol::model::grant::stored_link::StoredLink;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::model::owner::audit::AuditBatch;
use gossip_cdn_protocol::{BlobId, Payload, Record};
use icu_normalizer::DecomposingNormalizerBorrowed;
use icu_normalizer::properties::CanonicalCombiningClassMapBorrowed;
use redb::{Key, Value};
use uuid::Uuid;

use super::unfinished;
use crate::tables::{self, StoreTable};
use crate::view::Changes;
use crate::{Usage, objects};

/// Marks the rows for the later words of a name in the index of names. It sorts after every other
/// character.
pub(crate) const WORDS: char = char::MAX;
/// Most guests whose bytes are counted. In an open network a client can write GUIDs that name any
/// owner.
const MAX_GUESTS: usize = 256;
/// The most later words of one name that are indexed.
const MAX_WORDS: usize = 64;
/// The most characters that are indexed from a later word on. A longer search finds names only by
/// their beginning.
const WORD_LENGTH: usize = 64;
/// Kana and Han characters. Texts in them have no spaces, so a word may begin with each.
const UNSPACED: RangeInclusive<char> = '\u{3040}'..='\u{9fff}';

/// Returns the key of a blob under a name, or under a word of its name: the text, a zero byte, and
/// the GUID.
pub(crate) fn name_key(name: &str, blob: BlobId) -> Vec<u8> {
    [name.as_bytes(), &[0], blob.0.as_bytes()].concat()
}

/// Splits a key of the index of names into its text and its blob. Returns `None` if the key is
/// malformed.
pub(crate) fn name_and_blob(key: &[u8]) -> Option<(&[u8], BlobId)> {
    let (rest, id) = key.split_last_chunk::<16>()?;
    Some((rest.strip_suffix(&[0])?, BlobId(Uuid::from_bytes(*id))))
}

/// Normalizes a text for searching: removes case, accents, and differences that are only a matter
/// of encoding. For example, Unicode has two encodings of `Amélie`, and both become `amelie`.
pub(crate) fn folded(text: &str) -> String {
    if text.is_ascii() {
        return text.to_ascii_lowercase();
    }
    // NFKD separates accents from their letters. An accent has a combining class other than 0.
    let combining_classes = const { CanonicalCombiningClassMapBorrowed::new() };
    let letters = DecomposingNormalizerBorrowed::new_nfkd()
        .normalize_iter(text.chars())
        .filter(|letter| combining_classes.get_u8(*letter) == 0);
    // Going through upper case turns ß into ss, and unifies the two lowercase forms of sigma.
    letters
        .flat_map(char::to_uppercase)
        .flat_map(char::to_lowercase)
        .collect()
}

/// Returns the texts under which a file name is indexed: first the whole [folded] name, and then
/// the suffix that begins at each later word, marked with [`WORDS`].
pub(crate) fn indexed_names(name: &str) -> Vec<String> {
    let name = folded(name.trim_start_matches(WORDS));
    let mut texts = Vec::new();
    for (previous, (offset, letter)) in name.chars().zip(name.char_indices().skip(1)) {
        let is_boundary = !previous.is_alphanumeric() || UNSPACED.contains(&letter);
        let begins_word = is_boundary && letter.is_alphanumeric();
        if begins_word && texts.len() < MAX_WORDS {
            let (_, suffix) = name.split_at(offset);
            let mut text = String::from(WORDS);
            text.extend(suffix.chars().take(WORD_LENGTH));
            texts.push(text);
        }
    }
    texts.insert(0, name);
    texts
}

/// Whether a record enters the indexes and the counters, or leaves them.
#[derive(Clone, Copy)]
pub(crate) enum Action {
    Add,
    Remove,
}

impl Action {
    /// Adds `amount` to a counter, or subtracts it.
    fn adjust(self, counter: &mut u64, amount: u64) {
        *counter = match self {
            Self::Add => counter.saturating_add(amount),
            Self::Remove => counter.saturating_sub(amount),
        };
    }
}

/// Where the rows of the indexes go: into a commit, or into the digest that checks them.
pub(crate) trait IndexRows {
    /// Adds a row, or removes it.
    fn apply<K: Key, V: Value>(
        &mut self,
        action: Action,
        table: StoreTable<K, V>,
        key: K::SelfType<'_>,
        value: V::SelfType<'_>,
    );
}

impl IndexRows for Changes {
    fn apply<K: Key, V: Value>(
        &mut self,
        action: Action,
        table: StoreTable<K, V>,
        key: K::SelfType<'_>,
        value: V::SelfType<'_>,
    ) {
        match action {
            Action::Add => self.insert(table, key, value),
            Action::Remove => self.remove(table, key),
        }
    }
}

/// Updates the indexes and the counters in `usage` after the record of a blob has changed from
/// `old` to `new`.
pub(crate) fn update(
    rows: &mut impl IndexRows,
    blob: BlobId,
    old: Option<&Record>,
    new: &Record,
    usage: &mut Usage,
) {
    if let Some(old) = old {
        index_record(rows, Action::Remove, blob, old, usage);
    }
    index_record(rows, Action::Add, blob, new, usage);
}

/// Adds a record to all indexes and counters that it belongs in, or removes it from them.
fn index_record(
    rows: &mut impl IndexRows,
    action: Action,
    blob: BlobId,
    record: &Record,
    usage: &mut Usage,
) {
    let Some(winner) = record.winner() else {
        return;
    };
    count_guest_bytes(action, blob, record, usage);
    // Index a tombstone by the floor (a log and a timestamp) at which it may be removed.
    if let Some(floor) = record.collected_at() {
        let key = tables::collectable_bytes(floor, blob);
        rows.apply(action, tables::COLLECTABLE, &key, ());
    }
    // Hidden records are internal, such as the parts of uploads, and appear in no listing of blobs.
    if blob.is_hidden() {
        index_hidden_record(rows, action, blob, record);
        return;
    }

    for key in tables::sizes::encrypted_keys(blob, record) {
        rows.apply(action, tables::ENCRYPTED_SIZES, &key, ());
    }
    let stamp_key = tables::stamp_bytes(winner.stamp, blob);
    if record.versions().len() > 1 {
        rows.apply(action, tables::CONFLICTS, &stamp_key, ());
        action.adjust(&mut usage.conflicts, 1);
    }
    if winner.content.is_tombstone() {
        rows.apply(action, tables::TOMBSTONES, &stamp_key, ());
        action.adjust(&mut usage.tombstones, 1);
        return;
    }
    action.adjust(&mut usage.live_blobs, 1);

    // An object is listed only in its bucket.
    if let Some((bucket, key)) = winner.content.place()
        && let Some(owner) = blob.owner()
    {
        let value = objects::index_value(winner);
        if winner.content.is_archived() {
            let row_key = objects::versions::archive_key(owner, bucket, key, winner.written());
            rows.apply(action, tables::ARCHIVE, &row_key, &value);
        } else {
            let row_key = objects::index_key(owner, bucket, key);
            rows.apply(action, tables::OBJECTS, &row_key, &value);
        }
        return;
    }

    rows.apply(action, tables::NEWEST, &stamp_key, ());
    rows.apply(action, tables::IDS, blob.0.as_bytes(), ());
    let file_name = winner.content.payload().and_then(Payload::file_name);
    for name in BTreeSet::from_iter(indexed_names(file_name.unwrap_or_default())) {
        rows.apply(action, tables::NAMES, &name_key(&name, blob), ());
    }
}

/// Adds or removes the index row of a hidden record, if it is an unfinished upload, a part, a batch
/// of events or of the audit trail, or a link.
fn index_hidden_record(rows: &mut impl IndexRows, action: Action, blob: BlobId, record: &Record) {
    if let Some(key) = unfinished::index_key(blob, record) {
        rows.apply(action, tables::UNFINISHED, &key, ());
    }
    if let Some(key) = tables::events::index_key(blob, record) {
        rows.apply(action, tables::EVENTS, &key, ());
    }
    if StoredLink::of(record).is_ok() {
        rows.apply(action, tables::LINKS, blob.0.as_bytes(), ());
    }
    if AuditBatch::of(record).is_some() {
        rows.apply(action, tables::AUDIT, blob.0.as_bytes(), ());
    }
}

/// Adds or subtracts a record's bytes in the counter of the guest who owns it. A guest without
/// bytes has no counter, and at most [`MAX_GUESTS`] guests have one.
fn count_guest_bytes(action: Action, blob: BlobId, record: &Record, usage: &mut Usage) {
    let Some(guest) = blob.owner().filter(|owner| *owner != OwnerId::FOUNDER) else {
        return;
    };
    let record_bytes = record.payloads().map(|payload| payload.size).sum();
    let mut total = usage.published.remove(&guest).unwrap_or(0);
    action.adjust(&mut total, record_bytes);
    if total > 0 && usage.published.len() < MAX_GUESTS {
        usage.published.insert(guest, total);
    }
}
