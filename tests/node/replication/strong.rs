//! Tests the guarantees of strong and eventual buckets at both APIs: at a node that was away, in a
//! minority, and when requests race.

use gossip_cdn_cluster::{Answer, Network, Node, alive, eventually, noise};
use gossip_cdn_protocol::BlobId;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_world::thread;

use crate::access::keys::network;
use crate::access::shared_links::share;
use crate::api::expected::etag;
use crate::virtual_time;

const ONLY_NEW: (&str, &str) = ("if-none-match", "*");
/// Sends a request to the S3 API. An open node accepts it unsigned.
const S3: (&str, &str) = ("x-amz-content-sha256", "UNSIGNED-PAYLOAD");

/// A request with the admin key, if the node has one.
fn ask(node: &Node, method: &str, path: &str, headers: &[(&str, &str)], body: &[u8]) -> Answer {
    node.ask_with(
        &node.admin_key(),
        method,
        path,
        headers,
        matches!(method, "PUT" | "POST" | "PATCH").then_some(body),
    )
}

/// Repeats a request while the node says that it has changed nothing.
fn available(mut request: impl FnMut() -> Answer) -> Answer {
    let mut last = None;
    eventually("the node is available", || {
        last.insert(request()).status != 503
    });
    last.unwrap()
}

/// Repeats a request until it succeeds.
fn succeed(node: &Node, method: &str, path: &str, body: &[u8]) {
    eventually("the request succeeds", || {
        let answer = ask(node, method, path, &[], body);
        assert!(
            matches!(answer.status, 200..300 | 503 | 504),
            "{method} {path}: {}",
            answer.text()
        );
        answer.status < 300
    });
}

/// Three locked nodes that all vote, with the strong bucket `app`.
fn locked_voters() -> [Node; 3] {
    let nodes = network();
    succeed(&nodes[0], "PUT", "/-/buckets/app", b"");
    eventually("all nodes vote", || {
        nodes
            .iter()
            .all(|node| node.voters().len() == 3 && node.get("/readyz?strong").status == 200)
    });
    nodes
}

/// Three open nodes that all vote, with the strong bucket `app`.
fn open_voters() -> Network {
    let network = Network::voting(3);
    succeed(&network.nodes[0], "PUT", "/-/buckets/app", b"");
    network
}

/// Kills the last node, runs `change` at the first one, and restarts the last. Returns its first
/// answer but 503.
fn after_absence(
    nodes: &mut [Node],
    change: impl Fn(&Node),
    request: impl Fn(&Node) -> Answer,
) -> Answer {
    nodes[2].server.kill();
    change(&nodes[0]);
    nodes[2].restart();
    available(|| request(&nodes[2]))
}

fn race(one: impl FnOnce() -> Answer + Send, other: impl FnOnce() -> Answer) -> (u16, u16) {
    thread::scope(|scope| {
        let one = scope.spawn(one);
        let other = other().status;
        (one.join().unwrap().status, other)
    })
}

fn guid(bucket: &str, key: &str) -> String {
    format!("/blobs/{}", BlobId::of_key(OwnerId::FOUNDER, bucket, key))
}

fn writing(path: &str) -> impl Fn(&Node) {
    move |node| succeed(node, "PUT", path, b"first")
}

/// The request that completes a multipart upload.
struct Completion {
    target: String,
    body: String,
}

/// Begins a multipart upload, and uploads its only part.
fn upload_part(node: &Node, path: &str, bytes: &[u8]) -> Completion {
    let created = ask(node, "POST", &format!("{path}?uploads"), &[S3], b"").text();
    let target = format!(
        "{path}?uploadId={}",
        created
            .split("UploadId>")
            .nth(1)
            .unwrap()
            .trim_end_matches("</")
    );
    let part = ask(node, "PUT", &format!("{target}&partNumber=1"), &[S3], bytes);
    let part = format!(
        "<Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part>",
        part.header("etag")
    );
    Completion {
        target,
        body: format!("<CompleteMultipartUpload>{part}</CompleteMultipartUpload>"),
    }
}

fn complete(node: &Node, completion: &Completion, headers: &[(&str, &str)]) -> Answer {
    ask(
        node,
        "POST",
        &completion.target,
        &[&[S3], headers].concat(),
        completion.body.as_bytes(),
    )
}

