//! Looks for a request without a key that costs a node too much processor time or memory.
//!
//! Each part of a request is filled with each of many short texts, and sent to every kind of host
//! name, and to every route in the node's OpenAPI description. Work that is quadratic in a request,
//! or that is repeated for each rule of a site, then exceeds the limits by far.
//!
//! [`run`] reads the costs of a real node from Linux's `/proc`. The test `cost` counts the
//! allocations of a node in virtual time.

use std::time::Duration;

use gossip_cdn_cluster::{Node, ROOT, node_command, output_of};

use crate::connection::Connection;
use crate::guarded::lenient_origin;
use crate::requests::Request;

/// The size of the filled part, in bytes. It just fits into a target.
const SIZE: usize = 16_000;
/// By how many KiB one request may raise the peak of the node's memory.
const MAX_GROWTH: u64 = 16 << 10;
/// The host names of a cache, a release, a bucket's site, the S3 API and the HTTP API, each with
/// the path of a file.
const FILES: [(&str, &str); 5] = [
    ("cache.example.org", "/a.txt"),
    ("www.example.org", "/a.txt"),
    ("files.example.org", "/a.txt"),
    ("files.localhost", "/a.txt"),
    ("localhost", "/files/a.txt"),
];
/// The texts that are repeated in a path or a query. `{}` stands for a running number.
const IN_TARGETS: &[&str] = &[
    "/", "a", "a/", "./", "%2f", "%2525", "%C3%9C", ";=/", ".php/", "&", "a&", "ab{}&", "a{}=1&",
    "utm_{}&",
];
/// Those of them that every route gets.
const IN_ROUTES: &[&str] = &["a/", "%2525", "a{}=1&"];
/// The query parameters that carry the credential of a shared link or of a presigned URL.
const CREDENTIALS: [&str; 3] = ["share", "X-Amz-Credential", "X-Amz-SignedHeaders"];
/// The methods in an OpenAPI description.
const METHODS: [&str; 7] = ["GET", "HEAD", "OPTIONS", "PUT", "POST", "PATCH", "DELETE"];
/// The texts that are repeated in a header.
const IN_HEADERS: &[&str] = &["a", "a,", "a{}=1;", "\"{}\","];
/// The headers, each with the beginning of its value.
const HEADERS: &[(&str, &str)] = &[
    ("accept", ""),
    ("accept-encoding", ""),
    ("accept-language", ""),
    ("authorization", "Bearer "),
    ("authorization", "AWS4-HMAC-SHA256 SignedHeaders=host;"),
    ("cache-control", ""),
    ("connection", ""),
    ("cookie", ""),
    ("forwarded", "for="),
    ("if-none-match", ""),
    ("origin", "https://"),
    ("range", "bytes="),
    ("referer", "https://"),
    ("x-original-url", "/"),
];

/// Sends all requests to a node of its own. Returns a sentence about the costliest one, which is an
/// error if it has taken more processor time than `limit`, or too much memory.
pub fn run(limit: Duration) -> Result<String, String> {
    let node = start_node(1000);
    let mut connection = Connection::new(node.server.authority());
    let mut costliest = (Duration::ZERO, String::new());
    let requests = requests(&node, SIZE);
    for (label, request) in &requests {
        let time_before = processor_time(&node);
        let peak_before = peak_memory(&node);
        connection
            .exchange(request)
            .map_err(|error| format!("no answer ({error}) to {label}"))?;
        let time = processor_time(&node) - time_before;
        let growth = peak_memory(&node).saturating_sub(peak_before);
        let sentence = format!("{label} took {time:?} and {growth} KiB");
        if time > limit || growth > MAX_GROWTH {
            return Err(sentence);
        }
        costliest = costliest.max((time, sentence));
    }
    Ok(format!(
        "the costliest of {} large requests: {}",
        requests.len(),
        costliest.1
    ))
}

/// Sends each request in two sizes to `node`. Returns its description, and by how much `counter`
/// has grown for either size.
pub fn compare_sizes(
    node: &Node,
    sizes: [usize; 2],
    counter: impl Fn() -> usize,
) -> Vec<(String, [usize; 2])> {
    let mut connection = Connection::new(node.server.authority());
    let mut cost_of = |request| {
        let before = counter();
        connection.exchange(request).unwrap();
        counter() - before
    };
    let [small, large] = sizes.map(|size| requests(node, size));
    let pairs = small.iter().zip(&large);
    pairs
        .map(|((label, small), (_, large))| (label.clone(), [small, large].map(&mut cost_of)))
        .collect()
}

