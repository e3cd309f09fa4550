//! Tests passwords, lists of addresses and rates.

use std::collections::BTreeSet;

use base64::Engine as _;
use gossip_cdn_cluster::{Answer, Node, ROOT, Start, eventually, send};

use super::folder::{Folder, NAME, admin, visit, visit_with};
use crate::cache::origin::Origin;
use crate::virtual_time;

const PREVIEW: &str = "pr-7.try.example.org";

fn with_login(node: &Node, host: &str, path: &str, login: &str) -> Answer {
    node.get_with(
        path,
        &[
            ("host", host),
            (
                "authorization",
                &format!("Basic {}", base64::prelude::BASE64_STANDARD.encode(login)),
            ),
        ],
    )
}

/// A node that believes the address in `X-Forwarded-For`.
fn behind_proxy() -> Node {
    Node::locked_with(&["--trusted-proxy", "127.0.0.1"])
}

fn from(node: &Node, address: &str, path: &str) -> Answer {
    visit_with(node, path, &[("x-forwarded-for", address)])
}

#[test]
fn a_password_protects_an_origin_which_never_gets_it() {
    let _world = virtual_time();
    let origin = Origin::start(|_, wire| {
        wire.respond(
            200,
            "cache-control: public, max-age=600, s-maxage=900",
            "page",
        )
    });
    let node = Node::locked();
    node.apply_site(
        "www",
        &(origin.site() + "[[rules]]\npath = '/team/*'\npassword = ['ada:first', 'bob:second']"),
    );
    let answer = with_login(&node, NAME, "/team/", "bob:second");
    assert_eq!(
        (answer.status, answer.header("cache-control")),
        (200, "private, max-age=600")
    );
    assert_eq!(origin.seen()[0].header("authorization"), "");
    assert!(
        visit(&node, "/team/")
            .header("www-authenticate")
            .starts_with("Basic"),
        "the stored page is protected too"
    );
    assert_eq!(
        ["ada:second", "eve:first", "ada:"]
            .map(|login| with_login(&node, NAME, "/team/", login).status),
        [401; 3]
    );
    assert_eq!(visit(&node, "/teams").status, 200);
    assert!(
        !admin(&node, &["site", "show", "www"])
            .expect(0)
            .text()
            .contains("second")
    );
}

#[test]
fn guessing_is_throttled_for_its_own_address_only() {
    let _world = virtual_time();
    let node = behind_proxy();
    Folder::with(&[
        ("index.html", "page"),
        ("_headers", "/*\n  Basic-Auth: team:right"),
    ])
    .publish(&node, &[])
    .expect(0);
    let attempt = |address: &str, password: &str| {
        let login = format!(
            "Basic {}",
            base64::prelude::BASE64_STANDARD.encode(format!("team:{password}"))
        );
        visit_with(
            &node,
            "/",
            &[("x-forwarded-for", address), ("authorization", &login)],
        )
        .status
    };
    assert_eq!(attempt("192.0.2.1", "right"), 200);
    assert!((0..100).any(|guess| attempt("192.0.2.2", &guess.to_string()) == 429));
    assert_eq!(
        ["192.0.2.1", "192.0.2.3"].map(|address| attempt(address, "right")),
        [200; 2]
    );
}

