//! The check of the origins of sites.

use gossip_cdn_schema::cache::CacheResponse;
use gossip_cdn_schema::plural::counted;

use super::Finding;

/// `None` if the node has no origin. A node learns about a server only from its requests to it.
pub(super) fn check(cache: &CacheResponse) -> Option<Finding> {
    let affected = Vec::from_iter(cache.origins.iter().filter(|(_, origin)| !origin.down.is_empty()));
    if affected.is_empty() {
        let detail = format!("none of the servers of {} is known to be down", counted(cache.origins.len(), "origin"));
        return (!cache.origins.is_empty()).then(|| Finding::fine("origins", detail));
    }
    let servers = Vec::from_iter(affected.iter().map(|(name, origin)| format!("{} of {name}", origin.down.join(" and "))));
    let detail = format!("this node gets no answer from {}", servers.join(", "));
    let remedy = "start that server, or correct its URL with `gossip-cdn site apply`; the node's log has the cause";
    Some(if affected.iter().all(|(_, origin)| origin.down.len() < origin.urls.len()) {
        Finding::warning("origins", format!("{detail}; a backup gets the requests"), remedy)
    } else {
        Finding::fault("origins", format!("{detail}; visitors get only what is cached"), remedy)
    })
}
