//! The `confirm-time` command: ends a node's doubt about the time.

use awc::http::Method;
use clap::Args;
use gossip_cdn_platform::clock::Clock;
use gossip_cdn_schema::status::TimeConfirmation;
use gossip_cdn_schema::time::rfc3339;
use serde_json::json;

use crate::client::with_query;
use crate::error::{CommandError, Tally};
use crate::screen::Screen;
use crate::{Connection, Outcome};

/// Arguments of `confirm-time`.
#[derive(Debug, Args)]
pub struct ConfirmTimeArgs {
    /// Do not ask for confirmation; required if standard input is not a terminal
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Shows this machine's time and, if the user agrees, confirms that time to the node.
pub(crate) async fn confirm(screen: &Screen, arguments: ConfirmTimeArgs) -> Outcome {
    let ConfirmTimeArgs { yes, connection } = arguments;
    let client = connection.owner().await?;
    let clock = Clock::new();
    let shown = clock.now();
    screen.note(&format!(
        "this machine's clock shows {}; once that is confirmed, everything that has expired by \
         then is deleted",
        rfc3339(shown.wall)
    ));
    if !yes && !screen.confirm("Is this the right date and time?") {
        return Err(CommandError::Usage(
            "nothing was changed. If that time is right, run this command again with --yes".into(),
        ));
    }

    // The operator has agreed to the time that was shown, and the wall clock may have been set
    // since. So advance the shown time by the monotonic clock.
    let now = rfc3339(shown.wall_at(clock.now().instant));
    let route = with_query("/-/confirm-time", &[("now", Some(now))]);
    let answer: TimeConfirmation = client.change(Method::POST, &route).await?;

    let text = if answer.was_doubted {
        "the time is confirmed"
    } else {
        "the node had no doubt about the time"
    };
    screen.show(&json!(answer), text)?;
    Ok(Tally::default())
}
