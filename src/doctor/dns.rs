//! The check of the name servers. The node makes the queries.

use std::time::Duration;

use gossip_cdn_client::Client;
use gossip_cdn_schema::site::dns::DelegationResponse;

use super::Finding;

/// How long the node may take. It may wait for several servers, one after the other.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Checks that the network's domains are delegated to its nodes. Returns no findings if the network
/// has no domain.
pub(super) async fn check(client: &Client) -> Vec<Finding> {
    let mut client = client.clone();
    client.time_limit = TIMEOUT;
    let DelegationResponse { domains, problems } = match client.json("/-/dns/delegation").await {
        Ok(response) => response,
        Err(error) => return vec![Finding::unknown("dns", error.to_string())],
    };
    if problems.is_empty() && !domains.is_empty() {
        let detail = format!(
            "the nodes are the name servers of {}, and all sites lead there",
            domains.join(", ")
        );
        return vec![Finding::fine("dns", detail)];
    }

    let mut findings = Vec::new();
    for problem in problems {
        let mut remedy_lines = vec![problem.remedy];
        remedy_lines.extend(problem.records);
        findings.push(Finding::warning(
            "dns",
            problem.detail,
            remedy_lines.join("\n"),
        ));
    }
    findings
}
