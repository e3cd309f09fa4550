//! Measures the latency of a single client on otherwise idle nodes, and compares it with etcd.
//!
//! The nodes and etcd are measured alternately and their medians are compared, because a shared
//! disk or processor can be slow for seconds at a time.

use std::time::{Duration, Instant};

use gossip_cdn_cluster::interruption::go_on;

use crate::harness::etcd::Etcd;
use crate::harness::report::{Amount, Broken, Report, claim, quantile};
use crate::harness::waiting::pause;
use crate::messages::assembly::Assembly;

const NODES: usize = 3;
/// Bytes of a message, and of a value in etcd.
const SIZE: usize = 256;
/// Messages at each node in a turn. etcd gets as many puts.
const ONCE: usize = 200;
/// How long the disk rests before a turn.
const REST: Duration = Duration::from_secs(2);

/// Measures this many networks one after the other, because chance decides which threads of two
/// nodes meet, and that stays so while the nodes run.
pub(crate) fn measure(networks: usize) -> Result<Report, Broken> {
    let mut ours = Vec::new();
    let mut theirs = Vec::new();
    for _ in 0..networks {
        let assembly = Assembly::of(NODES)?;
        let etcd = Etcd::of(NODES)?;
        rustix::fs::sync();
        pause(REST)?;
        ours.extend(take_turn(&assembly)?);
        theirs.extend(etcd.alone(NODES * ONCE, SIZE)?);
    }
    let [ours, theirs] = [ours, theirs].map(|mut took| quantile(&mut took, 500));
    let mut report = Report::default();
    report.row(
        "one client waits for an ordered message, median, beside one of etcd",
        Amount::Time(ours),
        Amount::Time(theirs),
    );
    Ok(report)
}

/// Sends messages to each node in turn, and returns how long each message took.
fn take_turn(assembly: &Assembly) -> Result<Vec<Duration>, Broken> {
    let mut took = Vec::with_capacity(NODES * ONCE);
    for mut client in assembly.clients()? {
        for _ in 0..ONCE {
            go_on()?;
            let begin = Instant::now();
            let answer = client.send(
                "POST",
                "/-/messages?channel=ordered&wait=delivered&timeout=30",
                &[b'm'; SIZE],
            )?;
            claim(answer.status == 201, || {
                format!("an ordered message was answered with {}", answer.status)
            })?;
            took.push(begin.elapsed());
        }
    }
    Ok(took)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_node_has_its_turn() {
        let assembly = Assembly::of(NODES).expect("all vote");
        assert_eq!(
            take_turn(&assembly).expect("all are delivered").len(),
            NODES * ONCE
        );
    }
}
