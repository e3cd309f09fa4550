//! A clock is 400 days ahead or behind.
//!
//! Among three nodes, that changes no answer: dates, the ends of locks and expiry stay within five
//! seconds of the truth, `bucket restore` is right, and no upload or key ends early. With one or
//! two nodes, it destroys nothing, whichever node stops or restarts.

use std::process::Output;
use std::time::Duration;

use gossip_cdn_cluster::peers::{Peers, await_whole};
use gossip_cdn_cluster::{Answer, Node, ROOT, eventually, node_command, output_of};
use gossip_cdn_world::Machine;
use gossip_cdn_world::thread::sleep;
use gossip_cdn_world::time::Instant;
use jiff::fmt::rfc2822;
use jiff::{SignedDuration, Timestamp};
use serde_json::json;

use crate::s3::{self, VERSIONING, elements, now};
use crate::virtual_time;

/// How far a wrong clock is off, in milliseconds.
const JUMP: i64 = 400 * 86_400_000;
/// How far a date or the end of a period may be from the truth.
const TOLERANCE: Duration = Duration::from_secs(5);
/// For how long [`LOCK`] protects a new version.
const RETENTION: SignedDuration = SignedDuration::from_hours(30 * 24);
const LOCK: &str = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>\
                    <Rule><DefaultRetention><Mode>COMPLIANCE</Mode><Days>30</Days>\
                    </DefaultRetention></Rule></ObjectLockConfiguration>";

/// Sends a request to the HTTP API with `key`, and repeats it while the node is unavailable.
fn insist_as(key: &str, node: &Node, method: &str, path: &str, body: &str) -> Answer {
    let headers = [("accept", "application/json")];
    let body = (method != "GET").then_some(body.as_bytes());
    let mut answer = None;
    eventually(&format!("the node answers {method} {path}"), || {
        let last = answer.insert(node.ask_with(key, method, path, &headers, body));
        !matches!(last.status, 503 | 504)
    });
    answer.unwrap()
}

/// Stores an object through the HTTP API.
fn store(node: &Node, path: &str, body: &str) {
    let answer = insist_as(ROOT, node, "PUT", path, body);
    assert!(answer.status < 300, "{path}: {}", answer.text());
}

/// Uploads a blob that expires after `life`, and returns its path.
fn upload(node: &Node, life: &str) -> String {
    let answer = insist_as(ROOT, node, "POST", &format!("/blobs?expires={life}"), "x");
    format!("/blobs/{}", answer.json()["id"].as_str().unwrap())
}

fn has_blob(node: &Node, path: &str) -> bool {
    insist_as(ROOT, node, "GET", path, "").status == 200
}

/// Begins a multipart upload, and returns the target that lists its parts.
fn begin_multipart(node: &Node, path: &str) -> String {
    let text = s3::send(node, "POST", &format!("{path}?uploads="), "").text();
    let id = elements(&text, "UploadId").pop().expect(&text);
    format!("{path}?uploadId={id}")
}

/// Runs a command with the node's admin key, on a machine whose clock is right.
fn run(node: &Node, arguments: &[&str]) -> Output {
    let mut command = node_command();
    command.args(arguments).args(["--node", &node.server.url]);
    output_of(command.env("GOSSIP_CDN_KEY", node.admin_key()), &[])
}

fn says(output: &Output, words: &str) -> bool {
    String::from_utf8_lossy(&output.stdout).contains(words)
}

fn kill(node: &mut Node) {
    assert!(!node.server.has_ended(), "the node has ended by itself");
    node.server.kill();
}

fn stop(node: &mut Node) {
    assert!(node.server.terminate().success());
}

fn stop_and_start(node: &mut Node) {
    stop(node);
    node.restart();
}

/// Waits until the node names `source` as the source of its time.
fn await_source(node: &Node, source: &str) {
    eventually(&format!("the time is {source}"), || {
        node.status()["time"]["source"] == source
    });
}

