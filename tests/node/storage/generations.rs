//! Tests the generations of a backup in a folder, how files are read from them, and who hears of
//! the last one.

use std::fs;
use std::path::{Path, PathBuf};

use gossip_cdn_cluster::peers::{Peers, await_whole};
use gossip_cdn_cluster::{Node, eventually, noise};
use serde_json::Value;
use tempfile::TempDir;

use super::backup::{
    KEEP_ONE, back_up, files, json_in, latest_generation, piece, piece_named, restore,
};
use crate::commands::cli::{Ended, at, run};
use crate::virtual_time;

const DAY_MILLIS: i64 = 86_400_000;

/// Returns a temporary folder, and in it the paths of a backup and of an output.
fn folders() -> (TempDir, PathBuf, PathBuf) {
    let folder = TempDir::new().unwrap();
    let [dir, out] = ["backup", "out"].map(|name| folder.path().join(name));
    (folder, dir, out)
}

fn ls(dir: &Path, words: &[&str]) -> Ended {
    run(
        "",
        &[&["backup", "ls", dir.to_str().unwrap()], words].concat(),
    )
}

/// One field of each line that `backup ls` prints.
fn listed(dir: &Path, words: &[&str], field: &str) -> Vec<Value> {
    let ended = ls(dir, &[words, &["--json"]].concat()).expect(0);
    let field_of = |line| serde_json::from_str::<Value>(line).unwrap()[field].take();
    ended.text().lines().map(field_of).collect()
}

fn get(dir: &Path, out: &Path, words: &[&str]) -> Ended {
    let [dir, out] = [dir, out].map(|path| path.to_str().unwrap());
    run("", &[&["backup", "get", dir, "-o", out], words].concat())
}

/// What `doctor` says of backups.
fn finding(node: &Node) -> Value {
    let report = run(at(node), &["doctor", "--json"]).json();
    let mut checks = report["checks"].as_array().unwrap().iter();
    checks
        .find(|check| check["check"] == "backup")
        .unwrap()
        .clone()
}

#[test]
fn a_folder_that_was_deleted_before_the_last_run_comes_back_without_a_node() {
    let _world = virtual_time();
    let node = Node::alone();
    let (_folder, dir, out) = folders();
    let contents = [
        ("deep/noise", noise(200_000, 1)),
        ("empty", Vec::new()),
        (
            "two-compressed-blocks",
            b"all work, no play".repeat(1 << 20),
        ),
    ];
    for (name, bytes) in &contents {
        assert_eq!(node.put(&format!("/office/x/{name}"), bytes).status, 201);
    }
    node.put("/office/xy", b"beside the folder");
    node.upload("loose.txt", b"loose");
    let first = back_up(&node, &dir, &["--json"]).expect(0).json();
    assert!(first["copied_bytes"].as_u64().unwrap() < 1 << 20);
    run(at(&node), &["rm", "-r", "office/x"]).expect(0);
    back_up(&node, &dir, &[]).expect(0);
    drop(node);

    let before = files(&dir);
    assert_eq!(ls(&dir, &[]).expect(0).lines().len(), 1 + 2);
    assert_eq!(listed(&dir, &["office"], "path"), ["office/xy"]);
    assert_eq!(listed(&dir, &["--at=1"], "path").len(), 5);
    assert!(
        get(&dir, &out, &["office/x"])
            .expect(3)
            .said
            .contains("--at")
    );
    get(&dir, &out, &["office/x", "--at=2001-01-01"]).expect(3);
    get(
        &dir,
        &out,
        &["office/x", "--at", first["time"].as_str().unwrap()],
    )
    .expect(0);
    assert_eq!(files(&out).len(), 3);
    for (name, bytes) in &contents {
        assert!(fs::read(out.join(name)).unwrap() == *bytes, "{name}");
    }

    assert_eq!(listed(&dir, &["blobs"], "file_name"), ["loose.txt"]);
    let blob = listed(&dir, &["blobs"], "path").remove(0);
    get(&dir, &out.join("one"), &[blob.as_str().unwrap()]).expect(0);
    assert_eq!(fs::read(out.join("one")).unwrap(), b"loose");
    get(&dir, &out, &["office/xy"]).expect(0);
    assert_eq!(fs::read(out.join("xy")).unwrap(), b"beside the folder");
    assert_eq!(files(&dir), before);
}

