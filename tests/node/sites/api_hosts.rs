//! Tests the host names of the API as a setting of the network.

use gossip_cdn_cluster::{Answer, Node, ROOT, eventually};
use serde_json::json;

use super::buckets::apply;
use super::folder::{Folder, NAME, admin};
use crate::access::shared_links::share;
use crate::virtual_time;

const API: &str = "s3.example.org";

fn download(node: &Node, key: &str, host: &str) -> Answer {
    node.ask_with(key, "GET", "/app/a?x-id=GetObject", &[("host", host)], None)
}

#[test]
fn the_first_site_is_refused_until_a_name_that_is_used_at_another_node_is_declared() {
    let _world = virtual_time();
    let node = Node::locked();
    let other = node.add_member(&[]);
    node.write("/app/a", b"a");
    let key = node.issue(&["read:app"]);
    eventually("the application works", || {
        download(&other, &key, "S3.example.org.:7701").text() == "a"
    });
    eventually("its name is saved", || {
        node.read("/-/hosts").json()["used"][API].is_string()
    });

    let create = [
        "site",
        "create",
        "wiki",
        "--domain",
        NAME,
        "--origin",
        "http://127.0.0.1:9",
    ];
    let remedy = format!("gossip-cdn host add {API}");
    assert!(admin(&node, &create).expect(4).said.contains(&remedy));
    assert!(
        Folder::with(&[("index.html", "live")])
            .publish(&node, &[])
            .expect(4)
            .said
            .contains(&remedy)
    );
    assert!(
        apply(&node, "", &json!({"sites": {"wiki": {"domains": [NAME]}}}))
            .problem(400)
            .contains(&remedy)
    );
    assert_eq!(
        [
            node.read("/-/buckets/wiki").status,
            node.read("/-/buckets/site").status
        ],
        [404; 2]
    );

    admin(&node, &["host", "add", API]).expect(0);
    admin(&node, &create).expect(0);
    for node in [&node, &other] {
        assert_eq!(download(node, &key, API).text(), "a");
        assert_eq!(
            node.ask_with(&key, "GET", "/a", &[("host", &format!("app.{API}"))], None)
                .text(),
            "a"
        );
    }
    admin(&node, &["host", "rm", API]).expect(0);
    assert_eq!(download(&other, &key, API).status, 421);
}

#[test]
fn used_and_declared_names_outlast_a_restart() {
    let _world = virtual_time();
    let mut node = Node::locked();
    node.write("/app/a", b"a");
    assert_eq!(
        node.ask_with(
            ROOT,
            "GET",
            "/metrics",
            &[("host", "node.example.org")],
            None
        )
        .status,
        200
    );
    admin(&node, &["host", "add", API]).expect(0);
    node.server.kill();
    node.restart();
    assert!(
        admin(&node, &["host", "ls"])
            .expect(0)
            .text()
            .contains("used with the key root")
    );
    assert!(
        admin(&node, &["host", "add", "example.org"])
            .expect(4)
            .said
            .contains("node.example.org")
    );
    admin(&node, &["host", "rm", "node.example.org"]).expect(0);
    assert_eq!(download(&node.serving(NAME, "www"), ROOT, API).text(), "a");
}

#[test]
fn a_client_without_a_valid_key_cannot_hold_up_a_site() {
    let _world = virtual_time();
    let node = Node::locked();
    node.write("/app/a", b"a");
    assert_eq!(
        [
            download(&node, "", API).status,
            download(&node, "root:wrong", API).status
        ],
        [403; 2]
    );
    assert_eq!(
        node.get_with(&share(&node, ROOT, "bucket=app&key=a"), &[("host", API)])
            .text(),
        "a"
    );
    node.apply_site("www", &format!("domains = ['{NAME}']"));
}

#[test]
fn a_site_does_not_cut_off_the_client_that_creates_it() {
    let _world = virtual_time();
    let refusal = Node::locked().ask_with(
        ROOT,
        "PATCH",
        &format!("/-/sites/www?domain={NAME}"),
        &[("host", API)],
        Some(b""),
    );
    assert!(refusal.problem(409).contains(API));
}

#[test]
fn the_api_and_the_sites_do_not_take_each_others_names() {
    let _world = virtual_time();
    let node = Node::locked();
    node.apply_site(
        "www",
        "domains = ['www.example.net', '*.try.example.net']\nredirect_from = ['example.com']",
    );
    for name in [
        "WWW.example.net.",
        "example.net",
        "try.example.net",
        "a.try.example.net",
        "example.com",
    ] {
        assert!(
            admin(&node, &["host", "add", API, name])
                .expect(4)
                .said
                .contains("The site www has"),
            "{name}"
        );
    }
    for name in [
        "*.example.org",
        "s3.example.org:7701",
        "http://s3.example.org",
        "",
    ] {
        assert!(
            admin(&node, &["host", "add", name])
                .said
                .contains("not a host name"),
            "{name}"
        );
    }
    assert_eq!(node.read("/-/hosts").json()["declared"], json!([]));
    admin(&node, &["host", "add", API]).expect(0);
    for name in [
        API,
        "*.example.org",
        "*.s3.example.org",
        "app.s3.example.org",
        "*.a.s3.example.org",
    ] {
        assert!(
            node.put_site("other", &format!("domains = ['{name}']"))
                .problem(409)
                .contains("own API"),
            "{name}"
        );
    }
}

#[test]
fn a_setup_file_declares_names_together_with_its_sites() {
    let _world = virtual_time();
    let node = Node::locked();
    node.write("/app/a", b"a");
    download(&node, ROOT, API);
    let with_site = |domain: &str| json!({"hosts": [API], "sites": {"www": {"domains": [domain]}}});
    assert!(
        apply(&node, "", &with_site(API))
            .problem(400)
            .contains("own API")
    );
    assert_eq!(
        apply(&node, "", &with_site(NAME)).json()["changes"][0],
        format!("+ host {API}")
    );
    assert_eq!(
        apply(&node, "?prune=true", &with_site(NAME)).json()["changes"],
        json!([])
    );
    assert!(
        admin(&node, &["export"])
            .expect(0)
            .text()
            .starts_with(&format!("hosts = [{API:?}]"))
    );

    assert_eq!(
        apply(&node, "?prune=true", &json!({})).json()["changes"],
        json!(["- site www"])
    );
    assert_eq!(download(&node, ROOT, API).text(), "a");
    assert_eq!(
        apply(&node, "?prune=true", &json!({"hosts": []})).json()["changes"],
        json!([format!("- host {API}")])
    );
}
