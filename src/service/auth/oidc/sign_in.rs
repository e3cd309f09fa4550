//! The sign-in of a person at the console: the authorization code flow of OpenID Connect, with PKCE
//! (RFC 7636).
//!
//! 1. No node stores a sign-in. Its `state`, `nonce` and verifier travel in an encrypted cookie, so
//!    any node can finish it, and no other browser can.
//! 2. The `state` is bound to one provider, and the code goes only to that one. So a provider
//!    cannot get the code of another.
//! 3. The node also asks UserInfo, because a provider may leave claims out of the ID token.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use gossip_cdn_platform::clock;
use gossip_cdn_platform::http::{Fetch, is_confidential};
use gossip_cdn_protocol::WallTime;
use gossip_cdn_protocol::model::grant::NEVER;
use gossip_cdn_protocol::model::grant::identity::Provider;
use gossip_cdn_protocol::model::grant::identity::jwt::{Jwt, JwtError, claims_of};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use sha2::{Digest as _, Sha256};

use super::admit;
use super::directory::{Published, fetch_json, unreachable};
use crate::auth::temporary::{MAX_SECONDS, Source};
use crate::auth::{TemporaryKey, TemporaryRequest};
use crate::readiness::joining::Duty;
use crate::{Error, Service};

/// How many seconds a person has for a sign-in.
pub const SIGN_IN_SECONDS: u64 = 600;
/// What the cookie is sealed for. It differs from the id of every temporary key.
const PURPOSE: &str = "sign-in";
/// The scopes that a sign-in asks for by default, if the provider has them.
const USUAL_SCOPES: [&str; 3] = ["profile", "email", "groups"];

/// A sign-in that has begun.
pub struct SignInStart {
    /// Where the browser must go.
    pub url: String,
    /// What the browser must bring back.
    pub cookie: String,
}

/// The contents of the cookie.
#[derive(Serialize, Deserialize)]
struct Pending {
    provider: String,
    redirect_uri: String,
    state: String,
    nonce: String,
    verifier: String,
    until: WallTime,
}

#[derive(Deserialize)]
struct TokenResponse {
    id_token: String,
    access_token: String,
}

impl Service {
    /// Returns the names of the providers at which people can sign in: those that have a client id
    /// for the console.
    pub fn sign_in_providers(&self) -> Result<Vec<String>, Error> {
        let identities = self.identities()?;
        let mut names = Vec::new();
        for name in identities.providers.keys() {
            let provider = self.provider(&identities, name)?;
            if provider.is_some_and(|provider| provider.client_id.is_some()) {
                names.push(name.clone());
            }
        }
        Ok(names)
    }

    /// Begins a sign-in at the provider `name`. Returns the URL of its sign-in page, and the cookie
    /// that describes the sign-in. The provider will send the browser back to `redirect_uri`.
    pub async fn begin_sign_in(
        &self,
        name: &str,
        redirect_uri: &str,
    ) -> Result<SignInStart, Error> {
        let (provider, client_id) = self.provider_and_client_id(name)?;
        let published = self.auth.directory.published(name, &provider).await?;
        let endpoint = &published.authorization_endpoint;
        if !is_confidential(endpoint) {
            return Err(unreachable(name, "it has no page for signing in by HTTPS"));
        }

        let pending = Pending {
            provider: name.to_owned(),
            redirect_uri: redirect_uri.to_owned(),
            state: random_text()?,
            nonce: random_text()?,
            verifier: random_text()?,
            until: self.expiry(SIGN_IN_SECONDS)?,
        };
        let challenge = URL_SAFE_NO_PAD.encode(Sha256::digest(&pending.verifier));
        let query = form(&[
            ("response_type", "code"),
            ("client_id", &client_id),
            ("redirect_uri", redirect_uri),
            ("scope", &scopes_of(&provider, &published)),
            ("state", &pending.state),
            ("nonce", &pending.nonce),
            ("code_challenge", &challenge),
            ("code_challenge_method", "S256"),
        ]);
        let separator = if endpoint.contains('?') { '&' } else { '?' };
        let (cookie, _sealing_key) = self.seal(PURPOSE, &pending).await?;
        Ok(SignInStart {
            url: format!("{endpoint}{separator}{query}"),
            cookie,
        })
    }

