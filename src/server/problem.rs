//! Formats HTTP errors as problem documents (`application/problem+json`, RFC 9457), or "problems"
//! for short.
//!
//! 1. Every response with status 400 or above is a problem document, unless a handler wrote its own
//!    body. [`crate::request::observe`] converts the framework's own errors.
//! 2. A problem has a public message for the client, and may have a private message for the log.
//!    The private message is never sent to the client.
//! 3. A problem is logged once, by [`crate::request::observe`].
//!
//! Only the errors that actix-http sends before it has parsed a request have an empty body. This
//! happens when the headers are malformed or arrive too slowly.

use std::collections::BTreeSet;
use std::fmt;

use actix_web::body::BoxBody;
use actix_web::dev::ResourceDef;
use actix_web::error::JsonPayloadError;
use actix_web::http::header::{HeaderMap, HeaderName, HeaderValue};
use actix_web::http::{Method, StatusCode};
use actix_web::web::{self, ServiceConfig};
use actix_web::{Error, HttpRequest, HttpResponse, ResponseError};
use serde::Serialize;
use serde_json::{Map, Value};

use crate::assets::Assets;
use crate::page::{Page, Text};

/// The media type of problems.
pub const MEDIA_TYPE: &str = "application/problem+json";

/// An error as the client sees it, with a private text for the log.
#[derive(Debug, Clone)]
pub struct Problem(Box<Fields>);

#[derive(Debug, Clone)]
struct Fields {
    status: StatusCode,
    kind: &'static str,
    detail: String,
    members: Map<String, Value>,
    headers: HeaderMap,
    private: Option<String>,
}

impl Problem {
    /// Creates a problem of type `urn:gossip-cdn:problem:<kind>`. `detail` says what happened this
    /// time and what to do about it.
    pub fn new(status: StatusCode, kind: &'static str, detail: impl Into<String>) -> Self {
        Self(Box::new(Fields {
            status,
            kind,
            detail: detail.into(),
            members: Map::new(),
            headers: HeaderMap::new(),
            private: None,
        }))
    }

