//! Breaks nodes in each way that an operator meets, asks `doctor`, and follows its advice.
//!
//! In each state, `doctor` must name the cause and the remedy and exit with 1, both at the sick
//! node and at a healthy one. After the remedy it must exit with 0 at every node, and no longer
//! mention that cause. `loss.rs` has two more states, and `tests/consistency/doctor.py` has those
//! that need a real file system.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use gossip_cdn_cluster::peers::Peers;
use gossip_cdn_cluster::{
    Node, ROOT, Start, node_command, noise, refusal, root_key_variables, try_send,
};
use gossip_cdn_world::thread::sleep;
use gossip_cdn_world::time::Instant;
use serde_json::Value;

use crate::equal_nodes::{
    MIB, command, destroy_from, forget, lost_files, output, put, s3, start, stock, stop, wait_until,
};
use crate::virtual_time;

/// How long `doctor` may need to notice a state, or its end.
const LIMIT: Duration = Duration::from_secs(90);
/// The size of a disk that fills up, in bytes.
const SMALL_DISK: u64 = 64 << 20;

/// Asks `doctor`, and remembers the causes that it has named.
#[derive(Default)]
pub(crate) struct Operator {
    causes: Vec<String>,
}

impl Operator {
    /// Waits until one finding has both texts, and `doctor` exits with 1.
    #[track_caller]
    pub(crate) fn hears(&mut self, node: &Node, cause: &str, advice: &str) {
        self.hears_with_code(node, cause, advice, 1);
    }

    #[track_caller]
    fn hears_with_code(&mut self, node: &Node, cause: &str, advice: &str, code: i32) {
        await_report(node, code, |findings| {
            let matches = |found| has(found, "detail", cause) && has(found, "remedy", advice);
            findings.iter().any(matches)
        });
        self.causes.push(cause.to_owned());
    }

    /// Waits until `doctor` is content at each node, and names none of the causes.
    #[track_caller]
    pub(crate) fn sees_cured(self, nodes: &[Node]) {
        let is_left = |finding: &Value| {
            let is_named = |cause: &String| has(finding, "detail", cause);
            finding["check"] == "data"
                || finding["check"] == "ready"
                || self.causes.iter().any(is_named)
        };
        for node in nodes {
            await_report(node, 0, |findings| !findings.iter().any(is_left));
        }
    }
}

fn has(finding: &Value, field: &str, text: &str) -> bool {
    finding[field].as_str().unwrap_or_default().contains(text)
}

/// Waits until `doctor` exits with `code`, and `is_right` accepts the findings that are not fine.
#[track_caller]
fn await_report(node: &Node, code: i32, is_right: impl Fn(&[Value]) -> bool) {
    let began = Instant::now();
    loop {
        let ended = command(node, "doctor --json");
        let report: Value = serde_json::from_slice(&ended.stdout).unwrap();
        let mut findings = report["checks"].as_array().unwrap().clone();
        findings.retain(|finding| finding["verdict"] != "fine");
        if ended.status.code() == Some(code) && is_right(&findings) {
            return;
        }
        assert!(began.elapsed() < LIMIT, "{}: {findings:#?}", ended.status);
        sleep(Duration::from_secs(1) + began.elapsed() / 8);
    }
}

fn await_ready(node: &Node) {
    wait_until("the node is ready", || {
        try_send("GET", &node.url("/readyz"), &[], None).is_ok_and(|answer| answer.status == 200)
    });
}

/// Returns the content of the first XML element with that name.
fn element(xml: &str, name: &str) -> String {
    let rest = xml.split(&format!("<{name}>")).nth(1).unwrap();
    rest.split('<').next().unwrap().to_owned()
}

/// Begins a multipart upload, and returns its id.
fn begin_upload(node: &Node, key: &str) -> String {
    let answer = s3(node, "POST", &format!("/{key}?uploads"), b"");
    element(&answer.text(), "UploadId")
}

/// Starts three nodes, of which the last has a small disk.
fn start_with_small_disk() -> Vec<Node> {
    let mut nodes = start(&Peers::of(3));
    stop(&mut nodes[2]);
    nodes[2].machine().set_space(SMALL_DISK, SMALL_DISK / 4 * 3);
    nodes[2].restart();
    await_ready(&nodes[2]);
    nodes
}

