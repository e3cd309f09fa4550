//! Creates, verifies and revokes shared links. [`gossip_cdn_protocol::model::grant::link`] defines their tokens.
//!
//! 1. A link never outlives the key that created it. [`super::LinkAliases`] ensures this for the admin key and the root
//!    key.
//! 2. A node verifies each signature once and caches the result. It checks expiry and revocation on every request.

use gossip_cdn_platform::clock;
use gossip_cdn_protocol::model::grant::ledger::LedgerChange;
use gossip_cdn_protocol::model::grant::link::{Creator, LinkClaims, SignedLink};
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_protocol::model::grant::{Invalid, NEVER};
use gossip_cdn_protocol::model::object::ObjectError;
use gossip_cdn_protocol::model::signing::Signature;
use gossip_cdn_protocol::{BlobId, PublicKey};
use gossip_cdn_schema::keys::is_folder;
use gossip_cdn_server::request::Sender;

use super::{AuthState, Denial, Principal, Resource, Shared};
use crate::{Error, Service};

impl Service {
    /// Signs a link that is valid for that many seconds. The caller has checked that the principal may read what it
    /// shares, or has just uploaded it.
    pub fn create_link(&self, principal: &Principal, shared: &Shared, seconds: u64) -> Result<SignedLink, Error> {
        let creator = self.creator(principal)?;
        let (identity, random) = (self.store.identity(), clock::random_bytes().map_err(Error::internal)?);
        let claims = LinkClaims {
            target: self.target_of(shared),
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
    /// because the resource may be public.
    pub async fn authenticate_link(&self, token: &str, resource: Resource<'_>, sender: Sender) -> Result<Principal, Error> {
        let verdict = match (token.parse::<SignedLink>(), resource) {
            (Ok(token), Resource::Blob(blob)) if token.claims.folder.is_some() => self.verify_in_folder(token, blob).await?,
            (Ok(token), _) => self.verify_link(token, resource).await?,
            (Err(_), _) => Err(Invalid::Unknown),
        };
        if let Err(why) = verdict {
            self.on_invalid(why, sender, false).await;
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

    /// Verifies a folder's link for an object that is named by its GUID. Every refusal has the same reason, so that it
    /// does not reveal whether the object exists.
    async fn verify_in_folder(&self, token: SignedLink, blob: BlobId) -> Result<Result<Shared, Invalid>, Error> {
        if self.check_token(token).await?.is_ok() && self.barriers.is_strong(Resource::Blob(blob))? {
            // Only the record tells in which folder the object is.
            self.barriers.pass().await?;
        }
        let record = self.store.blob(blob)?.filter(|_| !self.is_foreign_object(blob)).unwrap_or_default();
        let Some(object) = record.payloads().find_map(|payload| payload.object.as_deref()) else { return Ok(Err(Invalid::Unknown)) };
        Ok(self.verify_link(token, Resource::Object(self.buckets.owner, &object.bucket, &object.key)).await?.or(Err(Invalid::Unknown)))
    }

    async fn verify_link(&self, token: SignedLink, resource: Resource<'_>) -> Result<Result<Shared, Invalid>, Error> {
        match claimed(&token, resource).filter(|shared| self.target_of(shared) == token.claims.target) {
            Some(shared) => Ok(self.check_token(token).await?.map(|()| shared)),
            None => Ok(Err(Invalid::Unknown)),
        }
    }

    /// Checks a token's signature, its expiry time, and that neither the link nor its creator is revoked.
    async fn check_token(&self, token: SignedLink) -> Result<Result<(), Invalid>, Error> {
        let claims = token.claims;
        let (keys, validity) = self.driver.look(move |node, now| (node.signer_keys(claims.signer), node.check_link(&token, now))).await?;
        match (keys.and_then(|keys| self.auth.verify(&keys, &claims.signed_bytes(), token.signature)).and(validity), claims.creator) {
            (Ok(()), Creator::Issued(id)) => self.check_key(id).await,
            (verdict, _) => Ok(verdict),
        }
    }

    fn creator(&self, principal: &Principal) -> Result<Creator, Error> {
        self.require_locked()?;
        let creator = match principal {
            Principal::Admin => self.settings.link_aliases.admin.map(Creator::AdminKey),
            Principal::Root => self.settings.link_aliases.root.map(Creator::RootKey),
            Principal::Issued(key) => Some(Creator::Issued(key.id)),
            Principal::Anonymous | Principal::Everybody | Principal::Link(_) | Principal::Rejected(_) => None,
        };
        Ok(creator.ok_or_else(|| principal.refusal(Right::Read))?)
    }

    fn target_of(&self, shared: &Shared) -> BlobId {
        match shared {
            Shared::Blob(blob) => *blob,
            Shared::Folder { bucket, prefix } => self.buckets.id(bucket, prefix),
        }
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

/// What the token must have been signed for, if it is to open the resource.
fn claimed(token: &SignedLink, resource: Resource<'_>) -> Option<Shared> {
    match (token.claims.folder, resource) {
        (None, Resource::Blob(blob)) => Some(Shared::Blob(blob)),
        (None, Resource::Object(owner, bucket, key)) => Some(Shared::Blob(BlobId::of_key(owner, bucket, key))),
        (Some(length), Resource::Object(_, bucket, key)) => {
            let prefix = key.get(..length.into()).filter(|prefix| is_folder(prefix))?;
            Some(Shared::Folder { bucket: bucket.to_owned(), prefix: prefix.to_owned() })
        }
        _ => None,
    }
}
