//! The relay's side: keeps the standby connections of hidden members, and joins callers to them.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::num::NonZeroU64;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use gossip_cdn_platform::net::{DetachedSocket, Socket};
use gossip_cdn_platform::stream::Stream;
use gossip_cdn_platform::tls;
use gossip_cdn_protocol::NodeId;
use gossip_cdn_server::pool::{Client, Permit, Pool};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, WriteHalf, split};
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, timeout};

use super::{
    CONNECTED, RelayRequest, SPLICE_KEEPALIVE, STANDBY_KEEPALIVE, STANDBY_LIFETIME,
    prepare_for_requests,
};
use crate::driver::Handle;
use crate::peers::CONNECT_TIMEOUT;

/// The most connections of callers and standby connections together. A guess: enough for thirty
/// hidden nodes that all call each other.
const MAX_CONNECTIONS: usize = 4096;
/// The most bytes that a connection buffers in each direction. An idle connection has no buffer.
const CHUNK: usize = 16 << 10;
/// A member may be this far ahead of its rate. Otherwise timers, which fire late, would lower it.
const BURST: Duration = Duration::from_millis(50);
/// A message of at most so many bytes may be [`SMALL_BURST`] ahead, so that probes pass transfers
/// at a low rate.
const SMALL: usize = 2 << 10;
const SMALL_BURST: Duration = Duration::from_secs(2);

/// The standby connections at this node, by the key of the member that has opened them.
#[derive(Debug, Default)]
pub(crate) struct Standbys {
    /// In each list, the newest connection is last.
    waiting: Mutex<BTreeMap<NodeId, Vec<Standby>>>,
    arrived: Notify,
}

#[derive(Debug)]
struct Standby {
    socket: DetachedSocket,
    /// Dropping this ends the wait in [`Standbys::keep`]. It is closed once that wait has timed
    /// out.
    lease: oneshot::Sender<()>,
}

impl Standbys {
    /// Keeps a standby connection of the node with that `key`. Returns when a caller has taken it,
    /// or when it has expired.
    ///
    /// A standby is an idle connection that a node opens to its relay, so that callers can reach
    /// it.
    async fn keep(&self, key: NodeId, socket: DetachedSocket) {
        let (lease, taken) = oneshot::channel();
        let standby = Standby { socket, lease };
        self.waiting.lock().entry(key).or_default().push(standby);
        self.arrived.notify_waiters();

        // A timeout drops `taken`, which closes the lease and so marks the connection as expired.
        drop(timeout(STANDBY_LIFETIME, taken).await);
        self.remove_expired(key);
    }

    /// Closes the expired standby connections of the node with that `key`.
    fn remove_expired(&self, key: NodeId) {
        let mut waiting = self.waiting.lock();
        let Some(standbys) = waiting.get_mut(&key) else {
            return;
        };
        standbys.retain(|standby| !standby.lease.is_closed());
        if standbys.is_empty() {
            waiting.remove(&key);
        }
    }

    /// Takes an open standby connection to the node with that `key`, and waits if there is none.
    /// The newest one goes first, because it is the most likely to be intact.
    pub(crate) async fn take(&self, key: NodeId) -> io::Result<Socket> {
        loop {
            // Subscribe before looking, so that no arrival is missed.
            let arrival = self.arrived.notified();
            let newest = self.waiting.lock().get_mut(&key).and_then(Vec::pop);
            let Some(standby) = newest else {
                arrival.await;
                continue;
            };
            // A node sends nothing on a standby connection, so it is idle unless it is closed.
            if standby.socket.is_idle() {
                return prepare_for_requests(standby.socket.attach()?);
            }
        }
    }
}

/// Relays connections between the members of a closed network.
#[derive(Debug)]
pub struct Relay {
    driver: Handle,
    /// Bytes a second for each caller; `None` for no limit.
    rate: Option<NonZeroU64>,
    /// The leaky bucket of each caller that has used its rate lately: the time at which it is
    /// empty.
    buckets: Mutex<BTreeMap<NodeId, Instant>>,
    /// The connections that members have open to this relay.
    pub connections: Pool,
    bytes: AtomicU64,
}

impl Relay {
    /// Creates a relay that passes at most `rate` bytes a second for each calling member. A `rate`
    /// of 0 means no limit.
    pub fn new(driver: Handle, rate: u64) -> Arc<Self> {
        let connections = Pool::new(MAX_CONNECTIONS);
        Arc::new(Self {
            driver,
            rate: NonZeroU64::new(rate),
            buckets: Mutex::default(),
            connections,
            bytes: AtomicU64::new(0),
        })
    }

    /// The bytes that were relayed since the start, in both directions.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Serves a connection whose TLS hello has named [`super::PROTOCOL`], until it is closed or
    /// taken over.
    pub async fn serve(self: Arc<Self>, stream: Stream) {
        if let Err(error) = self.try_serve(stream).await {
            tracing::debug!("a connection to this relay has ended: {error}");
        }
    }

    /// Admits the member at the other end of `stream`, and carries out its request: keeps the
    /// connection as a standby, or joins it to a standby connection of a hidden node.
    async fn try_serve(&self, mut stream: Stream) -> io::Result<()> {
        let key = tls::peer(&stream).ok_or(io::ErrorKind::PermissionDenied)?;
        let (account, _permit) = self.admit(key)?;
        let standbys = &self.driver.routes().standbys;

        match timeout(CONNECT_TIMEOUT, RelayRequest::read(&mut stream)).await?? {
            RelayRequest::Standby => {
                let socket = stream.into_socket();
                socket.set_keepalive(STANDBY_KEEPALIVE)?;
                standbys.keep(key, socket.detach()?).await;
                Ok(())
            }
            RelayRequest::Connect(target_key) => {
                let target = timeout(CONNECT_TIMEOUT, standbys.take(target_key)).await??;
                stream.write_u8(CONNECTED).await?;
                stream.flush().await?;
                let caller = stream.into_socket();
                caller.set_keepalive(SPLICE_KEEPALIVE)?;
                self.splice(account, caller, target).await
            }
        }
    }

