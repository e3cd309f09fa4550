//! Tests encrypted backups at another S3 server, with the keys and the decryption of the program
//! `age`.

use std::process::Command;

use gossip_cdn_cluster::{Node, ROOT, noise};
use tempfile::TempDir;

use crate::commands::cli::{Ended, at, feed_command, run_with};

const REMOTE_KEY: [(&str, &str); 1] = [("GOSSIP_CDN_REMOTE_KEY", "gossip:gossip-cdn")];
const MARK: &str = "confidential";

/// The other server, and the folder of the operator.
struct Offsite {
    server: Node,
    folder: TempDir,
}

impl Offsite {
    fn new() -> Self {
        let offsite = Self {
            server: Node::alone(),
            folder: tempfile::tempdir().unwrap(),
        };
        assert_eq!(offsite.server.put("/-/buckets/offsite", b"").status, 201);
        for key in ["key", "other-key"] {
            assert!(
                Command::new("age-keygen")
                    .args(["-o", &offsite.path(key)])
                    .output()
                    .unwrap()
                    .status
                    .success()
            );
        }
        offsite
    }

    fn path(&self, name: &str) -> String {
        self.folder.path().join(name).display().to_string()
    }

    fn back_up(&self, node: &Node, key: &str, flags: &[&str]) -> Ended {
        self.back_up_with(&REMOTE_KEY, node, key, flags)
    }

    fn back_up_with(
        &self,
        variables: &[(&str, &str)],
        node: &Node,
        key: &str,
        flags: &[&str],
    ) -> Ended {
        let public = String::from_utf8(
            Command::new("age-keygen")
                .args(["-y", &self.path(key)])
                .output()
                .unwrap()
                .stdout,
        )
        .unwrap();
        run_with(
            at(node),
            variables,
            &[
                &[
                    "backup",
                    &self.server.url("/offsite/a"),
                    "--recipient",
                    public.trim(),
                ],
                flags,
            ]
            .concat(),
        )
    }

    fn restore(&self, key: &str, data: &str) -> Ended {
        run_with(
            "",
            &REMOTE_KEY,
            &[
                "restore",
                &self.server.url("/offsite/a"),
                "--identity",
                &self.path(key),
                "--data",
                &self.path(data),
            ],
        )
    }

    fn start(&self, data: &str) -> Node {
        Node::start_in(self.path(data).as_ref(), &["--no-bootstrap"])
    }

    /// The size and the path of each object, the largest last.
    fn objects(&self) -> Vec<(u64, String)> {
        let listed = self.server.get("/-/buckets/offsite").json()["objects"].take();
        let describe = |object: &serde_json::Value| {
            (
                object["size"].as_u64().unwrap(),
                format!("/offsite/{}", object["key"].as_str().unwrap()),
            )
        };
        let mut objects = Vec::from_iter(listed.as_array().unwrap().iter().map(describe));
        objects.sort();
        objects
    }
}

#[test]
fn only_the_private_key_opens_a_backup_and_another_node_does_not_replace_it() {
    let offsite = Offsite::new();
    let node = Node::locked();
    assert_eq!(
        node.ask_with(
            ROOT,
            "PUT",
            &format!("/{MARK}/{MARK}"),
            &[],
            Some(MARK.as_bytes())
        )
        .status,
        201
    );
    offsite
        .back_up_with(
            &[REMOTE_KEY[0], ("GOSSIP_CDN_KEY", ROOT)],
            &node,
            "key",
            &[],
        )
        .expect(1);
    assert_eq!(offsite.objects(), []);
    offsite.back_up(&node, "key", &[]).expect(0);
    for (_, path) in offsite.objects() {
        assert!(!String::from_utf8_lossy(&offsite.server.get(&path).body).contains(MARK));
    }
    let mut age = Command::new("age");
    age.args(["--decrypt", "--identity", &offsite.path("key")])
        .stdout(std::process::Stdio::piped())
        .stderr(std::process::Stdio::piped());
    assert_eq!(
        feed_command(age, &offsite.server.get("/offsite/a/index.age").body)
            .expect(0)
            .json()["manifest"]["node"],
        node.id()
    );
    assert!(
        offsite
            .restore("other-key", "data")
            .expect(1)
            .said
            .contains("not made for the key")
    );

    offsite.back_up(&node, "other-key", &[]).expect(0);
    assert!(
        offsite
            .back_up(&Node::locked(), "key", &[])
            .expect(2)
            .said
            .contains("--replace")
    );
    drop(node);
    offsite.restore("other-key", "data").expect(0);
    assert!(!offsite.folder.path().join("data.download").exists());
    assert_eq!(
        offsite
            .start("data")
            .as_admin("GET", &format!("/{MARK}/{MARK}"))
            .text(),
        MARK
    );
}

#[test]
fn later_runs_send_only_what_is_new_or_damaged_and_remove_what_is_obsolete() {
    let offsite = Offsite::new();
    let node = Node::alone();
    let bytes = noise(5 << 20, 1);
    node.put("/app/large", &bytes);
    offsite.back_up(&node, "key", &[]).expect(0);
    let largest = offsite.objects().pop().unwrap();
    node.put("/app/small", b"new");
    offsite.back_up(&node, "key", &[]).expect(0);
    assert_eq!(offsite.objects().last(), Some(&largest));

    offsite.server.put(&largest.1, b"rotten");
    assert!(
        offsite
            .restore("key", "damaged")
            .expect(1)
            .said
            .contains("damaged or missing")
    );
    assert_eq!(offsite.start("damaged").get("/app/small").text(), "new");
    assert!(
        offsite
            .back_up(&node, "key", &["--verify"])
            .expect(0)
            .said
            .contains("1 damaged")
    );
    offsite.restore("key", "data").expect(0);
    assert!(offsite.start("data").get("/app/large").body == bytes);

    node.delete("/app/large");
    offsite.back_up(&node, "key", &[]).expect(0);
    assert!(offsite.objects().iter().all(|(size, _)| *size < 1 << 20));
}
