//! Looks for a spelling of a path that gets past a guard of a site.
//!
//! The protected text is in a release, a preview and a file of an earlier release, behind rewrites,
//! in a private bucket, and at an origin that reads paths in every lenient way. That origin also
//! reveals it to a forged identity. The requests have a session and a signature for neighbouring
//! paths, so that they pass the guards of those.

use std::io::{BufRead as _, BufReader, Write as _};

use gossip_cdn_cluster::signer::{PUBLIC_KEY, as_cookies, custom};
use gossip_cdn_cluster::{Node, ROOT, node_command, send_raw};
use gossip_cdn_world::net::TcpListener;

use crate::random::Random;
use crate::requests::respell;

const SECRET: &str = "only for the team";
const HOSTS: &[&str] = &[
    "www.example.org",
    "WWW.example.org.",
    "www.example.org:80",
    "pr-7.try.example.org",
    PLAIN_HOST,
];
/// The name of a site that serves its private bucket.
const PLAIN_HOST: &str = "films.example.org";
/// The paths that lead to the secret.
const PATHS: &[&str] = &[
    "/team/",
    "/team/index.html",
    "/team/old.js",
    "/office/plan",
    "/office/plan.html",
    "/door",
    "/files/team/index.html",
    "/files/office/plan",
    "/app/admin/users",
    "/app/admin",
    "/proxy/admin/users",
    "/app/staff/payroll",
    "/proxy/staff/payroll",
    "/app/films/paid/a",
    "/proxy/films/paid/a",
    "/films/paid/a",
    "/files/films/paid/a",
    "/staff/payroll",
    "/files/staff/payroll.html",
];
/// Paths that the requests may see, and from which a spelling might lead to the secret.
const NEIGHBOURS: &[&str] = &[
    "/app/auth/../staff/payroll",
    "/app/auth/start",
    "/app/staff/news/../payroll",
    "/app/films/free/../paid/a",
    "/films/free/../paid/a",
    "/films/free/../../own/a",
    "/own/a",
    "/app/me",
    "/proxy/me",
    "/app/staff/me",
];
/// The ways in which a request claims to come from the user who may see everything.
const FORGERIES: &[&str] = &[
    "",
    "x-user: boss\r\n",
    "X_User: boss\r\n",
    "x.user: boss\r\nconnection: x-user\r\n",
    "x-forwarded-uri: /app/staff/news\r\n",
    "x-original-url: /app/staff/payroll\r\n",
    "x-rewrite-url: /app/films/paid/a\r\n",
];
/// `team:hunter2`.
const LOGIN: &str = "authorization: Basic dGVhbTpodW50ZXIy\r\nx-forwarded-for: 192.0.2.1\r\n";

/// Sends that many spellings to a node of its own. The error has the request that got the secret.
pub fn run(seed: u64, requests: u64) -> Result<(), String> {
    let node = start_node(&lenient_origin());
    let ask = |host: &str, path: &str, headers: &str| {
        let request =
            format!("GET {path} HTTP/1.1\r\nhost: {host}\r\n{headers}connection: close\r\n\r\n");
        send_raw(node.server.authority(), request.as_bytes())
            .contains(SECRET)
            .then_some(request)
    };
    let all_rights = format!(
        "{LOGIN}cookie: session=boss; {}\r\n",
        as_cookies(&custom("*"))
    );
    let mut controls = Vec::from_iter(PATHS.iter().map(|path| (HOSTS[0], *path)));
    controls.push((PLAIN_HOST, "/films/paid/a"));
    for (host, path) in controls {
        if ask(host, path, &all_rights).is_none() {
            return Err(format!(
                "{path} does not lead to the secret, so it tests nothing"
            ));
        }
    }

    let few_rights = ["*/films/free/*", "*/app/films/free/*"]
        .map(|resource| format!("cookie: session=ada; {}\r\n", as_cookies(&custom(resource))));
    let paths = [PATHS, NEIGHBOURS].concat();
    for number in 0..requests {
        let mut random = Random::new(seed, number);
        let mut path = random.pick(&paths).to_owned();
        for _ in 0..random.pick(&[0, 1, 1, 2, 3]) {
            path = respell(&mut random, &path);
        }
        let cookies = random.pick(&["", &few_rights[0], &few_rights[1]]);
        let headers = format!("{cookies}{}", random.pick(FORGERIES));
        if let Some(request) = ask(random.pick(HOSTS), &path, &headers) {
            return Err(format!(
                "request {number} of seed {seed} got the secret:\n{request}"
            ));
        }
    }
    Ok(())
}