#[test]
fn a_node_that_was_away_lists_every_key_loses_no_delete_and_overwrites_nothing() {
    let _world = virtual_time();
    let nodes = &mut open_voters().nodes;
    let many =
        |node: &Node| (0..50).for_each(|key| succeed(node, "PUT", &format!("/new/{key}"), b"x"));
    let listed = after_absence(nodes, many, |node| node.get_with("/new?list-type=2", &[S3]));
    assert!(
        listed.text().contains("<KeyCount>50</KeyCount>"),
        "{}",
        listed.text()
    );

    assert_eq!(
        after_absence(nodes, writing("/app/a"), |node| ask(
            node,
            "DELETE",
            "/app/a",
            &[S3],
            b""
        ))
        .status,
        204
    );
    nodes[0].get("/app/a").problem(410);

    after_absence(nodes, writing("/app/b"), |node| {
        node.put_with("/app/b", &[ONLY_NEW], b"second")
    })
    .problem(412);
    let swap = |node: &Node| node.put_with("/app/c", &[("if-match", &etag(b"first"))], b"second");
    assert_eq!(after_absence(nodes, writing("/app/c"), swap).status, 200);
    assert_eq!(
        ["/app/b", "/app/c"].map(|path| nodes[1].get(path).text()),
        ["first", "second"]
    );

    assert_eq!(
        after_absence(nodes, writing("/newer/a"), |node| node.put_with(
            "/newer/b",
            &[S3],
            b"x"
        ))
        .status,
        200
    );
}

#[test]
fn a_node_that_was_away_grants_and_denies_by_the_latest_state() {
    let _world = virtual_time();
    let nodes = &mut locked_voters();
    let key = nodes[0].issue(&["read,create:app"]);
    let folder = share(&nodes[0], &nodes[0].admin_key(), "bucket=app&key=");
    eventually("the key has arrived", || {
        nodes[2].ask(&key, "GET", "/-/buckets/app").status == 200
    });

    assert!(
        after_absence(nodes, writing("/app/a"), |node| node
            .ask(&key, "PUT", "/app/a"))
        .problem(403)
        .contains("write right")
    );
    assert_eq!(nodes[1].read("/app/a").text(), "first");
    assert_eq!(
        after_absence(nodes, writing("/app/b"), |node| node.ask(
            &key,
            "GET",
            &guid("app", "b")
        ))
        .text(),
        "first"
    );
    let by_link = format!("{}?{}", guid("app", "c"), folder.split_once('?').unwrap().1);
    assert_eq!(
        after_absence(nodes, writing("/app/c"), |node| node.get(&by_link)).text(),
        "first"
    );

    succeed(&nodes[0], "PATCH", "/-/buckets/app?max_objects=3", b"");
    assert!(
        nodes[2]
            .write("/app/d", b"x")
            .problem(403)
            .contains("quota")
    );
    let make_room = |node: &Node| {
        eventually("it is deleted", || {
            matches!(node.as_admin("DELETE", "/app/a").status, 204 | 410)
        })
    };
    assert_eq!(
        after_absence(nodes, make_room, |node| node.write("/app/d", b"x")).status,
        201
    );
}

