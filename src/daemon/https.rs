//! Keeps the visitors of sites and origins on HTTPS: by redirects, and by
//! `Strict-Transport-Security` (RFC 6797).

use std::sync::Arc;
use std::time::Duration;

use actix_web::http::header::{self, HeaderValue};
use actix_web::http::uri::Authority;
use actix_web::{HttpRequest, HttpResponse};
use gossip_cdn_server::guard::host_name;
use gossip_cdn_server::request::reuse;
use gossip_cdn_server::transport::is_https;

use crate::acme::Certificates;

/// A node's settings for keeping visitors on HTTPS.
pub(super) struct Https {
    /// The certificates that the node obtains by itself.
    pub(super) certificates: Option<Arc<Certificates>>,
    /// For how long browsers are to use only HTTPS.
    pub(super) hsts: Option<Duration>,
}

impl Https {
    /// Returns a redirect to HTTPS if the request came by plain HTTP, and the node has obtained a
    /// valid certificate for its host name.
    pub(super) fn redirect(&self, request: &HttpRequest) -> Option<HttpResponse> {
        let certificates = self.certificates.as_ref()?;
        if is_https(request) {
            return None;
        }
        // The response must not be reused, because a redirect replaces it once the certificate
        // arrives.
        reuse::forbid(request);
        let name = host_name(request.head())?;
        if !certificates.is_valid(&name, super::wall()) {
            return None;
        }

        // The node serves HTTP and HTTPS on the same port, so any other port stays as it is.
        let port = match requested_port(request) {
            None | Some(80) => 443,
            Some(port) => port,
        };
        Some(redirect(request, &name, port))
    }

    /// Adds `Strict-Transport-Security` to a response over HTTPS, if `--hsts` is set and the
    /// response does not have that header yet.
    pub(super) fn add_hsts(&self, request: &HttpRequest, response: &mut HttpResponse) {
        let Some(max_age) = self.hsts else {
            return;
        };
        let headers = response.headers_mut();
        if !is_https(request) || headers.contains_key(header::STRICT_TRANSPORT_SECURITY) {
            return;
        }
        if let Ok(value) = HeaderValue::try_from(format!("max-age={}", max_age.as_secs())) {
            headers.insert(header::STRICT_TRANSPORT_SECURITY, value);
        }
    }
}

/// Returns the port in the `Host` header of a request, if it has one.
fn requested_port(request: &HttpRequest) -> Option<u16> {
    let host = request.headers().get(header::HOST)?;
    Authority::try_from(host.as_bytes()).ok()?.port_u16()
}

/// Returns a permanent redirect to the request's path and query at `https://name:port`.
fn redirect(request: &HttpRequest, name: &str, port: u16) -> HttpResponse {
    let path = match request.uri().path_and_query() {
        Some(path) if path.as_str().starts_with('/') => path.as_str(),
        _ => "/",
    };
    let location = if port == 443 {
        format!("https://{name}{path}")
    } else {
        format!("https://{name}:{port}{path}")
    };
    HttpResponse::PermanentRedirect()
        .insert_header((header::LOCATION, location))
        .finish()
}

/// Answers a request at the port of `--redirect-from` with a redirect to HTTPS at `port`.
pub(super) fn redirect_to_port(request: &HttpRequest, port: u16) -> HttpResponse {
    match host_name(request.head()) {
        Some(name) => redirect(request, &name, port),
        None => HttpResponse::BadRequest().finish(),
    }
}
