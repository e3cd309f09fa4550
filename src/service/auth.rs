//! Access control: the single authorization check that all APIs use.
//!
//! An API parses a request once into a [`Principal`], an [`Action`] and a [`Resource`], and calls
//! [`Service::authorize`]. The evaluator in `model::grant::policy` decides. The rules for requests
//! from other nodes are in `gossip_cdn_runtime::gossip`.
//!
//! 1. An open node allows everything. A locked node denies by default. An address grants a right
//!    only through a policy's `aws:SourceIp`.
//! 2. An issued key or a role has the rights of its scope, and those that a bucket's policy gives
//!    it. Any `Deny` wins.
//! 3. The root key has every right on data, buckets, sites and access keys. No bucket can deny it
//!    anything.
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
//! 9. If a node's disk was too full to store a change of who may access a resource, the node
//!    serves that resource only to the root and admin keys.
//!
//! | module | contents |
//! |---|---|
//! | `principal`, `credentials` | who sent a request, and how that is verified |
//! | `authorizer`, `explanation` | the decision, and its reasons for people |
//! | `keys`, `links`, `aliases` | issuing and revoking access keys and shared links |
//! | `rotation` | replacing a key, and when it was last used |
//! | `identities` | changing policies, roles and providers |
//! | `sessions`, `temporary` | the short-lived keys of the console, and those of STS |
//! | `oidc` | the tokens of identity providers, and signing in there |
//! | `versions`, `publishing`, `locks` | the further rights to publish or lock an object |
//! | `throttle` | the limit on failed logins |
//! | `leaks` | keeping keys from the servers behind the HTTP cache |
//! | `denial` | the error messages |

mod aliases;
mod authorizer;
mod credentials;
mod denial;
mod explanation;
mod identities;
mod keys;
mod leaks;
mod links;
mod locks;
mod oidc;
mod principal;
mod publishing;
mod rotation;
mod sessions;
mod temporary;
mod throttle;
mod versions;

use gossip_cdn_protocol::BlobId;
use gossip_cdn_protocol::io::Unavailable;
use gossip_cdn_protocol::model::grant::policy::Action;
use gossip_cdn_protocol::model::owner::OwnerId;
pub use gossip_cdn_server::exposure::Exposure;

pub use self::aliases::LinkAliases;
pub(crate) use self::authorizer::Authorizer;
pub use self::credentials::{AuthState, DEMO_KEY, DEMO_SECRET, KnownKey, RootKey};
pub use self::denial::Denial;
pub use self::identities::{check_identities, check_policy_names, set_policy, set_role};
pub use self::keys::{CheckedKey, ChosenKey, KeyRequest};
pub use self::links::{LinkOptions, LinkVisit};
pub use self::oidc::{SIGN_IN_SECONDS, SignInStart};
pub(crate) use self::principal::Origin;
pub use self::principal::{Identity, LinkAccess, Principal, Shared, TemporaryTerms};
pub use self::sessions::{SessionId, SessionKey};
pub use self::temporary::{TemporaryKey, TemporaryRequest, is_temporary_id};
pub use self::throttle::{FAILED_LOGINS, Throttle};
use crate::barriers::Freshness;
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
    /// Some part of a bucket. The route must check each thing that it shows or changes.
    PartOf(&'a str),
    /// An object, by its owner, bucket and key.
    Object(OwnerId, &'a str, &'a str),
    /// The objects under a prefix, or their list, by owner, bucket and prefix.
    Listing(OwnerId, &'a str, &'a str),
}

impl<'a> Resource<'a> {
    /// Returns `BUCKET` or `BUCKET/KEY`, if this is a bucket or something in one.
    pub fn path(self) -> Option<String> {
        match self {
            Self::Bucket(bucket) | Self::PartOf(bucket) => Some(bucket.to_owned()),
            Self::Object(_, bucket, key) | Self::Listing(_, bucket, key) => {
                Some(format!("{bucket}/{key}"))
            }
            Self::Node | Self::Membership | Self::Invitation | Self::OwnerKey | Self::Blob(_) => {
                None
            }
        }
    }

    /// Returns the name of the bucket that the resource is, or is in.
    fn bucket(self) -> Option<&'a str> {
        match self {
            Self::Bucket(bucket)
            | Self::PartOf(bucket)
            | Self::Object(_, bucket, _)
            | Self::Listing(_, bucket, _) => Some(bucket),
            Self::Node | Self::Membership | Self::Invitation | Self::OwnerKey | Self::Blob(_) => {
                None
            }
        }
    }

    /// Returns the owner of an object or a listing, which may differ from this node's owner. No
    /// other resource names an owner.
    fn owner(self) -> Option<OwnerId> {
        if let Self::Object(owner, ..) | Self::Listing(owner, ..) = self {
            Some(owner)
        } else {
            None
        }
    }
}

/// Returns whether `id` is that of a console's session or of a temporary key.
fn is_session_id(id: &str) -> bool {
    SessionId::parse(id).is_some() || is_temporary_id(id)
}

