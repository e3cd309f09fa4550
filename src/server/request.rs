//! Middleware that assigns each request an id, writes the access log, counts it, and formats error
//! responses.
//!
//! 1. A request has one id: the client's `X-Request-Id` if that is valid, and otherwise a generated
//!    id. The id appears in the log, in the response header and in the body of an error response.
//! 2. Peer routes (`/gossip/`) have no request id, to keep their messages small.
//! 3. The APIs add what they learn about a request to its [`Details`]. The `log` module writes
//!    them, and [`metrics`] counts the request.
//! 4. If a `GET` request that accepts `text/html` fails, as when a user opens a link, the error is
//!    an HTML page. Other requests get JSON. No error response is cacheable, unless it is
//!    [`Proxied`].

mod abandonment;
pub mod authorization;
mod consequences;
mod log;
pub mod metrics;
pub(crate) mod proxies;
mod response_body;
pub mod reuse;
pub mod tap;

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::rc::Rc;

use actix_web::body::{BodySize, BoxBody, EitherBody, MessageBody};
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::header::{self, HeaderName, HeaderValue};
use actix_web::http::{Method, StatusCode};
use actix_web::middleware::Next;
use actix_web::{Error, HttpMessage as _, HttpRequest, HttpResponse};
use gossip_cdn_schema::access::consequences::Consequence;
use gossip_cdn_schema::site::traffic::Subject;
use tokio::time::Instant;
use tracing::{Instrument, Span};

pub use self::abandonment::unless_abandoned;
use self::log::Outcome;
pub(crate) use self::log::RateLimit;
pub use self::log::{AUDIT, Action, loggable_path};
use self::metrics::{Recorder, RequestKind, SentBytes};
use self::proxies::{TrustedProxies, UntrustedProxies};
pub use self::response_body::ResponseBody;
use self::tap::{CacheResult, Finished, Tap, Tapped};
use crate::pool::{Client, Permit};
use crate::problem::Problem;
use crate::serve::{Connection, ServerState};

/// The header that carries the id.
pub const HEADER: HeaderName = HeaderName::from_static("x-request-id");

/// The longest id that is accepted from a client, in bytes.
const MAX_ID: usize = 64;

/// Marks a response, in its extensions, whose header names stay in lowercase. S3 clients read the
/// names of metadata from them.
#[derive(Debug)]
pub struct LowercaseHeaders;

/// Marks a response, in its extensions, that comes from an origin. It stays as it is even if its
/// status is that of an error.
#[derive(Debug)]
pub struct Proxied;

/// Where a request comes from, as far as this is known before it is authenticated.
#[derive(Debug, Clone, Copy)]
pub struct Sender {
    /// The client's address. Behind trusted proxies, it is the address that they report.
    pub address: IpAddr,
    /// The client of the previous request on the same connection.
    pub previous: Option<Client>,
}

impl Default for Sender {
    fn default() -> Self {
        Self {
            address: Ipv4Addr::UNSPECIFIED.into(),
            previous: None,
        }
    }
}

/// What is known about a request, for the log, the metrics and the pools.
#[derive(Debug, Default)]
pub struct Details {
    id: Option<String>,
    sender: Sender,
    client: Option<Client>,
    sent: SentBytes,
    /// The labels of the request in the metrics.
    pub kind: RequestKind,
    /// What the statistics count it for.
    pub counted_for: Option<Subject>,
    /// What the cache has done with it.
    pub cache: Option<CacheResult>,
    /// The guard of a site that has refused it.
    pub refused_by: Option<&'static str>,
    /// The id of the key that the client has proved.
    key: Option<String>,
    /// The id of a key that the client has named, but that was not accepted.
    pub rejected_key: Option<String>,
    /// The name of the S3 operation.
    pub operation: Option<String>,
    /// The code of the error in the response.
    pub error: Option<String>,
    /// Why the audit log records the request.
    pub action: Option<Action>,
    /// What an action has created or shared, if the path does not name it.
    pub subject: Option<String>,
    /// The values that an action asks for. They must contain no secret.
    pub change: Option<String>,
    /// The bucket or the object that an action is about.
    pub object: Option<String>,
    /// What an action has exposed, deleted and ended.
    pub consequences: Vec<Consequence>,
    /// Those consequences as the client may see them.
    pub shown: Vec<Consequence>,
    /// Called if the request is dropped with an `action`, because its client has left.
    pub on_abandoned: Option<OnAbandoned>,
}

/// Gets the details of an action that has no response, but may have taken effect.
pub struct OnAbandoned(pub Box<dyn FnOnce(&Details)>);

