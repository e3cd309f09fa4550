//! Tests encrypted backups at another S3 server, with the keys and the decryption of the program
//! `age`.

use std::cell::OnceCell;
use std::process::Command;

use gossip_cdn_cluster::{Node, ROOT, noise};
use tempfile::TempDir;

use crate::commands::cli::{Ended, at, feed_command, run_with};
use crate::storage::backup::KEEP_ONE;
use crate::virtual_time;

const REMOTE_KEY: [(&str, &str); 1] = [("GOSSIP_CDN_REMOTE_KEY", "gossip:gossip-cdn")];
const MARK: &str = "confidential";

/// The other server, and the folder of the operator.
struct Offsite {
    server: Node,
    folder: TempDir,
    /// The fingerprint that the first run has printed.
    fingerprint: OnceCell<String>,
}

impl Offsite {
    fn new() -> Self {
        let offsite = Self {
            server: Node::alone(),
            folder: tempfile::tempdir().unwrap(),
            fingerprint: OnceCell::new(),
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
        let ended = self.back_up_with(&REMOTE_KEY, node, key, flags);
        if let Some((_, rest)) = ended.said.split_once("the fingerprint ") {
            self.fingerprint.get_or_init(|| format!("{rest:.32}"));
        }
        ended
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

    /// Runs a command that reads the backup, with this network secret unless that is empty.
    fn read(&self, command: &[&str], key: &str, secret: &str, flags: &[&str]) -> Ended {
        let source = [
            &self.server.url("/offsite/a"),
            "--identity",
            &self.path(key),
        ];
        let variables = [REMOTE_KEY[0], ("GOSSIP_CDN_SECRET", secret)];
        run_with("", &variables, &[command, &source, flags].concat())
    }

    fn restore(&self, key: &str, data: &str) -> Ended {
        self.restore_with(key, data, &[])
    }

    fn restore_with(&self, key: &str, data: &str, flags: &[&str]) -> Ended {
        let fingerprint = self.fingerprint.get().unwrap();
        let command = [
            "restore",
            "--fingerprint",
            fingerprint,
            "--data",
            &self.path(data),
        ];
        self.read(&command, key, "", flags)
    }

    /// The paths of the objects in one folder of the backup.
    fn paths_in(&self, folder: &str) -> Vec<String> {
        let paths = self.objects().into_iter().map(|(_, path)| path);
        paths
            .filter(|path| path.contains(&format!("/a/{folder}/")))
            .collect()
    }

    fn start(&self, data: &str) -> Node {
        let flags = ["--no-bootstrap", "--drop-root-key"];
        Node::start_in(self.path(data).as_ref(), &flags)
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
fn only_the_private_key_opens_a_backup_and_another_network_does_not_replace_it() {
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
    let generation = offsite
        .server
        .get(&offsite.paths_in("generations")[0])
        .json();
    let index = generation["summary"]["index"].as_str().unwrap();
    let index = offsite.server.get(&format!("/offsite/a/data/{index}.bin"));
    let mut age = Command::new("age");
    age.args(["--decrypt", "--identity", &offsite.path("key")])
        .stdout(std::process::Stdio::piped())
        .stderr(std::process::Stdio::piped());
    assert_eq!(
        feed_command(age, &index.body).expect(0).json()["manifest"]["node"],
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
            .contains("another network")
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
            .contains("app/large: its content is damaged or missing")
    );
    assert_eq!(offsite.start("damaged").get("/app/small").text(), "new");
    assert!(
        offsite
            .back_up(&node, "key", &["--verify"])
            .expect(1)
            .said
            .contains("1 damaged")
    );
    offsite.restore("key", "data").expect(0);
    assert!(offsite.start("data").get("/app/large").body == bytes);

    node.delete("/app/large");
    offsite.back_up(&node, "key", KEEP_ONE).expect(0);
    assert!(offsite.objects().iter().all(|(size, _)| *size < 1 << 20));
}

#[test]
fn files_that_were_deleted_before_the_last_run_are_restored_from_an_earlier_generation() {
    let _world = virtual_time();
    let offsite = Offsite::new();
    let node = Node::locked();
    let bytes = noise(300_000, 1);
    node.write("/app/file", &bytes);
    offsite.back_up(&node, "key", &[]).expect(0);
    assert_eq!(node.as_admin("DELETE", "/app/file").status, 204);
    offsite.back_up(&node, "key", &[]).expect(0);
    let secret = node.secret();
    drop(node);

    let flags = ["app/file", "--at=1", "-o", &offsite.path("file")];
    offsite
        .read(&["backup", "get"], "key", &secret, &flags)
        .expect(0);
    assert!(std::fs::read(offsite.path("file")).unwrap() == bytes);
    offsite.restore_with("key", "data", &["--at=1"]).expect(0);
    let restored = offsite.start("data");
    assert!(restored.as_admin("GET", "/app/file").body == bytes);

    // The new node cannot read the state, and continues all the same.
    offsite.back_up(&restored, "key", KEEP_ONE).expect(0);
    assert_eq!(offsite.paths_in("generations").len(), 1);
    offsite.restore("key", "again").expect(0);
}

#[test]
fn a_backup_that_another_network_has_put_in_its_place_is_refused() {
    let _world = virtual_time();
    let offsite = Offsite::new();
    let owner = Node::locked();
    offsite.back_up(&owner, "key", &[]).expect(0);
    let path = offsite.paths_in("generations").remove(0);
    let genuine = offsite.server.get(&path).json();
    offsite.server.delete(&path);
    let forger = Node::locked();
    forger.write("/app/file", b"forged");
    offsite.back_up(&forger, "key", &[]).expect(0);

    let data = offsite.path("data");
    let assert_refused = || {
        let mut attempts = vec![offsite.restore("key", "data")];
        for secret in [&owner.secret(), ""] {
            attempts.push(offsite.read(&["restore"], "key", secret, &["--data", &data]));
            attempts.push(offsite.read(&["backup", "get"], "key", secret, &["app", "-o", &data]));
        }
        for attempt in attempts {
            assert!(attempt.expect(1).said.contains("forged"));
        }
        assert_eq!(
            offsite.folder.path().read_dir().unwrap().count(),
            2,
            "only the keys"
        );
    };
    assert_refused();

    // The owner's admission is public, but does not help the forger.
    let path = offsite.paths_in("generations").remove(0);
    let mut forged = offsite.server.get(&path).json();
    for field in ["chain", "first", "signature"] {
        forged["attestation"][field] = genuine["attestation"][field].clone();
        offsite.server.put(&path, forged.to_string().as_bytes());
        assert_refused();
    }
}

#[test]
fn no_object_is_removed_until_the_lock_of_another_run_is_stale() {
    let _world = virtual_time();
    let offsite = Offsite::new();
    let node = Node::alone();
    let unnamed = format!("/offsite/a/data/{}.bin", blake3::hash(b"pack"));
    offsite.server.put(&unnamed, b"pack");
    offsite.server.put("/offsite/a/locks/other.run", b"lock");
    for (minutes, locks) in [(0, 1), (25, 1), (35, 0)] {
        offsite.server.machine().set_clock_offset(minutes * 60_000);
        gossip_cdn_world::Machine::of_test().set_clock_offset(minutes * 60_000);
        offsite.back_up(&node, "key", &[]).expect(0);
        assert_eq!(offsite.paths_in("locks").len(), locks);
        assert_eq!(offsite.paths_in("data").contains(&unnamed), locks > 0);
    }
}

#[test]
fn a_run_reuses_objects_without_a_generation_unless_another_run_may_be_removing_them() {
    let _world = virtual_time();
    let offsite = Offsite::new();
    let node = Node::alone();
    node.put("/app/file", &noise(300_000, 1));
    let sends_file = || {
        let result = offsite.back_up(&node, "key", &["--json"]).expect(0).json();
        result["copied_bytes"].as_u64().unwrap() > 300_000
    };
    assert!(sends_file());
    offsite.server.delete(&offsite.paths_in("generations")[0]);
    assert!(!sends_file());
    offsite.server.delete(&offsite.paths_in("generations")[0]);
    offsite.server.put("/offsite/a/locks/other.prune", b"lock");
    assert!(sends_file());
    assert!(!sends_file());
}
