//! `data versions` and `data holders`: the conflicts of one file, and the nodes that store it.

use clap::Args;
use gossip_cdn_schema::blobs::{HoldersResponse, LiveVersion, Versions};

use crate::address::BlobName;
use crate::credentials::Staleness;
use crate::error::Tally;
use crate::screen::blobs::name_of;
use crate::screen::{Screen, Verbatim, bytes, printable, table};
use crate::{Connection, Outcome};

/// Arguments of commands about one blob.
#[derive(Debug, Args)]
pub struct BlobArgs {
    /// Id or link of the blob
    #[arg(value_name = "ID|LINK")]
    blob: BlobName,
    #[command(flatten)]
    staleness: Staleness,
    #[command(flatten)]
    connection: Connection,
}

pub(crate) async fn versions(screen: &Screen, arguments: BlobArgs) -> Outcome {
    let BlobArgs {
        blob,
        staleness,
        connection,
    } = arguments;
    let client = connection
        .reader(std::slice::from_ref(&blob), &[])
        .await?
        .reading(staleness.stale);
    let blob = client.resolve(&blob).await?;
    let listing: Verbatim<Versions> = client
        .of(&blob)
        .json(&format!("/blobs/{}/versions", blob.id))
        .await?;
    let Versions {
        winner,
        versions,
        reason,
        ..
    } = listing.read;
    let row = |version: LiveVersion| {
        let place = if version.version == winner {
            "winner"
        } else {
            "sibling"
        };
        let size = version.size.map_or_else(|| "deleted".to_owned(), bytes);
        let name = name_of(&version.file_name, &version.bucket, &version.key);
        vec![
            place.into(),
            version.version,
            size,
            version.media_type.unwrap_or_default(),
            name,
        ]
    };
    screen.show(
        &listing.json,
        &table(&Vec::from_iter(versions.into_iter().map(row))),
    )?;
    screen.note(&printable(&reason));
    Ok(Tally::default())
}

pub(crate) async fn holders(screen: &Screen, arguments: BlobArgs) -> Outcome {
    let BlobArgs {
        blob,
        staleness,
        connection,
    } = arguments;
    let client = connection
        .reader(std::slice::from_ref(&blob), &[])
        .await?
        .reading(staleness.stale);
    let blob = client.resolve(&blob).await?;
    let found: Verbatim<HoldersResponse> = client
        .of(&blob)
        .json(&format!("/blobs/{}/holders", blob.id))
        .await?;
    let HoldersResponse {
        holders,
        members,
        version,
        asked,
        ..
    } = found.read;
    let rows = Vec::from_iter(
        holders
            .into_iter()
            .map(|holder| vec![holder.id, holder.address]),
    );
    screen.show(&found.json, &table(&rows))?;
    let version = printable(&version);
    screen.note(&format!(
        "{} of {members} live members are known to hold version {version}; {asked} other nodes \
         were queried",
        rows.len()
    ));
    Ok(Tally::default())
}
