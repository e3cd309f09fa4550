//! The `ls` command: lists a folder, or else the buckets and the blobs outside them.

use clap::Args;
use gossip_cdn_schema::blobs::BlobResponse;
use gossip_cdn_schema::buckets::{KeysResponse, ObjectVersionResponse};
use serde::Deserialize;
use serde_json::{Value, json};

use super::for_each_version;
use super::key_ref::KeyRef;
use super::pages::{PAGE_SIZE, all_buckets};
use crate::client::{Client, with_query};
use crate::credentials::Staleness;
use crate::error::{CommandError, Tally};
use crate::health::{self, Listing};
use crate::screen::blobs::rows;
use crate::screen::{Screen, Verbatim, bytes, printable, table, titled_table, to_the_second};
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

/// Runs `ls`, whose arguments choose among several kinds of listing.
pub(crate) async fn run(screen: &Screen, arguments: LsArgs) -> Outcome {
    let LsArgs {
        path,
        recursive,
        versions,
        staleness,
        selection,
        connection,
    } = arguments;
    let has_other_order = selection
        .order
        .as_ref()
        .is_some_and(|order| order != "name");
    if selection.name.is_some() && has_other_order {
        return Err(CommandError::Usage(
            "--name always sorts by name: omit --order".into(),
        ));
    }

    let client = connection.client().await?;
    if let Some(path) = path {
        let client = client.with_stale_reads(staleness.stale);
        if versions {
            list_versions(screen, &client, &path).await?;
        } else {
            list_path(screen, &client, &path, recursive).await?;
        }
    } else if selection.lost {
        health::print(screen, &client, Listing::Lost).await?;
    } else if selection.at_risk {
        health::print(screen, &client, Listing::AtRisk).await?;
    } else if selection == Selection::default() {
        list_buckets_and_blobs(screen, &client).await?;
    } else {
        list_blobs(screen, &client, selection).await?;
    }
    Ok(Tally::default())
}

/// Prints all versions of the file at `path`, and of the files below the folder at `path`.
async fn list_versions(
    screen: &Screen,
    client: &Client,
    path: &KeyRef,
) -> Result<(), CommandError> {
    let folder_prefix = path.prefix();
    let mut versions = Vec::new();
    let mut add_if_at_path = |version: ObjectVersionResponse| {
        if version.key == path.key || version.key.starts_with(&folder_prefix) {
            versions.push(version);
        }
    };
    match for_each_version(client, &path.bucket, &path.key, &mut add_if_at_path).await {
        // The access key may be limited to the folder, so try again with the final slash.
        Err(CommandError::Denied(_)) => {
            for_each_version(client, &path.bucket, &folder_prefix, &mut add_if_at_path).await?
        }
        result => result?,
    }

    if versions.is_empty() && !path.key.is_empty() {
        return Err(path.not_a_file_error(client).await);
    }
    screen.show(&json!({ "versions": versions }), &version_table(&versions))
}

/// Formats versions as the table that `ls --versions` prints.
fn version_table(versions: &[ObjectVersionResponse]) -> String {
    let heading = ["WRITTEN", "SIZE", "STATE", "ID", "NAME"];
    let mut rows = vec![heading.map(String::from).to_vec()];
    for version in versions {
        // Only a delete marker has no id.
        let state = if version.id.is_none() {
            "deleted"
        } else if version.latest {
            "current"
        } else {
            "earlier"
        };
        rows.push(vec![
            to_the_second(Some(&version.created)),
            bytes(version.size),
            state.into(),
            version.id.clone().unwrap_or_else(|| "-".into()),
            version.key.clone(),
        ]);
    }
    table(&rows)
}

/// Prints the contents of the folder at `path`, or else the file at `path`.
async fn list_path(
    screen: &Screen,
    client: &Client,
    path: &KeyRef,
    recursive: bool,
) -> Result<(), CommandError> {
    // A whole bucket is a folder even if it is empty. Any other folder exists only if it has
    // entries.
    let mut is_folder = path.key.is_empty();
    let mut needs_titles = true;
    let mut pages = path.pages(recursive);
    while let Some(page) = pages.next(client).await? {
        let has_entries = !page.read.objects.is_empty() || !page.read.folders.is_empty();
        is_folder |= has_entries;
        if is_folder {
            screen.show(&page.json, &key_table(page.read, needs_titles))?;
        }
        if has_entries {
            needs_titles = false;
        }
    }
    if is_folder {
        return Ok(());
    }

    let page = path.file(client).await?;
    screen.show(&json!(page), &key_table(page, true))
}

