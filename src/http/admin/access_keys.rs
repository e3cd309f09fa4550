//! The routes that issue, list and revoke access keys, begin and end sessions, and tell a client
//! which key it uses.

pub(crate) mod audit;

use actix_web::web::{Data, Path, Query};
use actix_web::{HttpRequest, HttpResponse, delete, get, post};
use gossip_cdn_protocol::WallTime;
use gossip_cdn_protocol::model::grant::ledger::LedgerEntry;
use gossip_cdn_protocol::model::grant::scope::KeyScope;
use gossip_cdn_protocol::model::grant::{Invalid, IssuedKey, NEVER};
use gossip_cdn_schema::access::{
    AccessKeyRequest, AccessKeyResponse, AccessKeysResponse, CallerKind, CallerResponse, KeyState,
    SessionResponse,
};
use gossip_cdn_schema::time::{parse_rfc3339, rfc3339};
use gossip_cdn_server::guard::host_name;
use gossip_cdn_server::request::{Action, note};
use gossip_cdn_service::auth::{ChosenKey, Identity, KeyRequest, SessionKey};
use gossip_cdn_service::{Error, Service};
use serde::Deserialize;

use crate::DryRunQuery;
use crate::auth::may::{AnyKey, MayManageAccess};
use crate::body::JsonBody;
use crate::errors::HttpError;
use crate::{NO_STORE, auth, uncached_json};

/// The default length of a session: one day.
const DEFAULT_SESSION_SECONDS: u64 = 24 * 3600;
/// For how long a rotated key works by default: one day.
const DEFAULT_OVERLAP_SECONDS: u64 = 24 * 3600;

/// How to rotate a key.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct RotationQuery {
    /// For how many seconds the old key still works: a day by default.
    overlap: Option<u64>,
}

/// The session to begin.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct SessionQuery {
    /// For how many seconds the session lasts: a day by default, and a week at most.
    seconds: Option<u64>,
}

/// Issues an access key that is valid on every node of this node's owner.
#[utoipa::path(
    tag = "access",
    params(DryRunQuery),
    request_body = AccessKeyRequest,
    responses(
        (status = 201, description = "The new key, with its secret", body = AccessKeyResponse),
        (status = 204, description = "In a dry run: the key can be issued once its policies exist"),
        (
            status = 400,
            description = "A permission, the validity period or the name is not valid",
            content_type = "application/problem+json",
        ),
        (
            status = 409,
            description = "The node is open, the id is taken, or there are too many keys",
            content_type = "application/problem+json",
        ),
    ),
)]
#[post("/-/keys")]
pub(crate) async fn issue(
    _may: MayManageAccess,
    request: HttpRequest,
    query: Query<DryRunQuery>,
    body: JsonBody<AccessKeyRequest>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let AccessKeyRequest {
        name,
        may,
        policies,
        seconds,
        until,
        id,
        secret,
        bytes,
    } = body.0;
    let until = expiry_of(&service, seconds, until.as_deref())?;
    let chosen = match (id, secret) {
        (Some(id), Some(secret)) => Some(ChosenKey {
            id,
            secret,
            may_replace: false,
        }),
        (None, None) => None,
        (Some(_), None) | (None, Some(_)) => {
            let detail = "Choose both the id and the secret of a key, or neither.";
            return Err(Error::Invalid("bad-id", detail.to_owned()).into());
        }
    };
    let key_request = KeyRequest {
        name,
        scope: KeyScope::with_policies(&may, &policies)?,
        until,
        chosen,
        bytes,
    };

    if query.dry_run {
        auth::note_routine(&request);
        service
            .check_issue(&auth::consent(&request), &key_request)
            .await?;
        return Ok(HttpResponse::NoContent().finish());
    }
    let key = service
        .issue_key(&auth::consent(&request), key_request)
        .await?;
    Ok(respond_with_secret(&request, key))
}

