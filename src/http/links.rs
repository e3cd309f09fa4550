//! Determines the base URL (scheme, host and port) for the links in a response.
//!
//! Behind a reverse proxy, links use the address in the `Forwarded`, `X-Forwarded-Proto` or `X-Forwarded-Host` header.
//! These headers affect only the response to the request that carries them.

use actix_web::HttpRequest;
use actix_web::http::header;
use gossip_cdn_protocol::model::member::is_base_url;
use gossip_cdn_runtime::gossip;
use gossip_cdn_server::transport::Encrypted;
use gossip_cdn_service::Settings;

/// The base URL of links: the public one if the operator set it, else the one that the client uses, else the node's own
/// address.
pub(crate) fn origin_of(request: &HttpRequest, settings: &Settings) -> String {
    settings.public_url.clone().unwrap_or_else(|| as_seen(request, &settings.address))
}

fn as_seen(request: &HttpRequest, own: &str) -> String {
    let says = request.uri().authority().is_some() || request.headers().contains_key(header::HOST);
    let seen = request.connection_info();
    // The command line sends the admin key over node-to-node TLS, which browsers cannot use.
    let is_https = request.conn_data::<Encrypted>().is_some() && gossip::caller_of(request).is_none();
    let scheme = if is_https { "https" } else { seen.scheme() };
    let origin = says.then(|| format!("{scheme}://{}", seen.host()));
    origin.filter(|origin| is_base_url(origin)).unwrap_or_else(|| own.to_owned())
}

#[cfg(test)]
mod tests {
    use actix_web::test::TestRequest;

    use super::*;

    const OWN: &str = "http://10.0.0.1:7701";

    #[test]
    fn links_are_under_the_host_of_the_request() {
        let origin = |host: &str| as_seen(&TestRequest::get().insert_header((header::HOST, host)).to_http_request(), OWN);
        assert_eq!(origin("localhost:7701"), "http://localhost:7701");
        assert_eq!(origin("[::1]:7701"), "http://[::1]:7701");
        assert_eq!(origin("a/b"), OWN);
        assert_eq!(origin("a\"><script>"), OWN);
        assert_eq!(as_seen(&TestRequest::get().to_http_request(), OWN), OWN);
    }

    #[test]
    fn links_are_as_the_client_of_a_proxy_sees_the_node() {
        let origin = |name: &'static str, value: &str| {
            let request = TestRequest::get().insert_header((header::HOST, "cdn.example")).insert_header((name, value));
            as_seen(&request.to_http_request(), OWN)
        };
        assert_eq!(origin("X-Forwarded-Proto", "https"), "https://cdn.example");
        assert_eq!(origin("Forwarded", "for=192.0.2.1;proto=https;host=other.example"), "https://other.example");
        assert_eq!(origin("X-Forwarded-Proto", "javascript"), OWN);
    }
}