impl fmt::Debug for OnAbandoned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OnAbandoned")
    }
}

impl Details {
    /// Returns the id of the valid key that the request has, and the address of its client.
    pub fn key_and_address(&self) -> (Option<&str>, IpAddr) {
        (self.key.as_deref(), self.sender.address)
    }
}

/// Calls `on_abandoned` if the request still has that callback and an `action`.
impl Drop for Details {
    /// Reports an audited request whose client has left, so that its action is not lost.
    fn drop(&mut self) {
        if self.action.is_some()
            && let Some(OnAbandoned(report)) = self.on_abandoned.take()
        {
            report(self);
        }
    }
}

/// Applies `change` to the [`Details`] of a request.
pub fn note(request: &HttpRequest, change: impl FnOnce(&mut Details)) {
    if let Some(details) = request.extensions_mut().get_mut() {
        change(details);
    }
}

/// Returns the id of a request. It is empty on the routes of peers.
pub fn id_of(request: &HttpRequest) -> String {
    request
        .extensions()
        .get::<Details>()
        .and_then(|details| details.id.clone())
        .unwrap_or_default()
}

/// Returns where a request comes from.
pub fn sender_of(request: &HttpRequest) -> Sender {
    request
        .extensions()
        .get::<Details>()
        .map(|details| details.sender)
        .unwrap_or_default()
}

/// Returns the client that the pools charge for a request. Until [`identify`] has been called, that
/// is the sender's address.
pub fn client_of(request: &HttpRequest) -> Client {
    let identified = request
        .extensions()
        .get::<Details>()
        .and_then(|details| details.client);
    identified.unwrap_or_else(|| Client::at(sender_of(request).address))
}

/// Returns the id of the valid key that a request had. For a shared link, it is `link:` and the id
/// of the link's creator.
pub fn key_of(request: &HttpRequest) -> Option<String> {
    request.extensions().get::<Details>()?.key.clone()
}

/// Records the client that has sent a request, and the id of its access key. The connection is then
/// charged to that client too, unless it belongs to another node.
pub fn identify(request: &HttpRequest, mut client: Client, key: Option<String>) {
    if let Some(connection) = request.conn_data::<Rc<Connection>>() {
        let owner = connection.client.get();
        match (owner, client) {
            // An anonymous request on a node's connection is charged to that node.
            (Client::Node(_), Client::Address(_)) => client = owner,
            // Any other request keeps its own client, and the connection stays the node's.
            (Client::Node(_), _) => {}
            _ => connection.client.set(client),
        }
    }
    note(request, |details| {
        details.client = Some(client);
        details.key = key;
    });
}

/// Keeps a permit until the response has been sent. Until then, the connection is not closed to
/// make room for others.
pub fn hold(request: &HttpRequest, permit: Permit) {
    if let Some(connection) = request.conn_data::<Rc<Connection>>() {
        connection.permits.borrow_mut().push(permit);
    }
}

/// Returns whether a client's request id is short and plain enough to be logged and sent back.
fn is_valid_id(id: &str) -> bool {
    (1..=MAX_ID).contains(&id.len())
        && id
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

/// Returns the id for a request: the client's `X-Request-Id` if that is valid, and otherwise a new
/// one. Requests of peers get none.
fn choose_id(request: &ServiceRequest) -> Option<String> {
    if request.path().starts_with("/gossip/") {
        return None;
    }
    if let Some(value) = request.headers().get(&HEADER)
        && let Ok(id) = value.to_str()
        && is_valid_id(id)
    {
        return Some(id.to_owned());
    }
    match request.conn_data::<Rc<Connection>>() {
        Some(connection) => Some(connection.server.next_request_id()),
        // An application can also be called without a server.
        None => Some(ServerState::new().next_request_id()),
    }
}

/// The outermost middleware: gives the request its id, logs and counts it, and converts all errors
/// into problems.
pub async fn observe<B: MessageBody + Unpin + 'static>(
    request: ServiceRequest,
    next: Next<B>,
) -> Result<ServiceResponse<ResponseBody<EitherBody<B, BoxBody>>>, Error> {
    let start = Instant::now();
    // An inner middleware may turn `HEAD` into `GET`.
    let method = request.method().clone();
    let id = choose_id(&request);
    // Without an id, the span would add nothing to the lines in it.
    let span = if id.is_some() {
        tracing::info_span!("request", id)
    } else {
        Span::none()
    };
    let in_request = request
        .conn_data::<Rc<Connection>>()
        .map(Connection::begin_request);
    attach_details(&request, id);

    let response = next.call(request).instrument(span.clone()).await?;

    let mut details: Details = response
        .request()
        .extensions_mut()
        .remove()
        .unwrap_or_default();
    let mut response = span.in_scope(|| render_error(response, &mut details));
    let outcome = Outcome {
        method,
        status: response.status().as_u16(),
        bytes: known_length(response.response().body().size()),
        micros: u64::try_from(start.elapsed().as_micros()).unwrap_or(u64::MAX),
    };
    if details.cache.is_none() {
        details.cache = CacheResult::of_file(response.headers());
    }

    let tapped = span.in_scope(|| report(response.request(), &mut details, outcome));

    if response.status().is_success() {
        consequences::add_headers(response.headers_mut(), &details.shown);
    }
    finish_headers(&mut response, details.id.take());
    let sent = std::mem::take(&mut details.sent);
    Ok(response.map_body(|_, body| ResponseBody {
        body,
        sent,
        tapped,
        request: in_request,
    }))
}

