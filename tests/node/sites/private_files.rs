//! Tests the guards of a site that serves its bucket as it is.

use std::time::Duration;

use gossip_cdn_cluster::signer::{FAR_FUTURE, PUBLIC_KEY, as_cookies, canned, custom};
use gossip_cdn_cluster::{Answer, Node, ROOT};
use gossip_cdn_world::thread::sleep;
use serde_json::json;

use super::folder::{NAME, admin, visit, visit_with};
use crate::virtual_time;

const FILMS: &str = "{ path = '/films/*', signed_by = ['shop'], private_files = true }";

fn site_with(rules: &str) -> String {
    format!(
        "domains = ['{NAME}']\nfiles = 'bucket'\nsigners.shop = '''{PUBLIC_KEY}'''\n\
         rules = [{rules}]"
    )
}

/// A node whose private bucket `www` has files with these keys. Each has its key as its content.
fn node_with(rules: &str, keys: &[&str]) -> Node {
    let node = Node::locked();
    node.apply_site("www", &site_with(rules));
    for key in keys {
        assert_eq!(
            node.write(&format!("/www/{key}"), key.as_bytes()).status,
            201
        );
    }
    node
}

fn signed(node: &Node, path: &str) -> Answer {
    visit_with(node, path, &[("cookie", &as_cookies(&custom("*")))])
}

fn publish(node: &Node, prefix: &str) -> Answer {
    node.ask(
        ROOT,
        "PATCH",
        &format!("/-/buckets/www?public=true&prefix={prefix}"),
    )
}

fn upload_public(node: &Node, key: &str, body: &[u8]) {
    let acl = [("x-amz-acl", "public-read")];
    let route = format!("/www/{key}?x-id=PutObject");
    assert_eq!(
        node.ask_with(ROOT, "PUT", &route, &acl, Some(body)).status,
        200
    );
}

#[test]
fn a_visitor_who_has_passed_gets_only_the_object_that_the_path_names() {
    let _world = virtual_time();
    let keys = [
        "films/a",
        "films/b.html",
        "films/c/index.html",
        "Films/a",
        "films",
        "other",
    ];
    let node = node_with(FILMS, &keys);
    let answer = signed(&node, "/films/a");
    assert_eq!(answer.text(), "films/a");
    assert!(answer.header("cache-control").starts_with("private"));
    let cookies = as_cookies(&custom("*"));
    let headers = [("cookie", &*cookies), ("range", "bytes=0-1")];
    assert_eq!(visit_with(&node, "/films/a", &headers).text(), "fi");

    for (path, status) in [
        ("/films/missing", 404),
        ("/films/b", 404),
        ("/films/c", 404),
        ("/films/c/", 403),
        ("/films/", 403),
        ("/films/?zip", 400),
        ("/Films/a", 403),
        ("/films", 403),
        ("/other", 401),
    ] {
        assert_eq!(signed(&node, path).status, status, "{path}");
    }
    assert_eq!(visit(&node, "/films/a").status, 403);
    assert_eq!(
        node.get(&format!("/www/films/a?{}", custom("*"))).status / 100,
        4
    );
}

#[test]
fn no_earlier_version_and_no_file_of_a_release_is_opened() {
    let _world = virtual_time();
    let node = node_with(&FILMS.replace("/films/*", "/*"), &["-/files/a"]);
    admin(
        &node,
        &["bucket", "set", "www", "--keep-versions", "forever"],
    )
    .expect(0);
    let first = node.write("/www/a", b"first");
    let path = format!("/a?version={}", first.header("version"));
    assert_eq!(node.read(&format!("/www{path}")).text(), "first");
    node.write("/www/a", b"second");
    assert_eq!(signed(&node, &path).text(), "second");
    node.ask(ROOT, "DELETE", "/www/a");
    assert_eq!(signed(&node, &path).status, 404);
    assert_eq!(signed(&node, "/-/files/a").status, 403);
}

#[test]
fn a_deny_wins_over_private_files() {
    let _world = virtual_time();
    let node = node_with(FILMS, &["films/a", "films/banned"]);
    let deny = json!({
        "Effect": "Deny",
        "Principal": "*",
        "Action": "s3:GetObject",
        "Resource": "arn:aws:s3:::www/films/banned",
    });
    let policy = json!({"Version": "2012-10-17", "Statement": [deny]}).to_string();
    let route = "/www?policy&x-id=PutBucketPolicy";
    let headers = [("content-type", "application/json")];
    let answer = node.ask_with(ROOT, "PUT", route, &headers, Some(policy.as_bytes()));
    assert_eq!(answer.status, 204);
    let statuses = ["/films/a", "/films/banned"].map(|path| signed(&node, path).status);
    assert_eq!(statuses, [200, 403]);
}

