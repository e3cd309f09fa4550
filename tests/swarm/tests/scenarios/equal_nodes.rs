//! Starts networks of equal nodes with one bucket, and does what their clients and operators do.

use std::collections::BTreeMap;
use std::process::Output;
use std::time::Duration;

use gossip_cdn_cluster::peers::Peers;
use gossip_cdn_cluster::{Answer, Node, ROOT, node_command, noise, output_of, try_send};
use gossip_cdn_world::thread::sleep;
use gossip_cdn_world::time::Instant;

pub(crate) const BUCKET: &str = "checked";
pub(crate) const MIB: usize = 1 << 20;
/// How long anything may take that must happen eventually. A dead voter alone keeps its vote for a
/// minute.
const DEADLINE: Duration = Duration::from_secs(180);

/// The content of each key.
pub(crate) type Files = BTreeMap<String, Vec<u8>>;

/// Waits until `claim` holds. It asks seldom, because requests cost more than virtual time does.
#[track_caller]
pub(crate) fn wait_until(what: &str, mut claim: impl FnMut() -> bool) {
    let began = Instant::now();
    while !claim() {
        assert!(began.elapsed() < DEADLINE, "waited in vain until {what}");
        sleep(Duration::from_millis(200) + began.elapsed() / 8);
    }
}

