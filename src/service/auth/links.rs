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
//! This module has the signed links, and what both kinds share. `stored` and `uploads` have the
//! rest.

mod stored;
mod uploads;

use gossip_cdn_platform::clock;
use gossip_cdn_protocol::model::grant::ledger::LedgerChange;
use gossip_cdn_protocol::model::grant::link::{Creator, LinkClaims, LinkCredential, SignedLink};
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_protocol::model::grant::{Invalid, NEVER};
use gossip_cdn_protocol::model::object::{Object, ObjectError};
use gossip_cdn_protocol::model::signing::Signature;
use gossip_cdn_protocol::{BlobId, PublicKey, WallTime};
use gossip_cdn_schema::keys::is_folder;
use gossip_cdn_server::request::Sender;
use uuid::Uuid;

pub use self::stored::LinkOptions;
pub(super) use self::uploads::LinkUploads;
use super::{AuthState, Denial, Principal, Resource, Shared};
use crate::barriers::Freshness;
use crate::buckets::Bucket;
use crate::{Error, Service};

/// What a client has sent with a shared link.
pub struct LinkVisit<'a> {
    /// The token in the URL.
    pub token: &'a str,
    /// The link's password.
    pub password: Option<&'a str>,
    /// The proof that the client has got for that password earlier.
    pub proof: Option<&'a str>,
    /// Where the request comes from.
    pub sender: Sender,
}

