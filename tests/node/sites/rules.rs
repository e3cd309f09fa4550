//! Tests that releases and plain buckets follow the same rules for paths and headers.

use gossip_cdn_cluster::{Node, send};

use super::folder::{Folder, NAME, admin, visit, visit_with};
use crate::virtual_time;

const YEAR: &str = "public, max-age=31536000, immutable";

fn application() -> Folder {
    let headers = format!(
        "/*\n  X-Frame-Options: DENY\n/assets/*\n  Cache-Control: {YEAR}\n/docs/index.html\n  \
         Content-Type: text/csv"
    );
    Folder::with(&[
        ("index.html", "shell"),
        ("about.html", "about"),
        ("about/team.html", "team"),
        ("docs/index.html", &"docs".repeat(1000)),
        ("assets/a.js", "script"),
        ("404.html", "lost"),
        (
            "_redirects",
            "/old/* /docs/:splat\n/app/* /index.html 200\n/assets/* /index.html 200",
        ),
        ("_headers", &headers),
    ])
}

fn check(node: &Node) {
    for (path, status, text) in [
        ("/?zip&version=1&list-type=2", 200, "shell"),
        ("/about", 200, "about"),
        ("/about/team?token=a", 200, "team"),
        ("/docs/", 200, &"docs".repeat(1000)),
        ("/app/deep/link", 200, "shell"),
        ("/missing", 404, "lost"),
    ] {
        let answer = visit(node, path);
        assert_eq!(
            (
                answer.status,
                answer.text().as_str(),
                answer.header("x-frame-options")
            ),
            (status, text, "DENY"),
            "{path}"
        );
    }
    for (path, status, location) in [
        ("/old/a?b=c", 301, "/docs/a?b=c"),
        ("/docs", 302, "./docs/"),
        ("/about/", 302, "../about"),
    ] {
        let answer = visit(node, path);
        assert_eq!(
            (answer.status, answer.header("location")),
            (status, location),
            "{path}"
        );
    }
    assert_eq!(
        ["/assets/a.js", "/assets/missing.js"]
            .map(|path| visit(node, path).header("cache-control") == YEAR),
        [true, false]
    );
    assert_eq!(visit(node, "/docs/").header("content-type"), "text/csv");
    assert!(
        visit_with(node, "/docs/", &[("range", "bytes=0-0,3000-3001")])
            .header("content-type")
            .starts_with("multipart/")
    );
}

#[test]
fn a_release_follows_its_rules_and_does_not_show_them() {
    let _world = virtual_time();
    let node = Node::locked();
    application().publish(&node, &[]).expect(0);
    check(&node);
    assert_eq!(visit(&node, "/_headers").status, 404);
    assert_eq!(
        visit_with(&node, "/", &[("if-match", "\"other\"")]).header("x-frame-options"),
        "DENY"
    );
}

#[test]
fn a_plain_bucket_follows_the_same_rules_once_it_is_public() {
    let _world = virtual_time();
    let node = Node::locked().serving(NAME, "site");
    let folder = application();
    admin(&node, &["put", folder.path(), "--to", "site"]).expect(0);
    assert_eq!(
        ["/", "/about", "/old/a", "/app/a"].map(|path| visit(&node, path).status),
        [401; 4]
    );
    assert!(
        admin(&node, &["put", folder.path(), "--to", "site", "--public"])
            .expect(0)
            .text()
            .contains(NAME)
    );
    check(&node);
}

const PASSWORD_RULE: &str = "/*\n  basic-auth: team:hunter2";

/// Checks that a visitor gets neither the page nor the password.
fn assert_closed(node: &Node) {
    for path in ["/", "/index.html", "/_headers"] {
        let answer = visit(node, path);
        let shown = format!("{:?} {}", answer.headers, answer.text());
        assert!(
            answer.status == 500 && !shown.contains("hunter2") && !shown.contains("for the team"),
            "{path}: {shown}"
        );
    }
}

