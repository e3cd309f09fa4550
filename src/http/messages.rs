//! Routes that send and list messages in the message history, which is the network's replicated
//! log.

pub(crate) mod stream;

use std::time::Duration;

use actix_web::http::StatusCode;
use actix_web::http::header::{self, HeaderMap};
use actix_web::web::{Data, Path, Payload, Query};
use actix_web::{HttpRequest, HttpResponse, get, post, put};
use gossip_cdn_protocol::io::Say;
use gossip_cdn_protocol::log::message::{Body, Channel, MAX_BODY};
use gossip_cdn_schema::headers::essence;
use gossip_cdn_schema::messages::{AcceptedMessage, HistoryPage, MessageResponse};
use gossip_cdn_server::body::Body as Incoming;
use gossip_cdn_service::media::media_type;
use gossip_cdn_service::{Error, Service};
use serde::Deserialize;

use crate::auth;
use crate::auth::may::{MayAdmin, MayCreateBlob, MayReadNode, Membership};
use crate::blobs::list::page_limit;
use crate::blobs::upload::content_type;
use crate::body;
use crate::errors::{HttpError, bad_query, refuse_upload};
use crate::uncached_json;

/// How long a client waits for the delivery by default.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The longest wait that a client may ask for, in seconds.
const MAX_TIMEOUT: f64 = 300.0;

/// The query of a new message.
#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct SendQuery {
    /// The ordering guarantee: `causal` (the default) or `ordered`.
    ///
    /// Every node delivers a `causal` message after all messages that this node had already
    /// delivered, and after this node's earlier causal messages.
    ///
    /// An `ordered` message gets the same sequence number on every node. A causal message that is
    /// sent after the 201 response is delivered after the ordered message on every node.
    channel: Option<String>,
    /// Set to `delivered` to delay the response until this node has delivered the message. Ordered
    /// messages wait by default.
    wait: Option<String>,
    /// The maximum time to wait for delivery, in seconds. The default is 10, and 0 disables
    /// waiting.
    timeout: Option<f64>,
}

/// The query of a page.
#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct HistoryParams {
    /// Lists the messages after this cursor. Use `next` from the previous page, or a message's
    /// `cursor`.
    after: Option<String>,
    /// The page size, from 1 to 1000. The default is 100.
    limit: Option<usize>,
    /// Set to `pending` to list the messages that this node has received but not yet delivered.
    status: Option<String>,
}

/// Sends a message.
#[utoipa::path(
    tag = "messages",
    params(SendQuery),
    request_body(content = String, content_type = "*/*", description = "The message, up to 64 KiB"),
    responses(
        (
            status = 201,
            description = "Delivered on this node; an ordered message has its final position and \
                           is visible to reads",
            body = AcceptedMessage,
        ),
        (
            status = 202,
            description = "Stored durably on this node, but not delivered yet",
            body = AcceptedMessage,
        ),
        (
            status = 400,
            description = "The channel is unknown, or a text message is not valid UTF-8",
            content_type = "application/problem+json",
        ),
        (
            status = 413,
            description = "The message is larger than 64 KiB",
            content_type = "application/problem+json",
        ),
        (
            status = 503,
            description = "Too many messages are waiting for delivery",
            content_type = "application/problem+json",
        ),
    ),
)]
#[post("/-/messages")]
pub(crate) async fn say(
    _may: MayCreateBlob,
    request: HttpRequest,
    query: Query<SendQuery>,
    payload: Payload,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let media_type = message_type(request.headers())?;
    let (channel, wait) = parse_query(&query)?;

    let mut incoming = Incoming::new(&request, payload, service.settings.client_timeout);
    let bytes = match body::buffer(&request, &mut incoming, MAX_BODY).await {
        Ok(Some(bytes)) => bytes,
        Ok(None) => return Ok(refuse_upload(&request, Error::MessageTooLarge, incoming)),
        Err(error) => return Ok(refuse_upload(&request, error, incoming)),
    };
    // Copy the bytes instead of moving them: while `bytes` lives, the memory counts against the
    // client's share.
    let body = Body::of(bytes.to_vec());
    let is_utf8 = !matches!(body, Body::Base64(_));
    if !is_utf8 && is_text_type(&media_type) {
        let detail =
            format!("The body is not valid UTF-8, which the media type {media_type} requires.");
        return Err(Error::Invalid("not-text", detail).into());
    }

    let message = Say {
        channel,
        media_type,
        body,
        wait,
    };
    let (accepted, is_delivered) = service
        .send_message(&auth::principal(&request), message)
        .await?;
    let status = if is_delivered {
        StatusCode::CREATED
    } else {
        StatusCode::ACCEPTED
    };
    Ok(HttpResponse::build(status)
        .insert_header((header::LOCATION, format!("/-/messages/{}", accepted.id)))
        .json(accepted))
}

/// Returns the media type of a new message. It is plain text unless the client declares another
/// type.
fn message_type(headers: &HeaderMap) -> Result<String, Error> {
    match content_type(headers)? {
        // curl declares everything that is not a file as a form.
        Some(declared) if essence(declared) != "application/x-www-form-urlencoded" => {
            media_type(Some(declared), None)
        }
        Some(_) | None => Ok("text/plain; charset=utf-8".to_owned()),
    }
}

