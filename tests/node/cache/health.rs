//! Tests the health of origins, their backups, and which requests go through a home.

use std::time::Duration;

use gossip_cdn_cluster::{Node, alive, eventually, send};
use gossip_cdn_world::net::TcpListener;
use gossip_cdn_world::thread;
use gossip_cdn_world::time::Instant;

use super::origin::{FRESH, NAME, Origin, Step, get, how, network_with, node_with};
use crate::sites::folder::admin;
use crate::virtual_time;

fn with_backup(first: &str, backup: &Origin) -> String {
    backup
        .site()
        .replace("urls = [", &format!("urls = ['{first}', "))
}

fn down(node: &Node) -> usize {
    node.status()["cache"]["origins"]["www/app"]["down"]
        .as_array()
        .unwrap()
        .len()
}

#[test]
fn a_backup_gets_the_reads_and_the_writes_while_the_first_server_refuses_connections() {
    let _world = virtual_time();
    let backup = Origin::start(|seen, wire| wire.respond(200, "", &seen.body));
    let node = node_with(&with_backup("http://127.0.0.1:9", &backup));
    assert_eq!(
        send("POST", &node.url("/"), &[("host", NAME)], Some(b"form")).text(),
        "form"
    );
    assert_eq!((get(&node, "/").status, down(&node)), (200, 1));
    assert!(
        admin(&node, &["doctor"])
            .expect(0)
            .text()
            .contains("a backup gets the requests")
    );
    backup.fail();
    assert_eq!(get(&node, "/").status, 502);
    eventually("both are down", || down(&node) == 2);
    assert!(
        admin(&node, &["doctor"])
            .expect(1)
            .text()
            .contains("only what is cached")
    );
}

#[test]
fn a_read_moves_on_from_a_server_that_hangs_and_a_write_is_not_repeated() {
    let _world = virtual_time();
    let hanging = TcpListener::bind("127.0.0.1:0").unwrap();
    let backup = Origin::start(|_, wire| wire.respond(200, "", "backup"));
    let node = node_with(&format!(
        "origins.app.timeout = '12s'\n{}",
        with_backup(
            &format!("http://{}", hanging.local_addr().unwrap()),
            &backup
        )
    ));
    thread::scope(|scope| {
        scope.spawn(|| {
            assert_eq!(
                send("POST", &node.url("/"), &[("host", NAME)], Some(b"form")).status,
                504
            )
        });
        assert_eq!(
            (get(&node, "/").text().as_str(), down(&node)),
            ("backup", 1)
        );
    });
    assert_eq!(backup.count(), 1);
}

#[test]
fn a_slow_url_and_an_error_do_not_mark_a_server_down() {
    let _world = virtual_time();
    let (release, released) = Step::pair();
    let origin = Origin::start(move |seen, wire| {
        released.wait_for(usize::from(seen.path == "/slow"));
        wire.respond(500, "", "first");
    });
    let backup = Origin::start(|_, wire| wire.respond(200, "", "backup"));
    let node = node_with(&with_backup(&origin.url, &backup));
    assert_eq!(get(&node, "/error").status, 500);
    thread::scope(|scope| {
        scope.spawn(|| assert_eq!(get(&node, "/slow").text(), "first"));
        eventually("the node has probed twice", || origin.probes() >= 2);
        release.raise();
    });
    assert_eq!((down(&node), backup.count()), (0, 0));
}

#[test]
fn every_node_says_that_a_response_is_stale_during_an_outage() {
    let _world = virtual_time();
    let origin =
        Origin::start(|_, wire| wire.respond(200, "cache-control: max-age=1|etag: \"1\"", "page"));
    let nodes = origin.network();
    let paths = Vec::from_iter((0..6).map(|number| format!("/{number}.css")));
    for (path, node) in paths
        .iter()
        .flat_map(|path| nodes.iter().map(move |node| (path, node)))
    {
        get(node, path);
    }
    origin.fail();
    thread::sleep(Duration::from_secs(1));
    for (path, node) in paths
        .iter()
        .flat_map(|path| nodes.iter().map(move |node| (path, node)))
    {
        let answer = get(node, path);
        assert_eq!(
            (answer.text().as_str(), how(&answer)),
            ("page", "fwd=stale; detail=stale-if-error")
        );
    }
}

/// Returns a page, how the cache has answered, and after how many whole seconds.
fn timed_get(node: &Node, path: &str) -> (String, String, u64) {
    let start = Instant::now();
    let answer = get(node, path);
    let seconds = start.elapsed().as_secs();
    (answer.text(), how(&answer).to_owned(), seconds)
}

