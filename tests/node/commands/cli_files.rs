//! Tests `ls`, `cp`, `mv`, `rm` and `du` on buckets, folders and blobs, and `--json`.

use gossip_cdn_cluster::Node;
use serde_json::json;

use super::cli::{self, Ended, at, run, run_with};
use crate::sites::folder::Folder;
use crate::virtual_time;

fn command(node: &Node, line: &str, code: i32) -> Ended {
    run(at(node), &Vec::from_iter(line.split(' '))).expect(code)
}

/// The last column of a command's output, without its titles.
fn names(node: &Node, line: &str) -> Vec<String> {
    command(node, line, 0)
        .lines()
        .iter()
        .filter_map(|line| Some(line.rsplit("  ").next()?.to_owned()))
        .filter(|name| !["NAME", "BUCKET", ""].contains(&name.as_str()))
        .collect()
}

/// A locked node with the bucket `files`, in which each file holds its key.
fn filled() -> Node {
    let node = Node::locked();
    for key in ["a/1", "a/b/2", "ab", "c"] {
        node.write(&format!("/files/{key}"), key.as_bytes());
    }
    node
}

#[test]
fn ls_shows_buckets_blobs_folders_and_files() {
    let _world = virtual_time();
    let node = filled();
    node.write("/loose.txt", b"loose");
    assert_eq!(names(&node, "ls"), ["files/", "loose.txt"]);
    assert_eq!(names(&node, "ls files/a"), ["a/b/", "a/1"]);
    assert_eq!(names(&node, "ls -r files/a/"), ["a/1", "a/b/2"]);
    assert_eq!(names(&node, "ls files/ab"), ["ab"]);
    command(&node, "ls files/none", 3);
    command(&node, "ls files --limit 1", 2);
    command(&node, "ls -r --all", 2);
    let key = node.issue(&["read:files"]);
    for name in ["ls", "du"] {
        assert!(
            run_with(at(&node), &[("GOSSIP_CDN_KEY", &key)], &[name])
                .expect(0)
                .text()
                .contains("files/")
        );
    }
}

#[test]
fn a_recursive_delete_says_how_much_it_removes_and_a_dry_run_removes_nothing() {
    let _world = virtual_time();
    let node = filled();
    for folder in ["files", "files/a", "files/a/"] {
        assert!(
            command(&node, &format!("rm {folder}"), 2)
                .said
                .contains("add -r")
        );
    }
    assert_eq!(
        names(&node, "rm -r files/a files/c --dry-run"),
        ["files/a/1", "files/a/b/2", "files/c"]
    );
    assert!(
        command(&node, "rm -r files/a", 0)
            .said
            .contains("deleted 2 files (8 bytes)")
    );
    command(&node, "rm files/none files/c", 3);
    assert_eq!(names(&node, "ls -r files"), ["ab"]);
    command(&node, "rm -r files", 0);
    assert!(names(&node, "ls files").is_empty());
}

#[test]
fn a_closed_pipe_does_not_stop_a_delete_and_the_link_of_one_version_deletes_nothing() {
    let node = filled();
    let version = node.read("/files/c").header("version").to_owned();
    command(
        &node,
        &format!("rm {}?version={version}", node.url("/files/c")),
        2,
    );
    let (_, closed) = std::io::pipe().unwrap();
    assert!(
        cli::command(at(&node), &["rm", "-r", "--json", "files/a", "files/ab"])
            .stdout(closed)
            .output()
            .unwrap()
            .status
            .success()
    );
    assert_eq!(names(&node, "ls -r files"), ["c"]);
}

#[test]
fn a_link_to_another_network_does_not_stand_for_the_file_of_that_name() {
    let _world = virtual_time();
    let node = filled();
    let stranger = filled();
    let link = command(&stranger, "share files/c", 0).lines()[0].to_string();
    let by_id = stranger.url(&format!(
        "/blobs/{}",
        stranger.read("/files/c").header("blob")
    ));
    for line in [
        format!("rm {link}"),
        format!("rm {by_id}"),
        format!("cp {link} files/d"),
        format!("mv {link} files/d"),
    ] {
        assert!(
            command(&node, &line, 2)
                .said
                .contains("not show the same file"),
            "{line}"
        );
    }
    let own = command(&node, "share files/ab", 0).lines()[0].replace("127.0.0.1", "localhost");
    command(&node, &format!("rm {own}"), 0);
    assert_eq!(names(&node, "ls -r files"), ["a/1", "a/b/2", "c"]);
}

