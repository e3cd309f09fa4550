//! Tests what nodes and `doctor` say when a node is in the wrong network or at the wrong address,
//! and that the advice works.

use gossip_cdn_cluster::{Node, Start, alive, eventually};

use super::closed;
use super::locking::logs;
use crate::commands::cli::{at, run};
use crate::virtual_time;

/// Waits until `doctor` says something, checks that it fails, and returns its report.
fn diagnosis(node: &Node, expected: &str) -> String {
    let mut report = None;
    eventually(expected, || {
        report
            .insert(run(at(node), &["doctor"]))
            .text()
            .contains(expected)
    });
    report.unwrap().expect(1).text().to_owned()
}

#[test]
fn a_node_is_not_drained_while_only_its_folder_has_the_secret() {
    let _world = virtual_time();
    let founder = Node::start(&["--closed"]);
    let mut member = founder.add_member(&[]);
    closed::run(&founder, &["settings", "copies=1", "--yes"]);
    assert!(closed::failure(&founder, &["drain", "--force"]).contains("gossip-cdn secret"));
    assert_eq!(founder.read("/-/placement").json()["draining"], false);

    member.server.terminate();
    member.restart_as_peer(founder.variables_with_peer(&founder));
    eventually("it can be drained", || {
        founder.as_admin("POST", "/-/placement?drain=true").status == 200
    });
}

#[test]
fn a_founder_without_peers_that_lost_its_disk_is_diagnosed_on_both_sides_and_rejoins_with_the_secret()
 {
    let _world = virtual_time();
    let log = tempfile::NamedTempFile::new().unwrap();
    let mut founder = Node::start_with(Start {
        flags: vec!["--closed".into()],
        log: Some(log.path().into()),
        ..Start::default()
    });
    let member = founder.add_member(&[]);
    let blob = member.upload("a.txt", b"kept");
    let settings = founder.variables_with_peer(&member);

    founder.lose_disk();
    founder.restart();
    let report = diagnosis(&founder, "has created a new network");
    assert!(
        report.contains(at(&member)) && report.contains("the network secret and --peers"),
        "{report}"
    );
    logs(log.path(), "a member of another closed network");
    let report = diagnosis(
        &member,
        &format!("the node at {} belongs to another network", at(&founder)),
    );
    assert!(
        !report.contains("reject") && member.status()["refused"].is_null(),
        "{report}"
    );

    founder.lose_disk();
    founder.restart_as_peer(settings);
    eventually("it has the data again", || {
        founder.read(&blob).body == b"kept"
    });
    eventually("nobody is blamed", || {
        !run(at(&member), &["doctor"])
            .text()
            .contains("another network")
    });
}

#[test]
fn a_node_whose_invitation_is_used_up_or_leads_nowhere_is_told_to_get_a_new_one() {
    let _world = virtual_time();
    let founder = Node::start(&["--closed"]);
    let mut node = founder.add_member(&[]);
    node.lose_disk();
    node.restart();
    let report = diagnosis(&node, "so its data is not replicated");
    assert!(
        report.contains("already been used") && report.contains("--join and the new invitation"),
        "{report}"
    );
    assert!(!report.contains("--found"), "{report}");
    node.server.kill();
    node.restart_with(&["--join", &founder.invitation()]);
    eventually("it has joined", || {
        alive(&node) > 1 && node.get("/readyz").status == 200
    });

    let invitation = founder.invitation();
    let entrance = at(&founder).to_owned();
    drop((founder, node));
    let late = Node::start(&["--join", &invitation]);
    let report = diagnosis(&late, "has not joined");
    assert!(
        report.contains(&entrance) && report.contains("--join and the new invitation"),
        "{report}"
    );
}