/// Returns the methods and the paths in the OpenAPI description of `node`. A path has its
/// parameters in braces.
pub fn routes(node: &Node) -> Vec<(&'static str, String)> {
    let description = node.get("/openapi.json").json();
    let mut routes = Vec::new();
    for (path, operations) in description["paths"].as_object().unwrap() {
        for method in METHODS {
            if operations.get(method.to_lowercase()).is_some() {
                routes.push((method, path.clone()));
            }
        }
    }
    routes
}

/// Replaces each parameter in the path of a route with `value`.
pub fn filled(path: &str, value: &str) -> String {
    let fill = |segment: &str| {
        if segment.starts_with('{') {
            value
        } else {
            segment
        }
        .to_owned()
    };
    Vec::from_iter(path.split('/').map(fill)).join("/")
}

/// The requests whose filled part has `size` bytes, each with a description.
fn requests(node: &Node, size: usize) -> Vec<(String, Request)> {
    let repeated = |start: &str, text: &str| repeated(start, text, size);
    let mut requests = Vec::new();
    for (method, path) in routes(node) {
        for text in IN_ROUTES {
            let mut targets = vec![repeated(&format!("{}?", filled(&path, "files")), text)];
            if let Some((start, _)) = path.split_once('{') {
                targets.push(repeated(start, text));
            }
            for target in targets {
                let label = format!("{method} {path} as {target:.60}...");
                requests.push((label, Request::new(method, "localhost", target)));
            }
        }
    }
    for (host, file) in FILES {
        for method in ["GET", "POST"] {
            for start in [file.replace("a.txt", ""), format!("{file}?")] {
                for text in IN_TARGETS {
                    requests.push((
                        format!("{method} {host}{start}{text}..."),
                        Request::new(method, host, repeated(&start, text)),
                    ));
                }
            }
        }
        for name in CREDENTIALS {
            let start = format!("{file}?{name}=");
            for text in ["a", "a.", "a%2F", "a%3B"] {
                requests.push((
                    format!("GET {host}{start}{text}..."),
                    Request::new("GET", host, repeated(&start, text)),
                ));
            }
        }
        for (name, start) in HEADERS {
            for text in IN_HEADERS {
                let mut request = Request::new("GET", host, file.to_owned());
                request.headers.insert(name, repeated(start, text));
                requests.push((
                    format!("GET {host}{file} with {name}: {start}{text}..."),
                    request,
                ));
            }
        }
    }
    requests
}

fn repeated(start: &str, text: &str, size: usize) -> String {
    let mut all = start.to_owned();
    let mut number = 0;
    while all.len() < size {
        all += &text.replace("{}", &number.to_string());
        number += 1;
    }
    all
}

/// Starts a locked node with a cache, a public bucket that is a site, and a release that has so many
/// `rules` of each kind.
pub fn start_node(rules: usize) -> Node {
    let node = Node::locked_with(&[
        "--trusted-proxy",
        "127.0.0.1",
        "--failed-logins",
        "0",
        "--log",
        "error,actix_http=off",
    ])
    .caching("cache.example.org", &lenient_origin())
    .serving("files.example.org", "files");
    node.write("/files/a.txt", b"public");
    assert_eq!(
        node.as_admin("PATCH", "/-/buckets/files?public=true&listable=true")
            .status,
        200
    );
    let redirects = "=/old{}/* /new 301!\n/:lang/{} /new 301!\n/* id={} /new 301!\n/* /new 302! \
                     Cookie=c{}\n/* /new 302! Language=l{}\n";
    let folder = node.folder().join("build");
    std::fs::create_dir(&folder).unwrap();
    for (name, lines) in [
        ("a.txt", "public"),
        ("_redirects", redirects),
        ("_headers", "/*.{}\n  A: b\n/*\n  B: {}\n"),
    ] {
        let text =
            String::from_iter((0..rules).map(|number| lines.replace("{}", &number.to_string())));
        std::fs::write(folder.join(name), text).unwrap();
    }
    let mut command = node_command();
    command.arg("publish").arg(&folder).args([
        "www",
        "--domain",
        "www.example.org",
        "--node",
        &node.server.url,
    ]);
    let published = output_of(command.env("GOSSIP_CDN_KEY", ROOT), b"");
    assert!(published.status.success());
    node
}

/// The time that all threads of a node have run, in steps of 10 ms.
fn processor_time(node: &Node) -> Duration {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", node.server.pid())).unwrap();
    let (_, after_name) = stat.rsplit_once(") ").unwrap();
    // These are the fields `utime` and `stime` in proc(5).
    let ticks: u64 = after_name
        .split(' ')
        .skip(11)
        .take(2)
        .map(|field| field.parse::<u64>().unwrap())
        .sum();
    Duration::from_millis(10 * ticks)
}

/// The most memory that a node has had, in KiB.
fn peak_memory(node: &Node) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.server.pid())).unwrap();
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("VmHWM:"))
        .unwrap();
    line.trim_end_matches("kB").trim().parse().unwrap()
}
