//! Tests a node whose disk is nearly or completely full, using a small file system that the test
//! creates.

use std::io::Write as _;
use std::path::PathBuf;
use std::process::Command;

use gossip_cdn_cluster::peers::{Peers, await_whole};
use gossip_cdn_cluster::{Node, Start, eventually, node_binary, noise};

use crate::replication::transfers::{NARROW, Road, SIZE, bytes, counted, holds};
use crate::storage::damage::metric;

const MIB: usize = 1 << 20;

/// A node on a disk of that size.
fn on_small_disk(folder: &tempfile::TempDir, size: &str, flags: &[&str]) -> Node {
    let flags = flags.iter().map(|&flag| flag.to_owned()).collect();
    Node::start_as(
        &folder.path().join("data"),
        Start {
            flags,
            disk: Some(size.to_owned()),
            ..Start::default()
        },
    )
}

/// Uploads blobs of that size until one is refused. Returns the accepted ones with their paths.
fn fill(node: &Node, size: usize) -> Vec<(String, Vec<u8>)> {
    let mut stored = Vec::new();
    for seed in 1.. {
        let bytes = noise(size, 2 * seed);
        let answer = node.put("/filling.bin", &bytes);
        if answer.status != 201 {
            answer.problem(507);
            return stored;
        }
        stored.push((
            answer
                .header("location")
                .strip_prefix(&node.server.url)
                .unwrap()
                .to_owned(),
            bytes,
        ));
    }
    unreachable!("a disk ends")
}

/// Takes all free space on a node's disk, as another program does. Returns the file that has it.
fn take_free_space(node: &Node) -> PathBuf {
    let path = node.folder().join("other-program");
    let file = std::fs::File::options()
        .create(true)
        .append(true)
        .open(&path);
    let mut file = file.unwrap();
    let bytes = vec![1; MIB];
    while file.write_all(&bytes).is_ok() {}
    path
}

/// Returns how many bytes of its reserve a node holds as a file.
fn held_reserve(node: &Node) -> u64 {
    let file = node.folder().join("reserve");
    file.metadata().map_or(0, |metadata| metadata.len())
}

fn check(node: &Node, stored: &[(String, Vec<u8>)]) {
    for (path, bytes) in stored {
        let answer = node.get(path);
        assert!(
            answer.status == 200 && answer.body == *bytes,
            "{path} {}",
            answer.status
        );
    }
}

fn is_known(node: &Node, path: &str) -> bool {
    node.get(&format!("{path}/versions")).status == 200
}

#[test]
fn a_disk_that_copies_have_filled_still_takes_every_record() {
    let folder = tempfile::tempdir().unwrap();
    let small = on_small_disk(&folder, "40m", &["--no-bootstrap"]);
    let other = Node::alone();
    small.introduce(&other);
    // Each kind of block takes what the larger kind has left.
    for (size, count) in [(2 * MIB, 12), (100_000, 30), (50_000, 30)] {
        let paths: Vec<_> = (0..count)
            .map(|seed| other.upload("filling.bin?copies=1", &noise(size, 2 * seed)))
            .collect();
        eventually("it knows all of them", || {
            paths.iter().all(|path| is_known(&small, path))
        });
    }
    fill(&small, 50_000);
    let later = other.upload("later.bin?copies=1", &noise(MIB, 99));
    eventually("it hears of a later write", || is_known(&small, &later));
    check(&small, &[(later, noise(MIB, 99))]);
    assert_eq!(
        small
            .post_with("/-/messages", &[("content-type", "text/plain")], b"a")
            .status
            / 100,
        2
    );
    assert!(
        small.status()["block_bytes"].as_u64().unwrap() > 8 * MIB as u64,
        "it did take copies"
    );
}

#[test]
fn deleting_small_blobs_makes_room_for_a_large_one_while_the_node_runs() {
    let folder = tempfile::tempdir().unwrap();
    let node = on_small_disk(&folder, "44m", &["--no-bootstrap"]);
    let mut stored = fill(&node, 60_000);
    let large = noise(8 * MIB, 1);
    for (path, _) in stored.split_off(20) {
        assert_eq!(node.delete(&path).status, 204);
    }
    // The trash has the small blobs, and gives way.
    stored.push((node.upload("large.bin", &large), large));
    check(&node, &stored);
    assert_eq!(node.delete(&stored.pop().unwrap().0).status, 204);
    assert_eq!(node.delete("/-/trash?path=/").status, 200);
    eventually("the room is back", || {
        node.status()["disk"]["free"].as_u64().unwrap() > 23 * MIB as u64
    });

    assert_eq!(metric(&node, "gossip_cdn_store_faults_total"), 0);
}

