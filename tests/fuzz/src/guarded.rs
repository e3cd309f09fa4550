//! Looks for a spelling of a path that gets past a site's password or list of addresses.
//!
//! The protected text is in a release, a preview and a file of an earlier release, behind rewrites,
//! and at an origin that reads paths in every lenient way.

use std::io::{BufRead as _, BufReader, Write as _};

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
];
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
    if let Some(path) = PATHS
        .iter()
        .find(|path| ask(HOSTS[0], path, LOGIN).is_none())
    {
        return Err(format!(
            "{path} does not lead to the secret, so it tests nothing"
        ));
    }
    for number in 0..requests {
        let mut random = Random::new(seed, number);
        let mut path = random.pick(PATHS).to_owned();
        for _ in 0..random.pick(&[0, 1, 1, 2, 3]) {
            path = respell(&mut random, &path);
        }
        if let Some(request) = ask(random.pick(HOSTS), &path, "") {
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
        rules = [
            {{ path = '/app/*', origin = 'app' }},
            {{ path = '/app/admin/*', password = ['team:hunter2'] }},
            {{ path = '/office/plan', allow = ['192.0.2.0/24'] }},
        ]"
    );
    node.apply_site("site", &site);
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
    for path in ["team/index.html", "team/old.js", "office/plan.html"] {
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

/// Starts a server that sends the secret for whatever some real one might take for a path below
/// `/app/admin`.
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
            let mut readings = vec![target.split('?').next().unwrap_or_default().to_owned()];
            for times in 0..2 {
                readings.push(
                    percent_encoding::percent_decode_str(&readings[times])
                        .decode_utf8_lossy()
                        .into_owned(),
                );
            }
            let body = if readings.iter().any(|path| is_admin(path)) {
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

fn is_admin(path: &str) -> bool {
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
        if segments == ["app", "admin"] {
            return true;
        }
    }
    false
}
