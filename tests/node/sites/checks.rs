//! Tests what the commands say about the names, the certificates and the origins of sites.
//!
//! In virtual time, the names under `.test` resolve to 127.0.0.1, and no others resolve.

use std::time::Duration;

use gossip_cdn_cluster::{Node, ROOT, Start, eventually, site_in_front_of};
use gossip_cdn_world::net::TcpListener;
use gossip_cdn_world::thread;
use gossip_cdn_world::time::wall_time;
use serde_json::Value;

use super::folder::{Folder, admin};
use crate::cache::origin::{Origin, Seen, Wire};
use crate::virtual_time;

/// Starts an open node with further flags.
fn node_with(flags: &[&str]) -> Node {
    node_at("127.0.0.1:0", flags)
}

/// Starts an open node that listens at `address`.
fn node_at(address: &str, flags: &[&str]) -> Node {
    let flags = ["--no-bootstrap"].iter().chain(flags);
    Node::start_with(Start {
        listen: address.to_owned(),
        flags: flags.map(|flag| (*flag).to_owned()).collect(),
        ..Start::default()
    })
}

fn checks(node: &Node, query: &str) -> Value {
    node.ask_with(ROOT, "GET", &format!("/-/names{query}"), &[], None)
        .json()
}

/// Asserts that `text` has each of the `parts`, however its columns are aligned.
fn assert_says(text: &str, parts: &[&str]) {
    let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
    for part in parts {
        assert!(words.contains(part), "{part:?} is not in:\n{text}");
    }
}

/// Answers every request at `address` with this status and body.
fn serve_at(address: &str, status: u16, body: String) {
    let listener = TcpListener::bind(address).unwrap();
    thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            Seen::read(&mut stream).ok();
            Wire(stream).respond(status, "", &body);
        }
    });
}

#[test]
fn mistyped_names_are_warnings_with_their_remedies_in_every_command() {
    let _world = virtual_time();
    let node = node_with(&["--public-address", "203.0.113.7"]);
    let name_problem = [
        "warning dns typo.example.org does not resolve",
        "typo.example.org. A 203.0.113.7",
    ];
    let other_problems = [
        "warning dns example.org does not resolve",
        "warning origins http://orign.example.org of blog/app has a name that does not resolve",
    ];
    let create = "site create blog --domain typo.example.org --redirect-from example.org \
                  --origin http://orign.example.org";
    let created = admin(&node, &Vec::from_iter(create.split(' '))).expect(0);
    assert_eq!(created.lines().len(), 1, "the output is only the link");

    let shown = admin(&node, &["site", "show", "blog"]).expect(0);
    let folder = Folder::with(&[("blog.toml", shown.text())]);
    let file = format!("{}/blog.toml", folder.path());
    let applied = admin(&node, &["site", "apply", "blog", &file]).expect(0);
    let doctor = admin(&node, &["doctor"]).expect(0);
    for text in [&created.said, &shown.said, &applied.said, doctor.text()] {
        assert_says(text, &name_problem);
        assert_says(text, &other_problems);
    }
    assert!(!doctor.text().contains("known to be down"));

    admin(&node, &["site", "rm", "blog"]).expect(0);
    let publish = ["publish", folder.path(), "docs"];
    let with_domain = [&publish[..], &["--domain", "typo.example.org"]].concat();
    assert_says(&admin(&node, &with_domain).expect(0).said, &name_problem);
    assert_says(&admin(&node, &publish).expect(0).said, &name_problem);
    let preview = ["--preview", "pr-7", "--domain", "*.pre.example.org"];
    assert_says(
        &admin(&node, &[&publish[..], &preview].concat()).said,
        &[
            "pr-7.pre.example.org does not resolve",
            "*.pre.example.org. A 203.0.113.7",
        ],
    );
}

#[test]
fn a_site_that_works_gets_no_warning() {
    let _world = virtual_time();
    let origin = Origin::start(|_, wire| wire.respond(200, "", "page"));
    let node = node_with(&[]);
    let site = site_in_front_of("www.shop.test", &origin.url)
        .replace("'www", "'shop.localhost', '*.shop.test', 'www");
    node.apply_site("shop", &site);

    let said = admin(&node, &["site", "show", "shop"]).expect(0).said;
    assert_says(
        &said,
        &[
            "fine dns shop.localhost needs no DNS record",
            "fine dns *.shop.test leads to the nodes, at 127.0.0.1",
            "off https www.shop.test has no certificate",
            "of shop/app answers `HEAD /` with 200",
        ],
    );
    assert!(!said.contains("warning"), "{said}");
    assert_says(
        admin(&node, &["doctor"]).expect(0).text(),
        &["fine sites no problem with 3 host names and 1 origin server"],
    );
}

#[test]
fn an_address_that_no_node_has_is_judged_by_who_answers_there() {
    let dns_with = |server: &dyn Fn(&Node) -> Option<(u16, String)>| {
        let _world = virtual_time();
        let node = node_at("127.0.0.2:0", &[]);
        node.apply_site("shop", "domains = ['shop.test']");
        if let Some((status, body)) = server(&node) {
            serve_at("127.0.0.1:80", status, body);
        }
        let dns = &checks(&node, "")["names"][0]["dns"];
        format!("{} {}", dns["state"], dns["detail"]).replace('"', "")
    };
    let proxy = |node: &Node| {
        let answer = node.get_with("/readyz?id", &[("host", "shop.test")]);
        Some((answer.status, answer.text()))
    };
    assert_eq!(
        dns_with(&proxy),
        "fine leads to the nodes, through 127.0.0.1"
    );
    assert_eq!(
        dns_with(&|_| Some((200, "For sale".into()))),
        "warning leads to another server, at 127.0.0.1"
    );
    assert_eq!(
        dns_with(&|_| None),
        "warning resolves to 127.0.0.1, where no node answers"
    );
    assert!(dns_with(&|_| Some((401, "Sign in".into()))).starts_with("unknown"));
}

