//! Tests the `trash` commands, its settings, and the undo that deleting commands print.

use std::time::Duration;

use gossip_cdn_cluster::{Node, eventually, noise};
use gossip_cdn_world::thread::{scope, sleep};

use super::cli::{Ended, at, file, run, run_with, text, uploaded};
use crate::virtual_time;

fn command(node: &Node, line: &str, code: i32) -> Ended {
    run(at(node), &Vec::from_iter(line.split(' '))).expect(code)
}

/// Returns the arguments of the undo that a command has printed.
fn undo_of(ended: &Ended) -> Option<&str> {
    let (_, rest) = ended.said.split_once("to undo the deletion: gossip-cdn ")?;
    rest.lines().next()
}

/// A locked node with the bucket `files`, in which each file holds its key.
fn filled() -> Node {
    let node = Node::locked();
    for key in ["a/1", "a/2", "a/old", "c"] {
        node.write(&format!("/files/{key}"), key.as_bytes());
    }
    node
}

#[test]
fn the_printed_undo_brings_back_what_its_command_deleted_and_nothing_else() {
    let _world = virtual_time();
    let node = filled();
    command(&node, "rm files/a/old", 0);
    let (folder, _) = file("1", b"a/1");
    let sync = format!("put {} --to files/a --delete", text(folder.path()));
    for (line, deleted) in [
        ("rm files/c", &["files/c"][..]),
        ("rm -r files/a", &["files/a/1", "files/a/2"]),
        (&sync, &["files/a/2"]),
        ("bucket rm -r files", &["files/a/1", "files/a/2", "files/c"]),
    ] {
        let ended = command(&node, line, 0);
        assert!(!ended.said.contains("everybody"));
        let restored = command(&node, undo_of(&ended).unwrap(), 0);
        assert_eq!(restored.lines(), deleted, "{line}");
        let warnings = restored.said.matches("default settings").count();
        assert_eq!(warnings, usize::from(line.starts_with("bucket")));
    }
    assert_eq!(node.read("/files/a/2").text(), "a/2");
    assert_eq!(node.read("/files/a/old").status, 410);
}

#[test]
fn an_undo_quotes_its_path_and_names_the_node_and_the_right_that_it_needs() {
    let _world = virtual_time();
    let node = filled();
    node.write("/files/it's%20$x&y+z", b"odd");
    let key = node.issue(&["delete:files"]);
    let words = ["rm", "files/it's $x&y+z", "--node", at(&node)];
    let ended = run_with("http://127.0.0.1:1", &[("GOSSIP_CDN_KEY", &key)], &words).expect(0);
    let undo = undo_of(&ended).unwrap();
    assert!(undo.starts_with(r"trash restore 'files/it'\''s $x&y+z' --since 2"));
    assert!(undo.ends_with(&format!("Z --node {}", at(&node))));
    assert!(ended.said.contains("admin right"));
}

#[test]
fn no_undo_is_printed_for_a_file_that_does_not_go_to_the_trash() {
    let _world = virtual_time();
    let node = filled();
    assert_eq!(undo_of(&command(&node, "rm -r files --dry-run", 0)), None);
    for (change, shown, has_undo) in [
        ("bucket set files --trash off", "trash=off", false),
        ("bucket set files --trash default", "trash=default", true),
        ("data settings trash=off", "trash=off", false),
        ("bucket set files --trash 48h", "trash=2d", true),
        ("bucket set files --keep-versions 30d", "trash=2d", false),
    ] {
        assert!(command(&node, change, 0).text().contains(shown), "{change}");
        command(&node, "trash empty --all --yes", 0);
        node.write("/files/new", change.as_bytes());
        let ended = command(&node, "rm files/new", 0);
        assert_eq!(undo_of(&ended).is_some(), has_undo, "{change}");
        let listed = command(&node, "trash ls", 0).lines().len();
        assert_eq!(listed, usize::from(has_undo), "{change}");
    }
}

