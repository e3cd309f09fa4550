//! Makes all live nodes of the owner catch up on a site, and reports those that do not serve a
//! change yet.

use std::time::Duration;

use actix_web::HttpResponse;
use actix_web::http::{Method, StatusCode};
use actix_web::web::Payload;
use futures_util::{StreamExt as _, stream};
use gossip_cdn_protocol::calls::Target;
use gossip_cdn_runtime::owner_calls::{OwnerCall, read_question};
use gossip_cdn_schema::site::Asked;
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
/// How often it looks meanwhile.
const LOOK: Duration = Duration::from_millis(10);
/// How long a call may take.
const TIMEOUT: Duration = Duration::from_secs(5);
/// So many nodes are called at once.
const AT_ONCE: usize = 64;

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
    /// Asks all nodes of the owner, for a few seconds at most.
    pub async fn roll_out(&self, service: &Service, rollout: &Rollout) -> RolloutResponse {
        let (live, absent): (Vec<_>, Vec<_>) = service
            .own_members()
            .await
            .unwrap_or_default()
            .into_iter()
            .partition(|(_, state, _)| state.is_live());
        let ask = async |target: Target| {
            let request = service
                .peers
                .request(Method::POST, service.id(), &target, OwnerCall::Rollout)
                .timeout(TIMEOUT);
            (
                request
                    .send_json(rollout)
                    .await
                    .is_ok_and(|response| response.status() == StatusCode::NO_CONTENT),
                target.address,
            )
        };
        let others = stream::iter(live)
            .map(|(.., target)| ask(target))
            .buffer_unordered(AT_ONCE)
            .collect::<Vec<_>>();
        let (mut all, is_served) = tokio::join!(others, self.serves(service, rollout));
        all.push((is_served, service.settings.address.clone()));
        RolloutResponse {
            confirmed: all.iter().filter(|(is_served, _)| *is_served).count(),
            pending: all
                .into_iter()
                .filter(|(is_served, _)| !is_served)
                .map(|(_, address)| address)
                .collect(),
            absent: absent
                .into_iter()
                .map(|(.., target)| target.address)
                .collect(),
            hidden: self
                .names_of(rollout)
                .into_iter()
                .filter(|name| !self.shows_files(name))
                .map(|name| name.host)
                .collect(),
        }
    }

    /// Answers an [`OwnerCall::Rollout`] of a node that has been admitted.
    pub async fn on_rollout(
        &self,
        service: &Service,
        body: Payload,
    ) -> Result<HttpResponse, Problem> {
        let rollout = read_question(body).await?;
        Ok(if self.serves(service, &rollout).await {
            HttpResponse::NoContent()
        } else {
            HttpResponse::Accepted()
        }
        .finish())
    }

    async fn serves(&self, service: &Service, rollout: &Rollout) -> bool {
        let is_served = || match rollout.preview {
            Some(_) => !self
                .names_of(rollout)
                .iter()
                .any(|name| (self.lacks_certificate)(&name.host)),
            None => rollout.release.is_none_or(|number| {
                self.keeper
                    .held(&rollout.site)
                    .is_some_and(|held| held.release.number >= number)
            }),
        };
        let catching_up = async {
            service.catch_up_on_sites().await.ok()?;
            self.keeper.wake.notify_waiters();
            while !is_served() {
                sleep(LOOK).await;
            }
            Some(())
        };
        timeout(WAIT, catching_up).await == Ok(Some(()))
    }

    /// The host names that are meant to show a release or a preview.
    fn names_of(&self, rollout: &Rollout) -> Vec<SiteName> {
        let host = |domain: String| match (domain.strip_prefix('*'), &rollout.preview) {
            (Some(parent), Some(preview)) => Some(format!("{preview}{parent}")),
            (None, None) if rollout.release.is_some() => Some(domain),
            _ => None,
        };
        self.records
            .domains_of(&rollout.site)
            .into_iter()
            .filter_map(|domain| self.records.find(|| host(domain)))
            .collect()
    }

    fn shows_files(&self, name: &SiteName) -> bool {
        let Some((site, first_page)) = self.site(&name.record).ok().zip(Spellings::of_request("/"))
        else {
            return false;
        };
        let decision = site.rules.decide(
            name,
            &first_page,
            &Asked {
                host: &name.host,
                ..Asked::default()
            },
        );
        decision.origin.is_none() && decision.redirect.is_none()
    }
}
