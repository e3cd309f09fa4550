//! Tests `gossip-cdn site`.

use gossip_cdn_cluster::Node;

use super::folder::{Folder, NAME, admin, visit};
use crate::cache::origin::{Origin, network_with};
use crate::virtual_time;

#[test]
fn a_site_is_created_shown_changed_and_removed_at_all_nodes_when_the_command_returns() {
    let _world = virtual_time();
    let origin = Origin::start(|_, wire| wire.respond(200, "", "page"));
    let nodes = network_with("");
    let site = |words: &[&str]| admin(&nodes[0], &[&["site"], words].concat());
    let statuses = || Vec::from_iter(nodes.iter().map(|node| visit(node, "/").status));
    let create = [
        "create",
        "blog",
        "--domain",
        NAME,
        "--redirect-from",
        "example.org",
        "--origin",
        &origin.url,
    ];
    assert!(site(&create).expect(0).text().contains(NAME));
    assert_eq!(statuses(), [200; 3]);
    assert!(site(&create).expect(4).said.contains("site apply"));
    assert!(
        site(&["ls"])
            .expect(0)
            .text()
            .contains(&format!("a redirect to {NAME}"))
    );

    let shown = site(&["show", "blog"]).expect(0).text().to_owned();
    let folder = Folder::with(&[
        ("wrong.toml", &format!("{shown}lifetime = 'long'")),
        ("right.toml", &format!("{shown}password = ['a:b']")),
    ]);
    let apply =
        |name: &str, file: &str| site(&["apply", name, &format!("{}/{file}.toml", folder.path())]);
    let said = apply("blog", "wrong").expect(1).said;
    assert!(
        said.contains("wrong.toml")
            && said.contains(&format!("line {}: lifetime", shown.lines().count() + 1)),
        "{said}"
    );
    assert!(
        apply("other", "right")
            .expect(4)
            .said
            .contains("belongs to the site blog")
    );
    assert_eq!(
        (
            site(&["show", "blog"]).expect(0).text(),
            nodes[1].read("/-/buckets/other").status
        ),
        (shown.as_str(), 404)
    );
    apply("blog", "right").expect(0);
    assert_eq!(statuses(), [401; 3]);

    site(&["rm", "blog"]).expect(0);
    assert_eq!(statuses(), [421; 3]);
    site(&["rm", "blog"]).expect(3);
}

#[test]
fn explain_names_the_rules_the_source_and_why_a_response_is_not_stored() {
    let _world = virtual_time();
    let origin = Origin::start(|seen, wire| {
        wire.respond(
            200,
            if seen.path == "/form" {
                "set-cookie: a=1"
            } else {
                ""
            },
            "page",
        )
    });
    let node = Node::locked();
    let rules = "[[rules]]\npath = '/docs/*'\norigin = 'files'\nrate = '5/s'";
    node.apply_site(
        "site",
        &format!("preset = 'wordpress'\n{}{rules}", origin.site()),
    );
    Folder::with(&[("docs/index.html", "docs")])
        .publish(&node, &[])
        .expect(0);
    for (path, header, expected) in [
        (
            "/?utm_source=a",
            "Cookie: _ga=1",
            [
                "preset 1 for /*",
                "first sent as /, without its cookies",
                "fresh for 600 s",
            ],
        ),
        (
            "/",
            "Cookie: wordpress_logged_in_1=a",
            [
                "rule 1 for /*",
                &origin.url,
                "private cookie wordpress_logged_in_1",
            ],
        ),
        (
            "/form",
            "Accept: */*",
            ["the origin app", "answers 200", "because it has Set-Cookie"],
        ),
        (
            "/docs/",
            "Accept: */*",
            [
                "rule 2 for /docs/*",
                "at most 5/s",
                "the file docs/index.html",
            ],
        ),
    ] {
        let said = admin(
            &node,
            &[
                "site",
                "explain",
                &format!("https://{NAME}{path}"),
                "-H",
                header,
            ],
        )
        .expect(0)
        .text()
        .to_owned();
        assert!(expected.iter().all(|part| said.contains(part)), "{said}");
    }
    admin(&node, &["site", "explain", "https://other.example.org/"]).expect(3);
}
