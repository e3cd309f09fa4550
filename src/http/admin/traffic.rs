//! The routes of the statistics, the tails and the access logs. They show visitors' addresses, so
//! they need the admin right.

use std::time::Duration;

use actix_web::web::{Data, Payload, Query};
use actix_web::{FromRequest as _, HttpRequest, HttpResponse, delete, get, put};
use gossip_cdn_protocol::model::grant::scope::Right;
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
use crate::errors::{HttpError, problem};
use crate::{NO_STORE, auth};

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
        return Err(Error::Invalid(
            "bad-query",
            "Name the bucket in the path: /-/traffic/NAME.".to_owned(),
        )
        .into());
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
    Ok(report(
        &request,
        subject_of(&request, name, query.bucket).await?,
        &query,
    )
    .await?)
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
    Ok(HttpResponse::Ok()
        .insert_header(NO_STORE)
        .json(traffic.tail(&service, subject, query.into_inner()).await?))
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
    Ok(HttpResponse::Ok()
        .insert_header(NO_STORE)
        .json(AccessLogsResponse {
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
    auth::check(&request, Right::Admin, Resource::Bucket(&log.to))?;
    let (traffic, service, _) = state_of(&request).await?;
    Box::pin(service.set_access_log(&auth::principal(&request), &name, &log)).await?;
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
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    service.remove_access_log(&name).await?;
    Ok(HttpResponse::NoContent().finish())
}

/// Gives this node's statistics to another node that has been admitted.
pub async fn on_traffic(request: &HttpRequest, body: Payload) -> Result<HttpResponse, Problem> {
    let (traffic, service, sites) = state_of(request).await.map_err(|error| problem(&error))?;
    let answer = traffic
        .own_report(
            &service,
            &sites.describe_cache(),
            &read_question(body).await?,
        )
        .await;
    Ok(HttpResponse::Ok().json(answer.map_err(|error| problem(&error))?))
}

/// The same for its latest requests.
pub async fn on_tail(request: &HttpRequest, body: Payload) -> Result<HttpResponse, Problem> {
    let (traffic, service, _) = state_of(request).await.map_err(|error| problem(&error))?;
    Ok(HttpResponse::Ok().json(
        traffic
            .own_tail(&service, &read_question(body).await?)
            .map_err(|error| problem(&error))?,
    ))
}

async fn report(
    request: &HttpRequest,
    subject: Subject,
    query: &TrafficQuery,
) -> Result<HttpResponse, Error> {
    let (traffic, service, sites) = state_of(request).await?;
    let since = query
        .since
        .as_deref()
        .map_or(Ok(Span(Duration::from_hours(1))), str::parse);
    let Span(length) = since.map_err(|why| Error::Invalid("bad-query", format!("{why}.")))?;
    Ok(HttpResponse::Ok().insert_header(NO_STORE).json(
        traffic
            .report(&service, &sites.describe_cache(), subject, length)
            .await?,
    ))
}

async fn subject_of(
    request: &HttpRequest,
    name: String,
    wants_bucket: bool,
) -> Result<Subject, Error> {
    match auth::service_of(request)?
        .buckets
        .find(&auth::freshness(request), &name)
        .await
    {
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

async fn state_of(
    request: &HttpRequest,
) -> Result<(Data<Traffic>, Data<Service>, Data<Sites>), Error> {
    <(_, _, _)>::extract(request).await.map_err(Error::internal)
}
