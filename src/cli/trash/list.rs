//! The `trash ls` command.

use clap::Args;
use gossip_cdn_model::trash::TrashPath;
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::trash::{TrashPage, TrashedFile};

use super::note_absent_nodes;
use super::selection::{TrashSelection, as_operand, describe, parse_since};
use crate::client::{Client, with_query};
use crate::error::{CommandError, Tally};
use crate::files::Amount;
use crate::screen::{Screen, Verbatim, bytes, printable, table};
use crate::{Connection, Outcome};

/// Arguments of `trash ls`.
#[derive(Debug, Args)]
pub struct TrashLsArgs {
    #[command(flatten)]
    selection: TrashSelection,
    /// Only what was removed within this duration, such as 10m, or since this time, such as
    /// "2027-01-31 18:00" in local time
    #[arg(long, value_name = "TIME", value_parser = parse_since)]
    since: Option<String>,
    #[command(flatten)]
    connection: Connection,
}

/// What the listed versions add up to.
#[derive(Default)]
struct TrashTotals {
    amount: Amount,
    incomplete: u64,
    /// The earliest known removal. Times in RFC 3339 and UTC can be compared as texts.
    earliest: Option<String>,
}

impl TrashTotals {
    /// Counts one listed version.
    fn add(&mut self, file: &TrashedFile) {
        self.amount.add(file.size);
        if !file.complete {
            self.incomplete += 1;
        }
        if let Some(removed) = &file.removed
            && self
                .earliest
                .as_ref()
                .is_none_or(|earliest| removed < earliest)
        {
            self.earliest = Some(removed.clone());
        }
    }
}

/// Prints a row for each version, and then a summary. JSON output has one page on each line.
pub(super) async fn run(screen: &Screen, arguments: TrashLsArgs) -> Outcome {
    let path = arguments.selection.or_everything();
    let client = arguments.connection.admin().await?;
    let mut totals = TrashTotals::default();
    let mut after = None;
    loop {
        let query = [
            ("path", Some(path.to_string())),
            ("since", arguments.since.clone()),
            ("after", after),
        ];
        let page: Verbatim<TrashPage> = client.json(&with_query("/-/trash", &query)).await?;
        let mut rows = Vec::new();
        for file in &page.read.files {
            totals.add(file);
            rows.push(row(file));
        }
        screen.show(&page.json, &table(&rows))?;
        note_absent_nodes(screen, &page.read.missing);
        after = page.read.next;
        if after.is_none() {
            break;
        }
    }

    let mut summary = format!("{} has {}", describe(&path), totals.amount);
    if arguments.since.is_some() {
        summary += " from that period";
    } else if let Some(earliest) = totals.earliest {
        summary += &format!(", and reaches back to {earliest}");
    }
    screen.note(&printable(&summary));
    if totals.incomplete > 0 {
        screen.note(&format!(
            "incomplete: the live nodes lack bytes of {}. Start the nodes that are down, or use a \
             backup",
            counted(totals.incomplete, "file")
        ));
    }
    Ok(Tally::default())
}

/// Returns whether the trash lists any file in `path`.
pub(super) async fn has_files(client: &Client, path: &TrashPath) -> Result<bool, CommandError> {
    let mut after = None;
    loop {
        let query = [("path", Some(path.to_string())), ("after", after)];
        let page: TrashPage = client.json(&with_query("/-/trash", &query)).await?;
        if !page.files.is_empty() {
            return Ok(true);
        }
        // A page may be empty although others follow.
        if page.next.is_none() {
            return Ok(false);
        }
        after = page.next;
    }
}

/// Returns the time of removal, the size, the id, the state and the name of a version.
fn row(file: &TrashedFile) -> Vec<String> {
    let state = if !file.complete {
        "incomplete"
    } else if file.replaced {
        "replaced"
    } else {
        "deleted"
    };
    let mut name = as_operand(&file.path).to_owned();
    if let Some(file_name) = &file.file_name {
        name += &format!(" {file_name}");
    }
    let removed = file.removed.as_deref().unwrap_or("unknown");
    vec![
        removed.to_owned(),
        bytes(file.size),
        file.id.clone(),
        state.to_owned(),
        name,
    ]
}
