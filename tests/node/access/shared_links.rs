//! Tests shared links: what they open, and what ends them.

use gossip_cdn_cluster::{Answer, Node, ROOT, eventually, noise, root_key_variables};
use gossip_cdn_world::time::wall_time;

use crate::access::keys::network;
use crate::api::expected::{GUID, parse_time};
use crate::virtual_time;

/// Creates a shared link with this query for `POST /-/shares`. Returns its path and query.
pub(crate) fn share(node: &Node, key: &str, query: &str) -> String {
    let answer = node.ask(key, "POST", &format!("/-/shares?{query}"));
    assert_eq!(answer.status, 201, "{}", answer.text());
    answer.json()["url"]
        .as_str()
        .unwrap()
        .strip_prefix(&node.server.url)
        .unwrap()
        .to_owned()
}

/// Creates a shared link for the blob at that path. Returns the link's path and query.
pub(crate) fn share_blob(node: &Node, key: &str, blob: &str) -> String {
    share(node, key, &blob.replace("/blobs/", "blob="))
}

fn token_of(link: &str) -> &str {
    link.split_once("?share=").unwrap().1
}

fn unshare(node: &Node, key: &str, link: &str) -> Answer {
    node.ask(key, "DELETE", &format!("/-/shares/{}", token_of(link)))
}

#[test]
fn a_link_opens_one_blob_without_a_key_at_any_node_and_ends_when_it_says() {
    let _world = virtual_time();
    let [first, second] = network();
    let bytes = noise(100_000, 1);
    let blob = first.upload("a.bin", &bytes);
    let other = first.upload("a.bin", b"other");
    eventually("the blob has spread", || second.read(&blob).body == bytes);
    let link = share_blob(&first, &first.issue(&["read"]), &blob);
    let pinned = second.get(&format!(
        "{link}&version={}",
        second.get(&link).header("version")
    ));
    assert_eq!(
        (pinned.body == bytes, pinned.header("cache-control")),
        (true, "private, no-cache")
    );
    assert_eq!(
        second.status()["signatures_verified"],
        1,
        "once for each link"
    );

    let token = token_of(&link);
    assert!(
        second
            .get(&format!("{blob}/?share={token}"))
            .text()
            .contains(&format!("a.bin?share={token}"))
    );
    let altered = (0..token.len()).step_by(4).map(|at| {
        let mut letters: Vec<char> = token.chars().collect();
        letters[at] = if letters[at] == 'A' { 'B' } else { 'A' };
        format!("{blob}?share={}", String::from_iter(letters))
    });
    for changed in altered.chain([
        link.replace(&blob, &other),
        link.split_at(link.len() - 1).0.to_owned(),
    ]) {
        assert!(
            second.get(&changed).problem(403).contains("This link"),
            "{changed}"
        );
    }
    for closed in [
        blob.clone(),
        blob.replace("blobs", "%62lobs"),
        link.replace("a.bin", "holders"),
        format!("/blobs?share={token}"),
    ] {
        second.get(&closed).problem(401);
    }
    second.put(&link, b"x").problem(401);
    second.delete(&link).problem(401);

    let short = first
        .as_admin(
            "POST",
            &format!(
                "/-/shares?blob={}&seconds=2",
                blob.trim_start_matches("/blobs/")
            ),
        )
        .json();
    let link = short["url"]
        .as_str()
        .unwrap()
        .strip_prefix(&first.server.url)
        .unwrap();
    let until = short["until"].as_str().unwrap();
    let end = parse_time(until);
    eventually("it ends", || {
        let before = wall_time();
        let opens = second.get(link).status == 200;
        let after = wall_time();
        assert!(if opens { before < end } else { after >= end });
        !opens
    });
    assert!(
        second
            .get(link)
            .problem(403)
            .contains(&format!("expired at {until}"))
    );
}

