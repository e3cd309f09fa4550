//! The `traffic` command: the statistics of all nodes.

use clap::Args;
use gossip_cdn_schema::keys::escaped;
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::site::traffic::{Latency, Ranked, TrafficResponse};

use crate::client::with_query;
use crate::error::Tally;
use crate::screen::{Screen, Verbatim, bytes, header_row, printable, table};
use crate::{Connection, Outcome};

/// The names of the rankings in a response, each with its column title.
const RANKINGS: [(&str, &str); 6] = [
    ("subjects", "SITE OR BUCKET"),
    ("paths", "PATH"),
    ("missed_paths", "MISSED PATH"),
    ("referrers", "REFERRER"),
    ("networks", "NETWORK"),
    ("refusals", "REFUSED BY"),
];

/// Arguments of `traffic`.
#[derive(Debug, Args)]
pub struct TrafficArgs {
    /// Name of a site or a bucket [default: all]
    name: Option<String>,
    /// How far to look back, up to 90d
    #[arg(long, value_name = "TIME", default_value = "1h")]
    since: String,
    /// Show the requests for the bucket, even if it has a site
    #[arg(long, requires = "name")]
    bucket: bool,
    /// Entries of each list
    #[arg(
        long,
        value_name = "N",
        default_value_t = 10,
        value_parser = clap::value_parser!(u8).range(1..=100),
        conflicts_with = "json"
    )]
    top: u8,
    #[command(flatten)]
    connection: Connection,
}

/// Runs `traffic`: prints the statistics of one site or bucket, or of all.
pub(crate) async fn run(screen: &Screen, arguments: TrafficArgs) -> Outcome {
    let path = match &arguments.name {
        Some(name) => format!("/-/traffic/{}", escaped(name)),
        None => "/-/traffic".to_owned(),
    };
    let query = [
        ("since", Some(arguments.since)),
        ("bucket", Some(arguments.bucket.to_string())),
    ];
    let client = arguments.connection.admin().await?;
    let traffic: Verbatim<TrafficResponse> = client.json(&with_query(&path, &query)).await?;

    screen.show(
        &traffic.json,
        &format_report(&traffic.read, arguments.top.into()),
    )?;
    if !traffic.read.missing.is_empty() {
        screen.note(&printable(&format!(
            "these nodes are not counted, because they are down or keep no statistics: {}",
            traffic.read.missing.join(", ")
        )));
    }
    Ok(Tally::default())
}

/// Formats the statistics as a series of tables. The reasons for misses and each of the
/// [`RANKINGS`] show at most `limit` entries.
fn format_report(traffic: &TrafficResponse, limit: usize) -> String {
    let totals = &traffic.totals;
    let mut sections = vec![overview_rows(traffic), miss_reason_rows(traffic, limit)];
    for (name, title) in RANKINGS {
        let Some(entries) = traffic.top.get(name) else {
            continue;
        };
        let total = if name == "missed_paths" {
            totals.misses
        } else {
            totals.requests
        };
        sections.push(ranking_rows(title, entries.iter().take(limit), total));
    }
    sections.push(ranking_rows("NODE", traffic.nodes.iter(), totals.requests));

    // Leave out the tables that have only their header row.
    sections.retain(|rows| rows.len() > 1);
    let tables: Vec<String> = sections.iter().map(|rows| table(rows)).collect();
    tables.join("\n")
}

/// Returns the totals and the problems in `traffic`, as rows of a name and a value.
fn overview_rows(traffic: &TrafficResponse) -> Vec<Vec<String>> {
    let row = |name: &str, value: String| vec![name.to_owned(), value];
    let totals = &traffic.totals;
    // The first 16 characters of the time end with the minute.
    let scope = format!(
        "{}, since {:.16}Z, at {} of {}",
        traffic.subject,
        traffic.from,
        traffic.nodes.len(),
        counted(traffic.nodes.len() + traffic.missing.len(), "node")
    );
    let statuses: Vec<String> = traffic
        .statuses
        .iter()
        .map(|(status, requests)| format!("{status} ({requests})"))
        .collect();
    let mut rows = vec![
        row("traffic", scope),
        row("requests", totals.requests.to_string()),
        row("sent", bytes(totals.bytes)),
        row(
            "hit rate",
            percent(totals.hits, totals.hits + totals.misses),
        ),
        row("statuses", statuses.join(", ")),
    ];

    if let Some(Latency { median_ms, p95_ms }) = traffic.origin_latency {
        let latency = format!("{median_ms} ms in the median, 95% within {p95_ms} ms");
        rows.push(row("origin latency", latency));
    }
    for (url, observers) in &traffic.origins {
        if !observers.is_empty() {
            let outage = format!("{url}, as seen from {}", observers.join(", "));
            rows.push(row("origin down", outage));
        }
    }
    if traffic.dropped_log_lines > 0 {
        let lines = counted(traffic.dropped_log_lines, "line");
        rows.push(row("access log", format!("lacks {lines}")));
    }
    for error in &traffic.log_errors {
        rows.push(row("access log", error.clone()));
    }
    rows
}

/// Returns the table of the first `limit` reasons for cache misses. The advice for a reason is in a
/// row of its own, below the reason's meaning.
fn miss_reason_rows(traffic: &TrafficResponse, limit: usize) -> Vec<Vec<String>> {
    let mut rows = vec![header_row(&["MISSES", "SHARE", "REASON"])];
    for reason in traffic.reasons.iter().take(limit) {
        rows.push(vec![
            reason.requests.to_string(),
            percent(reason.requests, traffic.totals.misses),
            reason.name.clone(),
            reason.meaning.clone(),
        ]);
        if let Some(advice) = &reason.advice {
            rows.push(vec![
                String::new(),
                String::new(),
                String::new(),
                format!("-> {advice}"),
            ]);
        }
    }
    rows
}

/// Returns the table of a ranking, with each entry's share of `total` requests. A `+` marks a count
/// that is only a lower bound.
fn ranking_rows<'a>(
    title: &str,
    entries: impl Iterator<Item = &'a Ranked>,
    total: u64,
) -> Vec<Vec<String>> {
    let mut rows = vec![header_row(&["REQUESTS", "SHARE", title])];
    for entry in entries {
        let mark = if entry.uncertainty > 0 { "+" } else { "" };
        rows.push(vec![
            format!("{}{mark}", entry.requests),
            percent(entry.requests, total),
            entry.name.clone(),
        ]);
    }
    rows
}

/// Formats `count` as a percentage of `total`, or as a dash if the total is zero.
fn percent(count: u64, total: u64) -> String {
    if total == 0 {
        "-".to_owned()
    } else {
        format!("{:.1}%", 100.0 * count as f64 / total as f64)
    }
}
