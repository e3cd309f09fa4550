//! Looks for a request without a key that costs a node too much processor time or memory.
//!
//! Each part of a request is filled to its limit with each of many short texts, and sent to every
//! kind of host name. Work that is quadratic in a request, or that is repeated for each rule of a
//! site, then exceeds the limits by far. The costs are read from Linux's `/proc`.

use std::time::Duration;

use gossip_cdn_cluster::{Node, ROOT, node_command};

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
    let node = start_node();
    let mut connection = Connection::new(node.server.authority());
    let mut costliest = (Duration::ZERO, String::new());
    let requests = requests();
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

/// The requests, each with a description.
fn requests() -> Vec<(String, Request)> {
    let mut requests = Vec::new();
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

fn repeated(start: &str, text: &str) -> String {
    let mut all = start.to_owned();
    let mut number = 0;
    while all.len() < SIZE {
        all += &text.replace("{}", &number.to_string());
        number += 1;
    }
    all
}

fn start_node() -> Node {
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
            String::from_iter((0..1000).map(|number| lines.replace("{}", &number.to_string())));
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
    assert!(
        command
            .env("GOSSIP_CDN_KEY", ROOT)
            .output()
            .unwrap()
            .status
            .success()
    );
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
