//! Indexes the archived versions of objects, and lists them together with the current ones.
//!
//! ```text
//! key    owner (4), bucket, a zero byte, key, a zero byte, the inverted stamp of the upload (8)
//! value  as in the index of objects
//! ```
//!
//! This is a table of its own, so a list of current objects never reads an earlier version.

use gossip_cdn_protocol::model::object::version_id::ObjectVersionId;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::{Stamp, StoreError};
use redb::Error;

use super::{BEYOND, KeyQuery, ListedObject, decode_key, decode_object, index_bound, index_key};
use crate::view::View;
use crate::{Store, reading, tables};

/// A page of the versions in a bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VersionPage {
    /// The versions and delete markers in the order of their keys, the newest of each key first.
    /// Each comes with whether it is the latest of its key.
    pub versions: Vec<(ListedObject, bool)>,
    /// The folders, in order, each with the prefix and the delimiter.
    pub folders: Vec<String>,
    /// Where the next page begins, if more follow: the last key or folder of this page, and for a
    /// key the id of its last listed version.
    pub next: Option<(String, Option<ObjectVersionId>)>,
}

/// After an object's key, this byte sorts before all archived versions of the key, and after its
/// row in the index of current objects.
const BEFORE_VERSIONS: &[u8] = &[0];
/// After an object's key, this byte sorts after all archived versions of the key.
const AFTER_VERSIONS: &[u8] = &[1];
/// The length of what follows the object's key in the key of a row: a zero byte and the stamp.
const STAMP_SUFFIX: usize = 9;

/// Returns the key of an archived version in the index.
pub(crate) fn archive_key(owner: OwnerId, bucket: &str, key: &str, written: Stamp) -> Vec<u8> {
    [&index_key(owner, bucket, key)[..], &[0], &inverted(written)].concat()
}

/// Encodes a stamp so that newer stamps sort first.
fn inverted(stamp: Stamp) -> [u8; 8] {
    (!stamp.0).to_be_bytes()
}

impl Store {
    /// Returns a page of the versions in a bucket. With `before`, the page begins with those
    /// versions of the key `query.after` that are older than this stamp.
    pub fn versions(
        &self,
        owner: OwnerId,
        bucket: &str,
        query: KeyQuery<'_>,
        before: Option<Stamp>,
    ) -> Result<VersionPage, StoreError> {
        reading(|| {
            page(
                &self.shared.view()?,
                &index_key(owner, bucket, ""),
                query,
                before,
            )
        })
    }

    /// Returns at most `limit` archived versions of `key` that were written before the stamp
    /// `before`, the newest first.
    pub(crate) fn archived_before(
        &self,
        owner: OwnerId,
        bucket: &str,
        key: &str,
        before: Stamp,
        limit: usize,
    ) -> Result<Vec<ListedObject>, StoreError> {
        let head = index_key(owner, bucket, "");
        // Older versions sort later. The zero byte excludes the version with the stamp `before`.
        let start = [&archive_key(owner, bucket, key, before)[..], &[0]].concat();
        let end = index_bound(&head, key, AFTER_VERSIONS);
        reading(|| {
            archived(&self.shared.view()?, head.len(), &start, &end)?
                .take(limit)
                .collect()
        })
    }

    /// Returns at most `limit` archived versions of `key`, or of the whole bucket if `key` is
    /// `None`. The newest version of each key comes first.
    pub fn archived_objects(
        &self,
        owner: OwnerId,
        bucket: &str,
        key: Option<&str>,
        limit: usize,
    ) -> Result<Vec<ListedObject>, StoreError> {
        let head = index_key(owner, bucket, "");
        let (start, end) = match key {
            Some(key) => (
                index_bound(&head, key, BEFORE_VERSIONS),
                index_bound(&head, key, AFTER_VERSIONS),
            ),
            None => (head.clone(), index_bound(&head, "", &[BEYOND])),
        };
        reading(|| {
            archived(&self.shared.view()?, head.len(), &start, &end)?
                .take(limit)
                .collect()
        })
    }
}

/// Returns the archived versions from the index key `start` up to `end`. The first `head_length`
/// bytes of each index key name the owner and the bucket.
fn archived<'view>(
    view: &'view View,
    head_length: usize,
    start: &[u8],
    end: &[u8],
) -> Result<impl Iterator<Item = Result<ListedObject, Error>> + use<'view>, Error> {
    let rows = view.range(tables::ARCHIVE, start.min(end)..end)?;
    Ok(rows.map(move |row| {
        let (row_key, value) = row?;
        let key_end = row_key.value().len().saturating_sub(STAMP_SUFFIX);
        let key = row_key
            .value()
            .get(head_length..key_end)
            .unwrap_or_default();
        decode_object(decode_key(key)?, value.value())
    }))
}

