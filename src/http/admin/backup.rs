//! `POST /-/backup`, which streams a backup of the running node, and the routes that sign a backup
//! and record its time.
//!
//! A backup has the secrets of all issued keys, and the network secret if the node has it. So it
//! needs the same credential as the download of that secret. The backup of an open node has no
//! secrets.

use actix_web::web::{Data, Payload, Query};
use actix_web::{HttpRequest, HttpResponse, post, put};
use futures_util::StreamExt as _;
use gossip_cdn_protocol::Block;
use gossip_cdn_schema::backup::{SAVED_SIZE, decode_saved};
use gossip_cdn_schema::time::parse_rfc3339;
use gossip_cdn_server::body::Body;
use gossip_cdn_server::exposition::register_gauges;
use gossip_cdn_service::backup::BackupRequest;
use gossip_cdn_service::{Error, Service};
use prometheus_client::registry::Registry;
use serde::Deserialize;

use crate::auth::may::{MayAdmin, Membership, OwnerKeyExport};
use crate::errors::{HttpError, bad_query};
use crate::{NO_STORE, body, uncached_json};

/// The maximum number of blocks that a client may report as already saved. They take 1.25 GiB
/// of memory, which is acceptable because only one backup runs at a time.
const MAX_SAVED: usize = 32 << 20;

/// What to include.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct BackupQuery {
    /// Set to `true` to leave out the contents that only other nodes have.
    #[serde(default)]
    local: bool,
}

/// Streams a consistent backup of this node, for `gossip-cdn backup`. On a locked node, only the
/// admin key may do this.
#[utoipa::path(
    tag = "node",
    params(BackupQuery),
    request_body(
        content_type = "application/octet-stream",
        description = "The blocks that the client has, each as its hash and 8 bytes of its size",
    ),
    responses(
        (
            status = 200,
            description = "The frames of the backup; it is complete only if the last one says so",
            content_type = "application/octet-stream",
        ),
        (
            status = 503,
            description = "Another backup of this node is under way",
            content_type = "application/problem+json",
        ),
    ),
)]
#[post("/-/backup")]
pub(crate) async fn backup(
    _may: MayAdmin<OwnerKeyExport>,
    request: HttpRequest,
    payload: Payload,
    query: Query<BackupQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let turn = service.backup_permit()?;
    let body = Body::new(&request, payload, service.settings.client_timeout);
    let saved = read_saved(body, &service).await?;

    let backup_request = BackupRequest {
        saved,
        is_local: query.local,
    };
    let frames = service.into_inner().backup(turn, backup_request);
    Ok(HttpResponse::Ok()
        .insert_header(NO_STORE)
        .content_type("application/octet-stream")
        .streaming(frames.map(|frame| frame.encode())))
}

/// What to sign.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct SignatureQuery {
    /// The digest of the backup, as 64 hexadecimal digits.
    digest: String,
}

/// Signs a backup, for `gossip-cdn backup`. On a locked node, only the admin key may do this.
#[utoipa::path(
    tag = "node",
    params(SignatureQuery),
    responses((status = 200, description = "The signature and the admission", body = Object)),
)]
#[post("/-/backup/signature")]
pub(crate) async fn sign_backup(
    _may: MayAdmin<OwnerKeyExport>,
    query: Query<SignatureQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let Ok(digest) = query.digest.parse() else {
        return Err(bad_query("`digest` must have 64 hexadecimal digits.").into());
    };
    Ok(uncached_json(service.sign_backup(digest)))
}

/// The backup to record.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct LastBackupQuery {
    /// The time that the backup shows, in RFC 3339 and in UTC, such as `2026-05-01T12:00:00Z`.
    time: String,
}

/// Records the time of the last complete backup, for all nodes of this owner.
#[utoipa::path(
    tag = "node",
    params(LastBackupQuery),
    responses((status = 204, description = "The time is recorded")),
)]
#[put("/-/backup/last")]
pub(crate) async fn record_backup(
    _may: MayAdmin<Membership>,
    query: Query<LastBackupQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let Some(time) = parse_rfc3339(&query.time) else {
        let detail = "`time` must be a time in UTC, such as 2026-05-01T12:00:00Z.";
        return Err(bad_query(detail).into());
    };
    service.record_backup(time).await?;
    Ok(HttpResponse::NoContent().finish())
}

/// Registers the time of the last complete backup as a metric.
pub(super) fn register(registry: &mut Registry, service: &Service) -> Result<(), Error> {
    let time = service.owner_settings()?.last_backup.unwrap_or_default();
    let seconds = time.0 / 1000;
    let help = "Unix time of the last complete backup at any node; 0 if none is recorded";
    register_gauges(
        registry,
        &[("last_backup_timestamp_seconds", help, seconds)],
    );
    Ok(())
}

/// Reads the list of the blocks that the client has.
async fn read_saved(mut body: Body, service: &Service) -> Result<Vec<Block>, Error> {
    let invalid = || {
        Error::Invalid(
            "bad-hashes",
            format!("The body must consist of at most {MAX_SAVED} entries of {SAVED_SIZE} bytes."),
        )
    };
    let mut blocks = Vec::new();
    // An entry can be split between two chunks.
    let mut unparsed = Vec::new();
    while let Some(chunk) = body.next().await {
        let chunk =
            chunk.map_err(|error| body::read_error(error, service.settings.client_timeout))?;
        unparsed.extend_from_slice(&chunk);
        let (entries, remainder) = unparsed.as_chunks();
        blocks.extend(entries.iter().map(decode_saved));
        unparsed = remainder.to_vec();
        if blocks.len() > MAX_SAVED {
            return Err(invalid());
        }
    }
    if unparsed.is_empty() {
        Ok(blocks)
    } else {
        Err(invalid())
    }
}
