//! Tests what nodes and `doctor` say when a node is in the wrong network or at the wrong address, and that the advice
//! works.

use gossip_cdn_cluster::{Node, Start, alive, eventually};

use super::closed;
use super::locking::logs;
use crate::commands::cli::{at, command, run};

/// Waits until `doctor` says something, checks that it fails, and returns its report.
fn diagnosis(node: &Node, expected: &str) -> String {
    let mut report = None;
    eventually(expected, || report.insert(run(at(node), &["doctor"])).text().contains(expected));
    report.unwrap().expect(1).text().to_owned()
}

fn lose_disk(node: &mut Node) {
    node.server.kill();
    std::fs::remove_dir_all(&node.data).unwrap();
}

#[test]
fn the_reminder_to_back_up_the_owner_key_ends_with_the_backup() {
    let mut founder = Node::start(&["--closed"]);
    let _member = founder.add_member(&[]);
    let reminds = |node: &Node| {
        [run(at(node), &["invite"]).expect(0).said.contains("key backup"), run(at(node), &["doctor"]).text().contains("key backup")]
    };
    let full_disk = std::fs::File::create("/dev/full").unwrap();
    assert!(!command(at(&founder), &["key", "backup"]).stdout(full_disk).output().unwrap().status.success());
    assert_eq!(reminds(&founder), [true, true]);
    let backup = closed::run(&founder, &["key", "backup"]);
    assert_eq!(reminds(&founder), [false, false]);
    founder.server.kill();
    founder.restart();
    assert_eq!(reminds(&founder), [false, false]);
    assert!(run(at(&founder), &["doctor"]).text().contains("that you exported at 20"));

    let second_holder = Node::start(&["--join", backup.trim()]);
    eventually("it knows that two nodes have the key", || reminds(&second_holder) == [false, false]);
}

#[test]
fn the_only_holder_of_the_owner_key_is_neither_drained_nor_forgotten() {
    let mut founder = Node::start(&["--closed"]);
    let mut member = founder.add_member(&[]);
    closed::run(&founder, &["settings", "copies=1"]);
    assert!(closed::failure(&founder, &["drain", "--force"]).contains("key backup"));
    founder.as_admin("POST", "/-/placement?drain=true").problem(409);
    assert_eq!(founder.read("/-/placement").json()["draining"], false);

    let backup = closed::run(&founder, &["key", "backup"]);
    eventually("the other node offers its space", || founder.read("/-/placement").json()["copies_elsewhere"] == 1);
    assert!(run(at(&founder), &["drain"]).expect(0).said.contains("--join owner.key"));
    let id = founder.id().to_owned();
    founder.server.terminate();
    eventually("it has left", || closed::states(&member) == ["alive", "left"]);
    assert!(closed::failure(&member, &["forget", &id, "--yes"]).contains("--join owner.key"));
    member.as_admin("DELETE", &format!("/members/{id}")).problem(409);

    member.server.terminate();
    member.restart_with(&["--join", backup.trim()]);
    eventually("it is forgotten", || member.as_admin("DELETE", &format!("/members/{id}")).status == 204);
}

#[test]
fn a_drained_node_does_not_count_as_a_holder_of_the_owner_key() {
    let founder = Node::start(&["--closed"]);
    let heir = Node::start(&["--join", closed::run(&founder, &["key", "backup"]).trim()]);
    eventually("both offer space", || [&founder, &heir].iter().all(|node| node.read("/-/placement").json()["copies_elsewhere"] == 1));
    closed::run(&founder, &["settings", "copies=1"]);
    eventually("the setting has spread", || heir.read("/-/placement").json()["copies"] == "1");
    assert_eq!(["true", "false"].map(|drain| heir.as_admin("POST", &format!("/-/placement?drain={drain}")).status), [200; 2]);
    assert_eq!(founder.as_admin("POST", "/-/placement?drain=true").status, 200);
    eventually("the drain is known", || heir.read("/-/placement").json()["copies_elsewhere"] == 0);
    assert!(heir.as_admin("POST", "/-/placement?drain=true").problem(409).contains("owner key"));
}

#[test]
fn the_holder_of_a_lost_owner_key_can_be_forgotten_on_request() {
    let mut founder = Node::start(&["--closed"]);
    let member = founder.add_member(&[]);
    founder.server.terminate();
    eventually("it has left", || closed::states(&member) == ["alive", "left"]);
    closed::run(&member, &["forget", founder.id(), "--yes", "--without-owner-key"]);
    assert_eq!(closed::states(&member), ["alive", "forgotten"]);
}

#[test]
fn a_founder_that_lost_its_disk_is_diagnosed_on_both_sides_and_rejoins_with_the_key_backup() {
    let log = tempfile::NamedTempFile::new().unwrap();
    let mut founder = Node::start_with(Start { flags: vec!["--closed".into()], log: Some(log.path().into()), ..Start::default() });
    // This backup lists no other member.
    let backup = closed::run(&founder, &["key", "backup"]);
    let member = founder.add_member(&[]);
    let blob = member.upload("a.txt", b"kept");

    lose_disk(&mut founder);
    founder.restart();
    let report = diagnosis(&founder, "has created a new network");
    assert!(report.contains(at(&member)) && report.contains("--join owner.key"), "{report}");
    logs(log.path(), "a member of another closed network");
    let report = diagnosis(&member, &format!("the node at {} belongs to another network", at(&founder)));
    assert!(!report.contains("reject") && member.status()["refused"].is_null(), "{report}");

    lose_disk(&mut founder);
    founder.restart_with(&["--join", backup.trim()]);
    founder.introduce(&member);
    eventually("it has the data again", || founder.read(&blob).body == b"kept");
    eventually("nobody is blamed", || !run(at(&member), &["doctor"]).text().contains("another network"));
}

#[test]
fn a_node_whose_invitation_is_used_up_or_leads_nowhere_is_told_to_get_a_new_one() {
    let founder = Node::start(&["--closed"]);
    let mut node = founder.add_member(&[]);
    lose_disk(&mut node);
    node.restart();
    let report = diagnosis(&node, "so its data is not replicated");
    assert!(report.contains("already been used") && report.contains("--join and the new invitation"), "{report}");
    assert!(!report.contains("--found"), "{report}");
    node.server.kill();
    node.restart_with(&["--join", &founder.invitation()]);
    eventually("it has joined", || alive(&node) > 1 && node.get("/readyz").status == 200);

    let (invitation, entrance) = (founder.invitation(), at(&founder).to_owned());
    drop((founder, node));
    let late = Node::start(&["--join", &invitation]);
    let report = diagnosis(&late, "has not joined");
    assert!(report.contains(&entrance) && report.contains("--join and the new invitation"), "{report}");
}