#[test]
fn a_link_ends_on_all_nodes_with_its_key_or_when_its_creator_or_an_admin_revokes_it() {
    let _world = virtual_time();
    let nodes: [Node; 2] = network();
    let node = &nodes[0];
    node.write("/app/a?copies=2", b"old");
    let [key, other] = [(); 2].map(|()| node.issue(&["read:app"]));
    let [by_creator, by_admin, with_key, of_other] =
        [&key, &key, &key, &other].map(|key| share(node, key, "bucket=app&key=a"));
    let is_open = |link: &str| nodes.iter().all(|node| node.get(link).status == 200);
    let ends = |link: &str| {
        eventually("the link has ended", || {
            nodes
                .iter()
                .all(|node| node.get(link).text().contains("was revoked"))
        })
    };

    unshare(node, "", &by_creator).problem(401);
    for stranger in [
        &other,
        &node.issue(&["read,write,delete"]),
        &node.issue(&["admin:app"]),
    ] {
        unshare(node, stranger, &by_creator).problem(403);
    }
    // Made-up tokens must not fill the list of revocations.
    let (start, token) = by_creator.split_once("?share=").unwrap();
    let forged = format!(
        "{start}?share={}{}",
        if token.starts_with('A') { 'B' } else { 'A' },
        token.split_at(1).1
    );
    assert!(
        unshare(node, &key, &forged)
            .problem(403)
            .contains("not valid")
    );
    assert!(is_open(&by_creator));
    assert_eq!(unshare(&nodes[1], &key, &by_creator).status, 204);
    assert_eq!(
        unshare(node, &node.issue(&["admin"]), &by_admin).status,
        204
    );
    ends(&by_creator);
    ends(&by_admin);
    assert!(is_open(&with_key));

    node.revoke(&key);
    ends(&with_key);
    // Unlike a GUID, the name of an object can come back.
    node.as_admin("DELETE", "/app/a");
    node.write("/app/a", b"new");
    node.get(&with_key).problem(403);
    assert_eq!(node.get(&of_other).text(), "new");
}

#[test]
fn a_new_root_key_or_admin_key_ends_the_links_of_the_old_one_on_all_nodes() {
    let _world = virtual_time();
    let mut node = Node::locked();
    let member = node.add_member(&[]);
    let blob = node.upload("a.txt?copies=2", b"a");
    let links = [ROOT, &node.admin_key()].map(|key| share_blob(&node, key, &blob));
    // The last row shows that the old root key does not bring its links back.
    for (root_key, statuses) in [
        (ROOT, [200, 200]),
        ("root:another-long-secret", [403, 200]),
        (ROOT, [403, 403]),
    ] {
        node.server.kill();
        if statuses[1] == 403 {
            std::fs::remove_file(node.data.join("admin-key")).unwrap();
        }
        node.restart_with_variables(root_key_variables(root_key));
        assert_eq!(
            links.each_ref().map(|link| node.get(link).status),
            statuses,
            "{root_key}"
        );
        eventually("the member agrees", || {
            links.each_ref().map(|link| member.get(link).status) == statuses
        });
    }
}

