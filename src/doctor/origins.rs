//! The checks of the origins of sites.

use gossip_cdn_schema::cache::CacheResponse;
use gossip_cdn_schema::members::Members;
use gossip_cdn_schema::plural::counted;

use super::Finding;

/// Reports the origin servers that the node's own requests have found to be down. Returns `None` if
/// the node has no origin.
pub(super) fn check(cache: &CacheResponse) -> Option<Finding> {
    if cache.origins.is_empty() {
        return None;
    }
    let mut down_servers = Vec::new();
    let mut all_have_backup = true;
    for (name, origin) in &cache.origins {
        if !origin.down.is_empty() {
            down_servers.push(format!("{} of {name}", origin.down.join(" and ")));
            all_have_backup &= origin.down.len() < origin.urls.len();
        }
    }
    if down_servers.is_empty() {
        let detail = format!(
            "none of the servers of {} is known to be down",
            counted(cache.origins.len(), "origin")
        );
        return Some(Finding::fine("origins", detail));
    }

    let problem = format!("this node gets no answer from {}", down_servers.join(", "));
    let remedy = "start that server, or correct its URL with `gossip-cdn site apply`; the node's \
                  log has the cause";
    if all_have_backup {
        let detail = format!("{problem}; a backup gets the requests");
        Some(Finding::warning("origins", detail, remedy))
    } else {
        let detail = format!("{problem}; visitors get only what is cached");
        Some(Finding::fault("origins", detail, remedy))
    }
}

/// Warns about origins whose shield, the zone that should fetch for all other nodes, has no
/// members.
pub(super) fn check_shields(cache: &CacheResponse, known: &Members) -> Option<Finding> {
    let mut unshielded = Vec::new();
    for (name, origin) in &cache.origins {
        if origin.shield.is_none() {
            continue;
        }
        let has_members = known
            .members
            .iter()
            .any(|member| member.zone == origin.shield);
        if !has_members {
            unshielded.push(name.as_str());
        }
    }
    if unshielded.is_empty() {
        return None;
    }

    let detail = format!(
        "the shield of {} has no effect, because no node announces that zone",
        unshielded.join(" and ")
    );
    let remedy = "start a node with that --zone, or remove the shield; with copies=all, nodes do \
                  not announce their zones";
    Some(Finding::warning("origins", detail, remedy))
}
