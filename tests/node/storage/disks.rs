//! Tests nodes with several disks. Real mounts, and disks that hang, are in
//! `tests/consistency/disks.py`.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use gossip_cdn_cluster::peers::{Peers, await_whole};
use gossip_cdn_cluster::{
    Node, eventually, node_command, noise, output_of, refusal, root_key_variables,
};
use tempfile::TempDir;

use crate::commands::cli::{at, run};
use crate::virtual_time;

const LARGE: usize = 1_200_000;

/// Empty folders, and their paths.
fn folders<const N: usize>() -> (TempDir, [String; N]) {
    let parent = tempfile::tempdir().unwrap();
    let paths = std::array::from_fn(|number| {
        parent
            .path()
            .join(format!("disk{number}"))
            .display()
            .to_string()
    });
    paths
        .iter()
        .for_each(|path: &String| fs::create_dir(path).unwrap());
    (parent, paths)
}

fn block_files(folder: impl AsRef<Path>) -> Vec<PathBuf> {
    let all = walkdir::WalkDir::new(folder).into_iter().flatten();
    all.filter(|entry| entry.file_name().len() == 64)
        .map(walkdir::DirEntry::into_path)
        .collect()
}

/// Three equal nodes with some files. The first has these disks.
fn network(peers: &Peers, disks: &[String]) -> (Vec<Node>, Vec<(String, Vec<u8>)>) {
    let flags = Vec::from_iter(disks.iter().flat_map(|disk| ["--disk", disk]));
    let nodes = vec![
        Node::start_with(peers.settings(0, &flags)),
        peers.start(1),
        peers.start(2),
    ];
    await_whole(&nodes);
    let files = Vec::from_iter((0..6).map(|seed| (format!("/app/{seed}"), noise(LARGE, 2 * seed))));
    for ((path, bytes), node) in files.iter().zip(nodes.iter().cycle()) {
        assert_eq!(node.write(path, bytes).status, 201);
    }
    eventually("the first node has all", || {
        nodes[0].status()["blocks"] == 6
    });
    (nodes, files)
}

#[test]
fn a_lost_disk_is_named_by_doctor_rebuilt_from_other_nodes_and_replaced() {
    let _world = virtual_time();
    let (_parent, disks) = folders::<2>();
    let (nodes, files) = network(&Peers::of(3), &disks);
    assert!(
        block_files(&nodes[0].data).is_empty()
            && disks.iter().all(|disk| !block_files(disk).is_empty())
    );
    fs::rename(&disks[0], format!("{}.away", disks[0])).unwrap();
    fs::create_dir(&disks[0]).unwrap();
    assert!(
        files
            .iter()
            .all(|(path, bytes)| nodes[0].read(path).body == *bytes)
    );
    eventually("the other disk has all", || {
        nodes[0].status()["disks"][&disks[1]]["files"] == 6
    });
    eventually("doctor names it", || {
        run(at(&nodes[0]), &["doctor"])
            .text()
            .contains(&format!("{} is offline", disks[0]))
    });
    assert!(
        nodes[0]
            .read("/metrics")
            .text()
            .contains("gossip_cdn_block_disks_unusable 1")
    );
    assert!(run(at(&nodes[0]), &["status"]).text().contains("offline"));
    assert_eq!(fs::read_dir(&disks[0]).unwrap().count(), 0);

    run(at(&nodes[0]), &["disk", "add", &disks[0]]).expect(4);
    run(at(&nodes[0]), &["disk", "add", &disks[0], "--take-over"]).expect(4);
    run(at(&nodes[0]), &["disk", "add", &disks[0], "--replace"]).expect(0);
    run(at(&nodes[0]), &["disk", "rm", &disks[1]]).expect(0);
    assert_eq!(
        run(at(&nodes[0]), &["disk", "ls", "--json"]).json()[&disks[0]]["files"],
        6
    );
    assert_eq!(fs::read_dir(&disks[1]).unwrap().count(), 0);
    assert!(
        run(at(&nodes[0]), &["disk", "rm", &disks[0]])
            .expect(4)
            .said
            .contains("add a disk first")
    );
}

