//! Sends and reads messages.

use awc::http::{Method, header};
use futures_util::Stream;
use serde::Deserialize;

use crate::client::{collect, with_query};
use crate::events::EventReader;
use crate::{Client, Error, Page};

/// The order in which nodes deliver a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// After all messages that the sender's node had delivered.
    Causal,
    /// In the same order on all nodes. This needs a majority of the voting nodes.
    Total,
}

/// A delivered message.
#[derive(Debug, Clone, Deserialize)]
#[non_exhaustive]
pub struct Message {
    /// The message id.
    pub id: String,
    /// The body, as text or as base64.
    pub body: String,
    /// `base64` if the body is binary.
    pub encoding: Option<String>,
    /// The position in the total order, if the message was sent in that order.
    pub number: Option<u64>,
    /// The value to pass as `after` to read the messages that follow this one.
    pub cursor: Option<String>,
}

impl Client {
    /// Sends a text to all nodes, and returns the message's id once this node has accepted it for
    /// delivery.
    pub async fn send_message(&self, text: &str, order: Order) -> Result<String, Error> {
        #[derive(Deserialize)]
        struct Accepted {
            id: String,
        }

        let path = match order {
            Order::Causal => "/-/messages?channel=causal",
            Order::Total => "/-/messages?channel=ordered",
        };
        let request = self
            .write(Method::POST, path)
            .insert_header((header::CONTENT_TYPE, "text/plain; charset=utf-8"));
        let response = self.success(request.send_body(text.to_owned())).await?;
        let accepted: Accepted = self.parse(&collect(response).await?)?;
        Ok(accepted.id)
    }

    /// Lists the delivered messages, oldest first.
    pub async fn history(&self, after: Option<&str>) -> Result<Page<Message>, Error> {
        self.json(&with_query(
            "/-/messages",
            &[("after", after.map(Into::into))],
        ))
        .await
    }

    /// Follows the messages after a cursor, or else from the first one. If the stream ends, call
    /// this again with the last cursor.
    pub async fn follow(
        &self,
        after: Option<&str>,
    ) -> Result<impl Stream<Item = Result<Message, Error>> + Unpin, Error> {
        let cursor = after.unwrap_or("0");
        let reader = EventReader::open(self, "/-/messages/stream", Some(cursor)).await?;
        Ok(reader.into_stream(self, "message"))
    }
}
