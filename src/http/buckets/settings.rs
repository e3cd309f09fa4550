//! The routes behind the console's forms for the settings of a bucket.
//!
//! Besides the admin right, each setting needs the action by which S3 reads or changes it.

use actix_web::web::Data;
use actix_web::{HttpRequest, HttpResponse, get, patch};
use gossip_cdn_schema::buckets::Consistency;
use gossip_cdn_server::request::note;
use gossip_cdn_service::auth::Resource;
use gossip_cdn_service::buckets::BucketConfig;
use gossip_cdn_service::{Error, Service};
use gossip_cdn_setup::bucket_edit::{BucketEdit, READ_ACTIONS, editable_settings};
use serde::Serialize;
use serde_json::{Map, Value};

use super::refuse_strong_at_guest;
use crate::auth::may::{May, MayAdmin, WholeBucket};
use crate::body::JsonBody;
use crate::errors::HttpError;
use crate::{auth, uncached_json};

/// The settings of a bucket.
#[derive(Debug, Serialize, utoipa::ToSchema)]
struct BucketSettingsResponse {
    /// Every setting that can be edited, by its name. It is null if it has its default.
    #[schema(value_type = Object)]
    settings: Map<String, Value>,
    /// The network's period for the trash, such as `7d`, which applies while `trash` is null.
    default_trash: String,
    /// Whether the network encrypts new objects, which applies while `encryption` is null.
    default_encryption: bool,
}

/// Returns all settings of a bucket, except for its site.
#[utoipa::path(
    tag = "buckets",
    params(("bucket" = String, Path, description = "The bucket's name")),
    responses(
        (status = 200, description = "The settings", body = BucketSettingsResponse),
        (
            status = 404,
            description = "The bucket does not exist",
            content_type = "application/problem+json",
        ),
    ),
)]
#[get("/-/settings/{bucket}")]
pub(crate) async fn show_settings(
    May(WholeBucket(name)): MayAdmin<WholeBucket>,
    request: HttpRequest,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    service.barriers.pass().await?;
    let principal = auth::principal(&request);
    for action in READ_ACTIONS {
        service.authorize(&principal, action, Resource::Bucket(&name))?;
    }
    let bucket = service.buckets.bucket(&name)?.ok_or(Error::UnknownBucket)?;
    let owner = service.owner_settings()?;
    Ok(uncached_json(BucketSettingsResponse {
        settings: editable_settings(&bucket.config)?,
        default_trash: owner.trash.unwrap_or_default().to_string(),
        default_encryption: owner.encrypts,
    }))
}

/// Changes settings of a bucket, unless somebody else has changed them since they were read.
///
/// The body has the old and the new value of each setting, such as
/// `{"max_objects": {"from": null, "to": 1000}}`. Null stands for the default.
#[utoipa::path(
    tag = "buckets",
    params(("bucket" = String, Path, description = "The bucket's name")),
    request_body = Object,
    responses(
        (status = 204, description = "The settings were saved"),
        (
            status = 400,
            description = "A name or a value is not valid, and nothing was changed",
            content_type = "application/problem+json",
        ),
        (
            status = 409,
            description = "A setting no longer has its old value, or does not fit the others",
            content_type = "application/problem+json",
        ),
    ),
)]
#[patch("/-/settings/{bucket}")]
pub(crate) async fn edit_settings(
    May(WholeBucket(name)): MayAdmin<WholeBucket>,
    request: HttpRequest,
    JsonBody(edit): JsonBody<BucketEdit>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    // The edit may name a webhook that another node has just added.
    service.barriers.pass().await?;
    let principal = auth::principal(&request);
    for action in edit.actions()? {
        service.authorize(&principal, action, Resource::Bucket(&name))?;
    }
    note(&request, |details| details.change = Some(edit.summary()));

    let owner = service.owner_settings()?;
    let apply = |config: &mut BucketConfig| {
        let was_eventual = config.is_eventual;
        edit.apply(&name, &owner, config)?;
        let becomes_strong = was_eventual && !config.is_eventual;
        refuse_strong_at_guest(&service, becomes_strong.then_some(Consistency::Strong))
    };
    let consent = auth::consent(&request);
    service.buckets.configure(&consent, &name, apply).await?;
    Ok(HttpResponse::NoContent().finish())
}
