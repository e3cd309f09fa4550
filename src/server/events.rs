//! Streams server-sent events (SSE; WHATWG HTML, section 9.2) to subscribed clients, called readers
//! here. A slow reader can neither block the server nor make it use unbounded memory.
//!
//! 1. The next event is produced only when the reader has consumed the previous event
//!    (backpressure). Events that a slow reader has not consumed yet stay in its [`Source`], and
//!    are not buffered a second time.
//! 2. A [`Feed`] broadcasts changes to many readers and never blocks on any of them. It keeps the
//!    last [`MAX_LAG`] changes in one buffer for all readers. A reader that falls further behind is
//!    disconnected, after a last event that gives the reason.
//! 3. A keep-alive comment is sent when a stream has been silent for [`KEEP_ALIVE_INTERVAL`], so
//!    that dead connections are detected.
//! 4. A reader that consumes nothing for [`MAX_STALL`] is also disconnected. After the data already
//!    in flight, it receives an event with the reason and the position to resume from, and the
//!    stream is closed.
//! 5. Streams are closed before their server stops ([`Streams::end`]), so shutdown never waits for
//!    a reader.

use std::fmt;
use std::time::Duration;

use actix_web::http::header;
use actix_web::web::Bytes;
use actix_web::{HttpResponse, body};
use futures_util::{StreamExt as _, stream};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{broadcast, watch};
use tokio::time::Instant;

/// The most changes that a reader of a [`Feed`] may be behind. A guess: a second of a busy node, in
/// some hundred kilobytes.
pub const MAX_LAG: usize = 4096;
/// How long a stream may be silent.
pub const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// How long a reader may consume nothing before it is disconnected.
pub const MAX_STALL: Duration = Duration::from_secs(10);

/// A comment, which readers skip.
const KEEP_ALIVE: &[u8] = b":\n\n";

/// An event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The id after which a reader continues when it reconnects.
    pub id: Option<String>,
    /// Its kind.
    pub name: &'static str,
    /// Its data; each line becomes a line of the event.
    pub data: String,
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(id) = &self.id {
            writeln!(f, "id: {id}")?;
        }
        writeln!(f, "event: {}", self.name)?;
        for line in self.data.lines() {
            writeln!(f, "data: {line}")?;
        }
        f.write_str("\n")
    }
}

/// What comes next on a stream.
#[derive(Debug, PartialEq, Eq)]
pub enum Next {
    /// An event.
    Event(Event),
    /// The end: the reader is dropped, for this reason.
    Dropped(String),
    /// The end: there will be no more events.
    Over,
}

/// The events for one reader.
pub trait Source: 'static {
    /// Waits for the next event. No event is lost if the future is dropped and the call repeated.
    fn next(&mut self) -> impl Future<Output = Next>;
}

/// The event streams of a server.
#[derive(Debug, Clone)]
pub struct Streams(watch::Sender<bool>);

impl Default for Streams {
    fn default() -> Self {
        Self(watch::Sender::new(false))
    }
}

impl Streams {
    /// Ends every stream, and those that are opened later.
    pub fn end(&self) {
        self.0.send_replace(true);
    }

    /// Returns a response that streams the events of `source` to a reader.
    pub fn open(&self, source: impl Source) -> HttpResponse {
        let reader = Reader {
            source,
            ended: self.0.subscribe(),
            last_sent_at: Instant::now(),
            last_id: None,
        };
        // The state becomes `None` after the reader's last event.
        let events = stream::unfold(Some(reader), |reader| async { reader?.next().await });

        // The first bytes tell a reader that it is connected, before anything happens.
        let body = stream::iter([Bytes::from_static(KEEP_ALIVE)])
            .chain(events)
            .map(Ok::<Bytes, actix_web::Error>);
        HttpResponse::Ok()
            .insert_header((header::CONTENT_TYPE, "text/event-stream"))
            .insert_header((header::CACHE_CONTROL, "no-store"))
            .body(body::BodyStream::new(body))
    }
}

/// One reader.
struct Reader<S> {
    source: S,
    ended: watch::Receiver<bool>,
    /// When bytes for this reader were last passed to the server.
    last_sent_at: Instant,
    /// The id of the last event that was passed to the server.
    last_id: Option<String>,
}

