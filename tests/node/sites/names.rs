//! Tests the host names of sites and previews.

use gossip_cdn_cluster::voice::Voice;
use gossip_cdn_cluster::{Node, ROOT, eventually, send, send_raw};

use super::folder::{Folder, NAME, admin, visit};
use crate::commands::cli::{at, run_with};
use crate::virtual_time;

#[test]
fn a_preview_has_its_own_name_and_leaves_the_live_release_alone() {
    let _world = virtual_time();
    let node = Node::locked();
    Folder::with(&[("index.html", "live")])
        .publish(&node, &[])
        .expect(0);
    let draft = Folder::with(&[("index.html", "draft")]);
    let printed = admin(
        &node,
        &[
            "publish",
            draft.path(),
            "site",
            "--preview",
            "pr-7",
            "--domain",
            "*.try.example.org",
        ],
    )
    .expect(0);
    assert_eq!(
        printed.text().trim(),
        node.url("/").replace("127.0.0.1", "pr-7.try.example.org")
    );
    let preview = node.get_with("/", &[("host", "PR-7.try.example.org")]);
    assert_eq!(
        (preview.text().as_str(), preview.header("x-robots-tag")),
        ("draft", "noindex")
    );
    assert_eq!(
        (
            visit(&node, "/").text().as_str(),
            node.get_with("/", &[("host", "pr-8.try.example.org")])
                .status
        ),
        ("live", 404)
    );
    admin(&node, &["site", "rm", "site"]).expect(0);
    admin(
        &node,
        &["publish", draft.path(), "site", "--preview", "pr-7"],
    )
    .expect(4);
    assert_ne!(visit(&node, "/").text(), "live");
}

#[test]
fn the_link_of_a_preview_never_shows_a_live_site() {
    let _world = virtual_time();
    let node = Node::locked().caching("shop.example.org", "http://127.0.0.1:9");
    Folder::with(&[("index.html", "live")])
        .publish(&node, &[])
        .expect(0);
    let draft = Folder::with(&[("index.html", "draft")]);
    let preview = |name, domain| {
        admin(
            &node,
            &[
                "publish",
                draft.path(),
                "site",
                "--preview",
                name,
                "--domain",
                domain,
            ],
        )
    };
    assert!(
        preview("pr-7", "pr-7.example.org")
            .expect(2)
            .said
            .contains("would show the live release")
    );
    for taken in ["www", "shop"] {
        assert!(
            preview(taken, "*.Example.org")
                .expect(4)
                .said
                .contains("shows a live site"),
            "{taken}"
        );
    }
    assert_eq!(
        admin(&node, &["releases", "site"]).expect(0).lines().len(),
        2,
        "a heading and the live release"
    );

    preview("pr-7", "*.example.org").expect(0);
    let key = node.issue(&["read,write,delete:site"]);
    for (name, code) in [("www", 4), ("pr-8", 0)] {
        run_with(
            at(&node),
            &[("GOSSIP_CDN_KEY", &key)],
            &["publish", draft.path(), "site", "--preview", name],
        )
        .expect(code);
    }
}

#[test]
fn the_link_of_a_preview_has_the_scheme_of_the_public_url() {
    let _world = virtual_time();
    let node = Node::locked_with(&["--public-url", "https://cdn.example.net"]);
    let draft = Folder::with(&[("index.html", "draft")]);
    let printed = admin(
        &node,
        &[
            "publish",
            draft.path(),
            "site",
            "--preview",
            "pr-7",
            "--domain",
            "*.try.example.org",
        ],
    )
    .expect(0);
    assert_eq!(printed.text().trim(), "https://pr-7.try.example.org/");
    assert!(
        printed.said.contains("wildcard certificate"),
        "{}",
        printed.said
    );
}

#[test]
fn a_key_for_previews_cannot_read_or_replace_the_live_release() {
    let _world = virtual_time();
    let node = Node::locked();
    Folder::with(&[("index.html", "live")])
        .publish(&node, &["--domain", "*.try.example.org"])
        .expect(0);
    let issued = admin(
        &node,
        &["key", "create", "reviews", "--previews", "site", "--json"],
    )
    .expect(0)
    .json();
    let key = format!(
        "{}:{}",
        issued["id"].as_str().unwrap(),
        issued["secret"].as_str().unwrap()
    );
    let draft = Folder::with(&[("index.html", "draft")]);
    let publish = |flags: &[&str]| {
        run_with(
            at(&node),
            &[("GOSSIP_CDN_KEY", &key)],
            &[&["publish", draft.path(), "site"], flags].concat(),
        )
    };
    publish(&["--preview", "pr-7"]).expect(0);
    assert!(
        publish(&[])
            .expect(1)
            .said
            .contains("does not have the read right")
    );
    assert_eq!(
        ["GET", "PUT", "DELETE"].map(|method| node.ask(&key, method, "/site/-/head").status),
        [403; 3]
    );
    assert_eq!(
        [NAME, "pr-7.try.example.org"].map(|host| node.get_with("/", &[("host", host)]).text()),
        ["live", "draft"]
    );

    draft.publish(&node, &["--withdraw"]).expect(0);
    assert_eq!(
        node.get_with("/", &[("host", "pr-7.try.example.org")])
            .status,
        404
    );
    assert!(
        !admin(&node, &["ls", "-r", "site"])
            .expect(0)
            .text()
            .contains("-/previews/files/")
    );
}

