//! The checks of what visitors need: name servers, host names, certificates and origins. The node
//! makes the queries and the calls.

use gossip_cdn_client::Client;
use gossip_cdn_client::Error;
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::site::checks::{CheckState, NamesResponse};
use gossip_cdn_schema::status::StatusResponse;

use super::{Finding, Verdict, dns, origins};
use crate::names;

/// Checks the name servers, and the host names, certificates and origins of all sites. Without the
/// admin right, there are no findings about single names and origins.
pub(super) async fn check(client: &Client, status: &StatusResponse) -> Vec<Finding> {
    let name_server_findings = dns::check(client).await;
    // Without a site and a preview, the node checks all sites.
    let site_findings = match names::ask(client, None, None).await {
        Ok(response) => findings_in(&response, &name_server_findings),
        Err(Error::Denied(_)) => Vec::new(),
        Err(error) => vec![Finding::unknown("sites", error.to_string())],
    };
    let has_finding = |check: &str| site_findings.iter().any(|finding| finding.check == check);

    let mut findings = Vec::new();
    if let Some(finding) = origins::check(&status.cache) {
        // The cache knows only what visitors have met. Do not call the origins fine if the node's
        // own request has just found a problem.
        let is_contradicted = finding.verdict == Verdict::Fine && has_finding("origins");
        if !is_contradicted {
            findings.push(finding);
        }
    }
    // The status says only that some certificate is lacking. Report that only if no finding about a
    // site says which one.
    if status.lacks_certificate && !has_finding("https") {
        findings.push(Finding::warning(
            "https",
            "a certificate is missing or has expired, so HTTPS fails under its name",
            "if you use --tls-cert, renew that file. Otherwise run `gossip-cdn doctor` with an \
             admin's key, which gets the name and the cause",
        ));
    }
    findings.extend(name_server_findings);
    findings.extend(site_findings);
    findings
}

/// Returns a finding for each problem in `response`, or a single one if all is well. Skips a
/// problem if the remedy of an `earlier` finding already lists one of the DNS records that it
/// needs.
fn findings_in(response: &NamesResponse, earlier: &[Finding]) -> Vec<Finding> {
    // A remedy has each DNS record on a line of its own.
    let advised_lines: Vec<&str> = earlier
        .iter()
        .filter_map(|finding| finding.remedy.as_deref())
        .flat_map(str::lines)
        .collect();
    let is_advised = |record: &String| advised_lines.contains(&record.as_str());

    let mut findings = Vec::new();
    let mut has_problem = false;
    for line in names::lines(response) {
        let verdict = match line.result.state {
            CheckState::Fine | CheckState::Off => continue,
            CheckState::Unknown => Verdict::Unknown,
            CheckState::Pending | CheckState::Warning => Verdict::Warning,
        };
        has_problem = true;
        let is_duplicate = line.result.records.iter().any(is_advised);
        if !is_duplicate {
            findings.push(Finding {
                check: line.check,
                verdict,
                remedy: line.remedy(),
                detail: line.sentence,
            });
        }
    }

    if !has_problem && !response.names.is_empty() {
        let detail = format!(
            "no problem with {} and {}",
            counted(response.names.len(), "host name"),
            counted(response.origins.len(), "origin server")
        );
        findings.push(Finding::fine("sites", detail));
    }
    findings
}
