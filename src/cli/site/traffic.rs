//! The `traffic` command: the statistics of all nodes.

use clap::Args;
use gossip_cdn_schema::keys::escaped;
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::site::traffic::{Counts, Latency, Ranked, ReasonResponse, TrafficResponse};

use crate::client::with_query;
use crate::error::Tally;
use crate::screen::{Screen, Verbatim, bytes, printable, table};
use crate::{Connection, Outcome};

/// The lists of a response, with their headings.
const LISTS: [(&str, &str); 5] = [
    ("subjects", "SITE OR BUCKET"),
    ("paths", "PATH"),
    ("missed_paths", "MISSED PATH"),
    ("referrers", "REFERRER"),
    ("networks", "NETWORK"),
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
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u8).range(1..=100), conflicts_with = "json")]
    top: u8,
    #[command(flatten)]
    connection: Connection,
}

pub(crate) async fn run(
    screen: &Screen,
    TrafficArgs {
        name,
        since,
        bucket,
        top,
        connection,
    }: TrafficArgs,
) -> Outcome {
    let path = name.map_or_else(
        || "/-/traffic".to_owned(),
        |name| format!("/-/traffic/{}", escaped(&name)),
    );
    let path = with_query(
        &path,
        &[("since", Some(since)), ("bucket", Some(bucket.to_string()))],
    );
    let traffic: Verbatim<TrafficResponse> = connection.admin().await?.json(&path).await?;
    screen.show(&traffic.json, &describe(&traffic.read, top.into()))?;
    if !traffic.read.missing.is_empty() {
        screen.note(&printable(&format!(
            "these nodes are not counted, because they are down or keep no statistics: {}",
            traffic.read.missing.join(", ")
        )));
    }
    Ok(Tally::default())
}

fn describe(traffic: &TrafficResponse, top: usize) -> String {
    let totals = &traffic.totals;
    let mut sections = vec![overview(traffic), reasons(traffic, top)];
    for (name, heading) in LISTS {
        let whole = if name == "missed_paths" {
            totals.misses
        } else {
            totals.requests
        };
        sections.extend(
            traffic
                .top
                .get(name)
                .map(|entries| list(heading, entries.iter().take(top), whole)),
        );
    }
    sections.push(list("NODE", traffic.nodes.iter(), totals.requests));
    Vec::from_iter(
        sections
            .iter()
            .filter(|rows| rows.len() > 1)
            .map(|rows| table(rows)),
    )
    .join("\n")
}

fn overview(traffic: &TrafficResponse) -> Vec<Vec<String>> {
    let TrafficResponse {
        subject,
        from,
        nodes,
        missing,
        totals:
            Counts {
                requests,
                hits,
                misses,
                ..
            },
        ..
    } = traffic;
    let statuses = Vec::from_iter(
        traffic
            .statuses
            .iter()
            .map(|(status, requests)| format!("{status} ({requests})")),
    );
    let mut rows = vec![
        (
            "traffic",
            format!(
                "{subject}, since {from:.16}Z, at {} of {}",
                nodes.len(),
                counted(nodes.len() + missing.len(), "node")
            ),
        ),
        ("requests", requests.to_string()),
        ("sent", bytes(traffic.totals.bytes)),
        ("hit rate", percent(*hits, hits + misses)),
        ("statuses", statuses.join(", ")),
    ];
    if let Some(Latency { median_ms, p95_ms }) = traffic.origin_latency {
        rows.push((
            "origin latency",
            format!("{median_ms} ms in the median, 95% within {p95_ms} ms"),
        ));
    }
    for (url, nodes) in traffic
        .origins
        .iter()
        .filter(|(_, nodes)| !nodes.is_empty())
    {
        rows.push((
            "origin down",
            format!("{url}, as seen from {}", nodes.join(", ")),
        ));
    }
    if traffic.dropped_log_lines > 0 {
        rows.push((
            "access log",
            format!("lacks {}", counted(traffic.dropped_log_lines, "line")),
        ));
    }
    rows.extend(
        traffic
            .log_errors
            .iter()
            .map(|error| ("access log", error.clone())),
    );
    rows.into_iter()
        .map(|(name, value)| vec![name.to_owned(), value])
        .collect()
}

fn reasons(traffic: &TrafficResponse, top: usize) -> Vec<Vec<String>> {
    let mut rows = vec![["MISSES", "SHARE", "REASON"].map(String::from).to_vec()];
    for ReasonResponse {
        name,
        requests,
        meaning,
        advice,
    } in traffic.reasons.iter().take(top)
    {
        rows.push(vec![
            requests.to_string(),
            percent(*requests, traffic.totals.misses),
            name.clone(),
            meaning.clone(),
        ]);
        rows.extend(advice.as_ref().map(|advice| {
            vec![
                String::new(),
                String::new(),
                String::new(),
                format!("-> {advice}"),
            ]
        }));
    }
    rows
}

fn list<'a>(
    heading: &str,
    entries: impl Iterator<Item = &'a Ranked>,
    whole: u64,
) -> Vec<Vec<String>> {
    let mut rows = vec![["REQUESTS", "SHARE", heading].map(String::from).to_vec()];
    for Ranked {
        name,
        requests,
        uncertainty,
    } in entries
    {
        rows.push(vec![
            format!("{requests}{}", if *uncertainty > 0 { "+" } else { "" }),
            percent(*requests, whole),
            name.clone(),
        ]);
    }
    rows
}

fn percent(part: u64, whole: u64) -> String {
    if whole == 0 {
        "-".to_owned()
    } else {
        format!("{:.1}%", 100.0 * part as f64 / whole as f64)
    }
}
