//! Uses a fake peer to send invalid data, duplicates and messages from another cluster. The node
//! must ignore them and count them in its metrics.

use std::io::{BufRead, BufReader, Read, Write};
use std::sync::{Arc, Mutex};

use gossip_cdn_platform::clock::Clock;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::wire::VERSION;
use gossip_cdn_protocol::{BlobId, ContentHash, NodeId};
use serde_json::{Value, json};

use gossip_cdn_cluster::voice::Voice;
use gossip_cdn_cluster::{Answer, Node, eventually, node_command, noise, output_of, send};
use gossip_cdn_world::net::{TcpListener, TcpStream};
use gossip_cdn_world::thread;

use crate::virtual_time;

const STAMP: &str = "0198000000000000";
pub const BLOB: &str = "67e55044-10b1-426f-9247-bb680e5fe0c8";

/// How the fake answers requests for blocks and exchanges.
#[derive(Clone, Default)]
struct Manners {
    /// The body of an answer to `/gossip/block` and `/gossip/blocks`, sent as it is.
    block: Vec<u8>,
    /// Declares more bytes than are sent, and closes.
    cuts_short: bool,
    /// The body sent instead of a digest.
    exchange: Option<String>,
    /// Refuses every call, as a node of this protocol version would.
    incompatible: Option<u32>,
}

/// A fake node inside the test. It breaks the protocol in the way that the test chooses.
pub struct FakePeer {
    url: String,
    voice: Voice,
    id: NodeId,
    manners: Arc<Mutex<Manners>>,
}

impl FakePeer {
    pub fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let voice = Voice::new([7; 32]);
        let url = voice.before(&listener.local_addr().unwrap().to_string());
        let id = voice.id;
        let manners = Arc::new(Mutex::new(Manners::default()));
        let served = Arc::clone(&manners);
        let member = member(&voice, &url);
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let manners = Arc::clone(&served);
                let member = member.clone();
                thread::spawn(move || drop(serve(stream, &manners, id, &member)));
            }
        });
        Self {
            url,
            voice,
            id,
            manners,
        }
    }

    fn behave(&self, manners: Manners) {
        *self.manners.lock().unwrap() = manners;
    }

    fn member(&self) -> Value {
        member(&self.voice, &self.url)
    }

    fn post(&self, node: &Node, kind: &str, message: &Value) -> Answer {
        let url = format!("{}/gossip/{kind}", self.voice.to(node));
        let body = message.to_string();
        send(
            "POST",
            &url,
            &[("content-type", "application/json")],
            Some(body.as_bytes()),
        )
    }

    fn envelope(&self, body: Value) -> Value {
        envelope(self.id, &body)
    }

    /// Makes a call of that `kind`, whose message is followed by `bytes`.
    pub fn push(&self, node: &Node, kind: &str, body: &Value, bytes: &[u8]) -> Answer {
        let url = format!("{}/gossip/{kind}", self.voice.to(node));
        let message = format!("{}\n", envelope(self.id, body));
        let headers = [("content-type", "application/octet-stream")];
        let body = [message.as_bytes(), bytes].concat();
        send("POST", &url, &headers, Some(&body))
    }

    /// Introduces itself to a node.
    pub fn meet(&self, node: &Node) {
        // Like release 0.1.0, it does not name its network. So it first shows that it has no log.
        let digest = json!({"r": format!("{}.0", "0".repeat(32)), "m": 0, "o": true});
        assert_eq!(
            self.post(node, "exchange", &self.envelope(digest)).status,
            200
        );
        let answer = self.post(
            node,
            "members",
            &self.envelope(json!({"members": [self.member()], "full": false})),
        );
        assert_eq!(answer.status, 200, "{}", answer.text());
    }

    /// Tells a node about a blob with that payload.
    pub fn tell(&self, node: &Node, hash: ContentHash, size: usize) {
        let answer = self.post(
            node,
            "rumors",
            &self.envelope(json!({"records": [record(self.id, hash, size)]})),
        );
        assert_eq!(answer.status, 200, "{}", answer.text());
    }
}

fn envelope(sender: NodeId, body: &Value) -> Value {
    json!({"v": VERSION, "c": "gossip-cdn", "n": sender, "i": 1, "b": body})
}

fn record(origin: NodeId, hash: ContentHash, size: usize) -> Value {
    let content = json!({"payload": {"hash": hash, "sha256": "00".repeat(32), "size": size, "media_type": "text/plain", "kind": {"blob": {}}}});
    json!({"id": BLOB, "versions": [{"stamp": STAMP, "writer": origin, "content": content, "clock": {origin.to_string(): STAMP}}]})
}

fn member(voice: &Voice, url: &str) -> Value {
    json!({"id": voice.id, "address": url, "incarnation": 1, "state": "alive", "key": voice.public})
}