#[test]
fn each_server_of_an_origin_has_its_own_cause_and_is_not_marked_down() {
    let _world = virtual_time();
    let node = node_with(&[]);
    let _hanging = TcpListener::bind("127.0.0.1:8001").unwrap();
    serve_at("127.0.0.1:8002", 502, String::new());
    serve_at("127.0.0.1:8003", 401, String::new());
    let plain = TcpListener::bind("127.0.0.1:8004").unwrap();
    thread::spawn(move || {
        for stream in plain.incoming().map_while(Result::ok) {
            let mut wire = Wire(stream);
            wire.respond(400, "", "This is not TLS.");
            thread::sleep(Duration::from_secs(1));
        }
    });
    let servers = [
        ("http://127.0.0.1:9", "warning refuses the connection"),
        ("http://127.0.0.1:8001", "warning does not answer in time"),
        ("http://127.0.0.1:8002", "warning answers `HEAD /` with 502"),
        ("http://127.0.0.1:8003", "fine answers `HEAD /` with 401"),
        ("https://127.0.0.1:8004", "warning fails in TLS"),
    ];
    let urls = servers.map(|(url, _)| url).join("', '");
    node.apply_site("shop", &site_in_front_of("shop.test", &urls));
    node.apply_site("loop", &site_in_front_of("loop.test", &node.server.url));

    let found = checks(&node, "?site=shop");
    for (index, (url, expected)) in servers.into_iter().enumerate() {
        let response = &found["origins"][index]["response"];
        let said = format!("{} {}", response["state"], response["detail"]).replace('"', "");
        assert!(said.starts_with(expected), "{url}: {said}");
    }
    let down = &node.status()["cache"]["origins"]["shop/app"]["down"];
    assert_eq!(down.as_array().unwrap().len(), 0);
    assert_eq!(
        checks(&node, "?site=loop")["origins"][0]["response"]["detail"],
        "leads back to the nodes"
    );
}

#[test]
fn many_silent_servers_end_at_the_deadline_and_the_rest_is_called_unknown() {
    let _world = virtual_time();
    let node = node_with(&[]);
    let _hanging = TcpListener::bind("127.0.0.1:8001").unwrap();
    let origins: String = (0..150)
        .map(|number| format!("origins.o{number}.urls = ['http://127.0.0.1:8001']\n"))
        .collect();
    node.apply_site("shop", &origins);

    let found = checks(&node, "");
    let count = |state: &str| {
        let origins = found["origins"].as_array().unwrap().iter();
        origins
            .filter(|origin| origin["response"]["state"] == state)
            .count()
    };
    assert_eq!((count("warning"), count("unknown")), (96, 54));
}

#[test]
fn doctor_names_each_name_that_a_certificate_file_lacks_or_will_lack() {
    let _world = virtual_time();
    let key = rcgen::KeyPair::generate().unwrap();
    let names = ["www.shop.test", "*.pre.shop.test"].map(String::from);
    let mut parameters = rcgen::CertificateParams::new(names).unwrap();
    parameters.not_before = (wall_time() - Duration::from_hours(80 * 24)).into();
    parameters.not_after = (wall_time() + Duration::from_hours(10 * 24)).into();
    let certificate = parameters.self_signed(&key).unwrap().pem();
    let folder = Folder::with(&[("cert", &certificate), ("key", &key.serialize_pem())]);
    let [certificate, key] = ["cert", "key"].map(|name| format!("{}/{name}", folder.path()));
    let node = node_with(&["--tls-cert", &certificate, "--tls-key", &key]);
    node.apply_site(
        "shop",
        "domains = ['www.shop.test', '*.pre.shop.test']\nredirect_from = ['shop.test']",
    );
    assert_says(
        admin(&node, &["doctor"]).expect(0).text(),
        &[
            "warning https www.shop.test has a certificate that expires soon, on 2100-01-11",
            "warning https *.pre.shop.test has a certificate that expires soon",
            "warning https shop.test is not covered by the certificate of --tls-cert",
        ],
    );
}

#[test]
fn doctor_names_a_missing_certificate_with_the_error_of_its_order() {
    let _world = virtual_time();
    let node = node_with(&["--acme", "--acme-directory", "https://ca.example.org/"]);
    let create = ["site", "create", "shop", "--domain", "shop.test"];
    assert_says(
        &admin(&node, &create).expect(0).said,
        &["https shop.test has no certificate yet"],
    );
    eventually("doctor has the error of the order", || {
        let report = admin(&node, &["doctor"]);
        report.text().contains("shop.test has no certificate yet: ")
    });
}

#[test]
fn a_node_whose_sites_anybody_can_change_calls_nobody_and_shows_no_address() {
    let _world = virtual_time();
    let node = node_at(
        "0.0.0.0:7701",
        &["--open=local", "--advertise=http://127.0.0.2:7701"],
    );
    node.apply_site("shop", "domains = ['intranet.test']");
    let dns = &checks(&node, "")["names"][0]["dns"];
    assert_eq!(dns["state"], "unknown", "a call would have found the node");
    assert!(!dns.to_string().contains("127.0.0.1"), "{dns}");
}
