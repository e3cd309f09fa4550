//! The checks of who can read the private files: guests, and the thief of this node's disk.

use std::collections::BTreeSet;

use gossip_cdn_client::client::printable;
use gossip_cdn_client::{Client, Error};
use gossip_cdn_schema::buckets::{BucketResponse, KeysResponse};
use gossip_cdn_schema::members::Members;
use gossip_cdn_schema::status::KeyStanding;

use super::Finding;
use crate::buckets::{find_buckets, unencrypted_buckets};

/// In how many buckets the check looks for plain files, so that it takes seconds at most.
const MAX_SAMPLED: usize = 100;
/// How many files of each bucket it looks at.
const SAMPLE_SIZE: usize = 1000;

/// Returns the findings about this node's keys, the buckets that its guests can read, and the files
/// from before a bucket began to encrypt.
pub(super) async fn check(client: &Client, keys: &KeyStanding) -> Vec<Finding> {
    let mut findings = Vec::from_iter(check_keys(keys));
    if has_other_owners(client).await
        && let Ok(Some(buckets)) = unencrypted_buckets(client).await
    {
        findings.push(Finding::warning(
            "encryption",
            format!("the other owners of this network can read these private buckets: {buckets}"),
            "run `gossip-cdn bucket set BUCKET --encryption true`: see docs/encryption.md",
        ));
    }
    if let Ok(buckets) = buckets_with_plain_files(client).await
        && !buckets.is_empty()
    {
        findings.push(Finding::warning(
            "encryption",
            format!(
                "these buckets encrypt new files, but have older ones that are not encrypted: {}",
                printable(&buckets.join(", "))
            ),
            "copy those files onto themselves: see \"Turn it on\" in docs/encryption.md",
        ));
    }
    findings
}

/// Returns the buckets that encrypt new files, but have a plain one. This is only a sample: it
/// looks at the first keys of the first [`MAX_SAMPLED`] such buckets. The files of a site's
/// releases are never encrypted, so sites are left out.
async fn buckets_with_plain_files(client: &Client) -> Result<Vec<String>, Error> {
    let encrypts = |bucket: &BucketResponse| bucket.encryption && !bucket.site;
    let mut found = Vec::new();
    for name in find_buckets(client, encrypts, MAX_SAMPLED).await? {
        let path = format!("/-/buckets/{name}?stale&limit={SAMPLE_SIZE}");
        let page: KeysResponse = client.json(&path).await?;
        if page.objects.iter().any(|object| !object.encrypted) {
            found.push(name);
        }
    }
    Ok(found)
}

/// Returns the most serious problem with this node's encryption keys, if it has any.
fn check_keys(keys: &KeyStanding) -> Option<Finding> {
    if keys.missing {
        return Some(Finding::fault(
            "encryption",
            "this node has not got the key for encrypting, so it refuses such uploads",
            "start a node of the same owner that has the network secret",
        ));
    }
    if keys.unknown {
        return Some(Finding::fault(
            "encryption",
            "some files are encrypted under a network secret that this node does not have",
            "discard no secret. If one is being replaced, finish that; otherwise restart a node \
             with the other secret in GOSSIP_CDN_OLD_SECRET",
        ));
    }
    keys.exposed.then(|| {
        Finding::warning(
            "encryption",
            "files are encrypted, but the thief of this node's disk would get their key too",
            "see \"Against a stolen disk\" in docs/encryption.md",
        )
    })
}

/// Returns whether the members belong to several owners. Returns false if they cannot be listed.
async fn has_other_owners(client: &Client) -> bool {
    let known: Result<Members, _> = client.json("/-/members").await;
    known.is_ok_and(|known| {
        let owners = known.current().map(|member| &member.owner_number);
        BTreeSet::from_iter(owners).len() > 1
    })
}