#[test]
fn another_program_fills_a_disk() {
    let _world = virtual_time();
    let mut operator = Operator::default();
    let nodes = start_with_small_disk();
    let sick = &nodes[2];
    // Less than half of the reserve is left.
    sick.machine().set_space(SMALL_DISK, 3 << 19);
    put(&nodes[0], "missed", b"while the disk was full");
    operator.hears(sick, "misses writes", "other files");
    let advice = format!("doctor --node {}", sick.server.url);
    operator.hears(&nodes[0], "too full", &advice);

    sick.machine().set_space(SMALL_DISK, SMALL_DISK / 4 * 3);
    operator.sees_cured(&nodes);
}

#[test]
fn a_disk_is_filled_to_the_last_byte() {
    let _world = virtual_time();
    let mut operator = Operator::default();
    let nodes = start_with_small_disk();
    let sick = &nodes[2];
    sick.machine().set_space(SMALL_DISK, 0);
    put(&nodes[0], "missed", b"while the disk was full");
    operator.hears(sick, "misses writes", "other files");
    // If a write was under way, the store has failed, and the node cannot tell its peers why.
    operator.hears(&nodes[0], sick.server.authority(), "gossip-cdn doctor");

    sick.machine().set_space(SMALL_DISK, SMALL_DISK / 4 * 3);
    operator.sees_cured(&nodes);
}

#[test]
fn unfinished_uploads_fill_the_space() {
    let _world = virtual_time();
    let mut operator = Operator::default();
    let mut nodes = start(&Peers::of(1));
    stop(&mut nodes[0]);
    nodes[0].restart_with(&["--space", "20MiB"]);
    let sick = &nodes[0];
    await_ready(sick);
    let mut uploads = Vec::new();
    for size in [5 * MIB, 100_000] {
        let upload = begin_upload(sick, "unfinished");
        for number in 1.. {
            let url = format!("/unfinished?partNumber={number}&uploadId={upload}");
            if s3(sick, "PUT", &url, &noise(size, 2 * number)).status != 200 {
                break;
            }
        }
        uploads.push(upload);
    }
    operator.hears(sick, "unfinished multipart uploads", "abort");

    for upload in uploads {
        let target = format!("/unfinished?uploadId={upload}");
        assert_eq!(s3(sick, "DELETE", &target, b"").status, 204);
    }
    put(sick, "large", &noise(8 * MIB, 1));
    operator.sees_cured(&nodes);
}

#[test]
fn a_disk_fails() {
    let _world = virtual_time();
    let mut operator = Operator::default();
    let nodes = start(&Peers::of(3));
    let sick = &nodes[2];
    sick.machine().fail_writes(&sick.data);
    put(&nodes[0], "missed", b"while the disk failed");
    operator.hears(sick, "Input/output error", "check the node's disks");
    // A node whose store has failed stops answering its peers.
    let address = sick.server.authority();
    operator.hears(&nodes[0], address, "run `gossip-cdn doctor`");

    sick.machine().repair_disks();
    operator.sees_cured(&nodes);
}

#[test]
fn the_only_copies_are_on_a_stopped_node() {
    let _world = virtual_time();
    let mut operator = Operator::default();
    let mut nodes = start(&Peers::of(3));
    stock(&nodes, 1);
    stop(&mut nodes[2]);
    let cause = "no copy on a node or disk that answers";
    operator.hears(&nodes[0], cause, "start the nodes that are down");
    operator.hears(&nodes[2], nodes[2].server.authority(), "systemctl start");

    nodes[2].restart();
    operator.sees_cured(&nodes);
}

#[test]
fn the_only_copies_are_on_an_expelled_node() {
    let _world = virtual_time();
    let mut operator = Operator::default();
    let mut nodes = start(&Peers::of(3));
    stock(&nodes, 1);
    let ids = destroy_from(&mut nodes, 2);
    output(&nodes[0], &format!("member expel {} --yes", ids[0]));
    operator.hears(&nodes[0], "lost", "gossip-cdn rm ID");

    let lost = Vec::from_iter(lost_files(&nodes[0]).into_values());
    output(&nodes[0], &format!("rm {}", lost.join(" ")));
    operator.sees_cured(&nodes);
}

