//! Tests "Undo" after a delete, and the view of the trash.

use gossip_cdn_cluster::Node;

use crate::access::{rules, violations};
use crate::browser::Browser;
use crate::folders::signed_in;
use crate::keys::sign_in;

/// A GIF of one red pixel.
const PIXEL: &[u8] =
    b"GIF89a\x01\0\x01\0\x80\0\0\xff\0\0\0\0\0,\0\0\0\0\x01\0\x01\0\0\x02\x02D\x01\0;";

fn delete(browser: &Browser, names: &[&str]) {
    for name in names {
        browser.select(name);
    }
    browser.press("Delete");
    browser.confirm();
    browser.says("#toasts", "Deleted");
}

#[test]
fn undo_brings_back_what_was_just_deleted_and_is_offered_only_if_it_works() {
    let node = Node::locked();
    for key in ["a.txt", "d/1", "d/2", "d/old"] {
        node.write(&format!("/app/{key}"), key.as_bytes());
    }
    assert_eq!(node.as_admin("DELETE", "/app/d/old").status, 204);
    let browser = signed_in(&node, "/#/buckets/app/");
    delete(&browser, &["a.txt", "d/"]);
    browser.press("Undo");
    browser.says("#toasts", "Restored 3 files");
    browser.says("table", "a.txt");
    assert_eq!(node.read("/app/d/2").text(), "d/2");
    assert_eq!(node.read("/app/d/old").status, 410);

    node.as_admin("PATCH", "/-/buckets/app?trash=off");
    delete(&browser, &["a.txt"]);
    assert_eq!(browser.count("#toasts button"), 0);

    node.as_admin("PATCH", "/-/buckets/app?trash=default");
    browser.press("Sign out");
    sign_in(&browser, &node.issue(&["admin:app"]), "");
    delete(&browser, &["d/"]);
    assert_eq!(browser.count("#toasts button, a[href^='#/trash']"), 0);
}

#[test]
fn the_trash_previews_restores_and_erases_its_files() {
    let node = Node::locked();
    let loose = "/blobs/67e55044-10b1-426f-9247-bb680e5fe0c8";
    node.write("/app/a.txt", b"<b>first");
    node.write("/app/a.txt", b"second");
    for path in ["/app/red.gif", loose] {
        node.write(path, PIXEL);
        assert_eq!(node.as_admin("DELETE", path).status, 204);
    }
    let browser = signed_in(&node, "/#/buckets/app/");
    browser.press_in_menu("Trash");
    browser.eventually("it has a picture", "!!document.querySelector('th canvas')");
    assert_eq!(violations(&browser, &rules()), [""; 0]);
    browser.press_labelled("Preview a.txt");
    browser.says("dialog pre", "<b>first");
    browser.press("Close");
    browser.press_labelled("Restore a.txt");
    browser.confirm();
    browser.says("#toasts", "Restored 1 file");
    assert_eq!(node.read("/app/a.txt").text(), "<b>first");

    node.as_admin("PATCH", "/-/buckets/app?public=true");
    browser.press_labelled("Restore red.gif");
    browser.says("dialog", "Make 1 file public?");
    browser.press("Cancel");
    browser.says("dialog", "app/red.gif: It would become public");
    browser.press("Close");
    assert_eq!(node.read("/app/red.gif").status, 410);
    browser.press("Empty the trash");
    browser.confirm();
    browser.says("main", "This trash is empty");

    browser.press("Files");
    browser.press("What uses the space");
    browser.says("main", "in its trash");
    browser.press("Files");
    browser.press("Trash of these files");
    browser.says("table", "67e55044");
    browser.press("Restore all");
    browser.confirm();
    browser.says("main", "This trash is empty");
    assert_eq!(node.read(loose).body, PIXEL);
}
