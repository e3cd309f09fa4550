//! Tests cookies, queries and the rules of a site in front of an origin.

use gossip_cdn_cluster::{eventually, send};

use super::origin::{FRESH, NAME, Origin, get, get_with, how, node_with, purge, try_ask};
use crate::virtual_time;

/// An origin whose responses show the cookie and the URL of their requests, and have these headers.
fn echo(headers: &'static str) -> Origin {
    Origin::start(move |seen, wire| {
        wire.respond(
            200,
            headers,
            format!("{} {}", seen.path, seen.header("cookie")),
        )
    })
}

#[test]
fn visitors_with_cookies_fill_the_cache_with_static_files_but_not_with_pages() {
    let _world = virtual_time();
    let origin = echo("cache-control: public, max-age=600");
    let node = origin.node();
    for cookie in ["_ga=1", "_ga=2"] {
        assert_eq!(
            get_with(&node, "/a.css", &[("cookie", cookie)]).text(),
            "/a.css "
        );
        assert_eq!(
            get_with(&node, "/a.pdf", &[("cookie", cookie)]).text(),
            format!("/a.pdf {cookie}")
        );
    }
    assert_eq!(origin.count(), 3);
}

#[test]
fn a_static_path_that_depends_on_a_cookie_is_asked_for_again_and_never_stored() {
    let _world = virtual_time();
    let origin =
        Origin::start(
            |seen, wire| match (seen.header("cookie").as_str(), seen.path.as_str()) {
                ("", "/login.png") => wire.respond(302, &format!("{FRESH}|location: /login"), ""),
                ("", "/page.js") => {
                    wire.respond(200, &format!("{FRESH}|content-type: text/html"), "stranger")
                }
                ("", "/varies.png") => {
                    wire.respond(200, &format!("{FRESH}|vary: Cookie"), "stranger")
                }
                ("", "/session.png") => {
                    wire.respond(200, &format!("{FRESH}|set-cookie: session=new"), "stranger")
                }
                ("", _) => wire.respond(401, "", "stranger"),
                (cookie, _) => wire.respond(
                    200,
                    "cache-control: public, max-age=600|cdn-cache-control: max-age=600",
                    cookie,
                ),
            },
        );
    let node = origin.node();
    for path in [
        "/login.png",
        "/page.js",
        "/varies.png",
        "/session.png",
        "/denied.png",
    ] {
        let before = origin.count();
        for cookie in ["user=ada", "user=bob", "user=ada"] {
            let answer = get_with(&node, path, &[("cookie", cookie)]);
            assert_eq!(
                (
                    answer.text().as_str(),
                    answer.header("set-cookie"),
                    how(&answer)
                ),
                (cookie, "", "fwd=bypass"),
                "{path}"
            );
        }
        assert_eq!(
            origin.count() - before,
            4,
            "{path} is tried once without the cookie"
        );
        assert!(!get(&node, path).text().contains("user="), "{path}");
    }
}

#[test]
fn a_rule_shares_pages_without_their_tracking_and_keeps_users_apart() {
    let _world = virtual_time();
    let origin = echo("");
    let rules = "lifetime = '10m'\nprivate_cookies = ['session*']\nignore_query = \
                 ['utm_*']\n[[rules]]\npath = '/cart/*'\nbypass = true";
    let node = node_with(&(origin.site() + rules));
    for (path, cookie, text, status) in [
        (
            "/a?utm_source=x&p=1",
            "_ga=1",
            "/a?p=1 ",
            "fwd=miss; stored",
        ),
        ("/a?p=1&utm_medium=y", "_ga=2", "/a?p=1 ", "hit"),
        (
            "/a?p=1&utm_medium=y",
            "_ga=2; session_id=ada",
            "/a?p=1&utm_medium=y _ga=2; session_id=ada",
            "fwd=bypass",
        ),
        (
            "/cart?utm_source=x",
            "_ga=1",
            "/cart?utm_source=x _ga=1",
            "fwd=bypass",
        ),
    ] {
        let answer = get_with(&node, path, &[("cookie", cookie)]);
        assert_eq!(
            (answer.text().as_str(), how(&answer)),
            (text, status),
            "{path} {cookie}"
        );
    }
    assert_eq!(
        how(&get_with(&node, "/b", &[("x-api-key", "ada")])),
        "fwd=miss; stored=?0"
    );
    purge(&node, "/a?p=1%26utm_source=z");
    assert_eq!(how(&get(&node, "/a?p=1")), "fwd=miss; stored");

    node.apply_site("www", &origin.site());
    assert_eq!(
        how(&get(&node, "/a?p=1")),
        "fwd=miss; stored=?0",
        "what the old rules have stored is not served"
    );
}