#[test]
fn a_password_that_was_not_hashed_by_publish_closes_the_site() {
    let _world = virtual_time();
    let mut node = Node::locked();
    let folder = Folder::with(&[("index.html", "for the team")]);
    // Another publisher may write any index.
    folder.publish(&node, &[]).expect(0);
    let upload = node.read("/site/-/head").json()["releases"][0]["upload"]
        .as_str()
        .unwrap()
        .to_owned();
    let path = format!("/site/-/files/{upload}.json");
    let mut index = node.read(&path).json();
    index["rules"][1] = PASSWORD_RULE.into();
    assert_eq!(node.write(&path, index.to_string().as_bytes()).status, 200);
    node.server.terminate();
    node.restart();
    assert_closed(&node);
}

#[test]
fn a_password_rule_is_not_published_from_another_folder_or_behind_other_line_ends() {
    let _world = virtual_time();
    let node = Node::locked();
    let hidden = format!("# comment\r{}", PASSWORD_RULE.replace('\n', "\r"));
    for file in [
        ("dist/_headers", PASSWORD_RULE),
        ("_Headers", PASSWORD_RULE),
        ("_headers", &hidden.replace("basic-auth", "basic_auth")),
    ] {
        let said = Folder::with(&[("index.html", "for the team"), file])
            .publish(&node, &[])
            .expect(1)
            .said;
        assert!(
            said.contains("password") && !said.contains("hunter2"),
            "{said}"
        );
    }
    Folder::with(&[("index.html", "for the team"), ("_headers", &hidden)])
        .publish(&node, &[])
        .expect(0);
    assert_eq!(visit(&node, "/").status, 401);
    Folder::with(&[("index.html", "for all"), ("dist/netlify.toml", "")])
        .publish(&node, &[])
        .expect(0);
    assert_eq!(visit(&node, "/dist/netlify.toml").status, 404);
}

#[test]
fn a_plain_bucket_is_not_served_without_a_rule_that_is_not_understood() {
    let _world = virtual_time();
    let node = Node::locked().serving(NAME, "site");
    admin(
        &node,
        &[
            "put",
            Folder::with(&[("index.html", "for the team")]).path(),
            "--to",
            "site",
            "--public",
        ],
    )
    .expect(0);
    for (file, rule) in [
        ("/site/_headers", PASSWORD_RULE),
        ("/site/_redirects", "/* /:splat 200! Role=admin"),
    ] {
        node.write(file, rule.as_bytes());
        assert_closed(&node);
        node.as_admin("DELETE", file);
        assert_eq!(visit(&node, "/").status, 200);
    }
}

/// The values are those of Netlify's and Cloudflare's pages on redirects.
#[test]
fn the_same_redirects_have_the_meaning_of_the_host_that_they_were_written_for() {
    let _world = virtual_time();
    let redirects = "/old /new # moved\n/page /new 307\n/a.js /page.html 200\n/x/* \
                     /index.html\n/* /index.html 200";
    let files = [
        ("index.html", "shell"),
        ("page.html", "page"),
        ("a.js", "a"),
        ("b.js", "b"),
        ("_redirects", redirects),
    ];
    let node = Node::locked();
    let folder = Folder::with(&files);
    for (flags, statuses, script) in [
        (&[][..], [301, 200, 301], "a"),
        (&["--cloudflare-pages"], [302, 307, 200], "page"),
    ] {
        folder.publish(&node, flags).expect(0);
        assert_eq!(
            ["/old", "/page", "/x/y"].map(|path| visit(&node, path).status),
            statuses,
            "{flags:?}"
        );
        assert_eq!(
            ["/a.js", "/b.js", "/deep/link"].map(|path| visit(&node, path).text()),
            [script, "b", "shell"],
            "{flags:?}"
        );
        assert_eq!(
            visit(&node, "/old/").status,
            if flags.is_empty() { 301 } else { 200 },
            "{flags:?}"
        );
    }
}

