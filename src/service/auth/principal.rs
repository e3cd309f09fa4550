//! Principals: who sent a request, and which rights their credential gives them.

use std::sync::Arc;

use gossip_cdn_protocol::BlobId;
use gossip_cdn_protocol::model::grant::link::LINK_BIT;
use gossip_cdn_protocol::model::grant::scope::{KeyScope, Right};
use gossip_cdn_protocol::model::grant::stored_link::LinkId;
use gossip_cdn_protocol::model::grant::{Creator, IssuedKey};

use super::{Denial, Exposure, Resource};

/// The number of the admin key in [`gossip_cdn_server::pool::Client::Key`]. It differs from all ids
/// of issued keys, in which [`LINK_BIT`] is clear.
pub(crate) const ADMIN: u64 = LINK_BIT;
/// The number of the root key in [`gossip_cdn_server::pool::Client::Key`].
pub(crate) const ROOT: u64 = LINK_BIT | 1;

/// The sender of a request, as far as its credential proves it.
#[derive(Debug, Clone, Default)]
pub enum Principal {
    /// A client of a locked node that sent no credential.
    #[default]
    Anonymous,
    /// Any client of an open node.
    Everybody,
    /// The admin key in the node's data folder.
    Admin,
    /// A session of the admin key. A session of any other key has the principal of that key.
    AdminSession,
    /// The root key in the node's configuration.
    Root,
    /// A key from the ledger.
    Issued(Arc<IssuedKey>),
    /// A shared link.
    Link(Arc<LinkAccess>),
    /// A credential that is not valid. Its sender may do what an anonymous client may.
    Rejected(Denial),
}

/// What the holder of a shared link may do.
#[derive(Debug)]
pub struct LinkAccess {
    /// Where the link applies.
    pub shared: Shared,
    /// The key that created the link; `None` for the visitor of a site.
    pub creator: Option<Creator>,
    /// Whether it allows downloads and lists.
    pub may_read: bool,
    /// The link's id, if it allows uploads. This permission is not a [`Right`], so only
    /// [`crate::Service::upload_by_link`] honours it.
    pub uploads: Option<LinkId>,
}

/// What a shared link opens. An object or folder always belongs to this node's owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Shared {
    /// A blob or an object.
    Blob(BlobId),
    /// All objects of a bucket under a prefix that is empty or ends in a slash.
    Folder {
        /// The name of the bucket.
        bucket: String,
        /// The prefix.
        prefix: String,
    },
}

impl Principal {
    /// Returns the principal of a client whose link allows reading `shared`, and no uploads.
    pub fn reader_of(shared: Shared, creator: Option<Creator>) -> Self {
        Self::Link(Arc::new(LinkAccess {
            shared,
            creator,
            may_read: true,
            uploads: None,
        }))
    }

    /// Returns what the client's shared link allows, if it has a valid one.
    pub fn link(&self) -> Option<&LinkAccess> {
        if let Self::Link(link) = self {
            Some(link)
        } else {
            None
        }
    }

    /// Returns whether the client has a link that allows uploads.
    pub fn has_upload_link(&self) -> bool {
        self.link().is_some_and(|link| link.uploads.is_some())
    }

    /// Returns the client's key, if it is an issued one.
    pub fn issued_key(&self) -> Option<&IssuedKey> {
        if let Self::Issued(key) = self {
            Some(key)
        } else {
            None
        }
    }

    /// Returns the number of the client's key, if a person has chosen its secret. Such a secret may
    /// be weak, so guesses at it are throttled under this number.
    pub fn guessable_key(&self) -> Option<u64> {
        if matches!(self, Self::Root) {
            return Some(ROOT);
        }
        let key = self.issued_key()?;
        key.chosen_id.is_some().then_some(key.id.0)
    }

    /// Checks that the client has a valid key of any scope, or needs none because the node is open.
    pub fn require_key(&self) -> Result<(), Denial> {
        match self {
            Self::Everybody | Self::Admin | Self::AdminSession | Self::Root | Self::Issued(_) => {
                Ok(())
            }
            Self::Anonymous | Self::Link(_) | Self::Rejected(_) => Err(self.refusal(Right::Read)),
        }
    }

