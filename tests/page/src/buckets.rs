//! Tests browsing a bucket in the node's web page, and opening a bucket as a website.

use gossip_cdn_cluster::{Network, Node, eventually, send};

use crate::access::{rules, violations};
use crate::browser::{Browser, Glass};

const FILES: [(&str, &str); 3] = [
    (
        "index.html",
        r#"<!doctype html><link rel=stylesheet href=a.css><img src="blobs/%3Cb%3E.svg"><p>still</p><script>document.querySelector('p').innerText = 'ran'</script>"#,
    ),
    ("a.css", "p { width: 77px }"),
    (
        "blobs/%3Cb%3E.svg",
        r#"<svg xmlns="http://www.w3.org/2000/svg" width="900" height="600"><circle r="400"/></svg>"#,
    ),
];

#[test]
fn a_bucket_shows_its_pictures_everywhere_and_runs_its_script_only_under_its_own_name() {
    let node = Node::alone();
    let browser = Browser::at(&node.url("/#/buckets"));
    browser.says("main", "No buckets yet");
    let node = node.serving("site.localhost", "site");
    for (key, text) in FILES {
        node.put(&format!("/site/{key}"), text.as_bytes());
    }
    for (url, text) in [
        (node.url("/site"), "still"),
        (node.url("/").replace("127.0.0.1", "site.localhost"), "ran"),
    ] {
        browser.go(&url);
        browser.eventually(
            "style and picture load",
            "document.querySelector('p').offsetWidth === 77 && document.images[0].naturalWidth \
             === 900",
        );
        assert_eq!(browser.text("p"), text);
    }

    browser.go(&node.url("/#/buckets"));
    browser.press("site");
    browser.press("blobs/");
    browser.eventually(
        "the picture is small",
        "[...document.querySelectorAll('.tiles img')].some((it) => it.naturalWidth === 900 && \
         it.width < 200)",
    );
    node.put("/site/blobs/new.txt", b"old");
    browser.says(".tiles", "new.txt");
    assert_eq!(violations(&browser, &rules()), [""; 0]);
    browser.press_in_menu("Download as a zip");
    eventually("the archive is saved", || {
        browser.downloaded("blobs.zip").is_some()
    });
    browser.press_in_menu("Make the bucket public");
    browser.press("Make it public");
    eventually("it is public", || {
        node.get("/-/buckets/site").json()["bucket"]["public"] == true
    });
    browser.js("document.querySelector('.tiles a').click()", vec![]);
    browser.says("h1", "<b>.svg");
    browser.says(".back", "Files / site / blobs");
    browser.press("Next →");
    browser.says("h1", "new.txt");
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "new").unwrap();
    browser.type_into("#other", file.path().to_str().unwrap());
    browser.says("dialog", "Replace");
    browser.confirm();
    eventually("the key has the new bytes", || {
        node.get("/site/blobs/new.txt").body == b"new"
    });
}

#[test]
fn a_node_without_a_majority_lists_what_it_knows_and_says_so() {
    let mut network = Network::voting(3);
    assert_eq!(network.nodes[0].put("/site/a.txt", b"a").status, 201);
    network.nodes.truncate(1);
    let browser = Browser::at(&network.nodes[0].url("/#/buckets/site/"));
    browser.says(".warning", "cannot confirm that this list is up to date");
    browser.says("table", "a.txt");
}

#[test]
fn a_deleted_file_is_listed_among_the_versions_and_comes_back() {
    let node = Node::alone();
    assert_eq!(node.put("/-/buckets/work", b"").status, 201);
    assert_eq!(
        send(
            "PATCH",
            &node.url("/-/buckets/work?keep_versions=30d"),
            &[],
            None
        )
        .status,
        200
    );
    assert_eq!(node.put("/work/plans/a.txt", b"first").status, 201);
    assert!(node.delete("/work/plans/a.txt").status < 300);
    let browser = Browser::through(Glass {
        phone: true,
        ..Glass::default()
    });
    browser.go(&node.url("/#/buckets/work/plans/"));
    browser.press("Earlier versions and deleted files");
    browser.says("#versions", "deleted");
    let lines = "const range = new Range(); range.selectNodeContents(document.querySelector('#versions \
                 tbody td')); return range.getClientRects().length";
    assert_eq!(browser.js(lines, vec![]), 1, "no word is broken");
    assert_eq!(violations(&browser, &rules()), [""; 0]);
    browser.press("Download");
    eventually("the earlier version is saved", || {
        browser
            .downloaded("a.txt")
            .is_some_and(|bytes| bytes == b"first")
    });
    browser.press("Restore");
    browser.says("#versions", "current");
    assert_eq!(node.get("/work/plans/a.txt").body, b"first");
}
