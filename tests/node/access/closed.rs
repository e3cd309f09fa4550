//! Tests that a closed network admits nodes with an invitation and refuses all others.

use std::process::{Command, Output};

use gossip_cdn_cluster::voice::Voice;
use gossip_cdn_cluster::{
    Node, Server, alive, eventually, isolate, key_id, node_binary, node_command, output_of, send,
};
use gossip_cdn_protocol::wire::VERSION;
use serde_json::json;

use crate::virtual_time;

fn output_at(node: &Node, arguments: &[&str]) -> Output {
    let mut command = node_command();
    command.args(arguments).args(["--node", &node.server.url]);
    output_of(&mut command, &[])
}

/// Runs a command of the command line at a node. Returns what it prints.
pub(crate) fn run(node: &Node, command: &[&str]) -> String {
    let output = output_at(node, command);
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Runs a command that must fail. Returns its error message.
pub(crate) fn failure(node: &Node, command: &[&str]) -> String {
    let output = output_at(node, command);
    assert!(!output.status.success(), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

/// The invitation in the command that `invite` has printed.
pub(crate) fn invitation_in(printed: &str) -> &str {
    printed
        .trim()
        .strip_prefix("echo ")
        .unwrap()
        .strip_suffix(" | gossip-cdn node --join -")
        .unwrap()
}

/// Starts a node with the invitation that `invite` has printed.
pub(crate) fn join(printed: &str) -> Node {
    Node::start(&["--join", invitation_in(printed)])
}

pub(crate) fn states(node: &Node) -> Vec<String> {
    let members = node.read("/-/members").json();
    let mut states: Vec<_> = members["members"]
        .as_array()
        .unwrap()
        .iter()
        .map(|member| member["state"].as_str().unwrap().to_owned())
        .collect();
    states.sort();
    states
}

#[test]
fn the_printed_command_keeps_the_invitation_out_of_the_process_list() {
    let founder = Node::start(&["--closed"]);
    let printed = run(&founder, &["invite"]);
    let (echo, command) = printed.trim().split_once(" | gossip-cdn ").unwrap();
    // A here-document stands in for the pipe, so that the node takes the place of the shell.
    let script = format!("exec \"$0\" {command} \"$@\" <<END\n$({echo})\nEND");
    let data = tempfile::tempdir().unwrap();
    let mut shell = Command::new("sh");
    isolate(&mut shell).args(["-c", &script]).arg(node_binary());
    let newcomer = Server::start(
        shell
            .args(["--listen", "127.0.0.1:0", "--log", "warn", "--data"])
            .arg(data.path()),
    );
    eventually("the new node is a member", || alive(&founder) == 2);
    let arguments = std::fs::read_to_string(format!("/proc/{}/cmdline", newcomer.pid())).unwrap();
    assert!(
        arguments.contains("--join") && !arguments.contains(invitation_in(&printed)),
        "{arguments}"
    );
}

#[test]
fn one_copied_text_makes_a_node_a_member_and_the_next_one_joins_without_the_founder() {
    let _world = virtual_time();
    let founder = Node::start(&["--closed"]);
    let printed = run(&founder, &["invite", "--nodes", "2"]);
    let second = join(&printed);
    let blob = founder.upload("a.txt", b"for members");
    eventually("the second node has the blob", || {
        second.read(&blob).body == b"for members"
    });
    let again = run(&founder, &["invite"]);
    drop(founder);
    let third = join(&again);
    eventually("the third node has the blob", || {
        third.read(&blob).body == b"for members"
    });
    assert_eq!(second.status()["closed"], true);
}

#[test]
fn a_stranger_gets_nothing_and_an_invitation_is_used_as_often_as_it_says() {
    let _world = virtual_time();
    let founder = Node::start(&["--closed"]);
    let printed = run(&founder, &["invite"]);
    let member = join(&printed);
    eventually("they know each other", || alive(&founder) == 2);
    let late = join(&printed);
    let stranger = Voice::new([44; 32]);
    let say = |kind: &str, body: serde_json::Value| {
        let message = json!({"v": VERSION, "c": "gossip-cdn", "n": stranger.id, "i": 1, "b": body})
            .to_string();
        send(
            "POST",
            &format!("{}/gossip/{kind}", stranger.to(&member)),
            &[("content-type", "application/json")],
            Some(message.as_bytes()),
        )
    };
    let claim = json!({"id": stranger.id, "address": "http://127.0.0.1:9", "incarnation": 1, "state": "alive", "key": stranger.public});
    assert!(
        say("members", json!({"members": [claim], "full": true}))
            .problem(403)
            .contains("invite")
    );
    for (kind, body) in [
        (
            "exchange",
            json!({"r": format!("{}.0", "0".repeat(32)), "m": 0}),
        ),
        ("rumors", json!({})),
        (
            "block",
            json!({"hash": "00".repeat(32), "offset": 0, "end": 0}),
        ),
    ] {
        say(kind, body).problem(403);
    }
    let address = json!({"address": founder.server.url}).to_string();
    let refused = late.ask_with(
        &late.admin_key(),
        "POST",
        "/-/members",
        &[("content-type", "application/json")],
        Some(address.as_bytes()),
    );
    assert!(refused.problem(409).contains("already been used"));
    assert_eq!((alive(&founder), alive(&member), alive(&late)), (2, 2, 1));
}

#[test]
fn a_node_joins_with_a_folder_of_an_open_network_and_at_last_though_it_was_late_or_interrupted() {
    let _world = virtual_time();
    let mut founder = Node::start(&["--closed"]);
    let invitation = |founder: &Node| invitation_in(&run(founder, &["invite"])).to_owned();
    // It was in an open network.
    let mut guest = Node::alone();
    let other = Node::alone();
    let blob = guest.upload("a.txt", b"from outside");
    guest.introduce(&other);
    let used = invitation(&founder);
    guest.server.kill();
    guest.restart_with(&["--join", &used, "--old-blobs", "private"]);
    eventually("what it had is everywhere inside", || {
        founder.read(&blob).body == b"from outside"
    });
    assert_eq!(alive(&guest), 2);
    // Its first invitation was used already.
    let mut late = Node::start(&["--join", &used]);
    eventually("it says why it is alone", || {
        late.status()["refused"]
            .as_str()
            .is_some_and(|why| why.contains("already been used"))
    });
    late.server.kill();
    late.restart_with(&["--join", &invitation(&founder)]);
    eventually("it is in", || late.read(&blob).body == b"from outside");
    // It stopped before it met anybody, and starts without the invitation.
    let text = invitation(&founder);
    founder.server.kill();
    let mut early = Node::start(&["--join", &text]);
    early.server.kill();
    founder.restart();
    early.restart_with(&[]);
    eventually("it is in, too", || {
        early.read(&blob).body == b"from outside"
    });
}

#[test]
fn an_expelled_node_is_out_for_good() {
    let _world = virtual_time();
    let mut founder = Node::start(&["--closed"]);
    let printed = run(&founder, &["invite", "--nodes", "3"]);
    let kept = join(&printed);
    let mut out = join(&printed);
    eventually("all know each other", || {
        [&founder, &kept, &out].iter().all(|node| alive(node) == 3)
    });
    let key = founder.issue_with(&json!({"name": "shop", "may": ["read"]}));
    let asked = crate::commands::cli::run(&founder.server.url, &["expel", out.id()])
        .expect(2)
        .said;
    assert!(
        [key_id(&key), "shop", &out.server.url, "forget", "--yes"]
            .iter()
            .all(|part| asked.contains(part)),
        "{asked}"
    );
    assert_eq!(
        (founder.ask(&key, "GET", "/blobs").status, alive(&founder)),
        (200, 3)
    );
    let said = crate::commands::cli::run(&founder.server.url, &["expel", out.id(), "--yes"])
        .expect(0)
        .said;
    assert!(
        said.contains("issued keys are now invalid") && said.contains("root key"),
        "{said}"
    );
    eventually("the other member knows", || {
        states(&kept) == ["alive", "alive", "expelled"]
    });
    out.server.kill();
    founder.server.kill();
    out.restart();
    founder.restart();
    let again = join(&printed);
    let blob = kept.upload("a.txt", b"news");
    eventually("the founder is back", || {
        founder.read(&blob).body == b"news"
    });
    assert_eq!(states(&founder), ["alive", "alive", "expelled"]);
    eventually("it knows", || {
        out.status()["refused"]
            .as_str()
            .is_some_and(|why| why.contains("expelled"))
    });
    eventually("its invitation has ended", || {
        again.status()["refused"]
            .as_str()
            .is_some_and(|why| why.contains("expired"))
    });
    assert_eq!(
        (out.read(&blob).status, again.read(&blob).status),
        (404, 404)
    );
}

#[test]
fn only_a_closed_network_has_invitations_and_they_are_for_at_least_one_node() {
    let _world = virtual_time();
    let founder = Node::start(&["--closed"]);
    let open = Node::alone();
    assert_eq!(founder.as_admin("POST", "/-/invitations").status, 201);
    assert!(
        open.as_admin("POST", "/-/invitations")
            .problem(409)
            .contains("--closed")
    );
    assert!(
        founder
            .as_admin("POST", "/-/invitations?nodes=0")
            .problem(400)
            .contains("nodes")
    );
}

/// A proxy on the node's machine adds this for a client that is not there.
pub(crate) const ELSEWHERE: (&str, &str) = ("x-forwarded-for", "203.0.113.7");

#[test]
fn a_client_without_a_key_gets_only_what_is_public_wherever_it_seems_to_be() {
    let _world = virtual_time();
    let node = Node::start(&["--closed"]);
    let private = node.upload("a.txt", b"private");
    let public = node.upload("b.txt?public", b"public");
    let proxied =
        ["forwarded", "via", "x-forwarded-proto", "x-real-ip"].map(|name| vec![(name, "https")]);
    for headers in [
        vec![],
        vec![ELSEWHERE],
        vec![("x-forwarded-for", "127.0.0.1")],
    ]
    .into_iter()
    .chain(proxied)
    {
        for path in [
            "/",
            "/healthz",
            "/readyz",
            "/-/assets/page.css",
            &public,
            &format!("{public}/versions"),
        ] {
            assert_eq!(
                node.get_with(path, &headers).status,
                200,
                "{path} with {headers:?}"
            );
        }
        for path in [
            "/blobs",
            "/-/status",
            "/-/members",
            "/-/network",
            "/-/messages",
            "/metrics",
            "/-/events",
            &private,
        ] {
            node.get_with(path, &headers).problem(401);
        }
        node.put_with("/b.txt", &headers, b"x").problem(401);
    }
    for path in ["/blobs", "/-/status", "/-/members", &private] {
        assert_eq!(
            node.ask_with(&node.admin_key(), "GET", path, &[ELSEWHERE], None)
                .status,
            200,
            "{path}"
        );
    }
    assert_eq!(
        node.ask_with(&node.admin_key(), "PUT", "/b.txt", &[ELSEWHERE], Some(b"x"))
            .status,
        201
    );
}

#[test]
fn a_member_that_was_away_until_an_invitation_ended_takes_its_node_from_an_operator() {
    let _world = virtual_time();
    let founder = Node::start(&["--closed"]);
    let mut away = join(&run(&founder, &["invite"]));
    eventually("it is in", || alive(&away) == 2);
    away.server.kill();
    let newer = join(&run(&founder, &["invite", "--for", "10s"]));
    eventually("the newer one knows all", || states(&newer).len() == 3);
    let ends_later = founder.issue_with(&json!({"may": ["read"], "seconds": 11}));
    eventually("the invitation has ended", || {
        founder.ask(&ends_later, "GET", "/blobs").status == 401
    });
    drop(founder);
    away.restart();
    eventually("it is refused", || {
        newer.status()["refused"]
            .as_str()
            .is_some_and(|why| why.contains("expired"))
    });
    away.introduce(&newer);
    eventually("it knows that it is accepted", || {
        newer.status()["refused"].is_null()
    });
    let blob = newer.upload("a.txt", b"at last");
    eventually("they exchange", || away.read(&blob).body == b"at last");
}
