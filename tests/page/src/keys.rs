//! Tests the web page of a locked node: signing in, keys with a limited scope, and shared links.

use gossip_cdn_cluster::{Node, ROOT, eventually, key_id, send};
use serde_json::{Value, json};

use crate::access::{rules, violations};
use crate::browser::Browser;

pub const PICTURE: &str = r#"<svg xmlns="http://www.w3.org/2000/svg" width="200" height="100"><circle cx="100" cy="50" r="40"/></svg>"#;
/// A public URL that the browser cannot reach, so that the page must not use it for its own
/// requests.
const PUBLIC_URL: &str = "https://files.invalid";

/// Fills in the sign-in form and submits it.
pub fn sign_in(browser: &Browser, id: &str, secret: &str) {
    browser.says("h1", "Sign in");
    browser.js(
        "for (const field of document.querySelectorAll('#key-id, #key-secret')) field.value = ''",
        vec![],
    );
    browser.type_into("#key-id", id);
    browser.type_into("#key-secret", secret);
    browser.press("Sign in");
}

/// The visible texts of the elements that the selector finds.
fn texts(browser: &Browser, selector: &str) -> Value {
    let script = "return [...document.querySelectorAll(arguments[0])].filter((it) => \
                  it.checkVisibility()).map((it) => it.innerText)";
    browser.js(script, vec![json!(selector)])
}

/// The URLs of the page's finished requests that meet a condition on `it`, a
/// `PerformanceResourceTiming`.
fn requests(browser: &Browser, condition: &str) -> Vec<String> {
    let script = format!(
        "return performance.getEntriesByType('resource').filter((it) => {condition}).map((it) => \
         it.name)"
    );
    serde_json::from_value(browser.js(&script, vec![])).unwrap()
}

/// The shared link that an element shows, with the node's real address.
fn link_in(browser: &Browser, node: &Node, selector: &str) -> String {
    browser.says(selector, "?share=");
    node.url(browser.text(selector).strip_prefix(PUBLIC_URL).unwrap())
}

fn shows_picture(browser: &Browser, selector: &str) {
    let loaded = format!(
        "((all) => all.length && all.every((it) => \
         it.naturalWidth))([...document.querySelectorAll('{selector}')])"
    );
    browser.eventually(&format!("{selector} has loaded"), &loaded);
}

#[test]
fn a_key_signs_in_until_it_signs_out_or_is_revoked() {
    let node = Node::with_root_key("root:grüße:aus-der-ferne", &[]);
    let browser = Browser::at(&node.url("/#/network"));
    sign_in(&browser, "root", "wrong");
    browser.says(".warning", "The key id or the secret is wrong");
    assert_eq!(
        browser.count(
            "form [autocomplete=username], form [type=password][autocomplete=current-password]"
        ),
        2
    );
    assert_eq!(violations(&browser, &rules()), [""; 0]);
    let challenge = browser.js_later(
        "fetch('/-/status').then((answer) => arguments[0](answer.headers.get('www-authenticate')))",
    );
    assert_eq!(
        challenge, "Bearer realm=\"gossip-cdn\"",
        "a Basic challenge would open the browser's own dialog"
    );

    for (id, secret) in [
        ("root", "grüße:aus-der-ferne"),
        ("root:grüße:aus-der-ferne", ""),
        ("", "root:grüße:aus-der-ferne"),
    ] {
        sign_in(&browser, id, secret);
        browser.says(".members", "this node");
        assert_eq!(
            browser.js("return [document.cookie, localStorage.length]", vec![]),
            json!(["", 0])
        );
        let stored = browser.js("return Object.values(sessionStorage).join()", vec![]);
        let stored = stored.as_str().unwrap();
        assert!(
            !stored.contains("ferne") && node.ask(stored, "GET", "/-/status").status == 200,
            "{stored}"
        );
        browser.press("Sign out");
        browser.says("h1", "Sign in");
        eventually("the session has ended", || {
            node.ask(stored, "GET", "/-/status").status == 401
        });
        assert_eq!(browser.js("return sessionStorage.length", vec![]), 0);
    }
    assert_eq!(requests(&browser, "it.name.includes('ferne')"), [""; 0]);

    let key = node.issue(&["read"]);
    browser.press("Stay signed in on this browser for a week");
    sign_in(&browser, &key, "");
    browser.says(".account", key_id(&key));
    assert!(
        !browser
            .js("return JSON.stringify(localStorage)", vec![])
            .to_string()
            .contains(key.split_once(':').unwrap().1)
    );
    browser.new_tab();
    browser.go(&node.url("/#/files"));
    browser.says("main", "No files yet");
    node.revoke(&key);
    browser.js("location.hash = '#/buckets'", vec![]);
    browser.says(".signin .warning", "This key was revoked");
    assert_eq!(browser.js("return localStorage.length", vec![]), 0);
}

