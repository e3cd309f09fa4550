//! Tests what works after a majority of the voters is lost, and that `recover` makes strong buckets
//! work again.

use gossip_cdn_cluster::{Answer, Network, Node, alive, eventually, noise};

use crate::access::closed::{join, run as printed};
use crate::cache::origin::Origin;
use crate::commands::cli::{at, run};
use crate::virtual_time;

fn history(node: &Node) -> String {
    node.status()["epoch"]["history"]
        .as_str()
        .unwrap_or_default()
        .to_owned()
}

fn await_voters(nodes: &[Node], count: usize) {
    // A node without space fails the check, but names that reason only if it has a majority.
    let has_majority =
        |check: Answer| check.status == 200 || check.text().contains("problem:draining");
    let is_settled =
        |node: &Node| node.voters().len() == count && has_majority(node.get("/readyz?strong"));
    eventually("the voters are known", || nodes.iter().all(is_settled));
}

/// Writes an object, and repeats that while the node is unavailable.
fn write(node: &Node, path: &str, bytes: &[u8]) {
    eventually("the write is acknowledged", || {
        let answer = node.write(path, bytes);
        assert!(
            matches!(answer.status, 200 | 201 | 503),
            "{path}: {}",
            answer.text()
        );
        answer.status != 503
    });
}

/// Waits until a node has an object's bytes on its own disk.
fn await_copy(node: &Node, path: &str) {
    let holders = format!("/blobs/{}/holders", node.guid_of(path));
    eventually("the node has a copy", || {
        node.read(&holders).json()["holders"]
            .to_string()
            .contains(node.id())
    });
}

#[test]
fn after_two_of_three_nodes_are_destroyed_only_buckets_stop_and_one_recovery_brings_them_back() {
    let _world = virtual_time();
    let founder = Node::locked();
    let second = founder.add_member(&[]);
    let third = founder.add_member(&[]);
    let mut nodes = vec![second, founder, third];
    await_voters(&nodes, 3);
    let objects = Vec::from_iter((0..6).map(|n| {
        (
            format!("/app/{n}"),
            noise([10, 3000, 300_000][n / 2], 2 * n as u64 + 1),
        )
    }));
    for (n, (path, bytes)) in objects.iter().enumerate() {
        write(&nodes[n % 3], path, bytes);
        await_copy(&nodes[0], path);
    }
    write(&nodes[1], "/site/index.html", b"home");
    printed(&nodes[1], &["bucket", "public", "site"]);
    await_copy(&nodes[0], "/site/index.html");
    write(&nodes[2], "/app/deleted", b"deleted");
    assert_eq!(nodes[0].as_admin("DELETE", "/app/deleted").status, 204);
    write(&nodes[0], "/app/last", b"last");
    let gone = Vec::from_iter(nodes.drain(1..).map(|node| node.id().to_owned()));
    let node = &nodes[0];

    assert_eq!(node.get("/site/").text(), "home");
    assert_eq!(
        node.read(&node.upload("loose.txt", b"loose")).text(),
        "loose"
    );
    node.read("/app/0").problem(503);
    node.read("/-/buckets/app").problem(503);
    eventually("doctor advises a recovery", || {
        run(at(node), &["doctor"])
            .text()
            .contains("run `gossip-cdn data recover`")
    });
    node.write("/app/refused", b"refused").problem(503);
    assert_eq!(node.read("/app/last?stale").text(), "last");
    assert_eq!(
        run(at(node), &["ls", "app", "--stale"])
            .expect(0)
            .lines()
            .len(),
        1 + 7
    );
    assert_eq!(
        run(at(node), &["get", &node.url("/app/last"), "--stale"])
            .expect(0)
            .text(),
        "last"
    );

    let old = history(node);
    let plan = run(at(node), &["recover"]).expect(2).said;
    assert!(
        gone.iter().all(|id| plan.contains(id))
            && plan.contains("may be lost")
            && plan.contains("--yes"),
        "{plan}"
    );
    assert_eq!(history(node), old);
    assert_eq!(
        run(at(node), &["recover", "--yes"]).expect(0).text(),
        "",
        "nothing is lost"
    );

    assert_eq!(node.voters(), [node.id()]);
    for (path, bytes) in &objects {
        assert!(node.read(path).body == *bytes, "{path}");
    }
    assert_eq!(node.read("/app/last").text(), "last");
    assert_eq!(
        node.read("/-/buckets/app").json()["objects"]
            .as_array()
            .unwrap()
            .len(),
        7,
        "neither the deleted nor the refused key"
    );
    assert_eq!(node.write("/app/0", b"new").status, 200);
    assert_eq!(
        [node.read("/app/0").text(), node.get("/site/").text()],
        ["new", "home"]
    );
    node.get("/app/0").problem(401);
}

