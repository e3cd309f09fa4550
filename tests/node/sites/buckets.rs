//! Tests that sites and their buckets do not end each other.

use gossip_cdn_cluster::{Answer, Node, ROOT};
use gossip_cdn_protocol::BlobId;
use gossip_cdn_protocol::model::owner::OwnerId;
use serde_json::{Value, json};

use super::folder::{Folder, NAME, admin, visit};
use crate::cache::origin::Origin;
use crate::virtual_time;

pub(super) fn apply(node: &Node, query: &str, setup: &Value) -> Answer {
    node.ask_with(
        ROOT,
        "PUT",
        &format!("/-/setup{query}"),
        &[("content-type", "application/json")],
        Some(setup.to_string().as_bytes()),
    )
}

#[test]
fn no_route_removes_the_empty_bucket_of_a_site() {
    let _world = virtual_time();
    let origin = Origin::start(|_, wire| wire.respond(200, "", "page"));
    let node = Node::locked().caching(NAME, &origin.url);
    let settings = format!("/blobs/{}", BlobId::of_key(OwnerId::FOUNDER, "www", ""));
    assert!(
        admin(&node, &["bucket", "rm", "www"])
            .expect(4)
            .said
            .contains("site rm www")
    );
    for key in [
        ROOT.to_owned(),
        node.issue(&["admin:www"]),
        node.issue(&["admin:*"]),
    ] {
        for path in ["/-/buckets/www", "/www?x-id=DeleteBucket", &settings] {
            assert_eq!(node.ask(&key, "DELETE", path).status, 409, "{path}");
        }
        for (method, path) in [
            ("PUT", settings.as_str()),
            ("DELETE", "/www/"),
            ("DELETE", "/-/buckets/www/"),
        ] {
            assert!(
                (400..500).contains(&node.ask(&key, method, path).status),
                "{method} {path}"
            );
        }
    }
    assert_eq!(visit(&node, "/").text(), "page");
    admin(&node, &["site", "rm", "www"]).expect(0);
    admin(&node, &["bucket", "rm", "www"]).expect(0);
}

#[test]
fn a_command_for_the_bucket_leaves_the_site_and_its_files_alone() {
    let _world = virtual_time();
    let node = Node::locked();
    Folder::with(&[("index.html", "live")])
        .publish(&node, &[])
        .expect(0);
    let files = node.read("/-/buckets/site").json();
    for command in [
        &["bucket", "rm", "-r", "site"][..],
        &["bucket", "rm", "site"],
        &["bucket", "private", "site"],
        &["rm", "-r", "site"],
    ] {
        assert!(
            admin(&node, command).expect(4).said.contains("site rm"),
            "{command:?}"
        );
    }
    assert_eq!(node.read("/-/buckets/site").json(), files);
    assert_eq!(visit(&node, "/").text(), "live");
}

#[test]
fn no_lifecycle_rule_covers_releases_whichever_comes_first() {
    let _world = virtual_time();
    let node = Node::locked();
    let expire = |bucket: &str, prefix: &str| {
        apply(
            &node,
            "",
            &json!({"buckets": {bucket: {"lifecycle": [{"prefix": prefix, "days": 1}]}}}),
        )
    };
    node.apply_site("site", "");
    for prefix in ["", "-", "-/files/"] {
        assert!(
            expire("site", prefix).problem(400).contains("live release"),
            "{prefix}"
        );
    }
    assert_eq!(
        [expire("site", "tmp/").status, expire("scratch", "").status],
        [200; 2]
    );
    assert!(
        node.put_site("scratch", "")
            .problem(409)
            .contains("live release")
    );
}

#[test]
fn a_site_stops_a_link_that_takes_uploads_only_with_a_confirmation() {
    let _world = virtual_time();
    let node = Node::locked();
    node.write("/photos/party/a", b"a");
    admin(&node, &["share", "photos/party/", "--upload", "1MiB"]).expect(0);
    assert!(
        apply(&node, "", &json!({"sites": {"photos": {}}}))
            .problem(409)
            .contains("into photos/party/")
    );
    let refusal = node.put_site("photos", "files = 'bucket'").problem(409);
    assert!(refusal.contains("ends uploads by the link") && refusal.contains("--yes"));
    let create = [
        "site",
        "create",
        "photos",
        "--domain",
        "photos.example.org",
        "--plain",
    ];
    admin(&node, &create).expect(4);
    admin(&node, &[&create[..], &["--yes"]].concat()).expect(0);
}

#[test]
fn the_bucket_of_a_cache_is_listed_only_if_it_has_files() {
    let _world = virtual_time();
    let node = Node::locked()
        .caching("blog.example.org", "http://127.0.0.1:9")
        .caching("cache.example.org", "http://127.0.0.1:9");
    node.write("/media/a", b"a");
    node.write("/shop/a", b"a");
    for key in [
        ROOT.to_owned(),
        node.issue(&["read:blog", "read:c*", "read:media", "read:shop"]),
    ] {
        let page = node.ask(&key, "GET", "/-/buckets?limit=1").json();
        assert_eq!([&page["buckets"][0]["name"], &page["next"]], ["media"; 2]);
        assert_eq!(
            node.ask(&key, "GET", "/?x-id=ListBuckets")
                .text()
                .matches("<Bucket>")
                .count(),
            2
        );
    }
    node.write("/blog/a", b"a");
    assert_eq!(node.read("/-/buckets").json()["buckets"][0]["name"], "blog");
}
