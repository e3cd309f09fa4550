//! The hidden node's side: keeps standby connections open to its relays, and passes those that get
//! a caller to its server.
//!
//! Each connection that is used is replaced by two, up to [`MAX_STANDBYS`], so that a burst of
//! callers need not wait. Those that are not needed expire at the relay.

use std::io;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use gossip_cdn_platform::tls::OwnKey;
use gossip_cdn_protocol::calls::Target;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::{RelayRequest, Routes, SPLICE_KEEPALIVE, STANDBY_LIFETIME, with_keepalive};
use crate::peers::{CONNECT_TIMEOUT, Dialer};

/// The fewest standby connections to one relay.
const MIN_STANDBYS: usize = 2;
/// The most.
const MAX_STANDBYS: usize = 32;
/// The pause after the first failure. It doubles up to [`MAX_PAUSE`].
const MIN_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(2);

/// Keeps standby connections to the relays of this node, whichever they are at the time. Sends to
/// `server` each connection on which a caller has arrived. Ends with the server. Must run on a
/// thread with a local task set.
pub async fn keep_standbys(own: OwnKey, routes: Routes, server: mpsc::Sender<std::net::TcpStream>) {
    let mut changes = routes.own.subscribe();
    let dialer = Dialer::new(&own, routes);
    loop {
        let (_, relays) = changes.borrow_and_update().clone();
        tokio::select! {
            _ = join_all(relays.iter().map(|relay| stand_by(&dialer, relay, &server))), if !relays.is_empty() => {}
            _ = changes.changed() => {}
            () = server.closed() => return,
        }
    }
}

async fn stand_by(dialer: &Dialer, relay: &Target, server: &mpsc::Sender<std::net::TcpStream>) {
    let mut open = FuturesUnordered::new();
    let mut wanted = MIN_STANDBYS;
    let mut pause = Duration::ZERO;
    loop {
        while open.len() < wanted {
            open.push(wait_for_caller(dialer, relay, pause));
        }
        match open.next().await {
            Some(Ok(Some(called))) => {
                // The server is gone if the node is stopping.
                drop(server.send(called).await);
                (wanted, pause) = (MAX_STANDBYS.min(wanted + 1), Duration::ZERO);
            }
            Some(Ok(None)) | None => {
                (wanted, pause) = (MIN_STANDBYS.max(wanted - 1), Duration::ZERO)
            }
            Some(Err(error)) => {
                tracing::debug!(
                    relay = relay.address,
                    "cannot keep a connection to a relay: {error}"
                );
                (wanted, pause) = (MIN_STANDBYS, (pause * 2).clamp(MIN_PAUSE, MAX_PAUSE));
            }
        }
    }
}

/// Opens a standby connection after `pause`, and returns it when the first byte of a caller
/// arrives. `None` if it expires.
async fn wait_for_caller(
    dialer: &Dialer,
    relay: &Target,
    pause: Duration,
) -> io::Result<Option<std::net::TcpStream>> {
    sleep(pause).await;
    let tcp = timeout(
        CONNECT_TIMEOUT,
        dialer.ask_relay(relay, RelayRequest::Standby),
    )
    .await??;
    let opened = Instant::now();
    match timeout(STANDBY_LIFETIME + CONNECT_TIMEOUT, tcp.peek(&mut [0])).await {
        Ok(Ok(1..)) => with_keepalive(tcp, SPLICE_KEEPALIVE)?.into_std().map(Some),
        _ if opened.elapsed() >= STANDBY_LIFETIME / 2 => Ok(None),
        _ => Err(io::Error::new(
            io::ErrorKind::ConnectionRefused,
            "the relay has closed the connection",
        )),
    }
}
