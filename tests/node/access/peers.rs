//! Tests nodes that have the network secret and a list of peers. The longer cases are in
//! `tests/swarm/tests/scenarios/peers.rs`.

use std::fs;

use gossip_cdn_cluster::peers::{Peers, await_whole, free_address, new_secret};
use gossip_cdn_cluster::{
    Node, ROOT, Start, alive, eventually, node_command, noise, refusal, root_key_variables,
    try_send,
};

use super::closed;
use super::locking::with_root_key;
use crate::commands::cli::{at, run, run_with};
use crate::virtual_time;

/// Waits until the node gives this reason for not being ready, and checks that it serves nothing.
pub(crate) fn assert_serves_nothing(node: &Node, reason: &str) {
    eventually(reason, || node.get("/readyz").problem(503).contains(reason));
    for (method, path) in [
        ("GET", "/"),
        ("GET", "/blobs"),
        ("GET", "/app/a"),
        ("PUT", "/app/a"),
        ("PUT", "/a"),
        ("GET", "/readyz?strong"),
    ] {
        assert_eq!(node.ask(ROOT, method, path).status, 503, "{method} {path}");
    }
    assert_eq!(node.get("/healthz").status, 200);
    assert!(run(at(node), &["doctor"]).expect(1).text().contains(reason));
}

#[test]
fn equal_nodes_wait_for_each_other_and_an_emptied_one_comes_back_without_a_command() {
    let _world = virtual_time();
    let peers = Peers::of(3);
    let mut nodes = vec![peers.start(2), peers.start(0)];
    assert_serves_nothing(
        &nodes[1],
        &format!("It waits for {} (no answer).", peers.addresses[1]),
    );
    nodes.push(peers.start(1));
    await_whole(&nodes);
    assert_eq!(nodes[0].ask(ROOT, "PUT", "/app/a").status, 201);
    let blob = nodes[0].upload("a.txt", b"kept");

    let old_id = nodes[0].id().to_owned();
    nodes[0].lose_disk();
    nodes[0].restart();
    eventually("the emptied node serves", || {
        let listed = nodes[0].ask(ROOT, "GET", "/blobs");
        assert!(
            listed.status == 503 || listed.text().contains("a.txt"),
            "{}",
            listed.text()
        );
        let statuses = ["/app/a", &blob].map(|path| nodes[0].ask(ROOT, "GET", path).status);
        assert!(
            statuses.iter().all(|status| [200, 503].contains(status)),
            "{statuses:?}"
        );
        statuses == [200; 2]
    });
    await_whole(&nodes);
    eventually("only the three are listed", || {
        let listed = closed::run(&nodes[1], &["member", "ls"]);
        listed.matches("alive").count() == 3 && !listed.contains(&old_id)
    });
    assert!(closed::run(&nodes[1], &["member", "ls", "--all"]).contains(&old_id));

    nodes[1..].iter_mut().for_each(|node| node.server.kill());
    nodes[0].lose_disk();
    nodes[0].restart();
    assert_serves_nothing(&nodes[0], &peers.addresses[1]);
}

#[test]
fn a_single_server_grows_with_the_settings_that_it_prints() {
    let _world = virtual_time();
    let mut first = Node::start_with(Start {
        listen: free_address(),
        variables: root_key_variables(ROOT),
        ..Start::default()
    });
    assert_eq!(first.ask(ROOT, "PUT", "/app/a").status, 201);
    let others = [free_address(), free_address()];
    let printed = closed::run(&first, &["secret", &others[0], &others[1]]);
    let variables = Vec::from_iter(
        printed
            .lines()
            .map(|line| line.split_once('=').unwrap())
            .map(|(name, value)| (name.into(), value.into())),
    );
    let mut nodes = Vec::from(others.map(|listen| {
        Node::start_with(Start {
            listen,
            variables: variables.clone(),
            ..Start::default()
        })
    }));
    eventually("they have joined", || alive(&first) == 3);
    assert!(
        run(at(&first), &["doctor"])
            .expect(1)
            .text()
            .contains("would start a second, empty network")
    );

    first.server.terminate();
    first.restart_with_variables(variables);
    nodes.push(first);
    await_whole(&nodes);
    for node in &nodes {
        assert_eq!(node.ask(ROOT, "GET", "/app/a").status, 200);
        assert!(
            !run(at(node), &["doctor"])
                .text()
                .contains("second, empty network")
        );
    }
}

