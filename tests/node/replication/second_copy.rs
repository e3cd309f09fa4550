//! Tests that an S3 write is acknowledged only after a second node has stored it, provided that
//! placement assigns it to another live node, and that a node whose peers do not answer goes on
//! with one copy.

use std::time::Duration;

use gossip_cdn_cluster::{Answer, Network, Node, eventually, noise, send};
use gossip_cdn_world::thread;

use crate::virtual_time;

/// Half of the round trip between distant nodes.
const DELAY: Duration = Duration::from_millis(25);
const FLAGS: [&str; 3] = ["--no-bootstrap", "--s3-bucket", "photos"];

/// A request to the S3 API. A node without credentials accepts it unsigned.
fn s3(node: &Node, method: &str, target: &str, headers: &[(&str, &str)], body: &[u8]) -> Answer {
    let headers = [&[("x-amz-content-sha256", "UNSIGNED-PAYLOAD")], headers].concat();
    send(
        method,
        &node.url(&format!("/photos/{target}")),
        &headers,
        (method != "GET").then_some(body),
    )
}

/// Uploads one part. Returns the target and the body of the request that completes the upload.
fn upload_part(node: &Node, key: &str, bytes: &[u8]) -> (String, String) {
    let created = s3(node, "POST", &format!("{key}?uploads"), &[], b"").text();
    let target = format!(
        "{key}?uploadId={}",
        created
            .split("UploadId>")
            .nth(1)
            .unwrap()
            .trim_end_matches("</")
    );
    let part = s3(node, "PUT", &format!("{target}&partNumber=1"), &[], bytes);
    let part = format!(
        "<Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part>",
        part.header("etag")
    );
    (
        target,
        format!("<CompleteMultipartUpload>{part}</CompleteMultipartUpload>"),
    )
}

/// Starts nodes whose links to each other have the [`DELAY`], and waits until they have met.
fn distant_nodes<const COUNT: usize>() -> [Node; COUNT] {
    let nodes: [Node; COUNT] = std::array::from_fn(|_| Node::start(&FLAGS));
    for (index, node) in nodes.iter().enumerate() {
        for other in &nodes[..index] {
            node.machine().delay_link_to(other.machine(), DELAY);
        }
    }
    nodes[1..].iter().for_each(|node| nodes[0].introduce(node));
    eventually("all nodes have met", || {
        nodes
            .iter()
            .all(|node| node.status()["live_members"] == COUNT)
    });
    nodes
}

/// Runs `request` for each number below `count`, from 32 clients.
fn concurrently(count: u64, request: impl Fn(u64) + Sync) {
    thread::scope(|scope| {
        for client in 0..32 {
            let request = &request;
            scope.spawn(move || (client..count).step_by(32).for_each(request));
        }
    });
}

#[test]
fn no_acknowledged_upload_is_lost_when_its_node_is_killed_far_from_the_others() {
    let _world = virtual_time();
    let mut nodes = distant_nodes::<3>();
    let photo = |n| noise(100 << 10, n + 1);
    concurrently(300, |n| {
        assert_eq!(
            s3(&nodes[0], "PUT", &n.to_string(), &[], &photo(n)).status,
            200
        )
    });
    nodes[0].server.kill();
    concurrently(300, |n| {
        for node in &nodes[1..] {
            eventually("the survivors serve the upload", || {
                s3(node, "GET", &n.to_string(), &[], b"").body == photo(n)
            });
        }
    });
}

#[test]
fn concurrent_overwrites_of_one_key_all_succeed() {
    let _world = virtual_time();
    let nodes = distant_nodes::<2>();
    concurrently(96, |n| {
        assert_eq!(
            s3(
                &nodes[usize::from(n % 4 == 0)],
                "PUT",
                "hot",
                &[],
                &noise(100 << 10, n + 1)
            )
            .status,
            200
        )
    });
}

