//! Tests access to objects by bucket and key through the plain HTTP API.

use gossip_cdn_cluster::{Network, Node, eventually};
use serde_json::json;

use crate::virtual_time;

#[test]
fn a_key_has_all_that_a_blob_has_at_every_node() {
    let _world = virtual_time();
    let network = Network::of(2);
    let here = &network.nodes[0];
    let there = &network.nodes[1];
    let path = "/assets/css/a%20%C3%A9%2B%25.css";
    let stored = here.put(&format!("{path}?copies=2"), b"0123456789");
    assert_eq!(
        (
            stored.status,
            stored.text().trim(),
            stored.header("location")
        ),
        (201, &*here.url(path), &*here.url(path))
    );
    let got = there.get(path);
    let tag = stored.header("etag");
    assert_eq!(
        (&*got.text(), got.header("content-type"), got.header("etag")),
        ("0123456789", "text/css; charset=utf-8", tag)
    );
    assert_eq!(there.head(path).header("content-length"), "10");
    assert_eq!(
        there.get_with(path, &[("range", "bytes=2-4")]).text(),
        "234"
    );
    assert_eq!(there.get_with(path, &[("if-none-match", tag)]).status, 304);
    let versions = there
        .get(&format!("/blobs/{}/versions", got.header("blob")))
        .json();
    assert_eq!(
        (&versions["url"], &versions["versions"][0]["key"]),
        (&json!(there.url(path)), &json!("css/a é+%.css"))
    );
    there
        .put_with(path, &[("if-none-match", "*")], b"new")
        .problem(412);
    assert_eq!(there.put(path, b"new").status, 200);
    there
        .get(&format!("{path}?version={}", stored.header("version")))
        .problem(404);
    assert_eq!(there.get(&format!("{path}?version=1.2")).text(), "new");
    assert_eq!(there.delete(path).status, 204);
    eventually("the key is deleted, and its bucket stays", || {
        here.get(path).status == 410 && there.get("/assets/").status == 200
    });
}

#[test]
fn an_object_keeps_the_headers_for_its_readers_and_no_others() {
    let _world = virtual_time();
    let node = Node::alone();
    let kept = [
        ("cache-control", "max-age=60"),
        ("content-encoding", "br"),
        ("content-language", "de"),
        ("content-disposition", "inline"),
    ];
    node.put_with(
        "/assets/a.html",
        &[&kept[..], &[("set-cookie", "a=b")]].concat(),
        &[7; 1000],
    );
    let got = node.get_with("/assets/a.html", &[("range", "bytes=0-1,900-901")]);
    assert_eq!(
        (got.status, kept.map(|(name, _)| (name, got.header(name)))),
        (200, kept)
    );
    assert!(!got.headers.contains_key("set-cookie"));
    assert_eq!(
        node.get_with("/assets/a.html", &[("if-none-match", got.header("etag"))])
            .header("cache-control"),
        "max-age=60"
    );
    assert_eq!(
        node.get(&format!("/blobs/{}", got.header("blob")))
            .header("content-disposition"),
        "attachment; filename=\"a.html\""
    );
}

#[test]
fn a_refused_upload_makes_no_bucket() {
    let _world = virtual_time();
    let node = Node::alone();
    for path in [
        "/assets/",
        "/assets/a/",
        "/assets/a/%2E%2E/b",
        "/assets/%FF",
        "/assets/%00",
        "/-/buckets/A/b",
    ] {
        node.put(path, b"x").problem(400);
    }
    node.put_with(
        "/assets/a",
        &[("repr-digest", &format!("sha-256=:{}=:", "A".repeat(43)))],
        b"x",
    )
    .problem(400);
    assert_eq!(node.get("/-/buckets").json()["buckets"], json!([]));
}

#[test]
fn a_bucket_with_the_name_of_a_route_has_a_longer_path() {
    let _world = virtual_time();
    let node = Node::alone();
    for name in ["blobs", "gossip", "minio"] {
        let path = format!("/-/buckets/{name}/a");
        assert_eq!(
            node.put(&path, name.as_bytes()).text().trim(),
            node.url(&path)
        );
        assert_eq!(node.get(&path).text(), name);
    }
}

#[test]
fn buckets_and_keys_are_listed_in_pages_and_only_an_empty_bucket_is_removed() {
    let _world = virtual_time();
    let node = Node::alone();
    assert_eq!(
        [(); 2].map(|()| node.put("/-/buckets/empty", b"").status),
        [201, 200]
    );
    for key in ["a/1", "a/2", "b", "c"] {
        node.put(&format!("/full/{key}"), b"x");
    }
    assert_eq!(node.get("/-/buckets?limit=1").json()["next"], "empty");
    let last = node.get("/-/buckets?limit=1&after=empty").json();
    assert_eq!(
        json!([last["buckets"][0]["name"], last["next"]]),
        json!(["full", null])
    );
    let first = node.get("/-/buckets/full?delimiter=/&limit=2").json();
    assert_eq!(
        json!([first["folders"], first["objects"][0]["key"], first["next"]]),
        json!([["a/"], "b", "b"])
    );
    assert_eq!(
        node.get("/-/buckets/full?after=b").json()["objects"][0]["key"],
        "c"
    );
    assert_eq!(
        [
            "/full/",
            "/-/buckets/full",
            "/-/buckets/empty",
            "/-/buckets/empty"
        ]
        .map(|path| node.delete(path).status),
        [400, 409, 204, 404]
    );
}
