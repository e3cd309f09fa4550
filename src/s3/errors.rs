//! Maps service errors to S3 error codes and HTTP statuses.

pub(crate) mod details;

use actix_web::{HttpResponse, HttpResponseBuilder};
use gossip_cdn_protocol::model::object::ObjectError;
use gossip_cdn_server::page::Text;
use gossip_cdn_server::request::{id_of, log_cause};
use gossip_cdn_service::auth::Denial;
use gossip_cdn_service::{Error, ErrorKind};
use http1::{HeaderMap, StatusCode};
use s3s::{S3Error, S3ErrorCode, S3Result};

use self::details::{ErrorDetails, ErrorSubject};
use super::request::Request;
use super::xml::is_forbidden_in_xml;

/// Why a request failed.
#[derive(Debug, Clone)]
pub(super) struct ApiError(Box<Inner>);

#[derive(Debug, Clone)]
struct Inner {
    code: S3ErrorCode,
    status: StatusCode,
    message: String,
    /// Further headers of the response.
    headers: HeaderMap,
    /// Replaces the details that the bridge would take from the request.
    details: Option<ErrorDetails>,
}

/// Makes an [`ApiError`] from one of S3's error codes and a formatted message.
macro_rules! api_error {
    ($code:ident, $($message:tt)+) => {
        $crate::errors::ApiError::new(s3s::S3ErrorCode::$code, format!($($message)+))
    };
}
pub(crate) use api_error;

impl ApiError {
    /// Returns an error with the status that S3 uses for its code.
    pub(super) fn new(code: S3ErrorCode, message: String) -> Self {
        let status = code.status_code();
        Self::with_status(
            code,
            status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
            message,
        )
    }

    fn with_status(code: S3ErrorCode, status: StatusCode, message: String) -> Self {
        Self(Box::new(Inner {
            code,
            status,
            message,
            headers: HeaderMap::new(),
            details: None,
        }))
    }

    /// Returns an error with a code that `s3s` may not know.
    pub(super) fn custom(code: &'static str, status: StatusCode, message: String) -> Self {
        Self::with_status(S3ErrorCode::Custom(code.into()), status, message)
    }

    /// Returns the error for a setting that a bucket does not have.
    pub(super) fn no_setting(code: &'static str, setting: &str) -> Self {
        let message = format!("This bucket has no {setting}.");
        Self::custom(code, StatusCode::NOT_FOUND, message)
    }

    pub(super) fn no_bucket() -> Self {
        api_error!(
            NoSuchBucket,
            "There is no bucket of that name. Create it first."
        )
    }

    pub(super) fn no_key() -> Self {
        api_error!(NoSuchKey, "The bucket has no object with that key.")
    }

    pub(super) fn no_version() -> Self {
        api_error!(NoSuchVersion, "The key has no version with that id.")
    }

    pub(super) fn wrong_signature() -> Self {
        api_error!(
            SignatureDoesNotMatch,
            "The signature does not match. Check the secret key, and that no proxy changes the \
             request."
        )
    }

    pub(super) fn precondition() -> Self {
        api_error!(PreconditionFailed, "A precondition of the request failed.")
    }

    pub(super) fn code(&self) -> &str {
        self.0.code.as_str()
    }

    pub(super) fn status(&self) -> StatusCode {
        self.0.status
    }

    pub(super) fn message(&self) -> &str {
        &self.0.message
    }

    /// Adds headers to the error's response.
    pub(super) fn with_headers(mut self, headers: HeaderMap) -> Self {
        self.0.headers.extend(headers);
        self
    }

    /// Makes the error's details describe `subject` and `request`, instead of the URL and the
    /// headers that the client has sent.
    pub(super) fn about(mut self, request: &Request, subject: ErrorSubject<'_>) -> Self {
        let details = ErrorDetails::new(request, subject, self.code(), &self.0.headers);
        self.0.details = Some(details);
        self
    }

    /// Converts the code, the status and the message for `s3s`, and adds the id under which the log
    /// has the request.
    pub(super) fn to_s3_error(&self, request: &Request) -> S3Error {
        // A message may quote the client, and XML cannot hold every character.
        let message = self.0.message.replace(is_forbidden_in_xml, "\u{fffd}");
        let mut error = S3Error::with_message(self.0.code.clone(), message);
        error.set_status_code(self.0.status);
        error.set_request_id(id_of(&request.http));
        error
    }

