//! Tests that every node delivers each accepted message exactly once and in causal order.

use std::time::Duration;

use gossip_cdn_cluster::{Answer, Events, Node, Server, bootstrap, bootstrap_command, eventually};
use gossip_cdn_world::thread;
use gossip_cdn_world::time::Instant;
use serde_json::Value;

use super::transfers::Road;
use crate::virtual_time;

/// Starts a bootstrap node and nodes, and waits until all vote. The first one founds the history.
fn founded(count: usize) -> (Vec<Node>, Server, tempfile::TempDir) {
    let (bootstrap, folder) = bootstrap();
    let founder = Node::start(&["--bootstrap", &bootstrap.url, "--found"]);
    eventually("it founds", || voters(&founder) == 1);
    let others = (1..count).map(|_| Node::joined(&bootstrap));
    let nodes: Vec<Node> = std::iter::once(founder).chain(others).collect();
    eventually("all of them vote", || {
        nodes.iter().all(|node| voters(node) == count.min(7))
    });
    (nodes, bootstrap, folder)
}

fn voters(node: &Node) -> usize {
    node.status()["epoch"]["voters"]
        .as_array()
        .map_or(0, Vec::len)
}

fn say(node: &Node, text: &str, query: &str) -> Answer {
    node.post_with(
        &format!("/-/messages{query}"),
        &[("content-type", "text/plain")],
        text.as_bytes(),
    )
}

fn history(node: &Node) -> Vec<Value> {
    node.get("/-/messages?limit=1000").json()["messages"]
        .as_array()
        .cloned()
        .unwrap_or_default()
}

fn bodies(node: &Node) -> Vec<String> {
    history(node)
        .iter()
        .filter_map(|message| Some(message["body"].as_str()?.to_owned()))
        .collect()
}

#[test]
fn a_message_is_accepted_at_once_delivered_everywhere_and_numbered_alike() {
    let _world = virtual_time();
    let (nodes, _bootstrap, _folder) = founded(3);
    let causal = say(&nodes[0], "a question", "?wait=delivered");
    assert_eq!(causal.status, 201, "{}", causal.text());
    assert_eq!(causal.json()["status"], "delivered");
    eventually("the question is here", || {
        bodies(&nodes[1]) == ["a question"]
    });
    assert_eq!(say(&nodes[1], "an answer", "").status, 202);
    let ordered = say(&nodes[2], "a decision", "?channel=ordered");
    assert_eq!(
        (ordered.status, ordered.json()["number"].as_u64()),
        (201, Some(1)),
        "{}",
        ordered.text()
    );
    for node in &nodes {
        eventually("all three are here", || history(node).len() == 3);
        let bodies = bodies(node);
        let place = |body: &str| {
            bodies
                .iter()
                .position(|found| found == body)
                .expect("delivered")
        };
        assert!(place("a question") < place("an answer"), "{bodies:?}");
        let shown = node
            .get(&format!(
                "/-/messages/{}",
                ordered.json()["id"].as_str().expect("named")
            ))
            .json();
        assert_eq!(
            (shown["number"].as_u64(), shown["body"].as_str()),
            (Some(1), Some("a decision"))
        );
        assert_eq!(node.status()["history"]["messages"], 3);
    }
}

#[test]
fn who_was_answered_reads_the_message_at_once_as_delivered() {
    let _world = virtual_time();
    let (nodes, _bootstrap, _folder) = founded(3);
    for n in 0..150 {
        let node = &nodes[n % 3];
        let said = say(node, "a decision", "?channel=ordered").json();
        let (shown, last) = match n % 2 {
            0 => (
                node.get(&format!(
                    "/-/messages/{}",
                    said["id"].as_str().expect("named")
                ))
                .json(),
                None,
            ),
            _ => (history(node).pop().expect("it is there"), Some(n + 1)),
        };
        for field in ["id", "status", "slot", "number"] {
            assert_eq!(shown[field], said[field], "{n}: {shown}");
        }
        assert!(
            said["status"] == "delivered" && last.is_none_or(|last| said["number"] == last),
            "{said}"
        );
    }
}