impl<S: Source> Reader<S> {
    /// Waits for the next bytes to send. Returns them with the reader, or without it if they are
    /// its last. Returns `None` if the stream is over.
    ///
    /// The server calls this only when the previous bytes are on their way, so a late call means
    /// that the client reads slowly.
    async fn next(mut self) -> Option<(Bytes, Option<Self>)> {
        let delay = self.last_sent_at.elapsed();
        if delay >= MAX_STALL {
            return Some((self.disconnect_after(delay), None));
        }

        let next = tokio::select! {
            biased;
            // The server itself holds the sender, so an error means the end too.
            _ = self.ended.wait_for(|ended| *ended) => Ok(Next::Over),
            next = tokio::time::timeout(KEEP_ALIVE_INTERVAL, self.source.next()) => next,
        };
        self.last_sent_at = Instant::now();
        match next {
            Ok(Next::Event(event)) => {
                let text = event.to_string();
                if let Some(id) = event.id {
                    self.last_id = Some(id);
                }
                Some((text.into(), Some(self)))
            }
            Ok(Next::Dropped(reason)) => Some((dropped_event(None, reason), None)),
            Ok(Next::Over) => None,
            Err(_timed_out) => Some((Bytes::from_static(KEEP_ALIVE), Some(self))),
        }
    }

    /// Disconnects a reader that has consumed nothing for `delay`. Returns its last event, which
    /// says how to resume.
    fn disconnect_after(self, delay: Duration) -> Bytes {
        let seconds = delay.as_secs();
        tracing::info!(
            seconds,
            "disconnected an event stream client that stopped reading"
        );
        let advice = match &self.last_id {
            Some(id) => format!("reconnect with Last-Event-ID: {id}"),
            None => "reload the current state and reconnect".to_owned(),
        };
        let reason = format!("The client read no events for {seconds} seconds; {advice}.");
        dropped_event(self.last_id, reason)
    }
}

/// Encodes the last event of a reader that is being disconnected.
fn dropped_event(id: Option<String>, reason: String) -> Bytes {
    let event = Event {
        id,
        name: "dropped",
        data: reason,
    };
    event.to_string().into()
}

/// Announces changes to all listeners, and waits for none of them.
#[derive(Debug, Clone)]
pub struct Feed<T>(broadcast::Sender<T>);

impl<T: Clone> Default for Feed<T> {
    fn default() -> Self {
        Self(broadcast::Sender::new(MAX_LAG))
    }
}

impl<T: Clone> Feed<T> {
    /// Returns whether the feed has any listener.
    pub fn is_heard(&self) -> bool {
        self.0.receiver_count() > 0
    }

    /// Announces a change.
    pub fn announce(&self, change: T) {
        // There may be no listener.
        drop(self.0.send(change));
    }

    /// Returns a receiver of the changes from now on, for a reader in this process.
    pub fn subscribe(&self) -> broadcast::Receiver<T> {
        self.0.subscribe()
    }

    /// Returns a source of the changes from now on. `to_event` converts each change into an event,
    /// or skips it by returning `None`.
    pub fn listen<F: Fn(&T) -> Option<Event>>(&self, to_event: F) -> Listener<T, F> {
        Listener {
            changes: self.subscribe(),
            to_event,
        }
    }
}

/// One reader of a [`Feed`].
#[derive(Debug)]
pub struct Listener<T, F> {
    changes: broadcast::Receiver<T>,
    to_event: F,
}

