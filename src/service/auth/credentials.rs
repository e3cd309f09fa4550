//! Authentication: verifies a token, a password or a shared link, and identifies the client as a [`Principal`].
//!
//! Tokens and shared links are signed. Valid signatures are cached, but expiry and revocation are checked on every
//! request, so a revocation takes effect as soon as this node learns of it.

use std::net::IpAddr;

use gossip_cdn_protocol::model::grant::{Grant, GrantId, Invalid, Share, SignedGrant};
use gossip_cdn_protocol::model::signing::Signature;
use gossip_cdn_protocol::{BlobId, NodeId, PublicKey};
use gossip_cdn_server::transport::{Transport, is_private};
use prometheus_client::metrics::counter::Counter;
use quick_cache::sync::Cache;

use super::{Denial, Principal};
use crate::{Error, Service};

/// The most signatures that a node caches: about a megabyte.
const MAX_SIGNATURES: usize = 16_384;

/// What a client sends to prove who it is.
pub enum Credential<'a> {
    /// A bearer token. Any key pair also works as the token `KEY:SECRET`.
    Token(&'a str),
    /// An access key and its secret, as user name and password.
    Password(String, String),
}

/// The state of authentication that all workers share.
#[derive(Debug)]
pub struct AuthState {
    /// Hashes of the key, signature and signed bytes of valid signatures.
    signatures: Cache<blake3::Hash, ()>,
    /// Counts the signatures that the node had to verify.
    pub signatures_verified: Counter,
    /// Counts the credentials that crossed a network unencrypted.
    pub plain_tokens: Counter,
}

impl Default for AuthState {
    fn default() -> Self {
        Self { signatures: Cache::new(MAX_SIGNATURES), signatures_verified: Counter::default(), plain_tokens: Counter::default() }
    }
}

impl AuthState {
    /// Checks that one of the keys has signed `signed`.
    fn verify(&self, keys: &[PublicKey], signed: &[u8], signature: Signature) -> Result<(), Invalid> {
        let name = |key: &PublicKey| blake3::hash(&[&key.0[..], &signature.0, signed].concat());
        if !keys.iter().any(|key| self.signatures.get(&name(key)).is_some()) {
            self.signatures_verified.inc();
            self.signatures.insert(name(keys.iter().find(|key| key.has_signed(signed, signature)).ok_or(Invalid::Garbled)?), ());
        }
        Ok(())
    }
}

impl Service {
    /// Finds out who sent a request. A wrong credential gives [`Principal::Rejected`] instead of an error, because the
    /// request may not need any.
    pub async fn authenticate(&self, credential: Option<Credential<'_>>, transport: Transport) -> Result<Principal, Error> {
        let principal = match credential {
            Some(Credential::Token(token)) => Some(self.of_token(token).await?),
            Some(Credential::Password(key, secret)) => self.of_password(&key, &secret).await?,
            None => None,
        };
        Ok(match principal {
            None => Principal::anonymous(transport.looks_local),
            Some(_) if self.settings.closed && !self.accepts_credentials_from(transport.plain_from) => Principal::Rejected(Denial::Plain),
            Some(principal) => principal,
        })
    }

    /// Checks a shared link to `blob`. An invalid link is an error, because its sender expects it to work.
    pub async fn authenticate_link(&self, blob: BlobId, share: Share) -> Result<Principal, Error> {
        let (keys, now) = self.driver.look(move |node, now| (node.issuer_keys(share.by), now.wall)).await?;
        keys.and_then(|keys| self.auth.verify(&keys, &Share::said(blob, share.until), share.sig)).map_err(Denial::Link)?;
        if now < share.end() { Ok(Principal::Link(blob)) } else { Err(Denial::Link(Invalid::Expired(share.end())).into()) }
    }

    /// Checks that a grant has not expired and was not revoked.
    pub async fn is_valid(&self, grant: Grant) -> Result<bool, Error> {
        Ok(self.driver.look(move |node, now| node.check_grant(&grant, now)).await?.is_ok())
    }

    async fn of_token(&self, token: &str) -> Result<Principal, Error> {
        let settings = &self.settings;
        if [Some(settings.admin_token.reveal()), settings.write_token.as_deref()].into_iter().flatten().any(|root| is_same(token, root)) {
            return Ok(Principal::Root);
        }
        // The node's own access key may contain a colon.
        let own = settings.key_pair.as_ref().and_then(|(key, _)| Some((key.as_str(), token.strip_prefix(key)?.strip_prefix(':')?)));
        if let Some((key, secret)) = own.or_else(|| token.split_once(':'))
            && let Some(principal) = self.of_password(key, secret).await?
        {
            return Ok(principal);
        }
        let Some(SignedGrant { grant, signature }) = SignedGrant::read(token) else { return Ok(self.rejected(Invalid::Garbled)) };
        let (keys, validity) = self.driver.look(move |node, now| (node.token_keys(&grant), node.check_grant(&grant, now))).await?;
        let checked = keys.and_then(|keys| self.auth.verify(&keys, &grant.said(), signature)).and(validity);
        Ok(self.of_grant(checked.map(|()| grant), Some(grant.issuer)))
    }

    /// Returns `None` for a user name that cannot be an access key, because that password may be meant for a proxy.
    async fn of_password(&self, key: &str, secret: &str) -> Result<Option<Principal>, Error> {
        Ok(match self.key_pair(key).await? {
            Some(known) if is_same(secret, &known.secret) => known.principal,
            None if key.parse::<GrantId>().is_err() => None,
            Some(_) | None => Some(self.rejected(Invalid::UnknownPair)),
        })
    }

    /// The principal of a checked grant. `signer` is the node that signed it; no node signs a key pair.
    pub(super) fn of_grant(&self, checked: Result<Grant, Invalid>, signer: Option<NodeId>) -> Principal {
        let identity = self.store.identity();
        let is_trusted =
            signer == Some(identity.id) || identity.node_credentials.and_then(|node_credentials| node_credentials.owner_key()).is_none();
        checked.map_or_else(|why| self.rejected(why), |grant| Principal::Granted { grant, is_trusted })
    }

    fn rejected(&self, why: Invalid) -> Principal {
        Principal::Rejected(if self.settings.closed { Denial::Token(why) } else { Denial::WriteToken { wrong: true } })
    }

    /// Whether the node accepts a credential that came unencrypted from that address. Warns about the first such one.
    fn accepts_credentials_from(&self, plain_from: Option<IpAddr>) -> bool {
        let Some(from) = plain_from else { return true };
        if self.auth.plain_tokens.inc() == 0 {
            tracing::warn!(%from, "a client sent its token unencrypted over plain HTTP; configure a TLS certificate \
             for this node and use https://");
        }
        self.settings.plain_tokens || is_private(from)
    }
}

/// Compares two secrets in constant time. Comparing their hashes also hides their lengths.
fn is_same(given: &str, secret: &str) -> bool {
    blake3::hash(given.as_bytes()) == blake3::hash(secret.as_bytes())
}
