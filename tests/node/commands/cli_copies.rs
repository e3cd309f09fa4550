//! Tests `cp` to and from this machine, and that names survive the way there and back.
//!
//! They use real processes, because only those can have a working folder of their own.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;

use gossip_cdn_cluster::Node;
use gossip_cdn_protocol::BlobId;
use gossip_cdn_protocol::model::owner::OwnerId;
use tempfile::TempDir;

use super::cli::{Ended, at, command, feed_command};

/// A node with the bucket `shop`, and a working folder with `m/photo.jpg` and `m/sub/b.txt`.
struct Desk {
    node: Node,
    folder: TempDir,
}

impl Desk {
    fn new() -> Self {
        let desk = Self {
            node: Node::locked(),
            folder: TempDir::new().unwrap(),
        };
        desk.run("bucket create shop", 0);
        desk.write("m/photo.jpg", "photo");
        desk.write("m/sub/b.txt", "b");
        desk
    }

    /// Runs a command in the working folder, with `piped` on its standard input.
    fn run(&self, line: &str, code: i32) -> Ended {
        let mut command = command(at(&self.node), &Vec::from_iter(line.split(' ')));
        command.current_dir(self.folder.path());
        feed_command(command, b"piped").expect(code)
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.folder.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn local(&self, path: impl AsRef<Path>) -> String {
        fs::read_to_string(self.folder.path().join(path)).unwrap_or_default()
    }

    fn stored(&self, path: &str) -> String {
        self.node.read(&format!("/{path}")).text()
    }
}

#[test]
fn cp_copies_files_folders_and_streams_in_both_directions() {
    let desk = Desk::new();
    for (line, key, content) in [
        ("cp m/photo.jpg shop/", "photo.jpg", "photo"),
        ("cp m/photo.jpg s3://shop/new.jpg", "new.jpg", "photo"),
        (
            "cp m/photo.jpg m/sub/b.txt s3://shop/two/",
            "two/b.txt",
            "b",
        ),
        ("cp - s3://shop/in.txt", "in.txt", "piped"),
        ("cp -r m s3://shop", "m/sub/b.txt", "b"),
        ("cp -r m shop/renamed", "renamed/sub/b.txt", "b"),
        ("cp -r m/. shop/flat/", "flat/sub/b.txt", "b"),
    ] {
        desk.run(line, 0);
        assert_eq!(desk.stored(&format!("shop/{key}")), content, "{line}");
    }
    for (line, path, content) in [
        ("cp s3://shop/in.txt out.txt", "out.txt", "piped"),
        ("cp shop/in.txt .", "in.txt", "piped"),
        ("cp shop/in.txt ./new/", "new/in.txt", "piped"),
        ("cp -r s3://shop/renamed .", "renamed/sub/b.txt", "b"),
        ("cp -r s3://shop/m back", "back/sub/b.txt", "b"),
        ("cp -rT s3://shop/m new/", "new/sub/b.txt", "b"),
    ] {
        desk.run(line, 0);
        assert_eq!(desk.local(path), content, "{line}");
    }
    assert_eq!(desk.run("cp s3://shop/in.txt -", 0).text(), "piped");
    for line in [
        "cp m shop/",
        "cp s3://shop/m .",
        "cp - shop/",
        "cp -r shop/m -",
        "cp m/photo.jpg m/sub/b.txt shop/one",
        "cp m/photo.jpg ./other",
    ] {
        desk.run(line, 2);
    }
    desk.run("cp m/photo.jpg s3://missing/", 3);
}

#[test]
fn cp_replaces_a_file_only_with_force_and_a_dry_run_changes_nothing() {
    let desk = Desk::new();
    desk.node.write("/shop/photo.jpg", b"stored");
    for operands in ["m/photo.jpg shop/", "- shop/photo.jpg", "shop/photo.jpg m/"] {
        desk.run(&format!("cp {operands}"), 4);
        desk.run(&format!("cp --force --dry-run {operands}"), 0);
    }
    assert_eq!(desk.stored("shop/photo.jpg"), "stored");
    assert_eq!(desk.local("m/photo.jpg"), "photo");

    desk.run("cp -f shop/photo.jpg m/sub/b.txt", 0);
    assert_eq!(desk.local("m/sub/b.txt"), "stored");
    desk.run("cp -f m/photo.jpg shop/", 0);
    assert_eq!(desk.stored("shop/photo.jpg"), "photo");
    // An equal file counts as the copy.
    desk.run("cp m/photo.jpg shop/", 0);
    desk.run("cp shop/photo.jpg m/", 0);

    desk.write("m/.env", "secret");
    desk.run("cp -r m shop/", 0);
    desk.run("stat shop/m/.env", 3);
    desk.run("cp -r --hidden m shop/", 0);
    assert_eq!(desk.stored("shop/m/.env"), "secret");
}

#[test]
fn a_path_that_could_be_local_or_in_a_bucket_changes_neither() {
    let desk = Desk::new();
    for name in ["a", "b"] {
        desk.write(&format!("shop/{name}"), "local");
        desk.node.write(&format!("/shop/{name}"), name.as_bytes());
    }
    for line in [
        "cp -f shop/a shop/b",
        "cp -f shop/a s3://shop/b",
        "cp -f s3://shop/a shop/b",
        "mv -f shop/a shop/b",
        "mv -f ./shop/a s3://shop/b",
        "mv -f s3://shop/a ./shop/b",
        "cp -f s3://shop/a s3:/shop/b",
        "get shop/a -o s3://shop/b",
        "put shop/a s3://shop/b",
        "rm ./shop/a",
    ] {
        desk.run(line, 2);
    }
    assert_eq!(
        ["shop/a", "shop/b"].map(|path| desk.local(path)),
        ["local"; 2]
    );
    assert_eq!(
        ["shop/a", "shop/b"].map(|path| desk.stored(path)),
        ["a", "b"]
    );

    desk.run("cp -f s3://shop/a ./shop/b", 0);
    desk.run("cp -f ./shop/a s3://shop/b", 0);
    assert_eq!(
        [desk.local("shop/b"), desk.stored("shop/b")],
        ["a", "local"]
    );
}

#[test]
fn get_writes_every_name_that_put_has_stored() {
    let desk = Desk::new();
    let long = "x".repeat(255);
    let names = [
        "Icon\r",
        "a\u{200e}b.jpg",
        "two\nlines",
        "back\\slash",
        " space ",
        "-rf",
        ".gossip-cdn-notes",
        &long,
    ];
    for name in names {
        desk.write(&format!("odd/{name}"), name);
    }
    desk.run("put odd --hidden --to shop/odd", 0);
    let printed = desk.run("get shop/odd/ -o got/", 0);
    assert!(!printed.text().contains(['\r', '\u{200e}']));
    desk.run("cp -r s3://shop/odd copied", 0);
    for name in names {
        for folder in ["got", "copied"] {
            assert_eq!(desk.local(Path::new(folder).join(name)), name);
        }
    }
    desk.run("get shop/odd/Icon\r -o one/", 0);
    assert_eq!(desk.local("one/Icon\r"), "Icon\r");
}

#[test]
fn cp_does_not_leave_its_folder_through_a_symbolic_link() {
    let desk = Desk::new();
    desk.node.write("/shop/in/link/photo.jpg", b"theirs");
    desk.write("out/other", "");
    let root = desk.folder.path();
    symlink(root.join("m"), root.join("out/link")).unwrap();
    desk.run("cp -rfT s3://shop/in ./out", 4);
    assert_eq!(desk.local("m/photo.jpg"), "photo");
}

#[test]
fn two_files_of_one_command_never_go_to_the_same_place() {
    let desk = Desk::new();
    for folder in ["a", "b"] {
        desk.write(&format!("{folder}/x"), folder);
        desk.run(&format!("cp ./{folder}/x s3://shop/{folder}/"), 0);
    }
    desk.run("cp -f ./a/x ./b/x s3://shop/up/", 4);
    desk.run("cp -f s3://shop/a/x s3://shop/b/x ./m/", 4);
    desk.run("mv -f shop/a/x shop/b/x shop/moved/", 4);
    assert_eq!(desk.local("m/x"), "a");
    let stored = ["up/x", "moved/x", "b/x"].map(|key| desk.stored(&format!("shop/{key}")));
    assert_eq!(stored, ["a", "a", "b"]);
}

#[test]
fn a_download_follows_no_planted_link_and_keeps_the_mode_of_the_file_that_it_replaces() {
    let desk = Desk::new();
    desk.run("cp m/sub/b.txt s3://shop/in", 0);
    let photo = desk.folder.path().join("m/photo.jpg");
    let id = BlobId::of_key(OwnerId::FOUNDER, "shop", "in");
    let link = desk
        .folder
        .path()
        .join(format!("m/sub/.gossip-cdn-{id}.part"));
    symlink(&photo, link).unwrap();
    desk.run("cp s3://shop/in ./m/sub/", 1);
    assert_eq!(desk.local("m/photo.jpg"), "photo");

    for line in [
        "cp -f s3://shop/in ./m/photo.jpg",
        "get shop/in -o m/photo.jpg",
    ] {
        desk.write("m/photo.jpg", "photo");
        fs::set_permissions(&photo, fs::Permissions::from_mode(0o600)).unwrap();
        desk.run(line, 0);
        assert_eq!(desk.local("m/photo.jpg"), "b");
        assert_eq!(
            photo.metadata().unwrap().permissions().mode() & 0o777,
            0o600
        );
    }
}

#[test]
fn a_repeated_copy_of_a_folder_does_not_nest_it() {
    let desk = Desk::new();
    for (source, destination) in [
        ("./m", "s3://shop/up"),
        ("s3://shop/up", "s3://shop/across"),
        ("s3://shop/across", "./down"),
    ] {
        desk.run(&format!("cp -r {source} {destination}"), 0);
        let refusal = desk.run(&format!("cp -r {source} {destination}"), 2);
        assert!(refusal.said.contains(&format!("Write {source}/ ")));
        desk.run(&format!("cp -r {source}/ {destination}"), 0);
        desk.run(&format!("cp -r {source}/ {destination}/"), 0);
    }
    assert_eq!(desk.run("ls -r shop", 0).text().matches("b.txt").count(), 2);
    assert_eq!(desk.local("down/sub/b.txt"), "b");
    assert!(!desk.folder.path().join("down/across").exists());
}

#[test]
fn excluded_files_are_neither_copied_nor_moved() {
    let desk = Desk::new();
    desk.write("m/subway.md", "kept");
    desk.run("cp -r m s3://shop/all", 0);
    for line in [
        "cp -r ./m s3://shop/up",
        "cp -r s3://shop/all ./down",
        "mv -r shop/all shop/moved",
    ] {
        let said = desk
            .run(&format!("{line} --exclude sub --exclude *.jpg"), 0)
            .said;
        assert!(said.contains("excluded 2 files"), "{line}: {said}");
    }
    let stored = desk.run("ls -r shop", 0);
    let paths = stored
        .text()
        .split_whitespace()
        .filter(|it| it.contains('/'));
    let expected = [
        "all/photo.jpg",
        "all/sub/b.txt",
        "moved/subway.md",
        "up/subway.md",
    ];
    assert_eq!(Vec::from_iter(paths), expected);
    assert_eq!(desk.local("down/subway.md"), "kept");
    assert!(!desk.folder.path().join("down/sub").exists());
    desk.run("cp -r m s3://shop/other --exclude ?.txt", 2);

    let said = desk.run("cp -r m s3://shop/deep --exclude b.txt", 0).said;
    assert!(said.contains("excluded 1 file"), "{said}");
    // A file cannot nest, so it needs no slash after an existing folder.
    desk.run("cp -r m/sub/b.txt s3://shop/deep", 0);
    desk.run("cp -r s3://shop/deep/b.txt ./down", 0);
}
