//! Tests that two open networks stay apart by accident, and merge on request.

use std::fs;
use std::time::Duration;

use gossip_cdn_cluster::{
    Network, Node, Start, alive, bootstrap, eventually, node_command, refusal,
};
use gossip_cdn_world::thread::sleep;
use serde_json::Value;
use tempfile::TempDir;

use crate::commands::cli::{at, run};
use crate::virtual_time;

/// Several registrations at a bootstrap node, and many exchanges.
const A_WHILE: Duration = Duration::from_secs(15);

fn write(node: &Node, path: &str, bytes: &[u8]) {
    eventually("the write is acknowledged", || {
        matches!(node.put(path, bytes).status, 200 | 201)
    });
}

/// Returns the finding of `doctor` about another network, which must make the command fail.
fn finding(node: &Node) -> Value {
    eventually("it has met the other network", || {
        node.status()["history"]["other_networks"][0].is_object()
    });
    let report = run(at(node), &["doctor", "--json"]).expect(1).json();
    let mut findings = report["checks"].as_array().unwrap().iter();
    findings
        .find(|found| found["check"] == "network")
        .unwrap()
        .clone()
}

fn member_count(node: &Node) -> usize {
    node.get("/-/members").json()["members"]
        .as_array()
        .unwrap()
        .len()
}

#[test]
fn a_node_that_is_restarted_with_the_address_of_another_network_exchanges_nothing() {
    let _world = virtual_time();
    let network = Network::voting(3);
    write(&network.nodes[0], "/app/config.json", b"of the three");
    write(&network.nodes[0], "/app/logo", b"kept");
    let folder = TempDir::new().unwrap();
    let log = folder.path().join("log");
    let mut stray = Node::start_with(Start {
        flags: vec!["--no-bootstrap".into()],
        log: Some(log.clone()),
        ..Start::default()
    });
    write(&stray, "/app/config.json", b"of the stray");
    write(&stray, "/app/logo", b"deleted");
    assert_eq!(stray.delete("/app/logo").status, 204);
    let roots = [network.nodes[0].root(), stray.root()];

    stray.server.terminate();
    stray.restart_with(&["--bootstrap", &network.bootstrap.url]);
    sleep(A_WHILE);
    assert_eq!([network.nodes[0].root(), stray.root()], roots);
    assert_eq!(stray.get("/app/config.json").text(), "of the stray");
    assert_eq!(member_count(&stray), 1);
    write(&stray, "/app/later", b"it still serves");
    for node in &network.nodes {
        assert_eq!(node.get("/app/config.json").text(), "of the three");
        assert_eq!(node.get("/app/logo").text(), "kept");
        assert_eq!(member_count(node), 3);
    }

    let flag = format!("--merge-into {}", network.nodes[0].network().unwrap());
    assert!(finding(&stray)["remedy"].to_string().contains(&flag));
    assert!(fs::read_to_string(log).unwrap().contains("--merge-into"));

    let newcomer = Node::joined(&network.bootstrap);
    eventually("a newcomer joins the larger network", || {
        newcomer.get("/app/config.json").text() == "of the three"
    });

    stray.server.kill();
    stray.restart_with(&["--no-bootstrap"]);
    sleep(10 * A_WHILE);
    assert_eq!(
        network.nodes[1].status()["history"]["other_networks"],
        Value::Array(vec![])
    );
}

#[test]
fn networks_with_only_blobs_or_with_nothing_stay_apart_too() {
    let _world = virtual_time();
    let [empty, with_blob] = [(); 2].map(|()| Network::voting(2));
    let blob = with_blob.nodes[0].upload("theirs", b"theirs");
    let mut stray = Node::start(&["--no-bootstrap", "--found"]);
    let own = stray.upload("own", b"own");
    for network in [&empty, &with_blob] {
        stray.server.terminate();
        stray.restart_with(&["--bootstrap", &network.bootstrap.url]);
        sleep(A_WHILE);
        assert!(
            stray
                .try_to_introduce(&network.nodes[1])
                .problem(409)
                .contains("--merge-into")
        );
        assert_eq!(
            [stray.get(&blob).status, network.nodes[0].get(&own).status],
            [404; 2]
        );
        assert_eq!(
            [member_count(&stray), member_count(&network.nodes[0])],
            [1, 2]
        );
    }
}

#[test]
fn a_node_with_an_empty_history_or_with_none_joins_whoever_makes_the_first_call() {
    let _world = virtual_time();
    let network = Network::voting(2);
    let old = &network.nodes[0];
    write(old, "/app/file", b"old");
    for is_called in [false, true] {
        let with_blob = Node::alone();
        let blob = with_blob.upload("brought", b"brought");
        let empty = Node::start(&["--no-bootstrap", "--found"]);
        eventually("it has a history", || empty.network().is_some());
        for node in [&with_blob, &empty] {
            if is_called {
                old.introduce(node);
            } else {
                node.introduce(old);
            }
            eventually("it has joined", || node.get("/app/file").text() == "old");
        }
        eventually("the blob has come along", || old.get(&blob).status == 200);
    }
}