#[test]
fn a_folder_link_opens_everything_below_the_folder_and_nothing_beside_it() {
    let _world = virtual_time();
    let node = Node::locked();
    for inside in ["/app/trip/a.txt", "/app/trip/day/b.txt"] {
        node.write(inside, b"inside");
    }
    for outside in [
        "/app/unshared.txt",
        "/app/404.html",
        "/app/trips/unshared.txt",
        "/app/trip.txt",
        "/other/trip/unshared.txt",
    ] {
        node.write(outside, b"unshared");
    }
    let link = share(
        &node,
        &node.issue(&["read:app/trip/"]),
        "bucket=app&key=trip/",
    );
    let token = token_of(&link);
    let open = |path: &str| {
        node.get(&format!(
            "{path}{}share={token}",
            if path.contains('?') { '&' } else { '?' }
        ))
    };

    let list = node.get(&link).text();
    let targets = [
        format!("./a.txt?share={token}"),
        format!("./day/?share={token}"),
        format!("?zip&amp;share={token}"),
    ];
    assert!(
        targets.iter().all(|target| list.contains(target))
            && !list.contains("unshared")
            && !list.contains("../"),
        "{list}"
    );
    assert_eq!(
        ["/app/trip/a.txt", "/app/trip/day/b.txt"].map(|path| open(path).text()),
        ["inside"; 2]
    );
    assert!(open("/app/trip/day/").text().contains("b.txt"));
    let zip = String::from_utf8_lossy(&open("/app/trip/?zip").body).into_owned();
    assert!(
        zip.starts_with("PK") && zip.contains("day/b.txt") && !zip.contains("unshared"),
        "{zip}"
    );

    let beside = [
        "/app/",
        "/app/?zip",
        "/app/unshared.txt",
        "/app/trip.txt",
        "/app/trips/",
        "/app/trips/unshared.txt",
        "/other/trip/",
    ];
    for path in beside {
        open(path).problem(403);
    }
    let by_guid = |path| open(&format!("/blobs/{}", node.guid_of(path))).status;
    assert_eq!(
        [
            "/app/trip/a.txt",
            "/app/trips/unshared.txt",
            "/other/trip/unshared.txt"
        ]
        .map(by_guid),
        [200, 403, 403]
    );
    for path in [
        "/app/trip/missing",
        "/app/trip/%2E%2E/unshared.txt",
        "/app/trip/..%2Funshared.txt",
    ] {
        open(path).problem(404);
    }
    open("/-/buckets/app?prefix=trip/").problem(401);
    node.put(&format!("/app/trip/a.txt?share={token}"), b"x")
        .problem(401);
    for wider in ["", "trips/", "unshared.txt"] {
        node.ask(
            &node.issue(&["read:app/trip/"]),
            "POST",
            &format!("/-/shares?bucket=app&key={wider}"),
        )
        .problem(403);
    }
}

#[test]
fn a_link_opens_nothing_in_a_later_bucket_of_the_same_name() {
    let _world = virtual_time();
    let [node, member] = network();
    let links_to = |content: &[u8]| {
        node.write("/app/in/a", content);
        let by_guid = format!("/blobs/{}", node.guid_of("/app/in/a"));
        let links = ["", "in/", "in/a"]
            .map(|key| share(&node, &node.admin_key(), &format!("bucket=app&key={key}")));
        Vec::from_iter(links.iter().flat_map(|link| {
            ["/app/in/a", &by_guid].map(|path| format!("{path}?share={}", token_of(link)))
        }))
    };
    let mut earlier: Vec<String> = Vec::new();
    for content in ["first", "second", "third"] {
        let links = links_to(content.as_bytes());
        assert_eq!(
            node.as_admin("PATCH", "/-/buckets/app?max_objects=9")
                .status,
            200
        );
        for link in &links {
            assert_eq!(member.get(link).text(), content);
        }
        // More failures would be delayed as guesses.
        for link in earlier {
            member.get(&link).problem(403);
        }
        node.as_admin("DELETE", "/app/in/a");
        assert_eq!(node.as_admin("DELETE", "/-/buckets/app").status, 204);
        earlier = links;
    }
}