#[test]
fn the_root_key_adds_no_node_and_changes_no_placement() {
    let _world = virtual_time();
    let node = Node::locked();
    let folder = tempfile::tempdir().unwrap();
    let other = node.add_peer();
    for (flag, address) in [("--join", at(&node)), ("--peers", node.server.authority())] {
        assert!(
            refusal(&mut with_root_key(
                ROOT,
                &folder.path().join("data"),
                &[flag, address]
            ))
            .contains("GOSSIP_CDN_SECRET")
        );
    }
    let guess = Peers {
        addresses: vec![node.server.authority().to_owned()],
        secret: new_secret(),
    };
    assert_serves_nothing(
        &Node::start_with(Start {
            variables: guess.variables(),
            ..Start::default()
        }),
        "secret",
    );

    let issued = node.issue(&["admin"]);
    let forget = format!("/-/members/{}", other.id());
    let expel = format!("{forget}/expel");
    let changes = [
        "/-/secret",
        "/-/invitations",
        "/-/members",
        "/-/backup",
        "/-/placement?copies=1",
        "/-/placement?drain=true",
        "/-/recover",
        &expel,
    ];
    for key in [ROOT, &issued] {
        for (method, path) in changes
            .map(|path| ("POST", path))
            .into_iter()
            .chain([("DELETE", forget.as_str())])
        {
            assert!(
                node.ask(key, method, path)
                    .problem(403)
                    .contains("admin key"),
                "{method} {path}"
            );
        }
        assert!(
            run_with(at(&node), &[("GOSSIP_CDN_KEY", key)], &["secret"])
                .expect(1)
                .text()
                .is_empty()
        );
    }
    assert!(
        !node
            .ask(ROOT, "GET", "/-/keys")
            .text()
            .contains(issued.split_once(':').unwrap().1)
    );
    assert_eq!(closed::states(&node), ["alive"; 2]);
}

#[test]
fn the_later_of_two_networks_with_one_secret_stops_for_good_and_keeps_its_data() {
    let _world = virtual_time();
    let secret = new_secret();
    let variables = [
        root_key_variables(ROOT),
        vec![("GOSSIP_CDN_SECRET".to_owned(), secret.clone())],
    ]
    .concat();
    let mut founder = Node::start_with(Start {
        listen: free_address(),
        variables,
        ..Start::default()
    });
    let mut member = founder.add_peer();
    let old = member.upload("old.txt", b"old");
    member.server.kill();
    founder.lose_disk();
    founder.restart();
    let new = founder.upload("new.txt", b"new");

    member.restart();
    eventually("the second network stops", || {
        try_send("GET", &founder.url("/readyz"), &[], None)
            .is_ok_and(|answer| answer.text().contains("second-network"))
    });
    assert_serves_nothing(&founder, "Nothing was deleted");
    assert_eq!(member.read(&old).body, b"old");
    member.server.kill();
    founder.server.kill();
    founder.restart();
    assert_serves_nothing(&founder, "Nothing was deleted");

    founder.server.kill();
    let secrets = vec![
        ("GOSSIP_CDN_SECRET".to_owned(), new_secret()),
        ("GOSSIP_CDN_OLD_SECRET".to_owned(), secret),
    ];
    founder.restart_with_variables([secrets, root_key_variables(ROOT)].concat());
    eventually("with another secret, its files can be read", || {
        founder.read(&new).body == b"new"
    });
}

#[test]
fn a_node_with_a_damaged_database_repairs_itself_but_not_twice_in_a_day() {
    let peers = Peers::of(3);
    let mut nodes = peers.start_all();
    let large = noise(2 << 20, 1);
    assert_eq!(
        [
            nodes[0].write("/app/large", &large).status,
            nodes[0].write("/app/small", b"small").status
        ],
        [201; 2]
    );
    let damage = |node: &mut Node| {
        node.server.terminate();
        let path = node.data.join("store.redb");
        fs::write(
            &path,
            noise(usize::try_from(path.metadata().unwrap().len()).unwrap(), 2),
        )
        .unwrap();
    };
    damage(&mut nodes[0]);
    nodes[0].restart();
    await_whole(&nodes);
    assert!(
        nodes[0].read("/app/large").body == large && nodes[0].read("/app/small").body == b"small"
    );
    assert!(
        run(at(&nodes[0]), &["doctor"])
            .text()
            .contains("has repaired itself")
    );

    damage(&mut nodes[0]);
    let error = refusal(
        node_command()
            .args([
                "node",
                "--log",
                "off",
                "--listen",
                &peers.addresses[0],
                "--data",
            ])
            .arg(&nodes[0].data)
            .envs(peers.variables()),
    );
    assert!(error.contains("within the last day"), "{error}");
}
