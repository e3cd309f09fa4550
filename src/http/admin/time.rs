//! `POST /-/confirm-time`, which ends a node's doubt about the time.

use actix_web::web::{Data, Query};
use actix_web::{HttpResponse, post};
use gossip_cdn_schema::status::TimeConfirmation;
use gossip_cdn_schema::time::parse_rfc3339;
use gossip_cdn_service::Service;
use serde::Deserialize;

use crate::auth::may::{MayAdmin, Membership};
use crate::errors::{HttpError, bad_query};
use crate::uncached_json;

/// The time that the operator confirms.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct TimeQuery {
    /// The present time in RFC 3339 and in UTC, such as `2026-05-01T12:00:00Z`.
    now: String,
}

/// Confirms the time, after a clock has jumped or clocks have disagreed.
///
/// This node then deletes what has expired by that time, and lets retentions end.
#[utoipa::path(
    tag = "node",
    params(TimeQuery),
    responses(
        (status = 200, description = "The node relies on the time", body = TimeConfirmation),
        (
            status = 409,
            description = "The voters' time differs by more than a minute, or they have none",
            content_type = "application/problem+json",
        ),
    ),
)]
#[post("/-/confirm-time")]
pub(crate) async fn confirm_time(
    _may: MayAdmin<Membership>,
    query: Query<TimeQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let Some(stated_time) = parse_rfc3339(&query.now) else {
        let detail = "`now` must be a time in UTC, such as 2026-05-01T12:00:00Z.";
        return Err(bad_query(detail).into());
    };
    Ok(uncached_json(service.confirm_time(stated_time).await?))
}
