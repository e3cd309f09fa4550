//! What a client shows, and whether it holds: a token, a key pair, or a shared link.
//!
//! The node checks a signature once. It asks the core about the rest at every request, so a revocation acts at once.

use std::collections::HashSet;
use std::sync::{Mutex, PoisonError};

use actix_web::HttpRequest;
use actix_web::http::header::{self, HeaderMap};
use actix_web::web::Query;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use gossip_cdn_protocol::grant::{Grant, GrantId, Invalid, Right, Share, SignedGrant};
use gossip_cdn_protocol::signing::Signature;
use gossip_cdn_protocol::{BlobId, NodeId, PublicKey};
use prometheus_client::metrics::counter::Counter;

use super::{Denial, Pass, Signer};
use crate::http::{Context, Settings};
use gossip_cdn_runtime::driver::Stopped;

/// Most signatures that a node remembers: about a megabyte. It then begins anew.
const MAX_REMEMBERED: usize = 16_384;

/// The content of `Authorization`.
pub(super) enum Credentials<'a> {
    Bearer(&'a str),
    /// An access key and its secret, as user and password of HTTP Basic (RFC 7617).
    Pair(String, String),
}

impl<'a> Credentials<'a> {
    /// Reads the header. Other schemes are no credentials here, because they may be meant for a proxy.
    pub(super) fn of(headers: &'a HeaderMap) -> Option<Self> {
        let (scheme, shown) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
        if scheme.eq_ignore_ascii_case("bearer") {
            return Some(Self::Bearer(shown.trim()));
        }
        let pair = STANDARD.decode(shown.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
        let (key, secret) = str::from_utf8(&pair).ok()?.split_once(':')?;
        Some(Self::Pair(key.to_owned(), secret.to_owned()))
    }

    /// Whether they are the admin token or the write token.
    pub(super) fn are_root(&self, settings: &Settings) -> bool {
        self.are(Some(settings.admin_token.reveal())) || self.are(settings.write_token.as_deref())
    }

    /// Whether they are the node's own key pair: as user and password, or as the token `KEY:SECRET`.
    pub(super) fn are_pair_of(&self, settings: &Settings) -> bool {
        settings.key_pair.as_ref().is_some_and(|(key, secret)| match self {
            Self::Bearer(shown) => is_same(shown, &format!("{key}:{secret}")),
            Self::Pair(user, password) => user == key && is_same(password, secret),
        })
    }

    /// Whether they are that token.
    fn are(&self, write_token: Option<&str>) -> bool {
        matches!((self, write_token), (Self::Bearer(shown), Some(token)) if is_same(shown, token))
    }

    /// Finds out what they prove. An unknown user proves nothing, because the password may be meant for a proxy.
    pub(super) async fn check(self, context: &Context) -> Result<Option<Pass>, Stopped> {
        // No node signs a key pair, so its issuer proves nothing.
        let is_signed = matches!(self, Self::Bearer(_));
        let grant = match self {
            _ if self.are_root(&context.settings) => return Ok(Some(Pass::WriteToken)),
            _ if self.are_pair_of(&context.settings) => return Ok(Signer::of_own_pair(context).await?.and_then(|signer| signer.pass)),
            Self::Bearer(text) => check_token(context, text).await?,
            Self::Pair(user, secret) => match user.parse() {
                Ok(id) => check_pair(context, id, secret).await?,
                Err(_) => return Ok(None),
            },
        };
        Ok(Some(match grant {
            Ok(grant) => {
                let admin_elsewhere = grant.rights.allow(Right::Admin) && !takes_admin(context, is_signed.then_some(grant.issuer));
                Pass::Granted { grant, admin_elsewhere }
            }
            Err(invalid) => Pass::Denied(Denial::Token(invalid)),
        }))
    }
}

/// Whether this node takes the admin right from a grant with that signer.
fn takes_admin(context: &Context, signer: Option<NodeId>) -> bool {
    let identity = context.store.identity();
    signer == Some(identity.id) || identity.papers.and_then(|papers| papers.owner_key()).is_none()
}

/// Compares hashes of equal length, which blake3 does in constant time. So the time tells neither a secret nor its length.
fn is_same(shown: &str, secret: &str) -> bool {
    blake3::hash(shown.as_bytes()) == blake3::hash(secret.as_bytes())
}

async fn check_token(context: &Context, text: &str) -> Result<Result<Grant, Invalid>, Stopped> {
    let Some(SignedGrant { grant, signature }) = SignedGrant::read(text) else { return Ok(Err(Invalid::Garbled)) };
    let (keys, holds) = context.driver.look(move |node, now| (node.token_keys(&grant), node.check_grant(&grant, now))).await?;
    Ok(keys.and_then(|keys| context.signatures.check(&keys, &grant.said(), signature)).and(holds).map(|()| grant))
}

async fn check_pair(context: &Context, id: GrantId, secret: String) -> Result<Result<Grant, Invalid>, Stopped> {
    let checked = context.driver.look(move |node, now| {
        let entry = node.ledger().entry(id).filter(|entry| entry.pair.as_ref().is_some_and(|pair| is_same(&secret, &pair.secret)));
        let grant = entry.ok_or(Invalid::UnknownPair)?.grant;
        node.check_grant(&grant, now).map(|()| grant)
    });
    checked.await
}

/// The share in the query of a link; `None` if the query names no end.
pub(in crate::http) fn share_of(request: &HttpRequest) -> Result<Option<Share>, Denial> {
    let query = request.query_string();
    let read = || Query::from_query(query).map(Query::into_inner).map_err(|_| Denial::Link(Invalid::Garbled));
    query.split('&').any(|pair| pair.starts_with("until=")).then(read).transpose()
}

/// Checks that a share opens that blob now.
pub(super) async fn check_share(context: &Context, blob: BlobId, share: Share) -> Result<Result<(), Invalid>, Stopped> {
    let (keys, now) = context.driver.look(move |node, now| (node.issuer_keys(share.by), now.wall)).await?;
    let signed = keys.and_then(|keys| context.signatures.check(&keys, &Share::said(blob, share.until), share.sig));
    Ok(signed.and(if now < share.end() { Ok(()) } else { Err(Invalid::Expired(share.end())) }))
}

/// The signatures that this node has found right.
#[derive(Debug, Default)]
pub(in crate::http) struct Signatures {
    /// Hashes of key, signature and signed bytes; at most [`MAX_REMEMBERED`].
    right: Mutex<HashSet<blake3::Hash>>,
    /// How many signatures the node had to verify.
    pub(in crate::http) verified: Counter,
}

impl Signatures {
    /// Checks that one of the keys has signed `said`.
    fn check(&self, keys: &[PublicKey], said: &[u8], signature: Signature) -> Result<(), Invalid> {
        let name = |key: &PublicKey| blake3::hash(&[&key.0[..], &signature.0, said].concat());
        let lock = || self.right.lock().unwrap_or_else(PoisonError::into_inner);
        if keys.iter().map(name).any(|name| lock().contains(&name)) {
            return Ok(());
        }
        self.verified.inc();
        let key = keys.iter().find(|key| key.has_signed(said, signature)).ok_or(Invalid::Garbled)?;
        let mut right = lock();
        if right.len() == MAX_REMEMBERED {
            right.clear();
        }
        right.insert(name(key));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use actix_web::http::header::HeaderValue;

    use super::*;

    #[test]
    fn only_the_token_as_a_bearer_is_taken() {
        let shown = |value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::AUTHORIZATION, HeaderValue::from_str(value).unwrap());
            Credentials::of(&headers).is_some_and(|shown| shown.are(Some("secret")))
        };
        assert!(shown("Bearer secret") && shown("bearer  secret"));
        for other in ["", "Bearer", "Bearer ", "Bearer secre", "Bearer secret2", "Basic secret", "secret"] {
            assert!(!shown(other), "{other}");
        }
        assert!(Credentials::of(&HeaderMap::new()).is_none());
    }
}
