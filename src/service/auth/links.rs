//! Creates, verifies and revokes shared links. [`gossip_cdn_protocol::model::grant::link`] defines
//! their tokens.
//!
//! 1. A link never outlives the key that created it. [`super::LinkAliases`] ensures this for the
//!    admin key and the root key.
//! 2. A node verifies each signature once and caches the result. It checks expiry and revocation on
//!    every request.
//! 3. A link never outlives its bucket. Its target depends on the bucket's incarnation, so it opens
//!    nothing in a later bucket of the same name.
//!
//! A *signed* link carries its terms in its token, and a *stored* link has a record. This module
//! has the signed links, and what both kinds share. `stored` has the stored links, and `uploads`
//! the uploads that they may allow.

mod stored;
mod uploads;

use std::sync::Arc;

use gossip_cdn_platform::clock;
use gossip_cdn_protocol::model::grant::ledger::LedgerChange;
use gossip_cdn_protocol::model::grant::link::{LinkContents, LinkCredential, SignedLink};
use gossip_cdn_protocol::model::grant::policy::Action;
use gossip_cdn_protocol::model::grant::{Creator, Invalid, NEVER};
use gossip_cdn_protocol::model::object::{Object, ObjectError};
use gossip_cdn_protocol::model::signing::Signature;
use gossip_cdn_protocol::{BlobId, PublicKey, WallTime};
use gossip_cdn_schema::keys::is_folder;
use gossip_cdn_server::request::Sender;
use uuid::Uuid;

pub use self::stored::LinkOptions;
pub(super) use self::uploads::LinkUploads;
use super::{AuthState, Denial, Identity, Principal, Resource, Shared};
use crate::barriers::Freshness;
use crate::{Error, Service};

/// For how many seconds the link of a person who has signed in lasts at most: a week.
const MAX_SECONDS_OF_SUBJECT: u64 = 7 * 24 * 3600;

/// What a client has sent with a shared link.
pub struct LinkVisit<'a> {
    /// The token in the URL.
    pub token: &'a str,
    /// The link's password.
    pub password: Option<&'a str>,
    /// The proof that the client received when it sent the right password earlier.
    pub proof: Option<&'a str>,
    /// Where the request comes from.
    pub sender: Sender,
}

impl Service {
    /// Makes sure that the bucket of the shared object or folder has an incarnation, the random id
    /// that distinguishes it from other buckets of the same name. [`Self::sign_link`] binds a link
    /// to that id. Does nothing for a blob outside buckets.
    pub async fn prepare_link(&self, shared: &Shared) -> Result<(), Error> {
        let bucket_name = match shared {
            Shared::Folder { bucket, .. } => Some(bucket.clone()),
            Shared::Blob(blob) => self.object_of(*blob)?.map(|object| object.bucket),
        };
        if let Some(name) = bucket_name {
            let bucket = self.buckets.bucket(&name)?.ok_or(Error::UnknownBucket)?;
            self.buckets.incarnation(&bucket).await?;
        }
        Ok(())
    }

    /// Signs a link that is valid for that many seconds. The caller has checked that the principal
    /// may read what it shares, or has just uploaded it.
    pub fn sign_link(
        &self,
        principal: &Principal,
        shared: &Shared,
        seconds: u64,
    ) -> Result<SignedLink, Error> {
        self.authorize_sharing(principal, shared)?;
        let creator = self.live_creator(principal)?;
        if principal.subject().is_some() {
            let why = "A signed link has no room for your roles. Create one with POST /-/links.";
            return Err(Error::Conflict("signed-link", why.to_owned()));
        }
        let identity = self.store.identity();
        let random = clock::random_bytes().map_err(Error::internal)?;
        let contents = LinkContents {
            target: self.target_of(shared)?,
            until: self.end_of_link(principal, seconds)?,
            creator,
            signer: identity.id,
            folder: folder_length(shared)?,
            nonce: u32::from_be_bytes(random),
        };
        Ok(contents.sign(&identity.secret.into()))
    }

    /// Verifies the shared link in a request for `resource`, and passes the request's barrier if
    /// the link is valid.
    ///
    /// An invalid link is [`Identity::Rejected`] and not an error, because the resource may be
    /// public.
    pub async fn authenticate_link(
        &self,
        visit: &LinkVisit<'_>,
        resource: Resource<'_>,
        freshness: &Freshness,
    ) -> Result<Principal, Error> {
        self.require_up_to_date_revocations()?;
        let verdict = match visit.token.parse() {
            Ok(LinkCredential::Signed(token)) => {
                self.verify_signed_link(token, resource, freshness).await
            }
            Ok(LinkCredential::Stored(secret)) => {
                self.verify_stored_link(secret, visit, resource, freshness)
                    .await
            }
            Err(why) => Err(Denial::Link(why).into()),
        };

        match verdict {
            Err(Error::Denied(denial)) => {
                if let Denial::Link(why) = denial {
                    self.on_invalid(why, visit.sender, None).await;
                }
                Ok(Principal::rejected(denial))
            }
            verdict => verdict,
        }
    }

