//! Tells the user of `mv` about the stored links that stay with the old names.

use gossip_cdn_schema::access::{LinkResponse, LinksResponse};
use gossip_cdn_schema::keys::{self, is_folder};
use percent_encoding::percent_decode_str;

use super::key_ref::KeyRef;
use crate::client::Client;
use crate::error::CommandError;
use crate::screen::{Screen, printable};
use crate::trash::undo::shell_word;

/// The old and the new path of a file.
pub(super) struct Move<'a> {
    pub(super) from: &'a KeyRef,
    pub(super) to: &'a KeyRef,
}

/// Prints a note for each link to a file in `moves`, or to a folder from which files were moved.
/// `source` is what the user has moved, so links to the folders above it are left out.
pub(super) async fn note(screen: &Screen, client: &Client, source: &KeyRef, moves: &[Move<'_>]) {
    if moves.is_empty() {
        return;
    }
    let links = match client.json::<LinksResponse>("/-/links").await {
        Ok(response) => response.links,
        // This client may not list links, or the node is open and has none.
        Err(CommandError::Denied(_) | CommandError::Conflict(_)) => return,
        Err(_) => {
            screen.note("shared links stay with the old name; see `gossip-cdn share ls`");
            return;
        }
    };

    for link in links {
        let Some((None, bucket, encoded_key)) = keys::split(&link.path) else {
            continue;
        };
        let key = percent_decode_str(encoded_key).decode_utf8_lossy();
        let is_in_source = key == source.key || key.starts_with(&source.prefix());
        if bucket == source.bucket
            && is_in_source
            && let Some(new_path) = moves.iter().find_map(|moved| moved.new_path_of(&key))
        {
            screen.note(&describe(&link, &format!("{bucket}/{key}"), &new_path));
        }
    }
}

impl Move<'_> {
    /// Returns the new `BUCKET/KEY` of `key`, if that is the moved file or one of its folders.
    fn new_path_of(&self, key: &str) -> Option<String> {
        let rest = self.from.key.strip_prefix(key)?;
        if !rest.is_empty() && !is_folder(key) {
            return None;
        }
        let new_key = self.to.key.strip_suffix(rest)?;
        Some(format!("{}/{new_key}", self.to.bucket))
    }
}

/// Returns the note for one link, with the commands that replace it by one with the same rights.
fn describe(link: &LinkResponse, old_path: &str, new_path: &str) -> String {
    let mut arguments = shell_word(new_path);
    let mut uploads = "";
    if let Some(quota) = link.quota {
        uploads = ", and still takes uploads there";
        arguments += &format!(" --upload {quota}B");
        if link.read {
            arguments += " --read";
        }
    }
    if link.password {
        arguments += " --password";
    }
    let id = printable(&link.id);
    format!(
        "the link {id} stays with {}{uploads}. To replace it:\n  gossip-cdn share revoke {id}\n  \
         gossip-cdn share {arguments}",
        printable(old_path)
    )
}
