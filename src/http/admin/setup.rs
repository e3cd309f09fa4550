//! The routes behind `gossip-cdn apply` and `gossip-cdn export`.

use actix_web::web::{Data, Query};
use actix_web::{HttpRequest, HttpResponse, get, put};
use gossip_cdn_cache::Worker;
use gossip_cdn_schema::setup::{AppliedResponse, Setup};
use gossip_cdn_server::request::note;
use gossip_cdn_service::Service;
use gossip_cdn_service::admin::consequences::Naming;
use gossip_cdn_setup::Plan;
use serde::Deserialize;

use crate::auth::may::MayManageAccess;
use crate::body::JsonBody;
use crate::errors::HttpError;
use crate::{auth, uncached_json};

/// How to apply a setup.
#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ApplyQuery {
    /// Also remove the keys, sites, webhooks and settings that the setup leaves out. No bucket is
    /// ever removed.
    prune: bool,
    /// Only show the difference, and change nothing.
    dry_run: bool,
}

/// Describes the buckets, keys, sites and webhooks, without secrets.
#[utoipa::path(
    tag = "node",
    responses((status = 200, description = "The present state", body = Setup)),
)]
#[get("/-/setup")]
pub(crate) async fn export(
    _may: MayManageAccess,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    Ok(uncached_json(gossip_cdn_setup::export(&service).await?))
}

/// Makes the network match a setup. After an error of the server, some changes may have been made:
/// repeat the request.
#[utoipa::path(
    tag = "node",
    params(ApplyQuery),
    request_body = Setup,
    responses(
        (status = 200, description = "The changes", body = AppliedResponse),
        (
            status = 409,
            description = "The setup ends something that it does not name, and nothing was changed",
            content_type = "application/problem+json",
        ),
        (
            status = 400,
            description = "An entry is wrong, and nothing was changed",
            content_type = "application/problem+json",
        ),
    ),
)]
#[put("/-/setup")]
pub(crate) async fn apply(
    _may: MayManageAccess,
    request: HttpRequest,
    query: Query<ApplyQuery>,
    JsonBody(setup): JsonBody<Setup>,
    service: Data<Service>,
    worker: Data<Worker>,
) -> Result<HttpResponse, HttpError> {
    // A setup may restrict the host names, and must not lock out the client that sends it.
    super::hosts::note_own_host(&request, &service).await;
    let plan = Plan::new(&service, &auth::principal(&request), setup, query.prune).await?;
    let consequences = plan.consequences();
    let changes = if query.dry_run {
        auth::note_routine(&request);
        plan.changes()
    } else {
        // The naming decides which consequences need no confirmation.
        let naming = if query.prune {
            Naming::PruningFile
        } else {
            Naming::File
        };
        let consent = auth::consent_with_naming(&request, naming);
        plan.apply(&worker, &consent).await?
    };
    // The audit log lists only changes that were really made.
    let logged_change = if query.dry_run {
        "dry run".to_owned()
    } else {
        changes.join("; ")
    };
    note(&request, |details| details.change = Some(logged_change));
    Ok(uncached_json(AppliedResponse {
        changes,
        consequences,
    }))
}
