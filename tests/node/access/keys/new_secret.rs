//! Tests what a change of the network secret does to access keys and shared links: a routine one
//! keeps them, and one after a theft names them before it ends them.

use std::slice;

use gossip_cdn_cluster::peers::{Peers, await_whole, new_secret};
use gossip_cdn_cluster::{Node, ROOT, Start, eventually, key_id, node_command, refusal};
use serde_json::json;

use crate::access::closed::{failure, invitation_in, run};
use crate::access::sessions;
use crate::access::shared_links::share;
use crate::access::theft::{roll, with_both};
use crate::virtual_time;

const FILE: &str = "/app/file";
const ENDING: &str = "ends with the old secret";

/// A routine change of the secret, as `secret --rotate` has printed it.
struct Rotation {
    /// The settings of the nodes afterwards.
    new: Peers,
    /// Their environment meanwhile.
    variables: Vec<(String, String)>,
    /// The value of `--keep-keys`.
    change: String,
}

impl Rotation {
    fn at(node: &Node, old: &Peers) -> Self {
        let printed = run(node, &["secret", "--rotate"]);
        let value = |name: &str| {
            let mut lines = printed.lines();
            let value = lines.find_map(|line| line.strip_prefix(&format!("GOSSIP_CDN_{name}=")));
            value.unwrap().to_owned()
        };
        assert_eq!(value("OLD_SECRET"), old.secret);
        let new = Peers {
            secret: value("SECRET"),
            ..old.clone()
        };
        let change = value("KEEP_KEYS");
        let mut variables = with_both(old, &new);
        variables.push(("GOSSIP_CDN_KEEP_KEYS".to_owned(), change.clone()));
        Self {
            new,
            variables,
            change,
        }
    }
}

/// Starts a single node that has its secret in its settings, and has [`FILE`].
fn single() -> (Node, Peers) {
    let peers = Peers {
        addresses: Vec::new(),
        secret: new_secret(),
    };
    let node = Node::start_with(Start {
        variables: without_peers(peers.variables()),
        ..Start::default()
    });
    assert_eq!(node.write(FILE, b"file").status, 201);
    (node, peers)
}

fn without_peers(mut variables: Vec<(String, String)>) -> Vec<(String, String)> {
    variables.retain(|(name, _)| name != "GOSSIP_CDN_PEERS");
    variables
}

/// Restarts a node from [`single`] with these variables.
fn restart(node: &mut Node, variables: Vec<(String, String)>) {
    roll(slice::from_mut(node), &without_peers(variables));
}

fn signed_link(node: &Node, key: &str) -> String {
    share(node, key, "bucket=app&key=file")
}

/// Returns the path and query of a new stored link to [`FILE`], and the path that revokes it.
fn stored_link(node: &Node, key: &str) -> (String, String) {
    let body = json!({"bucket": "app", "key": "file"}).to_string();
    let headers = [("content-type", "application/json")];
    let answer = node.ask_with(key, "POST", "/-/links", &headers, Some(body.as_bytes()));
    assert_eq!(answer.status, 201, "{}", answer.text());
    let link = answer.json();
    let (_, query) = link["url"].as_str().unwrap().split_once('?').unwrap();
    let id = link["id"].as_str().unwrap();
    (format!("{FILE}?{query}"), format!("/-/links/{id}"))
}

/// Returns the status with which `node` answers the holder of a key, or of a link.
fn status(node: &Node, credential: &str) -> u16 {
    if credential.starts_with('/') {
        node.get(credential).status
    } else {
        node.ask(credential, "GET", FILE).status
    }
}

#[track_caller]
fn assert_work(node: &Node, credentials: &[String]) {
    for credential in credentials {
        assert_eq!(status(node, credential), 200, "{credential}");
    }
}

#[track_caller]
fn assert_ended(node: &Node, credentials: &[String]) {
    for credential in credentials {
        let status = status(node, credential);
        assert!(matches!(status, 401 | 403), "{status}: {credential}");
    }
}

/// Waits until `node` has heard of these credentials.
fn await_work(node: &Node, credentials: &[String]) {
    eventually("the keys and links work", || {
        credentials.iter().all(|it| status(node, it) == 200)
    });
}

fn await_advice(node: &Node, advice: &str) -> String {
    let mut said = String::new();
    eventually("doctor names the next step", || {
        let url = node.server.url.as_str();
        said = crate::commands::cli::run(url, &["doctor"])
            .text()
            .to_owned();
        said.contains(advice)
    });
    said
}