#[test]
fn a_minority_answers_503_but_stale_and_public_reads_loose_blobs_and_eventual_buckets_go_on() {
    let _world = virtual_time();
    let mut nodes = locked_voters();
    let node = &nodes[0];
    succeed(node, "PUT", "/app/a", b"old");
    succeed(node, "PATCH", "/-/buckets/app?public=true&prefix=www/", b"");
    succeed(node, "PUT", "/app/www/a", b"public");
    succeed(node, "PUT", "/-/buckets/logs?consistency=eventual", b"");
    let link = share(node, &node.admin_key(), "bucket=app&key=a");
    let by_guid = guid("app", "a");
    nodes[1..].iter_mut().for_each(|node| node.server.kill());
    let node = &nodes[0];
    eventually("it misses the others", || alive(node) == 1);

    let reads = [
        "/app/a",
        "/app/",
        "/app/?zip",
        "/-/buckets",
        "/-/buckets/app",
        &by_guid,
        &format!("{by_guid}/versions"),
    ];
    let others = [
        ("GET", "/app/missing"),
        ("GET", "/unknown/a"),
        ("PUT", "/app/a"),
        ("PUT", "/unknown/a"),
        ("DELETE", "/app/a"),
        ("DELETE", &by_guid),
        ("PUT", "/-/buckets/unknown"),
        ("PATCH", "/-/buckets/logs?max_objects=1"),
        ("DELETE", "/-/buckets/logs"),
    ];
    thread::scope(|scope| {
        for (method, path) in reads.iter().map(|path| ("GET", *path)).chain(others) {
            scope.spawn(move || {
                assert!(
                    ask(node, method, path, &[], b"new")
                        .problem(503)
                        .contains("changed nothing"),
                    "{method} {path}"
                )
            });
        }
        scope.spawn(|| {
            assert!(
                node.get(&link)
                    .problem(503)
                    .contains("gossip-cdn data recover")
            )
        });
    });
    for path in reads {
        assert_eq!(
            node.read(&format!(
                "{path}{}stale",
                if path.contains('?') { '&' } else { '?' }
            ))
            .status,
            200,
            "{path}"
        );
    }
    assert_eq!(node.read("/app/a?stale").text(), "old");
    assert_eq!(
        [
            node.get("/app/www/a").text(),
            node.get_with("/app/www/a", &[S3]).text()
        ],
        ["public", "public"]
    );
    assert_eq!(
        ["/app/www/missing", "/app/a"].map(|path| node.get(path).status),
        [404, 401]
    );

    let loose = node.upload("a.txt", b"loose");
    // An upload waits for a second copy for as long as the other nodes are only suspected.
    succeed(node, "PUT", "/logs/a", b"first");
    let written = node.write("/logs/a", b"eventual");
    assert_eq!(
        (written.status, written.header("durable-copies")),
        (200, "1")
    );
    assert_eq!(
        [&loose, "/logs/a", &guid("logs", "a")].map(|path| node.read(path).text()),
        ["loose", "eventual", "eventual"]
    );
    assert_eq!(
        node.read("/-/buckets/logs").json()["objects"][0]["key"],
        "a"
    );
    assert_eq!(
        [("PUT", "/-/buckets/logs"), ("DELETE", "/logs/a")]
            .map(|(method, path)| node.as_admin(method, path).status),
        [200, 204]
    );
}

#[test]
fn in_a_minority_the_s3_api_answers_503_and_a_site_stays_up() {
    let _world = virtual_time();
    let mut network = open_voters();
    succeed(&network.nodes[0], "PUT", "/app/index.html", b"welcome");
    network.nodes[0].apply_site("app", "domains = ['www.example.org']\nfiles = 'bucket'");
    network.nodes.iter_mut().for_each(|node| node.server.kill());
    network.nodes[0].restart_with(&["--no-bootstrap"]);
    let node = &network.nodes[0];
    eventually("it misses the others", || alive(node) == 1);
    let requests = [
        ("GET", "/", &[][..]),
        ("GET", "/app?list-type=2", &[]),
        ("GET", "/app?location", &[]),
        ("GET", "/app/index.html", &[]),
        ("GET", "/app/index.html?acl", &[]),
        ("PUT", "/app/a", &[]),
        ("PUT", "/app/a", &[("x-amz-copy-source", "app/index.html")]),
        ("PUT", "/unknown/a", &[]),
        ("DELETE", "/app/index.html", &[]),
        ("POST", "/app?delete", &[]),
    ];
    thread::scope(|scope| {
        for (method, path, headers) in requests {
            scope.spawn(move || {
                let body = if method == "POST" {
                    "<Delete><Object><Key>index.html</Key></Object></Delete>"
                } else {
                    ""
                };
                let answer = ask(
                    node,
                    method,
                    path,
                    &[&[S3], headers].concat(),
                    body.as_bytes(),
                );
                assert!(
                    answer.status == 503 && answer.text().contains("ServiceUnavailable"),
                    "{method} {path}: {}",
                    answer.text()
                );
            });
        }
    });
    let visit = |path| node.get_with(path, &[("host", "www.example.org")]);
    assert_eq!(
        (&*visit("/").text(), visit("/missing").status),
        ("welcome", 404)
    );
}

