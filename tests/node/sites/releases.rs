//! Tests `publish`, `releases` and `rollback`.

use std::sync::atomic::{AtomicBool, Ordering};

use gossip_cdn_cluster::{Node, ROOT, alive, eventually};
use gossip_cdn_world::thread;

use super::folder::{Folder, NAME, admin, visit, visit_with};
use crate::commands::cli::{at, run_with};
use crate::virtual_time;

/// A site whose page names a script that no other release has.
fn build(number: usize) -> Folder {
    let script = format!("/{number}.js");
    Folder::with(&[
        ("index.html", &script),
        (script.trim_start_matches('/'), "script"),
        ("same.css", "style"),
    ])
}

fn stored(node: &Node) -> usize {
    admin(node, &["ls", "-r", "site"])
        .expect(0)
        .lines()
        .iter()
        .filter(|line| line.contains("-/files/"))
        .count()
}

#[test]
fn a_release_sends_only_what_has_changed_and_a_rollback_sends_nothing() {
    let _world = virtual_time();
    let node = Node::locked();
    let first = build(1);
    first.write("old.html", "old");
    first.write(".env", "secret");
    first.write(".well-known/security.txt", "contact");
    let published = first.publish(&node, &[]).expect(0);
    assert_eq!(
        published.text().trim(),
        node.url("/").replace("127.0.0.1", NAME)
    );
    assert_eq!(
        ["/", "/old", "/.well-known/security.txt"].map(|path| visit(&node, path).text()),
        ["/1.js", "old", "contact"]
    );
    assert!(
        admin(&node, &["rollback", "site"])
            .expect(3)
            .said
            .contains("no earlier release")
    );

    assert!(
        build(2)
            .publish(&node, &["-m", "new menu"])
            .expect(0)
            .said
            .contains("release 2 is live: 3 files, 2 sent")
    );
    let page = visit(&node, "/");
    assert_eq!(
        (page.text().as_str(), visit(&node, "/1.js").status),
        ("/2.js", 200)
    );
    for path in ["/old", "/.env", "/-/head", "/-/files/", "/-/buckets"] {
        assert_eq!(visit(&node, path).status, 404, "{path}");
    }
    assert_eq!(node.get("/site/-/head").status, 401);

    let before = stored(&node);
    admin(&node, &["rollback", "site"]).expect(0);
    assert_eq!(
        (stored(&node), visit(&node, "/2.js").status),
        (before + 1, 200)
    );
    for condition in [
        ("if-none-match", page.header("etag")),
        ("if-modified-since", "Wed, 01 Jan 2200 00:00:00 GMT"),
    ] {
        assert_eq!(visit_with(&node, "/", &[condition]).text(), "/1.js");
    }
    assert!(
        admin(&node, &["releases", "site"]).expect(0).lines()[1].ends_with("live, rollback to 1")
    );
    admin(&node, &["rollback", "site", "--to", "2"]).expect(0);
    assert!(admin(&node, &["releases", "site"]).expect(0).lines()[1].ends_with("new menu"));
    assert_eq!(visit(&node, "/").text(), "/2.js");

    build(3).publish(&node, &["--withdraw"]).expect(0);
    assert_eq!(
        (
            stored(&node),
            visit(&node, "/2.js").status,
            visit(&node, "/same.css").status
        ),
        (4, 404, 200)
    );
}

#[test]
fn a_folder_that_cannot_be_published_changes_nothing() {
    let _world = virtual_time();
    let node = Node::locked();
    build(1).publish(&node, &[]).expect(0);
    admin(&node, &["bucket", "quota", "site", "--objects", "7"]).expect(0);
    let before = stored(&node);
    let linked = build(2);
    std::os::unix::fs::symlink("index.html", format!("{}/link", linked.path())).unwrap();
    for (folder, why) in [
        (
            Folder::with(&[("index.html", ""), ("_redirects", "/a /b\n/c")]),
            "/_redirects:2: ",
        ),
        (
            Folder::with(&[
                ("index.html", ""),
                ("_headers", "/*\n  A: b\n  Content-Length: 1"),
            ]),
            "/_headers:3: ",
        ),
        (Folder::with(&[]), "has no files"),
        (linked, "symbolic link"),
        (Folder::with(&[("readyz", "")]), "answers that path itself"),
        (
            Folder::with(&["index.html", "b", "c", "d"].map(|path| (path, ""))),
            "quota",
        ),
    ] {
        let said = folder.publish(&node, &[]).expect(1).said;
        assert!(said.contains(why), "{said}");
    }
    build(2)
        .publish(&node, &["--remove-domain", "typo.example.org"])
        .expect(3);
    assert_eq!(
        (stored(&node), visit(&node, "/").text().as_str()),
        (before, "/1.js")
    );
}

