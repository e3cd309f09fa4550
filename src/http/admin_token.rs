//! Tells the command line on the node's machine where to find the admin token.

use actix_web::web::Data;
use actix_web::{HttpRequest, HttpResponse, get};
use gossip_cdn_server::problem::Problem;
use serde::Serialize;
use utoipa::ToSchema;

use super::errors::Fault;
use super::{Context, auth};

/// The location of the admin token.
#[derive(Debug, Serialize, ToSchema)]
struct AdminTokenResponse {
    /// The absolute path of the file that holds it.
    file: String,
}

/// Names the file that holds the admin token. It never shows the token itself.
#[utoipa::path(tag = "tokens", responses((status = 200, description = "The path of the file", body = AdminTokenResponse),
    (status = 404, description = "The client is on another machine", content_type = "application/problem+json")))]
#[get("/-/admin-token")]
pub(super) async fn locate(request: HttpRequest, context: Data<Context>) -> Result<HttpResponse, Problem> {
    let file = auth::looks_local(&request).then(|| context.settings.admin_token.file()).ok_or(Fault::UnknownPath)?;
    Ok(HttpResponse::Ok().insert_header(("Cache-Control", "no-store")).json(AdminTokenResponse { file: file.display().to_string() }))
}
