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
    /// Sends a message, and charges it to the quota of `author`. Returns its description, and
    /// whether this node has already delivered it.
    pub async fn send_message(
        &self,
        author: &Principal,
        message: Say,
    ) -> Result<(AcceptedMessage, bool), Error> {
        self.blobs.check_accepted().await?;
        if !self.store.has_room(0) {
            return Err(Error::DiskFull);
        }
        let cost = record_cost(&message.media_type, None) + message.body.bytes().len() as u64;
        self.blobs.quotas.charge(author, cost).await?;

        let sent = self.driver.say(message).await.map_err(send_error)?;
        let (is_delivered, order) = match sent.standing {
            Standing::Pending => (false, None),
            Standing::Ordered(order) => (true, Some(order)),
            Standing::Delivered(place) => (true, place.order),
        };
        Ok((describe_status(sent.id, is_delivered, order), is_delivered))
    }

    /// Lists at most `limit` delivered messages after the cursor `after`, in the order of their
    /// delivery.
    pub async fn delivered_messages(
        &self,
        after: Option<&str>,
        limit: usize,
    ) -> Result<HistoryPage, Error> {
        let status = self.driver.status().await?;
        let after_index = match after {
            Some(cursor) => index_of(cursor, status.id)?,
            None => 0,
        };
        let mut page = HistoryPage {
            messages: Vec::new(),
            next: None,
            synchronised: status.log.synchronised,
        };
        let Some(history) = self.driver.message_history().await? else {
            return Ok(page);
        };

        let mut last_index = after_index;
        for (place, message) in history.page(after_index, limit)? {
            last_index = place.index;
            page.messages
                .push(describe(message, Some(place), status.id));
        }
        if last_index < history.size().messages {
            page.next = Some(cursor(last_index, status.id));
        }
        Ok(page)
    }

    /// Lists the last `limit` delivered messages, in the order of their delivery.
    pub async fn latest_messages(&self, limit: usize) -> Result<Vec<MessageResponse>, Error> {
        let Some(history) = self.driver.message_history().await? else {
            return Ok(Vec::new());
        };
        let after_index = history.size().messages.saturating_sub(limit as u64);
        Ok(history
            .page(after_index, limit)?
            .into_iter()
            .map(|(place, message)| describe(message, Some(place), self.id()))
            .collect())
    }

    /// Lists at most `limit` messages that this node has not delivered yet, after the message with
    /// the id `after`.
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

    /// Returns the message with that id, whether it is delivered or pending.
    pub async fn message(&self, id: MessageId) -> Result<MessageResponse, Error> {
        // The pending messages are read first. In the other order, a message that is delivered
        // between the two lookups would be missed.
        let pending = self.pending_message(id).await?;
        if let Some(history) = self.driver.message_history().await?
            && let Some((message, place)) = history.find(id)?
        {
            return Ok(describe(message, place, self.id()));
        }
        match pending {
            Some(message) => Ok(describe(message, None, self.id())),
            None => Err(Error::NotFound(
                "unknown-message",
                format!("This node does not know any message with the id {id}."),
            )),
        }
    }

    /// Returns the message with that id, if it waits for its delivery.
    async fn pending_message(&self, id: MessageId) -> Result<Option<Message>, Error> {
        // The core can only list the messages after an id.
        let previous_id = MessageId {
            sequence: id.sequence.saturating_sub(1),
            ..id
        };
        let next = self.driver.undelivered(Some(previous_id), 1).await?.pop();
        Ok(next.filter(|message| message.id == id))
    }

    /// Subscribes to the delivered messages after the cursor `after`. With `"0"` the follower
    /// begins at the first message, and with `None` at the next new one.
    pub async fn follow_messages(&self, after: Option<&str>) -> Result<Follower, Error> {
        let me = self.id();
        let after_index = match after {
            Some("0") => 0,
            Some(cursor) => index_of(cursor, me)?,
            None => {
                let history = self.driver.message_history().await?;
                history.map_or(0, |history| history.size().messages)
            }
        };
        Ok(Follower {
            store: self.store.clone(),
            delivered: self.driver.delivered(),
            me,
            after_index,
            page: VecDeque::new(),
        })
    }

    /// Switches this node to another message history. Succeeds if the node already uses that
    /// history.
    pub async fn adopt_log(&self, id: Uuid) -> Result<(), Error> {
        match self.driver.adopt_log(id).await {
            Ok(_) | Err(AdoptError::Current) => Ok(()),
            Err(error) => Err(adoption_error(error, id)),
        }
    }
}

