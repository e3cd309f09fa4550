//! `GET /blobs/{id}/versions`, which lists a blob's concurrent versions and explains which one won
//! the conflict.

use actix_web::web::Data;
use actix_web::{HttpRequest, HttpResponse, get};
use gossip_cdn_protocol::model::grant::policy::Action;
use gossip_cdn_protocol::{BlobId, NodeId};
use gossip_cdn_schema::blobs::conflicts::{explain, names_in};
use gossip_cdn_schema::blobs::{LiveVersion, Versions};
use gossip_cdn_schema::links::link_of;
use gossip_cdn_service::auth::{Principal, Resource};
use gossip_cdn_service::{Error, Service};

use crate::auth::may::{May, MayRead, MayReadNode};
use crate::blobs::download::StaleQuery;
use crate::errors::HttpError;
use crate::links::base_url_of;

/// Lists the current version of a blob and any versions that conflict with it.
#[utoipa::path(
    tag = "blobs",
    params(("id" = String, Path, description = "The blob's GUID"), StaleQuery),
    responses(
        (
            status = 200,
            description = "The versions, starting with the current one",
            body = Versions,
        ),
        (
            status = 404,
            description = "The blob does not exist",
            content_type = "application/problem+json",
        ),
    ),
)]
#[get("/blobs/{id}/versions")]
pub(crate) async fn versions(
    May(blob): MayRead<BlobId>,
    may_see_members: Option<MayReadNode>,
    request: HttpRequest,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let record = service.blobs.record(blob).await?.unwrap_or_default();
    let record = service.encryption.for_display(blob, record);
    let winner = record.winner().ok_or(Error::UnknownBlob)?;
    // The payload gives the URL its bucket and key. Such a URL always names an object of this
    // node's owner, so leave the payload out for another owner's object, which then gets a URL by
    // GUID.
    let own_payload = match winner.content.payload() {
        Some(payload) if !service.is_foreign_object(blob) => Some(payload),
        Some(_) | None => None,
    };
    let acl = own_payload.and_then(|payload| payload.object()?.acl);
    let now = service.now();

    // The readers of a public file or a shared link must not learn the names and addresses of the
    // nodes.
    let label = |node: NodeId| {
        if may_see_members.is_some() {
            service.label_of(node)
        } else {
            node.to_string()
        }
    };

    let response = Versions {
        id: blob.to_string(),
        url: link_of(&base_url_of(&request, &service.settings), blob, own_payload),
        winner: winner.id().to_string(),
        reason: explain(&record, label),
        names: names_in(&record, label),
        public: !service.settings.is_locked
            || service.allows(
                &Principal::ANONYMOUS,
                Action::GetObject,
                Resource::Blob(blob),
            ),
        acl: acl.map(|acl| acl.name().to_owned()),
        versions: record
            .versions()
            .iter()
            .map(|version| LiveVersion::new(blob, version, now))
            .collect(),
    };
    Ok(HttpResponse::Ok()
        .insert_header(("Cache-Control", "no-cache"))
        .json(response))
}
