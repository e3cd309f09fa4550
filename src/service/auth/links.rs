//! Creates, verifies and revokes shared links. [`gossip_cdn_protocol::model::grant::link`] defines their tokens.
//!
//! 1. A link never outlives the key that created it. [`super::LinkAliases`] ensures this for the admin key and the root
//!    key.
//! 2. A node verifies each signature once and caches the result. It checks expiry and revocation on every request.
//! 3. A link never outlives its bucket. Its target depends on the bucket's incarnation, so it opens nothing in a later
//!    bucket of the same name.

use gossip_cdn_platform::clock;
use gossip_cdn_protocol::model::grant::ledger::LedgerChange;
use gossip_cdn_protocol::model::grant::link::{Creator, LinkClaims, SignedLink};
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_protocol::model::grant::{Invalid, NEVER};
use gossip_cdn_protocol::model::object::{Object, ObjectError};
use gossip_cdn_protocol::model::signing::Signature;
use gossip_cdn_protocol::{BlobId, PublicKey};
use gossip_cdn_schema::keys::is_folder;
use gossip_cdn_server::request::Sender;
use uuid::Uuid;

use super::{AuthState, Denial, Principal, Resource, Shared};
use crate::barriers::Freshness;
use crate::buckets::Bucket;
use crate::{Error, Service};

impl Service {
    /// Makes sure that the bucket of what is to be shared has an incarnation, which [`Self::create_link`] needs.
    pub async fn prepare_link(&self, shared: &Shared) -> Result<(), Error> {
        let name = match shared {
            Shared::Folder { bucket, .. } => Some(bucket.clone()),
            Shared::Blob(blob) => self.object_of(*blob)?.map(|object| object.bucket),
        };
        if let Some(name) = name {
            self.buckets.incarnation(&self.buckets.bucket(&name)?.ok_or(Error::UnknownBucket)?).await?;
        }
        Ok(())
    }

    /// Signs a link that is valid for that many seconds. The caller has checked that the principal may read what it
    /// shares, or has just uploaded it.
    pub fn create_link(&self, principal: &Principal, shared: &Shared, seconds: u64) -> Result<SignedLink, Error> {
        let creator = self.creator(principal)?;
        let (identity, random) = (self.store.identity(), clock::random_bytes().map_err(Error::internal)?);
        let claims = LinkClaims {
            target: self.target_of(shared)?,
            until: self.expiry(seconds)?.min(principal.issued_key().map_or(NEVER, |key| key.until)),
            creator,
            signer: identity.id,
            folder: match shared {
                Shared::Blob(_) => None,
                Shared::Folder { prefix, .. } => {
                    Some(prefix.len().try_into().ok().filter(|length| *length < u16::MAX).ok_or(Error::Object(ObjectError::Key))?)
                }
            },
            nonce: u32::from_be_bytes(random),
        };
        Ok(claims.sign(&identity.secret.into()))
    }

    /// Verifies the token in a request for `resource`. An invalid token is [`Principal::Rejected`] and not an error,
    /// because the resource may be public. A valid one passes the request's barrier.
    pub async fn authenticate_link(
        &self,
        token: &str,
        resource: Resource<'_>,
        sender: Sender,
        freshness: &Freshness,
    ) -> Result<Principal, Error> {
        let verdict = match token.parse() {
            Ok(token) => self.verify_link(token, resource, freshness).await?,
            Err(why) => Err(why),
        };
        if let Err(why) = verdict {
            self.on_invalid(why, sender, None).await;
        }
        Ok(verdict.map_or_else(|why| Principal::Rejected(Denial::Link(why)), Principal::Link))
    }

    /// Revokes one link. An administrator may revoke any link, and every other key only the links that it created.
    pub async fn revoke_link(&self, principal: &Principal, token: &SignedLink) -> Result<(), Error> {
        let (claims, is_admin) = (token.claims, self.allows(principal, Right::Admin, Resource::Node));
        if self.creator(principal)? != claims.creator && !is_admin {
            return Err(principal.refusal(Right::Admin).into());
        }
        match self.check_token(*token).await? {
            Ok(()) => Ok(self.driver.change_ledger(LedgerChange::RevokeLink { id: token.id(), until: claims.until, is_admin }).await??),
            // The link does not work anyway, so the ledger needs no entry for it.
            Err(Invalid::Expired(_) | Invalid::Revoked | Invalid::Exposed) => Ok(()),
            Err(why @ (Invalid::Unknown | Invalid::Foreign)) => Err(Denial::Link(why).into()),
        }
    }