#[test]
fn a_large_upload_waits_for_the_room_of_small_blobs_that_have_just_left_the_trash() {
    let folder = tempfile::tempdir().unwrap();
    let node = on_small_disk(&folder, "44m", &["--no-bootstrap"]);
    let large = noise(8 * MIB, 1);
    for (path, _) in fill(&node, 60_000) {
        assert_eq!(node.delete(&path).status, 204);
    }
    assert_eq!(node.delete("/-/trash?path=/").status, 200);
    check(&node, &[(node.upload("large.bin", &large), large)]);
}

#[test]
fn the_default_space_leaves_out_what_other_programs_use() {
    let folder = tempfile::tempdir().unwrap();
    let node = on_small_disk(&folder, "80m", &["--no-bootstrap"]);
    let empty = metric(&node, "gossip_cdn_space_bytes");
    node.upload("a.bin", &noise(10 * MIB, 1));
    assert_eq!(metric(&node, "gossip_cdn_space_bytes"), empty);
    std::fs::write(node.folder().join("ballast"), vec![1; 20 * MIB]).unwrap();
    let lost = empty - metric(&node, "gossip_cdn_space_bytes");
    assert!(
        (19..=21).contains(&(lost / MIB as u64)),
        "{lost} of {empty}"
    );
}

#[test]
fn a_disk_at_its_reserve_takes_nothing_new_and_goes_on_giving_and_deleting() {
    let folder = tempfile::tempdir().unwrap();
    let node = on_small_disk(&folder, "64m", &["--no-bootstrap", "--reserve", "16MiB"]);
    let other = Node::alone();
    node.introduce(&other);
    let mut stored = fill(&node, 3 * MIB);
    assert!(stored.len() >= 2, "{}", stored.len());
    check(&node, &stored);
    assert_eq!(node.get("/healthz").text(), "ok\n");
    stored.extend(fill(&node, 256 << 10));
    let ballast = take_free_space(&node);
    // The node serves and deletes what it has. Records of other nodes wait, and messages are
    // refused.
    node.post_with("/-/messages", &[("content-type", "text/plain")], b"a")
        .problem(507);
    let later = other.upload("later.txt?copies=1", b"later");
    for (path, bytes) in &stored {
        eventually("a blob is at the other node", || {
            other.get(path).body == *bytes
        });
    }
    let freed = 2;
    for (path, _) in stored.drain(..freed) {
        assert_eq!(node.delete(&path).status, 204);
        eventually("a delete is heard of", || other.get(&path).status == 410);
    }
    eventually("what waited is heard of", || is_known(&node, &later));
    std::fs::remove_file(ballast).unwrap();
    eventually("an upload is taken again", || {
        node.put("/again.bin", &noise(3 * MIB, 99)).status == 201
    });
    check(&node, &stored);
    assert_eq!(
        node.get("/metrics")
            .text()
            .lines()
            .find(|line| line.starts_with("gossip_cdn_store_faults_total")),
        Some("gossip_cdn_store_faults_total 0")
    );
}