fn serve(
    stream: TcpStream,
    manners: &Mutex<Manners>,
    id: NodeId,
    member: &Value,
) -> std::io::Result<()> {
    let mut reader = BufReader::new(stream.try_clone()?);
    let mut writer = stream;
    loop {
        let mut first = String::new();
        let mut line = String::new();
        let mut length = 0;
        if reader.read_line(&mut first)? == 0 {
            return Ok(());
        }
        while reader.read_line(&mut line)? > 2 {
            if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
                length = value.trim().parse().unwrap();
            }
            line.clear();
        }
        let mut body = vec![0; length];
        reader.read_exact(&mut body)?;
        let manners = manners.lock().unwrap().clone();
        if let Some(version) = manners.incompatible {
            write!(
                writer,
                "HTTP/1.1 426 Upgrade Required\r\nupgrade: \
                 gossip-cdn/{version}\r\ncontent-length: 0\r\n\r\n"
            )?;
            continue;
        }
        let answer = match first.split(' ').nth(1).unwrap() {
            "/gossip/exchange" => {
                let root = format!("{}.0", "0".repeat(32));
                let compared = json!({"r": root, "m": 0, "t": Clock::new().now().wall});
                manners
                    .exchange
                    .unwrap_or_else(|| envelope(id, &compared).to_string())
                    .into_bytes()
            }
            "/gossip/members" => envelope(id, &json!({"members": [member]}))
                .to_string()
                .into_bytes(),
            "/gossip/records" => envelope(id, &json!({"give": [], "seen": 0}))
                .to_string()
                .into_bytes(),
            "/gossip/partitions" => envelope(id, &json!({"partitions": [], "items": ""}))
                .to_string()
                .into_bytes(),
            "/gossip/block" | "/gossip/blocks" => manners.block,
            _ => envelope(id, &json!({})).to_string().into_bytes(),
        };
        let declared = answer.len() + if manners.cuts_short { 1000 } else { 0 };
        write!(
            writer,
            "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ncontent-length: \
             {declared}\r\n\r\n"
        )?;
        writer.write_all(&answer)?;
        if manners.cuts_short {
            return Ok(());
        }
    }
}

/// How often a node counted that kind of misbehaviour, over all peers.
fn counted(node: &Node, kind: &str) -> u64 {
    let metrics = node.get("/metrics").text();
    let lines = metrics.lines().filter(|line| {
        line.starts_with("gossip_cdn_misbehaviour_total{")
            && line.contains(&format!("kind=\"{kind}\""))
    });
    lines
        .filter_map(|line| line.rsplit_once(' ')?.1.parse::<u64>().ok())
        .sum()
}

fn frame(bytes: &[u8]) -> Vec<u8> {
    [&u32::try_from(bytes.len()).unwrap().to_be_bytes(), bytes].concat()
}

#[test]
fn wrong_bytes_are_never_served_and_are_counted() {
    let _world = virtual_time();
    let node = Node::alone();
    let fake = FakePeer::start();
    let hash = ContentHash::of(b"what was promised");
    fake.behave(Manners {
        block: frame(b"something else 17"),
        ..Manners::default()
    });
    fake.meet(&node);
    fake.tell(&node, hash, 17);
    eventually("the wrong bytes are counted", || {
        counted(&node, "wrong_bytes") > 0
    });
    eventually("the record is here", || {
        node.get(&format!("/blobs/{BLOB}")).status != 404
    });
    let answer = node.get(&format!("/blobs/{BLOB}"));
    answer.problem(503);
    assert!(!answer.header("retry-after").is_empty());
    assert_eq!(node.status()["block_bytes"], 0);

    fake.behave(Manners {
        block: frame(b"what was promised"),
        ..Manners::default()
    });
    eventually("the right bytes are taken from the same peer", || {
        node.get(&format!("/blobs/{BLOB}")).body == b"what was promised"
    });
}

#[test]
fn wrong_bytes_of_a_large_block_are_found_and_another_holder_is_asked() {
    let _world = virtual_time();
    let node = Node::alone();
    let holder = Node::alone();
    let fake = FakePeer::start();
    let bytes = noise(3 << 20, 5);
    let hash = ContentHash::of(&bytes);
    fake.behave(Manners {
        block: noise(1 << 20, 6),
        ..Manners::default()
    });
    fake.meet(&node);
    fake.tell(&node, hash, bytes.len());
    eventually("the wrong bytes are counted", || {
        counted(&node, "wrong_bytes") > 0
    });
    assert_eq!(node.status()["block_bytes"], 0);

    holder.upload("same.bin", &bytes);
    node.introduce(&holder);
    eventually("the bytes came from the holder", || {
        node.get(&format!("/blobs/{BLOB}")).body == bytes
    });
}

