//! Asks whether the network's data is safe, and lists the files that are not, for `doctor`, `ls`,
//! `forget`, `recover` and `salvage`.

pub(crate) mod recover;
pub(crate) mod salvage;
pub(crate) mod scrub;
pub(crate) mod time;

use std::collections::BTreeSet;
use std::time::Duration;

use gossip_cdn_schema::health::{AtRiskPage, HealthResponse};
use serde_json::json;
use tokio::time::Instant;

use super::client::{Client, with_query};
use super::error::CommandError;
use super::screen::blobs::rows;
use super::screen::{Screen, printable};

/// How long to wait for a count in silence, and for the end of one that has already found files
/// without a copy.
const BRIEF_WAIT: Duration = Duration::from_secs(10);
/// How long to wait for any count.
const MAX_WAIT: Duration = Duration::from_mins(10);

/// What to do about lost files.
pub(crate) const REPLACE_LOST: &str = "upload the files again, restore a backup as an additional \
                                       node, replace them with older versions by `gossip-cdn data \
                                       salvage`, or delete them with `gossip-cdn rm ID`";

/// Which files to list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Listing {
    /// Those without a copy on any node that answers.
    Lost,
    /// Also those with too few copies.
    AtRisk,
}

/// The pages of a listing.
struct FilePages<'a> {
    client: &'a Client,
    listing: Listing,
    after: Option<String>,
    has_ended: bool,
}

impl<'a> FilePages<'a> {
    fn new(client: &'a Client, listing: Listing) -> Self {
        Self {
            client,
            listing,
            after: None,
            has_ended: false,
        }
    }

    async fn next_page(&mut self) -> Result<Option<AtRiskPage>, CommandError> {
        if self.has_ended {
            return Ok(None);
        }
        let query = [
            (
                "lost",
                (self.listing == Listing::Lost).then(|| "true".to_owned()),
            ),
            ("after", self.after.clone()),
        ];
        let page: AtRiskPage = self
            .client
            .json(&with_query("/-/health/files", &query))
            .await?;
        if page.next.is_some() && page.next == self.after {
            return Err(CommandError::Failed(format!(
                "cannot continue the listing: {} returned the same page twice",
                self.client.node
            )));
        }
        (self.after, self.has_ended) = (page.next.clone(), page.next.is_none());
        Ok(Some(page))
    }
}

/// Asks for a fresh count. If the answer has `counting` set, the count has found files without a
/// copy before its end, or has taken too long.
pub(crate) async fn ask(screen: &Screen, client: &Client) -> Result<HealthResponse, CommandError> {
    let began = Instant::now();
    let mut has_announced = false;
    let mut health: HealthResponse = client.json("/-/health?fresh").await?;
    while health.counting && began.elapsed() < MAX_WAIT {
        if began.elapsed() >= BRIEF_WAIT {
            if health.partial && health.files.is_some_and(|files| files.unreadable() > 0) {
                break;
            }
            if !std::mem::replace(&mut has_announced, true) {
                screen.note("waiting for the node to count the copies of all files");
            }
        }
        // The node delays each answer while it counts.
        health = client.json("/-/health").await?;
    }
    Ok(health)
}

/// The ids of the files that have no intact copy. They are listed only if the node's last count has
/// found any.
pub(crate) async fn unreadable_files(client: &Client) -> Result<BTreeSet<String>, CommandError> {
    let health: HealthResponse = client.json("/-/health").await?;
    let mut ids = BTreeSet::new();
    if health.files.is_some_and(|files| files.unreadable() > 0) {
        let mut pages = FilePages::new(client, Listing::Lost);
        while let Some(page) = pages.next_page().await? {
            ids.extend(page.blobs.into_iter().map(|blob| blob.id));
        }
    }
    Ok(ids)
}

/// Prints the files: as rows, or as JSON with one page per line. Returns their number.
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
            &rows(&page.blobs),
        )?;
        (count, absent, recoverable) = (
            count + page.blobs.len(),
            page.absent,
            recoverable || page.recoverable,
        );
    }
    if count > 0 {
        screen.note(&advice(
            listing,
            count,
            &printable(&absent.join(", ")),
            recoverable,
        ));
    }
    Ok(count)
}

/// What to do about the listed files. `absent` names the members that are down, and `recoverable`
/// says whether some file without a copy may still come back.
fn advice(listing: Listing, count: usize, absent: &str, recoverable: bool) -> String {
    let (lack, otherwise) = match listing {
        Listing::Lost => ("without a copy on any live node", REPLACE_LOST),
        Listing::AtRisk => (
            "with too few copies",
            "nodes with free space rebuild the copies of every file that still has one",
        ),
    };
    if absent.is_empty() && recoverable {
        return format!(
            "files {lack}: {count}; but they are not known to be lost: a node did not answer, a \
             disk is offline or fails reads, or damaged copies await their repair. `gossip-cdn \
             doctor` at each node names the cause"
        );
    }
    if absent.is_empty() {
        return format!(
            "files {lack}: {count}; no other node is left that could have a copy, so {otherwise}"
        );
    }
    format!(
        "files {lack}: {count}; start the nodes that are down, because they may have copies \
         ({absent}). If they are gone for good, run `gossip-cdn member forget ID`, and then this \
         command again"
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
