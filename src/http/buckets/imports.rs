//! The routes that `gossip-cdn import` uses besides the S3 API.

use std::collections::BTreeMap;

use actix_web::web::{Data, Query};
use actix_web::{HttpRequest, HttpResponse, get, put};
use gossip_cdn_protocol::model::grant::policy::Action;
use gossip_cdn_protocol::model::object::import::ImportState;
use gossip_cdn_protocol::model::object::version_id::ObjectVersionId;
use gossip_cdn_schema::buckets::import::{ComparedPage, ExistingBucket, ImportsResponse};
use gossip_cdn_service::Service;
use gossip_cdn_service::auth::Resource;
use gossip_cdn_service::buckets::Bucket;
use serde::Deserialize;

use crate::auth::may::{AnyKey, May, MayAdmin, WholeBucket};
use crate::body::JsonBody;
use crate::errors::HttpError;
use crate::{DryRunQuery, auth, uncached_json};

/// Where a page begins.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct PageQuery {
    /// The last key of the previous page.
    after: Option<String>,
    /// The id of its last version.
    #[param(value_type = Option<String>)]
    version: Option<ObjectVersionId>,
}

/// Lists the buckets that were imported, or are being imported.
#[utoipa::path(
    tag = "buckets",
    responses((status = 200, description = "The imports", body = ImportsResponse)),
)]
#[get("/-/imports")]
pub(crate) async fn list_imports(
    AnyKey(principal): AnyKey,
    request: HttpRequest,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let mut buckets = service
        .buckets_of(&principal, &auth::freshness(&request), "", "", usize::MAX)
        .await?;
    buckets
        .retain(|bucket| service.allows(&principal, Action::Admin, Resource::Bucket(&bucket.name)));

    let mut response = ImportsResponse {
        imports: BTreeMap::new(),
        buckets: BTreeMap::new(),
    };
    for Bucket { name, config, .. } in buckets {
        let is_served = !config.public.is_empty() || config.site.is_some();
        response.buckets.insert(
            name.clone(),
            ExistingBucket {
                is_served,
                ignores_acls: config.ignores_acls,
            },
        );
        if let Some(state) = config.import {
            response.imports.insert(name, state);
        }
    }
    Ok(uncached_json(response))
}

/// Begins, continues or ends the import into a bucket.
#[utoipa::path(
    tag = "buckets",
    params(("bucket" = String, Path, description = "The bucket's name"), DryRunQuery),
    request_body = Object,
    responses(
        (status = 204, description = "The state is stored"),
        (
            status = 409,
            description = "The bucket is eventual",
            content_type = "application/problem+json",
        ),
    ),
)]
#[put("/-/imports/{bucket}")]
pub(crate) async fn put_import(
    May(WholeBucket(name)): MayAdmin<WholeBucket>,
    request: HttpRequest,
    query: Query<DryRunQuery>,
    JsonBody(state): JsonBody<ImportState>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    auth::note_routine(&request);
    Box::pin(service.set_import(&name, &state, query.dry_run)).await?;
    Ok(HttpResponse::NoContent().finish())
}

/// Lists the versions in a bucket with everything that an import compares.
#[utoipa::path(
    tag = "buckets",
    params(("bucket" = String, Path, description = "The bucket's name"), PageQuery),
    responses(
        (
            status = 200,
            description = "A page of versions; it is empty if there is no such bucket",
            body = ComparedPage,
        ),
    ),
)]
#[get("/-/imports/{bucket}")]
pub(crate) async fn compare(
    May(WholeBucket(name)): MayAdmin<WholeBucket>,
    query: Query<PageQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let page = service
        .compared_versions(
            &name,
            query.after.as_deref().unwrap_or_default(),
            query.version,
        )
        .await?;
    Ok(uncached_json(page))
}
