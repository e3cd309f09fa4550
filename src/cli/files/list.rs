//! The `ls` command: lists a folder, or else the buckets and the blobs outside them.

use clap::Args;
use gossip_cdn_schema::blobs::BlobResponse;
use gossip_cdn_schema::buckets::{BucketResponse, KeysResponse, ObjectVersionResponse};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{PAGE, for_each_version};
use crate::bucket::{self, KeyRef};
use crate::client::{Client, with_query};
use crate::credentials::Staleness;
use crate::error::{CommandError, Tally};
use crate::health::{self, Listing};
use crate::screen::blobs::rows;
use crate::screen::{Screen, Verbatim, bytes, printable, table};
use crate::{Connection, Outcome};

/// Arguments of `ls`.
#[derive(Debug, Args)]
pub struct LsArgs {
    /// Bucket, folder or file to list
    #[arg(value_name = "BUCKET[/PATH]", conflicts_with = "Selection")]
    path: Option<KeyRef>,
    /// Also list the files in all subfolders
    #[arg(short, long, requires = "path", conflicts_with = "Selection")]
    recursive: bool,
    /// List all versions of the file, or of the files in and below the folder. `get ID` downloads
    /// one
    #[arg(long, requires = "path", conflicts_with = "Selection")]
    versions: bool,
    #[command(flatten)]
    staleness: Staleness,
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    connection: Connection,
}

/// Which blobs to list. Any of these flags leaves the buckets out.
#[derive(Debug, Default, PartialEq, Eq, Args)]
#[command(next_help_heading = "Without a path")]
struct Selection {
    /// Sort order [default: newest; with --name: name]
    #[arg(long, value_parser = ["newest", "name", "id"])]
    order: Option<String>,
    /// List only blobs whose file name contains a word that starts with WORD
    #[arg(long, value_name = "WORD")]
    name: Option<String>,
    /// List deleted blobs instead, newest first
    #[arg(long, conflicts_with_all = ["name", "order"])]
    deleted: bool,
    /// List all blobs and bucket objects that are lost, damaged or unavailable
    #[arg(long, conflicts_with_all = ["name", "order", "deleted", "limit", "after"])]
    lost: bool,
    /// List all blobs and bucket objects that have too few copies, or none
    #[arg(long, conflicts_with_all = ["name", "order", "deleted", "limit", "after", "lost"])]
    at_risk: bool,
    /// Maximum number of blobs to list; a node returns up to 1000 per page
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    limit: Option<u32>,
    /// Continue from this cursor, which is printed after an incomplete list (with --json: the
    /// `next` field)
    #[arg(long, value_name = "CURSOR")]
    after: Option<String>,
    /// List all blobs, not only the first page
    #[arg(long, conflicts_with = "limit")]
    all: bool,
}

/// A page of `GET /blobs`.
#[derive(Debug, Deserialize)]
struct BlobPage {
    blobs: Vec<Verbatim<BlobResponse>>,
    next: Option<String>,
}

pub(crate) async fn run(
    screen: &Screen,
    LsArgs {
        path,
        recursive,
        versions,
        staleness,
        selection,
        connection,
    }: LsArgs,
) -> Outcome {
    if selection.name.is_some()
        && selection
            .order
            .as_ref()
            .is_some_and(|order| order != "name")
    {
        return Err(CommandError::Usage(
            "--name always sorts by name: omit --order".into(),
        ));
    }
    let client = connection.client().await?;
    if let Some(path) = path.as_ref().filter(|_| versions) {
        list_versions(screen, &client.reading(staleness.stale), path).await?;
    } else if let Some(path) = path {
        list_path(screen, &client.reading(staleness.stale), &path, recursive).await?;
    } else if selection.lost || selection.at_risk {
        health::print(
            screen,
            &client,
            if selection.lost {
                Listing::Lost
            } else {
                Listing::AtRisk
            },
        )
        .await?;
    } else if selection == Selection::default() {
        list_top(screen, &client).await?;
    } else {
        list_blobs(screen, &client, selection).await?;
    }
    Ok(Tally::default())
}

async fn list_versions(
    screen: &Screen,
    client: &Client,
    path: &KeyRef,
) -> Result<(), CommandError> {
    let mut versions = Vec::new();
    match for_each_version(client, &path.bucket, &path.key, |version| {
        versions.push(version)
    })
    .await
    {
        // The key may be limited to that folder.
        Err(CommandError::Denied(_)) => {
            for_each_version(client, &path.bucket, &path.prefix(), |version| {
                versions.push(version)
            })
            .await?
        }
        result => result?,
    }
    versions.retain(|version| version.key == path.key || version.key.starts_with(&path.prefix()));
    if versions.is_empty() && !path.key.is_empty() {
        return Err(path.explain_absence(client).await);
    }
    let mut rows = vec![
        ["WRITTEN", "SIZE", "STATE", "ID", "NAME"]
            .map(String::from)
            .to_vec(),
    ];
    for ObjectVersionResponse {
        id,
        key,
        latest,
        size,
        created,
        ..
    } in &versions
    {
        let state = if id.is_none() {
            "deleted"
        } else if *latest {
            "current"
        } else {
            "earlier"
        };
        rows.push(vec![
            created.clone(),
            bytes(*size),
            state.into(),
            id.clone().unwrap_or_else(|| "-".into()),
            key.clone(),
        ]);
    }
    screen.show(&json!({ "versions": versions }), &table(&rows))
}

