//! HTTP handlers of the bootstrap node. `/openapi.json` lists exactly the routes that are mounted
//! here.

#![expect(
    unreachable_pub,
    reason = "the routing macros put the handler, with the visibility of its route, into a \
              function"
)]

use std::sync::Arc;

use actix_web::http::StatusCode;
use actix_web::web::{Bytes, Data, Json, Payload, PayloadConfig};
use actix_web::{FromRequest as _, HttpMessage, HttpRequest, HttpResponse, get, post};
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::MemberState;
use gossip_cdn_protocol::model::horizon::Horizon;
use gossip_cdn_protocol::wire::{
    Envelope, EnvelopeHead, Join, Program, SMALL_CALL, VERSION, check_version,
};
use gossip_cdn_schema::map::Map;
use gossip_cdn_server::events::Streams;
use gossip_cdn_server::problem::Problem;
use gossip_cdn_server::{assets, endpoints, exposition};
use tokio::time::timeout;
use utoipa_actix_web::service_config::ServiceConfig;

use crate::events::Change;
use crate::metrics::Metrics;
use crate::network::Network;
use crate::page;
use crate::registry::JoinOutcome;
use crate::strangers;
use crate::views::{self, Members};

/// Largest body of a claim, in bytes: [`MAX_EXCHANGED`] ids of 39 bytes, and the fields around
/// them.
pub const MAX_BODY: usize = 64 << 10;
/// Most exchanges in one claim. A node exchanges about once a second and renews every five.
pub const MAX_EXCHANGED: usize = 1024;

/// The state that the routes share.
#[derive(Clone)]
pub struct Context {
    /// The members.
    pub network: Arc<Network>,
    /// The counters.
    pub metrics: Metrics,
    /// The open streams of events.
    pub streams: Streams,
    /// See [`crate::Config::is_demo`].
    pub is_demo: bool,
}

/// Returns a function that mounts all routes.
pub fn configure(context: &Context) -> impl Fn(&mut ServiceConfig<'_>) {
    let context = context.clone();
    move |config| {
        let network = Arc::clone(&context.network);
        config
            .app_data(Data::new(context.clone()))
            .app_data(Data::new(endpoints::Ready::new(move || network.ready())))
            .app_data(PayloadConfig::new(MAX_BODY))
            .service(join)
            .service(members)
            .service(network_map)
            .service(events)
            .app_data(Data::new(page::ASSETS))
            .service(front)
            .service(assets::asset)
            .service(endpoints::healthz)
            .service(endpoints::readyz)
            .service(metrics)
            .service(endpoints::openapi);
    }
}

/// Registers a node, or renews its registration.
///
/// The request describes the node, and the response lists members that it can contact. The
/// proposals on serialisation and on the bootstrap node specify both formats.
#[utoipa::path(
    tag = "network",
    request_body(
        content = Object,
        content_type = "application/json",
        description = "A join request, at most 64 KiB"
    ),
    responses(
        (
            status = 200,
            description = "A list of at most 256 members, and whether the node should create the \
                           message history",
            body = Object,
            content_type = "application/json"
        ),
        (
            status = 400,
            description = "The join request is malformed",
            content_type = "application/problem+json"
        ),
        (
            status = 403,
            description = "The node is no member, and calls from a public address",
            content_type = "application/problem+json"
        ),
        (
            status = 409,
            description = "The node belongs to another cluster",
            content_type = "application/problem+json"
        ),
        (
            status = 413,
            description = "The request body is too large",
            content_type = "application/problem+json"
        ),
        (
            status = 415,
            description = "The content type is not application/json",
            content_type = "application/problem+json"
        ),
        (
            status = 426,
            description = "The protocol version is not supported",
            content_type = "application/problem+json"
        ),
    )
)]
#[post("/join")]
pub async fn join(
    request: HttpRequest,
    body: Payload,
    context: Data<Context>,
) -> Result<HttpResponse, Problem> {
    let join = match read_join(&request, body, &context.network).await {
        Ok(join) => join,
        Err(problem) => {
            context.metrics.refused(problem.kind());
            return Err(problem);
        }
    };

    let id = join.member.id;
    if let Err(problem) = strangers::check_claim(&request, &context.network, id)
        .and_then(|()| check_for_demo(&context, &join))
    {
        context.metrics.refused(problem.kind());
        return Err(problem);
    }

    let address = join.member.address.clone();
    let incarnation = join.member.incarnation;
    let (outcome, mut response) = context.network.join(join);
    context.metrics.joined(outcome);
    if outcome != JoinOutcome::Renewed {
        tracing::info!(
            %id,
            address,
            incarnation,
            taken = ?outcome,
            "received a join request from a member"
        );
    }

    // A renewal changes nothing on disk, so it does not wait.
    if !context.network.is_saved() {
        let network = Arc::clone(&context.network);
        spawn_blocking(move || network.save())
            .await
            .map_err(Problem::internal)?;
    }
    // If saving has failed, do not tell the member to create the log. Its choice as the founder
    // must be on disk first, or a second one could be chosen after a restart.
    if context.network.ready().is_err() {
        response.body.founder = false;
    }
    if response.body.founder {
        tracing::info!(%id, "chose a member to create the message history");
    }
    Ok(HttpResponse::Ok().json(response))
}

