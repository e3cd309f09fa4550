//! Tests that a response reaches another client only with the consent of the origin or the
//! operator.

use gossip_cdn_cluster::{Node, eventually, noise};
use gossip_cdn_world::thread::scope;

use super::origin::{
    FRESH, MIB, Origin, Step, get, get_with, how, network_with, node_with, try_ask,
};
use crate::virtual_time;

const OLD: &str = "last-modified: Sun, 09 Sep 2001 01:36:40 GMT";
/// Headers that give a page no lifetime. A path names one of them by its position.
const NEVER_FRESH: [&str; 7] = [
    "",
    "etag: \"1\"",
    OLD,
    "cache-control: public",
    "cache-control: max-age=0|etag: W/\"1\"",
    "expires: 0",
    "expires: Sun, 09 Sep 2001 01:36:40 GMT",
];

/// An origin that sends the headers that the path names, and 503 after the step.
fn never_fresh() -> (Origin, Step) {
    let (step, reached) = Step::pair();
    let origin = Origin::start(move |seen, wire| {
        let position: usize = seen.path.split('/').nth(1).unwrap().parse().unwrap();
        match reached.get() {
            0 => wire.respond(
                200,
                NEVER_FRESH[position],
                format!("for {}", seen.header("x-api-key")),
            ),
            _ => wire.respond(503, "", ""),
        }
    });
    (origin, step)
}

/// The different statuses with which the nodes answer a file of that name under each of
/// [`NEVER_FRESH`].
fn statuses(nodes: &[Node], file: &str, headers: &[(&str, &str)]) -> Vec<u16> {
    let mut statuses = Vec::new();
    for node in nodes {
        statuses.extend(
            (0..NEVER_FRESH.len())
                .map(|position| get_with(node, &format!("/{position}/{file}"), headers).status),
        );
    }
    statuses.dedup();
    statuses
}

#[test]
fn a_response_that_was_never_fresh_does_not_cover_an_outage() {
    let _world = virtual_time();
    let (origin, step) = never_fresh();
    let nodes = origin.network();
    assert_eq!(statuses(&nodes, "health", &[]), [200]);
    assert_eq!(statuses(&nodes, "me.png", &[("x-api-key", "ada")]), [200]);
    step.raise();
    for file in ["health", "me.png"] {
        assert_eq!(statuses(&nodes, file, &[]), [503], "{file}");
        assert_eq!(
            statuses(
                &nodes,
                file,
                &[
                    ("cache-control", "max-stale, only-if-cached"),
                    ("range", "bytes=0-3")
                ]
            ),
            [503],
            "{file}"
        );
    }
    origin.fail();
    assert_eq!(statuses(&nodes, "health", &[]), [502]);
}

#[test]
fn a_mirror_covers_an_outage_with_what_anonymous_requests_have_fetched_even_after_a_restart() {
    let _world = virtual_time();
    let (origin, step) = never_fresh();
    let mut nodes = network_with(&origin.mirror());
    assert_eq!(statuses(&nodes[..1], "index", &[]), [200]);
    assert_eq!(
        get_with(&nodes[0], "/1/me", &[("x-api-key", "ada")]).status,
        200
    );
    step.raise();
    nodes[0].server.kill();
    nodes[0].restart();
    assert_eq!(statuses(&nodes[..1], "index", &[]), [200]);
    assert!(nodes.iter().all(|node| get(node, "/1/me").status == 503));
}

#[test]
fn a_mirror_shares_nothing_that_it_has_stored_when_it_becomes_an_origin() {
    let _world = virtual_time();
    let (origin, step) = never_fresh();
    let node = node_with(&origin.mirror());
    assert_eq!(get(&node, "/2/index").status, 200);
    step.raise();
    node.apply_site("www", &origin.site());
    assert_eq!(get(&node, "/2/index").status, 503);
}