    /// Returns the error's response. If the error has its own details, they are in the extensions.
    pub(super) fn into_response(self, request: &Request) -> S3Result<s3s::HttpResponse> {
        let mut response = self.to_s3_error(request).to_http_response()?;
        let Inner {
            headers, details, ..
        } = *self.0;
        response.headers_mut().extend(headers);
        if let Some(details) = details {
            response.extensions_mut().insert(details);
        }
        Ok(response)
    }
}

impl<E: Into<Error>> From<E> for ApiError {
    fn from(error: E) -> Self {
        use ErrorKind as K;
        use S3ErrorCode as Code;
        let error = error.into();
        if matches!(error, Error::UnknownVersion) {
            return Self::no_version();
        }
        let (kind, name, message) = error.describe();
        if let Some(cause) = error.cause() {
            log_cause(name, &cause, kind == K::Internal);
        }

        let (code, status) = match kind {
            K::NotFound | K::Deleted(_) => return Self::no_key(),
            K::UnknownBucket => return Self::no_bucket(),
            K::Precondition(_) => return Self::precondition(),
            K::UnknownUpload => (Code::NoSuchUpload, StatusCode::NOT_FOUND),
            K::BucketNotEmpty => (Code::BucketNotEmpty, StatusCode::CONFLICT),
            K::BucketState => (Code::InvalidBucketState, StatusCode::CONFLICT),
            K::Invalid | K::Conflict | K::UnsupportedCoding => {
                (Code::InvalidRequest, StatusCode::BAD_REQUEST)
            }
            K::InvalidObject(ObjectError::Bucket) => {
                (Code::InvalidBucketName, StatusCode::BAD_REQUEST)
            }
            K::InvalidObject(ObjectError::HeadersTooLarge) => {
                (Code::MetadataTooLarge, StatusCode::BAD_REQUEST)
            }
            K::InvalidObject(ObjectError::PartsTooLarge) => {
                (Code::InvalidRequest, StatusCode::BAD_REQUEST)
            }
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
            // The write may still take effect. SDKs decide by the status whether to retry, so the
            // code need not say so.
            K::Undecided => (Code::ServiceUnavailable, StatusCode::GATEWAY_TIMEOUT),
            K::Full => (
                Code::Custom("InsufficientStorage".into()),
                StatusCode::INSUFFICIENT_STORAGE,
            ),
            K::Internal => (Code::InternalError, StatusCode::INTERNAL_SERVER_ERROR),
        };
        Self::with_status(code, status, message)
    }
}

/// Returns the response that refuses a request because of its host name. It is an S3 error
/// document, so that S3 clients show the message.
pub fn misdirected(message: &str) -> HttpResponse {
    with_document(
        HttpResponse::MisdirectedRequest(),
        "MisdirectedRequest",
        message,
    )
}

/// Returns the response to a write that may or may not have taken effect.
pub fn undecided(message: &str) -> HttpResponse {
    with_document(
        HttpResponse::GatewayTimeout(),
        "ServiceUnavailable",
        message,
    )
}

/// Completes `response` with an error document, for an error that arises outside the S3 API.
fn with_document(mut response: HttpResponseBuilder, code: &str, message: &str) -> HttpResponse {
    let xml = format!(
        "<Error><Code>{code}</Code><Message>{}</Message></Error>",
        Text(message)
    );
    response
        .content_type("application/xml")
        .insert_header(("cache-control", "no-store"))
        .body(xml)
}

/// Returns the code in the error document of a response, or `None` if it has no such document.
pub(super) fn code_in(response: &s3s::HttpResponse) -> Option<String> {
    if response.status().as_u16() < 400 {
        return None;
    }
    let xml = response.body().bytes()?;
    let (_, after_tag) = str::from_utf8(&xml).ok()?.split_once("<Code>")?;
    let (code, _) = after_tag.split_once('<')?;
    Some(code.to_owned())
}

/// Returns whether `s3s` has refused a request because of its signature. Its response to a `HEAD`
/// has no error document, so every 403 without one counts.
pub(super) fn is_wrong_signature(response: &s3s::HttpResponse) -> bool {
    response.status() == StatusCode::FORBIDDEN
        && code_in(response).is_none_or(|code| code == "SignatureDoesNotMatch")
}

/// Converts an error of the access check. The usual advice to send a key with curl is of no use to
/// an S3 client.
pub(super) fn access_error(error: Error) -> ApiError {
    if matches!(error, Error::Denied(Denial::NoKey)) {
        return api_error!(
            AccessDenied,
            "This request must be signed with an access key."
        );
    }
    error.into()
}
