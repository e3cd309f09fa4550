//! The checks of the network secret: whether a thief may have it, and how far its replacement is.

use gossip_cdn_client::Client;
use gossip_cdn_client::client::printable;
use gossip_cdn_schema::access::AccessKeysResponse;
use gossip_cdn_schema::members::Members;
use gossip_cdn_schema::status::Standing;

use super::Finding;

const CHECK: &str = "secret";
/// The most keys that one finding names.
const MAX_NAMED: usize = 20;

/// Returns the findings about the secret. What the removal of the old one would end comes before
/// the advice to remove it.
pub(super) async fn check(client: &Client, standing: &Standing, known: &Members) -> Vec<Finding> {
    let mut findings = Vec::from_iter(check_exposure(known));
    if standing.has_old_secret {
        if !standing.keeps_earlier_keys {
            findings.push(describe_ending_keys(client.json("/-/keys").await.ok()));
        }
        findings.push(describe_next_step(standing, known));
    }
    findings
}

/// Warns about expelled nodes that have the current network secret. An expulsion does not remove
/// the secret from the machine.
fn check_exposure(known: &Members) -> Option<Finding> {
    let ids = known.expelled_with_secret();
    if ids.is_empty() {
        return None;
    }
    let detail = format!(
        "the machines of these expelled nodes have the network secret, and can add nodes: {}",
        printable(&ids.join(", "))
    );
    let remedy = "replace the secret: see \"If a machine is stolen\" in docs/failures.md";
    Some(Finding::warning(CHECK, detail, remedy))
}

/// Says what ends with the old secret. `listing` is `None` if the keys could not be listed, which
/// takes the admin right.
fn describe_ending_keys(listing: Option<AccessKeysResponse>) -> Finding {
    const ENDS: &str = "without the old network secret, the shared links and temporary keys from \
                        before the change will stop working";
    let Some(listing) = listing else {
        let detail = format!("{ENDS}, and so will the access keys");
        let remedy = "run `gossip-cdn key ls` with the admin right, and first replace the keys \
                      that end with the old secret";
        return Finding::warning(CHECK, detail, remedy);
    };

    let mut names = Vec::new();
    for key in listing.keys.iter().filter(|key| key.ends_with_old_secret) {
        names.push(match key.name.as_str() {
            "" => key.id.clone(),
            name => format!("{} ({name})", key.id),
        });
    }
    if names.is_empty() {
        return Finding::warning(CHECK, ENDS, "share again what people still need");
    }
    let unnamed = names.len().saturating_sub(MAX_NAMED);
    names.truncate(MAX_NAMED);
    if unnamed > 0 {
        names.push(format!("and {unnamed} more"));
    }
    let detail = format!(
        "{ENDS}, and so will these access keys: {}",
        printable(&names.join(", "))
    );
    let remedy = "first give their applications new keys, and revoke these; `gossip-cdn key ls` \
                  marks them all";
    Finding::warning(CHECK, detail, remedy)
}

/// Warns that the old network secret is still accepted, because until then the new secret protects
/// nothing.
fn describe_next_step(standing: &Standing, known: &Members) -> Finding {
    if standing.keys.unsaved {
        let detail = "the old network secret still counts, and only it opens what was encrypted \
                      before";
        let remedy = "keep GOSSIP_CDN_OLD_SECRET until a majority of the voters is running, and \
                      this warning has changed";
        return Finding::warning(CHECK, detail, remedy);
    }

    let outdated_addresses: Vec<&str> = known
        .current()
        .filter(|member| member.outdated)
        .map(|member| member.address.as_str())
        .collect();
    if outdated_addresses.is_empty() {
        let detail = "the old network secret still counts; all members have the new one";
        let remedy = if standing.keeps_earlier_keys {
            "restart your nodes one at a time without GOSSIP_CDN_OLD_SECRET and \
             GOSSIP_CDN_KEEP_KEYS; access keys and shared links stay valid"
        } else {
            "when nobody needs the keys and links that end with it, restart your nodes one at a \
             time without GOSSIP_CDN_OLD_SECRET"
        };
        return Finding::warning(CHECK, detail, remedy);
    }

    let detail = format!(
        "the old network secret still counts; these lack the new one: {}",
        printable(&outdated_addresses.join(", "))
    );
    let remedy = if standing.keeps_earlier_keys {
        "restart these nodes with the same GOSSIP_CDN_KEEP_KEYS, and with the new secret or a new \
         invitation"
    } else {
        "restart these nodes with the new secret, or with a new invitation, which ends the access \
         keys and shared links of a guest"
    };
    Finding::warning(CHECK, detail, remedy)
}
