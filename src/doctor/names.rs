//! Has a node check the names and the origins of sites (proposal 0096), and puts its results into
//! sentences.

use std::time::Duration;

use gossip_cdn_client::client::with_query;
use gossip_cdn_client::{Client, Error};
use gossip_cdn_schema::site::checks::{CheckResult, NamesResponse};

/// How long the node may take. It asks the other nodes first, and then has ten seconds.
const TIMEOUT: Duration = Duration::from_secs(20);

/// One result, ready to be printed.
pub struct Line<'a> {
    /// What was checked: `dns`, `https` or `origins`.
    pub check: &'static str,
    /// What the node has found.
    pub result: &'a CheckResult,
    /// The result as a sentence about its name or URL.
    pub sentence: String,
}

impl Line<'_> {
    /// Returns the remedy, followed by its records on lines of their own.
    pub fn remedy(&self) -> Option<String> {
        let mut lines = vec![self.result.remedy.clone()?];
        lines.extend(self.result.records.iter().cloned());
        Some(lines.join("\n"))
    }
}

/// Asks the node to check one site or its preview, or else all sites.
pub async fn ask(
    client: &Client,
    site: Option<&str>,
    preview: Option<&str>,
) -> Result<NamesResponse, Error> {
    let query = [
        ("site", site.map(str::to_owned)),
        ("preview", preview.map(str::to_owned)),
    ];
    let mut client = client.clone();
    client.time_limit = TIMEOUT;
    client.json(&with_query("/-/names", &query)).await
}

/// Lists all results: those of each name, and then those of the origins.
pub fn lines(response: &NamesResponse) -> Vec<Line<'_>> {
    let mut lines = Vec::new();
    for name in &response.names {
        for (check, result) in [("dns", &name.dns), ("https", &name.certificate)] {
            lines.push(Line {
                check,
                result,
                sentence: format!("{} {}", name.name, result.detail),
            });
        }
    }
    for origin in &response.origins {
        lines.push(Line {
            check: "origins",
            result: &origin.response,
            sentence: format!(
                "{} of {}/{} {}",
                origin.url, origin.site, origin.name, origin.response.detail
            ),
        });
    }
    lines
}
