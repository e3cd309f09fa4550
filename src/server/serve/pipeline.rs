//! Gives actix-web the requests of an HTTP/1 connection one at a time, even if the client pipelines
//! them.
//!
//! 1. No byte of a request is passed on until the response to the previous request has been written
//!    completely. So the state of a connection, here and in actix-web, always belongs to one
//!    request.
//! 2. The socket is still read in the meantime, so that a client that leaves is noticed. What it
//!    has sent is held back.
//! 3. With [`MAX_HELD`] bytes held back, the reading stops, and TCP slows the client down. If that
//!    client leaves, the next write fails.

mod diversion;

use std::cell::{Cell, RefCell};
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker, ready};

use actix_http::body::{BodySize, BoxBody, MessageBody};
use actix_http::header::{DATE, HttpDate, TryIntoHeaderValue as _};
use actix_http::{ConnectionType, Request, Response, ResponseHead, StatusCode};
use actix_service::Service;
use actix_web::web::{Buf as _, Bytes, BytesMut};
use gossip_cdn_platform::host;
use tokio::io::ReadBuf;

pub(crate) use self::diversion::divert;
use super::departure::Phase;
use super::expect::Continue;
use super::framing::Position;
use super::{Connection, long_targets};

/// With this many bytes held back, a connection is not read any further. The last read may exceed
/// it.
const MAX_HELD: usize = 16 << 10;

/// The requests of one HTTP/1 connection.
pub(super) struct Pipeline {
    position: Cell<Position>,
    progress: Cell<Progress>,
    /// The bytes that were read from the socket, and not passed on yet.
    held: RefCell<BytesMut>,
    /// Whether the client has closed its side of the connection.
    has_ended: Cell<bool>,
    /// Wakes the connection, if it waits with bytes held back.
    waiting: Cell<Option<Waker>>,
    /// Wakes the handler that waits for the held bytes: see [`divert`].
    diverted_to: Cell<Option<Waker>>,
    pub(super) interim: Rc<Continue>,
}

/// How far the response to the latest request is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    /// The application is making it.
    Answering,
    /// It is complete, but some of it may still be in a buffer.
    Buffered,
    /// It has been written, or there was no request yet.
    Written,
}

impl Pipeline {
    pub(super) fn new() -> Rc<Self> {
        Rc::new(Self {
            position: Cell::new(Position::BeforeHead),
            progress: Cell::new(Progress::Written),
            held: RefCell::default(),
            has_ended: Cell::new(false),
            waiting: Cell::new(None),
            diverted_to: Cell::new(None),
            interim: Rc::default(),
        })
    }

    /// Fills `buffer` with bytes of the current request: first those that were held back, and then
    /// new ones, which `read` gets from the socket. Bytes of later requests are held back.
    pub(super) fn poll_read(
        &self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
        mut read: impl FnMut(&mut Context<'_>, &mut ReadBuf<'_>) -> Poll<io::Result<()>>,
    ) -> Poll<io::Result<()>> {
        if self.release_held(buffer) > 0 {
            return Poll::Ready(Ok(()));
        }

        let mut held = self.held.borrow_mut();
        let start = buffer.filled().len();
        loop {
            // Ask to be woken when the held bytes may pass: the socket will not signal again for
            // bytes that were already read from it.
            if !held.is_empty() {
                self.waiting.set(Some(context.waker().clone()));
            }
            // A client that has only closed its own side still gets all its responses, so the end
            // of its stream is reported after the held bytes.
            if self.has_ended.get() && held.is_empty() {
                return Poll::Ready(Ok(()));
            }
            // The headers are about to be parsed, and the request may be refused. So no more of its
            // body is read until then.
            let awaits_parsing = self.position.get() == Position::AfterHead && !held.is_empty();
            if self.has_ended.get() || held.len() >= MAX_HELD || awaits_parsing {
                return Poll::Pending;
            }

            ready!(read(context, buffer))?;
            let arrived = &buffer.filled()[start..];
            self.has_ended.set(arrived.is_empty());
            // Leave the bytes of the current request in `buffer`, and hold back the rest. If older
            // bytes are held, all new ones must queue behind them.
            let passed = if held.is_empty() {
                self.advance(arrived)
            } else {
                0
            };
            held.extend_from_slice(&arrived[passed..]);
            buffer.set_filled(start + passed);
            if let Some(handler) = self.diverted_to.take() {
                handler.wake();
            }
            if passed > 0 {
                return Poll::Ready(Ok(()));
            }
        }
    }

