//! Tests sites that have both releases and origins.

use gossip_cdn_cluster::{Node, ROOT, send};

use super::folder::{Folder, NAME, admin, visit, visit_with};
use crate::cache::origin::Origin;
use crate::commands::cli::{at, run_with};
use crate::virtual_time;

fn api() -> Origin {
    Origin::start(|seen, wire| {
        wire.respond(
            200,
            "cache-control: no-store",
            format!("{} {} {}", seen.method, seen.header("host"), seen.path),
        )
    })
}

#[test]
fn the_bare_domain_redirects_one_path_goes_to_an_origin_and_the_rest_to_a_release() {
    let _world = virtual_time();
    let origin = api();
    let node = Node::locked();
    node.apply_site(
        "site",
        &format!(
            "redirect_from = ['example.org']\n{}",
            origin.site().replace("'/*'", "'/api/*'")
        ),
    );
    Folder::with(&[("index.html", "page"), ("api/hidden", "file")])
        .publish(&node, &[])
        .expect(0);
    assert_eq!(
        ["/", "/api/hidden"].map(|path| visit(&node, path).text()),
        ["page".to_owned(), format!("GET {NAME} /api/hidden")]
    );
    assert_eq!(
        ["/api/a", "/a"]
            .map(|path| send("POST", &node.url(path), &[("host", NAME)], Some(b"x")).status),
        [200, 405]
    );
    let moved = node.get_with("/a?b", &[("host", "example.org:81")]);
    assert_eq!(
        (moved.status, moved.header("location")),
        (301, "http://www.example.org:81/a?b")
    );

    node.apply_site("site", &origin.site());
    assert!(
        Folder::with(&[("index.html", "new")])
            .publish(&node, &[])
            .expect(0)
            .said
            .contains("does not show the release")
    );
}

#[test]
fn the_cors_rules_of_a_bucket_apply_to_its_files_and_not_to_its_origins() {
    let _world = virtual_time();
    let origin = api();
    let node = Node::alone();
    let folder = Folder::with(&[("index.html", "page")]);
    folder.publish(&node, &[]).expect(0);
    let site =
        "origins.app.proxy_paths = ['/']\n".to_owned() + &origin.site().replace("'/*'", "'/api/*'");
    assert_eq!(node.put("/-/sites/site", site.as_bytes()).status, 200);
    folder.write("_redirects", &format!("/v1/* {}/:splat 200", origin.url));
    folder.publish(&node, &[]).expect(0);
    let rule = "<CORSRule><AllowedOrigin>https://app.test</AllowedOrigin><AllowedMethod>GET</AllowedMethod></CORSRule>";
    assert_eq!(
        node.put(
            "/site?cors",
            format!("<CORSConfiguration>{rule}</CORSConfiguration>").as_bytes()
        )
        .status,
        200
    );
    for method in ["GET", "OPTIONS"] {
        let allowed = |page: &str, path: &str| {
            let headers = [
                ("host", NAME),
                ("origin", page),
                ("access-control-request-method", "GET"),
            ];
            send(method, &node.url(path), &headers, None)
                .header("access-control-allow-origin")
                .to_owned()
        };
        assert_eq!(
            ["/", "/api/a", "/v1/a"].map(|path| allowed("https://app.test", path)),
            ["https://app.test", "", ""],
            "{method}"
        );
        assert_eq!(allowed("https://other.test", "/"), "", "{method}");
    }
    assert_eq!(origin.count(), 4);
}

#[test]
fn a_proxy_rule_works_only_towards_a_server_that_an_admin_has_named() {
    let _world = virtual_time();
    let origin = api();
    let node = Node::locked();
    let folder = Folder::with(&[
        ("index.html", "page"),
        (
            "_headers",
            "/*\n  X-Frame-Options: DENY\n  Cache-Control: max-age=600",
        ),
    ]);
    folder.publish(&node, &[]).expect(0);
    folder.write(
        "_redirects",
        &format!("/api/* {}/v1/:splat 200", origin.url),
    );
    let key = node.issue(&["read,write,delete:site"]);
    let publish = || {
        run_with(
            at(&node),
            &[("GOSSIP_CDN_KEY", &key)],
            &["publish", folder.path(), "site"],
        )
    };
    assert!(
        publish()
            .expect(4)
            .said
            .contains(&format!("gossip-cdn site allow-proxy site {}", origin.url))
    );
    admin(&node, &["site", "allow-proxy", "site", &origin.url]).expect(0);
    publish().expect(0);
    let answer = send(
        "POST",
        &node.url("/api/a%2Fb?c"),
        &[("host", NAME)],
        Some(b"x"),
    );
    assert_eq!(
        answer.text(),
        format!(
            "POST {} /v1/a%2Fb?c",
            origin.url.trim_start_matches("http://")
        )
    );
    assert_eq!(
        ["x-frame-options", "cache-control"].map(|name| answer.header(name)),
        ["", "no-store"]
    );

    let shown = admin(&node, &["site", "show", "site"])
        .expect(0)
        .text()
        .to_owned();
    node.apply_site(
        "site",
        &(shown + "[[rules]]\npath = '/v1/admin/*'\nallow = ['192.0.2.1']"),
    );
    assert_eq!(
        ["/api/a", "/api/admin"].map(|path| visit(&node, path).status),
        [200, 403]
    );
    node.apply_site("site", &format!("domains = ['{NAME}']"));
    assert_eq!((visit(&node, "/api/a").status, origin.count()), (500, 2));
}

