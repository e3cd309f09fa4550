//! Tests sites that ask a login server about each request.

use std::time::Duration;

use gossip_cdn_cluster::{Answer, Node, ROOT, send};
use gossip_cdn_world::thread::sleep;

use super::folder::{Folder, NAME, admin, visit, visit_with};
use crate::cache::origin::{FRESH, Origin, Seen, Step, Wire, network_with, purge};
use crate::virtual_time;

/// Answers like a login server. The cookie `session` names the user. Only `boss` may see a path
/// with `payroll`.
fn judge(seen: &Seen, wire: &mut Wire) {
    let uri = seen.header("x-forwarded-uri");
    let cookies = seen.header("cookie");
    let mut cookies = cookies.split("; ");
    match cookies.find_map(|cookie| cookie.strip_prefix("session=")) {
        _ if seen.path != "/check" => wire.respond(200, FRESH, "login page"),
        None => wire.respond(
            302,
            &format!("location: /auth/start?rd={uri}|{FRESH}"),
            "sign in",
        ),
        Some(user) if uri.contains("payroll") && user != "boss" => wire.respond(403, "", "no"),
        Some("old") => wire.respond(202, "set-cookie: session=new; Path=/", ""),
        Some(user) => wire.respond(202, &format!("x-user: {user}|x-other: 1"), "welcome"),
    }
}

/// The settings of the origin `login`, for the top of a site file.
fn login_settings(login: &Origin) -> String {
    format!(
        "origins.login.urls = ['{}']\norigins.login.check = '/check'\n\
         origins.login.own_paths = ['/auth/*']\norigins.login.own_cookies = ['sess*']\n",
        login.url
    )
}

/// A site in front of `app`, whose paths below `/staff/` need a login.
fn staff_site(app: &Origin, login: &Origin) -> String {
    let guard = "[[rules]]\npath = '/staff/*'\nforward_auth = 'login'\n";
    login_settings(login) + &app.site() + guard
}

fn copying(site: &str) -> String {
    format!("origins.login.copy_headers = ['X-User']\n{site}")
}

fn locked_with(site: &str) -> Node {
    let node = Node::locked();
    node.apply_site("www", site);
    node
}

fn as_user(node: &Node, user: &str, path: &str) -> Answer {
    visit_with(node, path, &[("cookie", &format!("session={user}"))])
}

fn page_server() -> Origin {
    Origin::start(|seen, wire| wire.file(seen, FRESH, "\"1\"", b"for the staff"))
}

#[test]
fn the_login_server_judges_what_the_origin_then_gets() {
    let _world = virtual_time();
    let app = page_server();
    let login = Origin::start(judge);
    let node = locked_with(&staff_site(&app, &login));
    let headers = [
        ("host", NAME),
        ("cookie", "a=1; session=ada"),
        ("range", "bytes=0-1"),
        ("if-match", "\"1\""),
        ("x-forwarded-uri", "/open"),
        ("x_forwarded_method", "GET"),
        ("x-real-ip", "192.0.2.1"),
        ("x-http-method-override", "DELETE"),
        ("x-original-url", "/open"),
        ("connection", "x-forwarded-uri"),
    ];
    let url = node.url("//staff/./%50lan%c3%bc?a=%2f");
    assert_eq!(send("POST", &url, &headers, Some(b"form")).status, 206);

    let [check] = &login.seen()[..] else { panic!() };
    let [request] = &app.seen()[..] else { panic!() };
    assert_eq!(
        (&*check.method, &*check.path, check.body.len()),
        ("GET", "/check", 0)
    );
    assert_eq!(request.path, "/staff/Plan%C3%BC?a=%2f");
    for (name, for_login, for_origin) in [
        ("x-forwarded-method", "POST", ""),
        ("x-forwarded-uri", &request.path, ""),
        ("x-forwarded-proto", "http", "http"),
        ("x-forwarded-host", NAME, NAME),
        ("x-forwarded-for", "127.0.0.1", "127.0.0.1"),
        ("x-real-ip", "127.0.0.1", ""),
        ("cookie", "session=ada; a=1", "a=1"),
        ("range", "", "bytes=0-1"),
        ("if-match", "", "\"1\""),
        ("x_forwarded_method", "", ""),
        ("x-http-method-override", "", ""),
        ("x-original-url", "", ""),
        ("x-other", "", ""),
    ] {
        let found = [check.header(name), request.header(name)];
        assert_eq!(found, [for_login, for_origin], "{name}");
    }

    for path in ["/staff/a%2Fb", "/staff/a%5Cb", "/staff;a/b", "/%2573taff/a"] {
        assert_eq!(as_user(&node, "ada", path).status, 400, "{path}");
    }
    let key = format!("Bearer {ROOT}");
    assert_eq!(
        visit_with(&node, "/staff/", &[("authorization", &key)]).status,
        400
    );
    visit_with(&node, "/open", &[("x-original-url", "/staff/plan")]);
    assert_eq!(app.seen().pop().unwrap().header("x-original-url"), "");
    assert_eq!(login.count(), 1);
}

