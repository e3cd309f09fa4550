//! Routes that send and list messages in the message history, which is the network's replicated log.
//!
//! Lists are paginated with a cursor, `<index>.<node id>`, which is a position in this node's delivery order. Nodes may
//! deliver causal messages in different orders, so a cursor is not valid at other nodes.

pub(crate) mod stream;

use std::time::Duration;

use actix_web::http::{StatusCode, header};
use actix_web::web::{Data, Path, Payload, Query};
use actix_web::{HttpRequest, HttpResponse, get, post, put};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::StreamExt as _;
use gossip_cdn_protocol::history::disk::{Order, Place};
use gossip_cdn_protocol::history::message::{Body, Channel, MAX_BODY, Message, MessageId};
use gossip_cdn_protocol::io::{AdoptError, Say, Standing};
use gossip_cdn_protocol::{NodeId, Store as _};
use gossip_cdn_schema::headers::essence;
use gossip_cdn_schema::messages::{AcceptedMessage, HistoryPage, MessageResponse};
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_server::body::Body as Incoming;
use gossip_cdn_server::timeout::ClientTimeout;
use gossip_cdn_service::media::media_type;
use gossip_cdn_service::{Error, Service};
use gossip_cdn_store::{History, record_cost};
use serde::Deserialize;

use crate::NO_STORE;
use crate::auth;
use crate::auth::may::{MayAdmin, MayCreate, MayRead};
use crate::blobs::list::page_limit;
use crate::blobs::upload::{content_length, content_type};
use crate::body;
use crate::errors::{self, HttpError, refuse_upload};

/// How long a client waits for the delivery by default.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Longest wait that a client may ask for.
const MAX_TIMEOUT: f64 = 300.0;

/// The query of a new message.
#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct Manner {
    /// The ordering guarantee: `causal` (the default) or `ordered`.
    ///
    /// Every node delivers a `causal` message after all messages that this node had already delivered, and after this
    /// node's earlier causal messages.
    ///
    /// An `ordered` message gets the same sequence number on every node. A causal message that is sent after the 201
    /// response is delivered after the ordered message on every node.
    channel: Option<String>,
    /// Set to `delivered` to delay the response until this node has delivered the message. Ordered messages wait by
    /// default.
    wait: Option<String>,
    /// The maximum time to wait for delivery, in seconds. The default is 10, and 0 disables waiting.
    timeout: Option<f64>,
}

/// The query of a page.
#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct HistoryParams {
    /// Lists the messages after this cursor. Use `next` from the previous page, or a message's `cursor`.
    after: Option<String>,
    /// The page size, from 1 to 1000. The default is 100.
    limit: Option<usize>,
    /// Set to `pending` to list the messages that this node has received but not yet delivered.
    status: Option<String>,
}

fn channel_name(channel: Channel) -> &'static str {
    match channel {
        Channel::Causal => "causal",
        Channel::Ordered => "ordered",
    }
}

fn accepted(id: MessageId, delivered: bool, order: Option<Order>) -> AcceptedMessage {
    AcceptedMessage {
        id: id.to_string(),
        origin: id.origin.to_string(),
        sequence: id.sequence,
        channel: channel_name(id.channel).to_owned(),
        status: if delivered { "delivered" } else { "pending" }.to_owned(),
        slot: order.map(|order| order.slot),
        number: order.map(|order| order.number),
    }
}

/// A message as the API shows it. `place` is set once the node `me` has delivered it.
pub fn describe(message: Message, place: Option<Place>, me: NodeId) -> MessageResponse {
    let (body, encoding) = match message.body {
        Body::Text(text) => (text, None),
        Body::Base64(bytes) => (STANDARD.encode(bytes), Some("base64".to_owned())),
    };
    MessageResponse {
        taken: accepted(message.id, place.is_some(), place.and_then(|place| place.order)),
        media_type: message.media_type,
        body,
        encoding,
        sent: rfc3339(message.sent),
        delivered: place.map(|place| rfc3339(place.delivered)),
        cursor: place.map(|place| cursor(place.index, me)),
    }
}