#[test]
fn old_voters_that_return_follow_the_recovery_even_if_they_are_a_majority() {
    let _world = virtual_time();
    let mut network = Network::voting(3);
    write(&network.nodes[0], "/app/key", b"before");
    network.nodes[0].server.kill();
    // Writes of the old history that the survivor does not hear of.
    write(&network.nodes[1], "/app/key", b"unseen");
    write(&network.nodes[1], "/app/other", b"unseen");
    network.nodes[1..]
        .iter_mut()
        .for_each(|node| node.server.kill());
    network.nodes[0].restart();
    run(at(&network.nodes[0]), &["recover", "--yes"]).expect(0);
    let recovered = history(&network.nodes[0]);
    assert_eq!(network.nodes[0].get("/app/key").text(), "before");
    write(&network.nodes[0], "/app/key", b"after");

    network.nodes[1..].iter_mut().for_each(Node::restart);
    eventually("all follow", || {
        network.nodes.iter().all(|node| history(node) == recovered)
    });
    await_voters(&network.nodes, 3);
    for node in &network.nodes {
        assert_eq!(node.get("/app/key").text(), "after");
        eventually("the write that nothing has replaced appears", || {
            node.get("/app/other").body == b"unseen"
        });
    }
    write(&network.nodes[2], "/app/key", b"together");
    assert_eq!(network.nodes[1].get("/app/key").text(), "together");
}

#[test]
fn a_recovery_takes_the_writes_of_all_survivors_and_makes_them_the_voters() {
    let _world = virtual_time();
    let mut network = Network::voting(5);
    network.nodes[0].server.kill();
    // Three of the five nodes will be lost, so the writer must keep a copy itself.
    write(&network.nodes[1], "/app/key?copies=3", b"missed by one");
    network.nodes.truncate(2);
    network.nodes[0].restart();
    eventually("the survivors have met", || {
        network.nodes.iter().all(|node| alive(node) == 2)
    });
    run(at(&network.nodes[0]), &["recover", "--yes"]).expect(0);
    await_voters(&network.nodes, 2);
    for node in &network.nodes {
        assert_eq!(node.get("/app/key").text(), "missed by one");
    }
    assert!(
        run(at(&network.nodes[1]), &["doctor"])
            .text()
            .contains("add a third node")
    );
}

#[test]
fn a_recovery_is_refused_while_a_majority_answers() {
    let _world = virtual_time();
    let mut network = Network::voting(3);
    network.nodes.pop();
    await_voters(&network.nodes, 3);
    let node = &network.nodes[1];
    let before = history(&network.nodes[1]);
    assert!(
        run(at(node), &["recover", "--yes"])
            .expect(4)
            .said
            .contains("nothing to recover from")
    );
    assert_eq!(history(node), before);
}

#[test]
fn a_guest_cannot_recover() {
    let _world = virtual_time();
    let mut founder = Node::locked();
    let guest = join(&printed(&founder, &["invite", "--owner", "ada"]));
    eventually("the guest has joined", || {
        history(&guest) == history(&founder)
    });
    founder.server.kill();
    assert!(
        guest
            .as_admin("POST", "/-/recover?confirm=true")
            .problem(403)
            .contains("founder")
    );
}

#[test]
fn a_lone_node_that_is_restored_goes_on_without_a_command() {
    let _world = virtual_time();
    let mut node = Node::locked();
    write(&node, "/app/key", b"before");
    let old = history(&node);
    assert!(node.server.terminate().success());
    node.restore_in_place();
    node.restart();
    eventually("it reads", || node.read("/app/key").body == b"before");
    assert_eq!(node.write("/app/key", b"after").status, 200);
    assert_eq!(node.read("/app/key").text(), "after");
    assert_ne!(history(&node), old);
}

#[test]
fn a_node_that_does_not_vote_serves_buckets_and_no_majority_needs_it() {
    let _world = virtual_time();
    let mut network = Network::voting(1);
    network.add(&["--no-vote"]);
    write(&network.nodes[1], "/app/key", b"from a learner");
    network.add(&[]);
    network.add(&[]);
    await_voters(&network.nodes, 3);
    assert_eq!(network.nodes[1].status()["epoch"]["role"], "learner");
    assert_eq!(network.nodes[3].get("/app/key").text(), "from a learner");
    // Two of four voters would be no majority.
    network.nodes.drain(1..3);
    write(&network.nodes[1], "/app/key", b"without it");
    assert_eq!(network.nodes[0].get("/app/key").text(), "without it");
}

