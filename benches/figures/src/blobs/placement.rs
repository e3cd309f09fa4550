//! Measures replica placement with three copies per blob, when nodes are lost, small, full or
//! drained.

use std::time::{Duration, Instant};

use clap::Args;
use gossip_cdn_cluster::{Network, Node, Start, node_command};

use crate::harness::client::Client;
use crate::harness::report::{Amount, Broken, Report, claim, quantile, remark};
use crate::harness::stock::{SMALLEST, Stocked, check_all, sizes, stock};
use crate::harness::waiting::{pause, wait};

const COPIES: usize = 3;
/// How long gigabytes may take to move.
const PATIENCE: Duration = Duration::from_secs(900);
/// The numbers of the blobs that are written after the stock begin here.
const LATER: u64 = 1 << 32;
/// The usual log without the line for each request.
const WITHOUT_REQUESTS: &str = "info,gossip_cdn_server::request=warn";

#[derive(Debug, Args)]
pub(crate) struct Size {
    /// The size of all blobs. Spaces follow from it, and the disk needs up to five times as much.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(10..))]
    megabytes: u64,
}

impl Size {
    pub(crate) fn bytes(&self) -> u64 {
        self.megabytes * 1_000_000
    }
}

fn kept_bytes(node: &Node) -> u64 {
    node.placement("kept_bytes").as_u64().unwrap_or(0)
}

fn received(network: &Network) -> u64 {
    network
        .nodes
        .iter()
        .filter_map(|node| node.status()["transfers"]["block_bytes_received"].as_u64())
        .sum()
}

/// The size and the kept copies of each blob, as a node counts them.
fn counted(node: &Node) -> Vec<(u64, u64)> {
    let mut counted = Vec::new();
    let mut after = String::new();
    loop {
        let page = node.get(&format!("/blobs?copies&limit=1000{after}")).json();
        counted.extend(
            page["blobs"]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(|blob| blob["size"].as_u64().zip(blob["copies"].as_u64())),
        );
        let Some(next) = page["next"].as_str() else {
            return counted;
        };
        after = format!("&after={next}");
    }
}

/// Waits until every blob has exactly its copies.
fn settle(network: &Network) -> Result<Duration, Broken> {
    network.converge();
    wait("every blob has its copies", PATIENCE, || {
        pause(Duration::from_millis(300))?;
        Ok(network.total("open") == 0
            && counted(&network.nodes[0])
                .iter()
                .all(|(_, copies)| *copies == COPIES as u64))
    })
}

fn ratio(one: u64, other: u64) -> Amount {
    Amount::Factor(one as f64 / other as f64)
}

/// Reads the blobs of up to a megabyte at all nodes and writes small ones, until `is_over`. Returns
/// the reads' p99.
fn traffic(
    network: &Network,
    blobs: &[Stocked],
    written: &mut u64,
    mut is_over: impl FnMut(u64) -> bool,
) -> Result<Duration, Broken> {
    let mut times = Vec::new();
    wait("the traffic ends", PATIENCE, || {
        for node in &network.nodes {
            let mut client = Client::new(&node.server.url)?;
            for blob in blobs.iter().filter(|blob| blob.size <= 1_000_000) {
                let start = Instant::now();
                blob.read(&mut client)?;
                times.push(start.elapsed());
            }
        }
        let is_over = is_over(*written);
        *written += 1;
        Stocked::write(&network.nodes[0], LATER + *written, 100)?;
        pause(Duration::from_millis(100)).map(|()| is_over)
    })?;
    Ok(quantile(&mut times, 990))
}

