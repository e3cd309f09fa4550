//! The commands that list, delete and inspect blobs: `ls`, `rm`, `versions` and `holders`.

use std::fmt::Display;

use awc::http::Method;
use clap::Args;
use gossip_cdn_schema::blobs::{BlobResponse, HoldersResponse, LiveVersion, Versions};
use serde::Deserialize;
use serde_json::Value;

use super::address::BlobName;
use super::client::{Client, with_query};
use super::credentials::Staleness;
use super::error::{CommandError, Tally};
use super::health::{self, Listing};
use super::screen::blobs::{name_of, rows};
use super::screen::{Screen, Verbatim, bytes, printable, table};
use super::{Connection, Outcome};

/// Blobs requested at a time with `--all`: the most that a node gives.
pub(super) const PAGE: u32 = 1000;

/// Arguments of `ls`.
#[derive(Debug, Args)]
pub struct LsArgs {
    /// Sort order [default: newest; with --name: name]
    #[arg(long, value_parser = ["newest", "name", "id"])]
    order: Option<String>,
    /// List only blobs whose file name contains a word that starts with WORD
    #[arg(long, value_name = "WORD")]
    name: Option<String>,
    /// List deleted blobs instead, newest first
    #[arg(long, conflicts_with_all = ["name", "order"])]
    deleted: bool,
    /// List all blobs and bucket objects whose content is on no live node; with --json, one page per line
    #[arg(long, conflicts_with_all = ["name", "order", "deleted", "limit", "after"])]
    lost: bool,
    /// List all blobs and bucket objects that have too few copies, or none; with --json, one page per line
    #[arg(long, conflicts_with_all = ["name", "order", "deleted", "limit", "after", "lost"])]
    at_risk: bool,
    /// Maximum number of blobs to list; a node returns up to 1000 per page
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    limit: Option<u32>,
    /// Continue from this cursor, which is printed after an incomplete list (with --json: the `next` field)
    #[arg(long, value_name = "CURSOR")]
    after: Option<String>,
    /// List all blobs, not only the first page
    #[arg(long, conflicts_with = "limit")]
    all: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `rm`.
#[derive(Debug, Args)]
pub struct RmArgs {
    /// Ids or links of the blobs to delete. The deletion is always sent to --node, even if a link names another node
    #[arg(required = true, value_name = "ID|LINK")]
    blobs: Vec<BlobName>,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of commands about one blob.
#[derive(Debug, Args)]
pub struct BlobArgs {
    /// Id or link of the blob
    #[arg(value_name = "ID|LINK")]
    blob: BlobName,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    staleness: Staleness,
    #[command(flatten)]
    connection: Connection,
}

/// A page of `GET /blobs`.
#[derive(Debug, Deserialize)]
struct BlobPage {
    blobs: Vec<Verbatim<BlobResponse>>,
    next: Option<String>,
}

pub(crate) async fn ls(screen: &Screen, arguments: LsArgs) -> Outcome {
    let LsArgs { order, name, deleted, lost, at_risk, limit, mut after, all, json, connection } = arguments;
    if name.is_some() && order.as_ref().is_some_and(|order| order != "name") {
        return Err(CommandError::Usage("--name always sorts by name: omit --order".into()));
    }
    let client = connection.client().await?;
    if lost || at_risk {
        let listing = if lost { Listing::Lost } else { Listing::AtRisk };
        return health::print(screen, &client, listing, json).await.map(|_| Tally::default());
    }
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
        screen.raw(&if json { json_entries(&page, printed > 0) } else { rows(page.blobs.iter().map(|blob| &blob.read)) })?;
        printed += page.blobs.len();
        // If the cursor does not move, this loop would never end.
        let moved = page.next != after;
        after = page.next;
        if after.is_none() || !all {
            break;
        }
        if !moved {
            return Err(CommandError::Failed(format!("cannot continue the listing: {} returned the same page twice", client.node)));
        }
    }
    if json {
        screen.line(&format!("],\"next\":{}}}", Value::from(after)))?;
    } else if let Some(next) = after {
        screen.note(&format!("there are more blobs: use --all, or --after {}", printable(&next)));
    }
    Ok(Tally::default())
}

/// The entries of a page, as a piece of one long JSON list.
fn json_entries(page: &BlobPage, continued: bool) -> String {
    let entries: Vec<String> = page.blobs.iter().map(|blob| blob.json.to_string()).collect();
    let comma = if continued && !entries.is_empty() { ",\n" } else { "" };
    format!("{comma}{}", entries.join(",\n"))
}

pub(crate) async fn rm(screen: &Screen, arguments: RmArgs) -> Outcome {
    let (client, mut ids) = (arguments.connection.client().await?, Vec::new());
    for name in &arguments.blobs {
        ids.push(client.resolve(name).await?.id);
    }
    delete(screen, &client, "/blobs", ids.iter()).await
}

/// Deletes these ids in `folder`, with `query` after each path. Reports each refusal and continues, unless the node is
/// unreachable.
pub(crate) async fn delete(screen: &Screen, client: &Client, folder: &str, ids: impl Iterator<Item = impl Display>) -> Outcome {
    let mut tally = Tally::default();
    for id in ids {
        match client.perform(Method::DELETE, &format!("{folder}/{id}")).await {
            Ok(_) => {}
            Err(error @ CommandError::Unreachable(_)) => return Err(error),
            Err(error) => {
                screen.note(&format!("{id}: {error}"));
                tally.add(error);
            }
        }
    }
    Ok(tally)
}

pub(crate) async fn versions(screen: &Screen, arguments: BlobArgs) -> Outcome {
    let BlobArgs { blob, json, staleness, connection } = arguments;
    let client = connection.reader(std::slice::from_ref(&blob), &[]).await?.reading(staleness.stale);
    let blob = client.resolve(&blob).await?;
    let listing: Verbatim<Versions> = client.of(&blob).json(&format!("/blobs/{}/versions", blob.id)).await?;
    if json {
        return screen.line(&listing.json.to_string()).map(|()| Tally::default());
    }
    let Versions { winner, versions, reason, .. } = listing.read;
    let row = |version: LiveVersion| {
        let place = if version.version == winner { "winner" } else { "sibling" };
        let size = version.size.map_or_else(|| "deleted".to_owned(), bytes);
        let name = name_of(&version.file_name, &version.bucket, &version.key);
        vec![place.into(), version.version, size, version.media_type.unwrap_or_default(), name]
    };
    screen.raw(&table(&Vec::from_iter(versions.into_iter().map(row))))?;
    screen.note(&printable(&reason));
    Ok(Tally::default())
}

pub(crate) async fn holders(screen: &Screen, arguments: BlobArgs) -> Outcome {
    let BlobArgs { blob, json, staleness, connection } = arguments;
    let client = connection.reader(std::slice::from_ref(&blob), &[]).await?.reading(staleness.stale);
    let blob = client.resolve(&blob).await?;
    let found: Verbatim<HoldersResponse> = client.of(&blob).json(&format!("/blobs/{}/holders", blob.id)).await?;
    if json {
        return screen.line(&found.json.to_string()).map(|()| Tally::default());
    }
    let HoldersResponse { holders, members, version, asked, .. } = found.read;
    let rows = Vec::from_iter(holders.into_iter().map(|holder| vec![holder.id, holder.address]));
    screen.raw(&table(&rows))?;
    let version = printable(&version);
    screen.note(&format!("{} of {members} live members are known to hold version {version}; {asked} other nodes were queried", rows.len()));
    Ok(Tally::default())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A page of deleted blobs with these ids.
    fn page(ids: &[&str]) -> BlobPage {
        let blob = |id: &&str| serde_json::json!({"id": id, "url": "", "version": "", "created": "today", "deleted": true});
        serde_json::from_value(serde_json::json!({"blobs": Vec::from_iter(ids.iter().map(blob))})).unwrap()
    }

    #[test]
    fn pages_join_to_one_json_list() {
        let text = [json_entries(&page(&["1", "2"]), false), json_entries(&page(&[]), true), json_entries(&page(&["3"]), true)].concat();
        let blobs: Vec<BlobResponse> = serde_json::from_str(&format!("[{text}]")).unwrap();
        assert_eq!(Vec::from_iter(blobs.into_iter().map(|blob| blob.id)), ["1", "2", "3"]);
    }

    #[test]
    fn deleted_blobs_have_rows_too() {
        assert_eq!(rows([&page(&["1"]).blobs[0].read]), "1  today\n");
    }
}