    /// Moves the held bytes that may be passed on now into `buffer`, and returns their number.
    fn release_held(&self, buffer: &mut ReadBuf<'_>) -> usize {
        let mut held = self.held.borrow_mut();
        let fitting = held.len().min(buffer.remaining());
        let passed = self.advance(&held[..fitting]);
        if passed > 0 {
            buffer.put_slice(&held[..passed]);
            held.advance(passed);
            if held.is_empty() {
                // An idle connection keeps no memory here.
                *held = BytesMut::new();
            }
        }
        passed
    }

    /// Returns what is known about whether the client has left.
    pub(super) fn phase(&self) -> Phase {
        // The request has been read completely, and its handler is still at work.
        let waits_for_response = self.position.get() == Position::BeforeHead
            && self.progress.get() == Progress::Answering;
        if self.has_ended.get() {
            Phase::HalfClosed
        } else if waits_for_response && self.held.borrow().len() >= MAX_HELD {
            // So much of the next requests is held back that the socket is no longer read. A close
            // would therefore go unnoticed.
            Phase::Unwatched
        } else {
            Phase::Open
        }
    }

    /// Returns how many of the next bytes are known to belong to the body of the current request.
    pub(super) fn announced_bytes(&self) -> usize {
        if let Position::Body(left) | Position::Chunk(left) = self.position.get() {
            usize::try_from(left).unwrap_or(usize::MAX)
        } else {
            0
        }
    }

    /// Returns whether the next bytes belong to a body whose request has been answered.
    pub(super) fn is_discarding(&self) -> bool {
        self.progress.get() != Progress::Answering && self.position.get().is_in_body()
    }

    /// Returns whether the current request line is too long to be passed on. If so, all earlier
    /// responses have been written.
    pub(super) fn is_in_overlong_line(&self) -> bool {
        self.position.get() == Position::OverlongLine
    }

    /// Notes that everything that actix-web had to send has been written.
    pub(super) fn on_flushed(&self) {
        if self.progress.get() == Progress::Buffered {
            self.progress.set(Progress::Written);
            self.wake();
        }
    }

    /// Returns how many of the leading `bytes` actix-web may get now, and moves the position in the
    /// request past them. Stops at the end of the headers until they are parsed, and at the start
    /// of the next request until the previous response is written.
    fn advance(&self, bytes: &[u8]) -> usize {
        let mut passed = 0;
        while !self.must_hold_next_request() {
            let Some((count, next)) = self.position.get().step(&bytes[passed..]) else {
                break;
            };
            passed += count;
            self.position.set(next);
        }
        passed
    }

    /// Returns whether the next byte begins a new request, while the previous response has not been
    /// written completely.
    fn must_hold_next_request(&self) -> bool {
        self.position.get() == Position::BeforeHead && self.progress.get() != Progress::Written
    }

    /// Begins a request whose headers have been parsed. `position` is where its body starts. The
    /// next request waits until the returned [`Turn`] is dropped.
    fn begin(self: &Rc<Self>, position: Position) -> Turn {
        self.position.set(position);
        self.progress.set(Progress::Answering);
        self.wake();
        Turn(Rc::clone(self))
    }

