//! Keeps a site from serving the responses that were cached for an earlier one.
//!
//! The key of a cached response has a host name, an origin and the name of its site, which a later
//! site may have too. So the responses of each pair of a host name and an origin are purged when a
//! site gains that pair. A purge at its removal would miss the responses that are stored until all
//! nodes have heard of the removal.

use std::collections::BTreeSet;

use gossip_cdn_cache::Worker;
use gossip_cdn_protocol::model::bucket::site::SiteSettings;
use gossip_cdn_protocol::model::owner::purge::{PurgeTarget, WINDOW};
use gossip_cdn_service::Service;

use crate::site::parse_settings;

/// Purges the responses of each pair of a domain and an origin that `settings` add to the site
/// `name`. Call this before the settings are stored, so that no node serves such a response first.
///
/// A node that does not confirm the purge learns of it later, as of any other purge.
pub async fn purge_leftovers(
    service: &Service,
    worker: &Worker,
    name: &str,
    settings: &SiteSettings,
) {
    let present = match service.sites.named(name) {
        Some(record) => targets_of(name, &record.settings),
        None => BTreeSet::new(),
    };
    let added = Vec::from_iter(targets_of(name, settings).difference(&present).copied());
    for targets in added.chunks(WINDOW) {
        worker.purge(targets.to_vec()).await;
    }
}

/// Returns a purge target for each pair of a domain and an origin of a site. An invalid site has
/// none, because it is not served.
fn targets_of(name: &str, settings: &SiteSettings) -> BTreeSet<PurgeTarget> {
    let mut targets = BTreeSet::new();
    let Ok((_, origins)) = parse_settings(name, settings) else {
        return targets;
    };
    for origin in &origins {
        for domain in &settings.domains {
            targets.insert(origin.purge_target(domain));
        }
    }
    targets
}
