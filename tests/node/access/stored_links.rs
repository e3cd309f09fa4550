//! Tests stored links: their list, their passwords, and uploads with them.

use std::io::{Read as _, Write as _};

use gossip_cdn_cluster::{Answer, Node, ROOT, eventually, noise, send};
use gossip_cdn_world::net::TcpStream;
use gossip_cdn_world::thread;
use serde_json::{Value, json};

use crate::access::closed::join;
use crate::access::keys::network;
use crate::access::pools::begin;
use crate::commands::cli::{at, feed, run};
use crate::virtual_time;

/// Asks for a link to `app/in/`, unless `fields` name something else.
fn request(node: &Node, key: &str, fields: Value) -> Answer {
    let mut body = json!({"bucket": "app", "key": "in/"});
    body.as_object_mut()
        .unwrap()
        .extend(serde_json::from_value::<serde_json::Map<_, _>>(fields).unwrap());
    node.ask_with(
        key,
        "POST",
        "/-/links",
        &[("content-type", "application/json")],
        Some(body.to_string().as_bytes()),
    )
}

/// The query of a new link, with its question mark, and the path that revokes it.
fn create(node: &Node, key: &str, fields: Value) -> (String, String) {
    let answer = request(node, key, fields);
    assert_eq!(answer.status, 201, "{}", answer.text());
    let link = answer.json();
    (
        format!(
            "?{}",
            link["url"].as_str().unwrap().split_once('?').unwrap().1
        ),
        format!("/-/links/{}", link["id"].as_str().unwrap()),
    )
}

fn filled(node: Node) -> Node {
    node.write("/app/in/private.txt", b"mine");
    node
}

fn keys(node: &Node) -> Vec<String> {
    node.read("/-/buckets/app").json()["objects"]
        .as_array()
        .unwrap()
        .iter()
        .map(|object| object["key"].as_str().unwrap().to_owned())
        .collect()
}

#[test]
fn a_link_is_short_is_listed_for_its_key_and_ends_at_once_on_all_nodes() {
    let _world = virtual_time();
    let mut nodes: [Node; 3] = network();
    nodes[0].write("/app/in/a", b"a");
    let [key, other] = [(); 2].map(|()| nodes[0].issue(&["read:app/in/"]));
    let [(query, route), (with_key, _)] = [(); 2].map(|()| create(&nodes[0], &key, json!({})));
    assert_eq!(query.len(), "?share=".len() + 22);
    let statuses = |nodes: &[Node; 3], query: &str| {
        nodes
            .each_ref()
            .map(|node| node.get(&format!("/app/in/a{query}")).status)
    };
    assert_eq!(statuses(&nodes, &query), [200; 3]);
    nodes[1].get(&format!("/app/{query}")).problem(403);
    nodes[1]
        .put(&format!("/app/in/b{query}"), b"b")
        .problem(401);

    // The other nodes were invited, so they cannot derive the secret.
    let lists = nodes
        .each_ref()
        .map(|node| node.ask(&key, "GET", "/-/links").text());
    assert_eq!(
        lists.map(|list| (list.contains("/app/in/"), list.contains(&query))),
        [(true, true), (true, false), (true, false)]
    );
    assert_eq!(
        nodes[0].ask(&other, "GET", "/-/links").json()["links"],
        json!([])
    );
    nodes[0].ask(&other, "DELETE", &route).problem(403);
    assert_eq!(nodes[1].ask(&key, "DELETE", &route).status, 204);
    assert_eq!(statuses(&nodes, &query), [403; 3]);

    nodes[0].server.kill();
    nodes[0].restart();
    eventually("the other link has survived", || {
        nodes[0].read("/-/links").text().contains(&with_key)
    });
    nodes[0].revoke(&key);
    eventually("it ends with its key", || {
        statuses(&nodes, &with_key) == [403; 3]
    });
    assert_eq!(nodes[0].read("/-/links").json()["links"], json!([]));
}

