//! The trash of this node's owner, as all its nodes have it together (proposal 0082).
//!
//! 1. Every operation needs the admin right without a bucket, and concerns only the files of this
//!    node's owner and common blobs.
//! 2. The content of an entry also needs the right to read its file.
//!
//! | module | subject |
//! |---|---|
//! | `nodes` | the calls to the nodes, and holds |
//! | `entries` | merging the entries of several nodes |
//! | `restore` | which version of which file a restore takes |
//! | `exposure` | which files may become public unasked |
//! | `rewrite` | writing one version again |
//! | `undo` | what a delete tells its client |

mod entries;
mod exposure;
mod nodes;
mod restore;
mod rewrite;
mod undo;

use std::io;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use futures_util::stream::LocalBoxStream;
use gossip_cdn_protocol::model::grant::policy::Action;
use gossip_cdn_protocol::model::owner::system::{OwnerSettings, SystemRecord};
use gossip_cdn_protocol::model::time::TOLERANCE;
use gossip_cdn_protocol::model::trash::{
    Emptying, Emptyings, EntryName, TrashEntry, TrashId, TrashPath, TrashPeriod,
};
use gossip_cdn_protocol::wire::TrashRequest;
use gossip_cdn_protocol::{BlobId, Payload, WallTime};
use gossip_cdn_schema::time::{Span, parse_rfc3339, rfc3339};
use gossip_cdn_schema::trash::{EmptiedResponse, TrashPage, TrashedFile};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use self::entries::MergedEntries;
use self::nodes::Audience;
pub(crate) use self::nodes::new_hold_id;
use crate::admin::consequences::Consent;
use crate::auth::{Principal, Resource};
use crate::read::thumbnails::{Thumbnail, thumbnail_of};
use crate::{Error, Service};

/// A page ends after this many entries were examined, even if few of them were wanted.
const MAX_EXAMINED: usize = 10_000;

/// Where a list or a restore continues.
#[derive(Serialize, Deserialize)]
struct TrashCursor {
    /// The last entry of the previous page.
    after: Option<EntryName>,
    /// The earliest time of removal, which must not move on from page to page.
    since: Option<WallTime>,
    /// The id of a restore's hold.
    hold: Uuid,
}

impl TrashCursor {
    /// Decodes the cursor in the `after` of a request. Without one, returns a cursor for the first
    /// page. Only then is `since` read; the later cursors carry it along.
    fn parse(after: Option<&str>, since: Option<&str>, now: WallTime) -> Result<Self, Error> {
        let Some(after) = after else {
            return Ok(Self {
                after: None,
                since: since.map(|since| parse_since(since, now)).transpose()?,
                hold: new_hold_id()?,
            });
        };
        let json = URL_SAFE_NO_PAD.decode(after).unwrap_or_default();
        serde_json::from_slice(&json)
            .map_err(|_| invalid("`after` must be the `next` of an earlier response."))
    }

    /// Encodes the cursor that continues after the entry `last`, for the `next` of a response.
    fn encode_after(&self, last: EntryName) -> Result<String, Error> {
        let cursor = Self {
            after: Some(last),
            ..*self
        };
        let json = serde_json::to_vec(&cursor).map_err(Error::internal)?;
        Ok(URL_SAFE_NO_PAD.encode(json))
    }

    /// Returns whether `entry` was removed at or after `since`. Without that, every entry was.
    fn is_in_period(&self, entry: &TrashEntry) -> bool {
        self.since.is_none_or(|since| entry.time() >= since)
    }
}

impl Service {
    /// Returns how long files stay in the trash, unless their bucket says otherwise.
    pub fn trash_period(&self) -> Result<TrashPeriod, Error> {
        Ok(self.owner_settings()?.trash.unwrap_or_default())
    }

    /// Sets how long the files that are removed from now on stay in the trash, and waits briefly
    /// until the live nodes know the new period.
    pub async fn set_trash_period(
        &self,
        consent: &Consent,
        period: TrashPeriod,
    ) -> Result<(), Error> {
        let change = |settings: &mut OwnerSettings| {
            settings.trash = Some(period);
            Ok(())
        };
        self.change_owner_settings(consent, change).await?;
        self.blobs
            .make_visible(OwnerSettings::blob(self.buckets.owner))
            .await;
        Ok(())
    }

