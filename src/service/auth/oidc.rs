//! OpenID Connect: turns the token of an identity provider into a key with roles (proposal 0088).
//!
//! 1. A token counts only for a configured provider, by its exact issuer and its audience.
//! 2. Its subject gets the role that it asks for, or else all roles that admit it.
//! 3. No token is ever logged or stored.
//!
//! `directory` fetches and keeps what providers publish, and `sign_in` is the console's code flow.

mod directory;
mod sign_in;

use std::net::IpAddr;

use gossip_cdn_protocol::model::grant::NEVER;
use gossip_cdn_protocol::model::grant::identity::jwt::{Jwt, JwtError, claims_of};
use gossip_cdn_protocol::model::grant::identity::{Identities, Provider, Subject};
use gossip_cdn_protocol::model::grant::policy::{Claim, Claims};
use serde_json::{Map, Value};

pub(super) use self::directory::Directory;
pub use self::sign_in::{SIGN_IN_SECONDS, SignInStart};
use super::temporary::Source;
use super::{Denial, TemporaryKey, TemporaryRequest};
use crate::readiness::joining::Duty;
use crate::{Error, Service};

/// How many bytes of claims a session carries. Its token must fit into a header or a URL.
const CLAIM_BUDGET: usize = 2048;
/// The most claims of a subject, and the longest subject (OpenID Connect Core, section 2).
const MAX_CLAIMS: usize = 100;
const MAX_SUBJECT: usize = 255;
/// The claims that describe a token, and not its subject.
const CLAIMS_ABOUT_TOKEN: [&str; 8] = [
    "at_hash", "c_hash", "s_hash", "exp", "iat", "jti", "nbf", "nonce",
];

impl From<JwtError> for Error {
    fn from(error: JwtError) -> Self {
        let code = if error == JwtError::Expired {
            "token-expired"
        } else {
            "bad-token"
        };
        Self::Invalid(code, format!("The identity token {error}."))
    }
}

impl Service {
    /// Issues a temporary key for the subject of a provider's `token`, and returns the key and the
    /// subject. If `role` is given, the key has only that role. Otherwise it has all roles that
    /// admit the subject.
    ///
    /// `plain_from` is the client's address if the token has crossed a network unencrypted.
    pub async fn assume_role(
        &self,
        token: &str,
        role: Option<&str>,
        request: TemporaryRequest<'_>,
        plain_from: Option<IpAddr>,
    ) -> Result<(TemporaryKey, Subject), Error> {
        self.require_locked()?;
        self.settings.joining.check(Duty::Clients)?;
        if !self.accepts_secrets_from(plain_from) {
            return Err(Denial::Plain.into());
        }
        // Clients send the last line break of their token's file.
        let jwt = Jwt::parse(token.trim())?;
        let identities = self.identities()?;
        let wanted_role = role.and_then(|role| identities.roles.get(role));

        // Find the provider that the token is meant for. Two providers may have one issuer, so the
        // audience must match too.
        for name in identities.providers.keys() {
            if wanted_role.is_none_or(|role| role.provider == *name)
                && let Some(provider) = self.provider(&identities, name)?
                && let Some(audience) = provider.audience()
                && jwt.is_addressed(&provider.issuer, audience)
            {
                let payload = self.verify_jwt(&jwt, name, &provider, audience).await?;
                let subject = admit(&identities, name, claims_of(&payload), role)?;
                let source = Source::Workload(subject.clone());
                // No key stands behind the new one, so only `request` limits its lifetime.
                let parent_secret = None;
                let key = self
                    .issue_temporary(source, parent_secret, request, NEVER)
                    .await?;
                return Ok((key, subject));
            }
        }
        Err(JwtError::Audience.into())
    }

    /// Verifies a token of the provider `name`, and returns its payload.
    async fn verify_jwt(
        &self,
        jwt: &Jwt<'_>,
        name: &str,
        provider: &Provider,
        audience: &str,
    ) -> Result<Map<String, Value>, Error> {
        let directory = &self.auth.directory;
        let keys = directory.keys(name, provider).await?;
        let mut verdict = jwt.verify(&keys, &provider.issuer, audience, self.now());
        if verdict == Err(JwtError::Signature) {
            // The provider may have a new key.
            let keys = directory.newer_keys(name, provider).await?;
            verdict = jwt.verify(&keys, &provider.issuer, audience, self.now());
        }
        Ok(verdict?.clone())
    }
}

/// Returns the subject that has these `claims` at `provider`, with the roles that admit it. If a
/// role is `wanted`, no other role is considered.
///
/// Fails if the subject gets no role. That error shows the claims, because an admin needs them to
/// set up a role.
fn admit(
    identities: &Identities,
    provider: &str,
    mut claims: Claims,
    wanted: Option<&str>,
) -> Result<Subject, Error> {
    claims.retain(|name, _| !CLAIMS_ABOUT_TOKEN.contains(&name.as_str()));
    let subject = claims.get("sub").and_then(Claim::text).unwrap_or_default();
    let name_bytes: usize = claims.keys().map(String::len).sum();
    if subject.len() > MAX_SUBJECT || claims.len() > MAX_CLAIMS || name_bytes > CLAIM_BUDGET {
        let why = "The identity token has too many claims, or too long a subject.";
        return Err(Error::Invalid("bad-token", why.to_owned()));
    }

    let mut admitted = Subject {
        name: format!("{provider}:{subject}"),
        roles: Default::default(),
        claims: Claims::new(),
    };
    for (name, role) in &identities.roles {
        if role.admits(provider, &claims) && wanted.is_none_or(|wanted| wanted == name) {
            admitted.roles.insert(name.clone(), role.id);
        }
    }
    if admitted.roles.is_empty() {
        let shown = serde_json::to_string(&claims).map_err(Error::internal)?;
        // The spaces let a page break its lines between the claims.
        let shown = shown.replace(",\"", ", \"");
        let role = wanted.map_or("no role".to_owned(), |name| format!("no role named {name}"));
        return Err(Error::Forbidden(
            "no-role",
            format!(
                "The provider {provider} knows you, but {role} admits you. Show your claims to an \
                 admin: {shown}"
            ),
        ));
    }
    admitted.claims = omit_largest_claims(claims);
    Ok(admitted)
}

/// Returns `claims` with as many of the smallest values as fit into [`CLAIM_BUDGET`]. The others
/// become [`Claim::Omitted`]: a condition on one of those never allows, and always denies.
fn omit_largest_claims(mut claims: Claims) -> Claims {
    let size = |claim: &Claim| serde_json::to_vec(claim).map_or(usize::MAX, |json| json.len());
    let mut by_size = Vec::from_iter(claims.values_mut());
    by_size.sort_by_cached_key(|claim| size(claim));
    let mut bytes_left = CLAIM_BUDGET;
    for claim in by_size {
        match bytes_left.checked_sub(size(claim)) {
            Some(left) => bytes_left = left,
            None => *claim = Claim::Omitted,
        }
    }
    claims
}
