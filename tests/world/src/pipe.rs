//! A simulated TCP connection.
//!
//! 1. Bytes arrive in order, after the latency of their link. While the link is cut, they wait.
//! 2. Each direction holds [`WINDOW`] bytes, so a reader that stops makes its writer wait.
//! 3. When an end is closed, the other one reads to the end of the stream. Its writes fail a round
//!    trip after the first of them.
//! 4. A cut is noticed only by an end that has a user timeout or keepalive.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use gossip_cdn_platform::net::{Pipe, Socket};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

use crate::network::{Link, MachineId, Network};
use crate::waiter::{Waiter, Waiters};

/// The most bytes that have been written and not read, in one direction.
const WINDOW: usize = 256 << 10;

/// Where one end of a connection is.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Endpoint {
    pub(crate) machine: MachineId,
    pub(crate) address: SocketAddr,
}

/// A connection. Index 0 is the client's side, and 1 the server's.
#[derive(Debug)]
pub(crate) struct Connection {
    network: Arc<Network>,
    endpoints: [Endpoint; 2],
    /// The time that bytes take while the link has no fault.
    latency: Duration,
    sides: Mutex<[Side; 2]>,
}

/// The state of one end, with the bytes that it has sent.
#[derive(Debug)]
struct Side {
    /// The bytes that the other end has not read, each with the time of its arrival.
    sent: VecDeque<(Instant, Bytes)>,
    /// Their total length.
    sent_bytes: usize,
    /// Since when the window is full, without any read.
    full_since: Option<Instant>,
    /// When the end of its stream arrives at the other end.
    ends_at: Option<Instant>,
    /// Whether it is closed.
    is_closed: bool,
    /// Whether it has given up on the other end.
    has_timed_out: bool,
    /// When it learns that the other end is closed.
    reset_at: Option<Instant>,
    user_timeout: Option<Duration>,
    keepalive: Option<Duration>,
    reader: Waiter,
    writer: Waiter,
}

impl Side {
    fn new(waiters: &Arc<Waiters>) -> Self {
        Self {
            sent: VecDeque::new(),
            sent_bytes: 0,
            full_since: None,
            ends_at: None,
            is_closed: false,
            has_timed_out: false,
            reset_at: None,
            user_timeout: None,
            keepalive: None,
            reader: waiters.add(),
            writer: waiters.add(),
        }
    }

    /// Returns when this end gives up on the other, if nothing changes.
    fn deadline(&self, link: Link) -> Option<Instant> {
        let lost_since = link.cut_at.and_then(|cut_at| {
            let mut arrivals = self.sent.iter().map(|(arrival, _)| *arrival);
            arrivals.find(|arrival| *arrival > cut_at)
        });
        let stalled_since = lost_since.or(self.full_since);
        let limits = [
            stalled_since.zip(self.user_timeout),
            link.cut_at.zip(self.keepalive),
        ];
        let deadlines = limits.into_iter().flatten();
        deadlines.map(|(since, timeout)| since + timeout).min()
    }

    /// Returns when something that is sent now arrives, behind everything that was sent before.
    fn next_arrival(&self, latency: Duration) -> Instant {
        let arrival = Instant::now() + latency;
        match self.sent.back() {
            Some((previous, _)) => arrival.max(*previous),
            None => arrival,
        }
    }

    /// Ends this side's stream.
    fn shut_down(&mut self, latency: Duration) {
        if self.ends_at.is_none() {
            self.ends_at = Some(self.next_arrival(latency));
        }
    }

    /// Fills `buffer` with the bytes of this side that have arrived by `horizon`.
    fn copy_arrived(&self, horizon: Instant, buffer: &mut ReadBuf<'_>) {
        for (arrival, bytes) in &self.sent {
            if *arrival > horizon || buffer.remaining() == 0 {
                break;
            }
            buffer.put_slice(&bytes[..bytes.len().min(buffer.remaining())]);
        }
    }

    /// Removes the first `count` bytes, which the other end has read.
    fn consume(&mut self, mut count: usize) {
        self.sent_bytes -= count;
        while let Some((_, bytes)) = self.sent.front_mut() {
            if bytes.len() > count {
                bytes.advance(count);
                break;
            }
            count -= bytes.len();
            self.sent.pop_front();
        }
        self.full_since = None;
        self.writer.wake();
    }
}

impl Connection {
    pub(crate) fn new(
        network: Arc<Network>,
        endpoints: [Endpoint; 2],
        latency: Duration,
    ) -> Arc<Self> {
        let sides = [Side::new(&network.waiters), Side::new(&network.waiters)];
        Arc::new(Self {
            network,
            endpoints,
            latency,
            sides: Mutex::new(sides),
        })
    }

    /// Returns the client's end and the server's.
    pub(crate) fn into_ends(self: Arc<Self>) -> [End; 2] {
        [0, 1].map(|index| {
            End(Arc::new(Open {
                connection: Arc::clone(&self),
                index,
            }))
        })
    }

    /// Wakes all tasks that wait for this connection.
    pub(crate) fn wake(&self) {
        for side in self.sides.lock().iter_mut() {
            side.reader.wake();
            side.writer.wake();
        }
    }
}

/// One end of a connection. It is closed when its last clone is dropped.
#[derive(Debug, Clone)]
pub(crate) struct End(Arc<Open>);

#[derive(Debug)]
struct Open {
    connection: Arc<Connection>,
    index: usize,
}

/// Both sides of a connection, as one of its ends sees them now.
struct View<'a> {
    own: &'a mut Side,
    other: &'a mut Side,
    link: Link,
    latency: Duration,
}

