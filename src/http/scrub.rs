//! The scrub: this route starts it, and the status shows it.

use super::State;
use crate::http::errors::HttpError;
use actix_web::web::Data;
use actix_web::{HttpResponse, post};
use gossip_cdn_protocol::WallTime;
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_store::ScrubState;
use serde::Serialize;
use utoipa::ToSchema;

use super::auth::MayAdmin;

/// The progress of the running scrub, or the result of the last one.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct ScrubShown {
    /// Whether one is running.
    running: bool,
    /// Payloads checked.
    payloads: u64,
    /// Bytes checked.
    bytes: u64,
    /// Payloads found damaged.
    bad: u64,
    /// Rows of records found damaged; the next start of the node repairs them.
    records_bad: u64,
    /// When it began; before the first one, when the data folder was made.
    begun: String,
    /// When the last one ended.
    finished: Option<String>,
}

impl From<ScrubState> for ScrubShown {
    fn from(state: ScrubState) -> Self {
        let ScrubState { running, behind: _, begun, finished, payloads, bytes, bad, records_bad } = state;
        let time = |millis| rfc3339(WallTime(millis));
        Self { running, payloads, bytes, bad, records_bad, begun: time(begun), finished: finished.map(time) }
    }
}

/// Starts a scrub, unless one is running.
#[utoipa::path(tag = "node", responses((status = 202, description = "The scrub is running; /status shows its progress", body = ScrubShown),
    (status = 401, description = "The write token is missing or wrong", content_type = "application/problem+json")))]
#[post("/scrub")]
pub(super) async fn scrub(_may: MayAdmin, state: Data<State>) -> Result<HttpResponse, HttpError> {
    state.scrub.start();
    Ok(HttpResponse::Accepted().insert_header(("Cache-Control", "no-store")).json(ScrubShown::from(state.scrub.state())))
}
