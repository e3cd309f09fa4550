//! Closed networks: issuing, listing and revoking tokens, and sharing blobs.

use actix_web::web::{Data, Path, Query};
use actix_web::{HttpRequest, HttpResponse, delete, get, post};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use gossip_cdn_protocol::grant::ledger::{LedgerChange, LedgerEntry, MAX_NAME, PairSecret};
use gossip_cdn_protocol::grant::{Grant, GrantId, Invalid, Share};
use gossip_cdn_protocol::signing::SecretKey;
use gossip_cdn_protocol::{BlobId, NodeId, WallTime};
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_server::clock;
use gossip_cdn_server::problem::Problem;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::auth::{MayAdmin, MayRead, grant_of, is_public_object, may_share};
use super::errors::Fault;
use super::links::origin_of;
use super::{Audience, Context};
use gossip_cdn_schema::links::link;

/// A day, in seconds.
const DAY: u64 = 24 * 3600;
/// The longest life of a token or a shared link, in seconds: ten years.
const LONGEST: u64 = 3653 * DAY;
const NO_STORE: (&str, &str) = ("Cache-Control", "no-store");

/// What a token is for.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct TokenQuery {
    /// Its rights, separated by commas: read, write, delete, admin; `read,write` by default.
    may: Option<String>,
    /// For how many seconds it holds; 30 days by default.
    seconds: Option<u64>,
    /// How many bytes it may upload in all; any number by default.
    bytes: Option<u64>,
    /// A name for the list of tokens.
    name: Option<String>,
    /// Make an access key and a secret instead of a token.
    s3: Option<bool>,
}

/// A token or a key pair.
#[derive(Debug, Serialize, ToSchema)]
struct TokenShown {
    /// Its id. For a key pair, this is the access key.
    id: String,
    /// Its name; may be empty.
    name: String,
    /// token or s3.
    kind: &'static str,
    /// Its rights, separated by commas.
    may: String,
    /// When it ends.
    until: String,
    /// How many bytes it may upload in all; null for any number.
    bytes: Option<u64>,
    /// How many of them it has used; null without a limit.
    used: Option<u64>,
    /// The node that issued it.
    issuer: String,
    /// valid, expired, revoked, or ended (by an expulsion).
    state: &'static str,
    /// The token, or the secret of the key pair. Only the answer that issues it has this.
    #[serde(skip_serializing_if = "Option::is_none")]
    secret: Option<String>,
}

/// The tokens of this node's owner.
#[derive(Debug, Serialize, ToSchema)]
struct TokensShown {
    /// In the order of their ends.
    tokens: Vec<TokenShown>,
}

/// What to share.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct ShareQuery {
    /// The blob's GUID.
    blob: String,
    /// For how many seconds the link opens; a week by default.
    seconds: Option<u64>,
}

/// A shared link.
#[derive(Debug, Serialize, ToSchema)]
struct ShareShown {
    /// The link at this node. Its path and query work at every node of the same owner.
    url: String,
    /// When it ends.
    until: String,
    /// Whether this node is private. If not, the link without its query opens the blob for ever.
    private: bool,
}

/// Issues a token or a key pair, which holds at every node of this node's owner.
#[utoipa::path(tag = "tokens", params(TokenQuery), responses(
    (status = 201, description = "The token", body = TokenShown),
    (status = 400, description = "An unknown right, a time beyond ten years, or too long a name", content_type = "application/problem+json"),
    (status = 409, description = "The network is open, or there are too many tokens", content_type = "application/problem+json")))]
#[post("/tokens")]
pub(super) async fn issue(_may: MayAdmin, query: Query<TokenQuery>, context: Data<Context>) -> Result<HttpResponse, Problem> {
    let TokenQuery { may, seconds, bytes, name, s3 } = query.into_inner();
    let (issuer, key) = signer(&context)?;
    let name = name.unwrap_or_default();
    if name.len() > MAX_NAME {
        return Err(Fault::Bad("bad-query", format!("The name of a token may have at most {MAX_NAME} bytes.")).into());
    }
    let random = clock::entropy().map_err(Problem::internal)?;
    let grant = Grant {
        id: GrantId(u64::from_be_bytes(std::array::from_fn(|n| random[n]))),
        issuer,
        rights: may.as_deref().unwrap_or("read,write").parse().map_err(Fault::BadName)?,
        until: WallTime(end(&context, seconds.unwrap_or(30 * DAY))? * 1000),
        bytes: bytes.filter(|bytes| *bytes != u64::MAX),
    };
    let pair = if s3 == Some(true) { Some(pair_secret(&context).await?) } else { None };
    let secret = pair.as_ref().map_or_else(|| grant.sign(&key).to_string(), |pair| pair.secret.clone());
    let entry = LedgerEntry { name, pair, ..LedgerEntry::new(grant) };
    let shown = TokenShown { secret: Some(secret), ..shown(&entry, Ok(())) };
    change(&context, LedgerChange::Issue(Box::new(entry))).await?;
    Ok(HttpResponse::Created().insert_header(NO_STORE).json(shown))
}

