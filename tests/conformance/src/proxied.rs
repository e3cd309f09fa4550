//! Tests a node behind an nginx reverse proxy that is configured as in `deploy/nginx.conf`.

use std::path::Path;
use std::process::Command;

use gossip_cdn_cluster::{Node, Start, eventually, node_command, noise, send};

use crate::peers::Peer;

#[test]
fn clients_reach_a_node_through_the_proxy_and_nobody_speaks_as_a_node() {
    let folder = tempfile::tempdir().unwrap();
    let flags = ["--no-bootstrap", "--host", "cdn.example.org"]
        .map(str::to_owned)
        .to_vec();
    let node = Node::start_as(
        folder.path(),
        Start {
            flags,
            ..Start::default()
        },
    );
    let example = std::fs::read_to_string(
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/nginx.conf"),
    )
    .unwrap();
    let proxy = Peer::nginx_with(&example.replace("http://127.0.0.1:7701", &node.server.url));
    let headers = [
        ("host", "cdn.example.org"),
        ("content-type", "application/json"),
    ];

    let bytes = noise(3 << 20, 1);
    let stored = send(
        "PUT",
        &format!("{}/a.bin", proxy.url),
        &headers,
        Some(&bytes),
    );
    assert_eq!(stored.status, 201, "{}", stored.text());
    let path = stored
        .header("location")
        .split_once("/blobs/")
        .map(|(_, id)| format!("/blobs/{id}"))
        .unwrap();
    assert!(send("GET", &format!("{}{path}", proxy.url), &headers, None).body == bytes);
    // nginx asks the node for the whole file to fill its cache, and serves the range from there.
    let part = send(
        "GET",
        &format!("{}{path}", proxy.url),
        &[headers[0], ("range", "bytes=100-199")],
        None,
    );
    assert!(
        part.status == 206 && part.body == bytes[100..200],
        "{} {}",
        part.status,
        part.body.len()
    );
    let replaced = send(
        "PUT",
        &format!("{}{path}", proxy.url),
        &headers,
        Some(b"new"),
    );
    assert_eq!(
        replaced.text(),
        format!("http://cdn.example.org{path}/a.bin\n"),
        "a link for people"
    );
    eventually("what was kept is given up", || {
        send("GET", &format!("{}{path}", proxy.url), &headers, None).body == b"new"
    });
    for kind in ["exchange", "rumors", "block", "push", "pin"] {
        assert_eq!(
            send(
                "POST",
                &format!("{}/gossip/{kind}", proxy.url),
                &headers,
                Some(b"{}")
            )
            .status,
            403
        );
        // A proxy that lets such a request through has no node's key.
        let through = [("content-type", "application/json")];
        send(
            "POST",
            &node.url(&format!("/gossip/{kind}")),
            &through,
            Some(b"{}"),
        )
        .problem(403);
    }
}

#[test]
fn the_command_line_reaches_a_node_behind_tls_if_it_trusts_the_certificate() {
    let folder = tempfile::tempdir().unwrap();
    let key = folder.path().join("key.pem");
    let certificate = folder.path().join("certificate.pem");
    let made = Command::new("openssl")
        .args([
            "req",
            "-x509",
            "-newkey",
            "ec",
            "-pkeyopt",
            "ec_paramgen_curve:P-256",
            "-nodes",
            "-days",
            "2",
            "-subj",
            "/CN=localhost",
        ])
        .args([
            "-addext",
            "subjectAltName=DNS:localhost",
            "-addext",
            "basicConstraints=critical,CA:FALSE",
            "-keyout",
        ])
        .arg(&key)
        .arg("-out")
        .arg(&certificate)
        .output()
        .unwrap();
    assert!(made.status.success(), "{made:?}");
    let node = Node::alone();
    let proxy = Peer::nginx_with(&format!(
        "server {{ listen 80 ssl; ssl_certificate {}; ssl_certificate_key {};\nlocation / {{ \
         proxy_pass {}; proxy_set_header Host $http_host; proxy_set_header X-Forwarded-Proto \
         $scheme; }} }}",
        certificate.display(),
        key.display(),
        node.server.url
    ));
    let public = proxy.url.replace("http://127.0.0.1", "https://localhost");
    let run = |arguments: &[&str], trusted: &Path| {
        node_command()
            .args(arguments)
            .env("SSL_CERT_FILE", trusted)
            .env("GOSSIP_CDN_NODE", &public)
            .output()
            .unwrap()
    };
    let file = folder.path().join("a.bin");
    std::fs::write(&file, noise(300_000, 2)).unwrap();
    let put = run(&["put", file.to_str().unwrap()], &certificate);
    let link = String::from_utf8(put.stdout).unwrap();
    assert!(
        link.starts_with(&format!("{public}/blobs/")),
        "{link}{}",
        String::from_utf8_lossy(&put.stderr)
    );
    assert!(run(&["get", link.trim(), "-o", "-"], &certificate).stdout == noise(300_000, 2));
    // The key is no certificate, so nothing is trusted.
    let refused = run(&["ls"], &key);
    assert_eq!(refused.status.code(), Some(5));
    assert!(
        String::from_utf8_lossy(&refused.stderr).contains("SSL_CERT_FILE"),
        "{}",
        String::from_utf8_lossy(&refused.stderr)
    );
}

#[test]
fn the_command_line_says_where_a_proxy_sends_it() {
    let proxy =
        Peer::nginx_with("server { listen 80; return 301 https://files.example.org$request_uri; }");
    let refused = node_command()
        .args(["ls", "--node", &proxy.url])
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&refused.stderr);
    assert!(
        refused.status.code() == Some(1)
            && said.contains("redirected to https://files.example.org/-/buckets"),
        "{said}"
    );
}
