//! Tests `PURGE`, as applications send it to Varnish.

use std::io::Write as _;

use gossip_cdn_cluster::{Node, Start, eventually, send_raw};
use gossip_cdn_world::net::TcpStream;

use super::origin::{NAME, Origin, get, network_with, node_with};
use crate::commands::cli::run;
use crate::virtual_time;

/// Returns the file of a site in front of `origin`, with these entries in `purge_from`.
fn purged_by(origin: &Origin, addresses: &str) -> String {
    format!(
        "purge_from = [{addresses}]\nredirect_from = ['example.org']\n{}",
        origin.site()
    )
}

/// Sends a request with these header lines, and returns its status and the whole response.
fn ask(authority: &str, method_and_target: &str, lines: &str) -> (u16, String) {
    let request = format!("{method_and_target} HTTP/1.1\r\n{lines}\r\nconnection: close\r\n\r\n");
    let answer = send_raw(authority, request.as_bytes());
    (answer.split(' ').nth(1).unwrap().parse().unwrap(), answer)
}

#[test]
fn the_forms_of_applications_reach_all_nodes_and_leave_other_pages() {
    let _world = virtual_time();
    let (origin, version) = Origin::with_versions();
    let rule = "ignore_query = ['utm_*']\n[[rules]]\npath = '/a/*'\nrate = '1000/s'\n";
    let nodes = network_with(&(purged_by(&origin, "'127.0.0.0/8'") + rule));
    let pages = ["/a/1", "/a/1?b=2", "/c"];
    let host = format!("host: {NAME}");
    let regex = format!("{host}\r\nX-Purge-Method: regex");
    let absolute = format!("http://{NAME}:8080/a/1?b=2");
    for (target, lines, purged) in [
        ("/a/1", host.as_str(), [true, false, false]),
        (&absolute, "host: 127.0.0.1", [false, true, false]),
        (
            "/c?utm_x=1",
            "Host: WWW.Example.org.:443",
            [false, false, true],
        ),
        ("/c", "host: example.org", [false, false, true]),
        ("/a/.*", &regex, [true, true, false]),
        ("/.*", &host, [true, true, true]),
    ] {
        for node in &nodes {
            for page in pages {
                get(node, page);
            }
        }
        version.raise();
        let (status, answer) = ask(
            nodes[1].server.authority(),
            &format!("PURGE {target}"),
            lines,
        );
        assert!(
            status == 200 && answer.contains(r#""confirmed":3"#),
            "{answer}"
        );
        for node in &nodes {
            let is_new = |page| get(node, page).text() == version.get().to_string();
            assert_eq!(pages.map(is_new), purged, "{target}");
        }
    }
    assert!(origin.seen().iter().all(|seen| seen.method == "GET"));
    eventually("the audit trail has the purges", || {
        nodes[1].read("/-/audit").text().contains("PURGE /a/1")
    });
}

#[test]
fn pipelined_purges_count_even_if_their_sender_does_not_wait() {
    let _world = virtual_time();
    let (origin, version) = Origin::with_versions();
    let node = node_with(&purged_by(&origin, "'127.0.0.1'"));
    let pages = ["/1", "/2", "/3"];
    for page in pages {
        get(&node, page);
    }
    version.raise();
    let [first, second, third] =
        pages.map(|page| format!("PURGE http://{NAME}{page} HTTP/1.1\r\nhost: {NAME}\r\n\r\n"));
    let answers = send_raw(node.server.authority(), (first + &second).as_bytes());
    assert_eq!(answers.matches("HTTP/1.1 200").count(), 2);
    let mut socket = TcpStream::connect(node.server.authority()).unwrap();
    socket.write_all(third.as_bytes()).unwrap();
    drop(socket);
    eventually("all pages are new", || {
        pages.iter().all(|page| get(&node, page).text() == "1")
    });
}

#[test]
fn neither_a_stranger_nor_an_unknown_form_removes_anything_or_reaches_the_origin() {
    let _world = virtual_time();
    let (origin, version) = Origin::with_versions();
    let direct = Node::locked();
    let proxied = Node::locked_with(&["--trusted-proxy", "127.0.0.1"]);
    for node in [&direct, &proxied] {
        node.apply_site("www", &origin.site());
        get(node, "/page");
    }
    version.raise();

    let application = "'192.0.2.1'";
    let both = "'192.0.2.1', '127.0.0.1'";
    for (node, named, method, header, status) in [
        (&direct, "", "PURGE", "accept: */*", 403),
        (&direct, application, "PURGE", "accept: */*", 403),
        (&direct, application, "purge", "accept: */*", 403),
        (&direct, application, "BAN", "accept: */*", 403),
        (
            &direct,
            application,
            "PURGE",
            "x-forwarded-for: 192.0.2.1",
            403,
        ),
        (
            &direct,
            application,
            "PURGE",
            "forwarded: for=192.0.2.1",
            403,
        ),
        // A proxy that nobody has declared.
        (&direct, both, "PURGE", "x-forwarded-for: 203.0.113.9", 403),
        (&direct, both, "BAN", "accept: */*", 400),
        (&direct, both, "PURGE", "x-cache-tags: all", 400),
        (&proxied, both, "PURGE", "accept: */*", 403),
        (&proxied, both, "PURGE", "x-forwarded-for: 203.0.113.9", 403),
        (&proxied, both, "PURGE", "x-forwarded-for: 127.0.0.1", 403),
        (&proxied, both, "PURGE", "x-forwarded-for: unknown", 403),
        (
            &proxied,
            both,
            "PURGE",
            "x-forwarded-for: 192.0.2.1, 203.0.113.9",
            403,
        ),
        (
            &proxied,
            both,
            "PURGE",
            "forwarded: for=192.0.2.1\r\nx-forwarded-for: 203.0.113.9",
            403,
        ),
    ] {
        node.apply_site("www", &purged_by(&origin, named));
        let lines = format!("host: {NAME}\r\n{header}");
        let (found, answer) = ask(node.server.authority(), &format!("{method} /page"), &lines);
        assert_eq!(found, status, "{named} {header}: {answer}");
        assert!(answer.contains("Nothing was purged"), "{answer}");
        assert_eq!(get(node, "/page").text(), "0", "{named} {header}");
    }
    assert_eq!(origin.count(), 2);

    let lines = format!("host: {NAME}\r\nx-forwarded-for: 192.0.2.1");
    assert_eq!(
        ask(proxied.server.authority(), "PURGE /page", &lines).0,
        200
    );
    assert_eq!(get(&proxied, "/page").text(), "1");
}

#[test]
fn an_open_node_that_others_can_reach_lets_nobody_name_addresses() {
    let _world = virtual_time();
    let mut node = Node::start_with(Start {
        listen: "0.0.0.0:0".into(),
        flags: ["--no-bootstrap", "--open", "--advertise=http://127.0.0.1:1"]
            .map(Into::into)
            .into(),
        ..Start::default()
    });
    node.server.url = node.server.url.replace("0.0.0.0", "127.0.0.1");
    let answer = node.put_site("www", "domains = ['a.test']\npurge_from = ['0.0.0.0/0']");
    assert!(answer.problem(409).contains("open node"));
}

#[test]
fn the_command_refuses_a_name_that_only_redirects_and_names_the_domain() {
    let _world = virtual_time();
    let (origin, _) = Origin::with_versions();
    let node = node_with(&purged_by(&origin, "'127.0.0.0/8'"));
    let refused = run(&node.url(""), &["purge", "https://example.org/p/1"]).expect(1);
    let advice = format!("only redirects to {NAME}");
    assert!(refused.said.contains(&advice), "{}", refused.said);
    run(&node.url(""), &["purge", &format!("https://{NAME}/p/1")]).expect(0);
}
