//! Handles request bodies and multipart forms that are truncated, stalled or malformed, by converting each failure to a
//! service error.

use std::io;

use actix_multipart::MultipartError;
use actix_web::error::PayloadError;
use futures_util::StreamExt as _;
use gossip_cdn_server::body::Body;
use gossip_cdn_server::timeout::ClientTimeout;
use gossip_cdn_service::Error;

/// Most bytes that may follow the last part of a form.
const MAX_EPILOGUE: u64 = 64 << 10;

/// Reads what follows a form's last part, to make sure that the body is complete.
pub(crate) async fn finish(body: &mut Body, client_timeout: ClientTimeout) -> Result<(), Error> {
    let mut size = 0;
    while let Some(chunk) = body.next().await {
        size += chunk.map_err(|error| cut(error, client_timeout))?.len() as u64;
        if size > MAX_EPILOGUE {
            return Err(Error::Invalid("bad-form", "The form has too much data after its closing boundary.".to_owned()));
        }
    }
    Ok(())
}

/// Why a body ended early.
pub(crate) fn cut(error: PayloadError, client_timeout: ClientTimeout) -> Error {
    let stalled = matches!(&error, PayloadError::Io(error) if error.kind() == io::ErrorKind::TimedOut);
    if stalled { Error::BodyStalled(client_timeout) } else { Error::BodyCut(error.to_string()) }
}

/// Why a form ended early, or cannot be read.
pub(crate) fn bad_form(error: MultipartError, client_timeout: ClientTimeout) -> Error {
    if let MultipartError::Payload(error) = error {
        cut(error, client_timeout)
    } else if matches!(error, MultipartError::Incomplete) {
        Error::BodyCut("the form has no closing boundary".to_owned())
    } else {
        Error::Invalid("bad-form", format!("The form cannot be read: {error}."))
    }
}