/// The cursor after the message with that index.
fn cursor(index: u64, me: NodeId) -> String {
    format!("{index}.{me}")
}

/// The index in a cursor of this node.
pub(crate) fn index_of(cursor: &str, me: NodeId) -> Result<u64, Error> {
    let bad = || Error::Invalid("bad-cursor", "The cursor is invalid. Use a cursor returned by /messages.".to_owned());
    let (index, node) = cursor.split_once('.').ok_or_else(bad)?;
    let (index, node) = (index.parse().map_err(|_| bad())?, node.parse::<NodeId>().map_err(|_| bad())?);
    if node == me {
        return Ok(index);
    }
    Err(Error::Invalid(
        "bad-cursor",
        format!(
            "The cursor belongs to node {node}, but this is node {me}. A cursor is only valid on \
        the node that issued it."
        ),
    ))
}

/// Sends a message.
#[utoipa::path(tag = "messages", params(Manner), request_body(content = String, content_type = "*/*", description = "The message, up to 64 KiB"),
    responses((status = 201, description = "Delivered on this node; an ordered message has its final position and is visible to reads", body = AcceptedMessage),
        (status = 202, description = "Stored durably on this node, but not delivered yet", body = AcceptedMessage),
        (status = 400, description = "The channel is unknown, or a text message is not valid UTF-8", content_type = "application/problem+json"),
        (status = 413, description = "The message is larger than 64 KiB", content_type = "application/problem+json"),
        (status = 503, description = "Too many messages are waiting for delivery", content_type = "application/problem+json")))]
#[post("/messages")]
pub(crate) async fn say(
    _may: MayCreate,
    request: HttpRequest,
    manner: Query<Manner>,
    body: Payload,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let declared = content_type(request.headers())?.filter(|declared| essence(declared) != "application/x-www-form-urlencoded");
    let media_type = declared.map_or_else(|| Ok("text/plain; charset=utf-8".to_owned()), |declared| media_type(Some(declared), None))?;
    let (channel, wait) = understand(&manner)?;
    if content_length(request.headers()).is_some_and(|length| length > MAX_BODY as u64) {
        return Err(Error::MessageTooLarge.into());
    }
    let client_timeout = service.settings.client_timeout;
    let _memory = body::reserve(&request, MAX_BODY)?;
    let incoming = Incoming::new(&request, body, client_timeout);
    let body = match read(incoming.clone(), client_timeout).await {
        Ok(body) => Body::of(body),
        Err(error) => return Ok(refuse_upload(&request, error, incoming)),
    };
    if matches!(body, Body::Base64(_)) && claims_text(&media_type) {
        return Err(Error::Invalid("not-text", format!("The body is not valid UTF-8, which the media type {media_type} requires.")).into());
    }
    service.blobs.check_accepted().await?;
    if !service.store.has_room(0) {
        return Err(Error::DiskFull.into());
    }
    service.blobs.quotas.charge(&auth::principal(&request), record_cost(&media_type, None) + body.bytes().len() as u64).await?;
    let said = service.driver.say(Say { channel, media_type, body, wait }).await.map_err(errors::of_message)?;
    let (delivered, order) = match said.standing {
        Standing::Pending => (false, None),
        Standing::Ordered(order) => (true, Some(order)),
        Standing::Delivered(place) => (true, place.order),
    };
    let status = if delivered { StatusCode::CREATED } else { StatusCode::ACCEPTED };
    Ok(HttpResponse::build(status)
        .insert_header((header::LOCATION, format!("/messages/{}", said.id)))
        .json(accepted(said.id, delivered, order)))
}

