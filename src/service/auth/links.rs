//! Creates, verifies and revokes shared links. [`gossip_cdn_protocol::model::grant::link`] defines their tokens.
//!
//! 1. A link never outlives the key that created it. A link from a root key stops working on a node whose root key
//!    has been changed.
//! 2. A node verifies each signature once and caches the result. It checks expiry and revocation on every request.

use gossip_cdn_protocol::model::grant::ledger::LedgerChange;
use gossip_cdn_protocol::model::grant::link::{Creator, LinkClaims, SignedLink};
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_protocol::model::grant::{Invalid, NEVER};
use gossip_cdn_protocol::model::object::ObjectError;
use gossip_cdn_protocol::model::signing::Signature;
use gossip_cdn_protocol::{BlobId, PublicKey};
use gossip_cdn_schema::keys::is_folder;
use gossip_cdn_server::clock;
use gossip_cdn_server::request::Sender;

use super::{AuthState, Denial, Principal, Resource, Shared, payloads};
use crate::{Error, Service};

impl Service {
    /// Signs a link that is valid for that many seconds. The caller has checked that the principal may read what it
    /// shares, or has just uploaded it.
    pub fn create_link(&self, principal: &Principal, shared: &Shared, seconds: u64) -> Result<SignedLink, Error> {
        let creator = self.creator(principal)?;
        let (identity, random) = (self.store.identity(), clock::entropy().map_err(Error::internal)?);
        let claims = LinkClaims {
            until: self.expiry(seconds)?.min(principal.issued_key().map_or(NEVER, |key| key.until)),
            creator,
            signer: identity.id,
            folder: match shared {
                Shared::Blob(_) => None,
                Shared::Folder { prefix, .. } => {
                    Some(prefix.len().try_into().ok().filter(|length| *length < u16::MAX).ok_or(Error::Object(ObjectError::Key))?)
                }
            },
            nonce: u32::from_be_bytes(std::array::from_fn(|n| random[n])),
        };
        Ok(claims.sign(self.target_of(shared), &identity.secret.into()))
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
        if self.creator(principal)? != token.claims.creator {
            self.authorize(principal, Right::Admin, Resource::Node)?;
        }
        Ok(self.driver.change_ledger(LedgerChange::RevokeLink(token.id(), token.claims.until)).await??)
    }

    /// Verifies a folder's link for an object that is named by its GUID. Every refusal has the same reason, so that it
    /// does not reveal whether the object exists.
    async fn verify_in_folder(&self, token: SignedLink, blob: BlobId) -> Result<Result<Shared, Invalid>, Error> {
        let record = self.store.blob(blob)?.filter(|_| !self.is_foreign_object(blob)).unwrap_or_default();
        let Some(object) = payloads(&record).find_map(|payload| payload.object.as_deref()) else { return Ok(Err(Invalid::Unknown)) };
        Ok(self.verify_link(token, Resource::Object(self.buckets.owner, &object.bucket, &object.key)).await?.or(Err(Invalid::Unknown)))
    }

    async fn verify_link(&self, token: SignedLink, resource: Resource<'_>) -> Result<Result<Shared, Invalid>, Error> {
        let Some(shared) = claimed(&token, resource) else { return Ok(Err(Invalid::Unknown)) };
        let claims = token.claims;
        let (keys, validity) = self.driver.look(move |node, now| (node.signer_keys(claims.signer), node.check_link(&token, now))).await?;
        let signed = claims.signed_bytes(self.target_of(&shared));
        if let Err(why) = keys.and_then(|keys| self.auth.verify(&keys, &signed, token.signature)).and(validity) {
            return Ok(Err(why));
        }
        let validity = match claims.creator {
            Creator::Issued(id) => self.check_key(id).await?,
            Creator::RootKey(theirs) if self.root_fingerprint().is_some_and(|ours| ours != theirs) => Err(Invalid::Revoked),
            Creator::RootKey(_) | Creator::AdminKey => Ok(()),
        };
        Ok(validity.map(|()| shared))
    }

    fn creator(&self, principal: &Principal) -> Result<Creator, Error> {
        self.require_locked()?;
        match (principal, self.root_fingerprint()) {
            (Principal::Admin, _) => Ok(Creator::AdminKey),
            (Principal::Root, Some(fingerprint)) => Ok(Creator::RootKey(fingerprint)),
            (Principal::Issued(key), _) => Ok(Creator::Issued(key.id)),
            _ => Err(principal.refusal(Right::Read).into()),
        }
    }

    /// A hash of the root key. It is salted with the network's key, which a stranger who gets a link does not know.
    fn root_fingerprint(&self) -> Option<u64> {
        let (key, network) = (self.settings.root_key.as_ref()?, self.store.identity().node_credentials?.network);
        let hash = blake3::keyed_hash(&network.0, format!("{}:{}", key.id, key.secret.reveal()).as_bytes());
        hash.as_bytes().first_chunk().copied().map(u64::from_be_bytes)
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
