//! Hides from `s3s` a signature that was verified earlier: one of version 2, or one that the first
//! of two passes has accepted.

use http1::Uri;
use s3s::{HttpError, HttpRequest, TrailingHeaders};

/// The extension that stands in for the verified signature of a request.
#[derive(Clone)]
pub(super) struct Verified {
    /// The trailers of the body, if the verification has decoded it.
    pub(super) trailers: Option<TrailingHeaders>,
}

impl Verified {
    /// Removes the signature from the headers or the query of a request, and takes its place.
    pub(super) fn replace_signature(self, request: &mut HttpRequest) -> Result<(), HttpError> {
        *request.uri_mut() = without_signature(request.uri())
            .parse::<Uri>()
            .map_err(|error| HttpError::from_std_error(error.into()))?;
        request.headers_mut().remove("authorization");
        request.extensions_mut().insert(self);
        Ok(())
    }
}

/// Returns the path and the query of a URI, without the signature of a presigned URL.
fn without_signature(uri: &Uri) -> String {
    let pairs: Vec<&str> = uri
        .query()
        .unwrap_or_default()
        .split('&')
        .filter(|pair| !pair.starts_with("X-Amz-Signature=") && !pair.starts_with("Signature="))
        .collect();
    format!("{}?{}", uri.path(), pairs.join("&"))
}
