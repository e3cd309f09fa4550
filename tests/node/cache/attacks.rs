//! Tests the guards of the cache, with harmless input: one test for each row of the table in
//! proposal 0049.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use gossip_cdn_cluster::voice::Voice;
use gossip_cdn_cluster::{Node, ROOT, alive, eventually, send, send_raw};

use super::origin::{FRESH, NAME, Origin, Seen, get, get_with, how, purge, try_ask};
use crate::virtual_time;

#[test]
fn a_client_cannot_make_a_node_call_another_address() {
    let _world = virtual_time();
    let other = Origin::start(|_, wire| wire.respond(200, "", "internal"));
    let location = format!("location: {}/", other.url);
    let origin = Origin::start(move |_, wire| wire.respond(302, &location, ""));
    let node = origin.node();
    assert_eq!(get(&node, "/a").status, 302);
    let request = |target: &str| {
        format!("GET {target} HTTP/1.1\r\nhost: {NAME}\r\nconnection: close\r\n\r\n")
    };
    for (target, status) in [
        (other.url.trim_start_matches("http:"), 302),
        ("/a/../b", 400),
        ("/a/%2e%2E/b", 400),
    ] {
        assert!(
            send_raw(node.server.authority(), request(target).as_bytes())
                .starts_with(&format!("HTTP/1.1 {status}")),
            "{target}"
        );
    }
    let passed = origin.seen()[0].header("cdn-loop");
    assert_eq!(
        (
            get_with(&node, "/b", &[("cdn-loop", &passed)]).status,
            other.count(),
            origin.count()
        ),
        (508, 0, 2)
    );
}

#[test]
fn a_header_outside_the_key_does_not_poison_an_entry() {
    let _world = virtual_time();
    let origin = Origin::start(|seen, wire| match seen.header("oops").as_str() {
        "" => wire.respond(
            200,
            FRESH,
            [
                seen.header("host"),
                seen.header("x-forwarded-host"),
                seen.header("x-original-url"),
            ]
            .join(" "),
        ),
        status => wire.respond(
            status.parse().unwrap(),
            "cache-control: public|last-modified: Sun, 09 Sep 2001 01:36:40 GMT",
            "",
        ),
    });
    let nodes = origin.network();
    let page = format!("{NAME} {NAME} ");
    for (number, node) in nodes.iter().enumerate() {
        let path = format!("/{number}");
        assert!(
            ["400", "403", "500", "501"].iter().all(|status| get_with(
                node,
                &path,
                &[("oops", status)]
            )
            .status
                >= 400)
        );
        assert_eq!(
            how(&send(
                "GET",
                &node.url(&path),
                &[("host", NAME)],
                Some(b"body")
            )),
            "fwd=bypass"
        );
        let first = get_with(
            node,
            &path,
            &[
                ("x-forwarded-host", "other"),
                ("x-original-url", "/other"),
                ("x-forwarded-proto", "https"),
            ],
        );
        assert_eq!(
            (how(&first), first.text(), get(node, &path).text()),
            ("fwd=miss; stored", page.clone(), page.clone())
        );
    }
    assert!(
        origin
            .seen()
            .iter()
            .all(|seen| seen.header("x-forwarded-proto") == "http"
                && seen.header("gossip-cache").is_empty())
    );
}

#[test]
fn a_body_is_framed_again_and_headers_of_the_connection_stay_behind() {
    let _world = virtual_time();
    let origin = Origin::start(|_, wire| {
        wire.respond(200, "connection: mine|mine: 1|keep-alive: timeout=1", "")
    });
    let node = origin.node();
    let head = format!(
        "POST /a HTTP/1.1\r\nhost: {NAME}\r\nconnection: close, mine\r\nmine: 1\r\nte: \
         trailers\r\ntransfer-encoding: chunked"
    );
    let answer = send_raw(
        node.server.authority(),
        format!("{head}\r\n\r\n0005;note=a\r\nhello\r\n0\r\n\r\n").as_bytes(),
    )
    .to_lowercase();
    assert!(
        answer.starts_with("http/1.1 200")
            && !answer.contains("mine")
            && !answer.contains("keep-alive"),
        "{answer}"
    );
    let [seen] = &origin.seen()[..] else {
        panic!("{:?}", origin.seen())
    };
    assert_eq!(
        (
            &seen.body[..],
            ["connection", "mine", "te"]
                .map(|name| seen.header(name))
                .concat()
        ),
        (&b"5\r\nhello\r\n0\r\n\r\n"[..], String::new())
    );
}

