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
const SALVAGE_TIMEOUT: Duration = Duration::from_hours(6);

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
    /// A client with a time limit that is long enough for the node to copy a file.
    slow_client: Client,
    is_confirmed: bool,
    takes_dropped: bool,
    /// How many files have an older version.
    salvageable_files: usize,
    tally: Tally,
}

impl Salvage<'_> {
    /// Asks the node to salvage one file, and prints the older version or the reason why there is
    /// none. `name` is used only in that message, and may be empty.
    ///
    /// Returns an error only if the next file would fail too.
    async fn salvage_file(&mut self, id: &str, name: &str) -> Result<(), CommandError> {
        let route = format!(
            "/-/salvage/{id}?confirm={}&dropped={}",
            self.is_confirmed, self.takes_dropped
        );
        match self.slow_client.change(Method::POST, &route).await {
            Ok(older_version) => {
                self.salvageable_files += 1;
                self.screen
                    .show(&json!(older_version), &rows([&older_version]))?;
            }
            Err(error @ (CommandError::Unreachable(_) | CommandError::Denied(_))) => {
                return Err(error);
            }
            Err(error) => {
                let label = format!("{id} {name}");
                self.screen.note(&format!("{}: {error}", label.trim_end()));
                self.tally.add(error);
            }
        }
        Ok(())
    }

    /// Salvages every file that the node lists as lost.
    async fn salvage_all_lost(&mut self, client: &Client) -> Result<(), CommandError> {
        let mut pages = FilePages::new(client, Listing::Lost);
        while let Some(page) = pages.next_page().await? {
            for file in &page.blobs {
                let name = name_of(&file.file_name, &file.bucket, &file.key);
                self.salvage_file(&printable(&file.id), &printable(&name))
                    .await?;
            }
        }
        Ok(())
    }

    /// Salvages every object that the node has dropped because the network deleted it while the
    /// node was away. `page` is the first page of their ids.
    async fn salvage_all_dropped(
        &mut self,
        client: &Client,
        mut page: Vec<BlobId>,
    ) -> Result<(), CommandError> {
        while let Some(&last_id) = page.last() {
            for id in page {
                self.salvage_file(&id.to_string(), "").await?;
            }
            page = client.json(&format!("/-/dropped?after={last_id}")).await?;
        }
        Ok(())
    }

    /// Prints how many files were salvaged. Fails if there are files to salvage, but the user has
    /// not confirmed that.
    fn finish(self) -> Outcome {
        if !self.is_confirmed && self.salvageable_files > 0 {
            let action = if self.takes_dropped {
                "upload these objects again"
            } else {
                "replace the lost files with these older versions"
            };
            return Err(CommandError::Usage(format!(
                "nothing was changed. To {action}, run this command again with --yes"
            )));
        }

        let label = if self.takes_dropped {
            "dropped objects that were uploaded again"
        } else {
            "lost files that were replaced with an older version"
        };
        self.screen
            .note(&format!("{label}: {}", self.salvageable_files));
        Ok(self.tally)
    }
}

/// Runs `data salvage` for the named files. A lost file, which has no intact copy, is replaced with
/// an older version. With `--dropped`, uploads objects again that the network deleted while this
/// node was away. If no files are named, salvages all of that kind.
pub(crate) async fn run(screen: &Screen, arguments: SalvageArgs) -> Outcome {
    let SalvageArgs {
        files,
        yes,
        dropped,
        connection,
    } = arguments;
    let client = connection.admin().await?;
    let mut slow_client = client.clone();
    slow_client.time_limit = SALVAGE_TIMEOUT;
    let mut salvage = Salvage {
        screen,
        slow_client,
        is_confirmed: yes,
        takes_dropped: dropped,
        salvageable_files: 0,
        tally: Tally::default(),
    };

    if !files.is_empty() {
        for name in &files {
            let blob = client.resolve(name).await?;
            salvage.salvage_file(&blob.id.to_string(), "").await?;
        }
    } else if dropped {
        let first_page: Vec<BlobId> = client.json("/-/dropped").await?;
        if first_page.is_empty() {
            screen.note(
                "this node keeps no dropped objects; run this command at the node that was away",
            );
            return Ok(Tally::default());
        }
        salvage.salvage_all_dropped(&client, first_page).await?;
    } else {
        salvage.salvage_all_lost(&client).await?;
    }
    salvage.finish()
}
