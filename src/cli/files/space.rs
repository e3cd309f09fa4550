//! The `du` command: adds up the files, the earlier versions and the unfinished uploads of each
//! bucket or folder.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use clap::Args;
use gossip_cdn_schema::buckets::ObjectVersionResponse;
use gossip_cdn_schema::placement::PlacementResponse;
use serde::Serialize;
use serde_json::json;

use super::{Amount, for_each_version};
use crate::bucket::{self, KeyRef};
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

#[derive(Debug, Clone, Copy, Default, Serialize)]
struct Space {
    current: Amount,
    /// Versions that were overwritten or deleted.
    earlier: Amount,
    /// The bytes of unfinished multipart uploads, which are known only for whole buckets.
    unfinished_bytes: Option<u64>,
}

/// The space of each bucket or folder, and of all together.
#[derive(Debug, Default, Serialize)]
struct Report {
    entries: BTreeMap<String, Space>,
    total: Space,
    /// The copies that this node has only as cache.
    cached_bytes: Option<u64>,
}

impl Report {
    fn count(&mut self, name: String, change: impl Fn(&mut Space)) {
        change(self.entries.entry(name).or_default());
        change(&mut self.total);
    }

    /// Counts all versions in a folder. `name_of` gives the entry for a key.
    async fn add_folder(
        &mut self,
        client: &Client,
        folder: &KeyRef,
        name_of: impl Fn(&str) -> String,
    ) -> Result<(), CommandError> {
        let count = |ObjectVersionResponse {
                         id,
                         key,
                         latest,
                         size,
                         ..
                     }| {
            if id.is_some() {
                self.count(name_of(&key), |space| {
                    if latest {
                        space.current.add(size)
                    } else {
                        space.earlier.add(size)
                    }
                });
            }
        };
        for_each_version(client, &folder.bucket, &folder.prefix(), count).await
    }

    async fn add_blobs(&mut self, client: &Client) -> Result<(), CommandError> {
        let mut after = None;
        loop {
            let page = client.list(after.as_deref()).await?;
            page.items.iter().for_each(|blob| {
                self.count("(outside buckets)".into(), |space| {
                    space.current.add(blob.size)
                })
            });
            after = page.next;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Counts all that the client may list, and names the rest.
    async fn add_all(&mut self, screen: &Screen, client: &Client) -> Result<(), CommandError> {
        let unless_denied = |what: &str, result| match result {
            Err(CommandError::Denied(_)) => {
                screen.note(&printable(&format!(
                    "not counted, because this key may not list it: {what}"
                )));
                Ok(())
            }
            result => result,
        };
        for bucket in bucket::all(client).await? {
            let root = KeyRef {
                bucket: bucket.name,
                key: String::new(),
            };
            unless_denied(
                &root.to_string(),
                self.add_folder(client, &root, |_| root.to_string()).await,
            )?;
            if let Some(usage) = bucket.usage {
                self.count(root.to_string(), |space| {
                    *space.unfinished_bytes.get_or_insert(0) += usage.unfinished_bytes
                });
            }
        }
        unless_denied("what is outside buckets", self.add_blobs(client).await)?;
        let placement = client.json::<PlacementResponse>("/-/placement").await;
        unless_denied(
            "the cache",
            placement.map(|placement| self.cached_bytes = Some(placement.cached_bytes)),
        )
    }

    /// A table with the largest entry first.
    fn as_text(&self) -> String {
        let mut entries = Vec::from_iter(
            self.entries
                .iter()
                .map(|(name, space)| (name.as_str(), space)),
        );
        entries.sort_by_key(|(_, space)| {
            Reverse(space.current.bytes + space.earlier.bytes + space.unfinished_bytes.unwrap_or(0))
        });
        let mut rows = vec![
            ["FILES", "SIZE", "VERSIONS", "UPLOADS", "NAME"]
                .map(String::from)
                .to_vec(),
        ];
        for (
            name,
            Space {
                current,
                earlier,
                unfinished_bytes,
            },
        ) in entries.into_iter().chain([("(total)", &self.total)])
        {
            let uploads = unfinished_bytes.map_or_else(|| "-".into(), bytes);
            rows.push(vec![
                current.files.to_string(),
                bytes(current.bytes),
                bytes(earlier.bytes),
                uploads,
                name.into(),
            ]);
        }
        let cache = self.cached_bytes.filter(|cached| *cached > 0);
        table(&rows)
            + &cache
                .map(|cached| {
                    format!(
                        "This node also caches {} of files, while it has room.",
                        bytes(cached)
                    )
                })
                .unwrap_or_default()
    }
}

pub(crate) async fn run(screen: &Screen, DuArgs { folder, connection }: DuArgs) -> Outcome {
    let client = connection.client().await?;
    let mut report = Report::default();
    if let Some(folder) = folder {
        let prefix = folder.prefix();
        let name_of = |key: &str| match key
            .strip_prefix(&prefix)
            .and_then(|rest| rest.split_once('/'))
        {
            Some((subfolder, _)) => format!("{}/{prefix}{subfolder}/", folder.bucket),
            None => "(in no subfolder)".to_owned(),
        };
        report.add_folder(&client, &folder, name_of).await?;
        if report.entries.is_empty() && !folder.key.is_empty() {
            return Err(CommandError::NotFound(printable(&format!(
                "there is no folder {folder}"
            ))));
        }
    } else {
        report.add_all(screen, &client).await?;
    }
    screen
        .show(&json!(report), &report.as_text())
        .map(|()| Tally::default())
}
