//! Indexes the objects in S3 buckets, and lists them page by page, filtered by prefix and grouped
//! by delimiter.
//!
//! A row of the index has this layout, with sizes in bytes. The owner is the party to whom the
//! bucket belongs, and the stamp is the timestamp of the object's current version.
//!
//! ```text
//! key    owner (4), bucket, a zero byte, key
//! value  stamp (8), BLAKE3 (32), size, ETag or an empty string, flags (1) unless none is set,
//!        the date unless the stamp gives it, the version id if it was imported
//! ```
//!
//! The settings of a bucket and a delete marker have no payload, so their hash and their size are
//! zero.
//!
//! 1. Keys are sorted by their bytes, as in S3. Some sync clients delete files if a listing has any
//!    other order.
//! 2. A listing reads only this index. A page costs one seek, plus one for each folder (common
//!    prefix) on it.

pub(crate) mod schedule;
pub(crate) mod versions;

use gossip_cdn_protocol::model::object::archive::ObjectVersionId;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::model::version::Date;
use gossip_cdn_protocol::{ContentHash, Stamp, StoreError, Version, WallTime};
use redb::Error;

use super::tables::encoding::{Rest, flag, write_number, write_text};
use super::view::View;
use super::{Store, reading, tables};

/// No UTF-8 text has this byte, so a prefix with it comes after everything that begins with the
/// prefix.
const BEYOND: u8 = 0xff;
/// The flag of a version whose stamp is its id.
const HAS_ID: u8 = 1;
/// The flag of a delete marker.
const MARKER: u8 = 2;
/// The flag of settings with lifecycle rules.
const HAS_LIFECYCLE: u8 = 4;
/// The flag of a row that has its date.
const HAS_DATE: u8 = 8;
/// The flag of a date that is not confirmed.
const UNCONFIRMED: u8 = 16;
/// The flag of a hash that is not the BLAKE3 of the bytes.
const HASH_OF_LIST: u8 = 32;
/// The flag of an imported version.
const IMPORTED: u8 = 64;

/// Which keys of a bucket to list.
#[derive(Debug, Clone, Copy, Default)]
pub struct KeyQuery<'a> {
    /// Only keys that begin with this.
    pub prefix: &'a str,
    /// Keys that have this text after the prefix are listed as one folder, up to the text's end. It
    /// may be empty.
    pub delimiter: &'a str,
    /// Only keys and folders after this one.
    pub after: &'a str,
    /// Most keys and folders together.
    pub limit: usize,
}

/// A page of a bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyPage {
    /// The objects, in the order of their keys.
    pub objects: Vec<ListedObject>,
    /// The folders, in order, each with the prefix and the delimiter.
    pub folders: Vec<String>,
    /// The `after` of the next page; `None` at the end.
    pub next: Option<String>,
}

/// What a list tells of an object's winner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedObject {
    /// Its whole key.
    pub key: String,
    /// The stamp of its upload.
    pub stamp: Stamp,
    /// When it was uploaded.
    pub date: Date,
    /// See [`gossip_cdn_protocol::Payload::hash`].
    pub hash: ContentHash,
    /// Whether that is the BLAKE3 of its bytes.
    pub has_blake3: bool,
    /// Its length in bytes.
    pub size: u64,
    /// Its entity tag for S3 clients, if one of them wrote it.
    pub tag: Option<String>,
    /// The id of the version.
    pub id: ObjectVersionId,
    /// Whether it is a delete marker. Only lists of versions have those.
    pub is_marker: bool,
    /// Whether it has its id and its date from another server.
    pub is_imported: bool,
}

impl KeyQuery<'_> {
    /// The folder under which a key is listed, if it is.
    pub fn folder_of<'key>(&self, key: &'key str) -> Option<&'key str> {
        let at = key
            .strip_prefix(self.prefix)
            .filter(|_| !self.delimiter.is_empty())?
            .find(self.delimiter)?;
        key.get(..self.prefix.len() + at + self.delimiter.len())
    }
}

impl Store {
    /// A page of a bucket, without its settings.
    pub fn objects(
        &self,
        owner: OwnerId,
        bucket: &str,
        query: KeyQuery<'_>,
    ) -> Result<KeyPage, StoreError> {
        reading(|| page(&self.shared.view()?, &index_key(owner, bucket, ""), query))
    }

    /// The names of an owner's buckets that begin with `prefix` and come after `after`, in order. A
    /// bucket is there if it has settings or an object.
    pub fn buckets(
        &self,
        owner: OwnerId,
        prefix: &str,
        after: &str,
        limit: usize,
    ) -> Result<Vec<String>, StoreError> {
        let query = KeyQuery {
            prefix,
            delimiter: "\0",
            after: &format!("{after}\0"),
            limit,
        };
        let page = reading(|| page(&self.shared.view()?, &owner.0.to_be_bytes(), query))?;
        Ok(page
            .folders
            .iter()
            .map(|folder| folder.trim_end_matches('\0').to_owned())
            .collect())
    }
}

