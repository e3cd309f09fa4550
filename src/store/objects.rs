//! Indexes the objects in S3 buckets, and lists them page by page, filtered by prefix and grouped
//! by delimiter.
//!
//! A row of the index has this layout, with sizes in bytes. The owner is the party to whom the
//! bucket belongs, and the stamp is the timestamp of the object's current version.
//!
//! ```text
//! key    owner (4), bucket, a zero byte, key
//! value  stamp (8), BLAKE3 (32), size, ETag or an empty string, flags (1) unless none is set,
//!        the date unless the stamp gives it, the version id if it was imported,
//!        the encrypted summary if the object is encrypted
//! ```
//!
//! The settings of a bucket and a delete marker have no payload, so their hash and their size are
//! zero.
//!
//! 1. Keys are sorted by their bytes, as in S3. Some sync clients delete files if a listing has any
//!    other order.
//! 2. A listing reads only this index. A page costs one seek, plus one for each folder (common
//!    prefix) on it.

pub(crate) mod bucket_usage;
pub(crate) mod schedule;
pub(crate) mod versions;

use gossip_cdn_protocol::model::encryption::{Encrypted, FileSummary};
use gossip_cdn_protocol::model::object::version_id::ObjectVersionId;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::model::version::Date;
use gossip_cdn_protocol::{ContentHash, Payload, Stamp, StoreError, Version, WallTime};
use redb::Error;

use super::tables::encoding::{RowReader, flag, write_number, write_text};
use super::view::View;
use super::{Store, reading, tables};

/// A byte that no UTF-8 text contains. A prefix followed by this byte sorts after every key that
/// begins with the prefix.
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
/// The flag of a hash that is not the BLAKE3 hash of the content.
const HASH_OF_LIST: u8 = 32;
/// The flag of an imported version.
const IMPORTED: u8 = 64;
/// The flag of an encrypted object.
const ENCRYPTED: u8 = 128;

/// Which keys of a bucket to list.
#[derive(Debug, Clone, Copy, Default)]
pub struct KeyQuery<'a> {
    /// Lists only keys that begin with this prefix.
    pub prefix: &'a str,
    /// Keys that contain the delimiter after the prefix are grouped into a folder, whose name ends
    /// with the delimiter. An empty delimiter groups nothing.
    pub delimiter: &'a str,
    /// Lists only keys and folders that sort after this one.
    pub after: &'a str,
    /// The maximum number of keys and folders together.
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

/// One version of an object, as a listing shows it.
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
    /// Whether `hash` is the BLAKE3 hash of the content.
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
    /// Present if the object is encrypted. It has the real `hash`, `has_blake3` and `tag`.
    pub encrypted: Option<Encrypted<FileSummary>>,
}

impl KeyQuery<'_> {
    /// Returns the folder (common prefix) under which `key` is listed: the key up to and including
    /// the first delimiter after the prefix. Returns `None` if the key is not in a folder.
    pub fn folder_of<'key>(&self, key: &'key str) -> Option<&'key str> {
        if self.delimiter.is_empty() {
            return None;
        }
        let after_prefix = key.strip_prefix(self.prefix)?;
        let name_length = after_prefix.find(self.delimiter)?;
        key.get(..self.prefix.len() + name_length + self.delimiter.len())
    }
}

impl Store {
    /// Returns a page of the objects and folders in a bucket. The bucket's settings are not listed.
    pub fn objects(
        &self,
        owner: OwnerId,
        bucket: &str,
        query: KeyQuery<'_>,
    ) -> Result<KeyPage, StoreError> {
        reading(|| page(&self.shared.view()?, &index_key(owner, bucket, ""), query))
    }

