//! Uploads by a shared link (proposal 0072).
//!
//! 1. An upload never replaces a file. If its name is taken, it gets another one, and if its link
//!    may not read, it always does. Otherwise a race between two uploads would tell whether a name
//!    is taken.
//! 2. It is charged to the link's record by compare-and-swap before it is published. So all nodes
//!    together keep the quota, and an upload that is still arriving ends with its link.
//! 3. It publishes nothing: it lands only in a private folder, and keeps no header but its
//!    thumbnail.
//! 4. The uploads that are arriving at one node fit into what their link has left, so they cannot
//!    fill a disk.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _};
use gossip_cdn_platform::clock;
use gossip_cdn_protocol::model::condition::{Condition, Precondition};
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_protocol::model::grant::stored_link::{LinkId, StoredLink};
use gossip_cdn_protocol::model::object::{Object, THUMBNAIL_HEADERS};
use gossip_cdn_schema::keys::base_name;
use gossip_cdn_server::pool::Client;
use gossip_cdn_store::record_cost;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::auth::{Denial, Principal, Resource, Shared};
use crate::blobs::{Arrived, Shape, WriteOptions};
use crate::buckets::{Bucket, RequiredBucket};
use crate::media::TypeDetector;
use crate::quota::{Limit, UploadMeter, limited_key};
use crate::readiness::joining::Duty;
use crate::{Error, ErrorKind, Service};

/// How often a charge is tried while other nodes keep coming first.
const TRIES: u64 = 50;
/// How often an upload that is arriving looks whether its link is revoked.
const RECHECK: Duration = Duration::from_secs(1);

/// The uploads by links that are in progress at this node.
#[derive(Debug, Default)]
pub(crate) struct LinkUploads {
    /// The link and the length of each upload that has not been charged yet.
    arriving: Mutex<Vec<Weak<(LinkId, u64)>>>,
    /// Held during a charge, so that only other nodes compete for a link's record.
    charging: tokio::sync::Mutex<()>,
}

impl LinkUploads {
    /// Rule 4. The upload counts until the result is dropped.
    fn admit(&self, id: LinkId, length: u64, left: u64) -> Result<Arc<(LinkId, u64)>, Error> {
        let mut arriving = self.arriving.lock();
        arriving.retain(|upload| upload.strong_count() > 0);
        let others = arriving
            .iter()
            .filter_map(Weak::upgrade)
            .filter(|upload| upload.0 == id)
            .map(|upload| upload.1);
        if others.fold(length, u64::saturating_add) > left {
            return Err(Error::Busy(
                1,
                "Other uploads may use up this link's quota. Try again when they have ended."
                    .to_owned(),
            ));
        }
        let upload = Arc::new((id, length));
        arriving.push(Arc::downgrade(&upload));
        Ok(upload)
    }
}

impl Service {
    /// Stores a file for the holder of a link, and returns the key that it has got. `length` is the
    /// announced one.
    pub async fn upload_by_link(
        &self,
        (author, client): (&Principal, Client),
        mut object: Object,
        length: Option<u64>,
        chunks: impl Stream<Item = Result<Bytes, Error>> + Unpin,
    ) -> Result<String, Error> {
        let access = author.link().filter(|link| {
            link.shared.opens(Resource::Object(
                self.buckets.owner,
                &object.bucket,
                &object.key,
            ))
        });
        let id = access
            .and_then(|link| link.uploads)
            .ok_or_else(|| author.refusal(Right::Create))?;
        self.settings.joining.check(Duty::Clients)?;
        // A browser whose cache is off adds this. It is then meant for the request, and not for the
        // file.
        object.headers.remove("cache-control");
        if let Some(name) = object
            .headers
            .keys()
            .find(|name| !THUMBNAIL_HEADERS.contains(&name.as_str()))
        {
            return Err(Error::Invalid(
                "bad-header",
                format!("An upload by a link cannot have the header {name}."),
            ));
        }
        let incarnation = self
            .private_bucket(&object)?
            .incarnation
            .ok_or(Error::UnknownBucket)?;
        object.key = self.free_key(&object, access.is_some_and(|link| link.may_read))?;
        object.validate().map_err(Error::Object)?;

        let quotas = &self.blobs.quotas;
        self.blobs.check_size(length.unwrap_or(0))?;
        let left = self.stored_link(id)?.map_err(Denial::Link)?.bytes_left();
        let mut of_link = UploadMeter::of_link(left, length)?;
        let arriving = self
            .auth
            .link_uploads
            .admit(id, length.unwrap_or(left), left)?;
        let mut of_bucket = quotas
            .meter(author, length, || Some(quotas.demand_of(&object)))
            .await?;
        let mut detector = TypeDetector::new(None, Some(base_name(&object.key)))?;
        let chunks = self
            .until_revoked(id, chunks)
            .inspect_ok(|chunk| detector.read(chunk))
            .map(|chunk| of_bucket.take(of_link.take(chunk?)?));
        let options = WriteOptions {
            condition: Condition(vec![Precondition::Absent]),
            ..WriteOptions::default()
        };
        let target = self.blobs.target(
            Some(self.buckets.id(&object.bucket, &object.key)),
            Some(&object.bucket),
            &options,
        )?;
        let permit = self.blobs.admit(client, length.unwrap_or(0)).await?;
        let kept = self
            .blobs
            .receive(target, Some(&object), Shape::DigestedFile, chunks)
            .await?;
        drop(permit);

        let key = object.key.clone();
        let cost = record_cost("", Some(&object)) + kept.extent.size;
        self.private_bucket(&object)?;
        self.change_use(id, |link| {
            if cost <= link.bytes_left() {
                Ok(link.used + cost)
            } else {
                Err(Limit::Link(link.bytes_left()).into())
            }
        })
        .await?;
        drop(arriving);
        let arrived = Arrived::of_object(kept, detector.media_type(), object, author.clone());
        let Err(error) = self
            .buckets
            .put(
                arrived,
                options,
                RequiredBucket::Incarnation(incarnation, None),
            )
            .await
        else {
            return Ok(key);
        };
        // After any other error, the file may have been stored.
        if matches!(
            error.describe().0,
            ErrorKind::Precondition(_)
                | ErrorKind::QuotaExceeded
                | ErrorKind::Full
                | ErrorKind::Busy(_)
                | ErrorKind::Unavailable(_)
        ) {
            self.change_use(id, |link| Ok(link.used.saturating_sub(cost)))
                .await?;
        }
        let taken = "Another upload has taken this name in the meantime. Send the file again.";
        Err(if matches!(error, Error::Precondition(_)) {
            Error::Busy(1, taken.to_owned())
        } else {
            error
        })
    }

