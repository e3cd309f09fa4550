//! The further rights that a write needs if it changes who may read or remove a version.
//!
//! An API checks the right to upload, replace or delete. It then passes the ACL and the locks of a new version to
//! [`Service::authorize_new_version`]. Every edit of an existing version passes [`Service::edit`], which checks it
//! here.

use std::collections::BTreeMap;

use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_protocol::model::object::edit::Action;
use gossip_cdn_protocol::model::object::lock::{LEGAL_HOLD, RETENTION, Retention};
use gossip_cdn_protocol::{BlobId, Version, VersionId};

use super::{Principal, Resource, locks};
use crate::buckets::Bucket;
use crate::objects::{ACL, PUBLIC_READ};
use crate::{Error, Service};

impl Service {
    /// Checks that the author may give a new version of `key` the ACL and the locks in this system metadata.
    pub fn authorize_new_version(
        &self,
        author: &Principal,
        bucket: &Bucket,
        key: &str,
        metadata: &BTreeMap<String, String>,
    ) -> Result<(), Error> {
        if metadata.get(ACL).is_some_and(|acl| acl == PUBLIC_READ) {
            self.authorize_public_acl(author, bucket, key)?;
        }
        if metadata.get(LEGAL_HOLD).is_some_and(|status| status == "ON") {
            self.authorize_locking(author, bucket, key)?;
        }
        let Some(retention) = metadata.get(RETENTION) else { return Ok(()) };
        let check = if self.authorize_locking(author, bucket, key).is_ok() { locks::check_length } else { locks::check_without_right };
        Ok(check(&bucket.config, parse_retention(retention)?, (self.wall)())?)
    }

    /// Checks that the author may write a live version of a blob again. An object keeps its ACL and its locks then.
    pub fn authorize_rewrite(&self, author: &Principal, blob: BlobId, version: VersionId) -> Result<(), Error> {
        let record = self.store.blob(blob)?.unwrap_or_default();
        let Some(object) = record.version(version).and_then(Version::object) else { return Ok(()) };
        let bucket = self.buckets.bucket(&object.bucket)?.ok_or(Error::UnknownBucket)?;
        self.authorize_new_version(author, &bucket, &object.key, &object.system_metadata)
    }

    /// Checks the further rights for an edit of the versions of `key`.
    pub(crate) fn authorize_edit(&self, author: &Principal, bucket: &Bucket, key: &str, action: &Action) -> Result<(), Error> {
        let require = |right| self.authorize_private(author, right, Resource::Object(self.buckets.owner, &bucket.name, key));
        match action {
            Action::Mark => Ok(()),
            Action::Destroy(_) => {
                require(Right::Destroy)?;
                self.authorize_uncovering(author, bucket, key)
            }
            Action::Revert(id) => {
                require(Right::Read)?;
                let (_, version) = self.buckets.version(&bucket.name, key, *id)?.ok_or(Error::UnknownVersion)?;
                let restored = version.content.payload().and_then(|payload| payload.as_new_version().object).unwrap_or_default();
                self.authorize_new_version(author, bucket, key, &restored.system_metadata)
            }
            Action::Annotate { name, value, .. } => match (name.as_str(), value.as_deref()) {
                (ACL, Some(PUBLIC_READ) | None) => {
                    self.authorize_public_acl(author, bucket, key)?;
                    self.authorize_disclosure(author, bucket, key)
                }
                (RETENTION, Some(retention)) => {
                    self.authorize_locking(author, bucket, key)?;
                    Ok(locks::check_length(&bucket.config, parse_retention(retention)?, (self.wall)())?)
                }
                (RETENTION, None) | (LEGAL_HOLD, Some("ON")) => self.authorize_locking(author, bucket, key),
                (LEGAL_HOLD, _) => {
                    self.authorize_locking(author, bucket, key)?;
                    require(Right::Destroy)
                }
                _ => require(Right::Write),
            },
        }
    }

    fn authorize_locking(&self, author: &Principal, bucket: &Bucket, key: &str) -> Result<(), Error> {
        self.authorize_private(author, Right::Lock, Resource::Object(self.buckets.owner, &bucket.name, key))
    }
}

fn parse_retention(entry: &str) -> Result<Retention, Error> {
    entry.parse().map_err(|()| Error::internal("a retention cannot be parsed"))
}
