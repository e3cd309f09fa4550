//! The `recover` command: lets the surviving nodes go on after a majority of the voters is lost for
//! good.

use std::time::Duration;

use awc::http::Method;
use clap::Args;
use gossip_cdn_schema::map::Map;
use gossip_cdn_schema::members::{MemberStatus, RecoveryResponse};
use gossip_cdn_schema::status::readiness::{ReadinessProblem, Unreadiness};

use crate::client::{Client, collect, explain};
use crate::error::{CommandError, Tally};
use crate::health::{self, Listing};
use crate::screen::{Screen, printable};
use crate::{Connection, Outcome};

/// How long a node may take to recover. It first fetches the records of every survivor.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(3600);
/// How often to ask whether the new voters answer.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long to wait for a majority of the new voters.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(300);
/// How often to ask whether the nodes still search their disks. They report no more often.
const SEARCH_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long to wait for the end of that search. After that, its files are listed as unavailable.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(300);

/// Arguments of `recover`.
#[derive(Debug, Args)]
pub struct RecoverArgs {
    /// Recover, although the last writes may be lost. Without this flag, the command only shows
    /// what it would do
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Prints what a recovery can cost. With `--yes`, performs it and lists the files that no live
/// node has.
///
/// A recovery starts a new history (replicated log) among the live nodes, after a majority of the
/// voters was lost.
pub(crate) async fn run(screen: &Screen, arguments: RecoverArgs) -> Outcome {
    let RecoverArgs { yes, connection } = arguments;
    let client = connection.owner().await?;
    let mut slow_client = client.clone();
    slow_client.time_limit = RECOVERY_TIMEOUT;
    let answer: RecoveryResponse = slow_client
        .change(Method::POST, &format!("/-/recover?confirm={yes}"))
        .await?;
    screen.note(&describe_risk(&answer));
    if !yes {
        return Err(CommandError::Usage(
            "nothing was changed. Start every node that still has its data, and make sure that \
             the others stay down. If a majority is still missing, run this command again with \
             --yes, at one node only"
                .into(),
        ));
    }

    await_majority(&client).await?;
    screen.note(&format!(
        "recovered: the live nodes use the new history {}, and accept writes again",
        printable(&answer.history.unwrap_or_default())
    ));
    await_searches(screen, &client).await?;
    let lost_files = health::print(screen, &client, Listing::Lost).await?;
    if lost_files == 0 {
        screen.note("every blob and object that the live nodes know has its content");
    }
    Ok(Tally::default())
}

/// Names the absent voters, and says what a recovery without them can cost.
fn describe_risk(answer: &RecoveryResponse) -> String {
    if answer.voters == 0 {
        return "this node belongs to no history. A recovery creates one, with the live nodes as \
                its voters"
            .into();
    }
    let mut absent_lines = String::new();
    for voter in &answer.absent {
        let address = voter.address.as_deref().unwrap_or_default();
        absent_lines += &format!("  {}  {}\n", printable(&voter.id), printable(address));
    }
    format!(
        "a majority of the {} voting nodes does not answer. These voters are absent:\n{}Writes \
         that only they know may be lost, even if they were acknowledged. An absent voter that is \
         only cut off may go on answering requests until it hears of the recovery, and then \
         follows this node. So never recover a node that you have restored only to read old \
         files; use --stale there.",
        answer.voters, absent_lines
    )
}

/// Waits until a majority of the new voters has joined the new history.
async fn await_majority(client: &Client) -> Result<(), CommandError> {
    let deadline = tokio::time::Instant::now() + MAJORITY_TIMEOUT;
    loop {
        match check_majority(client).await {
            Ok(()) => return Ok(()),
            Err(CommandError::Failed(_)) if tokio::time::Instant::now() < deadline => {
                tokio::time::sleep(POLL_INTERVAL).await
            }
            Err(error) => {
                let text = format!(
                    "the node has created a new history, but is not ready yet; see `gossip-cdn \
                     doctor`: {error}"
                );
                return Err(CommandError::Failed(text));
            }
        }
    }
}

/// Waits while some file is unavailable and a live node may yet find it. A node that has lost its
/// data folder recognises the files on its other disks only after the recovery.
async fn await_searches(screen: &Screen, client: &Client) -> Result<(), CommandError> {
    let deadline = tokio::time::Instant::now() + SEARCH_TIMEOUT;
    let mut has_announced = false;
    while tokio::time::Instant::now() < deadline {
        let map: Map = client.json("/-/network").await?;
        let is_searching = map.nodes.iter().any(|node| {
            node.member.state == MemberStatus::Alive && node.report.searching_disks != Some(false)
        });
        if !is_searching {
            break;
        }
        let files = health::ask(screen, client).await?.files;
        if files.is_some_and(|files| files.unavailable == 0) {
            break;
        }
        if !has_announced {
            has_announced = true;
            screen.note("waiting for the nodes to search their disks for files");
        }
        tokio::time::sleep(SEARCH_POLL_INTERVAL).await;
    }
    Ok(())
}

/// Checks that the node can reach a majority of the voters, by asking whether it is ready for
/// strong buckets.
async fn check_majority(client: &Client) -> Result<(), CommandError> {
    let response = client.answer(client.read("/readyz?strong").send()).await?;
    let status = response.status();
    let body = collect(response).await?;
    // A draining or full node is not ready either. It reports these states only after it has
    // reached a majority, so they count as success.
    let takes_no_uploads = client
        .parse::<ReadinessProblem>(&body)
        .is_ok_and(|problem| {
            matches!(problem.state(), Unreadiness::Draining | Unreadiness::NoRoom)
        });
    if status.is_success() || takes_no_uploads {
        Ok(())
    } else {
        Err(CommandError::Failed(explain(status, &body)))
    }
}
