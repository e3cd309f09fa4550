//! The `stat` command: describes one file or bucket.

use awc::http::Method;
use clap::Args;
use gossip_cdn_client::get::describe;
use serde_json::json;

use super::Operand;
use crate::client::with_query;
use crate::error::Tally;
use crate::remote::header;
use crate::screen::{Screen, bytes, labelled};
use crate::{Connection, Outcome, bucket};

/// The response headers that are shown if a file has them: their labels, and their names.
const HEADERS: [(&str, &str); 4] = [
    ("Written", "last-modified"),
    ("Version", "version"),
    ("Cache-Control", "cache-control"),
    ("Digest", "repr-digest"),
];

/// Arguments of `stat`.
#[derive(Debug, Args)]
pub struct StatArgs {
    /// A file or a bucket
    #[arg(value_name = "BUCKET[/PATH]|ID|LINK")]
    operand: Operand,
    #[command(flatten)]
    connection: Connection,
}

/// Runs `stat`. For a bucket, that is the same as `bucket show`.
pub(crate) async fn run(screen: &Screen, arguments: StatArgs) -> Outcome {
    if let Operand::Path(path) = &arguments.operand
        && path.key.is_empty()
    {
        bucket::show(screen, arguments.connection, &path.bucket).await?;
        return Ok(Tally::default());
    }

    let accepts_stale = false;
    let (client, name) = arguments
        .operand
        .into_reader(arguments.connection, accepts_stale)
        .await?;
    let blob = client.resolve(&name).await?;
    let client = client.for_blob(&blob);
    let file = describe(std::slice::from_ref(&client), &blob).await?;
    // The description lacks the `HEADERS`, so request them with `HEAD`.
    let query = [("version", blob.version.map(|version| version.to_string()))];
    let route = with_query(&format!("/blobs/{}", blob.id), &query);
    let request = client.read(&route).method(Method::HEAD);
    let response = client.success(request.send()).await?;

    let mut json = json!({
        "id": blob.id.to_string(),
        "name": file.file_name,
        "size": file.extent.size,
        "type": file.media_type,
        "etag": file.etag,
    });
    let mut fields = vec![
        ("Name", file.file_name.unwrap_or_else(|| "-".to_owned())),
        ("Size", bytes(file.extent.size)),
        ("Type", file.media_type),
        ("ID", blob.id.to_string()),
        ("ETag", file.etag),
    ];
    for (label, header_name) in HEADERS {
        if let Some(value) = header(&response, header_name) {
            json[header_name.replace('-', "_")] = value.into();
            fields.push((label, value.to_owned()));
        }
    }
    screen.show(&json, &labelled(fields))?;
    Ok(Tally::default())
}