#[test]
fn a_folder_needs_its_slash_only_if_a_file_has_its_name() {
    let _world = virtual_time();
    let node = filled();
    let key = node.issue(&["read:files/a/"]);
    for line in [&["share", "files/a"][..], &["ls", "--versions", "files/a"]] {
        run_with(at(&node), &[("GOSSIP_CDN_KEY", &key)], line).expect(0);
    }
    node.write("/files/a", b"a file");
    for line in ["rm -r files/a", "mv -r files/a files/z"] {
        assert!(
            command(&node, line, 2)
                .said
                .contains("both a file and a folder")
        );
    }
    command(&node, "rm -r files/a/", 0);
    assert_eq!(names(&node, "ls -r files"), ["a", "ab", "c"]);
}

#[test]
fn a_move_replaces_nothing_without_force_and_can_be_repeated() {
    let _world = virtual_time();
    let node = filled();
    node.write("/other/x/1", b"precious");
    node.write("/files/a/%C3%A9%20+%25%3F", b"odd");
    command(&node, "mv -r --merge files/a other/x --force --dry-run", 0);
    command(&node, "mv -r --merge files/a other/x --dry-run", 4);
    command(&node, "cp files/a/b/2 other/x/b/", 0);
    assert!(
        command(&node, "mv -r --merge files/a other/x", 4)
            .said
            .contains("moved 2 files")
    );
    assert_eq!(names(&node, "ls -r files"), ["a/1", "ab", "c"]);
    assert_eq!(names(&node, "ls -r other"), ["x/1", "x/b/2", "x/é +%?"]);
    assert_eq!(node.read("/other/x/1").text(), "precious");
    command(&node, "mv -r --merge files/a other/x --force", 0);
    command(&node, "mv other/x/1 other/x/b", 0);
    assert_eq!(command(&node, "get other/x/b/1", 0).text(), "a/1");
}

#[test]
fn a_move_onto_itself_or_to_nowhere_changes_nothing() {
    let _world = virtual_time();
    let node = filled();
    node.write("/files/a/a/1", b"would replace a/1");
    let before = names(&node, "ls -r files");
    for operands in [
        "files/c files",
        "-r files/a files/a/",
        "-r files/a files/a/b",
        "-r files/a files",
        "-r --merge files/a files",
        "files/a files/z",
        "./c files",
    ] {
        command(&node, &format!("mv --force {operands}"), 2);
    }
    command(&node, "mv files/c nowhere", 3);
    assert_eq!(names(&node, "ls -r files"), before);
}

#[test]
fn a_blob_moves_into_a_bucket_with_its_name() {
    let _world = virtual_time();
    let node = filled();
    let link = node.write("/loose.txt", b"loose").text();
    command(&node, &format!("mv {} files/c", link.trim()), 4);
    command(&node, &format!("mv {} files/a/", link.trim()), 0);
    assert_eq!(
        (node.read("/files/a/loose.txt").text(), names(&node, "ls")),
        ("loose".into(), vec!["files/".into()])
    );
}

#[test]
fn a_private_file_stays_private_when_it_is_renamed_or_copied_over() {
    let _world = virtual_time();
    let node = filled();
    let key = format!("Bearer {}", node.issue(&["admin"]));
    let headers = [
        ("authorization", key.as_str()),
        ("x-amz-user-agent", "test"),
        ("x-amz-acl", "private"),
    ];
    assert_eq!(
        node.put_with("/files/a/secret", &headers, b"secret").status,
        200
    );
    command(&node, "mv -r files/a files/z", 0);
    command(&node, "bucket public files", 0);
    assert_eq!(
        node.put_with("/files/twin", &headers[..2], b"secret")
            .status,
        200
    );
    command(&node, "cp files/twin files/z/secret", 0);
    assert_eq!(
        ["/files/z/1", "/files/z/secret"].map(|path| node.get(path).status == 200),
        [true, false]
    );
    assert_eq!(node.read("/files/z/secret").text(), "secret");
}

