//! Answers a download that has `?thumbnail`. [`gossip_cdn_service::read::thumbnails`] finds the
//! picture.

use actix_web::http::header;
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

/// Answers with the thumbnail of a version that the client may read.
pub(super) async fn answer(
    request: &HttpRequest,
    service: &Service,
    found: Found,
) -> Result<HttpResponse, Error> {
    let none = || Error::NotFound("no-thumbnail", "This file has no thumbnail.".to_owned());
    let Thumbnail { media_type, bytes } = service
        .thumbnail(&principal(request), found)
        .await?
        .ok_or_else(none)?;
    let tag = entity_tag(&ContentHash::of(&bytes));
    let is_known = match preconditions_of(request.headers()).of_response(Some(&tag), None) {
        ReadOutcome::Proceed => false,
        ReadOutcome::NotModified => true,
        ReadOutcome::Failed => return Err(Error::Precondition(None)),
    };
    let mut answer = if is_known {
        HttpResponse::NotModified()
    } else {
        HttpResponse::Ok()
    };
    answer
        .insert_header((header::ETAG, tag))
        .insert_header((header::CACHE_CONTROL, "no-cache"));
    answer.insert_header((header::X_CONTENT_TYPE_OPTIONS, "nosniff"));
    if let Some(policy) = ContentPolicy::Blob.header(media_type) {
        answer.insert_header((header::CONTENT_SECURITY_POLICY, policy));
    }
    Ok(if is_known {
        answer.finish()
    } else {
        answer.content_type(media_type).body(bytes)
    })
}
