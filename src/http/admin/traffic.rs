//! The routes of the statistics, the tails and the access logs. They show visitors' addresses, so
//! they need the admin right.

use std::time::Duration;

use actix_web::web::{Data, Payload, Query};
use actix_web::{FromRequest as _, HttpRequest, HttpResponse, delete, get, put};
use gossip_cdn_protocol::model::grant::policy::Action;
use gossip_cdn_protocol::model::owner::access_log::AccessLog;
use gossip_cdn_runtime::owner_calls::read_question;
use gossip_cdn_schema::site::requests::{AccessLogsResponse, TailQuery, TailResponse};
use gossip_cdn_schema::site::traffic::{Subject, TrafficResponse};
use gossip_cdn_schema::time::Span;
use gossip_cdn_server::problem::Problem;
use gossip_cdn_server::request::note;
use gossip_cdn_service::auth::Resource;
use gossip_cdn_service::{Error, Service};
use gossip_cdn_sites::Sites;
use gossip_cdn_traffic::Traffic;
use serde::Deserialize;

use crate::auth::may::{May, MayAdmin, WholeBucket};
use crate::body::JsonBody;
use crate::errors::{HttpError, bad_query, problem};
use crate::{auth, uncached_json};

/// Which traffic to report.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct TrafficQuery {
    /// How far to look back, such as `24h`: an hour by default, and at most `90d`.
    since: Option<String>,
    /// Report on the bucket even if it has a site.
    #[serde(default)]
    bucket: bool,
}

/// Returns the traffic of all sites, buckets and blobs at all your nodes.
#[utoipa::path(
    tag = "sites",
    params(TrafficQuery),
    responses((status = 200, description = "The traffic", body = TrafficResponse)),
)]
#[get("/-/traffic")]
pub(crate) async fn all_traffic(
    _may: MayAdmin,
    request: HttpRequest,
    query: Query<TrafficQuery>,
) -> Result<HttpResponse, HttpError> {
    if query.bucket {
        return Err(bad_query("Name the bucket in the path: /-/traffic/NAME.").into());
    }
    Ok(report(&request, Subject::All, &query).await?)
}

/// Returns the traffic of a site or a bucket at all your nodes.
#[utoipa::path(
    tag = "sites",
    params(
        ("bucket" = String, Path, description = "The name of the site or the bucket"),
        TrafficQuery,
    ),
    responses(
        (status = 200, description = "The traffic", body = TrafficResponse),
        (
            status = 404,
            description = "There is no such site or bucket",
            content_type = "application/problem+json",
        ),
    ),
)]
#[get("/-/traffic/{bucket}")]
pub(crate) async fn traffic_of(
    May(WholeBucket(name)): MayAdmin<WholeBucket>,
    request: HttpRequest,
    query: Query<TrafficQuery>,
) -> Result<HttpResponse, HttpError> {
    let subject = subject_of(&request, name, query.bucket).await?;
    Ok(report(&request, subject, &query).await?)
}

/// Returns the requests for a site or a bucket that all your nodes have answered since the previous
/// call.
#[utoipa::path(
    tag = "sites",
    params(
        ("bucket" = String, Path, description = "The name of the site or the bucket"),
        TailQuery,
    ),
    responses(
        (status = 200, description = "The requests", body = TailResponse),
        (
            status = 404,
            description = "There is no such site or bucket",
            content_type = "application/problem+json",
        ),
    ),
)]
#[get("/-/tail/{bucket}")]
pub(crate) async fn tail(
    May(WholeBucket(name)): MayAdmin<WholeBucket>,
    request: HttpRequest,
    query: Query<TailQuery>,
) -> Result<HttpResponse, HttpError> {
    let (traffic, service, _) = state_of(&request).await?;
    let subject = subject_of(&request, name, query.bucket).await?;
    let requests = traffic.tail(&service, subject, query.into_inner()).await?;
    Ok(uncached_json(requests))
}

/// Lists the access logs.
#[utoipa::path(
    tag = "sites",
    responses((status = 200, description = "The access logs", body = AccessLogsResponse)),
)]
#[get("/-/access-logs")]
pub(crate) async fn list_access_logs(
    _may: MayAdmin,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    Ok(uncached_json(AccessLogsResponse {
        access_logs: service.owner_settings()?.access_logs,
    }))
}

