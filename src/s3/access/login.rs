//! Finds out who has sent a request, and reports that to the pools, the log and the limit on failed
//! logins.
//!
//! The `s3s` crate verifies signatures, and calls back only if a signature is right. So a wrong one
//! is detected afterwards, by the error code in the response.

use gossip_cdn_protocol::model::grant::Invalid;
use gossip_cdn_server::pool::Client;
use gossip_cdn_server::request::authorization::credential;
use gossip_cdn_server::request::{hold, identify, note, sender_of};
use gossip_cdn_server::transport::Transport;
use gossip_cdn_service::auth::{DEMO_KEY, DEMO_SECRET, Denial, Principal, is_temporary_id};
use s3s::auth::SecretKey;

use super::sigv2::SESSION_TOKEN;
use super::{AccessCheck, Credential};
use crate::errors::{ApiError, api_error};
use crate::request::Request;
use crate::{Operation, validation};

/// The sender of a request.
pub(crate) struct Login {
    pub(crate) principal: Principal,
    /// Whether the sender has signed with a secret key. The key of an open node is not secret.
    pub(super) is_proven: bool,
}

/// Verifies an access key that was sent as `ID:SECRET`, as in the native API, instead of a
/// signature. Returns its principal, or `None` if the request has no such key.
///
/// This exists for web pages, which cannot sign because browsers offer no cryptography over plain
/// HTTP.
pub(crate) async fn authenticate_plain_key(
    request: &Request,
) -> Result<Option<Principal>, ApiError> {
    let service = &request.service;
    let Some(key) = credential(request.http.headers()) else {
        return Ok(None);
    };
    // An open node has no access keys, so there is nothing to verify.
    if !service.settings.is_locked {
        return Ok(Some(service.anonymous()));
    }

    let (id, secret) = key.split_once(':').unwrap_or(("", &key));
    let sender = sender_of(&request.http);
    let plain_from = Transport::of(&request.http).plain_from;
    let principal = service.authenticate(id, secret, sender, plain_from).await?;
    if principal.is_rejected() {
        note(&request.http, |details| {
            details.rejected_key = service.loggable_id(id);
        });
    }
    Ok(Some(principal))
}

impl AccessCheck {
    /// Returns the secret of the access key with which the request claims to be signed, and
    /// remembers the key. Fails if the key is invalid. At a locked node, an unknown id also counts
    /// as a failed login.
    pub(crate) async fn secret_of(&self, key_id: &str) -> Result<SecretKey, ApiError> {
        let service = &self.request.service;
        let is_temporary = is_temporary_id(key_id);
        // The service finds a temporary key by its id and its session token together.
        let full_id = match self.session_token() {
            Some(token) if is_temporary => format!("{key_id}/{token}"),
            Some(_) | None => key_id.to_owned(),
        };
        match service.find_key(&full_id).await? {
            Ok(key) => {
                self.key_id.get_or_init(|| full_id);
                Ok(self.named_key.get_or_init(|| key).secret.reveal().into())
            }
            Err(reason) => {
                let http = &self.request.http;
                note(http, |details| {
                    details.rejected_key = service.loggable_id(key_id);
                });
                // No key was found, so this is no guess at the secret of a particular one.
                let guessed_key = None;
                Box::pin(service.on_invalid(reason, sender_of(http), guessed_key)).await;
                if is_temporary {
                    return Err(invalid_token_error(reason));
                }
                Err(invalid_key_error(&self.request, reason))
            }
        }
    }

    /// Returns the session token of a temporary key: from a form, or else from the query of a
    /// presigned URL, or else from a header.
    fn session_token(&self) -> Option<&str> {
        if let Some(token) = self.form_token.get() {
            return Some(token.as_str());
        }
        for (name, value) in &self.request.parameters {
            if name.eq_ignore_ascii_case(SESSION_TOKEN) {
                return Some(value.as_str());
            }
        }
        self.request.header(SESSION_TOKEN)
    }

    /// Identifies the sender of a request whose signature is right or absent.
    ///
    /// The request must also have an allowed origin and host name, unless its signature proves the
    /// sender. That holds only on a locked node, because an open one accepts a well-known demo key.
    pub(crate) fn log_in(
        &self,
        credential: Credential<'_>,
        operation: &str,
    ) -> Result<Login, ApiError> {
        let request = &self.request;
        let principal = match credential {
            Credential::Signature => self.named_key.get().map(|key| key.principal.clone()),
            Credential::PlainKey(principal) => Some(principal.clone()),
            Credential::Absent => None,
        };
        let is_signed = matches!(credential, Credential::Signature) && principal.is_some();
        let principal = principal.unwrap_or_else(|| request.service.anonymous());

        admit_sender(request, &principal, operation)?;
        validation::check_operation(request, operation, is_signed)?;
        let is_proven = is_signed && request.service.settings.is_locked;
        if !is_proven {
            check_host_and_origin(request)?;
        }
        Ok(Login {
            principal,
            is_proven,
        })
    }

