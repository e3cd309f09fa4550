//! Tests what the recipient of a shared folder sees: thumbnails, and a viewer.

use gossip_cdn_cluster::{Node, ROOT, eventually};

use crate::access::{rules, violations};
use crate::browser::{Browser, Glass};
use crate::keys::sign_in;
use crate::uploads::drop_files;

/// Makes three photos of random pixels, which are the hardest to compress.
const PHOTOS: &str = "const canvas = new OffscreenCanvas(600, 400); const context = \
                      canvas.getContext('2d'); context.putImageData(new ImageData(new \
                      Uint8ClampedArray(600 * 400 * 4).map(() => Math.random() * 256), 600), 0, \
                      0); canvas.convertToBlob().then((blob) => { window.photos = ['a', 'b', \
                      'c'].map((name) => new File([blob], `${name}.png`)); arguments[0](); });";

/// Moves a finger to the left across the viewer.
const SWIPE: &str = "const target = document.querySelector('.stage'); const at = (clientX) => \
                     [new Touch({ identifier: 1, target, clientX })]; target.dispatchEvent(new \
                     TouchEvent('touchstart', { touches: at(300) })); target.dispatchEvent(new \
                     TouchEvent('touchend', { changedTouches: at(100) }));";

#[test]
fn a_shared_album_loads_thumbnails_and_is_viewed_by_keys_and_swipes() {
    let node = Node::locked();
    node.write("/photos/trip/d.jpg", &vec![7; 100_000]);
    let browser = Browser::through(Glass {
        phone: true,
        ..Glass::default()
    });
    browser.go(&node.url("/#/buckets/photos/trip/"));
    sign_in(&browser, ROOT, "");
    browser.says(".tiles", "d.jpg");
    browser.js_later(PHOTOS);
    drop_files(&browser, "photos");
    browser.says(".summary", "3 uploaded");
    browser.press("Share");
    browser.press("Create link");
    browser.says("dialog .link", "?share=");
    let link = browser.text("dialog .link");
    browser.press("Close");
    browser.press("Sign out");

    browser.go(&link);
    let small = "[...document.querySelectorAll('.gallery img')].map((it) => it.naturalWidth > 0 \
                 && it.naturalWidth <= 400).join()";
    browser.eventually(
        "three have thumbnails, and one shows its name",
        &format!("{small} === 'true,true,true'"),
    );
    let loaded = browser.js(
        "return performance.getEntriesByType('resource').reduce((sum, it) => sum + \
         it.encodedBodySize, 0)",
        vec![],
    );
    assert!(
        loaded.as_u64().unwrap() < 100_000,
        "no original was loaded: {loaded}"
    );
    browser.press("a.png");
    browser.eventually(
        "the original is shown",
        "document.querySelector('.stage img')?.naturalWidth === 600",
    );
    browser.type_into("dialog .next", "\u{e014}");
    browser.says("dialog h2", "b.png 2 of 4");
    browser.js(SWIPE, vec![]);
    browser.says("dialog h2", "c.png");
    browser.press("Download");
    eventually("the photo is saved", || {
        browser.downloaded("c.png").is_some()
    });
    browser.press("›");
    browser.says(".stage", "cannot be shown");
    browser.press("Close");
    browser.eventually("the viewer has left the history", "history.state === null");
    browser.press("b.png");
    browser.says("dialog h2", "b.png");
    browser.js("history.back()", vec![]);
    browser.eventually(
        "going back shows the grid",
        "document.querySelector('.gallery') && !document.querySelector('dialog').open",
    );
    browser.press("Download all");
    eventually("the album is saved", || {
        browser.downloaded("trip.zip").is_some()
    });
}

#[test]
fn a_guest_enters_a_password_and_adds_photos_until_the_link_is_revoked_from_the_list() {
    let node = Node::locked();
    node.write("/photos/trip/a.png", b"mine");
    let owner = Browser::at(&node.url("/#/buckets/photos/trip/"));
    let guest = Browser::through(Glass {
        phone: true,
        ..Glass::default()
    });
    let check = |browser: &Browser, place: &str, text: &str| {
        browser.says(place, text);
        assert_eq!(violations(browser, &rules()), [""; 0], "{text}");
    };
    sign_in(&owner, ROOT, "");
    owner.press("Share");
    owner.type_into("dialog [name=rights]", "View,");
    check(&owner, "dialog", "Most that they can add");
    owner.type_into("dialog [type=password]", "sésame\u{e007}");
    owner.says("dialog .link", "?share=");
    let link = owner.text("dialog .link");

    guest.go(&link);
    guest.type_into("input", "wrong\u{e007}");
    check(&guest, "main", "The password is wrong");
    guest.type_into("input", "sésame\u{e007}");
    check(&guest, "main", "Add files");
    // Enlarged, so few pixels compress about as well as a real photo.
    guest.js_later(&PHOTOS.replace("00", "0"));
    drop_files(&guest, "photos");
    check(&guest, ".title", "4 files");
    assert_eq!(node.read("/photos/trip/a.png").text(), "mine");
    let thumbnail = node.read("/photos/trip/b.png?thumbnail");
    assert_eq!(thumbnail.header("content-type"), "image/webp");
    assert!(
        thumbnail.body.len() > 5700,
        "{} bytes take only one header",
        thumbnail.body.len()
    );

    owner.press("Close");
    owner.press_in_menu("What uses the space");
    check(&owner, "tr.strong", "Total\t4");
    owner.press("Links");
    check(&owner, "table", "of 10.0 GiB");
    owner.press("Revoke");
    owner.confirm();
    owner.says("main", "No links");
    guest.go(&link);
    guest.says("h1", "This link does not work");
}