#[test]
fn a_link_that_would_not_do_what_it_says_is_refused() {
    let _world = virtual_time();
    let node = filled(Node::locked());
    run(at(&node), &["bucket", "public", "app/open/"]).expect(0);
    request(&node, ROOT, json!({"key": "open/", "password": "sesame"})).problem(409);

    run(
        at(&node),
        &["bucket", "set", "app", "--keep-versions", "30d"],
    )
    .expect(0);
    node.write("/app/in/private.txt", b"newer");
    let earlier = node.read("/-/versions/app").json()["versions"][1]["id"].clone();
    request(
        &node,
        ROOT,
        json!({"bucket": null, "key": null, "blob": earlier}),
    )
    .problem(409);
    run(
        at(&node),
        &["share", &node.url("/app/in/private.txt?version=1")],
    )
    .expect(2);
}

#[test]
fn an_empty_folder_opens_and_an_upload_does_not_take_the_name_of_a_folder() {
    let _world = virtual_time();
    let node = filled(Node::locked());
    let (query, _) = create(&node, ROOT, json!({"key": "empty/"}));
    assert_eq!(node.get(&format!("/app/empty/{query}")).status, 200);
    let (query, _) = create(
        &node,
        ROOT,
        json!({"key": "", "quota": 99_999, "read": true}),
    );
    assert!(
        node.put(&format!("/app/in{query}"), b"a file")
            .text()
            .trim_end()
            .ends_with("-in")
    );
}

#[test]
fn a_link_gives_no_right_that_its_creator_lacks() {
    let _world = virtual_time();
    let node = filled(Node::locked());
    let reads = json!({});
    let uploads = json!({"quota": 9999});
    let both = json!({"quota": 9999, "read": true});
    for (may, statuses) in [
        ("read:app", [201, 403, 403]),
        ("create:app/in/", [403, 201, 403]),
        ("read,write:app/out/", [403; 3]),
    ] {
        let key = node.issue(&[may]);
        assert_eq!(
            [&reads, &uploads, &both].map(|fields| request(&node, &key, fields.clone()).status),
            statuses,
            "{may}"
        );
    }
    request(
        &node,
        &node.issue_with(&json!({"may": ["write"], "bytes": 5})),
        uploads,
    )
    .problem(409);
    for fields in [
        json!({"read": false}),
        json!({"quota": 0}),
        json!({"password": ""}),
        json!({"key": "in/private.txt", "quota": 9}),
    ] {
        request(&node, ROOT, fields).problem(400);
    }
}

#[test]
fn an_upload_link_keeps_names_whole_and_the_files_of_a_visit_together() {
    let _world = virtual_time();
    let node = filled(Node::locked());
    let upload = |query: &str, name: &str, visit: &str| {
        let path = format!("/app/in/{name}{query}");
        node.put_with(&path, &[("upload-visit", visit)], b"x")
    };
    let (query, _) = create(&node, ROOT, json!({"quota": 1 << 20}));
    let names = ["backup.tar.gz", "set.7z.001", "set.7z.002"];
    for name in names {
        assert_eq!(upload(&query, name, "the-first-visitor").status, 201);
    }
    let stored = keys(&node);
    let (folder, _) = stored[1].rsplit_once('/').unwrap();
    assert_eq!(stored[1..], names.map(|name| format!("{folder}/{name}")));

    // Neither another visitor nor a repeated upload replaces a file.
    for visit in ["the-second-visitor", "the-first-visitor"] {
        assert_eq!(upload(&query, names[0], visit).status, 201);
    }
    let is_backup = |key: &&String| key.ends_with("/backup.tar.gz");
    assert_eq!(keys(&node).iter().filter(is_backup).count(), 3);
    upload(&query, "a", "guessable").problem(400);

    let (query, _) = create(&node, ROOT, json!({"quota": 1 << 20, "read": true}));
    let [free, taken] = [(); 2].map(|()| upload(&query, names[0], "the-third-visitor").text());
    assert_eq!(free.trim(), "backup.tar.gz");
    assert!(taken.trim().ends_with("-backup.tar.gz"), "{taken}");
}