/// Sends a request with a key to the node at `url`. Returns `None` if no whole answer arrives.
pub(crate) fn request(
    url: &str,
    key: &str,
    method: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> Option<Answer> {
    let bearer = format!("Bearer {key}");
    let headers = [&[("authorization", bearer.as_str())], headers].concat();
    let body = matches!(method, "PUT" | "POST").then_some(body);
    try_send(method, url, &headers, body).ok()
}

/// This header sends a request to the S3 API.
pub(crate) const S3: (&str, &str) = ("x-amz-user-agent", "scenario");

/// Sends an S3 request with the root key. `target` follows the name of the bucket.
#[track_caller]
pub(crate) fn s3(node: &Node, method: &str, target: &str, body: &[u8]) -> Answer {
    let body = matches!(method, "PUT" | "POST").then_some(body);
    node.ask_with(ROOT, method, &format!("/{BUCKET}{target}"), &[S3], body)
}

/// Uploads an object, and repeats that until it is acknowledged.
#[track_caller]
pub(crate) fn put(node: &Node, key: &str, content: &[u8]) {
    let url = node.url(&format!("/{BUCKET}/{key}"));
    wait_until("an upload is acknowledged", || {
        request(&url, ROOT, "PUT", &[S3], content).is_some_and(|answer| answer.status == 200)
    });
}

/// Runs a command with the node's admin key. Spaces separate its words.
pub(crate) fn command(node: &Node, words: &str) -> Output {
    let mut command = node_command();
    command.args(words.split(' '));
    command.args(["--node", &node.server.url]);
    output_of(command.env("GOSSIP_CDN_KEY", node.admin_key()), &[])
}

/// Runs a command that must succeed, and returns what it prints.
#[track_caller]
pub(crate) fn output(node: &Node, words: &str) -> String {
    let ended = command(node, words);
    assert!(ended.status.success(), "{words}: {ended:?}");
    String::from_utf8(ended.stdout).unwrap()
}

/// Returns whether the node serves strong buckets.
pub(crate) fn is_ready(node: &Node) -> bool {
    // A node closes its connections when it has found its network.
    let answer = try_send("GET", &node.url("/readyz?strong"), &[], None);
    answer.is_ok_and(|answer| answer.status == 200)
}

/// Waits until the nodes are ready, are in one network, see each other, and agree that they and no
/// others are the voters.
#[track_caller]
pub(crate) fn await_one_network(nodes: &[Node]) {
    let mut ids = Vec::from_iter(nodes.iter().map(Node::id));
    ids.sort_unstable();
    for node in nodes {
        wait_until("the node is ready", || is_ready(node));
        wait_until("all nodes vote", || {
            let mut voters = node.voters();
            voters.sort_unstable();
            voters == ids && node.status()["live_members"] == ids.len()
        });
    }
    assert_same_network(nodes);
}

#[track_caller]
pub(crate) fn assert_same_network(nodes: &[Node]) {
    let network = nodes[0].status()["network"].take();
    assert!(!network.is_null());
    for node in &nodes[1..] {
        assert_eq!(node.status()["network"], network);
    }
}

pub(crate) fn create_bucket(node: &Node) {
    wait_until("the bucket is created", || {
        s3(node, "PUT", "", b"").status == 200
    });
}

/// Starts a node for each address of `peers`. All of them vote, and the bucket exists.
pub(crate) fn start(peers: &Peers) -> Vec<Node> {
    // A single server has no list of peers.
    let mut listed = peers.clone();
    if peers.addresses.len() == 1 {
        listed.addresses.clear();
    }
    let mut nodes = Vec::new();
    for index in 0..peers.addresses.len() {
        let mut settings = peers.settings(index, &[]);
        settings.variables = listed.variables();
        nodes.push(Node::start_with(settings));
    }
    await_one_network(&nodes);
    create_bucket(&nodes[0]);
    nodes
}

/// Stops a node as a service manager does.
#[track_caller]
pub(crate) fn stop(node: &mut Node) {
    assert!(node.server.terminate().success());
}

/// Waits until no node has a block to fetch or to hand on.
pub(crate) fn await_copies(nodes: &[Node]) {
    for node in nodes {
        wait_until("the copies are made", || {
            let metrics = node.read("/metrics").text();
            let is_zero = |name| metrics.contains(&format!("\ngossip_cdn_blocks_{name} 0\n"));
            ["open", "short", "wanted"].into_iter().all(is_zero)
        });
    }
}

pub(crate) fn set_copies(nodes: &[Node], copies: usize) {
    let setting = format!("copies={copies}");
    output(&nodes[0], &format!("data settings {setting} --yes"));
    for node in nodes {
        wait_until("the setting has spread", || {
            output(node, "data settings").contains(&setting)
        });
    }
}

/// Sets the number of copies, and uploads files.
pub(crate) fn stock(nodes: &[Node], copies: usize) -> Files {
    set_copies(nodes, copies);
    let mut files = Files::new();
    for number in 0..20 {
        let key = format!("key{number}");
        let content = noise(100_000, 2 * number);
        put(nodes.last().unwrap(), &key, &content);
        files.insert(key, content);
    }
    await_copies(nodes);
    files
}

/// Kills the nodes from `first` on, removes their folders, and returns their ids.
pub(crate) fn destroy_from(nodes: &mut Vec<Node>, first: usize) -> Vec<String> {
    let victims = nodes.split_off(first);
    for victim in &victims {
        victim.server.signal("KILL");
    }
    Vec::from_iter(victims.iter().map(|victim| victim.id().to_owned()))
}

/// Waits until `node` knows that these members are gone.
pub(crate) fn await_gone(node: &Node, ids: &[String]) {
    for id in ids {
        wait_until("the node is dead or has left", || {
            let listed = node.read("/-/members").json();
            let mut members = listed["members"].as_array().unwrap().iter();
            let member = members.find(|member| member["id"] == *id);
            member.is_some_and(|member| member["state"] == "dead" || member["state"] == "left")
        });
    }
}

/// Forgets members as soon as `node` knows that they are gone.
pub(crate) fn forget(node: &Node, ids: &[String]) {
    await_gone(node, ids);
    output(node, &format!("member forget {} --yes", ids.join(" ")));
}

/// Returns the id of each key that `ls --lost` names.
pub(crate) fn lost_files(node: &Node) -> BTreeMap<String, String> {
    let mut lost = BTreeMap::new();
    for row in output(node, "ls --lost").lines().skip(1) {
        let key = row.split(&format!(" {BUCKET}/")).nth(1).unwrap();
        let id = row.split_whitespace().next().unwrap();
        lost.insert(key.to_owned(), id.to_owned());
    }
    lost
}
