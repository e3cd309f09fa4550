//! Tests using a private node's web page with a token, and sharing links that work without the token.

use gossip_cdn_cluster::{Node, eventually, send};
use serde_json::json;

use crate::browser::Browser;

const PICTURE: &str = r#"<svg xmlns="http://www.w3.org/2000/svg" width="200" height="100"><circle cx="100" cy="50" r="40"/></svg>"#;
const OPERATOR: [(&str, &str); 1] = [("authorization", "Bearer secret")];

#[test]
fn with_one_token_a_browser_uploads_previews_downloads_and_shares_at_a_private_node() {
    let folder = tempfile::tempdir().unwrap();
    let [secret, picture] = [("token", "secret"), ("dot.svg", PICTURE)].map(|(name, text)| {
        std::fs::write(folder.path().join(name), text).unwrap();
        folder.path().join(name).to_str().unwrap().to_owned()
    });
    let node = Node::start(&["--closed", "--private", "--write-token", &secret]);
    let [reader, writer] = ["read", "read,write"].map(|may| node.post_with(&format!("/tokens?may={may}"), &OPERATOR, b"").json());
    let browser = Browser::at(&node.url("/"));
    let give = |token: &serde_json::Value, asked: &str| {
        browser.says("dialog[open]", asked);
        browser.type_into("dialog[open] input", token["secret"].as_str().unwrap());
        browser.press("Use token");
    };
    give(&json!({"secret": "wrong"}), "needs a token");
    give(&reader, "token is not valid");
    browser.says("main", "No blobs yet");
    browser.type_into("#files", &picture);
    give(&writer, "does not have the write right");
    browser.press("Details");
    browser.eventually("the picture shows", "document.querySelector('img.preview')?.naturalWidth === 200");
    browser.press("Download");
    eventually("the file is saved", || browser.downloaded("dot.svg").is_some_and(|bytes| bytes == PICTURE.as_bytes()));

    browser.press("Share for a week");
    browser.eventually("the code shows", "document.querySelector('dialog .qr')?.naturalWidth > 0");
    let link = browser.text("dialog .link");
    assert_eq!(send("GET", &link, &[], None).text(), PICTURE);
    assert_eq!(send("GET", link.split_once('?').unwrap().0, &[], None).status, 401);
    let days =
        browser.js("return Math.round((new URL(arguments[0]).searchParams.get('until') - Date.now() / 1000) / 86400)", vec![json!(link)]);
    assert_eq!(days, 7);

    browser.go(&node.url("/"));
    browser.says("table", "dot.svg");
    assert_eq!(browser.count("dialog"), 0, "the tab keeps the token");
    send("DELETE", &node.url(&format!("/tokens/{}", writer["id"].as_str().unwrap())), &OPERATOR, None);
    browser.go(&node.url("/"));
    browser.says("dialog", "was revoked");
}