pub(super) fn index_key(owner: OwnerId, bucket: &str, key: &str) -> Vec<u8> {
    [
        &owner.0.to_be_bytes(),
        bucket.as_bytes(),
        &[0],
        key.as_bytes(),
    ]
    .concat()
}

pub(super) fn index_value(version: &Version) -> Vec<u8> {
    let content = &version.content;
    let hash = content.payload().map_or([0; 32], |payload| payload.hash.0);
    let mut bytes = [&version.written().0.to_be_bytes()[..], &hash].concat();
    write_number(
        &mut bytes,
        content.payload().map_or(0, |payload| payload.size),
    );
    write_text(
        &mut bytes,
        content
            .object()
            .and_then(|object| object.etag.as_deref())
            .unwrap_or_default(),
    );
    let date = version.date();
    let flags = flag(HAS_DATE, date.time != version.written().wall())
        | flag(UNCONFIRMED, !date.is_confirmed)
        | flag(
            HAS_ID,
            matches!(content.version_id(), Some(ObjectVersionId::Stamp(_))),
        )
        | flag(
            HASH_OF_LIST,
            content
                .payload()
                .is_some_and(|payload| payload.blake3().is_none()),
        )
        | flag(MARKER, content.is_marker())
        | flag(
            HAS_LIFECYCLE,
            content
                .bucket()
                .is_some_and(|settings| settings.config.lifecycle_in_force().is_some()),
        )
        | flag(IMPORTED, content.imported().is_some());
    if flags != 0 {
        bytes.push(flags);
    }
    if flags & HAS_DATE != 0 {
        write_number(&mut bytes, date.time.0);
    }
    if let Some(id) = content.imported().and(content.version_id()) {
        write_text(&mut bytes, &id.to_string());
    }
    bytes
}

fn listed(key: &str, value: &[u8]) -> Result<ListedObject, Error> {
    let mut rest = Rest(value);
    let stamp = Stamp(u64::from_be_bytes(rest.array()?));
    let hash = ContentHash(rest.array()?);
    let size = rest.number()?;
    let tag = Some(rest.text()?).filter(|tag| !tag.is_empty());
    let [flags] = if rest.0.is_empty() {
        [0]
    } else {
        rest.array()?
    };
    let time = if flags & HAS_DATE == 0 {
        stamp.wall()
    } else {
        WallTime(rest.number()?)
    };
    let date = Date {
        time,
        is_confirmed: flags & UNCONFIRMED == 0,
    };
    let id = if flags & IMPORTED != 0 {
        rest.text()?
            .parse()
            .map_err(|_| Error::Corrupted("a stored version id is not valid".into()))?
    } else if flags & HAS_ID == 0 {
        ObjectVersionId::Null
    } else {
        ObjectVersionId::Stamp(stamp)
    };
    Ok(ListedObject {
        key: key.to_owned(),
        stamp,
        date,
        hash,
        has_blake3: flags & HASH_OF_LIST == 0,
        size,
        tag,
        id,
        is_marker: flags & MARKER != 0,
        is_imported: flags & IMPORTED != 0,
    })
}

fn flags_of(value: &[u8]) -> Result<u8, Error> {
    let mut rest = Rest(value);
    _ = (rest.array::<40>()?, rest.number()?, rest.text()?);
    Ok(rest.0.first().copied().unwrap_or(0))
}

fn key_in(bytes: &[u8]) -> Result<&str, Error> {
    str::from_utf8(bytes)
        .map_err(|_| Error::Corrupted("a stored object key is not valid UTF-8".into()))
}

/// Lists the rows that begin with `head`.
fn page(view: &View, head: &[u8], query: KeyQuery<'_>) -> Result<KeyPage, Error> {
    let at = |key: &str, tail: &[u8]| [head, key.as_bytes(), tail].concat();
    let end = at(query.prefix, &[BEYOND]);
    let seek =
        |start: Vec<u8>| view.range(tables::OBJECTS, start.as_slice().min(&end)..end.as_slice());
    let after = query
        .folder_of(query.after)
        .map_or_else(|| at(query.after, &[0]), |folder| at(folder, &[BEYOND]));
    let mut rows = seek(after.max(at(query.prefix, &[])))?;
    let mut page = KeyPage::default();
    while let Some((key, value)) = rows.next().transpose()? {
        if page.objects.len() + page.folders.len() == query.limit {
            page.next = page
                .objects
                .last()
                .map(|object| &object.key)
                .max(page.folders.last())
                .cloned();
            break;
        }
        let key = key_in(&key.value()[head.len()..])?;
        match query.folder_of(key) {
            Some(folder) => {
                rows = seek(at(folder, &[BEYOND]))?;
                page.folders.push(folder.to_owned());
            }
            None => page.objects.push(listed(key, value.value())?),
        }
    }
    Ok(page)
}
