//! Versioning in the native API: the setting that keeps versions, their list, and restores.

use actix_web::web::{Data, Query};
use actix_web::{HttpRequest, HttpResponse, get, post};
use gossip_cdn_protocol::model::grant::policy::Action;
use gossip_cdn_protocol::model::object::archive::Versioning;
use gossip_cdn_protocol::model::object::version_id::ObjectVersionId;
use gossip_cdn_schema::blobs::written;
use gossip_cdn_schema::buckets::{ObjectVersionResponse, ObjectVersionsResponse, RestoreResponse};
use gossip_cdn_schema::time::parse_rfc3339;
use gossip_cdn_service::admin::consequences::Naming;
use gossip_cdn_service::auth::Resource;
use gossip_cdn_service::buckets::BucketConfig;
use gossip_cdn_service::buckets::versions::Reverted;
use gossip_cdn_service::{Error, Service};
use gossip_cdn_store::{KeyQuery, ListedObject};
use serde::Deserialize;

use super::bad_settings;
use crate::auth::may::{AnyKey, May, MayCreate, MayDelete, MaySeeBucket, PartOfBucket};
use crate::blobs::list::page_limit;
use crate::errors::{HttpError, bad_query};
use crate::{auth, uncached_json};

/// Which versions to list.
#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default)]
pub(crate) struct VersionsQuery {
    /// Lists only the keys that start with this prefix.
    prefix: String,
    /// The pagination cursor: the value of `next` in the previous page.
    after: String,
    /// The value of `next_version` in the previous page.
    after_version: Option<String>,
    /// The page size, from 1 to 1000. The default is 100.
    limit: Option<usize>,
}

/// The version to restore.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct VersionQuery {
    /// The object's full key.
    key: String,
    /// The id of the version, from the list.
    version: String,
}

/// Lists the versions and the delete markers in a bucket.
#[utoipa::path(
    tag = "buckets",
    params(("bucket" = String, Path, description = "The bucket's name"), VersionsQuery),
    responses(
        (status = 200, description = "A page of versions", body = ObjectVersionsResponse),
        (
            status = 404,
            description = "The bucket does not exist",
            content_type = "application/problem+json",
        ),
    ),
)]
#[get("/-/versions/{bucket}")]
pub(crate) async fn list_versions(
    _key: AnyKey,
    May(PartOfBucket(name)): MaySeeBucket,
    request: HttpRequest,
    query: Query<VersionsQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let VersionsQuery {
        prefix,
        after,
        after_version,
        limit,
    } = &*query;
    let freshness = auth::freshness(&request);
    let listing = Resource::Listing(service.buckets.owner, &name, prefix);
    auth::check_list(&request, Action::ListBucketVersions, listing, "", *limit)?;
    service.buckets.find(&freshness, &name).await?;

    let query = KeyQuery {
        prefix,
        delimiter: "",
        after,
        limit: page_limit(*limit)?,
    };
    let after_version = after_version.as_deref().map(version_id).transpose()?;
    let page = service
        .buckets
        .versions(&freshness, &name, query, after_version)
        .await?;

    let mut versions = Vec::new();
    for (object, is_latest) in page.versions {
        versions.push(describe_version(&service, &name, object, is_latest)?);
    }
    let (next, next_version) = match page.next {
        Some((key, version)) => (Some(key), version.map(|id| id.to_string())),
        None => (None, None),
    };
    Ok(uncached_json(ObjectVersionsResponse {
        versions,
        next,
        next_version,
    }))
}

/// Converts a version or a delete marker in `bucket` to its JSON form. Only a version gets a GUID.
fn describe_version(
    service: &Service,
    bucket: &str,
    object: ListedObject,
    is_latest: bool,
) -> Result<ObjectVersionResponse, Error> {
    let guid = match service.buckets.version(bucket, &object.key, object.id)? {
        Some((blob, _version)) if !object.is_marker => Some(blob.to_string()),
        Some(_) | None => None,
    };
    Ok(ObjectVersionResponse {
        id: guid,
        key: object.key,
        version: object.id.to_string(),
        latest: is_latest,
        size: object.size,
        created: written(object.date.time, service.now()),
    })
}