#[test]
fn content_without_a_live_copy_is_named_by_doctor_ls_and_recover() {
    let _world = virtual_time();
    // The second node has no space, so all content is on the first.
    let mut network = Network::placed(1, &[64 << 20, 0]);
    await_voters(&network.nodes, 2);
    write(&network.nodes[0], "/app/dir/large", &noise(200_000, 1));
    let loose = network.nodes[0].upload("loose.bin", &noise(200_000, 3));
    network.converge();
    assert_eq!(
        run(at(&network.nodes[1]), &["ls", "--lost"])
            .expect(0)
            .text(),
        "",
        "another node has what this one lacks"
    );
    let healthy =
        "All 2 files have all their copies. But this network keeps only one copy of a file";
    assert!(
        run(at(&network.nodes[1]), &["doctor"])
            .text()
            .contains(healthy)
    );
    let gone = network.nodes.remove(0).id().to_owned();
    let node = &network.nodes[0];

    let recovered = run(at(node), &["recover", "--yes"]).expect(0);
    let listed = run(at(node), &["ls", "--lost"]).expect(0);
    for ended in [&recovered, &listed] {
        let mut names = Vec::from_iter(
            ended
                .lines()
                .into_iter()
                .skip(1)
                .filter_map(|line| line.rsplit(' ').next()),
        );
        names.sort_unstable();
        assert_eq!(names, ["app/dir/large", "loose.bin"]);
        assert!(
            ended.said.contains(&gone),
            "the absent node may still have them: {}",
            ended.said
        );
    }
    assert!(
        run(at(node), &["doctor"])
            .expect(1)
            .text()
            .contains("gossip-cdn ls --lost")
    );
    node.get("/app/dir/large").problem(503);
    eventually("the node is forgotten", || {
        node.delete(&format!("/-/members/{gone}")).status == 204
    });
    assert!(
        run(at(node), &["ls", "--lost"])
            .expect(0)
            .said
            .contains("no other node is left")
    );

    assert_eq!(
        [
            node.delete("/app/dir/large").status,
            node.delete(&loose).status
        ],
        [204; 2]
    );
    assert_eq!(run(at(node), &["ls", "--lost"]).expect(0).text(), "");
}

/// The recovery makes the returning node compare its records, as a log that has moved on would.
#[test]
fn a_node_drops_an_object_whose_tombstone_it_has_missed_and_an_operator_can_restore_it() {
    let _world = virtual_time();
    let flags = ["--keep-tombstones", "0"];
    let founder = Node::locked_with(&flags);
    let mut nodes = vec![
        founder.add_member(&flags),
        founder.add_member(&flags),
        founder,
    ];
    await_voters(&nodes, 3);
    let bytes = noise(300_000, 1);
    for path in ["/app/live", "/app/deleted"] {
        write(&nodes[2], path, &[path.as_bytes(), &bytes].concat());
        await_copy(&nodes[0], path);
    }
    // With the trash off, only the node that drops the object keeps it.
    run(at(&nodes[2]), &["data", "settings", "trash=off"]).expect(0);
    nodes[0].server.kill();
    eventually("it is deleted", || {
        nodes[2].as_admin("DELETE", "/app/deleted").status != 503
    });
    eventually("its tombstone is collected", || {
        nodes[1..]
            .iter()
            .all(|node| node.status()["counters"]["tombstones_collected"] == 1)
    });
    let operate =
        |node: &Node, words: &[&str], code| run(at(node), words).expect(code).text().to_owned();
    nodes[1].server.kill();
    eventually("the nodes are missed", || alive(&nodes[2]) == 1);
    operate(&nodes[2], &["data", "recover", "--yes"], 0);

    nodes[..2].iter_mut().for_each(Node::restart);
    eventually("it has caught up", || {
        nodes[0].status()["dropped"] == 1 && nodes.iter().all(|node| node.root() == nodes[2].root())
    });
    await_voters(&nodes, 3);
    assert!(nodes.iter().all(|node| (
        node.read("/app/live").status,
        node.read("/app/deleted").status
    ) == (200, 404)));
    assert!(operate(&nodes[0], &["trash", "ls"], 0).contains("app/deleted"));
    assert_eq!(nodes[1].read("/app/deleted").status, 404);
    operate(&nodes[0], &["trash", "restore", "app/deleted"], 0);
    assert_eq!(operate(&nodes[0], &["trash", "ls"], 0), "");
    operate(&nodes[0], &["trash", "empty", "--all", "--yes"], 0);
    assert!(
        nodes[1].read("/app/deleted").body.ends_with(&bytes) && nodes[0].status()["dropped"] == 0
    );
}

