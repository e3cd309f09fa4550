//! Principals: who sent a request, and in which circumstances.

use std::net::IpAddr;
use std::sync::Arc;

use gossip_cdn_protocol::model::grant::identity::Subject;
use gossip_cdn_protocol::model::grant::link::LINK_BIT;
use gossip_cdn_protocol::model::grant::policy::{Action, Circumstances, Policy};
use gossip_cdn_protocol::model::grant::stored_link::LinkId;
use gossip_cdn_protocol::model::grant::{Creator, IssuedKey};
use gossip_cdn_protocol::{BlobId, WallTime};

use super::{Denial, Resource};

/// The number of the admin key in [`gossip_cdn_server::pool::Client::Key`]. It differs from all ids
/// of issued keys, in which [`LINK_BIT`] is clear.
pub(crate) const ADMIN: u64 = LINK_BIT;
/// The number of the root key in [`gossip_cdn_server::pool::Client::Key`].
pub(crate) const ROOT: u64 = LINK_BIT | 1;

/// The sender of a request, with all that a policy can test about that request.
#[derive(Debug, Clone, Default)]
pub struct Principal {
    /// Who it is.
    pub identity: Identity,
    /// Present if it has used a key from STS.
    pub temporary: Option<Arc<TemporaryTerms>>,
    /// Without these, a condition on them allows nothing, and denies all that it can.
    pub(super) circumstances: Option<Arc<Circumstances>>,
    /// Where the request comes from, for the audit trail.
    pub(crate) origin: Origin,
}

/// Where a request comes from.
#[derive(Debug, Clone, Default)]
pub(crate) enum Origin {
    /// The node itself.
    #[default]
    Node,
    /// A client with that address.
    Client(IpAddr),
    /// The lifecycle rule with that id.
    Rule(Arc<str>),
}

/// The sender of a request, as far as its credential proves it.
#[derive(Debug, Clone, Default)]
pub enum Identity {
    /// A client of a locked node that sent no credential.
    #[default]
    Anonymous,
    /// Any client of an open node.
    Everybody,
    /// The admin key in the node's data folder.
    Admin,
    /// A session of the admin key. A session of any other key has the identity of that key.
    AdminSession,
    /// The root key in the node's configuration.
    Root,
    /// A key from the ledger.
    Issued(Arc<IssuedKey>),
    /// A person or a workload with roles.
    Subject(Arc<Subject>),
    /// A shared link.
    Link(Arc<LinkAccess>),
    /// A credential that is not valid. Its sender may do what an anonymous client may.
    Rejected(Denial),
}

/// What limits a key from STS, beyond the rights of its source.
#[derive(Debug)]
pub struct TemporaryTerms {
    /// When it expires.
    pub until: WallTime,
    /// The session policy, which must allow each request too.
    pub policy: Option<Policy>,
}

/// What the holder of a shared link may do.
#[derive(Debug)]
pub struct LinkAccess {
    /// Where the link applies.
    pub shared: Shared,
    /// Who created the link, as it is recorded and as it is now. The link has at most their present
    /// rights. `None` for the visitor of a site.
    pub creator: Option<(Creator, Identity)>,
    /// Whether it allows downloads and lists.
    pub may_read: bool,
    /// The link's id, if it allows uploads. No route's own check accepts this permission, so only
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

impl From<Identity> for Principal {
    fn from(identity: Identity) -> Self {
        Self::of(identity)
    }
}

impl Principal {
    /// The node itself, or its operator.
    pub const ADMIN: Self = Self::of(Identity::Admin);
    /// Any client without a credential.
    pub const ANONYMOUS: Self = Self::of(Identity::Anonymous);

    const fn of(identity: Identity) -> Self {
        Self {
            identity,
            temporary: None,
            circumstances: None,
            origin: Origin::Node,
        }
    }

    /// Returns the principal as which the node applies the lifecycle rule `id`. It has the rights
    /// of the admin.
    pub(crate) fn of_rule(id: &str) -> Self {
        Self {
            origin: Origin::Rule(id.into()),
            ..Self::ADMIN
        }
    }

    /// Adds the address of the client.
    #[must_use]
    pub fn at(self, address: IpAddr) -> Self {
        Self {
            origin: Origin::Client(address),
            ..self
        }
    }

    /// Returns the principal of a client whose credential is not valid.
    pub fn rejected(denial: Denial) -> Self {
        Self::of(Identity::Rejected(denial))
    }

    /// Returns the principal of a client whose link allows reading `shared`, and no uploads.
    /// `creator` has made the link, and is `None` for the visitor of a site.
    pub fn reader_of(shared: Shared, creator: Option<(Creator, Identity)>) -> Self {
        Self::of(Identity::Link(Arc::new(LinkAccess {
            shared,
            creator,
            may_read: true,
            uploads: None,
        })))
    }