#[test]
fn an_upload_link_replaces_nothing_and_reveals_nothing() {
    let _world = virtual_time();
    let node = filled(Node::locked());
    let (query, _) = create(&node, ROOT, json!({"quota": 1 << 20}));
    let guid = node.guid_of("/app/in/private.txt");
    let sent = node.put_with(
        &format!("/app/in/private.txt{query}"),
        &[("cache-control", "no-cache")],
        b"theirs",
    );
    assert!(sent.status == 201 && sent.text().trim() == "private.txt");
    assert_eq!(
        Vec::from_iter(
            keys(&node)
                .iter()
                .map(|key| node.read(&format!("/app/{key}")).text())
        ),
        ["mine", "theirs"]
    );
    node.put(&format!("/app/in/free.txt{query}"), b"x");
    assert!(
        keys(&node)[1..]
            .iter()
            .all(|key| key.starts_with("in/upload-")),
        "a free name is treated like a taken one"
    );

    let paths = [
        "/app/in/private.txt",
        "/app/in/",
        "/app/",
        "/app",
        "/-/buckets/app",
        "/-/links",
        &format!("/blobs/{guid}"),
    ];
    for (path, more) in paths
        .iter()
        .flat_map(|path| ["", "&zip", "&thumbnail", "&list-type=2"].map(|more| (path, more)))
    {
        let text = node.get(&format!("{path}{query}{more}")).text();
        assert!(
            !text.contains("mine") && !text.contains("private-"),
            "{path}{more}: {text}"
        );
    }
    let before = keys(&node);
    for path in [
        "/app/a",
        "/app/in/",
        "/other/in/a",
        "/a.txt",
        "/app/in/%2E%2E/a",
        &format!("/blobs/{guid}"),
    ] {
        assert!(
            node.put(&format!("{path}{query}"), b"x").status >= 400,
            "{path}"
        );
    }
    for header in [
        ("if-match", "*"),
        ("if-none-match", "*"),
        ("content-disposition", "inline"),
        ("x-amz-acl", "public-read"),
        ("x-amz-copy-source", "/app/in/private.txt"),
    ] {
        assert!(
            node.put_with(&format!("/app/in/b{query}"), &[header], b"x")
                .status
                >= 400,
            "{header:?}"
        );
    }
    node.delete(&format!("/app/in/private.txt{query}"))
        .problem(401);
    node.as_admin("PATCH", "/-/buckets/app?public=true");
    assert!(
        node.put(&format!("/app/in/b{query}"), b"x")
            .problem(409)
            .contains("published")
    );
    assert_eq!(
        (keys(&node), &*node.read("/app/in/private.txt").text()),
        (before, "mine")
    );
}

#[test]
fn three_nodes_that_get_uploads_at_once_keep_the_quota_together() {
    let _world = virtual_time();
    let nodes: [Node; 3] = network();
    nodes[0].as_admin("PUT", "/-/buckets/app");
    let (query, _) = create(
        &nodes[0],
        &nodes[0].admin_key(),
        json!({"quota": 1_050_000}),
    );
    let urls = Vec::from_iter(
        (0..30).map(|number| nodes[number % 3].url(&format!("/app/in/{number:02}{query}"))),
    );
    let upload = |url: &str| {
        let mut status = 0;
        eventually("it is stored or refused", || {
            status = send("PUT", url, &[], Some(&noise(100_000, 1))).status;
            status != 503
        });
        status
    };
    let mut statuses: Vec<u16> = thread::scope(|scope| {
        let uploads = Vec::from_iter(urls.iter().map(|url| scope.spawn(|| upload(url))));
        uploads
            .into_iter()
            .map(|upload| upload.join().unwrap())
            .collect()
    });
    statuses.sort_unstable();
    assert_eq!(statuses, [&[201; 10][..], &[403; 20]].concat());
    assert_eq!(keys(&nodes[2]).len(), 10);
}

#[test]
fn an_open_upload_of_unknown_length_holds_up_no_other_by_its_link() {
    let _world = virtual_time();
    let node = filled(Node::locked());
    let (query, _) = create(&node, ROOT, json!({"quota": 20_000_000_000_u64}));
    let request = format!("PUT /app/in/open{query}");
    let _open = begin(&node, "", &request, "transfer-encoding: chunked\r\n");
    eventually("it is admitted", || node.status()["uploads"] == 1);
    assert_eq!(node.put(&format!("/app/in/other{query}"), b"a").status, 201);
}

