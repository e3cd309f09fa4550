//! Hides from `s3s` a signature that was verified earlier: one of version 2, or one that the first
//! of two passes has accepted.

use s3s::{HttpError, HttpRequest, TrailingHeaders};

use super::query;

/// The extension that stands in for the verified signature of a request.
#[derive(Clone)]
pub(super) struct Verified {
    /// The trailers of the body, if the verification has decoded it.
    pub(super) trailers: Option<TrailingHeaders>,
}

impl Verified {
    /// Removes the signature from the headers or the query of a request, and takes its place.
    pub(super) fn replace_signature(self, request: &mut HttpRequest) -> Result<(), HttpError> {
        query::remove(request, |name, _| {
            matches!(name, "Signature" | "X-Amz-Signature")
        })?;
        request.headers_mut().remove("authorization");
        request.extensions_mut().insert(self);
        Ok(())
    }
}
