//! Tests the file browser in a bucket: uploads into the folder shown, and changes to files and
//! folders.

use gossip_cdn_cluster::{Node, ROOT, eventually, noise, send};
use serde_json::{Value, json};

use crate::browser::Browser;
use crate::keys::sign_in;
use crate::uploads::drop_files;

pub fn signed_in(node: &Node, fragment: &str) -> Browser {
    let browser = Browser::at(&node.url(fragment));
    sign_in(&browser, ROOT, "");
    browser
}

/// Waits until the bucket `app` has exactly these keys.
fn holds(node: &Node, keys: &[&str]) {
    let listed = || {
        Value::from_iter(
            node.read("/-/buckets/app").json()["objects"]
                .as_array()
                .unwrap()
                .iter()
                .map(|it| it["key"].clone()),
        )
    };
    eventually(&format!("the keys are {keys:?}"), || {
        listed() == json!(keys)
    });
}

#[test]
fn files_go_into_the_folder_shown_and_replace_nothing_unasked() {
    let node = Node::locked();
    let folder = tempfile::tempdir().unwrap();
    let browser = signed_in(&node, "/#/files");
    browser.press("New bucket");
    browser.answer("app");
    browser.press("New folder");
    browser.answer("..");
    browser.says("dialog [role=alert]", "A name must not be");
    browser.answer("50% #1");
    browser.says("h1", "Files / app / 50% #1");
    browser.says("main", "This folder is empty");
    drop_files(&browser, "[new File(['first'], 'private.txt')]");
    browser.says("table.blobs", "private.txt");
    let path = "/app/50%25%20%231/private.txt";
    assert_eq!(
        (
            node.get(path).status,
            node.read("/blobs").json()["blobs"].clone()
        ),
        (401, json!([]))
    );

    drop_files(&browser, "[new File(['second'], 'private.txt')]");
    browser.says(".upload .note", "already has a file of that name");
    assert_eq!(node.read(path).body, b"first");
    browser.press("Replace");
    eventually("it is replaced", || node.read(path).body == b"second");
    drop_files(&browser, "[new File(['third'], 'private.txt')]");
    browser.press("Keep both");
    eventually("it has another name", || {
        node.read(&path.replace(".txt", "%20(2).txt")).body == b"third"
    });

    std::fs::create_dir_all(folder.path().join("trip/day")).unwrap();
    ["trip/day/a.txt", "trip/.env"]
        .iter()
        .for_each(|name| std::fs::write(folder.path().join(name), "x").unwrap());
    browser.type_into("#folder", folder.path().join("trip").to_str().unwrap());
    browser.says("#toasts", "Left out 1 hidden file");
    holds(
        &node,
        &[
            "50% #1/",
            "50% #1/private (2).txt",
            "50% #1/private.txt",
            "50% #1/trip/day/a.txt",
        ],
    );
}

#[test]
fn files_and_folders_are_renamed_moved_and_deleted() {
    let node = Node::locked();
    ["a.txt", "b.txt", "old/x.txt%20", "old/deep/y.txt"]
        .iter()
        .for_each(|key| drop(node.write(&format!("/app/{key}"), key.as_bytes())));
    let browser = signed_in(&node, "/#/buckets/app/");
    let closed = || browser.eventually("the dialog is gone", "!document.querySelector('dialog')");
    browser.select("a.txt");
    browser.press("Rename");
    browser.answer("b.txt");
    browser.says("dialog [role=alert]", "b.txt exists already");
    browser.answer("c.txt");
    closed();
    browser.says("table.blobs", "c.txt");
    browser.select("old/");
    browser.press("Move");
    browser.answer("old/deep");
    browser.says("dialog [role=alert]", "into itself");
    browser.press("Cancel");
    browser.select("c.txt");
    browser.press("Move");
    browser.answer("new");
    closed();
    holds(
        &node,
        &["b.txt", "new/c.txt", "new/old/deep/y.txt", "new/old/x.txt "],
    );
    assert_eq!(node.read("/app/new/c.txt").body, b"a.txt");
    browser.select("new/");
    browser.press("Delete");
    browser.says("dialog", "Delete 1 folder?");
    browser.confirm();
    holds(&node, &["b.txt"]);
}

#[test]
fn a_private_file_in_a_public_bucket_stays_private_when_it_is_renamed_or_replaced() {
    let node = Node::locked();
    let key = format!("Bearer {ROOT}");
    node.write("/app/open.txt", b"x");
    assert_eq!(
        send(
            "PATCH",
            &node.url("/-/buckets/app?public=true"),
            &[("authorization", &key)],
            None
        )
        .status,
        200
    );
    assert_eq!(
        node.put_with(
            "/app/a.txt",
            &[("authorization", &key), ("x-amz-acl", "private")],
            b"x"
        )
        .status,
        200
    );
    let before = node.get("/app/a.txt").status;
    let browser = signed_in(&node, "/#/buckets/app/");
    browser.select("a.txt");
    browser.press("Rename");
    browser.answer("b.txt");
    holds(&node, &["b.txt", "open.txt"]);
    assert_eq!([before, node.get("/app/b.txt").status], [401, 401]);
    drop_files(&browser, "[new File(['new'], 'b.txt')]");
    browser.press("Replace");
    eventually("it is replaced", || node.read("/app/b.txt").body == b"new");
    assert_eq!(node.get("/app/b.txt").status, 401);
    browser.select("b.txt");
    browser.js("document.querySelector('.chosen button').click()", vec![]);
    browser.says("dialog", "Create link");
}