pub(crate) fn repair(bytes: u64) -> Result<Report, Broken> {
    let mut report = Report::default();
    let mut network = Network::placed(COPIES, &[bytes * 2; 5]);
    let mut written = 0;
    network.nodes[0].post_with("/-/placement?away=10", &[], b"");
    let blobs = stock(&network.nodes, bytes, bytes / 10)?;
    settle(&network)?;
    // The first two rounds fill the caches with half of the blobs. The others are first read when a
    // replica is dead.
    let warm = &blobs[..blobs.len() / 2];
    traffic(&network, warm, &mut written, |rounds| rounds > 0)?;
    let calm = traffic(&network, warm, &mut written, |rounds| rounds > 30)?;
    settle(&network)?;

    let lost = network.nodes.pop().map_or(0, |node| kept_bytes(&node));
    let before = received(&network);
    let start = Instant::now();
    let is_whole = || {
        counted(&network.nodes[0])
            .iter()
            .all(|(size, copies)| *size < SMALLEST || *copies >= COPIES as u64)
    };
    let busy = traffic(&network, &blobs, &mut written, |rounds| {
        rounds % 5 == 0 && is_whole()
    })?;
    report.note(
        "from the death to 3 copies, with away=10s",
        &Amount::Time(start.elapsed()).to_string(),
    );
    settle(&network)?;
    report.row(
        "received, per byte that the lost node kept",
        ratio(received(&network) - before, lost),
        Amount::Factor(1.1),
    );
    report.row(
        "GET p99 meanwhile; the goal is three times that before",
        Amount::Time(busy),
        Amount::Time(calm * 3),
    );
    check_all(&network.nodes[0], &blobs)?;
    report.row("reads that failed", Amount::Count(0), Amount::Count(0));
    Ok(report)
}

pub(crate) fn small(bytes: u64) -> Result<Report, Broken> {
    let folder = tempfile::tempdir()?;
    let begun = Instant::now();
    let mut report = Report::default();
    let mut network = Network::placed(COPIES, &[bytes * 4; 3]);
    let log = folder.path().join("log");
    let flags = [
        "--bootstrap",
        &network.bootstrap.url,
        "--space",
        &(bytes / 10).to_string(),
        "--log",
        WITHOUT_REQUESTS,
    ];
    let start = Start {
        flags: flags.map(String::from).into(),
        log: Some(log.clone()),
        ..Start::default()
    };
    network
        .nodes
        .push(Node::start_as(&folder.path().join("data"), start));
    wait("the small node has all offers", PATIENCE, || {
        Ok(network.nodes[3].placement("nodes").get(3).is_some())
    })?;
    pause(Duration::from_secs(5))?;
    let of_start = std::fs::read_to_string(&log)?.lines().count();
    let blobs = stock(&network.nodes[..3], bytes, bytes / 10)?;
    let small = &network.nodes[3];
    settle(&network)?;
    let mut most = 0;
    // A node caches a blob at its second read.
    for blob in blobs.iter().flat_map(|blob| [blob; 2]) {
        blob.check(&mut Client::new(&small.server.url)?)?;
        most = most.max(small.status()["block_bytes"].as_u64().unwrap_or(u64::MAX));
    }
    report.row(
        "most bytes at the small node after a read, of its space",
        ratio(most, bytes / 10),
        Amount::Factor(1.0),
    );

    let hot: Vec<_> = blobs
        .iter()
        .filter(|blob| blob.size <= bytes / 1000 && blob.size <= 1_000_000)
        .collect();
    let mut times = [Vec::new(), Vec::new()];
    for _ in 0..21 {
        for (node, times) in [small, &network.nodes[0]].into_iter().zip(&mut times) {
            let mut client = Client::new(&node.server.url)?;
            let start = Instant::now();
            for blob in hot.iter().cycle().take(200) {
                blob.read(&mut client)?;
            }
            times.push(start.elapsed());
        }
    }
    let [at_small, at_replica] = times.map(|mut times| quantile(&mut times, 500));
    report.row(
        "200 hot reads; the goal is 0.9 of a replica's rate",
        Amount::Time(at_small),
        Amount::Time(at_replica * 10 / 9),
    );
    let mut lines = 0;
    for line in std::fs::read_to_string(&log)?.lines().skip(of_start) {
        remark(line);
        lines += 1;
    }
    report.row(
        "lines that it logged; the goal is one a minute",
        Amount::Count(lines),
        Amount::Count(begun.elapsed().as_secs() / 60),
    );
    Ok(report)
}