    /// Returns the names of an owner's buckets that begin with `prefix` and come after `after`, in
    /// order. A bucket exists if it has settings or an object.
    pub fn buckets(
        &self,
        owner: OwnerId,
        prefix: &str,
        after: &str,
        limit: usize,
    ) -> Result<Vec<String>, StoreError> {
        // In the index, a zero byte ends the name of the bucket. With that byte as the delimiter,
        // each bucket is listed as a folder.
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

/// Returns the key of an object in the index. An empty `key` stands for the bucket's settings, and
/// is also the prefix of all rows of the bucket.
pub(super) fn index_key(owner: OwnerId, bucket: &str, key: &str) -> Vec<u8> {
    [
        &owner.0.to_be_bytes(),
        bucket.as_bytes(),
        &[0],
        key.as_bytes(),
    ]
    .concat()
}

/// Encodes the value of a version's row in the index. The module's documentation has the layout.
pub(super) fn index_value(version: &Version) -> Vec<u8> {
    let content = &version.content;
    let (hash, size) = match content.payload() {
        Some(payload) => (payload.hash.0, payload.size),
        None => ([0; 32], 0),
    };
    let encrypted = content.payload().and_then(Payload::encrypted_fields);
    let keyed_tag = encrypted.map(|fields| fields.keyed_tag());
    let etag = content.object().and_then(|object| object.etag.as_deref());
    let mut bytes = [&version.written().0.to_be_bytes()[..], &hash].concat();
    write_number(&mut bytes, size);
    write_text(
        &mut bytes,
        etag.or(keyed_tag.as_deref()).unwrap_or_default(),
    );

    let flags = index_flags(version);
    if flags != 0 {
        bytes.push(flags);
    }
    if flags & HAS_DATE != 0 {
        write_number(&mut bytes, version.date().time.0);
    }
    if flags & IMPORTED != 0
        && let Some(id) = content.version_id()
    {
        write_text(&mut bytes, &id.to_string());
    }
    if let Some(fields) = encrypted {
        bytes.extend_from_slice(fields.summary.as_bytes());
    }
    bytes
}

/// Returns the flags of a version's row in the index.
fn index_flags(version: &Version) -> u8 {
    let content = &version.content;
    let date = version.date();
    let has_id = matches!(content.version_id(), Some(ObjectVersionId::Stamp(_)));
    let lacks_blake3 = content
        .payload()
        .is_some_and(|payload| payload.blake3().is_none());
    let has_lifecycle = content
        .bucket()
        .is_some_and(|settings| settings.config.lifecycle_in_force().is_some());

    flag(HAS_DATE, date.time != version.written().wall())
        | flag(UNCONFIRMED, !date.is_confirmed)
        | flag(HAS_ID, has_id)
        | flag(HASH_OF_LIST, lacks_blake3)
        | flag(MARKER, content.is_marker())
        | flag(HAS_LIFECYCLE, has_lifecycle)
        | flag(IMPORTED, content.imported().is_some())
        | flag(
            ENCRYPTED,
            content.payload().is_some_and(Payload::is_encrypted),
        )
}

/// Decodes the row of the object `key`, whose `value` was encoded by [`index_value`].
fn decode_object(key: &str, value: &[u8]) -> Result<ListedObject, Error> {
    let mut reader = RowReader(value);
    let stamp = Stamp(u64::from_be_bytes(reader.array()?));
    let hash = ContentHash(reader.array()?);
    let size = reader.number()?;
    let tag = Some(reader.text()?).filter(|tag| !tag.is_empty());
    // The byte of flags is omitted if no flag is set.
    let [flags] = if reader.is_empty() {
        [0]
    } else {
        reader.array()?
    };

    // Most rows omit their date and their id, which follow from the stamp.
    let time = if flags & HAS_DATE == 0 {
        stamp.wall()
    } else {
        WallTime(reader.number()?)
    };
    let date = Date {
        time,
        is_confirmed: flags & UNCONFIRMED == 0,
    };
    let id = if flags & IMPORTED != 0 {
        reader
            .text()?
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
        encrypted: Encrypted::from_bytes(reader.0).filter(|_| flags & ENCRYPTED != 0),
    })
}

/// Decodes only the flags from the value of a row.
fn flags_of(value: &[u8]) -> Result<u8, Error> {
    let mut reader = RowReader(value);
    let _stamp_and_hash = reader.array::<40>()?;
    let _size = reader.number()?;
    let _etag = reader.text()?;
    let [flags] = if reader.is_empty() {
        [0]
    } else {
        reader.array()?
    };
    Ok(flags)
}

fn decode_key(bytes: &[u8]) -> Result<&str, Error> {
    str::from_utf8(bytes)
        .map_err(|_| Error::Corrupted("a stored object key is not valid UTF-8".into()))
}

/// Builds a bound for a search in an index. The `suffix` places the bound relative to the rows of
/// `key`.
fn index_bound(head: &[u8], key: &str, suffix: &[u8]) -> Vec<u8> {
    [head, key.as_bytes(), suffix].concat()
}

/// Reads a page from the rows of the index that begin with `head`. The remainder of a row's key is
/// the key to which `query` applies.
fn page(view: &View, head: &[u8], query: KeyQuery<'_>) -> Result<KeyPage, Error> {
    let prefix_start = index_bound(head, query.prefix, &[]);
    let end = index_bound(head, query.prefix, &[BEYOND]);
    let cursor = match query.folder_of(query.after) {
        // An earlier page has listed this folder, so skip all its keys.
        Some(folder) => index_bound(head, folder, &[BEYOND]),
        // This is the least key after `query.after`.
        None => index_bound(head, query.after, &[0]),
    };
    let rows_from =
        |start: Vec<u8>| view.range(tables::OBJECTS, start.as_slice().min(&end)..end.as_slice());

    let mut rows = rows_from(cursor.max(prefix_start))?;
    let mut page = KeyPage::default();
    while let Some((row_key, value)) = rows.next().transpose()? {
        if page.objects.len() + page.folders.len() == query.limit {
            // More rows follow. The next page begins after whatever this page listed last.
            let last_key = page.objects.last().map(|object| &object.key);
            page.next = last_key.max(page.folders.last()).cloned();
            break;
        }
        let key = decode_key(&row_key.value()[head.len()..])?;
        match query.folder_of(key) {
            Some(folder) => {
                rows = rows_from(index_bound(head, folder, &[BEYOND]))?;
                page.folders.push(folder.to_owned());
            }
            None => page.objects.push(decode_object(key, value.value())?),
        }
    }
    Ok(page)
}
