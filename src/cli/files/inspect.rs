//! `data versions` and `data holders`: the conflicts of one file, and the nodes that store it.

use clap::Args;
use gossip_cdn_schema::blobs::{HoldersResponse, Versions};
use serde::de::DeserializeOwned;

use crate::address::BlobName;
use crate::credentials::Staleness;
use crate::error::{CommandError, Tally};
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

impl BlobArgs {
    /// Requests `/blobs/ID/RESOURCE` from the node in the blob's link, or else from the node of the
    /// connection.
    async fn fetch<T: DeserializeOwned>(self, resource: &str) -> Result<Verbatim<T>, CommandError> {
        let names = std::slice::from_ref(&self.blob);
        let client = self.connection.reader(names, &[]).await?;
        let client = client.reading(self.staleness.stale);
        let blob = client.resolve(&self.blob).await?;
        let route = format!("/blobs/{}/{resource}", blob.id);
        client.of(&blob).json(&route).await
    }
}

/// Prints the live versions of a blob, and why one of them wins.
pub(crate) async fn versions(screen: &Screen, arguments: BlobArgs) -> Outcome {
    let response: Verbatim<Versions> = arguments.fetch("versions").await?;

    let mut rows = Vec::new();
    for version in response.read.versions {
        let role = if version.version == response.read.winner {
            "winner"
        } else {
            "sibling"
        };
        let size = version.size.map_or_else(|| "deleted".to_owned(), bytes);
        let name = name_of(&version.file_name, &version.bucket, &version.key);
        rows.push(vec![
            role.into(),
            version.version,
            size,
            version.media_type.unwrap_or_default(),
            name,
        ]);
    }
    screen.show(&response.json, &table(&rows))?;
    screen.note(&printable(&response.read.reason));
    Ok(Tally::default())
}

/// Prints the nodes that are known to store a blob.
pub(crate) async fn holders(screen: &Screen, arguments: BlobArgs) -> Outcome {
    let response: Verbatim<HoldersResponse> = arguments.fetch("holders").await?;
    let HoldersResponse {
        holders,
        members,
        version,
        asked,
        ..
    } = response.read;

    let rows: Vec<Vec<String>> = holders
        .into_iter()
        .map(|holder| vec![holder.id, holder.address])
        .collect();
    screen.show(&response.json, &table(&rows))?;
    let version = printable(&version);
    screen.note(&format!(
        "{} of {members} live members are known to hold version {version}; {asked} other nodes \
         were queried",
        rows.len()
    ));
    Ok(Tally::default())
}