    /// Makes `response` close the connection if no further request can follow it: if the client may
    /// never send its body, if a requested upgrade was refused, or if the body is not worth
    /// reading.
    fn on_response(&self, response: &mut ResponseHead, connection: &Connection) {
        // A client that has asked for `100 Continue` and not received it may still send its body,
        // so it is unknown where the next request would begin.
        let was_continue_withheld = self.interim.cancel();
        if was_continue_withheld {
            response.set_connection_type(ConnectionType::Close);
        }
        // The handler has taken the following bytes for an upgrade, so they are no longer parsed.
        let is_diverted = self.position.get() == Position::Diverted;
        if is_diverted && response.status != StatusCode::SWITCHING_PROTOCOLS {
            response.set_connection_type(ConnectionType::Close);
        }
        // A node that is too busy for a body does not spend its time on discarding all of it.
        let is_unread = self.position.get().is_in_body();
        if is_unread && response.status == StatusCode::SERVICE_UNAVAILABLE {
            response.set_connection_type(ConnectionType::Close);
            connection.read_ahead.shed_body();
        }
    }

    fn wake(&self) {
        if let Some(waker) = self.waiting.take() {
            waker.wake();
        }
    }
}

/// Keeps the next request of a connection waiting, until it is dropped and the connection is
/// flushed.
struct Turn(Rc<Pipeline>);

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.progress.set(Progress::Buffered);
    }
}

/// Calls the application, and tells the request's connection when the request begins and when its
/// response ends. The application never sees a target that is too long.
pub(super) fn call<S, B>(
    mut request: Request,
    app: &S,
) -> impl Future<Output = Result<Response<TurnBody<B>>, Response<BoxBody>>> + use<S, B>
where
    S: Service<Request, Error = Response<BoxBody>>,
    S::Response: Into<Response<B>>,
{
    // An HTTP/2 connection has no pipeline.
    let pipeline = request.conn_data::<Rc<Pipeline>>().cloned();
    let connection = request.conn_data::<Rc<Connection>>().cloned();
    let turn = pipeline.map(|pipeline| {
        let turn = pipeline.begin(Position::after_head_of(&mut request));
        pipeline.interim.withhold(&mut request);
        turn
    });
    let call = if long_targets::is_too_long(request.uri()) {
        None
    } else {
        Some(app.call(request))
    };

    async move {
        let mut result = match call {
            Some(call) => call
                .await
                .map(|response| with_simulated_date(response.into())),
            None => Err(long_targets::response()),
        };
        if let (Some(Turn(pipeline)), Some(connection)) = (&turn, &connection) {
            let head = match &mut result {
                Ok(response) => response.head_mut(),
                Err(response) => response.head_mut(),
            };
            pipeline.on_response(head, connection);
        }
        // The body owns the turn, so that the next request waits until the body has been sent.
        match result {
            Ok(response) => Ok(response.map_body(|_, body| TurnBody { body, _turn: turn })),
            Err(response) => {
                Err(response.map_body(|_, body| TurnBody { body, _turn: turn }.boxed()))
            }
        }
    }
}

/// Adds the time of a simulated host to a response that has no `Date`. Otherwise actix-web adds
/// that of the operating system.
fn with_simulated_date<B>(mut response: Response<B>) -> Response<B> {
    if host::is_simulated() && !response.headers().contains_key(DATE) {
        let now = HttpDate::from(host::current().wall_time());
        if let Ok(date) = now.try_into_value() {
            response.headers_mut().insert(DATE, date);
        }
    }
    response
}

/// The body of a response. actix-web drops it when it has buffered the last byte.
pub(super) struct TurnBody<B> {
    body: B,
    _turn: Option<Turn>,
}

impl<B: MessageBody + Unpin> MessageBody for TurnBody<B> {
    type Error = B::Error;

    fn size(&self) -> BodySize {
        self.body.size()
    }

    fn poll_next(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, Self::Error>>> {
        Pin::new(&mut self.get_mut().body).poll_next(context)
    }
}

#[cfg(test)]
mod tests;
