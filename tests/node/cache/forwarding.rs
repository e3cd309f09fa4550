//! Tests which names and headers an origin gets.

use std::io::Write as _;
use std::net::TcpListener;
use std::sync::Arc;

use gossip_cdn_cluster::{Node, Start, send, site_in_front_of};
use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use super::origin::{FRESH, NAME, Origin, Seen, Step, get, node_with, purge, try_ask};
use crate::virtual_time;

#[test]
fn the_origin_gets_the_public_host_whose_port_is_in_the_key_and_a_purge_covers_all_ports() {
    let _world = virtual_time();
    let (version, shown) = Step::pair();
    let origin = Origin::start(move |seen, wire| {
        wire.respond(
            200,
            FRESH,
            format!(
                "{} {} {}",
                seen.header("host"),
                seen.header("x-forwarded-host"),
                shown.get()
            ),
        );
    });
    let nodes = origin.network();
    for expected in 0..2 {
        for node in &nodes {
            for (sent, host) in [
                ("WWW.Example.org.", NAME),
                ("www.example.ORG:8001", "www.example.org:8001"),
                ("www.example.org:81", "www.example.org:81"),
            ] {
                assert_eq!(
                    send("GET", &node.url("/a"), &[("host", sent)], None).text(),
                    format!("{host} {host} {expected}")
                );
            }
        }
        assert_eq!(origin.count(), 3 * (expected + 1));
        version.raise();
        assert_eq!(purge(&nodes[0], "/a"), [""; 0]);
    }
    let written = send(
        "POST",
        &nodes[0].url("/a"),
        &[("host", "www.example.org:81")],
        Some(b"x"),
    );
    assert!(
        written
            .text()
            .starts_with("www.example.org:81 www.example.org:81 ")
    );
}

#[test]
fn a_mirror_gets_its_own_name() {
    let _world = virtual_time();
    let origin = Origin::start(|seen, wire| {
        wire.respond(
            200,
            "",
            format!(
                "http://{} {}",
                seen.header("host"),
                seen.header("x-forwarded-host")
            ),
        )
    });
    let node = node_with(&origin.mirror());
    assert_eq!(get(&node, "/").text(), format!("{} {NAME}", origin.url));
}

#[test]
fn overrides_pass_unless_the_response_may_be_stored_and_a_claimed_address_never_does() {
    let _world = virtual_time();
    let origin = Origin::start(|_, wire| wire.respond(200, "", ""));
    let node = origin.node();
    let overrides = ["x-http-method-override", "x-original-url"];
    let others = ["x-original-filename", "x-hostname", "x-hosted-zone"];
    let addresses = [
        "true-client-ip",
        "cf-connecting-ip",
        "client-ip",
        "x-real-ip",
        "forwarded",
    ];
    let headers: Vec<_> = [&overrides[..], &others, &addresses]
        .concat()
        .into_iter()
        .map(|name| (name, "sent"))
        .collect();
    for (method, passed) in [
        ("GET", others.to_vec()),
        ("POST", [&overrides[..], &others].concat()),
    ] {
        try_ask(&node, method, "/", &headers).unwrap();
        let seen = origin.seen().pop().unwrap();
        let arrived: Vec<_> = headers
            .iter()
            .map(|(name, _)| *name)
            .filter(|name| seen.header(name) == "sent")
            .collect();
        assert_eq!(arrived, passed, "{method}");
    }
}

/// Starts an HTTPS server that answers with the name in TLS. Returns its port and its certificate
/// for `name`.
fn start_https(name: &str) -> (u16, String) {
    let pair = rcgen::KeyPair::generate().unwrap();
    let mut parameters = rcgen::CertificateParams::new([name.to_owned()]).unwrap();
    parameters
        .distinguished_name
        .push(rcgen::DnType::CommonName, name);
    let certificate = parameters.self_signed(&pair).unwrap();
    let chain = vec![certificate.der().clone()];
    let provider = Arc::new(gossip_cdn_platform::tls::provider());
    let builder = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap();
    let config = builder
        .with_no_client_auth()
        .with_single_cert(chain, PrivateKeyDer::Pkcs8(pair.serialize_der().into()));
    let config = Arc::new(config.unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        for tcp in listener.incoming().map_while(Result::ok) {
            let mut stream =
                StreamOwned::new(ServerConnection::new(Arc::clone(&config)).unwrap(), tcp);
            if Seen::read(&mut stream).is_ok() {
                let name = stream.conn.server_name().unwrap_or_default().to_owned();
                write!(
                    stream,
                    "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{name}",
                    name.len()
                )
                .unwrap();
            }
        }
    });
    (port, certificate.pem())
}

#[test]
fn the_public_name_is_sent_in_tls_and_the_certificate_may_be_for_it_or_for_the_name_in_the_url() {
    let folder = tempfile::tempdir().unwrap();
    let (public, public_certificate) = start_https("public.test");
    let (own, own_certificate) = start_https("localhost");
    let (untrusted, _) = start_https("untrusted.test");
    let trusted = folder.path().join("trusted");
    std::fs::write(&trusted, public_certificate + &own_certificate).unwrap();
    let cases = [
        (
            "",
            "public.test",
            format!("127.0.0.1:{public}"),
            Some("public.test"),
        ),
        ("", "own.test", format!("localhost:{own}"), Some("own.test")),
        (
            "preset = 'mirror'",
            "mirror.test",
            format!("localhost:{own}"),
            Some("localhost"),
        ),
        ("", "neither.test", format!("127.0.0.1:{own}"), None),
        ("", "untrusted.test", format!("127.0.0.1:{untrusted}"), None),
    ];
    let variables = vec![("SSL_CERT_FILE".to_owned(), trusted.display().to_string())];
    let node = Node::start_with(Start {
        flags: vec!["--no-bootstrap".to_owned()],
        variables,
        ..Start::default()
    });
    for (preset, name, address, sent) in cases {
        node.apply_site(
            &name.replace('.', "-"),
            &format!(
                "{preset}\n{}",
                site_in_front_of(name, &format!("https://{address}"))
            ),
        );
        let answer = node.get_with("/", &[("host", name)]);
        match sent {
            Some(sent) => assert_eq!(answer.text(), sent),
            None => assert_eq!(answer.status, 502, "{name}"),
        }
    }
}

/// nginx 1.22 redirects like this from a folder's name to the folder, because `port_in_redirect` is
/// on by default.
#[test]
fn a_redirect_to_the_public_name_with_the_origins_port_becomes_relative() {
    let _world = virtual_time();
    let origin = Origin::start(|seen, wire| {
        let port = wire.0.local_addr().unwrap().port();
        wire.respond(
            301,
            &format!("location: http://{}:{port}/docs/", seen.header("host")),
            "",
        );
    });
    assert_eq!(get(&origin.node(), "/docs").header("location"), "/docs/");
}
