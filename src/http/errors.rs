//! Converts service errors to HTTP status codes and Problem Details responses (RFC 9457).

use actix_web::http::StatusCode;
use actix_web::{HttpRequest, HttpResponse};
use gossip_cdn_schema::headers::entity_tag;
use gossip_cdn_schema::links::is_content_path;
use gossip_cdn_server::body::{Body, RefusedBody};
use gossip_cdn_server::problem::Problem;
use gossip_cdn_service::{Error, ErrorKind};

use crate::{HINT, State};

/// The headers that a script of another origin may read.
pub(crate) const EXPOSED: &str = "Accept-Ranges, Blob, Cache-Status, Content-Disposition, \
                                  Content-Length, Content-Range, ETag, Last-Modified, \
                                  Repr-Digest, Server-Timing, Version, X-Request-Id";

/// The error of a route. Every error of the service converts to it.
#[derive(Debug)]
pub(crate) struct HttpError(pub(crate) Problem);

impl<E: Into<Error>> From<E> for HttpError {
    fn from(error: E) -> Self {
        Self(problem(&error.into()))
    }
}

impl From<HttpError> for actix_web::Error {
    fn from(HttpError(problem): HttpError) -> Self {
        problem.into()
    }
}

/// Converts a service error to its status code, headers and Problem Details body.
pub(crate) fn problem(error: &Error) -> Problem {
    use ErrorKind as K;
    let (kind, code, mut detail) = error.describe();
    if matches!(error, Error::UnknownPath) {
        detail = format!("{detail} {HINT}");
    }

    let with_status = |status| Problem::new(status, code, detail);
    let problem = match kind {
        K::Invalid | K::InvalidObject(_) | K::InvalidPart | K::Digest | K::IncompleteBody => {
            with_status(StatusCode::BAD_REQUEST)
        }
        K::Unauthenticated => with_status(StatusCode::UNAUTHORIZED)
            .header("WWW-Authenticate", "Bearer realm=\"gossip-cdn\""),
        K::Forbidden | K::QuotaExceeded => with_status(StatusCode::FORBIDDEN),
        K::NotFound | K::UnknownBucket | K::UnknownUpload => with_status(StatusCode::NOT_FOUND),
        K::Timeout => with_status(StatusCode::REQUEST_TIMEOUT),
        K::Conflict | K::BucketNotEmpty | K::BucketState => with_status(StatusCode::CONFLICT),
        K::Deleted(version) => with_status(StatusCode::GONE)
            .header("Version", version)
            .member("version", version),
        K::Precondition(None) => with_status(StatusCode::PRECONDITION_FAILED),
        K::Precondition(Some(current)) => {
            with_status(StatusCode::PRECONDITION_FAILED).header("ETag", entity_tag(&current))
        }
        K::TooLarge => with_status(StatusCode::PAYLOAD_TOO_LARGE),
        K::UnsupportedCoding => with_status(StatusCode::UNSUPPORTED_MEDIA_TYPE),
        K::Range(size) => with_status(StatusCode::RANGE_NOT_SATISFIABLE)
            .header("Content-Range", format!("bytes */{size}")),
        K::Internal => with_status(StatusCode::INTERNAL_SERVER_ERROR),
        K::Busy(seconds) | K::Unavailable(seconds) => {
            with_status(StatusCode::SERVICE_UNAVAILABLE).header("Retry-After", seconds)
        }
        K::Throttled(seconds) => {
            with_status(StatusCode::TOO_MANY_REQUESTS).header("Retry-After", seconds)
        }
        K::Undecided => with_status(StatusCode::GATEWAY_TIMEOUT),
        K::Full => with_status(StatusCode::INSUFFICIENT_STORAGE),
    };

    if let Error::NeedsConsent(list) = error {
        return problem
            .member("consequences", &list.consequences)
            .member("confirmation", &list.confirmation);
    }
    // The cause goes only to the log, not to the client.
    match error.cause() {
        Some(cause) => problem.private(cause),
        None => problem,
    }
}

/// Converts `error` to a response with CORS headers, so that scripts of other origins can read it.
pub(crate) fn with_cors(error: Error) -> HttpError {
    HttpError(
        problem(&error)
            .header("Access-Control-Allow-Origin", "*")
            .header("Access-Control-Expose-Headers", EXPOSED),
    )
}

/// Converts an error that occurs before the route runs. Scripts of other origins may read the
/// response if the path names a blob's content.
pub(crate) fn of_request(request: &HttpRequest, error: Error) -> HttpError {
    if is_content_path(request.path()) {
        with_cors(error)
    } else {
        error.into()
    }
}

/// Builds the error response for an upload or a message whose body may not have been read to its
/// end.
///
/// The body is handed to the connection. The server then closes the connection after the response,
/// instead of reading a body of any length to its end.
pub(crate) fn refuse_upload(request: &HttpRequest, error: Error, body: Body) -> HttpResponse {
    if matches!(error, Error::BodyStalled(_))
        && let Ok(state) = State::of(request)
    {
        state.bodies_stalled.inc();
    }
    if let Some(given_up) = request.conn_data::<RefusedBody>() {
        given_up.hold(body);
    }
    HttpResponse::from_error(problem(&error))
}

/// Returns the error for an invalid query parameter.
pub(crate) fn bad_query(detail: impl Into<String>) -> Error {
    Error::Invalid("bad-query", detail.into())
}

/// Returns the error for a URL whose last segment is not the blob's file name.
pub(crate) fn file_name_mismatch() -> Error {
    Error::NotFound(
        "other-name",
        "The file name at the end of the link does not match the blob. Remove the name from the \
         link."
            .to_owned(),
    )
}
