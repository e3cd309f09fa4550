//! Checks that no node is special: equal nodes form one network, and any of them can be lost.
//! `tests/consistency/peers.py` has the cases that need host names, IPv6 or a certificate
//! authority.

use std::fs;
use std::time::Duration;

use gossip_cdn_cluster::peers::{Peers, free_address, new_secret};
use gossip_cdn_cluster::{
    Node, ROOT, Start, key_id, node_command, noise, output_of, refusal, root_key_variables,
};
use gossip_cdn_world::Machine;
use gossip_cdn_world::thread::{self, sleep};

use crate::equal_nodes::{
    BUCKET, MIB, S3, assert_same_network, await_copies, await_one_network, command, create_bucket,
    is_ready, output, put, request, s3, start, stop, wait_until,
};
use crate::steady_client::SteadyClient;
use crate::virtual_time;

/// The root key after a theft.
const NEW_ROOT: &str = "root:the-secret-after-the-theft";

/// Checks for five seconds that these nodes are not ready, and neither read nor write.
#[track_caller]
fn assert_accept_nothing(nodes: &[Node]) {
    for _ in 0..10 {
        for node in nodes {
            let answers = [
                node.get("/readyz"),
                s3(node, "PUT", "", b""),
                s3(node, "GET", "", b""),
                s3(node, "PUT", "/key", b"x"),
            ];
            assert_eq!(answers.map(|answer| answer.status), [503; 4]);
        }
        sleep(Duration::from_millis(500));
    }
}

#[test]
fn three_nodes_form_one_network_in_every_order_and_all_at_once() {
    let _world = virtual_time();
    let peers = &Peers::of(3);
    for first in 0..3 {
        for step in [1, 2] {
            let mut nodes = Vec::new();
            for turn in 0..3 {
                nodes.push(peers.start((first + turn * step) % 3));
                sleep(Duration::from_secs(1));
            }
            await_one_network(&nodes);
        }
    }
    let nodes = thread::scope(|scope| {
        let starts = [0, 1, 2].map(|index| scope.spawn(move || peers.start(index)));
        starts.map(|start| start.join().unwrap())
    });
    await_one_network(&nodes);
}

#[test]
fn every_disk_is_replaced_three_times_as_soon_as_the_last_node_is_ready() {
    let _world = virtual_time();
    let mut nodes = start(&Peers::of(3));
    let client = SteadyClient::start(&nodes);
    for turn in 0..9 {
        let node = &mut nodes[turn % 3];
        client.upload_blob(node, &format!("last{turn}0"));
        node.lose_disk();
        client.await_writes(2);
        node.restart();
        wait_until("the node is ready", || is_ready(node));
    }
    client.finish(&nodes, ROOT);

    for node in &nodes {
        let listed = output(node, "member ls");
        let rows = listed.lines().skip(1).map(|row| row.contains("alive"));
        assert_eq!(Vec::from_iter(rows), [true; 3], "{listed}");
        let known = node.read("/-/members").json();
        let members = known["members"].as_array().unwrap().iter();
        let voters = members.filter(|member| member["voter"] == true);
        let states = Vec::from_iter(voters.map(|voter| &voter["state"]));
        assert_eq!(states, ["alive"; 3]);
    }
}

#[test]
fn an_emptied_majority_serves_nothing_until_the_survivor_recovers() {
    let _world = virtual_time();
    let mut nodes = start(&Peers::of(3));
    let client = SteadyClient::start(&nodes);
    client.await_writes(6);
    let keys = client.objects();
    client.finish(&nodes, ROOT);
    await_copies(&nodes);

    for node in &mut nodes {
        node.server.kill();
    }
    for index in [1, 2] {
        nodes[index].lose_disk();
        nodes[index].restart();
        assert_accept_nothing(&nodes[index..=index]);
    }
    nodes[0].restart();
    for node in &nodes {
        wait_until("doctor names the remedy", || {
            let report = String::from_utf8(command(node, "doctor").stdout).unwrap();
            report.contains("gossip-cdn data recover")
        });
        let answers = [
            s3(node, "GET", "", b""),
            s3(node, "GET", "/first", b""),
            s3(node, "PUT", "/key", b"x"),
        ];
        assert_eq!(answers.map(|answer| answer.status), [503; 3]);
    }

    output(&nodes[0], "data recover --yes");
    await_one_network(&nodes);
    for node in &nodes[1..] {
        for key in &keys {
            assert_eq!(s3(node, "GET", &format!("/{key}"), b"").status, 200);
        }
    }
}