    /// Lists at most `limit` versions in `path`, without those that are back in their place.
    /// `since` and `after` are as in [`gossip_cdn_schema::trash::TrashRestoreRequest`].
    pub async fn list_trash(
        &self,
        principal: &Principal,
        path: &TrashPath,
        since: Option<&str>,
        after: Option<&str>,
        limit: usize,
    ) -> Result<TrashPage, Error> {
        self.authorize(principal, Action::Admin, Resource::Node)?;
        let cursor = TrashCursor::parse(after, since, self.now())?;
        let mut entries = MergedEntries::new(self, path, cursor.after.clone());
        let mut page = TrashPage::default();
        let mut listed = Vec::new();
        while let Some(entry) = entries.next().await? {
            let name = entry.name();
            if cursor.is_in_period(&entry)
                && let Some(file) = self.describe_entry(&entry)?
            {
                page.files.push(file);
                listed.push(entry);
            }
            if listed.len() >= limit || entries.examined >= MAX_EXAMINED {
                page.next = Some(cursor.encode_after(name)?);
                break;
            }
        }

        let readable = self.readable_blocks(listed.iter()).await?;
        for (file, entry) in page.files.iter_mut().zip(&listed) {
            file.complete = readable.has_all_of(entry);
        }
        page.missing = entries.missing.into_iter().collect();
        Ok(page)
    }

    /// Describes an entry. Leaves `complete` false, for the caller to fill in. Returns `None` if
    /// the entry was restored, which means that its place has the same file again.
    fn describe_entry(&self, entry: &TrashEntry) -> Result<Option<TrashedFile>, Error> {
        let payload = &self
            .encryption
            .decrypt_if_possible(entry.blob, payload_of(entry)?);
        let id = TrashId::of(&entry.version);
        let blob = self.guid_to_restore_to(entry, payload);
        let record = self.store.blob(blob)?.unwrap_or_default();
        let successor = if id.is_in(&record) {
            // This node has not heard of the removal yet, so it knows no successor.
            None
        } else {
            record.winner()
        };
        let current = successor.and_then(|version| version.content.payload());
        // An encrypted copy does not count as the same file, so its plain original stays listed.
        if let Some(current) = current
            && current.is_encrypted() == payload.is_encrypted()
            && rewrite::is_same_file(&self.encryption.decrypt_if_possible(blob, current), payload)
        {
            return Ok(None);
        }
        Ok(Some(TrashedFile {
            path: TrashPath::of(&entry.name()).to_string(),
            id: id.to_string(),
            file_name: payload.file_name().map(str::to_owned),
            size: payload.size,
            media_type: payload.media_type.clone(),
            uploaded: rfc3339(entry.version.date().time),
            removed: entry.removed.map(rfc3339),
            replaced: current.is_some(),
            complete: false,
            thumbnail: payload.object().and_then(thumbnail_of).is_some(),
        }))
    }

    /// Opens the version `id` of the file at `path`.
    pub async fn read_from_trash(
        &self,
        principal: &Principal,
        path: &TrashPath,
        id: TrashId,
    ) -> Result<(Payload, LocalBoxStream<'static, io::Result<Bytes>>), Error> {
        let entry = self.find_entry(principal, path, id).await?;
        let readable = self.readable_blocks([&entry].into_iter()).await?;
        if !readable.has_all_of(&entry) {
            return Err(incomplete());
        }
        let payload = self.decrypt_entry(&entry)?;
        let file = self.file_of(entry.blob, payload.extent(), entry.version.writer)?;
        Ok((payload, self.reader.read_removed(&file)))
    }

    /// Returns the thumbnail that was uploaded with the version `id` of the file at `path`.
    pub async fn thumbnail_from_trash(
        &self,
        principal: &Principal,
        path: &TrashPath,
        id: TrashId,
    ) -> Result<Thumbnail, Error> {
        let entry = self.find_entry(principal, path, id).await?;
        let thumbnail = self.decrypt_entry(&entry)?.object().and_then(thumbnail_of);
        thumbnail.ok_or_else(|| {
            Error::NotFound("no-thumbnail", "This file has no thumbnail.".to_owned())
        })
    }

    /// Finds the version `id` of the file at `path` in the trash. Fails unless the principal is an
    /// admin, and may read that file.
    async fn find_entry(
        &self,
        principal: &Principal,
        path: &TrashPath,
        id: TrashId,
    ) -> Result<TrashEntry, Error> {
        self.authorize(principal, Action::Admin, Resource::Node)?;
        let mut entries = MergedEntries::new(self, path, None);
        // The versions of the file at exactly `path` come first, so stop at any other file.
        while let Some(entry) = entries.next().await?
            && TrashPath::of(&entry.name()) == *path
        {
            if TrashId::of(&entry.version) == id {
                let resource = self.resource_of(entry.blob, payload_of(&entry)?);
                self.authorize_private(principal, Action::GetObject, resource)?;
                return Ok(entry);
            }
        }
        let why = "The trash has no such version of this file.";
        Err(Error::NotFound("not-in-trash", why.to_owned()))
    }