#[test]
fn a_restore_names_each_file_that_it_leaves_out_and_then_fails() {
    let _world = virtual_time();
    let node = filled();
    command(&node, "trash restore", 2);
    command(&node, "trash restore files --all", 2);
    command(&node, "trash restore files", 3);
    command(&node, "rm files/a/1 files/a/2 files/c", 0);
    node.write("/files/a/1", b"newer");
    command(&node, "trash restore files/a --dry-run", 4);
    assert_eq!(node.read("/files/a/2").status, 410);

    let ended = command(&node, "trash restore files/a", 4);
    assert_eq!(ended.lines(), ["files/a/2"]);
    assert!(ended.said.contains("files/a/1: another version exists"));
    let page = command(&node, "trash ls files/a --since 1h --json", 0).json();
    let id = page["files"][0]["id"].as_str().unwrap();
    command(&node, "trash restore files/a/1 --to files/found", 0);
    assert_eq!(node.read("/files/found/1").text(), "a/1");
    assert_eq!(node.read("/files/a/1").text(), "newer");
    command(
        &node,
        &format!("trash restore files --id {id} --replace"),
        0,
    );
    assert_eq!(node.read("/files/a/1").text(), "a/1");

    command(&node, "bucket public files", 0);
    let ended = command(&node, "trash restore files/c --json", 4);
    assert_eq!(ended.json()["outcome"], "would-be-public");
    assert!(ended.said.contains("--public"));
    command(&node, "trash restore files/c --public", 0);
    assert_eq!(node.get("/files/c").text(), "c");
}

#[test]
fn a_restore_replaces_a_file_only_with_a_chosen_version_and_only_if_that_can_be_undone() {
    let _world = virtual_time();
    let node = filled();
    node.write("/files/c", b"newer");
    command(&node, "trash restore files --replace", 2);
    command(&node, "bucket set files --trash off", 0);
    let ended = command(&node, "trash restore files --since 1h --replace", 1);
    assert!(ended.said.contains("gone for good"));
    assert_eq!(node.read("/files/c").text(), "newer");
}

#[test]
fn a_public_blob_that_has_expired_is_not_published_again_unasked() {
    let _world = virtual_time();
    let node = Node::locked();
    let (_folder, path) = file("offer", b"until today");
    command(&node, &format!("put {path} --public --expires 2s"), 0);
    eventually("it has expired", || {
        command(&node, "trash ls", 0).lines().len() == 1
    });
    assert!(
        command(&node, "trash restore --blobs", 4)
            .said
            .contains("--public")
    );
    command(&node, "trash restore --blobs --public", 0);
}

#[test]
fn an_emptying_of_a_mistyped_path_is_no_success() {
    let _world = virtual_time();
    let node = filled();
    command(&node, "rm files/c", 0);
    command(&node, "trash empty file/c --yes", 3);
    command(&node, "trash empty files/a/1 --yes", 3);
    command(&node, "trash empty files/c --yes", 0);
}

#[test]
fn a_restore_of_many_files_takes_all_its_steps() {
    let _world = virtual_time();
    let node = Node::locked();
    for number in 0..210 {
        node.write(&format!("/files/{number}"), b"small");
    }
    let ended = command(&node, "rm -r files", 0);
    assert_eq!(
        command(&node, undo_of(&ended).unwrap(), 0).lines().len(),
        210
    );
}

#[test]
fn a_blob_comes_back_under_its_id_until_the_trash_is_emptied() {
    let _world = virtual_time();
    let node = Node::alone();
    let bytes = noise(300_000, 1);
    let id = uploaded(&node, "loose.bin", &bytes);
    let ended = command(&node, &format!("rm {id}"), 0);
    assert!(ended.said.contains("everybody can read the trash"));
    let listed = command(&node, "trash ls --blobs", 0);
    assert!(listed.text().contains(&format!("deleted  {id} loose.bin")));
    assert!(listed.said.contains("reaches back to 2"));
    let trash_bytes = || command(&node, "du --json", 0).json()["trash_bytes"].as_u64();
    eventually("the trash has the bytes", || trash_bytes() >= Some(300_000));
    let metrics = node.get("/metrics").text();
    assert!(metrics.contains("gossip_cdn_trash_entries 1\n"));
    assert!(metrics.contains("gossip_cdn_block_bytes 0\n"));

    command(&node, "trash empty --blobs", 2);
    command(&node, "trash empty --yes", 2);
    command(&node, undo_of(&ended).unwrap(), 0);
    assert!(node.get(&format!("/blobs/{id}")).body == bytes);
    command(&node, &format!("rm {id}"), 0);
    command(
        &node,
        &format!("trash empty {}/blobs/{id} --yes", at(&node)),
        0,
    );
    command(&node, "trash restore --blobs", 3);
    eventually("the bytes are gone", || trash_bytes() == Some(0));
}

