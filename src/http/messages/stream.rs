//! `GET /-/messages/stream`, which sends a server-sent event for each message that this node
//! delivers.
//!
//! 1. No message is skipped or repeated. An event's id is the message's cursor (its position in
//!    this node's delivery order). A client that reconnects with `Last-Event-ID` continues after
//!    that position.
//! 2. Messages are read from the store only as fast as the client consumes them, a few at a time. A
//!    client that consumes nothing for ten seconds is disconnected. It first receives an event with
//!    the reason and the cursor from which to continue ([`gossip_cdn_server::events`]). If the
//!    client does not read that event either, its connection times out like that of any stalled
//!    client ([`crate::on_connect`]).

use actix_web::web::{Data, Query};
use actix_web::{HttpRequest, HttpResponse, get};
use gossip_cdn_server::events::{Event, Next, Source};
use gossip_cdn_service::Service;
use gossip_cdn_service::messages::Follower;
use serde::Deserialize;

use crate::State;
use crate::auth::Watched;
use crate::auth::may::MayReadNode;
use crate::errors::HttpError;

/// Where a stream begins.
#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct Start {
    /// The cursor after which the stream starts, or `0` for all messages. By default, only new
    /// messages are sent. The `Last-Event-ID` header overrides this parameter.
    after: Option<String>,
}

/// Streams messages as this node delivers them, optionally starting from a cursor.
#[utoipa::path(
    tag = "messages",
    params(
        Start,
        (
            "Last-Event-ID" = Option<String>,
            Header,
            description = "The id of the last event that the client received",
        ),
    ),
    responses(
        (
            status = 200,
            description = "Server-sent events of the type `message`, in the same format as GET \
                           /-/messages. A client that reads nothing for ten seconds receives a \
                           `dropped` event with the reason and the id to resume from, and the \
                           stream ends.",
            body = String,
            content_type = "text/event-stream",
        ),
        (
            status = 400,
            description = "The cursor is invalid or was issued by another node",
            content_type = "application/problem+json",
        ),
    ),
)]
#[get("/-/messages/stream")]
pub(crate) async fn follow(
    _may: MayReadNode,
    request: HttpRequest,
    start: Query<Start>,
    service: Data<Service>,
    state: Data<State>,
) -> Result<HttpResponse, HttpError> {
    let last_event_id = request
        .headers()
        .get("last-event-id")
        .and_then(|value| value.to_str().ok());
    let cursor = last_event_id.or(start.after.as_deref());
    let follower = service.follow_messages(cursor).await?;
    let source = Watched::new(MessageEvents(follower), &request, &service)?;
    Ok(state.streams.open(source))
}

/// A source that yields one server-sent event for each delivered message.
struct MessageEvents(Follower);

impl Source for MessageEvents {
    async fn next(&mut self) -> Next {
        let Some(message) = self.0.next_message().await else {
            return Next::Over;
        };
        let data = serde_json::to_string(&message).unwrap_or_default();
        Next::Event(Event {
            id: message.cursor,
            name: "message",
            data,
        })
    }
}