/// Formats a page of keys as a table, with the subfolders first. Only the first page has the column
/// titles.
fn key_table(page: KeysResponse, is_first_page: bool) -> String {
    let mut rows = Vec::new();
    for folder in page.folders {
        rows.push(vec![String::new(), "folder".into(), folder]);
    }
    for object in page.objects {
        let mut row = vec![
            to_the_second(Some(&object.created)),
            bytes(object.size),
            object.key,
        ];
        if object.encrypted {
            row.push("encrypted".to_owned());
        }
        rows.push(row);
    }
    let titles = ["WRITTEN", "SIZE", "NAME"];
    titled_table(if is_first_page { &titles } else { &[] }, rows)
}

/// Prints the buckets, and the newest blobs outside them.
async fn list_buckets_and_blobs(screen: &Screen, client: &Client) -> Result<(), CommandError> {
    // An outdated list is accepted, so that a plain `ls` works without a majority.
    let stale_client = client.clone().with_stale_reads(true);
    let buckets = all_buckets(&stale_client).await?;
    let BlobPage { blobs, next } = match client.json("/blobs?copies=true").await {
        Ok(page) => page,
        // The access key is limited to these buckets.
        Err(CommandError::Denied(_)) if !buckets.is_empty() => BlobPage {
            blobs: Vec::new(),
            next: None,
        },
        Err(error) => return Err(error),
    };

    let mut bucket_rows = Vec::new();
    for bucket in &buckets {
        let name = format!("{}/", bucket.name);
        bucket_rows.push(vec![to_the_second(Some(&bucket.created)), name]);
    }
    let mut text = titled_table(&["CREATED", "BUCKET"], bucket_rows);
    if !buckets.is_empty() && !blobs.is_empty() {
        text.push('\n');
    }
    text += &rows(blobs.iter().map(|blob| &blob.read), true);
    let json_blobs: Vec<&Value> = blobs.iter().map(|blob| &blob.json).collect();
    let result = json!({ "buckets": buckets, "blobs": json_blobs, "next": next });
    screen.show(&result, &text)?;
    note_more_blobs(screen, next.as_deref());
    Ok(())
}

/// Says how to continue a listing that has a next page. JSON output has the cursor already.
fn note_more_blobs(screen: &Screen, next_cursor: Option<&str>) {
    if let Some(cursor) = next_cursor
        && !screen.is_json
    {
        screen.note(&format!(
            "there are more blobs: use --all, or --after {}",
            printable(cursor)
        ));
    }
}

/// Prints the selected blobs outside buckets: one page, or every page with `--all`. In JSON, all
/// pages form one object, which is printed as they arrive.
async fn list_blobs(
    screen: &Screen,
    client: &Client,
    selection: Selection,
) -> Result<(), CommandError> {
    let default_order = if selection.name.is_some() {
        "name"
    } else {
        "newest"
    };
    let order = selection.order.as_deref().unwrap_or(default_order);
    let limit = if selection.all {
        Some(PAGE_SIZE)
    } else {
        selection.limit
    };

    if screen.is_json {
        screen.raw("{\"blobs\":[")?;
    }
    let mut cursor = selection.after;
    let mut printed = 0;
    loop {
        let query = [
            ("order", Some(order.to_owned())),
            ("name", selection.name.clone()),
            ("deleted", selection.deleted.then(|| "true".into())),
            ("limit", limit.map(|limit| limit.to_string())),
            ("after", cursor.clone()),
            ("copies", (!screen.is_json).then(|| "true".into())),
        ];
        let page: BlobPage = client.json(&with_query("/blobs", &query)).await?;
        let text = if screen.is_json {
            json_entries(&page, printed > 0)
        } else {
            rows(page.blobs.iter().map(|blob| &blob.read), printed == 0)
        };
        screen.raw(&text)?;
        printed += page.blobs.len();

        let is_same_cursor = page.next == cursor;
        cursor = page.next;
        if cursor.is_none() || !selection.all {
            break;
        }
        if is_same_cursor {
            return Err(CommandError::Failed(format!(
                "cannot continue the listing: {} returned the same page twice",
                client.node
            )));
        }
    }

    note_more_blobs(screen, cursor.as_deref());
    if screen.is_json {
        screen.raw(&format!("],\"next\":{}}}\n", Value::from(cursor)))?;
    }
    Ok(())
}

/// Formats the blobs of a page as elements of a JSON array, without its brackets. If the array
/// `has_elements` already, the text begins with a comma.
fn json_entries(page: &BlobPage, has_elements: bool) -> String {
    let entries: Vec<String> = page
        .blobs
        .iter()
        .map(|blob| blob.json.to_string())
        .collect();
    let comma = if has_elements && !entries.is_empty() {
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
        let blob = |id: &&str| {
            serde_json::json!({
                "id": id,
                "url": "",
                "version": "",
                "created": "today",
                "deleted": true,
            })
        };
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
        assert_eq!(rows([&page(&["1"]).blobs[0].read], false), "1  today\n");
    }
}
