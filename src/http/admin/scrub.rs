//! `POST /-/scrub`, which starts a scrub: a background check of all stored data against its
//! checksums.

use actix_web::web::Data;
use actix_web::{HttpResponse, post};
use gossip_cdn_protocol::WallTime;
use gossip_cdn_schema::status::ScrubResponse;
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_store::ScrubState;

use crate::auth::may::MayAdmin;
use crate::errors::HttpError;
use crate::{NO_STORE, State};

/// Converts the progress of a scrub to its JSON form.
pub(crate) fn describe(state: ScrubState) -> ScrubResponse {
    let ScrubState {
        running,
        behind: _,
        begun,
        finished,
        blocks,
        bytes,
        bad,
        records_bad,
    } = state;
    let time = |millis| rfc3339(WallTime(millis));
    ScrubResponse {
        running,
        blocks,
        bytes,
        bad,
        records_bad,
        begun: time(begun),
        finished: finished.map(time),
    }
}

/// Starts a scrub (an integrity check of all stored data), unless one is already running.
#[utoipa::path(
    tag = "node",
    responses(
        (
            status = 202,
            description = "The scrub is running; /-/status shows its progress",
            body = ScrubResponse,
        ),
        (
            status = 401,
            description = "The access key is missing or invalid",
            content_type = "application/problem+json",
        ),
    ),
)]
#[post("/-/scrub")]
pub(crate) async fn scrub(_may: MayAdmin, state: Data<State>) -> Result<HttpResponse, HttpError> {
    state.scrub.start();
    Ok(HttpResponse::Accepted()
        .insert_header(NO_STORE)
        .json(describe(state.scrub.state())))
}