#[test]
fn a_release_is_refused_if_somebody_has_deleted_a_file_that_it_would_reuse() {
    let _world = virtual_time();
    let node = Node::locked();
    build(1).publish(&node, &[]).expect(0);
    let list = node.read("/-/buckets/site").json();
    let key = list["objects"]
        .as_array()
        .unwrap()
        .iter()
        .filter_map(|object| object["key"].as_str())
        .find(|key| key.contains("same"));
    admin(&node, &["rm", &format!("site/{}", key.unwrap())]).expect(0);
    assert!(
        build(2)
            .publish(&node, &[])
            .expect(1)
            .said
            .contains("--withdraw")
    );
    build(2).publish(&node, &["--withdraw"]).expect(0);
    assert_eq!(visit(&node, "/same.css").text(), "style");
}

#[test]
fn a_folder_without_the_home_page_of_the_live_release_needs_a_confirmation() {
    let _world = virtual_time();
    let node = Node::locked();
    build(1).publish(&node, &[]).expect(0);
    let before = node.read("/-/buckets/site").json();
    let project = Folder::with(&[("reports/build.json", "token"), ("dist/index.html", "")]);
    let reports = format!("{}/reports/", project.path());
    let publish = |flags: &[&str]| admin(&node, &[&["publish", &reports, "site"], flags].concat());
    for flags in [&[][..], &["--preview", "pr-7"], &["--withdraw"]] {
        let said = publish(flags).expect(4).said;
        let likely = format!("did you mean {}/dist/?", project.path());
        for text in ["without index.html", &likely, "--yes"] {
            assert!(said.contains(text), "{said}");
        }
    }
    assert_eq!(node.read("/-/buckets/site").json(), before);

    publish(&["--yes"]).expect(0);
    assert_eq!(visit(&node, "/build.json").text(), "token");
    publish(&[]).expect(0);
}

#[test]
fn the_source_of_a_project_needs_a_confirmation_until_the_live_release_has_it() {
    let _world = virtual_time();
    let node = Node::locked();
    for sign in ["node_modules/a/a.js", "hugo.toml", "astro.config.mjs"] {
        Folder::with(&[("index.html", ""), (sign, "")])
            .publish(&node, &[])
            .expect(4);
    }
    let project = Folder::with(&[
        ("index.html", "source"),
        ("package.json", "{}"),
        ("dist/index.html", "built"),
    ]);
    let said = project.publish(&node, &[]).expect(4).said;
    let likely = format!("did you mean {}/dist/?", project.path());
    assert!(
        said.contains("package.json") && said.contains(&likely),
        "{said}"
    );
    assert_eq!(node.read("/-/buckets/site").status, 404);

    project.publish(&node, &["--yes"]).expect(0);
    project.publish(&node, &[]).expect(0);
    project.write("node_modules/a/a.js", "");
    project.publish(&node, &[]).expect(4);
}

#[test]
fn a_first_release_without_a_home_page_gets_only_a_warning() {
    let _world = virtual_time();
    let node = Node::locked();
    let folder = Folder::with(&[("example/package.json", "{}")]);
    let said = folder.publish(&node, &[]).expect(0).said;
    assert!(said.contains("has no index.html"), "{said}");
}

#[test]
fn a_key_that_cannot_read_the_live_release_must_confirm_the_source_of_a_project() {
    let _world = virtual_time();
    let node = Node::locked();
    build(1)
        .publish(&node, &["--domain", "*.try.example.org"])
        .expect(0);
    let create = ["key", "create", "ci", "--previews", "site", "--json"];
    let issued = admin(&node, &create).expect(0).json();
    let [id, secret] = ["id", "secret"].map(|field| issued[field].as_str().unwrap());
    let key = format!("{id}:{secret}");
    let project = Folder::with(&[("index.html", ""), ("package.json", "{}")]);
    for (flags, code) in [(&[][..], 4), (&["--yes"], 0)] {
        let words = [
            &["publish", project.path(), "site", "--preview", "a"],
            flags,
        ]
        .concat();
        run_with(at(&node), &[("GOSSIP_CDN_KEY", &key)], &words).expect(code);
    }
}

