//! Finds the lost files that `trash restore --lost` leaves behind. The restore itself reports only
//! the files that have a version in the trash.

use std::collections::BTreeSet;

use gossip_cdn_model::trash::TrashPath;

use super::selection::as_operand;
use crate::client::Client;
use crate::error::CommandError;
use crate::health::{FilePages, Listing};
use crate::screen::printable;

/// Returns an error for each file in `selected` that has no copy on a live node, unless its path is
/// among those that the restore has `reported`.
pub(super) async fn left_behind(
    client: &Client,
    selected: &TrashPath,
    reported: &BTreeSet<String>,
) -> Result<Vec<CommandError>, CommandError> {
    let mut errors = Vec::new();
    let mut pages = FilePages::new(client, Listing::Lost);
    while let Some(page) = pages.next_page().await? {
        // A file is certainly lost only if no absent node and no recovery can bring it back.
        let is_certainly_lost = page.absent.is_empty() && !page.recoverable;
        let error = if is_certainly_lost {
            CommandError::NotFound(
                "no complete older version was found; upload the file again, or use a backup"
                    .into(),
            )
        } else {
            CommandError::Conflict(
                "it cannot be read, but is not known to be lost; `gossip-cdn ls --lost` says why"
                    .into(),
            )
        };
        for file in &page.blobs {
            // Write the path as the restore reports it, so that the two can be compared.
            let path = match (&file.bucket, &file.key) {
                (Some(bucket), Some(key)) => format!("{bucket}/{key}"),
                _ => format!("{}/{}", TrashPath::Blobs, file.id),
            };
            let is_selected = path.parse().is_ok_and(|path| selected.includes(&path));
            if is_selected && !reported.contains(&path) {
                errors.push(error.clone().about(&printable(as_operand(&path))));
            }
        }
    }
    Ok(errors)
}
