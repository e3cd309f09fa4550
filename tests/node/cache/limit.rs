//! Tests the `max_requests` of an origin.

use std::io::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use gossip_cdn_cluster::{Answer, Node, eventually};
use gossip_cdn_world::net::TcpStream;
use gossip_cdn_world::thread::{self, sleep};

use super::origin::{FRESH, NAME, Origin, Step, get, how, network_with, node_with, try_ask};
use crate::virtual_time;

/// Returns the file of a site whose origin has this limit.
fn limited(origin: &Origin, max_requests: u32) -> String {
    format!(
        "origins.app.max_requests = {max_requests}\n{}",
        origin.site()
    )
}

/// Starts an origin that takes `delay` for each path below `/slow`, and returns it with the most
/// of those requests that it has had at a time.
fn slow_origin(delay: Duration) -> (Origin, Arc<AtomicUsize>) {
    let running = AtomicUsize::new(0);
    let most = Arc::new(AtomicUsize::new(0));
    let noted = Arc::clone(&most);
    let origin = Origin::start(move |seen, wire| {
        if seen.path.starts_with("/slow") {
            noted.fetch_max(running.fetch_add(1, SeqCst) + 1, SeqCst);
            sleep(delay);
            running.fetch_sub(1, SeqCst);
        }
        wire.respond(200, FRESH, "page");
    });
    (origin, most)
}

/// Sends a request, and does not read its response.
fn begin(node: &Node, path: &str) -> TcpStream {
    let mut socket = TcpStream::connect(node.server.authority()).unwrap();
    write!(socket, "GET {path} HTTP/1.1\r\nhost: {NAME}\r\n\r\n").unwrap();
    socket
}

#[test]
fn two_hundred_addresses_put_no_more_than_the_limit_on_an_origin_and_hits_go_on() {
    let _world = virtual_time();
    let (origin, most) = slow_origin(Duration::from_secs(4));
    let node = Arc::new(Node::locked_with(&["--trusted-proxy", "127.0.0.1"]));
    node.apply_site("www", &limited(&origin, 16));
    get(&node, "/cached");

    let scrapers = Vec::from_iter((0..200).map(|number| {
        let node = Arc::clone(&node);
        thread::spawn(move || {
            let method = ["GET", "POST", "HEAD", "DELETE"][number % 4];
            let address = format!("198.51.100.{number}");
            let headers = [("x-forwarded-for", address.as_str())];
            try_ask(&node, method, &format!("/slow/{number}"), &headers).unwrap()
        })
    }));
    for _ in 0..24 {
        sleep(Duration::from_millis(500));
        assert_eq!(how(&get(&node, "/cached")), "hit");
    }

    let answers = scrapers.into_iter().map(|scraper| scraper.join().unwrap());
    let (served, refused): (Vec<Answer>, Vec<Answer>) =
        answers.partition(|answer| answer.status == 200);
    // Slots become free after 4 s and after 8 s, and nobody waits for more than 10 s.
    assert_eq!((most.load(SeqCst), served.len()), (16, 48));
    for answer in refused {
        assert_eq!((answer.status, answer.header("retry-after")), (503, "10"));
    }
    let status = node.as_admin("GET", "/-/status").json();
    assert_eq!(
        status["cache"]["origins"]["www/app"]["down"],
        serde_json::json!([])
    );
    assert_eq!(get(&node, "/afterwards").status, 200);
}

#[test]
fn a_request_keeps_counting_after_its_visitor_has_left() {
    let _world = virtual_time();
    let (origin, most) = slow_origin(Duration::from_secs(20));
    let node = node_with(&limited(&origin, 2));
    for number in 0..30 {
        drop(begin(&node, &format!("/slow/{number}")));
        sleep(Duration::from_secs(1));
    }
    assert_eq!(most.load(SeqCst), 2);
    sleep(Duration::from_secs(20));
    assert_eq!(get(&node, "/afterwards").status, 200);
}

#[test]
fn at_the_limit_a_stale_page_goes_out_without_a_wait_and_is_renewed_later() {
    let _world = virtual_time();
    let (release, released) = Step::pair();
    let origin = Origin::start(move |seen, wire| {
        if seen.path.starts_with("/slow") {
            released.wait_for(1);
        }
        let lifetime = ["max-age=1", "max-age=600"][released.get()];
        let headers = format!("cache-control: {lifetime}, stale-if-error=600");
        wire.respond(200, &headers, released.get().to_string());
    });
    let nodes = network_with(&limited(&origin, 1));
    for node in &nodes {
        get(node, "/page");
    }
    sleep(Duration::from_secs(3));

    // A `HEAD` is not passed to a home, so each node uses its own slot.
    let before = origin.count();
    let _visitors = Vec::from_iter(nodes.iter().map(|node| {
        let mut socket = TcpStream::connect(node.server.authority()).unwrap();
        write!(socket, "HEAD /slow HTTP/1.1\r\nhost: {NAME}\r\n\r\n").unwrap();
        socket
    }));
    eventually("all slots are taken", || origin.count() == before + 3);
    for node in &nodes {
        let mut socket = begin(node, "/page");
        // A slow fetch would be covered only after 3 s of virtual time.
        let patience = Duration::from_secs(1);
        socket.set_read_timeout(Some(patience)).unwrap();
        let mut head = [0; 12];
        std::io::Read::read_exact(&mut socket, &mut head).unwrap();
        assert_eq!(&head, b"HTTP/1.1 200");
    }
    assert_eq!(origin.count(), before + 3);

    release.raise();
    eventually("the page is fetched without a visitor", || {
        origin.count() == before + 4
    });
}

#[test]
fn a_limit_of_nothing_is_refused_with_its_line() {
    let _world = virtual_time();
    let (origin, _) = Origin::with_versions();
    let answer = Node::alone().put_site("www", &limited(&origin, 0));
    assert_eq!(answer.status, 400);
    assert!(answer.text().contains("line 1: max_requests"));
}
