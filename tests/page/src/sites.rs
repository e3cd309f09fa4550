//! Tests the view of sites: their traffic, and purging a cache.

use gossip_cdn_cluster::{Node, send, site_in_front_of};

use crate::browser::Browser;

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
    let browser = Browser::at(&node.url("/#/sites"));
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