    /// Revokes a signed link. An administrator may revoke any link, and every other key only the
    /// links that it created.
    pub async fn revoke_signed_link(
        &self,
        principal: &Principal,
        token: &SignedLink,
    ) -> Result<(), Error> {
        let contents = token.contents;
        let is_admin = self.allows(principal, Action::ManageAccess, Resource::Node);
        let own_heir = self.heir_of(self.creator(principal)?)?;
        let is_own_link = own_heir == self.heir_of(contents.creator)?;
        if !is_own_link && !is_admin {
            return Err(principal.refusal(Action::ManageAccess).into());
        }

        match self.check_token(*token).await? {
            Ok(_) => {
                let change = LedgerChange::RevokeLink {
                    id: token.id(),
                    until: contents.until,
                    is_admin,
                };
                self.driver.change_ledger(change).await??;
                Ok(())
            }
            // The link does not work anyway, so the ledger needs no entry for it.
            Err(Invalid::Expired(_) | Invalid::Revoked | Invalid::Exposed) => Ok(()),
            Err(why @ (Invalid::Unknown | Invalid::Foreign)) => Err(Denial::Link(why).into()),
        }
    }

    /// Checks that a signed link is valid and opens `resource`, and returns the principal of its
    /// holder.
    async fn verify_signed_link(
        &self,
        token: SignedLink,
        resource: Resource<'_>,
        freshness: &Freshness,
    ) -> Result<Principal, Error> {
        let creator = self.check_token(token).await?.map_err(Denial::Link)?;

        // The next check needs fresh records: the bucket may have been replaced, and only an
        // object's record says in which folder a GUID is.
        self.barriers.before_read(freshness, resource).await?;
        let contents = token.contents;
        let shared = self.shared_by(contents.target, contents.folder, resource)?;
        Ok(Principal::reader_of(
            shared,
            Some((contents.creator, creator)),
        ))
    }

    /// Returns the blob or folder that a link shares. Fails unless `resource` is that blob, or is
    /// in that folder.
    ///
    /// A link does not name what it shares. It only has a hash of the name (`target`) and, for a
    /// folder, the length of its prefix. So the name is taken from `resource`, and checked against
    /// the hash.
    fn shared_by(
        &self,
        target: BlobId,
        folder_length: Option<u16>,
        resource: Resource<'_>,
    ) -> Result<Shared, Error> {
        let shared = match resource {
            Resource::Object(owner, bucket, key) if owner == self.buckets.owner => {
                self.match_link_target(target, folder_length, bucket, key)?
            }
            Resource::Blob(blob) => match self.object_of(blob)? {
                Some(object) => {
                    self.match_link_target(target, folder_length, &object.bucket, &object.key)?
                }
                // The target of a blob outside buckets is its GUID.
                None if folder_length.is_none() && blob == target => Some(Shared::Blob(blob)),
                None => None,
            },
            Resource::Object(..)
            | Resource::Listing(..)
            | Resource::Bucket(_)
            | Resource::PartOf(_)
            | Resource::Node
            | Resource::Membership
            | Resource::Invitation
            | Resource::OwnerKey => None,
        };
        shared.ok_or(Error::Denied(Denial::Link(Invalid::Unknown)))
    }

    /// Checks whether a link opens the object `key`, and if so returns what the link shares.
    ///
    /// `target` is the link's hash of the shared name. Without `folder_length`, that name must be
    /// `key` itself. With it, the name must be the folder that consists of the first
    /// `folder_length` bytes of `key`.
    fn match_link_target(
        &self,
        target: BlobId,
        folder_length: Option<u16>,
        bucket: &str,
        key: &str,
    ) -> Result<Option<Shared>, Error> {
        let Some(length) = folder_length else {
            let is_match = self.target_in(bucket, key)? == Some(target);
            return Ok(is_match.then(|| Shared::Blob(self.buckets.id(bucket, key))));
        };

        let Some(prefix) = key.get(..length.into()) else {
            return Ok(None);
        };
        let is_match = is_folder(prefix) && self.target_in(bucket, prefix)? == Some(target);
        Ok(is_match.then(|| Shared::Folder {
            bucket: bucket.to_owned(),
            prefix: prefix.to_owned(),
        }))
    }

