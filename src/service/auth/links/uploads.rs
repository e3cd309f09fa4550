//! Uploads by a shared link (proposal 0072).
//!
//! 1. An upload never replaces a file, and keeps its name whole. If the name is taken, it gets a
//!    prefix. If the link does not allow reading, the file always goes into a folder of its visit,
//!    because otherwise a race between two uploads would reveal whether a name is taken.
//! 2. An upload is charged to the link's record by compare-and-swap before its version is written.
//!    So the quota holds across all nodes, and an upload fails if its link ends while it is
//!    arriving.
//! 3. An upload makes nothing public. It goes only into a private folder, and keeps no header but
//!    its thumbnail.
//! 4. The bytes that have arrived at one node, of all unfinished uploads by a link, must fit into
//!    its remaining quota. So they cannot fill a disk, and an upload that stalls holds up no other.
//! 5. An upload gets only a path that a file system can have, so its folder can be downloaded.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use gossip_cdn_platform::clock;
use gossip_cdn_protocol::model::ContentHash;
use gossip_cdn_protocol::model::condition::{Condition, Precondition};
use gossip_cdn_protocol::model::grant::policy::{Action, Truth};
use gossip_cdn_protocol::model::grant::stored_link::{LinkId, StoredLink};
use gossip_cdn_protocol::model::object::{Object, THUMBNAIL_HEADERS};
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_schema::keys::base_name;
use gossip_cdn_server::write_queue::Uploader;
use gossip_cdn_store::record_cost;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::auth::{Denial, Identity, Principal, Resource, Shared};
use crate::blobs::{Arrived, Shape, WriteOptions};
use crate::buckets::{Bucket, RequiredBucket};
use crate::media::TypeDetector;
use crate::quota::{Limit, UploadMeter, limited_key};
use crate::readiness::joining::Duty;
use crate::{Error, ErrorKind, Service};

/// How many times a charge is tried if the charges of other nodes keep coming first.
const TRIES: u64 = 50;
/// How often an arriving upload checks whether its link is revoked.
const RECHECK: Duration = Duration::from_secs(1);
/// The fewest bytes in the secret of a visit, so that other visitors cannot guess it.
const VISIT_MIN: usize = 16;
/// The most bytes in the name of a file or a folder, in the common file systems.
const NAME_MAX: usize = 255;

/// The uploads by links that are in progress at this node.
#[derive(Debug, Default)]
pub(crate) struct LinkUploads {
    /// The bytes that have arrived for each link, and have not been charged yet; never 0.
    arrived: Mutex<BTreeMap<LinkId, u64>>,
    /// Held during a charge, so that only other nodes compete for a link's record.
    charging: tokio::sync::Mutex<()>,
}

/// An upload that counts against its link's quota at this node, until this value is dropped.
#[derive(Debug)]
struct ArrivingUpload<'a> {
    uploads: &'a LinkUploads,
    link: LinkId,
    /// What was left of the link's quota when the upload began.
    quota_left: u64,
    /// The bytes that have arrived.
    bytes: u64,
}

impl LinkUploads {
    /// Begins to count the bytes of an upload by `link`, of whose quota `quota_left` bytes are
    /// left.
    fn begin(&self, link: LinkId, quota_left: u64) -> ArrivingUpload<'_> {
        ArrivingUpload {
            uploads: self,
            link,
            quota_left,
            bytes: 0,
        }
    }
}

impl ArrivingUpload<'_> {
    /// Counts a chunk, and returns it. Fails if it does not fit into the rest of the link's quota,
    /// together with the bytes of all uploads by that link that are in progress at this node.
    fn take(&mut self, chunk: Bytes) -> Result<Bytes, Error> {
        let mut arrived = self.uploads.arrived.lock();
        let length = chunk.len() as u64;
        let total = arrived.get(&self.link).copied().unwrap_or(0) + length;
        if total > self.quota_left {
            let why = "Other uploads may use up this link's quota. Try again when they have ended.";
            return Err(Error::Busy(1, why.to_owned()));
        }
        arrived.insert(self.link, total);
        self.bytes += length;
        Ok(chunk)
    }
}

impl Drop for ArrivingUpload<'_> {
    fn drop(&mut self) {
        let mut arrived = self.uploads.arrived.lock();
        // Subtract this upload from the link's total, and keep no entry for a total of 0.
        let bytes_of_others = arrived.remove(&self.link).unwrap_or(0) - self.bytes;
        if bytes_of_others > 0 {
            arrived.insert(self.link, bytes_of_others);
        }
    }
}