/// Where a listing of versions begins in each of the two indexes.
struct Start {
    current: Vec<u8>,
    archived: Vec<u8>,
}

impl Start {
    /// Begins at the same bound in both indexes.
    fn at(bound: Vec<u8>) -> Self {
        Self {
            current: bound.clone(),
            archived: bound,
        }
    }

    /// Returns where the page for `query` begins. See [`Store::versions`] for `before`.
    fn of_page(head: &[u8], query: KeyQuery<'_>, before: Option<Stamp>) -> Self {
        let cursor = match (query.folder_of(query.after), before) {
            // An earlier page has listed this folder, so skip all its keys.
            (Some(folder), _) => Self::at(index_bound(head, folder, &[BEYOND])),
            // Skip the key's current version, and its archived versions down to `before`.
            (None, Some(before)) => {
                let current = index_bound(head, query.after, BEFORE_VERSIONS);
                // Older versions sort later. The zero byte excludes the version `before` itself.
                let archived = [&current[..], &inverted(before), &[0]].concat();
                Self { current, archived }
            }
            (None, None) => Self::at(index_bound(head, query.after, AFTER_VERSIONS)),
        };
        let prefix_start = index_bound(head, query.prefix, &[]);
        if cursor.current < prefix_start {
            Self::at(prefix_start)
        } else {
            cursor
        }
    }
}

/// Merges the current and the archived versions from `start` up to `end`, in the order of their
/// keys. The current version of a key comes before its archived versions.
fn all_versions<'view>(
    view: &'view View,
    head_length: usize,
    start: &Start,
    end: &[u8],
) -> Result<impl Iterator<Item = Result<ListedObject, Error>> + use<'view>, Error> {
    let current_rows = view.range(tables::OBJECTS, start.current.as_slice().min(end)..end)?;
    let mut current = current_rows
        .map(move |row| {
            let (row_key, value) = row?;
            decode_object(decode_key(&row_key.value()[head_length..])?, value.value())
        })
        .peekable();
    let mut archived = archived(view, head_length, &start.archived, end)?.peekable();

    Ok(std::iter::from_fn(move || {
        let is_archived_next = match (current.peek(), archived.peek()) {
            (Some(Ok(current)), Some(Ok(archived))) => archived.key < current.key,
            // An error is returned at once.
            (Some(Err(_)), _) | (_, None) => false,
            (Some(Ok(_)), Some(Err(_))) | (None, Some(_)) => true,
        };
        if is_archived_next {
            archived.next()
        } else {
            current.next()
        }
    }))
}

/// Reads a page of the versions in the bucket whose index keys begin with `head`.
fn page(
    view: &View,
    head: &[u8],
    query: KeyQuery<'_>,
    before: Option<Stamp>,
) -> Result<VersionPage, Error> {
    let end = index_bound(head, query.prefix, &[BEYOND]);
    let start = Start::of_page(head, query, before);
    let mut versions = all_versions(view, head.len(), &start, &end)?;

    let mut page = VersionPage::default();
    // The key or folder that was listed last, and for a key the stamp and the id of its version.
    let mut last_key = query.after.to_owned();
    let mut last_stamp = None;
    let mut last_id = None;
    while let Some(version) = versions.next().transpose()? {
        // A version that has become current again is in both indexes.
        if version.key == last_key && Some(version.stamp) == last_stamp {
            continue;
        }
        if page.versions.len() + page.folders.len() == query.limit {
            if query.limit > 0 {
                page.next = Some((last_key, last_id));
            }
            break;
        }

        if let Some(folder) = query.folder_of(&version.key) {
            let after_folder = Start::at(index_bound(head, folder, &[BEYOND]));
            versions = all_versions(view, head.len(), &after_folder, &end)?;
            page.folders.push(folder.to_owned());
            last_key = folder.to_owned();
            last_stamp = None;
            last_id = None;
        } else {
            let is_latest = version.key != last_key;
            last_key.clone_from(&version.key);
            last_stamp = Some(version.stamp);
            last_id = Some(version.id);
            page.versions.push((version, is_latest));
        }
    }
    Ok(page)
}
