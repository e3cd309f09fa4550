//! What an operation returns, and the headers that every response has.
//!
//! An operation returns an [`S3Response`]: an output that `s3s` serializes, and further headers.
//! What that output cannot express is in the extensions of the response, which `s3s` passes on to
//! the bridge: a [`Substitute`], or the mark [`PublicObject`].

pub(crate) mod document;

use actix_web::HttpResponseBuilder;
use actix_web::http::StatusCode;
use actix_web::http::header::{self, HeaderValue};
use bytes::Bytes;
use gossip_cdn_server::content_policy::ContentPolicy;
use gossip_cdn_server::request::{LowercaseHeaders, id_of};
use http1::HeaderMap;
use s3s::S3Response;

use super::errors::ApiError;
use super::request::Request;

/// The result of an operation whose output in `s3s` has the type `T`.
pub(crate) type OperationResult<T> = Result<S3Response<T>, ApiError>;

/// A response that `s3s` cannot write. The bridge sends it instead of the operation's output.
#[derive(Clone)]
pub(crate) enum Substitute {
    /// XML with its elements in the order of Amazon S3.
    Document(Bytes),
    /// The status 304, with the headers of the response. `s3s` ignores the status of an operation.
    NotModified,
    /// The response of the node to which the request was forwarded.
    Forwarded(Box<Forwarded>),
    /// The error of an operation. The errors of `s3s` cannot have further XML elements.
    Error(ApiError),
}

/// The complete response of another node.
#[derive(Clone)]
pub(crate) struct Forwarded {
    pub(crate) status: StatusCode,
    pub(crate) headers: header::HeaderMap,
    pub(crate) body: Bytes,
}

/// Marks the response to a download of a public object. Shared caches may store it, even if the
/// request was authorized by its key.
#[derive(Clone, Copy)]
pub(crate) struct PublicObject;

/// Which web pages may read a response.
#[derive(Clone, Copy)]
pub(crate) enum ReadableBy {
    AnyOrigin,
    SameOrigin,
}

impl Substitute {
    /// Returns a response with an empty output, which carries this substitute through `s3s`.
    pub(crate) fn into_response<T: Default>(self) -> S3Response<T> {
        let mut response = empty();
        response.extensions.insert(self);
        response
    }
}

impl Forwarded {
    /// Returns this response as that of an operation.
    pub(crate) fn into_response<T: Default>(self) -> S3Response<T> {
        Substitute::Forwarded(Box::new(self)).into_response()
    }
}

/// Returns a successful response in which no field of the output is set.
pub(crate) fn empty<T: Default>() -> S3Response<T> {
    S3Response::new(T::default())
}

/// Sets a header, whose value may be any UTF-8. Does nothing if HTTP does not allow its name or its
/// value, which may come from the record of a peer.
pub(crate) fn set_header(headers: &mut HeaderMap, name: &str, value: &str) {
    if let Ok(name) = http1::HeaderName::try_from(name)
        && let Ok(value) = http1::HeaderValue::from_bytes(value.as_bytes())
    {
        headers.insert(name, value);
    }
}

/// Adds headers to the result of an operation, whether that is a response or an error.
pub(crate) fn with_headers<T>(
    result: OperationResult<T>,
    headers: HeaderMap,
) -> OperationResult<T> {
    match result {
        Ok(mut response) => {
            response.headers.extend(headers);
            Ok(response)
        }
        Err(error) => Err(error.with_headers(headers)),
    }
}

/// Adds the request's id and the security headers. These keep the scripts in an object from running
/// in the node's origin, and say which pages may read the response.
pub(crate) fn add_common_headers(
    request: &Request,
    response: &mut HttpResponseBuilder,
    media_type: &str,
    readable_by: ReadableBy,
) {
    if let Some(policy) = ContentPolicy::Blob.header(media_type) {
        response.insert_header((header::CONTENT_SECURITY_POLICY, policy));
    }
    response.insert_header((
        header::X_CONTENT_TYPE_OPTIONS,
        const { HeaderValue::from_static("nosniff") },
    ));
    match readable_by {
        ReadableBy::AnyOrigin => {
            response.insert_header((
                header::ACCESS_CONTROL_ALLOW_ORIGIN,
                const { HeaderValue::from_static("*") },
            ));
            response.insert_header((
                header::ACCESS_CONTROL_EXPOSE_HEADERS,
                const { HeaderValue::from_static("*") },
            ));
        }
        ReadableBy::SameOrigin => {
            response.insert_header((
                header::CROSS_ORIGIN_RESOURCE_POLICY,
                const { HeaderValue::from_static("same-origin") },
            ));
        }
    }

    response.insert_header(("x-amz-request-id", id_of(&request.http)));
    response.extensions_mut().insert(LowercaseHeaders);
}