#[test]
fn a_node_that_has_lost_only_its_data_folder_joins_again_and_fetches_none_of_its_files() {
    let _world = virtual_time();
    let (_parent, disks) = folders::<2>();
    let (mut nodes, files) = network(&Peers::of(3), &disks);
    nodes[0].lose_disk();
    assert_eq!(nodes[1].as_admin("DELETE", &files[0].0).status, 204);
    nodes[0].restart();
    await_whole(&nodes);
    let on_disks = || {
        disks
            .iter()
            .map(|disk| block_files(disk).len())
            .sum::<usize>()
    };
    eventually("it has its files, and not the deleted one", || {
        nodes[0].status()["blocks"] == 5 && on_disks() == 5
    });
    assert!(
        files[1..]
            .iter()
            .all(|(path, bytes)| nodes[0].read(path).body == *bytes)
    );
    assert_eq!(nodes[0].status()["transfers"]["block_bytes_received"], 0);
}

/// Three equal nodes with a disk each, and with these `settings`. Every disk has some of the files.
fn network_on_disks(disks: &[String; 3], settings: &[&str]) -> (Vec<Node>, Vec<(String, Vec<u8>)>) {
    let peers = Peers::of(3);
    let start = |index: usize| Node::start_with(peers.settings(index, &["--disk", &disks[index]]));
    let nodes = Vec::from_iter((0..3).map(start));
    await_whole(&nodes);
    let words = [&["data", "settings", "--yes"], settings].concat();
    eventually("all nodes have offered their space", || {
        nodes[0].placement("nodes").as_array().unwrap().len() == 3
    });
    run(at(&nodes[0]), &words).expect(0);
    eventually("all nodes have them", || {
        let has_them = |node: &Node| {
            run(at(node), &["data", "settings"])
                .text()
                .contains(settings[0])
        };
        nodes.iter().all(has_them)
    });
    let files =
        Vec::from_iter((0..9).map(|seed| (format!("/app/{seed}"), noise(300_000, 2 * seed))));
    for (path, bytes) in &files {
        assert_eq!(nodes[1].write(path, bytes).status, 201);
    }
    eventually("the files are placed", || {
        nodes.iter().all(|node| node.placement("open") == 0)
            && disks.iter().all(|disk| !block_files(disk).is_empty())
    });
    (nodes, files)
}

/// Two of three nodes lose their data folders, and start again on their disks.
fn a_recovery_lists_none_of_the_files_on_old_disks(settings: &[&str]) {
    let _world = virtual_time();
    let (_parent, disks) = folders::<3>();
    let (mut nodes, files) = network_on_disks(&disks, settings);
    nodes[1..].iter_mut().for_each(Node::lose_disk);
    nodes[1..].iter_mut().for_each(Node::restart);
    let survivor = &nodes[0];
    eventually("the new nodes have joined", || {
        let members = survivor.read("/-/members").text();
        nodes[1..].iter().all(|node| {
            let status = node.read("/-/status");
            status.status == 200 && members.contains(status.json()["id"].as_str().unwrap())
        })
    });

    let recovered = run(at(survivor), &["data", "recover", "--yes"]).expect(0);
    assert_eq!(recovered.text(), "", "{}", recovered.said);
    for (path, bytes) in &files {
        assert!(survivor.read(path).body == *bytes, "{path}");
    }
}

#[test]
fn a_recovery_after_two_lost_data_folders_waits_for_the_copies_on_their_disks() {
    a_recovery_lists_none_of_the_files_on_old_disks(&["copies=1"]);
}

#[test]
fn a_recovery_after_two_lost_data_folders_waits_for_the_shards_on_their_disks() {
    a_recovery_lists_none_of_the_files_on_old_disks(&["code=2+1", "copies=2"]);
}

