//! Tests public invitations, which a bootstrap node gives to any node that asks.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use gossip_cdn_cluster::{
    Node, Server, alive, bootstrap_command, eventually, node_command, refusal, send,
};

use crate::access::closed::run;

/// The command of a bootstrap node that hands out what `invite` has printed.
fn opened(folder: &Path, printed: &str, listen: &str) -> Command {
    fs::write(folder.join("invitation"), printed).unwrap();
    let mut command = bootstrap_command();
    command.current_dir(folder).args([
        "--listen",
        listen,
        "--data",
        "bootstrap",
        "--open",
        "invitation",
        "--log",
        "warn",
    ]);
    command
}

/// The command of a node that knows only its bootstrap node.
fn newcomer(data: &Path, bootstrap: &Server) -> Command {
    let mut command = node_command();
    command
        .args([
            "node",
            "--listen",
            "127.0.0.1:0",
            "--bootstrap",
            &bootstrap.url,
            "--data",
        ])
        .arg(data);
    command
}

#[test]
fn new_nodes_join_by_the_bootstrap_node_alone_also_without_the_founder() {
    let founder = Node::start(&["--closed"]);
    let folder = tempfile::tempdir().unwrap();
    let printed = run(&founder, &["invite", "--nodes", "100", "--for", "365d"]);
    let bootstrap = Server::start(&mut opened(folder.path(), &printed, "127.0.0.1:0"));
    let blob = founder.upload("a.txt", b"for everybody");
    let history = |node: &Node| node.status()["epoch"]["history"].clone();
    let second = Node::joined(&bootstrap);
    eventually("the second node has the blob", || {
        second.read(&blob).body == b"for everybody"
    });
    eventually("it has the founder's history", || {
        history(&second).is_string() && history(&second) == history(&founder)
    });
    drop(founder);
    let third = Node::joined(&bootstrap);
    eventually("the third node has the blob", || {
        third.read(&blob).body == b"for everybody"
    });
    assert_eq!(third.status()["closed"], true);
}

#[test]
fn a_node_that_started_before_the_bootstrap_node_is_told_how_to_join() {
    let founder = Node::start(&["--closed"]);
    let folder = tempfile::tempdir().unwrap();
    let printed = run(&founder, &["invite"]);
    let data = folder.path().join("node");
    let log = folder.path().join("log");
    let mut bootstrap = Server::start(&mut opened(folder.path(), &printed, "127.0.0.1:0"));
    bootstrap.kill();
    let early = Server::start(newcomer(&data, &bootstrap).stderr(File::create(&log).unwrap()));
    let bootstrap = Server::start(&mut opened(folder.path(), &printed, bootstrap.authority()));
    let remedy = "--join and the text that this bootstrap node serves at /invitation, or start it \
                  with a new data folder.";
    eventually("its log says what to do", || {
        fs::read_to_string(&log).unwrap().contains(remedy)
    });
    drop(early);
    assert_eq!(
        Node::start_in(&data, &["--bootstrap", &bootstrap.url]).status()["closed"],
        false,
        "a used folder stays where it is"
    );
    let invitation = send("GET", &format!("{}/invitation", bootstrap.url), &[], None).text();
    let _joined = Server::start(newcomer(&data, &bootstrap).args(["--join", &invitation]));
    eventually("it is a member", || alive(&founder) == 2);
}

#[test]
fn a_file_without_an_invitation_and_an_invitation_that_has_ended_are_refused() {
    let founder = Node::start(&["--closed"]);
    let folder = tempfile::tempdir().unwrap();
    let refused = opened(folder.path(), "nothing", "127.0.0.1:0")
        .output()
        .unwrap();
    assert!(
        refused.status.code() == Some(2)
            && String::from_utf8_lossy(&refused.stderr).contains("gossip-cdn invite"),
        "{refused:?}"
    );
    let bootstrap = Server::start(&mut opened(
        folder.path(),
        &run(&founder, &["invite", "--for", "1s"]),
        "127.0.0.1:0",
    ));
    eventually("it has ended", || {
        send("GET", &format!("{}/invitation", bootstrap.url), &[], None).status == 410
    });
    let data = folder.path().join("node");
    assert!(
        refusal(newcomer(&data, &bootstrap).args(["--log", "warn"]))
            .contains("pass a new one to --open")
    );
    assert!(!data.exists(), "the next start is a first one again");
}