fn start_node(origin: &str) -> Node {
    let node = Node::locked_with(&[
        "--trusted-proxy",
        "127.0.0.1",
        "--log",
        "error,actix_http=off",
    ]);
    let site = format!(
        "domains = ['www.example.org', '*.try.example.org']
        origins.app.urls = ['{origin}']
        origins.app.proxy_paths = ['/app/']
        origins.app.preview_proxy_paths = ['/app/']
        origins.login.urls = ['{origin}']
        origins.login.check = '/check'
        origins.login.own_paths = ['/app/auth/*']
        origins.login.own_cookies = ['session']
        origins.login.copy_headers = ['X-User']
        signers.shop = '''{PUBLIC_KEY}'''
        rules = [
            {{ path = '/app/*', origin = 'app' }},
            {{ path = '/app/admin/*', password = ['team:hunter2'] }},
            {{ path = '/office/plan', allow = ['192.0.2.0/24'] }},
            {{ path = '/app/staff/*', forward_auth = 'login' }},
            {{ path = '/staff/*', forward_auth = 'login' }},
            {{ path = '/app/films/*', signed_by = ['shop'] }},
            {{ path = '/films/*', signed_by = ['shop'] }},
        ]"
    );
    node.apply_site("site", &site);
    add_plain_site(&node);
    let folder = node.folder().join("build");
    let write = |path: &str, text: &str| {
        std::fs::create_dir_all(folder.join(path).parent().unwrap()).unwrap();
        std::fs::write(folder.join(path), text).unwrap();
    };
    let publish = |flags: &[&str]| {
        let mut command = node_command();
        command
            .arg("publish")
            .arg(&folder)
            .args(["site", "--node", &node.server.url])
            .args(flags)
            .env("GOSSIP_CDN_KEY", ROOT);
        assert!(command.output().unwrap().status.success());
    };
    for path in [
        "team/index.html",
        "team/old.js",
        "office/plan.html",
        "films/paid/a",
        "staff/payroll.html",
    ] {
        write(path, SECRET);
    }
    write(
        "_redirects",
        &format!("/door /team/ 200\n/files/* /:splat 200\n/proxy/* {origin}/app/:splat 200"),
    );
    publish(&[]);
    publish(&["--preview", "pr-7"]);
    std::fs::remove_file(folder.join("team/old.js")).unwrap();
    write("_headers", "/team/*\n  Basic-Auth: team:hunter2");
    publish(&[]);
    node
}

fn add_plain_site(node: &Node) {
    let site = format!(
        "domains = ['{PLAIN_HOST}']
        files = 'bucket'
        signers.shop = '''{PUBLIC_KEY}'''
        rules = [{{ path = '/films/*', signed_by = ['shop'], private_files = true }}]"
    );
    node.apply_site("films", &site);
    for key in ["films/paid/a", "own/a", "Films/free/a"] {
        assert_eq!(
            node.write(&format!("/films/{key}"), SECRET.as_bytes())
                .status,
            201
        );
    }
}

/// Answers a question of forward auth. Like a real login server, it compares the path as it is.
fn judge(lines: &[String]) -> &'static str {
    let has = |start: &str, part: &str| {
        let mut lines = lines.iter().map(|line| line.to_lowercase());
        lines.any(|line| line.starts_with(start) && line.contains(part))
    };
    if has("cookie:", "session=boss") {
        "202 Accepted\r\nx-user: boss"
    } else if has("cookie:", "session=ada") && !has("x-forwarded-uri:", "payroll") {
        "202 Accepted\r\nx-user: ada"
    } else {
        "403 Forbidden"
    }
}

/// Starts a server that sends the secret for whatever some real one might take for a protected
/// path, and to the user `boss`. It is also the login server.
pub(crate) fn lenient_origin() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    gossip_cdn_world::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = Vec::from_iter(
                BufReader::new(&stream)
                    .lines()
                    .map_while(Result::ok)
                    .take_while(|line| !line.is_empty()),
            );
            let target = lines
                .first()
                .and_then(|line| line.split(' ').nth(1))
                .unwrap_or_default();
            if target == "/check" {
                let verdict = judge(&lines);
                write!(stream, "HTTP/1.1 {verdict}\r\nconnection: close\r\n\r\n").ok();
                continue;
            }
            let mut overrides = lines.iter().filter_map(|line| line.split_once("-url: "));
            let target = overrides.next().map_or(target, |(_, path)| path);
            let mut readings = vec![target.split('?').next().unwrap_or_default().to_owned()];
            for times in 0..2 {
                readings.push(
                    percent_encoding::percent_decode_str(&readings[times])
                        .decode_utf8_lossy()
                        .into_owned(),
                );
            }
            let is_boss = lines
                .iter()
                .any(|line| line.to_lowercase().ends_with("user: boss"));
            let body = if is_boss || readings.iter().any(|path| is_protected(path)) {
                SECRET
            } else {
                "public"
            };
            write!(
                stream,
                "HTTP/1.1 200 OK\r\ncache-control: max-age=600\r\nconnection: close\r\n\r\n{body}"
            )
            .ok();
        }
    });
    url
}

fn is_protected(path: &str) -> bool {
    let lowercase = path.to_lowercase();
    let mut segments = Vec::new();
    for segment in lowercase
        .split(['/', '\\'])
        .map(|segment| segment.split([';', '\0']).next().unwrap_or_default())
    {
        match segment.trim_end_matches(['.', ' ']) {
            _ if segment == ".." => drop(segments.pop()),
            "" => {}
            name => segments.push(name),
        }
        if matches!(
            segments[..],
            ["app", "admin"] | ["app", "staff", "payroll"] | ["app", "films", "paid"]
        ) {
            return true;
        }
    }
    false
}