/// Sends a plain upload, a conditional one, a copy, a completion and a repeated completion to a
/// bucket of that mode, while the only other node cannot store their bytes.
fn write_beside_a_full_peer(mode: &str, expected: [u16; 5]) {
    // While the network keeps all copies, a node does not tell the others that it is full.
    let node = Node::start(&[&FLAGS[..], &["--copies", "all"]].concat());
    let mut full = Node::start(&["--no-bootstrap", "--space", "1000"]);
    assert_eq!(
        node.put(&format!("/-/buckets/photos?consistency={mode}"), b"")
            .json()["consistency"],
        mode
    );
    let bytes = noise(200_000, 1);
    let [earlier, new] = ["earlier", "new"].map(|key| upload_part(&node, key, &bytes));
    let complete =
        |(target, parts): &(String, String)| s3(&node, "POST", target, &[], parts.as_bytes());
    assert_eq!(
        complete(&earlier).status,
        200,
        "a node that is alone does not wait"
    );
    node.introduce(&full);
    eventually("both vote", || {
        node.voters().len() == 2 && node.get("/readyz?strong").status == 200
    });
    let writes: [&(dyn Fn() -> Answer + Sync); 5] = [
        &|| s3(&node, "PUT", "plain", &[], &bytes),
        &|| {
            s3(
                &node,
                "PUT",
                "conditional",
                &[("if-none-match", "*")],
                &bytes,
            )
        },
        &|| {
            s3(
                &node,
                "PUT",
                "copy",
                &[("x-amz-copy-source", "photos/earlier")],
                b"",
            )
        },
        &|| complete(&new),
        &|| complete(&earlier),
    ];
    let answers = thread::scope(|scope| {
        writes
            .map(|write| scope.spawn(write))
            .map(|write| write.join().unwrap())
    });
    assert_eq!(
        answers.each_ref().map(|answer| answer.status),
        expected,
        "{:?}",
        answers.each_ref().map(Answer::text)
    );
    for (key, _) in ["plain", "conditional", "copy", "new"]
        .into_iter()
        .zip(expected)
        .filter(|(_, status)| *status == 507)
    {
        assert_eq!(
            s3(&node, "GET", key, &[], b"").status,
            404,
            "{key} was refused, and is not written"
        );
    }
    full.server.terminate();
    assert_eq!(complete(&new).status, 200);
}

#[test]
fn a_strong_bucket_refuses_every_kind_of_write_while_the_only_live_peer_cannot_store_it() {
    let _world = virtual_time();
    write_beside_a_full_peer("strong", [507, 507, 507, 507, 503]);
}

#[test]
fn an_eventual_bucket_acknowledges_no_kind_of_write_while_the_only_live_peer_cannot_store_it() {
    let _world = virtual_time();
    write_beside_a_full_peer("eventual", [504, 507, 504, 504, 503]);
}

#[test]
fn a_node_whose_peers_hang_acknowledges_one_copy_without_declaring_them_dead_and_two_when_they_are_back()
 {
    let _world = virtual_time();
    let network = Network::of(3);
    let (node, peers) = network.nodes.split_first().unwrap();
    // A stopped process answers nothing and refuses nothing, like one behind a firewall that drops
    // packets.
    for peer in peers {
        peer.server.signal("STOP");
    }
    let paths = [1, 2, 3].map(|n| format!("/blobs/00000000-0000-4000-8000-00000000000{n}"));
    for path in &paths {
        let answer = node.put(path, path.as_bytes());
        assert_eq!((answer.status, answer.header("durable-copies")), (201, "1"));
    }
    assert_eq!(
        node.status()["live_members"],
        3,
        "no upload has waited for the failure detector"
    );
    for peer in peers {
        peer.server.signal("CONT");
    }
    for path in &paths {
        eventually("the upload has spread", || {
            peers
                .iter()
                .all(|peer| peer.get(path).body == path.as_bytes())
        });
    }
    eventually("an upload gets a second copy", || {
        let answer = node.put("/later.txt", b"later");
        answer.status == 201 && answer.header("durable-copies").is_empty()
    });
}

#[test]
fn a_node_whose_peers_are_killed_acknowledges_one_copy_without_declaring_them_dead() {
    let _world = virtual_time();
    let mut network = Network::of(3);
    let (node, peers) = network.nodes.split_first_mut().unwrap();
    for peer in &mut *peers {
        peer.server.kill();
    }
    let answer = node.put("/alone.txt", b"alone");
    assert_eq!((answer.status, answer.header("durable-copies")), (201, "1"));
    assert_eq!(
        node.status()["live_members"],
        3,
        "the upload has not waited for the failure detector"
    );
    peers[0].restart();
    eventually("the peer has the upload", || peers[0].root() == node.root());
}
