//! Tests `--join URL`, with which a node that has the root key gets its invitation from a member.

use std::fs::File;
use std::net::TcpListener;
use std::process::{Command, Stdio};

use gossip_cdn_cluster::overtime::Running;
use gossip_cdn_cluster::voice::Voice;
use gossip_cdn_cluster::{Node, ROOT, Start, alive, eventually, refusal, root_key_variables, send};
use gossip_cdn_protocol::wire::VERSION;
use serde_json::json;

use super::locking::{logs, with_root_key};

/// The settings of a node with the root key.
fn start(flags: &[&str]) -> Start {
    Start { flags: flags.iter().map(|&flag| flag.into()).collect(), variables: root_key_variables(ROOT), ..Start::default() }
}

/// A free port on a loopback address that no other test uses, so that the port stays free.
fn reserve(host: &str) -> String {
    TcpListener::bind((host, 0)).unwrap().local_addr().unwrap().to_string()
}

#[test]
fn three_nodes_with_one_root_key_form_a_network_although_each_starts_before_the_one_it_joins() {
    let folder = tempfile::tempdir().unwrap();
    let [first, second] = ["127.0.33.1", "127.0.33.2"].map(reserve);
    let [mut founder, mut member, last] = std::thread::scope(|scope| {
        let joining = |listen: &str, member: &str| {
            let log = folder.path().join(member);
            let start = Start { listen: listen.into(), log: Some(log.clone()), ..start(&["--join", &format!("http://{member}")]) };
            let node = scope.spawn(|| Node::start_with(start));
            logs(&log, "waiting to join");
            node
        };
        // The second node lacks the owner key, so it refers the last one to the founder.
        let (last, member) = (joining("", &second), joining(&second, &first));
        [Node::start_with(Start { listen: first.clone(), ..start(&[]) }), member.join().unwrap(), last.join().unwrap()]
    });
    let history = |node: &Node| node.status()["epoch"]["history"].clone();
    for node in [&founder, &member, &last] {
        eventually("all nodes know each other", || alive(node) == 3 && history(node).is_string() && history(node) == history(&founder));
        node.get("/-/buckets").problem(401);
    }
    assert_eq!(last.ask(ROOT, "PUT", "/app/a.txt").status, 201);
    eventually("the object is replicated", || member.ask(ROOT, "GET", "/app/a.txt").status == 200);
    // A member needs the URL no more. It is a majority with the last node only if all three vote.
    eventually("all nodes vote", || [&founder, &member, &last].iter().all(|node| node.voters().len() == 3));
    founder.server.kill();
    member.server.kill();
    member.restart();
    assert_eq!(member.ask(ROOT, "GET", "/app/a.txt").status, 200);
}

#[test]
fn a_node_on_all_interfaces_joins_by_a_host_name_and_asks_again_after_a_restore() {
    let founder = Node::start_with(start(&[]));
    let url = founder.server.url.replace("127.0.0.1", "localhost");
    let mut node = Node::start_with(Start { listen: "0.0.0.0:0".into(), ..start(&["--join", &url]) });
    let has_met = |node: &Node| founder.read("/members").text().contains(node.id());
    eventually("it has joined", || has_met(&node) && alive(&founder) == 2);
    let old_id = node.id().to_owned();
    node.server.terminate();
    node.restore_in_place();
    node.restart();
    eventually("it has joined with its new key", || node.id() != old_id && has_met(&node));
}

#[test]
fn a_wrong_key_is_explained_and_logged_and_guessing_is_limited() {
    let folder = tempfile::tempdir().unwrap();
    let [data, log] = ["data", "log"].map(|name| folder.path().join(name));
    let (founder, keyless) = (Node::start_with(Start { log: Some(log.clone()), ..start(&[]) }), Node::start(&["--closed"]));
    let error = |key: &str, node: &Node| refusal(&mut with_root_key(key, &data, &["--join", &node.server.url]));
    assert!(error("root:another-secret", &founder).contains("has a different root key"));
    logs(&log, "tried to join with a wrong root key");
    assert!(error(ROOT, &keyless).contains("has no root key"));
    assert!(!data.exists());

    let attacker = Voice::new([33; 32]).to(&founder);
    let post = |route: &str, body: &serde_json::Value| {
        let message = json!({"v": VERSION, "c": "gossip-cdn", "i": 0, "b": body}).to_string();
        send("POST", &format!("{attacker}/gossip/{route}"), &[("content-type", "application/json")], Some(message.as_bytes()))
    };
    // The base point of ristretto255 (RFC 9496, appendix A.1).
    let share = blake3::Hash::from_hex("e2f2ae0a6abc4e71a884a961c500515f58e30b6aa582dd8db6a65945e08d2d76").unwrap();
    let share = json!(share.as_bytes());
    post("enrol-proof", &post("enrol", &share).json()["proof"]).problem(403);
    assert_eq!([(); 4].map(|()| post("enrol", &share).status), [200, 200, 200, 429]);
    assert_eq!(alive(&founder), 1);
}

#[test]
fn a_node_waits_while_the_member_advertises_an_unreachable_address_until_it_is_stopped() {
    let (founder, folder) = (Node::start_with(start(&["--advertise", "http://127.0.0.1:1"])), tempfile::tempdir().unwrap());
    let [data, log] = ["data", "log"].map(|name| folder.path().join(name));
    let mut command = with_root_key(ROOT, &data, &["--join", &founder.server.url]);
    let mut child = command.stdout(Stdio::null()).stderr(File::create(&log).unwrap()).spawn().unwrap();
    let _running = Running::new(&child);
    let waited = std::panic::catch_unwind(|| logs(&log, "restart that node with --advertise"));
    assert!(Command::new("kill").arg(child.id().to_string()).status().unwrap().success());
    assert_eq!(child.wait().unwrap().code(), Some(0));
    assert!(waited.is_ok() && !data.exists());
}