impl Service {
    /// Makes sure that the bucket of what is to be shared has an incarnation, which
    /// [`Self::sign_link`] needs.
    pub async fn prepare_link(&self, shared: &Shared) -> Result<(), Error> {
        let name = match shared {
            Shared::Folder { bucket, .. } => Some(bucket.clone()),
            Shared::Blob(blob) => self.object_of(*blob)?.map(|object| object.bucket),
        };
        if let Some(name) = name {
            self.buckets
                .incarnation(&self.buckets.bucket(&name)?.ok_or(Error::UnknownBucket)?)
                .await?;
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
        let creator = self.creator(principal)?;
        let identity = self.store.identity();
        let random = clock::random_bytes().map_err(Error::internal)?;
        let claims = LinkClaims {
            target: self.target_of(shared)?,
            until: self.end_of_link(principal, seconds)?,
            creator,
            signer: identity.id,
            folder: folder_length(shared)?,
            nonce: u32::from_be_bytes(random),
        };
        Ok(claims.sign(&identity.secret.into()))
    }

    /// Verifies the token in a request for `resource`. An invalid token is [`Principal::Rejected`]
    /// and not an error, because the resource may be public. A valid one passes the request's
    /// barrier.
    pub async fn authenticate_link(
        &self,
        visit: &LinkVisit<'_>,
        resource: Resource<'_>,
        freshness: &Freshness,
    ) -> Result<Principal, Error> {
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
        let Err(Error::Denied(denial)) = verdict else {
            return verdict;
        };
        if let Denial::Link(why) = denial {
            self.on_invalid(why, visit.sender, None).await;
        }
        Ok(Principal::Rejected(denial))
    }

    /// Revokes a signed link. An administrator may revoke any link, and every other key only the
    /// links that it created.
    pub async fn revoke_signed_link(
        &self,
        principal: &Principal,
        token: &SignedLink,
    ) -> Result<(), Error> {
        let claims = token.claims;
        let is_admin = self.allows(principal, Right::Admin, Resource::Node);
        if self.creator(principal)? != claims.creator && !is_admin {
            return Err(principal.refusal(Right::Admin).into());
        }
        match self.check_token(*token).await? {
            Ok(()) => Ok(self
                .driver
                .change_ledger(LedgerChange::RevokeLink {
                    id: token.id(),
                    until: claims.until,
                    is_admin,
                })
                .await??),
            // The link does not work anyway, so the ledger needs no entry for it.
            Err(Invalid::Expired(_) | Invalid::Revoked | Invalid::Exposed) => Ok(()),
            Err(why @ (Invalid::Unknown | Invalid::Foreign)) => Err(Denial::Link(why).into()),
        }
    }

    async fn verify_signed_link(
        &self,
        token: SignedLink,
        resource: Resource<'_>,
        freshness: &Freshness,
    ) -> Result<Principal, Error> {
        self.check_token(token).await?.map_err(Denial::Link)?;
        // The bucket may have been replaced, and only a record tells in which folder the object of
        // a GUID is.
        self.barriers.before_read(freshness, resource).await?;
        let LinkClaims {
            target,
            folder,
            creator,
            ..
        } = token.claims;
        Ok(Principal::reader_of(
            self.shared_by(target, folder, resource)?,
            Some(creator),
        ))
    }

    /// What a link with that target opens. Fails unless the resource is part of it.
    fn shared_by(
        &self,
        target: BlobId,
        folder: Option<u16>,
        resource: Resource<'_>,
    ) -> Result<Shared, Error> {
        let claimed = match resource {
            Resource::Object(owner, bucket, key) if owner == self.buckets.owner => {
                self.claimed(folder, bucket, key)?
            }
            Resource::Blob(blob) => match self.object_of(blob)? {
                Some(object) => self.claimed(folder, &object.bucket, &object.key)?,
                None => folder.is_none().then_some((Shared::Blob(blob), blob)),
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
        Ok(claimed
            .filter(|(_, needed)| *needed == target)
            .map(|(shared, _)| shared)
            .ok_or(Denial::Link(Invalid::Unknown))?)
    }

    /// What the token must have been made for if it is to open that object, and the target that it
    /// would then have.
    fn claimed(
        &self,
        folder: Option<u16>,
        bucket: &str,
        key: &str,
    ) -> Result<Option<(Shared, BlobId)>, Error> {
        let (shared, name) = match folder {
            None => (Shared::Blob(self.buckets.id(bucket, key)), key),
            Some(length) => {
                let Some(prefix) = key.get(..length.into()).filter(|prefix| is_folder(prefix))
                else {
                    return Ok(None);
                };
                (
                    Shared::Folder {
                        bucket: bucket.to_owned(),
                        prefix: prefix.to_owned(),
                    },
                    prefix,
                )
            }
        };
        Ok(self.target_in(bucket, name)?.map(|target| (shared, target)))
    }

    /// Checks a token's signature, its expiry time, and that neither the link nor its creator is
    /// revoked.
    async fn check_token(&self, token: SignedLink) -> Result<Result<(), Invalid>, Error> {
        let claims = token.claims;
        let mut access = self.driver.access()?;
        if access.signer_keys(claims.signer).is_err() {
            self.await_ledger().await?;
            access = self.driver.access()?;
        }
        let verdict = access.signer_keys(claims.signer).and_then(|keys| {
            self.auth
                .verify(keys, &claims.signed_bytes(), token.signature)?;
            access.check_link(&token, self.now())
        });
        match (verdict, claims.creator) {
            (Ok(()), Creator::Issued(id)) => self.check_key(id).await,
            (verdict, _) => Ok(verdict),
        }
    }

    /// Checks that a key may let others read in a bucket. The rights to get and to list do not
    /// include that.
    fn authorize_sharing(&self, principal: &Principal, shared: &Shared) -> Result<(), Error> {
        let Some(key) = principal.issued_key() else {
            return Ok(());
        };
        let may_share = match shared {
            Shared::Folder { bucket, prefix } => key.scope.allows(Right::Read, bucket, prefix),
            Shared::Blob(blob) => match self.object_of(*blob)? {
                Some(object) => key.scope.allows(Right::Read, &object.bucket, &object.key),
                None => !blob.is_of_key(),
            },
        };
        if may_share {
            Ok(())
        } else {
            Err(Denial::Lacks(Right::Read).into())
        }
    }

    fn end_of_link(&self, creator: &Principal, seconds: u64) -> Result<WallTime, Error> {
        Ok(self
            .expiry(seconds)?
            .min(creator.issued_key().map_or(NEVER, |key| key.until)))
    }

    fn creator(&self, principal: &Principal) -> Result<Creator, Error> {
        self.require_locked()?;
        let creator = match principal {
            Principal::Admin | Principal::AdminSession => {
                self.settings.link_aliases.admin.map(Creator::AdminKey)
            }
            Principal::Root => self.settings.link_aliases.root.map(Creator::RootKey),
            Principal::Issued(key) => Some(Creator::Issued(key.id)),
            Principal::Anonymous
            | Principal::Everybody
            | Principal::Link(_)
            | Principal::Rejected(_) => None,
        };
        Ok(creator.ok_or_else(|| principal.refusal(Right::Read))?)
    }

    /// The target of a new link.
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

    /// The target of a link to a key or a prefix in the present bucket of that name; `None` if no
    /// such bucket has settings.
    fn target_in(&self, bucket: &str, key: &str) -> Result<Option<BlobId>, Error> {
        let Some(Bucket {
            incarnation: Some(incarnation),
            ..
        }) = self.buckets.bucket(bucket)?
        else {
            return Ok(None);
        };
        let mut target = [0; 16];
        let name = format!("{} {}", self.buckets.id(bucket, key), incarnation.0);
        blake3::Hasher::new()
            .update(name.as_bytes())
            .finalize_xof()
            .fill(&mut target);
        Ok(Some(BlobId(Uuid::from_bytes(target))))
    }

    /// The object with that GUID in one of the owner's buckets, unless it is unknown or deleted.
    fn object_of(&self, blob: BlobId) -> Result<Option<Object>, Error> {
        if !blob.is_of_key() || self.is_foreign_object(blob) {
            return Ok(None);
        }
        Ok(self
            .store
            .blob(blob)?
            .unwrap_or_default()
            .payloads()
            .find_map(|payload| payload.object().cloned()))
    }
}

/// See [`LinkClaims::folder`].
fn folder_length(shared: &Shared) -> Result<Option<u16>, Error> {
    let Shared::Folder { prefix, .. } = shared else {
        return Ok(None);
    };
    prefix
        .len()
        .try_into()
        .ok()
        .filter(|length| *length < u16::MAX)
        .map(Some)
        .ok_or(Error::Object(ObjectError::Key))
}

impl AuthState {
    /// Checks that one of the keys has signed `signed`.
    fn verify(
        &self,
        keys: &[PublicKey],
        signed: &[u8],
        signature: Signature,
    ) -> Result<(), Invalid> {
        let name = |key: &PublicKey| blake3::hash(&[&key.0[..], &signature.0, signed].concat());
        if !keys
            .iter()
            .any(|key| self.signatures.get(&name(key)).is_some())
        {
            self.signatures_verified.inc();
            self.signatures.insert(
                name(
                    keys.iter()
                        .find(|key| key.has_signed(signed, signature))
                        .ok_or(Invalid::Unknown)?,
                ),
                (),
            );
        }
        Ok(())
    }
}