/// Lists the tokens and key pairs of this node's owner, without their secrets.
#[utoipa::path(tag = "tokens", responses((status = 200, description = "The tokens", body = TokensShown),
    (status = 409, description = "The network is open", content_type = "application/problem+json")))]
#[get("/tokens")]
pub(super) async fn list_tokens(_may: MayAdmin, context: Data<Context>) -> Result<HttpResponse, Problem> {
    require_closed(&context)?;
    let tokens = context.driver.look(|node, now| {
        let mut entries = node.ledger().entries();
        entries.sort_by_key(|entry| entry.grant.until);
        entries.iter().map(|entry| shown(entry, node.check_grant(&entry.grant, now))).collect()
    });
    Ok(HttpResponse::Ok().insert_header(NO_STORE).json(TokensShown { tokens: tokens.await.map_err(Fault::from)? }))
}

/// Revokes a token or a key pair, for good.
#[utoipa::path(tag = "tokens", params(("id" = String, Path, description = "The token's id")), responses(
    (status = 204, description = "The revocation is on this node's disk, and on its way to the others"),
    (status = 404, description = "This node knows no token with that id", content_type = "application/problem+json"),
    (status = 409, description = "The network is open", content_type = "application/problem+json")))]
#[delete("/tokens/{id}")]
pub(super) async fn revoke(_may: MayAdmin, id: Path<String>, context: Data<Context>) -> Result<HttpResponse, Problem> {
    require_closed(&context)?;
    change(&context, LedgerChange::Revoke(id.parse().map_err(Fault::BadName)?)).await?;
    Ok(HttpResponse::NoContent().finish())
}

/// Makes a link that opens a blob without a token, until it ends.
#[utoipa::path(tag = "tokens", params(ShareQuery), responses((status = 201, description = "The link", body = ShareShown),
    (status = 404, description = "Unknown", content_type = "application/problem+json"),
    (status = 409, description = "The network is open", content_type = "application/problem+json"),
    (status = 410, description = "Deleted", content_type = "application/problem+json")))]
#[post("/shares")]
pub(super) async fn share(
    _may: MayRead,
    request: HttpRequest,
    query: Query<ShareQuery>,
    context: Data<Context>,
) -> Result<HttpResponse, Problem> {
    let (issuer, key) = signer(&context)?;
    let blob: BlobId = query.blob.parse().map_err(Fault::BadName)?;
    may_share(&context, blob)?;
    let record = context.blobs.record(blob).await.map_err(Fault::from)?.unwrap_or_default();
    let winner = record.winner().ok_or(Fault::Unknown)?;
    // A version that lost against a delete can still be read.
    record.versions().iter().find_map(|version| version.content.payload()).ok_or(Fault::Deleted(winner.id()))?;
    let name = winner.content.payload().and_then(|payload| payload.file_name.as_deref());
    // A client cannot give itself more time than its token has.
    let until = end(&context, query.seconds.unwrap_or(7 * DAY))?.min(grant_of(&request).map_or(u64::MAX, |grant| grant.until.0 / 1000));
    let signed = Share::new(blob, until, issuer, &key);
    let url = format!("{}?{signed}", link(&origin_of(&request, &context.settings), blob, name));
    let private = match context.settings.audience {
        Audience::Private | Audience::Links if blob.is_of_key() => !is_public_object(&context, blob)?,
        audience @ (Audience::Private | Audience::Links | Audience::Everybody) => audience == Audience::Private,
    };
    let shown = ShareShown { url, until: rfc3339(signed.end()), private };
    Ok(HttpResponse::Created().insert_header(NO_STORE).json(shown))
}

fn require_closed(context: &Context) -> Result<(), Fault> {
    if context.settings.closed { Ok(()) } else { Err(Fault::OpenNetwork) }
}

/// The id and the key with which this node signs.
fn signer(context: &Context) -> Result<(NodeId, SecretKey), Fault> {
    let identity = context.store.identity();
    require_closed(context).map(|()| (identity.id, identity.secret.into()))
}

/// The time so many seconds from now, in seconds since 1970.
fn end(context: &Context, seconds: u64) -> Result<u64, Fault> {
    if !(1..=LONGEST).contains(&seconds) {
        return Err(Fault::Bad("bad-query", "The time must lie between one second and ten years.".to_owned()));
    }
    Ok((context.wall)().0.div_ceil(1000) + seconds)
}

/// A new secret of 40 characters, as S3 clients know them.
async fn pair_secret(context: &Context) -> Result<PairSecret, Problem> {
    let secret = URL_SAFE_NO_PAD.encode(&clock::entropy().map_err(Problem::internal)?[..30]);
    Ok(PairSecret { secret, expulsions: context.driver.look(|node, _| node.expulsions()).await.map_err(Fault::from)? })
}

async fn change(context: &Context, change: LedgerChange) -> Result<(), Fault> {
    Ok(context.driver.change_ledger(change).await??)
}

fn shown(entry: &LedgerEntry, holds: Result<(), Invalid>) -> TokenShown {
    let Grant { id, issuer, rights, until, bytes } = entry.grant;
    TokenShown {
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