    /// Creates an internal error. The client learns only that there was one; the log gets the
    /// reason.
    pub fn internal(private: impl fmt::Display) -> Self {
        let detail =
            "An internal error occurred. For details, search the node's log for the request id.";
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, "internal", detail).private(private)
    }

    /// Adds a header to the answer. An invalid one is left out.
    #[must_use]
    pub fn header(mut self, name: impl TryInto<HeaderName>, value: impl fmt::Display) -> Self {
        if let Ok(name) = name.try_into()
            && let Ok(value) = HeaderValue::from_str(&value.to_string())
        {
            self.0.headers.append(name, value);
        }
        self
    }

    /// Adds an extension member (RFC 9457 section 3.2). One that does not serialise is left out.
    #[must_use]
    pub fn member(mut self, name: &str, value: impl Serialize) -> Self {
        if let Ok(value) = serde_json::to_value(value) {
            self.0.members.insert(name.to_owned(), value);
        }
        self
    }

    /// Appends a sentence to the text that the client reads.
    #[must_use]
    fn hint(mut self, sentence: &str) -> Self {
        self.0.detail = format!("{} {sentence}", self.0.detail)
            .trim_end()
            .to_owned();
        self
    }

    /// Adds the private text for the log.
    #[must_use]
    pub fn private(mut self, message: impl fmt::Display) -> Self {
        self.0.private = Some(message.to_string());
        self
    }

    /// Returns the problem's kind, which is the end of its type.
    pub fn kind(&self) -> &'static str {
        self.0.kind
    }

    /// Returns the private text for the log.
    pub fn private_message(&self) -> Option<&str> {
        self.0.private.as_deref()
    }

    /// Serializes the problem as JSON, with the id of the request if there is one.
    pub(crate) fn json(&self, request_id: Option<&str>) -> Vec<u8> {
        let fields = &self.0;
        let body = Body {
            kind: format_args!("urn:gossip-cdn:problem:{}", fields.kind),
            title: fields.status.canonical_reason().unwrap_or("Error"),
            status: fields.status.as_u16(),
            detail: &fields.detail,
            request_id,
            members: &fields.members,
        };
        // This cannot fail: it has only strings, a number, and values that were serialised before.
        serde_json::to_vec(&body).unwrap_or_default()
    }

    /// Renders the problem as a JSON response for programs. The problem's own headers are not
    /// included.
    pub(crate) fn answer(&self, request_id: Option<&str>) -> HttpResponse {
        HttpResponse::build(self.0.status)
            .content_type(MEDIA_TYPE)
            .body(self.json(request_id))
    }

    /// Renders the problem as an HTML page for people. The problem's own headers are not included.
    pub(crate) fn page(&self, request_id: Option<&str>) -> HttpResponse {
        let title = self.page_title();
        let hint = match self.0.status {
            StatusCode::NOT_FOUND | StatusCode::GONE => {
                "If somebody gave you this link, ask them for a new one."
            }
            StatusCode::SERVICE_UNAVAILABLE => "Open the link again in a minute.",
            _ => "",
        };
        // The usual text of this problem explains how a program sends a key.
        let detail = match self.0.kind {
            "no-key-sent" => {
                "If somebody sent you this address, ask them for a shared link. If you have an \
                 access key, sign in on the server's start page and open it from there."
            }
            _ => &self.0.detail,
        };

        let mut body = format!(
            "<h1>{}</h1><p class=\"lead\">{}</p><p>{hint}</p>",
            Text(title),
            Text(detail)
        );
        if let Some(id) = request_id {
            body += &format!("<p class=\"soft\">Request {}</p>", Text(id));
        }
        let asks_for_password = self.0.kind == "link-password";
        let page = Page {
            title,
            script: asks_for_password.then_some("shared/password.js"),
            body: &body,
            ..Page::default()
        };
        page.respond(Assets(&[]), HttpResponse::build(self.0.status))
    }

    /// Returns the title of the problem's page, in everyday words for the common statuses.
    fn page_title(&self) -> &'static str {
        match self.0.status {
            StatusCode::UNAUTHORIZED => "This is private",
            StatusCode::FORBIDDEN if self.0.kind.starts_with("link") => "This link does not work",
            StatusCode::FORBIDDEN => "You do not have access",
            StatusCode::NOT_FOUND => "There is nothing here",
            StatusCode::GONE => "This was deleted",
            StatusCode::SERVICE_UNAVAILABLE => "Temporarily unavailable",
            other => other.canonical_reason().unwrap_or("Error"),
        }
    }

    /// Converts another error into a problem. The text of an internal error stays private.
    pub(crate) fn of_error(error: &Error) -> Self {
        let status = error.as_response_error().status_code();
        if status.is_server_error() {
            Self::of_status(status).private(error)
        } else {
            Self::new(status, kind_of(status), error.to_string())
        }
    }

    /// Creates the problem for a status without further details.
    pub(crate) fn of_status(status: StatusCode) -> Self {
        let detail = if status == StatusCode::METHOD_NOT_ALLOWED {
            "This HTTP method is not allowed for this path; the Allow header lists the allowed \
             methods."
        } else if status == StatusCode::NOT_FOUND {
            "There is nothing at this path."
        } else if status.is_server_error() {
            "An internal error occurred. For details, search the node's log for the request id."
        } else {
            "The server cannot process this request."
        };
        Self::new(status, kind_of(status), detail)
    }
}

#[derive(Serialize)]
struct Body<'a> {
    #[serde(rename = "type")]
    kind: fmt::Arguments<'a>,
    title: &'a str,
    status: u16,
    detail: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    request_id: Option<&'a str>,
    #[serde(flatten)]
    members: &'a Map<String, Value>,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.detail)
    }
}

impl std::error::Error for Problem {}

