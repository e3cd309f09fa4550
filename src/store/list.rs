//! Lists blobs page by page, sorted by time, name or GUID.
//!
//! The cursor is the index key of the last entry of the previous page (keyset pagination). So every
//! page costs one seek plus its entries. A write between two page requests cannot cause a blob to
//! be repeated or skipped, unless it changes that blob's sort key.

use std::ops::Bound;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use gossip_cdn_protocol::{BlobId, Record, StoreError};
use redb::Error;
use uuid::Uuid;

use super::tables::indexes::{self, WORDS, folded, indexed_names};
use super::tables::{self, StampBytes, StoreTable};
use super::view::View;
use super::{Shared, store_error};

/// The order in which blobs are listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Order {
    /// Latest winner first.
    #[default]
    Newest,
    /// By file name, whatever its case and accents; blobs without one first.
    Name,
    /// By GUID.
    Id,
}

/// The blobs that can be listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Which {
    /// Live blobs.
    #[default]
    Live,
    /// Deleted blobs.
    Deleted,
    /// Blobs with several live versions, whether the winner is a tombstone or not.
    Conflicts,
}

/// Which blobs to list.
#[derive(Debug, Clone, Default)]
pub struct ListQuery {
    /// The order of the list.
    pub order: Order,
    /// Only blobs with a word in their file name that begins with this, whatever its case and
    /// accents. Needs [`Order::Name`]. Names that begin with it come first.
    pub name: Option<String>,
    /// The blobs to list. Deleted blobs and conflicts need [`Order::Newest`].
    pub which: Which,
    /// The cursor of the previous page.
    pub after: Option<String>,
    /// The maximum number of entries in the page; at least 1.
    pub limit: usize,
}

/// A page of blobs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListPage {
    /// The blobs with their records.
    pub entries: Vec<(BlobId, Record)>,
    /// Where the next page begins; `None` at the end.
    pub next: Option<String>,
}

/// Why there is no page.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ListError {
    /// The cursor does not belong to a list in this order.
    #[error("the pagination cursor is not valid for this listing")]
    InvalidCursor,
    /// No index serves this query.
    #[error(
        "this combination of filter and sort order is not supported: a name search must be sorted \
         by name; lists of deleted blobs or conflicts must be sorted newest first and cannot be \
         searched"
    )]
    NoIndex,
    /// The store cannot be read.
    #[error("{0}")]
    Store(#[from] StoreError),
}

impl From<Error> for ListError {
    fn from(error: Error) -> Self {
        Self::Store(store_error(error))
    }
}

/// The index that serves a list.
#[derive(Clone, Copy)]
enum Index {
    Newest,
    Name,
    Id,
    Tombstones,
    Conflicts,
}

impl Index {
    /// Returns the index that serves `query`.
    fn of(query: &ListQuery) -> Result<Self, ListError> {
        match (query.which, query.order, &query.name) {
            (Which::Live, Order::Newest, None) => Ok(Self::Newest),
            (Which::Live, Order::Id, None) => Ok(Self::Id),
            (Which::Live, Order::Name, _) => Ok(Self::Name),
            (Which::Deleted, Order::Newest, None) => Ok(Self::Tombstones),
            (Which::Conflicts, Order::Newest, None) => Ok(Self::Conflicts),
            (Which::Live, Order::Newest | Order::Id, Some(_))
            | (Which::Deleted | Which::Conflicts, Order::Newest, Some(_))
            | (Which::Deleted | Which::Conflicts, Order::Name | Order::Id, _) => {
                Err(ListError::NoIndex)
            }
        }
    }

    /// Returns at most `count` entries of this index that come after the key `after`. Only the
    /// index of names uses `search`, which must be [`folded`].
    fn entries(
        self,
        view: &View,
        search: &str,
        after: Option<Vec<u8>>,
        count: usize,
    ) -> Result<Vec<IndexEntry>, ListError> {
        match self {
            Self::Newest => by_stamp(view, tables::NEWEST, after, count),
            Self::Tombstones => by_stamp(view, tables::TOMBSTONES, after, count),
            Self::Conflicts => by_stamp(view, tables::CONFLICTS, after, count),
            Self::Id => by_id(view, after, count),
            Self::Name => by_name(view, search, after, count),
        }
    }

