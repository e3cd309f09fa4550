//! Measures the background traffic between two idle nodes that are in sync.

use std::time::Duration;

use crate::harness::agreement::counter;
use crate::harness::pair::Pair;
use crate::harness::report::{Amount, Broken, Report};
use crate::harness::waiting::pause;

pub(crate) fn measure(records: &[u64], seconds: u64) -> Result<Report, Broken> {
    let mut report = Report::default();
    for records in records {
        listen(&mut Pair::with(*records)?, *records, seconds, &mut report)?;
    }
    Ok(report)
}

/// Measures a pair that has `records` records. Returns the bytes of HTTP that both send in a
/// second.
pub(crate) fn listen(
    pair: &mut Pair,
    records: u64,
    seconds: u64,
    report: &mut Report,
) -> Result<f64, Broken> {
    let before = (pair.traffic()?, exchanges(pair)?);
    pause(Duration::from_secs(seconds))?;
    let traffic = pair.traffic()?.since(before.0);
    let count = exchanges(pair)? - before.1;
    let each = |bytes: u64| bytes as f64 / count.max(1) as f64;
    let what = format!("an idle exchange at {records} records, both ways, HTTP heads included");
    report.row(
        &what,
        Amount::Bytes(each(traffic.http())),
        Amount::Bytes(512.0),
    );
    report.note(
        "of that on the wire with the heads of TCP, IP and Ethernet",
        &Amount::Bytes(each(traffic.bytes)).to_string(),
    );
    // Each node sends and receives, so the sum of what both sent is also what one node sent and
    // received.
    let rate = traffic.http() as f64 / seconds.max(1) as f64;
    let what =
        format!("sent and received by an idle node, {count} exchanges of both in {seconds} s");
    report.row(&what, Amount::Rate(rate), Amount::Rate(1024.0));
    Ok(rate)
}

fn exchanges(pair: &mut Pair) -> Result<u64, Broken> {
    pair.clients
        .iter_mut()
        .try_fold(0, |sum, client| Ok(sum + counter(client, "exchanges")?))
}