#[test]
fn du_keeps_current_files_and_earlier_versions_apart() {
    let _world = virtual_time();
    let node = filled();
    node.write("/loose.txt", b"loose");
    command(&node, "bucket set files --keep-versions 30d", 0);
    command(&node, "bucket rm -r files", 4);
    assert!(
        command(&node, "rm -r files/a/b", 0)
            .said
            .contains("frees no space")
    );
    let folder = &command(&node, "du files --json", 0).json()["entries"]["files/a/"];
    assert_eq!(
        [&folder["current"], &folder["earlier"]],
        [
            &json!({"files": 1, "bytes": 3}),
            &json!({"files": 1, "bytes": 5})
        ]
    );
    assert_eq!(
        command(&node, "du --json", 0).json()["total"]["current"],
        json!({"files": 4, "bytes": 11})
    );
    assert_eq!(
        names(&node, "du"),
        ["files/", "(outside buckets)", "(total)"]
    );
}

#[test]
fn the_commands_that_scripts_need_print_json() {
    let _world = virtual_time();
    let node = filled();
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("index.html"), "page").unwrap();
    let path = folder.path().display();
    for (line, field) in [
        ("share files/a/", "url"),
        ("invite", "invitation"),
        ("bucket quota files", "usage"),
        ("cp files/c files/d", "to"),
        (&format!("put {path} --to files"), "uploaded"),
        (
            &format!("publish {path} www --domain www.example.org"),
            "release",
        ),
        (&format!("backup {path}/backup"), "copied_bytes"),
    ] {
        assert!(
            !command(&node, &format!("{line} --json"), 0).json()[field].is_null(),
            "{line}"
        );
    }
}

#[test]
fn the_opposite_of_a_move_that_is_under_way_deletes_nothing() {
    let _world = virtual_time();
    let node = filled();
    // This is what `mv files/c files/d` has done before it deletes.
    command(&node, "cp files/c files/d", 0);
    for line in ["mv files/d files/c", "mv --force files/d files/c"] {
        assert!(
            command(&node, line, 4)
                .said
                .contains("older file with the same content")
        );
    }
    command(&node, "mv files/c files/d", 0);
    assert_eq!(names(&node, "ls files"), ["a/", "ab", "d"]);
}

#[test]
fn put_and_the_trash_point_to_the_versions_of_a_bucket_that_keeps_them() {
    let _world = virtual_time();
    let node = filled();
    command(&node, "bucket set files --keep-versions 30d", 0);
    let folder = Folder::with(&[("1", "newer")]);
    let said = command(&node, &format!("put {}/ --to files/a", folder.path()), 0).said;
    assert!(
        said.contains("`gossip-cdn ls --versions files/a/`"),
        "{said}"
    );
    let said = command(&node, "trash restore files/a/1", 3).said;
    assert!(
        said.contains("`gossip-cdn ls --versions files/a/1`"),
        "{said}"
    );
}

#[test]
fn cp_of_an_earlier_version_names_get_and_put_even_after_a_move() {
    let _world = virtual_time();
    let node = filled();
    command(&node, "bucket set files --keep-versions 30d", 0);
    node.write("/files/c", b"newer");
    let earlier = &command(&node, "ls --versions files/c --json", 0).json()["versions"][1];
    let copy = format!("cp {} files/copy", earlier["id"].as_str().unwrap());
    command(&node, "mv files/c files/d", 0);
    let said = command(&node, &copy, 2).said;
    assert!(said.contains("use `get` and `put`"), "{said}");
}

#[test]
fn ls_lists_versions_for_get_and_a_dry_run_restores_none() {
    let _world = virtual_time();
    let node = filled();
    command(&node, "bucket set files --keep-versions 30d", 0);
    node.write("/files/a/1", b"newer");
    assert_eq!(
        names(&node, "ls --versions files/a"),
        ["a/1", "a/1", "a/b/2"]
    );
    let earlier = &command(&node, "ls --versions files/a/1 --json", 0).json()["versions"][1];
    assert_eq!(
        command(
            &node,
            &format!("get {}", earlier["id"].as_str().unwrap()),
            0
        )
        .text(),
        "a/1"
    );
    let restore = format!(
        "bucket restore files --dry-run --at {}",
        earlier["created"].as_str().unwrap()
    );
    assert!(
        command(&node, &restore, 0)
            .text()
            .contains("would restore 1 file")
    );
    assert_eq!(node.read("/files/a/1").text(), "newer");
}

