//! Tests the limit on failed logins, and what the log says about clients.

use std::path::Path;

use gossip_cdn_cluster::{Node, ROOT, Start, eventually, key_id, root_key_variables, send_raw};
use serde_json::{Value, json};

use super::closed::run;
use super::pools::{begin, metric, send_on, status};
use crate::virtual_time;

const GUESSER: &str = "x-forwarded-for: 192.0.2.1\r\n";

/// A locked node that logs as JSON into that file.
fn logging_to(log: &Path, flags: &[&str]) -> Node {
    let flags = ["--closed", "--log-format", "json", "--log", "info"]
        .iter()
        .chain(flags)
        .map(ToString::to_string)
        .collect();
    Node::start_with(Start {
        flags,
        variables: root_key_variables(ROOT),
        log: Some(log.to_owned()),
        ..Start::default()
    })
}

/// Waits for a line of the log that has all these fields.
fn assert_logged(log: &Path, fields: &Value) {
    eventually(&format!("the log has {fields}"), || {
        let text = std::fs::read_to_string(log).unwrap();
        let mut lines = text
            .lines()
            .filter_map(|line| serde_json::from_str::<Value>(line).ok());
        lines.any(|line| {
            fields
                .as_object()
                .unwrap()
                .iter()
                .all(|(name, value)| line[name] == *value)
        })
    });
}

#[test]
fn a_parallel_guesser_gets_few_tries_and_locks_out_nobody_else() {
    let log = tempfile::NamedTempFile::new().unwrap();
    let node = logging_to(
        log.path(),
        &[
            "--failed-logins",
            "3",
            "--trusted-proxy",
            "127.0.0.0/8",
            "--workers",
            "1",
        ],
    );
    let issued = node.issue(&["read"]);
    let operator = begin(&node, ROOT, "HEAD /-/whoami", GUESSER);
    assert_eq!(status(&operator), 200);

    let guesses: Vec<_> = (0..30)
        .map(|number| {
            begin(
                &node,
                &format!("root:guess-{number}"),
                "HEAD /-/whoami",
                GUESSER,
            )
        })
        .collect();
    let statuses: Vec<_> = guesses.iter().map(status).collect();
    assert_eq!(
        [401, 429].map(|wanted| statuses.iter().filter(|status| **status == wanted).count()),
        [3, 27]
    );
    assert_eq!(
        status(&begin(&node, ROOT, "HEAD /-/whoami", GUESSER)),
        429,
        "even the right guess"
    );

    send_on(&operator, ROOT, "HEAD /-/whoami", GUESSER);
    assert_eq!(status(&operator), 200);
    for (key, from) in [
        (issued.as_str(), GUESSER),
        (&node.admin_key(), GUESSER),
        (ROOT, "x-forwarded-for: 192.0.2.1, 192.0.2.2\r\n"),
    ] {
        assert_eq!(
            status(&begin(&node, key, "HEAD /-/whoami", from)),
            200,
            "{from}"
        );
    }

    assert_eq!(
        (
            node.ask("nobody:secret", "GET", "/-/status").status,
            node.get("/app/k?share=forged").status
        ),
        (401, 403)
    );
    assert_eq!(metric(&node, "failed_logins_total"), 33);
    assert_logged(
        log.path(),
        &json!({"target": "audit", "level": "WARN", "client": "192.0.2.1", "root_key": true}),
    );
}

#[test]
fn the_log_names_the_client_and_its_key_but_no_secret() {
    let log = tempfile::NamedTempFile::new().unwrap();
    let node = logging_to(log.path(), &[]);
    let logged = |fields| assert_logged(log.path(), &fields);
    let key = node.issue(&["read,write:app"]);
    let admin = node.admin_key();
    logged(
        json!({"target": "audit", "level": "INFO", "key": key_id(&admin), "path": "/-/keys", "subject": key_id(&key)}),
    );

    node.ask_with(
        &key,
        "PUT",
        "/app/k",
        &[("x-forwarded-for", "192.0.2.1")],
        Some(b"bytes"),
    );
    logged(
        json!({"client": "127.0.0.1", "key": key_id(&key), "host": node.server.authority(), "path": "/app/k", "status": 201}),
    );
    node.ask(&key, "GET", "/other/k");
    logged(
        json!({"target": "audit", "message": "refused", "key": key_id(&key), "status": 403, "error": "right"}),
    );
    node.get("/app?list-type=2");
    logged(
        json!({"target": "audit", "key": null, "operation": "ListObjectsV2", "error": "AccessDenied"}),
    );
    node.ask("root:a-wrong-secret", "GET", "/-/status");
    logged(json!({"target": "audit", "key": null, "rejected_key": "root", "error": "wrong-key"}));
    node.ask("correct-horse-battery:root", "GET", "/-/status");

    let link = node.ask(&key, "POST", "/-/shares?bucket=app&key=k").json()["url"]
        .as_str()
        .unwrap()
        .to_owned();
    let token = link.split_once("share=").unwrap().1;
    node.get(&format!("/app/k?share={token}"));
    logged(json!({"key": format!("link:{}", key_id(&key)), "status": 200}));
    node.ask(&key, "DELETE", &format!("/-/%73hares/{token}"));
    logged(
        json!({"target": "audit", "method": "DELETE", "path": "/-/shares/TOKEN", "status": 204}),
    );

    node.as_admin("POST", "/-/secret");
    logged(json!({"target": "audit", "level": "WARN", "key": key_id(&admin), "path": "/-/secret"}));
    let text = std::fs::read_to_string(log.path()).unwrap();
    for secret in [key.as_str(), admin.as_str(), ROOT]
        .map(|key| key.split_once(':').unwrap().1)
        .into_iter()
        .chain([token, "a-wrong-secret"])
    {
        assert!(!text.contains(secret), "{secret} is in {text}");
    }
}

