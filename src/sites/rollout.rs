//! Makes all live nodes of the owner catch up on a site, and reports those that do not serve a
//! change yet.

use std::time::Duration;

use actix_web::HttpResponse;
use actix_web::http::{Method, StatusCode};
use actix_web::web::Payload;
use futures_util::{StreamExt as _, stream};
use gossip_cdn_protocol::calls::Target;
use gossip_cdn_runtime::owner_calls::{OwnerCall, read_question};
use gossip_cdn_schema::site::VisitorRequest;
use gossip_cdn_schema::site::admin::RolloutResponse;
use gossip_cdn_schema::site::paths::Spellings;
use gossip_cdn_server::problem::Problem;
use gossip_cdn_service::Service;
use gossip_cdn_service::sites::SiteName;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use crate::Sites;

/// How long a node waits until it serves a change, before it answers that it does not.
const WAIT: Duration = Duration::from_secs(3);
/// How often a waiting node checks whether it serves the change.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long a call may take.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of nodes that are called at the same time.
const CONCURRENT_CALLS: usize = 64;

/// What the nodes are to serve, besides the latest record of a site.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Rollout {
    /// The name of the site.
    pub site: String,
    /// The number of a release whose pages they show, unless they show a later one.
    pub release: Option<u64>,
    /// The name of a preview for which they have their certificates.
    pub preview: Option<String>,
}

impl Sites {
    /// Makes all live nodes of the owner catch up on a site, and reports which of them serve the
    /// change. Takes a few seconds at most.
    pub async fn roll_out(&self, service: &Service, rollout: &Rollout) -> RolloutResponse {
        let mut live = Vec::new();
        let mut absent = Vec::new();
        for (_, state, target) in service.own_members().await.unwrap_or_default() {
            if state.is_live() {
                live.push(target);
            } else {
                absent.push(target.address);
            }
        }

        let ask = async |target: Target| {
            let is_served = ask_peer(service, &target, rollout).await;
            (target.address, is_served)
        };
        let ask_peers = stream::iter(live)
            .map(&ask)
            .buffer_unordered(CONCURRENT_CALLS)
            .collect::<Vec<_>>();
        let (mut answers, is_served_here) =
            tokio::join!(ask_peers, self.catch_up(service, rollout));
        answers.push((service.settings.address.clone(), is_served_here));

        let mut confirmed = 0;
        let mut pending = Vec::new();
        for (address, is_served) in answers {
            if is_served {
                confirmed += 1;
            } else {
                pending.push(address);
            }
        }
        // Under these host names, a redirect or an origin hides the release's front page.
        let hidden = self
            .host_names_of(rollout)
            .into_iter()
            .filter(|name| !self.serves_root_from_files(name))
            .map(|name| name.host)
            .collect();
        RolloutResponse {
            confirmed,
            pending,
            absent,
            hidden,
        }
    }

    /// Answers an [`OwnerCall::Rollout`] from an authenticated peer: with 204 if this node serves
    /// the change, and with 202 if it does not yet.
    pub async fn on_rollout(
        &self,
        service: &Service,
        body: Payload,
    ) -> Result<HttpResponse, Problem> {
        let rollout = read_question(body).await?;
        if self.catch_up(service, &rollout).await {
            Ok(HttpResponse::NoContent().finish())
        } else {
            Ok(HttpResponse::Accepted().finish())
        }
    }

    /// Catches up on the sites, and waits up to [`WAIT`] until this node serves the change. Returns
    /// whether it does.
    async fn catch_up(&self, service: &Service, rollout: &Rollout) -> bool {
        let wait_until_served = async {
            if service.catch_up_on_sites().await.is_err() {
                return false;
            }
            self.local_releases.wake.notify_waiters();
            while !self.is_served(rollout) {
                sleep(POLL_INTERVAL).await;
            }
            true
        };
        timeout(WAIT, wait_until_served).await.unwrap_or(false)
    }

    /// Returns whether this node serves the change that `rollout` names:
    ///
    /// - for a preview, if it has the certificates for its host names;
    /// - for a release, if it serves that release or a later one;
    /// - always, if `rollout` names neither.
    fn is_served(&self, rollout: &Rollout) -> bool {
        if rollout.preview.is_some() {
            let names = self.host_names_of(rollout);
            return !names
                .iter()
                .any(|name| (self.lacks_certificate)(&name.host));
        }
        let Some(number) = rollout.release else {
            return true;
        };
        let held = self.local_releases.held(&rollout.site);
        held.is_some_and(|held| held.release.number >= number)
    }

    /// Returns the host names under which the release or the preview of `rollout` is to be served.
    fn host_names_of(&self, rollout: &Rollout) -> Vec<SiteName> {
        let mut names = Vec::new();
        for domain in self.records.domains_of(&rollout.site) {
            // Previews are served under the wildcard domains, and releases under the others.
            let host = match (domain.strip_prefix('*'), &rollout.preview) {
                (Some(suffix), Some(preview)) => format!("{preview}{suffix}"),
                (None, None) if rollout.release.is_some() => domain,
                _ => continue,
            };
            if let Some(name) = self.records.find(|| Some(host)) {
                names.push(name);
            }
        }
        names
    }

    /// Returns whether a request for `/` under `name` gets the site's files, rather than a redirect
    /// or an origin.
    fn serves_root_from_files(&self, name: &SiteName) -> bool {
        let Ok(site) = self.site(&name.record) else {
            return false;
        };
        let Some(root) = Spellings::of_request("/") else {
            return false;
        };
        let asked = VisitorRequest {
            host: &name.host,
            ..VisitorRequest::default()
        };
        let decision = site.rules.decide(name, &root, &asked);
        decision.origin.is_none() && decision.redirect.is_none()
    }
}

/// Sends `rollout` to another node. Returns whether the node answers that it serves the change.
async fn ask_peer(service: &Service, target: &Target, rollout: &Rollout) -> bool {
    let request = service
        .peers
        .request(Method::POST, service.id(), target, OwnerCall::Rollout)
        .timeout(TIMEOUT);
    let response = request.send_json(rollout).await;
    response.is_ok_and(|response| response.status() == StatusCode::NO_CONTENT)
}