#[test]
fn a_change_that_stops_or_restarts_the_uploads_of_a_link_says_so() {
    let _world = virtual_time();
    let node = filled(Node::locked());
    let (query, _) = create(&node, ROOT, json!({"quota": 9999}));
    for (change, verb, status) in [
        ("public=true&prefix=out/", None, 201),
        ("public=true&prefix=in/", Some("ends"), 409),
        ("public=false&prefix=in/", Some("grants"), 201),
    ] {
        let answer = node.as_admin("PATCH", &format!("/-/buckets/app?{change}"));
        let texts = answer.headers.get_all("consequence").into_iter();
        let said = texts
            .filter_map(|text| text.to_str().unwrap().split_once(" uploads by the link "))
            .map(|(verb, _)| verb);
        assert_eq!(Vec::from_iter(said), Vec::from_iter(verb), "{change}");
        assert_eq!(
            node.put(&format!("/app/in/new{query}"), b"a").status,
            status
        );
    }
}

#[test]
fn a_link_opens_a_folder_that_strangers_may_list_but_not_read() {
    let _world = virtual_time();
    let node = filled(Node::locked());
    let (query, _) = create(&node, ROOT, json!({}));
    let policy = json!({"Version": "2012-10-17", "Statement": [{
        "Effect": "Allow",
        "Principal": "*",
        "Action": "s3:ListBucket",
        "Resource": "arn:aws:s3:::app",
    }]});
    let setup = json!({"buckets": {"app": {"policy": policy.to_string()}}}).to_string();
    let headers = [("content-type", "application/json")];
    let applied = node.ask_with(ROOT, "PUT", "/-/setup", &headers, Some(setup.as_bytes()));
    assert_eq!(applied.status, 200, "{}", applied.text());

    let page = node.get(&format!("/app/in/{query}"));
    assert_eq!(page.status, 200, "{}", page.text());
    assert!(page.text().contains("private.txt"));
}

#[test]
fn an_upload_that_is_under_way_ends_with_its_link() {
    let _world = virtual_time();
    let node = filled(Node::locked());
    let (query, route) = create(&node, ROOT, json!({"quota": 9999}));
    let mut upload = TcpStream::connect(node.server.authority()).unwrap();
    write!(
        upload,
        "PUT /app/in/late{query} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 5001\r\nConnection: \
         close\r\n\r\n{}",
        "a".repeat(5000)
    )
    .unwrap();
    eventually("it is admitted", || {
        node.read("/metrics")
            .text()
            .lines()
            .any(|line| line.ends_with("{pool=\"uploads\"} 1"))
    });
    assert!(
        node.put(&format!("/app/in/rival{query}"), &[0; 5000])
            .problem(503)
            .contains("Other uploads")
    );
    node.as_admin("DELETE", &route);
    upload.write_all(b"b").unwrap();
    let mut answer = String::new();
    upload.read_to_string(&mut answer).unwrap();
    assert!(answer.contains("was revoked"), "{answer}");
    assert_eq!(keys(&node), ["in/private.txt"]);
}

#[test]
fn a_password_guards_reads_and_uploads_and_guessing_it_is_throttled() {
    let _world = virtual_time();
    let node = filled(Node::locked());
    let fields = json!({"password": "open sesame", "quota": 9999, "read": true});
    let [link, other] = [(); 2].map(|()| {
        format!(
            "/app/in/private.txt{}",
            create(&node, ROOT, fields.clone()).0
        )
    });
    node.get(&link).problem(401);
    node.put(&link, b"x").problem(401);
    let opened = node.ask(":open sesame", "GET", &link);
    let cookie = [(
        "cookie",
        opened
            .header("set-cookie")
            .split_once("; Path=/; HttpOnly")
            .unwrap()
            .0,
    )];
    assert_eq!(
        [&*link, &other, "/app/in/private.txt"].map(|path| node.get_with(path, &cookie).status),
        [200, 401, 401]
    );

    let url = &node.url(&other);
    let guess = |number| {
        send(
            "GET",
            url,
            &[("authorization", &format!("Bearer :{number}"))],
            None,
        )
        .status
    };
    let mut statuses: Vec<u16> = thread::scope(|scope| {
        let guesses = Vec::from_iter((0..30).map(|number| scope.spawn(move || guess(number))));
        guesses
            .into_iter()
            .map(|guess| guess.join().unwrap())
            .collect()
    });
    statuses.sort_unstable();
    assert_eq!((statuses[9], statuses[15]), (401, 429), "{statuses:?}");
    assert_eq!(node.put_with(&link, &cookie, b"x").status, 201);
}

