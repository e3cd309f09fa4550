//! Tests the network map and the member table, which show whether each member is alive, suspect or
//! dead.

use gossip_cdn_cluster::{Network, Node, Start, bootstrap, eventually, noise};

use crate::browser::Browser;
use crate::keys::sign_in;

/// Records every state of every member that the table shows.
const WATCH: &str = "window.states = new Set(); setInterval(() => { for (const row of \
                     document.querySelectorAll('tr[data-id]')) states.add(`${row.dataset.id} \
                     ${row.dataset.state}`); }, 20);";

#[test]
fn a_killed_node_is_seen_suspected_and_then_dead() {
    let mut network = Network::of(4);
    let browser = Browser::at(&network.nodes[0].url("/#/network"));
    browser.eventually(
        "all are drawn",
        "document.querySelectorAll('.map .node.alive').length === 4",
    );
    browser.eventually(
        "an exchange pulses along an edge",
        "document.querySelectorAll('.map .edges path').length > 0",
    );
    browser.js(WATCH, vec![]);
    let mut lost = network.nodes.pop().unwrap();
    let id = lost.id().to_owned();
    lost.server.kill();
    for state in ["suspect", "dead"] {
        browser.eventually(state, &format!("states.has('{id} {state}')"));
    }
    browser.eventually(
        "it is drawn as dead",
        "document.querySelectorAll('.map .node.dead').length === 1",
    );
    browser.press("Forget");
    browser.says("dialog", "Forget");
    browser.confirm();
    browser.eventually(
        "it is gone",
        &format!("!document.querySelector('tr[data-id=\"{id}\"]')"),
    );
}

#[test]
fn the_banner_tells_when_files_have_no_copy() {
    // The second node has no space, so all content is on the first.
    let mut network = Network::placed(1, &[64 << 20, 0]);
    [1, 3]
        .into_iter()
        .for_each(|seed| drop(network.nodes[0].upload("large.bin", &noise(200_000, seed))));
    network.converge();
    let browser = Browser::at(&network.nodes[1].url("/#/network"));
    browser.press("1 copy");
    browser.says("dialog", "All 2 files have all their copies.");
    browser.press("Close");
    network.nodes[0].server.kill();
    browser.says(
        "#health.gone",
        "All 2 files have no copy on a node or disk that answers.",
    );
    browser.press("Show them");
    browser.says("table", "large.bin");
}

#[test]
fn what_has_the_focus_in_the_table_keeps_it() {
    let mut network = Network::of(3);
    let browser = Browser::at(&network.nodes[0].url("/#/network"));
    let mut lost = network.nodes.pop().unwrap();
    let id = lost.id().to_owned();
    lost.server.kill();
    browser.eventually(
        "it is dead",
        &format!("document.querySelector('tr[data-id=\"{id}\"][data-state=dead] button')"),
    );
    let other = network.nodes[1].id().to_owned();
    browser.js(
        "const real = window.fetch; window.fetch = (path, ...rest) => { if (path === \
         '/-/network') surveys += 1; return real(path, ...rest); };",
        vec![],
    );
    for focused in [
        format!("tr[data-id=\"{id}\"] button"),
        format!("tr[data-id=\"{other}\"] a"),
    ] {
        browser.js(
            "window.surveys = 0; document.querySelector(arguments[0]).focus();",
            vec![focused.clone().into()],
        );
        // The third survey begins when the second has been drawn.
        browser.eventually("two surveys are drawn", "surveys >= 3");
        assert_eq!(
            browser.js(
                "return document.activeElement.matches(arguments[0])",
                vec![focused.into()]
            ),
            true
        );
    }
}

#[test]
fn what_every_member_has_and_lacks_stands_in_the_table() {
    let (bootstrap, _folder) = bootstrap();
    let node = Node::joined(&bootstrap);
    // Its disk has room for records but not for these bytes, so the node knows of them and lacks
    // them.
    let folder = tempfile::tempdir().unwrap();
    let flags = ["--bootstrap", &bootstrap.url, "--reserve", "16MiB"]
        .map(str::to_owned)
        .into();
    let full = Node::start_as(
        &folder.path().join("data"),
        Start {
            flags,
            disk: Some("44m".to_owned()),
            ..Start::default()
        },
    );
    node.upload("a.txt", &noise(16 << 20, 1));
    eventually("it has heard of the blob", || full.status()["wanted"] == 1);
    for url in [
        node.url("/#/network"),
        full.url("/#/network"),
        format!("{}/", bootstrap.url),
    ] {
        let browser = Browser::at(&url);
        let row = |of: &Node| format!("tr[data-id=\"{}\"]", of.id());
        for (of, bytes, lag) in [(&node, "16.0 MiB", "none"), (&full, "0 bytes", "1 file")] {
            browser.says(&row(of), bytes);
            browser.says(&format!("{} .lag", row(of)), lag);
            browser.says(&row(of), env!("CARGO_PKG_VERSION"));
            browser.eventually(
                "one blob",
                &format!(
                    "document.querySelector('{} [data-label=Files]').innerText === '1'",
                    row(of)
                ),
            );
            browser.eventually(
                "an exchange",
                &format!(
                    "document.querySelector('{} [data-label=\"Last exchange\"] time')",
                    row(of)
                ),
            );
        }
    }
}

#[test]
fn the_table_shows_the_name_the_zone_and_the_vote_of_each_member() {
    let first = Node::start(&[
        "--no-bootstrap",
        "--found",
        "--name",
        "alder",
        "--zone",
        "attic",
    ]);
    let second = Node::start(&[
        "--no-bootstrap",
        "--no-vote",
        "--name",
        "birch",
        "--zone",
        "barn",
    ]);
    first.introduce(&second);
    let browser = Browser::at(&first.url("/#/network"));
    for (node, texts) in [
        (&first, ["alder", "attic", "yes"]),
        (&second, ["birch", "barn", "no"]),
    ] {
        for (column, text) in ["Name", "Zone", "Voter"].into_iter().zip(texts) {
            browser.says(
                &format!("tr[data-id=\"{}\"] [data-label={column}]", node.id()),
                text,
            );
        }
    }
}