/// Starts an origin that sends its first page at once, and every later one after 20 s.
fn origin_that_hangs(headers: &'static str) -> Origin {
    let pages = Step::default();
    Origin::start(move |_, wire| {
        pages.raise();
        if pages.get() == 1 {
            wire.respond(200, headers, "old");
        } else {
            thread::sleep(Duration::from_secs(20));
            wire.respond(200, FRESH, "new");
        }
    })
}

#[test]
fn a_stale_page_goes_out_while_its_fetch_hangs_and_that_fetch_renews_it() {
    let _world = virtual_time();
    let origin = origin_that_hangs("cache-control: max-age=2");
    let nodes = origin.network();
    for node in &nodes {
        get(node, "/a.css");
    }
    thread::sleep(Duration::from_secs(2));

    let stale = |seconds| {
        let status = "fwd=stale; detail=stale-if-error";
        ("old".to_owned(), status.to_owned(), seconds)
    };
    assert_eq!(timed_get(&nodes[0], "/a.css"), stale(3));
    for node in &nodes {
        assert_eq!(timed_get(node, "/a.css"), stale(0));
        assert_eq!(down(node), 0);
    }
    thread::sleep(Duration::from_secs(20));
    for node in &nodes {
        assert_eq!(get(node, "/a.css").text(), "new");
    }
    assert_eq!(origin.count(), 2);
}

#[test]
fn a_visitor_waits_for_a_slow_fetch_if_the_page_must_not_be_stale() {
    let _world = virtual_time();
    for headers in [
        "cache-control: max-age=1, must-revalidate",
        "cache-control: max-age=1, stale-if-error=0",
    ] {
        let origin = origin_that_hangs(headers);
        let node = node_with(&origin.site());
        get(&node, "/page");
        thread::sleep(Duration::from_secs(2));
        let (page, _, seconds) = timed_get(&node, "/page");
        assert_eq!((page.as_str(), seconds), ("new", 20), "{headers}");
    }
}

fn origin_requests(node: &Node) -> u64 {
    node.status()["cache"]["origins"]["www/app"]["origin_requests"]
        .as_u64()
        .unwrap()
}

#[test]
fn pages_that_cannot_be_shared_go_straight_to_the_origin_after_the_first() {
    let _world = virtual_time();
    let origin = Origin::start(|seen, wire| {
        wire.respond(
            200,
            if seen.path.ends_with("etag") {
                "etag: \"1\""
            } else {
                ""
            },
            "page",
        )
    });
    let nodes = origin.network();
    for number in 0..40 {
        get(
            &nodes[0],
            &format!(
                "/{number}/{}",
                if number % 2 == 0 { "plain" } else { "etag" }
            ),
        );
    }
    assert!(origin_requests(&nodes[1]) + origin_requests(&nodes[2]) <= 1);
}

#[test]
fn only_the_nodes_of_the_shield_zone_fetch_what_is_shared() {
    let _world = virtual_time();
    let origin = Origin::start(|_, wire| wire.respond(200, FRESH, "page"));
    let far = Node::locked_with(&["--zone", "far"]);
    let near = far.add_member(&["--zone", "near"]);
    eventually("each knows the other's zone", || {
        alive(&near) == 2 && far.read("/-/members").text().contains("near")
    });
    far.apply_site(
        "www",
        &format!("origins.app.shield = 'near'\n{}", origin.site()),
    );
    for (number, node) in (0..12).zip([&far, &near].into_iter().cycle()) {
        assert_eq!(get(node, &format!("/{number}")).text(), "page");
    }
    assert_eq!([&far, &near].map(origin_requests), [0, 12]);

    let warns = || {
        admin(&far, &["doctor"])
            .text()
            .contains("the shield of www/app has no effect")
    };
    assert!(!warns());
    far.apply_site(
        "www",
        &format!("origins.app.shield = 'nowhere'\n{}", origin.site()),
    );
    assert!(warns());
}

#[test]
fn a_request_on_which_the_origin_closes_its_connection_reaches_it_at_most_twice() {
    let _world = virtual_time();
    let origin = Origin::start(|_, _| {});
    let nodes = network_with(&origin.site());
    for (number, node) in (1..=6).zip(nodes.iter().cycle()) {
        assert_eq!(get(node, &format!("/{number}.css")).status, 502);
        assert_eq!(origin.count(), 2 * number);
    }
}
