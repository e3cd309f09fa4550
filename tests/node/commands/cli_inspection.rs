//! Tests the commands that show blobs and nodes, such as `ls`, `versions`, `status` and `doctor`.

use gossip_cdn_cluster::{Network, Node, ROOT, eventually, site_in_front_of};
use serde_json::Value;

use super::cli::{Going, UNKNOWN, at, command, file, id_of, run, run_with, uploaded};
use crate::virtual_time;

#[test]
fn a_list_shows_everything_by_pages_by_name_and_what_was_deleted() {
    let _world = virtual_time();
    let node = Node::alone();
    let ids: Vec<String> = (0..25)
        .map(|n| uploaded(&node, &format!("{}-{n:02}.txt", ["a", "b"][n % 2]), b"x"))
        .collect();
    let list = |arguments: &[&str]| run(at(&node), &[&["ls"], arguments].concat()).expect(0);

    let all = list(&["--all"]);
    assert_eq!(all.lines().len(), 1 + 25);
    assert!(all.lines()[1].contains(&ids[24]), "the newest first");
    assert!(ids.iter().all(|id| all.text().contains(id)));
    let page = list(&["--limit", "10"]);
    assert_eq!(page.lines().len(), 1 + 10);
    let cursor = page
        .said
        .split("--after ")
        .nth(1)
        .expect("the note names the cursor")
        .trim();
    let next = list(&["--limit", "10", "--after", cursor]);
    assert!(
        next.lines().len() == 1 + 10
            && next.lines()[1..]
                .iter()
                .all(|line| !page.lines().contains(line))
    );

    let named = list(&["--name", "b-", "--all"]);
    assert_eq!(named.lines().len(), 1 + 12);
    let places: Vec<&str> = named.lines()[1..]
        .iter()
        .map(|line| line.rsplit(' ').next().unwrap())
        .collect();
    assert!(
        places.is_sorted() && places.iter().all(|name| name.starts_with("b-")),
        "{places:?}"
    );
    let json = list(&["--all", "--json"]).json();
    assert_eq!(
        (json["blobs"].as_array().unwrap().len(), &json["next"]),
        (25, &Value::Null)
    );

    assert_eq!(list(&["--deleted"]).text(), "");
    run(
        at(&node),
        &[
            "rm",
            &ids[3],
            &format!("http://127.0.0.1:1/blobs/{}", ids[4]),
        ],
    )
    .expect(0);
    let deleted = list(&["--deleted"]);
    assert!(
        deleted.lines().len() == 1 + 2
            && deleted.text().contains(&ids[3])
            && deleted.text().contains(&ids[4])
    );
    assert_eq!(list(&["--all"]).lines().len(), 1 + 23);
    run(at(&node), &["rm", &ids[3], &ids[5]]).expect(3);
    assert_eq!(
        list(&["--all"]).lines().len(),
        1 + 22,
        "the second was deleted all the same"
    );
    run(at(&node), &["ls", "--after", "nonsense"]).expect(1);
}

#[test]
fn versions_say_why_the_winner_won_and_the_loser_can_be_got() {
    let _world = virtual_time();
    let a = Node::alone();
    let b = Node::alone();
    let path = format!("/blobs/{UNKNOWN}");
    a.put_with(&path, &[("content-type", "text/plain")], b"from a");
    b.put_with(&path, &[("content-type", "text/plain")], b"from b");
    a.introduce(&b);
    eventually("they met", || {
        a.get(&format!("{path}/versions")).json()["versions"]
            .as_array()
            .unwrap()
            .len()
            == 2
    });
    let shown = run(at(&a), &["versions", UNKNOWN]).expect(0);
    assert!(
        shown.lines()[1].starts_with("winner") && shown.lines()[1].contains(b.id()),
        "{}",
        shown.text()
    );
    assert!(shown.lines()[2].starts_with("sibling") && shown.lines()[2].contains(a.id()));
    assert!(
        shown.said.contains("the later one wins"),
        "the reason: {}",
        shown.said
    );

    let json = run(at(&a), &["versions", UNKNOWN, "--json"])
        .expect(0)
        .json();
    for entry in json["versions"].as_array().unwrap() {
        for digest in ["blake3", "sha256"] {
            assert_eq!(
                entry[digest].as_str().unwrap().len(),
                64,
                "{digest} in {entry}"
            );
        }
    }
    let loser = json["versions"][1]["version"].as_str().unwrap();
    assert_eq!(
        run(
            at(&a),
            &["get", &format!("{}{path}?version={loser}", at(&a))]
        )
        .expect(0)
        .out,
        b"from a"
    );
    assert_eq!(run(at(&a), &["get", UNKNOWN]).expect(0).out, b"from b");
}

