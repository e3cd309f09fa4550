//! Links: the address that a client uses for this node, and the path of a blob.
//!
//! 1. A printed link ends in the file's name, because many programs look at the end of a link. The plain link always
//!    works too, and `Location` has that one.
//! 2. If a proxy tells which address the client used (`Forwarded`, `X-Forwarded-Proto`, `X-Forwarded-Host`), links use
//!    it too. Only the client that sent these headers gets such links.

use actix_web::HttpRequest;
use actix_web::http::header;
use gossip_cdn_protocol::ids::BadName;
use gossip_cdn_protocol::member::is_base_url;
use gossip_cdn_protocol::{BlobId, Payload};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::{Settings, keys};

/// What a blob has besides its payload. No link ends in such a name.
const BESIDE: [&str; 3] = ["holders", "qr", "versions"];
/// The characters that stand unescaped in a segment of a path (RFC 3986 section 2.3).
pub(super) const SEGMENT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// The client has connected by TLS.
#[derive(Debug, Clone, Copy)]
pub(super) struct Encrypted;

/// The link of a blob, with the name of its file if it has one.
pub(super) fn link(origin: &str, blob: BlobId, file_name: Option<&str>) -> String {
    match file_name.filter(|name| !BESIDE.contains(name)) {
        Some(name) => format!("{origin}/blobs/{blob}/{}", utf8_percent_encode(name, SEGMENT)),
        None => format!("{origin}/blobs/{blob}"),
    }
}

/// The link of a version: by its key if it has one, which must be of this node's owner.
pub(super) fn link_of(origin: &str, blob: BlobId, payload: Option<&Payload>) -> String {
    match payload.and_then(|payload| payload.object.as_ref()).filter(|object| !keys::is_folder(&object.key)) {
        Some(object) => format!("{origin}{}", keys::path_of(&object.bucket, &object.key)),
        None => link(origin, blob, payload.and_then(|payload| payload.file_name.as_deref())),
    }
}

/// The GUID in a path below `/blobs/`. The access check and the routes both use this result, so they cannot disagree.
pub(super) fn blob_in(path: &str) -> Result<Option<BlobId>, BadName> {
    let id = path.strip_prefix("/blobs/").and_then(|rest| rest.split('/').next());
    id.filter(|id| !id.is_empty()).map(str::parse).transpose()
}

/// Whether a path is that of a payload, with or without a name.
pub(super) fn is_payload(path: &str) -> bool {
    let Some(rest) = path.strip_prefix("/blobs/") else { return false };
    rest.split_once('/').is_none_or(|(_, name)| !name.is_empty() && !BESIDE.contains(&name))
}

/// Whether the link of a blob opens this path of it. It opens all but the list of holders, which names members.
pub(super) fn is_opened_by_link(path: &str) -> bool {
    path.splitn(4, '/').nth(3) != Some("holders")
}

/// The base URL of links: the public one if the operator set it, else the one that the client uses, else the node's own
/// address.
pub(super) fn origin_of(request: &HttpRequest, settings: &Settings) -> String {
    settings.public_url.clone().unwrap_or_else(|| as_seen(request, &settings.address))
}

fn as_seen(request: &HttpRequest, own: &str) -> String {
    let says = request.uri().authority().is_some() || request.headers().contains_key(header::HOST);
    let seen = request.connection_info();
    let scheme = if request.conn_data::<Encrypted>().is_some() { "https" } else { seen.scheme() };
    let origin = says.then(|| format!("{scheme}://{}", seen.host()));
    origin.filter(|origin| is_base_url(origin)).unwrap_or_else(|| own.to_owned())
}

#[cfg(test)]
mod tests {
    use actix_web::test::TestRequest;
    use uuid::Uuid;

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

    #[test]
    fn a_link_ends_in_the_name_of_the_file() {
        let blob = BlobId(Uuid::from_u128(1));
        let end = |name| link("http://a", blob, name).split_off("http://a/blobs/".len() + 36);
        assert_eq!(end(Some("a b/ä.txt")), "/a%20b%2F%C3%A4.txt");
        assert_eq!((end(None), end(Some("versions"))), (String::new(), String::new()));
        assert!(is_payload("/blobs/x") && is_payload("/blobs/x/a.txt"));
        assert!(!is_payload("/blobs/x/") && !is_payload("/blobs/x/qr") && !is_payload("/blobs"));
    }
}