    /// Throttles guesses at secrets, after a request has failed with `error_code`. Counts the
    /// request as a failed login if its signature was wrong.
    ///
    /// Fails if the sender has made too many guesses at its access key. That error must replace the
    /// original one, which would reveal whether the signature was right.
    pub(crate) async fn check_failed_login(
        &self,
        error_code: Option<&str>,
    ) -> Result<(), ApiError> {
        let Some(named_key) = self.named_key.get() else {
            return Ok(());
        };
        // A request whose key was accepted is charged to that key, and has failed for another
        // reason.
        let is_unproven = matches!(self.request.client(), Client::Address(_) | Client::Node(_));
        if !is_unproven {
            return Ok(());
        }

        let service = &self.request.service;
        let sender = sender_of(&self.request.http);
        let (_, key_id) = service.identify(&named_key.principal, sender.address);
        note(&self.request.http, |details| details.rejected_key = key_id);

        // A key is guessable if a person has chosen its secret.
        let guessable_key = named_key.principal.guessable_key();
        if let Some(key) = guessable_key {
            service.auth.throttle.admit(sender, key).await?;
        }
        if error_code == Some("SignatureDoesNotMatch") {
            service
                .on_invalid(Invalid::Unknown, sender, guessable_key)
                .await;
        }
        Ok(())
    }
}

/// Returns the error for an access key id that the node does not accept.
fn invalid_key_error(request: &Request, reason: Invalid) -> ApiError {
    if !request.service.settings.is_locked {
        return api_error!(
            InvalidAccessKeyId,
            "This node is open and has no keys of its own. Sign with the access key id {DEMO_KEY} \
             and the secret {DEMO_SECRET}."
        );
    }
    let message = match reason {
        Invalid::Revoked => "This key was revoked. Ask for a new one.",
        Invalid::Expired(_) | Invalid::Exposed => "This key is no longer valid. Ask for a new one.",
        Invalid::Unknown | Invalid::Foreign => {
            "This node does not know that access key id. Check that the key is for this network."
        }
    };
    api_error!(InvalidAccessKeyId, "{message}")
}

/// Returns the error for a temporary key that the node does not accept. After `ExpiredToken`, SDKs
/// fetch a new key.
fn invalid_token_error(reason: Invalid) -> ApiError {
    match reason {
        Invalid::Unknown | Invalid::Foreign => api_error!(
            InvalidToken,
            "The session token of this temporary key is missing or wrong."
        ),
        Invalid::Expired(_) | Invalid::Revoked | Invalid::Exposed => api_error!(
            ExpiredToken,
            "This temporary key has expired, or its source has ended. Get a new one."
        ),
    }
}

/// Records the sender and the operation for the log and the metrics, and charges the request to the
/// sender's share of the pools.
fn admit_sender(request: &Request, principal: &Principal, operation: &str) -> Result<(), ApiError> {
    let service = &request.service;
    let sender = sender_of(&request.http);
    // Refuse a sender that has made too many guesses at this key's secret, even if it is right now.
    if let Some(key) = principal.guessable_key()
        && service.auth.throttle.blocks(sender, key)
    {
        // `check_failed_login` then treats this request exactly like one with a wrong signature.
        return Err(Denial::Throttled.into());
    }

    let (mut client, key_id) = service.identify(principal, sender.address);
    // Presigned URLs and forms are handed to other people, so they count as the key's shared links.
    if let Client::Key(number) = client
        && request.header("authorization").is_none()
    {
        client = Client::Links(number);
    }
    identify(&request.http, client, key_id);
    note(&request.http, |details| {
        details.operation = Some(operation.to_owned());
        if let Some(supported) = Operation::named(operation) {
            details.kind.operation = supported.name;
        }
    });

    hold(&request.http, service.pools.admit_request(client)?);
    Ok(())
}

/// Checks the `Host` and `Origin` headers, against DNS rebinding and cross-site request forgery. A
/// locked node skips the host name, because an attacker's page has no access key, and no policy
/// trusts its address under such a name.
fn check_host_and_origin(request: &Request) -> Result<(), ApiError> {
    let guards = &request.guards;
    let head = request.http.head();
    let denied = |problem| api_error!(AccessDenied, "{problem}");

    let is_bucket_host = request
        .header("host")
        .is_some_and(|host| guards.hosts.subdomain(host).is_some());
    if !is_bucket_host && !request.service.settings.is_locked {
        guards.hosts.check(head).map_err(denied)?;
    }
    guards.origins.check(head).map_err(denied)
}