/// Gives a new request its [`Details`]. It counts as anonymous until an API identifies its client.
fn attach_details(request: &ServiceRequest, id: Option<String>) {
    let no_proxies = TrustedProxies::default();
    let proxies = request.app_data().unwrap_or(&no_proxies);
    let address = proxies.client_of(request.head());
    // Only the requests of other nodes have no id. A node may pass on the forwarding headers of a
    // visitor, and must not be taken for an untrusted proxy because of that.
    let is_from_node = id.is_none();
    if !is_from_node && let Some(untrusted) = request.app_data::<UntrustedProxies>() {
        untrusted.observe(request.head(), proxies);
    }
    let connection = request.conn_data::<Rc<Connection>>();
    let sender = Sender {
        address,
        previous: connection.map(|connection| connection.client.get()),
    };

    let mut details = Details::default();
    details.id = id;
    details.sender = sender;
    request.extensions_mut().insert(details);
    let anonymous = Client::at(address);
    identify(request.request(), anonymous, None);
}

/// Logs a request, counts it in the metrics, and returns its entry in the traffic statistics.
fn report(request: &HttpRequest, details: &mut Details, outcome: Outcome) -> Option<Tapped> {
    log::write(request, details, &outcome);
    if let Some(recorder) = request.app_data::<Recorder>() {
        recorder.record(details.kind, outcome.status, outcome.micros);
    }
    prepare_report(request, details, outcome)
}

/// Prepares the request's entry in the traffic statistics, which is submitted when the response has
/// ended. Returns `None` if no handler has named a subject to count it for, such as a site, or if
/// the application has no [`Tap`] to receive it.
fn prepare_report(
    request: &HttpRequest,
    details: &mut Details,
    outcome: Outcome,
) -> Option<Tapped> {
    let subject = details.counted_for.take()?;
    let tap = request.app_data::<Tap>()?.clone();
    let finished = Finished {
        request: request.clone(),
        subject,
        client: details.sender.address,
        key: details.key.take(),
        method: outcome.method,
        status: outcome.status,
        bytes: 0,
        micros: outcome.micros,
        cache: details.cache,
        refused_by: details.refused_by,
    };
    Some(Tapped { tap, finished })
}

/// Adds the request's id to a response, forbids the caching of an error, and chooses the case of
/// the header names.
fn finish_headers<B>(response: &mut ServiceResponse<B>, id: Option<String>) {
    if let Some(id) = id
        && let Ok(value) = HeaderValue::try_from(id)
    {
        response.headers_mut().insert(HEADER, value);
    }

    let is_proxied = response.response().extensions().contains::<Proxied>();
    // Without `no-store` a cache may keep a 404, although the blob may arrive a moment later.
    // Responses from an origin server keep their own headers.
    if response.status().as_u16() >= 400 && !is_proxied {
        response
            .headers_mut()
            .insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    }

    // The boot loader GRUB and some libraries know header names only in their customary capitals.
    let keeps_lowercase = response
        .response()
        .extensions()
        .contains::<LowercaseHeaders>();
    response
        .response_mut()
        .head_mut()
        .set_camel_case_headers(!keeps_lowercase);
}

/// Returns the length of a body, or `None` if it is streamed.
fn known_length(size: BodySize) -> Option<u64> {
    match size {
        BodySize::None => Some(0),
        BodySize::Sized(bytes) => Some(bytes),
        BodySize::Stream => None,
    }
}