#[test]
fn holders_members_status_and_doctor_show_the_network() {
    let _world = virtual_time();
    let network = Network::of(2);
    let a = &network.nodes[0];
    let b = &network.nodes[1];
    let (_folder, path) = file("a.txt", b"a");
    let put = run(at(a), &["put", &path, "--copies", "2", "--timeout", "20"]).expect(0);
    assert_eq!(put.said, "", "both have it");
    let id = id_of(put.lines()[0]);
    let holders = run(at(b), &["holders", id]).expect(0);
    assert!(
        holders.lines().len() == 1 + 2
            && holders.text().contains(a.id())
            && holders.text().contains(at(b)),
        "{}",
        holders.text()
    );
    assert_eq!(
        run(at(a), &["holders", id, "--json"]).expect(0).json()["holders"]
            .as_array()
            .unwrap()
            .len(),
        2
    );
    let more = run(at(a), &["put", &path, "--copies", "3", "--timeout", "1"]).expect(1);
    assert!(
        more.said.contains("on 2 of 3 nodes"),
        "stored, and said that copies are missing: {}",
        more.said
    );

    let status = run(at(a), &["status", "--json"]).expect(0).json();
    assert_eq!(
        (status["id"].as_str(), status["live_members"].as_u64()),
        (Some(a.id()), Some(2))
    );
    assert!(
        status["disk"]["free"].as_u64().unwrap() > 0
            && status["disk"]["reserve"].as_u64().unwrap() > 0,
        "{status}"
    );
    assert!(
        run(at(a), &["status", "--all"])
            .expect(0)
            .text()
            .contains("disk.free")
    );

    let members = run(at(a), &["members"]).expect(0);
    assert!(
        members.lines().len() == 3
            && members.text().contains(b.id())
            && !members.text().contains("dead"),
        "{}",
        members.text()
    );
    let watch = Going::start(command(at(a), &["members", "--watch", "--json"]));
    for _ in 0..2 {
        let seen: Value = serde_json::from_str(&watch.line()).unwrap();
        assert_eq!(seen["members"].as_array().unwrap().len(), 2);
    }

    eventually("it has caught up", || a.get("/readyz").status == 200);
    let healthy = run(at(a), &["doctor"]).expect(0);
    for check in [
        "node",
        "clock",
        "ready",
        "version",
        "disk",
        "data",
        "members",
        "bootstrap",
    ] {
        assert!(
            healthy
                .lines()
                .iter()
                .any(|line| line.starts_with("fine") && line.contains(check)),
            "{check} in {}",
            healthy.text()
        );
    }
}

#[test]
fn doctor_names_a_remedy_for_what_is_wrong() {
    let _world = virtual_time();
    let mut network = Network::of(2);
    eventually("both vote", || {
        network.nodes[0].status()["epoch"]["voters"]
            .as_array()
            .is_some_and(|voters| voters.len() == 2)
    });
    network.bootstrap.kill();
    network.nodes[1].server.kill();
    let findings = |url: &str, code: i32| {
        let done = run(url, &["doctor", "--json"]);
        (done.code == code).then(|| done.json())
    };
    let verdict = |json: &Value, check: &str| {
        let found = json["checks"]
            .as_array()
            .unwrap()
            .iter()
            .rfind(|finding| finding["check"] == check)
            .cloned()
            .unwrap();
        let is_fine = found["verdict"] == "fine";
        assert_eq!(found["remedy"].is_null(), is_fine, "{found}");
        found["verdict"].as_str().unwrap().to_owned()
    };
    let expected = [
        ("members", "fault"),
        ("bootstrap", "warning"),
        ("consensus", "fault"),
    ];
    eventually(
        "a dead member and the messages that wait for it are faults",
        || {
            findings(at(&network.nodes[0]), 1).is_some_and(|json| {
                expected
                    .iter()
                    .all(|(check, found)| verdict(&json, check) == *found)
            })
        },
    );
    let dead = findings(at(&network.nodes[1]), 1).expect("a node that does not answer is a fault");
    assert_eq!(verdict(&dead, "node"), "fault");
    let full = Node::start(&["--no-bootstrap", "--reserve", "1024TiB"]);
    let json = findings(at(&full), 1).expect("a full disk is 1");
    assert_eq!(verdict(&json, "disk"), "fault");
    let (_folder, path) = file("a.txt", b"a");
    run(at(&full), &["put", &path]).expect(1);
}

#[test]
fn a_node_finds_what_doctor_finds_except_about_the_machine_of_the_command() {
    let _world = virtual_time();
    let node = Node::locked();
    node.apply_site(
        "shop",
        &site_in_front_of("shop.localhost", "http://127.0.0.1:9"),
    );
    let mut expected = run_with(
        at(&node),
        &[("GOSSIP_CDN_KEY", ROOT)],
        &["doctor", "--json"],
    )
    .expect(0)
    .json()["checks"]
        .clone();
    let expected = expected.as_array_mut().unwrap();
    expected.retain(|it| !["node", "clock", "version"].contains(&it["check"].as_str().unwrap()));
    let verdicts = |checks: &[Value]| {
        let verdict = |it: &Value| format!("{} {} {}", it["check"], it["verdict"], it["remedy"]);
        Vec::from_iter(checks.iter().map(verdict))
    };
    assert!(expected.iter().any(|it| it["verdict"] == "warning"));

    for key in [ROOT.to_owned(), node.admin_key(), node.issue(&["admin"])] {
        // The node must not send the key to the host that the request names.
        let headers = [("host", "127.0.0.1:9")];
        let found = node
            .ask_with(&key, "GET", "/-/doctor", &headers, None)
            .json();
        assert_eq!(
            verdicts(found["checks"].as_array().unwrap()),
            verdicts(expected)
        );
    }
}

#[test]
fn ready_succeeds_only_while_the_node_serves_and_needs_no_key() {
    let _world = virtual_time();
    let mut node = Node::locked();
    let url = node.url("");
    eventually("the node is ready", || run(&url, &["ready"]).code == 0);
    node.server.kill();
    run(&url, &["ready"]).expect(5);
}
