//! Tracks the state of each connection, to close those that are idle for too long or exceed the
//! limit.
//!
//! A connection is *admitted* while its request holds a permit from a [`Pool`](crate::pool::Pool).
//! At all other times it is *waiting*: it is new, in its TLS handshake, sending a request's
//! headers, being authenticated, or idle between requests.
//!
//! 1. A new connection is always accepted, because only its first request shows whether its client
//!    has a key.
//! 2. If too many connections are waiting, the clients that have the most lose their oldest ones. A
//!    connection belongs to the client of its last request, or to its address. So a flood displaces
//!    only itself, even if it comes from the address of a client that has a key.
//! 3. A connection that spends [`MAX_IDLE`] outside a request is closed, whatever it sends in that
//!    time.
//!
//! Each worker thread tracks its own connections, so that requests need no lock here.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use super::departure::{Departure, Phase};
use super::http2::{MAX_REQUESTS, Stalls};
use super::read_ahead::ReadAhead;
use super::{HEAD_TIMEOUT, KEEP_ALIVE, ServerState};
use crate::pool::{Client, Permit};

/// How long a connection may be outside a request. The timers of actix-web normally expire earlier,
/// but they miss some states, such as a chunked body that continues after its response.
const MAX_IDLE: Duration = KEEP_ALIVE.saturating_add(HEAD_TIMEOUT);
/// The approximate memory of an idle connection, in bytes. The limit on waiting connections is
/// enforced in bytes, so that a connection with large headers counts several times.
const IDLE_BYTES: usize = 16 << 10;
/// The most that actix-web buffers of a request's headers, in bytes.
const MAX_HEAD_BYTES: usize = 128 << 10;
/// The lowest limit of a worker, in connections. A lower one would leave no room for one request
/// with large headers.
const MIN_WAITING: usize = 32;

/// The connections of one worker thread.
pub(super) struct Connections {
    /// The most memory for waiting connections, in bytes.
    budget: usize,
    /// The open connections, oldest first, and those that were closed since the last sweep.
    all: RefCell<Vec<Weak<Connection>>>,
    /// The bytes added since the last sweep.
    added: Cell<usize>,
}

/// The state of one connection.
pub(crate) struct Connection {
    pub(crate) server: Arc<ServerState>,
    /// `None` if the server does not limit waiting connections.
    connections: Option<Rc<Connections>>,
    /// The client of the current or last request.
    pub(crate) client: Cell<Client>,
    /// The permits of the current requests that are admitted.
    pub(crate) permits: RefCell<Vec<Permit>>,
    pub(crate) read_ahead: Rc<ReadAhead>,
    /// The bytes that were read of the current request's body.
    pub(crate) body_bytes: Cell<u64>,
    /// The number of requests in progress. Only HTTP/2 has several.
    requests: Cell<usize>,
    pub(super) stalls: Stalls,
    /// When the connection was accepted, or its last response ended.
    since: Cell<Instant>,
    /// The bytes that were read since then, up to the start of the current request.
    head_bytes: Cell<usize>,
    /// Signals that the connection has to be closed, because it exceeds a limit.
    evicted: Notify,
    pub(super) departure: Departure,
}

impl Connections {
    /// Creates a tracker that lets at most about `max_waiting` connections wait.
    pub(super) fn new(max_waiting: usize) -> Rc<Self> {
        Rc::new(Self {
            budget: max_waiting.max(MIN_WAITING) * IDLE_BYTES,
            all: RefCell::default(),
            added: Cell::new(0),
        })
    }

    /// Counts `bytes` of new memory in connections that have no admitted request. Each time that
    /// adds up to an eighth of the budget, checks whether some must be closed. Checking so rarely
    /// keeps the cost for each connection small.
    fn add(&self, bytes: usize) {
        self.added.update(|added| added + bytes);
        if self.added.get() >= self.budget / 8 {
            self.added.set(0);
            self.sweep();
        }
    }

    /// Closes waiting connections until an eighth of the budget is free. The clients that use the
    /// most memory lose their oldest connections first (max-min fairness).
    fn sweep(&self) {
        let waiting = self.waiting();
        let target = self.budget - self.budget / 8;
        let total: usize = waiting.iter().map(|connection| connection.bytes()).sum();
        if total <= target {
            return;
        }

        let mut kept_bytes = 0;
        for connection in self.order_by_priority(waiting) {
            kept_bytes += connection.bytes();
            if kept_bytes > target {
                connection.evicted.notify_one();
            }
        }
    }