/// If `response` is an error, replaces its body with a problem that has the request's id, and notes
/// the problem's kind in `details`. A body that a handler or an origin has written stays.
fn render_error<B: MessageBody + 'static>(
    response: ServiceResponse<B>,
    details: &mut Details,
) -> ServiceResponse<EitherBody<B, BoxBody>> {
    let Some(problem) = problem_of(response.response()) else {
        return response.map_into_left_body();
    };
    if let Some(cause) = problem.private_message() {
        let status = response.status();
        let is_internal = status.is_server_error() && status != StatusCode::SERVICE_UNAVAILABLE;
        log_cause(problem.kind(), &cause, is_internal);
    }
    details.error = Some(problem.kind().to_owned());

    let id = details.id.as_deref();
    let rendered = if is_browser_navigation(response.request()) {
        problem.page(id)
    } else {
        problem.answer(id)
    };
    let (rendered_head, body) = rendered.into_parts();
    response.map_body(|head, _| {
        for (name, value) in rendered_head.headers() {
            head.headers_mut().insert(name.clone(), value.clone());
        }
        EitherBody::right(body)
    })
}

/// Returns the problem that should replace the body of `response`, or `None` if the response stays
/// as it is.
fn problem_of<B: MessageBody>(response: &HttpResponse<B>) -> Option<Problem> {
    let status = response.status();
    let is_error = status.is_client_error() || status.is_server_error();
    if !is_error || response.extensions().contains::<Proxied>() {
        return None;
    }
    if let Some(error) = response.error() {
        let problem = error.as_error::<Problem>().cloned();
        return Some(problem.unwrap_or_else(|| Problem::of_error(error)));
    }
    // Some responses of the framework, such as its 405, have no body. Any other body is a handler's
    // own text.
    let has_no_body = known_length(response.body().size()) == Some(0);
    has_no_body.then(|| Problem::of_status(status))
}

/// Returns whether somebody has opened a link. Browsers then ask for `text/html` by name.
fn is_browser_navigation(request: &HttpRequest) -> bool {
    let accept = request
        .headers()
        .get(header::ACCEPT)
        .and_then(|accept| accept.to_str().ok());
    request.method() == Method::GET && accept.unwrap_or_default().contains("text/html")
}

/// Logs the cause of an error, which the client does not get: at the level `error` if the node is
/// to blame, and otherwise at `debug`.
pub fn log_cause(kind: &str, cause: &dyn fmt::Display, is_internal: bool) {
    if is_internal {
        tracing::error!(kind, "{cause}");
    } else {
        tracing::debug!(kind, "{cause}");
    }
}

/// Middleware: answers `HEAD` as `GET`, because actix-web does not pass `HEAD` to handlers of
/// `GET`. The server leaves the body out. Use it only for small bodies, because they are still
/// made.
pub async fn head_as_get<B: MessageBody + 'static>(
    mut request: ServiceRequest,
    next: Next<B>,
) -> Result<ServiceResponse<B>, Error> {
    if request.method() == Method::HEAD {
        request.head_mut().method = Method::GET;
    }
    next.call(request).await
}

#[cfg(test)]
mod tests {
    use actix_web::http::StatusCode;
    use actix_web::middleware::from_fn;
    use actix_web::{App, HttpResponse, test, web};

    use super::*;
    use crate::{guard, problem};

    /// Asks an application put together as the crate's documentation says.
    async fn ask(request: test::TestRequest) -> (StatusCode, header::HeaderMap, web::Bytes) {
        let app = App::new()
            .app_data(web::Data::new(guard::Guards::default()))
            .configure(problem::configure)
            .app_data(web::Data::new(problem::Routes::new(
                [("/post".to_owned(), vec![Method::POST])],
                "",
            )))
            .service(web::resource("/ok").route(web::get().to(async || "ok")))
            .service(web::resource("/gossip/ok").route(web::get().to(async || "ok")))
            .service(web::resource("/secret").route(
                web::get().to(async || Err::<&str, _>(Problem::internal("the disk is on fire"))),
            ))
            .service(web::resource("/foreign").route(
                web::get().to(async || {
                    Err::<&str, _>(actix_web::error::ErrorImATeapot("short and stout"))
                }),
            ))
            .service(
                web::resource("/own")
                    .route(web::get().to(async || HttpResponse::Conflict().body("own words"))),
            )
            .service(
                web::resource("/number/{n}")
                    .route(web::get().to(async |n: web::Path<u8>| n.to_string())),
            )
            .service(
                web::resource("/json")
                    .route(web::post().to(async |n: web::Json<u8>| n.to_string())),
            )
            .default_service(web::to(problem::not_found))
            .wrap(from_fn(head_as_get))
            .wrap(from_fn(guard::keep_out))
            .wrap(from_fn(observe));
        let app = test::init_service(app).await;
        let request = request
            .insert_header((header::HOST, "localhost"))
            .to_request();
        let answer = test::call_service(&app, request).await;
        (
            answer.status(),
            answer.headers().clone(),
            test::read_body(answer).await,
        )
    }