impl ResponseError for Problem {
    fn status_code(&self) -> StatusCode {
        self.0.status
    }

    fn error_response(&self) -> HttpResponse<BoxBody> {
        let mut response = self.answer(None);
        for (name, value) in &self.0.headers {
            response.headers_mut().append(name.clone(), value.clone());
        }
        response
    }
}

/// Returns the kind of problem for one of the framework's own errors, by its status.
fn kind_of(status: StatusCode) -> &'static str {
    match status {
        StatusCode::BAD_REQUEST => "bad-request",
        StatusCode::NOT_FOUND => "not-found",
        StatusCode::METHOD_NOT_ALLOWED => "method-not-allowed",
        StatusCode::REQUEST_TIMEOUT => "timeout",
        StatusCode::PAYLOAD_TOO_LARGE => "too-large",
        StatusCode::UNSUPPORTED_MEDIA_TYPE => "media-type",
        StatusCode::EXPECTATION_FAILED => "expectation",
        StatusCode::SERVICE_UNAVAILABLE => "unavailable",
        _ if status.is_server_error() => "internal",
        _ => "refused",
    }
}

/// Configures the extractors of JSON, paths and queries to report their errors as problems.
pub fn configure(config: &mut ServiceConfig) {
    let json = web::JsonConfig::default().error_handler(|error, _| json_problem(&error).into());
    let path =
        web::PathConfig::default().error_handler(|error, _| bad_request("bad-path", error).into());
    let query = web::QueryConfig::default()
        .error_handler(|error, _| bad_request("bad-query", error).into());
    config.app_data(json).app_data(path).app_data(query);
}

/// Converts the error of the JSON extractor into a problem.
fn json_problem(error: &JsonPayloadError) -> Problem {
    let detail = error.to_string();
    match error {
        JsonPayloadError::OverflowKnownLength { .. } | JsonPayloadError::Overflow { .. } => {
            Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "too-large", detail)
        }
        JsonPayloadError::ContentType => {
            Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "media-type", detail)
        }
        JsonPayloadError::Deserialize(_)
        | JsonPayloadError::Serialize(_)
        | JsonPayloadError::Payload(_)
        | _ => Problem::new(StatusCode::BAD_REQUEST, "bad-json", detail),
    }
}

fn bad_request(kind: &'static str, error: impl fmt::Display) -> Problem {
    Problem::new(StatusCode::BAD_REQUEST, kind, error.to_string())
}

/// Which methods each path takes, so that [`not_found`] can tell a wrong method from a wrong path.
#[derive(Clone)]
pub struct Routes {
    routes: Vec<(ResourceDef, Vec<Method>)>,
    hint: &'static str,
}

impl Routes {
    /// Creates the table from path patterns, as actix-web and OpenAPI write them, each with its
    /// methods. `hint` is a sentence for each 404 and 405 that says where to look instead.
    pub fn new(
        routes: impl IntoIterator<Item = (String, Vec<Method>)>,
        hint: &'static str,
    ) -> Self {
        Self {
            routes: routes
                .into_iter()
                .map(|(pattern, methods)| (ResourceDef::new(pattern), methods))
                .collect(),
            hint,
        }
    }

    /// Returns the methods that `path` accepts, including the implied `HEAD` and `OPTIONS`. The set
    /// is empty if the path does not exist.
    pub fn methods(&self, path: &str) -> BTreeSet<&str> {
        let mut methods = BTreeSet::new();
        for (pattern, route_methods) in &self.routes {
            if pattern.is_match(path) {
                methods.extend(route_methods.iter().map(Method::as_str));
            }
        }
        if methods.contains("GET") {
            methods.insert("HEAD");
        }
        if !methods.is_empty() {
            methods.insert("OPTIONS");
        }
        methods
    }
}

/// HTTP's own methods. Those of other protocols, such as WebDAV, get 405 on every path, because a
/// 404 would mean that the path is free.
const METHODS: [Method; 7] = [
    Method::GET,
    Method::HEAD,
    Method::POST,
    Method::PUT,
    Method::DELETE,
    Method::OPTIONS,
    Method::PATCH,
];