pub(crate) fn fill(bytes: u64) -> Result<Report, Broken> {
    let spaces = [40, 40, 40, 20, 10, 5].map(|hundredths| bytes * hundredths / 100);
    let mut report = Report::default();
    let possible = spaces.iter().sum::<u64>() / COPIES as u64;
    let network = Network::placed(COPIES, &spaces);
    let mut blobs = Vec::new();
    for (number, size) in (0..).zip(sizes(bytes / 400)) {
        // The client waits for the network before each large blob, and tries every node before it
        // gives up.
        if size == bytes / 400 {
            wait("the uploads have spread", Duration::from_secs(10), || {
                Ok(network.total("open") == 0)
            })
            .ok();
        }
        let mut nodes = network
            .nodes
            .iter()
            .cycle()
            .skip(blobs.len())
            .take(spaces.len());
        let Some(blob) = nodes.find_map(|node| Stocked::write(node, number, size).ok()) else {
            break;
        };
        blobs.push(blob);
    }
    pause(Duration::from_secs(10))?;
    let (whole, short): (Vec<_>, Vec<_>) = counted(&network.nodes[0])
        .into_iter()
        .partition(|(_, copies)| *copies >= COPIES as u64);
    let held: u64 = whole.iter().map(|(size, _)| size).sum();
    report.row(
        "unused at the first refusal, of what any placement could hold",
        ratio(possible - held, possible),
        Amount::Factor(0.1),
    );
    report.note(
        "blobs that were taken and have fewer than 3 copies",
        &format!("{} of {}", short.len(), blobs.len()),
    );
    let mut answers = (LATER..)
        .map(|seed| network.nodes[0].put("/", &gossip_cdn_cluster::noise(500_000, 2 * seed + 1)));
    report.note(
        "the refusal",
        &answers
            .find(|answer| answer.status != 201)
            .map(|answer| answer.problem(507))
            .unwrap_or_default(),
    );
    check_all(&network.nodes[5], &blobs)?;
    drop(network);

    let mut network = Network::placed(COPIES, &spaces);
    stock(&network.nodes[..3], possible / 2, bytes / 400)?;
    settle(&network)?;
    let before = received(&network);
    network.add(&["--space", &spaces[0].to_string()]);
    wait("the newcomer takes part", PATIENCE, || {
        Ok(kept_bytes(&network.nodes[6]) > 0)
    })?;
    settle(&network)?;
    report.row(
        "moved, per byte that a seventh node keeps",
        ratio(received(&network) - before, kept_bytes(&network.nodes[6])),
        Amount::Factor(1.1),
    );
    Ok(report)
}

/// The fewest copies of a blob. A copy that moves between two answers is missed, so the best of
/// three counts holds.
fn fewest(node: &Node) -> u64 {
    let counts = [(); 3].map(|()| counted(node));
    (0..counts[0].len())
        .filter_map(|blob| counts.iter().map(|count| count[blob].1).max())
        .min()
        .unwrap_or(0)
}

pub(crate) fn drain(bytes: u64) -> Result<Report, Broken> {
    let mut report = Report::default();
    let mut network = Network::placed(COPIES, &[bytes * 2; 5]);
    let blobs = stock(&network.nodes, bytes, bytes / 10)?;
    settle(&network)?;
    network.nodes[2].server.signal("STOP");
    let drained = network.nodes.remove(4);
    let start = Instant::now();
    drained.post_with("/-/placement?drain=true", &[], b"");
    pause(Duration::from_millis(500))?;
    network.nodes[1].server.kill();
    network.nodes[1].restart();
    while start.elapsed() < Duration::from_secs(30) {
        pause(Duration::from_secs(3))?;
        claim(fewest(&drained) >= 2, || {
            "a blob lacks more copies than that of the silent node".to_owned()
        })?;
    }
    report.note(
        "blocks that the drained node still keeps while one node is silent",
        &drained.placement("kept").to_string(),
    );
    network.nodes[2].server.signal("CONT");
    let said = node_command()
        .args(["drain", "--node", &drained.server.url])
        .output()?;
    claim(said.status.success(), || {
        String::from_utf8_lossy(&said.stderr).into_owned()
    })?;
    report.note(
        String::from_utf8_lossy(&said.stdout).trim(),
        &Amount::Time(start.elapsed()).to_string(),
    );
    drop(drained);
    claim(fewest(&network.nodes[0]) >= COPIES as u64, || {
        "a blob lacks a copy after the drain".to_owned()
    })?;
    check_all(&network.nodes[0], &blobs)?;
    report.row(
        "blobs with fewer than 3 copies when the node was switched off",
        Amount::Count(0),
        Amount::Count(0),
    );
    Ok(report)
}