#[test]
fn a_lifetime_is_guessed_only_for_a_static_file_that_an_anonymous_request_has_fetched() {
    let _world = virtual_time();
    let (origin, _) = never_fresh();
    let node = origin.node();
    assert_eq!(
        get_with(&node, "/2/a.png", &[("x-api-key", "ada")]).text(),
        "for ada"
    );
    assert_eq!(get(&node, "/2/a.png").text(), "for ");
    assert_eq!(how(&get(&node, "/2/a.png")), "hit");
    get(&node, "/2/page");
    assert_eq!(how(&get(&node, "/2/page")), "fwd=miss; stored=?0");
}

#[test]
fn users_whose_files_have_the_same_entity_tag_get_their_own() {
    let _world = virtual_time();
    let origin = Origin::start(|seen, wire| {
        let size = seen.path.trim_start_matches('/').parse().unwrap();
        wire.file(
            seen,
            "",
            "\"version-1\"",
            &noise(size, seen.header("x-api-key").parse().unwrap()),
        );
    });
    let nodes = origin.network();
    for size in [100, 2 * MIB] {
        for (user, node) in (1..).zip(nodes.iter().chain(&nodes)) {
            assert!(
                get_with(
                    node,
                    &format!("/{size}"),
                    &[("x-api-key", &user.to_string())]
                )
                .body
                    == noise(size, user),
                "{size} {user}"
            );
        }
    }
}

#[test]
fn requests_do_not_share_a_fetch_whose_response_is_not_fresh() {
    let _world = virtual_time();
    let (arrived, counted) = Step::pair();
    let origin = Origin::start(move |seen, wire| {
        // The body is held back, so that the fetch can be joined until all requests have arrived.
        let client = seen.header("user-agent");
        wire.head(200, &format!("etag: \"{client}\"|content-length: 1"));
        counted.raise();
        counted.wait_for(6);
        wire.send(client);
    });
    let nodes = origin.network();
    scope(|scope| {
        for (client, node) in nodes.iter().chain(&nodes).enumerate() {
            scope.spawn(move || {
                assert_eq!(
                    get_with(node, "/", &[("user-agent", &client.to_string())]).text(),
                    client.to_string()
                )
            });
        }
    });
    assert_eq!(arrived.get(), 6);
}

#[test]
fn a_page_that_the_origin_has_withdrawn_does_not_return_in_an_outage() {
    let _world = virtual_time();
    let (step, reached) = Step::pair();
    let origin = Origin::start(
        move |seen, wire| match (reached.get(), seen.path.as_str()) {
            (0, _) => wire.respond(
                200,
                "cache-control: max-age=0, stale-if-error=600|etag: \"1\"",
                "page",
            ),
            (_, "/cut") => wire.send(format!(
                "HTTP/1.1 200 OK\r\n{FRESH}\r\ncontent-length: 5\r\n\r\nne"
            )),
            (_, "/304") => wire.head(304, "cache-control: private"),
            (_, path) => wire.respond(path.trim_start_matches('/').parse().unwrap(), "", ""),
        },
    );
    let node = origin.node();
    let withdrawn = [
        "/200", "/302", "/304", "/400", "/401", "/403", "/404", "/429", "/cut",
    ];
    for _ in 0..2 {
        for path in withdrawn.iter().chain(&["/503"]) {
            try_ask(&node, "GET", path, &[]).ok();
        }
        step.raise();
    }
    origin.fail();
    assert_eq!(withdrawn.map(|path| get(&node, path).status), [502; 9]);
    assert_eq!(get(&node, "/503").text(), "page");
}

