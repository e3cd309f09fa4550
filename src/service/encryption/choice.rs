//! Decides which new files are encrypted. No upload can be received without this decision.
//!
//! | file | is encrypted if |
//! |---|---|
//! | an object | its request asks for it, or its bucket says so, or else the owner's settings do |
//! | a part | its upload is, or it is copied from an encrypted file |
//! | a blob outside buckets | its request asks for it, or it is private and the owner says so |
//! | the head of a site, which has its passwords | the network is closed |
//! | any other object of a site's releases | its request asks for it |

use std::sync::Arc;

use gossip_cdn_protocol::model::blocks::Extent;
use gossip_cdn_protocol::model::blocks::upload::Upload;
use gossip_cdn_protocol::model::encryption::Keyring;
use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_protocol::model::owner::system::OwnerSettings;
use gossip_cdn_protocol::{BlobId, Payload};
use gossip_cdn_schema::site::Series;

use super::Encryption;
use crate::Error;
use crate::buckets::{Bucket, BucketConfig};

/// How the bytes of a new file are to be stored.
pub struct StoragePlan<'a> {
    /// The object that they will belong to, if any.
    pub(crate) object: Option<&'a Object>,
    /// Present if they are to be encrypted. It has a current key.
    pub(crate) keyring: Option<Arc<Keyring>>,
}

impl StoragePlan<'_> {
    /// Returns whether the file is to be encrypted.
    pub fn is_encrypted(&self) -> bool {
        self.keyring.is_some()
    }

    /// Returns whether the blocks of `extent` are stored as this plan demands, so that the new file
    /// can share them: all under the current key if the plan encrypts, and otherwise all plain.
    /// Empty blocks do not count.
    pub fn accepts(&self, extent: &Extent) -> bool {
        let keyring = self.keyring.as_deref();
        let wanted_key = keyring.and_then(|keyring| Some(keyring.current().ok()?.id()));
        let mut segments = extent.segments().filter(|segment| segment.plain.size > 0);
        segments.all(|segment| segment.encryption.map(|block| block.key) == wanted_key)
    }
}

impl Encryption {
    /// Plans a new version of `object`. `is_requested` says whether the client has asked for
    /// encryption, or the content comes from an encrypted file.
    pub fn plan_object<'a>(
        &self,
        object: &'a Object,
        is_requested: bool,
    ) -> Result<StoragePlan<'a>, Error> {
        self.plan(Some(object), is_requested || self.is_required(object)?)
    }

    /// Plans a part of `upload`. `source` is the file from which it is copied, if any. Fails if the
    /// upload began without encryption, and that has been turned on since.
    pub fn plan_part<'a>(
        &self,
        upload: &'a Upload,
        source: Option<&Payload>,
    ) -> Result<StoragePlan<'a>, Error> {
        if upload.encrypted.is_none() && self.is_required(&upload.object)? {
            return Err(began_plain());
        }
        let is_encrypted = upload.encrypted.is_some() || source.is_some_and(Payload::is_encrypted);
        self.plan(Some(&upload.object), is_encrypted)
    }

    /// Plans a new version of a blob outside buckets. `blob` is `None` if it gets a new GUID.
    pub fn plan_blob(
        &self,
        blob: Option<BlobId>,
        is_public: bool,
        is_requested: bool,
    ) -> Result<StoragePlan<'static>, Error> {
        let is_encrypted = is_requested || (!is_public && self.is_on_by_default()?);
        if is_encrypted && blob.is_some_and(|blob| blob.owner().is_none()) {
            let why = "This file must be encrypted, but its GUID names no owner, and so has no \
                       key. Upload with POST /blobs, or into a bucket.";
            return Err(Error::Conflict("no-encryption", why.to_owned()));
        }
        self.plan(None, is_encrypted)
    }

    /// Returns whether a bucket with these settings encrypts all new objects.
    pub fn is_on(&self, config: &BucketConfig) -> Result<bool, Error> {
        match config.encryption {
            Some(is_on) => Ok(is_on && self.is_available()),
            None => self.is_on_by_default(),
        }
    }

    /// Returns whether `object` must be encrypted even if nobody asks for it.
    pub(crate) fn is_required(&self, object: &Object) -> Result<bool, Error> {
        if !self.is_available() {
            return Ok(false);
        }
        let bucket = Bucket::read(&self.0.store, self.0.owner, &object.bucket)?;
        let config = bucket.map(|bucket| bucket.config).unwrap_or_default();
        if object.is_of_release() {
            // The heads (the lists of releases and of previews) have the site's passwords, so they
            // are always encrypted. The other files of releases are served to everybody, so they
            // need not be. In a bucket without releases, such a key is an ordinary object.
            let heads = [Series::Releases, Series::Previews].map(Series::head);
            if heads.contains(&object.key) {
                return Ok(true);
            }
            if config.has_releases() {
                return Ok(false);
            }
        }
        self.is_on(&config)
    }

    /// Returns whether the owner's settings turn encryption on.
    fn is_on_by_default(&self) -> Result<bool, Error> {
        if !self.is_available() {
            return Ok(false);
        }
        let record = self.0.store.blob(OwnerSettings::blob(self.0.owner))?;
        Ok(record.is_some_and(|record| OwnerSettings::of(&record).encrypts))
    }

    /// Builds a plan. Fails if the file is to be encrypted, and this node has no current key.
    fn plan<'a>(
        &self,
        object: Option<&'a Object>,
        is_encrypted: bool,
    ) -> Result<StoragePlan<'a>, Error> {
        if !is_encrypted {
            return Ok(StoragePlan {
                object,
                keyring: None,
            });
        }
        self.check_available()?;
        let keyring = self.keyring()?;
        keyring.current()?; // Fail now, before any bytes are received.
        Ok(StoragePlan {
            object,
            keyring: Some(keyring),
        })
    }
}

/// Returns the error for a multipart upload that began before its bucket turned encryption on.
pub(crate) fn began_plain() -> Error {
    let why = "Encryption was turned on after this upload began. Abort it, and begin a new one.";
    Error::Part(why.to_owned())
}