    /// Forgets the closed connections, and returns those that hold no permit, the last one accepted
    /// first.
    fn waiting(&self) -> Vec<Rc<Connection>> {
        let mut all = self.all.borrow_mut();
        all.retain(|connection| connection.strong_count() > 0);
        all.iter()
            .rev()
            .filter_map(Weak::upgrade)
            .filter(|connection| connection.permits.borrow().is_empty())
            .collect()
    }

    /// Sorts connections so that those to keep come first, and those to evict last.
    ///
    /// Each client's connections are added up from the most recently active to the least. A
    /// connection's rank is that running total of memory, so the oldest connections of the largest
    /// clients come last.
    fn order_by_priority(&self, mut connections: Vec<Rc<Connection>>) -> Vec<Rc<Connection>> {
        connections.sort_by_key(|connection| Reverse(connection.since.get()));

        let mut bytes_by_client = BTreeMap::new();
        let mut ranked = Vec::with_capacity(connections.len());
        for connection in connections {
            let client = connection.client.get();
            // Clients without an access key start with a higher total, so that even a crowd of them
            // leaves some connections to each client that has one.
            let handicap = if client.is_anonymous() {
                self.budget / 8
            } else {
                0
            };
            let client_bytes = bytes_by_client.entry(client).or_insert(handicap);
            *client_bytes += connection.bytes();
            ranked.push((*client_bytes, connection));
        }

        ranked.sort_by_key(|(rank, _)| *rank);
        ranked
            .into_iter()
            .map(|(_, connection)| connection)
            .collect()
    }
}

impl Connection {
    /// Tracks a connection that has just been accepted.
    pub(super) fn new(
        server: &Arc<ServerState>,
        connections: Option<Rc<Connections>>,
        client: Client,
    ) -> Rc<Self> {
        let connection = Rc::new(Self {
            server: Arc::clone(server),
            connections,
            client: Cell::new(client),
            permits: RefCell::default(),
            read_ahead: ReadAhead::new(&server.open_bodies),
            body_bytes: Cell::new(0),
            requests: Cell::new(0),
            stalls: Stalls::new(),
            since: Cell::new(Instant::now()),
            head_bytes: Cell::new(0),
            evicted: Notify::new(),
            departure: Departure::new(),
        });
        if let Some(connections) = &connection.connections {
            connections
                .all
                .borrow_mut()
                .push(Rc::downgrade(&connection));
            connections.add(IDLE_BYTES);
        }
        connection
    }

    /// Counts bytes that were read from the client. A read of 0 bytes is the end of its stream.
    pub(super) fn on_read(&self, bytes: usize) {
        if bytes == 0 {
            self.departure.begin();
        }
        // Outside a request, the bytes are the headers of the next one, which actix-web buffers.
        if self.requests.get() == 0
            && let Some(connections) = &self.connections
        {
            self.head_bytes
                .update(|before| (before + bytes).min(MAX_HEAD_BYTES));
            connections.add(bytes);
        }
    }

    /// Marks the start of a request, which lasts until the result is dropped.
    pub(crate) fn begin_request(self: &Rc<Self>) -> InRequest {
        self.requests.update(|requests| requests + 1);
        // An HTTP/2 client can reach this limit by resetting streams whose requests go on.
        if self.requests.get() > MAX_REQUESTS {
            self.evicted.notify_one();
        }
        self.body_bytes.set(0);
        InRequest {
            connection: Rc::clone(self),
            has_chunk: false,
        }
    }

    /// Completes when the connection has to be closed: it was evicted, its client has left, or it
    /// has been idle for [`MAX_IDLE`].
    pub(super) async fn expired(&self) {
        let idle_too_long = async {
            while self.idle_since().elapsed() < MAX_IDLE {
                sleep_until(self.idle_since() + MAX_IDLE).await;
            }
        };
        tokio::select! {
            biased;
            () = self.evicted.notified() => {
                tracing::debug!("closed a waiting connection, because there are too many");
            }
            () = self.departure.reached(Phase::Abandoned) => {
                tracing::debug!("closed a connection whose client has left");
            }
            () = idle_too_long => {
                tracing::debug!("closed a connection that sent no complete request in time");
            }
        }
    }

