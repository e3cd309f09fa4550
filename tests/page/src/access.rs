//! Tests accessibility: the axe-core rules (WCAG 2.2 A and AA, and best practices), keyboard
//! navigation and narrow screens.

use std::path::Path;

use gossip_cdn_cluster::{Network, Node, ROOT, Server, bootstrap, eventually};
use serde_json::Value;
use tempfile::TempDir;

use crate::browser::{Browser, Glass};
use crate::keys::{PICTURE, sign_in};

/// The rules, as `npm ci` in `tests/page` installs them. `tests/run outside` calls it.
pub fn rules() -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("node_modules/axe-core/axe.min.js");
    std::fs::read_to_string(&path).unwrap_or_else(|fault| {
        panic!(
            "{}: {fault}; run tests/run outside, or npm ci in tests/page",
            path.display()
        )
    })
}

/// The violations on the page that is shown, as text.
pub fn violations(browser: &Browser, rules: &str) -> Vec<String> {
    browser.js(rules, vec![]);
    let script = "const done = arguments[arguments.length - 1]; axe.run(document, { resultTypes: \
                  ['violations'] }).then((found) => done(found.violations), (fault) => done([{ \
                  id: String(fault), nodes: [] }]));";
    let found = browser.js_later(script);
    let nodes = |rule: &Value| {
        rule["nodes"]
            .as_array()
            .unwrap()
            .iter()
            .map(|node| format!("{} {}", node["html"], node["failureSummary"]))
            .collect::<Vec<_>>()
    };
    found
        .as_array()
        .unwrap()
        .iter()
        .map(|rule| format!("{}: {:?}", rule["id"], nodes(rule)))
        .collect()
}

/// A network with some of everything: forty blobs, a conflict, a dead node, a pending message. The
/// message stays pending because the dead node is one of two voters.
struct Busy {
    node: Node,
    bootstrap: Server,
    /// The page of one blob.
    blob: String,
    _other: Node,
    _folder: TempDir,
}

fn busy() -> Busy {
    let (bootstrap, folder) = bootstrap();
    let node = Node::start(&["--bootstrap", &bootstrap.url, "--found"]);
    let other = Node::alone();
    let path = "/blobs/67e55044-10b1-426f-9247-bb680e5fe0c8?name=plan.txt";
    node.put(path, b"one");
    other.put(path, b"two");
    let dead = Node::joined(&bootstrap);
    eventually("both vote", || {
        node.status()["epoch"]["voters"]
            .as_array()
            .is_some_and(|voters| voters.len() == 2)
    });
    for number in 0..40 {
        node.upload(&format!("file-{number}.txt"), b"x");
    }
    let blob = node
        .upload("story.txt", b"Once upon a time")
        .replace("/blobs/", "/#/blob/");
    let believed = |state: &str| {
        let members = node.get("/-/members").json();
        members["members"]
            .as_array()
            .unwrap()
            .iter()
            .any(|member| member["id"] == dead.id() && member["state"] == state)
    };
    eventually("they have met", || believed("alive"));
    dead.server.signal("KILL");
    node.post_with(
        "/-/messages",
        &[("content-type", "text/plain")],
        b"is anybody there?",
    );
    node.introduce(&other);
    eventually("it is dead", || believed("dead"));
    drop(dead);
    Busy {
        node,
        bootstrap,
        blob,
        _other: other,
        _folder: folder,
    }
}

#[test]
fn no_view_breaks_a_rule_of_access_light_or_dark_wide_or_narrow() {
    let rules = rules();
    let Busy {
        node,
        bootstrap,
        blob,
        ..
    } = &busy();
    for glass in
        [(false, false), (false, true), (true, false), (true, true)].map(|(phone, dark)| Glass {
            phone,
            dark,
            plain: false,
        })
    {
        let browser = Browser::through(glass);
        let views = [
            (node.url("/#/files"), "table.blobs", "file-39.txt"),
            (node.url(blob), "pre", "Once upon a time"),
            (node.url("/#/conflicts"), ".conflict", "plan.txt"),
            (node.url("/#/network"), ".members .dead", "dead"),
            (node.url("/#/messages"), ".message.waits", "pending"),
            (format!("{}/", bootstrap.url), ".members", "alive"),
        ];
        for (url, place, text) in views {
            browser.go(&url);
            browser.says(place, text);
            let scheme = browser.js(
                "return matchMedia('(prefers-color-scheme: dark)').matches",
                vec![],
            );
            assert_eq!(
                scheme, glass.dark,
                "the test looks through the glass it means"
            );
            let found = violations(&browser, &rules);
            assert!(found.is_empty(), "{url} {glass:?}: {found:#?}");
            let beyond = browser.js(
                "return document.documentElement.scrollWidth - \
                 document.documentElement.clientWidth",
                vec![],
            );
            assert_eq!(beyond, 0, "{url} {glass:?} is wider than its window");
        }
        browser.go(&node.url("/#/files"));
        browser.says("label.button", "Upload files");
        browser.js(
            "const data = new DataTransfer(); data.items.add(new File(['x'], 'x.txt')); const \
             input = document.getElementById('files'); input.files = data.files; \
             input.dispatchEvent(new Event('change'))",
            vec![],
        );
        browser.says(".result", "Copy link");
        let found = violations(&browser, &rules);
        assert!(found.is_empty(), "an upload, {glass:?}: {found:#?}");
        browser.go(&node.url(blob));
        browser.press("Delete");
        browser.says("dialog", "Delete");
        let found = violations(&browser, &rules);
        assert!(found.is_empty(), "a question, {glass:?}: {found:#?}");
    }
}