#[test]
fn a_page_that_cannot_be_stored_gets_its_cookies_and_its_query_back() {
    let _world = virtual_time();
    let origin = echo("cache-control: no-store");
    let node = node_with(
        &(origin.site() + "lifetime = '10m'\nprivate_cookies = []\nignore_query = ['utm_*']"),
    );
    assert_eq!(
        get_with(&node, "/a?utm_source=x", &[("cookie", "a=1")]).text(),
        "/a?utm_source=x a=1"
    );
}

#[test]
fn rules_set_headers_in_both_directions_and_an_origin_can_have_another_host() {
    let _world = virtual_time();
    let origin = echo("server: old|cache-control: max-age=600");
    let headers = "request_headers = { X-Secret = 'shared', Referer = '' }\nresponse_headers = { \
                   Server = '', X-Frame-Options = 'DENY' }";
    let node = node_with(&format!(
        "origins.app.host = 'app.internal'\n{}{headers}",
        origin.site()
    ));
    for status in ["fwd=miss; stored", "hit"] {
        let answer = get_with(
            &node,
            "/",
            &[("referer", "https://a.test/"), ("x-secret", "forged")],
        );
        assert_eq!(
            (
                how(&answer),
                answer.header("server"),
                answer.header("x-frame-options")
            ),
            (status, "", "DENY")
        );
    }
    assert_eq!(
        ["host", "x-secret", "referer"].map(|name| origin.seen()[0].header(name)),
        ["app.internal", "shared", ""]
    );
}

#[test]
fn a_head_request_reaches_the_origin_as_one() {
    let _world = virtual_time();
    let origin = echo(FRESH);
    let node = origin.node();
    assert_eq!(
        try_ask(&node, "HEAD", "/photo.jpg", &[]).unwrap().status,
        200
    );
    assert!(origin.seen().iter().map(|seen| &seen.method).eq(["HEAD"]));
}

#[test]
fn a_write_gets_back_the_entity_tag_that_compression_has_changed() {
    let _world = virtual_time();
    let origin = Origin::start(|seen, wire| {
        let tag = if seen.path == "/weak" {
            "W/\"v1\""
        } else {
            "\"v1\""
        };
        match seen.method.as_str() {
            "GET" => wire.respond(
                200,
                &format!("{FRESH}|content-type: application/json|etag: {tag}"),
                "1".repeat(8000),
            ),
            _ => wire.respond(
                if seen.header("if-match") == tag {
                    204
                } else {
                    412
                },
                "",
                "",
            ),
        }
    });
    let node = origin.node();
    for path in ["/strong", "/weak"] {
        let tag = || {
            get_with(&node, path, &[("accept-encoding", "gzip")])
                .header("etag")
                .to_owned()
        };
        eventually("the response is compressed", || tag().contains("gzip"));
        assert_eq!(
            send(
                "PUT",
                &node.url(path),
                &[("host", NAME), ("if-match", &tag())],
                Some(b"2")
            )
            .status,
            204
        );
    }
}

#[test]
fn a_purge_covers_the_other_spellings_of_its_url() {
    let _world = virtual_time();
    let origin = echo(FRESH);
    let node = origin.node();
    for (cached, purged) in [
        ("/t/%c3%a4", "/t/%25C3%25A4"),
        ("/t/x%7Ey", "/t/x~y"),
        ("/t/%C3%BC", "/t/%C3%BC"),
    ] {
        get(&node, cached);
        purge(&node, purged);
        assert_eq!(how(&get(&node, cached)), "fwd=miss; stored", "{cached}");
    }
}

#[test]
fn a_cookie_that_becomes_private_ends_the_responses_that_were_fetched_with_it() {
    let _world = virtual_time();
    let origin = Origin::start(|seen, wire| {
        wire.respond(200, "cdn-cache-control: max-age=600", seen.header("cookie"))
    });
    let node = origin.node();
    assert_eq!(
        get_with(&node, "/me", &[("cookie", "session=ada")]).text(),
        "session=ada"
    );
    node.apply_site("www", &(origin.site() + "private_cookies = ['session']"));
    assert_eq!(get(&node, "/me").text(), "");
    assert_eq!(
        how(&get_with(&node, "/me", &[("cookie", "a=1;\tsession=ada")])),
        "fwd=bypass"
    );
}

#[test]
fn a_header_that_a_rule_sets_cannot_be_sent_in_another_spelling() {
    let _world = virtual_time();
    let origin = Origin::start(|seen, wire| {
        wire.respond(
            200,
            "",
            format!("{}|{}", seen.header("x-tenant"), seen.header("x_tenant")),
        )
    });
    let node = node_with(&(origin.site() + "request_headers = { X-Tenant = 'shop' }"));
    assert_eq!(
        get_with(&node, "/", &[("x_tenant", "other")]).text(),
        "shop|"
    );
}
