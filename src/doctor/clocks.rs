//! The checks of the members' clocks, as the node has measured them.

use std::time::Duration;

use gossip_cdn_client::client::printable;
use gossip_cdn_schema::members::Members;
use gossip_cdn_schema::status::{TimeSource, TimeStatus};
use gossip_cdn_schema::time::Span;

use super::Finding;

const CHECK: &str = "time";
const REMEDY: &str = "synchronise the clocks of all nodes, for example with NTP";
const CONFIRM: &str = "correct any wrong clock, and start the nodes that are down; if the time is \
                       right and this remains, run `gossip-cdn data confirm-time` at this node";

/// Reports each member whose clock is wrong, and any doubt about the time that has paused expiry on
/// this node.
pub(super) fn check(time: &TimeStatus, known: &Members) -> Vec<Finding> {
    let reference = if time.source == TimeSource::Network {
        "the network's time"
    } else {
        "this node's clock"
    };
    let mut findings = Vec::new();
    for (id, seconds) in &time.wrong_clocks {
        let member = known.members.iter().find(|member| member.id == *id);
        let name = printable(member.map_or(id, |member| &member.address));
        let distance = Span(Duration::from_secs(seconds.unsigned_abs()));
        let direction = if *seconds > 0 { "ahead of" } else { "behind" };
        let detail = format!("the clock of {name} is {distance} {direction} {reference}");
        findings.push(Finding::fault(CHECK, detail, REMEDY));
    }

    match time.source {
        TimeSource::Network | TimeSource::Own | TimeSource::Measuring => {}
        TimeSource::Jumped => findings.push(Finding::warning(
            CHECK,
            "the clock of this node has jumped, so nothing expires and no retention ends for an \
             hour",
            "correct the clock within that hour; if it is right, `gossip-cdn data confirm-time` \
             ends the pause",
        )),
        TimeSource::Unconfirmed => findings.push(Finding::fault(
            CHECK,
            "the clock of the only voter has jumped, or the node was off for a day or more, so \
             nothing expires and no retention ends",
            CONFIRM,
        )),
        TimeSource::Disputed => findings.push(Finding::fault(
            CHECK,
            "the clocks have disagreed, and too few of them confirm the time, so nothing expires, \
             and no retention begins or ends",
            CONFIRM,
        )),
        // If no clock is wrong, the cause is missing voters, which other checks report.
        TimeSource::Unknown if time.wrong_clocks.is_empty() => {}
        TimeSource::Unknown => findings.push(Finding::fault(
            CHECK,
            "no majority of the voters agrees on the time, so nothing expires, and no retention \
             begins or ends",
            REMEDY,
        )),
    }
    findings
}