/// Creates a bucket with one lifecycle rule, which has these actions.
fn create_bucket(node: &Node, bucket: &str, actions: &str) {
    s3::put(node, &format!("/{bucket}"), "");
    let rules = format!(
        "<LifecycleConfiguration><Rule><ID>old</ID><Status>Enabled</Status><Filter/>{actions}\
         </Rule></LifecycleConfiguration>"
    );
    s3::put(node, &format!("/{bucket}?lifecycle="), &rules);
}

/// Makes a bucket keep versions, and lock each new one.
fn lock_bucket(node: &Node, bucket: &str) {
    s3::put(node, &format!("/{bucket}?versioning="), VERSIONING);
    s3::put(node, &format!("/{bucket}?object-lock="), LOCK);
}

/// Starts three nodes with the bucket `locked`, whose objects expire after a week and whose
/// unfinished uploads end after a day.
fn three_nodes() -> Vec<Node> {
    let nodes = Peers::of(3).start_all();
    let actions = "<Expiration><Days>7</Days></Expiration><AbortIncompleteMultipartUpload>\
                   <DaysAfterInitiation>1</DaysAfterInitiation></AbortIncompleteMultipartUpload>";
    create_bucket(&nodes[0], "locked", actions);
    lock_bucket(&nodes[0], "locked");
    nodes
}

/// Returns the index of the leader.
fn leader(nodes: &[Node]) -> usize {
    store(&nodes[0], "/locked/wake", "wakes the leader");
    let is_leader = |node: &Node| node.status()["epoch"]["leader"] == node.id();
    let mut index = None;
    eventually("there is a leader", || {
        index = nodes.iter().position(is_leader);
        index.is_some()
    });
    index.unwrap()
}

/// A version of an object, and the true times between which it was written.
struct Written {
    path: String,
    version: String,
    began: Timestamp,
    ended: Timestamp,
}

impl Written {
    /// Asserts that `time` is close to the time of the write.
    fn check_time(&self, what: &str, time: Timestamp) {
        assert!(
            self.began - TOLERANCE < time && time < self.ended + TOLERANCE,
            "{} was written at {}, but its {what} is {time}",
            self.path,
            self.began
        );
    }
}

/// Three nodes of which the first gets a wrong clock, with what exists before that, what is written
/// meanwhile, and the checks of both.
struct Round<'a> {
    nodes: &'a mut [Node],
    /// The bucket and the prefix of the round's objects.
    folder: String,
    written: Vec<Written>,
    /// A time at which the object `changed` had its first content.
    before: Timestamp,
    /// A key that is valid for an hour.
    key: String,
    /// The path of a blob that lasts for an hour.
    lasting: String,
    /// The target that lists the parts of an unfinished upload.
    parts: String,
}

impl<'a> Round<'a> {
    /// Moves the leader or another node to the front, and prepares the round while all clocks are
    /// right.
    fn begin(nodes: &'a mut [Node], number: usize, is_at_leader: bool) -> Self {
        let chosen = (leader(nodes) + usize::from(!is_at_leader)) % nodes.len();
        nodes.swap(0, chosen);
        let folder = format!("locked/round{number}");
        let mut round = Self {
            written: Vec::new(),
            before: now(),
            key: nodes[0].issue_with(&json!({"may": ["read"], "seconds": 3600})),
            lasting: upload(&nodes[0], "1h"),
            parts: begin_multipart(&nodes[0], &format!("/{folder}/parts")),
            folder,
            nodes,
        };
        round.write(0, "changed", "before");
        round.before = now() + Duration::from_millis(500);
        sleep(Duration::from_secs(1));
        round
    }

    fn set_clock(&self, offset: i64) {
        self.nodes[0].machine().set_clock_offset(offset);
    }

