//! Answers a download that has `?thumbnail`. [`gossip_cdn_service::read::thumbnails`] finds the
//! picture.

use actix_web::http::{StatusCode, header};
use actix_web::{HttpRequest, HttpResponse};
use gossip_cdn_protocol::ContentHash;
use gossip_cdn_schema::headers::entity_tag;
use gossip_cdn_schema::preconditions::ReadOutcome;
use gossip_cdn_server::content_policy::ContentPolicy;
use gossip_cdn_server::preconditions::preconditions_of;
use gossip_cdn_service::read::Found;
use gossip_cdn_service::read::thumbnails::Thumbnail;
use gossip_cdn_service::{Error, Service};

use crate::auth::principal;

/// Responds with the thumbnail of the version `found`, or with 304 if the client already has it.
pub(super) async fn respond(
    request: &HttpRequest,
    service: &Service,
    found: Found,
) -> Result<HttpResponse, Error> {
    let thumbnail = service.thumbnail(&principal(request), found).await?;
    let Some(Thumbnail { media_type, bytes }) = thumbnail else {
        let detail = "This file has no thumbnail.";
        return Err(Error::NotFound("no-thumbnail", detail.to_owned()));
    };

    let tag = entity_tag(&ContentHash::of(&bytes));
    let status = match preconditions_of(request.headers()).of_response(Some(&tag), None) {
        ReadOutcome::Proceed => StatusCode::OK,
        ReadOutcome::NotModified => StatusCode::NOT_MODIFIED,
        ReadOutcome::Failed => return Err(Error::Precondition(None)),
    };

    let mut response = HttpResponse::build(status);
    response
        .insert_header((header::ETAG, tag))
        .insert_header((header::CACHE_CONTROL, "no-cache"))
        .insert_header((header::X_CONTENT_TYPE_OPTIONS, "nosniff"));
    if let Some(policy) = ContentPolicy::Blob.header(media_type) {
        response.insert_header((header::CONTENT_SECURITY_POLICY, policy));
    }
    if status == StatusCode::NOT_MODIFIED {
        return Ok(response.finish());
    }
    Ok(response.content_type(media_type).body(bytes))
}