#[test]
fn lists_of_addresses_add_up_and_a_rate_slows_only_its_own_address() {
    let _world = virtual_time();
    let node = behind_proxy();
    let rules = "[[rules]]\npath = '/office/*'\nallow = ['198.51.100.0/24']\n[[rules]]\npath = \
                 '/office/pay*'\nallow = ['198.51.100.7', '::/0']\n[[rules]]\npath = \
                 '/search*'\nrate = '3/h'";
    node.apply_site("site", &format!("domains = ['{NAME}']\n{rules}"));
    let files = [
        ("office/index.html", "office"),
        ("office/pay.html", "pay"),
        ("search.html", "search"),
    ];
    Folder::with(&files).publish(&node, &[]).expect(0);
    for (address, statuses) in [
        ("198.51.100.7", [200, 200]),
        ("198.51.100.8", [200, 403]),
        ("2001:db8::1", [403, 403]),
    ] {
        assert_eq!(
            ["/office/", "/office/pay"].map(|path| from(&node, address, path).status),
            statuses,
            "{address}"
        );
    }
    let allowed = from(&node, "198.51.100.7", "/office/");
    assert!(
        allowed.header("cache-control").starts_with("private")
            && allowed.header("access-control-allow-origin").is_empty()
    );
    assert_eq!(
        [(); 4].map(|()| from(&node, "192.0.2.1", "/search").status),
        [200, 200, 200, 429]
    );
    assert!(
        !from(&node, "192.0.2.1", "/search")
            .header("retry-after")
            .is_empty()
    );
    assert_eq!(from(&node, "192.0.2.2", "/search").status, 200);
}

#[test]
fn the_password_of_a_release_covers_its_previews_its_rollbacks_and_what_later_releases_carry_along()
{
    let _world = virtual_time();
    let node = Node::locked();
    let files = [
        ("index.html", "open"),
        ("team/index.html", "secret"),
        ("team/a.js", "secret"),
        ("_redirects", "/door /team/ 200"),
    ];
    let folder = Folder::with(&files);
    folder
        .publish(&node, &["--domain", "*.try.example.org"])
        .expect(0);
    admin(
        &node,
        &["publish", folder.path(), "site", "--preview", "pr-7"],
    )
    .expect(0);
    folder.write("_headers", "/team/*\n  Basic-Auth: team:hunter2");
    folder.publish(&node, &[]).expect(0);
    let assert_closed = || {
        for (host, path) in [NAME, PREVIEW]
            .into_iter()
            .flat_map(|host| ["/team/", "/team/a.js", "/door"].map(|path| (host, path)))
        {
            assert_eq!(
                node.get_with(path, &[("host", host)]).status,
                401,
                "{host}{path}"
            );
            assert_eq!(
                with_login(&node, host, path, "team:hunter2").text(),
                "secret",
                "{host}{path}"
            );
        }
    };
    assert_closed();
    assert_eq!(visit(&node, "/").header("basic-auth"), "");
    admin(&node, &["rollback", "site"]).expect(0);
    assert_closed();
    assert!(!node.read("/site/-/head").text().contains("hunter2"));

    Folder::with(&[("index.html", "open")])
        .publish(&node, &[])
        .expect(0);
    assert_eq!(visit(&node, "/team/a.js").status, 404);
    assert_eq!(node.get_with("/team/", &[("host", PREVIEW)]).status, 401);
    admin(&node, &["site", "rollback", "site", "--to", "1"]).expect(0);
    assert_closed();
}

#[test]
fn a_restriction_that_could_not_hold_is_refused() {
    let _world = virtual_time();
    let protected = "[[rules]]\npath = '/*'\npassword = ['a:b']";
    let locked = Node::locked();
    locked.write("/site/a", b"public");
    admin(&locked, &["bucket", "public", "site"]).expect(0);
    let answer = locked.put_site("site", &format!("files = 'bucket'\n{protected}"));
    assert!(answer.problem(409).contains("cannot guard public files"));
    let exposed = Node::start_with(Start {
        listen: "0.0.0.0:0".into(),
        flags: vec![
            "--no-bootstrap".into(),
            "--open=local".into(),
            "--advertise=http://127.0.0.1:9".into(),
        ],
        ..Start::default()
    });
    for file in [protected, "origins.app.urls = ['http://10.0.0.5']"] {
        eventually("it has its network", || {
            exposed.put_site("site", file).status != 503
        });
        assert!(
            exposed
                .put_site("site", file)
                .problem(409)
                .contains("root key")
        );
    }
}

