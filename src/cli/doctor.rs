//! The `doctor` command: prints the findings of [`gossip_cdn_doctor`].
//!
//! Every fault gives the exit code 1, also a node that does not answer: for `doctor` that is a
//! diagnosis.

use clap::Args;
use gossip_cdn_doctor::{Finding, Observer, Verdict, diagnose};
use serde_json::json;

use super::error::{CommandError, Tally};
use super::screen::{Screen, table};
use super::site::checks::rows_of;
use super::{Connection, Outcome};

/// Arguments of `doctor`.
#[derive(Debug, Args)]
pub struct DoctorArgs {
    #[command(flatten)]
    connection: Connection,
}

/// Runs all checks, and prints their findings. The command fails if any finding is a fault.
pub(crate) async fn run(screen: &Screen, arguments: DoctorArgs) -> Outcome {
    let client = arguments.connection.admin().await?;
    let findings = diagnose(&client, Observer::Command, &|note| screen.note(note)).await;

    let result = json!({ "node": client.node.to_string(), "checks": findings });
    screen.show(&result, &as_text(&findings))?;

    let mut tally = Tally::default();
    if findings
        .iter()
        .any(|finding| finding.verdict == Verdict::Fault)
    {
        // The findings explain the problem, so the error only sets the exit code.
        tally.add(CommandError::Failed(String::new()));
    }
    Ok(tally)
}

/// Formats findings as a table. A remedy follows its finding on further rows, after an arrow.
fn as_text(findings: &[Finding]) -> String {
    let mut rows = Vec::new();
    for finding in findings {
        rows.extend(rows_of(
            finding.verdict.name(),
            finding.check,
            &finding.detail,
            finding.remedy.as_deref(),
        ));
    }
    table(&rows)
}