    /// Returns since when the connection has had no request. During a request, that is now.
    fn idle_since(&self) -> Instant {
        if self.requests.get() > 0 {
            Instant::now()
        } else {
            self.since.get()
        }
    }

    /// Returns the approximate memory that the connection uses while it waits.
    fn bytes(&self) -> usize {
        IDLE_BYTES + self.head_bytes.get()
    }
}

/// A request in progress, from its headers to the end of its response.
pub(crate) struct InRequest {
    connection: Rc<Connection>,
    /// Whether its response has a chunk that the server has not sent yet.
    has_chunk: bool,
}

impl InRequest {
    /// Tracks whether the response is waiting for a slow client. Call this after each poll of its
    /// body, with the `length` of the chunk that the poll has yielded, or 0 if there was none.
    pub(crate) fn on_body_polled(&mut self, length: usize) {
        if self.has_chunk {
            // The server polls again only after it has sent the previous chunk.
            self.connection.stalls.on_chunk_taken();
        }
        self.has_chunk = length > 0;
        if self.has_chunk {
            self.connection.stalls.on_chunk();
        }
    }
}

impl Drop for InRequest {
    /// Ends the request: releases its permits, and restarts the connection's idle time.
    fn drop(&mut self) {
        let connection = &self.connection;
        if self.has_chunk {
            connection.stalls.on_chunk_dropped();
        }

        let remaining = connection.requests.get() - 1;
        connection.requests.set(remaining);
        // The connection does not know which pool permit belongs to which request, so it keeps one
        // for each request that is still in progress.
        connection.permits.borrow_mut().truncate(remaining);

        // A body may outlive its request. What the client still sends then has to be read and
        // discarded.
        connection.read_ahead.close_body();
        connection.since.set(Instant::now());
        connection.head_bytes.set(0);
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use futures_util::FutureExt as _;

    use super::*;
    use crate::pool::Pool;

    fn address(last: u8) -> Client {
        Client::at(IpAddr::from([192, 0, 2, last]))
    }

    fn is_open(connection: &Connection) -> bool {
        connection.expired().now_or_never().is_none()
    }

    /// Opens a connection for each client, and returns those that survive.
    fn flood(
        connections: &Rc<Connections>,
        clients: impl Iterator<Item = Client>,
        head_bytes: usize,
    ) -> Vec<Rc<Connection>> {
        let mut open = Vec::new();
        for client in clients {
            let connection =
                Connection::new(&ServerState::new(), Some(Rc::clone(connections)), client);
            connection.on_read(head_bytes);
            open.push(connection);
            open.retain(|connection| is_open(connection));
        }
        open
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_displaces_only_itself() {
        let connections = Connections::new(64);
        let others = flood(
            &connections,
            [Client::Key(1), address(2), address(1)].into_iter(),
            0,
        );
        others[2]
            .permits
            .borrow_mut()
            .extend(Pool::new(1).take(address(1), 1));
        let flooded = flood(&connections, std::iter::repeat_n(address(1), 300), 0);
        assert!((50..=62).contains(&flooded.len()), "{}", flooded.len());
        assert!(others.iter().all(|connection| is_open(connection)));

        let _crowd = flood(&connections, (3..=255).map(address), 0);
        assert_eq!(
            (
                is_open(&others[0]),
                is_open(&others[1]),
                is_open(&others[2])
            ),
            (true, false, true)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_with_large_headers_counts_several_times() {
        let open = flood(
            &Connections::new(64),
            std::iter::repeat_n(address(1), 100),
            7 * IDLE_BYTES,
        );
        assert!((6..=8).contains(&open.len()), "{}", open.len());
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_expires_outside_a_request_whatever_it_sends() {
        let connection =
            Connection::new(&ServerState::new(), Some(Connections::new(64)), address(1));
        let request = connection.begin_request();
        assert!(
            tokio::time::timeout(MAX_IDLE * 10, connection.expired())
                .await
                .is_err()
        );
        drop(request);
        tokio::time::advance(MAX_IDLE / 2).await;
        connection.on_read(1);
        assert!(is_open(&connection));
        tokio::time::advance(MAX_IDLE / 2).await;
        assert!(!is_open(&connection));
    }
}
