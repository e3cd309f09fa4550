//! What a visitor has asked for, in the form that rules match.

use actix_web::HttpRequest;
use actix_web::http::header;
use gossip_cdn_schema::site::VisitorRequest;
use gossip_cdn_server::transport::is_https;
use percent_encoding::percent_decode_str;

/// Calls `action` with the properties of `request` that rules can match, and returns its result.
pub fn with_asked<T>(
    request: &HttpRequest,
    host: &str,
    action: impl FnOnce(&VisitorRequest<'_>) -> T,
) -> T {
    let header_values = |name| {
        request
            .headers()
            .get_all(name)
            .filter_map(|value| value.to_str().ok())
    };
    let mut cookies = String::new();
    for value in header_values(header::COOKIE) {
        cookies.push_str(value);
        cookies.push(';');
    }

    let encoded_path = request.path().strip_prefix('/').unwrap_or_default();
    action(&VisitorRequest {
        host,
        is_https: is_https(request),
        path: &percent_decode_str(encoded_path).decode_utf8_lossy(),
        encoded_path,
        query: request.query_string(),
        languages: header_values(header::ACCEPT_LANGUAGE)
            .next()
            .unwrap_or_default(),
        cookies: &cookies,
    })
}