#[test]
fn the_command_line_creates_lists_and_revokes_links() {
    let _world = virtual_time();
    let node = filled(Node::locked());
    let arguments = [
        "share",
        "app/new",
        "--upload",
        "1MiB",
        "--read",
        "--password",
        "--name",
        "guests",
        "--json",
    ];
    let created = feed(at(&node), &arguments, b"sesame\n").expect(0).json();
    let id = created["id"].as_str().unwrap();
    let link = created["url"]
        .as_str()
        .unwrap()
        .strip_prefix(at(&node))
        .unwrap();
    assert!(
        node.ask(":sesame", "GET", link)
            .text()
            .contains("This folder is empty")
    );
    assert!(
        run(at(&node), &["share", "app/in", "--signed"])
            .expect(0)
            .text()
            .contains("/app/in/?share=")
    );
    let listed = run(at(&node), &["share", "ls"]).expect(0);
    assert!(
        listed.lines().len() == 2
            && [id, link, "guests", "with password"]
                .iter()
                .all(|part| listed.text().contains(part)),
        "{listed:?}"
    );
    run(at(&node), &["share", "revoke", id]).expect(0);
    assert!(node.get(link).problem(403).contains("revoked"));
}

#[test]
fn a_guest_has_links_of_its_own() {
    let _world = virtual_time();
    let founder = filled(Node::locked());
    let guest = filled(join(
        run(at(&founder), &["invite", "--owner", "ada"])
            .expect(0)
            .text()
            .trim(),
    ));
    let link = run(at(&guest), &["share", "app/in/private.txt"]).expect(0);
    let path = link.text().trim().strip_prefix(at(&guest)).unwrap();
    assert_eq!(
        [&guest, &founder].map(|node| node.get(path).status),
        [200, 403]
    );
    assert_eq!(founder.read("/-/links").json()["links"], json!([]));
    run(at(&guest), &["share", "revoke", link.text().trim()]).expect(0);
    guest.get(path).problem(403);
}

#[test]
fn an_upload_by_a_link_must_match_its_content_md5() {
    let _world = virtual_time();
    let node = filled(Node::locked());
    let link = run(at(&node), &["share", "app/in/", "--upload", "1MiB"]).expect(0);
    let path = format!("/app/in/new?{}", link.lines()[0].split_once('?').unwrap().1);
    let of_abc = [("content-md5", "kAFQmDzST7DWlj99KOF/cg==")];
    node.put_with(&path, &of_abc, b"abd").problem(400);
    assert_eq!(keys(&node), ["in/private.txt"]);
    assert_eq!(node.put_with(&path, &of_abc, b"abc").status, 201);
}

#[test]
fn an_upload_link_stores_no_path_that_would_break_the_download_of_its_folder() {
    let _world = virtual_time();
    let node = filled(Node::locked());
    let upload = |query: &str, name: &str| {
        let visit = [("upload-visit", "the-only-visitor")];
        node.put_with(&format!("/app/in/{name}{query}"), &visit, b"x")
    };
    let [blind, reading] =
        [false, true].map(|read| create(&node, ROOT, json!({"quota": 1 << 20, "read": read})).0);
    for name in ["a//b", "/a", &"a".repeat(256)] {
        upload(&blind, name).problem(400);
        upload(&reading, name).problem(400);
    }
    upload(&reading, "private.txt/x").problem(409);
    assert_eq!(upload(&reading, "sub/x").status, 201);
    // Whoever may not read learns nothing about the names of files.
    for name in ["private.txt/x", "own", "own/x"] {
        assert_eq!(upload(&blind, name).status, 201, "{name}");
    }

    let output = tempfile::tempdir().unwrap();
    let get = ["get", "app/in/", "-o", output.path().to_str().unwrap()];
    assert_eq!(run(at(&node), &get).expect(0).lines().len(), 5);
}