    /// Returns the first byte of this index's cursors.
    fn letter(self) -> u8 {
        match self {
            Self::Newest => b'n',
            Self::Name => b'm',
            Self::Id => b'i',
            Self::Tombstones => b'd',
            Self::Conflicts => b'c',
        }
    }

    /// Encodes a key of this index as a cursor for clients.
    fn cursor(self, key: &[u8]) -> String {
        let mut bytes = vec![self.letter()];
        bytes.extend_from_slice(key);
        URL_SAFE_NO_PAD.encode(bytes)
    }

    /// Decodes a cursor into a key. Fails if the cursor is malformed or belongs to another index.
    fn key(self, cursor: &str) -> Result<Vec<u8>, ListError> {
        let bytes = URL_SAFE_NO_PAD
            .decode(cursor)
            .map_err(|_| ListError::InvalidCursor)?;
        match bytes.split_first() {
            Some((letter, key)) if *letter == self.letter() => Ok(key.to_vec()),
            Some(_) | None => Err(ListError::InvalidCursor),
        }
    }
}

/// A row of an index.
struct IndexEntry {
    /// The key of the row, from which a cursor is made.
    key: Vec<u8>,
    blob: BlobId,
}

/// Reads the page of blobs that `query` asks for.
pub(super) fn page(shared: &Shared, query: &ListQuery) -> Result<ListPage, ListError> {
    let index = Index::of(query)?;
    let mut after = match &query.after {
        Some(cursor) => Some(index.key(cursor)?),
        None => None,
    };
    let view = shared.view()?;
    let limit = query.limit.max(1);
    let search = folded(query.name.as_deref().unwrap_or_default());

    // Read one entry more than asked for, to learn whether there is a next page.
    let mut keys = Vec::new();
    let mut entries = Vec::new();
    while entries.len() <= limit {
        let count = limit + 1 - entries.len();
        let candidates = index.entries(&view, &search, after.take(), count)?;
        let Some(last) = candidates.last() else {
            break;
        };
        after = Some(last.key.clone());

        for IndexEntry { key, blob } in candidates {
            let Some(record) = view.record(shared.hasher.key(blob))? else {
                continue;
            };
            // A search can match several words of one name. List the blob only once.
            if matches!(index, Index::Name) && !is_first_match(&key, &search, &record) {
                continue;
            }
            keys.push(key);
            entries.push((blob, record));
        }
    }

    let has_more = entries.len() > limit;
    let next = has_more.then(|| index.cursor(&keys[limit - 1]));
    entries.truncate(limit);
    Ok(ListPage { entries, next })
}

/// Returns at most `count` entries of an index by stamp, newest first, that are older than the key
/// `after`.
fn by_stamp(
    view: &View,
    table: StoreTable<&'static StampBytes, ()>,
    after: Option<Vec<u8>>,
    count: usize,
) -> Result<Vec<IndexEntry>, ListError> {
    let after: Option<StampBytes> = fixed_size_key(after)?;
    let end = after.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
    let mut entries = Vec::new();
    for row in view.range_back(table, (Bound::Unbounded, end))?.take(count) {
        let (key, _) = row?;
        entries.push(IndexEntry {
            key: key.value().to_vec(),
            blob: tables::stamp_blob(key.value()),
        });
    }
    Ok(entries)
}

/// Returns at most `count` entries of the index by GUID that come after the key `after`.
fn by_id(view: &View, after: Option<Vec<u8>>, count: usize) -> Result<Vec<IndexEntry>, ListError> {
    let after: Option<[u8; 16]> = fixed_size_key(after)?;
    let start = after.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
    let mut entries = Vec::new();
    for row in view
        .range(tables::IDS, (start, Bound::Unbounded))?
        .take(count)
    {
        let (id, _) = row?;
        entries.push(IndexEntry {
            key: id.value().to_vec(),
            blob: BlobId(Uuid::from_bytes(*id.value())),
        });
    }
    Ok(entries)
}