    /// What a token opens, if it is valid for the resource.
    async fn verify_link(
        &self,
        token: SignedLink,
        resource: Resource<'_>,
        freshness: &Freshness,
    ) -> Result<Result<Shared, Invalid>, Error> {
        if let Err(why) = self.check_token(token).await? {
            return Ok(Err(why));
        }
        // The bucket may have been replaced, and only a record tells in which folder the object of a GUID is.
        self.barriers.before_read(freshness, resource).await?;
        let claimed = match resource {
            Resource::Object(owner, bucket, key) if owner == self.buckets.owner => self.claimed(&token, bucket, key)?,
            Resource::Blob(blob) => match self.object_of(blob)? {
                Some(object) => self.claimed(&token, &object.bucket, &object.key)?,
                None => token.claims.folder.is_none().then_some((Shared::Blob(blob), blob)),
            },
            Resource::Object(..)
            | Resource::Listing(..)
            | Resource::Bucket(_)
            | Resource::PartOf(_)
            | Resource::Node
            | Resource::Membership
            | Resource::OwnerKey => None,
        };
        Ok(claimed.filter(|(_, target)| *target == token.claims.target).map(|(shared, _)| shared).ok_or(Invalid::Unknown))
    }

    /// What the token must have been made for if it is to open that object, and the target that it would then have.
    fn claimed(&self, token: &SignedLink, bucket: &str, key: &str) -> Result<Option<(Shared, BlobId)>, Error> {
        let (shared, name) = match token.claims.folder {
            None => (Shared::Blob(self.buckets.id(bucket, key)), key),
            Some(length) => {
                let Some(prefix) = key.get(..length.into()).filter(|prefix| is_folder(prefix)) else { return Ok(None) };
                (Shared::Folder { bucket: bucket.to_owned(), prefix: prefix.to_owned() }, prefix)
            }
        };
        Ok(self.target_in(bucket, name)?.map(|target| (shared, target)))
    }

    /// Checks a token's signature, its expiry time, and that neither the link nor its creator is revoked.
    async fn check_token(&self, token: SignedLink) -> Result<Result<(), Invalid>, Error> {
        let claims = token.claims;
        let look = || self.driver.look(move |node, now| (node.signer_keys(claims.signer), node.check_link(&token, now)));
        let (mut keys, mut validity) = look().await?;
        if keys.is_err() {
            self.await_ledger().await?;
            (keys, validity) = look().await?;
        }
        match (keys.and_then(|keys| self.auth.verify(&keys, &claims.signed_bytes(), token.signature)).and(validity), claims.creator) {
            (Ok(()), Creator::Issued(id)) => self.check_key(id).await,
            (verdict, _) => Ok(verdict),
        }
    }

    fn creator(&self, principal: &Principal) -> Result<Creator, Error> {
        self.require_locked()?;
        let creator = match principal {
            Principal::Admin | Principal::AdminSession => self.settings.link_aliases.admin.map(Creator::AdminKey),
            Principal::Root => self.settings.link_aliases.root.map(Creator::RootKey),
            Principal::Issued(key) => Some(Creator::Issued(key.id)),
            Principal::Anonymous | Principal::Everybody | Principal::Link(_) | Principal::Rejected(_) => None,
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

    /// The target of a link to a key or a prefix in the present bucket of that name; `None` if no such bucket has
    /// settings.
    fn target_in(&self, bucket: &str, key: &str) -> Result<Option<BlobId>, Error> {
        let Some(Bucket { incarnation: Some(incarnation), .. }) = self.buckets.bucket(bucket)? else { return Ok(None) };
        let mut target = [0; 16];
        let name = format!("{} {}", self.buckets.id(bucket, key), incarnation.0);
        blake3::Hasher::new().update(name.as_bytes()).finalize_xof().fill(&mut target);
        Ok(Some(BlobId(Uuid::from_bytes(target))))
    }

    /// The object with that GUID in one of the owner's buckets, unless it is unknown or deleted.
    fn object_of(&self, blob: BlobId) -> Result<Option<Object>, Error> {
        if !blob.is_of_key() || self.is_foreign_object(blob) {
            return Ok(None);
        }
        Ok(self.store.blob(blob)?.unwrap_or_default().payloads().find_map(|payload| payload.object().cloned()))
    }
}

impl AuthState {
    /// Checks that one of the keys has signed `signed`.
    fn verify(&self, keys: &[PublicKey], signed: &[u8], signature: Signature) -> Result<(), Invalid> {
        let name = |key: &PublicKey| blake3::hash(&[&key.0[..], &signature.0, signed].concat());
        if !keys.iter().any(|key| self.signatures.get(&name(key)).is_some()) {
            self.signatures_verified.inc();
            self.signatures.insert(name(keys.iter().find(|key| key.has_signed(signed, signature)).ok_or(Invalid::Unknown)?), ());
        }
        Ok(())
    }
}