/// Returns the response that gives a new key to its client, and notes the key for the audit log.
fn respond_with_secret(request: &HttpRequest, key: IssuedKey) -> HttpResponse {
    note(request, |details| {
        details.subject = Some(key.public_id());
        details.change = Some(key.scope.entries().join(" "));
    });
    let response = AccessKeyResponse {
        secret: Some(key.secret.reveal().to_owned()),
        ..describe(&LedgerEntry::new(key), Ok(()))
    };
    HttpResponse::Created()
        .insert_header(NO_STORE)
        .json(response)
}

/// Returns when a new key expires. The client may give a lifetime in `seconds` or an end in
/// `until`, but not both. Without either, the key never expires.
fn expiry_of(
    service: &Service,
    seconds: Option<u64>,
    until: Option<&str>,
) -> Result<WallTime, Error> {
    let Some(until) = until else {
        return match seconds {
            Some(seconds) => service.expiry(seconds),
            None => Ok(NEVER),
        };
    };
    match parse_rfc3339(until) {
        Some(until) if seconds.is_none() && until > service.now() => Ok(until),
        Some(_) | None => Err(Error::Invalid(
            "bad-period",
            "until must be a future time such as 2030-01-31T00:00:00Z, and excludes seconds."
                .to_owned(),
        )),
    }
}

/// Lists the issued access keys, without their secrets.
#[utoipa::path(
    tag = "access",
    responses(
        (
            status = 200,
            description = "The keys that have not been revoked",
            body = AccessKeysResponse,
        ),
        (
            status = 409,
            description = "The node is open, so it has no keys",
            content_type = "application/problem+json",
        ),
    ),
)]
#[get("/-/keys")]
pub(crate) async fn list_access_keys(
    _may: MayManageAccess,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let mut keys = Vec::new();
    for (entry, validity) in service.issued_keys()? {
        keys.push(AccessKeyResponse {
            ends_with_old_secret: validity.is_ok() && service.ends_with_old_secret(&entry.key)?,
            ..describe(&entry, validity)
        });
    }
    Ok(uncached_json(AccessKeysResponse { keys }))
}

/// Permanently revokes an access key, and all shared links that it has created.
#[utoipa::path(
    tag = "access",
    params(("id" = String, Path, description = "The key's id")),
    responses(
        (
            status = 204,
            description = "The revocation is saved on this node and is replicating to the others",
        ),
        (
            status = 404,
            description = "This node does not know any key with that id",
            content_type = "application/problem+json",
        ),
        (
            status = 409,
            description = "The node is open, so it has no keys",
            content_type = "application/problem+json",
        ),
    ),
)]
#[delete("/-/keys/{id}")]
pub(crate) async fn revoke(
    _may: MayManageAccess,
    request: HttpRequest,
    id: Path<String>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    note(&request, |details| details.subject = Some(id.clone()));
    service
        .revoke_key(&auth::consent(&request), id.into_inner())
        .await?;
    Ok(HttpResponse::NoContent().finish())
}

/// Issues a successor with the rights and the links of a key, and lets that key expire. This is no
/// cure for a stolen key: revoke that.
#[utoipa::path(
    tag = "access",
    params(("id" = String, Path, description = "The key's id"), RotationQuery),
    responses(
        (status = 201, description = "The new key, with its secret", body = AccessKeyResponse),
        (
            status = 404,
            description = "This node does not know any key with that id",
            content_type = "application/problem+json",
        ),
        (
            status = 409,
            description = "The key has a successor already, or no longer works",
            content_type = "application/problem+json",
        ),
    ),
)]
#[post("/-/keys/{id}/rotation")]
pub(crate) async fn rotate(
    _may: MayManageAccess,
    request: HttpRequest,
    id: Path<String>,
    query: Query<RotationQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let overlap = query.overlap.unwrap_or(DEFAULT_OVERLAP_SECONDS);
    let key = service
        .rotate_key(&auth::consent(&request), &id, overlap)
        .await?;
    Ok(respond_with_secret(&request, key))
}

