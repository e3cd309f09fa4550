//! Tests HTTPS for clients, which shares one port with plain HTTP and with traffic between nodes.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use gossip_cdn_cluster::{Node, eventually};
use gossip_cdn_world::time::wall_time;

/// Writes a certificate for `localhost` that is valid for two days, and its key, into these files.
pub fn certify(certificate: &Path, key: &Path) {
    certify_for(Duration::from_hours(48), certificate, key);
}

/// Writes a certificate for `localhost` with that lifetime, and its key, into these files.
pub fn certify_for(lifetime: Duration, certificate: &Path, key: &Path) {
    let pair = rcgen::KeyPair::generate().unwrap();
    let mut parameters = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
    parameters.not_before = wall_time().into();
    parameters.not_after = (wall_time() + lifetime).into();
    std::fs::write(key, pair.serialize_pem()).unwrap();
    std::fs::write(certificate, parameters.self_signed(&pair).unwrap().pem()).unwrap();
}

/// What curl prints if it trusts only that certificate; `None` if it fails.
pub fn curl(certificate: &Path, arguments: &[&str]) -> Option<String> {
    let output = Command::new("curl")
        .args(["--silent", "--show-error", "--cacert"])
        .arg(certificate)
        .args(arguments)
        .output()
        .unwrap();
    output
        .status
        .success()
        .then(|| String::from_utf8(output.stdout).unwrap())
}

#[test]
fn a_node_with_a_certificate_serves_browsers_plain_clients_and_nodes_at_one_port() {
    let folder = tempfile::tempdir().unwrap();
    let [certificate, key, file] =
        ["certificate.pem", "key.pem", "a.txt"].map(|name| folder.path().join(name));
    certify(&certificate, &key);
    let flags = [
        "--tls-cert",
        certificate.to_str().unwrap(),
        "--tls-key",
        key.to_str().unwrap(),
        "--no-bootstrap",
    ];
    let node = Node::start(&flags);
    let other = Node::alone();
    let base = node
        .server
        .url
        .replace("http://127.0.0.1", "https://localhost");
    std::fs::write(&file, "by TLS").unwrap();
    let link = curl(
        &certificate,
        &["--upload-file", file.to_str().unwrap(), &format!("{base}/")],
    )
    .unwrap();
    assert!(link.starts_with(&format!("{base}/blobs/")), "{link}");
    assert_eq!(
        curl(&certificate, &[link.trim()]).as_deref(),
        Some("by TLS")
    );
    let path = link.trim().strip_prefix(&base).unwrap();
    assert_eq!(node.get(path).body, b"by TLS");
    node.introduce(&other);
    eventually("another node has it", || other.get(path).body == b"by TLS");

    let old = folder.path().join("old.pem");
    std::fs::copy(&certificate, &old).unwrap();
    std::fs::write(&key, "no key").unwrap();
    assert!(
        curl(&old, &[link.trim()]).is_some(),
        "files that cannot be used change nothing"
    );
    certify(&certificate, &key);
    eventually("the new certificate is used", || {
        curl(&certificate, &[link.trim()]).is_some() && curl(&old, &[link.trim()]).is_none()
    });
}

#[test]
fn a_node_without_a_certificate_ends_such_connections_and_one_with_a_bad_one_does_not_start() {
    let node = Node::alone();
    assert!(
        curl(
            Path::new("/dev/null"),
            &["--insecure", &node.server.url.replace("http:", "https:")]
        )
        .is_none()
    );
    let refused = gossip_cdn_cluster::refusal(gossip_cdn_cluster::node_command().args([
        "node",
        "--listen",
        "127.0.0.1:0",
        "--tls-cert",
        "/dev/null",
        "--tls-key",
        "/dev/null",
    ]));
    assert!(refused.contains("--tls-cert"), "{refused}");
}
