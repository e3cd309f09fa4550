//! Converts service errors to HTTP status codes and Problem Details responses (RFC 9457).

use actix_web::http::StatusCode;
use actix_web::{HttpRequest, HttpResponse};
use gossip_cdn_schema::headers::entity_tag;
use gossip_cdn_schema::links::is_content_path;
use gossip_cdn_server::body::{Body, GivenUp};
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

/// The response for an error.
pub(crate) fn problem(error: &Error) -> Problem {
    use ErrorKind as K;
    let (kind, code, sentence) = error.describe();
    let new = |status| {
        Problem::new(
            status,
            code,
            if matches!(error, Error::UnknownPath) {
                format!("{sentence} {HINT}")
            } else {
                sentence
            },
        )
    };
    let problem = match kind {
        K::Invalid | K::InvalidObject(_) | K::InvalidPart | K::Digest | K::IncompleteBody => {
            new(StatusCode::BAD_REQUEST)
        }
        K::Unauthenticated => {
            new(StatusCode::UNAUTHORIZED).header("WWW-Authenticate", "Bearer realm=\"gossip-cdn\"")
        }
        K::Forbidden | K::QuotaExceeded => new(StatusCode::FORBIDDEN),
        K::NotFound | K::UnknownBucket | K::UnknownUpload => new(StatusCode::NOT_FOUND),
        K::Timeout => new(StatusCode::REQUEST_TIMEOUT),
        K::Conflict | K::BucketNotEmpty | K::BucketState => new(StatusCode::CONFLICT),
        K::Deleted(version) => new(StatusCode::GONE)
            .header("Version", version)
            .member("version", version),
        K::Precondition(None) => new(StatusCode::PRECONDITION_FAILED),
        K::Precondition(Some(current)) => {
            new(StatusCode::PRECONDITION_FAILED).header("ETag", entity_tag(&current))
        }
        K::TooLarge => new(StatusCode::PAYLOAD_TOO_LARGE),
        K::UnsupportedCoding => new(StatusCode::UNSUPPORTED_MEDIA_TYPE),
        K::Range(size) => new(StatusCode::RANGE_NOT_SATISFIABLE)
            .header("Content-Range", format!("bytes */{size}")),
        K::Internal => new(StatusCode::INTERNAL_SERVER_ERROR),
        K::Busy(seconds) | K::Unavailable(seconds) => {
            new(StatusCode::SERVICE_UNAVAILABLE).header("Retry-After", seconds)
        }
        K::Throttled(seconds) => new(StatusCode::TOO_MANY_REQUESTS).header("Retry-After", seconds),
        K::Undecided => new(StatusCode::GATEWAY_TIMEOUT),
        K::Full => new(StatusCode::INSUFFICIENT_STORAGE),
    };
    error.cause().into_iter().fold(problem, Problem::private)
}

/// Lets scripts of other origins read the error.
pub(crate) fn shared(error: Error) -> HttpError {
    HttpError(
        problem(&error)
            .header("Access-Control-Allow-Origin", "*")
            .header("Access-Control-Expose-Headers", EXPOSED),
    )
}

/// The response for an error before the route runs. Scripts of other origins may read it if the
/// path names a payload.
pub(crate) fn of_request(request: &HttpRequest, error: Error) -> HttpError {
    if is_content_path(request.path()) {
        shared(error)
    } else {
        error.into()
    }
}

/// Refuses an upload or a message whose body may have been read only in part.
pub(crate) fn refuse_upload(request: &HttpRequest, error: Error, body: Body) -> HttpResponse {
    if let (Error::BodyStalled(_), Ok(state)) = (&error, State::of(request)) {
        state.bodies_stalled.inc();
    }
    if let Some(given_up) = request.conn_data::<GivenUp>() {
        given_up.hold(body);
    }
    HttpResponse::from_error(problem(&error))
}

/// The name at the end of a link is not the blob's file name.
pub(crate) fn other_name() -> Error {
    Error::NotFound(
        "other-name",
        "The file name at the end of the link does not match the blob. Remove the name from the \
         link."
            .to_owned(),
    )
}