/// Makes an earlier version of an object the current one again. All versions stay.
///
/// It needs the read and write rights on the key.
#[utoipa::path(
    tag = "buckets",
    params(("bucket" = String, Path, description = "The bucket's name"), VersionQuery),
    responses(
        (status = 204, description = "The object has that content again"),
        (
            status = 404,
            description = "The key has no such version",
            content_type = "application/problem+json",
        ),
        (
            status = 409,
            description = "The bucket does not keep versions",
            content_type = "application/problem+json",
        ),
    ),
)]
#[post("/-/versions/{bucket}")]
pub(crate) async fn restore_version(
    May(PartOfBucket(name)): MayCreate<PartOfBucket>,
    request: HttpRequest,
    query: Query<VersionQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    if query.key.is_empty() || query.key.contains('\0') {
        return Err(bad_query("`key` cannot be empty, or contain a zero byte.").into());
    }
    let principal = auth::principal(&request);
    let version = version_id(&query.version)?;
    service
        .restore_version(&principal, &name, &query.key, version)
        .await?;
    Ok(HttpResponse::NoContent().finish())
}

fn version_id(text: &str) -> Result<ObjectVersionId, Error> {
    text.parse().map_err(|_| {
        bad_query("This is not the id of a version. Take it from the list of versions.")
    })
}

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
    /// Only count the objects, and change nothing.
    #[serde(default)]
    dry_run: bool,
}

/// Gives objects the content that they had at an earlier time, in a bucket that keeps versions.
///
/// Objects that did not exist then are deleted, and all versions stay. One request handles a few
/// thousand versions. It needs the read, write and delete rights on the prefix.
#[utoipa::path(
    tag = "buckets",
    params(("bucket" = String, Path, description = "The bucket's name"), RestoreQuery),
    responses(
        (status = 200, description = "One step is done", body = RestoreResponse),
        (
            status = 409,
            description = "The bucket does not keep versions, or the step lacks the header \
                           `Confirm`, and would leave no file or restore one under a newer link",
            content_type = "application/problem+json",
        ),
    ),
)]
#[post("/-/buckets/{bucket}/restore")]
pub(crate) async fn restore_folder(
    May(PartOfBucket(name)): MayDelete<PartOfBucket>,
    request: HttpRequest,
    query: Query<RestoreQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let at = match parse_rfc3339(&query.at) {
        Some(at) if at <= service.now() => at,
        Some(_) | None => {
            let detail = "`at` must be a time in the past, such as 2026-12-24T17:00:00Z.";
            return Err(bad_query(detail).into());
        }
    };
    let Reverted {
        restored,
        deleted,
        next,
    } = service
        .revert(
            &auth::consent_with_naming(&request, Naming::Nothing),
            &name,
            &query.prefix,
            &query.after,
            at,
            query.dry_run,
        )
        .await?;
    Ok(HttpResponse::Ok().json(RestoreResponse {
        restored,
        deleted,
        next,
    }))
}

/// Applies the setting `keep_versions`, which controls both versioning and the lifecycle rule that
/// deletes replaced versions.
pub(super) fn set_keep_versions(config: &mut BucketConfig, text: &str) -> Result<(), Error> {
    if text == "off" {
        // As in S3, versioning that was once enabled can only be suspended.
        if config.versioning.is_some() {
            config.versioning = Some(Versioning::Suspended);
        }
        return Ok(());
    }

    let days = match parse_days(text) {
        Some(days) => Some(u32::from(days)),
        None if text == "forever" => None,
        None => {
            return Err(bad_settings(
                "keep_versions must be a number of days such as 30d, forever, or off.",
            ));
        }
    };
    config.lifecycle.keep_versions(days);
    config.versioning = Some(Versioning::Enabled);
    Ok(())
}

/// Returns the current value of the setting `keep_versions`.
pub(super) fn format_keep_versions(config: &BucketConfig) -> String {
    if !config.keeps_versions() {
        return "off".to_owned();
    }
    match config.lifecycle.kept_days() {
        Some(days) => format!("{days}d"),
        None => "forever".to_owned(),
    }
}

/// Parses the setting `max_retention` into days. Returns `None` for no limit.
pub(super) fn parse_max_retention(text: &str) -> Result<Option<u16>, Error> {
    match parse_days(text) {
        Some(days) => Ok(Some(days)),
        None if text == "none" => Ok(None),
        None => Err(bad_settings(
            "max_retention must be a number of days such as 90d, or none.",
        )),
    }
}

/// Parses a period such as `30d`, of at most a hundred years.
fn parse_days(text: &str) -> Option<u16> {
    text.strip_suffix('d')?
        .parse()
        .ok()
        .filter(|days| (1..=36_500).contains(days))
}