/// Returns at most `count` entries of the index of names that come after the key `after`.
///
/// Names that begin with `search` come first, followed by names in which a later word begins with
/// `search`. An empty search returns all names.
fn by_name(
    view: &View,
    search: &str,
    after: Option<Vec<u8>>,
    count: usize,
) -> Result<Vec<IndexEntry>, ListError> {
    if let Some(after) = &after
        && indexes::name_and_blob(after).is_none()
    {
        return Err(ListError::InvalidCursor);
    }

    // The rows for later words begin with `WORDS`, and sort after the rows for whole names.
    let word_marker = WORDS.to_string();
    let mut prefixes = vec![search.to_owned()];
    if !search.is_empty() {
        prefixes.push(format!("{word_marker}{search}"));
    }

    let mut entries = Vec::new();
    for prefix in prefixes {
        // Begin at the cursor or at the prefix, whichever comes later.
        let start = match &after {
            Some(after) if after.as_slice() >= prefix.as_bytes() => {
                Bound::Excluded(after.as_slice())
            }
            Some(_) | None => Bound::Included(prefix.as_bytes()),
        };
        let rows = view.range(tables::NAMES, (start, Bound::Unbounded))?;
        for row in rows.take(count - entries.len()) {
            let (key, _) = row?;
            let key = key.value();
            let Some((_, blob)) = indexes::name_and_blob(key) else {
                continue;
            };
            let is_match = if search.is_empty() {
                !key.starts_with(word_marker.as_bytes())
            } else {
                key.starts_with(prefix.as_bytes())
            };
            if !is_match {
                break;
            }
            entries.push(IndexEntry {
                key: key.to_vec(),
                blob,
            });
        }
    }
    Ok(entries)
}

/// Returns whether `key`, from the index of names, is for the first place in the record's file name
/// that matches `search`.
fn is_first_match(key: &[u8], search: &str, record: &Record) -> bool {
    let payload = record.winner().and_then(|winner| winner.content.payload());
    let file_name = payload
        .and_then(|payload| payload.file_name())
        .unwrap_or_default();
    let first_match = indexed_names(file_name)
        .into_iter()
        .find(|name| name.trim_start_matches(WORDS).starts_with(search));
    match (first_match, indexes::name_and_blob(key)) {
        (Some(first_match), Some((name_in_key, _))) => name_in_key == first_match.as_bytes(),
        (None, _) | (_, None) => false,
    }
}

