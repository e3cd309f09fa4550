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
use gossip_cdn_platform::net::DetachedSocket;
use gossip_cdn_platform::tls::OwnKey;
use gossip_cdn_protocol::calls::Target;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::{RelayRequest, Routes, SPLICE_KEEPALIVE, STANDBY_LIFETIME};
use crate::peers::{CONNECT_TIMEOUT, Dialer};

/// The fewest standby connections to one relay.
const MIN_STANDBYS: usize = 2;
/// The most standby connections to one relay.
const MAX_STANDBYS: usize = 32;
/// The pause after the first failure. It doubles up to [`MAX_PAUSE`].
const MIN_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(2);

/// Keeps standby connections open to the current relays of this node, and sends each connection on
/// which a caller has arrived to `server`.
///
/// Runs until the server is gone. Must run on a thread with a local task set.
pub async fn keep_standbys(own: OwnKey, routes: Routes, server: mpsc::Sender<DetachedSocket>) {
    let mut own_relays = routes.own.subscribe();
    let dialer = Dialer::new(&own, routes);
    loop {
        let relays = own_relays.borrow_and_update().relays.clone();
        let standing_by = join_all(relays.iter().map(|relay| stand_by(&dialer, relay, &server)));
        tokio::select! {
            _ = standing_by, if !relays.is_empty() => {}
            // Close all standby connections, and start again with the new relays.
            _ = own_relays.changed() => {}
            () = server.closed() => return,
        }
    }
}

/// Keeps standby connections open to one `relay`, and sends those that get a caller to `server`.
/// Their number grows with each caller, and shrinks when they expire unused. Never returns.
///
/// A standby is an idle connection that this node opens in advance, so that the relay can join a
/// caller to it.
async fn stand_by(dialer: &Dialer, relay: &Target, server: &mpsc::Sender<DetachedSocket>) {
    let mut standbys = FuturesUnordered::new();
    let mut wanted_count = MIN_STANDBYS;
    let mut pause = Duration::ZERO;
    loop {
        while standbys.len() < wanted_count {
            standbys.push(wait_for_caller(dialer, relay, pause));
        }
        match standbys.next().await {
            Some(Ok(Some(connection))) => {
                // The server is gone if the node is stopping.
                drop(server.send(connection).await);
                wanted_count = MAX_STANDBYS.min(wanted_count + 1);
                pause = Duration::ZERO;
            }
            // A connection has expired unused.
            Some(Ok(None)) | None => {
                wanted_count = MIN_STANDBYS.max(wanted_count - 1);
                pause = Duration::ZERO;
            }
            Some(Err(error)) => {
                tracing::debug!(
                    relay = relay.address,
                    "cannot keep a connection to a relay: {error}"
                );
                wanted_count = MIN_STANDBYS;
                pause = (pause * 2).clamp(MIN_PAUSE, MAX_PAUSE);
            }
        }
    }
}

/// Opens a standby connection after `pause`, and returns it when the first byte of a caller
/// arrives. Returns `None` if the connection expires unused.
async fn wait_for_caller(
    dialer: &Dialer,
    relay: &Target,
    pause: Duration,
) -> io::Result<Option<DetachedSocket>> {
    sleep(pause).await;
    let connecting = dialer.ask_relay(relay, RelayRequest::Standby);
    let socket = timeout(CONNECT_TIMEOUT, connecting).await??;
    let opened_at = Instant::now();

    let peeked = timeout(STANDBY_LIFETIME + CONNECT_TIMEOUT, socket.peek(&mut [0])).await;
    let has_caller = matches!(peeked, Ok(Ok(length)) if length > 0);
    if has_caller {
        socket.set_keepalive(SPLICE_KEEPALIVE)?;
        return Ok(Some(socket.detach()?));
    }

    // A relay closes a connection both to refuse it and when it expires. Only the time tells which.
    if opened_at.elapsed() >= STANDBY_LIFETIME / 2 {
        return Ok(None);
    }
    Err(io::Error::new(
        io::ErrorKind::ConnectionRefused,
        "the relay has closed the connection",
    ))
}
