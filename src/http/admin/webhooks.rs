//! The routes and the metrics of webhooks, the receivers of bucket events.

use actix_web::web::{Data, Path};
use actix_web::{HttpResponse, delete, get, put};
use gossip_cdn_protocol::model::bucket::events::arn_of;
use gossip_cdn_schema::setup::webhooks::{
    StoredWebhookResponse, WebhookRequest, WebhookResponse, WebhooksResponse,
};
use gossip_cdn_server::exposition::Samples;
use gossip_cdn_service::Service;
use prometheus_client::registry::Registry;

use crate::NO_STORE;
use crate::auth::may::{MayAdmin, MayRead};
use crate::body::JsonBody;
use crate::errors::HttpError;

/// Lists the webhooks, with the state of their queues according to this node.
#[utoipa::path(
    tag = "buckets",
    responses((status = 200, description = "The webhooks", body = WebhooksResponse)),
)]
#[get("/-/webhooks")]
pub(crate) async fn list_webhooks(
    _may: MayRead,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    Ok(HttpResponse::Ok()
        .insert_header(NO_STORE)
        .json(WebhooksResponse {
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
    name: Path<String>,
    JsonBody(request): JsonBody<WebhookRequest>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let webhook = service
        .change_owner_settings(|settings| service.set_webhook(settings, &name, &request))
        .await?;
    let stored = StoredWebhookResponse {
        arn: arn_of(&name),
        secret: webhook.secret.reveal().to_owned(),
    };
    Ok(HttpResponse::Ok().insert_header(NO_STORE).json(stored))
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
    name: Path<String>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    service.remove_webhook(&name).await?;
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

pub(super) fn register(registry: &mut Registry, queues: &[WebhookResponse]) {
    let by_name = |value: fn(&WebhookResponse) -> u64| {
        Samples::Gauges(
            queues
                .iter()
                .map(|queue| (vec![("webhook", queue.name.clone())], value(queue)))
                .collect(),
        )
    };
    registry.register(
        "webhook_waiting_events",
        "Bucket events that wait for each webhook",
        by_name(|queue| queue.waiting),
    );
    registry.register(
        "webhook_delay_seconds",
        "For how long the oldest of them has waited",
        by_name(|queue| queue.delay_seconds),
    );
    registry.register(
        "webhook_dropped_events",
        "Events dropped from a full queue since the last reset",
        by_name(|queue| queue.dropped),
    );
}