impl Service {
    /// Stores a file for the holder of a link, and returns the key under which it is stored.
    /// `length` is the length that the client has announced. `visit` is a secret that the client
    /// has chosen: the files that have the same one stay together.
    pub async fn upload_by_link(
        &self,
        author: &Principal,
        uploader: Uploader,
        mut object: Object,
        length: Option<u64>,
        visit: Option<&[u8]>,
        chunks: impl Stream<Item = Result<Bytes, Error>> + Unpin,
    ) -> Result<String, Error> {
        // Check the request, and choose the file's name.
        let (link_id, folder) = upload_link_of(author, self.buckets.owner, &object)?;
        self.settings.joining.check(Duty::Clients)?;
        clean_headers(&mut object)?;
        let incarnation = self
            .bucket_for_link_upload(&object)?
            .incarnation
            .ok_or(Error::UnknownBucket)?;
        let may_read = author.link().is_some_and(|link| link.may_read);
        // Check the name that the client has sent before it is changed. Otherwise a prefix could
        // move the file out of what a policy denies.
        self.blobs.authorize_upload(author, Some(&object))?;
        object.key = self.key_for_link_upload(&object, folder, may_read, visit)?;
        check_names(object.key.strip_prefix(folder).unwrap_or(&object.key))?;
        object.validate().map_err(Error::Object)?;

        // Count the arriving bytes against the quotas of the link and of the bucket.
        self.blobs.check_size(length.unwrap_or(0))?;
        let quota_left = self
            .stored_link(link_id)?
            .map_err(Denial::Link)?
            .bytes_left();
        let mut link_meter = UploadMeter::of_link(quota_left, length)?;
        let mut arriving = self.auth.link_uploads.begin(link_id, quota_left);
        let quotas = &self.blobs.quotas;
        let mut bucket_meter = quotas
            .meter(author, length, || Some(quotas.demand_of(&object)))
            .await?;
        let mut detector = TypeDetector::new(None, Some(base_name(&object.key)))?;
        let chunks = self.until_revoked(link_id, chunks).map(|chunk| {
            let chunk = chunk?;
            detector.read(&chunk);
            let chunk = link_meter.take(chunk)?;
            let chunk = arriving.take(chunk)?;
            bucket_meter.take(chunk)
        });

        // Receive the bytes.
        let options = WriteOptions {
            condition: Condition(vec![Precondition::Absent]),
            ..WriteOptions::default()
        };
        let blob = self.buckets.id(&object.bucket, &object.key);
        let target = self
            .blobs
            .target(Some(blob), Some(&object.bucket), &options)?;
        let plan = self.encryption.plan_object(&object, false)?;
        let ticket = self.blobs.admit(uploader, length.unwrap_or(0)).await?;
        let kept = self
            .blobs
            .receive(&ticket, target, plan, Shape::DigestedFile, chunks)
            .await?;

        // The folder may have become public while the bytes were arriving.
        self.bucket_for_link_upload(&object)?;
        let cost = record_cost("", Some(&object)) + kept.extent.size;
        self.charge_link(link_id, cost).await?;
        drop(arriving);

        let key = object.key.clone();
        let arrived = Arrived::of_object(kept, detector.media_type(), object, author.clone());
        let same_bucket = RequiredBucket::Incarnation(incarnation, None);
        if let Err(error) = self.buckets.put(arrived, options, same_bucket).await {
            if has_stored_nothing(&error) {
                self.refund_link(link_id, cost).await?;
            }
            return Err(explain_taken_name(error));
        }
        Ok(key)
    }

    /// Checks that the principal may create a link that accepts uploads into `shared`.
    pub(super) fn authorize_upload_link(
        &self,
        principal: &Principal,
        shared: &Shared,
    ) -> Result<(), Error> {
        let Shared::Folder { bucket, prefix } = shared else {
            return Err(Error::Invalid(
                "bad-link",
                "Only the link of a folder can take uploads. End its name with a slash.".to_owned(),
            ));
        };

        // Check only the folder's own key, and not all keys under it. A policy may deny parts of
        // the folder, because each upload is checked again.
        let folder = Resource::Object(self.buckets.owner, bucket, prefix);
        self.authorize_private(principal, Action::CreateObject, folder)?;
        self.authorize_unless_denied(principal, Action::Share, folder)?;
        if matches!(principal.identity, Identity::Subject(_)) {
            // The link outlasts the session, so the role must allow that.
            self.authorize_private(principal, Action::Share, folder)?;
        }
        if limited_key(principal).is_some() {
            return Err(Error::Conflict(
                "limited-key",
                "A key with a quota of its own cannot create a link for uploads.".to_owned(),
            ));
        }
        self.bucket_for_link_upload(&Object::new(bucket, prefix))?;
        Ok(())
    }