/// A zero byte takes six bytes on the wire, so a few of these messages exceed the limit of one
/// call.
#[test]
fn many_messages_that_grow_on_their_way_are_delivered_too_and_learned_by_a_newcomer() {
    let _world = virtual_time();
    let (nodes, bootstrap, _folder) = founded(3);
    let zeros = "\0".repeat(64 << 10);
    let count = 48;
    thread::scope(|scope| {
        for (n, channel) in ["causal", "ordered"]
            .into_iter()
            .cycle()
            .take(count)
            .enumerate()
        {
            let node = &nodes[n % nodes.len()];
            let zeros = &zeros;
            scope.spawn(move || {
                let said = say(node, zeros, &format!("?channel={channel}&timeout=0"));
                assert!(matches!(said.status, 201 | 202), "{}", said.text());
            });
        }
    });
    // The time for all of them depends on the processor, so only a standstill fails.
    let await_all = |node: &Node| {
        let delivered = || {
            node.status()["history"]["messages"]
                .as_u64()
                .unwrap_or_default()
        };
        while let before = delivered()
            && before < count as u64
        {
            eventually("more of them are delivered", || delivered() > before);
        }
        assert_eq!(delivered(), count as u64);
    };
    nodes.iter().for_each(await_all);
    await_all(&Node::joined(&bootstrap));
}

/// A page of the history takes longer on this link than a small call may.
#[test]
fn large_messages_reach_a_newcomer_over_a_slow_link() {
    let _world = virtual_time();
    let road = Road::new();
    let first = road.node();
    let newcomer = Node::alone();
    eventually("a write has founded the history", || {
        first.put("/app/key", b"x").status < 300
    });
    for _ in 0..3 {
        assert_eq!(
            say(&first, &"\0".repeat(64 << 10), "?wait=delivered").status,
            201
        );
    }
    road.narrow(150_000);
    first.introduce(&newcomer);
    eventually("the newcomer has them", || {
        newcomer.status()["history"]["messages"].as_u64() >= Some(3)
    });
}

#[test]
fn without_a_majority_a_message_stays_pending_and_is_delivered_when_one_is_back() {
    let _world = virtual_time();
    let (mut nodes, _bootstrap, _folder) = founded(3);
    nodes[1].server.kill();
    nodes[2].server.kill();
    // The ordered message comes first, because a message after a pending one cannot even be tried.
    assert_eq!(
        say(&nodes[0], "order", "?channel=ordered&timeout=0").status,
        202
    );
    let said = say(&nodes[0], "patience", "?wait=delivered&timeout=0.5");
    assert_eq!(
        (said.status, said.json()["status"].as_str()),
        (202, Some("pending"))
    );
    let waits = |node: &Node| {
        let shown = pending(node);
        assert_eq!(shown.len(), 2, "{shown:?}");
        for message in shown {
            assert!(
                message["status"] == "pending"
                    && message["number"].is_null()
                    && message["delivered"].is_null(),
                "{message}"
            );
            let path = format!("/-/messages/{}", message["id"].as_str().expect("named"));
            assert_eq!(node.get(&path).json()["status"], "pending");
        }
        let status = node.status();
        assert_eq!(status["history"]["pending"], 2, "{status}");
    };
    let ballots = |node: &Node| {
        node.status()["transaction"]["signals"]["RollbackSent"]
            .as_u64()
            .unwrap_or_default()
    };
    eventually("it has tried to order it, and given up", || {
        ballots(&nodes[0]) >= 2
    });
    waits(&nodes[0]);
    nodes[0].server.kill();
    nodes[0].restart();
    // From now on the node does not even try, until a majority has told it what it may have
    // forgotten.
    waits(&nodes[0]);
    assert_eq!(nodes[0].status()["synchronised"], false);
    assert!(bodies(&nodes[0]).is_empty(), "no minority delivers");
    nodes[1].restart();
    for node in &nodes[..2] {
        eventually("both are delivered", || history(node).len() == 2);
    }
    nodes[2].restart();
    eventually(
        "who was away has both and knows that nothing is missing",
        || history(&nodes[2]).len() == 2 && nodes[2].status()["synchronised"] == true,
    );
}