impl View<'_> {
    /// Returns the latest arrival time of what has got through.
    fn horizon(&self) -> Instant {
        self.link.cut_at.unwrap_or_else(Instant::now)
    }

    fn close(&mut self) {
        self.own.is_closed = true;
        self.own.shut_down(self.latency);
        self.own.reader.wake();
        self.own.writer.wake();
        self.other.reader.wake();
        self.other.writer.wake();
    }

    /// Fails, and closes this end, if the other one has been silent for too long.
    fn check_deadline(&mut self) -> io::Result<Option<Instant>> {
        let deadline = self.own.deadline(self.link);
        if !self.own.has_timed_out && deadline.is_some_and(|time| time <= Instant::now()) {
            self.own.has_timed_out = true;
            self.close();
        }
        if self.own.has_timed_out {
            return Err(ErrorKind::TimedOut.into());
        }
        Ok(deadline)
    }

    /// Copies the bytes that have arrived into `buffer`, and returns their number.
    fn poll_peek(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<usize>> {
        let deadline = self.check_deadline()?;
        if self.own.is_closed || buffer.remaining() == 0 {
            return Poll::Ready(Ok(0));
        }

        let next = self.other.sent.front().map(|(arrival, _)| *arrival);
        let next = next.or(self.other.ends_at);
        if next.is_some_and(|arrival| arrival <= self.horizon()) {
            let before = buffer.filled().len();
            self.other.copy_arrived(self.horizon(), buffer);
            return Poll::Ready(Ok(buffer.filled().len() - before));
        }
        let next = next.filter(|_| self.link.cut_at.is_none());
        self.own.reader.wait(context, [next, deadline]);
        Poll::Pending
    }

    /// Sends as many of the bytes as the window has room for, and returns their number.
    fn poll_write(
        &mut self,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let deadline = self.check_deadline()?;
        if self.other.is_closed && self.own.reset_at.is_none() {
            self.own.reset_at = Some(Instant::now() + 2 * self.latency);
        }
        let is_reset = self.own.reset_at.is_some_and(|time| time <= self.horizon());
        if is_reset || self.own.ends_at.is_some() {
            return Poll::Ready(Err(ErrorKind::BrokenPipe.into()));
        }

        let room = WINDOW - self.own.sent_bytes;
        if room == 0 {
            let reset_at = self.own.reset_at.filter(|_| self.link.cut_at.is_none());
            self.own.writer.wait(context, [reset_at, deadline]);
            return Poll::Pending;
        }
        let mut bytes = Vec::new();
        for slice in slices {
            bytes.extend_from_slice(&slice[..slice.len().min(room - bytes.len())]);
        }
        let count = bytes.len();
        if count > 0 {
            self.send(bytes.into());
        }
        Poll::Ready(Ok(count))
    }

    fn send(&mut self, bytes: Bytes) {
        let arrival = self.own.next_arrival(self.latency);
        self.own.sent_bytes += bytes.len();
        self.own.sent.push_back((arrival, bytes));
        if self.own.sent_bytes == WINDOW {
            self.own.full_since = Some(arrival);
        }
        self.other.reader.wake();
        if self.own.deadline(self.link).is_some() {
            // A read that waits must fail at that time too.
            self.own.reader.wake();
        }
    }
}

impl Open {
    fn with<T>(&self, work: impl FnOnce(&mut View<'_>) -> T) -> T {
        let connection = &self.connection;
        let [client, server] = connection.endpoints;
        let link = connection.network.link(client.machine, server.machine);
        let mut sides = connection.sides.lock();
        let [own, other] = sides
            .get_disjoint_mut([self.index, 1 - self.index])
            .unwrap();
        work(&mut View {
            own,
            other,
            link,
            latency: connection.latency + link.delay,
        })
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.with(|view| view.close());
    }
}

impl End {
    pub(crate) fn into_socket(self) -> Socket {
        Socket::Pipe(Box::new(self))
    }

    /// Closes this end for all its clones.
    pub(crate) fn close(&self) {
        self.0.with(|view| view.close());
    }

    /// Ends the stream of this end, which can still read.
    pub(crate) fn shut_down(&self) {
        self.0.with(|view| {
            view.own.shut_down(view.latency);
            view.other.reader.wake();
        });
    }

    /// Returns whether the other end has neither been closed nor ended its stream.
    pub(crate) fn is_open_at_peer(&self) -> bool {
        self.0.with(|view| view.other.ends_at.is_none())
    }
}

impl Pipe for End {
    fn local_addr(&self) -> SocketAddr {
        self.0.connection.endpoints[self.0.index].address
    }

    fn peer_addr(&self) -> SocketAddr {
        self.0.connection.endpoints[1 - self.0.index].address
    }

    fn poll_peek(
        &self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.0
            .with(|view| view.poll_peek(context, buffer).map_ok(drop))
    }

    fn set_user_timeout(&self, timeout: Duration) {
        self.0.with(|view| view.own.user_timeout = Some(timeout));
    }

    fn set_keepalive(&self, timeout: Duration) {
        self.0.with(|view| view.own.keepalive = Some(timeout));
    }
}

impl AsyncRead for End {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let connection = &self.0.connection;
        let machine = connection.endpoints[self.0.index].machine;
        self.0.with(|view| {
            view.poll_peek(context, buffer).map_ok(|count| {
                view.other.consume(count);
                connection.network.count_received(machine, count);
            })
        })
    }
}

impl AsyncWrite for End {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.0.with(|view| view.poll_write(context, slices))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.shut_down();
        Poll::Ready(Ok(()))
    }
}