#[test]
fn a_short_body_is_counted_and_nothing_of_it_is_served() {
    let _world = virtual_time();
    for size in [17, 3 << 20] {
        let node = Node::alone();
        let fake = FakePeer::start();
        let hash = ContentHash::of(&noise(size, 9));
        fake.behave(Manners {
            block: frame(b"short")[..8].to_vec(),
            cuts_short: true,
            ..Manners::default()
        });
        fake.meet(&node);
        fake.tell(&node, hash, size);
        eventually("the record is here", || {
            node.get(&format!("/blobs/{BLOB}")).status != 404
        });
        eventually("the short body is counted", || {
            counted(&node, "short_body") + counted(&node, "wrong_bytes") > 0
        });
        node.get(&format!("/blobs/{BLOB}")).problem(503);
        assert_eq!(node.status()["block_bytes"], 0);
    }
}

#[test]
fn junk_in_an_answer_is_counted_and_changes_nothing() {
    let _world = virtual_time();
    let node = Node::alone();
    let fake = FakePeer::start();
    node.upload("a.txt", b"a");
    let root = node.root();
    // A node seldom calls an address that has never answered, so the fake peer answers one exchange
    // first.
    fake.meet(&node);
    eventually("it is exchanged with", || {
        node.get("/-/network").json()["exchanges"]
            .as_array()
            .is_some_and(|exchanges| !exchanges.is_empty())
    });
    for junk in [
        "not json",
        "{}",
        &json!({"v": VERSION, "c": "gossip-cdn", "n": "x", "i": 1, "b": {}}).to_string(),
    ] {
        let before = counted(&node, "malformed");
        fake.behave(Manners {
            exchange: Some(junk.into()),
            ..Manners::default()
        });
        fake.meet(&node);
        eventually("the junk is counted", || {
            counted(&node, "malformed") > before
        });
    }
    let elsewhere = json!({"v": VERSION, "c": "elsewhere", "n": fake.id, "i": 1, "b": {"r": format!("{}.9", "1".repeat(32)), "m": 0, "t": 0}});
    fake.behave(Manners {
        exchange: Some(elsewhere.to_string()),
        ..Manners::default()
    });
    eventually("the foreign answer is counted", || {
        counted(&node, "foreign") > 0
    });
    assert_eq!(node.root(), root);
}

#[test]
fn bad_messages_are_refused_each_in_its_way_and_change_nothing() {
    let _world = virtual_time();
    let node = Node::alone();
    let fake = FakePeer::start();
    node.upload("a.txt", b"a");
    let root = node.root();
    let hash = ContentHash::of(b"x");
    let json = [("content-type", "application/json")];

    let post = |kind: &str, headers: &[(&str, &str)], body: &[u8]| {
        send(
            "POST",
            &format!("{}/gossip/{kind}", fake.voice.to(&node)),
            headers,
            Some(body),
        )
    };
    post("exchange", &json, b"{\"v\":").problem(400);
    post("rumors", &json, b"\xff\xfe").problem(400);
    post("exchange", &[("content-type", "text/plain")], b"{}").problem(415);
    post("records", &json, &vec![b' '; 17 << 20]).problem(413);

    let message = |change: fn(&mut Value)| {
        let mut message = fake.envelope(json!({"records": [record(fake.id, hash, 1)]}));
        change(&mut message);
        message
    };
    let foreign = fake.post(
        &node,
        "rumors",
        &message(|message| message["c"] = "elsewhere".into()),
    );
    assert!(foreign.problem(409).contains("elsewhere"));
    let newer = fake.post(
        &node,
        "rumors",
        &message(|message| message["v"] = 99.into()),
    );
    assert!(newer.problem(426).contains("99"));
    fake.post(
        &node,
        "rumors",
        &message(|message| {
            message["b"]["records"][0]["versions"][0]["stamp"] = "0198000000000001".into()
        }),
    )
    .problem(400);
    fake.post(
        &node,
        "rumors",
        &message(|message| message["b"]["records"][0]["versions"] = json!([])),
    )
    .problem(400);
    fake.post(
        &node,
        "rumors",
        &message(|message| message["b"]["records"][0]["id"] = "x".into()),
    )
    .problem(400);
    let mut claim = fake.member();
    claim["key"] = "08".repeat(32).into();
    fake.post(
        &node,
        "members",
        &fake.envelope(json!({"members": [claim]})),
    )
    .problem(400);
    assert_eq!(
        send("GET", &node.url("/gossip/exchange"), &[], None).status,
        405
    );

    assert_eq!(node.root(), root);
    assert_eq!(
        node.get("/-/members").json()["members"]
            .as_array()
            .unwrap()
            .len(),
        1
    );
    assert!(
        counted(&node, "malformed") >= 6,
        "{}",
        node.get("/metrics").text()
    );
    assert!(counted(&node, "foreign") >= 2);
    assert!(
        node.status()["misbehaviour"]
            .to_string()
            .contains("127.0.0.1"),
        "counted by sender: {}",
        node.status()
    );
}