/// The newcomers have the old list of peers at first, and then one with all six.
#[test]
fn three_newcomers_that_are_cut_off_found_no_second_network() {
    let _world = virtual_time();
    let everybody = Peers::of(6);
    let mut founders = everybody.clone();
    founders.addresses.truncate(3);
    let mut nodes = start(&founders);
    for index in 3..6 {
        let machine = Machine::new("newcomer");
        for founder in &nodes[..3] {
            machine.cut_from(founder.machine());
        }
        nodes.push(Node::start_with(Start {
            variables: founders.variables(),
            machine: Some(machine),
            ..everybody.settings(index, &[])
        }));
    }
    for _ in 0..3 {
        assert_accept_nothing(&nodes[3..]);
    }
    for newcomer in &mut nodes[3..] {
        newcomer.server.kill();
        newcomer.restart_with_variables(everybody.variables());
    }
    for _ in 0..3 {
        assert_accept_nothing(&nodes[3..]);
    }

    for newcomer in &nodes[3..] {
        for founder in &nodes[..3] {
            newcomer.machine().reconnect_to(founder.machine());
        }
    }
    wait_until("all nodes are ready", || nodes.iter().all(is_ready));
    assert_same_network(&nodes);
}

#[test]
fn a_node_with_a_damaged_database_fetches_none_of_its_files_again() {
    let _world = virtual_time();
    let mut nodes = start(&Peers::of(3));
    let block = noise(4 * MIB, 1);
    let content_of = |number: u8| [&block[..], &[number]].concat();
    for number in 0..8 {
        let answer = s3(&nodes[0], "PUT", &format!("/{number}"), &content_of(number));
        assert_eq!(answer.status, 200);
    }
    await_copies(&nodes);

    let before = nodes[0].machine().received_bytes();
    stop(&mut nodes[0]);
    let database = nodes[0].data.join("store.redb");
    let length = usize::try_from(database.metadata().unwrap().len()).unwrap();
    fs::write(&database, noise(length, 3)).unwrap();
    nodes[0].restart();
    await_one_network(&nodes);
    wait_until("the node has its files", || {
        nodes[0].status()["blocks"] == nodes[1].status()["blocks"]
    });
    await_copies(&nodes[..1]);
    for number in 0..8 {
        let answer = s3(&nodes[0], "GET", &format!("/{number}"), b"");
        assert!(answer.body == content_of(number), "{number}");
    }
    let received = nodes[0].machine().received_bytes() - before;
    assert!(before > 8 * block.len());
    assert!(received < 8 * block.len() / 20, "{received}");
}

#[test]
fn writes_go_on_while_each_zone_is_lost() {
    let _world = virtual_time();
    let zones = ["a", "a", "b", "c"];
    let peers = Peers::of(zones.len());
    let mut nodes = Vec::new();
    for (index, zone) in zones.into_iter().enumerate() {
        nodes.push(Node::start_with(peers.settings(index, &["--zone", zone])));
    }
    wait_until("all nodes are ready", || nodes.iter().all(is_ready));
    create_bucket(&nodes[0]);

    let client = SteadyClient::start(&nodes);
    for lost in [0..2, 2..3, 3..4] {
        wait_until("each zone has one vote", || {
            let voters = nodes[0].voters();
            let mut voting_zones = Vec::new();
            for (node, zone) in nodes.iter().zip(zones) {
                if voters.iter().any(|voter| voter == node.id()) {
                    voting_zones.push(zone);
                }
            }
            voting_zones == ["a", "b", "c"]
        });
        for node in &mut nodes[lost.clone()] {
            node.server.kill();
        }
        client.await_writes(6);
        for node in &mut nodes[lost] {
            node.restart();
            wait_until("the node is ready", || is_ready(node));
        }
    }
    client.finish(&nodes, ROOT);
}

/// Returns the environment of a node with the root key [`NEW_ROOT`], which also accepts
/// `old_secret` unless that is empty.
fn variables_after_theft(peers: &Peers, old_secret: &str) -> Vec<(String, String)> {
    let mut variables = peers.variables();
    variables.extend(root_key_variables(NEW_ROOT));
    variables.push(("GOSSIP_CDN_OLD_SECRET".to_owned(), old_secret.to_owned()));
    variables
}