#[test]
fn a_response_that_was_fresh_covers_an_outage() {
    let _world = virtual_time();
    let origin = Origin::start(|seen, wire| {
        wire.respond(
            200,
            &format!(
                "cache-control: {}|age: 9",
                seen.path.trim_start_matches('/')
            ),
            "",
        )
    });
    let node = origin.node();
    let paths = [
        "/max-age=10",
        "/s-maxage=10,stale-if-error=600",
        "/s-maxage=10",
    ];
    assert_eq!(paths.map(|path| get(&node, path).status), [200; 3]);
    origin.fail();
    eventually("all are stale", || get(&node, paths[2]).status == 502);
    for path in &paths[..2] {
        assert_eq!(
            how(&get(&node, path)),
            "fwd=stale; detail=stale-if-error",
            "{path}"
        );
    }
}

/// An origin that sends the `Cache-Control` in the query, and names the user in the body.
fn with_logins() -> Origin {
    Origin::start(|seen, wire| {
        let (_, directives) = seen.path.split_once('?').unwrap();
        wire.respond(
            200,
            &format!("cache-control: {directives}"),
            seen.header("cookie") + &seen.header("authorization"),
        );
    })
}

#[test]
fn a_page_behind_a_login_is_not_stored_even_if_it_calls_itself_public() {
    let _world = virtual_time();
    let origin = with_logins();
    let nodes = origin.network();
    for credential in ["cookie", "authorization"] {
        for directives in ["s-maxage=600", "public,max-age=600"] {
            let path = format!("/{credential}?{directives}");
            for (node, user) in nodes.iter().zip(["ada", "bob", "eve"]) {
                assert_eq!(
                    get_with(node, &path, &[(credential, user)]).text(),
                    user,
                    "{path}"
                );
            }
            assert!(
                nodes.iter().all(|node| get(node, &path).body.is_empty()),
                "{path}"
            );
        }
    }
}

#[test]
fn a_user_gets_a_strangers_page_only_if_it_is_public_and_does_not_displace_it() {
    let _world = virtual_time();
    let origin = with_logins();
    let nodes = origin.network();
    for (path, text) in [
        ("/page?max-age=600", "ada"),
        ("/page?s-maxage=600", ""),
        ("/page?public,max-age=600", ""),
        ("/a.css?max-age=600", ""),
    ] {
        for node in &nodes {
            get(node, path);
            assert_eq!(
                get_with(node, path, &[("cookie", "ada")]).text(),
                text,
                "{path}"
            );
            assert_eq!(how(&get(node, path)), "hit", "{path}");
        }
    }
}

#[test]
fn a_304_for_a_user_does_not_renew_a_page_for_strangers() {
    let _world = virtual_time();
    let origin = Origin::start(|seen, wire| match seen.header("cookie").as_str() {
        "" => wire.file(seen, "cache-control: public, max-age=0", "\"1\"", b"page"),
        user => wire.file(
            seen,
            &format!("cache-control: public, max-age=600|user: {user}"),
            "\"1\"",
            b"page",
        ),
    });
    let node = origin.node();
    get(&node, "/");
    assert_eq!(
        how(&get_with(&node, "/", &[("cookie", "ada")])),
        "fwd=stale; fwd-status=304"
    );
    let strangers = get(&node, "/");
    assert_eq!(how(&strangers), "fwd=stale; fwd-status=304");
    assert!(!strangers.headers.contains_key("user"));
}

#[test]
fn the_headers_of_a_304_for_a_known_client_reach_no_stranger() {
    let _world = virtual_time();
    let origin = Origin::start(|seen, wire| {
        let user = seen.header("cookie") + &seen.header("x-api-key");
        if seen.header("if-none-match").is_empty() {
            wire.respond(200, "etag: \"1\"|cdn-cache-control: max-age=1", "page");
        } else {
            wire.head(304, &format!("etag: \"1\"|x-token: of-{user}"));
        }
    });
    let node = origin.node();
    for header in ["cookie", "x-api-key"] {
        let path = format!("/{header}");
        get(&node, &path);
        eventually("the user revalidates the page", || {
            get_with(&node, &path, &[(header, "ada")]).header("x-token") == "of-ada"
        });
        assert_ne!(get(&node, &path).header("x-token"), "of-ada", "{header}");
    }
}
