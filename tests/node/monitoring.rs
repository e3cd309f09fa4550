//! Tests the metrics, that the files in `deploy/` fit them, and the names of nodes.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::time::{Duration, UNIX_EPOCH};

use gossip_cdn_cluster::{Network, Node, eventually, key_id, noise, send};
use gossip_cdn_protocol::wire::VERSION;
use gossip_cdn_world::net::TcpStream;
use gossip_cdn_world::time::wall_time;

use crate::access::closed::run;
use crate::access::tls::{certify, certify_for};
use crate::virtual_time;

const SITE: (&str, &str) = ("host", "www.example.org");
/// This header sends a request to the S3 API.
const S3: (&str, &str) = ("x-amz-content-sha256", "UNSIGNED-PAYLOAD");

/// The value of a series, whose name is given without the prefix.
fn value(node: &Node, series: &str) -> u64 {
    let text = node.read("/metrics").text();
    let start = format!("gossip_cdn_{series} ");
    text.lines()
        .find_map(|line| line.strip_prefix(&start))
        .unwrap_or_else(|| panic!("{series} in {text}"))
        .parse()
        .unwrap()
}

fn requests(node: &Node, api: &str, operation: &str, status: u16) -> u64 {
    value(
        node,
        &format!(r#"requests_total{{api="{api}",operation="{operation}",status="{status}"}}"#),
    )
}

/// A node with a certificate and a site, which has answered some requests. So it has every metric.
pub(crate) fn node_in_use(folder: &std::path::Path) -> Node {
    let [certificate, key] = ["certificate.pem", "key.pem"].map(|name| folder.join(name));
    certify(&certificate, &key);
    let certificate = certificate.to_str().unwrap();
    let key = key.to_str().unwrap();
    let node = Node::start(&[
        "--tls-cert",
        certificate,
        "--tls-key",
        key,
        "--no-bootstrap",
    ])
    .serving("www.example.org", "site");
    assert_eq!(node.put("/site/a", &[1; 1000]).status, 201);
    assert_eq!(node.get_with("/a", &[SITE]).status, 200);
    node
}

#[test]
fn requests_are_counted_by_api_operation_and_status_and_bytes_by_bucket_and_site() {
    let _world = virtual_time();
    let folder = tempfile::tempdir().unwrap();
    let node = node_in_use(folder.path());
    node.put_with("/site/b", &[S3], &[2; 200]);
    node.get_with("/site/b", &[S3]);
    node.get_with("/site/none", &[S3]);
    node.get_with("/site/a", &[("range", "bytes=0-29")]);
    node.head("/site/a");
    let missing = node.get_with("/none", &[SITE]).body.len() as u64;
    for path in ["/blobs", "/", "/healthz", "/-/status"] {
        node.get(path);
    }
    node.put("/A_b.txt", b"outside buckets");
    for (api, operation, status) in [
        ("http", "download", 206),
        ("http", "head", 200),
        ("http", "list", 200),
        ("http", "page", 200),
        ("s3", "PutObject", 200),
        ("s3", "GetObject", 200),
        ("s3", "GetObject", 404),
        ("site", "download", 200),
        ("site", "download", 404),
    ] {
        assert_eq!(
            requests(&node, api, operation, status),
            1,
            "{api} {operation} {status}"
        );
    }
    assert_eq!(requests(&node, "http", "upload", 201), 2);
    assert_eq!(
        value(
            &node,
            r#"request_duration_seconds_count{api="s3",operation="GetObject",status_class="4xx"}"#
        ),
        1
    );
    assert_eq!(
        value(&node, r#"bucket_received_bytes_total{bucket="site"}"#),
        1200
    );
    let upload_response = format!("{}\n", node.url("/site/a")).len() as u64;
    assert_eq!(
        value(&node, r#"bucket_sent_bytes_total{bucket="site"}"#),
        1230 + upload_response
    );
    assert_eq!(
        value(&node, r#"site_sent_bytes_total{site="www.example.org"}"#),
        1000 + missing
    );
    assert_eq!(value(&node, r#"bucket_objects{bucket="site"}"#), 2);
}

#[test]
fn an_aborted_download_counts_only_what_was_sent() {
    let _world = virtual_time();
    let node = Node::alone();
    let size = 32 << 20;
    node.put("/videos/a", &noise(size, 1));
    let mut stream = TcpStream::connect(node.server.authority()).unwrap();
    stream
        .write_all(b"GET /videos/a HTTP/1.1\r\nHost: localhost\r\n\r\n")
        .unwrap();
    stream.read_exact(&mut [0; 2000]).unwrap();
    drop(stream);
    assert!(
        (1000..size as u64).contains(&value(&node, r#"bucket_sent_bytes_total{bucket="videos"}"#))
    );
}

#[test]
fn strangers_choose_no_label_and_a_key_for_metrics_learns_only_the_names_of_buckets() {
    let _world = virtual_time();
    let node = Node::locked().serving("www.example.org", "app");
    let writer = node.issue(&["read,write"]);
    let watcher = node.issue(&["metrics"]);
    assert_eq!(node.ask(&writer, "PUT", "/app/marker").status, 201);
    // This names a blob, although it looks like a bucket.
    assert_eq!(node.ask(&writer, "PUT", "/marker").status, 201);
    assert_eq!(node.ask(&writer, "GET", "/marker/a").status, 404);
    let preflight = [
        ("origin", "http://marker.example"),
        ("access-control-request-method", "GET"),
    ];
    for path in [
        "/marker",
        "/marker/a",
        "/app/marker?marker",
        "/gossip/marker",
        "/-/marker",
        "/blobs/marker",
        "/~marker/marker/a",
    ] {
        for headers in [
            &[][..],
            &[S3],
            &[SITE],
            &[("host", "marker.example")],
            &preflight,
            &[("authorization", "Bearer marker:marker")],
        ] {
            for method in ["GET", "OPTIONS", "DELETE"] {
                send(method, &node.url(path), headers, None);
            }
        }
    }
    gossip_cdn_cluster::send_raw(
        node.server.authority(),
        b"marker / HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n",
    );
    let text = node.ask(&watcher, "GET", "/metrics").text();
    assert!(
        text.contains(r#"gossip_cdn_bucket_objects{bucket="app"} 1"#),
        "{text}"
    );
    for secret in ["marker", key_id(&writer), "127.0.0.1"] {
        assert!(!text.contains(secret), "{secret} in {text}");
    }
}

#[test]
fn a_dead_voter_shows_in_the_metrics_of_the_other() {
    let _world = virtual_time();
    let mut network = Network::voting(2);
    network.nodes[1].server.kill();
    let node = &network.nodes[0];
    eventually("it is missed", || {
        value(node, r#"members{state="alive"}"#) == 1
    });
    assert_eq!(
        ["voters", "voters_live", "is_voter"].map(|series| value(node, series)),
        [2, 1, 1]
    );
    assert!(
        node.get("/metrics")
            .text()
            .contains(r#"requests_total{api="peer""#)
    );
}

#[test]
fn the_expiry_is_that_of_the_certificate_in_use() {
    let _world = virtual_time();
    let folder = tempfile::tempdir().unwrap();
    let node = node_in_use(folder.path());
    let hours_left = || {
        let now = wall_time().duration_since(UNIX_EPOCH).unwrap().as_secs();
        (value(&node, "certificate_expiry_timestamp_seconds") - now).div_ceil(3600)
    };
    assert_eq!(hours_left(), 48);
    certify_for(
        Duration::from_hours(120),
        &folder.path().join("certificate.pem"),
        &folder.path().join("key.pem"),
    );
    assert_eq!(hours_left(), 120);
    assert!(
        !Node::alone()
            .get("/metrics")
            .text()
            .contains("certificate_expiry")
    );
}

#[test]
fn every_metric_in_the_alert_rules_and_the_dashboard_exists() {
    let _world = virtual_time();
    let rules = include_str!("../../deploy/prometheus/alerts.yml");
    let dashboard = include_str!("../../deploy/grafana/dashboard.json");
    serde_json::from_str::<serde_json::Value>(dashboard).unwrap();
    let folder = tempfile::tempdir().unwrap();
    let node = node_in_use(folder.path());
    let mut text = String::new();
    let webhook = br#"{"url": "http://127.0.0.1:9/"}"#;
    assert_eq!(
        node.put_with(
            "/-/webhooks/hook",
            &[("content-type", "application/json")],
            webhook
        )
        .status,
        200
    );
    eventually("the files are counted", || {
        text = node.get("/metrics").text();
        text.contains("gossip_cdn_files{")
    });
    let exported: BTreeSet<&str> = text
        .lines()
        .filter_map(|line| line.split(['{', ' ']).next())
        .collect();
    for file in [rules, dashboard] {
        let words = file.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
        let named: BTreeSet<&str> = words
            .filter(|word| word.starts_with("gossip_cdn_"))
            .collect();
        assert!(!named.is_empty());
        assert_eq!(Vec::from_iter(named.difference(&exported)), [&""; 0]);
        // A misspelt state would match nothing, and its alert would never fire.
        for state in file
            .replace('\\', "")
            .split("state=\"")
            .skip(1)
            .filter_map(|rest| rest.split('"').next())
        {
            assert!(text.contains(&format!("{{state=\"{state}\"}}")), "{state}");
        }
    }
}

#[test]
fn members_shows_the_name_the_version_the_zone_and_the_vote_even_of_a_node_that_has_left() {
    let _world = virtual_time();
    let first = Node::locked_with(&["--zone", "attic"]);
    let mut second = first.add_member(&["--name", "birch", "--zone", "barn", "--no-vote"]);
    let host = gossip_cdn_platform::host::current().name();
    let version = env!("CARGO_PKG_VERSION");
    let first_id = first.id();
    let second_id = second.id().to_owned();
    let second_url = second.server.url.clone();
    let shows = |row: String| {
        run(&first, &["members"])
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" ")
            .contains(&row)
    };
    eventually("it shows itself", || {
        shows(format!(
            "{first_id} {} {} alive {version} {VERSION} attic yes",
            host.trim(),
            first.server.url
        ))
    });
    eventually("it shows the other", || {
        shows(format!(
            "{second_id} birch {second_url} alive {version} {VERSION} barn no"
        ))
    });
    assert_eq!(
        value(
            &second,
            &format!(r#"node_info{{id="{second_id}",name="birch",zone="barn"}}"#)
        ),
        1
    );
    second.server.terminate();
    eventually("it remembers the other", || {
        shows(format!(
            "{second_id} birch {second_url} left {version} {VERSION} barn no"
        ))
    });
}

#[test]
fn the_metrics_show_whether_a_node_is_ready() {
    let _world = virtual_time();
    let network = Network::placed(1, &[64 << 20, 64 << 20]);
    let node = &network.nodes[1];
    eventually("it is ready", || value(node, "ready") == 1);
    run(node, &["drain"]);
    assert_eq!((node.get("/readyz").status, value(node, "ready")), (503, 0));
}
