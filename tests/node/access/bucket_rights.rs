//! Tests that a bucket's read permissions apply whether an object is requested by key or by GUID.
//! Anyone can compute the GUID from the key.

use gossip_cdn_cluster::{Node, alive, eventually};
use gossip_cdn_protocol::BlobId;
use gossip_cdn_protocol::model::owner::OwnerId;

use crate::access::closed::{ELSEWHERE, join, run};
use crate::access::shared_links::share;
use crate::virtual_time;

const ANY_ORIGIN: &str = "access-control-allow-origin";

/// All paths that tell about a blob.
fn paths_of(id: impl std::fmt::Display) -> Vec<String> {
    let plain =
        ["", "/", "/a", "/versions", "/qr", "/holders"].map(|end| format!("/blobs/{id}{end}"));
    let escaped = [
        format!("/%62lobs/{id}"),
        format!("/blobs/{}", id.to_string().replace('-', "%2D")),
    ];
    plain.into_iter().chain(escaped).collect()
}

#[test]
fn a_stranger_learns_nothing_of_a_bucket_until_it_is_public() {
    let _world = virtual_time();
    let node = Node::start(&["--closed"]).serving("www.example.org", "files");
    node.write("/files/live", b"secret");
    node.write("/files/deleted", b"x");
    node.as_admin("DELETE", "/files/deleted");
    let id = |key| BlobId::of_key(OwnerId::FOUNDER, "files", key);
    let stranger = |path: &str| node.get(path);
    let refusal = stranger("/unknown/key").problem(401);
    for key in ["live", "deleted", "unknown", ""] {
        for path in paths_of(id(key))
            .into_iter()
            .chain(["", "/-/buckets", "/~founder"].map(|start| format!("{start}/files/{key}?zip")))
        {
            assert_eq!(stranger(&path).problem(401), refusal, "{path}");
        }
    }
    node.get_with("/live", &[("host", "www.example.org")])
        .problem(401);
    assert_eq!(
        stranger(&share(&node, &node.admin_key(), "bucket=files&key=live")).text(),
        "secret"
    );

    let publish = |may| {
        node.ask(
            &node.issue(&[may]),
            "PATCH",
            "/-/buckets/files?public=true&listable=true",
        )
        .status
    };
    assert_eq!(
        ["read", "write", "read,write", "admin:other", "admin:files"].map(publish),
        [403, 403, 403, 403, 200]
    );
    let blob = format!("/blobs/{}", id("live"));
    assert_eq!(
        ["/files/live", "/files/", &blob].map(|path| stranger(path).status),
        [200; 3]
    );
    assert_eq!(
        ["/-/buckets", &format!("{blob}/holders")].map(|path| stranger(path).status),
        [401; 2]
    );
    node.put("/files/live", b"x").problem(401);
    node.ask(
        &node.issue(&["delete"]),
        "DELETE",
        &format!("/blobs/{}", id("")),
    )
    .problem(403);
    run(&node, &["bucket", "private", "files"]);
    assert_eq!(
        ["/files/live", &blob].map(|path| stranger(path).status),
        [401; 2]
    );
}

#[test]
fn a_guid_that_does_not_parse_is_refused_at_every_route() {
    let _world = virtual_time();
    let node = Node::start(&["--closed"]);
    node.write("/files/a", b"secret");
    let id = BlobId::of_key(OwnerId::FOUNDER, "files", "a").to_string();
    let writer = node.issue(&["write,delete"]);
    // Decoding these twice would give the GUID.
    for escaped in [
        format!("{}%%33%30", id.strip_suffix('0').unwrap()),
        id.replace('-', "%252D"),
        id.replace('-', "%%32D"),
    ] {
        for path in paths_of(&escaped) {
            node.get(&path).problem(400);
            for method in ["PUT", "DELETE"] {
                node.ask(&writer, method, &path).problem(400);
            }
        }
    }
    assert_eq!(node.read("/files/a").text(), "secret");
}

#[test]
fn shared_caches_and_other_origins_get_nothing_private() {
    let _world = virtual_time();
    let node = Node::start(&["--closed"]);
    node.ask_with(
        &node.admin_key(),
        "PUT",
        "/files/a",
        &[("cache-control", "public, max-age=60")],
        Some(b"x"),
    );
    for path in paths_of(node.read("/files/a").header("blob"))
        .iter()
        .map(String::as_str)
        .chain(["/files/a", "/files/b", "/files/?zip"])
    {
        let got = node.read(path);
        assert!(
            !got.headers.contains_key(ANY_ORIGIN)
                && ["private, no-cache", "no-store"].contains(&got.header("cache-control")),
            "{path}"
        );
        assert_eq!(
            got.header("cross-origin-resource-policy"),
            "same-origin",
            "{path}"
        );
    }
    run(&node, &["bucket", "public", "files"]);
    let got = node.get("/files/a");
    assert_eq!(
        (got.header(ANY_ORIGIN), got.header("cache-control")),
        ("*", "public, max-age=60")
    );
}

#[test]
fn in_an_open_network_everybody_reads_a_bucket_except_scripts_of_other_origins() {
    let _world = virtual_time();
    let node = Node::start(&["--no-bootstrap", "--open"]);
    node.put("/files/a", b"x");
    let by_guid = format!("/blobs/{}", node.get("/files/a").header("blob"));
    for path in [
        "/files/a",
        "/files/a?x-id=GetObject",
        "/files/?zip",
        &by_guid,
    ] {
        let got = node.get_with(path, &[ELSEWHERE]);
        assert_eq!(
            (got.status, got.headers.get(ANY_ORIGIN)),
            (200, None),
            "{path}"
        );
        assert_eq!(
            got.header("cross-origin-resource-policy"),
            "same-origin",
            "{path}"
        );
    }
    run(&node, &["bucket", "public", "files"]);
    assert_eq!(
        node.get("/files/a").header("cross-origin-resource-policy"),
        "cross-origin"
    );
}

