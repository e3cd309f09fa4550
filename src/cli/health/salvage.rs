//! The `salvage` command: replaces lost files with older versions whose content some node still
//! has.

use std::time::Duration;

use awc::http::Method;
use clap::Args;
use gossip_cdn_model::BlobId;
use serde_json::json;

use super::{FilePages, Listing};
use crate::address::BlobName;
use crate::client::Client;
use crate::error::{CommandError, Tally};
use crate::screen::blobs::{name_of, rows};
use crate::screen::{Screen, printable};
use crate::{Connection, Outcome};

/// How long a node may take for one file, which it first fetches from another node.
const COPYING: Duration = Duration::from_hours(6);

/// Arguments of `salvage`.
#[derive(Debug, Args)]
pub struct SalvageArgs {
    /// Ids or links of lost files, as shown by `gossip-cdn ls --lost`, or ids of dropped objects
    /// [default: all]
    #[arg(value_name = "ID|LINK")]
    files: Vec<BlobName>,
    /// Write the files again. Without this flag, the command only lists them
    #[arg(long)]
    yes: bool,
    /// Instead of lost files, take the objects that this node has dropped because they were deleted
    /// while it was away
    #[arg(long)]
    dropped: bool,
    #[command(flatten)]
    connection: Connection,
}

/// One run of the command.
struct Salvage<'a> {
    screen: &'a Screen,
    client: Client,
    is_confirmed: bool,
    takes_dropped: bool,
    /// How many files have an older version.
    found: usize,
    tally: Tally,
}

impl Salvage<'_> {
    /// Prints the older version of a file, or the reason why there is none. Fails only if the next
    /// file would fail too.
    async fn file(&mut self, id: &str, name: &str) -> Result<(), CommandError> {
        match self
            .client
            .change(
                Method::POST,
                &format!(
                    "/-/salvage/{id}?confirm={}&dropped={}",
                    self.is_confirmed, self.takes_dropped
                ),
            )
            .await
        {
            Ok(older) => {
                self.found += 1;
                self.screen.show(&json!(older), &rows([&older]))?;
            }
            Err(error @ (CommandError::Unreachable(_) | CommandError::Denied(_))) => {
                return Err(error);
            }
            Err(error) => {
                self.screen
                    .note(&format!("{}: {error}", [id, name].join(" ").trim_end()));
                self.tally.add(error);
            }
        }
        Ok(())
    }
}

pub(crate) async fn run(
    screen: &Screen,
    SalvageArgs {
        files,
        yes,
        dropped,
        connection,
    }: SalvageArgs,
) -> Outcome {
    let client = connection.admin().await?;
    let mut salvage = Salvage {
        screen,
        client: client.clone(),
        is_confirmed: yes,
        takes_dropped: dropped,
        found: 0,
        tally: Tally::default(),
    };
    salvage.client.time_limit = COPYING;
    for name in &files {
        salvage
            .file(&client.resolve(name).await?.id.to_string(), "")
            .await?;
    }
    if files.is_empty() && dropped {
        let mut ids: Vec<BlobId> = client.json("/-/dropped").await?;
        if ids.is_empty() {
            screen.note(
                "this node keeps no dropped objects; run this command at the node that was away",
            );
            return Ok(salvage.tally);
        }
        while let Some(&last) = ids.last() {
            for id in ids {
                salvage.file(&id.to_string(), "").await?;
            }
            ids = client.json(&format!("/-/dropped?after={last}")).await?;
        }
    } else if files.is_empty() {
        let mut pages = FilePages::new(&client, Listing::Lost);
        while let Some(page) = pages.next_page().await? {
            for file in &page.blobs {
                salvage
                    .file(
                        &printable(&file.id),
                        &printable(&name_of(&file.file_name, &file.bucket, &file.key)),
                    )
                    .await?;
            }
        }
    }
    let (to_do, done) = match dropped {
        true => (
            "upload these objects again",
            "dropped objects that were uploaded again",
        ),
        false => (
            "replace the lost files with these older versions",
            "lost files that were replaced with an older version",
        ),
    };
    if !yes && salvage.found > 0 {
        return Err(CommandError::Usage(format!(
            "nothing was changed. To {to_do}, run this command again with --yes"
        )));
    }
    screen.note(&format!("{done}: {}", salvage.found));
    Ok(salvage.tally)
}
