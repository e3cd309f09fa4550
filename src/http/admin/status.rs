//! `GET /-/status`, which reports this node's state and counters as JSON.

use actix_web::web::Data;
use actix_web::{HttpRequest, HttpResponse, get};
use gossip_cdn_protocol::model::grant::policy::Action;
use gossip_cdn_runtime::gossip;
use gossip_cdn_schema::status::StatusResponse;
use gossip_cdn_server::endpoints::Ready;
use gossip_cdn_service::Service;
use gossip_cdn_service::admin::StatusContext;
use gossip_cdn_service::auth::{Exposure, Resource};
use gossip_cdn_sites::Sites;

use crate::auth::may::{MayCreateBlob, MayReadNode};
use crate::errors::HttpError;
use crate::{State, auth, uncached_json};

/// Shows the status of this node.
#[utoipa::path(
    tag = "node",
    responses((status = 200, description = "The status of this node", body = StatusResponse)),
)]
#[get("/-/status")]
pub(crate) async fn status(
    may_read: Result<MayReadNode, HttpError>,
    may_write: Option<MayCreateBlob>,
    request: HttpRequest,
    service: Data<Service>,
    ready: Data<Ready>,
    state: Data<State>,
    sites: Data<Sites>,
) -> Result<HttpResponse, HttpError> {
    let mut cache = sites.describe_cache();
    if let Err(denied) = may_read {
        // Other members may read the status too. They authenticate with their node keys.
        let is_member = match gossip::caller_of(&request) {
            Some(node) => service.trusts(node)?.is_some(),
            None => false,
        };
        if !is_member {
            return Err(denied);
        }
        auth::allow(&request, Exposure::Private);
        // The member may belong to another owner, who must not learn the addresses of the origins.
        cache.origins.clear();
    }

    let surroundings = StatusContext {
        may_write: may_write.is_some(),
        is_admin: service.allows(&auth::principal(&request), Action::Admin, Resource::Node),
        certificate_expiry: (state.certificate_expiry)(),
        cache,
        scrub: super::scrub::describe(state.scrub.state()),
        jobs: state.jobs.all(),
        untrusted_proxies: state.untrusted_proxies.addresses(),
    };
    let response = service
        .status(&ready, &state.strangers, surroundings)
        .await?;
    Ok(uncached_json(response))
}