#[test]
fn a_bucket_whose_access_block_does_not_parse_is_refused_and_does_not_become_public() {
    let _world = virtual_time();
    let node = Node::alone();
    let fake = FakePeer::start();
    let tell = |config: Value| {
        let mut entry = record(fake.id, ContentHash::of(b""), 0);
        entry["id"] = json!(BlobId::of_key(OwnerId::FOUNDER, "app", ""));
        entry["versions"][0]["content"] =
            json!({"bucket": {"name": "app", "incarnation": 1, "config": config}});
        fake.post(&node, "rumors", &fake.envelope(json!({"records": [entry]})))
    };
    let block = |ignore: Value| json!({"block_acls": true, "ignore_acls": ignore, "block_policy": true, "ignore_policy": true});
    let empty = node.root();
    tell(json!({"public": [""], "public_access_block": block("yes".into())})).problem(400);
    tell(json!({"public": [""], "access_block": block(true.into())})).problem(400);
    assert_eq!(node.root(), empty);

    assert_eq!(
        tell(json!({"public": [""], "public_access_block": block(true.into())})).status,
        200
    );
    eventually("the node has the bucket", || node.root() != empty);
}

#[test]
fn the_next_version_is_understood_whatever_fields_it_adds() {
    let _world = virtual_time();
    let node = Node::alone();
    let fake = FakePeer::start();
    let post = |kind: &str, version: u32, mut body: Value| {
        body["new"] = true.into();
        fake.post(
            &node,
            kind,
            &json!({"v": version, "c": "gossip-cdn", "i": 1, "b": body, "new": true}),
        )
    };
    for (kind, body) in [
        (
            "members",
            json!({"members": [fake.member()], "full": false}),
        ),
        ("blocks", json!({"hashes": []})),
    ] {
        assert!(
            post(kind, VERSION + 2, body.clone())
                .problem(426)
                .contains("one release at a time")
        );
        assert_eq!(post(kind, VERSION + 1, body).status, 200);
    }
    assert_eq!(
        node.get("/-/members").json()["members"]
            .as_array()
            .unwrap()
            .len(),
        2
    );
}

#[test]
fn doctor_names_a_member_that_has_skipped_a_version_until_it_is_put_back() {
    let _world = virtual_time();
    let node = Node::alone();
    let fake = FakePeer::start();
    let id = fake.id.to_string();
    let skipped = VERSION + 2;
    let run =
        |command: &str| output_of(node_command().args([command, "--node", &node.url("")]), &[]);
    fake.behave(Manners {
        incompatible: Some(skipped),
        ..Manners::default()
    });
    fake.meet(&node);
    eventually("the node learns the version", || {
        node.status()["incompatible"] == json!({&id: skipped})
    });
    let doctor = run("doctor");
    let report = String::from_utf8(doctor.stdout).unwrap();
    assert!(
        doctor.status.code() == Some(1)
            && report.contains(&format!("{id} at {} uses version {skipped}", fake.url)),
        "{report}"
    );
    let members = String::from_utf8(run("members").stdout).unwrap();
    assert!(
        members
            .lines()
            .any(|row| row.contains(&id) && row.contains(&format!(" {skipped} "))),
        "{members}"
    );
    let introduction = json!({"address": fake.url}).to_string();
    // More often than the node would call an unverified address by itself.
    for _ in 0..10 {
        let refused = node.post_with(
            "/-/members",
            &[("content-type", "application/json")],
            introduction.as_bytes(),
        );
        assert!(refused.problem(409).contains("one release at a time"));
    }

    fake.behave(Manners::default());
    fake.meet(&node);
    eventually("the member is compatible again", || {
        node.status()["incompatible"] == json!({})
    });
}

#[test]
fn a_caller_speaks_for_itself_alone_and_needs_a_key() {
    let _world = virtual_time();
    let node = Node::alone();
    let fake = FakePeer::start();
    // A node does not listen to itself.
    let message = envelope(
        node.id().parse().unwrap(),
        &json!({"members": [], "full": false}),
    );
    assert_eq!(
        fake.post(&node, "members", &message).status,
        200,
        "the key tells who it is, not the message"
    );
    let own = fake
        .envelope(json!({"members": [], "full": false}))
        .to_string();
    let plain = node.post_with(
        "/gossip/members",
        &[("content-type", "application/json")],
        own.as_bytes(),
    );
    assert!(plain.problem(403).contains("only for other nodes"));
}