#[test]
fn a_node_that_knows_that_a_recovery_has_brought_deleted_files_back_reports_them() {
    let _world = virtual_time();
    let flags = ["--keep-tombstones", "0"];
    let founder = Node::locked_with(&flags);
    let mut nodes = vec![
        founder.add_member(&flags),
        founder.add_member(&flags),
        founder,
    ];
    await_voters(&nodes, 3);
    let deleted = ["/app/again", "/app/kept", "/app/rewritten"];
    for path in deleted.iter().chain(&["/app/live"]) {
        write(&nodes[2], path, path.as_bytes());
        await_copy(&nodes[0], path);
    }
    nodes[0].server.kill();
    for path in deleted {
        eventually("it is deleted", || {
            nodes[2].as_admin("DELETE", path).status != 503
        });
    }
    eventually("the tombstones are collected", || {
        nodes[1].status()["counters"]["tombstones_collected"] == 3
    });
    nodes.truncate(2);
    nodes[1].server.kill();
    nodes[0].restart();
    run(at(&nodes[0]), &["data", "recover", "--yes"]).expect(0);
    write(&nodes[0], "/app/new", b"new");

    let is_reported = |node: &Node| run(at(node), &["doctor"]).text().contains("data returned");
    let listed = |node: &Node| {
        let ended = run(at(node), &["data", "returned"]).expect(0);
        let mut lines = Vec::from_iter(ended.lines().into_iter().map(str::to_owned));
        lines.sort();
        lines
    };
    assert!(!is_reported(&nodes[0]), "the survivor cannot know");
    nodes[1].restart();
    eventually("the old node has caught up", || {
        history(&nodes[1]) == history(&nodes[0]) && nodes[1].root() == nodes[0].root()
    });
    await_voters(&nodes, 2);
    nodes[1].server.kill();
    nodes[1].restart();
    await_voters(&nodes, 2);
    let advice = run(at(&nodes[1]), &["doctor"]).text().to_owned();
    assert!(advice.contains("brought back 3 deleted files"), "{advice}");
    assert_eq!(
        listed(&nodes[1]),
        ["app/again", "app/kept", "app/rewritten"]
    );

    assert_eq!(nodes[1].as_admin("DELETE", "/app/again").status, 204);
    write(&nodes[0], "/app/rewritten", b"wanted");
    eventually("one file is left", || listed(&nodes[1]) == ["app/kept"]);
    assert!(is_reported(&nodes[1]));
    run(at(&nodes[1]), &["data", "returned", "--keep"]).expect(0);
    nodes[1].server.kill();
    nodes[1].restart();
    await_voters(&nodes, 2);
    assert!(!is_reported(&nodes[1]));
    assert_eq!(nodes[1].read("/app/kept").text(), "/app/kept");
}

#[test]
fn the_sequencer_of_events_rises_across_a_restore_and_a_recovery() {
    let _world = virtual_time();
    let receiver = Origin::start(|_, wire| wire.respond(200, "", ""));
    let mut nodes = vec![Node::alone()];
    write(&nodes[0], "/app/key", b"first");
    run(at(&nodes[0]), &["webhook", "set", "hook", &receiver.url]).expect(0);
    let rules = "<NotificationConfiguration><QueueConfiguration>\
                 <Queue>arn:aws:sqs:::hook</Queue><Event>s3:ObjectCreated:*</Event>\
                 </QueueConfiguration></NotificationConfiguration>";
    let as_s3 = [("x-amz-content-sha256", "UNSIGNED-PAYLOAD")];
    let answer = nodes[0].put_with("/app?notification", &as_s3, rules.as_bytes());
    assert_eq!(answer.status, 200, "{}", answer.text());

    // Each upload has a size of its own, by which its event is found.
    let mut sequencers: Vec<String> = Vec::new();
    let mut upload = |node: &Node| {
        let size = sequencers.len() + 1;
        write(node, "/app/key", &vec![0; size]);
        eventually("the event arrives", || {
            for request in receiver.seen() {
                let event: serde_json::Value = serde_json::from_slice(&request.body).unwrap();
                let object = &event["Records"][0]["s3"]["object"];
                if object["size"] == size {
                    sequencers.push(object["sequencer"].as_str().unwrap().to_owned());
                    return true;
                }
            }
            false
        });
    };
    for _ in 0..3 {
        upload(&nodes[0]);
    }

    // The restored node founds its log while its clock is ahead, and is later set right.
    assert!(nodes[0].server.terminate().success());
    nodes[0].restore_in_place();
    nodes[0].machine().set_clock_offset(3_600_000);
    nodes[0].restart();
    upload(&nodes[0]);
    nodes[0].machine().set_clock_offset(0);

    nodes.push(Node::alone());
    nodes[1].introduce(&nodes[0]);
    await_voters(&nodes, 2);
    upload(&nodes[1]);
    nodes.remove(0);
    run(at(&nodes[0]), &["data", "recover", "--yes"]).expect(0);
    upload(&nodes[0]);

    assert!(sequencers.is_sorted_by(|a, b| a < b), "{sequencers:?}");
    for sequencer in &sequencers {
        assert_eq!(sequencer.len(), 36);
        assert!(sequencer.bytes().all(|byte| byte.is_ascii_hexdigit()));
    }
}
