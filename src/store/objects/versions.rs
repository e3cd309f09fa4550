//! Indexes the archived versions of objects, and lists them together with the current ones.
//!
//! ```text
//! key    owner (4), bucket, a zero byte, key, a zero byte, the inverted stamp of the upload (8)
//! value  as in the index of objects
//! ```
//!
//! This is a table of its own, so a list of current objects never reads an earlier version.

use gossip_cdn_protocol::model::object::archive::ObjectVersionId;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::{Stamp, StoreError};
use redb::Error;

use super::{BEYOND, KeyQuery, ListedObject, index_key, key_in, listed};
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
    /// The last key or folder if more follow, with the id of the last version unless it is a
    /// folder.
    pub next: Option<(String, Option<ObjectVersionId>)>,
}

pub(crate) fn archive_key(owner: OwnerId, bucket: &str, key: &str, written: Stamp) -> Vec<u8> {
    [
        &index_key(owner, bucket, key)[..],
        &[0],
        &(!written.0).to_be_bytes(),
    ]
    .concat()
}

impl Store {
    /// A page of the versions in a bucket. With `before`, it begins with the older versions of the
    /// key `query.after`.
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

    /// At most `limit` archived versions of a key that were written before that stamp, the newest
    /// first.
    pub(crate) fn archived_before(
        &self,
        owner: OwnerId,
        bucket: &str,
        key: &str,
        before: Stamp,
        limit: usize,
    ) -> Result<Vec<ListedObject>, StoreError> {
        let head = index_key(owner, bucket, "");
        let start = [&archive_key(owner, bucket, key, before)[..], &[0]].concat();
        let end = [&head, key.as_bytes(), &[1]].concat();
        reading(|| {
            archived(&self.shared.view()?, head.len(), &start, &end)?
                .take(limit)
                .collect()
        })
    }

    /// At most `limit` archived versions, the newest of each key first: those of one key, or of the
    /// whole bucket.
    pub fn archived_objects(
        &self,
        owner: OwnerId,
        bucket: &str,
        key: Option<&str>,
        limit: usize,
    ) -> Result<Vec<ListedObject>, StoreError> {
        let head = index_key(owner, bucket, "");
        let start = key.map_or(head.clone(), |key| [&head, key.as_bytes(), &[0]].concat());
        let end = key.map_or([&head[..], &[BEYOND]].concat(), |key| {
            [&head, key.as_bytes(), &[1]].concat()
        });
        reading(|| {
            archived(&self.shared.view()?, head.len(), &start, &end)?
                .take(limit)
                .collect()
        })
    }
}

/// The archived versions between two keys of the index, whose first `head` bytes name the bucket.
fn archived<'view>(
    view: &'view View,
    head: usize,
    start: &[u8],
    end: &[u8],
) -> Result<impl Iterator<Item = Result<ListedObject, Error>> + use<'view>, Error> {
    Ok(view
        .range(tables::ARCHIVE, start.min(end)..end)?
        .map(move |row| {
            let (key, value) = row?;
            listed(
                key_in(
                    key.value()
                        .get(head..key.value().len().saturating_sub(9))
                        .unwrap_or_default(),
                )?,
                value.value(),
            )
        }))
}

fn page(
    view: &View,
    head: &[u8],
    query: KeyQuery<'_>,
    before: Option<Stamp>,
) -> Result<VersionPage, Error> {
    let at = |key: &str, tail: &[u8]| [head, key.as_bytes(), tail].concat();
    let end = at(query.prefix, &[BEYOND]);
    let seek = |start: Vec<u8>, older: &[u8]| {
        let current = view.range(tables::OBJECTS, start.as_slice().min(&end)..end.as_slice())?;
        let current = current.map(|row| {
            row.and_then(|(key, value)| listed(key_in(&key.value()[head.len()..])?, value.value()))
        });
        Ok::<_, Error>((
            current.peekable(),
            archived(view, head.len(), &[&start, older].concat(), &end)?.peekable(),
        ))
    };
    let (start, older) = match (query.folder_of(query.after), before) {
        (Some(folder), _) => (at(folder, &[BEYOND]), vec![]),
        (None, Some(before)) => (
            at(query.after, &[0]),
            [&(!before.0).to_be_bytes()[..], &[0]].concat(),
        ),
        (None, None) => (at(query.after, &[1]), vec![]),
    };
    let first = at(query.prefix, &[]);
    let (mut current, mut earlier) = if start < first {
        seek(first, &[])?
    } else {
        seek(start, &older)?
    };
    let mut page = VersionPage::default();
    let mut last = (query.after.to_owned(), None, None);
    loop {
        let is_archived = match (current.peek(), earlier.peek()) {
            (Some(Ok(one)), Some(Ok(other))) => other.key < one.key,
            (Some(Err(_)), _) | (_, None) => false,
            (_, Some(_)) => true,
        };
        let Some(version) = if is_archived {
            earlier.next()
        } else {
            current.next()
        }
        .transpose()?
        else {
            return Ok(page);
        };
        // A version that has become current again is in both indexes.
        if (&version.key, Some(version.stamp)) == (&last.0, last.1) {
            continue;
        }
        if page.versions.len() + page.folders.len() == query.limit {
            return Ok(VersionPage {
                next: (query.limit > 0).then_some((last.0, last.2)),
                ..page
            });
        }
        if let Some(folder) = query.folder_of(&version.key) {
            (current, earlier) = seek(at(folder, &[BEYOND]), &[])?;
            page.folders.push(folder.to_owned());
            last = (folder.to_owned(), None, None);
        } else {
            let is_latest = version.key != last.0;
            last = (version.key.clone(), Some(version.stamp), Some(version.id));
            page.versions.push((version, is_latest));
        }
    }
}