    /// Checks a token's signature, its expiry time, and that neither the link nor its creator is
    /// revoked. Returns that creator.
    async fn check_token(&self, token: SignedLink) -> Result<Result<Identity, Invalid>, Error> {
        let contents = token.contents;
        let mut access = self.driver.access()?;
        let mut keys = access.signer_keys(contents.signer);
        if keys.is_err() {
            // A node that has just started may not have heard of the signer yet.
            self.await_ledger().await?;
            access = self.driver.access()?;
            keys = access.signer_keys(contents.signer);
        }

        let verdict = keys.and_then(|keys| {
            self.auth
                .verify_signature(&keys, &contents.signed_bytes(), token.signature)?;
            access.check_link(&token, self.now())
        });
        match verdict {
            Ok(()) => self.identity_of(contents.creator).await,
            Err(why) => Ok(Err(why)),
        }
    }

    /// Returns the key that has created a link, or its last successor. The inner error says why
    /// that key is no longer valid. The outer error means that this node cannot tell.
    ///
    /// This does not check whether the alias of an admin key or a root key is revoked. The caller
    /// must do that.
    async fn identity_of(&self, creator: Creator) -> Result<Result<Identity, Invalid>, Error> {
        match self.heir_of(creator)? {
            Creator::AdminKey(_) => Ok(Ok(Identity::Admin)),
            Creator::RootKey(_) => Ok(Ok(Identity::Root)),
            Creator::Issued(id) => {
                let key = self.valid_key(id).await?;
                Ok(key.map(|key| Identity::Issued(Arc::new(key))))
            }
            // A person is no key. Only the record of a stored link has their identity.
            Creator::Subject(_) => Ok(Err(Invalid::Unknown)),
        }
    }

    /// Returns the key that has the links of `creator` now, after all rotations.
    fn heir_of(&self, creator: Creator) -> Result<Creator, Error> {
        let Creator::Issued(id) = creator else {
            return Ok(creator);
        };
        Ok(Creator::Issued(self.driver.access()?.ledger().heir(id)))
    }

    /// Returns the name under which a new link or invitation records the principal's key. Fails if
    /// that is a root key which another node has replaced, because the link would not work.
    pub(crate) fn live_creator(&self, principal: &Principal) -> Result<Creator, Error> {
        let creator = self.creator(principal)?;
        let expiry = NEVER;
        let is_revoked = self
            .driver
            .access()?
            .ledger()
            .is_revoked(creator.id(), expiry);
        if is_revoked && matches!(creator, Creator::RootKey(_)) {
            let why = "This root key was replaced at another node, which has ended its links. \
                       Restart this node, with the new root key.";
            return Err(Error::Conflict("root-key-replaced", why.to_owned()));
        }
        Ok(creator)
    }

    /// Checks that the principal may share what a link would open. That is an action of its own:
    /// the rights to get and to list do not include it.
    fn authorize_sharing(&self, principal: &Principal, shared: &Shared) -> Result<(), Error> {
        let owner = self.buckets.owner;
        let require = |resource| self.authorize_private(principal, Action::Share, resource);
        match shared {
            Shared::Folder { bucket, prefix } => require(Resource::Listing(owner, bucket, prefix)),
            Shared::Blob(blob) => match self.object_of(*blob)? {
                Some(object) => require(Resource::Object(owner, &object.bucket, &object.key)),
                // The bucket of a deleted or unknown object is unknown, so no right covers it.
                None if blob.is_of_key() && !principal.is_above_policies() => {
                    Err(principal.refusal(Action::Share).into())
                }
                // A blob outside buckets, or a principal above policies. Only a `Deny` forbids
                // sharing here.
                None => self.authorize_unless_denied(principal, Action::Share, Resource::Node),
            },
        }
    }

    /// Returns when a new link expires: `seconds` from now, but no later than the key of its
    /// creator. Fails if a person who has signed in asks for more than a week.
    fn end_of_link(&self, creator: &Principal, seconds: u64) -> Result<WallTime, Error> {
        let requested_end = self.expiry(seconds)?;
        if creator.subject().is_some() && seconds > MAX_SECONDS_OF_SUBJECT {
            // The node does not learn when a provider disables a person.
            let why = "A link of a person who has signed in lasts for at most a week.";
            return Err(Error::Invalid("bad-period", why.to_owned()));
        }
        let end_of_key = creator.issued_key().map_or(NEVER, |key| key.until);
        Ok(requested_end.min(end_of_key))
    }

    /// Returns the name under which links record the principal as their creator. Fails on an open
    /// node, for a temporary key, and if the principal has no key.
    fn creator(&self, principal: &Principal) -> Result<Creator, Error> {
        self.require_locked()?;
        if principal.temporary.is_some() {
            return Err(Denial::Temporary.into());
        }
        let creator = match &principal.identity {
            Identity::Admin | Identity::AdminSession => {
                self.settings.link_aliases.admin.map(Creator::AdminKey)
            }
            Identity::Root => self.settings.link_aliases.root.map(Creator::RootKey),
            Identity::Issued(key) => Some(Creator::Issued(key.id)),
            Identity::Subject(subject) => Some(Creator::Subject(subject.number())),
            Identity::Anonymous
            | Identity::Everybody
            | Identity::Link(_)
            | Identity::Rejected(_) => None,
        };
        Ok(creator.ok_or_else(|| principal.refusal(Action::Share))?)
    }

