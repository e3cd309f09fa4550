//! Tests that releases and plain buckets follow the same rules for paths and headers.

use gossip_cdn_cluster::Node;

use super::folder::{Folder, NAME, admin, visit, visit_with};

const YEAR: &str = "public, max-age=31536000, immutable";

fn application() -> Folder {
    let headers = format!("/*\n  X-Frame-Options: DENY\n/assets/*\n  Cache-Control: {YEAR}\n/docs/index.html\n  Content-Type: text/csv");
    Folder::with(&[
        ("index.html", "shell"),
        ("about.html", "about"),
        ("about/team.html", "team"),
        ("docs/index.html", &"docs".repeat(1000)),
        ("assets/a.js", "script"),
        ("404.html", "lost"),
        ("_redirects", "/old/* /docs/:splat\n/app/* /index.html 200\n/assets/* /index.html 200"),
        ("_headers", &headers),
    ])
}

fn check(node: &Node) {
    for (path, status, text) in [
        ("/?zip&version=1&list-type=2", 200, "shell"),
        ("/about", 200, "about"),
        ("/about/team?token=a", 200, "team"),
        ("/docs/", 200, &"docs".repeat(1000)),
        ("/app/deep/link", 200, "shell"),
        ("/missing", 404, "lost"),
    ] {
        let answer = visit(node, path);
        assert_eq!((answer.status, answer.text().as_str(), answer.header("x-frame-options")), (status, text, "DENY"), "{path}");
    }
    for (path, status, location) in [("/old/a?b=c", 301, "/docs/a?b=c"), ("/docs", 302, "./docs/"), ("/about/", 302, "../about")] {
        let answer = visit(node, path);
        assert_eq!((answer.status, answer.header("location")), (status, location), "{path}");
    }
    assert_eq!(["/assets/a.js", "/assets/missing.js"].map(|path| visit(node, path).header("cache-control") == YEAR), [true, false]);
    assert_eq!(visit(node, "/docs/").header("content-type"), "text/csv");
    assert!(visit_with(node, "/docs/", &[("range", "bytes=0-0,3000-3001")]).header("content-type").starts_with("multipart/"));
}

#[test]
fn a_release_follows_its_rules_and_does_not_show_them() {
    let node = Node::locked();
    application().publish(&node, &[]).expect(0);
    check(&node);
    assert_eq!(visit(&node, "/_headers").status, 404);
    assert_eq!(visit_with(&node, "/", &[("if-match", "\"other\"")]).header("x-frame-options"), "DENY");
}

#[test]
fn a_plain_bucket_follows_the_same_rules_once_it_is_public() {
    let (node, folder) = (Node::locked_with(&["--host", &format!("{NAME}=site")]), application());
    admin(&node, &["put", folder.path(), "--to", "site"]).expect(0);
    assert_eq!(["/", "/about", "/old/a", "/app/a"].map(|path| visit(&node, path).status), [401; 4]);
    assert!(admin(&node, &["put", folder.path(), "--to", "site", "--public"]).expect(0).text().contains(NAME));
    check(&node);
}

#[test]
fn put_deletes_only_the_visible_files_of_its_folder_that_are_gone() {
    let node = Node::locked();
    admin(&node, &["put", Folder::with(&[("a/gone", ""), ("a/.kept", ""), ("ab", "")]).path(), "--to", "site", "--hidden"]).expect(0);
    admin(&node, &["put", Folder::with(&[]).path(), "--to", "site/a", "--delete"]).expect(2);
    let said = admin(&node, &["put", Folder::with(&[("new", "")]).path(), "--to", "site/a", "--delete"]).expect(0).said;
    assert!(said.contains("1 uploaded, 0 unchanged, 1 deleted"), "{said}");
    assert_eq!(["a/gone", "a/.kept", "ab", "a/new"].map(|key| node.read(&format!("/site/{key}")).status == 200), [false, true, true, true]);
}