#[test]
fn a_node_that_has_lost_its_data_folder_lets_no_node_call_the_files_on_its_disk_lost() {
    let _world = virtual_time();
    let (_parent, disks) = folders::<3>();
    let (mut nodes, _) = network_on_disks(&disks, &["copies=1"]);
    let old_id = nodes[2].id().to_owned();
    nodes[2].lose_disk();
    // Nobody else could have its files once it is forgotten.
    eventually("the old node is forgotten", || {
        nodes[0]
            .as_admin("DELETE", &format!("/-/members/{old_id}"))
            .status
            == 204
    });
    let states = |node: &Node| {
        let page = node.read("/-/health/files?lost").json();
        let blobs = page["blobs"].as_array().unwrap().iter();
        BTreeSet::from_iter(blobs.map(|blob| blob["state"].as_str().unwrap().to_owned()))
    };
    assert_eq!(states(&nodes[0]), BTreeSet::from(["lost".to_owned()]));

    // The new node cannot search its disk, because that fails all reads.
    nodes[2].restart();
    nodes[2].machine().fail_reads(Path::new(&disks[2]));
    eventually("the new node has joined", || {
        nodes[2].get("/readyz").status == 200 && nodes[0].status()["live_members"] == 3
    });
    assert_eq!(
        states(&nodes[0]),
        BTreeSet::from(["unavailable".to_owned()])
    );
    let listed = run(at(&nodes[0]), &["ls", "--lost"]).expect(0);
    assert!(listed.text().contains(" unavailable ") && !listed.said.contains("delete them"));

    nodes[2].machine().repair_disks();
    eventually("it finds them", || {
        let states = states(&nodes[0]);
        assert!(!states.contains("lost"));
        states.is_empty()
    });
}

#[test]
fn doctor_at_another_node_names_a_disk_that_is_gone_and_advises_no_deletion() {
    let _world = virtual_time();
    let (_parent, disks) = folders::<3>();
    let (nodes, _) = network_on_disks(&disks, &["copies=3"]);
    // This one is stored in the database, so the node still offers some space, but has no room.
    nodes[0].write("/app/small", &noise(10_000, 1));
    let away = format!("{}.away", disks[2]);
    fs::rename(&disks[2], &away).unwrap();
    eventually("the others know that it has no room", || {
        let offers = nodes[0].placement("nodes");
        let mut offers = offers.as_array().unwrap().iter();
        offers.any(|offer| offer["id"] == nodes[2].id() && offer["room"] == 0)
    });

    let named = format!(
        "the disk {} of the node at {} is offline",
        disks[2],
        at(&nodes[2])
    );
    let report = run(at(&nodes[0]), &["doctor"]).expect(1).text().to_owned();
    assert!(report.contains(&named), "{report}");
    let own_report = run(at(&nodes[2]), &["doctor"]).expect(1).text().to_owned();
    for report in [report, own_report] {
        assert!(
            !report.contains("delete") && !report.contains("no room"),
            "{report}"
        );
    }

    fs::rename(&away, &disks[2]).unwrap();
    eventually("doctor is content", || {
        !run(at(&nodes[0]), &["doctor"])
            .lines()
            .iter()
            .any(|line| line.starts_with("fault"))
    });
}

#[test]
fn doctor_at_another_node_names_the_disk_of_a_data_folder_that_is_gone() {
    let _world = virtual_time();
    let nodes = Peers::of(3).start_all();
    assert_eq!(nodes[0].write("/app/small", &noise(10_000, 1)).status, 201);
    fs::rename(&nodes[2].data, nodes[2].data.with_extension("away")).unwrap();
    let report = run(at(&nodes[0]), &["doctor"]).expect(1).text().to_owned();
    let named = format!("the disk (data folder) of the node at {}", at(&nodes[2]));
    assert!(
        report.contains(&named) && !report.contains("delete"),
        "{report}"
    );
}

