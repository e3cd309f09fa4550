//! Tests that any node tells whether the data of the whole network is safe, and names the files
//! that are not.

use std::collections::BTreeSet;

use gossip_cdn_cluster::{Network, Node, alive, eventually, noise};
use serde_json::{Value, json};

use crate::api::expected::GUID;
use crate::commands::cli::{Ended, at, run};
use crate::virtual_time;

const SPACE: u64 = 64 << 20;

/// The result of a count that begins now.
fn files(node: &Node) -> Value {
    let mut health = node.get("/-/health?fresh").json();
    while health["counting"] == true {
        health = node.get("/-/health").json();
    }
    health["files"].clone()
}

/// The paths of the objects that `ls` lists with that flag.
pub(crate) fn listed(node: &Node, flag: &str) -> BTreeSet<String> {
    let ended = run(at(node), &["ls", flag]).expect(0);
    ended
        .lines()
        .into_iter()
        .skip(1)
        .filter_map(|line| Some(format!("/{}", line.rsplit(' ').next()?)))
        .collect()
}

fn is_dead(node: &Node, id: &str) -> bool {
    node.get("/-/members").json()["members"]
        .as_array()
        .unwrap()
        .iter()
        .any(|member| member["id"] == id && member["state"] == "dead")
}

#[test]
fn the_files_of_a_dead_node_are_unavailable_until_it_is_forgotten_and_lost_afterwards() {
    let _world = virtual_time();
    let mut network = Network::placed(1, &[SPACE; 3]);
    eventually("all vote", || network.nodes[0].voters().len() == 3);
    let paths = BTreeSet::from_iter((0..40).map(|n| format!("/app/{n}")));
    // Uploads at the node that will die leave no cached copy at the others.
    paths.iter().zip(0..).for_each(|(path, n)| {
        assert!(
            network.nodes[2]
                .put(path, &noise(100_000, 2 * n + 1))
                .status
                < 300
        )
    });
    let kept = |network: &Network| {
        network
            .nodes
            .iter()
            .map(|node| node.placement("kept").as_u64().unwrap())
            .sum::<u64>()
    };
    eventually("each block is at its replica only", || {
        kept(&network) <= 41 && files(&network.nodes[0])["replicated"] == 40
    });
    let healthy = run(at(&network.nodes[0]), &["doctor"]).expect(0);
    assert!(
        healthy.lines()[0]
            .contains("All 40 files have all their copies. But this network keeps only one copy"),
        "{}",
        healthy.text()
    );

    let gone = network.nodes.remove(2).id().to_owned();
    let node = &network.nodes[0];
    let other = &network.nodes[1];
    eventually("it is dead", || is_dead(node, &gone));
    let missing = listed(node, "--lost");
    let count = |state: &str| {
        let mut files = json!({"replicated": 40 - missing.len(), "copying": 0, "under_replicated": 0, "unavailable": 0, "damaged": 0, "lost": 0});
        files[state] = missing.len().into();
        files
    };
    assert_eq!(files(node), count("unavailable"));
    let unreadable = missing
        .first()
        .expect("the dead node kept some of the files");
    assert!(
        node.get(unreadable)
            .problem(503)
            .contains("try again later")
    );
    assert!(
        run(at(node), &["forget", &gone])
            .expect(2)
            .said
            .contains("--yes")
    );
    assert!(is_dead(node, &gone));

    run(at(node), &["forget", &gone, "--yes"]).expect(0);
    for node in [node, other] {
        eventually("a scrape notices the loss", || {
            node.get("/metrics").text().contains(&format!(
                "gossip_cdn_files{{state=\"lost\"}} {}\n",
                missing.len()
            ))
        });
        assert_eq!(
            (files(node), listed(node, "--lost")),
            (count("lost"), missing.clone())
        );
        let report = run(at(node), &["doctor"]).expect(1);
        assert!(
            report.lines()[0].starts_with("fault") && report.lines()[0].contains("lost"),
            "{}",
            report.text()
        );
    }
    assert!(node.get(unreadable).problem(503).contains("is lost"));
    assert!(
        paths
            .difference(&missing)
            .all(|path| node.get(path).status == 200)
    );

    missing
        .iter()
        .for_each(|path| assert!(node.put(path, path.as_bytes()).status < 300));
    assert_eq!(files(node)["replicated"], 40);
}