async fn list_path(
    screen: &Screen,
    client: &Client,
    path: &KeyRef,
    recursive: bool,
) -> Result<(), CommandError> {
    let mut pages = path.pages(recursive);
    let mut is_folder = path.key.is_empty();
    while let Some(page) = pages.next(client).await? {
        is_folder |= !page.read.objects.is_empty() || !page.read.folders.is_empty();
        if is_folder {
            screen.show(&page.json, &rows_of_keys(page.read))?;
        }
    }
    if is_folder {
        return Ok(());
    }
    let page = path.file(client).await?;
    screen.show(&json!(page), &rows_of_keys(page))
}

fn rows_of_keys(page: KeysResponse) -> String {
    let folders = page
        .folders
        .into_iter()
        .map(|folder| vec![String::new(), "folder".into(), folder]);
    let objects = page
        .objects
        .into_iter()
        .map(|object| vec![object.created, bytes(object.size), object.key]);
    table(&Vec::from_iter(folders.chain(objects)))
}

/// Lists the buckets and the newest blobs, both as the node knows them, so that this works without
/// a majority.
async fn list_top(screen: &Screen, client: &Client) -> Result<(), CommandError> {
    let buckets = bucket::all(&client.clone().reading(true)).await?;
    let BlobPage { blobs, next } = match client.json("/blobs?copies=true").await {
        // The key is limited to these buckets.
        Err(CommandError::Denied(_)) if !buckets.is_empty() => BlobPage {
            blobs: Vec::new(),
            next: None,
        },
        page => page?,
    };
    let row = |bucket: &BucketResponse| {
        vec![
            bucket.created.clone(),
            "bucket".into(),
            format!("{}/", bucket.name),
        ]
    };
    let text = table(&Vec::from_iter(buckets.iter().map(row)))
        + &rows(blobs.iter().map(|blob| &blob.read));
    screen.show(&json!({ "buckets": buckets, "blobs": Vec::from_iter(blobs.iter().map(|blob| &blob.json)), "next": next }), &text)?;
    note_more(screen, next.as_deref());
    Ok(())
}

fn note_more(screen: &Screen, next: Option<&str>) {
    if let Some(next) = next.filter(|_| !screen.is_json) {
        screen.note(&format!(
            "there are more blobs: use --all, or --after {}",
            printable(next)
        ));
    }
}

async fn list_blobs(
    screen: &Screen,
    client: &Client,
    selection: Selection,
) -> Result<(), CommandError> {
    let Selection {
        order,
        name,
        deleted,
        limit,
        mut after,
        all,
        ..
    } = selection;
    let json = screen.is_json;
    let order = order.unwrap_or_else(|| if name.is_some() { "name" } else { "newest" }.into());
    let limit = if all { Some(PAGE) } else { limit };
    let mut printed = 0;
    if json {
        screen.raw("{\"blobs\":[")?;
    }
    loop {
        let query = [
            ("order", Some(order.clone())),
            ("name", name.clone()),
            ("deleted", deleted.then(|| "true".into())),
            ("limit", limit.map(|limit| limit.to_string())),
            ("after", after.clone()),
            ("copies", (!json).then(|| "true".into())),
        ];
        let page: BlobPage = client.json(&with_query("/blobs", &query)).await?;
        screen.raw(&if json {
            json_entries(&page, printed > 0)
        } else {
            rows(page.blobs.iter().map(|blob| &blob.read))
        })?;
        printed += page.blobs.len();
        // If the cursor does not move, this loop would never end.
        let moved = page.next != after;
        after = page.next;
        if after.is_none() || !all {
            break;
        }
        if !moved {
            return Err(CommandError::Failed(format!(
                "cannot continue the listing: {} returned the same page twice",
                client.node
            )));
        }
    }
    note_more(screen, after.as_deref());
    if json {
        screen.raw(&format!("],\"next\":{}}}\n", Value::from(after)))
    } else {
        Ok(())
    }
}

/// The entries of a page, as a piece of one long JSON list.
fn json_entries(page: &BlobPage, continued: bool) -> String {
    let entries: Vec<String> = page
        .blobs
        .iter()
        .map(|blob| blob.json.to_string())
        .collect();
    let comma = if continued && !entries.is_empty() {
        ","
    } else {
        ""
    };
    format!("{comma}{}", entries.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A page of deleted blobs with these ids.
    fn page(ids: &[&str]) -> BlobPage {
        let blob = |id: &&str| serde_json::json!({"id": id, "url": "", "version": "", "created": "today", "deleted": true});
        serde_json::from_value(serde_json::json!({"blobs": Vec::from_iter(ids.iter().map(blob))}))
            .unwrap()
    }

    #[test]
    fn pages_join_to_one_json_list() {
        let text = [
            json_entries(&page(&["1", "2"]), false),
            json_entries(&page(&[]), true),
            json_entries(&page(&["3"]), true),
        ]
        .concat();
        let blobs: Vec<BlobResponse> = serde_json::from_str(&format!("[{text}]")).unwrap();
        assert_eq!(
            Vec::from_iter(blobs.into_iter().map(|blob| blob.id)),
            ["1", "2", "3"]
        );
    }

    #[test]
    fn deleted_blobs_have_rows_too() {
        assert_eq!(rows([&page(&["1"]).blobs[0].read]), "1  today\n");
    }
}