#[test]
fn private_files_and_folders_are_shown_and_passed_on_with_shared_links() {
    let node = Node::locked_with(&["--public-url", PUBLIC_URL]);
    let browser = Browser::at(&node.url("/#/files"));
    sign_in(&browser, ROOT, "");
    uploads_and_shares_a_blob(&browser, &node);
    shares_and_publishes_a_folder(&browser, &node);
}

fn uploads_and_shares_a_blob(browser: &Browser, node: &Node) {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("dot.svg");
    std::fs::write(&file, PICTURE).unwrap();
    browser.type_into("#files", file.to_str().unwrap());
    let returned = link_in(browser, node, ".result .link");
    browser.says(".result", "link expires");
    assert_eq!(send("GET", &returned, &[], None).text(), PICTURE);
    browser.press("Share");
    browser.press("Revoke link");
    browser.says(".result", "The link was revoked");
    browser.press("Close");
    assert_eq!(send("GET", &returned, &[], None).status, 403);

    browser.press("Details");
    shows_picture(browser, "img.preview");
    assert_eq!(
        texts(browser, ".title + .row :is(a, button, label)"),
        json!(["Share", "Open", "Download", "Replace", "Delete"])
    );
    browser.press("Download");
    eventually("the file is saved", || {
        browser
            .downloaded("dot.svg")
            .is_some_and(|bytes| bytes == PICTURE.as_bytes())
    });
    browser.press("Share");
    browser.press("Create link");
    shows_picture(browser, "dialog .qr");
    assert_eq!(
        send("GET", &link_in(browser, node, "dialog .link"), &[], None).text(),
        PICTURE
    );
    assert_eq!(minutes_of_newest_link(browser, node), 7 * 24 * 60);
    browser.press("Close");

    node.write("/open.txt?public", b"for everybody");
    browser.press("Files");
    browser.press("open.txt");
    browser.says("pre", "for everybody");
    browser.press("Share");
    browser.says("dialog", "It does not expire");
}

fn shares_and_publishes_a_folder(browser: &Browser, node: &Node) {
    for name in ["a.svg", "b.svg"] {
        node.write(&format!("/photos/trip/{name}"), PICTURE.as_bytes());
    }
    let folder = node.url("/#/buckets/photos/trip/");
    browser.go(&folder);
    shows_picture(browser, ".tiles img");
    assert_eq!(
        requests(browser, "it.name.includes('/-/shares?')").len(),
        1,
        "one link serves all pictures"
    );
    browser.says(".about", "private");
    browser.press_in_menu("Download as a zip");
    eventually("the archive is saved", || {
        browser.downloaded("trip.zip").is_some()
    });
    browser.press("Share");
    browser.js(
        "[...document.querySelectorAll('dialog select')].at(-1).value = 3600",
        vec![],
    );
    browser.press("Create link");
    shows_picture(browser, "dialog .qr");
    assert_eq!(minutes_of_newest_link(browser, node), 60);
    let link = link_in(browser, node, "dialog .link");
    assert_eq!(violations(browser, &rules()), [""; 0]);
    assert!(send("GET", &link, &[], None).text().contains("b.svg"));
    let shown = browser.text("dialog .link");
    browser.press("Close");
    browser.press("Links");
    browser.press("Revoke another link");
    browser.answer(&shown);
    browser.says("dialog", "The link was revoked");

    browser.go(&link);
    browser.says("h1", "This link does not work");
    browser.go(&node.url("/photos/trip/"));
    browser.says("h1", "This is private");
    let page = browser.text("main");
    assert!(
        page.contains("ask them for a shared link") && !page.contains("curl"),
        "{page}"
    );

    browser.go(&folder);
    browser.press_in_menu("Encrypt new files");
    browser.press("Encrypt them");
    browser.says("main", "encrypts new files");
    browser.press_in_menu("Make the bucket public");
    browser.press("Make it public");
    browser.says(".chip", "anybody can read");
    browser.press("Share");
    browser.says("dialog", "Create link");
    browser.press("Close");
    browser.press_in_menu("Allow listing");
    browser.press("Allow it");
    browser.says(".chip", "anybody can read and list");
    browser.press("Share");
    browser.says("dialog", "It does not expire");
    assert_eq!(node.get("/photos/trip/").status, 200);
}

