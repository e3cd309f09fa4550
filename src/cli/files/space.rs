//! The `du` command: adds up the files, the earlier versions and the unfinished uploads of each
//! bucket or folder.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use clap::Args;
use gossip_cdn_schema::buckets::ObjectVersionResponse;
use gossip_cdn_schema::placement::PlacementResponse;
use serde::Serialize;
use serde_json::json;

use super::key_ref::KeyRef;
use super::pages::all_buckets;
use super::{Amount, for_each_version};
use crate::client::Client;
use crate::error::{CommandError, Tally};
use crate::screen::{Screen, bytes, printable, table};
use crate::{Connection, Outcome};

/// Arguments of `du`.
#[derive(Debug, Args)]
pub struct DuArgs {
    /// Bucket or folder whose subfolders to measure [default: all buckets, and the blobs outside
    /// them]
    #[arg(value_name = "BUCKET[/FOLDER]")]
    folder: Option<KeyRef>,
    #[command(flatten)]
    connection: Connection,
}

/// The space that one bucket or folder uses.
#[derive(Debug, Clone, Copy, Default, Serialize)]
struct Space {
    current: Amount,
    /// Versions that were overwritten or deleted.
    earlier: Amount,
    /// The bytes of unfinished multipart uploads, which are known only for whole buckets.
    unfinished_bytes: Option<u64>,
}

impl Space {
    fn total_bytes(&self) -> u64 {
        self.current.bytes + self.earlier.bytes + self.unfinished_bytes.unwrap_or(0)
    }
}

/// The space of each bucket or folder, and of all together.
#[derive(Debug, Default, Serialize)]
struct Report {
    entries: BTreeMap<String, Space>,
    total: Space,
    /// The copies that this node has only as cache.
    cached_bytes: Option<u64>,
    /// The bytes that only this node's trash needs.
    trash_bytes: Option<u64>,
}

impl Report {
    /// Applies `change` both to the entry `name` and to the total.
    fn update(&mut self, name: String, change: impl Fn(&mut Space)) {
        change(self.entries.entry(name).or_default());
        change(&mut self.total);
    }

    /// Counts all versions in and below a folder. `entry_of` returns the name of the entry to which
    /// a key is added.
    async fn add_folder(
        &mut self,
        client: &Client,
        folder: &KeyRef,
        entry_of: impl Fn(&str) -> String,
    ) -> Result<(), CommandError> {
        let add_version = |version: ObjectVersionResponse| {
            let is_delete_marker = version.id.is_none();
            if is_delete_marker {
                return;
            }
            let entry = entry_of(&version.key);
            if version.latest {
                self.update(entry, |space| space.current.add(version.size));
            } else {
                self.update(entry, |space| space.earlier.add(version.size));
            }
        };
        for_each_version(client, &folder.bucket, &folder.prefix(), add_version).await
    }

    /// Counts the blobs that are in no bucket.
    async fn add_blobs(&mut self, client: &Client) -> Result<(), CommandError> {
        let mut cursor = None;
        loop {
            let page = client.list(cursor.as_deref()).await?;
            for blob in &page.items {
                let entry = "(outside buckets)".to_owned();
                self.update(entry, |space| space.current.add(blob.size));
            }
            cursor = page.next;
            if cursor.is_none() {
                return Ok(());
            }
        }
    }

    /// Counts all buckets, the blobs outside them, and the node's trash and cache. Skips what the
    /// client may not list, with a note.
    async fn add_all(&mut self, screen: &Screen, client: &Client) -> Result<(), CommandError> {
        for bucket in all_buckets(client).await? {
            let root = KeyRef {
                bucket: bucket.name,
                key: String::new(),
            };
            let entry = root.to_string();
            if let Err(error) = self.add_folder(client, &root, |_| entry.clone()).await {
                skip_if_denied(screen, &entry, error)?;
            }
            if let Some(usage) = bucket.usage {
                self.update(entry, |space| {
                    *space.unfinished_bytes.get_or_insert(0) += usage.unfinished_bytes
                });
            }
        }

        if let Err(error) = self.add_blobs(client).await {
            skip_if_denied(screen, "what is outside buckets", error)?;
        }
        match client.json::<PlacementResponse>("/-/placement").await {
            Ok(placement) => {
                self.cached_bytes = Some(placement.cached_bytes);
                self.trash_bytes = Some(placement.trash_bytes);
            }
            Err(error) => skip_if_denied(screen, "the trash and the cache", error)?,
        }
        Ok(())
    }

    /// Formats the report as a table, with the largest entry first and the total last.
    fn as_text(&self) -> String {
        let mut entries: Vec<(&str, &Space)> = self
            .entries
            .iter()
            .map(|(name, space)| (name.as_str(), space))
            .collect();
        entries.sort_by_key(|(_, space)| Reverse(space.total_bytes()));
        entries.push(("(total)", &self.total));

        let heading = ["FILES", "SIZE", "VERSIONS", "UPLOADS", "NAME"];
        let mut rows = vec![heading.map(String::from).to_vec()];
        for (name, space) in entries {
            rows.push(vec![
                space.current.files.to_string(),
                bytes(space.current.bytes),
                bytes(space.earlier.bytes),
                space.unfinished_bytes.map_or_else(|| "-".into(), bytes),
                name.into(),
            ]);
        }

        let mut text = table(&rows);
        if let Some(trash) = self.trash_bytes
            && trash > 0
        {
            text += &format!(
                "This node also keeps {} in its trash, while it has room.\n",
                bytes(trash)
            );
        }
        if let Some(cached) = self.cached_bytes
            && cached > 0
        {
            text += &format!(
                "This node also caches {} of files, while it has room.",
                bytes(cached)
            );
        }
        text
    }
}

/// Notes that `subject` is not counted if `error` says that access was denied. Returns any other
/// error.
fn skip_if_denied(screen: &Screen, subject: &str, error: CommandError) -> Result<(), CommandError> {
    if !matches!(error, CommandError::Denied(_)) {
        return Err(error);
    }
    screen.note(&printable(&format!(
        "not counted, because this key may not list it: {subject}"
    )));
    Ok(())
}

/// Returns the name of the entry for a key below `folder`: the path of the direct subfolder that
/// contains the key.
fn subfolder_entry(folder: &KeyRef, key: &str) -> String {
    let prefix = folder.prefix();
    let relative_path = key.strip_prefix(&prefix).unwrap_or_default();
    match relative_path.split_once('/') {
        Some((subfolder, _)) => format!("{}/{prefix}{subfolder}/", folder.bucket),
        None => "(in no subfolder)".to_owned(),
    }
}

/// Runs `du`, for the subfolders of one folder or for everything that the client may list.
pub(crate) async fn run(screen: &Screen, arguments: DuArgs) -> Outcome {
    let client = arguments.connection.client().await?;
    let mut report = Report::default();
    if let Some(folder) = &arguments.folder {
        let entry_of = |key: &str| subfolder_entry(folder, key);
        report.add_folder(&client, folder, entry_of).await?;
        if report.entries.is_empty() && !folder.key.is_empty() {
            return Err(CommandError::NotFound(printable(&format!(
                "there is no folder {folder}"
            ))));
        }
    } else {
        report.add_all(screen, &client).await?;
    }
    screen.show(&json!(report), &report.as_text())?;
    Ok(Tally::default())
}
