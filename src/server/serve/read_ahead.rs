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

use std::cell::Cell;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker, ready};

use gossip_cdn_platform::stream::Stream;
use tokio::io::{AsyncRead as _, ReadBuf};

/// Up to this many open bodies, connections read without a limit. A guess: the parts of uploads
/// that three S3 clients send at once.
const FEW_BODIES: usize = 32;
/// The bytes that a connection reads at a time beyond that.
const WINDOW: usize = 32 << 10;

/// How far one connection has read ahead.
pub(crate) struct ReadAhead {
    /// The number of [`OpenBody`] values in the connection's server.
    open_bodies: Arc<AtomicUsize>,
    /// The bytes read in the current window.
    bytes: Cell<usize>,
    has_open_body: Cell<bool>,
    /// Wakes the connection, if it waits for the handler.
    paused: Cell<Option<Waker>>,
}

impl ReadAhead {
    /// Creates the state of a new connection, whose server counts its bodies in `open_bodies`.
    pub(super) fn new(open_bodies: &Arc<AtomicUsize>) -> Rc<Self> {
        Rc::new(Self {
            open_bodies: Arc::clone(open_bodies),
            bytes: Cell::new(0),
            has_open_body: Cell::new(false),
            paused: Cell::new(None),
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

    /// Returns how many bytes an HTTP/2 connection may take from its socket at once. Its frames do
    /// not show how much of a body will follow.
    pub(super) fn for_http2(&self) -> usize {
        if self.has_open_body.get() { WINDOW } else { 0 }
    }

    /// Returns the most bytes that the connection may read now, or `None` if so few request bodies
    /// are open in this server that there is no limit. Under the limit, a connection reads one
    /// `WINDOW` of bytes, and this is then pending until the handler has taken them.
    fn poll_limit(&self, context: &Context<'_>) -> Poll<Option<usize>> {
        if self.open_bodies.load(Ordering::Relaxed) <= FEW_BODIES {
            return Poll::Ready(None);
        }
        if self.bytes.get() < WINDOW {
            return Poll::Ready(Some(WINDOW - self.bytes.get()));
        }

        // The window is used up. If no handler reads a body, none would open the next window, so
        // that happens here. The connection still yields once, so that actix-web parses what it
        // has.
        self.paused.set(Some(context.waker().clone()));
        if !self.has_open_body.get() {
            self.resume();
        }
        Poll::Pending
    }

    /// Counts bytes that were read within a limit.
    fn on_read(&self, bytes: usize) {
        self.bytes.update(|before| before + bytes);
    }

    /// Marks the body of the current request as open, until the result is dropped.
    pub(crate) fn open_body(self: &Rc<Self>) -> OpenBody {
        self.open_bodies.fetch_add(1, Ordering::Relaxed);
        self.has_open_body.set(true);
        OpenBody(Rc::clone(self))
    }

    /// Marks the body as closed, so that the connection no longer waits for the handler.
    pub(super) fn close_body(&self) {
        self.has_open_body.set(false);
        self.resume();
    }

    /// Opens a new window, and wakes the connection if it is paused.
    fn resume(&self) {
        self.bytes.set(0);
        if let Some(waker) = self.paused.take() {
            waker.wake();
        }
    }
}

/// A request body that a handler is reading.
pub(crate) struct OpenBody(Rc<ReadAhead>);

impl OpenBody {
    /// Lets the connection continue, because the handler has taken everything that was read.
    pub(crate) fn on_drained(&self) {
        self.0.resume();
    }
}

impl Drop for OpenBody {
    fn drop(&mut self) {
        self.0.open_bodies.fetch_sub(1, Ordering::Relaxed);
        self.0.close_body();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn among_many_bodies_a_connection_reads_one_window_ahead_of_its_handler() {
        let open_bodies = Arc::default();
        let _crowd: Vec<_> = (0..=FEW_BODIES)
            .map(|_| ReadAhead::new(&open_bodies).open_body())
            .collect();
        let connection = ReadAhead::new(&open_bodies);
        let limit = || connection.poll_limit(&Context::from_waker(Waker::noop()));
        connection.on_read(WINDOW);
        assert_eq!(
            [limit(), limit()],
            [Poll::Pending, Poll::Ready(Some(WINDOW))],
            "without a body it only yields"
        );
        let body = connection.open_body();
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
}
