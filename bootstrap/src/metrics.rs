//! Prometheus metrics that the bootstrap node serves at `/metrics`.

use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::network::Network;
use crate::registry::JoinOutcome;

type Labels = [(&'static str, &'static str); 1];

/// The counters that requests increment, and a gauge of the members.
#[derive(Debug, Clone, Default)]
pub struct Metrics {
    joins: Family<Labels, Counter>,
    refusals: Family<Labels, Counter>,
    members: Family<Labels, Gauge<u64, AtomicU64>>,
}

impl Metrics {
    /// Counts a valid join request by its outcome.
    pub fn joined(&self, outcome: JoinOutcome) {
        let label = match outcome {
            JoinOutcome::New => "new",
            JoinOutcome::Changed => "changed",
            JoinOutcome::Renewed => "renewed",
            JoinOutcome::Stale => "stale",
            JoinOutcome::Unremembered => "unremembered",
        };
        self.joins.get_or_create(&[("outcome", label)]).inc();
    }

    /// Counts a refused join request by the type of its error.
    pub fn refused(&self, kind: &'static str) {
        self.refusals.get_or_create(&[("kind", kind)]).inc();
    }

    /// Builds the Prometheus registry for one scrape, with the current numbers of members in
    /// `network`.
    pub fn registry(&self, network: &Network) -> Registry {
        for (state, count) in network.counts() {
            self.members
                .get_or_create(&[("state", state.name())])
                .set(count);
        }
        let mut registry = Registry::with_prefix("gossip_cdn_bootstrap");
        registry.register(
            "joins",
            "Accepted join requests, by outcome",
            self.joins.clone(),
        );
        registry.register(
            "refusals",
            "Refused join requests, by type of error",
            self.refusals.clone(),
        );
        registry.register(
            "members",
            "Registered members, by state",
            self.members.clone(),
        );
        registry
    }
}
