//! Measures by how much a bucket exceeds its quota when clients write to three nodes at once.

use std::time::{Duration, Instant};

use gossip_cdn_cluster::interruption::go_on;
use gossip_cdn_cluster::{Node, eventually};

use crate::harness::client::Client;
use crate::harness::filling::bytes;
use crate::harness::report::{Amount, Broken, Report, claim};

/// The overshoot should be at most what the nodes accept in this time.
const GOAL: Duration = Duration::from_secs(5);
/// The cost of one object: its content, its key, its media type and the fixed overhead.
const COST: usize = 1024 + "00-000-00000000".len() + "application/octet-stream".len() + 512;

pub(crate) fn measure(objects: usize, clients: usize) -> Result<Report, Broken> {
    let first = Node::locked();
    let second = first.add_member(&[]);
    let third = first.add_member(&[]);
    let key = first.issue(&["read,write:app"]);
    let nodes = [&first, &second, &third];
    first.as_admin("PUT", "/-/buckets/app");
    first.as_admin(
        "PATCH",
        &format!("/-/buckets/app?max_bytes={}", objects * COST),
    );
    let usage = |node: &Node| {
        node.ask(&key, "GET", "/-/buckets/app?limit=1").json()["bucket"]["usage"].take()
    };
    let is_ready = |node: &&Node| {
        node.status()["live_members"] == 3 && usage(node)["max_bytes"] == objects * COST
    };
    eventually("all nodes know each other, the key and the quota", || {
        nodes.iter().all(is_ready)
    });

    let begin = Instant::now();
    let key = key.as_str();
    let mut accepted = std::thread::scope(|scope| {
        let places = nodes.iter().enumerate().flat_map(|(at, node)| {
            (0..clients).map(move |client| (at, client, node.server.url.as_str()))
        });
        let writers: Vec<_> = places
            .map(|(at, client, url)| {
                scope.spawn(move || fill(url, key, &format!("{at:02}-{client:03}")))
            })
            .collect();
        let times = writers.into_iter().map(|writer| {
            writer
                .join()
                .map_err(|_| Broken::new("a client panicked"))?
        });
        times.collect::<Result<Vec<_>, Broken>>()
    })?
    .concat();
    accepted.sort_unstable();
    let count = accepted.len();
    claim(count >= objects && objects > 0, || {
        format!("the nodes refused a write after only {count} objects")
    })?;
    let is_counted =
        |usage: serde_json::Value| usage["objects"] == count && usage["bytes"] == count * COST;
    eventually("every node counts exactly the accepted objects", || {
        nodes.into_iter().map(usage).all(is_counted)
    });

    let full = accepted[objects - 1];
    let last = accepted[count - 1];
    let excess = count - objects;
    let rate = objects as f64 / (full - begin).as_secs_f64();
    let mut report = Report::default();
    report.note(
        &format!("3 nodes, {clients} clients each, room for {objects} objects of 1 KiB"),
        &format!("{rate:.0} writes a second"),
    );
    report.note("objects beyond the quota", &excess.to_string());
    report.row(
        "time that the nodes need to accept so many",
        Amount::Time(Duration::from_secs_f64(excess as f64 / rate)),
        Amount::Time(GOAL),
    );
    report.row(
        "time from a full bucket to the last accepted write",
        Amount::Time(last - full),
        Amount::Time(GOAL),
    );
    Ok(report)
}

/// Writes objects until the node refuses one. Returns when each was acknowledged.
fn fill(url: &str, key: &str, name: &str) -> Result<Vec<Instant>, Broken> {
    let mut client = Client::new(url)?;
    let mut accepted = Vec::new();
    let headers =
        format!("Authorization: Bearer {key}\r\nContent-Type: application/octet-stream\r\n");
    loop {
        go_on()?;
        let path = format!("/app/{name}-{:08}", accepted.len());
        let body = [path.as_bytes(), &bytes(0, 1024)[path.len()..]].concat();
        let answer = client.call("PUT", &path, &headers, &body)?;
        if answer.status != 201 {
            let said = String::from_utf8_lossy(&answer.body);
            return claim(said.contains("bucket's quota"), || {
                format!("PUT {path} failed: {said}")
            })
            .map(|()| accepted);
        }
        accepted.push(Instant::now());
    }
}