#[test]
fn a_file_in_the_cache_of_another_node_is_at_risk_and_not_lost() {
    let _world = virtual_time();
    let mut network = Network::placed(1, &[SPACE; 3]);
    for n in 0..40 {
        assert_eq!(
            network.nodes[1]
                .put(&format!("/app/{n}"), &noise(100_000, 2 * n + 1))
                .status,
            201
        );
    }
    eventually("some blocks are only kept by the last node", || {
        network.nodes[2].placement("kept") != 0 && network.total("kept") == 40
    });
    // A node caches what is read there again.
    for n in 0..40 {
        eventually("the second node has the file", || {
            let answer = network.nodes[1].get(&format!("/app/{n}"));
            answer.status == 200 && answer.header("cache-status").ends_with("hit")
        });
    }
    let gone = network.nodes.remove(2).id().to_owned();
    let node = &network.nodes[0];
    eventually("it is dead", || is_dead(node, &gone));
    assert_eq!(listed(node, "--lost"), BTreeSet::new());
    let at_risk = listed(node, "--at-risk");
    assert!(!at_risk.is_empty() && at_risk.iter().all(|path| node.get(path).status == 200));
}

#[test]
fn a_dead_node_puts_every_file_at_risk_where_all_nodes_keep_everything() {
    let _world = virtual_time();
    let mut network = Network::of(2);
    // More files than one page of the check, and one of them deleted.
    let links = Vec::from_iter(
        (0..301)
            .map(|n| network.nodes[0].upload(&format!("{n}.txt"), format!("file {n}").as_bytes())),
    );
    assert_eq!(network.nodes[0].delete(&links[300]).status, 204);
    eventually("both nodes have all", || {
        files(&network.nodes[0])["replicated"] == 300
    });
    assert_eq!(listed(&network.nodes[0], "--at-risk"), BTreeSet::new());

    let gone = network.nodes.remove(1).id().to_owned();
    let node = &network.nodes[0];
    eventually("it is dead", || is_dead(node, &gone));
    assert_eq!(
        (
            files(node)["under_replicated"].as_u64(),
            listed(node, "--at-risk").len()
        ),
        (Some(300), 300)
    );
    assert_eq!(listed(node, "--lost"), BTreeSet::new());
    run(at(node), &["forget", &gone, "--yes"]).expect(0);
    assert_eq!(files(node)["replicated"], 300);
    node.get("/-/health/files?after=nonsense").problem(400);
}

#[test]
fn a_node_that_misses_writes_does_not_take_overwritten_files_for_lost_ones() {
    let _world = virtual_time();
    // The second node has no space, so all content is on the first.
    let mut network = Network::placed(1, &[SPACE, 0]);
    let link = network.nodes[0].upload("a.bin", &noise(100_000, 1));
    network.converge();
    network.nodes[1].server.kill();
    assert!(network.nodes[0].put(&link, &noise(100_000, 3)).status < 300);
    network.nodes[1].restart_with(&["--no-bootstrap", "--space", "0", "--reserve", "1000TB"]);
    let behind = &network.nodes[1];
    eventually("it has met the other node", || alive(behind) == 2);
    assert_eq!(files(behind), Value::Null);
    assert!(
        run(at(behind), &["ls", "--lost"])
            .expect(1)
            .said
            .contains("ask another node")
    );
    assert!(run(at(behind), &["doctor"]).lines()[0].starts_with("unknown"));
}

