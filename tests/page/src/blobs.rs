//! Tests the blob list and the detail view of a blob.

use gossip_cdn_cluster::{Network, Node, eventually};

use crate::browser::Browser;

#[test]
fn a_blob_written_elsewhere_appears_by_itself_and_spreads_before_ones_eyes() {
    let network = Network::of(3);
    let browser = Browser::at(&network.nodes[0].url("/#/files"));
    browser.says("main", "No files yet");
    let path = network.nodes[1].upload("news.txt", b"heard it?");
    browser.says("table.blobs", "news.txt");
    browser.press("news.txt");
    browser.says("h1", "news.txt");
    browser.says(".spread", "on 3 of 3 nodes");
    browser.says("pre", "heard it?");
    assert_eq!(browser.count(".holders .has"), 3);
    browser.press("Details");
    browser.press("From a terminal");
    let id = path.strip_prefix("/blobs/").unwrap();
    assert!(browser.text(".facts").contains(id) && browser.text(".commands").contains("curl"));
}

#[test]
fn pictures_are_seen_and_the_link_can_be_photographed() {
    let node = Node::alone();
    let code = node.upload("link.txt", b"x");
    let picture = b"GIF89a\x01\x00\x01\x00\x80\x00\x00\x00\x00\x00\xff\xff\xff!\xf9\x04\x01\x00\x00\x00\x00,\x00\x00\x00\x00\x01\x00\x01\x00\x00\x02\x02D\x01\x00;";
    let path = node.upload("dot.gif", picture);
    let browser = Browser::at(&node.url(&format!("/#{}", path.replace("/blobs/", "/blob/"))));
    browser.eventually(
        "the picture is drawn",
        "document.querySelector('img.preview')?.naturalWidth === 1",
    );
    browser.go(&node.url(&format!("/#{}", code.replace("/blobs/", "/blob/"))));
    browser.press("Share");
    browser.eventually(
        "the code is drawn",
        "document.querySelector('img.qr')?.naturalWidth > 0",
    );
}

#[test]
fn the_link_of_a_text_shows_it_whatever_it_is() {
    let node = Node::alone();
    let browser = Browser::start();
    for name in [
        "table.csv",
        "notes.md",
        "main.go",
        "index.ts",
        "run.sh",
        "Makefile",
    ] {
        browser.go(&node.url(&node.upload(name, "grüße,".as_bytes())));
        browser.reads("body", "grüße,");
    }
}

#[test]
fn a_blob_is_deleted_after_a_question_and_everywhere() {
    let network = Network::of(2);
    let path = network.nodes[0].upload("secret.txt", b"x");
    let page = network.nodes[0].url(&format!("/#{}", path.replace("/blobs/", "/blob/")));
    let browser = Browser::at(&page);
    browser.press("Delete");
    browser.says("dialog", "Delete secret.txt?");
    browser.press("Keep it");
    browser.eventually("the dialog is gone", "!document.querySelector('dialog')");
    assert_eq!(
        network.nodes[0].get(&path).status,
        200,
        "who keeps it keeps it"
    );
    browser.press("Delete");
    browser.confirm();
    browser.says("#toasts", "Deleted");
    eventually("it is gone elsewhere", || {
        network.nodes[1].get(&path).status == 410
    });
    browser.says("main", "No files yet");
    browser.go(&page);
    browser.says("main", "This file was deleted");
}

#[test]
fn several_blobs_are_selected_and_deleted_after_one_question() {
    let node = Node::alone();
    let paths = ["one.txt", "two.txt", "three.txt"].map(|name| node.upload(name, b"x"));
    let browser = Browser::at(&node.url("/#/files"));
    browser.says("table.blobs", "one.txt");
    browser.select("one.txt");
    browser.select("three.txt");
    browser.says(".chosen", "2 selected");
    // The list is drawn anew, and the selection stays.
    node.upload("four.txt", b"x");
    browser.says("table.blobs", "four.txt");
    assert_eq!(browser.count("table.blobs tbody input:checked"), 2);
    // Somebody else deletes one of them first.
    assert_eq!(node.delete(&paths[2]).status, 204);
    browser.press("Delete");
    browser.says("dialog", "Delete 2 files?");
    browser.confirm();
    browser.eventually(
        "two are left",
        "document.querySelectorAll('table.blobs tbody tr').length === 2",
    );
    assert_eq!(
        paths.each_ref().map(|path| node.get(path).status),
        [410, 200, 410]
    );
    assert_eq!(
        browser.js("return document.querySelector('.chosen').hidden", vec![]),
        true
    );
}

#[test]
fn a_replacement_keeps_the_link() {
    let node = Node::alone();
    let folder = tempfile::tempdir().unwrap();
    let path = node.upload("report.txt", b"first");
    let other = folder.path().join("report-2.txt");
    std::fs::write(&other, b"second").unwrap();
    let browser = Browser::at(&node.url(&format!("/#{}", path.replace("/blobs/", "/blob/"))));
    browser.says("pre", "first");
    browser.type_into("#other", other.to_str().unwrap());
    browser.says("dialog", "Replace report.txt with report-2.txt?");
    browser.confirm();
    browser.says(".result .name", "report.txt");
    browser.says("pre", "second");
    assert_eq!(node.get(&format!("{path}/report.txt")).body, b"second");
}

#[test]
fn the_list_is_searched_sorted_and_paged() {
    let node = Node::alone();
    let ids: Vec<String> = (0..60)
        .map(|number| node.upload(&format!("file-{number:02}.txt"), b"x"))
        .collect();
    let browser = Browser::at(&node.url("/#/files"));
    browser.eventually(
        "the first page",
        "document.querySelectorAll('table.blobs tbody tr').length === 50",
    );
    assert!(
        browser.text("table.blobs tbody tr").contains("file-59.txt"),
        "newest first"
    );
    browser.press("Show more");
    browser.eventually(
        "all of them",
        "document.querySelectorAll('table.blobs tbody tr').length === 60",
    );
    browser.js(
        "const order = document.querySelector('select'); order.value = 'name'; \
         order.dispatchEvent(new Event('change'))",
        vec![],
    );
    browser.says("table.blobs tbody tr:first-child", "file-00.txt");
    browser.type_into("input[type=search]", "file-4");
    browser.eventually(
        "those that begin so",
        "document.querySelectorAll('table.blobs tbody tr').length === 10",
    );
    browser.js(
        "document.querySelector('input[type=search]').value = ''",
        vec![],
    );
    browser.type_into(
        "input[type=search]",
        ids[7].strip_prefix("/blobs/").unwrap(),
    );
    browser.eventually(
        "the one of that id",
        "document.querySelectorAll('table.blobs tbody tr').length === 1",
    );
    browser.says("table.blobs", "file-07.txt");
    browser.js(
        "document.querySelector('input[type=search]').value = ''",
        vec![],
    );
    browser.type_into("input[type=search]", "nothing like it");
    browser.says("main", "No file name contains a word starting with");
}
