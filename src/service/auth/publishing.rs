//! Decides who may make an object public.
//!
//! 1. A public ACL needs the admin right, unless the object is public anyway, or the bucket allows
//!    public uploads.
//! 2. Whoever makes existing bytes public can read them afterwards. So that needs the read right
//!    too, whether it is done with an ACL, a copy, a restore, or by removing the version that hides
//!    an earlier one.
//! 3. No object that a guard of its site covers gets a public ACL: not by a request for one, not by
//!    an upload that began before the guard, and not by the return of an earlier version.

use gossip_cdn_protocol::model::grant::policy::{Action, Target, Truth};
use gossip_cdn_protocol::model::object::version_id::ObjectVersionId;
use gossip_cdn_protocol::model::object::{Acl, Object};

use super::{Denial, Principal, Resource};
use crate::buckets::{Bucket, check_public_name};
use crate::{Error, Service};

impl Service {
    /// Checks that the principal may give the object of that key a public ACL.
    pub(crate) fn authorize_public_acl(
        &self,
        principal: &Principal,
        bucket: &Bucket,
        key: &str,
    ) -> Result<(), Error> {
        if bucket.config.access_block().block_acls {
            return Err(Denial::PublicAccessBlocked.into());
        }
        let object = Target::Object(&bucket.name, key);
        let is_public = bucket
            .config
            .allows_everybody(Action::GetObject, object, None);
        let is_allowed = is_public == Truth::Yes
            || bucket.config.allows_public_uploads
            || self.allows(
                principal,
                Action::PutBucketAcl,
                Resource::Bucket(&bucket.name),
            );
        if !is_allowed {
            return Err(Denial::PublicUpload.into());
        }
        check_public_name(&bucket.name)?;
        self.encryption
            .check_unguarded(&bucket.name, &bucket.config, key)
    }

    /// Fails if `object` has a public ACL, and a guard of its bucket's site may cover it.
    pub fn check_acl_against_guards(&self, bucket: &Bucket, object: &Object) -> Result<(), Error> {
        if object.acl != Some(Acl::PublicRead) {
            return Ok(());
        }
        self.encryption
            .check_unguarded(&bucket.name, &bucket.config, &object.key)
    }

    /// Fails if destroying the version `destroyed` of the object `key` may bring back an earlier
    /// version that has a public ACL, under a guard. That version can be destroyed first.
    pub(super) fn check_uncovering_against_guards(
        &self,
        bucket: &Bucket,
        key: &str,
        destroyed: ObjectVersionId,
    ) -> Result<(), Error> {
        if bucket.config.site.is_none() {
            return Ok(());
        }
        let versions = self.buckets.versions_of(&bucket.name, key)?;
        let Some((newest, earlier)) = versions.split_first() else {
            return Ok(());
        };
        if newest.id != destroyed {
            return Ok(());
        }
        // Other versions may be destroyed at the same time, so each earlier one counts.
        for listed in earlier {
            if let Some((_, version)) = self.buckets.version(&bucket.name, key, listed.id)?
                && let Some(object) = version.object()
            {
                self.check_acl_against_guards(bucket, object)?;
            }
        }
        Ok(())
    }

    /// Checks that the principal may make the existing content of `key` public, which needs the
    /// read right.
    pub(super) fn authorize_disclosure(
        &self,
        principal: &Principal,
        bucket: &Bucket,
        key: &str,
    ) -> Result<(), Error> {
        let object = Resource::Object(self.buckets.owner, &bucket.name, key);
        match self.authorize_private(principal, Action::GetObject, object) {
            Err(Error::Denied(_)) => Err(Denial::Disclosure.into()),
            verdict => verdict,
        }
    }

    /// Checks that removing a version of the object `key` cannot give the principal access to an
    /// earlier one, by making a version with public access the current one. The check passes if the
    /// principal may read the object anyway, or if no earlier version would be public.
    ///
    /// Other versions may be removed at the same time, so every earlier version counts, and not
    /// only the next.
    pub(super) fn authorize_uncovering(
        &self,
        principal: &Principal,
        bucket: &Bucket,
        key: &str,
    ) -> Result<(), Error> {
        let Err(refusal) = self.authorize_disclosure(principal, bucket, key) else {
            return Ok(());
        };

        for listed in self.buckets.versions_of(&bucket.name, key)? {
            let Some((_, version)) = self.buckets.version(&bucket.name, key, listed.id)? else {
                continue;
            };
            if let Some(object) = version.object()
                && object.is_archived
                && bucket.config.publishes(object) != Truth::No
            {
                return Err(refusal);
            }
        }
        Ok(())
    }
}
