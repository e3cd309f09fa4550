//! Reads the preconditions of a request from the header map of the web framework.

use actix_web::http::header::HeaderMap;
use gossip_cdn_schema::preconditions::Preconditions;

/// Extracts the preconditions from the headers of a request.
pub fn preconditions_of(headers: &HeaderMap) -> Preconditions {
    Preconditions::parse(
        headers
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_bytes())),
    )
}
