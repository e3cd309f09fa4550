//! Access control: decides whether a client may perform an operation. All APIs use this authorization check.
//!
//! An API turns a request into a [`Principal`] ([`Service::authenticate`]), and asks [`Service::authorize`] whether
//! that principal has a [`Right`] on a [`Resource`]. The rules for other nodes are in `gossip_cdn_runtime::gossip`.
//!
//! An open network admits any node. A closed network admits only invited nodes, each of which belongs to an owner. A
//! grant is the set of rights of an issued token or S3 key pair. There are no bucket policies and no per-user access
//! control lists: a bucket is either public or private, and the rights of a grant apply to all buckets of its owner.
//!
//! 1. In an open network everybody may read. Everybody has all other rights too, unless the node is configured with a
//!    write token or an S3 key pair.
//! 2. In a closed network, knowing the GUID of a blob is enough to read it. A node started with `--private` requires
//!    the read right or a shared link (a signed URL that expires) instead. Every other operation in a closed network
//!    requires the corresponding right, unless the node is started with `--open-clients`.
//! 3. The admin token and the write token have all rights. The S3 key pair in the node's configuration has all rights
//!    except the admin right. An issued token or key pair has the rights of its grant.
//! 4. If the node has no write token, key pair or public URL, a client on the same machine may read, write and delete
//!    without a credential. The admin right always needs a credential in a closed network.
//! 5. An owner's private key can invite and expel nodes, and an admin can download it. So a node that holds this key
//!    accepts an issued admin token only if it signed that token itself. Otherwise any other node of that owner could
//!    issue a token and steal the key.
//! 6. Everybody may read a public bucket. On a `--private` node, however, the public buckets of other owners require
//!    the read right. The private buckets of other owners are reported as not found.
//! 7. Anybody can compute an object's GUID from its bucket and key, so knowing that GUID proves nothing. Access by the
//!    GUID therefore requires the same permissions as access to the bucket. Deleted and unknown objects are treated as
//!    private, because their bucket is not known.

mod access_keys;
mod credentials;
mod denial;
mod quota;

use gossip_cdn_protocol::BlobId;
use gossip_cdn_protocol::model::grant::{Grant, Right};
use gossip_cdn_protocol::model::owner::OwnerId;

pub use self::access_keys::{ACCESS_KEY, AccessKey, NO_SECRET};
pub use self::credentials::{AuthState, Credential};
pub use self::denial::Denial;
pub use self::quota::UploadQuota;
use crate::{Audience, Error, Service};

/// The sender of a request, as far as its credential proves it.
#[derive(Debug, Clone, Copy, Default)]
pub enum Principal {
    /// No credential.
    #[default]
    Anonymous,
    /// No credential, but the connection comes from this machine and shows no sign of a proxy.
    Local,
    /// The admin token or the write token.
    Root,
    /// The key pair in the node's settings.
    KeyPair,
    /// An issued token or key pair.
    Granted {
        /// What it allows.
        grant: Grant,
        /// Whether this node accepts the admin right from it (rule 5).
        is_trusted: bool,
    },
    /// A shared link to that blob.
    Link(BlobId),
    /// A credential that is not valid.
    Rejected(Denial),
}

/// What a request acts on.
#[derive(Debug, Clone, Copy)]
pub enum Resource<'a> {
    /// The node as a whole: its lists, messages, status and members, and new blobs.
    Node,
    /// A blob, by its GUID.
    Blob(BlobId),
    /// A bucket, by its owner and name.
    Bucket(OwnerId, &'a str),
    /// An object or folder, by its owner, bucket and key.
    Key(OwnerId, &'a str, &'a str),
}

/// Who may see a response besides the client: shared caches, and scripts of other origins in its browser.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exposure {
    /// Whoever its own headers allow.
    Public,
    /// Everybody who can reach the node. Scripts of other origins must not, because they could guess a key and reach
    /// the node through a browser in the node's network.
    Unguarded,
    /// Whoever has the shared link, until it expires.
    Shared,
    /// Only the client.
    Private,
}

impl Principal {
    /// A client without a credential.
    pub fn anonymous(looks_local: bool) -> Self {
        if looks_local { Self::Local } else { Self::Anonymous }
    }

    /// Its grant, if it has an issued token or key pair.
    pub fn grant(&self) -> Option<Grant> {
        if let Self::Granted { grant, .. } = self { Some(*grant) } else { None }
    }
}