    /// Checks that the client's credential gives it the right on the resource, without regard to
    /// what is public or who owns a bucket. Returns who else may see the response.
    pub(crate) fn check(&self, right: Right, resource: Resource<'_>) -> Result<Exposure, Denial> {
        let is_in_bucket = matches!(
            resource,
            Resource::Bucket(_)
                | Resource::PartOf(_)
                | Resource::Object(..)
                | Resource::Listing(..)
        );
        let refuses_sessions = matches!(resource, Resource::Invitation | Resource::OwnerKey);
        let needs_admin_key = refuses_sessions || matches!(resource, Resource::Membership);

        match self {
            Self::Everybody if is_in_bucket => Ok(Exposure::Unguarded),
            Self::Everybody => Ok(Exposure::Public),
            Self::AdminSession if refuses_sessions => Err(Denial::NeedsAdminKey),
            Self::Root | Self::Issued(_) if needs_admin_key => Err(Denial::NeedsAdminKey),
            Self::Admin | Self::AdminSession | Self::Root => Ok(Exposure::Private),
            Self::Issued(key) if is_in_scope(&key.scope, right, resource) => Ok(Exposure::Private),
            Self::Link(link)
                if right.is_reading() && link.may_read && link.shared.opens(resource) =>
            {
                Ok(Exposure::Shared)
            }
            Self::Anonymous | Self::Issued(_) | Self::Link(_) | Self::Rejected(_) => {
                Err(self.refusal(right))
            }
        }
    }

    /// Returns the reason to give when the client is refused. The reason does not depend on the
    /// resource, so it reveals nothing about the resource.
    pub(crate) fn refusal(&self, right: Right) -> Denial {
        match self {
            Self::Rejected(denial) => *denial,
            Self::Link(link) if link.creator.is_some() => Denial::BeyondLink,
            Self::Anonymous | Self::Link(_) => Denial::NoKey,
            Self::Everybody | Self::Admin | Self::AdminSession | Self::Root | Self::Issued(_) => {
                Denial::Lacks(right)
            }
        }
    }
}

impl Shared {
    /// Returns whether the resource is the shared blob, or is in the shared folder.
    pub(super) fn opens(&self, resource: Resource<'_>) -> bool {
        match (self, resource) {
            (Self::Blob(shared), Resource::Blob(blob)) => *shared == blob,
            (Self::Blob(shared), Resource::Object(owner, bucket, key)) => {
                *shared == BlobId::of_key(owner, bucket, key)
            }
            (
                Self::Folder { bucket, prefix },
                Resource::Object(_, name, key) | Resource::Listing(_, name, key),
            ) => name == bucket && key.starts_with(prefix),
            _ => false,
        }
    }
}

/// Returns whether the scope of an issued key includes the right on the resource.
fn is_in_scope(scope: &KeyScope, right: Right, resource: Resource<'_>) -> bool {
    match resource {
        Resource::Node | Resource::Blob(_) => scope.allows_everywhere(right),
        Resource::Membership | Resource::Invitation | Resource::OwnerKey => false,
        Resource::Bucket(bucket) => scope.allows_bucket(right, bucket),
        // Any right in a bucket lets a key learn that the bucket exists.
        Resource::PartOf(bucket) if right == Right::Read => {
            [Right::Get, Right::List, Right::Create, Right::Delete]
                .into_iter()
                .any(|right| scope.allows_part_of(right, bucket))
        }
        Resource::PartOf(bucket) => scope.allows_part_of(right, bucket),
        // Reading a listing includes downloading all its objects. The list right alone gives only
        // their names.
        Resource::Listing(_, bucket, prefix) if right == Right::Read => {
            scope.allows(Right::Get, bucket, prefix) && scope.allows(Right::List, bucket, prefix)
        }
        Resource::Object(_, bucket, key) if right == Right::Read => {
            scope.allows(Right::Get, bucket, key)
        }
        Resource::Object(_, bucket, key) | Resource::Listing(_, bucket, key) => {
            scope.allows(right, bucket, key)
        }
    }
}
