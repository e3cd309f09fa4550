//! The `purge` command: removes responses from the HTTP caches of all nodes.

use awc::http::Method;
use clap::Args;
use gossip_cdn_schema::cache::PurgeResponse;
use serde_json::json;

use crate::client::with_query;
use crate::error::{CommandError, Tally};
use crate::screen::{Screen, printable};
use crate::{Connection, Outcome};

/// Arguments of `purge`.
#[derive(Debug, Args)]
pub struct PurgeArgs {
    /// URLs as clients request them, with their queries
    #[arg(required = true, value_name = "URL")]
    urls: Vec<String>,
    /// Purge everything below each URL, which must end in /
    #[arg(long)]
    prefix: bool,
    /// Purge the responses that name this group in Cache-Groups, Surrogate-Key or Cache-Tag; the
    /// URL gives only the host name
    #[arg(long, value_name = "NAME", conflicts_with = "prefix")]
    group: Option<String>,
    #[command(flatten)]
    connection: Connection,
}

/// Runs `site purge`: purges each URL, and prints how many nodes have confirmed that. If some have
/// not, the command exits with "outcome unknown".
pub(crate) async fn run(screen: &Screen, arguments: PurgeArgs) -> Outcome {
    let client = arguments.connection.client().await?;
    let mut tally = Tally::default();
    for url in arguments.urls {
        let query = [
            ("url", Some(url.clone())),
            ("prefix", arguments.prefix.then(|| "true".to_owned())),
            ("group", arguments.group.clone()),
        ];
        let path = with_query("/-/purges", &query);
        let PurgeResponse {
            confirmed,
            unconfirmed,
        } = client.change(Method::POST, &path).await?;

        let scope = match &arguments.group {
            Some(group) => format!("the group {group} of {url}"),
            None if arguments.prefix => format!("{url}*"),
            None => url.clone(),
        };
        let node_count = confirmed + unconfirmed.len();
        screen.show(
            &json!({ "url": url, "confirmed": confirmed, "unconfirmed": unconfirmed }),
            &format!(
                "purged {} at {confirmed} of {node_count} nodes",
                printable(&scope)
            ),
        )?;

        if !unconfirmed.is_empty() {
            let nodes = printable(&unconfirmed.join(", "));
            let warning = format!(
                "not confirmed by {nodes}; a node that is cut off serves its copy until it \
                 reaches another node again"
            );
            screen.error(&warning);
            tally.add(CommandError::Undecided(warning));
        }
    }
    Ok(tally)
}