    /// Passes on the chunks of an upload, but fails soon after the link `id` is revoked.
    fn until_revoked(
        &self,
        id: LinkId,
        chunks: impl Stream<Item = Result<Bytes, Error>>,
    ) -> impl Stream<Item = Result<Bytes, Error>> {
        let mut last_check = Instant::now();
        chunks.map(move |chunk| {
            if last_check.elapsed() >= RECHECK {
                self.stored_link(id)?.map_err(Denial::Link)?;
                last_check = Instant::now();
            }
            chunk
        })
    }

    /// Returns the bucket of `object`. Fails unless a link may upload the object there: the bucket
    /// must be strong, and the object must not become public or part of a site.
    fn bucket_for_link_upload(&self, object: &Object) -> Result<Bucket, Error> {
        let bucket = self
            .buckets
            .bucket(&object.bucket)?
            .ok_or(Error::UnknownBucket)?;

        let would_be_published = bucket.config.publishes(object) != Truth::No
            || bucket.config.site.is_some()
            || object.is_of_release();
        if would_be_published {
            let why = "A link takes no uploads into a public folder or a site, because they would \
                       be published. Use a private folder.";
            return Err(Error::Conflict("no-uploads", why.to_owned()));
        }
        if !self.barriers.is_strong(Resource::Bucket(&bucket.name))? {
            let why = "Uploads by a link need a strong bucket, so that they replace nothing. A \
                       guest has none.";
            return Err(Error::Conflict("no-uploads", why.to_owned()));
        }
        Ok(bucket)
    }

    /// Chooses a free key for an upload by a link to `folder`: the object's own key, or else its
    /// key in the client's `visit`, or else its key in a new random visit. A visit is a secret that
    /// a client sends with several uploads, so that they get the same prefix.
    ///
    /// A link that does not allow reading never gets the object's own key, so that its holder
    /// cannot learn which names the files of other people have.
    fn key_for_link_upload(
        &self,
        object: &Object,
        folder: &str,
        may_read: bool,
        visit: Option<&[u8]>,
    ) -> Result<String, Error> {
        let mut candidates = Vec::new();
        if may_read {
            if self.is_below_file(&object.bucket, folder, &object.key)? {
                let why = "A folder in this path has the name of an existing file. Choose another \
                           name for the folder.";
                return Err(Error::Conflict("not-a-folder", why.to_owned()));
            }
            candidates.push(object.key.clone());
        }
        if let Some(visit) = visit {
            if visit.len() < VISIT_MIN {
                let why = format!("Upload-Visit must have at least {VISIT_MIN} random characters.");
                return Err(Error::Invalid("bad-header", why));
            }
            candidates.push(key_of_visit(&object.key, folder, may_read, visit));
        }
        for key in candidates {
            let is_taken = self.buckets.object(&object.bucket, &key)?.is_some()
                || self
                    .buckets
                    .has_folder(&object.bucket, &format!("{key}/"))?
                || self.is_below_file(&object.bucket, folder, &key)?;
            if !is_taken {
                return Ok(key);
            }
        }
        let new_visit: [u8; VISIT_MIN] = clock::random_bytes().map_err(Error::internal)?;
        Ok(key_of_visit(&object.key, folder, may_read, &new_visit))
    }

