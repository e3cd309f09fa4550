//! Limits how far a connection reads ahead of its request's handler, while many request bodies are
//! open.
//!
//! actix-web reads whatever a client has sent, into buffers of several hundred KiB, and keeps its
//! read buffer as long as the connection. That makes a few uploads fast, but hundreds of them take
//! too much memory.
//!
//! 1. While more than [`FEW_BODIES`] bodies are open in this server, a connection reads [`WINDOW`]
//!    bytes at a time. The rest waits in the socket, so TCP slows the client down.
//! 2. If its own body is open, it continues when the handler has taken those bytes and waits for
//!    more. Otherwise it continues at once, after actix-web has parsed them.
//! 3. Only the bytes of a body are taken from the socket before actix-web asks for them. So a
//!    connection between two requests holds none.
//! 4. A body counts as open only once its handler reads it. Until then, as while an upload waits
//!    for its turn, one window is read.
//! 5. A body that is still arriving after its response is discarded in small pieces, so that a
//!    refused request leaves its connection no large buffer.
//! 6. After a 503, at most [`MAX_DISCARDED`] further bytes are read, because a node that is too
//!    busy to store a body should not spend its time on discarding it. The client has
//!    [`DISCONNECT_TIMEOUT`] to read the response, and then its stream counts as ended.

use std::cell::{Cell, RefCell};
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker, ready};

use gossip_cdn_platform::stream::Stream;
use tokio::io::{AsyncRead as _, ReadBuf};
use tokio::time::{Sleep, sleep};

use super::DISCONNECT_TIMEOUT;

/// Up to this many open bodies, connections read without a limit. A guess: the parts of uploads
/// that three S3 clients send at once.
const FEW_BODIES: usize = 32;
/// The bytes that a connection reads at a time beyond that.
const WINDOW: usize = 32 << 10;
/// The most bytes that are read of a body after its request was refused with 503. With the buffers
/// of both sockets, a client that reads only when it has sent everything gets rid of a few MiB.
const MAX_DISCARDED: usize = 256 << 10;
/// Unwanted bytes are read in pieces of this size, so that the connection's buffer does not grow.
const DISCARDED_AT_ONCE: usize = 4 << 10;

/// What the handler of the current request does with its body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BodyState {
    /// There is no body, or its handler is done with it.
    Absent,
    /// The handler has not begun to read it.
    Unread,
    Open,
    /// The response is complete, so the rest of the body is dropped.
    Discarded,
    /// The node has no time for it, and reads only so many more bytes. The connection ends with
    /// this request.
    Shed(usize),
}

/// How far one connection has read ahead.
pub(crate) struct ReadAhead {
    /// The number of bodies that handlers of the connection's server are reading.
    open_bodies: Arc<AtomicUsize>,
    /// The bytes read in the current window.
    bytes: Cell<usize>,
    body: Cell<BodyState>,
    /// Wakes the connection, if it waits for the handler.
    paused: Cell<Option<Waker>>,
    /// Runs from the last byte that is read of a shed body.
    lingering: RefCell<Option<Pin<Box<Sleep>>>>,
}

impl ReadAhead {
    /// Creates the state of a new connection, whose server counts its bodies in `open_bodies`.
    pub(super) fn new(open_bodies: &Arc<AtomicUsize>) -> Rc<Self> {
        Rc::new(Self {
            open_bodies: Arc::clone(open_bodies),
            bytes: Cell::new(0),
            body: Cell::new(BodyState::Absent),
            paused: Cell::new(None),
            lingering: RefCell::new(None),
        })
    }

