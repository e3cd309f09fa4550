//! A small S3 client. Like the SDKs, it puts its signature of version 4 into a header.

use gossip_cdn_cluster::{Answer, Node, ROOT, try_send};
use gossip_cdn_world::time::wall_time;
use hmac::{Hmac, KeyInit as _, Mac as _};
use jiff::Timestamp;
use sha2::{Digest as _, Sha256};

/// The body of the request that turns a bucket's versioning on.
pub(crate) const VERSIONING: &str =
    "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";

/// Returns the time of the test's wall clock.
pub(crate) fn now() -> Timestamp {
    Timestamp::try_from(wall_time()).unwrap()
}

/// Sends a request with the root key. See [`try_send_to`].
pub(crate) fn send(node: &Node, method: &str, target: &str, body: &str) -> Answer {
    try_send_to(node.server.authority(), method, target, body).unwrap()
}

/// Sends a PUT that must succeed, such as one that creates a bucket or changes its settings.
pub(crate) fn put(node: &Node, target: &str, body: &str) {
    let answer = send(node, "PUT", target, body);
    assert_eq!(answer.status, 200, "{target}: {}", answer.text());
}

/// Sends a request with the root key to a node that may be down, and signs it by the test's clock.
/// The query of `target` must be canonical: encoded, sorted, and with a `=` after each name.
pub(crate) fn try_send_to(
    authority: &str,
    method: &str,
    target: &str,
    body: &str,
) -> Option<Answer> {
    const SIGNED: &str = "host;x-amz-content-sha256;x-amz-date";
    const PAYLOAD: &str = "UNSIGNED-PAYLOAD";
    let (id, secret) = ROOT.split_once(':').unwrap();
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let date = now().strftime("%Y%m%dT%H%M%SZ").to_string();
    let scope = format!("{}/us-east-1/s3/aws4_request", now().strftime("%Y%m%d"));

    let lines = format!("host:{authority}\nx-amz-content-sha256:{PAYLOAD}\nx-amz-date:{date}\n");
    let request = [method, path, query, &lines, SIGNED, PAYLOAD].join("\n");
    let digest = hex(&Sha256::digest(request));
    let mut key = format!("AWS4{secret}").into_bytes();
    for step in scope.split('/') {
        key = hmac_sha256(&key, step);
    }
    let text = format!("AWS4-HMAC-SHA256\n{date}\n{scope}\n{digest}");
    let signature = hex(&hmac_sha256(&key, &text));

    let authorization = format!(
        "AWS4-HMAC-SHA256 Credential={id}/{scope}, SignedHeaders={SIGNED}, Signature={signature}"
    );
    let headers = [
        ("authorization", authorization.as_str()),
        ("x-amz-content-sha256", PAYLOAD),
        ("x-amz-date", &date),
    ];
    let url = format!("http://{authority}{target}");
    let body = matches!(method, "PUT" | "POST").then_some(body.as_bytes());
    try_send(method, &url, &headers, body).ok()
}

/// Returns the HMAC-SHA256 of `text`.
pub(crate) fn hmac_sha256(key: &[u8], text: &str) -> Vec<u8> {
    let mac = Hmac::<Sha256>::new_from_slice(key).unwrap();
    mac.chain_update(text).finalize().into_bytes().to_vec()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Returns the contents of all XML elements with that name.
pub(crate) fn elements<'a>(xml: &'a str, name: &str) -> Vec<&'a str> {
    let end = format!("</{name}>");
    let mut contents = Vec::new();
    for rest in xml.split(&format!("<{name}>")).skip(1) {
        contents.extend(rest.split(&end).next());
    }
    contents
}