#[test]
fn the_rules_of_a_site_and_the_passwords_of_its_release_hold_on_every_way_to_an_origin() {
    let _world = virtual_time();
    let origin = Origin::start(|_, wire| wire.respond(200, "cache-control: max-age=60", "page"));
    let node = Node::locked();
    let site =
        "origins.app.proxy_paths = ['/']\n".to_owned() + &origin.site().replace("'/*'", "'/api/*'");
    node.apply_site(
        "site",
        &format!("{site}[[rules]]\npath = '/v1/me'\nbypass = true"),
    );
    let redirects = format!("/v1/* {}/api/:splat 200", origin.url);
    Folder::with(&[
        ("index.html", "page"),
        ("_redirects", &redirects),
        ("_headers", "/api/admin/*\n  Basic-Auth: a:b"),
    ])
    .publish(&node, &[])
    .expect(0);
    assert_eq!(
        ["/api/a", "/v1/a", "/api/admin/a", "/v1/admin/a"].map(|path| visit(&node, path).status),
        [200, 200, 401, 401]
    );
    assert!(
        visit(&node, "/v1/me")
            .header("cache-status")
            .contains("fwd=bypass")
    );

    let reserved = site.replace("domains = [", "domains = ['inner.example.org', ")
        + "host = 'inner.example.org'";
    node.apply_site("site", &reserved);
    assert_eq!(visit(&node, "/v1/a").status, 500);
}

#[test]
fn a_proxy_rule_reaches_only_the_prefixes_that_are_allowed_for_its_releases_or_its_previews() {
    let _world = virtual_time();
    let origin = api();
    let node = Node::locked();
    let site = origin
        .site()
        .replace("'/*'", "'/api/*'")
        .replace("domains = [", "domains = ['*.try.example.org', ");
    node.apply_site("site", &site);
    let rule = format!("/o/* {}/:splat 200", origin.url);
    let folder = Folder::with(&[("index.html", "page"), ("_redirects", &rule)]);
    let key = node.issue(&["read,write,delete:site/-/previews/"]);
    let preview = || {
        run_with(
            at(&node),
            &[("GOSSIP_CDN_KEY", &key)],
            &["publish", folder.path(), "site", "--preview", "pr"],
        )
    };
    let allow = |path: &str, flags: &[&str]| {
        admin(
            &node,
            &[
                &[
                    "site",
                    "allow-proxy",
                    "site",
                    &format!("{}{path}", origin.url),
                ],
                flags,
            ]
            .concat(),
        )
        .expect(0)
    };
    folder.publish(&node, &[]).expect(4);
    allow("", &[]);
    folder.publish(&node, &[]).expect(0);
    assert!(
        preview()
            .expect(4)
            .said
            .contains(&format!("allow-proxy site {}/ --previews", origin.url))
    );
    allow("", &["--previews"]);
    preview().expect(0);

    // The node checks each request itself, because a publisher need not use the command.
    node.apply_site("site", &site);
    allow("/Live", &[]);
    allow("/test/", &["--previews"]);
    let paths = [
        "/Live?a",
        "/Live/a",
        "/test/a",
        "/Lively",
        "/live/a",
        "/api/a",
        "/internal/metrics",
        "/test/%2e%2e/a",
        "/Live/..;/a",
    ];
    for (host, allowed) in [(NAME, &paths[..2]), ("pr.try.example.org", &paths[2..3])] {
        let is_answered = |path: &&str| {
            send(
                "POST",
                &node.url(&format!("/o{path}")),
                &[("host", host)],
                Some(b"x"),
            )
            .status
                == 200
        };
        assert_eq!(
            Vec::from_iter(paths.into_iter().filter(is_answered)),
            allowed
        );
    }
    assert_eq!(origin.count(), 3);
    for header in [
        "X-Forwarded-For=198.51.100.1",
        "X_Forwarded_For=",
        "True-Client-IP=a",
        "Forwarded=a",
        "X-Original-URL=/a",
    ] {
        folder.write("_redirects", &format!("{rule} Header.{header}"));
        assert!(
            preview()
                .expect(1)
                .said
                .contains("only an admin can set it"),
            "{header}"
        );
    }
}

