//! The headers that every response of the S3 API has.

use actix_web::HttpResponseBuilder;
use actix_web::http::header::{self, HeaderValue};
use gossip_cdn_schema::headers::ONE_COPY;
use gossip_cdn_server::content_policy::ContentPolicy;
use gossip_cdn_server::request;

use super::Call;

/// Adds the headers that every answer has.
pub(super) fn finish(call: &Call, answer: &mut HttpResponseBuilder, media_type: &str) {
    protect(call, answer, media_type);
    for (name, value) in call.answer_headers.borrow().iter() {
        answer.insert_header((*name, value.as_str()));
    }
    answer.insert_header(("x-amz-request-id", request::id_of(&call.request)));
    if call.copies.get() == Some(1) {
        answer.insert_header(ONE_COPY);
    }
    answer.extensions_mut().insert(request::LowercaseHeaders);
}

/// Keeps the scripts in an object off the node's origin, and lets other origins read what is meant
/// for them.
fn protect(call: &Call, answer: &mut HttpResponseBuilder, media_type: &str) {
    if let Some(policy) = ContentPolicy::Blob.header(media_type) {
        answer.insert_header((header::CONTENT_SECURITY_POLICY, policy));
    }
    answer.insert_header((
        header::X_CONTENT_TYPE_OPTIONS,
        const { HeaderValue::from_static("nosniff") },
    ));
    if call.is_shared.get() {
        answer.insert_header((
            header::ACCESS_CONTROL_ALLOW_ORIGIN,
            const { HeaderValue::from_static("*") },
        ));
        answer.insert_header((
            header::ACCESS_CONTROL_EXPOSE_HEADERS,
            const { HeaderValue::from_static("*") },
        ));
    } else {
        answer.insert_header((
            header::CROSS_ORIGIN_RESOURCE_POLICY,
            const { HeaderValue::from_static("same-origin") },
        ));
    }
}