    /// Returns whether the principal can get a signed link to a blob that it has just uploaded.
    pub fn signs_links_for(&self, principal: &Principal) -> bool {
        // The links of a person must be stored.
        let is_person = principal.subject().is_some();
        let is_sharing_denied = self
            .authorize_unless_denied(principal, Action::Share, Resource::Node)
            .is_err();
        let is_replaced_root_key =
            matches!(principal.identity, Identity::Root) && self.live_creator(principal).is_err();
        !(is_person || is_sharing_denied || is_replaced_root_key)
    }

    /// Returns the target of a new link: the value by which the link identifies what it shares.
    fn target_of(&self, shared: &Shared) -> Result<BlobId, Error> {
        let target = match shared {
            Shared::Folder { bucket, prefix } => self.target_in(bucket, prefix)?,
            Shared::Blob(blob) => match self.object_of(*blob)? {
                Some(object) => self.target_in(&object.bucket, &object.key)?,
                None => Some(*blob),
            },
        };
        target.ok_or(Error::UnknownBucket)
    }

    /// Returns the targets of all links that would open the object `key`: its own, and those of the
    /// folders above it.
    pub(crate) fn link_targets_of(&self, bucket: &str, key: &str) -> Result<Vec<BlobId>, Error> {
        let mut names = vec!["", key];
        for (slash, _) in key.match_indices('/') {
            names.extend(key.get(..=slash));
        }
        let mut targets = Vec::new();
        for name in names {
            targets.extend(self.target_in(bucket, name)?);
        }
        Ok(targets)
    }

    /// Returns the hash by which a link identifies an object key or a prefix. It includes the
    /// bucket's incarnation, a random id, so the link does not open a later bucket of the same
    /// name. Returns `None` if the bucket does not exist or has no settings.
    fn target_in(&self, bucket: &str, key: &str) -> Result<Option<BlobId>, Error> {
        let incarnation = self
            .buckets
            .bucket(bucket)?
            .and_then(|bucket| bucket.incarnation);
        let Some(incarnation) = incarnation else {
            return Ok(None);
        };

        let name = format!("{} {}", self.buckets.id(bucket, key), incarnation.0);
        let mut hash = [0; 16];
        blake3::Hasher::new()
            .update(name.as_bytes())
            .finalize_xof()
            .fill(&mut hash);
        Ok(Some(BlobId(Uuid::from_bytes(hash))))
    }

    /// Returns the object with that GUID; `None` if it is unknown, deleted, or not in a bucket of
    /// this node's owner.
    fn object_of(&self, blob: BlobId) -> Result<Option<Object>, Error> {
        if !blob.is_of_key() || self.is_foreign_object(blob) {
            return Ok(None);
        }
        let record = self.store.blob(blob)?.unwrap_or_default();
        let object = record.payloads().find_map(|payload| payload.object());
        Ok(object.cloned())
    }
}

/// Returns the length of a shared folder's prefix, for [`LinkContents::folder`]; `None` if a blob
/// is shared. Fails if the prefix is too long.
fn folder_length(shared: &Shared) -> Result<Option<u16>, Error> {
    let Shared::Folder { prefix, .. } = shared else {
        return Ok(None);
    };
    // In an encoded link, `u16::MAX` means that no folder is shared.
    match u16::try_from(prefix.len()) {
        Ok(length) if length < u16::MAX => Ok(Some(length)),
        Ok(_) | Err(_) => Err(Error::Object(ObjectError::Key)),
    }
}

impl AuthState {
    /// Checks that `signature` is that of `message` by one of the keys. Valid signatures are
    /// cached, so that each is verified only once.
    fn verify_signature(
        &self,
        keys: &[PublicKey],
        message: &[u8],
        signature: Signature,
    ) -> Result<(), Invalid> {
        let cache_key =
            |key: &PublicKey| blake3::hash(&[&key.0[..], &signature.0, message].concat());
        let is_cached = keys
            .iter()
            .any(|key| self.signatures.get(&cache_key(key)).is_some());
        if is_cached {
            return Ok(());
        }

        self.signatures_verified.inc();
        let signer = keys
            .iter()
            .find(|key| key.has_signed(message, signature))
            .ok_or(Invalid::Unknown)?;
        self.signatures.insert(cache_key(signer), ());
        Ok(())
    }
}
