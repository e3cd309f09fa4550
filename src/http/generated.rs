//! The preconditions of a response that the node generates for a file or a folder, such as a list,
//! a zip archive or a QR code. It has neither an entity tag nor a date.

use actix_web::HttpRequest;
use gossip_cdn_schema::preconditions::ReadOutcome;
use gossip_cdn_server::preconditions::preconditions_of;
use gossip_cdn_service::Error;

/// Checks the preconditions of a request for a generated response, such as a listing. That has no
/// entity tag, so this fails if `If-Match` names one (RFC 9110 section 13.1.1).
pub(crate) fn check_preconditions(request: &HttpRequest) -> Result<(), Error> {
    match preconditions_of(request.headers()).of_response(None, None) {
        ReadOutcome::Failed => Err(Error::Precondition(None)),
        ReadOutcome::Proceed | ReadOutcome::NotModified => Ok(()),
    }
}