    /// Erases the versions in `path` from the trash of every node, also of those that are away. The
    /// live nodes no longer list them when this returns, and are deleting their bytes.
    pub async fn empty_trash(
        &self,
        principal: &Principal,
        path: &TrashPath,
    ) -> Result<EmptiedResponse, Error> {
        self.authorize(principal, Action::Admin, Resource::Node)?;
        self.barriers.pass().await?;
        let Some(time) = self.reached_time() else {
            let why = "The nodes do not agree on the time, so the trash cannot be emptied. Run \
                       `gossip-cdn doctor`.";
            return Err(Error::Busy(5, why.to_owned()));
        };
        // An emptying is added to a replicated list, which each node applies to its own trash. If
        // the list is full, its oldest item is dropped, but only if every node has applied it. So
        // first have the nodes apply the present list.
        let apply = || self.ask_nodes(Audience::All, TrashRequest::ApplyEmptyings);
        let have_all_applied = apply().await?.missing.is_empty();

        let blob = Emptyings::blob(self.buckets.owner);
        let adding = self.change_system_record(blob, |record| {
            let mut emptyings = Emptyings::of(record);
            emptyings.add(Emptying {
                time,
                path: path.clone(),
            });
            while emptyings.0.len() > Emptyings::MAX {
                if !have_all_applied {
                    return Err(too_many_emptyings());
                }
                emptyings.0.pop_first();
            }
            Ok((Some(SystemRecord::Emptyings(emptyings)), ()))
        });
        adding.await?;
        self.blobs.make_visible(blob).await;
        let missing = apply().await?.missing;
        // The emptying erases what was removed up to `time`. Wait until even a slow clock is past
        // that, so that a file which the caller deletes next is not erased.
        tokio::time::sleep(Duration::from_millis(TOLERANCE)).await;
        Ok(EmptiedResponse { missing })
    }

    /// Returns the GUID to which `payload` would be restored: that of its bucket and key, or that
    /// of `entry` for a blob outside buckets.
    fn guid_to_restore_to(&self, entry: &TrashEntry, payload: &Payload) -> BlobId {
        match payload.object() {
            Some(object) => self.buckets.id(&object.bucket, &object.key),
            None => entry.blob,
        }
    }

    /// Returns the resource on which the rights to a file are checked.
    fn resource_of<'a>(&self, blob: BlobId, payload: &'a Payload) -> Resource<'a> {
        match payload.object() {
            Some(object) => Resource::Object(self.buckets.owner, &object.bucket, &object.key),
            None => Resource::Blob(blob),
        }
    }

    /// Returns the payload of an entry with its digests and headers in plain form.
    fn decrypt_entry(&self, entry: &TrashEntry) -> Result<Payload, Error> {
        self.encryption.decrypt(entry.blob, payload_of(entry)?)
    }
}

/// Parses a time in RFC 3339, or a duration before `now`.
fn parse_since(text: &str, now: WallTime) -> Result<WallTime, Error> {
    if let Ok(Span(ago)) = text.parse() {
        let millis = u64::try_from(ago.as_millis()).unwrap_or(u64::MAX);
        return Ok(WallTime(now.0.saturating_sub(millis)));
    }
    parse_rfc3339(text).ok_or_else(|| {
        invalid("`since` must be a duration such as 10m, or a time such as 2027-01-31T12:00:00Z.")
    })
}

fn payload_of(entry: &TrashEntry) -> Result<&Payload, Error> {
    let payload = entry.version.content.payload();
    payload.ok_or_else(|| Error::internal("an entry of the trash has no content"))
}

fn invalid(why: &str) -> Error {
    Error::Invalid("bad-query", why.to_owned())
}

/// Returns the error for an entry of which some bytes cannot be found.
fn incomplete() -> Error {
    let why = "The live nodes no longer have all bytes of this version. Start the nodes that are \
               down, or take the file from a backup.";
    Error::Conflict("incomplete", why.to_owned())
}

fn too_many_emptyings() -> Error {
    let why = "A node is away, and the list of the paths that it must erase is full. Bring it back \
               or forget it, or empty a wider path.";
    Error::Conflict("too-many-paths", why.to_owned())
}
