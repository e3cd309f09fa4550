//! `data versions` and `data holders`: the conflicts of one file, and the nodes that store it.

use clap::Args;
use gossip_cdn_schema::blobs::{HoldersResponse, Versions};
use serde::de::DeserializeOwned;

use super::Operand;
use crate::credentials::Staleness;
use crate::error::{CommandError, Tally};
use crate::screen::blobs::name_of;
use crate::screen::{Screen, Verbatim, bytes, printable, titled_table};
use crate::{Connection, Outcome};

/// Arguments of commands about one blob.
#[derive(Debug, Args)]
pub struct BlobArgs {
    /// The file, by its path, its id or its link
    #[arg(value_name = "BUCKET/PATH|ID|LINK")]
    file: Operand,
    #[command(flatten)]
    staleness: Staleness,
    #[command(flatten)]
    connection: Connection,
}

impl BlobArgs {
    /// Requests `/blobs/ID/RESOURCE` from the node in the blob's link, or else from the node of the
    /// connection.
    async fn fetch<T: DeserializeOwned>(self, resource: &str) -> Result<Verbatim<T>, CommandError> {
        let (client, name) = self
            .file
            .into_reader(self.connection, self.staleness.stale)
            .await?;
        let blob = client.resolve(&name).await?;
        let route = format!("/blobs/{}/{resource}", blob.id);
        client.for_blob(&blob).json(&route).await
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
    let titles = ["ROLE", "VERSION", "SIZE", "TYPE", "NAME"];
    screen.show(&response.json, &titled_table(&titles, rows))?;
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
    let count = rows.len();
    screen.show(&response.json, &titled_table(&["ID", "ADDRESS"], rows))?;
    let version = printable(&version);
    screen.note(&format!(
        "{count} of {members} live members are known to hold version {version}; {asked} other \
         nodes were queried"
    ));
    Ok(Tally::default())
}