#[test]
fn get_overwrites_nothing_and_names_each_file_that_it_cannot_bring_back() {
    let _world = virtual_time();
    let node = Node::alone();
    let (folder, dir, out) = folders();
    let failing = ["damaged", "edited", "link/outside", "missing"];
    for name in failing.into_iter().chain(["same", "whole"]) {
        node.put(&format!("/app/{name}"), name.as_bytes());
    }
    back_up(&node, &dir, &[]).expect(0);
    fs::write(piece(&dir, b"damaged"), b"DAMAGED").unwrap();
    fs::remove_file(piece(&dir, b"missing")).unwrap();
    fs::create_dir(&out).unwrap();
    fs::write(out.join("edited"), b"EDITED").unwrap();
    fs::write(out.join("same"), b"same").unwrap();
    std::os::unix::fs::symlink(folder.path(), out.join("link")).unwrap();

    let mut expected = files(folder.path());
    let ended = get(&dir, &out, &["app"]).expect(1);
    assert_eq!(ended.lines().len(), 2);
    for name in failing {
        assert!(ended.said.contains(&format!("app/{name}: ")), "{name}");
    }
    get(&dir, &out.join("edited"), &["app/whole"]).expect(4);
    expected.extend(files(&out.join("whole")));
    assert_eq!(files(folder.path()), expected);
    assert_eq!(fs::read(out.join("edited")).unwrap(), b"EDITED");

    node.delete("/app/damaged");
    let said = back_up(&node, &dir, &["--verify"]).expect(1).said;
    assert!(said.contains("their files: generations/000001") && !said.contains("/000002"));
}

#[test]
fn a_generation_of_one_node_is_not_taken_for_the_latest_of_the_network() {
    let _world = virtual_time();
    let node = Node::alone();
    let (_folder, dir, out) = folders();
    node.put("/app/file", b"content");
    back_up(&node, &dir, &[]).expect(0);
    back_up(&node, &dir, &["--local"]).expect(0);
    assert!(get(&dir, &out, &["app"]).expect(2).said.contains("--at"));
    get(&dir, &out, &["app", "--at", "1"]).expect(0);
}

#[test]
fn a_generation_that_cannot_be_read_is_not_skipped_and_keeps_its_contents() {
    let _world = virtual_time();
    let node = Node::alone();
    let (_folder, dir, out) = folders();
    for content in ["first", "second"] {
        node.put("/app/file", content.as_bytes());
        back_up(&node, &dir, &[]).expect(0);
    }
    let path = latest_generation(&dir);
    let genuine = json_in(&path);
    let mut altered = genuine.clone();
    altered["summary"]["is_complete"] = false.into();
    fs::write(&path, altered.to_string()).unwrap();
    for ended in [
        restore(&dir, &out),
        get(&dir, &out, &["app"]),
        ls(&dir, &[]),
    ] {
        assert!(ended.expect(1).said.contains("generations/000002"));
    }
    get(&dir, &out, &["app", "--at=1"]).expect(0);

    node.delete("/app/file");
    assert!(
        back_up(&node, &dir, KEEP_ONE)
            .expect(1)
            .said
            .contains("no space is freed")
    );
    fs::write(&path, genuine.to_string()).unwrap();
    fs::write(piece_named(&dir, &genuine["summary"]["list"]), b"").unwrap();
    assert!(
        back_up(&node, &dir, &[])
            .expect(1)
            .said
            .contains("no space is freed")
    );
    assert!(piece(&dir, b"second").exists());
    fs::remove_file(&path).unwrap();
    back_up(&node, &dir, &[]).expect(0);
    assert!(!piece(&dir, b"second").exists());
}

#[test]
fn a_run_without_flags_keeps_what_the_last_run_or_the_default_keeps() {
    let _world = virtual_time();
    let node = Node::alone();
    let (_folder, dir, _) = folders();
    let run_times = |count, flags| {
        for _ in 0..count {
            back_up(&node, &dir, flags).expect(0);
        }
        listed(&dir, &[], "generation")
    };
    assert_eq!(run_times(4, &["--keep-last=5"]), [1, 2, 3, 4]);
    assert_eq!(run_times(2, &[]), [2, 3, 4, 5, 6]);
    assert_eq!(run_times(1, KEEP_ONE), [7]);
    assert_eq!(run_times(3, &[]), [8, 9, 10]);
}

#[test]
fn a_truncated_piece_is_copied_again_without_verify() {
    let _world = virtual_time();
    let node = Node::alone();
    let (_folder, dir, out) = folders();
    let contents = [noise(100, 1), noise(200_000, 2)];
    node.write("/app/small", &contents[0]);
    node.write("/app/large", &contents[1]);
    back_up(&node, &dir, &[]).expect(0);
    for bytes in &contents {
        fs::write(piece(&dir, bytes), &bytes[..50]).unwrap();
    }
    get(&dir, &out.join("before"), &["app"]).expect(1);
    back_up(&node, &dir, &[]).expect(0);
    get(&dir, &out.join("after"), &["app"]).expect(0);
}