#[test]
fn logins_can_be_a_list_and_a_mistyped_path_above_them_is_refused() {
    let _world = virtual_time();
    let node = Node::locked();
    let project = "[[headers]]\nfor = '/*'\nvalues.Basic-Auth = ['a:1', 'b:2']";
    Folder::with(&[("index.html", "page"), ("netlify.toml", project)])
        .publish(&node, &[])
        .expect(0);
    assert_eq!(
        ["a:1", "b:2", "a:1,"].map(|login| with_login(&node, NAME, "/", login).status),
        [200, 200, 401]
    );
    let headers = format!("/a\n  A: b\nHTTPS://{NAME}/*\n  Basic-Auth: a:1");
    assert!(
        Folder::with(&[("index.html", "page"), ("_headers", &headers)])
            .publish(&node, &[])
            .expect(1)
            .said
            .contains("lowercase")
    );
}

#[test]
fn the_bucket_of_a_site_with_releases_is_never_public() {
    let _world = virtual_time();
    let node = Node::locked();
    Folder::with(&[("index.html", "page")])
        .publish(&node, &[])
        .expect(0);
    assert!(
        admin(&node, &["bucket", "public", "site"])
            .expect(4)
            .said
            .contains("cannot be public")
    );
    admin(&node, &["bucket", "make", "open"]).expect(0);
    admin(&node, &["bucket", "public", "open"]).expect(0);
    assert!(
        node.put_site("open", "domains = ['open.example.org']")
            .problem(409)
            .contains("cannot be public")
    );
}

/// A node whose site sends `/api/*` to an origin, and whose release has passwords. Also returns the
/// site's file.
fn with_guarded_origin(origin: &Origin) -> (Node, String) {
    let node = Node::locked();
    let site = origin
        .site()
        .replace("'/*'", "'/api/*'")
        .replace("domains = [", "domains = ['*.try.example.org', ")
        + "[[rules]]\npath = '/api/office/*'\nallow = ['192.0.2.1']\n";
    node.apply_site("site", &site);
    let folder = Folder::with(&[
        ("index.html", "page"),
        ("a/staff/new", "secret"),
        ("_headers", "/:any/staff/*\n  Basic-Auth: a:b"),
    ]);
    folder.publish(&node, &[]).expect(0);
    admin(
        &node,
        &["publish", folder.path(), "site", "--preview", "pr-7"],
    )
    .expect(0);
    (node, site)
}

#[test]
fn no_stricter_setting_changes_a_refusal_into_an_answer() {
    let _world = virtual_time();
    const FLAGS: [&str; 4] = [
        "BlockPublicAcls",
        "IgnorePublicAcls",
        "BlockPublicPolicy",
        "RestrictPublicBuckets",
    ];
    const GUARDS: [&str; 2] = [
        "path = '/*'\nallow = ['127.0.0.0/8']\nrate = '1000/s'",
        "path = '/api/*'\npassword = ['other:login']",
    ];
    let origin = Origin::start(|_, wire| wire.respond(200, "cache-control: max-age=600", "page"));
    let (node, site) = with_guarded_origin(&origin);
    // Each bit of a state turns on one of the flags and guards. This has the requests that each
    // state answers.
    let mut answered = Vec::new();
    for guards in 0..1 << GUARDS.len() {
        let rules = GUARDS
            .iter()
            .enumerate()
            .filter(|(bit, _)| guards & (1 << bit) != 0)
            .map(|(_, rule)| format!("[[rules]]\n{rule}\n"));
        node.apply_site("site", &(site.clone() + &String::from_iter(rules)));
        for flags in 0..1 << FLAGS.len() {
            let elements = FLAGS
                .iter()
                .enumerate()
                .map(|(bit, name)| format!("<{name}>{}</{name}>", flags & (1 << bit) != 0));
            let block = format!(
                "<PublicAccessBlockConfiguration>{}</PublicAccessBlockConfiguration>",
                String::from_iter(elements)
            );
            assert_eq!(
                node.ask_with(
                    ROOT,
                    "PUT",
                    "/site?publicAccessBlock",
                    &[],
                    Some(block.as_bytes())
                )
                .status,
                200
            );
            assert_eq!(visit(&node, "/api/staff/new").status, 401, "{block}");
            let paths = [
                "/",
                "/a/staff/new",
                "/api/open",
                "/api/staff/new",
                "/api/office/a",
            ];
            let requests = paths
                .into_iter()
                .flat_map(|path| [(NAME, path), (PREVIEW, path)]);
            answered.push(BTreeSet::from_iter(requests.filter(|(host, path)| {
                with_login(&node, host, path, "other:login").status < 400
            })));
        }
    }
    assert_eq!(answered[0].len(), 4, "{:?}", answered[0]);
    for (state, requests) in answered.iter().enumerate() {
        for bit in 0..FLAGS.len() + GUARDS.len() {
            assert!(
                answered[state | (1 << bit)].is_subset(requests),
                "setting {bit} opens something in the state {state:b}"
            );
        }
    }
}

