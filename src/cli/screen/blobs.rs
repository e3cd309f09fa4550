//! Shows blobs as the rows of a table.

use gossip_cdn_schema::blobs::BlobResponse;

use super::{bytes, table};

/// One row for each blob.
pub(crate) fn rows<'a>(blobs: impl IntoIterator<Item = &'a BlobResponse>) -> String {
    let row = |blob: &BlobResponse| {
        vec![
            blob.id.clone(),
            blob.created.clone(),
            blob.size.map(bytes).unwrap_or_default(),
            blob.copies
                .map(|count| format!("{count} {}", if count == 1 { "copy" } else { "copies" }))
                .unwrap_or_default(),
            blob.media_type.clone().unwrap_or_default(),
            name_of(&blob.file_name, &blob.bucket, &blob.key),
        ]
    };
    table(&Vec::from_iter(blobs.into_iter().map(row)))
}

/// The file name of a blob, or its bucket and key.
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
