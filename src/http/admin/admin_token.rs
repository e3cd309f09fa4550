//! `GET /-/admin-token`, which lets the CLI find the admin token file when it runs on the same machine as the node.

use actix_web::web::Data;
use actix_web::{HttpRequest, HttpResponse, get};
use gossip_cdn_schema::tokens::AdminTokenResponse;
use gossip_cdn_server::transport::Transport;
use gossip_cdn_service::{Error, Service};

use crate::errors::HttpError;

/// Returns the path of the admin token file. The token itself is never returned.
#[utoipa::path(tag = "tokens", responses((status = 200, description = "The path of the file", body = AdminTokenResponse),
    (status = 404, description = "The client is not on the node's machine, or connects through a proxy", content_type = "application/problem+json")))]
#[get("/-/admin-token")]
pub(crate) async fn locate(request: HttpRequest, service: Data<Service>) -> Result<HttpResponse, HttpError> {
    let file = Transport::of(&request).looks_local.then(|| service.settings.admin_token.file()).ok_or(Error::UnknownPath)?;
    Ok(HttpResponse::Ok().insert_header(("Cache-Control", "no-store")).json(AdminTokenResponse { file: file.display().to_string() }))
}