fn understand(manner: &Manner) -> Result<(Channel, Option<Duration>), Error> {
    let bad = |detail: &str| Err(Error::Invalid("bad-query", detail.to_owned()));
    let channel = match manner.channel.as_deref() {
        None | Some("causal") => Channel::Causal,
        Some("ordered") => Channel::Ordered,
        Some(_) => return bad("`channel` must be `causal` or `ordered`."),
    };
    let timeout = match manner.timeout {
        None => TIMEOUT,
        Some(seconds) if (0.0..=MAX_TIMEOUT).contains(&seconds) => Duration::from_secs_f64(seconds),
        Some(_) => return bad("`timeout` must be a number of seconds from 0 to 300."),
    };
    let waits = match manner.wait.as_deref() {
        None => channel == Channel::Ordered,
        Some("delivered") => true,
        Some(_) => return bad("`wait` must be `delivered` or be omitted."),
    };
    Ok((channel, waits.then_some(timeout)))
}

fn claims_text(media_type: &str) -> bool {
    let essence = essence(media_type);
    essence.starts_with("text/") || essence == "application/json" || essence.ends_with("+json")
}

async fn read(mut incoming: Incoming, client_timeout: ClientTimeout) -> Result<Vec<u8>, Error> {
    let mut body = Vec::new();
    while let Some(chunk) = incoming.next().await {
        let chunk = chunk.map_err(|error| body::cut(error, client_timeout))?;
        if body.len() + chunk.len() > MAX_BODY {
            return Err(Error::MessageTooLarge);
        }
        body.extend_from_slice(&chunk);
    }
    Ok(body)
}

/// Lists messages in the order in which this node delivered them.
#[utoipa::path(tag = "messages", params(HistoryParams), responses((status = 200, description = "A page of messages", body = HistoryPage),
    (status = 400, description = "The cursor is invalid or was issued by another node", content_type = "application/problem+json")))]
#[get("/messages")]
pub(crate) async fn list(_may: MayRead, params: Query<HistoryParams>, service: Data<Service>) -> Result<HttpResponse, HttpError> {
    let told = service.driver.status().await?;
    let limit = page_limit(params.limit)?;
    let history = service.driver.history().await?;
    let (messages, next) = match params.status.as_deref() {
        None | Some("delivered") => delivered(history.as_ref(), params.after.as_deref(), limit, told.id)?,
        Some("pending") => pending(&service, params.after.as_deref(), limit, told.id).await?,
        Some(_) => return Err(Error::Invalid("bad-query", "`status` must be `pending` or `delivered`.".to_owned()).into()),
    };
    let page = HistoryPage { messages, next, synchronised: told.history.synchronised };
    Ok(HttpResponse::Ok().insert_header(NO_STORE).json(page))
}

type PageOf = (Vec<MessageResponse>, Option<String>);

fn delivered(history: Option<&History>, after: Option<&str>, limit: usize, me: NodeId) -> Result<PageOf, Error> {
    let after = after.map_or(Ok(0), |after| index_of(after, me))?;
    let Some(history) = history else { return Ok((vec![], None)) };
    let page = history.page(after, limit)?;
    let last = page.last().map_or(after, |(place, _)| place.index);
    let next = (last < history.size().messages).then(|| cursor(last, me));
    Ok((page.into_iter().map(|(place, message)| describe(message, Some(place), me)).collect(), next))
}

async fn pending(service: &Service, after: Option<&str>, limit: usize, me: NodeId) -> Result<PageOf, Error> {
    let after = after.map(str::parse::<MessageId>).transpose()?;
    // Ask the core, not the store: an ordered message of another node waits in memory only.
    let page = service.driver.undelivered(after, limit).await?;
    let next = page.last().map(|message| message.id.to_string());
    Ok((page.into_iter().map(|message| describe(message, None, me)).collect(), next))
}

/// Shows one message.
#[utoipa::path(tag = "messages", params(("id" = String, Path, description = "The message id")), responses(
    (status = 200, description = "The message", body = MessageResponse),
    (status = 400, description = "The id is not a valid message id", content_type = "application/problem+json"),
    (status = 404, description = "This node does not know the message", content_type = "application/problem+json")))]
