//! The check of the name servers. The node makes the queries.

use std::time::Duration;

use gossip_cdn_schema::site::dns::{DelegationResponse, DnsProblem};

use super::Finding;
use crate::client::Client;

/// How long the node may take. It may wait for several servers, one after the other.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Empty if the network has no domain.
pub(super) async fn check(client: &Client) -> Vec<Finding> {
    let mut client = client.clone();
    client.time_limit = TIMEOUT;
    let DelegationResponse { domains, problems } = match client.json("/-/dns/delegation").await {
        Ok(checked) => checked,
        Err(error) => return vec![Finding::unknown("dns", error.to_string())],
    };
    if problems.is_empty() && !domains.is_empty() {
        return vec![Finding::fine(
            "dns",
            format!(
                "the nodes are the name servers of {}, and all sites lead there",
                domains.join(", ")
            ),
        )];
    }
    let warning =
        |DnsProblem {
             detail,
             remedy,
             records,
         }| Finding::warning("dns", detail, [vec![remedy], records].concat().join("\n"));
    problems.into_iter().map(warning).collect()
}
