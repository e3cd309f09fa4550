//! The `purge` command: removes responses from the HTTP caches of all nodes.

use awc::http::Method;
use clap::Args;
use gossip_cdn_schema::cache::PurgeResponse;
use serde_json::json;

use crate::client::{collect, with_query};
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

pub(crate) async fn run(
    screen: &Screen,
    PurgeArgs {
        urls,
        prefix,
        group,
        connection,
    }: PurgeArgs,
) -> Outcome {
    let client = connection.client().await?;
    let mut tally = Tally::default();
    for url in urls {
        let query = [
            ("url", Some(url.clone())),
            ("prefix", prefix.then(|| "true".to_owned())),
            ("group", group.clone()),
        ];
        let response = client
            .perform(Method::POST, &with_query("/-/purges", &query))
            .await?;
        let PurgeResponse {
            confirmed,
            unconfirmed,
        } = client.parse(&collect(response).await?)?;
        let what = group
            .as_ref()
            .map_or(format!("{url}{}", if prefix { "*" } else { "" }), |group| {
                format!("the group {group} of {url}")
            });
        screen.show(
            &json!({ "url": url, "confirmed": confirmed, "unconfirmed": unconfirmed }),
            &format!(
                "purged {} at {confirmed} of {} nodes",
                printable(&what),
                confirmed + unconfirmed.len()
            ),
        )?;
        if !unconfirmed.is_empty() {
            let nodes = printable(&unconfirmed.join(", "));
            let warning = format!(
                "not confirmed by {nodes}; a node that is cut off serves its copy until it \
                 reaches another node again"
            );
            screen.note(&warning);
            tally.add(CommandError::Undecided(warning));
        }
    }
    Ok(tally)
}