#[test]
fn any_node_of_the_owner_continues_a_backup_and_all_hear_of_it() {
    let _world = virtual_time();
    let nodes = Peers::of(3).start_all();
    await_whole(&nodes);
    let (_folder, dir, _) = folders();
    back_up(&nodes[0], &dir, &[]).expect(0);
    let second = back_up(&nodes[1], &dir, &[KEEP_ONE, &["--json"]].concat())
        .expect(0)
        .json();
    eventually("the third node knows the time", || {
        nodes[2].status()["last_backup"]["time"] == second["time"]
    });
    for node in [0, 1, 1] {
        back_up(&nodes[node], &dir, &[KEEP_ONE, &["--local"]].concat()).expect(0);
    }
    assert_eq!(listed(&dir, &[], "generation"), [2, 3, 5]);

    let before = files(&dir);
    assert!(
        back_up(&Node::locked(), &dir, &[])
            .expect(2)
            .said
            .contains("another network")
    );
    assert_eq!(files(&dir), before);
}

#[test]
fn an_open_node_that_has_lost_its_disk_adds_no_generation_until_it_is_restored() {
    let _world = virtual_time();
    let mut node = Node::alone();
    let (_folder, dir, out) = folders();
    node.put("/app/file", b"kept");
    back_up(&node, &dir, &[]).expect(0);
    let before = files(&dir);

    node.lose_disk();
    node.restart();
    for _ in 0..2 {
        let refusal = back_up(&node, &dir, KEEP_ONE).expect(2);
        assert!(refusal.said.contains("another network"), "{}", refusal.said);
        node.put("/app/new", b"new");
    }
    let foreign = Node::start(&["--no-bootstrap", "--cluster", "another"]);
    back_up(&foreign, &dir, &[]).expect(2);
    assert_eq!(files(&dir), before);

    node.lose_disk();
    restore(&dir, &node.data).expect(0);
    node.restart();
    back_up(&node, &dir, &[]).expect(0);
    assert_eq!(listed(&dir, &[], "generation"), [1, 2]);
    get(&dir, &out, &["app/file"]).expect(0);
}

#[test]
fn an_open_node_that_has_lost_its_disk_continues_a_backup_once_it_has_joined_again() {
    let _world = virtual_time();
    let mut network = gossip_cdn_cluster::Network::voting(3);
    let (_folder, dir, out) = folders();
    let node = &mut network.nodes[2];
    node.put("/app/file", b"kept");
    back_up(node, &dir, &[]).expect(0);
    node.lose_disk();
    node.restart();
    back_up(node, &dir, &[]).expect(0);
    get(&dir, &out, &["app/file", "--at=2"]).expect(0);
}

#[test]
fn a_new_node_that_has_not_caught_up_displaces_no_generation() {
    let _world = virtual_time();
    let mut founder = Node::locked();
    let (_folder, dir, _) = folders();
    founder.write("/app/file", b"kept");
    back_up(&founder, &dir, &[]).expect(0);
    let invitation = founder.invitation();
    founder.server.kill();
    let empty = Node::start(&["--join", &invitation]);
    back_up(&empty, &dir, KEEP_ONE).expect(1);
    assert_eq!(listed(&dir, &[], "is_complete"), [true, false]);
}

#[test]
fn doctor_and_the_metrics_show_the_last_complete_backup() {
    let _world = virtual_time();
    let mut node = Node::alone();
    let (_folder, dir, _) = folders();
    let has_metric = |node: &Node, seconds: u64| {
        let line = format!("\ngossip_cdn_last_backup_timestamp_seconds {seconds}\n");
        node.get("/metrics").text().contains(&line)
    };
    assert_eq!(finding(&node)["verdict"], "fine", "there are no files yet");
    node.put("/app/file", b"a");
    assert_eq!(finding(&node)["verdict"], "warning");
    run(at(&node), &["doctor"]).expect(0);
    assert!(finding(&node)["detail"].to_string().contains("none") && has_metric(&node, 0));
    let first = back_up(&node, &dir, &["--json"]).expect(0).json();
    let time = first["time"].as_str().unwrap();
    let seconds = gossip_cdn_schema::time::parse_rfc3339(time).unwrap().0 / 1000;
    assert!(finding(&node)["detail"].to_string().contains(time) && has_metric(&node, seconds));
    node.machine().set_clock_offset(DAY_MILLIS);
    assert_eq!(finding(&node)["verdict"], "fine");

    node.put("/app/lost", &noise(200_000, 1));
    node.server.terminate();
    fs::remove_dir_all(node.data.join("blocks")).unwrap();
    node.restart();
    node.machine().set_clock_offset(3 * DAY_MILLIS);
    back_up(&node, &dir, &[]).expect(1);
    assert!(finding(&node)["verdict"] == "warning" && has_metric(&node, seconds));
    node.delete("/app/lost");
    back_up(&node, &dir, &[]).expect(0);
    assert_eq!(finding(&node)["verdict"], "fine");
}
