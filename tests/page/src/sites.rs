//! Tests the overview and the pages of sites: their traffic, and purging a cache.

use gossip_cdn_cluster::{Node, send, site_in_front_of};

use crate::access::{rules, violations};
use crate::browser::{Browser, Glass};

#[test]
fn the_hit_rate_of_a_cache_is_shown_and_a_purge_empties_it() {
    let origin = Node::alone();
    origin.put_with("/shop/a.txt", &[("cache-control", "public, max-age=3600")], b"old");
    let node = Node::alone();
    node.apply_site("shop", &format!("preset = 'mirror'\n{}", site_in_front_of("shop.localhost", &origin.server.url)));
    let visit = || send("GET", &node.url("/shop/a.txt"), &[("host", "shop.localhost")], None).text();
    assert_eq!([visit(), visit(), visit()], ["old"; 3]);
    origin.put("/shop/a.txt", b"new");
    assert_eq!(visit(), "old");
    let browser = Browser::at(&node.url("/#/sites/shop"));
    browser.says(".site .figures", "75%");
    for typed in ["/shop/a.txt", "shop/a.txt", "https://shop.localhost/shop/a.txt"] {
        origin.put_with("/shop/a.txt", &[("cache-control", "public, max-age=3600")], typed.as_bytes());
        assert_ne!(visit(), typed);
        browser.type_into(".site input", typed);
        browser.press("Purge");
        browser.eventually("the form is empty again", "document.querySelector('.site input').value === ''");
        browser.says("#toasts", "Purged at 1 of 1 node");
        assert_eq!(visit(), typed);
    }
}

#[test]
fn the_overview_leads_to_the_page_of_a_site_and_neither_breaks_a_rule_of_access() {
    let node = Node::alone();
    node.apply_site("shop", &site_in_front_of("shop.localhost", "http://127.0.0.1:9"));
    send("GET", &node.url(&format!("/{}?token=secret", "long".repeat(50))), &[("host", "shop.localhost")], None);
    for glass in [Glass::default(), Glass { phone: true, dark: true, plain: false }] {
        let browser = Browser::through(glass);
        let check = |place: &str, text: &str| {
            browser.says(place, text);
            browser.eventually("the graphs are drawn", "document.querySelectorAll('.graph canvas').length === 2");
            assert_eq!(violations(&browser, &rules()), [""; 0], "{text} {glass:?}");
            assert_eq!(browser.js("return document.documentElement.scrollWidth - document.documentElement.clientWidth", vec![]), 0);
        };
        browser.go(&node.url("/"));
        check(".overview", "1\nof 1 ready");
        browser.js("document.querySelector('.ranks a').click()", vec![]);
        for text in ["long?token", "The origin did not answer", "down at"] {
            browser.says(".site", text);
        }
        check(".site", "Purge");
        browser.js(
            "const range = document.querySelector('.traffic select'); range.value = '90d'; range.dispatchEvent(new Event('change'))",
            vec![],
        );
        browser.says(".site", "Requests per day");
    }
}