#[test]
fn the_status_shows_what_is_under_way_and_how_often_each_signal_came() {
    let _world = virtual_time();
    let (mut nodes, _bootstrap, _folder) = founded(3);
    nodes[1..].iter_mut().for_each(|node| node.server.kill());
    let state = |node: &Node| {
        node.status()["transaction"]["state"]
            .as_str()
            .map(ToOwned::to_owned)
    };
    assert_eq!(
        say(&nodes[0], "decided by two", "?channel=ordered&timeout=0").status,
        202
    );
    eventually("it has started and awaits confirmations", || {
        state(&nodes[0]).as_deref() == Some("StartedTransaction")
    });
    assert_eq!(
        nodes[0].status()["transaction"]["participant"],
        "Connected",
        "each part that it can have is shown"
    );
    nodes[1].restart();
    for node in &nodes[..2] {
        eventually("it is delivered", || bodies(node) == ["decided by two"]);
        eventually("nothing is under way", || {
            state(node).as_deref() == Some("Connected")
        });
    }
    for node in &nodes[..2] {
        let since = || {
            node.status()["transaction"]["since"]
                .as_str()
                .map(ToOwned::to_owned)
                .expect("a time")
        };
        let sent = history(node)[0]["sent"]
            .as_str()
            .map(ToOwned::to_owned)
            .expect("a time");
        // Both times have the format of RFC 3339, in UTC and with milliseconds, so they sort as
        // text.
        assert!(
            since().len() == sent.len() && since() > sent,
            "{} is behind {sent}",
            since()
        );
        eventually("it stays what it is while the state is the same", || {
            since() == since()
        });
    }
    let led = [
        "IncomingMessageArrived",
        "StartTransactionSent",
        "UpdateRemoteNodes",
        "CommitSent",
    ];
    let followed = [
        "StartTransactionReceived",
        "UpdateReceived",
        "CommitReceived",
    ];
    // Either node may have led the commit. The second counts from its restart, while the
    // first has already changed epochs.
    let second = nodes[1].status()["transaction"]["signals"]["CommitSent"].as_u64() > Some(0);
    let (one, other) = if second {
        (&nodes[1], &nodes[0])
    } else {
        (&nodes[0], &nodes[1])
    };
    for (node, signals) in [(one, &led[..]), (other, &followed[..])] {
        let shown = &node.status()["transaction"]["signals"];
        assert_eq!(
            shown.as_object().map(serde_json::Map::len),
            Some(14),
            "each has its count: {shown}"
        );
        assert!(
            signals
                .iter()
                .all(|signal| shown[signal].as_u64() > Some(0)),
            "{signals:?}: {shown}"
        );
    }
}

/// The messages that a node knows and has not delivered.
fn pending(node: &Node) -> Vec<Value> {
    node.get("/-/messages?status=pending").json()["messages"]
        .as_array()
        .cloned()
        .unwrap_or_default()
}

#[test]
fn an_ordered_message_of_another_node_is_shown_as_pending_too() {
    let _world = virtual_time();
    let (mut nodes, _bootstrap, _folder) = founded(5);
    assert_eq!(say(&nodes[0], "first", "?channel=ordered").status, 201);
    let leader = nodes[0].status()["epoch"]["leader"]
        .as_str()
        .expect("one leads")
        .to_owned();
    nodes.sort_by_key(|node| node.id() != leader);
    nodes[2..].iter_mut().for_each(|node| node.server.kill());
    let said = say(&nodes[1], "waits", "?channel=ordered&timeout=0").json();
    let id = said["id"].as_str().expect("named");
    eventually("it was handed over", || {
        pending(&nodes[0])
            .iter()
            .any(|message| message["id"] == id && message["body"] == "waits")
    });
    let path = format!("/-/messages/{id}");
    assert_eq!(
        nodes[0].get(&path).json()["status"],
        "pending",
        "a node that has it in memory only shows it"
    );
    assert_eq!(pending(&nodes[1]).len(), 1);
    nodes[2].restart();
    for node in &nodes[..3] {
        eventually("it is delivered", || node.get(&path).json()["number"] == 2);
        eventually("nothing is pending", || pending(node).is_empty());
    }
}

