//! The native API's part of versioning: the setting that keeps versions, and the restore of a folder.

use actix_web::web::{Data, Query};
use actix_web::{HttpRequest, HttpResponse, post};
use gossip_cdn_protocol::model::object::archive::Versioning;
use gossip_cdn_schema::buckets::RestoreResponse;
use gossip_cdn_schema::time::parse_rfc3339;
use gossip_cdn_service::buckets::BucketConfig;
use gossip_cdn_service::buckets::versions::Reverted;
use gossip_cdn_service::lifecycle::Lifecycle;
use gossip_cdn_service::{Error, Service};
use serde::Deserialize;

use crate::auth;
use crate::auth::may::{May, MayDelete, PartOfBucket};
use crate::errors::HttpError;

/// What to restore.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct RestoreQuery {
    /// The time to go back to, in RFC 3339 and UTC, such as `2026-12-24T17:00:00Z`.
    at: String,
    /// Restores only the keys that start with this prefix.
    #[serde(default)]
    prefix: String,
    /// The value of `next` in the response to the previous step.
    #[serde(default)]
    after: String,
}

/// Gives objects the content that they had at an earlier time, in a bucket that keeps versions.
///
/// Objects that did not exist then are deleted, and all versions stay. One request handles a few thousand versions.
/// It needs the read, write and delete rights on the prefix.
#[utoipa::path(tag = "buckets",
    params(("bucket" = String, Path, description = "The bucket's name"), RestoreQuery),
    responses((status = 200, description = "One step is done", body = RestoreResponse),
        (status = 409, description = "The bucket does not keep versions", content_type = "application/problem+json")))]
#[post("/-/buckets/{bucket}/restore")]
pub(crate) async fn restore_folder(
    May(PartOfBucket(name)): MayDelete<PartOfBucket>,
    request: HttpRequest,
    query: Query<RestoreQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let bad = || Error::Invalid("bad-query", "`at` must be a time in the past, such as 2026-12-24T17:00:00Z.".to_owned());
    let at = parse_rfc3339(&query.at).filter(|at| *at <= (service.wall)()).ok_or_else(bad)?;
    let Reverted { restored, deleted, next } = service.revert(&auth::principal(&request), &name, (&query.prefix, &query.after), at).await?;
    Ok(HttpResponse::Ok().json(RestoreResponse { restored, deleted, next }))
}

/// Applies the setting `keep_versions`: versioning, and the lifecycle rule that goes with it.
pub(super) fn keep(config: &mut BucketConfig, text: &str) -> Result<(), Error> {
    if text == "off" {
        config.versioning = config.versioning.map(|_| Versioning::Suspended);
        return Ok(());
    }
    let days = text.strip_suffix('d').and_then(|days| days.parse().ok()).filter(|days| (1..=36_500).contains(days));
    if days.is_none() && text != "forever" {
        return Err(Error::Invalid("bad-settings", "keep_versions must be a number of days such as 30d, forever, or off.".to_owned()));
    }
    let mut rules: Lifecycle = config.document().unwrap_or_default();
    rules.keep_versions(days);
    config.set_document(Some(&rules).filter(|rules| !rules.0.is_empty()));
    config.versioning = Some(Versioning::Enabled);
    Ok(())
}

/// The value of that setting.
pub(super) fn kept(config: &BucketConfig) -> String {
    match config.document::<Lifecycle>().and_then(|rules| rules.kept_days()) {
        _ if !config.keeps_versions() => "off".to_owned(),
        Some(days) => format!("{days}d"),
        None => "forever".to_owned(),
    }
}
