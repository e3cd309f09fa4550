//! The routes and the metrics of webhooks, the receivers of bucket events.

use std::collections::BTreeMap;

use actix_web::web::{Data, Path};
use actix_web::{HttpRequest, HttpResponse, delete, get, put};
use gossip_cdn_protocol::model::bucket::events::arn_of;
use gossip_cdn_schema::setup::webhooks::{
    StoredWebhookResponse, WebhookRequest, WebhookResponse, WebhooksResponse,
};
use gossip_cdn_server::exposition::Samples;
use gossip_cdn_service::Service;
use prometheus_client::registry::Registry;

use crate::auth;
use crate::auth::may::{MayAdmin, MayReadNode};
use crate::body::JsonBody;
use crate::errors::HttpError;
use crate::uncached_json;

/// Lists the webhooks, with the state of their queues according to this node.
#[utoipa::path(
    tag = "buckets",
    responses((status = 200, description = "The webhooks", body = WebhooksResponse)),
)]
#[get("/-/webhooks")]
pub(crate) async fn list_webhooks(
    _may: MayReadNode,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    Ok(uncached_json(WebhooksResponse {
        webhooks: service.webhook_queues()?,
    }))
}

/// Adds or changes a webhook.
#[utoipa::path(
    tag = "buckets",
    params(("name" = String, Path, description = "The webhook's name")),
    request_body = WebhookRequest,
    responses(
        (status = 200, description = "The webhook is stored", body = StoredWebhookResponse),
        (
            status = 400,
            description = "A value is not valid",
            content_type = "application/problem+json",
        ),
    ),
)]
#[put("/-/webhooks/{name}")]
pub(crate) async fn put_webhook(
    _may: MayAdmin,
    request: HttpRequest,
    name: Path<String>,
    JsonBody(body): JsonBody<WebhookRequest>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let endpoint = service
        .change_owner_settings(&auth::consent(&request), |settings| {
            service.set_webhook(settings, &name, &body)
        })
        .await?;
    let stored = StoredWebhookResponse {
        arn: arn_of(&name),
        secret: endpoint.secret.reveal().to_owned(),
    };
    Ok(uncached_json(stored))
}

/// Removes a webhook, and the events that wait for it.
#[utoipa::path(
    tag = "buckets",
    params(("name" = String, Path, description = "The webhook's name")),
    responses(
        (status = 204, description = "The webhook is removed"),
        (
            status = 404,
            description = "There is no such webhook",
            content_type = "application/problem+json",
        ),
        (
            status = 409,
            description = "A bucket sends events to it",
            content_type = "application/problem+json",
        ),
    ),
)]
#[delete("/-/webhooks/{name}")]
pub(crate) async fn remove_webhook(
    _may: MayAdmin,
    request: HttpRequest,
    name: Path<String>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    service
        .remove_webhook(&auth::consent(&request), &name)
        .await?;
    Ok(HttpResponse::NoContent().finish())
}

/// Sets the number of a webhook's dropped events to zero.
#[utoipa::path(
    tag = "buckets",
    params(("name" = String, Path, description = "The webhook's name")),
    responses(
        (status = 204, description = "The number is zero"),
        (
            status = 404,
            description = "There is no such webhook",
            content_type = "application/problem+json",
        ),
    ),
)]
#[delete("/-/webhooks/{name}/dropped")]
pub(crate) async fn reset_webhook(
    _may: MayAdmin,
    name: Path<String>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    service.reset_webhook(&name).await?;
    Ok(HttpResponse::NoContent().finish())
}

/// Registers the metrics of each webhook's queue.
pub(super) fn register(registry: &mut Registry, queues: &[WebhookResponse]) {
    let mut waiting = BTreeMap::new();
    let mut delays = BTreeMap::new();
    let mut dropped = BTreeMap::new();
    for queue in queues {
        let labels = vec![("webhook", queue.name.clone())];
        waiting.insert(labels.clone(), queue.waiting);
        delays.insert(labels.clone(), queue.delay_seconds);
        dropped.insert(labels, queue.dropped);
    }

    registry.register(
        "webhook_waiting_events",
        "Bucket events that wait for each webhook",
        Samples::Gauges(waiting),
    );
    registry.register(
        "webhook_delay_seconds",
        "For how long the oldest of them has waited",
        Samples::Gauges(delays),
    );
    registry.register(
        "webhook_dropped_events",
        "Events dropped from a full queue since the last reset",
        Samples::Gauges(dropped),
    );
}
