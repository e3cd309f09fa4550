//! Backs up networks while a client writes, and restores a single node, one node of three,
//! and all three.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use gossip_cdn_cluster::{Node, ROOT, Start, bootstrap, eventually, noise, root_key_variables};
use gossip_cdn_world::thread;
use gossip_cdn_world::time::wall_time;
use tempfile::TempDir;

use super::backup::{back_up, restore};
use crate::access::shared_links::share_blob;
use crate::commands::cli::{at, run};
use crate::virtual_time;

/// What users have got from a network before its backup.
struct Promises {
    key: String,
    /// Links to one blob, from an issued key and from the admin key of each node.
    links: Vec<String>,
    etag: String,
    /// The paths and contents of the writes that were acknowledged before a backup began.
    files: Vec<(String, Vec<u8>)>,
}

impl Promises {
    fn of(nodes: &[&Node]) -> Self {
        let key = nodes[0].issue(&["read,write"]);
        let blob = nodes[0].upload("shared.txt", b"shared");
        let lock = put_if(nodes[0], &key, "/app/lock", ("if-none-match", "*"));
        assert_eq!(lock.status, 201);
        eventually("every node has the blob", || {
            nodes.iter().all(|node| node.read(&blob).status == 200)
        });
        let links = nodes
            .iter()
            .flat_map(|node| [&key, &node.admin_key()].map(|key| share_blob(node, key, &blob)))
            .collect();
        Self {
            key,
            links,
            etag: lock.header("etag").to_owned(),
            files: Vec::new(),
        }
    }

    /// Backs up a node, while a client adds small and large objects and overwrites a large one.
    fn back_up_under_load(&mut self, node: &Node, dir: &Path) {
        let file = |number: u64| {
            (
                format!("/app/{}/{number}", node.id()),
                noise(
                    [300, 100_000, 1_100_000][usize::try_from(number % 3).unwrap()],
                    2 * number,
                ),
            )
        };
        let written = AtomicU64::new(0);
        let has_ended = AtomicBool::new(false);
        let (before, ended) = thread::scope(|scope| {
            scope.spawn(|| {
                for number in (0..1000).take_while(|_| !has_ended.load(Ordering::SeqCst)) {
                    for (path, bytes) in [
                        file(number),
                        ("/app/hot".to_owned(), noise(70_000, 2 * number)),
                    ] {
                        assert!(
                            node.ask_with(&self.key, "PUT", &path, &[], Some(&bytes))
                                .status
                                < 300
                        );
                    }
                    written.store(number + 1, Ordering::SeqCst);
                }
            });
            eventually("the client is writing", || {
                written.load(Ordering::SeqCst) >= 3
            });
            let result = (written.load(Ordering::SeqCst), back_up(node, dir, &[]));
            has_ended.store(true, Ordering::SeqCst);
            result
        });
        ended.expect(0);
        self.files.extend((0..before).map(file));
    }

    fn assert_kept(&mut self, node: &Node) {
        eventually("the node is ready", || {
            node.get("/readyz?strong").status == 200
        });
        for (path, bytes) in &self.files {
            assert!(node.ask(&self.key, "GET", path).body == *bytes, "{path}");
        }
        assert_eq!(node.ask(&self.key, "GET", "/app/hot").body.len(), 70_000);
        self.links
            .iter()
            .for_each(|link| assert_eq!(node.get(link).text(), "shared"));
        let put = |path: &str, condition| put_if(node, &self.key, path, condition);
        assert_eq!(put("/app/lock", ("if-none-match", "*")).status, 412);
        assert_eq!(
            put(
                &format!("/app/new-at-{}", node.id()),
                ("if-none-match", "*")
            )
            .status,
            201
        );
        let renewed = put("/app/lock", ("if-match", &self.etag));
        assert_eq!(
            (
                renewed.status,
                put("/app/lock", ("if-match", &self.etag)).status
            ),
            (200, 412)
        );
        self.etag = renewed.header("etag").to_owned();
    }
}

/// A conditional write of bytes that no other write has.
fn put_if(
    node: &Node,
    key: &str,
    path: &str,
    condition: (&str, &str),
) -> gossip_cdn_cluster::Answer {
    let body = format!("{:?}", wall_time());
    node.ask_with(key, "PUT", path, &[condition], Some(body.as_bytes()))
}

/// Kills a node, and replaces its data folder by a restored one.
fn lose_and_restore(node: &mut Node, backup: &Path) -> String {
    node.server.kill();
    std::fs::remove_dir_all(&node.data).unwrap();
    restore(backup, &node.data).expect(0).said
}

fn await_voters(nodes: &[&Node], count: usize) {
    eventually("all nodes vote", || {
        nodes
            .iter()
            .all(|node| node.voters().len() == count && node.get("/readyz?strong").status == 200)
    });
}