impl Service {
    /// Checks that the principal may do `action` on the resource. Returns who else may see the
    /// response.
    pub fn authorize(
        &self,
        principal: &Principal,
        action: Action,
        resource: Resource<'_>,
    ) -> Result<Exposure, Error> {
        if !matches!(principal.identity, Identity::Admin | Identity::AdminSession) {
            // A new node that has not copied the network's records yet cannot decide anything, so
            // it serves only its admin key.
            self.settings.joining.check(Duty::RootKey)?;
        }
        let exposure = self.blobs.authorizer.check(principal, action, resource)?;
        // Until a node has caught up, it does not know what was revoked or made private.
        if !principal.is_above_policies() {
            self.settings.joining.check(Duty::Clients)?;
        }
        Ok(exposure)
    }

    /// Fails if a `Deny` may apply to `action`, or if the principal has a temporary key and
    /// `action` is forbidden to such keys. The principal needs no `Allow`.
    pub fn authorize_unless_denied(
        &self,
        principal: &Principal,
        action: Action,
        resource: Resource<'_>,
    ) -> Result<(), Error> {
        let authorizer = &self.blobs.authorizer;
        authorizer.check_not_denied(principal, action, resource)
    }

    /// Fails if this node may have missed a revocation, because its store has failed. Every
    /// credential that can be revoked is checked with this: issued keys, links and sessions. An
    /// open node has none of those.
    fn require_up_to_date_revocations(&self) -> Result<(), Error> {
        if self.settings.is_locked && self.driver.misses_revocations() {
            return Err(Unavailable::DiskFull.into());
        }
        Ok(())
    }

    /// Fails if this node's disk was too full to store a change that may have made the resource
    /// private.
    pub fn require_up_to_date_access(&self, resource: Resource<'_>) -> Result<(), Error> {
        self.blobs.authorizer.require_up_to_date_access(resource)
    }

    /// Like [`Self::authorize`], but also passes the read barrier that the request needs, so that
    /// the decision rests on records that are as fresh as the answer.
    pub async fn authorize_fresh(
        &self,
        principal: &Principal,
        freshness: &Freshness,
        action: Action,
        resource: Resource<'_>,
    ) -> Result<Exposure, Error> {
        let verdict = self.authorize(principal, action, resource);
        let has_passed_barrier = match verdict {
            Ok(_) => self.barriers.before_read(freshness, resource).await?,
            Err(Error::Denied(_)) => self.barriers.after_refusal(freshness, resource).await?,
            Err(_) => false,
        };
        if has_passed_barrier {
            // The barrier may have brought newer records.
            self.authorize(principal, action, resource)
        } else {
            verdict
        }
    }

    /// Returns whether the principal may do `action` on the resource.
    pub fn allows(&self, principal: &Principal, action: Action, resource: Resource<'_>) -> bool {
        self.authorize(principal, action, resource).is_ok()
    }

    /// Checks that the principal may download the version that a read has found. The object may
    /// have been replaced by a private one since the request was authorized.
    pub fn authorize_version(&self, principal: &Principal, found: &Found) -> Result<(), Error> {
        self.authorize_reading(principal, Action::GetObject, found)
    }

    /// Checks that the principal may do the reading `action` on the version that a read has
    /// `found`. An earlier version of an object also needs `s3:GetObjectVersion`, which no link
    /// has. A blob outside buckets needs the right to download it, whatever the `action`.
    pub fn authorize_reading(
        &self,
        principal: &Principal,
        action: Action,
        found: &Found,
    ) -> Result<(), Error> {
        let authorizer = &self.blobs.authorizer;
        let (Some(object), Some(owner)) = (found.payload.object(), found.blob.owner()) else {
            return authorizer.check_version_outside_buckets(principal, found);
        };
        if owner == self.buckets.owner && principal.is_above_policies() {
            return Ok(());
        }

        let resource = Resource::Object(owner, &object.bucket, &object.key);
        let acls = || {
            // The version's own ACL decides. Fail if this node may have missed a change of that ACL
            // because its disk was full.
            authorizer.require_up_to_date_access(Resource::Blob(found.blob))?;
            Ok(vec![object.acl])
        };
        authorizer.check_with_acls(principal, action, resource, acls)?;
        if object.is_archived {
            authorizer.check_with_acls(principal, Action::GetObjectVersion, resource, acls)?;
        }
        Ok(())
    }

    /// Checks that the principal's own rights allow `action` on the resource. What is allowed to
    /// everybody does not count.
    pub fn authorize_private(
        &self,
        principal: &Principal,
        action: Action,
        resource: Resource<'_>,
    ) -> Result<(), Error> {
        // No policy names a GUID, so the principal needs the right on the whole node.
        if let Resource::Blob(_) = resource {
            let action = authorizer::action_on_node(action);
            return self.authorize_private(principal, action, Resource::Node);
        }
        self.blobs.authorizer.check_own(principal, action, resource)
    }

    /// Returns whether the blob is in a bucket of another owner.
    pub fn is_foreign_object(&self, blob: BlobId) -> bool {
        blob.is_of_key() && blob.owner() != Some(self.buckets.owner)
    }
}
