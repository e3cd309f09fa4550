//! The further rights that a write needs if it changes who may read or remove a version.
//!
//! An API checks the right to upload, replace or delete. It then passes the ACL and the locks of a
//! new version to [`Service::authorize_new_version`]. Every edit of an existing version passes
//! [`Service::edit`], which checks it here.

use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_protocol::model::object::edit::{Action, Annotation};
use gossip_cdn_protocol::model::object::{Acl, Object};
use gossip_cdn_protocol::{BlobId, Payload, Version, VersionId};

use super::{Principal, Resource, locks};
use crate::buckets::Bucket;
use crate::{Error, Service};

impl Service {
    /// Checks that the author may give a new version the ACL and the locks of this object.
    pub fn authorize_new_version(
        &self,
        author: &Principal,
        bucket: &Bucket,
        object: &Object,
    ) -> Result<(), Error> {
        let key = &object.key;
        if object.acl == Some(Acl::PublicRead) {
            self.authorize_public_acl(author, bucket, key)?;
        }
        if object.legal_hold == Some(true) {
            self.authorize_locking(author, bucket, key)?;
        }
        let Some(retention) = object.retention else {
            return Ok(());
        };

        let has_lock_right = self.authorize_locking(author, bucket, key).is_ok();
        if has_lock_right {
            locks::check_length(&bucket.config, retention, self.now())?;
        } else {
            locks::check_without_right(&bucket.config, retention, self.now())?;
        }
        Ok(())
    }

    /// Checks that the author may write a live version of a blob again, as a new version. The new
    /// version of an object keeps the ACL and the locks, so it needs the rights to set them.
    pub fn authorize_rewrite(
        &self,
        author: &Principal,
        blob: BlobId,
        version: VersionId,
    ) -> Result<(), Error> {
        let record = self.store.blob(blob)?.unwrap_or_default();
        let Some(object) = record.version(version).and_then(Version::object) else {
            return Ok(());
        };
        let bucket = self
            .buckets
            .bucket(&object.bucket)?
            .ok_or(Error::UnknownBucket)?;
        self.authorize_new_version(author, &bucket, object)
    }

    /// Checks the rights that `action` needs on `key`, beyond the right to delete or replace it,
    /// which the caller has checked.
    pub(crate) fn authorize_edit(
        &self,
        author: &Principal,
        bucket: &Bucket,
        key: &str,
        action: &Action,
    ) -> Result<(), Error> {
        let object = Resource::Object(self.buckets.owner, &bucket.name, key);
        let require = |right| self.authorize_private(author, right, object);
        match action {
            Action::Mark | Action::ImportMarker(_) | Action::Resolve(_) => Ok(()),
            Action::Destroy(_) => {
                require(Right::Destroy)?;
                self.authorize_uncovering(author, bucket, key)
            }
            Action::Revert(id) => {
                require(Right::Read)?;
                let (_, version) = self
                    .buckets
                    .version(&bucket.name, key, *id)?
                    .ok_or(Error::UnknownVersion)?;
                let restored = version.content.payload().map(Payload::as_new_version);
                let restored_object = restored
                    .as_ref()
                    .and_then(Payload::object)
                    .ok_or(Error::UnknownVersion)?;
                self.authorize_new_version(author, bucket, restored_object)
            }
            Action::Annotate { annotation, .. } => match annotation {
                Annotation::Acl(Acl::PublicRead) => {
                    self.authorize_public_acl(author, bucket, key)?;
                    self.authorize_disclosure(author, bucket, key)
                }
                Annotation::Retention(Some(retention)) => {
                    self.authorize_locking(author, bucket, key)?;
                    Ok(locks::check_length(&bucket.config, *retention, self.now())?)
                }
                Annotation::Retention(None) | Annotation::LegalHold(true) => {
                    self.authorize_locking(author, bucket, key)
                }
                Annotation::LegalHold(false) => {
                    self.authorize_locking(author, bucket, key)?;
                    require(Right::Destroy)
                }
                Annotation::Acl(Acl::Private) | Annotation::Tags(_) => require(Right::Write),
            },
        }
    }

    /// Checks that the author has the lock right on `key`.
    fn authorize_locking(
        &self,
        author: &Principal,
        bucket: &Bucket,
        key: &str,
    ) -> Result<(), Error> {
        let object = Resource::Object(self.buckets.owner, &bucket.name, key);
        self.authorize_private(author, Right::Lock, object)
    }
}
