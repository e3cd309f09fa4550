//! Tests the views for operators, and the API reference.

use gossip_cdn_cluster::{Node, ROOT, site_in_front_of};
use serde_json::json;

use crate::access::{rules, violations};
use crate::browser::{Browser, Glass};
use crate::keys::sign_in;

const ENTER: &str = "\u{e007}";
const DOMAIN: &str = "/-/dns/domains/cdn.test";

/// Opens a view of a locked node with `key`.
fn open_with(node: &Node, key: &str, view: &str, glass: Glass) -> Browser {
    let browser = Browser::through(glass);
    browser.go(&node.url(view));
    let (id, secret) = key.split_once(':').unwrap();
    sign_in(&browser, id, secret);
    browser.says(".account", "Sign out");
    browser
}

fn add_domain(node: &Node, record: &str) {
    let change = json!({ "name_servers": ["ns1.example.test"], "records": [record] }).to_string();
    let headers = [("content-type", "application/json")];
    let answer = node.ask_with(ROOT, "PATCH", DOMAIN, &headers, Some(change.as_bytes()));
    assert_eq!(answer.status, 200, "{}", answer.text());
}

fn set_zone_file(browser: &Browser, text: &str) {
    browser.says("dialog", "Zone file");
    let script = "document.querySelector('dialog textarea').value = arguments[0]";
    browser.js(script, vec![json!(text)]);
}

fn assert_accessible(browser: &Browser) {
    let address = browser.address();
    assert_eq!(violations(browser, &rules()), [""; 0], "{address}");
    let overflow = "const root = document.documentElement; return root.scrollWidth - \
                    root.clientWidth";
    assert_eq!(browser.js(overflow, vec![]), 0, "{address}");
}

#[test]
fn network_leads_to_the_views_for_operators_and_none_breaks_a_rule_of_access() {
    let node = Node::locked();
    let site = site_in_front_of("shop.localhost", "http://127.0.0.1:9");
    node.apply_site("shop", &site);
    add_domain(&node, "@ MX 10 mail.example.test.");
    let route = "/-/backup/last?time=2020-06-15T12:00:00Z";
    assert_eq!(node.as_admin("PUT", route).status, 204);

    for is_phone in [false, true] {
        let glass = Glass {
            phone: is_phone,
            dark: is_phone,
            plain: false,
        };
        let browser = open_with(&node, ROOT, "/#/network", glass);
        for (view, place, text) in [
            ("Doctor", ".checks li:first-child", "Warning"),
            ("DNS", "main", "No node runs a name server"),
            ("Certificates", ".checks", "shop.localhost"),
            ("Backups", "main .warning", "overdue"),
        ] {
            browser.press(view);
            browser.says(place, text);
            assert_accessible(&browser);
        }
        browser.press("Doctor");
        browser.says(".checks .warning", "Run gossip-cdn backup");
    }
}

#[test]
fn a_zone_file_with_an_error_is_refused_at_its_line_and_no_edit_overwrites_another() {
    let node = Node::locked();
    let stored = || node.read(DOMAIN).text();
    let browser = open_with(&node, ROOT, "/#/dns", Glass::default());
    browser.press("Add a domain");
    browser.type_into("dialog label:nth-of-type(2) input", "ns1.example.test");
    set_zone_file(&browser, "old A 192.0.2.1\n");
    browser.answer("cdn.test");
    browser.says("pre", "192.0.2.1");

    let edit = "[aria-label='Edit: cdn.test']";
    browser.type_into(edit, ENTER);
    let before = stored();
    set_zone_file(&browser, "; a comment\n\nnew A 192.0.2\nwww A 192.0.2.3\n");
    browser.press("Save");
    browser.says("dialog .warning", "line 3");
    let selected = "const { value, selectionStart, selectionEnd } = document.activeElement; \
                    return value.slice(selectionStart, selectionEnd)";
    assert_eq!(browser.js(selected, vec![]), "new A 192.0.2");
    assert_eq!(stored(), before);
    assert_accessible(&browser);

    set_zone_file(&browser, "\n");
    browser.press("Save");
    browser.says("dialog .warning", "has no records");

    set_zone_file(&browser, "new A 192.0.2.2\n");
    browser.press("Save");
    browser.says("dialog .listed", "192.0.2.1");
    assert!(stored().contains("192.0.2.2") && !stored().contains("192.0.2.1"));
    browser.press("Close");
    browser.says("pre", "192.0.2.2");

    browser.type_into(edit, ENTER);
    browser.says("dialog", "Zone file");
    add_domain(&node, "other A 192.0.2.4");
    browser.press("Save");
    browser.says("dialog .warning", "Somebody has changed this domain");
    browser.press("Cancel");

    browser.press("Add a domain");
    browser.type_into("dialog label:nth-of-type(2) input", "ns1.example.test");
    set_zone_file(&browser, "third A 192.0.2.5\n");
    browser.answer("CDN.test.");
    browser.says("dialog .warning", "already serve cdn.test");
    assert!(stored().contains("192.0.2.4"));
}