#[test]
fn a_change_of_the_site_does_not_lift_the_passwords_of_its_release() {
    let _world = virtual_time();
    let origin = Origin::start(|_, wire| wire.respond(200, "", "page"));
    let (node, _) = with_guarded_origin(&origin);
    let without_origin = format!("files = 'bucket'\ndomains = ['{NAME}']");
    for site in [
        origin.site(),
        without_origin,
        format!(
            "files = 'bucket'\n{}",
            origin.site().replace("'/*'", "'/api/*'")
        ),
    ] {
        assert!(
            node.put_site("site", &site)
                .problem(409)
                .contains("lifts the password for /:any/staff/*")
        );
    }
    node.apply_site(
        "site",
        &(origin.site() + "[[rules]]\npath = '/:any/staff/*'\npassword = ['a:b']"),
    );
    assert_eq!(visit(&node, "/api/staff/new").status, 401);
}

#[test]
fn a_delete_of_its_head_does_not_lift_the_passwords_of_a_release() {
    let _world = virtual_time();
    let origin = Origin::start(|_, wire| wire.respond(200, "", "page"));
    let (node, _) = with_guarded_origin(&origin);
    let by_guid = format!("/blobs/{}", node.guid_of("/site/-/head"));
    for path in ["/site/-/head", "/site/-/head?x-id=DeleteObject", &by_guid] {
        assert_eq!(node.ask(ROOT, "DELETE", path).status, 409, "{path}");
    }
    assert_eq!(visit(&node, "/api/staff/new").status, 401);
    admin(&node, &["site", "rm", "site"]).expect(0);
    admin(&node, &["bucket", "rm", "-r", "site"]).expect(0);
}

#[test]
fn a_header_that_names_another_path_or_host_gets_past_no_guard_and_no_route() {
    let _world = virtual_time();
    let origin = Origin::start(|seen, wire| {
        wire.respond(
            200,
            "",
            seen.header("x-original-url") + &seen.header("x-host"),
        )
    });
    let (node, _) = with_guarded_origin(&origin);
    let post = |headers: &[(&str, &str)]| {
        send(
            "POST",
            &node.url("/api/free"),
            &[&[("host", NAME)], headers].concat(),
            Some(b"x"),
        )
    };
    for name in [
        "x-original-url",
        "x_original_url",
        "x-rewrite-url",
        "x-original-uri",
    ] {
        for (path, status) in [
            ("/api/staff?a", 401),
            ("api/%53taff/a", 401),
            ("http://a.test/api/staff/", 401),
            ("/api/office/a", 403),
        ] {
            assert_eq!(post(&[(name, path)]).status, status, "{name}: {path}");
        }
    }
    assert_eq!(origin.count(), 0);
    for path in [
        "/internal",
        "/api/a/../staff/",
        "//api/a/internal",
        "http://inner.test/api/a",
        "/api/a, /internal",
    ] {
        assert_eq!(post(&[("x-original-url", path)]).text(), "", "{path}");
    }
    assert_eq!(
        post(&[
            ("x-original-url", "/api/a"),
            ("x-original-url", "/internal")
        ])
        .text(),
        ""
    );
    assert_eq!(
        post(&[("x-original-url", "/api/a?b"), ("x-host", "inner.test")]).text(),
        "/api/a?b"
    );
}