fn is_forgotten(node: &Node, id: &str) -> bool {
    let members = node.read("/-/members").json();
    members["members"]
        .as_array()
        .unwrap()
        .iter()
        .any(|member| member["id"] == id && member["state"] == "forgotten")
}

#[test]
fn a_single_node_is_restored_with_its_files_keys_links_and_conditional_writes() {
    let _world = virtual_time();
    let mut node = Node::locked();
    let folder = TempDir::new().unwrap();
    let mut promises = Promises::of(&[&node]);
    let by_root = share_blob(&node, ROOT, &node.upload("shared.txt", b"shared"));
    promises.links.push(by_root.clone());
    run(at(&node), &["say", "hello", "--wait"]).expect(0);
    // The second round restores a restored node.
    for round in ["first", "second"] {
        let backup = folder.path().join(round);
        let old_id = node.id().to_owned();
        promises.back_up_under_load(&node, &backup);
        lose_and_restore(&mut node, &backup);
        node.restart_with(&[]);
        assert_ne!(node.id(), old_id);
        promises.assert_kept(&node);
        let mut files = std::fs::read_dir(&node.data)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap());
        assert!(round == "second" || files.any(|name| name.starts_with("messages-")));
    }
    run(at(&node), &["doctor"]).expect(0);
    let newcomer = node.add_member(&[]);
    eventually("a later member honours the old links", || {
        promises
            .links
            .iter()
            .all(|link| newcomer.get(link).status == 200)
    });

    node.server.kill();
    std::fs::remove_file(node.data.join("admin-key")).unwrap();
    node.restart();
    assert_eq!(
        [&promises.links[0], &promises.links[1], &by_root].map(|link| node.get(link).status),
        [200, 403, 200]
    );
}

#[test]
fn a_restored_node_of_an_open_network_does_not_learn_its_old_id_from_the_bootstrap_node_again() {
    let _world = virtual_time();
    let (bootstrap, _folder) = bootstrap();
    let flags = ["--bootstrap", &bootstrap.url];
    let mut node = Node::start(&flags);
    let old_id = node.id().to_owned();
    node.upload("file.txt", b"bytes");
    let backup = TempDir::new().unwrap();
    back_up(&node, backup.path(), &[]).expect(0);
    lose_and_restore(&mut node, backup.path());
    // At the old address, the bootstrap node would not introduce the old id at all.
    let mut node = Node::start_in(&node.data, &flags);
    eventually("it has retired its old id", || {
        is_forgotten(&node, &old_id) && node.get("/readyz").status == 200
    });

    thread::sleep(Duration::from_secs(5));
    node.server.kill();
    node.restart_with(&flags);
    thread::sleep(Duration::from_secs(5));
    assert!(is_forgotten(&node, &old_id));
}

#[test]
fn one_node_of_three_is_restored_and_serves_nothing_that_was_revoked_or_deleted_since() {
    let _world = virtual_time();
    let founder = Node::start(&["--closed", "--public-blobs"]);
    let backup = TempDir::new().unwrap();
    let second = founder.add_member(&[]);
    let mut third = founder.add_member(&[]);
    await_voters(&[&founder, &second, &third], 3);
    let mut promises = Promises::of(&[&founder, &third]);
    let revoked = founder.issue(&["admin"]);
    let deleted = founder.upload("public.txt", b"public");
    let old_id = third.id().to_owned();
    eventually("the node knows both", || {
        third.ask(&revoked, "GET", "/-/status").status == 200 && third.get(&deleted).status == 200
    });
    promises.back_up_under_load(&third, backup.path());
    founder.revoke(&revoked);
    assert_eq!(founder.as_admin("DELETE", &deleted).status, 204);
    assert_eq!(third.write("/app/later", b"later").status, 201);
    promises
        .files
        .push(("/app/later".to_owned(), b"later".to_vec()));

    assert!(lose_and_restore(&mut third, backup.path()).contains("--join"));
    let statuses = |node: &Node| {
        [
            node.ask(&revoked, "GET", "/-/status").status,
            node.get(&deleted).status,
        ]
    };
    third.restart_with(&[]);
    assert_eq!(statuses(&third), [503, 503]);
    third.server.kill();
    third.restart_with(&["--join", &founder.invitation()]);
    eventually("the node has caught up", || {
        let statuses = statuses(&third);
        assert!(!statuses.contains(&200), "{statuses:?}");
        statuses == [401, 401]
    });
    [&third, &founder]
        .into_iter()
        .for_each(|node| promises.assert_kept(node));
    assert_eq!(second.read(&deleted).status, 410);
    eventually(
        "the new id has a vote, and the old one is forgotten",
        || founder.voters().contains(&third.id().to_owned()) && is_forgotten(&founder, &old_id),
    );
}