/// Begins a session: returns a short-lived key with the rights of the one that was sent.
#[utoipa::path(
    tag = "access",
    params(SessionQuery),
    responses(
        (status = 201, description = "The key of the session", body = SessionResponse),
        (
            status = 409,
            description = "The node is open, so it has no keys",
            content_type = "application/problem+json",
        ),
    ),
)]
#[post("/-/sessions")]
pub(crate) async fn begin_session(
    _key: AnyKey,
    request: HttpRequest,
    query: Query<SessionQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    auth::audit(&request, Action::Routine);
    let host = host_name(request.head()).unwrap_or_default();
    let seconds = query.seconds.unwrap_or(DEFAULT_SESSION_SECONDS);
    let SessionKey { id, secret, until } = service
        .begin_session(&auth::key_id(&request), &host, seconds)
        .await?;

    let session = SessionResponse {
        id,
        secret: secret.reveal().to_owned(),
        until: rfc3339(until),
    };
    Ok(HttpResponse::Created()
        .insert_header(NO_STORE)
        .json(session))
}

/// Ends the session with whose key this request was sent.
#[utoipa::path(
    tag = "access",
    responses(
        (
            status = 204,
            description = "The end is saved on this node and is replicating to the others",
        ),
        (
            status = 409,
            description = "The key is not that of a session",
            content_type = "application/problem+json",
        ),
    ),
)]
#[delete("/-/sessions")]
pub(crate) async fn end_session(
    AnyKey(principal): AnyKey,
    request: HttpRequest,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    auth::audit(&request, Action::Routine);
    service
        .end_session(&principal, &auth::key_id(&request))
        .await?;
    Ok(HttpResponse::NoContent().finish())
}

/// Describes the key with which this request was sent.
#[utoipa::path(
    tag = "access",
    responses((status = 200, description = "The key's id and permissions", body = CallerResponse)),
)]
#[get("/-/whoami")]
pub(crate) async fn whoami(
    AnyKey(principal): AnyKey,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let kind = match principal.identity {
        Identity::Admin | Identity::AdminSession => CallerKind::Admin,
        Identity::Root => CallerKind::Root,
        Identity::Issued(_) => CallerKind::Issued,
        Identity::Subject(_) => CallerKind::Role,
        // A client without a key gets past `AnyKey` only on an open node.
        Identity::Everybody | Identity::Anonymous | Identity::Link(_) | Identity::Rejected(_) => {
            CallerKind::Open
        }
    };
    let key_name = principal.issued_key().map(|key| key.name.as_str());
    let person_name = principal.subject().and_then(|subject| {
        // The first of these claims that the person's identity token has is the name.
        let mut claims = ["email", "preferred_username", "name"].into_iter();
        claims.find_map(|claim| subject.claims.get(claim)?.text())
    });
    let name = key_name.or(person_name).filter(|name| !name.is_empty());
    Ok(uncached_json(CallerResponse {
        kind,
        name: name.map(str::to_owned),
        id: service.public_id_of(&principal.identity),
        may: service.approximate_permissions(&principal)?,
    }))
}

/// Describes `key` without its secret. `used_bytes` is reported only if the key has a quota.
fn describe(entry: &LedgerEntry, validity: Result<(), Invalid>) -> AccessKeyResponse {
    let key = &entry.key;
    AccessKeyResponse {
        created_by: key.author.as_ref().map(|author| author.by.clone()),
        created: key.author.as_ref().map(|author| rfc3339(author.at)),
        last_used: entry.last_used.map(rfc3339),
        successor: entry.rotation.map(|it| it.successor.to_string()),
        id: key.public_id(),
        secret: None,
        name: key.name.clone(),
        may: key.scope.entries(),
        until: (entry.until() != NEVER).then(|| rfc3339(entry.until())),
        bytes: key.bytes,
        used: key.bytes.is_some().then(|| entry.used_bytes()),
        issuer: key.issuer.to_string(),
        ends_with_old_secret: false,
        state: match validity {
            Ok(()) => KeyState::Valid,
            Err(Invalid::Expired(_)) => KeyState::Expired,
            Err(_) => KeyState::Exposed,
        },
    }
}
