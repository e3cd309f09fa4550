//! `GET /-/events`, which streams this node's changes as server-sent events. The stream is meant
//! for live views and is not a complete log.

use actix_web::web::Data;
use actix_web::{HttpRequest, HttpResponse, get};
use gossip_cdn_schema::events::EventData;
use gossip_cdn_server::events::Event;
use gossip_cdn_service::Service;

use crate::State;
use crate::auth::Watched;
use crate::auth::may::AnyKey;
use crate::errors::HttpError;

/// Streams this node's changes as server-sent events, starting now.
///
/// A key that is limited to some buckets receives only the `record` events for uploads to these
/// buckets.
#[utoipa::path(
    tag = "node",
    responses(
        (
            status = 200,
            body = EventData,
            content_type = "text/event-stream",
            description = "Server-sent events of the types `record`, `holder`, `member` and \
                           `exchange`, with JSON data. A `holder` event may arrive before the \
                           `record` event of its blob. A client that falls 4096 events behind or \
                           reads nothing for ten seconds receives a `dropped` event with the \
                           reason, and the stream ends.",
        ),
    ),
)]
#[get("/-/events")]
pub(crate) async fn events(
    AnyKey(principal): AnyKey,
    request: HttpRequest,
    service: Data<Service>,
    state: Data<State>,
) -> Result<HttpResponse, HttpError> {
    let changes = service
        .clone()
        .into_inner()
        .follow_changes(principal, to_event)?;
    let source = Watched::new(changes, &request, &service)?;
    Ok(state.streams.open(source))
}

/// Converts a change to a server-sent event.
fn to_event(data: &EventData) -> Event {
    let name = match data {
        EventData::Record { .. } => "record",
        EventData::Holder { .. } => "holder",
        EventData::Member { .. } => "member",
        EventData::Exchange { .. } => "exchange",
    };
    Event {
        id: None,
        name,
        data: serde_json::to_string(data).unwrap_or_default(),
    }
}
