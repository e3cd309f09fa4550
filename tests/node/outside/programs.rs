//! Lets other programs judge a node: unzip its archives, promtool its metrics, and strace its
//! system calls.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::process::{Command, Stdio};

use gossip_cdn_cluster::{Node, eventually, node_binary, noise};

use crate::monitoring::node_in_use;
use crate::storage::durability::try_upload;

#[test]
fn unzip_gets_the_files_of_a_folder_and_no_others() {
    let node = Node::alone();
    let folder = tempfile::tempdir().unwrap();
    let files = [
        ("..%5Cup", ".._up", vec![1]),
        ("deep/large", "deep/large", noise(3 << 20, 1)),
        ("%C3%A9", "é", vec![]),
    ];
    for (key, _, bytes) in &files {
        node.put(&format!("/site/docs/{key}"), bytes);
    }
    node.put("/site/docs-old/a", b"x");
    // More archives than may run at once: each gives its place back.
    (0..20).for_each(|_| assert_eq!(node.get("/site/docs-old/?zip").status, 200));
    assert_eq!(
        node.head("/site/docs/?zip").header("content-disposition"),
        "attachment; filename=\"docs.zip\""
    );
    std::fs::write(
        folder.path().join("a.zip"),
        node.get("/site/docs/?zip").body,
    )
    .unwrap();
    assert!(
        Command::new("unzip")
            .args(["-q", "a.zip", "-d", "out"])
            .env("LC_ALL", "C.UTF-8")
            .current_dir(&folder)
            .status()
            .unwrap()
            .success()
    );
    assert_eq!(
        folder.path().join("out").read_dir().unwrap().count(),
        files.len()
    );
    for (_, name, bytes) in files {
        assert!(
            std::fs::read(folder.path().join("out").join(name)).unwrap() == bytes,
            "{name}"
        );
    }
}

#[test]
fn unzip_gets_every_file_although_keys_clash_as_paths() {
    let node = Node::alone();
    let folder = tempfile::tempdir().unwrap();
    let files = [
        ("/a", "_/a"),
        ("a:b", "a_b"),
        ("a_b", "a_b~1"),
        ("docs", "docs~3"),
        ("docs/a", "docs/a"),
        ("docs~2", "docs~2"),
    ];
    for (key, _) in files {
        assert_eq!(
            node.put(&format!("/site/{key}"), key.as_bytes()).status,
            201
        );
    }
    std::fs::write(folder.path().join("a.zip"), node.get("/site/?zip").body).unwrap();
    assert!(
        Command::new("unzip")
            .args(["-qn", "a.zip"])
            .current_dir(&folder)
            .status()
            .unwrap()
            .success()
    );
    for (key, name) in files {
        assert_eq!(
            std::fs::read_to_string(folder.path().join(name)).unwrap(),
            key
        );
    }
}

#[test]
fn promtool_accepts_the_metrics_and_each_has_a_help_text_of_its_own() {
    let folder = tempfile::tempdir().unwrap();
    let text = node_in_use(folder.path()).get("/metrics").text();
    let mut command = Command::new("promtool");
    let mut promtool = command
        .args(["check", "metrics"])
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    promtool
        .stdin
        .take()
        .unwrap()
        .write_all(text.as_bytes())
        .unwrap();
    let output = promtool.wait_with_output().unwrap();
    assert!(
        output.status.success() && output.stderr.is_empty(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let mut seen = BTreeSet::new();
    for (name, help) in text
        .lines()
        .filter_map(|line| line.strip_prefix("# HELP ")?.split_once(' '))
    {
        assert!(
            seen.insert(help),
            "{name} has the help text of another metric"
        );
    }
}

#[test]
fn every_reply_to_a_lone_upload_comes_after_an_fsync() {
    let folder = tempfile::TempDir::new().unwrap();
    let trace = folder.path().join("trace");
    let data = folder.path().join("data");
    let mut command = Command::new("strace");
    // With -D the node is the child process, so it ends with the test, and the tracer ends with it.
    let calls = "trace=openat,pwrite64,fsync,fdatasync,write,writev,sendto,sendmsg";
    command
        .args(["-D", "-f", "-e", calls, "-s", "16", "-o"])
        .arg(&trace);
    command
        .arg(node_binary())
        .args([
            "node",
            "--listen",
            "127.0.0.1:0",
            "--no-bootstrap",
            "--log",
            "off",
            "--data",
        ])
        .arg(&data);
    let server = gossip_cdn_cluster::Server::start(command.stderr(Stdio::null()));
    let sizes = [100, 10_000, 300_000];
    for size in sizes {
        assert!(try_upload(&server.url, &noise(size, 1)).is_some());
    }
    // The tracer logs a call after it has returned, so the reply may arrive before its line.
    eventually("all replies are traced", || {
        std::fs::read_to_string(&trace)
            .unwrap()
            .matches("HTTP/1.1 201")
            .count()
            == sizes.len()
    });
    let trace = std::fs::read_to_string(&trace).unwrap();
    let mut synced = 0;
    let mut replies = 0;
    // The journal is a file whose writes are on disk when they return.
    let synchronous = trace
        .lines()
        .find(|line| line.contains("SYNC|O_DIRECT"))
        .and_then(|line| line.rsplit("= ").next());
    let journaled = synchronous.map(|file| format!("pwrite64({file}, "));
    for line in trace.lines() {
        // If other threads interrupt a call, the tracer writes two lines. The second one has the
        // result.
        let is_sync =
            (line.contains("fsync") || line.contains("fdatasync")) && line.ends_with("= 0");
        let is_journaled = journaled.as_ref().is_some_and(|call| line.contains(call));
        if is_sync || is_journaled && !line.contains("= -1") {
            synced += 1;
        } else if line.contains("HTTP/1.1 201") {
            assert!(synced > 0, "a reply without an fsync before it:\n{line}");
            (synced, replies) = (0, replies + 1);
        }
    }
    assert_eq!(replies, sizes.len(), "{trace}");
}
