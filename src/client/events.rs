//! Reads the server-sent events of a node.

use awc::ClientResponse;
use futures_util::{Stream, stream};
use gossip_cdn_model::BlobId;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::client::chunk;
use crate::{Client, Error};

/// A blob or an object was written or deleted on some node.
#[derive(Debug, Clone, Deserialize)]
#[non_exhaustive]
pub struct Change {
    /// The blob's GUID.
    pub id: BlobId,
    /// Whether the blob is now deleted.
    pub deleted: bool,
}

impl Client {
    /// Follows the changes of blobs from now on. The stream ends if the node stops or the reader
    /// falls far behind.
    pub async fn events(&self) -> Result<impl Stream<Item = Result<Change, Error>> + Unpin, Error> {
        Ok(EventReader::open(self, "/-/events", None)
            .await?
            .parsed(self, "record"))
    }
}

/// A server-sent event.
#[derive(Debug, PartialEq, Eq)]
pub struct RawEvent {
    pub name: String,
    pub id: Option<String>,
    pub data: String,
}

/// An open stream of events.
pub struct EventReader {
    response: ClientResponse,
    /// The bytes after the last event that was returned.
    text: Vec<u8>,
}

impl EventReader {
    /// Opens a stream, which continues after the event `last` if that is given.
    pub async fn open(client: &Client, path: &str, last: Option<&str>) -> Result<Self, Error> {
        let request = last.into_iter().fold(client.read(path), |request, last| {
            request.insert_header(("last-event-id", last))
        });
        Ok(Self {
            response: client.success(request.send()).await?,
            text: Vec::new(),
        })
    }

    /// The next event, or `None` at the end of the stream.
    pub async fn next(&mut self) -> Result<Option<RawEvent>, Error> {
        loop {
            while let Some(end) = self.text.windows(2).position(|pair| pair == b"\n\n") {
                if let Some(event) = event_of(&String::from_utf8_lossy(
                    self.text.drain(..end + 2).as_slice(),
                )) {
                    return Ok(Some(event));
                }
            }
            let Some(bytes) = chunk(&mut self.response).await? else {
                return Ok(None);
            };
            self.text.extend_from_slice(&bytes);
        }
    }

    /// The data of the events with this name.
    pub(crate) fn parsed<T: DeserializeOwned>(
        self,
        client: &Client,
        name: &'static str,
    ) -> impl Stream<Item = Result<T, Error>> + Unpin {
        Box::pin(stream::try_unfold(self, move |mut reader| async move {
            while let Some(event) = reader.next().await? {
                if event.name == name {
                    return Ok(Some((client.parse(event.data.as_bytes())?, reader)));
                }
            }
            Ok(None)
        }))
    }
}

fn event_of(text: &str) -> Option<RawEvent> {
    let field = |name: &str| {
        text.lines()
            .find_map(|line| line.strip_prefix(name))
            .map(ToOwned::to_owned)
    };
    Some(RawEvent {
        name: field("event: ")?,
        id: field("id: "),
        data: field("data: ")?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_told_from_comments() {
        let event = RawEvent {
            name: "message".into(),
            id: Some("7.n".into()),
            data: "{}".into(),
        };
        assert_eq!(
            event_of("id: 7.n\nevent: message\ndata: {}\n\n"),
            Some(event)
        );
        assert_eq!(event_of(":\n\n"), None);
    }
}
