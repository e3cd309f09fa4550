//! Keeps the visitors of sites and origins on HTTPS: by redirects, and by
//! `Strict-Transport-Security` (RFC 6797).

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use actix_web::dev::ServerHandle;
use actix_web::http::header::{self, HeaderValue};
use actix_web::http::uri::Authority;
use actix_web::{App, HttpRequest, HttpResponse, web};
use gossip_cdn_http::CertificateExpiry;
use gossip_cdn_server::certificate::Certificate;
use gossip_cdn_server::guard::host_name;
use gossip_cdn_server::serve;
use gossip_cdn_server::transport::is_https;

use crate::acme::Certificates;

/// The most connections to the port that only redirects.
const MAX_REDIRECTED: usize = 1024;

/// What a node knows about HTTPS for its visitors.
pub(super) struct Https {
    /// The certificates that it gets by itself.
    pub(super) certificates: Option<Arc<Certificates>>,
    /// For how long browsers are to use only HTTPS.
    pub(super) hsts: Option<Duration>,
}

impl Https {
    /// The redirect for a plain request to a name that has such a certificate. HTTPS is at the same
    /// port.
    pub(super) fn redirect(&self, request: &HttpRequest) -> Option<HttpResponse> {
        let certificates = self.certificates.as_ref().filter(|_| !is_https(request))?;
        let name =
            host_name(request.head()).filter(|name| certificates.is_valid(name, super::wall()))?;
        let port = request
            .headers()
            .get(header::HOST)
            .and_then(|host| Authority::try_from(host.as_bytes()).ok()?.port_u16());
        Some(redirect(
            request,
            &name,
            port.filter(|port| *port != 80).unwrap_or(443),
        ))
    }

    pub(super) fn add_hsts(&self, request: &HttpRequest, response: &mut HttpResponse) {
        if let Some(Ok(value)) = self
            .hsts
            .filter(|_| is_https(request))
            .map(|time| HeaderValue::try_from(format!("max-age={}", time.as_secs())))
            && !response
                .headers()
                .contains_key(header::STRICT_TRANSPORT_SECURITY)
        {
            response
                .headers_mut()
                .insert(header::STRICT_TRANSPORT_SECURITY, value);
        }
    }
}

fn redirect(request: &HttpRequest, name: &str, port: u16) -> HttpResponse {
    let path = request
        .uri()
        .path_and_query()
        .map(|path| path.as_str())
        .filter(|path| path.starts_with('/'))
        .unwrap_or("/");
    let location = if port == 443 {
        format!("https://{name}{path}")
    } else {
        format!("https://{name}:{port}{path}")
    };
    HttpResponse::PermanentRedirect()
        .insert_header((header::LOCATION, location))
        .finish()
}

/// Starts a server that redirects every request to HTTPS at `port`.
pub(super) fn redirect_from(address: SocketAddr, port: u16) -> std::io::Result<ServerHandle> {
    let answer = move |request: HttpRequest| async move {
        host_name(request.head()).map_or_else(
            || HttpResponse::BadRequest().finish(),
            |name| redirect(&request, &name, port),
        )
    };
    let settings = serve::Settings {
        workers: Some(1),
        max_waiting: Some(MAX_REDIRECTED),
        ..serve::Settings::default()
    };
    let server = serve::serve(
        serve::listen(address)?,
        settings,
        move || App::new().default_service(web::to(answer)),
        |_, _| (),
    )?;
    let handle = server.handle();
    actix_rt::spawn(server);
    Ok(handle)
}

/// Tells when the certificate for clients expires, wherever it comes from.
pub(crate) fn certificate_expiry(
    certificate: Option<Arc<Certificate>>,
    renewed: Option<Arc<Certificates>>,
) -> CertificateExpiry {
    Box::new(move || {
        certificate
            .as_deref()
            .map(Certificate::expiry)
            .or_else(|| renewed.as_ref()?.expiry())
    })
}
