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

/// The pause between two questions.
const PAUSE: Duration = Duration::from_millis(500);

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

pub(crate) async fn run(screen: &Screen, arguments: TailArgs) -> Outcome {
    let TailArgs {
        name,
        bucket,
        status,
        method,
        path,
        cache,
        client,
        connection,
    } = arguments;
    let filter = [
        ("bucket", Some(bucket.to_string())),
        ("status", status),
        ("method", method),
        ("path", path),
        ("cache", cache),
        ("client", client),
    ];
    let node = connection.admin().await?;
    let mut after = None;
    let mut missing_before = None;
    loop {
        let path = with_query(
            &format!("/-/tail/{}", escaped(&name)),
            &[&filter[..], &[("after", after)]].concat(),
        );
        let TailResponse {
            requests,
            skipped,
            missing,
            next,
        } = node.json(&path).await?;
        if missing_before.as_ref() != Some(&missing) {
            let exception = if missing.is_empty() {
                String::new()
            } else {
                format!(" but {}", missing.join(", "))
            };
            screen.note(&printable(&format!(
                "following {name} at all nodes{exception}"
            )));
        }
        if skipped > 0 {
            screen.note(&format!(
                "skipped {}, which came too fast; use a filter, or an access log",
                counted(skipped, "request")
            ));
        }
        for line in requests {
            screen.show(&json!(line), &printable(&describe(line)))?;
        }
        after = Some(next);
        missing_before = Some(missing);
        tokio::time::sleep(PAUSE).await;
    }
}

fn describe(
    RequestLine {
        time,
        node,
        client,
        method,
        host,
        path,
        status,
        bytes: sent,
        micros,
        cache,
        reason,
        ..
    }: RequestLine,
) -> String {
    let result = cache.unwrap_or_default()
        + &reason
            .map(|reason| format!(" ({reason})"))
            .unwrap_or_default();
    format!(
        "{time}  {node}  {client}  {status}  {method} {host}{path}  {}  {:.1} ms  {result}",
        bytes(sent),
        micros as f64 / 1000.0
    )
}