    /// Restarts the other nodes until the first one leads.
    fn restore_leader(&mut self) {
        for _ in 0..20 {
            match leader(self.nodes) {
                0 => return,
                other => stop_and_start(&mut self.nodes[other]),
            }
        }
        panic!("the node with the wrong clock never leads");
    }

    fn write(&mut self, index: usize, name: &str, body: &str) {
        let path = format!("/{}/{name}", self.folder);
        let began = now();
        store(&self.nodes[index], &path, body);
        let answer = s3::send(&self.nodes[1], "HEAD", &path, "");
        assert_eq!(answer.status, 200, "{path}");
        self.written.push(Written {
            path,
            version: answer.header("x-amz-version-id").to_owned(),
            began,
            ended: now(),
        });
    }

    /// Writes while the clock is wrong. Returns the path of a blob for eight seconds, and when its
    /// upload ended.
    fn act(&mut self) -> (String, Instant) {
        self.write(0, "changed", "during");
        self.write(1, "elsewhere", "during");
        let brief = upload(&self.nodes[0], "8s");
        let uploaded = Instant::now();
        self.check_key_and_blob(&self.nodes[0]);
        (brief, uploaded)
    }

    fn check_key_and_blob(&self, node: &Node) {
        let answer = insist_as(&self.key, node, "GET", &self.lasting, "");
        assert_eq!(answer.status, 200, "a key or a blob has ended early");
    }

    fn check_expiry(&self, brief: &str, uploaded: Instant) {
        eventually("the blob expires", || !has_blob(&self.nodes[1], brief));
        let life = uploaded.elapsed();
        assert!(
            life.abs_diff(Duration::from_secs(8)) < TOLERANCE,
            "a blob for 8 s has lasted {life:?}"
        );
    }

    fn check_diagnosis(&self) {
        let wrong = &self.nodes[0];
        let finding = format!("the clock of {} is", wrong.server.url);
        for node in &self.nodes[1..] {
            eventually("doctor names the clock", || {
                let output = run(node, &["doctor"]);
                output.status.code() == Some(1) && says(&output, &finding)
            });
        }
        let readiness = wrong.read("/readyz").text();
        assert!(readiness.contains("wrong-clock"), "{readiness}");
        let answer = s3::send(wrong, "GET", &format!("/{}/changed", self.folder), "");
        assert_eq!(answer.status, 503, "the signature is right");
    }

    fn check_versions(&self) {
        for written in &self.written {
            let path = &written.path;
            let target = format!("{path}?versionId={}", written.version);
            let status = s3::send(&self.nodes[0], "DELETE", &target, "").status;
            assert!(matches!(status, 403 | 503), "{path} is locked: {status}");
            for node in &self.nodes[1..] {
                let status = s3::send(node, "DELETE", &target, "").status;
                assert_eq!(status, 403, "the lock of {path} has ended");

                let answer = s3::send(node, "HEAD", &target, "");
                let date = rfc2822::parse(answer.header("last-modified")).unwrap();
                written.check_time("date", date.timestamp());
                let until = answer.header("x-amz-object-lock-retain-until-date");
                let until: Timestamp = until.parse().unwrap();
                written.check_time("start of the retention", until - RETENTION);

                let status = s3::send(node, "GET", path, "").status;
                assert_eq!(status, 200, "{path} has expired");
            }
        }
    }

    fn check_restores(&self) {
        let node = &self.nodes[2];
        for (time, content) in [(self.before, "before"), (now(), "during")] {
            sleep(Duration::from_millis(1500));
            let time = time.to_string();
            let output = run(node, &["bucket", "restore", &self.folder, "--at", &time]);
            assert!(output.status.success(), "{output:?}");
            let answer = s3::send(node, "GET", &format!("/{}/changed", self.folder), "");
            assert_eq!(answer.text(), content);
        }
    }