    /// Reads as much from the connection's stream as it may now. The next `announced` bytes
    /// belong to a body.
    pub(super) fn poll_read(
        &self,
        stream: &mut Stream,
        announced: usize,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.body.get() == BodyState::Shed(0) {
            // Give the client time to read the response, and then report the end of its stream.
            // Otherwise actix-web would wait forever for the last chunk.
            let mut lingering = self.lingering.borrow_mut();
            let timer = lingering.get_or_insert_with(|| Box::pin(sleep(DISCONNECT_TIMEOUT)));
            return timer.as_mut().poll(context).map(Ok);
        }
        let Some(limit) = ready!(self.poll_limit(context)) else {
            stream.set_read_ahead(announced);
            return Pin::new(stream).poll_read(context, buffer);
        };
        stream.set_read_ahead(announced.min(limit));

        // Read into a shorter view of the buffer, and then mark those bytes as filled.
        let length = limit.min(buffer.remaining());
        let mut limited = ReadBuf::new(buffer.initialize_unfilled_to(length));
        ready!(Pin::new(stream).poll_read(context, &mut limited))?;
        let bytes = limited.filled().len();
        buffer.advance(bytes);
        self.on_read(bytes);
        Poll::Ready(Ok(()))
    }

    /// Returns how many bytes an HTTP/2 connection may read from its socket in advance: one
    /// `WINDOW` while a handler has a request body, and none otherwise. The size is fixed, because
    /// frames do not show how much of a body will follow.
    pub(super) fn http2_buffer_size(&self) -> usize {
        match self.body.get() {
            BodyState::Unread | BodyState::Open => WINDOW,
            BodyState::Absent | BodyState::Discarded | BodyState::Shed(_) => 0,
        }
    }

    /// Returns the most bytes that the connection may read now, or `None` if so few request bodies
    /// are open in this server that there is no limit.
    ///
    /// Under a limit, the connection reads one window of bytes at a time, and this is pending when
    /// the window is used up. The handler opens the next window when it has taken the bytes. After
    /// a 503, the body is [`BodyState::Shed`], and only a fixed allowance of further bytes is read.
    fn poll_limit(&self, context: &Context<'_>) -> Poll<Option<usize>> {
        let are_few_open = self.open_bodies.load(Ordering::Relaxed) <= FEW_BODIES;
        let window = match self.body.get() {
            BodyState::Absent | BodyState::Open if are_few_open => return Poll::Ready(None),
            BodyState::Absent | BodyState::Unread | BodyState::Open => WINDOW,
            BodyState::Discarded => DISCARDED_AT_ONCE,
            // The allowance is spent. The connection is about to close, so nothing wakes it.
            BodyState::Shed(0) => return Poll::Pending,
            BodyState::Shed(left) => left.min(DISCARDED_AT_ONCE),
        };
        if self.bytes.get() < window {
            return Poll::Ready(Some(window - self.bytes.get()));
        }

        // The window is used up. If no handler has the body, nobody else would open the next
        // window, so `resume` does that here and wakes the connection. Returning `Pending` once
        // lets actix-web parse what it has.
        self.paused.set(Some(context.waker().clone()));
        match self.body.get() {
            BodyState::Absent | BodyState::Discarded => self.resume(),
            BodyState::Shed(left) => {
                self.body.set(BodyState::Shed(left - window));
                self.resume();
            }
            BodyState::Unread | BodyState::Open => {}
        }
        Poll::Pending
    }

    /// Counts bytes that were read within a limit.
    fn on_read(&self, bytes: usize) {
        self.bytes.update(|before| before + bytes);
    }

    /// Notes that a handler has the body of the current request, until the result is dropped.
    pub(crate) fn hold_body(self: &Rc<Self>) -> HeldBody {
        self.enter(BodyState::Unread);
        HeldBody {
            read_ahead: Rc::clone(self),
            is_open: false,
        }
    }

    /// Marks the body as closed, so that the connection no longer waits for the handler.
    pub(super) fn close_body(&self) {
        self.enter(BodyState::Absent);
    }

    /// Notes whether the next bytes belong to a body whose request has been answered, so that they
    /// are discarded. Does nothing while a handler has the body, or once it is shed.
    pub(super) fn set_discarding(&self, is_discarding: bool) {
        match (self.body.get(), is_discarding) {
            (BodyState::Absent, true) => self.enter(BodyState::Discarded),
            (BodyState::Discarded, false) => self.enter(BodyState::Absent),
            (_, true | false) => {}
        }
    }