#[test]
fn a_routine_change_keeps_every_key_and_link_at_every_step_and_revives_none() {
    let _world = virtual_time();
    let old = Peers::of(3);
    let mut nodes = old.start_all();
    assert_eq!(nodes[0].write(FILE, b"file").status, 201);
    let key = nodes[0].issue(&["read"]);
    let admin_key = nodes[0].admin_key();
    await_work(&nodes[2], slice::from_ref(&key));
    let mut valid = vec![key.clone(), sessions::begin(&nodes[0], &key)];
    for node in [&nodes[0], &nodes[2]] {
        for creator in [&node.admin_key(), ROOT, &key] {
            valid.extend([signed_link(node, creator), stored_link(node, creator).0]);
        }
    }

    let revoked_key = nodes[0].issue(&["read"]);
    let revoked_link = signed_link(&nodes[0], ROOT);
    let (revoked_stored_link, route) = stored_link(&nodes[0], ROOT);
    let ended = [
        signed_link(&nodes[0], &revoked_key),
        stored_link(&nodes[0], &revoked_key).0,
        revoked_key.clone(),
        revoked_link.clone(),
        revoked_stored_link,
    ];
    nodes[0].revoke(&revoked_key);
    let (_, token) = revoked_link.split_once("?share=").unwrap();
    for route in [route, format!("/-/shares/{token}")] {
        assert_eq!(nodes[0].as_admin("DELETE", &route).status, 204);
    }
    // A node that has signed links is gone, and so is never admitted by the new secret.
    nodes[2].lose_disk();
    nodes[2].restart();
    await_whole(&nodes);

    let rotation = Rotation::at(&nodes[0], &old);
    for variables in [&rotation.variables, &rotation.new.variables()] {
        for index in 0..nodes.len() {
            roll(&mut nodes[index..=index], variables);
            for node in &nodes {
                assert_work(node, &valid);
                assert_ended(node, &ended);
            }
        }
        if variables == &rotation.variables {
            let said = await_advice(&nodes[0], "all members have the new one");
            assert!(said.contains("stay valid") && !said.contains("stop working"));
            assert!(!run(&nodes[0], &["key", "ls"]).contains(ENDING));
        }
    }
    assert_work(&nodes[0], &[admin_key]);
    assert_eq!(nodes[0].read("/-/keys").json()["keys"][1], json!(null));

    // A node that has never had the old secret accepts the same, and can show a stored link again.
    nodes[1].lose_disk();
    nodes[1].restart();
    await_whole(&nodes);
    assert_work(&nodes[1], &valid);
    assert_ended(&nodes[1], &ended);
    assert!(nodes[1].read("/-/links").text().contains(&valid[3]));

    let stranger = Node::start_with(Start {
        variables: old.variables(),
        ..Start::default()
    });
    eventually("the old secret admits nobody", || {
        stranger.get("/readyz").problem(503).contains("secret")
    });
}

#[test]
fn what_routine_changes_have_kept_ends_after_a_theft_and_is_named_before() {
    let _world = virtual_time();
    let (mut node, mut peers) = single();
    let mut keys = Vec::new();
    let mut stored_links = Vec::new();
    let mut signed_links = Vec::new();
    for _ in 0..2 {
        keys.push(node.issue_with(&json!({"name": "shop", "may": ["read"]})));
        stored_links.push(stored_link(&node, ROOT).0);
        signed_links.push(signed_link(&node, ROOT));
        let rotation = Rotation::at(&node, &peers);
        restart(&mut node, rotation.variables);
        assert!(failure(&node, &["secret", "--rotate"]).contains("not finished"));
        restart(&mut node, rotation.new.variables());
        peers = rotation.new;
    }
    keys.push(node.issue(&["read"]));
    let all = [&keys[..], &stored_links, &signed_links].concat();
    assert_work(&node, &all);

    let new = Peers {
        secret: new_secret(),
        ..peers.clone()
    };
    restart(&mut node, with_both(&peers, &new));
    assert_work(&node, &keys);
    assert_ended(&node, &signed_links);
    let route = format!("/-/keys/{}/rotation", key_id(&keys[2]));
    let successor = node.as_admin("POST", &route).json();
    let [id, secret] = ["id", "secret"].map(|field| successor[field].as_str().unwrap());
    let new_keys = [node.issue(&["read"]), format!("{id}:{secret}")];

    let said = await_advice(&node, "all members have the new one");
    assert!(said.contains(&format!("{} (shop)", key_id(&keys[0]))));
    let listing = run(&node, &["key", "ls"]);
    for key in keys.iter().chain(&new_keys) {
        let id = key_id(key);
        let mut lines = listing.lines();
        let line = lines.find(|line| line.starts_with(id)).unwrap();
        assert_eq!(line.contains(ENDING), keys.contains(key), "{listing}");
        assert_eq!(said.contains(id), keys.contains(key), "{said}");
    }

    restart(&mut node, new.variables());
    assert_ended(&node, &all);
    assert_work(&node, &new_keys);
    assert!(!run(&node, &["key", "ls"]).contains(ENDING));
}

