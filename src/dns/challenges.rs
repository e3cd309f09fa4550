//! Proves a name to a certificate authority by a TXT record (DNS-01; RFC 8555 section 8.4).
//!
//! A challenge is part of its node's profile, so the name servers learn it from their probes. That
//! needs no majority, and a name server that returns has it before its first answer. One name has
//! the challenges of all orders, because an authority is content if any record matches.

use std::time::Duration;

use gossip_cdn_service::Service;
use hickory_proto::rr::{Name, RecordType};
use tokio::time::{sleep, timeout};

use crate::Dns;
use crate::profile::probe_others;
use crate::records::name_of;
use crate::resolver::resolve;

/// How long an order waits for the name servers: several rounds of their probes.
const PROPAGATION: Duration = Duration::from_secs(20);
/// How often it asks them meanwhile.
const LOOK: Duration = Duration::from_millis(500);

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
    /// Publishes the text of a challenge, and waits a bounded time until all name servers that
    /// answer have it.
    pub async fn publish(&self, service: &Service, text: String) -> Challenge<'_> {
        self.challenges.lock().insert(text.clone());
        let challenge = Challenge { dns: self, text };
        let is_served = async || {
            let Ok(others) = probe_others(service).await else {
                return false;
            };
            let profiles = others
                .into_values()
                .chain([self.profile_if_ready(service).await]);
            profiles
                .filter_map(|profile| profile.served)
                .all(|served| served.contains(&challenge.text))
        };
        let waiting = async {
            while !is_served().await {
                sleep(LOOK).await;
            }
        };
        timeout(PROPAGATION, waiting).await.ok();
        challenge
    }
}

/// Whether an authority that looks for the challenge of a host name, which may begin with `*.`,
/// gets to the owner's name servers. The resolver of this machine is asked, because an authority
/// allows only a few failed attempts.
pub async fn has_challenges_delegated(service: &Service, host: &str) -> bool {
    let domains = service.owner_settings().unwrap_or_default().domains;
    let markers = Vec::from_iter(
        domains
            .keys()
            .filter_map(|domain| name_of(domain))
            .map(|apex| marker(&apex)),
    );
    let Some(name) = challenge_name(host).filter(|_| !markers.is_empty()) else {
        return false;
    };
    let response = resolve(&name, RecordType::TXT).await;
    response.is_some_and(|response| {
        response
            .answers
            .iter()
            .any(|record| markers.contains(&record.data.to_string()))
    })
}

/// The name at which an authority looks for the challenge of a host name.
pub(crate) fn challenge_name(host: &str) -> Option<Name> {
    name_of(&format!(
        "_acme-challenge.{}",
        host.trim_start_matches("*.")
    ))
}

/// A text that is always among the challenges of a domain. It shows that a name leads there, and
/// keeps resolvers from remembering that there was no record.
pub(crate) fn marker(apex: &Name) -> String {
    format!("gossip-cdn={}", apex.to_ascii())
}