/// Keeps a node with data of its own out of a demo, whose bootstrap node has the default address.
/// The node would otherwise depend on the demo's nodes, and stop working when the demo ends.
fn check_for_demo(context: &Context, claim: &Join) -> Result<(), Problem> {
    let has_past = claim.records > 0 || claim.log.is_some();
    if context.is_demo && claim.is_unasked && has_past && !context.network.knows(claim.member.id) {
        let detail = "This is the bootstrap node of a demo. A node that has files or a history \
                      joins it only if --bootstrap names it.";
        return Err(Problem::new(StatusCode::FORBIDDEN, "not-admitted", detail));
    }
    Ok(())
}

/// Reads, parses and validates a join request.
async fn read_join(
    request: &HttpRequest,
    body: Payload,
    network: &Network,
) -> Result<Join, Problem> {
    let json = read_json_body(request, body).await?;

    // The head is checked first, because the rest of a message of another version may be
    // unreadable.
    let head: EnvelopeHead = serde_json::from_slice(&json).map_err(malformed)?;
    check_head(&head, &network.cluster)?;

    let envelope: Envelope<Join> = serde_json::from_slice(&json).map_err(malformed)?;
    validate_join(&envelope.body, network.horizon()).map_err(malformed)?;
    let member = &envelope.body.member;
    if member.id != envelope.sender || member.incarnation != envelope.incarnation {
        return Err(malformed(
            "the member's id or incarnation differs from the sender's",
        ));
    }
    Ok(envelope.body)
}

/// Reads the body of a request. Fails if it is too slow, too large or not declared as JSON.
async fn read_json_body(request: &HttpRequest, body: Payload) -> Result<Bytes, Problem> {
    // The sender gives up its call after this time.
    let Ok(received) = timeout(
        SMALL_CALL,
        Bytes::from_request(request, &mut body.into_inner()),
    )
    .await
    else {
        return Err(body_stalled());
    };
    if request.content_type() != "application/json" {
        return Err(Problem::new(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            "media-type",
            "Content-Type must be application/json.",
        ));
    }
    received.map_err(|error| body_unreadable(&error))
}

/// Checks that the sender has a supported protocol version and belongs to `cluster`.
fn check_head(head: &EnvelopeHead, cluster: &str) -> Result<(), Problem> {
    if let Err(error) = check_version(head.version) {
        let detail = format!("The bootstrap node refuses the request: {error}.");
        return Err(
            Problem::new(StatusCode::UPGRADE_REQUIRED, "version", detail)
                .header("Upgrade", format_args!("gossip-cdn/{VERSION}")),
        );
    }
    if head.cluster != cluster {
        let detail = format!(
            "This bootstrap node belongs to cluster {cluster:?}; start the node with --cluster \
             {cluster:?} or another --bootstrap."
        );
        return Err(Problem::new(StatusCode::CONFLICT, "cluster", detail));
    }
    Ok(())
}

