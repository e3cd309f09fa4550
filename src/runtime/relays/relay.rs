//! The relay's side: keeps the standby connections of hidden members, and joins callers to them.

use std::collections::BTreeMap;
use std::io;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use actix_rt::net::TcpStream;
use gossip_cdn_platform::stream::Stream;
use gossip_cdn_platform::tls;
use gossip_cdn_protocol::NodeId;
use gossip_cdn_server::pool::{Client, Permit, Pool};
use parking_lot::Mutex;
use tokio::io::AsyncWriteExt as _;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, timeout};

use super::{
    CONNECTED, RelayRequest, SPLICE_KEEPALIVE, STANDBY_KEEPALIVE, STANDBY_LIFETIME, towards_target,
    with_keepalive,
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
    /// The newest last. No list is empty.
    waiting: Mutex<BTreeMap<NodeId, Vec<Standby>>>,
    arrived: Notify,
}

#[derive(Debug)]
struct Standby {
    /// It belongs to no runtime, because any thread may take it.
    tcp: std::net::TcpStream,
    /// Its receiver lives until the connection expires.
    lease: oneshot::Sender<()>,
}

impl Standbys {
    /// Keeps a connection until it is taken or expires.
    async fn keep(&self, key: NodeId, tcp: std::net::TcpStream) {
        let (lease, taken) = oneshot::channel();
        self.waiting
            .lock()
            .entry(key)
            .or_default()
            .push(Standby { tcp, lease });
        self.arrived.notify_waiters();
        drop(timeout(STANDBY_LIFETIME, taken).await);
        let mut waiting = self.waiting.lock();
        waiting
            .entry(key)
            .or_default()
            .retain(|standby| !standby.lease.is_closed());
        if waiting.get(&key).is_some_and(Vec::is_empty) {
            waiting.remove(&key);
        }
    }

    /// Waits for a connection to the node that has this key. The newest is the most likely to be
    /// intact.
    pub(crate) async fn take(&self, key: NodeId) -> io::Result<TcpStream> {
        loop {
            let arrived = self.arrived.notified();
            let newest = self.waiting.lock().get_mut(&key).and_then(Vec::pop);
            match newest {
                // A node sends nothing on a standby connection, so there is something to read only
                // if it is closed.
                Some(Standby { tcp, .. })
                    if tcp
                        .peek(&mut [0])
                        .is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) =>
                {
                    return towards_target(TcpStream::from_std(tcp)?);
                }
                Some(_) => {}
                None => arrived.await,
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
    /// A relay that passes at most `rate` bytes a second for each calling member, or any amount if
    /// that is 0.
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

    async fn try_serve(&self, mut stream: Stream) -> io::Result<()> {
        let key = tls::peer(&stream).ok_or(io::ErrorKind::PermissionDenied)?;
        let (account, _permit) = self.admit(key)?;
        let standbys = &self.driver.routes().standbys;
        match timeout(CONNECT_TIMEOUT, RelayRequest::read(&mut stream)).await?? {
            RelayRequest::Standby => {
                standbys
                    .keep(
                        key,
                        with_keepalive(stream.into_tcp(), STANDBY_KEEPALIVE)?.into_std()?,
                    )
                    .await
            }
            RelayRequest::Connect(target) => {
                let target = timeout(CONNECT_TIMEOUT, standbys.take(target)).await??;
                stream.write_u8(CONNECTED).await?;
                stream.flush().await?;
                self.splice(
                    account,
                    with_keepalive(stream.into_tcp(), SPLICE_KEEPALIVE)?,
                    target,
                )
                .await?;
            }
        }
        Ok(())
    }

    /// The account of the member that has this key, and a permit for one of its connections.
    fn admit(&self, key: NodeId) -> io::Result<(NodeId, Permit)> {
        let access = self.driver.access().map_err(io::Error::other)?;
        let account = access
            .account_of(key)
            .ok_or_else(|| io::Error::other("the caller is not a member of this closed network"))?;
        let permit = self.connections.take(Client::Node(account), 1);
        Ok((
            account,
            permit.ok_or_else(|| {
                io::Error::other("the caller has used up its share of the connections")
            })?,
        ))
    }

    /// Copies bytes both ways until either end closes. An idle connection in a caller's pool would
    /// never close its half.
    async fn splice(
        &self,
        account: NodeId,
        mut caller: TcpStream,
        mut target: TcpStream,
    ) -> io::Result<()> {
        self.buckets
            .lock()
            .retain(|_, empty_at| empty_at.elapsed().is_zero());
        let (from_caller, to_caller) = caller.split();
        let (from_target, to_target) = target.split();
        tokio::select! {
            ended = self.copy(account, from_caller, to_target) => ended,
            ended = self.copy(account, from_target, to_caller) => ended,
        }
    }

    async fn copy(
        &self,
        account: NodeId,
        from: ReadHalf<'_>,
        mut to: WriteHalf<'_>,
    ) -> io::Result<()> {
        loop {
            from.readable().await?;
            let mut chunk = Vec::with_capacity(CHUNK);
            match from.try_read_buf(&mut chunk) {
                Ok(0) => return Ok(()),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
                Err(error) => return Err(error),
            }
            let delay = self.charge(account, chunk.len());
            if !delay.is_zero() {
                sleep(delay).await;
            }
            to.write_all(&chunk).await?;
        }
    }

    /// Counts bytes, and returns how long they must wait.
    fn charge(&self, account: NodeId, bytes: usize) -> Duration {
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        let Some(rate) = self.rate else {
            return Duration::ZERO;
        };
        let now = Instant::now();
        let mut buckets = self.buckets.lock();
        let empty_at = buckets.entry(account).or_insert(now);
        *empty_at = now.max(*empty_at) + Duration::from_nanos(bytes as u64 * 1_000_000_000 / rate);
        (*empty_at - now).saturating_sub(if bytes <= SMALL { SMALL_BURST } else { BURST })
    }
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
    fn connection() -> (std::net::TcpStream, std::net::TcpStream) {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let far = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let near = listener.accept().unwrap().0;
        near.set_nonblocking(true).unwrap();
        (near, far)
    }

    #[tokio::test(start_paused = true)]
    async fn a_caller_gets_an_open_connection_of_its_target_and_the_others_expire() {
        let standbys = Standbys::default();
        let [(open, far), (closed, _), (other, _other_far)] = [(); 3].map(|()| connection());
        let mut kept = [(1, open), (1, closed), (2, other)]
            .map(|(key, tcp)| Box::pin(standbys.keep(id(key), tcp)));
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
