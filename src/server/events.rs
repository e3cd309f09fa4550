//! Streams server-sent events (SSE; WHATWG HTML, section 9.2) to subscribed clients, called readers
//! here. A slow reader can neither block the server nor make it use unbounded memory.
//!
//! 1. The next event is produced only when the reader has consumed the previous event
//!    (backpressure). Events that a slow reader has not consumed yet stay in its [`Source`], and
//!    are not buffered a second time.
//! 2. A [`Feed`] broadcasts changes to many readers and never blocks on any of them. It keeps the
//!    last [`AHEAD`] changes in one buffer for all readers. A reader that falls further behind is
//!    disconnected, after a last event that gives the reason.
//! 3. A keep-alive comment is sent when a stream has been silent for [`QUIET`], so that dead
//!    connections are detected.
//! 4. A reader that consumes nothing for [`SLOW`] is also disconnected. After the data already in
//!    flight, it receives an event with the reason and the position to resume from, and the stream
//!    is closed.
//! 5. Streams are closed before their server stops ([`Streams::end`]), so shutdown never waits for
//!    a reader.

use std::fmt;
use std::time::Duration;

use actix_web::http::header;
use actix_web::web::Bytes;
use actix_web::{HttpResponse, body};
use futures_util::{StreamExt as _, stream};
use tokio::sync::{broadcast, watch};
use tokio::time::Instant;

/// Most changes that a reader of a [`Feed`] may be behind. A guess: a second of a busy node, in
/// some hundred kilobytes.
pub const AHEAD: usize = 4096;
/// How long a stream may be silent.
pub const QUIET: Duration = Duration::from_secs(15);

/// How long a reader may take nothing before it is dropped.
pub const SLOW: Duration = Duration::from_secs(10);

/// A comment, which readers skip.
const ALIVE: &[u8] = b":\n\n";

/// An event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The id after which a reader that comes back continues.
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
        self.data
            .lines()
            .try_for_each(|line| writeln!(f, "data: {line}"))?;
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

    /// Answers a reader with the events of `source`.
    pub fn open(&self, source: impl Source) -> HttpResponse {
        let reader = Reader {
            source,
            ended: self.0.subscribe(),
            given: Instant::now(),
            last: None,
        };
        let events = stream::unfold(Some(reader), |reader| async { reader?.next().await });
        // The first bytes tell a reader that it is connected, before anything happens.
        let body = stream::iter([Bytes::from_static(ALIVE)])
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
    /// When the server last got something for this reader.
    given: Instant,
    /// The id of the last event that the server got.
    last: Option<String>,
}

impl<S: Source> Reader<S> {
    /// The next bytes, and the reader unless they are the last. The server asks for them when the
    /// bytes before are on their way.
    async fn next(mut self) -> Option<(Bytes, Option<Self>)> {
        let waited = self.given.elapsed();
        if waited >= SLOW {
            tracing::info!(
                seconds = waited.as_secs(),
                "disconnected an event stream client that stopped reading"
            );
            let go_on = match &self.last {
                Some(last) => format!("reconnect with Last-Event-ID: {last}"),
                None => "reload the current state and reconnect".to_owned(),
            };
            let data = format!(
                "The client read no events for {} seconds; {go_on}.",
                waited.as_secs()
            );
            return Some((
                Event {
                    id: self.last,
                    name: "dropped",
                    data,
                }
                .to_string()
                .into(),
                None,
            ));
        }
        let next = tokio::select! {
            biased;
            // The server itself holds the sender, so an error means the end too.
            _ = self.ended.wait_for(|ended| *ended) => Ok(Next::Over),
            next = tokio::time::timeout(QUIET, self.source.next()) => next,
        };
        self.given = Instant::now();
        match next {
            Ok(Next::Event(event)) => {
                let text = event.to_string();
                self.last = event.id.or(self.last);
                Some((text.into(), Some(self)))
            }
            Ok(Next::Dropped(why)) => Some((
                Event {
                    id: None,
                    name: "dropped",
                    data: why,
                }
                .to_string()
                .into(),
                None,
            )),
            Ok(Next::Over) => None,
            Err(_) => Some((Bytes::from_static(ALIVE), Some(self))),
        }
    }
}

/// Announces changes to all listeners, and waits for none of them.
#[derive(Debug, Clone)]
pub struct Feed<T>(broadcast::Sender<T>);

impl<T: Clone> Default for Feed<T> {
    fn default() -> Self {
        Self(broadcast::Sender::new(AHEAD))
    }
}

impl<T: Clone> Feed<T> {
    /// Whether anybody listens.
    pub fn is_heard(&self) -> bool {
        self.0.receiver_count() > 0
    }

    /// Announces a change.
    pub fn announce(&self, change: T) {
        // There may be no listener.
        drop(self.0.send(change));
    }

    /// The changes from now on, for a reader in this process.
    pub fn subscribe(&self) -> broadcast::Receiver<T> {
        self.0.subscribe()
    }

    /// The changes from now on, as events made by `event`. A change for which it returns `None` is
    /// skipped.
    pub fn listen<F: Fn(&T) -> Option<Event>>(&self, event: F) -> Listener<T, F> {
        Listener {
            changes: self.subscribe(),
            event,
        }
    }
}

/// One reader of a [`Feed`].
#[derive(Debug)]
pub struct Listener<T, F> {
    changes: broadcast::Receiver<T>,
    event: F,
}

impl<T: Clone + 'static, F: Fn(&T) -> Option<Event> + 'static> Source for Listener<T, F> {
    async fn next(&mut self) -> Next {
        let received = loop {
            if let Some(received) = self
                .changes
                .recv()
                .await
                .map(|change| (self.event)(&change))
                .transpose()
            {
                break received;
            }
        };
        match received {
            Ok(event) => Next::Event(event),
            Err(broadcast::error::RecvError::Lagged(missed)) => {
                tracing::info!(
                    missed,
                    "disconnected an event stream client that was too slow"
                );
                Next::Dropped(format!(
                    "The client was too slow and missed {missed} events; reload the current state \
                     and reconnect."
                ))
            }
            Err(broadcast::error::RecvError::Closed) => Next::Over,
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
        for announced in 0..AHEAD + 7 {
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