/// Converts the key of a cursor into an array. Fails if the key has another length.
fn fixed_size_key<const N: usize>(key: Option<Vec<u8>>) -> Result<Option<[u8; N]>, ListError> {
    let Some(key) = key else {
        return Ok(None);
    };
    let array = key.try_into().map_err(|_| ListError::InvalidCursor)?;
    Ok(Some(array))
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::Content;
    use proptest::prelude::*;

    use super::super::fixture::{Fixture, blob, content, write};
    use super::*;

    fn query(order: Order) -> ListQuery {
        ListQuery {
            order,
            limit: 100,
            ..ListQuery::default()
        }
    }

    /// Reads all pages of a query. Returns the numbers of the blobs.
    fn walk(fixture: &Fixture, query: &ListQuery) -> Vec<u128> {
        let mut query = query.clone();
        let mut found = Vec::new();
        loop {
            let page = fixture.store.list(&query).unwrap();
            assert!(
                page.entries.len() <= query.limit
                    && (page.next.is_none() || page.entries.len() == query.limit)
            );
            found.extend(page.entries.iter().map(|(blob, _)| blob.0.as_u128()));
            match page.next {
                Some(cursor) => query.after = Some(cursor),
                None => return found,
            }
        }
    }

    async fn seven_blobs() -> Fixture {
        let fixture = Fixture::new();
        let names = [
            Some("b/2"),
            Some("a"),
            None,
            Some("b/1"),
            Some("b/1"),
            Some("é"),
            Some("b"),
        ];
        for (n, name) in (1..).zip(names) {
            let stamp = if n % 2 == 0 { 100 + n } else { n };
            let record = write(&Record::default(), 1, stamp, content(&[1], name));
            fixture.persist(&[(blob(u128::from(n)), &record)]).await;
        }
        fixture
    }

    #[tokio::test]
    async fn every_order_lists_everything_once_whatever_the_size_of_a_page() {
        let fixture = seven_blobs().await;
        for limit in [1, 2, 3, 6, 7, 8] {
            let walk = |order| {
                walk(
                    &fixture,
                    &ListQuery {
                        limit,
                        ..query(order)
                    },
                )
            };
            assert_eq!(walk(Order::Newest), [6, 4, 2, 7, 5, 3, 1]);
            assert_eq!(walk(Order::Id), [1, 2, 3, 4, 5, 6, 7]);
            assert_eq!(walk(Order::Name), [3, 2, 7, 4, 5, 1, 6]);
        }
        for (name, expected) in [
            ("b", vec![7, 4, 5, 1]),
            ("b/", vec![4, 5, 1]),
            ("B/1", vec![4, 5]),
            ("é", vec![6]),
            ("z", vec![]),
        ] {
            for limit in [1, 2, 9] {
                assert_eq!(
                    walk(
                        &fixture,
                        &ListQuery {
                            limit,
                            name: Some(name.into()),
                            ..query(Order::Name)
                        }
                    ),
                    expected,
                    "{name}"
                );
            }
        }
    }

    #[tokio::test]
    async fn a_search_finds_any_word_of_a_name_and_each_blob_once() {
        let fixture = Fixture::new();
        let names = [
            "IMG_2041 Coffee.jpg",
            "coffee, more coffee.txt",
            "Büro/ÄRGER.pdf",
            "会議資料.pdf",
            "decoffeinated",
            "Coffee",
        ];
        let others = [
            "2026-12-22 Minutes of the board meeting in New York final",
            "Straße οδος",
            "chez Amélie",
        ];
        for (n, name) in (1..).zip(names.into_iter().chain(others)) {
            fixture
                .persist(&[(
                    blob(n),
                    &write(&Record::default(), 1, 5, content(&[1], Some(name))),
                )])
                .await;
        }
        for (search, expected) in [
            ("coffee", vec![6, 2, 1]),
            ("COFFEE.j", vec![1]),
            ("2041", vec![1]),
            ("ärger", vec![3]),
            ("資料", vec![4]),
            ("pdf", vec![3, 4]),
            ("feinated", vec![]),
            ("final", vec![7]),
            ("2026-12-22 minutes of the board meeting in new y", vec![7]),
            ("ΟΔΟΣ", vec![8]),
            ("strasse", vec![8]),
            ("Ame\u{301}lie", vec![9]),
            ("amelie", vec![9]),
        ] {
            for limit in [1, 2, 9] {
                let query = ListQuery {
                    limit,
                    name: Some(search.into()),
                    ..query(Order::Name)
                };
                assert_eq!(walk(&fixture, &query), expected, "{search}");
            }
        }
        assert_eq!(
            walk(&fixture, &query(Order::Name)),
            [7, 3, 9, 6, 2, 5, 1, 8, 4]
        );
    }

    #[tokio::test]
    async fn a_deleted_blob_moves_to_the_deleted_ones_and_back() {
        let fixture = seven_blobs().await;
        let deleted = ListQuery {
            which: Which::Deleted,
            ..query(Order::Newest)
        };
        for n in [4, 2] {
            let tombstone = write(
                &fixture.store.blob(blob(n)).unwrap().unwrap(),
                1,
                300 - u64::try_from(n).unwrap(),
                Content::Tombstone,
            );
            fixture.persist(&[(blob(n), &tombstone)]).await;
        }
        assert_eq!(walk(&fixture, &deleted), [2, 4]);
        assert_eq!(walk(&fixture, &query(Order::Newest)), [6, 7, 5, 3, 1]);
        assert_eq!(walk(&fixture, &query(Order::Name)), [3, 7, 5, 1, 6]);
        assert_eq!(walk(&fixture, &query(Order::Id)), [1, 3, 5, 6, 7]);
        let usage = fixture.store.usage();
        assert_eq!((usage.live_blobs, usage.tombstones), (5, 2));
        let again = write(
            &fixture.store.blob(blob(4)).unwrap().unwrap(),
            1,
            400,
            content(&[1], Some("new")),
        );
        fixture.persist(&[(blob(4), &again)]).await;
        assert_eq!(walk(&fixture, &deleted), [2]);
        assert_eq!(walk(&fixture, &query(Order::Newest)), [4, 6, 7, 5, 3, 1]);
    }

    #[tokio::test]
    async fn conflicts_are_found_among_any_number_of_blobs_and_go_when_they_are_resolved() {
        let fixture = seven_blobs().await;
        let conflicts = ListQuery {
            which: Which::Conflicts,
            ..query(Order::Newest)
        };
        let versions = |n| fixture.store.blob(blob(n)).unwrap().unwrap();
        assert_eq!(walk(&fixture, &conflicts), [0; 0]);
        // Two old blobs get a second version. A third gets a tombstone from a node that knows
        // nothing else of it.
        for (n, said) in [
            (1, content(&[2], Some("a"))),
            (3, content(&[3], None)),
            (2, Content::Tombstone),
        ] {
            let mut record = versions(n);
            let other = write(&Record::default(), 2, 500 + u64::try_from(n).unwrap(), said);
            record.insert(other.winner().unwrap().clone());
            assert_eq!(record.versions().len(), 2);
            fixture.persist(&[(blob(n), &record)]).await;
        }
        for limit in [1, 2, 3, 4] {
            assert_eq!(
                walk(
                    &fixture,
                    &ListQuery {
                        limit,
                        ..conflicts.clone()
                    }
                ),
                [3, 2, 1],
                "{limit} a page"
            );
        }
        assert_eq!(fixture.store.usage().conflicts, 3);
        fixture
            .persist(&[(blob(3), &write(&versions(3), 1, 900, content(&[4], None)))])
            .await;
        assert_eq!(walk(&fixture, &conflicts), [2, 1]);
        assert_eq!(fixture.store.usage().conflicts, 2);
        assert_eq!(
            fixture.store.list(&ListQuery {
                which: Which::Conflicts,
                ..query(Order::Id)
            }),
            Err(ListError::NoIndex)
        );
    }

    #[tokio::test]
    async fn a_cursor_is_good_for_its_own_order_only() {
        let fixture = seven_blobs().await;
        let next = |order| {
            fixture
                .store
                .list(&ListQuery {
                    limit: 2,
                    ..query(order)
                })
                .unwrap()
                .next
        };
        let after = |order, cursor| {
            fixture.store.list(&ListQuery {
                after: cursor,
                ..query(order)
            })
        };
        assert_eq!(
            after(Order::Id, next(Order::Newest)),
            Err(ListError::InvalidCursor)
        );
        assert_eq!(
            after(Order::Newest, next(Order::Name)),
            Err(ListError::InvalidCursor)
        );
        let page = after(Order::Id, next(Order::Id)).unwrap();
        assert_eq!((page.entries.len(), page.next), (5, None));
        assert_eq!(
            fixture.store.list(&ListQuery {
                name: Some("b".into()),
                ..query(Order::Id)
            }),
            Err(ListError::NoIndex)
        );
        assert_eq!(
            fixture.store.list(&ListQuery {
                which: Which::Deleted,
                ..query(Order::Name)
            }),
            Err(ListError::NoIndex)
        );
    }

    #[test]
    fn strange_cursors_are_refused_or_harmless() {
        let fixture = Fixture::new();
        proptest!(crate::fixture::cases(64), |(bytes in prop::collection::vec(any::<u8>(), 0..40), letter in prop::sample::select(b"nmidcx".to_vec()), text in ".{0,20}")| {
            let forged = URL_SAFE_NO_PAD.encode([&[letter], &bytes[..]].concat());
            for after in [forged, text.clone()] {
                let live = [Order::Newest, Order::Name, Order::Id].map(query);
                let others = [Which::Deleted, Which::Conflicts].map(|which| ListQuery { which, ..query(Order::Newest) });
                for query in live.into_iter().chain(others) {
                    let answer = fixture.store.list(&ListQuery { after: Some(after.clone()), ..query });
                    let refused = answer == Err(ListError::InvalidCursor);
                    let harmless = answer.is_ok_and(|page| page.entries.is_empty() && page.next.is_none());
                    prop_assert!(harmless || refused);
                }
            }
        });
    }
}
