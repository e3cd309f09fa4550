//! Asks whether the network's data is safe, and lists the files that are not, for `doctor`, `ls`,
//! `forget`, `recover` and `trash restore --lost`.

pub(crate) mod recover;
pub(crate) mod returned;
pub(crate) mod scrub;
pub(crate) mod time;

use std::collections::BTreeSet;

use gossip_cdn_doctor::copies::{
    BRIEF_WAIT, MAX_WAIT, REPLACE_LOST, count_copies, has_unreadable_files,
};
pub(crate) use gossip_cdn_doctor::copies::{MAKE_ROOM, describe_stall};
use gossip_cdn_schema::health::{AtRiskPage, HealthResponse, Storage};
use serde_json::json;
use tokio::time::Instant;

use super::client::{Client, with_query};
use super::error::CommandError;
use super::screen::blobs::rows;
use super::screen::{Screen, printable};

/// Returns how the network stores its files, or `None` if the node cannot tell within
/// [`BRIEF_WAIT`].
pub(crate) async fn storage_if_quick(client: &Client) -> Option<Storage> {
    let deadline = Instant::now() + BRIEF_WAIT;
    while Instant::now() < deadline {
        // This loop needs no pause, because a node that is still counting waits a moment before it
        // answers.
        let health: HealthResponse = client.json("/-/health").await.ok()?;
        if !health.counting {
            return health.storage;
        }
    }
    None
}

/// Which files to list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Listing {
    /// The files without a copy on any node that answers.
    Lost,
    /// The lost files, and the files with too few copies.
    AtRisk,
}

/// A listing of files that lack copies, which is fetched page by page.
pub(crate) struct FilePages<'a> {
    client: &'a Client,
    listing: Listing,
    after: Option<String>,
    has_ended: bool,
}

impl<'a> FilePages<'a> {
    pub(crate) fn new(client: &'a Client, listing: Listing) -> Self {
        Self {
            client,
            listing,
            after: None,
            has_ended: false,
        }
    }

    /// Fetches the next page. Returns `None` after the last page.
    pub(crate) async fn next_page(&mut self) -> Result<Option<AtRiskPage>, CommandError> {
        if self.has_ended {
            return Ok(None);
        }
        let only_lost = self.listing == Listing::Lost;
        let query = [
            ("lost", only_lost.then(|| "true".to_owned())),
            ("after", self.after.clone()),
        ];
        let route = with_query("/-/health/files", &query);
        let page: AtRiskPage = self.client.json(&route).await?;

        if page.next.is_some() && page.next == self.after {
            return Err(CommandError::Failed(format!(
                "cannot continue the listing: {} returned the same page twice",
                self.client.node
            )));
        }
        self.after = page.next.clone();
        self.has_ended = page.next.is_none();
        Ok(Some(page))
    }
}

/// Asks the node to count the copies of all files, and says so if that takes long.
pub(crate) async fn ask(screen: &Screen, client: &Client) -> Result<HealthResponse, CommandError> {
    count_copies(client, MAX_WAIT, &|note| screen.note(note)).await
}

/// Returns the ids of the files that have no intact copy. Skips the listing if the node's last
/// count has found no such files.
pub(crate) async fn unreadable_files(client: &Client) -> Result<BTreeSet<String>, CommandError> {
    let health: HealthResponse = client.json("/-/health").await?;
    let mut ids = BTreeSet::new();
    if has_unreadable_files(&health) {
        let mut pages = FilePages::new(client, Listing::Lost);
        while let Some(page) = pages.next_page().await? {
            ids.extend(page.blobs.into_iter().map(|blob| blob.id));
        }
    }
    Ok(ids)
}

/// Prints the files of a listing and advice about them, and returns their number. JSON output has
/// one page on each line.
pub(crate) async fn print(
    screen: &Screen,
    client: &Client,
    listing: Listing,
) -> Result<usize, CommandError> {
    let mut pages = FilePages::new(client, listing);
    let mut count = 0;
    let mut absent = Vec::new();
    let mut recoverable = false;
    while let Some(page) = pages.next_page().await? {
        screen.show(
            &json!({"blobs": page.blobs, "absent": page.absent}),
            &rows(&page.blobs, count == 0),
        )?;
        count += page.blobs.len();
        absent = page.absent;
        recoverable |= page.recoverable;
    }

    if count > 0 {
        let absent_members = printable(&absent.join(", "));
        screen.note(&advice(listing, count, &absent_members, recoverable));
    }
    Ok(count)
}

/// Returns advice about the `count` listed files. `absent` names the members that are down, and
/// `recoverable` says whether some file without a copy may still come back.
fn advice(listing: Listing, count: usize, absent: &str, recoverable: bool) -> String {
    let (condition, remedy) = match listing {
        Listing::Lost => ("without a copy on any live node", REPLACE_LOST),
        Listing::AtRisk => (
            "with too few copies",
            "nodes with free space rebuild the copies of every file that still has one",
        ),
    };
    if absent.is_empty() && recoverable {
        return format!(
            "files {condition}: {count}; but they are not known to be lost: a node did not \
             answer or still searches its disks, a disk is offline or fails reads, or damaged \
             copies await their repair. `gossip-cdn doctor` names the cause"
        );
    }
    if absent.is_empty() {
        return format!(
            "files {condition}: {count}; no other node is left that could have a copy, so {remedy}"
        );
    }
    format!(
        "files {condition}: {count}; start the nodes that are down, because they may have copies \
         ({absent}). If they are gone for good, run `gossip-cdn member forget ID`, and then \
         `gossip-cdn ls --lost`. Delete no file that is only unavailable"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deleting_is_advised_at_once_only_if_every_member_has_answered() {
        let begins = |absent, recoverable, advised| {
            advice(Listing::Lost, 1, absent, recoverable)
                .split("; ")
                .nth(1)
                .unwrap()
                .starts_with(advised)
        };
        assert!(begins("", false, "no other node is left"));
        assert!(begins("", true, "but they are not known to be lost"));
        assert!(begins("a", true, "start the nodes that are down"));
    }
}