/// The older version is a multipart upload, and only a node that has missed the overwrite still has
/// it.
#[test]
fn an_overwrite_is_lost() {
    let _world = virtual_time();
    let mut operator = Operator::default();
    let mut nodes = start(&Peers::of(3));
    let old = noise(200_000, 1);
    let target = format!("/key?uploadId={}", begin_upload(&nodes[0], "key"));
    let part = s3(&nodes[0], "PUT", &format!("{target}&partNumber=1"), &old);
    let parts = format!(
        "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part></\
         CompleteMultipartUpload>",
        part.header("etag")
    );
    let completed = s3(&nodes[0], "POST", &target, parts.as_bytes());
    let tag = element(&completed.text(), "ETag");

    nodes[0].server.kill();
    put(&nodes[2], "key", &noise(100_000, 3));
    assert_eq!(s3(&nodes[1], "HEAD", "/key", b"").status, 200);
    let ids = destroy_from(&mut nodes, 2);
    nodes[1].server.kill();
    fs::remove_dir_all(nodes[1].data.join("blocks")).unwrap();
    nodes[1].restart();
    nodes[0].restart();
    forget(&nodes[0], &ids);
    for node in &nodes {
        operator.hears(node, "lost", "gossip-cdn trash restore --lost");
    }

    output(&nodes[1], "trash restore --lost");
    let answer = s3(&nodes[0], "GET", "/key", b"");
    assert!(answer.body == old && tag.contains(answer.header("etag").trim_matches('"')));
    operator.sees_cured(&nodes);
}

#[test]
fn a_node_is_cut_off() {
    let _world = virtual_time();
    let mut operator = Operator::default();
    let nodes = start(&Peers::of(3));
    let sick = &nodes[2];
    for other in &nodes[..2] {
        sick.machine().cut_from(other.machine());
    }
    operator.hears(sick, "1 of 3 voters alive", "cut off");
    operator.hears(&nodes[0], sick.server.authority(), "reachable");

    for other in &nodes[..2] {
        sick.machine().reconnect_to(other.machine());
    }
    operator.sees_cured(&nodes);
}

#[test]
fn a_node_restarts_while_the_others_are_down() {
    let _world = virtual_time();
    let mut operator = Operator::default();
    let mut nodes = start(&Peers::of(3));
    nodes[2].server.kill();
    put(&nodes[0], "missed", b"while the node was down");
    nodes[0].server.kill();
    nodes[1].server.kill();
    nodes[2].restart();
    operator.hears(&nodes[2], "1 of 3 voters alive", "that are down");

    nodes[0].restart();
    nodes[1].restart();
    operator.sees_cured(&nodes);
}

#[test]
fn a_majority_is_destroyed() {
    let _world = virtual_time();
    let mut operator = Operator::default();
    let mut nodes = start(&Peers::of(3));
    stock(&nodes, 3);
    let ids = destroy_from(&mut nodes, 1);
    let survivor = &nodes[0];
    operator.hears(survivor, "1 of 3 voters alive", "gossip-cdn data recover");
    output(survivor, "data recover --yes");
    operator.hears(survivor, "too few copies", "gossip-cdn member forget");
    forget(survivor, &ids);
    operator.sees_cured(&nodes);
}

#[test]
fn a_disk_is_replaced_and_the_invitation_is_used_up() {
    let _world = virtual_time();
    let mut operator = Operator::default();
    let peers = Peers::of(3);
    let mut nodes = start(&peers);
    let invite = |node: &Node| {
        let printed = output(node, "invite");
        printed.split_whitespace().nth(1).unwrap().to_owned()
    };
    let invitation = invite(&nodes[0]);
    destroy_from(&mut nodes, 2);
    nodes.push(Node::start_with(Start {
        variables: root_key_variables(ROOT),
        ..peers.settings(2, &["--join", &invitation, "--no-vote"])
    }));
    await_ready(&nodes[2]);
    let replaced = nodes[2].id().to_owned();
    nodes[2].lose_disk();
    nodes[2].restart();
    let advice = "--join and the new invitation";
    operator.hears(&nodes[2], "already been used", advice);
    operator.hears(&nodes[0], &peers.addresses[2], "gossip-cdn member forget");

    stop(&mut nodes[2]);
    let invitation = invite(&nodes[0]);
    nodes[2].restart_with(&["--join", &invitation]);
    // A node with an invitation retires its predecessor only in its first run.
    forget(&nodes[0], &[replaced]);
    operator.sees_cured(&nodes);
}