#[test]
fn no_uploaded_page_opens_at_a_url_with_a_link() {
    let _world = virtual_time();
    let node = Node::locked().serving("www.example.org", "album");
    let page = b"<meta name=referrer content=unsafe-url><a href=https://example.com/>Continue</a>";
    let active = [
        "in/a.html",
        "in/a.svg",
        "in/a.xhtml",
        "in/a.xml",
        "in/a.pdf",
        "public/a.html",
    ];
    for key in active
        .into_iter()
        .chain(["404.html", "public/index.html", "in/a.png", "in/a.csv"])
    {
        node.ask_with(
            &node.admin_key(),
            "PUT",
            &format!("/album/{key}"),
            &[("content-disposition", "inline")],
            Some(page),
        );
    }
    node.write(
        "/album/_headers",
        b"/*\n  Content-Disposition: inline\n  Content-Type: text/html\n",
    );
    node.write("/album/_redirects", b"/away https://example.com/ 302\n");
    node.as_admin("PATCH", "/-/buckets/album?public=true&prefix=public/");
    let link = share(&node, &node.admin_key(), "bucket=album&key=");
    for (host, root) in [("localhost", "/album/"), ("www.example.org", "/")] {
        let open = |key: &str| {
            node.get_with(
                &format!("{root}{key}?share={}", token_of(&link)),
                &[("host", host), ("accept", "text/html")],
            )
        };
        for key in active {
            let answer = open(key);
            assert!(
                answer.body == page
                    && answer
                        .header("content-disposition")
                        .starts_with("attachment"),
                "{host} {key}"
            );
        }
        for (key, media_type) in [("in/a.png", "image/png"), ("in/a.csv", "text/plain")] {
            let answer = open(key);
            assert!(
                answer.header("content-disposition") == "inline"
                    && answer.header("content-type").starts_with(media_type),
                "{host} {key}"
            );
        }
        for (key, status) in [("missing", 404), ("away", 404), ("public/", 200)] {
            let answer = open(key);
            assert!(
                answer.status == status && !answer.text().contains("unsafe-url"),
                "{host} {key}: {}",
                answer.status
            );
        }
    }
    assert_eq!(
        node.get(&share(
            &node,
            &node.admin_key(),
            "bucket=album&key=in/a.pdf"
        ))
        .header("content-disposition"),
        "inline"
    );
    assert_eq!(
        node.get("/album/public/a.html?share=mail")
            .header("content-disposition"),
        "inline"
    );
}

#[test]
fn a_link_has_the_public_url_and_the_file_name() {
    let _world = virtual_time();
    let node = Node::locked_with(&["--public-url", "https://files.example.org"]);
    node.write(&format!("/blobs/{GUID}/my%20report.pdf"), b"a");
    node.write("/app/docs/my%20plan.txt", b"a");
    for (query, path) in [
        (
            format!("blob={GUID}"),
            format!("/blobs/{GUID}/my%20report.pdf"),
        ),
        (
            "bucket=app&key=docs/my%20plan.txt".to_owned(),
            "/app/docs/my%20plan.txt".to_owned(),
        ),
    ] {
        let answer = node.as_admin("POST", &format!("/-/shares?{query}")).json();
        let link = answer["url"]
            .as_str()
            .unwrap()
            .strip_prefix("https://files.example.org")
            .unwrap();
        assert_eq!(
            (
                link.split_once('?').unwrap().0,
                &*node.get(link).text(),
                &answer["private"]
            ),
            (&*path, "a", &true.into())
        );
    }
}

#[test]
fn neither_the_page_nor_a_link_tells_a_stranger_of_other_blobs_or_where_members_are() {
    let _world = virtual_time();
    let [node, member] = network();
    let blob = node.upload("a.txt?public", b"a");
    let other = node.upload("b.txt?public", b"b");
    eventually("the member holds it", || {
        node.read(&format!("{blob}/holders"))
            .text()
            .contains(&member.server.url)
    });
    let link = share_blob(&node, &node.admin_key(), &blob);
    for query in [String::new(), format!("?share={}", token_of(&link))] {
        node.get(&format!("{blob}/holders{query}")).problem(401);
        for path in ["/", "/versions", "/qr", "/%68olders"]
            .map(|end| format!("{blob}{end}"))
            .into_iter()
            .chain(["/".to_owned()])
        {
            let text = node.get(&format!("{path}{query}")).text();
            assert!(
                !text.contains(&other) && !text.contains(&member.server.url),
                "{path}: {text}"
            );
        }
    }
    assert!(
        node.read("/blobs")
            .text()
            .contains(other.trim_start_matches("/blobs/"))
    );
}