#[test]
fn a_refusal_goes_to_the_visitor_and_no_verdict_is_remembered() {
    let _world = virtual_time();
    let app = page_server();
    let login = Origin::start(judge);
    let site = staff_site(&app, &login) + "response_headers.Cache-Control = 'max-age=60'";
    let node = locked_with(&site);
    for _ in 0..3 {
        assert_eq!(as_user(&node, "boss", "/staff/payroll").status, 200);
        let refusal = as_user(&node, "ada", "/staff/payroll");
        assert_eq!((refusal.status, &*refusal.text()), (403, "no"));
        let redirect = visit(&node, "/staff/payroll?a=1");
        assert_eq!(
            redirect.header("location"),
            "/auth/start?rd=/staff/payroll?a=1"
        );
        assert_eq!(redirect.header("cache-control"), "no-store");
    }
    assert_eq!((login.count(), app.count()), (9, 1));

    let url = format!("http://{NAME}/staff/payroll");
    let text = admin(&node, &["site", "explain", &url])
        .expect(0)
        .text()
        .to_owned();
    assert!(text.contains("`forward_auth` of rule 2, because the login server answers 302"));
}

#[test]
fn without_a_verdict_no_guarded_byte_goes_out() {
    let _world = virtual_time();
    let app = page_server();
    let (fault, seen_fault) = Step::pair();
    let login = Origin::start(move |seen, wire| match seen_fault.get() {
        0 => judge(seen, wire),
        1 => wire.respond(500, "", "broken"),
        2 => sleep(Duration::from_secs(20)),
        _ => wire.send("HTTP/1.1 101 Switching\r\nconnection: upgrade\r\nupgrade: a\r\n\r\n"),
    });
    let node = locked_with(&staff_site(&app, &login));
    assert_eq!(as_user(&node, "ada", "/staff/plan").status, 200);

    for round in 1..=4 {
        fault.raise();
        if round == 4 {
            login.fail();
        }
        for headers in [
            &[][..],
            &[("range", "bytes=0-3")],
            &[("if-none-match", "\"1\"")],
            &[("connection", "upgrade"), ("upgrade", "websocket")],
        ] {
            let headers = [headers, &[("cookie", "session=ada")]].concat();
            let answer = visit_with(&node, "/staff/plan", &headers);
            assert_eq!(answer.status, 503, "{round} {headers:?}");
            assert!(answer.text().contains("login-unavailable"));
        }
        assert_eq!(visit(&node, "/open").status, 200);
    }
    assert_eq!(app.count(), 2);
}

#[test]
fn admitted_visitors_share_one_fetch_and_each_gets_its_own_new_cookie() {
    let _world = virtual_time();
    let app = page_server();
    let login = Origin::start(judge);
    let nodes = network_with(&staff_site(&app, &login));
    let renewed = as_user(&nodes[0], "old", "/staff/plan");
    assert_eq!(renewed.header("set-cookie"), "session=new; Path=/");
    for (number, node) in (0..100).zip(nodes.iter().cycle()) {
        let answer = as_user(node, &format!("user{number}"), "/staff/plan");
        assert_eq!(answer.text(), "for the staff");
        assert_eq!(answer.header("cache-control"), "private, max-age=600");
        assert_eq!(answer.header("set-cookie"), "");
    }
    assert_eq!(app.count(), 1);

    // The cache has the page under its canonical path, whichever spelling a purge names.
    assert!(purge(&nodes[1], "/staff//pl%2561n").is_empty());
    as_user(&nodes[0], "ada", "/staff/plan");
    assert_eq!(app.count(), 2);
}

#[test]
fn only_the_login_server_names_the_user_and_no_user_gets_the_page_of_another() {
    let _world = virtual_time();
    let app = Origin::start(|seen, wire| {
        let users = seen
            .headers
            .iter()
            .filter(|(name, _)| name.ends_with("user"));
        let users = String::from_iter(users.map(|(_, value)| value.as_str()));
        let headers = format!("cache-control: public, max-age=600|set-cookie: cart={users}");
        wire.respond(200, &headers, users);
    });
    let login = Origin::start(judge);
    let node = locked_with(&copying(&staff_site(&app, &login)));
    for user in ["ada", "bob", "ada"] {
        let cookie = format!("session={user}");
        for forged in [
            ("x-user", "boss"),
            ("x_user", "boss"),
            ("connection", "x-user"),
        ] {
            let answer = visit_with(&node, "/staff/me", &[("cookie", &cookie), forged]);
            assert_eq!(answer.text(), user);
            assert_eq!(answer.header("set-cookie"), format!("cart={user}"));
            assert_eq!(
                visit_with(&node, "/open", &[("cookie", &cookie), forged]).text(),
                ""
            );
            visit_with(&node, "/auth/start", &[forged]);
        }
    }
    let is_forged = |seen: &Seen| seen.headers.iter().any(|(_, value)| value == "boss");
    assert!(!login.seen().iter().any(is_forged));
    assert!(
        app.seen()
            .iter()
            .all(|seen| seen.header("cookie").is_empty())
    );

    let lifted = node.put_site("www", &staff_site(&app, &login));
    assert!(
        lifted
            .problem(409)
            .contains("lifts the reservation of the header X-User")
    );
}

