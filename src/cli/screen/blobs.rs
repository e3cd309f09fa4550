//! Shows blobs as the rows of a table.

use gossip_cdn_schema::blobs::BlobResponse;
use gossip_cdn_schema::health::Safety;

use super::{bytes, titled_table, to_the_second};

/// Formats blobs as a table, with one row for each blob. Only the first page has the column titles.
pub(crate) fn rows<'a>(
    blobs: impl IntoIterator<Item = &'a BlobResponse>,
    is_first_page: bool,
) -> String {
    let mut rows = Vec::new();
    for blob in blobs {
        let copies = match (blob.state, blob.copies) {
            // "0 copies" would read as a loss, which only the state can tell.
            (Some(Safety::Unavailable), _) => "unavailable".to_owned(),
            (Some(Safety::Damaged), _) => "damaged".to_owned(),
            (Some(Safety::Lost), _) => "lost".to_owned(),
            (_, None) => String::new(),
            (_, Some(1)) => "1 copy".to_owned(),
            (_, Some(count)) => format!("{count} copies"),
        };
        let mut row = vec![
            blob.id.clone(),
            to_the_second(Some(&blob.created)),
            blob.size.map(bytes).unwrap_or_default(),
            copies,
            blob.media_type.clone().unwrap_or_default(),
            name_of(&blob.file_name, &blob.bucket, &blob.key),
        ];
        if blob.encrypted {
            row.push("encrypted".to_owned());
        }
        rows.push(row);
    }
    let titles = ["ID", "WRITTEN", "SIZE", "COPIES", "TYPE", "NAME"];
    titled_table(if is_first_page { &titles } else { &[] }, rows)
}

/// Returns the name to show for a blob: `BUCKET/KEY` if it is in a bucket, or else its file name.
pub(crate) fn name_of(
    file_name: &Option<String>,
    bucket: &Option<String>,
    key: &Option<String>,
) -> String {
    match (bucket, key) {
        (Some(bucket), Some(key)) => format!("{bucket}/{key}"),
        _ => file_name.clone().unwrap_or_default(),
    }
}