#[test]
fn a_later_block_replaces_a_header_at_netlify_and_adds_to_it_at_cloudflare_pages() {
    let _world = virtual_time();
    let headers = "/*\n  X-Robots-Tag: nosnippet\n/page\n  X-Robots-Tag: noindex";
    let node = Node::locked();
    let folder = Folder::with(&[
        ("index.html", "shell"),
        ("page.html", "page"),
        ("_headers", headers),
    ]);
    for (flags, first_value) in [(&[][..], "noindex"), (&["--cloudflare-pages"], "nosnippet")] {
        folder.publish(&node, flags).expect(0);
        assert_eq!(
            visit(&node, "/page").header("x-robots-tag"),
            first_value,
            "{flags:?}"
        );
    }
}

#[test]
fn the_rules_in_netlify_toml_come_after_those_in_the_folder_and_a_wrong_one_is_named() {
    let _world = virtual_time();
    let node = Node::locked();
    let settings = r#"[build]
        publish = "dist"
        [[redirects]]
        from = "/old"
        to = "/second"
        [[redirects]]
        from = "/store"
        to = "/items/:id"
        status = 302
        query = { id = ":id" }
        [[redirects]]
        from = "/*"
        to = "/index.html"
        status = 200
        [[headers]]
        for = "/*"
        values.Link = """
            </a.css>; rel=preload,
            </b.css>; rel=preload"""
        [[headers]]
        for = "/team/*"
        values.Basic-Auth = "team:hunter2""#;
    let project = Folder::with(&[
        ("dist/index.html", "page"),
        ("dist/_redirects", "/old /first"),
        ("netlify.toml", settings),
    ]);
    let dist = format!("{}/dist", project.path());
    let publish = || admin(&node, &["publish", &dist, "site", "--domain", NAME]);
    publish().expect(0);
    assert_eq!(
        ["/old", "/store?id=7"].map(|path| visit(&node, path).header("location").to_owned()),
        ["/first", "/items/7"]
    );
    assert_eq!(
        visit(&node, "/deep/link").header("link"),
        "</a.css>; rel=preload, </b.css>; rel=preload"
    );
    assert_eq!(visit(&node, "/team/").status, 401);
    for (settings, why) in [
        (
            "\n[[redirects]]\nfrom = '/*'\nconditions = { Role = ['admin'] }",
            "netlify.toml:2: roles need",
        ),
        (
            "\n[[edge_functions]]\npath = '/*'\nfunction = 'login'",
            "netlify.toml:2: this needs Netlify's functions",
        ),
        (
            "\n[[redirects]]\nfrom = '/a'\ntoo = '/b'",
            "netlify.toml:2: a redirect has",
        ),
        (
            "[[context.production.headers]]\nfor = '/*'\nvalues.Basic-Auth = 'team:hunter2'",
            "restricts access",
        ),
        ("Basic-Auth: hunter2", "netlify.toml:1: "),
    ] {
        project.write("netlify.toml", settings);
        let said = publish().expect(1).said;
        assert!(said.contains(why) && !said.contains("hunter2"), "{said}");
    }
    project.write("netlify.toml", "");
    project.write("dist/netlify.toml", "[build.environment]\nTOKEN = 'secret'");
    publish().expect(0);
    assert_eq!(visit(&node, "/netlify.toml").status, 404);
}

#[test]
fn put_deletes_only_the_visible_files_of_its_folder_that_are_gone() {
    let _world = virtual_time();
    let node = Node::locked();
    admin(
        &node,
        &[
            "put",
            Folder::with(&[("a/gone", ""), ("a/.kept", ""), ("ab", "")]).path(),
            "--to",
            "site",
            "--hidden",
        ],
    )
    .expect(0);
    admin(
        &node,
        &[
            "put",
            Folder::with(&[]).path(),
            "--to",
            "site/a",
            "--delete",
        ],
    )
    .expect(2);
    let said = admin(
        &node,
        &[
            "put",
            Folder::with(&[("new", "")]).path(),
            "--to",
            "site/a",
            "--delete",
        ],
    )
    .expect(0)
    .said;
    assert!(
        said.contains("1 uploaded, 0 unchanged, 1 deleted"),
        "{said}"
    );
    assert_eq!(
        ["a/gone", "a/.kept", "ab", "a/new"]
            .map(|key| node.read(&format!("/site/{key}")).status == 200),
        [false, true, true, true]
    );
}

