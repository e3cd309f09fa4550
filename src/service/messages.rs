//! Sends and reads the messages in the message history.
//!
//! Lists are paginated with a cursor, `<index>.<node id>`, which is a position in this node's
//! delivery order. Nodes may deliver causal messages in different orders, so a cursor is not valid
//! at other nodes.

use std::collections::VecDeque;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use gossip_cdn_protocol::io::{AdoptError, Say, SayError, Standing};
use gossip_cdn_protocol::log::disk::{Order, Place};
use gossip_cdn_protocol::log::message::{Body, Channel, Message, MessageId};
use gossip_cdn_protocol::{NodeId, Store as _};
use gossip_cdn_schema::messages::{AcceptedMessage, HistoryPage, MessageResponse};
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_store::{Store, record_cost};
use tokio::sync::watch;
use uuid::Uuid;

use crate::auth::Principal;
use crate::{Error, Service};

/// How many messages a [`Follower`] reads from the store at a time. A stalled one keeps them in
/// memory, at most a megabyte.
const PAGE: usize = 16;

impl Service {
    /// Sends a message at the cost of `author`. Returns its description, and whether this node has
    /// delivered it.
    pub async fn send_message(
        &self,
        author: &Principal,
        say: Say,
    ) -> Result<(AcceptedMessage, bool), Error> {
        self.blobs.check_accepted().await?;
        if !self.store.has_room(0) {
            return Err(Error::DiskFull);
        }
        self.blobs
            .quotas
            .charge(
                author,
                record_cost(&say.media_type, None) + say.body.bytes().len() as u64,
            )
            .await?;
        let said = self.driver.say(say).await.map_err(of_message)?;
        let (delivered, order) = match said.standing {
            Standing::Pending => (false, None),
            Standing::Ordered(order) => (true, Some(order)),
            Standing::Delivered(place) => (true, place.order),
        };
        Ok((accepted(said.id, delivered, order), delivered))
    }

    /// At most `limit` delivered messages after a cursor, in the order of their delivery.
    pub async fn delivered_messages(
        &self,
        after: Option<&str>,
        limit: usize,
    ) -> Result<HistoryPage, Error> {
        let status = self.driver.status().await?;
        let after = after.map_or(Ok(0), |after| index_of(after, status.id))?;
        let mut page = HistoryPage {
            messages: Vec::new(),
            next: None,
            synchronised: status.log.synchronised,
        };
        if let Some(history) = self.driver.message_history().await? {
            let read = history.page(after, limit)?;
            let last = read.last().map_or(after, |(place, _)| place.index);
            page.next = (last < history.size().messages).then(|| cursor(last, status.id));
            page.messages = read
                .into_iter()
                .map(|(place, message)| describe(message, Some(place), status.id))
                .collect();
        }
        Ok(page)
    }

    /// The last `limit` delivered messages, in the order of their delivery.
    pub async fn latest_messages(&self, limit: usize) -> Result<Vec<MessageResponse>, Error> {
        let Some(history) = self.driver.message_history().await? else {
            return Ok(Vec::new());
        };
        let read = history.page(history.size().messages.saturating_sub(limit as u64), limit)?;
        Ok(read
            .into_iter()
            .map(|(place, message)| describe(message, Some(place), self.id()))
            .collect())
    }

    /// At most `limit` messages that this node has not delivered yet, after the one with the id
    /// `after`.
    pub async fn pending_messages(
        &self,
        after: Option<&str>,
        limit: usize,
    ) -> Result<HistoryPage, Error> {
        let status = self.driver.status().await?;
        let after = after.map(str::parse::<MessageId>).transpose()?;
        // Ask the core, not the store: an ordered message of another node waits in memory only.
        let pending = self.driver.undelivered(after, limit).await?;
        let next = pending.last().map(|message| message.id.to_string());
        let messages = pending
            .into_iter()
            .map(|message| describe(message, None, status.id))
            .collect();
        Ok(HistoryPage {
            messages,
            next,
            synchronised: status.log.synchronised,
        })
    }

    /// The message with that id, whether it is delivered or pending.
    pub async fn message(&self, id: MessageId) -> Result<MessageResponse, Error> {
        // Look for a pending message first: if it is delivered meanwhile, the history has it.
        let before = MessageId {
            sequence: id.sequence.saturating_sub(1),
            ..id
        };
        let pending = self
            .driver
            .undelivered(Some(before), 1)
            .await?
            .pop()
            .filter(|message| message.id == id);
        let stored = self
            .driver
            .message_history()
            .await?
            .map(|history| history.find(id))
            .transpose()?
            .flatten();
        let unknown = || {
            Error::NotFound(
                "unknown-message",
                format!("This node does not know any message with the id {id}."),
            )
        };
        let (message, place) = stored
            .or(pending.map(|message| (message, None)))
            .ok_or_else(unknown)?;
        Ok(describe(message, place, self.store.identity().id))
    }