impl<T: Clone + 'static, F: Fn(&T) -> Option<Event> + 'static> Source for Listener<T, F> {
    async fn next(&mut self) -> Next {
        loop {
            match self.changes.recv().await {
                Ok(change) => {
                    if let Some(event) = (self.to_event)(&change) {
                        return Next::Event(event);
                    }
                }
                Err(RecvError::Lagged(missed)) => {
                    tracing::info!(
                        missed,
                        "disconnected an event stream client that was too slow"
                    );
                    return Next::Dropped(format!(
                        "The client was too slow and missed {missed} events; reload the current \
                         state and reconnect."
                    ));
                }
                Err(RecvError::Closed) => return Next::Over,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use actix_web::body::{MessageBody as _, to_bytes};

    use super::*;

    fn number(change: &usize) -> Event {
        Event {
            id: None,
            name: "number",
            data: change.to_string(),
        }
    }

    async fn text(response: HttpResponse) -> String {
        String::from_utf8(to_bytes(response.into_body()).await.unwrap().to_vec()).unwrap()
    }

    #[actix_web::test]
    async fn a_reader_hears_what_is_told_from_then_on() {
        let feed = Feed::default();
        let streams = Streams::default();
        feed.announce(1);
        let response = streams.open(feed.listen(|announced| Some(number(announced))));
        feed.announce(2);
        feed.announce(3);
        drop(feed);
        assert_eq!(
            text(response).await,
            ":\n\nevent: number\ndata: 2\n\nevent: number\ndata: 3\n\n"
        );
    }

    #[actix_web::test]
    async fn a_reader_that_falls_behind_is_dropped_with_a_reason_and_holds_up_nobody() {
        let feed = Feed::default();
        let streams = Streams::default();
        let mut quick = feed.listen(|announced| Some(number(announced)));
        let slow = streams.open(feed.listen(|announced| Some(number(announced))));
        for announced in 0..MAX_LAG + 7 {
            feed.announce(announced);
            assert_eq!(quick.next().await, Next::Event(number(&announced)));
        }
        let read = text(slow).await;
        assert!(
            read.contains("event: dropped\ndata: The client was too slow and missed 7 events"),
            "{read}"
        );
        assert!(
            !read.contains("event: number"),
            "what it would go on with has a gap before it"
        );
    }

    #[actix_web::test]
    async fn every_stream_ends_with_its_server() {
        let feed = Feed::<usize>::default();
        let streams = Streams::default();
        let open = streams.open(feed.listen(|announced| Some(number(announced))));
        streams.end();
        assert_eq!(text(open).await, ":\n\n");
        assert_eq!(
            text(streams.open(feed.listen(|announced| Some(number(announced))))).await,
            ":\n\n",
            "and one that comes late"
        );
    }

    #[actix_web::test]
    async fn a_silent_stream_says_that_it_lives() {
        struct Silent(u8);
        impl Source for Silent {
            async fn next(&mut self) -> Next {
                match self.0.checked_sub(1) {
                    Some(rest) => {
                        self.0 = rest;
                        std::future::pending().await
                    }
                    None => Next::Over,
                }
            }
        }
        tokio::time::pause();
        assert_eq!(
            text(Streams::default().open(Silent(2))).await,
            ":\n\n:\n\n:\n\n"
        );
    }

    #[actix_web::test]
    async fn a_reader_that_took_nothing_for_too_long_reads_why_and_where_to_go_on() {
        struct Numbers(u64);
        impl Source for Numbers {
            async fn next(&mut self) -> Next {
                self.0 += 1;
                Next::Event(Event {
                    id: Some(self.0.to_string()),
                    name: "number",
                    data: self.0.to_string(),
                })
            }
        }
        tokio::time::pause();
        let streams = Streams::default();
        let mut body = Box::pin(streams.open(Numbers(0)).into_body());
        let mut next = async || {
            std::future::poll_fn(|context| body.as_mut().poll_next(context))
                .await
                .map(Result::unwrap)
        };
        let mut read = Vec::new();
        for wait in [0, 9, 9, 11] {
            tokio::time::advance(Duration::from_secs(wait)).await;
            read.push(String::from_utf8(next().await.unwrap().to_vec()).unwrap());
        }
        assert_eq!(
            read[..3],
            [
                ":\n\n",
                "id: 1\nevent: number\ndata: 1\n\n",
                "id: 2\nevent: number\ndata: 2\n\n"
            ]
        );
        assert_eq!(
            read[3],
            "id: 2\nevent: dropped\ndata: The client read no events for 11 seconds; reconnect \
             with Last-Event-ID: 2.\n\n"
        );
        assert_eq!(next().await, None);
    }

    #[test]
    fn data_of_several_lines_cannot_end_its_event() {
        let event = Event {
            id: Some("7".to_owned()),
            name: "a",
            data: "b\n\nevent: c".to_owned(),
        };
        assert_eq!(
            event.to_string(),
            "id: 7\nevent: a\ndata: b\ndata: \ndata: event: c\n\n"
        );
    }
}