#[test]
fn a_node_is_withheld_and_put_back() {
    let node = Node::locked();
    let left_out = || node.read("/-/dns").json()["nodes"][0]["left_out"].clone();
    let before = left_out();
    let browser = open_with(&node, ROOT, "/#/dns", Glass::default());
    browser.press("Withhold");
    browser.says(".records", "It is withheld.");
    browser.press("Put back");
    browser.says(".records button", "Withhold");
    assert_eq!(left_out(), before);
}

#[test]
fn a_key_without_the_right_is_told_which_it_needs() {
    let node = Node::locked();
    add_domain(&node, "www A 192.0.2.1");
    let browser = open_with(&node, &node.issue(&["read"]), "/#/dns", Glass::default());
    browser.says("pre", "192.0.2.1");
    browser.says("main", "sign in with a key that has the admin right");
    assert_eq!(browser.count("main [data-id] button"), 0);
    browser.press("Backups");
    browser.says("main", "No backup is recorded.");
    browser.press("Certificates");
    browser.says("main", "needs a key with the admin right");
    browser.press("Doctor");
    browser.says("h1", "Doctor");
    browser.says("main", "needs a key with the admin right");

    let key = node.issue(&["read:photos"]);
    let browser = open_with(&node, &key, "/#/backups", Glass::default());
    browser.says("main", "needs a key that may read all buckets");
}

#[test]
fn the_api_reference_has_every_route_and_needs_no_key() {
    let node = Node::locked();
    let document = node.get("/openapi.json").json();
    let paths = document["paths"].as_object().unwrap().values();
    let routes: usize = paths.map(|path| path.as_object().unwrap().len()).sum();
    let browser = Browser::through(Glass {
        phone: true,
        ..Glass::default()
    });
    browser.go(&node.url("/"));
    browser.says("h1", "Sign in");
    browser.press("API");
    browser.says(".reference", "GET /blobs");
    assert_eq!(browser.count(".reference summary"), routes as u64);

    browser.type_into(".reference input", "patch dns");
    let found = ".reference section > details:not([hidden])";
    assert_eq!(browser.count(found), 1);
    browser.type_into(&format!("{found} > summary"), ENTER);
    browser.press("DomainChange");
    browser.says(found, "The text of a zone file");
    assert_accessible(&browser);

    browser.js("history.back()", vec![]);
    browser.says("h1", "Sign in");
}

#[test]
fn a_policy_is_created_and_no_edit_overwrites_another() {
    let node = Node::locked();
    let browser = open_with(&node, ROOT, "/#/keys", Glass::default());
    browser.press("New policy");
    browser.answer("readers");
    browser.says("#policies", "readers");
    assert_eq!(browser.count("dialog[open]"), 0);

    browser.type_into("[aria-label='Edit readers']", ENTER);
    browser.says("dialog", "The policy");
    let other = browser.js(
        "return document.querySelector('dialog textarea').value",
        vec![],
    );
    let other = other.as_str().unwrap().replace("BUCKET", "other");
    let body = json!({ "document": other, "keep": false }).to_string();
    let headers = [("content-type", "application/json")];
    let answer = node.ask_with(
        ROOT,
        "PUT",
        "/-/policies/readers",
        &headers,
        Some(body.as_bytes()),
    );
    assert_eq!(answer.status, 204);
    browser.press("Save");
    browser.says("dialog .warning", "Somebody has changed this policy");
    assert_eq!(
        node.read("/-/identities").json()["policies"]["readers"],
        other
    );
}
