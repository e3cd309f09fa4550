//! The checks of who can read the private files: guests, and the thief of this node's disk.

use std::collections::BTreeSet;

use gossip_cdn_client::Client;
use gossip_cdn_schema::members::Members;
use gossip_cdn_schema::status::KeyStanding;

use super::Finding;
use crate::buckets::unencrypted_buckets;

/// Returns the findings about this node's keys, and about the buckets that its guests can read.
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
    findings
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
