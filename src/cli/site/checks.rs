//! Prints whether the names and the origins of sites work. The node makes the checks (proposal
//! 0096).
//!
//! The results go to standard error, and never change the exit code: a site may be created before
//! its DNS records exist.

use std::time::Duration;

use gossip_cdn_schema::site::checks::{CheckResult, CheckState, NamesResponse};

use crate::client::{Client, with_query};
use crate::error::CommandError;
use crate::screen::{Screen, table};

/// How long the node may take. It asks the other nodes first, and then has ten seconds.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Which results a command prints.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Detail {
    Everything,
    /// Only warnings, and certificates that are pending.
    Problems,
}

/// One result, ready to be printed.
pub(crate) struct Line<'a> {
    /// What was checked: `dns`, `https` or `origins`.
    pub(crate) check: &'static str,
    pub(crate) result: &'a CheckResult,
    /// The result as a sentence about its name or URL.
    pub(crate) sentence: String,
}

impl Line<'_> {
    /// Returns the remedy, followed by its records on lines of their own.
    pub(crate) fn remedy(&self) -> Option<String> {
        let mut lines = vec![self.result.remedy.clone()?];
        lines.extend(self.result.records.iter().cloned());
        Some(lines.join("\n"))
    }
}

/// Asks the node to check one site or its preview, or else all sites.
pub(crate) async fn ask(
    client: &Client,
    site: Option<&str>,
    preview: Option<&str>,
) -> Result<NamesResponse, CommandError> {
    let query = [
        ("site", site.map(str::to_owned)),
        ("preview", preview.map(str::to_owned)),
    ];
    let mut client = client.clone();
    client.time_limit = TIMEOUT;
    client.json(&with_query("/-/names", &query)).await
}

/// Checks a site or its preview, and prints the results. Returns `None` if there are none, as for
/// a key that may publish but lacks the admin right.
pub(crate) async fn report(
    screen: &Screen,
    client: &Client,
    site: &str,
    preview: Option<&str>,
    detail: Detail,
) -> Option<NamesResponse> {
    let result = ask(client, Some(site), preview).await;
    print(screen, site, &result, detail);
    result.ok()
}

/// Checks all sites, and prints their problems.
pub(crate) async fn report_all(screen: &Screen, client: &Client) {
    let result = ask(client, None, None).await;
    print(screen, "the sites", &result, Detail::Problems);
}

/// Prints the results for `subject` as a table, or why there are none.
fn print(
    screen: &Screen,
    subject: &str,
    result: &Result<NamesResponse, CommandError>,
    detail: Detail,
) {
    let response = match result {
        Ok(response) => response,
        Err(CommandError::Denied(_)) => return,
        Err(error) => {
            screen.note(&format!("the names of {subject} were not checked: {error}"));
            return;
        }
    };

    let mut rows = Vec::new();
    for line in lines(response) {
        let state = line.result.state;
        let is_problem = matches!(state, CheckState::Warning | CheckState::Pending);
        if is_problem || detail == Detail::Everything {
            let remedy = line.remedy();
            rows.extend(rows_of(
                state.name(),
                line.check,
                &line.sentence,
                remedy.as_deref(),
            ));
        }
    }
    if !rows.is_empty() {
        let text = table(&rows);
        screen.note(&format!("checks of {subject}:\n{}", text.trim_end()));
    }
}

/// Lists all results: those of each name, and then those of the origins.
pub(crate) fn lines(response: &NamesResponse) -> Vec<Line<'_>> {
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

/// Returns the rows of a table for one result. Its remedy follows on further rows, after an arrow.
pub(crate) fn rows_of(
    verdict: &str,
    check: &str,
    detail: &str,
    remedy: Option<&str>,
) -> Vec<Vec<String>> {
    let mut rows = vec![vec![verdict.into(), check.into(), detail.into()]];
    for (index, line) in remedy.unwrap_or_default().lines().enumerate() {
        let marker = if index == 0 { "->" } else { "  " };
        rows.push(vec![
            String::new(),
            String::new(),
            format!("{marker} {line}"),
        ]);
    }
    rows
}
