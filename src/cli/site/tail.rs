//! The `tail` command: follows the requests of all nodes.

use std::time::Duration;

use clap::Args;
use gossip_cdn_schema::keys::escaped;
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::site::requests::{RequestLine, TailResponse};
use serde_json::json;

use crate::client::with_query;
use crate::screen::{Screen, bytes, printable};
use crate::{Connection, Outcome};

/// How often to ask the node for new requests.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Arguments of `tail`.
#[derive(Debug, Args)]
pub struct TailArgs {
    /// Name of a site or a bucket
    name: String,
    /// Follow the requests for the bucket, even if it has a site
    #[arg(long)]
    bucket: bool,
    /// Only this status, such as 404, or this class, such as 5xx
    #[arg(long)]
    status: Option<String>,
    /// Only this method
    #[arg(long)]
    method: Option<String>,
    /// Only the paths that begin with this
    #[arg(long, value_name = "PREFIX")]
    path: Option<String>,
    /// Only this result of the cache, such as hit or miss, or this reason for a miss, such as
    /// set-cookie
    #[arg(long, value_name = "RESULT")]
    cache: Option<String>,
    /// Only this client, or this range of clients
    #[arg(long, value_name = "ADDRESS[/BITS]")]
    client: Option<String>,
    #[command(flatten)]
    connection: Connection,
}

/// Runs `site tail`: polls the node for the requests that match the filters, and prints them until
/// the user interrupts the command.
pub(crate) async fn run(screen: &Screen, arguments: TailArgs) -> Outcome {
    let name = &arguments.name;
    let path = format!("/-/tail/{}", escaped(name));
    let filters = [
        ("bucket", Some(arguments.bucket.to_string())),
        ("status", arguments.status),
        ("method", arguments.method),
        ("path", arguments.path),
        ("cache", arguments.cache),
        ("client", arguments.client),
    ];
    let client = arguments.connection.admin().await?;

    let mut cursor = None;
    let mut previous_missing = None;
    loop {
        let mut query = filters.to_vec();
        query.push(("after", cursor));
        let tail: TailResponse = client.json(&with_query(&path, &query)).await?;

        // Say which nodes are followed: at the start, and whenever that changes.
        if previous_missing.as_ref() != Some(&tail.missing) {
            let mut note = format!("following {name} at all nodes");
            if !tail.missing.is_empty() {
                note += &format!(" but {}", tail.missing.join(", "));
            }
            screen.note(&printable(&note));
        }
        if tail.skipped > 0 {
            screen.note(&format!(
                "skipped {}, which came too fast; use a filter, or an access log",
                counted(tail.skipped, "request")
            ));
        }
        for request in tail.requests {
            screen.show(&json!(request), &printable(&format_request(request)))?;
        }

        cursor = Some(tail.next);
        previous_missing = Some(tail.missing);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Formats a request as one line of text.
fn format_request(request: RequestLine) -> String {
    let RequestLine {
        time,
        node,
        client,
        status,
        method,
        host,
        path,
        ..
    } = request;
    let size = bytes(request.bytes);
    let millis = request.micros as f64 / 1000.0;
    let mut cache_result = request.cache.unwrap_or_default();
    if let Some(reason) = request.reason {
        cache_result += &format!(" ({reason})");
    }
    format!(
        "{time}  {node}  {client}  {status}  {method} {host}{path}  {size}  {millis:.1} ms  \
         {cache_result}"
    )
}
