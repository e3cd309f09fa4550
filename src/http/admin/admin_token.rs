//! Tells the command line on the node's machine where to find the admin token.

use actix_web::web::Data;
use actix_web::{HttpRequest, HttpResponse, get};
use gossip_cdn_schema::tokens::AdminTokenResponse;
use gossip_cdn_server::transport::Transport;
use gossip_cdn_service::{Error, Service};

use crate::errors::HttpError;

/// Names the file that holds the admin token. It never shows the token itself.
#[utoipa::path(tag = "tokens", responses((status = 200, description = "The path of the file", body = AdminTokenResponse),
    (status = 404, description = "The client is on another machine", content_type = "application/problem+json")))]
#[get("/-/admin-token")]
pub(crate) async fn locate(request: HttpRequest, service: Data<Service>) -> Result<HttpResponse, HttpError> {
    let file = Transport::of(&request).looks_local.then(|| service.settings.admin_token.file()).ok_or(Error::UnknownPath)?;
    Ok(HttpResponse::Ok().insert_header(("Cache-Control", "no-store")).json(AdminTokenResponse { file: file.display().to_string() }))
}
