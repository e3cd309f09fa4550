//! Finds the blobs and objects whose content no live node keeps, for `ls --lost`, `doctor` and `recover`.

use serde::Deserialize;
use serde_json::{Value, json};

use super::client::{Client, with_query};
use super::error::CommandError;
use super::list::rows;
use super::screen::{Screen, printable};

/// What a search has found so far.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct Lost {
    pub(crate) blobs: Vec<Value>,
    /// The ids of the members that are down, and may come back with a copy.
    pub(crate) absent: Vec<String>,
    /// Where the search continues; `None` at its end.
    pub(crate) next: Option<String>,
}

impl Lost {
    /// Checks the payloads after a cursor, as many as a node checks in one request.
    pub(crate) async fn page(client: &Client, after: Option<String>) -> Result<Self, CommandError> {
        let page: Self = client.json(&with_query("/-/lost", &[("after", after.clone())])).await?;
        if after.is_some() && page.next == after {
            return Err(CommandError::Failed(format!("cannot continue the listing: {} returned the same page twice", client.node)));
        }
        Ok(page)
    }

    /// What to do about lost content.
    pub(crate) fn remedy(&self) -> String {
        match self.absent.as_slice() {
            [] => "no other node is left that could have the content: upload it again, or delete these blobs and objects".into(),
            absent => format!(
                "start the nodes that are down, because they may have the content ({}); if they are gone for good, upload it \
                 again, or delete these blobs and objects",
                printable(&absent.join(", "))
            ),
        }
    }
}

/// Prints everything that is lost: as rows, or as JSON with one page per line. Returns the number of entries.
pub(crate) async fn print(screen: &Screen, client: &Client, as_json: bool) -> Result<usize, CommandError> {
    let (mut after, mut count) = (None, 0);
    loop {
        let page = Lost::page(client, after).await?;
        screen.raw(&if as_json { format!("{}\n", json!({"blobs": page.blobs, "absent": page.absent})) } else { rows(&page.blobs) })?;
        count += page.blobs.len();
        if page.next.is_none() {
            if count > 0 {
                screen.note(&format!("blobs and objects without a copy on any live node: {count}; {}", page.remedy()));
            }
            return Ok(count);
        }
        after = page.next;
    }
}