    /// Lets the connection read only [`MAX_DISCARDED`] more bytes in all. The connection must be
    /// about to close.
    pub(super) fn shed_body(&self) {
        self.enter(BodyState::Shed(MAX_DISCARDED));
    }

    /// Moves to `state`, and opens a new window. Does nothing once the body is shed, because that
    /// is final.
    fn enter(&self, state: BodyState) {
        if !matches!(self.body.get(), BodyState::Shed(_)) {
            self.body.set(state);
            self.resume();
        }
    }

    /// Opens a new window, and wakes the connection if it is paused.
    fn resume(&self) {
        self.bytes.set(0);
        if let Some(waker) = self.paused.take() {
            waker.wake();
        }
    }
}

/// A request body that a handler has.
pub(crate) struct HeldBody {
    read_ahead: Rc<ReadAhead>,
    is_open: bool,
}

impl HeldBody {
    /// Lets the connection continue, because the handler has taken everything that was read. From
    /// the first call on, the body counts as open.
    pub(crate) fn on_drained(&mut self) {
        if !self.is_open {
            self.is_open = true;
            self.read_ahead.open_bodies.fetch_add(1, Ordering::Relaxed);
        }
        self.read_ahead.enter(BodyState::Open);
    }
}

impl Drop for HeldBody {
    fn drop(&mut self) {
        if self.is_open {
            self.read_ahead.open_bodies.fetch_sub(1, Ordering::Relaxed);
        }
        self.read_ahead.close_body();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn among_many_bodies_a_connection_reads_one_window_ahead_of_its_handler() {
        let open_bodies = Arc::new(AtomicUsize::new(0));
        let mut crowd: Vec<_> = (0..=FEW_BODIES)
            .map(|_| ReadAhead::new(&open_bodies).hold_body())
            .collect();
        assert_eq!(open_bodies.load(Ordering::Relaxed), 0);
        for body in &mut crowd {
            body.on_drained();
        }
        let connection = ReadAhead::new(&open_bodies);
        let limit = || connection.poll_limit(&Context::from_waker(Waker::noop()));
        connection.on_read(WINDOW);
        assert_eq!(
            [limit(), limit()],
            [Poll::Pending, Poll::Ready(Some(WINDOW))],
            "without a body it only yields"
        );
        let mut body = connection.hold_body();
        connection.on_read(WINDOW - 1);
        assert_eq!(limit(), Poll::Ready(Some(1)));
        connection.on_read(1);
        assert_eq!([limit(), limit()], [Poll::Pending; 2]);
        body.on_drained();
        assert_eq!(limit(), Poll::Ready(Some(WINDOW)));
        connection.on_read(WINDOW);
        drop(body);
        assert_eq!(limit(), Poll::Ready(Some(WINDOW)));
    }

    #[test]
    fn a_discarded_body_is_read_in_small_pieces_until_it_ends() {
        let connection = ReadAhead::new(&Arc::default());
        let limit = || connection.poll_limit(&Context::from_waker(Waker::noop()));
        connection.set_discarding(true);
        for _ in 0..1000 {
            assert_eq!(limit(), Poll::Ready(Some(DISCARDED_AT_ONCE)));
            connection.on_read(DISCARDED_AT_ONCE);
            assert_eq!(limit(), Poll::Pending);
        }
        connection.set_discarding(false);
        assert_eq!(limit(), Poll::Ready(None));
    }

    #[test]
    fn little_is_read_of_a_body_that_waits_or_is_shed() {
        let connection = ReadAhead::new(&Arc::default());
        let read_all = || {
            let mut total = 0;
            let context = Context::from_waker(Waker::noop());
            while let Poll::Ready(limit) = connection.poll_limit(&context) {
                connection.on_read(limit.unwrap());
                total += limit.unwrap();
            }
            total
        };
        let body = connection.hold_body();
        assert_eq!(read_all(), WINDOW);
        connection.shed_body();
        assert_eq!(read_all(), DISCARDED_AT_ONCE);
        drop(body);
        let rest: usize = (0..1000).map(|_| read_all()).sum();
        assert_eq!(DISCARDED_AT_ONCE + rest, MAX_DISCARDED);
    }
}