/// Another program fills the disks of the first `full` of three nodes, and takes every byte that
/// becomes free there.
fn reads_and_deletes_go_on(full: usize) {
    /// 5 % of a disk.
    const RESERVE: u64 = 4 << 20;
    let peers = Peers::of(3);
    let nodes = Vec::from_iter((0..3).map(|index| {
        Node::start_with(Start {
            disk: Some("80m".to_owned()),
            ..peers.settings(index, &[])
        })
    }));
    await_whole(&nodes);
    let files = Vec::from_iter((0..30).map(|seed| {
        let size = if seed % 5 == 0 { 200_000 } else { 1000 };
        (format!("/app/{seed}"), noise(size, 2 * seed))
    }));
    for (path, bytes) in &files {
        assert_eq!(nodes[2].write(path, bytes).status, 201);
    }
    eventually("all nodes have all files, and hold their reserves", || {
        let is_settled =
            |node: &Node| held_reserve(node) == RESERVE && node.status()["wanted"] == 0;
        nodes.iter().all(is_settled)
    });

    let fill = || Vec::from_iter(nodes[..full].iter().map(take_free_space));
    let fillers = fill();
    assert_eq!(nodes[0].write("/app/new", b"new").status, 507);
    for ((path, bytes), deleter) in files.iter().zip(nodes.iter().cycle()) {
        for node in &nodes {
            let answer = node.read(path);
            assert!(answer.body == *bytes, "{path}: {}", answer.text());
        }
        let deleted = deleter.as_admin("DELETE", path);
        assert_eq!(deleted.status, 204, "{path}: {}", deleted.text());
        for node in &nodes {
            assert_eq!(node.read(path).status, 410, "{path}");
        }
        fill();
    }
    assert!(held_reserve(&nodes[0]) < RESERVE, "the database has grown");

    for filler in fillers {
        std::fs::remove_file(filler).unwrap();
    }
    for node in &nodes {
        eventually("the node holds its reserve again", || {
            held_reserve(node) == RESERVE
        });
        eventually("it takes uploads again", || {
            node.write("/app/new", b"new").status < 300
        });
        let metrics = node.read("/metrics").text();
        assert!(metrics.contains("\ngossip_cdn_store_faults_total 0\n"));
    }
}

#[test]
fn reads_and_deletes_go_on_while_another_program_fills_two_of_three_disks() {
    reads_and_deletes_go_on(2);
}

#[test]
fn reads_and_deletes_go_on_while_another_program_fills_all_disks() {
    reads_and_deletes_go_on(3);
}

/// Fills the disk of a node without a reserve. The node fails in the next commit that needs room,
/// still serves reads, and recovers by itself when there is room.
fn heals(is_journal_there: bool) {
    let folder = tempfile::tempdir().unwrap();
    let mut node = on_small_disk(
        &folder,
        "40m",
        &["--no-bootstrap", "--found", "--reserve", "0"],
    );
    let mut stored = vec![
        (node.upload("a.bin", &noise(2 * MIB, 1)), noise(2 * MIB, 1)),
        (node.upload("b.txt", b"b"), b"b".to_vec()),
    ];
    let say = |node: &Node| {
        node.post_with(
            "/-/messages",
            &[("content-type", "text/plain")],
            &vec![b'a'; 60_000],
        )
    };
    let mut said = Vec::new();
    if is_journal_there {
        said.push(say(&node).json()["id"].as_str().unwrap().to_owned());
    }
    let ballast = node.folder().join("ballast");
    let mut file = std::fs::File::create(&ballast).unwrap();
    while file.write_all(&[1; 4096]).is_ok() {}
    let refused = loop {
        let answer = say(&node);
        if answer.status >= 400 {
            break answer;
        }
        said.push(answer.json()["id"].as_str().unwrap().to_owned());
        assert!(said.len() < 1000, "a message needs room at last");
    };
    // A checkpoint fails in the background, either during that request or just before it.
    assert!([503, 504].contains(&refused.status), "{}", refused.text());
    let refused = say(&node);
    refused.problem(503);
    assert!(!refused.header("retry-after").is_empty());
    // The node still runs, reports the fault, and serves what it has.
    node.get("/readyz").problem(503);
    let health = node.get("/healthz");
    assert!(
        health.status == 200
            && health.text().starts_with("degraded: ")
            && health.text().contains("space"),
        "{}",
        health.text()
    );
    eventually("what is here is read", || {
        node.get(&stored[0].0).status == 200
    });
    check(&node, &stored);
    node.put("/c.txt", b"c").problem(507);
    node.delete(&stored[1].0).problem(503);
    let metrics = node.get("/metrics").text();
    assert!(
        metrics.contains("gossip_cdn_store_ailing 1")
            && metrics.contains("gossip_cdn_store_faults_total 1"),
        "{metrics}"
    );

    drop(file);
    std::fs::remove_file(&ballast).unwrap();
    eventually("it can be written again", || {
        node.get("/readyz").status == 200
    });
    assert_eq!(node.get("/healthz").text(), "ok\n");
    stored.push((node.upload("c.txt", b"c"), b"c".to_vec()));
    assert!(say(&node).status < 300);
    check(&node, &stored);
    for id in &said {
        eventually("a message that was taken is there", || {
            node.get(&format!("/-/messages/{id}")).status == 200
        });
    }
    assert!(node.server.terminate().success());
}

