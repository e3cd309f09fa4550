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
use gossip_cdn_protocol::{BlobId, Payload, Record};
use icu_normalizer::DecomposingNormalizerBorrowed;
use icu_normalizer::properties::CanonicalCombiningClassMapBorrowed;
use redb::{Key, Value};
use uuid::Uuid;

use super::unfinished;
use crate::tables::{self, StoreTable};
use crate::view::Changes;
use crate::{Usage, objects};

/// Precedes a further word in the index of names.
pub(crate) const WORDS: char = char::MAX;
/// Most guests whose bytes are counted. In an open network a client can write GUIDs that name any
/// owner.
const MAX_GUESTS: usize = 256;
/// Most further words of one name in the index.
const MAX_WORDS: usize = 64;
/// Most characters that the index keeps from a further word on. A longer search finds names only by
/// their beginning.
const WORD_LENGTH: usize = 64;
/// Kana and Han characters. Texts in them have no spaces, so a word may begin with each.
const UNSPACED: RangeInclusive<char> = '\u{3040}'..='\u{9fff}';

/// The key of a blob under a name, or under a word of it: the text, a zero, and the GUID.
pub(crate) fn name_key(name: &str, blob: BlobId) -> Vec<u8> {
    [name.as_bytes(), &[0], blob.0.as_bytes()].concat()
}

/// The name and the blob in a key of the index of names.
pub(crate) fn name_and_blob(key: &[u8]) -> Option<(&[u8], BlobId)> {
    let (rest, id) = key.split_last_chunk::<16>()?;
    Some((rest.strip_suffix(&[0])?, BlobId(Uuid::from_bytes(*id))))
}

/// A text without upper case, accents and forms that only look different, so that people find what
/// they would call the same. `Amélie` has two encodings, and a Mac uses the other one.
pub(crate) fn folded(text: &str) -> String {
    if text.is_ascii() {
        return text.to_ascii_lowercase();
    }
    let accents = const { CanonicalCombiningClassMapBorrowed::new() };
    let letters = DecomposingNormalizerBorrowed::new_nfkd()
        .normalize_iter(text.chars())
        .filter(|letter| accents.get_u8(*letter) == 0);
    // In upper case, ß is SS, and both small sigmas are one.
    letters
        .flat_map(char::to_uppercase)
        .flat_map(char::to_lowercase)
        .collect()
}

/// The names under which the index has a blob: its own first, then one for each further word.
pub(crate) fn indexed_names(name: &str) -> Vec<String> {
    let name = folded(name.trim_start_matches(WORDS));
    let mut words = Vec::new();
    let mut last = None;
    for (at, first) in name.char_indices() {
        let Some(before) = last.replace(first) else {
            continue;
        };
        let begins = first.is_alphanumeric()
            && (!char::is_alphanumeric(before) || UNSPACED.contains(&first));
        if begins && words.len() < MAX_WORDS {
            words.push(
                std::iter::once(WORDS)
                    .chain(name.split_at(at).1.chars().take(WORD_LENGTH))
                    .collect(),
            );
        }
    }
    words.insert(0, name);
    words
}

/// Where the rows of the indexes go: into a commit, or into the digest that checks them.
pub(crate) trait IndexRows {
    /// Adds a row, or removes it.
    fn set<K: Key, V: Value>(
        &mut self,
        table: StoreTable<K, V>,
        key: K::SelfType<'_>,
        value: V::SelfType<'_>,
        is_there: bool,
    );
}

impl IndexRows for Changes {
    fn set<K: Key, V: Value>(
        &mut self,
        table: StoreTable<K, V>,
        key: K::SelfType<'_>,
        value: V::SelfType<'_>,
        is_there: bool,
    ) {
        if is_there {
            self.insert(table, key, value)
        } else {
            self.remove(table, key)
        }
    }
}

/// Updates the indexes after the record of a blob changed from `old` to `new`.
pub(crate) fn update(
    rows: &mut impl IndexRows,
    blob: BlobId,
    old: Option<&Record>,
    new: &Record,
    usage: &mut Usage,
) {
    for (record, is_there) in [(old, false), (Some(new), true)] {
        let Some((record, winner)) = record.and_then(|record| Some((record, record.winner()?)))
        else {
            continue;
        };
        let stamp = tables::stamp_bytes(winner.stamp, blob);
        let tally = |count: &mut u64| {
            *count = if is_there {
                *count + 1
            } else {
                count.saturating_sub(1)
            }
        };
        if let Some(guest) = blob.owner().filter(|owner| *owner != OwnerId::FOUNDER) {
            let bytes = record.payloads().map(|payload| payload.size).sum();
            let before = usage.published.remove(&guest).unwrap_or(0);
            let after = if is_there {
                before.saturating_add(bytes)
            } else {
                before.saturating_sub(bytes)
            };
            if after > 0 && usage.published.len() < MAX_GUESTS {
                usage.published.insert(guest, after);
            }
        }
        if let Some(floor) = record.collected_at() {
            rows.set(
                tables::COLLECTABLE,
                &tables::collectable_bytes(floor, blob),
                (),
                is_there,
            );
        }
        if blob.is_hidden() {
            unfinished::index_key(blob, record)
                .inspect(|key| rows.set(tables::UNFINISHED, key, (), is_there));
            tables::events::index_key(blob, record)
                .inspect(|key| rows.set(tables::EVENTS, key, (), is_there));
            if StoredLink::of(record).is_ok() {
                rows.set(tables::LINKS, blob.0.as_bytes(), (), is_there);
            }
            continue;
        }
        if record.versions().len() > 1 {
            rows.set(tables::CONFLICTS, &stamp, (), is_there);
            tally(&mut usage.conflicts);
        }
        if winner.content.is_tombstone() {
            rows.set(tables::TOMBSTONES, &stamp, (), is_there);
            tally(&mut usage.tombstones);
            continue;
        }
        tally(&mut usage.live_blobs);
        if let Some(((bucket, key), owner)) = winner.content.place().zip(blob.owner()) {
            let value = objects::index_value(winner);
            if winner.content.is_archived() {
                rows.set(
                    tables::ARCHIVE,
                    &objects::versions::archive_key(owner, bucket, key, winner.written()),
                    &value,
                    is_there,
                );
            } else {
                rows.set(
                    tables::OBJECTS,
                    &objects::index_key(owner, bucket, key),
                    &value,
                    is_there,
                );
            }
            continue;
        }
        rows.set(tables::NEWEST, &stamp, (), is_there);
        rows.set(tables::IDS, blob.0.as_bytes(), (), is_there);
        for name in BTreeSet::from_iter(indexed_names(
            winner
                .content
                .payload()
                .and_then(Payload::file_name)
                .unwrap_or_default(),
        )) {
            rows.set(tables::NAMES, &name_key(&name, blob), (), is_there);
        }
    }
}
