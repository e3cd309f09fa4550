//! Maps service errors to S3 error codes and HTTP statuses.

use actix_web::HttpResponse;
use gossip_cdn_protocol::model::object::ObjectError;
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_server::page::Text;
use gossip_cdn_server::request;
use gossip_cdn_service::auth::Denial;
use gossip_cdn_service::{Error, ErrorKind};
use http1::StatusCode;
use s3s::dto::CopySource;
use s3s::{S3Error, S3ErrorCode};

use super::Call;
use super::marks::is_for_other_service;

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

/// The message of an error that `s3s` raises without one.
const WRONG_SIGNATURE: &str =
    "The signature does not match. Check the secret key, and that no proxy changes the request.";

/// An error with a code that `s3s` may not know.
pub(super) fn custom(code: &'static str, status: StatusCode, sentence: String) -> ApiError {
    let mut error = S3Error::with_message(S3ErrorCode::Custom(code.into()), sentence);
    error.set_status_code(status);
    ApiError(error)
}

/// The error for a setting that a bucket does not have.
pub(super) fn missing(code: &'static str, setting: &str) -> ApiError {
    custom(
        code,
        StatusCode::NOT_FOUND,
        format!("This bucket has no {setting}."),
    )
}

impl ApiError {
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
        api_error!(SignatureDoesNotMatch, "{WRONG_SIGNATURE}")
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
        if matches!(error, Error::UnknownVersion) {
            return Self::no_version();
        }
        let (kind, name, sentence) = error.describe();
        error
            .cause()
            .inspect(|cause| request::log_cause(name, cause, kind == K::Internal));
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
            // SDKs retry by the status, so this code serves for a write that may still take effect,
            // too.
            K::Undecided => (Code::ServiceUnavailable, StatusCode::GATEWAY_TIMEOUT),
            K::Full => (
                Code::Custom("InsufficientStorage".into()),
                StatusCode::INSUFFICIENT_STORAGE,
            ),
            K::Internal => (Code::InternalError, StatusCode::INTERNAL_SERVER_ERROR),
        };
        let mut error = S3Error::with_message(code, sentence);
        error.set_status_code(status);
        Self(error)
    }
}

/// The refusal of a request because of its host name, in the form whose message S3 clients show.
pub fn misdirected(sentence: &str) -> HttpResponse {
    let xml = format!(
        "<Error><Code>MisdirectedRequest</Code><Message>{}</Message></Error>",
        Text(sentence)
    );
    HttpResponse::MisdirectedRequest()
        .content_type("application/xml")
        .insert_header(("cache-control", "no-store"))
        .body(xml)
}

/// The error code in a response.
pub(super) fn code_in(answer: &s3s::HttpResponse) -> Option<String> {
    let xml = (answer.status().as_u16() >= 400).then(|| answer.body().bytes())??;
    Some(
        str::from_utf8(&xml)
            .ok()?
            .split_once("<Code>")?
            .1
            .split_once('<')?
            .0
            .to_owned(),
    )
}

impl Call {
    /// Adds to an error document the elements that S3 sends with its code. Some clients depend on
    /// them. The clients of STS and IAM need another root element instead.
    pub(super) fn detailed(&self, code: &str, xml: &str) -> String {
        if is_for_other_service(&self.request) {
            return xml.replacen("<Error>", "<ErrorResponse><Error>", 1) + "</ErrorResponse>";
        }
        let (bucket, key, version) = match self.missing_source.get() {
            Some(CopySource::Bucket {
                bucket,
                key,
                version_id,
            }) => (Some(&**bucket), Some(&**key), version_id.as_deref()),
            _ => (
                self.bucket_name.get().map(String::as_str),
                self.key.get().map(String::as_str),
                self.parameter("versionId"),
            ),
        };
        let answer_headers = self.answer_headers.borrow();
        let size = answer_headers.iter().find_map(|(name, range)| {
            range
                .strip_prefix("bytes */")
                .filter(|_| *name == "content-range")
        });
        let time = rfc3339(self.now());
        let condition = ["If-Match", "If-None-Match", "If-Unmodified-Since"]
            .into_iter()
            .find(|name| self.header(name).is_some());
        let elements: &[(&str, Option<&str>)] = match code {
            "NoSuchBucket" | "BucketNotEmpty" | "BucketAlreadyOwnedByYou" | "InvalidBucketName" => {
                &[("BucketName", bucket)]
            }
            "NoSuchBucketPolicy"
            | "NoSuchCORSConfiguration"
            | "NoSuchLifecycleConfiguration"
            | "NoSuchTagSet" => &[("BucketName", bucket)],
            "NoSuchKey" => &[("Key", key)],
            "NoSuchVersion" => &[("Key", key), ("VersionId", version)],
            "NoSuchUpload" | "InvalidPart" | "InvalidPartOrder" => {
                &[("UploadId", self.parameter("uploadId"))]
            }
            "InvalidRange" => &[
                ("RangeRequested", self.header("range")),
                ("ActualObjectSize", size),
            ],
            "PreconditionFailed" => &[("Condition", condition)],
            "MethodNotAllowed" => &[("Method", Some(self.request.method().as_str()))],
            "RequestTimeTooSkewed" => &[
                (
                    "RequestTime",
                    self.header("x-amz-date").or(self.header("date")),
                ),
                ("ServerTime", Some(&time)),
            ],
            "SignatureDoesNotMatch" if !xml.contains("<Message>") => {
                &[("Message", Some(WRONG_SIGNATURE))]
            }
            _ => &[],
        };
        let printable = elements.iter().filter_map(|(name, text)| {
            Some((name, text.filter(|text| !text.contains(char::is_control))?))
        });
        let elements: String = printable
            .map(|(name, text)| format!("<{name}>{}</{name}>", Text(text)))
            .collect();
        xml.replacen("</Error>", &(elements + "</Error>"), 1)
    }

    /// The error with the id under which the log has the request.
    pub(super) fn with_request_id(&self, ApiError(mut error): ApiError) -> S3Error {
        error.set_request_id(request::id_of(&self.request));
        error
    }
}

/// Converts an error of the access check. The usual advice to send a key with curl is of no use to
/// an S3 client.
pub(super) fn refusal(error: Error) -> ApiError {
    if matches!(error, Error::Denied(Denial::NoKey)) {
        return api_error!(
            AccessDenied,
            "This request must be signed with an access key."
        );
    }
    error.into()
}