#[test]
fn a_file_that_is_compressed_already_gets_its_coding_and_a_fallback_page_does_not() {
    let _world = virtual_time();
    let node = Node::locked();
    let rules = [
        ("_headers", "/*.br\n  Content-Encoding: br"),
        ("_redirects", "/* /index.html 200"),
    ];
    Folder::with(&[&[("index.html", "shell"), ("a.js.br", "bytes")][..], &rules].concat())
        .publish(&node, &[])
        .expect(0);
    let coding = |path| {
        send("HEAD", &node.url(path), &[("host", NAME)], None)
            .header("content-encoding")
            .to_owned()
    };
    assert_eq!(["/a.js.br", "/missing.br"].map(coding), ["br", ""]);
}

#[test]
fn a_project_that_needs_another_hosts_functions_forms_or_access_rules_is_refused() {
    let _world = virtual_time();
    let node = Node::locked();
    let publish = |files: &[(&str, &str)]| {
        let project = Folder::with(
            &[
                files,
                &[
                    ("dist/index.html", "page"),
                    ("dist/staff/index.html", "secret"),
                ],
            ]
            .concat(),
        );
        admin(
            &node,
            &[
                "publish",
                &format!("{}/dist", project.path()),
                "site",
                "--domain",
                NAME,
            ],
        )
    };
    let login = "export default () => new Response('', {status: 401});\nexport const config = \
                 {path: '/staff/*'};";
    for (file, text, why) in [
        (
            "netlify/edge-functions/auth.js",
            login,
            "1: this function would not run",
        ),
        (
            "netlify/functions/auth/index.mts",
            login,
            "1: this function",
        ),
        (
            ".netlify/v1/edge-functions/auth.ts",
            login,
            "1: this function",
        ),
        ("functions/staff/_middleware.ts", "", "1: this function"),
        (
            "functions/staff.js",
            "export async function onRequestGet() {}",
            "1: this function",
        ),
        ("dist/_worker.js", "", "1: this function"),
        (
            "middleware.ts",
            "import { next } from '@vercel/edge';",
            "1: this function",
        ),
        (
            "dist/contact.html",
            "<form>\n<form name=\"a>b\" data-netlify=\"true\">",
            "2: this form",
        ),
        (
            "dist/contact.html",
            "<FORM\nmethod=post netlify>",
            "1: this form",
        ),
        (
            "dist/staff/.htaccess",
            "# Staff only\nRequire valid-user",
            "2: a node does not read",
        ),
    ] {
        let said = publish(&[(file, text)]).expect(1).said;
        assert!(said.contains(&format!("{file}:{why}")), "{said}");
    }
    for settings in [
        "build.edge_functions = 'edge'",
        "functions.directory = 'edge/'",
        "context.production.functions = './edge'",
    ] {
        assert!(
            publish(&[("netlify.toml", settings), ("edge/auth.js", login)])
                .expect(1)
                .said
                .contains("auth.js:1: "),
            "{settings}"
        );
    }
    assert_eq!(node.as_admin("GET", "/-/sites/site").status, 404);

    let harmless = [
        ("netlify/functions/.gitkeep", ""),
        ("functions/sum.js", "export const sum = 1;"),
        (
            "dist/post.html",
            "<form class='a netlify b' action=/netlify> netlify &lt;form netlify>",
        ),
        ("vercel.json", "{}"),
    ];
    assert!(
        publish(&harmless)
            .expect(0)
            .said
            .contains("vercel.json:1: a node does not read this file")
    );
}