#[test]
fn a_disk_that_is_full_in_a_commit_is_written_again_when_there_is_room() {
    heals(true);
}

#[test]
fn a_disk_that_is_full_at_the_first_message_is_written_again_when_there_is_room() {
    heals(false);
}

#[test]
fn what_there_is_no_room_for_is_passed_on_to_readers_and_not_kept() {
    let folder = tempfile::tempdir().unwrap();
    let small = on_small_disk(&folder, "48m", &["--no-bootstrap", "--reserve", "8MiB"]);
    let other = Node::alone();
    small.introduce(&other);
    let bytes = noise(60 * MIB, 2);
    let path = other.upload("large.bin?copies=1", &bytes);
    eventually("the small node knows the blob", || is_known(&small, &path));
    let answer = small.get(&path);
    assert_eq!(
        (answer.status, answer.header("cache-status")),
        (200, "gossip-cdn; fwd=uri-miss")
    );
    assert!(answer.body == bytes);
    let part = small.get_with(&path, &[("range", "bytes=20000000-20000099")]);
    assert!(part.status == 206 && part.body == bytes[20_000_000..20_000_100]);
    let metrics = small.get("/metrics").text();
    let received = metrics
        .lines()
        .find(|line| line.starts_with("gossip_cdn_block_bytes_received_total "));
    assert_eq!(received, Some("gossip_cdn_block_bytes_received_total 0"));
}

#[test]
fn a_node_that_was_killed_starts_on_a_full_disk_and_gives_what_it_has() {
    let disk = tempfile::tempdir().unwrap();
    let logs = tempfile::tempdir().unwrap();
    // The script runs in a mount namespace of its own, where another program fills the disk.
    let script = r#"
        mount -t tmpfs -o size=64m none "$2"
        start() { timeout 20 "$1" node --listen 127.0.0.1:0 --no-bootstrap --data "$2/data" > "$3" 2>&1 & }
        url() { timeout 20 sh -c 'until grep -o "http://127[^ ]* node" "$1"; do sleep 0.05; done' sh "$1" | cut -d" " -f1; }
        start "$1" "$2" "$3/first"; link=$(echo text | curl -sT - "$(url "$3/first")/"); kill -9 $(pidof -s gossip-cdn); wait
        cat /dev/zero > "$2/filling"
        start "$1" "$2" "$3/second"; curl -s "$(url "$3/second")/blobs/${link##*/}""#;
    let mut command = Command::new("unshare");
    command.args([
        "--mount",
        "--pid",
        "--fork",
        "--mount-proc",
        "--kill-child",
        "sh",
        "-c",
        script,
        "sh",
    ]);
    let output = command
        .arg(node_binary())
        .arg(disk.path())
        .arg(logs.path())
        .output()
        .unwrap();
    assert_eq!(
        String::from_utf8_lossy(&output.stdout),
        "text\n",
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
}

#[test]
fn a_transfer_resumes_though_its_first_half_has_taken_the_room_for_a_whole() {
    let road = Road::new();
    let folder = tempfile::tempdir().unwrap();
    let bytes = bytes();
    let mut first = road.node();
    let second = Node::alone();
    let path = first.upload("large.bin", &bytes);
    second.upload("large.bin", &bytes);
    road.narrow(2 * NARROW);
    let node = on_small_disk(&folder, "118m", &["--no-bootstrap", "--reserve", "16MiB"]);
    node.introduce(&first);
    eventually("more than half of it is here", || {
        counted(&node, "bytes_kept") > SIZE / 2 + (4 << 20)
    });
    first.server.kill();
    assert!(!holds(&node), "in the middle of it");
    node.introduce(&second);
    eventually("it is here", || holds(&node));
    assert!(node.get(&path).body == bytes);
}