#[test]
fn a_password_opens_private_files_and_is_not_taken_for_a_key() {
    let _world = virtual_time();
    let rule = "{ path = '/team/*', password = ['team:hunter2'], private_files = true }";
    let node = node_with(&format!("{FILMS}, {rule}"), &["team/a", "other"]);
    let login = [("authorization", "Basic dGVhbTpodW50ZXIy")];
    for _ in 0..30 {
        assert_eq!(visit_with(&node, "/team/a", &login).text(), "team/a");
    }
    assert_eq!(visit(&node, "/team/a").status, 401);
    assert_eq!(visit_with(&node, "/other", &login).status, 401);
}

#[test]
fn a_rewrite_of_a_plain_bucket_passes_the_guards_of_its_target_and_opens_nothing() {
    let _world = virtual_time();
    let node = node_with(FILMS, &["films/a", "films/b"]);
    let rules = b"/open/door /films/a 200\n/films/b /films/a 200!";
    upload_public(&node, "_redirects", rules);
    for path in ["/open/door", "/films/b"] {
        assert_ne!(signed(&node, path).text(), "films/a", "{path}");
    }

    // A key may read the target, but is no signature.
    let key = format!("Bearer {ROOT}");
    let cookies = as_cookies(&custom("*"));
    let headers = [("authorization", &*key), ("cookie", &*cookies)];
    assert_eq!(visit_with(&node, "/open/door", &headers[..1]).status, 403);
    assert_eq!(visit_with(&node, "/open/door", &headers).text(), "films/a");
    assert_eq!(visit_with(&node, "/?zip", &headers[..1]).status, 400);
}

#[test]
fn a_shared_link_passes_the_guards_of_every_path_of_its_file() {
    let _world = virtual_time();
    let rule = "{ path = '/./Docs/team/', password = ['team:hunter2'] }";
    let node = node_with(
        &format!("{FILMS}, {rule}"),
        &["docs/team/index.html", "docs/open"],
    );
    let shared = admin(&node, &["share", "www/docs/"]).expect(0);
    let (_, query) = shared.text().trim().split_once('?').unwrap();
    for (path, status) in [
        ("/docs/open?", 200),
        ("/docs/team/index.html?", 401),
        ("/docs/?zip&", 400),
    ] {
        assert_eq!(
            visit(&node, &format!("{path}{query}")).status,
            status,
            "{path}"
        );
    }
}

#[test]
fn no_guard_covers_public_objects_whichever_comes_first() {
    let _world = virtual_time();
    let node = node_with(FILMS, &[]);
    for prefix in ["", "films/", "films/free/", "Films/"] {
        assert!(
            publish(&node, prefix).problem(409).contains("guard"),
            "{prefix}"
        );
    }
    assert_eq!(publish(&node, "open/").status, 200);
    upload_public(&node, "acl/a", b"a");

    for path in [
        "/open/a/*",
        "/OPEN/*",
        "/.//open/*",
        "/*.pdf",
        "/:any/a",
        "/Acl/*",
    ] {
        let rules = format!("{FILMS}, {{ path = '{path}', allow = ['192.0.2.0/24'] }}");
        let error = node.put_site("www", &site_with(&rules)).problem(409);
        assert!(error.contains("both guarded and public"), "{path}: {error}");
    }

    // The paths of an origin are not those of the bucket.
    let rules = "{ path = '/open/app/*', origin = 'app', allow = ['192.0.2.0/24'] }";
    let site = site_with(&format!("{FILMS}, {rules}")) + "\norigins.app.urls = ['http://a.test']";
    assert_eq!(node.put_site("www", &site).status, 200);
}

#[test]
fn private_files_needs_a_guard_that_knows_the_visitor_and_a_plain_bucket() {
    let _world = virtual_time();
    let node = Node::locked();
    for (site, why) in [
        (
            site_with(&FILMS.replace("signed_by = ['shop']", "allow = ['10.0.0.0/8']")),
            "password",
        ),
        (site_with(&FILMS.replace("/films/", "/:a/")), "placeholder"),
        (
            site_with(FILMS).replace("'bucket'", "'releases'"),
            "only a site with",
        ),
    ] {
        let error = node.put_site("www", &site).problem(400);
        assert!(
            error.contains("private_files") && error.contains(why),
            "{error}"
        );
    }
}

#[test]
fn a_guarded_file_gets_no_public_acl_in_any_way() {
    let _world = virtual_time();
    let node = node_with(FILMS, &["films/a"]);
    upload_public(&node, "acl/gone", b"gone");
    let acl = [("x-amz-user-agent", "test"), ("x-amz-acl", "public-read")];
    let copy = [acl[0], acl[1], ("x-amz-copy-source", "/www/films/a")];
    for (method, path, headers) in [
        ("PUT", "/www/films/a?acl", &acl[..]),
        ("PUT", "/www/films/a", &acl[..]),
        ("PUT", "/www/Films/b", &acl[..]),
        ("POST", "/www/films/a?uploads", &acl[..]),
        ("PUT", "/www/films/copy", &copy[..]),
    ] {
        let text = node.ask_with(ROOT, method, path, headers, Some(b"")).text();
        assert!(text.contains("both guarded and public"), "{path}: {text}");
    }
    assert_eq!(node.get("/www/films/a").status, 401);

    node.ask(ROOT, "DELETE", "/www/acl/gone");
    let rules = format!("{FILMS}, {}", FILMS.replace("/films/", "/acl/"));
    node.apply_site("www", &site_with(&rules));
    let restored = admin(&node, &["trash", "restore", "www/acl/gone"]).expect(0);
    assert!(restored.said.contains("loses its public ACL"));
    assert_eq!(node.get("/www/acl/gone").status, 401);
}

