//! The further rights that a write needs if it changes who may read or remove a version.
//!
//! An API checks the right to upload, replace or delete. It then passes the ACL and the locks of a
//! new version to [`Service::authorize_new_version`]. Every edit of an existing version passes
//! [`Service::edit`], which checks it here.

use gossip_cdn_protocol::model::grant::policy::Action;
use gossip_cdn_protocol::model::object::edit::{Annotation, EditKind};
use gossip_cdn_protocol::model::object::{Acl, Object};
use gossip_cdn_protocol::{BlobId, Payload, Version, VersionId};

use super::{Denial, Principal, Resource, locks};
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
        let resource = Resource::Object(self.buckets.owner, &bucket.name, key);
        let is_locked = object.retention.is_some() || object.legal_hold == Some(true);
        if !author.has_key() && (is_locked || object.acl.is_some()) {
            return Err(Denial::AnonymousAnnotation.into());
        }
        if !object.tags.0.is_empty() {
            self.authorize_unless_denied(author, Action::PutObjectTagging, resource)?;
        }
        if object.acl == Some(Acl::PublicRead) {
            let author = &author.with_public_acl();
            self.authorize(author, Action::CreateObject, resource)?;
            self.authorize_unless_denied(author, Action::PutObjectAcl, resource)?;
            self.authorize_public_acl(author, bucket, key)?;
        }
        if object.legal_hold == Some(true) {
            self.authorize(author, Action::PutObjectLegalHold, resource)?;
        }
        let Some(retention) = object.retention else {
            return Ok(());
        };

        self.authorize_unless_denied(author, Action::PutObjectRetention, resource)?;
        let has_lock_right = self.allows(author, Action::PutObjectRetention, resource);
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

    /// Checks the rights that `edit` needs on `key`.
    pub(crate) fn authorize_edit(
        &self,
        author: &Principal,
        bucket: &Bucket,
        key: &str,
        edit: &EditKind,
    ) -> Result<(), Error> {
        let object = Resource::Object(self.buckets.owner, &bucket.name, key);
        let require = |action| self.authorize(author, action, object).map(drop);
        match edit {
            EditKind::Mark | EditKind::ImportMarker(_) => require(Action::DeleteObject),
            EditKind::Resolve(_) => require(Action::PutObject),
            EditKind::Destroy(id) => {
                require(Action::DeleteObject)?;
                require(Action::DeleteObjectVersion)?;
                self.authorize_uncovering(author, bucket, key)?;
                self.check_uncovering_against_guards(bucket, key, *id)
            }
            EditKind::Revert(id) => {
                require(Action::PutObject)?;
                self.authorize_private(author, Action::GetObject, object)?;
                self.authorize_private(author, Action::GetObjectVersion, object)?;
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
            EditKind::Annotate { annotation, .. } => match annotation {
                Annotation::Acl(Acl::PublicRead) => {
                    self.authorize(&author.with_public_acl(), Action::PutObjectAcl, object)?;
                    self.authorize_public_acl(author, bucket, key)?;
                    self.authorize_disclosure(author, bucket, key)
                }
                Annotation::Acl(Acl::Private) => require(Action::PutObjectAcl),
                Annotation::Retention(Some(retention)) => {
                    require(Action::PutObjectRetention)?;
                    Ok(locks::check_length(&bucket.config, *retention, self.now())?)
                }
                Annotation::Retention(None) => require(Action::PutObjectRetention),
                Annotation::LegalHold(true) => require(Action::PutObjectLegalHold),
                Annotation::LegalHold(false) => {
                    require(Action::PutObjectLegalHold)?;
                    require(Action::DeleteObjectVersion)
                }
                // S3 removes all tags by deleting them or by putting an empty set, so either right
                // is enough.
                Annotation::Tags(tags) if tags.0.is_empty() => require(Action::PutObjectTagging)
                    .or_else(|_| require(Action::DeleteObjectTagging)),
                Annotation::Tags(_) => require(Action::PutObjectTagging),
            },
        }
    }
}