#[test]
fn a_move_keeps_what_somebody_writes_just_before_its_deletion() {
    let node = Node::locked();
    node.write("/app/a.txt", b"old");
    let browser = signed_in(&node, "/#/buckets/app/");
    browser.select("a.txt");
    browser.js(
        "const real = fetch; window.fetch = async (path, options) => { if (options.method === \
         'DELETE') await new Promise((resolve) => { window.go = resolve; }); return real(path, \
         options); }",
        vec![],
    );
    browser.press("Rename");
    browser.answer("b.txt");
    browser.eventually("the copy is made", "window.go");
    node.write("/app/a.txt", b"new");
    browser.js("go()", vec![]);
    browser.eventually(
        "the deletion is refused",
        "!document.querySelector('dialog [role=alert]').hidden",
    );
    assert_eq!(
        ["/app/a.txt", "/app/b.txt"].map(|path| node.read(path).text()),
        ["new", "old"]
    );
}

#[test]
fn a_file_with_concurrent_versions_is_not_moved() {
    let mut one = Node::alone();
    let two = Node::alone();
    for (node, text) in [(&one, b"one"), (&two, b"two")] {
        node.put("/-/buckets/app?consistency=eventual", b"");
        assert_eq!(node.put("/app/a.txt", text).status, 201);
    }
    one.restart_to_merge_into(&two);
    one.introduce(&two);
    let versions = format!("/blobs/{}/versions", one.head("/app/a.txt").header("blob"));
    eventually("both versions are known", || {
        one.get(&versions).json()["versions"][1].is_object()
    });
    let browser = Browser::at(&one.url("/#/buckets/app/"));
    browser.select("a.txt");
    browser.press("Rename");
    browser.answer("b.txt");
    browser.says("dialog [role=alert]", "has concurrent versions");
}

#[test]
fn the_files_of_a_site_cannot_be_changed() {
    let node = Node::alone();
    node.put("/app/-/files/a.txt", b"x");
    assert_eq!(
        send("PATCH", &node.url("/-/sites/app"), &[], None).status,
        200
    );
    let browser = Browser::at(&node.url("/#/buckets/app/"));
    browser.select("-/");
    browser.says(".warning", "gossip-cdn publish FOLDER app");
    assert_eq!(browser.count("#files, #folder, .chosen .danger"), 0);
}

#[test]
fn a_folder_is_filtered_and_sorted_beyond_its_first_page() {
    let node = Node::alone();
    assert_eq!(
        node.put("/-/buckets/app?consistency=eventual", b"").status,
        201
    );
    (0..1010).for_each(|number| {
        drop(node.put(
            &format!("/app/{number:04}.txt"),
            if number == 1007 { b"xx" } else { b"x" },
        ))
    });
    let browser = Browser::at(&node.url("/#/buckets/app/"));
    browser.says(".below", "50 shown, more available");
    browser.js(
        "const order = document.querySelector('select'); order.value = 'largest'; \
         order.dispatchEvent(new Event('change'))",
        vec![],
    );
    browser.says("tbody tr:first-child", "1007.txt");
    browser.type_into("input[type=search]", "09.TXT");
    browser.says(".below", "11 shown");
}

#[test]
fn a_large_upload_resumes_after_a_restart_of_the_node() {
    let mut node = Node::locked();
    let folder = tempfile::tempdir().unwrap();
    let bytes = noise(40 << 20, 1);
    let file = folder.path().join("film.mp4");
    std::fs::write(&file, &bytes).unwrap();
    node.write("/app/other.txt", b"x");
    let browser = signed_in(&node, "/#/buckets/app/");
    browser.says("table.blobs", "other.txt");
    // The second part is held back until the node is gone.
    browser.js(
        "window.parts = []; const { open, send } = XMLHttpRequest.prototype; \
         XMLHttpRequest.prototype.open = function (method, path) { \
         parts.push(path.split('=').pop()); open.call(this, method, path); }; \
         XMLHttpRequest.prototype.send = function (body) { window.go = () => send.call(this, \
         body); if (parts.length !== 2) go(); };",
        vec![],
    );
    browser.type_into("#files", file.to_str().unwrap());
    browser.eventually("the first part is stored", "parts.length === 2");
    node.server.kill();
    browser.js("go()", vec![]);
    browser.says(".upload .note", "goes on when it is back");
    node.restart();
    browser.says(".summary", "1 uploaded");
    assert_eq!(
        browser.js("return parts.filter((part) => part === '1').length", vec![]),
        1
    );
    assert!(node.read("/app/film.mp4").body == bytes);
}
