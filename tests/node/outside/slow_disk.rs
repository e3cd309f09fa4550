//! Tests a node whose disk takes long to flush. The library `slow_disk.c` holds the flushes back.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::thread;
use std::time::Duration;

use gossip_cdn_cluster::{Node, Start, eventually};
use tempfile::TempDir;

/// A node whose disk stands still while the file `hold` exists.
struct Slow {
    node: Node,
    hold: PathBuf,
    _writer: Node,
    _folder: TempDir,
}

impl Slow {
    /// Stops the disk, and uploads a blob at another node. Returns the blob's path too.
    fn with_fresh_link() -> (Self, String) {
        let writer = Node::alone();
        let folder = TempDir::new().unwrap();
        let library = folder.path().join("slow_disk.so");
        let hold = folder.path().join("hold");
        let source = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/tests/node/outside/slow_disk.c"
        );
        assert!(
            Command::new("cc")
                .args(["-shared", "-fPIC", source, "-o"])
                .arg(&library)
                .status()
                .unwrap()
                .success()
        );
        let variables = [("LD_PRELOAD", &library), ("HOLD_FLUSHES", &hold)]
            .map(|(name, path)| (name.into(), path.display().to_string()));
        let node = Node::start_with(Start {
            flags: vec!["--no-bootstrap".into()],
            variables: variables.into(),
            ..Start::default()
        });
        node.introduce(&writer);
        let first = writer.upload("first.txt?copies=1", b"first");
        eventually("the nodes replicate", || node.get(&first).status == 200);
        fs::write(&hold, "").unwrap();
        let path = writer.upload("a.txt?copies=1", b"fresh");
        (
            Self {
                node,
                hold,
                _writer: writer,
                _folder: folder,
            },
            path,
        )
    }
}

#[test]
fn a_fresh_link_works_at_a_node_whose_disk_is_slow() {
    let (slow, path) = Slow::with_fresh_link();
    let answer = thread::scope(|scope| {
        scope.spawn(|| {
            thread::sleep(Duration::from_secs(2));
            fs::remove_file(&slow.hold).unwrap();
        });
        slow.node.get(&path)
    });
    assert_eq!((answer.status, &answer.body[..]), (200, &b"fresh"[..]));
}

#[test]
fn a_node_whose_disk_stands_still_does_not_deny_a_blob_that_it_has_heard_of() {
    let (slow, path) = Slow::with_fresh_link();
    let answer = slow.node.get(&path);
    answer.problem(503);
    assert_eq!(answer.header("retry-after"), "1");
    slow.node
        .get("/blobs/6f1c1f0e-8f5a-4d0b-9a57-3c2b7d1e4a90")
        .problem(404);
    fs::remove_file(&slow.hold).unwrap();
    assert_eq!(slow.node.get(&path).body, b"fresh");
}