/// Starts the stolen node at another address, with its folder and then without it.
fn assert_locked_out(stolen: &Node, peers: &Peers, nodes: &[Node], client: &SteadyClient) {
    let settings = Start {
        listen: free_address(),
        variables: peers.variables(),
        ..Start::default()
    };
    let mut thief = Node::start_as(&stolen.data, settings);
    wait_until("the thief is refused", || {
        let status = thief.status();
        status["refusals"]
            .as_object()
            .is_some_and(|refusals| !refusals.is_empty())
    });
    client.await_writes(6);
    let latest = format!("/{}", client.objects().pop().unwrap());
    assert_ne!(s3(&thief, "GET", &latest, b"").status, 200);

    thief.lose_disk();
    thief.restart();
    assert_accept_nothing(std::slice::from_ref(&thief));
    for node in nodes {
        assert!(!node.read("/-/members").text().contains(&thief.server.url));
    }
}

/// Follows "If a machine is stolen" in `docs/failures.md`.
#[test]
fn a_stolen_machine_is_locked_out_and_replaced_while_clients_go_on() {
    let _world = virtual_time();
    let old = Peers::of(3);
    let mut nodes = start(&old);
    let ballast = noise(8 * MIB, 1);
    assert_eq!(s3(&nodes[0], "PUT", "/ballast", &ballast).status, 200);
    let issued = nodes[0].issue(&["admin"]);
    let stolen_keys = [ROOT.to_owned(), nodes[2].admin_key(), issued];
    await_copies(&nodes);
    let received = Vec::from_iter(nodes.iter().map(|node| node.machine().received_bytes()));
    let client = SteadyClient::start(&nodes);
    client.await_writes(2);

    let mut stolen = nodes.pop().unwrap();
    client.leave(&stolen);
    stolen.server.kill();
    output(&nodes[0], &format!("member expel {} --yes", stolen.id()));
    let new = Peers {
        addresses: old.addresses[..2].to_vec(),
        secret: new_secret(),
    };
    for old_secret in [&old.secret, ""] {
        for node in &mut nodes {
            stop(node);
            client.use_root_key(node, NEW_ROOT);
            node.restart_with_variables(variables_after_theft(&new, old_secret));
            wait_until("the node is ready", || is_ready(node));
            client.await_writes(2);
        }
    }
    for (node, before) in nodes.iter().zip(received) {
        assert!(node.machine().received_bytes() - before < ballast.len());
    }
    let reader = nodes[0].issue(&["read"]);
    wait_until("a new key works", || {
        let path = format!("/{BUCKET}/first");
        nodes[1].ask_with(&reader, "GET", &path, &[S3], None).status == 200
    });

    assert_locked_out(&stolen, &old, &nodes, &client);
    for node in &nodes {
        for key in &stolen_keys {
            assert_eq!(node.ask(key, "GET", "/blobs").status, 401, "{key}");
        }
    }

    nodes.push(Node::start_with(Start {
        listen: free_address(),
        variables: variables_after_theft(&new, ""),
        ..Start::default()
    }));
    await_one_network(&nodes);
    nodes[0].lose_disk();
    nodes[0].restart();
    await_one_network(&nodes);
    client.finish(&nodes, NEW_ROOT);
}

/// Uploads the object `key` with an idempotency key, and repeats that until it is acknowledged.
fn put_named(node: &Node, key: &str, name: &str, content: &[u8]) {
    let url = node.url(&format!("/{BUCKET}/{key}"));
    let headers = [S3, ("amz-sdk-invocation-id", name)];
    wait_until("an upload is acknowledged", || {
        request(&url, ROOT, "PUT", &headers, content).is_some_and(|answer| answer.status == 200)
    });
}

#[test]
fn a_retry_under_another_data_key_takes_effect_only_once() {
    let _world = virtual_time();
    let old = Peers::of(3);
    let mut nodes = start(&old);
    let assert_not_applied_again = |node: &Node, key: &str| {
        put(node, key, b"later");
        put_named(node, key, "retried", b"first");
        assert_eq!(s3(node, "GET", &format!("/{key}"), b"").body, b"later");
    };

    put_named(&nodes[0], "plain", "retried", b"first");
    let encrypt = format!("/-/buckets/{BUCKET}?encryption=true");
    assert_eq!(nodes[0].as_admin("PATCH", &encrypt).status, 200);
    assert_not_applied_again(&nodes[0], "plain");

    // Only the first node gets the new secret.
    let new = Peers {
        addresses: old.addresses.clone(),
        secret: new_secret(),
    };
    let mut variables = new.variables();
    variables.push(("GOSSIP_CDN_OLD_SECRET".to_owned(), old.secret.clone()));
    stop(&mut nodes[0]);
    nodes[0].restart_with_variables(variables);
    wait_until("the node is ready", || is_ready(&nodes[0]));
    for (key, first, second) in [("new-then-old", 0, 1), ("old-then-new", 1, 0)] {
        put_named(&nodes[first], key, "retried", b"first");
        assert_not_applied_again(&nodes[second], key);
    }

    // Under one key, the same name with other bytes is another request.
    for content in [b"one", b"two"] {
        put_named(&nodes[0], "reused", "reused", content);
        assert_eq!(s3(&nodes[0], "GET", "/reused", b"").body, content);
    }
}