    /// Adds the circumstances of the request. Calls `circumstances` only if a policy can apply.
    pub fn under(mut self, circumstances: impl FnOnce() -> Circumstances) -> Self {
        if !self.is_above_policies() {
            let mut circumstances = circumstances();
            if self.has_key() {
                // A page that attacks by DNS rebinding has no key, so this request is not from one.
                circumstances.may_be_rebound = false;
            }
            self.circumstances = Some(Arc::new(circumstances));
        }
        self
    }

    /// Returns this principal as if its request had the header `x-amz-acl: public-read`. A policy's
    /// condition on that header then also applies to a client that asks for the ACL in another way.
    pub(super) fn with_public_acl(&self) -> Self {
        let mut principal = self.clone();
        if let Some(circumstances) = &mut principal.circumstances {
            Arc::make_mut(circumstances).acl = Some("public-read".to_owned());
        }
        principal
    }

    /// Returns whether no policy can restrict this principal: it has all rights, and does not use
    /// a temporary key. (`Everybody` is any client of an open node.)
    pub fn is_above_policies(&self) -> bool {
        let has_all_rights = matches!(
            self.identity,
            Identity::Everybody | Identity::Admin | Identity::AdminSession | Identity::Root
        );
        has_all_rights && self.temporary.is_none()
    }

    /// Returns whether the client has sent a credential that is not valid.
    pub fn is_rejected(&self) -> bool {
        matches!(self.identity, Identity::Rejected(_))
    }

    /// Returns what the client's shared link allows, if it has a valid one.
    pub fn link(&self) -> Option<&LinkAccess> {
        if let Identity::Link(link) = &self.identity {
            Some(link)
        } else {
            None
        }
    }

    /// Returns whether the client has a link that allows uploads.
    pub fn has_upload_link(&self) -> bool {
        self.link().is_some_and(|link| link.uploads.is_some())
    }

    /// Returns the client's key or the parent of its session, if that is an issued key.
    pub fn issued_key(&self) -> Option<&IssuedKey> {
        if let Identity::Issued(key) = &self.identity {
            Some(key)
        } else {
            None
        }
    }

    /// Returns the person or the workload that a provider has vouched for, if the client is one.
    pub fn subject(&self) -> Option<&Subject> {
        if let Identity::Subject(subject) = &self.identity {
            Some(subject)
        } else {
            None
        }
    }

    /// Returns the number of the client's key, if a person has chosen its secret. Such a secret may
    /// be weak, so guesses at it are throttled under this number.
    pub fn guessable_key(&self) -> Option<u64> {
        let is_chosen = matches!(self.identity, Identity::Root)
            || self.issued_key().is_some_and(|key| key.chosen_id.is_some());
        // The secret of a temporary key is a hash, even if that of its parent was chosen.
        if is_chosen && self.temporary.is_none() {
            self.identity.number()
        } else {
            None
        }
    }

    /// Returns whether the client has a valid key of any scope, or needs none because the node is
    /// open.
    pub fn has_key(&self) -> bool {
        !matches!(
            self.identity,
            Identity::Anonymous | Identity::Link(_) | Identity::Rejected(_)
        )
    }

    /// Fails unless the client [has a key](Self::has_key).
    pub fn require_key(&self) -> Result<(), Denial> {
        if self.has_key() {
            Ok(())
        } else {
            Err(self.refusal(Action::ReadNode))
        }
    }

    /// Returns the reason to give when the client is refused. The reason does not depend on the
    /// resource, so it reveals nothing about the resource.
    pub fn refusal(&self, action: Action) -> Denial {
        match &self.identity {
            Identity::Rejected(denial) => *denial,
            Identity::Link(link) if link.creator.is_some() => Denial::BeyondLink,
            Identity::Anonymous | Identity::Link(_) => Denial::NoKey,
            Identity::Everybody
            | Identity::Admin
            | Identity::AdminSession
            | Identity::Root
            | Identity::Issued(_)
            | Identity::Subject(_) => Denial::Lacks(action),
        }
    }
}

impl Identity {
    /// Returns the number of this key or subject, or of the creator of this link. Pools and limits
    /// count by it.
    pub(crate) fn number(&self) -> Option<u64> {
        match self {
            Self::Admin | Self::AdminSession => Some(ADMIN),
            Self::Root => Some(ROOT),
            Self::Issued(key) => Some(key.id.0),
            Self::Subject(subject) => Some(subject.number().0),
            Self::Link(link) => {
                let (_, creator) = link.creator.as_ref()?;
                creator.number()
            }
            Self::Everybody | Self::Anonymous | Self::Rejected(_) => None,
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