#[test]
fn the_own_paths_of_a_login_server_go_only_there_and_are_never_stored() {
    let _world = virtual_time();
    let app = page_server();
    let login = Origin::start(judge);
    let rules = "forward_auth = 'login'\nrequest_headers.X-Secret = 'for the app'\n\
                 [[rules]]\npath = '/auth/admin'\nallow = ['192.0.2.0/24']";
    let node = locked_with(&(login_settings(&login) + &app.site() + rules));
    for path in ["/auth/start?rd=/", "//auth/%73tart?rd=/"] {
        assert_eq!(as_user(&node, "ada", path).text(), "login page");
    }
    assert_eq!(login.count(), 2);
    for seen in login.seen() {
        let headers = ["x-forwarded-uri", "host", "cookie", "x-secret"].map(|it| seen.header(it));
        assert_eq!(seen.path, "/auth/start?rd=/");
        assert_eq!(headers, [&seen.path, NAME, "session=ada", ""]);
    }

    for (path, status) in [("/AUTH/a", 302), ("/auth/a;b", 400), ("/auth/admin", 403)] {
        assert_eq!(visit(&node, path).status, status, "{path}");
    }
    assert_eq!(app.count(), 0);
}

#[test]
fn the_login_server_is_asked_again_for_the_file_or_the_target_that_a_path_leads_to() {
    let _world = virtual_time();
    let app = Origin::start(|seen, wire| wire.respond(200, "", seen.header("x-user")));
    let login = Origin::start(judge);
    let node = Node::locked();
    let site = format!(
        "domains = ['{NAME}', '*.try.example.org']\n{}origins.app.urls = ['{}']\n\
         origins.app.proxy_paths = ['/']\norigins.app.preview_proxy_paths = ['/']\n\
         rules = [{{ path = '/staff/*', forward_auth = 'login' }}]",
        copying(&login_settings(&login)),
        app.url
    );
    node.apply_site("site", &site);
    let rules = format!(
        "/door /staff/payroll.html 200\n/staff/door /staff/payroll.html 200\n\
         /api/* {}/:splat 200 Header.X-User=boss",
        app.url
    );
    let files = [("staff/payroll.html", "salaries"), ("_redirects", &rules)];
    let folder = Folder::with(&[&files[..], &[("index.html", "")]].concat());
    folder.publish(&node, &[]).expect(0);
    admin(
        &node,
        &["publish", folder.path(), "site", "--preview", "pr-7"],
    )
    .expect(0);

    for host in [NAME, "pr-7.try.example.org"] {
        let get = |path, cookie| node.get_with(path, &[("host", host), ("cookie", cookie)]);
        for path in [
            "/door",
            "/staff/door",
            "/staff/payroll",
            "/api/staff//payroll",
        ] {
            let statuses = ["", "session=ada", "session=boss"].map(|it| get(path, it).status);
            assert_eq!(statuses, [302, 403, 200], "{host}{path}");
        }
        assert_eq!(app.seen().pop().unwrap().path, "/staff/payroll");
        assert_eq!(get("/api/staff/me", "session=ada").text(), "ada");
        assert_eq!(get("/api/open", "session=ada").text(), "");
    }

    // The second question has the session that the first one has renewed.
    as_user(&node, "old", "/staff/door");
    assert_eq!(login.seen().pop().unwrap().header("cookie"), "session=new");
}

#[test]
fn a_wrong_login_server_is_refused_with_its_line() {
    let _world = virtual_time();
    let node = Node::locked();
    let start = "[origins.a]\nurls = ['http://a.test']\ncheck = '/'\nown_paths = ['/a/*']\n\
                 request_headers.X_Set = '1'\n[origins.b]\nurls = ['http://b.test']\n";
    let end = "[[rules]]\npath = '/*'\nforward_auth = 'a'";
    for (lines, why) in [
        ("\ncheck = '/'", "protects nothing"),
        ("\ncheck = 'verify'", "expected the path"),
        ("\nown_cookies = ['a']", "only a login server"),
        ("check = '/'\nown_cookies = ['a b']", "names of cookies"),
        ("check = '/'\nown_paths = ['/a/b']", "the origin a has some"),
        ("check = '/'\nown_paths = ['/:a']", "placeholder"),
        ("check = '/'\ncopy_headers = ['Host']", "only the node"),
        (
            "check = '/'\ncopy_headers = ['Cookie']",
            "visitor's request",
        ),
        (
            "check = '/'\ncopy_headers = ['x-set']",
            "request_headers too",
        ),
        ("[[rules]]\nforward_auth = 'b'\npath = '/'", "add the path"),
        ("[[rules]]\nforward_auth = 'c'\npath = '/'", "no origin"),
    ] {
        let error = node
            .put_site("www", &format!("{start}{lines}\n{end}"))
            .problem(400);
        assert!(
            error.contains("line 9: ") && error.contains(why),
            "{lines}: {error}"
        );
    }
}
