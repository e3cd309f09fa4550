//! Access control: the single authorization check that all APIs use.
//!
//! An API parses a request once into a [`Principal`], a [`Right`] and a [`Resource`], and calls
//! [`Service::authorize`]. The rules for requests from other nodes are in
//! `gossip_cdn_runtime::gossip`.
//!
//! 1. An open node allows everything. A locked node denies by default, and the client's address
//!    never grants a right.
//! 2. An issued key has the rights in its scope. There are no per-user ACLs or explicit deny rules.
//! 3. The root key has every right on data, buckets, sites and access keys.
//! 4. Only the admin key changes which nodes hold the data, and gets the network secret or a
//!    backup. Applications and all nodes know the other keys, so one stolen key could otherwise
//!    take over the network or remove a locked version.
//! 5. Anybody may read a public blob, and the objects under a public prefix of a bucket. Listing
//!    these objects is allowed only if the bucket is also listable. A bucket policy can allow the
//!    same. An object's own ACL overrides both. Earlier versions are public only if the policy says
//!    so.
//! 6. Anybody can compute an object's GUID from its bucket and key, so access by GUID needs the
//!    same right as access by key. If the object is deleted or unknown, its bucket is unknown too,
//!    so only a right on all buckets is enough.
//! 7. A refusal is the same whether or not the resource exists. The private buckets of other owners
//!    look as if they did not exist, to every principal.
//! 8. A restored node serves only the admin key and the root key until it has caught up, because it
//!    does not know what was revoked, deleted or made private after its backup.
//! 9. If a node's disk was too full to store a change of who may access a resource, the node does
//!    not serve that resource as public.
//!
//! | module | contents |
//! |---|---|
//! | `principal`, `credentials` | who sent a request, and how that is verified |
//! | `keys`, `links`, `aliases` | issuing and revoking access keys and shared links |
//! | `sessions` | the short-lived keys of the console |
//! | `versions`, `publishing`, `locks` | the further rights to publish or lock an object |
//! | `throttle` | the limit on failed logins |
//! | `leaks` | keeping keys from the servers behind the HTTP cache |
//! | `denial` | the error messages |

mod aliases;
mod credentials;
mod denial;
mod keys;
mod leaks;
mod links;
mod locks;
mod principal;
mod publishing;
mod sessions;
mod throttle;
mod versions;

use gossip_cdn_protocol::io::Unavailable;
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::{BlobId, Record};
pub use gossip_cdn_server::exposure::Exposure;

pub use self::aliases::LinkAliases;
pub use self::credentials::{AuthState, DEMO_KEY, DEMO_SECRET, KnownKey, RootKey};
pub use self::denial::Denial;
pub use self::keys::{CheckedKey, ChosenKey, KeyRequest};
pub use self::links::{LinkOptions, LinkVisit};
pub(crate) use self::principal::{ADMIN, ROOT};
pub use self::principal::{LinkAccess, Principal, Shared};
pub use self::sessions::{SessionId, SessionKey};
pub use self::throttle::{FAILED_LOGINS, Throttle};
use crate::barriers::Freshness;
use crate::buckets::{Bucket, BucketConfig};
use crate::read::Found;
use crate::readiness::joining::Duty;
use crate::{Error, Service};