#[test]
fn pending_messages_are_listed_in_pages() {
    let _world = virtual_time();
    let node = Node::alone();
    let said: Vec<String> = (0..7)
        .map(|n| {
            say(&node, &n.to_string(), "").json()["id"]
                .as_str()
                .expect("named")
                .to_owned()
        })
        .collect();
    let mut listed = Vec::new();
    let mut after = String::new();
    loop {
        let page = node
            .get(&format!("/-/messages?status=pending&limit=3{after}"))
            .json();
        let ids: Vec<String> = page["messages"]
            .as_array()
            .expect("a list")
            .iter()
            .filter_map(|message| Some(message["id"].as_str()?.to_owned()))
            .collect();
        assert!(ids.len() <= 3);
        listed.extend(ids);
        let Some(next) = page["next"].as_str() else {
            break;
        };
        after = format!("&after={next}");
    }
    assert_eq!(listed, said);
    node.get("/-/messages?status=pending&after=x").problem(400);
    node.get("/-/messages?status=lost").problem(400);
}

#[test]
fn a_newcomer_gets_the_whole_history_and_a_seat() {
    let _world = virtual_time();
    let (mut nodes, bootstrap, _folder) = founded(2);
    for n in 0..600 {
        let (channel, status) = if n % 2 == 0 {
            ("?channel=ordered", 201)
        } else {
            ("", 202)
        };
        assert_eq!(say(&nodes[n % 2], &n.to_string(), channel).status, status);
    }
    nodes.push(Node::joined(&bootstrap));
    eventually("it has all", || history(&nodes[2]).len() == 600);
    eventually("it votes", || nodes[2].status()["epoch"]["role"] == "voter");
    let numbered = |node: &Node| -> Vec<(u64, String)> {
        let number = |message: &Value| {
            Some((
                message["number"].as_u64()?,
                message["id"].as_str()?.to_owned(),
            ))
        };
        history(node).iter().filter_map(number).collect()
    };
    for node in &nodes {
        eventually("all is delivered", || history(node).len() == 600);
        assert_eq!(numbered(node), numbered(&nodes[0]), "one order");
    }
}

#[test]
fn before_there_is_a_history_messages_are_kept_and_sent_when_one_is_founded() {
    let _world = virtual_time();
    let early = Node::alone();
    assert_eq!(say(&early, "early", "").status, 202);
    let status = early.status();
    assert_eq!(
        (
            status["epoch"]["role"].as_str(),
            status["history"]["pending"].as_u64()
        ),
        (Some("none"), Some(1))
    );
    let founder = Node::start(&["--no-bootstrap", "--found"]);
    early.introduce(&founder);
    for node in [&early, &founder] {
        eventually("it is delivered", || bodies(node) == ["early"]);
    }
}

#[test]
fn a_reader_of_the_stream_misses_nothing_and_goes_on_where_it_was() {
    let _world = virtual_time();
    let (nodes, _bootstrap, _folder) = founded(1);
    say(&nodes[0], "before", "?wait=delivered");
    let mut all = Events::open(&nodes[0].server, "/-/messages/stream?after=0", None);
    let (first, body) = all.next("message");
    assert_eq!(body["body"], "before");
    say(&nodes[0], "after", "?wait=delivered");
    assert_eq!(all.next("message").1["body"], "after");
    drop(all);
    let mut again = Events::open(&nodes[0].server, "/-/messages/stream", Some(&first));
    assert_eq!(
        again.next("message").1["body"],
        "after",
        "it goes on behind the last event seen"
    );
}

