//! Tests `get`: its destinations, resuming, several nodes as sources, and verification.

use std::io::Read;
use std::path::{Path, PathBuf};

use gossip_cdn_cluster::{Network, Node, eventually, noise};
use gossip_cdn_world::thread;
use tempfile::TempDir;

use super::cli::{at, command, ended, id_of, run, text, uploaded};
use super::middleman::{Hold, Middleman};
use crate::virtual_time;

/// The names in a folder, sorted.
fn names(folder: &Path) -> Vec<String> {
    let mut names: Vec<String> = std::fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

#[test]
fn blobs_are_got_into_a_file_to_standard_output_and_several_into_a_folder() {
    let _world = virtual_time();
    let node = Node::alone();
    let folder = TempDir::new().unwrap();
    let bytes = noise(3_000_000, 1);
    let id = uploaded(&node, "film.mp4", &bytes);
    let link = format!("{}/blobs/{id}", at(&node));
    let target = folder.path().join("copy.mp4");
    run(at(&node), &["get", &id, "-o", &text(&target)]).expect(0);
    assert!(std::fs::read(&target).unwrap() == bytes);
    assert!(
        run(at(&node), &["get", &id, "-o", &text(&target)])
            .expect(0)
            .said
            .contains("already complete")
    );
    assert!(
        run(at(&node), &["get", &id]).expect(0).out == bytes,
        "standard output is the default"
    );
    assert!(
        run("http://127.0.0.1:1", &["get", &link, "-o", "-"])
            .expect(0)
            .out
            == bytes,
        "a link names its node"
    );
    run(at(&node), &["get", &id, "-o", "/dev/null"]).expect(0);

    let twin = uploaded(&node, "film.mp4", b"another one");
    let nameless = id_of(run(at(&node), &["put", "/dev/null"]).expect(0).lines()[0]).to_owned();
    let into = folder.path().join("into");
    std::fs::create_dir(&into).unwrap();
    let got = run(
        at(&node),
        &["get", &link, &twin, &nameless, "-o", &text(&into)],
    )
    .expect(0);
    let paths: Vec<PathBuf> = got.lines().into_iter().map(PathBuf::from).collect();
    assert_eq!(
        paths[..2],
        [into.join("film.mp4"), into.join(format!("{twin}-film.mp4"))],
        "no file is written over"
    );
    assert!(std::fs::read(&paths[0]).unwrap() == bytes);
    assert_eq!(std::fs::read(&paths[1]).unwrap(), b"another one");
    assert_eq!(std::fs::read(&paths[2]).unwrap(), b"");
    assert_eq!(names(&into).len(), 3, "nothing else is left");
    run(at(&node), &["get", &id, &twin]).expect(2);
}

#[test]
fn a_download_that_was_killed_goes_on_where_it_was() {
    let node = Node::alone();
    let bytes = noise(12 << 20, 1);
    let id = uploaded(&node, "big.bin", &bytes);
    let folder = TempDir::new().unwrap();
    let target = folder.path().join("big.bin");
    let part = folder.path().join("big.bin.part");
    let length = || std::fs::metadata(&part).map_or(0, |metadata| metadata.len());

    let slow = Middleman::start(&node, Hold::After(6 << 20));
    let mut killed = command(&slow.url, &["get", &id, "-o", &text(&target)])
        .spawn()
        .unwrap();
    eventually("half of it is on disk", || length() >= 4 << 20);
    killed.kill().unwrap();
    killed.wait().unwrap();
    assert_eq!(names(folder.path()), ["big.bin.part"]);
    assert!(
        std::fs::read(&part).unwrap() == bytes[..usize::try_from(length()).unwrap()],
        "a part is a prefix"
    );

    let resumed_at = length();
    let recorded = Middleman::start(&node, Hold::Never);
    run(&recorded.url, &["get", &id, "-o", &text(&target)]).expect(0);
    assert!(std::fs::read(&target).unwrap() == bytes);
    assert_eq!(names(folder.path()), ["big.bin"]);
    assert!(
        recorded
            .requested()
            .contains(&format!("range: bytes={resumed_at}-")),
        "{}",
        recorded.requested()
    );

    // The command detects a partial file with other content, and only renames a complete one.
    std::fs::remove_file(&target).unwrap();
    std::fs::write(&part, noise(1 << 20, 99)).unwrap();
    assert!(
        run(at(&node), &["get", &id, "-o", &text(&target)])
            .expect(0)
            .said
            .contains("starting over")
    );
    std::fs::rename(&target, &part).unwrap();
    run(at(&node), &["get", &id, "-o", &text(&target)]).expect(0);
    assert!(std::fs::read(&target).unwrap() == bytes);
    assert_eq!(names(folder.path()), ["big.bin"]);
}

#[test]
fn a_download_from_several_nodes_survives_the_death_of_one() {
    let _world = virtual_time();
    let mut network = Network::of(3);
    let bytes = noise(24 << 20, 1);
    let answer = network.nodes[0].put("/big.bin?copies=3&timeout=25", &bytes);
    assert_eq!(answer.status, 201, "{}", answer.text());
    let id = id_of(answer.text().trim()).to_owned();
    let folder = TempDir::new().unwrap();
    let target = folder.path().join("big.bin");
    // The third node's answers stop after 2 MiB on each connection, so that it dies in the middle
    // of its work.
    let slow = Middleman::start(&network.nodes[2], Hold::After(2 << 20));
    let from = [at(&network.nodes[0]), at(&network.nodes[1]), &slow.url].join(",");
    let first = at(&network.nodes[0]).to_owned();
    let output = text(&target);
    let wanted = id.clone();
    let getting =
        thread::spawn(move || run(&first, &["get", &wanted, "-o", &output, "--from", &from]));
    eventually("the third has begun", || slow.is_holding());
    assert!(!getting.is_finished(), "it waits for the third");
    network.nodes[2].server.kill();
    slow.release();
    getting.join().unwrap().expect(0);
    assert!(std::fs::read(&target).unwrap() == bytes);
    assert_eq!(names(folder.path()), ["big.bin"]);

    // If the dead node is first in the list, the others are enough.
    let from = [&slow.url, at(&network.nodes[1]), at(&network.nodes[0])].join(",");
    let elsewhere = folder.path().join("again.bin");
    run(
        at(&network.nodes[0]),
        &["get", &id, "-o", &text(&elsewhere), "--from", &from],
    )
    .expect(0);
    assert!(std::fs::read(&elsewhere).unwrap() == bytes);
}

#[test]
fn wrong_bytes_never_get_the_final_name() {
    let _world = virtual_time();
    let node = Node::alone();
    let id = uploaded(&node, "film.mp4", &noise(3_000_000, 1));
    let folder = TempDir::new().unwrap();
    let target = folder.path().join("film.mp4");
    let liar = Middleman::start(&node, Hold::SpoilAt(200_000));
    let got = run(&liar.url, &["get", &id, "-o", &text(&target)]).expect(1);
    assert!(got.said.contains("does not match"), "{}", got.said);
    assert!(
        names(folder.path()).is_empty(),
        "neither the file nor its part is left"
    );

    std::fs::write(&target, "what was there before").unwrap();
    run(&liar.url, &["get", &id, "-o", &text(&target)]).expect(1);
    run(
        &liar.url,
        &[
            "get",
            &id,
            "-o",
            &text(&target),
            "--from",
            &[&liar.url, at(&node)].map(String::from).join(","),
        ],
    )
    .expect(1);
    assert_eq!(std::fs::read(&target).unwrap(), b"what was there before");
    assert_eq!(names(folder.path()), ["film.mp4"]);
    assert!(
        run(&liar.url, &["get", &id, "-o", "-"])
            .expect(1)
            .said
            .contains("discard the output")
    );
}

#[test]
fn a_reader_that_has_seen_enough_is_no_failure() {
    let node = Node::alone();
    let id = uploaded(&node, "big.bin", &noise(12 << 20, 1));
    let mut getting = command(at(&node), &["get", &id]).spawn().unwrap();
    let mut first = [0; 100];
    let mut output = getting.stdout.take().unwrap();
    output.read_exact(&mut first).unwrap();
    assert_eq!(first, noise(100, 1)[..]);
    drop(output);
    assert_eq!(ended(getting).expect(0).said, "");
}

#[test]
fn a_folder_is_downloaded_with_its_paths_and_overwrites_no_other_file() {
    let _world = virtual_time();
    let network = Network::founded(1);
    let folder = TempDir::new().unwrap();
    let node = &network.nodes[0];
    let output = format!("{}/", folder.path().display());
    run(at(node), &["bucket", "make", "files"]).expect(0);
    for key in ["in/a", "in/a.part", "in/deep/b", "out"] {
        node.put(&format!("/files/{key}"), key.as_bytes());
    }
    let read = |path: &str| std::fs::read_to_string(folder.path().join(path)).unwrap();
    assert_eq!(
        run(at(node), &["get", "files/in/", "-o", &output])
            .expect(0)
            .lines()
            .len(),
        3
    );
    std::fs::remove_file(folder.path().join("a")).unwrap();
    std::fs::write(folder.path().join("deep/b"), "mine").unwrap();
    run(at(node), &["get", "files/in/", "-o", &output]).expect(4);
    assert_eq!(
        ["a", "a.part", "deep/b"].map(read),
        ["in/a", "in/a.part", "mine"]
    );
    run(at(node), &["get", "files/none/", "-o", &output]).expect(3);
    run(at(node), &["get", "files/in/"]).expect(2);
}

#[test]
fn a_get_of_a_folder_without_its_slash_says_to_add_one() {
    let _world = virtual_time();
    let node = Node::locked();
    node.write("/office/reports/a", b"a");
    let said = run(at(&node), &["get", "office/reports"]).expect(1).said;
    assert!(said.contains("add a final slash"), "{said}");
}