#[get("/messages/{id}")]
pub(crate) async fn one(_may: MayRead, id: Path<String>, service: Data<Service>) -> Result<HttpResponse, HttpError> {
    let id = id.parse::<MessageId>()?;
    let me = service.store.identity().id;
    // Look for a pending message first: if it is delivered meanwhile, the history has it.
    let before = MessageId { sequence: id.sequence.saturating_sub(1), ..id };
    let undelivered = service.driver.undelivered(Some(before), 1).await?.pop().filter(|message| message.id == id);
    let history = service.driver.history().await?;
    let found = history.map(|history| history.find(id)).transpose()?.flatten();
    let found = found.or(undelivered.map(|message| (message, None)));
    let (message, place) =
        found.ok_or_else(|| Error::NotFound("unknown-message", format!("This node does not know any message with the id {id}.")))?;
    Ok(HttpResponse::Ok().insert_header(NO_STORE).json(describe(message, place, me)))
}

/// Switches this node to another message history (message log) that it has discovered in the network.
///
/// The old history is archived. Messages that were still undelivered are sent again in the new history.
#[utoipa::path(tag = "messages", params(("id" = String, Path, description = "The history's id, from `history.apart` in /status")), responses(
    (status = 204, description = "The node has joined the history and saved the change"),
    (status = 400, description = "The id is not a valid GUID", content_type = "application/problem+json"),
    (status = 404, description = "No known node uses that history", content_type = "application/problem+json"),
    (status = 409, description = "This node has previously left that history and cannot rejoin it", content_type = "application/problem+json")))]
#[put("/messages/history/{id}")]
pub(crate) async fn adopt(_may: MayAdmin, id: Path<String>, service: Data<Service>) -> Result<HttpResponse, HttpError> {
    let bad = |_| Error::Invalid("bad-name", "The history id must be a GUID. See `history.apart` in /status.".to_owned());
    let id = id.parse::<uuid::Uuid>().map_err(bad)?;
    match service.driver.adopt_history(id).await {
        Ok(_) | Err(AdoptError::Current) => Ok(HttpResponse::NoContent().finish()),
        Err(error) => Err(errors::of_adoption(error, id).into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_is_of_its_node_alone() {
        let (me, other) = (NodeId::from_public_key(&[1; 32]), NodeId::from_public_key(&[2; 32]));
        assert_eq!(index_of(&cursor(7, me), me).ok(), Some(7));
        let Err(Error::Invalid(kind, detail)) = index_of(&cursor(7, other), me) else { panic!("taken") };
        assert!(kind == "bad-cursor" && detail.contains(&other.to_string()), "{detail}");
        for bad in ["", "7", "x.y", "-1.", &format!("x.{me}")] {
            assert!(index_of(bad, me).is_err(), "{bad}");
        }
    }

    #[test]
    fn what_is_not_understood_is_refused() {
        let manner = |channel: &str, wait: &str, timeout| {
            let text = |text: &str| (!text.is_empty()).then(|| text.to_owned());
            understand(&Manner { channel: text(channel), wait: text(wait), timeout }).ok()
        };
        assert_eq!(manner("", "", None), Some((Channel::Causal, None)));
        assert_eq!(manner("ordered", "delivered", Some(0.5)), Some((Channel::Ordered, Some(Duration::from_millis(500)))));
        assert_eq!(manner("", "delivered", None), Some((Channel::Causal, Some(TIMEOUT))));
        assert_eq!(manner("ordered", "", None), Some((Channel::Ordered, Some(TIMEOUT))));
        assert_eq!((manner("fifo", "", None), manner("", "forever", None), manner("", "delivered", Some(-1.0))), (None, None, None));
        assert_eq!(manner("", "delivered", Some(f64::NAN)), None);
    }

    #[test]
    fn text_is_claimed_by_text_and_json() {
        for text in ["text/plain; charset=utf-8", "TEXT/html", "application/json", "application/ld+json"] {
            assert!(claims_text(text), "{text}");
        }
        assert!(!claims_text("image/png") && !claims_text("application/octet-stream"));
    }
}
