//! The checks of the origins of sites.

use gossip_cdn_schema::cache::CacheResponse;
use gossip_cdn_schema::members::Members;
use gossip_cdn_schema::plural::counted;

use super::Finding;

/// `None` if the node has no origin. A node learns about a server only from its requests to it.
pub(super) fn check(cache: &CacheResponse) -> Option<Finding> {
    let affected = Vec::from_iter(
        cache
            .origins
            .iter()
            .filter(|(_, origin)| !origin.down.is_empty()),
    );
    if affected.is_empty() {
        let detail = format!(
            "none of the servers of {} is known to be down",
            counted(cache.origins.len(), "origin")
        );
        return (!cache.origins.is_empty()).then(|| Finding::fine("origins", detail));
    }
    let servers = Vec::from_iter(
        affected
            .iter()
            .map(|(name, origin)| format!("{} of {name}", origin.down.join(" and "))),
    );
    let detail = format!("this node gets no answer from {}", servers.join(", "));
    let remedy = "start that server, or correct its URL with `gossip-cdn site apply`; the node's \
                  log has the cause";
    Some(
        if affected
            .iter()
            .all(|(_, origin)| origin.down.len() < origin.urls.len())
        {
            Finding::warning(
                "origins",
                format!("{detail}; a backup gets the requests"),
                remedy,
            )
        } else {
            Finding::fault(
                "origins",
                format!("{detail}; visitors get only what is cached"),
                remedy,
            )
        },
    )
}

/// `None` unless the shield of an origin is a zone that no member announces.
pub(super) fn empty_shields(cache: &CacheResponse, known: &Members) -> Option<Finding> {
    let is_empty = |zone: &String| {
        known
            .members
            .iter()
            .all(|member| member.zone.as_ref() != Some(zone))
    };
    let affected = cache
        .origins
        .iter()
        .filter(|(_, origin)| origin.shield.as_ref().is_some_and(is_empty));
    let names = Vec::from_iter(affected.map(|(name, _)| name.as_str()));
    let detail = format!(
        "the shield of {} has no effect, because no node announces that zone",
        names.join(" and ")
    );
    let remedy = "start a node with that --zone, or remove the shield; with copies=all, nodes do \
                  not announce their zones";
    (!names.is_empty()).then(|| Finding::warning("origins", detail, remedy))
}