#[test]
fn nobody_gets_anothers_page_and_no_secret_is_stored_or_passed_on() {
    let _world = virtual_time();
    let origin = Origin::start(|seen, wire| match seen.path.as_str() {
        "/login" => wire.respond(
            200,
            &format!("{FRESH}|set-cookie: user={}", seen.header("user")),
            "",
        ),
        "/varies" => wire.respond(200, "cdn-cache-control: max-age=600|vary: cookie", ""),
        _ => wire.respond(
            200,
            FRESH,
            seen.header("cookie") + &seen.header("authorization"),
        ),
    });
    let nodes = origin.network();
    for (node, user) in nodes.iter().zip(["ada", "bob", "eve"]) {
        assert_eq!(
            get_with(node, "/login", &[("user", user)]).header("set-cookie"),
            format!("user={user}")
        );
        assert!(
            ["cookie", "authorization"]
                .iter()
                .all(|name| get_with(node, "/me", &[(name, user)]).text() == user)
        );
    }
    assert_eq!(
        [(); 2].map(|()| how(&get_with(&nodes[0], "/varies", &[("cookie", "secret")])) == "hit"),
        [false, true]
    );
    assert!(
        !String::from_utf8_lossy(&std::fs::read(nodes[0].data.join("cache/0.data")).unwrap())
            .contains("secret")
    );
    let before = origin.count();
    for key in [
        nodes[0].admin_key(),
        nodes[0].issue(&["read"]),
        ROOT.to_owned(),
    ] {
        get_with(
            &nodes[0],
            "/me",
            &[("authorization", &format!("Bearer {key}"))],
        )
        .problem(400);
    }
    assert_eq!(origin.count(), before);
}

fn basic(pair: &str) -> String {
    format!("Basic {}", STANDARD.encode(pair))
}

#[test]
fn the_root_secret_is_not_passed_on_in_any_form() {
    let _world = virtual_time();
    let origin = Origin::start(|_, wire| wire.respond(200, "", ""));
    let node = origin.behind(Node::locked());
    let (_, secret) = ROOT.split_once(':').unwrap();
    for value in [
        basic(ROOT),
        basic(&format!("other:{secret}")),
        format!("Bearer {secret}"),
        format!("Token {ROOT}"),
    ] {
        for method in ["GET", "POST"] {
            try_ask(&node, method, "/-/purges", &[("authorization", &value)])
                .unwrap()
                .problem(400);
        }
        get_with(
            &node,
            "/",
            &[("authorization", "Bearer first"), ("authorization", &value)],
        )
        .problem(400);
    }
    assert_eq!(origin.count(), 0);
}

#[test]
fn an_applications_user_may_have_the_root_keys_name_and_locks_nobody_out() {
    let _world = virtual_time();
    let origin = Origin::start(|_, wire| wire.respond(200, "", ""));
    let node = origin.behind(Node::locked_with(&["--failed-logins", "2"]));
    let status = |pair: &str| get_with(&node, "/", &[("authorization", &basic(pair))]).status;
    assert!((0..15).all(|_| status("root:the-users-password") == 200));
    assert_eq!(status(ROOT), 400);
    eventually("a client that guesses learns nothing more", || {
        assert!((0..10).all(|guess| status(&format!("root:guess-{guess}")) == 200));
        status(ROOT) == 200
    });
    assert_eq!(node.ask(ROOT, "GET", "/-/status").status, 200);
}

#[test]
fn a_login_that_is_bound_to_a_connection_serves_no_other_request() {
    let _world = virtual_time();
    let origin = Origin::start(|first, wire| {
        let mut user = String::new();
        let mut next = Some(first.clone());
        let mut earlier = 0;
        while let Some(seen) = next {
            if !seen.header("authorization").starts_with("Bearer") {
                user += &seen.header("authorization");
            }
            wire.send(format!(
                "HTTP/1.1 200 OK\r\nearlier: {earlier}\r\ncontent-length: {}\r\n\r\n{user}",
                user.len()
            ));
            next = Seen::read(&wire.0).ok();
            earlier += 1;
        }
    });
    let node = origin.behind(Node::start(&["--no-bootstrap", "--workers", "1"]));
    for login in ["NTLM ada", "Negotiate ada", "Unheard-Of ada"] {
        for method in ["GET", "POST"] {
            assert_eq!(
                try_ask(&node, method, "/", &[("authorization", login)])
                    .unwrap()
                    .text(),
                login
            );
            assert!(
                (0..4).all(|_| get(&node, "/").body.is_empty()),
                "{method} {login}"
            );
        }
    }
    eventually("other logins share connections", || {
        get_with(&node, "/", &[("authorization", "Bearer a")]).header("earlier") != "0"
    });
}

