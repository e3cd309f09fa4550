//! Maps service errors to S3 error codes and HTTP statuses.

use gossip_cdn_protocol::model::object::ObjectError;
use gossip_cdn_server::request;
use gossip_cdn_service::{Error, ErrorKind};
use http1::StatusCode;
use s3s::{S3Error, S3ErrorCode};

use super::Call;

/// Why a request failed.
#[derive(Debug)]
pub(super) struct ApiError(pub(super) S3Error);

/// An error with S3's code and a sentence.
macro_rules! api_error {
    ($code:ident, $($sentence:tt)+) => {
        $crate::errors::ApiError(s3s::S3Error::with_message(s3s::S3ErrorCode::$code, format!($($sentence)+)))
    };
}
pub(crate) use api_error;

impl ApiError {
    pub(super) fn no_bucket() -> Self {
        api_error!(NoSuchBucket, "There is no bucket of that name. Create it first.")
    }

    pub(super) fn no_key() -> Self {
        api_error!(NoSuchKey, "The bucket has no object with that key.")
    }

    pub(super) fn precondition() -> Self {
        api_error!(PreconditionFailed, "A precondition of the request failed.")
    }
}

impl<E: Into<Error>> From<E> for ApiError {
    fn from(error: E) -> Self {
        use ErrorKind as K;
        use S3ErrorCode as Code;
        let error = error.into();
        let (kind, name, sentence) = error.describe();
        error.cause().inspect(|cause| request::log_cause(name, cause, kind == K::Internal));
        let (code, status) = match kind {
            K::NotFound | K::Deleted(_) => return Self::no_key(),
            K::UnknownBucket => return Self::no_bucket(),
            K::Precondition(_) => return Self::precondition(),
            K::UnknownUpload => (Code::NoSuchUpload, StatusCode::NOT_FOUND),
            K::BucketNotEmpty => (Code::BucketNotEmpty, StatusCode::CONFLICT),
            K::Invalid | K::Conflict | K::UnsupportedCoding => (Code::InvalidRequest, StatusCode::BAD_REQUEST),
            K::InvalidObject(ObjectError::Bucket) => (Code::InvalidBucketName, StatusCode::BAD_REQUEST),
            K::InvalidObject(ObjectError::HeadersTooLarge) => (Code::MetadataTooLarge, StatusCode::BAD_REQUEST),
            K::InvalidObject(_) => (Code::InvalidArgument, StatusCode::BAD_REQUEST),
            K::InvalidPart => (Code::InvalidPart, StatusCode::BAD_REQUEST),
            K::Digest => (Code::BadDigest, StatusCode::BAD_REQUEST),
            K::IncompleteBody => (Code::IncompleteBody, StatusCode::BAD_REQUEST),
            K::Timeout => (Code::RequestTimeout, StatusCode::BAD_REQUEST),
            K::TooLarge => (Code::EntityTooLarge, StatusCode::BAD_REQUEST),
            K::Unauthenticated | K::Forbidden => (Code::AccessDenied, StatusCode::FORBIDDEN),
            K::QuotaExceeded => (Code::Custom("QuotaExceeded".into()), StatusCode::FORBIDDEN),
            K::Range(_) => (Code::InvalidRange, StatusCode::RANGE_NOT_SATISFIABLE),
            K::Busy(_) => (Code::SlowDown, StatusCode::SERVICE_UNAVAILABLE),
            K::Throttled(_) => (Code::SlowDown, StatusCode::TOO_MANY_REQUESTS),
            K::Unavailable(_) => (Code::ServiceUnavailable, StatusCode::SERVICE_UNAVAILABLE),
            // SDKs retry by the status, so this code serves for a write that may still take effect, too.
            K::Undecided => (Code::ServiceUnavailable, StatusCode::GATEWAY_TIMEOUT),
            K::Full => (Code::Custom("InsufficientStorage".into()), StatusCode::INSUFFICIENT_STORAGE),
            K::Internal => (Code::InternalError, StatusCode::INTERNAL_SERVER_ERROR),
        };
        let mut error = S3Error::with_message(code, sentence);
        error.set_status_code(status);
        Self(error)
    }
}

/// The error code in a response.
pub(super) fn code_in(answer: &s3s::HttpResponse) -> Option<String> {
    let xml = (answer.status().as_u16() >= 400).then(|| answer.body().bytes())??;
    Some(str::from_utf8(&xml).ok()?.split_once("<Code>")?.1.split_once('<')?.0.to_owned())
}

impl Call {
    /// The error with the id under which the log has the request.
    pub(super) fn with_request_id(&self, ApiError(mut error): ApiError) -> S3Error {
        error.set_request_id(request::id_of(&self.request));
        error
    }
}
