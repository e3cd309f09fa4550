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
        let reader = EventReader::open(self, "/-/events", None).await?;
        Ok(reader.into_stream(self, "record"))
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
    buffer: Vec<u8>,
}

impl EventReader {
    /// Opens the event stream at `path`. If `last_id` is given, the stream continues after that
    /// event.
    pub async fn open(client: &Client, path: &str, last_id: Option<&str>) -> Result<Self, Error> {
        let mut request = client.read(path);
        if let Some(id) = last_id {
            request = request.insert_header(("last-event-id", id));
        }
        Ok(Self {
            response: client.success(request.send()).await?,
            buffer: Vec::new(),
        })
    }

    /// Returns the next event, or `None` at the end of the stream.
    pub async fn next(&mut self) -> Result<Option<RawEvent>, Error> {
        loop {
            if let Some(event) = self.take_buffered_event() {
                return Ok(Some(event));
            }
            let Some(bytes) = chunk(&mut self.response).await? else {
                return Ok(None);
            };
            self.buffer.extend_from_slice(&bytes);
        }
    }

    /// Removes and returns the first complete event in the buffer, and drops any comments before
    /// it.
    fn take_buffered_event(&mut self) -> Option<RawEvent> {
        // An empty line ends each event or comment.
        while let Some(end) = self.buffer.windows(2).position(|pair| pair == b"\n\n") {
            let event = parse_event(&String::from_utf8_lossy(&self.buffer[..end + 2]));
            self.buffer.drain(..end + 2);
            if event.is_some() {
                return event;
            }
        }
        None
    }

    /// Returns a stream of the data of the events called `name`, parsed as JSON. Other events are
    /// skipped.
    pub(crate) fn into_stream<T: DeserializeOwned>(
        self,
        client: &Client,
        name: &'static str,
    ) -> impl Stream<Item = Result<T, Error>> + Unpin {
        Box::pin(stream::try_unfold(self, move |mut reader| async move {
            while let Some(event) = reader.next().await? {
                if event.name == name {
                    let data = client.parse(event.data.as_bytes())?;
                    return Ok(Some((data, reader)));
                }
            }
            Ok(None)
        }))
    }
}

/// Parses the lines of one event. Returns `None` if they lack a name or data, as a comment does.
fn parse_event(text: &str) -> Option<RawEvent> {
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
            parse_event("id: 7.n\nevent: message\ndata: {}\n\n"),
            Some(event)
        );
        assert_eq!(parse_event(":\n\n"), None);
    }
}
