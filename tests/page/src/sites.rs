//! Tests the overview and the pages of sites: their traffic, their settings, rollbacks, and purging
//! a cache.

use gossip_cdn_cluster::{Node, eventually, node_command, send, site_in_front_of};

use crate::access::{rules, violations};
use crate::browser::{Browser, Glass};

#[test]
fn the_hit_rate_of_a_cache_is_shown_and_a_purge_empties_it() {
    let origin = Node::alone();
    origin.put_with(
        "/shop/a.txt",
        &[("cache-control", "public, max-age=3600")],
        b"old",
    );
    let node = Node::alone();
    node.apply_site(
        "shop",
        &format!(
            "preset = 'mirror'\n{}",
            site_in_front_of("shop.localhost", &origin.server.url)
        ),
    );
    let visit = || {
        send(
            "GET",
            &node.url("/shop/a.txt"),
            &[("host", "shop.localhost")],
            None,
        )
        .text()
    };
    assert_eq!([visit(), visit(), visit()], ["old"; 3]);
    origin.put("/shop/a.txt", b"new");
    assert_eq!(visit(), "old");
    let browser = Browser::at(&node.url("/#/sites/shop"));
    browser.says(".site .figures", "75%");
    for typed in [
        "/shop/a.txt",
        "shop/a.txt",
        "https://shop.localhost/shop/a.txt",
    ] {
        origin.put_with(
            "/shop/a.txt",
            &[("cache-control", "public, max-age=3600")],
            typed.as_bytes(),
        );
        assert_ne!(visit(), typed);
        browser.type_into(".site input", typed);
        browser.press("Purge");
        browser.eventually(
            "the form is empty again",
            "document.querySelector('.site input').value === ''",
        );
        browser.says("#toasts", "Purged at 1 of 1 node");
        assert_eq!(visit(), typed);
    }
}

#[test]
fn the_overview_leads_to_the_page_of_a_site_and_neither_breaks_a_rule_of_access() {
    let node = Node::alone();
    node.apply_site(
        "shop",
        &site_in_front_of("shop.localhost", "http://127.0.0.1:9"),
    );
    send(
        "GET",
        &node.url(&format!("/{}?token=secret", "long".repeat(50))),
        &[("host", "shop.localhost")],
        None,
    );
    for glass in [
        Glass::default(),
        Glass {
            phone: true,
            dark: true,
            plain: false,
        },
    ] {
        let browser = Browser::through(glass);
        let check = |place: &str, text: &str| {
            browser.says(place, text);
            browser.eventually(
                "the graphs are drawn",
                "document.querySelectorAll('.graph canvas').length === 2",
            );
            assert_eq!(violations(&browser, &rules()), [""; 0], "{text} {glass:?}");
            assert_eq!(
                browser.js(
                    "return document.documentElement.scrollWidth - \
                     document.documentElement.clientWidth",
                    vec![]
                ),
                0
            );
        };
        browser.go(&node.url("/"));
        check(".overview", "1\nof 1 ready");
        browser.js("document.querySelector('.ranks a').click()", vec![]);
        for text in ["long?token", "The origin did not answer", "down at"] {
            browser.says(".site", text);
        }
        browser.says(".site .checks", "refuses the connection");
        browser.says(".site .checks", "Start that server");
        check(".site", "Purge");
        browser.js(
            "const range = document.querySelector('.traffic select'); range.value = '90d'; \
             range.dispatchEvent(new Event('change'))",
            vec![],
        );
        browser.says(".site", "Requests per day");
    }
}

#[test]
fn the_card_of_a_site_shows_a_dead_origin_and_its_page_checks_again() {
    let node = Node::alone();
    let site = |url: &str| {
        format!(
            "preset = 'mirror'\n{}",
            site_in_front_of("a.localhost", url)
        )
    };
    node.apply_site("shop", &site("http://127.0.0.1:9"));
    let browser = Browser::at(&node.url("/#/sites"));
    for text in ["DNS works", "No certificate", "refuses the connection"] {
        browser.says(".card .checks", text);
    }
    assert_eq!(violations(&browser, &rules()), [""; 0]);

    browser.go(&node.url("/#/sites/shop"));
    browser.says(".site .checks", "Origin problem");
    let origin = Node::alone();
    node.apply_site("shop", &site(&origin.server.url));
    browser.press("Check again");
    browser.says(".site .checks", "Origin answers");
}

#[test]
fn a_site_is_created_edited_rolled_back_and_removed() {
    let node = Node::alone();
    let folder = tempfile::tempdir().unwrap();
    let visit = |host: &str| send("GET", &node.url("/"), &[("host", host)], None).text();
    let browser = Browser::at(&node.url("/#/sites"));
    browser.press("New site");
    browser.type_into("dialog label:nth-of-type(2) input", "www.example.org");
    browser.answer("www");
    browser.says("main", "Nothing is published yet");
    browser.press("Edit");
    browser.answer("blog.example.org *.preview.example.org");
    browser.says("dialog li", "ends the host name www.example.org");
    browser.confirm();
    browser.says(".lead", "blog.example.org");
    for (text, flags) in [
        ("good", &[][..]),
        ("bad", &[]),
        ("draft", &["--preview", "feature/New_Nav"]),
    ] {
        std::fs::write(folder.path().join("index.html"), text).unwrap();
        let published = node_command()
            .arg("publish")
            .arg(folder.path())
            .args(["www", "-m", text, "--node", &node.server.url])
            .args(flags)
            .output();
        assert!(published.unwrap().status.success());
    }
    browser.says("main", "feature-new-nav");
    assert_eq!(violations(&browser, &rules()), [""; 0]);
    browser.press("Roll back");
    browser.confirm();
    eventually("visitors get the first release", || {
        visit("blog.example.org") == "good"
    });

    browser.press_in_menu("Edit the site file");
    browser.type_into("dialog textarea", "\ncolour = 1");
    browser.press("Save");
    browser.says("dialog .warning", "colour");
    browser.press("Cancel");
    browser.press_in_menu("Remove the site");
    browser.confirm();
    browser.says("main", "No sites yet");
}