#[test]
fn a_folder_keeps_its_name_inside_another_folder() {
    let _world = virtual_time();
    let node = Node::locked();
    for key in [
        "2025/report",
        "2026/report",
        "2027/report",
        "archive/report",
    ] {
        node.write(&format!("/box/{key}"), key.as_bytes());
    }
    command(&node, "mv -r box/2025 box/archive/", 0);
    command(&node, "mv -r -f box/2026/ box/archive", 0);
    command(&node, "cp -r box/2027 box/new/", 0);
    command(&node, "mv -r box/2027 box/renamed", 0);
    let expected = [
        "archive/2025/report",
        "archive/2026/report",
        "archive/report",
        "new/2027/report",
        "renamed/report",
    ];
    assert_eq!(names(&node, "ls -r box"), expected);
    assert_eq!(node.read("/box/archive/report").text(), "archive/report");
    command(&node, "bucket create twin", 0);
    command(&node, "cp -r box twin", 0);
    assert_eq!(names(&node, "ls -r twin"), expected);
}

#[test]
fn put_deletes_nothing_that_it_has_skipped_and_its_dry_run_changes_nothing() {
    let _world = virtual_time();
    let node = Node::locked();
    let folder = Folder::with(
        &[
            "d/a",
            "d/b",
            "d/photos/1.jpg",
            "d/photos/2.jpg",
            "d/photos2",
            "d/sub/c",
        ]
        .map(|path| (path, "old")),
    );
    let root = std::path::Path::new(folder.path());
    let put = format!("put {}/d --to box/d --delete", folder.path());
    assert_eq!(names(&node, &format!("{put} --dry-run")).len(), 6);
    command(&node, "ls box", 3);
    command(&node, &put, 0);
    for (path, moved) in [("d/photos", "moved"), ("d/sub/c", "c"), ("d", "real")] {
        std::fs::rename(root.join(path), root.join(moved)).unwrap();
        std::os::unix::fs::symlink(root.join(moved), root.join(path)).unwrap();
    }
    std::fs::remove_file(root.join("d/photos2")).unwrap();
    folder.write("d/b", "new");
    folder.write("d/e", "new");
    let before = node.root();
    assert_eq!(
        names(&node, &format!("{put} --dry-run --public")),
        ["replace box/d/b", "upload box/d/e", "delete box/d/photos2"]
    );
    assert_eq!(node.root(), before);
    let said = command(&node, &put, 0).said;
    for expected in [
        "box/d/b exists, and will be replaced",
        "2 uploaded, 1 unchanged, 1 deleted",
        "replaced 1 file; `gossip-cdn trash ls box/d/`",
    ] {
        assert!(said.contains(expected), "{said}");
    }
    assert_eq!(
        names(&node, "ls -r box"),
        [
            "d/a",
            "d/b",
            "d/e",
            "d/photos/1.jpg",
            "d/photos/2.jpg",
            "d/sub/c"
        ]
    );
}

#[test]
fn a_restore_that_would_delete_everything_needs_a_confirmation() {
    let _world = virtual_time();
    let node = filled();
    command(&node, "bucket set files --keep-versions 30d", 0);
    let restore = "bucket restore files/a --at 2001-01-01T00:00Z";
    let refusal = command(&node, restore, 4).said;
    assert!(refusal.contains("deletes everything in files/a/ (2 files)"));
    node.as_admin("POST", "/-/buckets/files/restore?at=2001-01-01T00:00:00Z")
        .problem(409);
    command(&node, &format!("{restore} --dry-run"), 0);
    assert_eq!(names(&node, "ls -r files"), ["a/1", "a/b/2", "ab", "c"]);

    command(&node, &format!("{restore} --yes"), 0);
    assert_eq!(names(&node, "ls -r files"), ["ab", "c"]);
    command(&node, restore, 0);
}

#[test]
fn put_does_not_flatten_a_folder() {
    let _world = virtual_time();
    let node = Node::locked();
    let folder = Folder::with(&[("a.txt", "1"), ("b/a.txt", "2")]);
    let put = format!("put {}", folder.path());
    let refusal = command(&node, &put, 2).said;
    assert!(refusal.contains("b/a.txt") && refusal.contains("--to"));
    assert!(names(&node, "ls").is_empty());
    command(&node, &format!("{put} --to box"), 0);
    assert_eq!(names(&node, "ls -r box"), ["a.txt", "b/a.txt"]);
}