    /// Checks that the principal may let others upload there.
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
        self.authorize(
            principal,
            Right::Create,
            Resource::Object(self.buckets.owner, bucket, prefix),
        )?;
        if limited_key(principal).is_some() {
            return Err(Error::Conflict(
                "limited-key",
                "A key with a quota of its own cannot create a link for uploads.".to_owned(),
            ));
        }
        self.private_bucket(&Object::new(bucket, prefix)).map(drop)
    }

    fn until_revoked(
        &self,
        id: LinkId,
        chunks: impl Stream<Item = Result<Bytes, Error>>,
    ) -> impl Stream<Item = Result<Bytes, Error>> {
        let mut checked = Instant::now();
        chunks.map(move |chunk| {
            if checked.elapsed() >= RECHECK {
                self.stored_link(id)?.map_err(Denial::Link)?;
                checked = Instant::now();
            }
            chunk
        })
    }

    /// The bucket of an object. Fails unless a stranger may put a file there.
    fn private_bucket(&self, object: &Object) -> Result<Bucket, Error> {
        let bucket = self
            .buckets
            .bucket(&object.bucket)?
            .ok_or(Error::UnknownBucket)?;
        let why = if bucket.config.is_public_key(&object.key)
            || bucket.config.site.is_some()
            || object.is_of_release()
        {
            "A link takes no uploads into a public folder or a site, because they would be \
             published. Use a private folder."
        } else if !self.barriers.is_strong(Resource::Bucket(&bucket.name))? {
            "Uploads by a link need a strong bucket, so that they replace nothing. A guest has \
             none."
        } else {
            return Ok(bucket);
        };
        Err(Error::Conflict("no-uploads", why.to_owned()))
    }

    /// Rule 1: the object's key, or one such as `IMG_4000-3f9a1c.HEIC`.
    fn free_key(
        &self,
        Object { bucket, key, .. }: &Object,
        may_read: bool,
    ) -> Result<String, Error> {
        let extension = base_name(key)
            .rsplit_once('.')
            .filter(|(stem, _)| !stem.is_empty())
            .map_or(0, |(_, extension)| extension.len() + 1);
        let (stem, extension) = key.split_at(key.len() - extension);
        let other = format!(
            "{stem}-{:06x}{extension}",
            u32::from_be_bytes(clock::random_bytes().map_err(Error::internal)?) >> 8
        );
        let is_taken = self.buckets.object(bucket, key)?.is_some()
            || self.buckets.has_folder(bucket, &format!("{key}/"))?;
        Ok(if !may_read || is_taken {
            other
        } else {
            key.clone()
        })
    }

    /// Sets the bytes that a link has used, atomically. Fails if the link has ended.
    async fn change_use(
        &self,
        id: LinkId,
        used: impl Fn(&StoredLink) -> Result<u64, Error>,
    ) -> Result<(), Error> {
        // In a minority, each upload fails here instead of waiting for its turn to fail.
        self.barriers.pass().await?;
        let _turn = self.auth.link_uploads.charging.lock().await;
        for attempt in 0..TRIES {
            let record = self
                .store
                .blob(id.blob(self.buckets.owner))?
                .unwrap_or_default();
            let link = StoredLink::of(&record).map_err(Denial::Link)?;
            self.check_stored_link(link).await?;
            match self
                .write_link(
                    StoredLink {
                        used: used(link)?,
                        ..link.clone()
                    },
                    Precondition::Clock(record.join()),
                )
                .await
            {
                Err(Error::Precondition(_)) => {
                    tokio::time::sleep(Duration::from_millis(attempt)).await
                }
                result => return result,
            }
            self.barriers.pass().await?;
        }
        Err(Error::Busy(
            1,
            "Many files are being uploaded with this link. Try again.".to_owned(),
        ))
    }
}
