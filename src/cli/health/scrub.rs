//! The `scrub` command: asks a node to verify all its stored data against the hashes, and waits for
//! the result.

use std::time::Duration;

use awc::http::Method;
use clap::Args;
use gossip_cdn_schema::status::{ScrubResponse, StatusResponse};

use crate::client::Client;
use crate::error::{CommandError, Tally};
use crate::screen::{Screen, bytes, stdout_is_terminal};
use crate::{Connection, Outcome};

/// How often to ask the node for its progress.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Seconds that damaged blocks may take to come from other nodes after the scrub.
const REPLACED_WITHIN: u32 = 60;

/// Arguments of `scrub`.
#[derive(Debug, Args)]
pub struct ScrubArgs {
    #[command(flatten)]
    connection: Connection,
}

/// Starts a scrub, and waits for its end and for repairs. Any damage that remains counts as an
/// error.
pub(crate) async fn run(screen: &Screen, arguments: ScrubArgs) -> Outcome {
    let ScrubArgs { connection } = arguments;
    let client = connection.admin().await?;
    client
        .success(client.write(Method::POST, "/-/scrub").send())
        .await?;
    let mut status = wait_for_scrub(screen, &client).await?;

    if status.damage.missing > 0 {
        screen.note(&format!(
            "waiting up to {REPLACED_WITHIN} s for the repair of damaged blocks"
        ));
    }
    for _ in 0..REPLACED_WITHIN {
        if status.damage.missing == 0 {
            break;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        status = client.json("/-/status").await?;
    }

    let result = serde_json::json!({ "scrub": status.scrub, "damage": status.damage });
    screen.show(&result, &summary(&status.scrub))?;

    let mut tally = Tally::default();
    let missing = status.damage.missing;
    let records = status.scrub.records_bad;
    if missing > 0 {
        let why = format!(
            "damaged blocks that are not repaired yet, also from before this scrub: {missing}; \
             see `gossip-cdn doctor`"
        );
        tally.go_on(screen, Err(CommandError::Failed(why)))?;
    }
    if records > 0 {
        let why =
            format!("{records} metadata records are damaged: restart the node to repair them");
        tally.go_on(screen, Err(CommandError::Failed(why)))?;
    }
    Ok(tally)
}

/// Polls the node until its scrub has ended, and returns the node's status. Shows the progress on a
/// terminal.
async fn wait_for_scrub(screen: &Screen, client: &Client) -> Result<StatusResponse, CommandError> {
    loop {
        let status: StatusResponse = client.json("/-/status").await?;
        if !status.scrub.running {
            return Ok(status);
        }
        if stdout_is_terminal() {
            screen.note(&summary(&status.scrub));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn summary(scrub: &ScrubResponse) -> String {
    format!(
        "checked {} blocks, {}; {} damaged",
        scrub.blocks,
        bytes(scrub.bytes),
        scrub.bad
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_scrub_found_is_said_in_a_line() {
        let said = summary(&ScrubResponse {
            blocks: 3,
            bytes: 2048,
            bad: 1,
            ..Default::default()
        });
        assert!(
            said.starts_with("checked 3 blocks, 2") && said.ends_with("; 1 damaged"),
            "{said}"
        );
    }
}
