//! The `returned` command: lists the deleted files that a recovery has brought back.

use awc::http::Method;
use clap::Args;
use gossip_cdn_schema::members::ReturnedObject;
use serde_json::json;

use crate::error::Tally;
use crate::screen::{Screen, printable};
use crate::{Connection, Outcome};

/// Arguments of `returned`.
#[derive(Debug, Args)]
pub struct ReturnedArgs {
    /// Keep these files, and let `doctor` no longer report them
    #[arg(long)]
    keep: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Prints the returned files that the node knows of. With `--keep`, the user accepts these files,
/// so the node then stops reporting them.
pub(crate) async fn run(screen: &Screen, arguments: ReturnedArgs) -> Outcome {
    let client = arguments.connection.admin().await?;
    let mut page: Vec<ReturnedObject> = client.json("/-/returned").await?;
    if page.is_empty() {
        screen.note("this node knows of no deleted file of yours that has returned");
    }
    while let Some(last) = page.last() {
        for object in &page {
            screen.show(&json!(object), &printable(&describe(object)))?;
        }
        let route = format!("/-/returned?after={}", last.id);
        page = client.json(&route).await?;
    }

    if arguments.keep {
        client.perform(Method::DELETE, "/-/returned").await?;
        screen.note("the files stay, and `gossip-cdn doctor` no longer reports them");
    }
    Ok(Tally::default())
}

/// Returns the path of a file, and its version id if it is an earlier version.
fn describe(object: &ReturnedObject) -> String {
    let path = format!("{}/{}", object.bucket, object.key);
    match &object.version {
        Some(version) => format!("{path} (version {version})"),
        None => path,
    }
}