    /// Returns whether a file has the name of one of the folders between `folder` and `key`.
    fn is_below_file(&self, bucket: &str, folder: &str, key: &str) -> Result<bool, Error> {
        for (end, _) in key.match_indices('/') {
            let (parent, _) = key.split_at(end);
            if end > folder.len() && self.buckets.object(bucket, parent)?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Adds `cost` to the bytes that a link has used. Fails if that would exceed its quota.
    async fn charge_link(&self, id: LinkId, cost: u64) -> Result<(), Error> {
        self.update_link_usage(id, |link| {
            if cost > link.bytes_left() {
                return Err(Limit::Link(link.bytes_left()).into());
            }
            Ok(link.used + cost)
        })
        .await
    }

    /// Undoes [`Self::charge_link`].
    async fn refund_link(&self, id: LinkId, cost: u64) -> Result<(), Error> {
        self.update_link_usage(id, |link| Ok(link.used.saturating_sub(cost)))
            .await
    }

    /// Sets the bytes that a link has used to the result of `new_usage`, by compare-and-swap. Fails
    /// if the link has ended.
    async fn update_link_usage(
        &self,
        id: LinkId,
        new_usage: impl Fn(&StoredLink) -> Result<u64, Error>,
    ) -> Result<(), Error> {
        // Catch up with the log before taking the lock. If no majority answers, all uploads then
        // fail together, instead of timing out one after the other under the lock.
        self.barriers.pass().await?;
        let _charging = self.auth.link_uploads.charging.lock().await;

        let blob = id.blob(self.buckets.owner);
        for attempt in 0..TRIES {
            let record = self.store.blob(blob)?.unwrap_or_default();
            let link = StoredLink::of(&record).map_err(Denial::Link)?;
            self.check_stored_link(link).await?;

            let updated_link = StoredLink {
                used: new_usage(link)?,
                ..link.clone()
            };
            let if_unchanged = Precondition::Clock(record.join());
            match self.write_link(updated_link, if_unchanged).await {
                Err(Error::Precondition(_)) => {} // Another node came first.
                result => return result,
            }

            // Back off a little longer each time, and then wait for the other node's write.
            tokio::time::sleep(Duration::from_millis(attempt)).await;
            self.barriers.pass().await?;
        }
        let why = "Many files are being uploaded with this link. Try again.";
        Err(Error::Busy(1, why.to_owned()))
    }
}

/// Returns the id and the folder of the author's link. Fails unless that link accepts the upload of
/// `object`, whose key therefore begins with the folder.
fn upload_link_of<'a>(
    author: &'a Principal,
    owner: OwnerId,
    object: &Object,
) -> Result<(LinkId, &'a str), Denial> {
    let resource = Resource::Object(owner, &object.bucket, &object.key);
    if let Some(link) = author.link()
        && let Some(id) = link.uploads
        && let Shared::Folder { prefix, .. } = &link.shared
        && link.shared.opens(resource)
    {
        return Ok((id, prefix));
    }
    Err(author.refusal(Action::CreateObject))
}

/// Fails unless each part of the relative `path` can be the name of a file or a folder on a disk.
fn check_names(path: &str) -> Result<(), Error> {
    let is_name = |name: &str| !matches!(name, "" | "." | "..") && name.len() <= NAME_MAX;
    if path.split('/').all(is_name) {
        return Ok(());
    }
    let why = format!(
        "The name of a file or a folder must have 1 to {NAME_MAX} bytes, and cannot be one or two \
         dots. Remove any double slash, or choose another name."
    );
    Err(Error::Invalid("bad-name", why))
}

/// Removes `Cache-Control` from an upload's headers, and fails if any header remains that does not
/// belong to a thumbnail.
fn clean_headers(object: &mut Object) -> Result<(), Error> {
    // A browser whose cache is off adds this header. It is meant for the request, not for the file.
    object.headers.remove("cache-control");
    for name in object.headers.keys() {
        if !THUMBNAIL_HEADERS.contains(&name.as_str()) {
            let why = format!("An upload by a link cannot have the header {name}.");
            return Err(Error::Invalid("bad-header", why));
        }
    }
    Ok(())
}

/// Returns the key under which an upload to `folder` is stored in a `visit`, which is a secret that
/// a client sends with several uploads.
///
/// Without the right to read, `in/tax/scan.pdf` moves into a folder of the visit:
/// `in/upload-3f9a1c07b2e4/tax/scan.pdf`. People who may read expect their file next to the others,
/// so they get `in/tax/3f9a1c-scan.pdf`.
fn key_of_visit(key: &str, folder: &str, may_read: bool, visit: &[u8]) -> String {
    // The hash keeps a visitor from choosing the folder of another one.
    let digits = ContentHash::of(visit).to_string();
    if may_read {
        let (parent, name) = key.split_at(key.len() - base_name(key).len());
        format!("{parent}{digits:.6}-{name}")
    } else {
        let path = key.strip_prefix(folder).unwrap_or(key);
        format!("{folder}upload-{digits:.12}/{path}")
    }
}

/// Returns whether a write that failed with `error` is certain to have stored nothing.
fn has_stored_nothing(error: &Error) -> bool {
    let (kind, _, _) = error.describe();
    matches!(
        kind,
        ErrorKind::Precondition(_)
            | ErrorKind::QuotaExceeded
            | ErrorKind::Full
            | ErrorKind::Busy(_)
            | ErrorKind::Unavailable(_)
    )
}

/// Turns the failed precondition of an upload, which means that its name was taken meanwhile, into
/// a request to try again. Other errors are returned unchanged.
fn explain_taken_name(error: Error) -> Error {
    if matches!(error, Error::Precondition(_)) {
        let why = "Another upload has taken this name in the meantime. Send the file again.";
        return Error::Busy(1, why.to_owned());
    }
    error
}