/// What a request acts on. A bucket without an owner belongs to this node's owner.
#[derive(Debug, Clone, Copy)]
pub enum Resource<'a> {
    /// The node as a whole: its status, settings, keys and messages, and the blobs outside buckets.
    Node,
    /// Which nodes hold the data and vote on it: introductions, removals, placement and recovery.
    Membership,
    /// An invitation. A session cannot create one, because the invitation would outlast the
    /// session, and the invited node could make a backup.
    Invitation,
    /// The network secret, from which the owner's key is made; also a backup, which may contain it.
    OwnerKey,
    /// A blob or an object, by its GUID.
    Blob(BlobId),
    /// A whole bucket, including its settings.
    Bucket(&'a str),
    /// At least one prefix of a bucket. To read this resource means to learn that the bucket
    /// exists, which any right in the bucket allows.
    PartOf(&'a str),
    /// An object, by its owner, bucket and key.
    Object(OwnerId, &'a str, &'a str),
    /// The list of the objects under a prefix, by owner, bucket and prefix.
    Listing(OwnerId, &'a str, &'a str),
}

impl Service {
    /// Checks that the principal has the right on the resource. Returns who else may see the
    /// response.
    pub fn authorize(
        &self,
        principal: &Principal,
        right: Right,
        resource: Resource<'_>,
    ) -> Result<Exposure, Error> {
        let is_admin = matches!(principal, Principal::Admin | Principal::AdminSession);
        if !is_admin {
            // A new node that has not copied the network's records yet cannot decide anything, so
            // it serves only its admin key.
            self.settings.joining.check(Duty::RootKey)?;
        }

        let exposure = self.decide(principal, right, resource)?;
        // On a node that requires keys, access by being public must not rest on outdated records.
        if exposure == Exposure::Public && self.settings.is_locked {
            self.require_current_access(resource)?;
        }

        // Until a node has caught up, it does not know what was revoked or made private.
        let has_all_rights =
            is_admin || matches!(principal, Principal::Root | Principal::Everybody);
        if !has_all_rights {
            self.settings.joining.check(Duty::Clients)?;
        }
        Ok(exposure)
    }

    /// Fails if this node's store has failed, so that it hears of no revocation. Every credential
    /// that can be revoked is checked with this: issued keys, links and sessions.
    fn require_revocations(&self) -> Result<(), Error> {
        if self.settings.is_locked && self.driver.misses_revocations() {
            return Err(Unavailable::DiskFull.into());
        }
        Ok(())
    }

    /// Fails if this node's disk was too full to store a change that may have made the resource
    /// private.
    pub fn require_current_access(&self, resource: Resource<'_>) -> Result<(), Error> {
        let Some(missed) = self.driver.missed_restrictions() else {
            return Ok(());
        };
        // The settings of a bucket are the record of its empty key.
        let missed_settings = |owner, bucket| missed.affects(BlobId::of_key(owner, bucket, ""));
        let is_outdated = match resource {
            Resource::Blob(blob) => missed.affects(blob),
            Resource::Bucket(bucket) | Resource::PartOf(bucket) => {
                missed_settings(self.buckets.owner, bucket)
            }
            Resource::Listing(owner, bucket, _) => missed_settings(owner, bucket),
            Resource::Object(owner, bucket, key) => {
                missed_settings(owner, bucket) || missed.affects(BlobId::of_key(owner, bucket, key))
            }
            Resource::Node | Resource::Membership | Resource::Invitation | Resource::OwnerKey => {
                false
            }
        };
        if is_outdated {
            return Err(Unavailable::DiskFull.into());
        }
        Ok(())
    }

    /// Decides a request by the principal's credential and by what is public. Unlike
    /// [`Self::authorize`], it does not check that this node's records are up to date.
    fn decide(
        &self,
        principal: &Principal,
        right: Right,
        resource: Resource<'_>,
    ) -> Result<Exposure, Error> {
        if let Resource::Blob(blob) = resource {
            return self.authorize_blob(principal, right, blob);
        }
        if let Resource::Object(owner, ..) | Resource::Listing(owner, ..) = resource
            && owner != self.buckets.owner
        {
            return self.authorize_foreign(principal, right, resource);
        }

        let verdict = principal.check(right, resource);
        // If a key or a link allows the request, the settings of the bucket need not be read.
        let is_allowed_by_credential = matches!(verdict, Ok(Exposure::Private | Exposure::Shared));
        if right.is_reading() && !is_allowed_by_credential {
            if self.is_public(resource)? {
                return Ok(Exposure::Public);
            }
            if verdict.is_err() && self.is_public_but_not_listable(resource)? {
                return Err(Denial::NotListable.into());
            }
        }
        verdict.map_err(Error::Denied)
    }

    /// Like [`Self::authorize`], but also passes the read barrier that the request needs, so that
    /// the decision rests on records that are as fresh as the answer.
    pub async fn authorize_fresh(
        &self,
        principal: &Principal,
        freshness: &Freshness,
        right: Right,
        resource: Resource<'_>,
    ) -> Result<Exposure, Error> {
        let verdict = self.authorize(principal, right, resource);
        let has_passed_barrier = match verdict {
            Ok(_) => self.barriers.before_read(freshness, resource).await?,
            Err(Error::Denied(_)) => self.barriers.after_refusal(freshness, resource).await?,
            Err(_) => false,
        };
        if has_passed_barrier {
            // The barrier may have brought newer records.
            self.authorize(principal, right, resource)
        } else {
            verdict
        }
    }

    /// Returns whether the principal has the right on the resource.
    pub fn allows(&self, principal: &Principal, right: Right, resource: Resource<'_>) -> bool {
        self.authorize(principal, right, resource).is_ok()
    }

    /// Checks that the principal may read the version that a read has found. The object may have
    /// been replaced by a private one since the request was authorized.
    pub fn authorize_version(&self, principal: &Principal, found: &Found) -> Result<(), Error> {
        // A blob outside buckets needs no second check here.
        let (Some(object), Some(owner)) = (found.payload.object(), found.blob.owner()) else {
            return Ok(());
        };

        let resource = Resource::Object(owner, &object.bucket, &object.key);
        // An earlier (archived) version needs an access key: a shared link does not open it.
        let may_see_version = !object.is_archived || principal.require_key().is_ok();
        let has_right = may_see_version
            && owner == self.buckets.owner
            && principal.check(Right::Read, resource).is_ok();
        if has_right {
            Ok(())
        } else if self
            .config_of(owner, &object.bucket)?
            .is_public_version(object)
        {
            // It is public by this node's records, so make sure that a full disk has not kept a
            // later restriction out of them.
            self.require_current_access(resource)?;
            self.require_current_access(Resource::Blob(found.blob))
        } else {
            Err(principal.refusal(Right::Read).into())
        }
    }

    /// Checks that the principal's own credential has the right on the resource, even if the
    /// resource is public. Requests for earlier versions need this, for example.
    pub fn authorize_private(
        &self,
        principal: &Principal,
        right: Right,
        resource: Resource<'_>,
    ) -> Result<(), Error> {
        principal.check(right, resource)?;
        Ok(())
    }

    /// Returns whether the blob is in a bucket of another owner.
    pub fn is_foreign_object(&self, blob: BlobId) -> bool {
        blob.is_of_key() && blob.owner() != Some(self.buckets.owner)
    }

    /// Authorizes a request that names a blob or an object by its GUID. An object needs the same
    /// right as if the request had named its bucket and key.
    fn authorize_blob(
        &self,
        principal: &Principal,
        right: Right,
        blob: BlobId,
    ) -> Result<Exposure, Error> {
        // Internal records, such as the parts of uploads, do not exist for clients.
        if blob.is_hidden() {
            return Err(Error::UnknownPath);
        }
        let is_object = blob.is_of_key();
        let Some(owner) = blob.owner().filter(|_| is_object) else {
            return self.authorize_loose_blob(principal, right, blob);
        };

        // Only a closed network, whose nodes require keys, has several owners.
        let is_foreign = self.settings.is_locked && owner != self.buckets.owner;
        if is_foreign && right != Right::Read && self.buckets.owner == OwnerId::FOUNDER {
            // The founder may delete what an expelled guest has left behind. The core refuses all
            // other such writes.
            return self.authorize(principal, Right::Admin, Resource::Node);
        }

        let record = self.store.blob(blob)?.unwrap_or_default();
        let is_archived = record
            .versions()
            .iter()
            .any(|version| version.content.is_archived());
        // If the record tells the bucket and the key, authorize the request as one for that name.
        let verdict_by_key = record.place().map(|(bucket, key)| match key {
            // The record of the empty key has the settings of the bucket.
            "" if !is_foreign => self.authorize(principal, Right::Admin, Resource::Bucket(bucket)),
            // By its GUID, an earlier version is never public.
            _ if is_archived && (is_foreign || principal.require_key().is_err()) => {
                Err(principal.refusal(right).into())
            }
            _ if is_archived => Ok(principal.check(right, Resource::Object(owner, bucket, key))?),
            _ => self.authorize(principal, right, Resource::Object(owner, bucket, key)),
        });

        match verdict_by_key {
            Some(Ok(exposure)) => Ok(exposure),
            _ if is_foreign => Err(Error::UnknownPath),
            // The same refusal as for an unknown object, so that it reveals neither the name nor
            // the existence.
            Some(Err(_)) => Err(principal.refusal(right).into()),
            // The bucket of a deleted or unknown object is unknown, so the principal needs the
            // right on all buckets.
            // `max` picks the stricter exposure, so the answer is never treated as public.
            None => Ok(principal
                .check(right, Resource::Blob(blob))?
                .max(Exposure::Unguarded)),
        }
    }

    /// Authorizes a request for a blob outside buckets. Anybody may read such a blob if it is
    /// public.
    fn authorize_loose_blob(
        &self,
        principal: &Principal,
        right: Right,
        blob: BlobId,
    ) -> Result<Exposure, Error> {
        let denial = match principal.check(right, Resource::Blob(blob)) {
            Ok(exposure) => return Ok(exposure),
            Err(denial) => denial,
        };
        if right == Right::Read && self.store.blob(blob)?.as_ref().is_some_and(is_public_blob) {
            return Ok(Exposure::Public);
        }
        Err(denial.into())
    }

    /// Authorizes a request for a bucket of another owner. Its public objects can be read, nothing
    /// can be changed, and all else looks as if it did not exist.
    fn authorize_foreign(
        &self,
        principal: &Principal,
        right: Right,
        resource: Resource<'_>,
    ) -> Result<Exposure, Error> {
        if !right.is_reading() {
            // The write fails either way, but only a client with this right on the whole node is
            // told the reason.
            principal.check(right, Resource::Node)?;
            return Err(Error::OtherOwner(
                "This bucket belongs to another owner, and only that owner's nodes can change it.",
            ));
        }
        if self.is_public(resource)? {
            Ok(Exposure::Public)
        } else {
            Err(Error::UnknownPath)
        }
    }

    /// Returns whether the settings of a bucket, or the ACL of an object, let everybody read the
    /// resource.
    fn is_public(&self, resource: Resource<'_>) -> Result<bool, Error> {
        Ok(match resource {
            // A part of the bucket is public if a prefix is, or if its policy opens any key.
            Resource::PartOf(bucket) => {
                let config = self.config_of(self.buckets.owner, bucket)?;
                !config.public_prefixes().is_empty() || config.policy_in_force().touches("")
            }
            Resource::Object(owner, bucket, key) => self.is_public_object(owner, bucket, key)?,
            Resource::Listing(owner, bucket, prefix) => {
                self.config_of(owner, bucket)?.is_publicly_listable(prefix)
            }
            Resource::Node
            | Resource::Membership
            | Resource::Invitation
            | Resource::OwnerKey
            | Resource::Blob(_)
            | Resource::Bucket(_) => false,
        })
    }

    /// Returns whether everybody may read the object with that key. Without a live version, only
    /// the settings of the bucket decide.
    fn is_public_object(&self, owner: OwnerId, bucket: &str, key: &str) -> Result<bool, Error> {
        let config = self.config_of(owner, bucket)?;
        let blob = BlobId::of_key(owner, bucket, key);
        let record = self.store.blob(blob)?.unwrap_or_default();
        let mut objects = record
            .payloads()
            .filter_map(|payload| payload.object())
            .peekable();
        if objects.peek().is_none() {
            return Ok(config.is_public_key(key));
        }
        // A client that may read an object can ask for any of its concurrent versions.
        Ok(objects.all(|object| config.is_public_version(object)))
    }

    /// Returns whether the resource is a listing whose objects are public. The caller has found
    /// that the listing itself is not public.
    fn is_public_but_not_listable(&self, resource: Resource<'_>) -> Result<bool, Error> {
        let Resource::Listing(owner, bucket, prefix) = resource else {
            return Ok(false);
        };
        Ok(self.config_of(owner, bucket)?.is_public(prefix))
    }

    /// Returns the settings of a bucket, or the default settings if the bucket does not exist.
    fn config_of(&self, owner: OwnerId, bucket: &str) -> Result<BucketConfig, Error> {
        let bucket = Bucket::read(&self.store, owner, bucket)?;
        Ok(bucket.map(|bucket| bucket.config).unwrap_or_default())
    }
}

/// Returns whether a blob outside buckets exists and is public. All its concurrent versions must be
/// public, because a client that may read a blob can ask for any of them.
fn is_public_blob(record: &Record) -> bool {
    let exists = record.payloads().next().is_some();
    exists && record.payloads().all(|payload| payload.is_public_blob())
}
