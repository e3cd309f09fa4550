//! Determines the base URL (scheme, host and port) for the links in a response.
//!
//! Behind a reverse proxy, links use the address in the `Forwarded`, `X-Forwarded-Proto` or
//! `X-Forwarded-Host` header. These headers affect only the response to the request that carries
//! them.

use actix_web::HttpRequest;
use actix_web::http::header;
use gossip_cdn_protocol::model::member::is_base_url;
use gossip_cdn_runtime::gossip;
use gossip_cdn_server::transport::Encrypted;
use gossip_cdn_service::Settings;

/// Returns the base URL for the links in a response: the configured public URL, or else the one
/// that the client used, or else the node's own address.
pub(crate) fn base_url_of(request: &HttpRequest, settings: &Settings) -> String {
    settings
        .public_url
        .clone()
        .unwrap_or_else(|| as_seen(request, &settings.address))
}

/// Returns the base URL that the client used, or `own_address` if the request names no host, or an
/// invalid host or scheme.
fn as_seen(request: &HttpRequest, own_address: &str) -> String {
    let names_host =
        request.uri().authority().is_some() || request.headers().contains_key(header::HOST);
    if !names_host {
        return own_address.to_owned();
    }

    let connection = request.connection_info();
    // Node-to-node TLS, over which the command line sends the admin key, does not count as HTTPS,
    // because a browser could not open such a link. `caller_of` recognises those connections.
    let is_https =
        request.conn_data::<Encrypted>().is_some() && gossip::caller_of(request).is_none();
    let scheme = if is_https {
        "https"
    } else {
        connection.scheme()
    };
    let base_url = format!("{scheme}://{}", connection.host());
    if is_base_url(&base_url) {
        base_url
    } else {
        own_address.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use actix_web::test::TestRequest;

    use super::*;

    const OWN: &str = "http://10.0.0.1:7701";

    #[test]
    fn links_are_under_the_host_of_the_request() {
        let base_url = |host: &str| {
            as_seen(
                &TestRequest::get()
                    .insert_header((header::HOST, host))
                    .to_http_request(),
                OWN,
            )
        };
        assert_eq!(base_url("localhost:7701"), "http://localhost:7701");
        assert_eq!(base_url("[::1]:7701"), "http://[::1]:7701");
        assert_eq!(base_url("a/b"), OWN);
        assert_eq!(base_url("a\"><script>"), OWN);
        assert_eq!(as_seen(&TestRequest::get().to_http_request(), OWN), OWN);
    }

    #[test]
    fn links_are_as_the_client_of_a_proxy_sees_the_node() {
        let base_url = |name: &'static str, value: &str| {
            let request = TestRequest::get()
                .insert_header((header::HOST, "cdn.example"))
                .insert_header((name, value));
            as_seen(&request.to_http_request(), OWN)
        };
        assert_eq!(
            base_url("X-Forwarded-Proto", "https"),
            "https://cdn.example"
        );
        assert_eq!(
            base_url("Forwarded", "for=192.0.2.1;proto=https;host=other.example"),
            "https://other.example"
        );
        assert_eq!(base_url("X-Forwarded-Proto", "javascript"), OWN);
    }
}
