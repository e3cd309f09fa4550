//! Tells the command line on the node's machine where to find the admin key.
//!
//! The route answers only over node-to-node TLS, which an HTTP proxy on this machine cannot forward
//! for its clients.

use actix_web::web::Data;
use actix_web::{HttpRequest, HttpResponse, get};
use gossip_cdn_runtime::gossip;
use gossip_cdn_schema::access::AdminKeyResponse;
use gossip_cdn_server::transport::Transport;
use gossip_cdn_service::{Error, Service};

use crate::auth::may::Anybody;
use crate::errors::HttpError;
use crate::uncached_json;

/// Returns the path of the file that holds the admin key. The key itself is never returned.
#[utoipa::path(
    tag = "access",
    responses(
        (status = 200, description = "The path of the file", body = AdminKeyResponse),
        (
            status = 404,
            description = "The node is open, or the client is on another machine or does not use \
                           node-to-node TLS",
            content_type = "application/problem+json",
        ),
    ),
)]
#[get("/-/admin-key")]
pub(crate) async fn locate(
    _may: Anybody,
    request: HttpRequest,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let is_local_node_tls =
        Transport::of(&request).looks_local && gossip::caller_of(&request).is_some();
    if !is_local_node_tls {
        return Err(Error::UnknownPath.into());
    }
    let Some(key) = &service.settings.admin_key else {
        return Err(Error::UnknownPath.into());
    };
    key.publish().map_err(Error::internal)?;
    let file = key.file.display().to_string();
    Ok(uncached_json(AdminKeyResponse { file }))
}