/// Answers a request that no route has taken: with 405 and `Allow` if the application's [`Routes`]
/// know its path with other methods, and otherwise with 404.
///
/// `OPTIONS` on a known path gets 204 and `Allow`. The health checks of proxies use it.
pub async fn not_found(
    request: HttpRequest,
    routes: Option<web::Data<Routes>>,
) -> Result<HttpResponse, Problem> {
    let (allowed, hint) = match &routes {
        Some(routes) => (routes.methods(request.path()), routes.hint),
        None => (BTreeSet::new(), ""),
    };
    let method = request.method();
    let is_unknown_path = allowed.is_empty();
    // A route can decline a request although the table lists its method. That gets 404, because a
    // 405 would name the same method as allowed.
    let is_listed_method = method != Method::OPTIONS && allowed.contains(method.as_str());
    // Methods of other protocols, such as WebDAV, never get 404, which would tell their clients
    // that the path is free.
    if METHODS.contains(method) && (is_unknown_path || is_listed_method) {
        return Err(Problem::of_status(StatusCode::NOT_FOUND).hint(hint));
    }

    let allow = allowed.into_iter().collect::<Vec<_>>().join(", ");
    if method == Method::OPTIONS {
        return Ok(HttpResponse::NoContent()
            .insert_header(("Allow", allow))
            .finish());
    }
    Err(Problem::of_status(StatusCode::METHOD_NOT_ALLOWED)
        .hint(hint)
        .header("Allow", allow))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn json(problem: &Problem) -> Value {
        serde_json::from_slice(&problem.json(Some("r1"))).unwrap()
    }

    #[test]
    fn a_problem_says_what_rfc_9457_asks_and_the_request_id() {
        let problem = Problem::new(StatusCode::GONE, "deleted", "It was deleted.")
            .member("version", "v1")
            .header("Retry-After", 7);
        let expected = serde_json::json!({
            "type": "urn:gossip-cdn:problem:deleted", "title": "Gone", "status": 410,
            "detail": "It was deleted.", "request_id": "r1", "version": "v1",
        });
        assert_eq!(json(&problem), expected);
        let response = problem.error_response();
        assert_eq!(response.headers().get("retry-after").unwrap(), "7");
        assert_eq!(response.headers().get("content-type").unwrap(), MEDIA_TYPE);
    }

    #[test]
    fn the_private_text_stays_private() {
        let problem = Problem::internal("the disk is on fire");
        assert!(!json(&problem).to_string().contains("fire"));
        assert!(!problem.to_string().contains("fire"));
        assert_eq!(problem.private_message(), Some("the disk is on fire"));
        let foreign = Problem::of_error(&actix_web::error::ErrorInternalServerError(
            "the disk is on fire",
        ));
        assert!(!json(&foreign).to_string().contains("fire"));
    }

    #[test]
    fn a_header_cannot_be_split_by_what_it_says() {
        let problem =
            Problem::new(StatusCode::CONFLICT, "x", "x").header("Version", "a\r\nSet-Cookie: b");
        assert!(problem.error_response().headers().get("version").is_none());
    }

    #[test]
    fn routes_know_the_other_methods_of_a_path() {
        let routes = Routes::new(
            [
                ("/blobs/{id}".to_owned(), vec![Method::PUT]),
                ("/blobs/{id}".to_owned(), vec![Method::GET]),
                ("/".to_owned(), vec![Method::GET]),
            ],
            "",
        );
        assert_eq!(
            routes.methods("/blobs/x"),
            BTreeSet::from(["GET", "HEAD", "OPTIONS", "PUT"])
        );
        assert_eq!(
            routes.methods("/"),
            BTreeSet::from(["GET", "HEAD", "OPTIONS"])
        );
        assert!(routes.methods("/blobs/x/y").is_empty());
    }
}
