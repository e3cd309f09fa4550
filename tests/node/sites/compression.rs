//! Tests brotli and gzip, with curl as the decoder.

use std::process::Command;

use gossip_cdn_cluster::{Node, eventually};

use super::folder::{Folder, NAME, visit, visit_with};
use crate::cache::origin::{FRESH, Origin};

fn script() -> String {
    (0..500)
        .flat_map(|number| {
            [
                "let a".to_owned(),
                number.to_string(),
                " = null;\n".to_owned(),
            ]
        })
        .collect()
}

fn is_encoded(node: &Node, path: &str, accepted: &str, coding: &str) -> bool {
    visit_with(node, path, &[("accept-encoding", accepted)])
        .headers
        .get("content-encoding")
        .is_some_and(|found| found == coding)
}

fn check(node: &Node) {
    for (accepted, coding) in [("gzip, br", "br"), ("gzip, br;q=0", "gzip")] {
        eventually(coding, || is_encoded(node, "/a.js", accepted, coding));
        let headers = [
            "-H",
            &format!("host: {NAME}"),
            "-H",
            &format!("accept-encoding: {accepted}"),
        ];
        assert!(
            Command::new("curl")
                .arg("--compressed")
                .args(headers)
                .arg(node.url("/a.js"))
                .output()
                .unwrap()
                .stdout
                == script().as_bytes()
        );
        let accept = ("accept-encoding", accepted);
        let plain = visit(node, "/a.js");
        let answer = visit_with(node, "/a.js", &[accept]);
        assert!(
            answer.body.len() < plain.body.len() / 4
                && answer.header("etag") != plain.header("etag")
                && plain.text() == script()
        );
        assert!([&answer, &plain].iter().all(|answer| {
            answer
                .headers
                .get_all("vary")
                .iter()
                .any(|name| name == "Accept-Encoding")
        }));
        assert_eq!(
            visit_with(
                node,
                "/a.js",
                &[accept, ("if-none-match", answer.header("etag"))]
            )
            .status,
            304
        );
        assert_eq!(
            visit_with(node, "/a.js", &[accept, ("range", "bytes=0-2")]).text(),
            "let"
        );
    }
}

#[test]
fn the_text_of_a_site_is_compressed_and_a_new_release_never_gets_the_old_bytes() {
    let node = Node::locked();
    Folder::with(&[("a.js", &script()), ("a.png", &script())])
        .publish(&node, &[])
        .expect(0);
    assert!(!is_encoded(&node, "/a.png", "br", "br"));
    check(&node);
    assert!(!is_encoded(&node, "/a.png", "br", "br"));
    let changed = script().replace("null", "true");
    Folder::with(&[("a.js", &changed)])
        .publish(&node, &[])
        .expect(0);
    assert_eq!(
        visit_with(&node, "/a.js", &[("accept-encoding", "br")]).text(),
        changed
    );
}

#[test]
fn the_text_of_an_origin_is_fetched_once_and_compressed() {
    let origin = Origin::start(|seen, wire| {
        wire.file(
            seen,
            &format!("{FRESH}|content-type: text/javascript"),
            "\"1\"",
            script().as_bytes(),
        )
    });
    check(&origin.node());
    assert_eq!(origin.count(), 1);
}
