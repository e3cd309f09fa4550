//! The `salvage` command: replaces lost files with older versions whose content some node still has.

use std::time::Duration;

use awc::http::Method;
use clap::Args;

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
    /// Ids or links of lost files, as shown by `gossip-cdn ls --lost` [default: all lost files]
    #[arg(value_name = "ID|LINK")]
    files: Vec<BlobName>,
    /// Replace the files. Without this flag, the command only lists the older versions
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connection: Connection,
}

/// One run of the command.
struct Salvage<'a> {
    screen: &'a Screen,
    client: Client,
    is_confirmed: bool,
    /// How many files have an older version.
    found: usize,
    tally: Tally,
}

impl Salvage<'_> {
    /// Prints the older version of a file, or the reason why there is none. Fails only if the next file would fail too.
    async fn file(&mut self, id: &str, name: &str) -> Result<(), CommandError> {
        match self.client.change(Method::POST, &format!("/-/salvage/{id}?confirm={}", self.is_confirmed)).await {
            Ok(older) => {
                self.found += 1;
                self.screen.raw(&rows([&older]))?;
            }
            Err(error @ (CommandError::Unreachable(_) | CommandError::Denied(_))) => return Err(error),
            Err(error) => {
                self.screen.note(&format!("{}: {error}", [id, name].join(" ").trim_end()));
                self.tally.add(error);
            }
        }
        Ok(())
    }
}

pub(crate) async fn run(screen: &Screen, SalvageArgs { files, yes, connection }: SalvageArgs) -> Outcome {
    let client = connection.admin().await?;
    let mut salvage = Salvage { screen, client: client.clone(), is_confirmed: yes, found: 0, tally: Tally::default() };
    salvage.client.time_limit = COPYING;
    for name in &files {
        salvage.file(&client.resolve(name).await?.id.to_string(), "").await?;
    }
    if files.is_empty() {
        let mut pages = FilePages::new(&client, Listing::Lost);
        while let Some(page) = pages.next_page().await? {
            for file in &page.blobs {
                salvage.file(&printable(&file.id), &printable(&name_of(&file.file_name, &file.bucket, &file.key))).await?;
            }
        }
    }
    if !yes && salvage.found > 0 {
        return Err(CommandError::Usage(
            "nothing was changed. To replace the lost files with these older versions, run this command again with --yes".into(),
        ));
    }
    screen.note(&format!("lost files that were replaced with an older version: {}", salvage.found));
    Ok(salvage.tally)
}