#[test]
fn a_node_without_peers_loses_its_disk() {
    let _world = virtual_time();
    let mut operator = Operator::default();
    let peers = Peers::of(3);
    let mut nodes = start(&peers);
    stock(&nodes, 3);
    nodes[0].lose_disk();
    nodes[0].restart_with_variables(root_key_variables(ROOT));
    let advice = "the network secret and --peers";
    operator.hears(&nodes[0], "has created a new network", advice);
    operator.hears(&nodes[1], "belongs to another network", "gossip-cdn doctor");

    nodes[0].lose_disk();
    nodes[0].restart_with_variables(peers.variables());
    operator.sees_cured(&nodes);
}

#[test]
fn an_expelled_node_still_runs() {
    let _world = virtual_time();
    let mut operator = Operator::default();
    let mut nodes = start(&Peers::of(4));
    output(&nodes[0], &format!("member expel {} --yes", nodes[3].id()));
    operator.hears(&nodes[3], "was expelled", "move the folder aside");

    nodes[3].lose_disk();
    nodes[3].restart();
    operator.sees_cured(&nodes);
}

#[test]
fn the_block_folder_is_removed_while_the_node_runs() {
    let _world = virtual_time();
    let mut operator = Operator::default();
    let nodes = start(&Peers::of(1));
    let sick = &nodes[0];
    let files = stock(&nodes, 1);
    fs::rename(sick.data.join("blocks"), sick.data.with_file_name("away")).unwrap();
    let cause = "gone from this node's disk";
    operator.hears(sick, cause, "upload the same files again");

    for (key, content) in &files {
        put(sick, key, content);
    }
    operator.sees_cured(&nodes);
}

#[test]
fn a_drain_finds_the_only_copies_rotten() {
    let _world = virtual_time();
    let mut operator = Operator::default();
    let mut nodes = start(&Peers::of(2));
    let files = stock(&nodes, 1);
    for entry in walkdir::WalkDir::new(nodes[1].data.join("blocks")) {
        let path = entry.unwrap().into_path();
        if path.is_file() {
            let length = usize::try_from(path.metadata().unwrap().len()).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
            fs::write(&path, vec![0; length]).unwrap();
        }
    }
    // A node verifies a file at its first read after a start.
    stop(&mut nodes[1]);
    nodes[1].restart();
    let healthy = &nodes[0];
    let sick = &nodes[1];
    await_ready(sick);
    assert_eq!(command(sick, "member drain").status.code(), Some(1));
    for node in [sick, healthy] {
        operator.hears(node, "damaged", "upload the same content again");
    }

    for key in lost_files(healthy).keys() {
        put(healthy, key, &files[key]);
    }
    // The loss is cured, and a drain is no broken state.
    operator.hears_with_code(sick, "This node is drained", "can be shut down", 0);
    output(sick, "member drain");
    stop(&mut nodes[1]);
    forget(&nodes[0], &[nodes[1].id().to_owned()]);
    operator.sees_cured(&nodes[..1]);
}

#[test]
fn a_journal_is_truncated() {
    let _world = virtual_time();
    let mut operator = Operator::default();
    let peers = Peers::of(3);
    let mut nodes = start(&peers);
    stock(&nodes, 3);
    nodes[2].server.kill();
    let data = nodes[2].data.clone();
    let journal = File::options().write(true).open(data.join("journal"));
    journal.unwrap().set_len(4096).unwrap();
    let words = ["node", "--log", "off", "--data"];
    let mut command = node_command();
    command.env("GOSSIP_CDN_SECRET", &peers.secret);
    command.envs(root_key_variables(ROOT));
    let error = refusal(command.args(words).arg(&data));
    assert!(
        error.contains("journal is truncated") && error.contains("--peers"),
        "{error}"
    );
    operator.hears(&nodes[2], &peers.addresses[2], "its log");
    operator.hears(&nodes[0], &peers.addresses[2], "gossip-cdn member forget");

    nodes[2].restart();
    operator.hears_with_code(&nodes[2], "has repaired itself", "remove that folder", 0);
    for entry in data.read_dir().unwrap() {
        let entry = entry.unwrap();
        if entry.file_name().to_string_lossy().starts_with("damaged-") {
            fs::remove_dir_all(entry.path()).unwrap();
        }
    }
    operator.sees_cured(&nodes);
}