    /// Admits a connection of the member with that `key`. Returns the account that is charged for
    /// it, and a permit to hold while it is open. All nodes of a guest share one account.
    fn admit(&self, key: NodeId) -> io::Result<(NodeId, Permit)> {
        let access = self.driver.access().map_err(io::Error::other)?;
        let account = access
            .account_of(key)
            .ok_or_else(|| io::Error::other("the caller is not a member of this closed network"))?;
        let permit = self
            .connections
            .take(Client::Node(account), 1)
            .ok_or_else(|| {
                io::Error::other("the caller has used up its share of the connections")
            })?;
        Ok((account, permit))
    }

    /// Copies bytes in both directions, at the expense of `account`, until either end closes. It
    /// does not wait for the other end, because an idle connection in a caller's pool would never
    /// close its half.
    async fn splice(&self, account: NodeId, caller: Socket, target: Socket) -> io::Result<()> {
        // Forget the buckets that have run empty.
        let now = Instant::now();
        self.buckets.lock().retain(|_, empty_at| *empty_at >= now);

        let (from_caller, to_caller) = split(caller);
        let (from_target, to_target) = split(target);
        tokio::select! {
            ended = self.copy(account, from_caller, to_target) => ended,
            ended = self.copy(account, from_target, to_caller) => ended,
        }
    }

    /// Copies bytes in one direction until `from` is closed, within the rate limit of `account`.
    async fn copy(
        &self,
        account: NodeId,
        mut from: ReadHalf<Socket>,
        mut to: WriteHalf<Socket>,
    ) -> io::Result<()> {
        loop {
            let chunk = poll_fn(|context| poll_chunk(&mut from, context)).await?;
            if chunk.is_empty() {
                return Ok(());
            }

            let delay = self.charge(account, chunk.len());
            if !delay.is_zero() {
                sleep(delay).await;
            }
            to.write_all(&chunk).await?;
        }
    }

    /// Adds `bytes` to the leaky bucket of `account`, and returns how long to wait before they are
    /// sent.
    fn charge(&self, account: NodeId, bytes: usize) -> Duration {
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        let Some(rate) = self.rate else {
            return Duration::ZERO;
        };

        let now = Instant::now();
        let drain_time = Duration::from_nanos(bytes as u64 * 1_000_000_000 / rate);
        let mut buckets = self.buckets.lock();
        let empty_at = buckets.entry(account).or_insert(now);
        *empty_at = now.max(*empty_at) + drain_time;

        // Small messages may run further ahead of the rate, so that probes overtake transfers.
        let backlog = *empty_at - now;
        let allowed_burst = if bytes <= SMALL { SMALL_BURST } else { BURST };
        backlog.saturating_sub(allowed_burst)
    }
}

/// Reads up to [`CHUNK`] bytes, or none at the end of the stream. The buffer is dropped if there is
/// nothing to read, so that an idle connection has none.
fn poll_chunk(from: &mut ReadHalf<Socket>, context: &mut Context<'_>) -> Poll<io::Result<Vec<u8>>> {
    let mut chunk = Vec::with_capacity(CHUNK);
    ready!(pin!(from.read_buf(&mut chunk)).poll(context))?;
    Poll::Ready(Ok(chunk))
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use gossip_cdn_store::{Options, Store};

    use super::*;

    fn id(key: u8) -> NodeId {
        NodeId::from_public_key(&[key; 32])
    }

    /// The two ends of a connection; the first does not block.
    fn connection() -> (DetachedSocket, std::net::TcpStream) {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let far = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let near = listener.accept().unwrap().0;
        near.set_nonblocking(true).unwrap();
        (DetachedSocket::Tcp(near), far)
    }

    #[tokio::test(start_paused = true)]
    async fn a_caller_gets_an_open_connection_of_its_target_and_the_others_expire() {
        let standbys = Standbys::default();
        let [(open, far), (closed, _), (other, _other_far)] = [(); 3].map(|()| connection());
        let mut kept = [(1, open), (1, closed), (2, other)]
            .map(|(key, socket)| Box::pin(standbys.keep(id(key), socket)));
        assert!(
            kept.iter_mut()
                .all(|keeping| keeping.now_or_never().is_none())
        );
        assert_eq!(
            standbys.take(id(1)).await.unwrap().peer_addr().unwrap(),
            far.local_addr().unwrap()
        );
        assert!(
            standbys.take(id(1)).now_or_never().is_none()
                && standbys.take(id(3)).now_or_never().is_none()
        );
        futures_util::future::join_all(kept).await;
        assert!(standbys.waiting.lock().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn each_caller_has_its_own_rate_and_small_messages_pass_large_ones() {
        let dir = tempfile::tempdir().unwrap();
        let (store, _writer) = Store::open(dir.path(), Options::small("test", [7; 32])).unwrap();
        let relay = Relay::new(crate::driver::channel(store).0, CHUNK as u64);
        assert_eq!(relay.charge(id(1), CHUNK) + BURST, Duration::from_secs(1));
        assert_eq!(
            [relay.charge(id(1), 100), relay.charge(id(2), CHUNK) + BURST],
            [Duration::ZERO, Duration::from_secs(1)]
        );
        assert!(
            (0..100).any(|_| !relay.charge(id(1), SMALL).is_zero()),
            "small messages are limited too"
        );
    }
}
