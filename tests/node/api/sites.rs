//! Tests serving a bucket as a static website.

use gossip_cdn_cluster::{Node, send};

use crate::virtual_time;

const SITE: (&str, &str) = ("host", "WWW.example.org:8080");

#[test]
fn a_folder_shows_its_index_or_a_list_and_other_paths_the_page_for_404() {
    let _world = virtual_time();
    let node = Node::alone();
    for key in ["index.html", "docs/%3Cb%3E%22.txt", "docs/old/a"] {
        node.put(&format!("/site/{key}"), key.as_bytes());
    }
    assert_eq!(node.get("/site/").text(), "index.html");
    for (path, folder) in [("/site", "./site/"), ("/site/docs?zip", "./docs/?zip")] {
        let answer = node.get_with(path, &[("accept", "text/html")]);
        assert_eq!((answer.status, answer.header("location")), (302, folder));
    }
    node.get("/site/docs").problem(404);
    let list = node.get("/site/docs/").text();
    assert!(
        list.contains(r#"<a href="./%3Cb%3E%22.txt">&lt;b&gt;&quot;.txt</a>"#)
            && list.contains(r#"href="./old/""#),
        "{list}"
    );
    assert!(!node.get("/site/docs/?after=docs/a").text().contains(".txt"));
    node.get("/site/doc").problem(404);
    node.put("/site/404.html", b"lost");
    node.delete("/site/docs/old/a");
    for path in ["/site/doc", "/site/docs/old/", "/site/docs/old/a"] {
        let answer = node.get_with(path, &[("range", "bytes=0-0"), ("if-none-match", "*")]);
        assert_eq!(
            (answer.status, &*answer.text(), answer.headers.get("blob")),
            (404, "lost", None),
            "{path}"
        );
        assert!(
            answer
                .header("content-security-policy")
                .starts_with("sandbox")
        );
    }
    assert_eq!(node.head("/site/doc").status, 404);
}

#[test]
fn the_name_of_a_bucket_leads_to_that_bucket_and_to_nothing_else() {
    let _world = virtual_time();
    let node = Node::start(&[]).serving("www.example.org", "site");
    for path in [
        "/site/index.html",
        "/site/status",
        "/site/404.html",
        "/site//example.com/a",
        "/other/a",
    ] {
        node.put(path, path.as_bytes());
    }
    let get = |path: &str| node.get_with(path, &[SITE]);
    assert_eq!(
        [get("/").text(), get("/status").text()],
        ["/site/index.html", "/site/status"]
    );
    for path in [
        "/-/members",
        "/-/buckets",
        "/other/a",
        "/other?list-type=2",
        &node.upload("a.txt", b"x"),
    ] {
        assert_eq!(get(path).text(), "/site/404.html", "{path}");
    }
    for (method, path) in [
        ("PUT", "/other/a"),
        ("PUT", "/other/a?x-id=PutObject"),
        ("POST", "/blobs"),
        ("POST", "/gossip/members"),
    ] {
        send(method, &node.url(path), &[SITE], Some(b"")).problem(405);
    }
    node.post_with("/blobs", &[("origin", "http://www.example.org:8080")], b"")
        .problem(403);
    assert_eq!(get("//example.com").header("location"), "./example.com/");
    assert_eq!(get("/-/assets/page.css").status, 200);
}

#[test]
fn a_browser_gets_a_page_for_a_missing_path_under_the_name_of_a_bucket() {
    let _world = virtual_time();
    let node = Node::start(&[]).serving("www.example.org", "site");
    node.put("/site/index.html", b"home");
    let page = node.get_with("/missing", &[SITE, ("accept", "text/html")]);
    assert_eq!(
        (page.status, page.header("content-type")),
        (404, "text/html; charset=utf-8")
    );
    node.get_with("/missing", &[SITE]).problem(404);
}
