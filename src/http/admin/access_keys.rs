//! The routes that issue, list and revoke access keys, begin and end sessions, and tell a client
//! which key it uses.

use actix_web::web::{Data, Path, Query};
use actix_web::{HttpRequest, HttpResponse, delete, get, post};
use gossip_cdn_protocol::model::grant::scope::{KeyScope, Right};
use gossip_cdn_protocol::model::grant::{Invalid, IssuedKey, NEVER};
use gossip_cdn_schema::access::{
    AccessKeyRequest, AccessKeyResponse, AccessKeysResponse, CallerKind, CallerResponse, KeyState,
    SessionResponse,
};
use gossip_cdn_schema::time::{parse_rfc3339, rfc3339};
use gossip_cdn_server::guard::host_name;
use gossip_cdn_server::request::{Action, note};
use gossip_cdn_service::auth::{ChosenKey, KeyRequest, Principal, SessionKey};
use gossip_cdn_service::{Error, Service};
use serde::Deserialize;

use crate::auth::may::{AnyKey, MayAdmin};
use crate::body::JsonBody;
use crate::errors::HttpError;
use crate::{NO_STORE, auth};

/// For how long a session lasts by default, in seconds.
const DAY: u64 = 24 * 3600;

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
    request_body = AccessKeyRequest,
    responses(
        (status = 201, description = "The new key, with its secret", body = AccessKeyResponse),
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
    _may: MayAdmin,
    request: HttpRequest,
    body: JsonBody<AccessKeyRequest>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let AccessKeyRequest {
        name,
        may,
        seconds,
        until,
        id,
        secret,
        bytes,
    } = body.0;
    let invalid = |code, why: &str| Error::Invalid(code, why.to_owned());
    let until = match (seconds, until.as_deref().map(parse_rfc3339)) {
        (None, None) => NEVER,
        (Some(seconds), None) => service.expiry(seconds)?,
        (None, Some(Some(until))) if until > service.now() => until,
        _ => {
            return Err(invalid(
                "bad-period",
                "until must be a future time such as 2030-01-31T00:00:00Z, and excludes seconds.",
            )
            .into());
        }
    };
    if id.is_some() != secret.is_some() {
        return Err(invalid(
            "bad-id",
            "Choose both the id and the secret of a key, or neither.",
        )
        .into());
    }
    let chosen = id.zip(secret).map(|(id, secret)| ChosenKey {
        id,
        secret,
        may_replace: false,
    });
    let key = service
        .issue_key(KeyRequest {
            name,
            scope: KeyScope::parse(may)?,
            until,
            chosen,
            bytes,
        })
        .await?;
    note(&request, |details| {
        details.subject = Some(key.public_id());
        details.change = Some(permissions(&key).join(" "));
    });
    let answer = AccessKeyResponse {
        secret: Some(key.secret.reveal().to_owned()),
        ..describe(&key, 0, Ok(()))
    };
    Ok(HttpResponse::Created().insert_header(NO_STORE).json(answer))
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
    _may: MayAdmin,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let issued = service.issued_keys()?;
    let keys = issued
        .iter()
        .map(|(entry, validity)| describe(&entry.key, entry.used_bytes(), *validity))
        .collect();
    Ok(HttpResponse::Ok()
        .insert_header(NO_STORE)
        .json(AccessKeysResponse { keys }))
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
    _may: MayAdmin,
    id: Path<String>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    service.revoke_key(id.into_inner()).await?;
    Ok(HttpResponse::NoContent().finish())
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
    auth::audit(&request, Action::Admin);
    let host = host_name(request.head()).unwrap_or_default();
    let SessionKey { id, secret, until } = service
        .begin_session(&auth::key_id(&request), &host, query.seconds.unwrap_or(DAY))
        .await?;
    Ok(HttpResponse::Created()
        .insert_header(NO_STORE)
        .json(SessionResponse {
            id,
            secret: secret.reveal().to_owned(),
            until: rfc3339(until),
        }))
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
    auth::audit(&request, Action::Admin);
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
pub(crate) async fn whoami(AnyKey(principal): AnyKey, service: Data<Service>) -> HttpResponse {
    let (kind, id) = match &principal {
        Principal::Admin | Principal::AdminSession => (
            CallerKind::Admin,
            service
                .settings
                .admin_key
                .as_ref()
                .map(|key| key.id.clone()),
        ),
        Principal::Root => (
            CallerKind::Root,
            service.settings.root_key.as_ref().map(|key| key.id.clone()),
        ),
        Principal::Issued(key) => (CallerKind::Issued, Some(key.public_id())),
        Principal::Everybody
        | Principal::Anonymous
        | Principal::Link(_)
        | Principal::Rejected(_) => (CallerKind::Open, None),
    };
    let may = principal
        .issued_key()
        .map_or_else(|| vec![Right::Admin.name().to_owned()], permissions);
    let name = principal
        .issued_key()
        .map(|key| key.name.clone())
        .filter(|name| !name.is_empty());
    HttpResponse::Ok()
        .insert_header(NO_STORE)
        .json(CallerResponse {
            kind,
            name,
            id,
            may,
        })
}

fn permissions(key: &IssuedKey) -> Vec<String> {
    key.scope
        .permissions()
        .iter()
        .map(ToString::to_string)
        .collect()
}

fn describe(key: &IssuedKey, used: u64, validity: Result<(), Invalid>) -> AccessKeyResponse {
    AccessKeyResponse {
        id: key.public_id(),
        secret: None,
        name: key.name.clone(),
        may: permissions(key),
        until: (key.until != NEVER).then(|| rfc3339(key.until)),
        bytes: key.bytes,
        used: key.bytes.map(|_| used),
        issuer: key.issuer.to_string(),
        state: match validity {
            Ok(()) => KeyState::Valid,
            Err(Invalid::Expired(_)) => KeyState::Expired,
            Err(_) => KeyState::Exposed,
        },
    }
}