#[test]
fn the_public_link_of_a_new_object_opens_at_every_node_right_after_its_upload() {
    let _world = virtual_time();
    let nodes = locked_voters();
    succeed(&nodes[0], "PATCH", "/-/buckets/app?public=true", b"");
    for turn in 0..30 {
        let key = format!("{turn}/index.html");
        let body = turn.to_string();
        let written = nodes[turn % 3].write(&format!("/app/{key}"), body.as_bytes());
        assert_eq!(
            (written.status, written.header("durable-copies")),
            (201, ""),
            "{}",
            written.text()
        );
        let links = [
            (format!("/app/{key}"), None),
            (format!("/app/{key}"), Some(S3)),
            (format!("/app/{turn}/"), None),
            (guid("app", &key), None),
        ];
        thread::scope(|scope| {
            for (node, (path, header)) in nodes
                .iter()
                .flat_map(|node| links.iter().map(move |link| (node, link)))
            {
                let body = &body;
                scope.spawn(move || {
                    assert_eq!(
                        node.get_with(path, header.as_slice()).text(),
                        *body,
                        "{path} {header:?}"
                    )
                });
            }
        });
    }
}

#[test]
fn a_plain_write_is_never_undone_by_a_conditional_one_that_races_with_it() {
    let _world = virtual_time();
    let nodes = &open_voters().nodes;
    for turn in 0..20 {
        let [first, swapped, plain] =
            ["first", "swapped", "plain"].map(|name| format!("{name} {turn}"));
        succeed(&nodes[turn % 3], "PUT", "/app/a", first.as_bytes());
        let swap = || {
            nodes[turn % 3].put_with(
                "/app/a",
                &[("if-match", &etag(first.as_bytes()))],
                swapped.as_bytes(),
            )
        };
        let statuses = race(swap, || {
            nodes[(turn + 1) % 3].put_with("/app/a", &[S3], plain.as_bytes())
        });
        assert!(matches!(statuses, (200 | 412, 200)), "{statuses:?}");
        // Either the swap came first and was overwritten, or it came second and failed.
        assert_eq!(nodes[(turn + 2) % 3].get("/app/a").text(), plain);
    }
}

#[test]
fn of_an_upload_and_the_removal_of_its_bucket_exactly_one_succeeds() {
    let _world = virtual_time();
    let nodes = &open_voters().nodes;
    for turn in 0..20 {
        let bucket = format!("/bucket-{turn}");
        let [one, other, third] = [0, 1, 2].map(|step| &nodes[(turn + step) % 3]);
        assert_eq!(third.put_with(&bucket, &[S3], b"").status, 200);
        let statuses = race(
            || ask(one, "DELETE", &bucket, &[S3], b""),
            || other.put_with(&format!("{bucket}/a"), &[S3], b"x"),
        );
        let found = [&bucket, &format!("{bucket}/a")]
            .map(|path| ask(third, "HEAD", path, &[S3], b"").status);
        assert!(
            matches!(
                (statuses, found),
                ((204, 404), [404, 404]) | ((409, 200), [200, 200])
            ),
            "{statuses:?} {found:?}"
        );
    }
}

#[test]
fn a_client_that_repeats_an_undecided_write_without_a_name_does_not_fail_on_its_own_attempt() {
    let _world = virtual_time();
    let nodes = &open_voters().nodes;
    // An upload would get 503 for lack of a second copy, before it is submitted. So the write here
    // is a delete.
    succeed(&nodes[0], "PUT", "/app/lock", b"mine");
    let release = || {
        ask(
            &nodes[0],
            "DELETE",
            "/app/lock",
            &[("if-match", &etag(b"mine"))],
            b"",
        )
    };
    nodes[1..]
        .iter()
        .for_each(|node| node.server.signal("STOP"));
    assert!(release().problem(504).contains("may still take effect"));
    nodes[1..]
        .iter()
        .for_each(|node| node.server.signal("CONT"));
    // The first attempt takes effect now or never.
    succeed(&nodes[0], "PUT", "/app/other", b"x");
    assert_eq!(available(release).status, 204);
    available(release).problem(410);
}

#[test]
fn a_repeated_plain_write_with_a_name_does_not_undo_a_later_one_and_names_belong_to_their_keys() {
    let _world = virtual_time();
    let node = Node::locked();
    let [key, other] = [(); 2].map(|()| node.issue(&["write"]));
    let put = |key: &str| {
        node.ask_with(
            key,
            "PUT",
            "/app/a",
            &[("idempotency-key", "1")],
            Some(b"first"),
        )
    };
    let first = put(&key);
    assert_eq!((first.status, first.header("durable-copies")), (201, "1"));
    node.write("/app/a", b"second");
    assert_eq!(
        (put(&key).header("version"), &*node.read("/app/a").text()),
        (first.header("version"), "second")
    );
    assert_eq!(
        (put(&other).status, &*node.read("/app/a").text()),
        (200, "first")
    );
}