    /// Finishes the sign-in that `cookie` describes, with what the provider has given the browser.
    /// `issuer` is the parameter `iss` of RFC 9207. Returns the key of the person's session, and
    /// their name.
    pub async fn finish_sign_in(
        &self,
        cookie: &str,
        state: &str,
        code: &str,
        issuer: Option<&str>,
    ) -> Result<(TemporaryKey, String), Error> {
        self.require_locked()?;
        let expired_or_foreign = || {
            let why = "This sign-in has expired, or was begun in another browser. Sign in again.";
            Error::Forbidden("sign-in", why.to_owned())
        };
        let opened = self.unseal(PURPOSE, cookie).await?;
        let (pending, _sealing_key): (Pending, _) = opened.map_err(|_| expired_or_foreign())?;
        let name = &pending.provider;
        let (provider, client_id) = self.provider_and_client_id(name)?;
        if pending.state != state || self.now() >= pending.until {
            return Err(expired_or_foreign());
        }
        if issuer.is_some_and(|issuer| issuer != provider.issuer) {
            let why = format!(
                "This sign-in has come back from another issuer than that of the provider {name}. \
                 Sign in again, or ask an admin to check the provider's issuer."
            );
            return Err(Error::Forbidden("sign-in", why));
        }

        let published = self.auth.directory.published(name, &provider).await?;
        let refused = |why: String| {
            let why = format!("{name} has not confirmed this sign-in: {why}. Sign in again.");
            Error::Forbidden("sign-in", why)
        };
        let redeemed = redeem(&provider, &client_id, &published, &pending, code).await;
        let tokens = redeemed.map_err(refused)?;
        let jwt = Jwt::parse(&tokens.id_token)?;
        let payload = self.verify_jwt(&jwt, name, &provider, &client_id).await?;
        // `azp`, the authorized party, is the client to which the token was issued.
        if payload.get("azp").is_some_and(|party| *party != *client_id) {
            return Err(JwtError::Audience.into());
        }
        let nonce = payload.get("nonce").and_then(Value::as_str);
        if nonce != Some(pending.nonce.as_str()) {
            let why = "The identity token does not have the nonce of this sign-in. Sign in again.";
            return Err(Error::Invalid("bad-token", why.to_owned()));
        }

        let mut claims = claims_of(&payload);
        if let Some(url) = &published.userinfo_endpoint {
            let request = Fetch {
                authorization: Some(format!("Bearer {}", tokens.access_token)),
                ..Fetch::get(url)
            };
            let info: Map<String, Value> = fetch_json(&provider, request).await.map_err(refused)?;
            if info.get("sub") != payload.get("sub") {
                return Err(refused("its UserInfo is about somebody else".to_owned()));
            }
            claims.extend(claims_of(&info));
        }

        let only_role = None; // A person gets all roles that admit them.
        let subject = admit(&*self.identities()?, name, claims, only_role)?;
        let person = subject.name.clone();
        let request = TemporaryRequest {
            seconds: Some(MAX_SECONDS),
            policy: None,
        };
        let parent_secret = None;
        let issuing = self.issue_temporary(Source::Person(subject), parent_secret, request, NEVER);
        Ok((issuing.await?, person))
    }

    /// Returns the settings of the provider `name`, and the client id that the console has there.
    /// Fails if it has none, or if this node does not serve clients yet.
    fn provider_and_client_id(&self, name: &str) -> Result<(Provider, String), Error> {
        self.settings.joining.check(Duty::Clients)?;
        if let Some(provider) = self.provider(&*self.identities()?, name)?
            && let Some(client_id) = provider.client_id.clone()
        {
            return Ok((provider, client_id));
        }
        let why = "There is no such provider with a client_id.";
        Err(Error::NotFound("no-provider", why.to_owned()))
    }
}

/// Exchanges the code of a sign-in for its tokens, by a POST to the provider's token endpoint.
///
/// If the provider lists Basic authentication or no method at all, the client's secret is first
/// sent that way. The other way is to send the secret in the form.
async fn redeem(
    provider: &Provider,
    client_id: &str,
    published: &Published,
    pending: &Pending,
    code: &str,
) -> Result<TokenResponse, String> {
    let mut fields = vec![
        ("grant_type", "authorization_code"),
        ("code", code),
        ("redirect_uri", &pending.redirect_uri),
        ("code_verifier", &pending.verifier),
    ];
    let methods = &published.token_endpoint_auth_methods_supported;
    let supports = |method: &str| methods.iter().any(|it| it == method);
    if let Some(secret) = &provider.secret
        && (methods.is_empty() || supports("client_secret_basic"))
    {
        // RFC 6749, section 2.3.1: the id and the secret are encoded like the fields of a form. So
        // encode `ID=SECRET`, and turn that into `ID:SECRET`.
        let pair = form(&[(client_id, secret.reveal())]).replacen('=', ":", 1);
        let mut request = Fetch::get(&published.token_endpoint);
        request.authorization = Some(format!("Basic {}", STANDARD.encode(pair)));
        request.form = Some(form(&fields));
        let tokens = fetch_json(provider, request).await;
        // After a failure, try the form too: the client may be registered for only that method, and
        // LemonLDAP::NG 2.16 does not decode the header.
        if tokens.is_ok() || !supports("client_secret_post") {
            return tokens;
        }
    }

    fields.push(("client_id", client_id));
    if let Some(secret) = &provider.secret {
        fields.push(("client_secret", secret.reveal()));
    }
    let mut request = Fetch::get(&published.token_endpoint);
    request.form = Some(form(&fields));
    fetch_json(provider, request).await
}

/// Returns the scopes that a sign-in asks for, separated by spaces. `openid` is always the first.
/// The others are the configured ones, or else the [`USUAL_SCOPES`] that the provider supports.
fn scopes_of(provider: &Provider, published: &Published) -> String {
    let mut scopes = provider.scopes.clone().unwrap_or_else(|| {
        let mut supported = published.scopes_supported.clone();
        supported.retain(|scope| USUAL_SCOPES.contains(&scope.as_str()));
        supported
    });
    scopes.retain(|scope| scope != "openid");
    scopes.insert(0, "openid".to_owned());
    scopes.join(" ")
}

fn form(fields: &[(&str, &str)]) -> String {
    let mut serializer = form_urlencoded::Serializer::new(String::new());
    serializer.extend_pairs(fields).finish()
}

fn random_text() -> Result<String, Error> {
    let bytes: [u8; 32] = clock::entropy().map_err(Error::internal)?;
    Ok(URL_SAFE_NO_PAD.encode(bytes))
}