#[test]
fn a_limited_key_is_offered_only_what_it_may_do() {
    let node = Node::locked();
    for path in [
        "/app/ada/a.svg",
        "/app/ada/log-1.svg",
        "/app/bob/b.svg",
        "/app/bob/logs/2.svg",
        "/other/c.svg",
    ] {
        node.write(path, PICTURE.as_bytes());
    }
    let browser = Browser::at(&node.url("/"));
    let switch_to = |may: &[&str]| {
        browser.press("Sign out");
        browser.js("history.replaceState(null, '', '/')", vec![]);
        sign_in(&browser, &node.issue(may), "");
    };

    sign_in(&browser, &node.issue(&["read,delete:app/ada/"]), "");
    browser.says("h1", "Files / app / ada");
    shows_picture(&browser, ".tiles img");
    assert_eq!(
        texts(&browser, "nav a, .actions :is(button, label, summary)"),
        json!(["Files", "Links", "Share", "More"])
    );
    browser.js("document.querySelector('.tiles a').click()", vec![]);
    shows_picture(&browser, "img.preview");
    assert_eq!(
        texts(&browser, ".title + .row :is(a, button, label)"),
        json!(["Share", "Open", "Download", "Delete"])
    );
    browser.press("Delete");
    browser.confirm();
    browser.says(".tiles", "log-1.svg");
    assert_eq!(node.read("/app/ada/a.svg").status, 410);
    browser.press("app");
    browser.says("table", "ada/");
    browser.press("Files");
    browser.says("table", "private");
    assert_eq!(texts(&browser, "table .name"), json!(["app"]));

    switch_to(&["read:app/bob/logs/"]);
    browser.says(".tiles", "2.svg");
    shows_picture(&browser, ".tiles img");

    switch_to(&["create"]);
    let file = tempfile::NamedTempFile::new().unwrap();
    browser.type_into("#files", file.path().to_str().unwrap());
    browser.says(".result", "link expires");
    assert_eq!(
        texts(&browser, "nav a, h2"),
        json!(["Files", "Links", "Uploads", "Buckets"])
    );

    switch_to(&["read"]);
    browser.says("main", "Only a key with the admin right sees the traffic");
    browser.press("Files");
    browser.says("table.blobs", "Download");
    assert_eq!(browser.count("#files, .result"), 0);
    for (view, place, text) in [
        ("Network", ".members", "this node"),
        ("Messages", "main", "No messages yet"),
    ] {
        browser.press(view);
        browser.says(place, text);
        assert_eq!(browser.count("main form, .act button"), 0, "{view}");
    }
    assert_eq!(requests(&browser, "it.responseStatus >= 400"), [""; 0]);
}

#[test]
fn a_key_for_one_folder_is_issued_and_revoked() {
    let node = Node::locked();
    ["/app/in/a.txt", "/app/a.txt", "/other/b.txt"]
        .iter()
        .for_each(|path| drop(node.write(path, b"x")));
    let browser = Browser::at(&node.url("/#/keys"));
    sign_in(&browser, ROOT, "");
    browser.press("New key");
    browser.type_into("dialog label:nth-of-type(3) input", "in");
    browser.answer("shop");
    browser.says("dialog", "shown only once");
    // Debian 12's AWS CLI 2.9.19 takes the endpoint only from this option, and calls Amazon without
    // it.
    browser.says(
        "dialog",
        &format!("aws --endpoint-url {} s3 ls", node.server.url),
    );
    let [id, secret] =
        [1, 2].map(|line| browser.text(&format!("dialog li:nth-child({line}) code")));
    let status = |path: &str| {
        send(
            "GET",
            &node.url(path),
            &[("authorization", &format!("Bearer {id}:{secret}"))],
            None,
        )
        .status
    };
    assert_eq!(
        ["/app/in/a.txt", "/app/a.txt", "/other/b.txt"].map(status),
        [200, 403, 403]
    );
    browser.press("Close");
    browser.press("Revoke");
    browser.confirm();
    browser.says("main", "No keys yet");
    assert_eq!(status("/app/a.txt"), 401);
}

#[test]
fn an_open_node_that_other_machines_can_reach_shows_a_warning() {
    let node = Node::alone();
    assert_eq!(node.status()["exposed"], false);
    let browser = Browser::at(&node.url("/#/files"));
    browser.says("main", "No files yet");
    assert_eq!(texts(&browser, "#exposed, .account"), json!([]));
    // This node listens on loopback, so the status of an exposed node is simulated.
    browser.js(
        "const real = fetch; window.fetch = async (path, options) => path === '/-/status' ? \
         Response.json({ exposed: true }) : real(path, options); document.dispatchEvent(new \
         Event('visibilitychange'))",
        vec![],
    );
    browser.eventually(
        "the warning is shown",
        "document.querySelector('#exposed').checkVisibility()",
    );
    assert_eq!(violations(&browser, &rules()), [""; 0]);
}

/// For how long the newest stored link is valid.
fn minutes_of_newest_link(browser: &Browser, node: &Node) -> Value {
    let link = node.read("/-/links").json()["links"][0].clone();
    browser.js(
        "return Math.round((Date.parse(arguments[0].until) - Date.parse(arguments[0].created)) / \
         60000)",
        vec![link],
    )
}
