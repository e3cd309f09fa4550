//! Tests what the console shows of consequences, grants and the audit trail, and how it rotates and
//! revokes keys.

use gossip_cdn_cluster::{Node, ROOT, eventually, key_id};
use serde_json::{Value, json};

use crate::access::{rules, violations};
use crate::browser::{Browser, Glass};
use crate::keys::sign_in;

const ENTER: &str = "\u{e007}";

/// Creates something with `key`, and returns the response.
fn create(node: &Node, key: &str, path: &str, request: &Value) -> Value {
    let headers = [("content-type", "application/json")];
    let body = request.to_string();
    let answer = node.ask_with(key, "POST", path, &headers, Some(body.as_bytes()));
    assert_eq!(answer.status, 201, "{}", answer.text());
    answer.json()
}

/// Lets the key `issuer` issue a key with the admin right, and returns that as `ID:SECRET`.
fn issue(node: &Node, issuer: &str, name: &str) -> String {
    let request = json!({"name": name, "may": ["admin"]});
    let key = create(node, issuer, "/-/keys", &request);
    let [id, secret] = ["id", "secret"].map(|field| key[field].as_str().unwrap());
    format!("{id}:{secret}")
}

fn works(node: &Node, key: &str) -> bool {
    node.ask(key, "GET", "/-/whoami").status == 200
}

fn publish(node: &Node, key: &str, bucket: &str) {
    let path = format!("/-/buckets/{bucket}?public=true");
    assert_eq!(node.ask(key, "PATCH", &path).status, 200);
}

#[test]
fn a_change_that_does_more_than_it_says_is_made_only_after_its_whole_list_is_confirmed() {
    let node = Node::locked();
    node.as_admin("PUT", "/-/buckets/photos");
    let share = |folder: &str| {
        let request = json!({"bucket": "photos", "key": folder});
        create(&node, ROOT, "/-/links", &request);
    };
    share("été, 100%/");
    let exists = || node.read("/-/buckets/photos").status == 200;
    let browser = Browser::at(&node.url("/#/buckets/photos/"));
    sign_in(&browser, ROOT, "");
    let delete = || {
        browser.press_in_menu("Delete the bucket");
        browser.press("Delete it");
        browser.says("dialog li", "which reads photos/été, 100%/");
    };

    delete();
    assert_eq!(violations(&browser, &rules()), [""; 0]);
    // The focus is on the button that declines.
    browser.type_into("dialog :focus", ENTER);
    browser.says("#toasts", "Nothing was changed");
    assert!(exists());

    delete();
    share("later/");
    browser.confirm();
    browser.says("dialog li", "which reads photos/later/");
    assert!(exists());
    browser.confirm();
    browser.says("#toasts", "which reads photos/été, 100%/");
    assert!(!exists());
}

#[test]
fn a_key_is_rotated_and_revoking_one_offers_to_revoke_the_keys_that_it_has_issued() {
    let node = Node::locked();
    node.write("/photos/a.txt", b"x");
    let shop = issue(&node, ROOT, "shop");
    let stolen = issue(&node, ROOT, "stolen");
    let backdoor = issue(&node, &stolen, "backdoor");
    publish(&node, &backdoor, "photos");
    let browser = Browser::at(&node.url("/#/keys"));
    sign_in(&browser, ROOT, "");
    let cell =
        |key: &str, label: &str| format!("[data-id='{}'] [data-label='{label}']", key_id(key));
    browser.says(&cell(&backdoor, "Created by"), "stolen");
    browser.says(&cell(&backdoor, "Last used"), "–");
    browser.says(&cell(&shop, "Last used"), "never");

    browser.press_labelled("Rotate shop");
    browser.press("Rotate");
    browser.says("dialog", "shown only once");
    let [id, secret] =
        [1, 2].map(|line| browser.text(&format!("dialog li:nth-child({line}) code")));
    browser.press("Close");
    browser.says(&cell(&shop, "Expires"), &format!("replaced by {id}"));

    browser.press_labelled("Revoke stolen");
    browser.confirm();
    browser.says("dialog li", "public read access to photos/");
    browser.says("dialog li", "backdoor");
    assert!(!works(&node, &stolen));
    let late = issue(&node, &backdoor, "late");
    browser.press("Revoke 1 key too");
    browser.says("dialog li", key_id(&late));
    browser.press("Revoke 1 key too");
    eventually("the last key is revoked", || !works(&node, &late));
    assert!(!works(&node, &backdoor));
    assert!(works(&node, &shop) && works(&node, &format!("{id}:{secret}")));
}

#[test]
fn grants_and_the_audit_trail_are_searched_and_say_what_may_be_missing() {
    let mut node = Node::locked();
    node.write("/photos/a.txt", b"x");
    node.write("/videos/a.txt", b"x");
    let deploy = issue(&node, ROOT, "deploy");
    publish(&node, &deploy, "photos");
    publish(&node, ROOT, "videos");
    node.server.kill();
    node.restart();
    let browser = Browser::through(Glass {
        phone: true,
        dark: true,
        plain: false,
    });
    browser.go(&node.url("/#/keys"));
    sign_in(&browser, ROOT, "");
    let search = |field: usize, text: &str| {
        let input = format!("[role=search] .grow:nth-child({field}) input");
        browser.type_into(&input, &format!("{text}{ENTER}"));
    };
    let shows_only_photos = || {
        let table = "document.querySelector('tbody')?.innerText";
        let claim = format!("{table}.includes('photos') && !{table}.includes('videos')");
        browser.eventually("only what concerns photos is listed", &claim);
        assert_eq!(violations(&browser, &rules()), [""; 0]);
    };

    browser.press("Access");
    browser.says("tbody", "public read access to videos/");
    search(2, key_id(&deploy));
    shows_only_photos();
    search(3, "soon");
    browser.says("[role=alert]", "is not a time");

    browser.press("Audit");
    browser.says("tbody", "grants public read access to videos/");
    search(1, "photos");
    shows_only_photos();
    browser.says("tbody", "deploy");
    browser.says(".gap", "did not stop cleanly");

    // A trail that is long and partly unreadable is simulated.
    browser.js(
        "const real = fetch; window.fetch = async (path, options) => path.startsWith('/-/audit') \
         ? Response.json({ entries: [], has_more: true, unreadable: 2 }) : real(path, options)",
        vec![],
    );
    browser.press("Search");
    browser.says("[role=alert]", "cannot decrypt 2 parts");
    browser.says("main", "There are earlier entries");
}