#[test]
fn a_stranger_cannot_purge_and_a_url_has_few_variants() {
    let _world = virtual_time();
    let origin = Origin::start(|_, wire| wire.respond(200, &format!("{FRESH}|vary: kind"), ""));
    let node = origin.behind(Node::locked());
    let is_hit = |kind: usize| how(&get_with(&node, "/a", &[("kind", &kind.to_string())])) == "hit";
    assert!(!(0..17).any(is_hit) && (1..17).all(is_hit) && !is_hit(0));
    let status = |key: &str| {
        node.ask(key, "POST", &format!("/-/purges?url=http://{NAME}/b"))
            .status
    };
    let keys =
        ["read", "write:other.example.org", &format!("write:{NAME}")].map(|may| node.issue(&[may]));
    assert_eq!(
        (status(""), keys.map(|key| status(&key))),
        (401, [403, 403, 200])
    );
    let stranger = Voice::new([7; 32]).to(&node);
    for (base, path, status) in [
        (&stranger, "purges", 403),
        (&stranger, "cache", 403),
        (&node.url(""), "purges", 404),
    ] {
        assert_eq!(
            send(
                "POST",
                &format!("{base}/gossip/{path}"),
                &[],
                Some(br#"{"stamps":{},"lists":{}}"#)
            )
            .status,
            status,
            "{path}"
        );
    }
    assert!(is_hit(0));
}

#[test]
fn a_guest_is_no_home_and_its_purges_are_its_own() {
    let _world = virtual_time();
    let (origin, version) = Origin::with_versions();
    let founder = origin.behind(Node::locked());
    let invitation = founder.as_admin("POST", "/-/invitations?owner=ada").json();
    let guest = Node::start(&["--join", invitation["invitation"].as_str().unwrap()]);
    eventually("the two have met", || {
        [&founder, &guest].iter().all(|node| alive(node) == 2)
    });
    guest.apply_site("www", &format!("files = 'bucket'\n{}", origin.site()));
    let pages = |node: &Node| {
        (0..8)
            .map(|number| get(node, &format!("/{number}")).text())
            .collect::<String>()
    };
    assert_eq!(
        (pages(&founder), pages(&guest), origin.count()),
        ("0".repeat(8), "0".repeat(8), 16)
    );
    version.raise();
    assert_eq!(purge(&guest, "/&prefix=true"), [""; 0]);
    assert_eq!(
        (pages(&guest), pages(&founder)),
        ("1".repeat(8), "0".repeat(8))
    );
}

#[test]
fn a_target_beyond_16_kib_gets_414_under_every_name_and_reaches_no_origin() {
    let _world = virtual_time();
    let origin = Origin::start(|_, wire| wire.respond(200, FRESH, "page"));
    let node = origin.node();
    for host in [NAME, "localhost", "bucket.localhost"] {
        for length in [16_385, 64_000, 70_000, 1 << 20] {
            for target in ["/".repeat(length), format!("/?{}", "a".repeat(length - 2))] {
                let requests = format!(
                    "GET /healthz HTTP/1.1\r\nhost: localhost\r\n\r\nGET {target} \
                     HTTP/1.1\r\nhost: {host}\r\n\r\n"
                );
                let answers = send_raw(node.server.authority(), requests.as_bytes());
                let statuses = Vec::from_iter(
                    answers
                        .split("HTTP/1.1 ")
                        .filter_map(|answer| answer.get(..3)),
                );
                assert_eq!(statuses, ["200", "414"], "{host}, {length} bytes");
                assert!(answers.contains("at most 16384 bytes"));
            }
        }
    }
    assert_eq!(origin.count(), 0);
    assert_eq!(get(&node, &"/".repeat(16_384)).text(), "page");
}

#[test]
fn no_kind_of_key_is_passed_on_with_or_without_its_id() {
    let _world = virtual_time();
    let origin = Origin::start(|_, wire| wire.respond(200, "", ""));
    let node = origin.behind(Node::locked());
    let setup = br#"{"keys": {"shop": {"secret": "a-given-secret", "may": ["read"]}}}"#;
    assert_eq!(
        node.ask_with(
            ROOT,
            "PUT",
            "/-/setup",
            &[("content-type", "application/json")],
            Some(setup)
        )
        .status,
        200
    );
    for key in [
        "shop:a-given-secret".to_owned(),
        node.issue(&["read"]),
        node.admin_key(),
    ] {
        let (_, secret) = key.split_once(':').unwrap();
        for value in [
            basic(&key),
            basic(&format!("other:{secret}")),
            format!("Bearer {key}"),
            format!("Token {secret}"),
        ] {
            get_with(&node, "/", &[("authorization", &value)]).problem(400);
        }
    }
    assert_eq!(origin.count(), 0);
    assert_eq!(
        get_with(
            &node,
            "/",
            &[("authorization", &basic("shop:the-users-password"))]
        )
        .status,
        200
    );
}