#[test]
fn the_bootstrap_node_shows_the_whole_network_live() {
    let mut network = Network::of(3);
    network.nodes[0].upload("a.txt", b"a");
    network.converge();
    let browser = Browser::at(&format!("{}/", network.bootstrap.url));
    browser.eventually(
        "all are drawn",
        "document.querySelectorAll('.map .node.alive').length === 3",
    );
    browser.eventually(
        "exchanges pulse",
        "document.querySelectorAll('.map .edges path').length > 0",
    );
    browser.says(".figures", "all live nodes are in sync");
    let fourth = Node::joined(&network.bootstrap);
    browser.eventually(
        "a newcomer is drawn",
        &format!("document.querySelector('tr[data-id=\"{}\"]')", fourth.id()),
    );
    let id = network.nodes[2].id().to_owned();
    network.nodes[2].server.kill();
    browser.eventually(
        "a silent one is dead",
        &format!("document.querySelector('tr[data-id=\"{id}\"]')?.dataset.state === 'dead'"),
    );
    network.bootstrap.kill();
    browser.says("#banner", "is not responding");
}

#[test]
fn a_lag_told_a_round_ago_says_when_and_midnight_is_the_hour_zero() {
    let node = Node::alone();
    let browser = Browser::at(&node.url("/#/network"));
    browser.says("h1", "Network");
    let told = browser.js_later(
        "const done = arguments[arguments.length - 1]; (async () => { \
         const { compare, showMembers } = await import('/-/assets/network/members.js'); const { clock, count } = await import('/-/assets/format.js'); \
         const before = (seconds) => new Date(Date.now() - seconds * 1000).toISOString(); \
         const member = (id, seconds) => ({ id, address: `http://${id}:1`, state: 'alive', incarnation: 1, root: 'r', records: 1, wanted: 2, messages: 0, history: null, reported: before(seconds) }); \
         const members = [member('now', 0), member('late', 30)]; const place = document.createElement('div'); \
         compare(members); showMembers(place, members); \
         return [...place.querySelectorAll('td.lag')].map((cell) => cell.textContent).concat(clock('2026-01-02T00:05:00'), [999, 1000, 1234567].map(count).join(' ')); \
         })().then(done, (fault) => done([String(fault)]));",
    );
    assert_eq!(told[0], "2 files");
    assert_eq!(told[1], "2 files reported 30 s ago");
    assert_eq!(told[2], "Jan 2, 2026, 00:05:00");
    assert_eq!(told[3], "999 1,000 1,234,567");
}

#[test]
fn a_node_is_invited_and_expelled() {
    let founder = Node::locked();
    let browser = Browser::at(&founder.url("/#/network"));
    sign_in(&browser, &founder.admin_key(), "");
    browser.press("Invite");
    browser.says("dialog", "gossip-cdn member invite");
    let guest = Node::start(&["--join", &founder.invitation()]);
    browser.press("Close");
    browser.press("Expel");
    browser.says("dialog", "all issued keys end");
    browser.confirm();
    browser.eventually(
        "it is gone",
        &format!("!document.querySelector('tr[data-id=\"{}\"]')", guest.id()),
    );
}

#[test]
fn a_node_is_drained_only_if_the_others_can_hold_its_copies() {
    let mut network = Network::placed(1, &[64 << 20, 64 << 20]);
    (0..4)
        .for_each(|seed| drop(network.nodes[0].upload("large.bin", &noise(200_000, 2 * seed + 1))));
    network.converge();
    let browser = Browser::at(&network.nodes[0].url("/#/network"));
    browser.press("Drain");
    browser.confirm();
    browser.says(".warning", "can be shut down");
    network.nodes.remove(0);
    browser.go(&network.nodes[0].url("/#/network"));
    browser.press("Drain");
    browser.says("dialog", "Add a node first");
}

#[test]
fn a_node_is_introduced_by_its_address() {
    let one = Node::alone();
    let two = Node::alone();
    let browser = Browser::at(&one.url("/#/network"));
    browser.says("main", "This node has no peers");
    browser.press("Add a node");
    browser.answer(&two.server.url);
    browser.eventually(
        "it is a member",
        &format!(
            "document.querySelector('tr[data-id=\"{}\"]')?.dataset.state === 'alive'",
            two.id()
        ),
    );
}

#[test]
fn a_node_that_goes_away_is_missed_and_comes_back_by_itself() {
    let mut node = Node::alone();
    node.upload("before.txt", b"x");
    let browser = Browser::at(&node.url("/#/files"));
    browser.says("table.blobs", "before.txt");
    node.server.kill();
    browser.says("#banner", "This node is not responding");
    assert!(
        browser.text("table.blobs").contains("before.txt"),
        "what was there stays"
    );
    node.restart();
    node.upload("after.txt", b"x");
    browser.eventually(
        "the banner goes",
        "document.getElementById('banner').hidden",
    );
    browser.says("table.blobs", "after.txt");
}

#[test]
fn the_network_view_warns_of_an_old_backup() {
    let node = Node::alone();
    let browser = Browser::at(&node.url("/#/network"));
    browser.says("#backup", "No backup is recorded.");
    let route = "/-/backup/last?time=2020-06-15T12:00:00Z";
    assert_eq!(node.put(route, b"").status, 204);
    browser.says("#backup.warning", "2020");
}