#[test]
fn all_three_nodes_are_restored_and_one_recovery_brings_the_network_back() {
    let _world = virtual_time();
    let founder = Node::locked();
    let folder = TempDir::new().unwrap();
    let [second, third] = [(); 2].map(|()| founder.add_peer());
    let mut nodes = [founder, second, third];
    await_voters(&nodes.each_ref(), 3);
    let mut promises = Promises::of(&nodes.each_ref());
    let old_ids = nodes.each_ref().map(|node| node.id().to_owned());
    nodes
        .iter()
        .for_each(|node| promises.back_up_under_load(node, &folder.path().join(node.id())));
    for node in &mut nodes {
        lose_and_restore(node, &folder.path().join(node.id()));
    }
    nodes.iter_mut().for_each(Node::restart);
    assert!(
        nodes[1]
            .ask(&promises.key, "GET", "/app/lock")
            .problem(503)
            .contains("restored")
    );
    eventually("the nodes have met", || {
        nodes.iter().all(|node| {
            nodes
                .iter()
                .all(|other| node.read("/-/members").text().contains(other.id()))
        })
    });
    assert!(
        run(at(&nodes[1]), &["doctor"])
            .expect(1)
            .text()
            .contains("recover --yes")
    );
    run(at(&nodes[1]), &["recover", "--yes"]).expect(0);
    nodes.iter().for_each(|node| promises.assert_kept(node));
    await_voters(&nodes.each_ref(), 3);
    eventually("the old ids are forgotten", || {
        old_ids.iter().all(|id| is_forgotten(&nodes[0], id))
    });
}

#[test]
fn a_node_that_was_alone_at_its_backup_joins_its_grown_network_even_after_a_write() {
    let _world = virtual_time();
    let founder = Node::locked();
    let folder = TempDir::new().unwrap();
    let [backup, data] = ["backup", "data"].map(|name| folder.path().join(name));
    assert_eq!(founder.write("/app/before", b"before").status, 201);
    back_up(&founder, &backup, &[]).expect(0);
    let member = founder.add_member(&[]);
    await_voters(&[&founder, &member], 2);
    assert_eq!(member.write("/app/grown", b"grown").status, 201);

    restore(&backup, &data).expect(0);
    let restored = Node::start_as(
        &data,
        Start {
            variables: root_key_variables(ROOT),
            ..Start::default()
        },
    );
    assert_eq!(restored.write("/app/apart", b"apart").status, 201);
    restored.introduce(&member);
    await_voters(&[&founder, &member, &restored], 3);
    for node in [&founder, &restored] {
        eventually("it has all writes", || {
            ["before", "grown", "apart"]
                .iter()
                .all(|key| node.read(&format!("/app/{key}")).text() == *key)
        });
    }
    assert_eq!(
        founder.status()["id"],
        founder.id(),
        "the old node is not disturbed"
    );
}

#[test]
fn a_founder_that_was_alone_at_its_backup_rejoins_at_a_peer_and_accepts_no_revoked_key_meanwhile() {
    let _world = virtual_time();
    let mut founder = Node::locked();
    let folder = TempDir::new().unwrap();
    let [backup, data] = ["backup", "data"].map(|name| folder.path().join(name));
    let key = founder.issue(&["read", "write"]);
    assert_eq!(founder.write("/app/before", b"before").status, 201);
    back_up(&founder, &backup, &[]).expect(0);
    let members = [(); 2].map(|()| founder.add_peer());
    await_voters(&[&founder, &members[0], &members[1]], 3);
    founder.revoke(&key);
    eventually("all know the revocation", || {
        members
            .iter()
            .all(|member| member.ask(&key, "GET", "/app/before").status == 401)
    });
    let variables = founder.variables_with_peer(&members[0]);
    founder.server.kill();

    assert!(restore(&backup, &data).expect(0).said.contains("--peers"));
    let restored = Node::start_as(
        &data,
        Start {
            variables,
            ..Start::default()
        },
    );
    eventually("it has caught up", || {
        let status = restored.ask(&key, "GET", "/app/before").status;
        assert_ne!(status, 200, "a revoked key works");
        status == 401
    });
    assert_eq!(restored.write("/app/after", b"after").status, 201);
}

#[test]
fn the_restore_of_a_single_node_says_that_revoked_keys_are_valid_again() {
    let _world = virtual_time();
    let node = Node::locked();
    let folder = TempDir::new().unwrap();
    let [backup, data] = ["backup", "data"].map(|name| folder.path().join(name));
    back_up(&node, &backup, &[]).expect(0);
    let said = restore(&backup, &data).expect(0).said;
    assert!(said.contains("revoke them again"), "{said}");
}