    /// Makes the checks that follow once the clock is right again.
    fn finish(mut self) {
        self.check_restores();
        eventually("the upload is still there", || {
            s3::send(&self.nodes[0], "GET", &self.parts, "").status == 200
        });
        self.write(0, "afterwards", "afterwards");
        for node in self.nodes.iter() {
            self.check_key_and_blob(node);
            eventually("the node knows of no wrong clock", || {
                node.status()["time"]["wrong_clocks"] == json!({})
            });
        }
        self.check_versions();
    }
}

/// The offset of the wrong clock in each round, and whether it is the leader's.
const ROUNDS: [(i64, bool); 4] = [(JUMP, true), (JUMP, false), (-JUMP, true), (-JUMP, false)];

#[test]
fn one_of_three_clocks_that_is_wrong_for_three_seconds_changes_no_answer() {
    let _world = virtual_time();
    let mut nodes = three_nodes();
    for (number, (offset, is_at_leader)) in ROUNDS.into_iter().enumerate() {
        let mut round = Round::begin(&mut nodes, number, is_at_leader);
        round.set_clock(offset);
        let (brief, uploaded) = round.act();
        sleep(Duration::from_secs(3));
        round.set_clock(0);
        round.check_expiry(&brief, uploaded);
        round.finish();
    }
}

#[test]
fn one_of_three_clocks_that_is_wrong_from_the_start_changes_no_answer_and_doctor_names_it() {
    let _world = virtual_time();
    let mut nodes = three_nodes();
    for (number, (offset, is_at_leader)) in ROUNDS.into_iter().enumerate() {
        let mut round = Round::begin(&mut nodes, number, is_at_leader);
        round.set_clock(offset);
        stop_and_start(&mut round.nodes[0]);
        if is_at_leader {
            round.restore_leader();
        }
        let (brief, uploaded) = round.act();
        round.check_expiry(&brief, uploaded);
        round.check_diagnosis();
        round.check_versions();
        round.set_clock(0);
        round.finish();
    }
}

#[test]
fn without_the_networks_time_no_retention_begins_and_nothing_written_expires_early() {
    let _world = virtual_time();
    let mut nodes = three_nodes();
    let [right, wrong, absent] = &mut nodes[..] else {
        unreachable!()
    };
    kill(absent);
    wrong.machine().set_clock_offset(-JUMP);
    await_source(wrong, "unknown");
    assert_eq!(wrong.write("/locked/refused", b"bytes").status, 503);
    let lasting = upload(wrong, "1d");
    let brief = upload(wrong, "3s");
    // The node now accepts only a signature by its own clock.
    Machine::of_test().set_clock_offset(-JUMP);
    let parts = begin_multipart(wrong, "/locked/undated");
    Machine::of_test().set_clock_offset(0);

    wrong.machine().set_clock_offset(0);
    absent.restart();
    // The first sweep of the multipart uploads follows a start.
    stop_and_start(wrong);
    eventually("the brief blob expires", || !has_blob(right, &brief));
    assert!(has_blob(right, &lasting), "a blob has expired early");
    let answer = s3::send(wrong, "GET", &parts, "");
    assert_eq!(answer.status, 200, "an upload has ended early");
}

#[test]
fn a_single_node_lets_nothing_expire_after_a_jump_until_the_time_is_confirmed() {
    let _world = virtual_time();
    let mut node = Node::locked();
    let mut blob = String::new();
    // The jump comes at different moments between the node's periodic jobs.
    for delay in [0, 230, 460, 690, 920] {
        blob = upload(&node, "1h");
        sleep(Duration::from_millis(delay));
        node.machine().set_clock_offset(JUMP);
        eventually("doctor warns of the jump", || {
            says(&run(&node, &["doctor"]), "has jumped")
        });
        sleep(Duration::from_secs(2));
        assert!(has_blob(&node, &blob), "it has expired after the jump");
        kill(&mut node);
        node.machine().set_clock_offset(0);
        node.restart();
    }

    kill(&mut node);
    node.machine().set_clock_offset(JUMP);
    node.restart();
    eventually("doctor names the remedy", || {
        says(&run(&node, &["doctor"]), "data confirm-time")
    });
    // The right time does not confirm a wrong clock.
    let output = run(&node, &["data", "confirm-time", "--yes"]);
    assert_eq!(output.status.code(), Some(4), "{output:?}");
    sleep(Duration::from_secs(2));
    assert!(has_blob(&node, &blob), "it has expired after the start");

    let shown = now() + SignedDuration::from_millis(JUMP);
    let answer = node.as_admin("POST", &format!("/-/confirm-time?now={shown:.0}"));
    assert!(answer.status < 300, "{}", answer.text());
    eventually("the blob expires", || !has_blob(&node, &blob));
}