#[test]
fn a_completion_can_be_repeated_at_any_node_even_if_its_own_is_gone() {
    let _world = virtual_time();
    let nodes = &mut open_voters().nodes;
    let bytes = noise(200_000, 1);
    let tag = |answer: Answer| answer.text().split("ETag>").nth(1).map(str::to_owned);
    let upload = upload_part(&nodes[0], "/app/a", &bytes);
    succeed(&nodes[0], "PUT", "/app/a", b"in the way");
    assert_eq!(complete(&nodes[1], &upload, &[ONLY_NEW]).status, 412);
    succeed(&nodes[0], "DELETE", "/app/a", b"");
    let first = tag(complete(&nodes[1], &upload, &[ONLY_NEW]));
    assert!(
        first.is_some(),
        "the parts have stayed, and the refusal is not repeated"
    );
    assert_eq!(tag(complete(&nodes[2], &upload, &[ONLY_NEW])), first);
    nodes[0].server.kill();
    assert_eq!(
        tag(available(|| complete(&nodes[2], &upload, &[ONLY_NEW]))),
        first
    );
    assert!(available(|| nodes[1].get("/app/a")).body == bytes);
}

#[test]
fn an_upload_does_not_complete_into_a_later_bucket_of_the_same_name() {
    let _world = virtual_time();
    let node = Node::alone();
    succeed(&node, "PUT", "/-/buckets/app", b"");
    let early = upload_part(&node, "/app/a", b"early");
    assert_eq!(
        [
            node.delete("/-/buckets/app").status,
            node.put("/-/buckets/app", b"").status
        ],
        [204, 201]
    );
    let late = upload_part(&node, "/app/a", b"late");
    succeed(&node, "PATCH", "/-/buckets/app?max_objects=5", b"");
    assert!(complete(&node, &early, &[]).text().contains("NoSuchUpload"));
    let completed = complete(&node, &late, &[]);
    assert_eq!(
        (
            completed.status,
            completed.header("durable-copies"),
            &*node.get("/app/a").text()
        ),
        (200, "1", "late")
    );
}

#[test]
fn only_an_empty_bucket_becomes_strong() {
    let _world = virtual_time();
    let node = Node::locked();
    let mode = |method, query| {
        node.as_admin(method, &format!("/-/buckets/app{query}"))
            .json()["consistency"]
            .take()
    };
    node.ask(
        &node.issue(&["write"]),
        "PUT",
        "/-/buckets/app?consistency=eventual",
    )
    .problem(403);
    assert_eq!(mode("PUT", ""), "strong");
    node.write("/app/a", b"x");
    assert_eq!(
        [
            mode("PATCH", "?consistency=eventual"),
            mode("PATCH", "?max_objects=9"),
            mode("PUT", "?consistency=strong")
        ],
        ["eventual"; 3]
    );
    assert!(
        node.as_admin("PATCH", "/-/buckets/app?consistency=strong")
            .problem(409)
            .contains("empty")
    );
    node.as_admin("DELETE", "/app/a");
    assert_eq!(mode("PATCH", "?consistency=strong"), "strong");
}

#[test]
fn a_bucket_that_is_made_again_stays_private_and_strong_when_older_settings_arrive() {
    let _world = virtual_time();
    let [old, mut new] = [(); 2].map(|()| Node::alone());
    succeed(&old, "PUT", "/-/buckets/web?consistency=eventual", b"");
    succeed(&old, "PATCH", "/-/buckets/web?public=true", b"");
    ["PUT", "DELETE", "PUT"]
        .into_iter()
        .for_each(|method| succeed(&new, method, "/-/buckets/web", b""));
    new.restart_to_merge_into(&old);
    new.introduce(&old);
    eventually("the nodes agree", || old.root() == new.root());
    for node in [&old, &new] {
        let bucket = node.get("/-/buckets/web?stale").json()["bucket"].take();
        assert_eq!(
            (&bucket["public"], &bucket["consistency"]),
            (&false.into(), &"strong".into())
        );
    }
}