    #[actix_web::test]
    async fn a_request_keeps_a_sane_id_and_gets_a_new_one_for_others() {
        let (_, headers, _) = ask(test::TestRequest::get()
            .uri("/ok")
            .insert_header((HEADER, "my-id.1")))
        .await;
        assert_eq!(headers.get(HEADER).unwrap(), "my-id.1");
        for insane in ["", "a b", &"x".repeat(65), "<script>"] {
            let (_, headers, _) = ask(test::TestRequest::get()
                .uri("/ok")
                .insert_header((HEADER, insane)))
            .await;
            let id = headers.get(HEADER).unwrap().to_str().unwrap().to_owned();
            assert!(id.len() == 17 && id != insane, "{id}");
        }
    }

    #[actix_web::test]
    async fn routes_of_peers_carry_no_id() {
        let (status, headers, _) = ask(test::TestRequest::get()
            .uri("/gossip/ok")
            .insert_header((HEADER, "x")))
        .await;
        assert_eq!((status, headers.get(HEADER)), (StatusCode::OK, None));
    }

    #[actix_web::test]
    async fn every_error_is_a_problem_with_the_id_of_the_request() {
        let json = (header::CONTENT_TYPE, "application/json");
        for (request, status, kind) in [
            (test::TestRequest::get().uri("/none"), 404, "not-found"),
            (
                test::TestRequest::get().uri("/post"),
                405,
                "method-not-allowed",
            ),
            (
                test::TestRequest::post().uri("/ok"),
                405,
                "method-not-allowed",
            ),
            (test::TestRequest::get().uri("/secret"), 500, "internal"),
            (test::TestRequest::get().uri("/foreign"), 418, "refused"),
            (test::TestRequest::get().uri("/number/x"), 400, "bad-path"),
            (
                test::TestRequest::post().uri("/json").set_payload("1"),
                415,
                "media-type",
            ),
            (
                test::TestRequest::post()
                    .uri("/json")
                    .insert_header(json)
                    .set_payload("{"),
                400,
                "bad-json",
            ),
            (
                test::TestRequest::post()
                    .uri("/json")
                    .insert_header((header::ORIGIN, "http://evil.example")),
                403,
                "origin",
            ),
            (
                test::TestRequest::get().uri("http://evil.example/ok"),
                421,
                "host",
            ),
        ] {
            let (found, headers, body) = ask(request.insert_header((HEADER, "r1"))).await;
            let body: serde_json::Value = serde_json::from_slice(&body).unwrap();
            assert_eq!(
                (found.as_u16(), body["status"].as_u64()),
                (status, Some(u64::from(status))),
                "{body}"
            );
            assert_eq!(
                body["type"],
                format!("urn:gossip-cdn:problem:{kind}"),
                "{body}"
            );
            assert_eq!(body["request_id"], "r1", "{body}");
            assert_eq!(
                headers.get(header::CONTENT_TYPE).unwrap(),
                problem::MEDIA_TYPE,
                "{body}"
            );
            assert!(!body.to_string().contains("fire"), "{body}");
        }
    }

    #[actix_web::test]
    async fn a_wrong_method_is_told_the_right_ones() {
        let (_, headers, _) = ask(test::TestRequest::get().uri("/post")).await;
        assert_eq!(headers.get(header::ALLOW).unwrap(), "OPTIONS, POST");
        let (_, headers, _) = ask(test::TestRequest::post().uri("/ok")).await;
        assert_eq!(headers.get(header::ALLOW).unwrap(), "GET");
    }

    #[actix_web::test]
    async fn an_error_in_a_handlers_own_words_is_left_alone() {
        let (status, headers, body) = ask(test::TestRequest::get().uri("/own")).await;
        assert_eq!(
            (status, &body[..]),
            (StatusCode::CONFLICT, &b"own words"[..])
        );
        assert!(headers.contains_key(HEADER));
    }

    #[actix_web::test]
    async fn head_is_answered_where_get_is() {
        let (status, ..) = ask(test::TestRequest::default().method(Method::HEAD).uri("/ok")).await;
        assert_eq!(status, StatusCode::OK);
    }
}
