//! Tests the commands that manage buckets and upload folders to them.

use gossip_cdn_cluster::{Network, Node, alive, eventually};

use crate::access::closed::{ELSEWHERE, failure, run};
use crate::commands::cli::{at, run_with};
use crate::virtual_time;

#[test]
fn a_folder_gets_one_link_and_only_its_changes_are_sent_again() {
    let _world = virtual_time();
    let node = Node::start(&["--closed"]);
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().to_str().unwrap();
    let write = |name, text| std::fs::write(folder.path().join(name), text).unwrap();
    std::fs::create_dir(folder.path().join("css")).unwrap();
    for (name, text) in [
        ("index.html", "one"),
        ("css/a b?.css", "p {}"),
        ("empty", ""),
        (".env", "secret"),
    ] {
        write(name, text);
    }
    let put = |flags: &[&str]| run(&node, &[&["put", path, "--to", "site/v1"], flags].concat());
    let first = run_with(
        at(&node),
        &[("GOSSIP_CDN_KEY", &node.issue(&["write"]))],
        &["put", path, "--to", "site/v1"],
    );
    assert_eq!(first.expect(0).text(), node.url("/site/v1/\n"));
    let versions = || {
        ["/site/v1/css/a%20b%3F.css", "/site/v1/empty"]
            .map(|path| node.read(path).header("version").to_owned())
    };
    let before = versions();
    write("index.html", "two");
    put(&["--public"]);
    assert_eq!(
        (
            &*node.get_with("/site/v1/", &[ELSEWHERE]).text(),
            versions()
        ),
        ("two", before)
    );
    node.get("/site/v1/.env").problem(404);
    node.get("/site/v2/index.html").problem(401);
    assert!(failure(&node, &["put", path, path, "--to", "site"]).contains("two files"));

    let link = run(
        &node,
        &[
            "put",
            &format!("{path}/index.html"),
            "--name",
            "a.txt",
            "--to",
            "site/blobs",
        ],
    );
    assert_eq!(link, node.url("/site/blobs/a.txt\n"));
    run(&node, &["get", link.trim(), "-o", path]);
    assert_eq!(std::fs::read(folder.path().join("a.txt")).unwrap(), b"two");
    assert!(run(&node, &["versions", link.trim()]).contains("site/blobs/a.txt"));
    run(&node, &["rm", link.trim()]);
    assert!(failure(&node, &["get", link.trim()]).contains("410"));
}

#[test]
fn a_bucket_or_a_prefix_is_made_public_listable_and_private_again() {
    let _world = virtual_time();
    let node = Node::locked();
    node.write("/shop/img/a.png", b"a");
    node.write("/shop/orders.csv", b"b");
    for (change, readers, expected) in [
        (
            "public shop/img/",
            "public under img/",
            [true, false, false],
        ),
        (
            "public shop/img/ --list",
            "public under img/, listable",
            [true, true, false],
        ),
        ("public shop", "public, listable", [true, true, true]),
        ("private shop --list", "public", [true, false, true]),
        ("private shop", "private", [false, false, false]),
    ] {
        run(
            &node,
            &format!("bucket {change}").split(' ').collect::<Vec<_>>(),
        );
        assert_eq!(
            run(&node, &["bucket", "ls"]).rsplit("  ").nth(1),
            Some(readers)
        );
        assert_eq!(
            ["/shop/img/a.png", "/shop/img/", "/shop/orders.csv"]
                .map(|path| node.get(path).status == 200),
            expected,
            "{change}"
        );
    }
}

#[test]
fn buckets_are_made_listed_and_removed() {
    let _world = virtual_time();
    let node = Node::alone();
    let bucket = |line: &str| {
        let printed = run(
            &node,
            &format!("bucket {line}").split(' ').collect::<Vec<_>>(),
        );
        printed
            .lines()
            .map(|line| line.rsplit(' ').next().unwrap().to_owned())
            .collect::<Vec<_>>()
    };
    assert_eq!(bucket("make files"), [node.url("/files/")]);
    for key in ["a/1", "a/b/2", "ab", "c"] {
        node.put(&format!("/files/{key}"), b"x");
    }
    assert!(run(&node, &["bucket", "ls"]).contains("\nfiles "));
    assert!(failure(&node, &["bucket", "rm", "files"]).contains("not empty"));
    assert_eq!(
        bucket("rm files -r --dry-run"),
        ["files/a/1", "files/a/b/2", "files/ab", "files/c"]
    );
    assert!([bucket("rm files -r"), bucket("ls")].concat().is_empty());
    assert!(failure(&node, &["bucket", "public", "files"]).contains("no bucket"));
}

#[test]
fn the_consistency_of_a_bucket_is_chosen_shown_and_changed() {
    let _world = virtual_time();
    let node = Node::alone();
    let bucket = |line: &str, code| {
        run_with(
            at(&node),
            &[],
            &Vec::from_iter(format!("bucket {line}").split(' ')),
        )
        .expect(code)
    };
    bucket("make logs --consistency eventual", 0);
    bucket("make files", 0);
    assert_eq!(
        [
            bucket("consistency logs", 0).text(),
            bucket("consistency files", 0).text()
        ],
        ["eventual\n", "strong\n"]
    );
    assert_eq!(
        Vec::from_iter(
            bucket("ls", 0)
                .lines()
                .iter()
                .map(|line| line.contains("eventual"))
        ),
        [false, false, true]
    );
    assert!(
        bucket("make files --consistency eventual", 4)
            .said
            .contains("bucket consistency files eventual")
    );
    assert_eq!(bucket("consistency logs strong", 0).text(), "strong\n");
    node.put("/files/a", b"a");
    assert_eq!(bucket("consistency files eventual", 0).text(), "eventual\n");
    bucket("consistency files strong", 4);
    bucket("consistency files fast", 2);
}

#[test]
fn without_a_majority_a_change_is_undecided_or_refused_and_an_eventual_bucket_works() {
    let _world = virtual_time();
    let mut network = Network::voting(3);
    let folder = tempfile::tempdir().unwrap();
    let url = at(&network.nodes[0]).to_owned();
    let path = folder.path().to_str().unwrap();
    let command = |arguments: &[&str], code| run_with(&url, &[], arguments).expect(code);
    std::fs::write(folder.path().join("a.txt"), "a").unwrap();
    command(&["bucket", "make", "logs", "--consistency", "eventual"], 0);
    command(&["put", path, "--to", "site", "--public"], 0);

    let absent = at(&network.nodes[2]).to_owned();
    network.nodes.pop();
    eventually("the node is missed", || alive(&network.nodes[0]) == 2);
    assert!(
        command(&["bucket", "private", "site"], 0)
            .said
            .contains(&absent),
        "the bucket is still public there"
    );

    // A stopped process does not refuse connections, so the first node notices nothing for a while.
    network.nodes[1].server.signal("STOP");
    assert!(
        command(&["rm", "site/a.txt"], 6)
            .said
            .contains("may still take effect")
    );
    network.nodes.pop();
    eventually("it misses the others", || alive(&network.nodes[0]) == 1);
    assert!(command(&["rm", "site/a.txt"], 1).said.contains("majority"));
    command(&["put", path, "--to", "logs"], 0);
    assert!(command(&["ls", "logs"], 0).text().contains("a.txt"));
}
