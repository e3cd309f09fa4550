//! Tests HTTP/2 with curl.

use gossip_cdn_cluster::Node;

use super::folder::{Folder, NAME};
use crate::access::tls::{certify, curl};

#[test]
fn a_site_speaks_http2_and_such_a_connection_does_not_reach_the_api() {
    let keys = tempfile::tempdir().unwrap();
    let large = "a".repeat(3 << 20);
    let [certificate, key] = ["certificate.pem", "key.pem"].map(|name| keys.path().join(name));
    certify(&certificate, &key);
    let node = Node::locked_with(&[
        "--tls-cert",
        certificate.to_str().unwrap(),
        "--tls-key",
        key.to_str().unwrap(),
        "--hsts",
        "1d",
    ]);
    Folder::with(&[("index.html", "page"), ("large", &large)])
        .publish(&node, &[])
        .expect(0);
    let to = format!("::{}", node.server.authority());
    let format = " %{http_version} %{http_code} %header{strict-transport-security}";
    let ask = |url: &str, flags: &[&str]| {
        curl(
            &certificate,
            &[
                &[
                    "--insecure",
                    "--noproxy",
                    "*",
                    "--connect-to",
                    &to,
                    "-w",
                    format,
                    url,
                ],
                flags,
            ]
            .concat(),
        )
        .unwrap()
    };
    let site = format!("https://{NAME}/");
    assert_eq!(ask(&site, &[]), "page 2 200 max-age=86400");
    assert_eq!(ask(&site, &["--http1.1"]), "page 1.1 200 max-age=86400");
    assert!(!ask(&site, &["--include", "-H", "if-none-match: *"]).contains("content-length"));
    assert!(ask(&format!("{site}large"), &[]) == format!("{large} 2 200 max-age=86400"));
    assert!(ask(&format!("{site}?{}", "a".repeat(16_382)), &[]).starts_with("page 2 200"));
    for length in [16_383, 40_000] {
        let long = format!("{site}?{}", "a".repeat(length));
        assert!(
            ask(&long, &[]).ends_with(" 2 414 ")
                && ask(&long, &["--http1.1"]).ends_with(" 1.1 414 "),
            "{length}"
        );
    }
    assert!(ask(&format!("{site}healthz"), &["-H", "host: localhost"]).ends_with(" 2 421 "));
    assert!(ask("https://localhost/healthz", &[]).ends_with(" 1.1 200 "));
}