/// Sends more messages than all buffers between a node and a reader hold. Returns their bodies.
fn say_much(node: &Node) -> Vec<String> {
    let bodies: Vec<String> = (0..300)
        .map(|n| format!("{n:05}{}", "x".repeat(60 << 10)))
        .collect();
    for body in &bodies {
        assert_eq!(say(node, body, "").status, 202);
    }
    eventually("all are delivered", || {
        node.status()["history"]["messages"] == 300
    });
    bodies
}

#[test]
fn a_reader_of_the_stream_that_stands_still_reads_why_it_is_dropped_and_goes_on_where_it_was() {
    let _world = virtual_time();
    let (nodes, _bootstrap, _folder) = founded(1);
    let node = &nodes[0];
    let bodies = say_much(node);
    let lazy = Events::open(&node.server, "/-/messages/stream?after=0", None);
    // This is longer than a reader may stall, and shorter than the time until its connection is
    // cut.
    thread::sleep(Duration::from_secs(15));
    let text = lazy.end();
    assert!(text.ends_with("0\r\n\r\n"), "it is ended, not cut");
    let data = |text: &str| -> Vec<String> {
        let messages = text
            .lines()
            .filter_map(|line| line.strip_prefix("data: {"))
            .map(|data| format!("{{{data}"));
        messages
            .map(|data| {
                serde_json::from_str::<Value>(&data).expect("JSON")["body"]
                    .as_str()
                    .expect("text")
                    .to_owned()
            })
            .collect()
    };
    let mut read = data(&text);
    assert!(
        !read.is_empty() && read.len() < bodies.len(),
        "it was sent what was on its way: {}",
        read.len()
    );
    let (rest, dropped) = text
        .rsplit_once("event: dropped\ndata: ")
        .expect("it is told");
    let last = rest
        .rsplit_once("id: ")
        .expect("with where to go on")
        .1
        .trim();
    assert!(
        dropped.starts_with("The client read no events for 1")
            && dropped.contains(&format!("Last-Event-ID: {last}.")),
        "{dropped}"
    );
    let mut again = Events::open(&node.server, "/-/messages/stream", Some(last));
    while read.len() < bodies.len() {
        read.push(
            again.next("message").1["body"]
                .as_str()
                .expect("text")
                .to_owned(),
        );
    }
    assert!(read == bodies, "nothing is missing and nothing came twice");
}

#[test]
fn a_reader_of_the_stream_that_takes_nothing_is_cut_and_goes_on_where_it_was() {
    let _world = virtual_time();
    let node = &Node::start(&["--no-bootstrap", "--found", "--client-idle", "6"]);
    eventually("it votes", || voters(node) == 1);
    let bodies = say_much(node);
    let mut lazy = Events::open(&node.server, "/-/messages/stream?after=0", None);
    let mut last = lazy.next("message").0;
    let start = Instant::now();
    while lazy.is_open_at_the_server() {
        assert!(
            start.elapsed() < Duration::from_secs(90),
            "the connection is still open"
        );
        thread::sleep(Duration::from_millis(200));
    }
    assert!(
        start.elapsed() >= Duration::from_secs(5),
        "it was given its time: {:?}",
        start.elapsed()
    );
    let mut again = Events::open(&node.server, "/-/messages/stream", Some(&last));
    for body in &bodies[1..] {
        let (id, shown) = again.next("message");
        assert_eq!(
            shown["body"].as_str(),
            Some(body.as_str()),
            "the next one, each once"
        );
        last = id;
    }
    assert!(last.starts_with("300."), "{last}");
}