/// Creates the bucket again with locks, and returns the version of a locked object in it.
fn store_locked_object(node: &Node) -> String {
    assert_eq!(s3(node, "DELETE", "", b"").status, 204);
    let headers = [S3, ("x-amz-bucket-object-lock-enabled", "true")];
    let created = node.ask_with(ROOT, "PUT", &format!("/{BUCKET}"), &headers, Some(b""));
    assert_eq!(created.status, 200);

    let until = "2105-01-01T00:00:00Z";
    let headers = [
        S3,
        ("x-amz-object-lock-mode", "COMPLIANCE"),
        ("x-amz-object-lock-retain-until-date", until),
    ];
    let path = format!("/{BUCKET}/locked");
    let stored = node.ask_with(ROOT, "PUT", &path, &headers, Some(&noise(2 * MIB, 1)));
    assert_eq!(stored.status, 200, "{}", stored.text());
    stored.header("x-amz-version-id").to_owned()
}

#[test]
fn a_stolen_root_key_changes_neither_the_members_nor_a_locked_object() {
    let _world = virtual_time();
    let nodes = start(&Peers::of(3));
    let node = &nodes[0];
    let version = store_locked_object(node);
    let all_have_a_copy = || nodes.iter().all(|node| node.placement("kept") == 1);
    wait_until("all nodes have a copy", all_have_a_copy);
    let issued = node.issue(&["read"]);

    // The intruder is on another machine, where a command cannot read the node's admin key.
    let folder = tempfile::tempdir().unwrap();
    let admin_key = gossip_cdn_cluster::runtime_folder(&node.data).join("admin-key");
    let hidden = node.data.with_file_name("hidden");
    fs::rename(&admin_key, &hidden).unwrap();
    // The node would write a missing file again.
    fs::create_dir(&admin_key).unwrap();
    let intruder = |words: &str| {
        let mut command = node_command();
        command
            .envs(root_key_variables(ROOT))
            .args(words.split(' '));
        command
    };
    let url = &node.server.url;
    let home = folder.path().display();
    let address = node.server.authority();
    for flags in [
        format!("--join {url} --no-vote"),
        format!("--peers {address}"),
    ] {
        let words = format!("node --log off --data {home}/data {flags}");
        assert!(refusal(&mut intruder(&words)).contains("GOSSIP_CDN_SECRET"));
    }
    let attempt = |words: &str| output_of(intruder(words).args(["--node", url]), &[]);
    for words in [
        "secret",
        "invite",
        "invite --owner ada",
        &format!("backup {home}/backup"),
        "data settings copies=1",
        "data recover --yes",
        "member drain --force",
        &format!("member forget {} --yes", nodes[1].id()),
        &format!("member expel {} --yes", nodes[1].id()),
        &format!("member introduce http://{}", free_address()),
    ] {
        let ended = attempt(words);
        let is_refused = String::from_utf8_lossy(&ended.stderr).contains("admin key");
        assert!(!ended.status.success() && is_refused, "{words}: {ended:?}");
    }
    let listed = String::from_utf8(attempt("key ls --json").stdout).unwrap();
    let secret = issued.split(':').nth(1).unwrap();
    assert!(listed.contains(key_id(&issued)) && !listed.contains(secret));
    fs::remove_dir(&admin_key).unwrap();
    fs::rename(hidden, admin_key).unwrap();

    let path = format!("/{BUCKET}/locked?versionId={version}");
    let headers = [S3, ("x-amz-bypass-governance-retention", "true")];
    let deleted = node.ask_with(ROOT, "DELETE", &path, &headers, None);
    assert_eq!(deleted.status, 403);
    assert_eq!(s3(node, "DELETE", "", b"").status, 409);
    for node in &nodes {
        assert_eq!(node.voters().len(), 3);
        assert_eq!(node.status()["live_members"], 3);
    }
    await_one_network(&nodes);
    assert!(all_have_a_copy());
}