#[test]
fn a_setup_file_sets_the_trash_of_the_network_and_of_a_bucket() {
    let _world = virtual_time();
    let node = Node::locked();
    let apply = |setup: &str, flags: &str| {
        let (_folder, path) = file("setup.toml", setup.as_bytes());
        let ended = command(&node, &format!("setup apply {path}{flags}"), 0);
        ended.text().to_owned()
    };
    let export = || command(&node, "setup export", 0).text().to_owned();
    let setup = "trash = \"3d\"\n\n[buckets.scratch]\ntrash = \"off\"\n";
    let changes = apply(setup, "");
    assert!(changes.contains("~ data settings: trash = \"3d\""));
    assert!(changes.contains("+ bucket scratch: trash = \"off\""));
    apply("[buckets.scratch]", "");
    assert!(export().contains(setup), "{}", export());
    apply("[buckets.scratch]", " --prune");
    assert!(!export().contains("trash"));
}

/// Shares a folder, and returns the id of the link.
fn share(node: &Node, path: &str) -> String {
    sleep(Duration::from_secs(1));
    let link = command(node, &format!("share {path} --json"), 0).json();
    sleep(Duration::from_secs(1));
    link["id"].as_str().unwrap().to_owned()
}

#[test]
fn a_restore_puts_no_file_under_a_link_that_did_not_open_it_unless_that_is_allowed() {
    let _world = virtual_time();
    let node = filled();
    let older = share(&node, "files/a/");
    command(&node, "rm files/a/1 files/c", 0);
    command(&node, "trash restore files/a/1", 0);
    let refused = command(&node, "trash restore files/c --to files/a", 4);
    assert!(refused.said.contains(&older), "{}", refused.said);

    command(&node, "bucket rm -r files --yes", 0);
    command(&node, "bucket create files", 0);
    command(&node, "share files/a/ --upload 1MiB", 0);
    command(&node, "trash restore files/a/1", 0);
    let newer = share(&node, "files/");
    let refused = command(&node, "trash restore files/a/2", 4);
    let reason = format!("it would become readable through the link {newer} to files/; --public");
    assert!(refused.said.contains(&reason), "{}", refused.said);
    assert_ne!(node.read("/files/a/2").status, 200);
    command(&node, "trash restore files/a/2 --public", 0);
    assert_eq!(node.read("/files/a/2").text(), "a/2");
}

#[test]
fn going_back_to_a_time_before_a_link_needs_a_confirmation() {
    let _world = virtual_time();
    let node = filled();
    command(&node, "bucket set files --keep-versions 30d", 0);
    let older = share(&node, "files/a/");
    node.write("/files/c", b"newer");
    let listing = command(&node, "ls --versions files/c --json", 0).json();
    let then = listing["versions"][0]["created"].as_str().unwrap();
    sleep(Duration::from_secs(2));
    command(&node, "rm files/a/1", 0);
    let newer = share(&node, "files/a/");

    let restore = format!("bucket restore files --at {then}");
    let said = command(&node, &restore, 4).said;
    assert!(said.contains(&newer) && !said.contains(&older), "{said}");
    assert_ne!(node.read("/files/a/1").status, 200);
    command(&node, &format!("{restore} --yes"), 0);
    assert_eq!(node.read("/files/a/1").text(), "a/1");
}

#[test]
fn a_restore_asks_about_a_link_to_its_last_files_before_it_changes_the_first() {
    let _world = virtual_time();
    let node = filled();
    command(&node, "bucket set files --keep-versions 30d", 0);
    node.write("/files/z/last", b"old");
    let listing = command(&node, "ls --versions files/z/last --json", 0).json();
    let then = listing["versions"][0]["created"].as_str().unwrap();
    sleep(Duration::from_secs(2));
    node.write("/files/a/1", b"new");
    node.write("/files/z/last", b"new");
    // With these, the restore needs a second request, which has at most 4,000 versions.
    scope(|scope| {
        for writer in 0..40 {
            let node = &node;
            scope.spawn(move || {
                for number in 0..100 {
                    node.write(&format!("/files/m/{writer}-{number}"), b"");
                }
            });
        }
    });
    let link = share(&node, "files/z/");

    let said = command(&node, &format!("bucket restore files --at {then}"), 4).said;
    assert!(said.contains(&link), "{said}");
    assert_eq!(node.read("/files/a/1").text(), "new");
}