#[test]
fn a_name_reaches_a_node_that_joins_later_and_can_be_removed() {
    let _world = virtual_time();
    let node = Node::locked();
    let folder = Folder::with(&[("index.html", "live")]);
    folder.publish(&node, &[]).expect(0);
    let later = node.add_member(&[]);
    eventually("the new node serves the site", || {
        visit(&later, "/").text() == "live"
    });
    admin(
        &node,
        &["publish", folder.path(), "site", "--remove-domain", NAME],
    )
    .expect(0);
    eventually("no node serves it", || {
        [&node, &later]
            .iter()
            .all(|node| visit(node, "/index.html").text() != "live")
    });
}

#[test]
fn only_an_admin_makes_a_site_and_no_site_takes_a_name_that_is_in_use() {
    let _world = virtual_time();
    let node = Node::locked_with(&["--host", "api.example.org"])
        .caching("shop.example.net", "http://127.0.0.1:9");
    let folder = Folder::with(&[("index.html", "live")]);
    folder.publish(&node, &[]).expect(0);
    for (name, why) in [
        (NAME, "belongs to the site"),
        ("api.example.org", "own API"),
        ("*.example.org", "own API"),
        ("*.api.example.org", "own API"),
        ("shop.api.example.org", "own API"),
        ("127.1", "own API"),
        ("shop.example.net", "belongs to the site shop"),
        ("a b.org", "host name"),
    ] {
        let said = admin(
            &node,
            &["publish", folder.path(), "other", "--domain", name],
        )
        .said;
        assert!(said.contains(why), "{name}: {said}");
    }
    let key = node.issue(&["read,write,delete:site", "read,write,delete:other"]);
    run_with(
        at(&node),
        &[("GOSSIP_CDN_KEY", &key)],
        &["publish", folder.path(), "site"],
    )
    .expect(0);
    for path in [
        "/-/sites/site?domain=b.example.org",
        "/-/sites/site?proxy=http://10.0.0.5",
        "/-/sites/other",
    ] {
        assert_eq!(node.ask(&key, "PATCH", path).status, 403, "{path}");
    }
}

#[test]
fn a_load_balancer_reaches_the_readiness_check_under_names_that_could_be_buckets() {
    let _world = virtual_time();
    let node = Node::alone()
        .serving("blog.localhost", "blog")
        .caching("shop.localhost", "http://127.0.0.1:9");
    eventually("it is ready", || node.get("/readyz").status == 200);
    assert_eq!(
        ["blog.localhost", "shop.localhost"]
            .map(|name| node.get_with("/readyz", &[("host", name)]).status),
        [200; 2]
    );
}

#[test]
fn a_node_with_a_site_or_an_origin_serves_its_apis_only_under_its_own_names() {
    let _world = virtual_time();
    let flags = [
        "--host",
        "api.example.org",
        "--public-url",
        "https://public.example.org",
    ];
    let with_site = Node::locked_with(&flags);
    let with_origin = Node::locked_with(&flags).caching("shop.example.net", "http://127.0.0.1:9");
    let ask = |node: &Node, host: &str, path: &str| {
        node.ask_with(ROOT, "GET", path, &[("host", host)], None)
    };
    assert_eq!(ask(&with_site, "files.example.org", "/").status, 200);
    with_site.write("/site/a", b"a");
    let path = "/-/sites/site?domain=www.example.org";
    let refusal = with_site
        .ask_with(
            ROOT,
            "PATCH",
            path,
            &[("host", "files.example.org")],
            Some(b""),
        )
        .problem(409);
    assert!(refusal.contains("host add files.example.org"), "{refusal}");
    admin(&with_site, &["host", "rm", "files.example.org"]).expect(0);
    assert_eq!(with_site.as_admin("PATCH", path).status, 200);

    for node in [&with_site, &with_origin] {
        node.write("/app/a", b"a");
        for path in ["/", "/-/status", "/app/a", "/app/a?x-id=GetObject"] {
            let refusal = ask(node, "files.example.org", path);
            assert!(
                refusal.status == 421 && refusal.text().contains("gossip-cdn host add"),
                "{path}"
            );
            assert_eq!(
                refusal.text().contains("<Message>"),
                path.contains("x-id"),
                "S3 clients show only errors in XML"
            );
            for host in [
                "API.example.org.:8443",
                "public.example.org",
                "localhost",
                "192.0.2.1",
                "[::1]:7701",
                "container:7701",
            ] {
                assert_eq!(ask(node, host, path).status, 200, "{host} {path}");
            }
        }
        assert_eq!(ask(node, "app.api.example.org", "/a").text(), "a");
        eventually("it is healthy", || {
            ["/healthz", "/readyz"]
                .iter()
                .all(|path| ask(node, "files.example.org", path).status == 200)
        });
    }
}

#[test]
fn a_host_with_a_bad_port_is_refused() {
    let _world = virtual_time();
    for node in [
        Node::locked(),
        Node::locked().serving("www.example.org", "site"),
        Node::alone(),
    ] {
        for host in [
            "www.example.org:99999",
            "www.example.org:x",
            "www.example.org:+80",
            "localhost:-1",
            "[::1]x",
            "a@localhost",
            "",
        ] {
            for path in ["/", "/healthz", "/?x-id=ListBuckets"] {
                let request =
                    format!("GET {path} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n");
                let answer = send_raw(node.server.authority(), request.as_bytes());
                assert!(
                    answer.starts_with("HTTP/1.1 400"),
                    "{host} {path}: {answer}"
                );
            }
        }
    }
}

#[test]
fn a_stranger_with_the_tls_key_of_a_node_is_a_visitor_like_any_other() {
    let _world = virtual_time();
    let node = Node::locked();
    Folder::with(&[("index.html", "live"), ("openapi.json", "the site's")])
        .publish(&node, &[])
        .expect(0);
    let url = format!("{}/openapi.json", Voice::new([44; 32]).to(&node));
    let answer = send("GET", &url, &[("host", NAME)], None);
    assert_eq!(answer.text(), "the site's");
}
