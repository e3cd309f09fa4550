//! Routes that issue, list and revoke access tokens, and create expiring links to blobs. They work only in a closed
//! network.

use actix_web::web::{Data, Path, Query};
use actix_web::{HttpRequest, HttpResponse, delete, get, post};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use gossip_cdn_protocol::model::grant::ledger::{LedgerChange, LedgerEntry, MAX_NAME, PairSecret};
use gossip_cdn_protocol::model::grant::{Grant, GrantId, Invalid, Share};
use gossip_cdn_protocol::model::signing::SecretKey;
use gossip_cdn_protocol::{BlobId, NodeId, WallTime};
use gossip_cdn_schema::links::link;
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_schema::tokens::{ShareResponse, TokenResponse, TokensResponse};
use gossip_cdn_server::clock;
use gossip_cdn_service::{Audience, Error, Service};
use serde::Deserialize;

use crate::auth::{MayAdmin, MayRead, principal};
use crate::errors::HttpError;
use crate::links::origin_of;

/// A day, in seconds.
const DAY: u64 = 24 * 3600;
/// The longest life of a token or a shared link, in seconds: ten years.
const LONGEST: u64 = 3653 * DAY;
const NO_STORE: (&str, &str) = ("Cache-Control", "no-store");

/// What a token is for.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct TokenQuery {
    /// The token's rights, as a comma-separated list of `read`, `write`, `delete` and `admin`. The default is
    /// `read,write`.
    may: Option<String>,
    /// How long the token is valid, in seconds. The default is 30 days.
    seconds: Option<u64>,
    /// The token's total upload quota, in bytes. The default is unlimited.
    bytes: Option<u64>,
    /// A label that identifies the token in listings.
    name: Option<String>,
    /// Issues an S3 key pair (access key and secret key) instead of a token.
    s3: Option<bool>,
}

/// What to share.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct ShareQuery {
    /// The blob's GUID.
    blob: String,
    /// How long the link is valid, in seconds. The default is one week.
    seconds: Option<u64>,
}

/// Issues a token or an S3 key pair. It is valid on all nodes that have the same owner as this node.
#[utoipa::path(tag = "tokens", params(TokenQuery), responses(
    (status = 201, description = "The token", body = TokenResponse),
    (status = 400, description = "Unknown right, validity period out of range, or name too long", content_type = "application/problem+json"),
    (status = 409, description = "The limit on tokens has been reached, or the network is open and does not use tokens", content_type = "application/problem+json")))]
#[post("/tokens")]
pub(crate) async fn issue(_may: MayAdmin, query: Query<TokenQuery>, service: Data<Service>) -> Result<HttpResponse, HttpError> {
    let TokenQuery { may, seconds, bytes, name, s3 } = query.into_inner();
    let (issuer, key) = signer(&service)?;
    let name = name.unwrap_or_default();
    if name.len() > MAX_NAME {
        return Err(Error::Invalid("bad-query", format!("A token name must be at most {MAX_NAME} bytes long.")).into());
    }
    let random = clock::entropy().map_err(Error::internal)?;
    let grant = Grant {
        id: GrantId(u64::from_be_bytes(std::array::from_fn(|n| random[n]))),
        issuer,
        rights: may.as_deref().unwrap_or("read,write").parse()?,
        until: WallTime(end(&service, seconds.unwrap_or(30 * DAY))? * 1000),
        bytes: bytes.filter(|bytes| *bytes != u64::MAX),
    };
    let pair = if s3 == Some(true) { Some(pair_secret(&service).await?) } else { None };
    let secret = pair.as_ref().map_or_else(|| grant.sign(&key).to_string(), |pair| pair.secret.clone());
    let entry = LedgerEntry { name, pair, ..LedgerEntry::new(grant) };
    let shown = TokenResponse { secret: Some(secret), ..shown(&entry, Ok(())) };
    change(&service, LedgerChange::Issue(Box::new(entry))).await?;
    Ok(HttpResponse::Created().insert_header(NO_STORE).json(shown))
}

/// Lists the tokens and S3 key pairs of this node's owner. Secrets are not included.
#[utoipa::path(tag = "tokens", responses((status = 200, description = "The tokens", body = TokensResponse),
    (status = 409, description = "This operation requires a closed network", content_type = "application/problem+json")))]
#[get("/tokens")]
pub(crate) async fn list_tokens(_may: MayAdmin, service: Data<Service>) -> Result<HttpResponse, HttpError> {
    require_closed(&service)?;
    let mut grants = service.driver.grants().await?;
    grants.sort_by_key(|(entry, _)| entry.grant.until);
    let tokens = grants.iter().map(|(entry, validity)| shown(entry, *validity)).collect();
    Ok(HttpResponse::Ok().insert_header(NO_STORE).json(TokensResponse { tokens }))
}

