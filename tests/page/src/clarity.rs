//! Tests that the console explains what it shows: rights, sizes, a site's files, and files that the
//! browser cannot show.

use gossip_cdn_cluster::{Node, ROOT, eventually, node_command};
use serde_json::json;

use crate::access::{rules, violations};
use crate::browser::{Browser, Glass};
use crate::keys::sign_in;

#[test]
fn rights_sizes_and_missing_buttons_are_explained_in_words() {
    let node = Node::locked();
    node.write("/shop/a.txt", b"hello\n");
    node.as_admin("PATCH", "/-/buckets/shop?public=true&listable=true");
    node.issue(&["delete,destroy,get,list,put:shop/*", "read:app-*/in/"]);
    let browser = Browser::at(&node.url("/#/network"));
    sign_in(&browser, ROOT, "");
    browser.says("main", "This key cannot invite, drain, forget or expel");

    browser.press("Keys");
    browser.says(
        "td",
        "In shop: download, list, upload and replace, delete, erase versions",
    );
    browser.says(
        "td",
        "In buckets that begin with app-, names that begin with in/: read",
    );

    let counted = node.read("/-/buckets/shop").json()["bucket"]["usage"]["bytes"].take();
    browser.press("Files");
    browser.says(".buckets", &format!("{counted} bytes"));
    browser.says("main", "512 bytes of metadata");
    browser.says(".chip.public", "anybody can read and list");
    assert_eq!(browser.count("main .chip.good"), 0);
    browser.press("What uses the space");
    browser.says("[data-id=shop] [data-label=Current]", "6 bytes");
    browser.says(
        "[data-id=shop] [data-label='With metadata']",
        &format!("{counted} bytes"),
    );
}

#[test]
fn the_labels_of_the_gossip_graph_have_at_least_twelve_pixels() {
    let node = Node::alone();
    for phone in [false, true] {
        let browser = Browser::through(Glass {
            phone,
            ..Glass::default()
        });
        browser.go(&node.url("/#/network"));
        browser.says("main", "This node has no peers yet");
        let pixels = browser.js(
            "const label = document.querySelector('.node text'); return \
             parseFloat(getComputedStyle(label).fontSize) * label.getScreenCTM().a",
            vec![],
        );
        assert!(pixels.as_f64().unwrap() >= 12.0, "{pixels} {phone}");
    }
}

#[test]
fn the_bucket_of_a_site_lists_the_live_files_by_their_paths() {
    let node = Node::alone();
    let folder = tempfile::tempdir().unwrap();
    // The second release keeps the first one's upload of the page.
    for name in ["index.html", "notes.txt"] {
        std::fs::write(folder.path().join(name), format!("text of {name}")).unwrap();
        let published = node_command()
            .arg("publish")
            .arg(folder.path())
            .args([
                "www",
                "--domain",
                "www.localhost",
                "--node",
                &node.server.url,
            ])
            .output();
        assert!(published.unwrap().status.success());
    }
    let browser = Browser::at(&node.url("/#/buckets/www/"));
    browser.says("#release", "notes.txt");
    assert_eq!(violations(&browser, &rules()), [""; 0]);
    browser.press("More");
    let left = "return document.querySelector('.menu > div').getBoundingClientRect().left";
    assert!(browser.js(left, vec![]).as_f64().unwrap() >= 0.0);
    browser.press("More");
    browser.press("index.html");
    browser.says("pre", "text of index.html");
}

#[test]
fn a_photo_that_the_browser_cannot_show_has_an_icon_and_a_download() {
    let node = Node::alone();
    // The node has no thumbnail of a large one, and returns a small one as its own thumbnail.
    for (name, size) in [("a", 100_000), ("b", 100), ("c", 100)] {
        let headers = [("content-type", "image/heic")];
        node.put_with(&format!("/album/{name}.heic"), &headers, &vec![7; size]);
    }
    let browser = Browser::start();
    for (page, tiles, name) in [
        ("/album/", ".gallery", "a.heic"),
        ("/#/buckets/album/", ".tiles", "b.heic"),
    ] {
        browser.go(&node.url(page));
        browser.eventually(
            "each tile has an icon and a download",
            &format!(
                "[...document.querySelectorAll('{tiles} li')].filter((it) => ['.icon', \
                 '[download]'].every((part) => it.querySelector(part)?.checkVisibility())).length \
                 === 3"
            ),
        );
        assert_eq!(violations(&browser, &rules()), [""; 0], "{page}");
        browser.type_into(
            &format!("[aria-label={}]", json!(format!("Download {name}"))),
            "\u{e007}",
        );
        eventually("the photo is saved", || browser.downloaded(name).is_some());
    }

    browser.go(&node.url("/#/buckets/album/"));
    browser.says(".tiles", "c.heic");
    browser.type_into(".tiles li:last-child > a", "\u{e007}");
    browser.press("Download it");
    assert_eq!(browser.count(".unshown .icon"), 1);
    eventually("the photo is saved", || {
        browser.downloaded("c.heic") == Some(vec![7; 100])
    });
}