#[test]
fn full_disks_with_an_empty_data_folder_found_no_network() {
    let _world = virtual_time();
    let (_parent, disks) = folders::<1>();
    let (mut nodes, _) = network(&Peers::of(3), &disks);
    nodes.iter_mut().for_each(Node::lose_disk);
    let mut alone = node_command();
    alone
        .args([
            "node",
            "--log",
            "warn",
            "--listen",
            "127.0.0.1:0",
            "--disk",
            &disks[0],
            "--data",
        ])
        .arg(&nodes[0].data);
    assert!(
        refusal(alone.envs(root_key_variables(gossip_cdn_cluster::ROOT)))
            .contains("creates no new one")
    );

    nodes.iter_mut().for_each(Node::restart);
    eventually("it waits for its network", || {
        nodes[0]
            .get("/readyz")
            .problem(503)
            .contains("waits for a member of the network")
    });
    eventually("its peers do not count it as empty", || {
        nodes[1]
            .get("/readyz")
            .problem(503)
            .contains(&format!("waits for {}", at_port(&nodes[0])))
    });
    assert_eq!(block_files(&disks[0]).len(), 6);
}

fn at_port(node: &Node) -> &str {
    at(node).trim_start_matches("http://")
}

#[test]
fn a_wrong_disk_in_the_settings_is_refused_before_anything_is_created() {
    let (parent, [disk]) = folders();
    let data = parent.path().join("data");
    let absent = format!("{disk}/absent");
    for (disks, why) in [
        (vec!["relative"], "absolute"),
        (vec![&disk, &disk], "twice"),
        (vec![&disk, &absent], "mount the disk"),
    ] {
        let mut command = node_command();
        command
            .args([
                "node",
                "--log",
                "warn",
                "--listen",
                "127.0.0.1:0",
                "--no-bootstrap",
                "--data",
            ])
            .arg(&data);
        assert!(
            refusal(command.args(disks.iter().flat_map(|disk| ["--disk", disk]))).contains(why),
            "{why}"
        );
    }
    assert!(!data.exists() && fs::read_dir(&disk).unwrap().count() == 0);
}

#[test]
fn a_backup_is_restored_onto_several_disks() {
    let _world = virtual_time();
    let (parent, disks) = folders::<3>();
    let node = Node::start(&["--no-bootstrap", "--disk", &disks[0]]);
    let files = Vec::from_iter(
        [100, 100_000, LARGE, LARGE + 1]
            .map(|size| noise(size, 1))
            .map(|bytes| (node.upload("a", &bytes), bytes)),
    );
    let [backup, data] =
        ["backup", "data"].map(|name| parent.path().join(name).display().to_string());
    run(at(&node), &["backup", &backup]).expect(0);
    let restored = output_of(
        node_command().args([
            "restore", &backup, "--data", &data, "--disk", &disks[1], "--disk", &disks[2],
        ]),
        &[],
    );
    assert!(restored.status.success(), "{restored:?}");
    assert!(
        block_files(&data).is_empty() && disks.iter().all(|disk| !block_files(disk).is_empty())
    );

    let node = Node::start_in(Path::new(&data), &["--no-bootstrap"]);
    eventually("it is ready", || node.get("/readyz").status == 200);
    assert!(
        files
            .iter()
            .all(|(path, bytes)| node.get(path).body == *bytes)
    );
    assert_eq!(node.status()["damage"]["missing"], 0);
}

#[test]
fn the_size_of_a_disk_outlasts_a_restart_unless_the_settings_name_another() {
    let _world = virtual_time();
    let (_parent, [disk]) = folders();
    let mut node = Node::locked_with(&["--disk", &disk]);
    let limit = |node: &Node| node.status()["disks"][&disk]["limit"].as_u64();
    run(at(&node), &["disk", "add", &format!("{disk}=5GB")]).expect(0);
    node.server.kill();
    node.restart();
    assert_eq!(limit(&node), Some(5_000_000_000));

    node.server.kill();
    node.restart_with(&["--disk", &format!("{disk}=7GB")]);
    assert_eq!(limit(&node), Some(7_000_000_000));
    run(at(&node), &["disk", "add", &disk]).expect(0);
    assert_eq!(limit(&node), None);
}