#[test]
fn a_stranger_cannot_write_a_long_line_to_the_log() {
    let long = "A".repeat(20_000);
    for format in ["json", "pretty"] {
        let log = tempfile::NamedTempFile::new().unwrap();
        let flags = ["--closed", "--log", "info", "--log-format", format]
            .map(str::to_owned)
            .into();
        let node = Node::start_with(Start {
            flags,
            log: Some(log.path().to_owned()),
            ..Start::default()
        });
        // A target beyond 16 KiB is refused before it reaches the log.
        let accepted = "A".repeat(16_000);
        for (method, path, host) in [
            ("GET", &*long, "localhost"),
            ("GET", &accepted, "localhost"),
            (&long, "", "localhost"),
            ("GET", "", &long),
            ("GET", "last", "localhost"),
        ] {
            send_raw(
                node.server.authority(),
                format!(
                    "{method} /app/{path} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n"
                )
                .as_bytes(),
            );
        }
        let text = || std::fs::read_to_string(log.path()).unwrap();
        eventually("all requests are logged", || text().contains("/app/last"));
        assert!(text().lines().all(|line| line.len() < 2000));
        let cut = Vec::from_iter(
            text()
                .lines()
                .filter(|line| line.contains("AAA…"))
                .map(str::to_owned),
        );
        assert!(
            cut.len() >= 3 && cut.iter().all(|line| line.contains("status")),
            "{cut:?}"
        );
    }
}

#[test]
fn the_audit_log_says_what_was_shared_changed_or_unlocked() {
    let log = tempfile::NamedTempFile::new().unwrap();
    let node = logging_to(log.path(), &[]);
    let logged = |fields| assert_logged(log.path(), &fields);
    let s3 = |method: &str, path: &str, headers: &[(&str, &str)]| {
        let answer = node.ask_with(
            ROOT,
            method,
            path,
            headers,
            (method == "PUT").then_some(b""),
        );
        assert!(answer.status < 300, "{}", answer.text());
        answer
    };
    s3(
        "PUT",
        "/vault",
        &[("x-amz-bucket-object-lock-enabled", "true")],
    );
    node.issue(&["read:vault/in/"]);
    logged(json!({"target": "audit", "path": "/-/keys", "change": "read:vault/in/"}));
    node.ask(ROOT, "POST", "/-/shares?bucket=vault&key=in/");
    logged(json!({"target": "audit", "path": "/-/shares", "subject": "/vault/in/"}));
    node.as_admin("PATCH", "/-/buckets/vault?public=true&prefix=www/");
    logged(
        json!({"target": "audit", "path": "/-/buckets/vault", "change": "public=true&prefix=www/", "status": 200}),
    );
    node.as_admin("POST", "/-/scrub?share=secret-token");
    s3("PUT", "/vault?acl", &[("x-amz-acl", "private")]);
    logged(json!({"target": "audit", "operation": "PutBucketAcl", "change": "public=false"}));

    let lock = [
        ("x-amz-object-lock-mode", "GOVERNANCE"),
        (
            "x-amz-object-lock-retain-until-date",
            "2200-01-01T00:00:00Z",
        ),
    ];
    let version = s3("PUT", "/vault/a", &lock)
        .header("x-amz-version-id")
        .to_owned();
    s3(
        "DELETE",
        &format!("/vault/a?versionId={version}"),
        &[("x-amz-bypass-governance-retention", "true")],
    );
    logged(
        json!({"target": "audit", "level": "WARN", "key": "root", "bucket": "vault", "object": "a", "version": version}),
    );
    assert!(
        !std::fs::read_to_string(log.path())
            .unwrap()
            .contains("secret-token")
    );
}

#[test]
fn doctor_names_a_proxy_that_the_node_does_not_trust() {
    let _world = virtual_time();
    let forward = |node: &Node, requests: usize| {
        for _ in 0..requests {
            node.get_with("/app/file", &[("x-forwarded-for", "192.0.2.1")]);
        }
        run(node, &["doctor"]).contains("--trusted-proxy")
    };
    let node = Node::locked();
    assert!(!forward(&node, 1) && forward(&node, 10));
    let trusting = Node::locked_with(&["--trusted-proxy", "127.0.0.0/8"]);
    assert!(!forward(&trusting, 20));
}