/// Revokes a token or a key pair permanently.
#[utoipa::path(tag = "tokens", params(("id" = String, Path, description = "The token's id")), responses(
    (status = 204, description = "The revocation is saved on this node and is replicating to the others"),
    (status = 404, description = "This node does not know any token with that id", content_type = "application/problem+json"),
    (status = 409, description = "This operation requires a closed network", content_type = "application/problem+json")))]
#[delete("/tokens/{id}")]
pub(crate) async fn revoke(_may: MayAdmin, id: Path<String>, service: Data<Service>) -> Result<HttpResponse, HttpError> {
    require_closed(&service)?;
    change(&service, LedgerChange::Revoke(id.parse()?)).await?;
    Ok(HttpResponse::NoContent().finish())
}

/// Creates an expiring link that allows a blob to be downloaded without a token.
#[utoipa::path(tag = "tokens", params(ShareQuery), responses((status = 201, description = "The link", body = ShareResponse),
    (status = 404, description = "The blob does not exist", content_type = "application/problem+json"),
    (status = 409, description = "This operation requires a closed network", content_type = "application/problem+json"),
    (status = 410, description = "The blob has been deleted", content_type = "application/problem+json")))]
#[post("/shares")]
pub(crate) async fn share(
    _may: MayRead,
    request: HttpRequest,
    query: Query<ShareQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let (issuer, key) = signer(&service)?;
    let blob: BlobId = query.blob.parse()?;
    service.check_shareable(blob)?;
    let record = service.blobs.record(blob).await?.unwrap_or_default();
    let winner = record.winner().ok_or(Error::UnknownBlob)?;
    // A version that lost against a delete can still be read.
    record.versions().iter().find_map(|version| version.content.payload()).ok_or(Error::Deleted(winner.id()))?;
    let name = winner.content.payload().and_then(|payload| payload.file_name.as_deref());
    // A client cannot give itself more time than its token has.
    let until =
        end(&service, query.seconds.unwrap_or(7 * DAY))?.min(principal(&request).grant().map_or(u64::MAX, |grant| grant.until.0 / 1000));
    let signed = Share::new(blob, until, issuer, &key);
    let url = format!("{}?{signed}", link(&origin_of(&request, &service.settings), blob, name));
    let private = match service.settings.audience {
        Audience::Private | Audience::Links if blob.is_of_key() => !service.is_public_object(blob)?,
        audience @ (Audience::Private | Audience::Links | Audience::Everybody) => audience == Audience::Private,
    };
    let shown = ShareResponse { url, until: rfc3339(signed.end()), private };
    Ok(HttpResponse::Created().insert_header(NO_STORE).json(shown))
}

fn require_closed(service: &Service) -> Result<(), Error> {
    let why = "Tokens and expiring links require a closed network. This network is open, so anybody can join it and read everything. \
               Create a closed network with `gossip-cdn node --closed`.";
    if service.settings.closed { Ok(()) } else { Err(Error::Conflict("open-network", why.to_owned())) }
}

/// The id and the key with which this node signs.
fn signer(service: &Service) -> Result<(NodeId, SecretKey), Error> {
    let identity = service.store.identity();
    require_closed(service).map(|()| (identity.id, identity.secret.into()))
}

/// The time so many seconds from now, in seconds since 1970.
fn end(service: &Service, seconds: u64) -> Result<u64, Error> {
    if !(1..=LONGEST).contains(&seconds) {
        return Err(Error::Invalid("bad-query", "The validity period must be between one second and ten years.".to_owned()));
    }
    Ok((service.wall)().0.div_ceil(1000) + seconds)
}

/// A new secret of 40 characters, as S3 clients know them.
async fn pair_secret(service: &Service) -> Result<PairSecret, HttpError> {
    let secret = URL_SAFE_NO_PAD.encode(&clock::entropy().map_err(Error::internal)?[..30]);
    Ok(service.driver.pair_secret(secret).await?)
}

async fn change(service: &Service, change: LedgerChange) -> Result<(), Error> {
    Ok(service.driver.change_ledger(change).await??)
}

fn shown(entry: &LedgerEntry, holds: Result<(), Invalid>) -> TokenResponse {
    let Grant { id, issuer, rights, until, bytes } = entry.grant;
    TokenResponse {
        id: id.to_string(),
        name: entry.name.clone(),
        kind: if entry.pair.is_some() { "s3" } else { "token" },
        may: rights.to_string(),
        until: rfc3339(until),
        bytes,
        used: bytes.map(|_| entry.used_bytes()),
        issuer: issuer.to_string(),
        state: match holds {
            Ok(()) => "valid",
            Err(Invalid::Expired(_)) => "expired",
            Err(Invalid::Revoked) => "revoked",
            Err(_) => "ended",
        },
        secret: None,
    }
}