#[test]
fn what_is_wrong_is_said_and_changes_nothing() {
    let _world = virtual_time();
    let (nodes, _bootstrap, _folder) = founded(1);
    let node = &nodes[0];
    say(node, &"a".repeat((64 << 10) + 1), "").problem(413);
    assert_eq!(say(node, &"a".repeat(64 << 10), "").status, 202);
    let problem = node
        .post_with(
            "/-/messages",
            &[("content-type", "text/plain")],
            b"\xff\xfe",
        )
        .problem(400);
    assert!(problem.contains("UTF-8"), "{problem}");
    assert!(
        say(node, "x", "?channel=fifo")
            .problem(400)
            .contains("`causal` or `ordered`")
    );
    say(node, "x", "?wait=forever").problem(400);
    say(node, "x", "?wait=delivered&timeout=-1").problem(400);
    let foreign = "1.53290693-da69-84b6-a0ea-0d38b50f5431";
    assert!(
        node.get(&format!("/-/messages?after={foreign}"))
            .problem(400)
            .contains("53290693"),
        "it names the node"
    );
    node.get("/-/messages?after=x").problem(400);
    for (query, last) in [
        (format!("?after={foreign}"), None),
        (String::new(), Some(foreign)),
    ] {
        let headers: Vec<(&str, &str)> = last
            .map(|last| ("last-event-id", last))
            .into_iter()
            .collect();
        let detail = node
            .get_with(&format!("/-/messages/stream{query}"), &headers)
            .problem(400);
        assert!(
            detail.contains("53290693") && detail.contains(node.id()),
            "it names both nodes: {detail}"
        );
    }
    let json = node
        .post_with(
            "/-/messages",
            &[("content-type", "application/json")],
            b"{\"a\": \xff}",
        )
        .problem(400);
    assert!(json.contains("UTF-8"), "{json}");
    say(node, "x", "?status=new&channel=").problem(400);
    let head = format!(
        "POST /-/messages HTTP/1.1\r\nhost: {}\r\ncontent-length: 99999999\r\n\r\n",
        node.server.authority()
    );
    assert!(
        gossip_cdn_cluster::send_raw(node.server.authority(), head.as_bytes())
            .starts_with("HTTP/1.1 413"),
        "before it is read"
    );
    node.get("/-/messages/nothing").problem(400);
    node.get("/-/messages/c1.53290693-da69-84b6-a0ea-0d38b50f5431")
        .problem(404);
    eventually("the one that was right is delivered", || {
        history(node).len() == 1
    });
    let bytes = node.post_with(
        "/-/messages?wait=delivered",
        &[("content-type", "image/png")],
        b"\xff\x00",
    );
    let shown = node
        .get(&format!(
            "/-/messages/{}",
            bytes.json()["id"].as_str().expect("named")
        ))
        .json();
    assert_eq!(
        (shown["encoding"].as_str(), shown["body"].as_str()),
        (Some("base64"), Some("/wA="))
    );
}

#[test]
fn a_new_network_gets_its_founder_from_the_bootstrap_node_and_delivers_what_was_said_before() {
    let _world = virtual_time();
    let (bootstrap, _folder) = bootstrap();
    let nodes = [(); 3].map(|()| Node::joined(&bootstrap));
    assert_eq!(say(&nodes[1], "early", "").status, 202);
    eventually("all have the message", || {
        nodes.iter().all(|node| bodies(node) == ["early"])
    });
}

#[test]
fn a_newcomer_that_an_emptied_bootstrap_node_hears_first_joins_the_old_history() {
    let _world = virtual_time();
    let (mut nodes, mut bootstrap, folder) = founded(3);
    assert_eq!(say(&nodes[0], "old", "?wait=delivered").status, 201);
    bootstrap.kill();
    eventually("the old members miss it", || {
        nodes
            .iter()
            .all(|node| node.status()["bootstraps"][&bootstrap.url] == false)
    });
    // The old members are stopped until the newcomer has registered, so that it is the first.
    for node in &nodes {
        node.server.signal("STOP");
    }
    let emptied = Server::start(
        bootstrap_command()
            .args(["--listen", bootstrap.authority(), "--data"])
            .arg(folder.path().join("empty")),
    );
    let newcomer = Node::joined(&emptied);
    assert_eq!(say(&newcomer, "new", "").status, 202);
    eventually("the newcomer has registered", || {
        newcomer.status()["bootstraps"][&emptied.url] == true
    });
    for node in &nodes {
        node.server.signal("CONT");
    }
    nodes.push(newcomer);
    for node in &nodes {
        eventually("both messages are delivered", || history(node).len() == 2);
    }
}