/// Stops the first node, so that only the second one stores new versions of `/app/key` and `link`,
/// and the new key `/app/first`. Then removes the second node, and returns its id.
fn write_at_one_node_and_lose_it(network: &mut Network, link: &str) -> String {
    let new = |n: u64| noise(100_000, 2 * n + 11);
    run(
        at(&network.nodes[1]),
        &["bucket", "consistency", "app", "eventual"],
    )
    .expect(0);
    network.nodes[0].server.terminate();
    for (path, n) in [
        ("/app/key", 0),
        (&format!("{link}?public=false"), 1),
        ("/app/first", 2),
    ] {
        eventually("the only node with space takes the upload", || {
            network.nodes[1].put(path, &new(n)).status < 300
        });
    }
    eventually("the third node has the records", || {
        network.nodes[2].root() == network.nodes[1].root()
    });
    network.nodes[1].server.terminate();
    network.nodes.remove(1).id().to_owned()
}

/// Runs `trash restore --lost` with further arguments.
fn restore_lost(node: &Node, more: &[&str]) -> Ended {
    run(at(node), &[&["trash", "restore", "--lost"], more].concat())
}

#[test]
fn a_restore_replaces_lost_files_with_the_older_versions_that_any_node_has() {
    let _world = virtual_time();
    // The third node has no space, so it only passes records on.
    let mut network = Network::placed(2, &[SPACE, SPACE, 0]);
    eventually("all vote", || network.nodes[0].voters().len() == 3);
    let old = |n: u64| noise(100_000, 2 * n + 1);
    let link = format!("/blobs/{GUID}");
    let headers = [("content-type", "text/old"), ("x-amz-meta-age", "old")];
    assert_eq!(
        network.nodes[1]
            .put_with("/app/key", &headers, &old(0))
            .status,
        201
    );
    assert_eq!(
        network.nodes[1]
            .put(&format!("{link}?public=true"), &old(1))
            .status,
        201
    );
    let is_public = |node: &Node| node.get("/blobs").json()["blobs"][0]["public"] == true;
    assert!(is_public(&network.nodes[1]));
    eventually("the old versions have their copies", || {
        files(&network.nodes[0])["replicated"] == 2
    });
    eventually("the summary has their number", || {
        network.nodes[0]
            .get("/-/health?fresh")
            .text()
            .contains("keeps only two copies")
    });
    assert!(
        restore_lost(&network.nodes[0], &[GUID])
            .expect(4)
            .said
            .contains("not known to be lost")
    );

    let gone = write_at_one_node_and_lose_it(&mut network, &link);
    network.nodes[0].restart();
    network.add(&["--space", &SPACE.to_string()]);
    let holder = &network.nodes[0];
    let newcomer = &network.nodes[2];
    eventually("the files are unavailable", || {
        files(newcomer)["unavailable"] == 3 && newcomer.get("/readyz?strong").status == 200
    });
    assert_eq!(
        restore_lost(newcomer, &[]).expect(4).text(),
        "",
        "the node that is down may come back"
    );

    run(at(newcomer), &["forget", &gone, "--yes"]).expect(0);
    eventually("the files are lost", || {
        [holder, newcomer]
            .iter()
            .all(|node| files(node)["lost"] == 3)
    });
    assert!(
        run(at(newcomer), &["doctor"])
            .expect(1)
            .text()
            .contains("gossip-cdn trash restore --lost")
    );
    let dry_run = restore_lost(newcomer, &["--dry-run", "--public"]);
    assert_eq!(dry_run.expect(3).lines().len(), 2);
    assert_eq!(files(newcomer)["lost"], 3);

    let refused = restore_lost(holder, &[GUID]).expect(4);
    assert!(refused.said.contains("would become public") && !is_public(holder));
    restore_lost(holder, &[GUID, "--public"]).expect(0);
    assert!(holder.get(&link).body == old(1));
    network.converge();
    let rest = restore_lost(newcomer, &[]).expect(3);
    assert!(
        rest.text().contains("app/key")
            && rest.said.contains("app/first: no complete older version"),
        "{}",
        rest.said
    );
    let object = holder.get("/app/key");
    assert!(
        object.body == old(0)
            && headers
                .iter()
                .all(|(name, value)| object.header(name) == *value)
    );
    assert_eq!(
        listed(newcomer, "--lost"),
        BTreeSet::from(["/app/first".to_owned()])
    );
}
