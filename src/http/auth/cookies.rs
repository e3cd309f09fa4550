//! The cookie with which a browser shows that it has sent the password of a link. Pictures and
//! downloads cannot send a header. The cookie opens nothing without the link's token, so a request
//! from another site gains nothing by it.

use actix_web::http::header::{self, HeaderValue};
use actix_web::{HttpMessage as _, HttpRequest, HttpResponse};
use gossip_cdn_protocol::model::grant::link::LinkCredential;
use gossip_cdn_protocol::model::grant::stored_link::LinkSecret;
use gossip_cdn_server::transport::Encrypted;
use gossip_cdn_service::Service;

use super::carried_link;

/// The value of `Set-Cookie` for the response to a request.
struct NewCookie(HeaderValue);

/// The proof for the link in a request's URL.
pub(super) fn sent(request: &HttpRequest) -> Option<&str> {
    let start = format!("link-{}=", secret_in(request)?.id());
    let lines = request
        .headers()
        .get_all(header::COOKIE)
        .filter_map(|line| str::from_utf8(line.as_bytes()).ok());
    lines
        .flat_map(|line| line.split(';'))
        .find_map(|cookie| cookie.trim().strip_prefix(&start))
}

/// Notes that the client gets a proof, which lasts until its browser is closed. Its link has been
/// verified.
pub(super) fn issue(request: &HttpRequest, service: &Service) {
    let is_https =
        request.conn_data::<Encrypted>().is_some() || request.connection_info().scheme() == "https";
    let secure = if is_https { "; Secure" } else { "" };
    if let Some(secret) = secret_in(request)
        && let Some(proof) = service.password_proof(secret)
        && let Ok(value) = format!(
            "link-{}={}; Path=/; HttpOnly; SameSite=Lax{secure}",
            secret.id(),
            proof.reveal()
        )
        .try_into()
    {
        request.extensions_mut().insert(NewCookie(value));
    }
}

pub(super) fn set_cookie(request: &HttpRequest, response: &mut HttpResponse) {
    if let Some(NewCookie(value)) = request.extensions().get() {
        response
            .headers_mut()
            .append(header::SET_COOKIE, value.clone());
        response
            .headers_mut()
            .insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    }
}

fn secret_in(request: &HttpRequest) -> Option<LinkSecret> {
    if let LinkCredential::Stored(secret) = carried_link(request)? {
        Some(secret)
    } else {
        None
    }
}