#[test]
fn a_pipeline_is_told_that_an_admin_must_create_its_site() {
    let _world = virtual_time();
    let node = Node::locked();
    let key = node.issue(&["read,write,delete:site"]);
    let folder = build(1);
    let is_told = |flags: &[&str]| {
        let words = [&["publish", folder.path(), "site"], flags].concat();
        let ended = run_with(at(&node), &[("GOSSIP_CDN_KEY", &key)], &words);
        ended.expect(1).said.contains("does not exist yet")
    };
    assert!(is_told(&["--domain", NAME]));
    assert!(is_told(&[]));
    folder.publish(&node, &[]).expect(0);
    assert!(!is_told(&["--domain", "other.example.org"]));
}

#[test]
fn releases_and_plain_files_do_not_share_a_bucket() {
    let _world = virtual_time();
    let node = Node::locked();
    let folder = build(1);
    admin(&node, &["put", folder.path(), "--to", "plain"]).expect(0);
    folder.publish(&node, &[]).expect(0);
    assert!(
        admin(&node, &["publish", folder.path(), "plain"])
            .said
            .contains("has other files")
    );
    assert!(
        admin(&node, &["put", folder.path(), "--to", "site"])
            .said
            .contains("is a site with releases")
    );
}

#[test]
fn a_page_finds_its_files_at_every_node_while_two_publishers_compete() {
    let _world = virtual_time();
    let mut nodes = vec![Node::locked()];
    nodes.extend([(); 2].map(|()| Node::with_root_key(ROOT, &["--join", &nodes[0].invitation()])));
    eventually("all nodes vote", || {
        nodes.iter().all(|node| node.voters().len() == 3)
    });
    build(0).publish(&nodes[0], &[]).expect(0);
    eventually("all nodes serve the site", || {
        nodes.iter().all(|node| visit(node, "/").text() == "/0.js")
    });
    let nodes = &nodes;
    let is_done = &AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            for turn in (0..).take_while(|_| !is_done.load(Ordering::SeqCst)) {
                let script = visit(&nodes[turn % 3], "/").text();
                assert_eq!(
                    visit(&nodes[(turn + 1) % 3], &script).text(),
                    "script",
                    "{script}"
                );
            }
        });
        let publish = |at: usize| {
            (0..7).for_each(|turn| drop(build(10 * at + turn).publish(&nodes[at], &[]).expect(0)))
        };
        let ended = [1, 2]
            .map(|at| scope.spawn(move || publish(at)))
            .map(|publisher| publisher.join().is_ok());
        is_done.store(true, Ordering::SeqCst);
        assert_eq!(ended, [true; 2]);
    });
    let head = admin(&nodes[0], &["releases", "site", "--json"])
        .expect(0)
        .json();
    assert_eq!(
        (&head["serial"], head["releases"].as_array().unwrap().len()),
        (&15.into(), 11)
    );
}

#[test]
fn a_node_that_is_cut_off_serves_every_page_although_it_keeps_only_some_copies() {
    let _world = virtual_time();
    let mut nodes = vec![Node::locked()];
    nodes.extend([(); 4].map(|()| nodes[0].add_member(&[])));
    eventually("all nodes are ready", || {
        nodes
            .iter()
            .all(|node| alive(node) == 5 && node.get("/readyz").status == 200)
    });
    let folder = build(1);
    let page = |number: usize| format!("page {number} ").repeat(number * number * 20);
    (1..=30).for_each(|number| folder.write(&format!("{number}.html"), &page(number)));
    folder.publish(&nodes[0], &[]).expect(0);
    let (alone, others) = nodes.split_last_mut().unwrap();
    others.iter_mut().for_each(|node| node.server.kill());
    assert!(alone.placement("kept").as_u64() < Some(30));
    assert!((1..=30).all(|number| visit(alone, &format!("/{number}")).text() == page(number)));
    alone.server.kill();
    alone.restart();
    assert!((1..=30).all(|number| visit(alone, &format!("/{number}")).text() == page(number)));
}

#[test]
fn a_node_that_serves_a_release_can_be_drained() {
    let _world = virtual_time();
    let founder = Node::locked();
    let member = founder.add_member(&[]);
    eventually("the member is ready", || {
        alive(&founder) == 2 && member.get("/readyz").status == 200
    });
    build(1).publish(&founder, &[]).expect(0);
    eventually("it keeps the release", || {
        member.placement("kept") == founder.placement("kept")
    });
    crate::access::closed::run(&founder, &["settings", "copies=1", "--yes"]);
    assert_eq!(
        member.as_admin("POST", "/-/placement?drain=true").status,
        200
    );
    eventually("it keeps nothing", || member.placement("kept") == 0);
    assert_eq!(visit(&member, "/").text(), "/1.js");
}
