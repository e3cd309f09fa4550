//! Names the buckets that a finding is about.

use gossip_cdn_client::client::{printable, with_query};
use gossip_cdn_client::{Client, Error};
use gossip_cdn_schema::buckets::{BucketResponse, BucketsResponse};

/// Returns the names of the buckets that are not public and do not encrypt, as a text for a
/// message, or `None` if there is none.
pub async fn unencrypted_buckets(client: &Client) -> Result<Option<String>, Error> {
    list_bucket_names(client, |bucket| {
        !bucket.public && !bucket.site && !bucket.encryption
    })
    .await
}

/// Returns the names of the buckets that `is_wanted` accepts, separated by commas, or `None` if
/// there are none. A long list is cut short, and ends with "and more".
pub(crate) async fn list_bucket_names(
    client: &Client,
    is_wanted: fn(&BucketResponse) -> bool,
) -> Result<Option<String>, Error> {
    const MAX_NAMED: usize = 20;

    // One further name shows whether there are more.
    let mut names = find_buckets(client, is_wanted, MAX_NAMED + 1).await?;
    if names.len() > MAX_NAMED {
        names[MAX_NAMED] = "and more".to_owned();
    }
    Ok((!names.is_empty()).then(|| printable(&names.join(", "))))
}

/// Returns the names of the first `limit` buckets that `is_wanted` accepts.
pub(crate) async fn find_buckets(
    client: &Client,
    is_wanted: fn(&BucketResponse) -> bool,
    limit: usize,
) -> Result<Vec<String>, Error> {
    let mut names = Vec::new();
    // The empty name sorts before all buckets, and `None` means that the last page was read.
    let mut after = Some(String::new());
    while names.len() < limit && after.is_some() {
        let path = with_query("/-/buckets", &[("after", after)]);
        let page: BucketsResponse = client.json(&path).await?;
        for bucket in page.buckets {
            if is_wanted(&bucket) {
                names.push(bucket.name);
            }
        }
        after = page.next;
    }
    names.truncate(limit);
    Ok(names)
}