/// Reads the messages after a cursor, as fast as its user takes them. None is skipped or repeated.
pub struct Follower {
    /// Read without waiting for the disk, because a message counts as delivered only once it is
    /// durable.
    store: Store,
    /// Changes whenever this node delivers a message.
    delivered: watch::Receiver<u64>,
    me: NodeId,
    /// The index of the last message that was read from the store.
    after_index: u64,
    /// The messages that were read, and not returned yet.
    page: VecDeque<MessageResponse>,
}

impl Follower {
    /// Waits for the next message. Returns `None` if the store fails, or the node is stopping.
    pub async fn next_message(&mut self) -> Option<MessageResponse> {
        while self.page.is_empty() {
            // Reset the signal before reading, so that a delivery during the read ends the wait
            // below.
            self.delivered.mark_unchanged();
            self.read_page().ok()?;
            if self.page.is_empty() {
                self.delivered.changed().await.ok()?;
            }
        }
        self.page.pop_front()
    }

    /// Reads the next delivered messages from the store into `self.page`.
    fn read_page(&mut self) -> Result<(), Error> {
        let Some(history) = self.store.log()? else {
            return Ok(());
        };
        for (place, message) in history.page(self.after_index, PAGE)? {
            self.after_index = place.index;
            self.page.push_back(describe(message, Some(place), self.me));
        }
        Ok(())
    }
}

fn channel_name(channel: Channel) -> &'static str {
    match channel {
        Channel::Causal => "causal",
        Channel::Ordered => "ordered",
    }
}

/// Describes the id of a message and its status, as the API shows them. `order` is its position in
/// the total order, if it has one.
fn describe_status(id: MessageId, is_delivered: bool, order: Option<Order>) -> AcceptedMessage {
    let status = if is_delivered { "delivered" } else { "pending" };
    AcceptedMessage {
        id: id.to_string(),
        sender: id.sender.to_string(),
        sequence: id.sequence,
        channel: channel_name(id.channel).to_owned(),
        status: status.to_owned(),
        slot: order.map(|order| order.slot),
        number: order.map(|order| order.number),
    }
}

/// Converts a message into the form that the API shows. `place` is its position in the delivery
/// order of the node `me`, or `None` while it is pending.
pub fn describe(message: Message, place: Option<Place>, me: NodeId) -> MessageResponse {
    let (body, encoding) = match message.body {
        Body::Text(text) => (text, None),
        Body::Base64(bytes) => (STANDARD.encode(bytes), Some("base64".to_owned())),
    };
    let is_delivered = place.is_some();
    let order = place.and_then(|place| place.order);
    MessageResponse {
        taken: describe_status(message.id, is_delivered, order),
        media_type: message.media_type,
        body,
        encoding,
        sent: rfc3339(message.sent),
        delivered: place.map(|place| rfc3339(place.delivered)),
        cursor: place.map(|place| cursor(place.index, me)),
    }
}

/// Returns the cursor after the message with that index.
fn cursor(index: u64, me: NodeId) -> String {
    format!("{index}.{me}")
}

/// Parses a cursor, `<index>.<node id>`, and returns its index. Fails if the cursor is malformed,
/// or was issued by another node than `me`.
fn index_of(cursor: &str, me: NodeId) -> Result<u64, Error> {
    let malformed = || {
        Error::Invalid(
            "bad-cursor",
            "The cursor is invalid. Use a cursor returned by /-/messages.".to_owned(),
        )
    };
    let (index, node) = cursor.split_once('.').ok_or_else(malformed)?;
    let index = index.parse().map_err(|_| malformed())?;
    let node = node.parse::<NodeId>().map_err(|_| malformed())?;
    if node != me {
        let why = format!(
            "The cursor belongs to node {node}, but this is node {me}. A cursor is only valid on \
             the node that issued it."
        );
        return Err(Error::Invalid("bad-cursor", why));
    }
    Ok(index)
}

/// Converts the core's reason for refusing a message.
fn send_error(error: SayError) -> Error {
    match error {
        SayError::Full(why) => Error::Busy(
            1,
            format!("This node cannot accept messages at the moment: {why}."),
        ),
        SayError::KeyTaken => Error::KeyTaken,
        SayError::Store(error) => Error::Store(error),
    }
}

/// Converts the core's reason for not switching to the message history `id`.
fn adoption_error(error: AdoptError, id: Uuid) -> Error {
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
