//! Prints whether the names and the origins of sites work. The node makes the checks (proposal
//! 0096).
//!
//! The results go to standard error, and never change the exit code: a site may be created before
//! its DNS records exist.

use gossip_cdn_doctor::names::{ask, lines};
use gossip_cdn_schema::site::checks::{CheckState, NamesResponse};

use crate::client::Client;
use crate::error::CommandError;
use crate::screen::{Screen, table};

/// Which results a command prints.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Detail {
    Everything,
    /// Only warnings, and certificates that are pending.
    Problems,
}

/// Has the node check the names and the origins of a site or its preview, and prints and returns
/// the results. Returns `None` if the request fails, as it does for a key without the admin right.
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

/// Prints the results for `subject` as a table, or why there are none. Unless `detail` asks for
/// everything, only the problems are printed.
fn print(
    screen: &Screen,
    subject: &str,
    result: &Result<NamesResponse, CommandError>,
    detail: Detail,
) {
    let response = match result {
        Ok(response) => response,
        // The checks need the admin right. A user without it gets no note about them.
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