/// Checks the fields of a join request. `horizon` is the upper limit for its numbers. The error is
/// the reason for the sender.
fn validate_join(request: &Join, horizon: Horizon) -> Result<(), String> {
    request
        .member
        .validate(horizon)
        .map_err(|why| why.to_string())?;
    let counts = [
        request.records,
        request.block_bytes,
        request.root.count,
        request.wanted,
        request.messages,
    ];
    horizon.counts(counts).map_err(|why| why.to_string())?;

    match request.member.state {
        MemberState::Alive | MemberState::Left => {}
        MemberState::Suspect | MemberState::Dead | MemberState::Forgotten => {
            return Err("a node cannot report itself as suspect, dead or forgotten".to_owned());
        }
    }
    if let Some(program) = &request.program
        && !program.is_plain()
    {
        return Err(format!(
            "the program version must be a single word of at most {} bytes",
            Program::MAX_VERSION
        ));
    }
    let exchanges = request.exchanged.len();
    if exchanges > MAX_EXCHANGED {
        return Err(format!(
            "too many gossip exchanges: {exchanges} (at most {MAX_EXCHANGED})"
        ));
    }
    Ok(())
}

fn body_stalled() -> Problem {
    Problem::new(
        StatusCode::REQUEST_TIMEOUT,
        "body-stalled",
        format!(
            "The request body did not arrive within {} s.",
            SMALL_CALL.as_secs()
        ),
    )
}

/// Converts an error in reading a request body into the response.
fn body_unreadable(error: &actix_web::Error) -> Problem {
    let status = error.as_response_error().status_code();
    let kind = if status == StatusCode::PAYLOAD_TOO_LARGE {
        "too-large"
    } else {
        "bad-body"
    };
    let detail = format!(
        "The request body cannot be read: {error}. A join request is limited to {MAX_BODY} bytes."
    );
    Problem::new(status, kind, detail)
}

fn malformed(why: impl std::fmt::Display) -> Problem {
    let detail = format!("Invalid join request: {why}.");
    Problem::new(StatusCode::BAD_REQUEST, "malformed", detail)
}

/// Lists the members of the network.
#[utoipa::path(
    tag = "network",
    responses((status = 200, description = "All members", body = Members))
)]
#[get("/-/members")]
pub async fn members(context: Data<Context>) -> Json<Members> {
    Json(views::members(&context.network.listings()))
}

/// Returns a map of the network: the nodes, their storage statistics, and their recent gossip
/// exchanges.
#[utoipa::path(
    tag = "network",
    responses((status = 200, description = "The map of the network", body = Map))
)]
#[get("/-/network")]
pub async fn network_map(context: Data<Context>) -> Json<Map> {
    Json(views::map(&context.network.listings()))
}

/// Streams membership changes and gossip exchanges as they happen.
#[utoipa::path(
    tag = "network",
    responses((
        status = 200,
        body = Change,
        content_type = "text/event-stream",
        description = "Server-sent events of the types `member` and `exchanges`, with JSON data. A \
                       client that falls 4096 events behind or reads nothing for ten seconds \
                       receives a `dropped` event with the reason, and the stream ends."
    ))
)]
#[get("/-/events")]
pub async fn events(context: Data<Context>) -> HttpResponse {
    context.streams.open(context.network.changes())
}

/// Returns metrics in the Prometheus text format, or in the OpenMetrics format if the client
/// requests it.
#[utoipa::path(
    tag = "service",
    responses((
        status = 200,
        description = "Metrics",
        content((String = "text/plain"), (String = "application/openmetrics-text"))
    ))
)]
#[get("/metrics")]
pub async fn metrics(
    request: HttpRequest,
    context: Data<Context>,
) -> Result<HttpResponse, Problem> {
    exposition::respond(&request, &context.metrics.registry(&context.network))
}

/// Returns a web page that shows the map of the network.
#[utoipa::path(
    tag = "network",
    responses((
        status = 200,
        description = "The page",
        body = String,
        content_type = "text/html"
    ))
)]
#[get("/")]
pub async fn front(context: Data<Context>) -> HttpResponse {
    page::respond(
        &context.network.cluster,
        &views::map(&context.network.listings()),
    )
}