    /// Follows the delivered messages after a cursor. With `0` it begins at the first, and with
    /// `None` at the next new one.
    pub async fn follow_messages(&self, after: Option<&str>) -> Result<Follower, Error> {
        let me = self.store.identity().id;
        let after = match after {
            Some("0") => 0,
            Some(cursor) => index_of(cursor, me)?,
            None => self
                .driver
                .message_history()
                .await?
                .map_or(0, |history| history.size().messages),
        };
        Ok(Follower {
            store: self.store.clone(),
            delivered: self.driver.delivered(),
            me,
            after,
            page: VecDeque::new(),
        })
    }

    /// Switches this node to another message history. Succeeds if it uses that one already.
    pub async fn adopt_log(&self, id: Uuid) -> Result<(), Error> {
        match self.driver.adopt_log(id).await {
            Ok(_) | Err(AdoptError::Current) => Ok(()),
            Err(error) => Err(of_adoption(error, id)),
        }
    }
}

/// Reads the messages after a cursor, as fast as its user takes them. None is skipped or repeated.
pub struct Follower {
    /// Read without waiting for the disk, because a message counts as delivered only once it is
    /// durable.
    store: Store,
    delivered: watch::Receiver<u64>,
    me: NodeId,
    after: u64,
    page: VecDeque<MessageResponse>,
}

impl Follower {
    /// Waits for the next message. `None` if the store fails, or the node is stopping.
    pub async fn next_message(&mut self) -> Option<MessageResponse> {
        while self.page.is_empty() {
            self.delivered.mark_unchanged();
            let read = self
                .store
                .log()
                .and_then(|history| {
                    history.map_or(Ok(vec![]), |history| history.page(self.after, PAGE))
                })
                .ok()?;
            if read.is_empty() {
                self.delivered.changed().await.ok()?;
            }
            for (place, message) in read {
                self.after = place.index;
                self.page.push_back(describe(message, Some(place), self.me));
            }
        }
        self.page.pop_front()
    }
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
        sender: id.sender.to_string(),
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
        taken: accepted(
            message.id,
            place.is_some(),
            place.and_then(|place| place.order),
        ),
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
fn index_of(cursor: &str, me: NodeId) -> Result<u64, Error> {
    let bad = || {
        Error::Invalid(
            "bad-cursor",
            "The cursor is invalid. Use a cursor returned by /-/messages.".to_owned(),
        )
    };
    let (index, node) = cursor.split_once('.').ok_or_else(bad)?;
    let index = index.parse().map_err(|_| bad())?;
    let node = node.parse::<NodeId>().map_err(|_| bad())?;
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

/// Why a message was not accepted.
fn of_message(error: SayError) -> Error {
    match error {
        SayError::Full(why) => Error::Busy(
            1,
            format!("This node cannot accept messages at the moment: {why}."),
        ),
        SayError::KeyTaken => Error::KeyTaken,
        SayError::Store(error) => Error::Store(error),
    }
}

/// Why another message history was not adopted.
fn of_adoption(error: AdoptError, id: Uuid) -> Error {
    match error {
        AdoptError::Unknown | AdoptError::Current => Error::NotFound(
            "unknown-history",
            format!(
                "No known node uses the message history {id}. See `history.apart` in /-/status \
                 for the available histories."
            ),
        ),
        AdoptError::Left => Error::Conflict(
            "left-history",
            format!(
                "This node cannot rejoin the message history {id} after leaving it. Instead, \
                 switch the nodes that use it to this node's history."
            ),
        ),
        AdoptError::KeyTaken => Error::KeyTaken,
        AdoptError::Store(error) => Error::Store(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_is_of_its_node_alone() {
        let me = NodeId::from_public_key(&[1; 32]);
        let other = NodeId::from_public_key(&[2; 32]);
        assert_eq!(index_of(&cursor(7, me), me).ok(), Some(7));
        let Err(Error::Invalid(kind, detail)) = index_of(&cursor(7, other), me) else {
            panic!("taken")
        };
        assert!(
            kind == "bad-cursor" && detail.contains(&other.to_string()),
            "{detail}"
        );
        for bad in ["", "7", "x.y", "-1.", &format!("x.{me}")] {
            assert!(index_of(bad, me).is_err(), "{bad}");
        }
    }
}