/// Stores 20 objects and 10 locked versions, which lifecycle rules would remove within 400 days.
fn store_versions(node: &Node) {
    create_bucket(node, "plain", "<Expiration><Days>30</Days></Expiration>");
    let actions = "<NoncurrentVersionExpiration><NoncurrentDays>60</NoncurrentDays>\
                   </NoncurrentVersionExpiration>";
    create_bucket(node, "locked", actions);
    lock_bucket(node, "locked");
    for number in 0..20 {
        store(node, &format!("/plain/{number}"), &number.to_string());
    }
    for number in 0..10 {
        let path = format!("/locked/{}", number % 5);
        store(node, &path, &number.to_string());
    }
}

/// Waits for `seconds`, and asserts that the node still has all that [`store_versions`] stored.
fn check_versions_after(seconds: u64, node: &Node) {
    sleep(Duration::from_secs(seconds));
    for (bucket, count) in [("plain", 20), ("locked", 10)] {
        let list = insist_as(ROOT, node, "GET", &format!("/-/versions/{bucket}"), "").json();
        let versions = list["versions"].as_array().unwrap();
        assert_eq!(versions.len(), count, "the versions in {bucket}");
    }
}

#[test]
fn two_nodes_keep_their_doubt_and_all_versions_whichever_stops_or_restarts() {
    const WRONG: usize = 0;
    const RIGHT: usize = 1;
    let _world = virtual_time();
    let mut nodes = Peers::of(2).start_all();
    store_versions(&nodes[WRONG]);
    let set_clock = |nodes: &[Node], offset: i64, source: &str| {
        nodes[WRONG].machine().set_clock_offset(offset);
        for node in nodes {
            await_source(node, source);
        }
    };

    set_clock(&nodes, JUMP, "unknown");
    for restarts_too in [false, true] {
        // One of two voters gives up its vote when it stops, so only the wrong clock is left.
        stop(&mut nodes[RIGHT]);
        let wrong = &mut nodes[WRONG];
        if restarts_too {
            stop_and_start(wrong);
        }
        check_versions_after(10, wrong);
        let output = run(wrong, &["doctor"]);
        assert!(says(&output, "data confirm-time"), "{output:?}");
        assert_eq!(wrong.write("/locked/refused", b"bytes").status, 503);

        nodes[RIGHT].restart();
        eventually("both nodes vote", || {
            nodes.iter().all(|node| {
                let status = node.status();
                let voters = status["epoch"]["voters"].as_array();
                status["live_members"] == 2 && voters.is_some_and(|voters| voters.len() == 2)
            })
        });
        check_versions_after(3, &nodes[WRONG]);
    }
    set_clock(&nodes, 0, "network");
    await_whole(&nodes);

    set_clock(&nodes, JUMP, "unknown");
    stop(&mut nodes[WRONG]);
    let right = &mut nodes[RIGHT];
    await_source(right, "disputed");
    // Without a terminal, the command cannot ask its question.
    let output = run(right, &["data", "confirm-time"]);
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    let output = run(right, &["data", "confirm-time", "--yes"]);
    assert!(output.status.success(), "{output:?}");
    stop_and_start(right);
    await_source(right, "own");
    check_versions_after(3, right);
}