#[test]
fn a_setting_for_another_change_stops_the_node_and_changes_nothing() {
    let _world = virtual_time();
    let (mut node, old) = single();
    let key = node.issue(&["read"]);
    let rotation = Rotation::at(&node, &old);
    let other = Rotation::at(&node, &old);
    node.server.terminate();
    for (change, reason) in [
        (other.change.as_str(), "another change"),
        ("true", "secret --rotate"),
    ] {
        let mut command = node_command();
        command.args(["node", "--listen", "127.0.0.1:0", "--keep-keys", change]);
        command.envs(without_peers(with_both(&old, &rotation.new)));
        let said = refusal(command.arg("--data").arg(&node.data));
        assert!(said.contains(reason), "{said}");
    }
    node.restart();
    assert_work(&node, &[key]);
}

#[test]
fn an_expulsion_before_during_or_after_a_routine_change_ends_keys_for_good() {
    let _world = virtual_time();
    let (mut node, old) = single();
    let expel = |node: &Node, member: &Node| run(node, &["member", "expel", member.id(), "--yes"]);
    let credentials = |node: &Node| [node.issue(&["read"]), stored_link(node, ROOT).0];
    let [first, second] = [(); 2].map(|()| node.add_member(&["--no-vote"]));
    await_work(&first, &[signed_link(&node, ROOT)]);
    await_work(&second, &[signed_link(&node, ROOT)]);
    let signed = [&first, &second].map(|member| signed_link(member, &member.admin_key()));

    let before = credentials(&node);
    expel(&node, &first);
    let during = credentials(&node);
    let rotation = Rotation::at(&node, &old);
    restart(&mut node, rotation.variables);
    assert_ended(&node, &before);
    assert_ended(&node, &signed[..1]);
    assert_work(&node, &during);
    assert_work(&node, &signed[1..]);

    // The member list forgets this expulsion with the old secret.
    let after = credentials(&node);
    expel(&node, &second);
    restart(&mut node, rotation.new.variables());
    assert_ended(&node, &[before, during, signed].concat());
    assert_work(&node, &after);

    let rotation = Rotation::at(&node, &rotation.new);
    restart(&mut node, rotation.variables);
    restart(&mut node, rotation.new.variables());
    assert_work(&node, &after);
    expel(&node, &node.add_peer());
    assert_ended(&node, &after);
    assert!(failure(&node, &["secret", "--rotate"]).contains("If a machine is stolen"));
}

#[test]
fn an_invited_node_and_a_guest_keep_their_keys_and_links() {
    let _world = virtual_time();
    let (mut founder, old) = single();
    let invite_ada =
        |node: &Node| invitation_in(&run(node, &["invite", "--owner", "ada"])).to_owned();
    let mut invited = founder.add_member(&["--no-vote"]);
    let mut ada = Node::start(&["--join", &invite_ada(&founder)]);
    eventually("the guest can write", || {
        ada.get("/readyz").status == 200 && ada.write(FILE, b"hers").status < 300
    });
    await_work(&invited, &[invited.admin_key()]);
    let [of_founder, of_ada] = [&invited, &ada].map(|node| {
        let admin_key = node.admin_key();
        let stored = stored_link(node, &admin_key).0;
        [node.issue(&["read"]), signed_link(node, &admin_key), stored]
    });
    await_work(&founder, &of_founder);
    assert!(failure(&ada, &["secret", "--rotate"]).contains("founder"));

    let rotation = Rotation::at(&founder, &old);
    restart(&mut founder, rotation.variables);
    await_advice(&founder, "the same GOSSIP_CDN_KEEP_KEYS");
    for (node, invitation) in [
        (&mut invited, founder.invitation()),
        (&mut ada, invite_ada(&founder)),
    ] {
        node.server.terminate();
        node.restart_with(&["--join", &invitation, "--keep-keys", &rotation.change]);
    }
    await_advice(&founder, "all members have the new one");
    restart(&mut founder, rotation.new.variables());
    assert_work(&founder, &of_founder);
    await_work(&invited, &of_founder);
    await_work(&ada, &of_ada);
}