/// Returns the channel of a new message, and how long to wait for its delivery, if at all.
fn parse_query(query: &SendQuery) -> Result<(Channel, Option<Duration>), Error> {
    let channel = match query.channel.as_deref() {
        None | Some("causal") => Channel::Causal,
        Some("ordered") => Channel::Ordered,
        Some(_) => return Err(bad_query("`channel` must be `causal` or `ordered`.")),
    };
    let timeout = match query.timeout {
        None => TIMEOUT,
        Some(seconds) if (0.0..=MAX_TIMEOUT).contains(&seconds) => Duration::from_secs_f64(seconds),
        Some(_) => {
            return Err(bad_query(
                "`timeout` must be a number of seconds from 0 to 300.",
            ));
        }
    };
    let waits = match query.wait.as_deref() {
        None => channel == Channel::Ordered,
        Some("delivered") => true,
        Some(_) => return Err(bad_query("`wait` must be `delivered` or be omitted.")),
    };
    Ok((channel, waits.then_some(timeout)))
}

/// Returns whether `media_type` is a text or JSON type, whose content must be valid UTF-8.
fn is_text_type(media_type: &str) -> bool {
    let essence = essence(media_type);
    essence.starts_with("text/") || essence == "application/json" || essence.ends_with("+json")
}

/// Lists messages in the order in which this node delivered them.
#[utoipa::path(
    tag = "messages",
    params(HistoryParams),
    responses(
        (status = 200, description = "A page of messages", body = HistoryPage),
        (
            status = 400,
            description = "The cursor is invalid or was issued by another node",
            content_type = "application/problem+json",
        ),
    ),
)]
#[get("/-/messages")]
pub(crate) async fn list(
    _may: MayReadNode,
    params: Query<HistoryParams>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let limit = page_limit(params.limit)?;
    let after = params.after.as_deref();
    let page = match params.status.as_deref() {
        None | Some("delivered") => service.delivered_messages(after, limit).await?,
        Some("pending") => service.pending_messages(after, limit).await?,
        Some(_) => return Err(bad_query("`status` must be `pending` or `delivered`.").into()),
    };
    Ok(uncached_json(page))
}

/// Shows one message.
#[utoipa::path(
    tag = "messages",
    params(("id" = String, Path, description = "The message id")),
    responses(
        (status = 200, description = "The message", body = MessageResponse),
        (
            status = 400,
            description = "The id is not a valid message id",
            content_type = "application/problem+json",
        ),
        (
            status = 404,
            description = "This node does not know the message",
            content_type = "application/problem+json",
        ),
    ),
)]
#[get("/-/messages/{id}")]
pub(crate) async fn one(
    _may: MayReadNode,
    id: Path<String>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let message = service.message(id.parse()?).await?;
    Ok(uncached_json(message))
}

/// Switches this node to another message history (message log) that it has discovered in the
/// network.
///
/// The old history is archived. Messages that were still undelivered are sent again in the new
/// history.
#[utoipa::path(
    tag = "messages",
    params(
        ("id" = String, Path, description = "The history's id, from `history.apart` in /-/status"),
    ),
    responses(
        (status = 204, description = "The node has joined the history and saved the change"),
        (
            status = 400,
            description = "The id is not a valid GUID",
            content_type = "application/problem+json",
        ),
        (
            status = 404,
            description = "No known node uses that history",
            content_type = "application/problem+json",
        ),
        (
            status = 409,
            description = "This node has previously left that history and cannot rejoin it",
            content_type = "application/problem+json",
        ),
    ),
)]
#[put("/-/messages/history/{id}")]
pub(crate) async fn adopt(
    _may: MayAdmin<Membership>,
    id: Path<String>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let Ok(id) = id.parse::<uuid::Uuid>() else {
        let detail = "The history id must be a GUID. See `history.apart` in /-/status.";
        return Err(Error::Invalid("bad-name", detail.to_owned()).into());
    };
    service.adopt_log(id).await?;
    Ok(HttpResponse::NoContent().finish())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_understood_is_refused() {
        let manner = |channel: &str, wait: &str, timeout| {
            let text = |text: &str| (!text.is_empty()).then(|| text.to_owned());
            parse_query(&SendQuery {
                channel: text(channel),
                wait: text(wait),
                timeout,
            })
            .ok()
        };
        assert_eq!(manner("", "", None), Some((Channel::Causal, None)));
        assert_eq!(
            manner("ordered", "delivered", Some(0.5)),
            Some((Channel::Ordered, Some(Duration::from_millis(500))))
        );
        assert_eq!(
            manner("", "delivered", None),
            Some((Channel::Causal, Some(TIMEOUT)))
        );
        assert_eq!(
            manner("ordered", "", None),
            Some((Channel::Ordered, Some(TIMEOUT)))
        );
        assert_eq!(
            (
                manner("fifo", "", None),
                manner("", "forever", None),
                manner("", "delivered", Some(-1.0))
            ),
            (None, None, None)
        );
        assert_eq!(manner("", "delivered", Some(f64::NAN)), None);
    }

    #[test]
    fn text_is_claimed_by_text_and_json() {
        for text in [
            "text/plain; charset=utf-8",
            "TEXT/html",
            "application/json",
            "application/ld+json",
        ] {
            assert!(is_text_type(text), "{text}");
        }
        assert!(!is_text_type("image/png") && !is_text_type("application/octet-stream"));
    }
}