#[test]
fn no_view_or_dialog_of_a_locked_node_breaks_a_rule_of_access() {
    let rules = rules();
    let node = Node::locked()
        .serving("site.localhost", "photos")
        .caching("shop.localhost", "http://127.0.0.1:9");
    node.write("/photos/trip/dot.svg", PICTURE.as_bytes());
    node.issue(&["read,write:photos"]);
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
            assert_eq!(violations(&browser, &rules), [""; 0], "{text} {glass:?}");
            let beyond = browser.js(
                "return document.documentElement.scrollWidth - \
                 document.documentElement.clientWidth",
                vec![],
            );
            assert_eq!(beyond, 0, "{text} {glass:?} is wider than its window");
        };
        browser.go(&node.url("/#/sites"));
        sign_in(&browser, ROOT, "");
        check("main", "shop.localhost");
        browser.press("Keys");
        check("table", "Revoke");
        browser.press("New key");
        check("dialog", "Rights");
        browser.press("Cancel");
        browser.press("Files");
        check("table.buckets", "photos");
        browser.go(&node.url("/#/buckets/photos/trip/"));
        browser.select("dot.svg");
        check(".chosen", "Rename");
        browser.press_in_menu("Connect");
        check("dialog", "rclone");
        browser.press("Close");
        browser.press("Share");
        browser.press("Create link");
        check("dialog", "Revoke link");
        browser.go(&browser.text("dialog .link"));
        check("main", "Download all");
        browser.press("dot.svg");
        check("dialog", "1 of 1");
    }
}

#[test]
fn everything_is_reached_by_the_keyboard_and_every_view_is_announced() {
    let network = Network::of(1);
    let browser = Browser::at(&network.nodes[0].url("/#/files"));
    browser.says("main", "No files yet");
    const TAB: &str = "\u{e004}";
    let mut reached = Vec::new();
    for _ in 0..13 {
        browser.type_into("body", TAB);
        let focused = browser.js(
            "const on = document.activeElement; return (on.labels?.[0] ?? on).innerText || on.id \
             || on.tagName",
            vec![],
        );
        reached.push(focused.as_str().unwrap().trim().to_owned());
    }
    for wanted in [
        "Skip to the content",
        "Overview",
        "Files",
        "Sites",
        "Keys",
        "Network",
        "Upload files",
        "New bucket",
        "Search",
    ] {
        assert!(
            reached.iter().any(|reached| reached.starts_with(wanted)),
            "{wanted} is not among {reached:?}"
        );
    }
    browser.press("Network");
    browser.says("#said", "Network");
    assert_eq!(
        browser.js("return document.activeElement.id", vec![]),
        "page",
        "the reader is in the view"
    );
    assert!(
        browser
            .js("return document.title", vec![])
            .as_str()
            .unwrap()
            .starts_with("Network")
    );
}

#[test]
fn the_focus_returns_from_a_dialog_whose_button_is_gone() {
    const ENTER: &str = "\u{e007}";
    const ESCAPE: &str = "\u{e00c}";
    let node = Node::alone();
    node.put("/work/a.txt", b"a");
    node.put("/work/b.txt", b"b");
    let browser = Browser::at(&node.url("/#/buckets/work/"));
    let has_focus = |selector: &str| {
        let is_back = format!(
            "!document.querySelector('dialog') && document.activeElement.matches('{selector}')"
        );
        browser.eventually(&format!("{selector} has the focus"), &is_back);
    };
    browser.press_in_menu("Connect");
    browser.type_into("dialog button", ESCAPE);
    has_focus(".menu summary");

    browser.select("a.txt");
    browser.press("Rename");
    browser.answer("c.txt");
    browser.says(".blobs", "c.txt");
    has_focus(".card:has(.blobs)");

    browser.select("b.txt");
    browser.press("Delete");
    browser.type_into("dialog button[value=yes]", ENTER);
    browser.says(".toast", "Deleted");
    has_focus(".card:has(.blobs)");
}
