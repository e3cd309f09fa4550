//! `GET /messages/stream`, which sends a server-sent event for each message that this node delivers.
//!
//! 1. No message is skipped or repeated. An event's id is the message's cursor (its position in this node's delivery
//!    order). A client that reconnects with `Last-Event-ID` continues after that position.
//! 2. Messages are read from the store only as fast as the client consumes them, [`PAGE`] at a time. A client that
//!    consumes nothing for ten seconds is disconnected. It first receives an event with the reason and the cursor from
//!    which to continue ([`gossip_cdn_server::events`]). If the client does not read that event either, its connection
//!    times out like that of any stalled client ([`crate::on_connect`]).

use std::collections::VecDeque;

use actix_web::web::{Data, Query};
use actix_web::{HttpRequest, HttpResponse, get};
use gossip_cdn_protocol::NodeId;
use gossip_cdn_server::events::{Event, Next, Source};
use gossip_cdn_service::Service;
use gossip_cdn_store::Store;
use serde::Deserialize;
use tokio::sync::watch;

use crate::State;
use crate::auth::Watched;
use crate::auth::may::MayRead;
use crate::errors::HttpError;
use crate::messages::{describe, index_of};

/// Messages read from the store at a time. A stalled reader keeps them in memory, at most a megabyte.
const PAGE: usize = 16;

/// Where a stream begins.
#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct Start {
    /// The cursor after which the stream starts, or `0` for all messages. By default, only new messages are sent. The
    /// `Last-Event-ID` header overrides this parameter.
    after: Option<String>,
}

/// Streams messages as this node delivers them, optionally starting from a cursor.
#[utoipa::path(tag = "messages", params(Start, ("Last-Event-ID" = Option<String>, Header, description = "The id of the last event that the client received")),
    responses((status = 200, description = "Server-sent events of the type `message`, in the same format as GET /messages. \
        A client that reads nothing for ten seconds receives a `dropped` event with the reason and the id to resume from, and the \
        stream ends.",
        body = String, content_type = "text/event-stream"),
        (status = 400, description = "The cursor is invalid or was issued by another node", content_type = "application/problem+json")))]
#[get("/messages/stream")]
pub(crate) async fn follow(
    _may: MayRead,
    request: HttpRequest,
    start: Query<Start>,
    service: Data<Service>,
    state: Data<State>,
) -> Result<HttpResponse, HttpError> {
    let me = service.store.identity().id;
    let seen = request.headers().get("last-event-id").and_then(|value| value.to_str().ok()).map(ToOwned::to_owned);
    let after = match seen.or_else(|| start.after.clone()) {
        Some(start) if start == "0" => 0,
        Some(start) => index_of(&start, me)?,
        None => service.driver.history().await?.map_or(0, |history| history.size().messages),
    };
    let history = Following { store: service.store.clone(), delivered: service.driver.delivered(), me, after, page: VecDeque::new() };
    Ok(state.streams.open(Watched::new(history, &request, &service)?))
}

/// The history after a cursor.
struct Following {
    /// Read without waiting for the disk, because a message counts as delivered only once it is durable.
    store: Store,
    delivered: watch::Receiver<u64>,
    me: NodeId,
    after: u64,
    page: VecDeque<Event>,
}

impl Source for Following {
    async fn next(&mut self) -> Next {
        loop {
            if let Some(event) = self.page.pop_front() {
                return Next::Event(event);
            }
            self.delivered.mark_unchanged();
            let read = self.store.history().and_then(|history| history.map_or(Ok(vec![]), |history| history.page(self.after, PAGE)));
            let Ok(read) = read else { return Next::Over };
            if read.is_empty() && self.delivered.changed().await.is_err() {
                // The node is stopping.
                return Next::Over;
            }
            for (place, message) in read {
                self.after = place.index;
                let message = describe(message, Some(place), self.me);
                let data = serde_json::to_string(&message).unwrap_or_default();
                self.page.push_back(Event { id: message.cursor, name: "message", data });
            }
        }
    }
}
