//! The routes that show access: who can reach what, and who has done what.

use actix_web::web::{Data, Query};
use actix_web::{HttpResponse, get};
use gossip_cdn_protocol::WallTime;
use gossip_cdn_schema::access::audit::{AuditResponse, GrantsResponse};
use gossip_cdn_schema::time::{Span, parse_rfc3339};
use gossip_cdn_service::admin::audit::AuditQuery;
use gossip_cdn_service::admin::consequences::GrantFilter;
use gossip_cdn_service::{Error, Service};
use serde::Deserialize;

use crate::auth::may::MayManageAccess;
use crate::errors::{HttpError, bad_query};
use crate::uncached_json;

/// How many entries of the audit trail a response has by default.
const DEFAULT_LIMIT: usize = 1000;
/// The most entries in a response.
const MAX_LIMIT: usize = 100_000;

/// Which grants to list.
#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct GrantsQuery {
    /// Only those that may reach something under `BUCKET` or `BUCKET/PREFIX`.
    path: Option<String>,
    /// Only those that this key has made, or a key that it has issued, and so on.
    created_by: Option<String>,
    /// Only those that were made since this time in RFC 3339, or within a period such as `2d`.
    since: Option<String>,
    /// Also read all objects, and list those with a public ACL, whoever has set it and when.
    files: bool,
}

/// Which entries of the audit trail to list.
#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct TrailQuery {
    /// Only those about this bucket, folder, object or GUID.
    path: Option<String>,
    /// Only those of this key or person.
    key: Option<String>,
    /// Only those since this time in RFC 3339, or within a period such as `2d`.
    since: Option<String>,
    /// Only those before this time, which has the same forms.
    until: Option<String>,
    /// The most entries: 1,000 by default, and 100,000 at most.
    limit: Option<usize>,
}

/// Lists the settings, keys, links and invitations through which somebody gets or loses data, each
/// with its creator.
#[utoipa::path(
    tag = "access",
    params(GrantsQuery),
    responses((status = 200, description = "The grants", body = GrantsResponse)),
)]
#[get("/-/access")]
pub(crate) async fn list_grants(
    _may: MayManageAccess,
    Query(query): Query<GrantsQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let filter = GrantFilter {
        path: query.path.unwrap_or_default(),
        created_by: query.created_by,
        since: parse_time(&service, query.since)?,
        includes_files: query.files,
    };
    service.barriers.pass().await?;
    let grants = Box::pin(service.grants(&filter)).await?;
    Ok(uncached_json(GrantsResponse { grants }))
}

/// Lists the changes of settings, the sign-ins and the deletes at all nodes of the owner.
#[utoipa::path(
    tag = "access",
    params(TrailQuery),
    responses((status = 200, description = "The latest entries", body = AuditResponse)),
)]
#[get("/-/audit")]
pub(crate) async fn search_trail(
    _may: MayManageAccess,
    Query(query): Query<TrailQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let limit = query.limit.unwrap_or(DEFAULT_LIMIT);
    if !(1..=MAX_LIMIT).contains(&limit) {
        return Err(bad_query(format!("The limit must be between 1 and {MAX_LIMIT}.")).into());
    }
    let query = AuditQuery {
        path: query.path.unwrap_or_default(),
        key: query.key,
        since: parse_time(&service, query.since)?.unwrap_or_default(),
        until: parse_time(&service, query.until)?.unwrap_or(WallTime(u64::MAX)),
        limit,
    };
    Ok(uncached_json(Box::pin(service.search_trail(query)).await?))
}

/// Parses a time in RFC 3339, a date, or a period before now.
fn parse_time(service: &Service, text: Option<String>) -> Result<Option<WallTime>, Error> {
    let Some(text) = text else {
        return Ok(None);
    };
    let start_of_day = format!("{text}T00:00:00Z");
    if let Some(time) = parse_rfc3339(&text).or(parse_rfc3339(&start_of_day)) {
        return Ok(Some(time));
    }
    let Ok(Span(period)) = text.parse() else {
        return Err(bad_query(format!(
            "{text:?} is not a time. Write 2d, 2027-01-31 or 2027-01-31T12:00:00Z."
        )));
    };
    let millis = u64::try_from(period.as_millis()).unwrap_or(u64::MAX);
    Ok(Some(WallTime(service.now().0.saturating_sub(millis))))
}
