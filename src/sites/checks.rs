//! Checks whether the host names of sites lead to the nodes and have certificates, and whether
//! their origins answer (proposal 0096).
//!
//! 1. Only stored names and URLs are looked up and called, which an admin of the network has
//!    chosen. A node at which anybody can choose them calls nobody.
//! 2. All checks of a request end within `DEADLINE`. A node runs at most `MAX_RUNNING` at a
//!    time, over all requests.
//! 3. A check changes nothing. In particular, it marks no origin as down.

mod certificate;
mod dns;
mod lookup;
mod origin;
mod visitor;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use gossip_cdn_cache::Worker;
use gossip_cdn_schema::site::checks::{
    CheckResult, CheckState, CheckedName, CheckedOrigin, NamesResponse,
};
use gossip_cdn_schema::site::dns::DnsResponse;
use gossip_cdn_service::Service;
use gossip_cdn_service::sites::SiteRecord;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

pub use self::certificate::{CertificateSource, CertificateState};
use self::lookup::Lookups;
use crate::Sites;

/// How long the checks of one request may take together.
const DEADLINE: Duration = Duration::from_secs(10);
/// The most names and servers that a node checks at a time: all names of one site.
const MAX_RUNNING: usize = 32;
/// The label that takes the place of `*` when a wildcard name is tried.
const SAMPLE_LABEL: &str = "gossip-cdn-check";

/// What the checks of all workers of a node share.
pub struct Checker {
    certificates: Box<dyn CertificateSource>,
    lookups: Lookups,
    /// One permit for each running check.
    turns: Semaphore,
}

impl Checker {
    /// Creates the checker of a node that has these certificates.
    pub fn new(certificates: Box<dyn CertificateSource>) -> Self {
        Self {
            certificates,
            lookups: Lookups::new(),
            turns: Semaphore::new(MAX_RUNNING),
        }
    }

    /// Returns whether the node has no site, and no name of its own that gets a certificate.
    pub fn has_nothing_to_check(&self, sites: &Sites) -> bool {
        sites.records.all().is_empty() && self.certificates.acme_names().is_empty()
    }
}

/// The checks of one request.
pub struct Checkup<'a> {
    /// The checker of the node.
    pub checker: &'a Checker,
    /// The sites of the node.
    pub sites: &'a Sites,
    /// The service of this thread.
    pub service: &'a Service,
    /// The cache of this thread.
    pub worker: &'a Worker,
    /// The addresses of the owner's nodes, and the domains of their name servers.
    pub network: &'a DnsResponse,
}

/// A host name that is to be checked.
struct Subject {
    /// The name as it is configured, perhaps with a `*`.
    domain: String,
    /// The name as it is reported: `domain`, or that of a preview.
    name: String,
    site: Option<String>,
}

impl Checkup<'_> {
    /// Checks the names and the origins of one site. With `preview`, only its wildcard names are
    /// checked, with the name of that preview in place of the `*`.
    pub async fn check_site(
        &self,
        record: Arc<SiteRecord>,
        preview: Option<&str>,
    ) -> NamesResponse {
        let mut subjects = subjects_of(&record);
        if let Some(preview) = preview {
            subjects.retain(|subject| subject.domain.starts_with('*'));
            for subject in &mut subjects {
                subject.name = subject.domain.replacen('*', preview, 1);
            }
        }
        self.run(subjects, &[record]).await
    }

    /// Checks all sites, and all further names for which this node gets certificates: its own, and
    /// those of previews.
    pub async fn check_all(&self) -> NamesResponse {
        let records = self.sites.records.all();
        let mut subjects = Vec::new();
        for record in &records {
            subjects.extend(subjects_of(record));
        }

        let listed: BTreeSet<String> = subjects.iter().map(|it| it.name.clone()).collect();
        for name in self.checker.certificates.acme_names() {
            if listed.contains(&name) {
                continue;
            }
            // A further name is a preview's if a site serves it, and otherwise the node's own.
            let (domain, site) = match self.sites.records.find(|| Some(name.clone())) {
                Some(preview) => (preview.domain, Some(preview.record.name.clone())),
                None => (name.clone(), None),
            };
            subjects.push(Subject { domain, name, site });
        }
        self.run(subjects, &records).await
    }

    /// Checks the names `subjects`, and the origins of the sites `records`.
    async fn run(&self, subjects: Vec<Subject>, records: &[Arc<SiteRecord>]) -> NamesResponse {
        let deadline = Instant::now() + DEADLINE;
        let names = subjects
            .into_iter()
            .map(|subject| self.check_name(subject, deadline));
        let origins = records
            .iter()
            .map(|record| self.check_origins(record, deadline));

        let (names, origins) = join(join_all(names), join_all(origins)).await;
        NamesResponse {
            names,
            origins: origins.into_iter().flatten().collect(),
        }
    }

    /// Checks where a host name leads, and then judges its certificate in view of that route.
    async fn check_name(&self, subject: Subject, deadline: Instant) -> CheckedName {
        let checking = self.run_limited(deadline, || dns::check(self, &subject));
        let (dns, route) = match checking.await {
            Some(outcome) => outcome,
            None => (out_of_time(), dns::Route::Unconfirmed),
        };
        let state = self.checker.certificates.state(&subject.name);
        CheckedName {
            dns,
            certificate: certificate::judge(&subject.name, state, route, self.service.now()),
            name: subject.name,
            site: subject.site,
        }
    }

    /// Checks each server of each origin of a site.
    async fn check_origins(
        &self,
        record: &Arc<SiteRecord>,
        deadline: Instant,
    ) -> Vec<CheckedOrigin> {
        let mut checks = Vec::new();
        for (name, settings) in &record.settings.origins {
            for (index, url) in settings.urls.iter().enumerate() {
                checks.push(async move {
                    let checking =
                        self.run_limited(deadline, || origin::check(self, record, name, index));
                    CheckedOrigin {
                        site: record.name.clone(),
                        name: name.clone(),
                        url: url.clone(),
                        response: checking.await.unwrap_or_else(out_of_time),
                    }
                });
            }
        }
        join_all(checks).await
    }

    /// Waits until fewer than [`MAX_RUNNING`] checks run, and then runs the one that `start`
    /// returns. Returns `None` if it has not ended by `deadline`.
    async fn run_limited<F: Future>(
        &self,
        deadline: Instant,
        start: impl FnOnce() -> F,
    ) -> Option<F::Output> {
        let checking = async {
            let _turn = self.checker.turns.acquire().await.ok()?;
            // At the deadline, the running checks are cancelled, which frees their turns. The
            // waiting ones must not start then.
            if Instant::now() >= deadline {
                return None;
            }
            Some(Box::pin(start()).await)
        };
        timeout_at(deadline, checking).await.ok()?
    }
}

/// Lists the host names of a site, including those that redirect.
fn subjects_of(record: &SiteRecord) -> Vec<Subject> {
    let mut subjects = Vec::new();
    for name in record.settings.names() {
        subjects.push(Subject {
            domain: name.clone(),
            name: name.clone(),
            site: Some(record.name.clone()),
        });
    }
    subjects
}

/// Returns a name that a visitor could use: `name` itself, or one that its wildcard covers.
pub fn sample_host(name: &str) -> String {
    name.replacen('*', SAMPLE_LABEL, 1)
}

/// Returns whether browsers resolve `name` to their own machine, without DNS (RFC 6761).
fn is_localhost(name: &str) -> bool {
    name.ends_with(".localhost")
}

fn out_of_time() -> CheckResult {
    CheckResult::new(CheckState::Unknown, "was not checked in time")
        .with_remedy("check its site alone, with `gossip-cdn site show`")
}
