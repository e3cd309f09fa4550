//! Tests that draining, stopping, removing and replacing nodes leaves a majority of the voters.

use gossip_cdn_cluster::peers::Peers;
use gossip_cdn_cluster::{Network, Node, PATIENCE, alive, eventually, within};

use crate::access::closed;
use crate::commands::cli::run;
use crate::virtual_time;

fn await_majority(node: &Node) {
    eventually("a majority answers", || {
        node.get("/readyz?strong").status == 200
    });
}

fn votes(voter: &Node, seen_by: &Node) -> bool {
    seen_by.voters().iter().any(|id| id == voter.id())
}

fn create_file(node: &Node) {
    assert_eq!(node.put("/-/buckets/app", b"").status, 201);
    assert!(node.put("/app/key", b"content").status < 300);
}

#[test]
fn four_of_seven_nodes_can_be_switched_off_as_soon_as_they_are_drained() {
    let _world = virtual_time();
    let mut network = Network::voting(7);
    create_file(&network.nodes[0]);
    let (retired, staying) = network.nodes.split_at_mut(4);
    for node in &*retired {
        let ended = run(&node.server.url, &["drain"]).expect(0);
        assert!(ended.text().contains("can be shut down"));
    }
    for node in retired {
        node.server.kill();
    }

    await_majority(&staying[0]);
    assert_eq!(staying[0].voters().len(), 3);
    assert_eq!(staying[0].get("/app/key").text(), "content");
    assert!(staying[1].put("/app/other", b"more").status < 300);
}

#[test]
fn a_drain_does_not_end_while_the_majority_needs_the_vote() {
    let _world = virtual_time();
    let mut network = Network::placed(1, &[1 << 30; 3]);
    let url = network.nodes[0].server.url.clone();
    network.nodes[2].server.kill();
    let refusal = run(&url, &["drain"]).expect(1).said;
    assert!(refusal.contains("cannot give up its vote"), "{refusal}");
    await_majority(&network.nodes[1]);

    network.nodes[2].restart();
    run(&url, &["drain"]).expect(0);
    let [drained, other, _] = &network.nodes[..] else {
        unreachable!()
    };
    assert!(!votes(drained, other));
    run(&url, &["drain", "--undo"]).expect(0);
    eventually("it votes again", || votes(drained, other));
}

#[test]
fn the_vote_of_a_network_with_one_voter_moves_to_a_learner() {
    let _world = virtual_time();
    let flags = ["--no-bootstrap", "--voters", "1", "--copies", "1"];
    let first = Node::start(&[&flags[..], &["--found"]].concat());
    let second = Node::start(&flags);
    first.introduce(&second);
    eventually("it has joined", || votes(&first, &second));
    run(&first.server.url, &["drain"]).expect(0);
    assert_eq!(second.voters(), [second.id()]);
}

#[test]
fn a_drain_does_not_end_while_a_member_has_no_other_relay() {
    let _world = virtual_time();
    let founder = Node::locked_with(&["--copies", "1", "--advertise", "http://127.0.0.1:9"]);
    let add_server = || {
        let server = Node::start(&["--join", &founder.invitation()]);
        founder.introduce(&server);
        server
    };
    let relay = add_server();
    eventually("it is a relay", || relay.placement("relayed") == 1);
    let refusal = closed::failure(&relay, &["drain"]);
    assert!(refusal.contains("only relay of 1 member"), "{refusal}");

    let _successor = add_server();
    closed::run(&relay, &["drain"]);
    drop(relay);
    await_majority(&founder);
}

#[test]
fn nodes_that_are_stopped_in_turn_leave_a_majority_and_all_come_back() {
    let _world = virtual_time();
    let mut network = Network::voting(5);
    create_file(&network.nodes[0]);
    for index in 0..4 {
        assert!(network.nodes[index].server.terminate().success());
        await_majority(&network.nodes[4]);
    }
    assert!(network.nodes[4].server.terminate().success());

    for node in &mut network.nodes {
        node.restart();
    }
    eventually("all vote again", || {
        network.nodes[0].voters().len() == 5 && votes(&network.nodes[0], &network.nodes[4])
    });
    await_majority(&network.nodes[0]);
    assert_eq!(network.nodes[0].get("/app/key").text(), "content");
}

#[test]
fn forget_asks_before_it_gives_up_a_voter_that_the_majority_needs() {
    let _world = virtual_time();
    let mut network = Network::voting(3);
    let id = network.nodes[2].id().to_owned();
    network.nodes.truncate(1);
    let node = &network.nodes[0];
    within(3 * PATIENCE, "both are dead", || {
        node.get("/-/members").text().matches("\"dead\"").count() == 2
    });

    let answer = node.delete(&format!("/-/members/{id}"));
    assert!(answer.status == 409 && answer.text().contains("no majority"));
    let refusal = run(&node.server.url, &["forget", &id]).expect(4).said;
    assert!(refusal.contains("no majority") && refusal.contains("--yes"));
    assert!(!node.get("/-/members").text().contains("forgotten"));
    run(&node.server.url, &["forget", &id, "--yes"]).expect(0);
    assert!(node.get("/-/members").text().contains("forgotten"));
}

#[test]
fn expel_asks_before_it_ends_the_majority_even_if_a_death_is_not_noticed_yet() {
    let _world = virtual_time();
    let mut nodes = Peers::of(3).start_all();
    nodes.pop();
    let id = nodes[1].id();

    let answer = nodes[0].as_admin("POST", &format!("/-/members/{id}/expel"));
    assert!(answer.status == 409 && answer.text().contains("no majority"));
    let refusal = closed::failure(&nodes[0], &["expel", id]);
    assert!(refusal.contains("no majority"), "{refusal}");
    await_majority(&nodes[0]);

    closed::run(&nodes[0], &["expel", id, "--yes"]);
    assert_eq!(alive(&nodes[0]), 1);
}

#[test]
fn in_an_open_network_each_node_can_be_emptied_once_the_last_one_is_ready() {
    let _world = virtual_time();
    let mut network = Network::voting(3);
    create_file(&network.nodes[0]);
    for (index, node) in network.nodes.iter_mut().enumerate() {
        let old_id = node.id().to_owned();
        node.lose_disk();
        node.restart();
        if index == 1 {
            // The takeover goes on in the next run.
            node.server.kill();
            node.restart();
        }
        eventually("it is ready", || node.get("/readyz").status == 200);
        assert!(votes(node, node) && !node.voters().contains(&old_id));
    }

    let node = &network.nodes[0];
    await_majority(node);
    assert_eq!(node.get("/app/key").text(), "content");
    assert!(node.put("/app/other", b"more").status < 300);
}