/// Starts or changes the access log of a site or a bucket. The body has `to`, and perhaps `format`
/// and `days`.
#[utoipa::path(
    tag = "sites",
    params(("bucket" = String, Path, description = "The name of the site or the bucket")),
    request_body = Object,
    responses(
        (status = 204, description = "The log is on"),
        (
            status = 409,
            description = "The target is public or a site",
            content_type = "application/problem+json",
        ),
    ),
)]
#[put("/-/access-logs/{bucket}")]
pub(crate) async fn put_access_log(
    May(WholeBucket(name)): MayAdmin<WholeBucket>,
    request: HttpRequest,
    JsonBody(log): JsonBody<AccessLog>,
) -> Result<HttpResponse, HttpError> {
    auth::check(&request, Action::Admin, Resource::Bucket(&log.to))?;
    let (traffic, service, _) = state_of(&request).await?;
    Box::pin(service.set_access_log(&auth::consent(&request), &name, &log)).await?;
    traffic.refresh_logs(&service);
    note(&request, |details| {
        details.change = serde_json::to_string(&log).ok()
    });
    Ok(HttpResponse::NoContent().finish())
}

/// Ends an access log. Its files stay until they expire.
#[utoipa::path(
    tag = "sites",
    params(("bucket" = String, Path, description = "The name of the site or the bucket")),
    responses(
        (status = 204, description = "The log is off"),
        (
            status = 404,
            description = "There is no such log",
            content_type = "application/problem+json",
        ),
    ),
)]
#[delete("/-/access-logs/{bucket}")]
pub(crate) async fn remove_access_log(
    May(WholeBucket(name)): MayAdmin<WholeBucket>,
    request: HttpRequest,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    service
        .remove_access_log(&auth::consent(&request), &name)
        .await?;
    Ok(HttpResponse::NoContent().finish())
}

/// Answers another node's request for this node's statistics. The caller must have authenticated
/// that node.
pub async fn on_traffic(request: &HttpRequest, body: Payload) -> Result<HttpResponse, Problem> {
    let (traffic, service, sites) = state_of(request).await.map_err(|error| problem(&error))?;
    let cache = sites.describe_cache();
    let question = read_question(body).await?;
    let report = traffic
        .own_report(&service, &cache, &question)
        .await
        .map_err(|error| problem(&error))?;
    Ok(HttpResponse::Ok().json(report))
}

/// Answers another node's request for the latest requests that this node has served. The caller
/// must have authenticated that node.
pub async fn on_tail(request: &HttpRequest, body: Payload) -> Result<HttpResponse, Problem> {
    let (traffic, service, _) = state_of(request).await.map_err(|error| problem(&error))?;
    let question = read_question(body).await?;
    let requests = traffic
        .own_tail(&service, &question)
        .map_err(|error| problem(&error))?;
    Ok(HttpResponse::Ok().json(requests))
}

/// Responds with the traffic of `subject` on all nodes, during the period that `query` asks for.
async fn report(
    request: &HttpRequest,
    subject: Subject,
    query: &TrafficQuery,
) -> Result<HttpResponse, Error> {
    let (traffic, service, sites) = state_of(request).await?;
    let Span(period) = match &query.since {
        Some(text) => text.parse().map_err(|why| bad_query(format!("{why}.")))?,
        None => Span(Duration::from_hours(1)),
    };
    let cache = sites.describe_cache();
    let report = traffic.report(&service, &cache, subject, period).await?;
    Ok(uncached_json(report))
}

/// Resolves `name` to a site or a bucket. A bucket that has a site stands for that site, unless
/// `wants_bucket` is true.
async fn subject_of(
    request: &HttpRequest,
    name: String,
    wants_bucket: bool,
) -> Result<Subject, Error> {
    let buckets = &auth::service_of(request)?.buckets;
    match buckets.find(&auth::freshness(request), &name).await {
        Ok(bucket) if bucket.config.site.is_some() && !wants_bucket => Ok(Subject::Site(name)),
        Ok(_) => Ok(Subject::Bucket(name)),
        Err(Error::UnknownBucket) => Err(Error::NotFound(
            "no-site",
            format!(
                "There is no site or bucket {name}. `gossip-cdn site ls` shows the site of each \
                 host name."
            ),
        )),
        Err(error) => Err(error),
    }
}

/// Extracts the application data that these routes need.
async fn state_of(
    request: &HttpRequest,
) -> Result<(Data<Traffic>, Data<Service>, Data<Sites>), Error> {
    <(_, _, _)>::extract(request).await.map_err(Error::internal)
}