#[test]
fn a_newcomer_that_founds_a_network_while_the_others_are_down_is_merged_on_request() {
    let _world = virtual_time();
    let mut old = Network::voting(3);
    write(&old.nodes[0], "/app/old", b"old");
    for node in &mut old.nodes {
        node.server.kill();
    }
    // A new bootstrap node is the same as one that has lost its folder.
    let (emptied, _folder) = bootstrap();
    let mut newcomer = Node::joined(&emptied);
    write(&newcomer, "/app/new", b"new");
    for node in &mut old.nodes {
        node.restart_with(&["--bootstrap", &emptied.url]);
    }

    let advice = finding(&newcomer)["remedy"].take();
    for (number, node) in old.nodes.iter().enumerate() {
        write(node, &format!("/app/{number}"), b"written");
        assert_eq!(finding(node)["remedy"], advice);
    }
    assert_eq!(newcomer.get("/app/new").text(), "new");

    newcomer.restart_to_merge_into(&old.nodes[0]);
    for node in old.nodes.iter().chain([&newcomer]) {
        eventually("it has the files of both", || {
            alive(node) == 4
                && node.get("/app/old").text() == "old"
                && node.get("/app/new").text() == "new"
                && node.status()["history"]["other_networks"][0].is_null()
        });
    }
}

#[test]
fn a_network_is_merged_node_by_node_and_serves_meanwhile() {
    let _world = virtual_time();
    let [mut moving, staying] = [(); 2].map(|()| Network::voting(3));
    write(&moving.nodes[0], "/one/file", b"moving");
    write(&staying.nodes[0], "/two/file", b"staying");
    moving.nodes[0].restart_to_merge_into(&staying.nodes[0]);
    moving.nodes[0].introduce(&staying.nodes[0]);
    sleep(A_WHILE);
    write(&moving.nodes[1], "/one/later", b"later");
    assert_eq!(moving.nodes[2].get("/two/file").status, 404);

    for node in &mut moving.nodes[1..] {
        node.restart_to_merge_into(&staying.nodes[0]);
    }
    for node in moving.nodes.iter().chain(&staying.nodes) {
        eventually("it has the files of both", || {
            let texts = ["/one/file", "/one/later", "/two/file"].map(|path| node.get(path).text());
            alive(node) == 6 && texts == ["moving", "later", "staying"]
        });
    }
}

#[test]
fn a_node_that_moves_takes_the_number_of_copies_of_its_new_network() {
    let _world = virtual_time();
    let staying = Node::start(&["--no-bootstrap", "--found", "--copies", "2"]);
    write(&staying, "/app/file", b"staying");
    let mut moving = Node::start(&["--no-bootstrap", "--found", "--copies", "5"]);
    write(&moving, "/other/file", b"moving");
    assert_eq!(moving.placement("copies"), "5");

    moving.restart_to_merge_into(&staying);
    moving.introduce(&staying);
    sleep(A_WHILE);
    for node in [&staying, &moving] {
        assert_eq!(alive(node), 2);
        assert_eq!(node.placement("copies"), "2");
    }
}

#[test]
fn a_node_that_is_to_merge_joins_no_other_network_and_doctor_fails_until_it_has_moved() {
    let _world = virtual_time();
    let [wanted, other] = [(); 2].map(|()| Network::voting(2));
    write(&wanted.nodes[0], "/app/file", b"wanted");
    write(&other.nodes[0], "/other/file", b"other");
    let flag = format!("--merge-into={}", wanted.nodes[0].network().unwrap());
    let node = Node::start(&["--bootstrap", &other.bootstrap.url, &flag]);
    sleep(A_WHILE);
    assert_eq!(node.network(), None);
    assert_eq!(member_count(&other.nodes[0]), 2);
    assert!(
        finding(&node)["detail"]
            .to_string()
            .contains("has not joined that network")
    );

    node.introduce(&wanted.nodes[0]);
    eventually("it has moved", || node.get("/app/file").text() == "wanted");
    assert_eq!(node.status()["history"]["pending_merge"], Value::Null);
    assert_eq!(wanted.nodes[0].get("/other/file").status, 404);
}

#[test]
fn an_emptied_node_is_not_ready_while_its_bootstrap_node_is_down() {
    let _world = virtual_time();
    let mut network = Network::voting(3);
    write(&network.nodes[0], "/app/file", b"old");
    network.bootstrap.kill();
    let [first, _, emptied] = network.nodes.as_mut_slice() else {
        unreachable!()
    };
    emptied.lose_disk();
    emptied.restart();
    for _ in 0..10 {
        let answer = emptied.get("/readyz");
        assert_eq!(answer.status, 503, "{}", answer.text());
        sleep(A_WHILE);
    }
    assert!(emptied.get("/readyz").text().contains("bootstrap node"));
    assert_eq!(first.get("/readyz").status, 200);

    emptied.introduce(first);
    eventually("it is ready", || emptied.get("/readyz").status == 200);
    assert_eq!(emptied.get("/app/file").text(), "old");
}

#[test]
fn a_locked_node_refuses_to_merge() {
    let _world = virtual_time();
    let folder = TempDir::new().unwrap();
    let mut command = node_command();
    command.args(["node", "--closed", "--listen", "127.0.0.1:0", "--data"]);
    command.arg(folder.path().join("data"));
    command.arg("--merge-into=3f2b8c1e-5d4a-4e6f-9a7b-0c1d2e3f4a5b");
    assert!(refusal(&mut command).contains("for open networks"));
}
