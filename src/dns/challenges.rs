//! Proves a name to a certificate authority by a TXT record (DNS-01; RFC 8555 section 8.4).
//!
//! A challenge is part of its node's profile, so the name servers learn it from their probes. That
//! needs no majority, and a name server that returns has it before its first answer. One name has
//! the challenges of all orders, because an authority needs only one matching record.

use std::time::Duration;

use gossip_cdn_service::Service;
use hickory_proto::rr::RecordType;
use tokio::time::{sleep, timeout};

use crate::Dns;
use crate::profile::probe_others;
use crate::records::{challenge_name, marker, name_of};
use crate::resolver::resolve;

/// How long an order waits for the name servers: several rounds of their probes.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(20);
/// How often it asks them meanwhile.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A challenge that the name servers answer with until this is dropped.
pub struct Challenge<'a> {
    dns: &'a Dns,
    text: String,
}

impl Drop for Challenge<'_> {
    fn drop(&mut self) {
        self.dns.challenges.lock().remove(&self.text);
    }
}

impl Dns {
    /// Publishes the text of a challenge, and waits a bounded time until all reachable name servers
    /// serve it.
    pub async fn publish(&self, service: &Service, text: String) -> Challenge<'_> {
        self.challenges.lock().insert(text.clone());
        let challenge = Challenge { dns: self, text };
        let propagation = async {
            while !self.is_served_everywhere(service, &challenge.text).await {
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(PROPAGATION_TIMEOUT, propagation).await.ok();
        challenge
    }

    /// Probes all nodes, and returns whether every name server that answers serves the challenge.
    async fn is_served_everywhere(&self, service: &Service, challenge: &str) -> bool {
        let Ok(mut profiles) = probe_others(service).await else {
            return false;
        };
        profiles.insert(service.id(), self.profile_assuming_ready(service).await);
        profiles
            .values()
            .filter_map(|profile| profile.served.as_ref())
            .all(|served| served.contains(challenge))
    }
}

/// Returns whether a certificate authority that looks up the challenge for `host`, which may begin
/// with `*.`, would reach the owner's name servers.
///
/// This asks the machine's resolver first, because an authority allows only a few failed attempts.
pub async fn has_challenges_delegated(service: &Service, host: &str) -> bool {
    let domains = service.owner_settings().unwrap_or_default().domains;
    let markers: Vec<String> = domains
        .keys()
        .filter_map(|domain| name_of(domain))
        .map(|apex| marker(&apex))
        .collect();
    if markers.is_empty() {
        return false;
    }
    let Some(name) = challenge_name(host) else {
        return false;
    };
    let Some(response) = resolve(&name, RecordType::TXT).await else {
        return false;
    };
    // The owner's name servers add a marker to the challenges of each domain.
    response
        .answers
        .iter()
        .any(|record| markers.contains(&record.data.to_string()))
}