#[test]
fn a_secret_header_goes_only_to_its_own_origin() {
    let _world = virtual_time();
    const HEADERS: [&str; 4] = ["x-app", "x_app", "x-all", "x-other"];
    let echo = || {
        Origin::start(|seen, wire| {
            wire.respond(200, "", HEADERS.map(|name| seen.header(name)).join(","))
        })
    };
    let [app, other] = [echo(), echo()];
    let node = Node::locked();
    let site = format!(
        "domains = ['{NAME}']
        origins.app = {{ urls = ['{}'], proxy_paths = ['/'] }}
        origins.other = {{ urls = ['{}'], proxy_paths = ['/'], request_headers.X-Other = 'hunter2' \
         }}
        rules = [
            {{ path = '/*', request_headers.X-All = 'all' }},
            {{ path = '/api/*', origin = 'app', request_headers.X-App = 'app' }},
            {{ path = '/api/other/*', origin = 'other' }},
        ]",
        app.url, other.url
    );
    node.apply_site("site", &site);
    let redirects = format!(
        "/a/* {}/:splat 200\n/o/* {}/:splat 200 Header.X_App=forged",
        app.url, other.url
    );
    Folder::with(&[("index.html", "page"), ("_redirects", &redirects)])
        .publish(&node, &[])
        .expect(0);
    let exported = node.read("/-/setup");
    assert!(!exported.text().contains("hunter2"));
    assert_eq!(
        node.ask_with(
            ROOT,
            "PUT",
            "/-/setup",
            &[("content-type", "application/json")],
            Some(&exported.body)
        )
        .status,
        200
    );
    for (path, sent) in [
        ("/api/a", "app,,all,"),
        ("/api/other/a", ",,all,hunter2"),
        ("/a/api/a", "app,,all,"),
        ("/a/internal", ",,,"),
        ("/o/api/a", ",,,hunter2"),
    ] {
        assert_eq!(
            visit_with(&node, path, &[("x-all", "forged")]).text(),
            sent,
            "{path}"
        );
    }
}

#[test]
fn only_the_admin_key_stores_a_site_that_could_read_the_settings_of_a_cloud_machine() {
    let _world = virtual_time();
    let node = Node::locked();
    let put = |file: &str| node.ask_with(ROOT, "PUT", "/-/sites/site", &[], Some(file.as_bytes()));
    let at = |host: &str| format!("origins.app.urls = ['http://127.0.0.1:9', 'http://{host}']");
    for file in [
        at("169.254.169.254"),
        at("[fe80::1]:81/"),
        at("[::ffff:169.254.0.1]"),
        at("[fd00:ec2::254]"),
        at("localhost") + "\norigins.app.request_headers.x_forwarded_for = '192.0.2.1'",
        "rules = [{ path = '/*', request_headers.X-Forwarded-For = '' }]".to_owned(),
    ] {
        assert!(put(&file).problem(403).contains("admin key"), "{file}");
        node.apply_site("site", &file);
        assert_eq!(put(&file).status, 200, "it changes nothing");
        put(&format!("domains = ['{NAME}']\n{file}")).problem(403);
    }
    for host in ["2852039166", "0xA9.0376.1", "169.254.169.254."] {
        assert!(
            put(&at(host)).problem(400).contains("four decimal numbers"),
            "{host}"
        );
    }
    node.ask_with(
        ROOT,
        "PATCH",
        "/-/sites/other?proxy=http://169.254.169.254/",
        &[],
        Some(b""),
    )
    .problem(403);
    let setup =
        br#"{"sites": {"other": {"origins": {"app": {"urls": ["http://169.254.169.254"]}}}}}"#;
    assert!(
        node.ask_with(
            ROOT,
            "PUT",
            "/-/setup",
            &[("content-type", "application/json")],
            Some(setup)
        )
        .problem(400)
        .contains("admin key")
    );
    assert_eq!(node.as_admin("GET", "/-/sites/other").status, 404);
}