#[test]
fn a_node_shows_only_the_public_buckets_of_another_owner() {
    let _world = virtual_time();
    let founder = Node::start(&["--closed"]);
    let ada = join(&run(&founder, &["invite", "--owner", "ada"]));
    eventually("the guest is in", || alive(&ada) == 2);
    founder.write("/files/a", b"ours");
    assert_eq!(ada.write("/files/a?copies=2", b"hers").status, 201);
    let id = ada.read("/files/a").header("blob").to_owned();
    let refusal = founder.read("/~nobody/files/a").problem(404);
    for path in paths_of(&id)
        .iter()
        .map(String::as_str)
        .chain(["/~ada/files/a", "/~ada/files/"])
    {
        assert_eq!(founder.read(path).problem(404), refusal, "{path}");
    }
    founder
        .as_admin("POST", &format!("/-/shares?blob={id}"))
        .problem(404);
    run(&ada, &["bucket", "public", "files"]);
    eventually("her bucket shows", || {
        founder.get("/~ada/files/a").body == b"hers"
    });
    founder.get("/files/a").problem(401);
    assert_eq!(
        [
            founder.write("/~ada/files/a", b"x").status,
            founder.as_admin("DELETE", "/~ada/files/a").status
        ],
        [403; 2]
    );
    ada.as_admin("DELETE", "/files/a");
    eventually("her key is deleted", || {
        founder.read("/~ada/files/a").status == 410
    });
    assert!(!founder.read("/blobs?deleted").text().contains(&id));
}

#[test]
fn a_key_gains_nothing_by_a_blind_write_or_a_loose_prefix() {
    let _world = virtual_time();
    let node = Node::locked();
    let blob = node.upload("secret-name.txt", b"a");
    let writer = node.issue(&["write"]);
    node.ask(&writer, "PUT", &format!("{blob}?public"))
        .problem(403);
    let replaced = node.ask(&writer, "PUT", &blob);
    assert_eq!(
        (replaced.status, replaced.text().trim()),
        (200, &*node.url(&blob)),
        "neither the name nor a shared link"
    );

    node.write("/app/images-private/a", b"a");
    assert!(
        node.as_admin("PATCH", "/-/buckets/app?public=true&prefix=images")
            .problem(400)
            .contains("slash")
    );
    node.get("/app/images-private/a").problem(401);
}

#[test]
fn a_key_for_purges_cannot_make_a_bucket_of_that_name_at_any_node() {
    let _world = virtual_time();
    let node = Node::locked();
    let key = node.issue(&["write:www.example.org"]);
    for path in [
        "/-/buckets/www.example.org",
        "/www.example.org/a",
        "/www.example.org?x-id=CreateBucket",
    ] {
        let refusal = node.ask_with(&key, "PUT", path, &[], Some(b""));
        assert!(
            refusal.status == 403 && refusal.text().contains("bucket make"),
            "{path}: {}",
            refusal.text()
        );
    }
    node.read("/-/buckets/www.example.org").problem(404);
    for (may, path) in [
        ("write", "/a.example.org/a"),
        ("admin:b.example.org", "/b.example.org/a"),
        ("write:b.example.org", "/b.example.org/b"),
    ] {
        assert_eq!(
            node.ask(&node.issue(&[may]), "PUT", path).status,
            201,
            "{may}"
        );
    }
}

#[test]
fn only_the_read_right_includes_sharing() {
    let _world = virtual_time();
    let node = Node::locked();
    node.write("/box/in/a", b"a");
    let guid = node.guid_of("/box/in/a");
    for (may, status) in [
        ("get:box", 403),
        ("get,list,write:box", 403),
        ("get,list", 403),
        ("read:box/in/", 201),
    ] {
        let key = node.issue(&[may]);
        for query in [
            "bucket=box&key=in/a",
            "bucket=box&key=in/",
            &format!("blob={guid}"),
        ] {
            assert_eq!(
                node.ask(&key, "POST", &format!("/-/shares?{query}")).status,
                status,
                "{may} {query}"
            );
        }
        for body in [
            r#"{"bucket": "box", "key": "in/a"}"#,
            r#"{"bucket": "box", "key": "in/"}"#,
        ] {
            let answer = node.ask_with(
                &key,
                "POST",
                "/-/links",
                &[("content-type", "application/json")],
                Some(body.as_bytes()),
            );
            assert_eq!(answer.status, status, "{may} {body}");
        }
    }
}

#[test]
fn a_key_that_may_only_upload_lists_only_its_own_unfinished_uploads() {
    let _world = virtual_time();
    let node = Node::locked();
    node.write("/bob/a", b"a");
    let s3 = |key: &str, method: &str, path: &str| {
        let answer = node.ask_with(
            key,
            method,
            path,
            &[("x-amz-user-agent", "test")],
            (method == "POST").then_some(b""),
        );
        assert_eq!(answer.status, 200, "{}", answer.text());
        answer.text()
    };
    s3(&node.admin_key(), "POST", "/bob/foreign/a?uploads");
    for (may, sees_others) in [
        ("create:bob", false),
        ("put,get:bob", false),
        ("create,list:bob", true),
        ("write:bob", true),
    ] {
        let key = node.issue(&[may]);
        s3(&key, "POST", "/bob/mine/a?uploads");
        for path in ["/bob?uploads", "/bob?uploads&delimiter=/"] {
            let listed = s3(&key, "GET", path);
            assert_eq!(
                (listed.contains("mine/"), listed.contains("foreign/")),
                (true, sees_others),
                "{may} {path}"
            );
        }
    }
}