impl Service {
    /// Checks that the principal has that right on the resource. Returns who else may see the response.
    pub fn authorize(&self, principal: &Principal, right: Right, resource: Resource<'_>) -> Result<Exposure, Error> {
        match (right, resource) {
            (Right::Read, Resource::Blob(blob)) => return self.authorize_blob_read(principal, blob),
            (Right::Read, Resource::Bucket(owner, bucket) | Resource::Key(owner, bucket, _)) => {
                return self.authorize_bucket_read(principal, owner != self.buckets.owner, self.is_public_bucket(owner, bucket)?);
            }
            // The response reveals whether the object exists, and the object may hold the settings of a bucket.
            (_, Resource::Blob(blob)) if blob.is_of_key() => {
                self.require(principal, if self.is_foreign_object(blob) { Right::Admin } else { Right::Read })?;
            }
            (_, Resource::Bucket(owner, _) | Resource::Key(owner, ..)) if owner != self.buckets.owner => {
                self.require(principal, right)?;
                return Err(Error::OtherOwner("This bucket belongs to another owner, and only that owner's nodes can change it."));
            }
            _ => {}
        }
        Ok(self.require(principal, right).map(|()| Exposure::Public)?)
    }

    /// Checks that the principal has a right at this node.
    fn require(&self, principal: &Principal, right: Right) -> Result<(), Denial> {
        let (settings, is_admin) = (&self.settings, right == Right::Admin);
        let is_unguarded = !(settings.is_guarded() || is_admin && settings.closed);
        match principal {
            _ if settings.is_read_freely() && (right == Right::Read || is_unguarded) => Ok(()),
            Principal::Root => Ok(()),
            Principal::KeyPair => (!is_admin).then_some(()).ok_or(Denial::NoToken(right)),
            Principal::Granted { grant, .. } if !grant.rights.allow(right) => Err(Denial::Lacks(right)),
            Principal::Granted { is_trusted, .. } => (*is_trusted || !is_admin).then_some(()).ok_or(Denial::AdminElsewhere),
            Principal::Rejected(denial) => Err(*denial),
            _ if !settings.closed && !is_admin => Err(Denial::WriteToken { wrong: false }),
            Principal::Local if is_unguarded && settings.public_url.is_none() => Ok(()),
            Principal::Local | Principal::Anonymous | Principal::Link(_) => Err(Denial::NoToken(right)),
        }
    }

    fn authorize_blob_read(&self, principal: &Principal, blob: BlobId) -> Result<Exposure, Error> {
        if matches!(principal, Principal::Link(shared) if *shared == blob) {
            return self.check_shareable(blob).map(|()| Exposure::Shared);
        }
        if blob.is_of_key() {
            return self.authorize_bucket_read(principal, self.is_foreign_object(blob), self.is_public_object(blob)?);
        }
        if self.settings.audience != Audience::Private {
            return Ok(Exposure::Public);
        }
        let explained = |denial| if matches!(denial, Denial::NoToken(_)) { Denial::Private } else { denial };
        Ok(self.require(principal, Right::Read).map(|()| Exposure::Private).map_err(explained)?)
    }

    fn authorize_bucket_read(&self, principal: &Principal, is_foreign: bool, is_public: bool) -> Result<Exposure, Error> {
        if is_public && !(is_foreign && self.settings.audience == Audience::Private) {
            return Ok(Exposure::Public);
        }
        if is_foreign && !is_public && self.settings.closed {
            return Err(Error::UnknownPath);
        }
        self.require(principal, Right::Read)?;
        Ok(if self.settings.is_read_freely() { Exposure::Unguarded } else { Exposure::Private })
    }

    /// Checks that a shared link of this node's owner may open the blob.
    pub fn check_shareable(&self, blob: BlobId) -> Result<(), Error> {
        if self.is_foreign_object(blob) && !self.is_public_object(blob)? { Err(Error::UnknownBlob) } else { Ok(()) }
    }

    /// Whether the blob is in a bucket of another owner.
    pub fn is_foreign_object(&self, blob: BlobId) -> bool {
        blob.is_of_key() && blob.owner() != Some(self.buckets.owner)
    }

    /// Whether the blob is live and in a public bucket.
    pub fn is_public_object(&self, blob: BlobId) -> Result<bool, Error> {
        let record = self.store.blob(blob)?.unwrap_or_default();
        let object = record.winner().and_then(|winner| winner.content.payload()?.object.as_ref());
        blob.owner().zip(object).map_or(Ok(false), |(owner, object)| self.is_public_bucket(owner, &object.bucket))
    }

    fn is_public_bucket(&self, owner: OwnerId, bucket: &str) -> Result<bool, Error> {
        Ok(self.buckets.of(owner).bucket(bucket)?.is_some_and(|bucket| bucket.config.is_public))
    }
}
