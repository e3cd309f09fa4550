//! Connections to nodes that accept none, such as nodes behind NAT. Another member, the **relay**,
//! joins two TCP connections that both ends have opened to it. The core decides who needs relays,
//! and which.
//!
//! ```text
//! caller                      relay                      hidden node
//!   |                           |<-- TLS: "standby" ----------|   a few of these are always open
//!   |-- TLS: "connect to ID" -->|                             |
//!   |<-- TLS: "connected" ------|                             |
//!   |<========= TLS between the two ends, then HTTP =========>|   the relay copies the bytes
//! ```
//!
//! 1. The TLS sessions with the relay only authenticate the two requests, and are then dropped. The
//!    ends run their own session over the same sockets, with their own keys. So a relay can read
//!    nothing, and the ends notice any change.
//! 2. Each call has a TCP connection of its own, as without a relay. So a large transfer delays no
//!    probe.
//! 3. A relay joins members only, and only to connections that the target has opened. It never
//!    connects to an address.
//! 4. Every member has a bounded share of a relay's connections and of its bandwidth. A guest's
//!    nodes share one.

mod relay;
pub(crate) mod routes;
mod standby;

use std::io;
use std::time::Duration;

use gossip_cdn_platform::net::Socket;
use gossip_cdn_platform::stream::Stream;
use gossip_cdn_protocol::NodeId;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

pub use self::relay::Relay;
pub use self::routes::Routes;
pub(crate) use self::routes::{Path, Plan};
pub use self::standby::keep_standbys;

/// The name of this protocol in a TLS hello (ALPN).
pub const PROTOCOL: &[u8] = b"gossip-cdn-relay";
/// The first byte of a [`RelayRequest::Standby`].
const STANDBY: u8 = 0;
/// The first byte of a [`RelayRequest::Connect`].
const CONNECT: u8 = 1;
/// The relay's answer to [`RelayRequest::Connect`]. It refuses a request by closing the connection.
const CONNECTED: u8 = 1;
/// A relay closes a standby connection that was not used for this long. Routers keep idle
/// connections for longer.
const STANDBY_LIFETIME: Duration = Duration::from_secs(60);
/// How soon an idle standby connection is probed. When a router gets a new address, nobody can call
/// its node until then.
const STANDBY_KEEPALIVE: Duration = Duration::from_secs(2);
/// How soon an idle connection between two ends is probed. A relay has many more of these.
const SPLICE_KEEPALIVE: Duration = Duration::from_secs(30);
/// How long a request may stay unacknowledged: enough for three retransmissions over a long
/// distance.
const MAX_UNACKNOWLEDGED: Duration = Duration::from_secs(4);

/// What a member asks of a relay. It takes 17 bytes: the number of the variant, and an id or zeros.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RelayRequest {
    /// Keep this connection for the next caller. There is no answer: the next bytes are the
    /// caller's.
    Standby,
    /// Join this connection to a standby connection of the node that has this key.
    Connect(NodeId),
}

impl RelayRequest {
    /// Sends the request to a relay, and returns the socket without its TLS session.
    ///
    /// The socket will carry a second TLS session, between the two members. Dropping the first one
    /// loses none of its bytes, because neither side sends anything before the other waits for it.
    pub(crate) async fn send(self, mut to_relay: Stream) -> io::Result<Socket> {
        to_relay.write_all(&self.encode()).await?;
        to_relay.flush().await?;

        if self == Self::Standby {
            to_relay.socket().set_keepalive(STANDBY_KEEPALIVE)?;
            return Ok(to_relay.into_socket());
        }
        if to_relay.read_u8().await? != CONNECTED {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the node does not answer as a relay",
            ));
        }
        prepare_for_requests(to_relay.into_socket())
    }

    /// Returns the 17 bytes of the request.
    fn encode(self) -> Vec<u8> {
        let (variant, id) = match self {
            Self::Standby => (STANDBY, uuid::Uuid::nil()),
            Self::Connect(target) => (CONNECT, target.0),
        };
        let mut bytes = vec![variant];
        bytes.extend_from_slice(id.as_bytes());
        bytes
    }

    /// Reads the request that a member sends to this relay.
    async fn read(from_member: &mut Stream) -> io::Result<Self> {
        let variant = from_member.read_u8().await?;
        let id = uuid::Uuid::from_u128(from_member.read_u128().await?);
        match variant {
            STANDBY => Ok(Self::Standby),
            CONNECT => Ok(Self::Connect(NodeId(id))),
            _ => Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "unknown request to a relay",
            )),
        }
    }
}

/// Prepares a socket that sends requests to a hidden node, so that it fails soon if they are not
/// acknowledged. Otherwise some calls would wait half a minute for their answer.
///
/// The other direction gets no such timeout. It carries blocks, whose reader may pause for longer.
fn prepare_for_requests(socket: Socket) -> io::Result<Socket> {
    socket.set_user_timeout(MAX_UNACKNOWLEDGED)?;
    socket.set_keepalive(SPLICE_KEEPALIVE)?;
    Ok(socket)
}