#[test]
fn a_signed_url_can_make_a_file_a_download_but_not_a_page() {
    let _world = virtual_time();
    let node = node_with(FILMS, &["films/a"]);
    let path = "/films/a?response-content-disposition=attachment%3B%20filename%3D%22b.mp4%22";
    let signature = canned(&format!("http://{NAME}{path}"), FAR_FUTURE);
    let answer = visit(&node, &format!("{path}&{signature}"));
    let disposition = answer.header("content-disposition");
    assert_eq!(disposition, "attachment; filename=\"b.mp4\"");
    let answer = signed(&node, "/films/a");
    assert_eq!(answer.header("content-disposition"), "inline");

    let stored = [("content-disposition", "attachment")];
    node.ask_with(ROOT, "PUT", "/www/films/saved.html", &stored, Some(b"page"));
    for (path, status) in [
        (
            "/films/a?response-content-disposition=inline%3Bfilename=b",
            200,
        ),
        (
            "/films/a?response-content-disposition=attachment%3B%0D%0Aa:b",
            400,
        ),
        ("/films/a?response-content-type=text/html", 400),
        ("/films/saved.html?response-content-disposition=inline", 400),
    ] {
        assert_eq!(signed(&node, path).status, status, "{path}");
    }
}

#[test]
fn no_public_version_or_upload_from_before_a_guard_gets_under_it() {
    let _world = virtual_time();
    let node = node_with(FILMS, &[]);
    admin(&node, &["bucket", "set", "www", "--keep-versions", "30d"]).expect(0);
    let s3 = |method: &str, path: &str, acl: &str, body: &str| {
        let headers = [("x-amz-user-agent", "test"), ("x-amz-acl", acl)];
        let headers = &headers[..if acl.is_empty() { 1 } else { 2 }];
        node.ask_with(ROOT, method, path, headers, Some(body.as_bytes()))
    };
    let route_of = |written: Answer| {
        let id = written.header("x-amz-version-id");
        format!("/www/acl/a?versionId={id}")
    };
    let public = route_of(s3("PUT", "/www/acl/a", "public-read", "old"));
    let marker = route_of(s3("DELETE", "/www/acl/a", "", ""));
    let created = s3("POST", "/www/acl/b?uploads", "public-read", "").text();
    let id = created.split("UploadId>").nth(1).unwrap();
    let upload = format!("/www/acl/b?uploadId={}", id.trim_end_matches("</"));
    let part = s3("PUT", &format!("{upload}&partNumber=1"), "", "part");
    let parts = format!(
        "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part>\
         </CompleteMultipartUpload>",
        part.header("etag")
    );

    node.apply_site("www", &site_with(&FILMS.replace("/films/", "/acl/")));
    for refused in [
        s3("DELETE", &marker, "", ""),
        s3("POST", &upload, "", &parts),
    ] {
        assert!(refused.text().contains("both guarded and public"));
    }
    for path in ["/www/acl/a", "/www/acl/b"] {
        assert_eq!(node.get(path).status, 401);
    }
    for route in [public, marker] {
        assert_eq!(s3("DELETE", &route, "", "").status, 204);
    }
}

#[test]
fn a_restore_that_would_put_a_public_version_under_a_guard_changes_nothing() {
    let _world = virtual_time();
    let node = node_with(FILMS, &[]);
    admin(&node, &["bucket", "set", "www", "--keep-versions", "30d"]).expect(0);
    node.write("/www/about", b"old");
    let headers = [("x-amz-user-agent", "test"), ("x-amz-acl", "public-read")];
    node.ask_with(ROOT, "PUT", "/www/acl/a", &headers, Some(b"public"));
    let listing = admin(&node, &["ls", "--versions", "www/acl/a", "--json"]).json();
    let then = listing["versions"][0]["created"].as_str().unwrap();
    sleep(Duration::from_secs(2));
    node.write("/www/about", b"new");
    node.write("/www/acl/a", b"private");
    node.apply_site("www", &site_with(&FILMS.replace("/films/", "/acl/")));

    for flag in ["--dry-run", "--yes"] {
        let said = admin(&node, &["bucket", "restore", "www", "--at", then, flag]).said;
        assert!(said.contains("both guarded and public"), "{said}");
    }
    node.as_admin("POST", &format!("/-/buckets/www/restore?at={then}"))
        .problem(409);
    assert_eq!(node.read("/www/about").text(), "new");
}
