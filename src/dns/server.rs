//! The sockets of the name server.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{LocalBoxFuture, join_all};
use gossip_cdn_platform::net;
use gossip_cdn_service::Service;
use quinn_udp::{RecvMeta, Transmit, UdpSocketState};
use tokio::io::Interest;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::Dns;
use crate::geography::Geography;
use crate::limiter::{Limiter, Verdict};
use crate::reply::{Reply, respond};
use crate::transport::{MAX_DATAGRAM, read_frame, write_frame};

/// The room for queries that wait in the kernel, in bytes. The system may grant less.
const RECEIVE_BUFFER: usize = 4 << 20;
/// The most TCP connections at one address. A new one displaces the oldest, so idle ones lock
/// nobody out.
const MAX_CONNECTIONS: usize = 256;
/// How long a TCP client may take for a query and its response.
const TCP_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after a failure to accept a connection, which usually means that the process has too
/// many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// How often a free port is tried, which may be free only for TCP.
const PORT_ATTEMPTS: usize = 10;

/// A name server that has its ports, and does not answer yet.
pub struct NameServer {
    sockets: Vec<Sockets>,
    responder: Responder,
}

/// The sockets at one address.
struct Sockets {
    udp: std::net::UdpSocket,
    state: UdpSocketState,
    tcp: std::net::TcpListener,
}

/// Answers the queries from all sockets.
struct Responder {
    dns: Arc<Dns>,
    geography: Option<Geography>,
    limiter: RefCell<Limiter>,
    started: Instant,
}

impl NameServer {
    /// Opens the ports and the geographic database of a node's name server. Returns `None` if the
    /// node runs none. Blocks. An error names the flag to correct.
    pub fn open(dns: &Arc<Dns>) -> Result<Option<Self>, String> {
        let config = &dns.config;
        if config.listen.is_empty() {
            return Ok(None);
        }

        let mut geography = None;
        if let Some(file) = &config.geo_database {
            let database = Geography::open(file)
                .map_err(|why| format!("--geo-database {}: {why}", file.display()))?;
            geography = Some(database);
        }
        let sockets = config
            .listen
            .iter()
            .map(|&address| Sockets::open(address).map_err(|error| explain(address, &error)))
            .collect::<Result<_, _>>()?;
        let responder = Responder {
            dns: Arc::clone(dns),
            geography,
            limiter: RefCell::new(Limiter::new(config.rate)),
            started: Instant::now(),
        };
        Ok(Some(Self { sockets, responder }))
    }

    /// Probes the nodes, and answers queries. `http` is where the node's HTTP server listens. Never
    /// returns. Call it in an event loop of its own, while [`Dns::follow_settings`] runs in
    /// another.
    pub fn run(self, service: Service, http: SocketAddr) -> LocalBoxFuture<'static, ()> {
        Box::pin(self.run_unboxed(service, http))
    }

    /// Answers queries on all sockets, and keeps probing the nodes. `http` is the address of this
    /// node's HTTP server.
    async fn run_unboxed(self, service: Service, mut http: SocketAddr) {
        // A server that listens on all addresses is probed through loopback.
        if http.ip().is_unspecified() {
            let loopback = match http {
                SocketAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
                SocketAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
            };
            http.set_ip(loopback);
        }
        let responder = Rc::new(self.responder);
        let serving = async {
            // Meanwhile, queries wait in the sockets.
            responder.dns.await_snapshot(&service).await;
            let sockets = self.sockets.into_iter();
            join_all(sockets.map(|sockets| responder.serve(sockets))).await
        };
        tokio::join!(serving, responder.dns.monitor(&service, http));
    }
}

impl Sockets {
    /// Binds a TCP listener and a UDP socket to the same port.
    fn open(address: SocketAddr) -> io::Result<Self> {
        net::require_real_network()?;
        // For port 0, the system picks a free TCP port, which may be taken for UDP.
        let mut attempts_left = if address.port() == 0 {
            PORT_ATTEMPTS
        } else {
            1
        };
        let (tcp, udp) = loop {
            attempts_left -= 1;
            let tcp = std::net::TcpListener::bind(address)?;
            match std::net::UdpSocket::bind(tcp.local_addr()?) {
                Ok(udp) => break (tcp, udp),
                Err(error) if attempts_left == 0 => return Err(error),
                // Try again with another port.
                Err(_) => {}
            }
        };

        tcp.set_nonblocking(true)?;
        let state = UdpSocketState::new((&udp).into())?;
        state
            .set_recv_buffer_size((&udp).into(), RECEIVE_BUFFER)
            .ok();
        tracing::info!(dns = %tcp.local_addr()?, "the name server listens");
        Ok(Self { udp, state, tcp })
    }
}

/// Describes why an address could not be bound, with a remedy for the operator.
fn explain(address: SocketAddr, error: &io::Error) -> String {
    let remedy = if error.kind() == ErrorKind::PermissionDenied {
        "give the node the capability CAP_NET_BIND_SERVICE"
    } else if error.kind() == ErrorKind::AddrInUse {
        "stop the other server, or name one address of this machine, because a local resolver \
         often has port 53 on loopback"
    } else {
        "use an address of this machine"
    };
    format!("--dns {address}: {error}; {remedy}")
}

impl Responder {
    /// Counts a packet, and builds its response from the current snapshot.
    fn reply(&self, packet: &[u8], sender: IpAddr) -> Option<Reply> {
        self.dns.queries.inc();
        respond(
            packet,
            sender,
            self.dns.snapshot().as_deref(),
            self.geography.as_ref(),
        )
    }

    /// Answers queries on the sockets of one address. Returns only if the sockets cannot be used.
    async fn serve(self: &Rc<Self>, sockets: Sockets) {
        let udp = self.serve_udp(sockets.udp, sockets.state);
        let tcp = self.serve_tcp(sockets.tcp);
        if let Err(error) = tokio::try_join!(udp, tcp) {
            tracing::error!("the name server cannot use its sockets: {error}; restart the node");
        }
    }

    /// Answers the queries on a UDP socket for ever.
    async fn serve_udp(
        &self,
        socket: std::net::UdpSocket,
        state: UdpSocketState,
    ) -> io::Result<()> {
        let socket = UdpSocket::from_std(socket)?;
        let mut buffer = vec![0; u16::MAX.into()];
        loop {
            let mut metadata = [RecvMeta::default()];
            let receive = || {
                let mut buffers = [IoSliceMut::new(&mut buffer)];
                state.recv((&socket).into(), &mut buffers, &mut metadata)
            };
            if socket.async_io(Interest::READABLE, receive).await.is_err() {
                continue;
            }

            // The kernel may join several datagrams of one sender, each `stride` bytes long.
            let [received] = metadata;
            for packet in buffer[..received.len].chunks(received.stride.max(1)) {
                let Some(response) = self.udp_response(packet, received.addr.ip()) else {
                    continue;
                };
                let transmit = Transmit {
                    destination: received.addr,
                    ecn: None,
                    contents: &response,
                    segment_size: None,
                    // A resolver accepts a response only from the address that it has asked.
                    src_ip: received.dst_ip,
                };
                // If the response is lost, the resolver asks again.
                state.try_send((&socket).into(), &transmit).ok();
            }
        }
    }

    /// Encodes the response to a UDP packet, within the rate limit and the client's size limit.
    /// Returns `None` if nothing is sent.
    fn udp_response(&self, packet: &[u8], sender: IpAddr) -> Option<Vec<u8>> {
        let Reply { message, max_bytes } = self.reply(packet, sender)?;
        let whole = message.to_vec().ok()?;

        let size = whole.len().min(max_bytes);
        let now = self.started.elapsed();
        let verdict = self.limiter.borrow_mut().judge(sender, size, now);
        if verdict != Verdict::Send {
            self.dns.limited.inc();
        }
        match verdict {
            Verdict::Send if whole.len() <= max_bytes => Some(whole),
            Verdict::Send | Verdict::Truncate => {
                // A truncated response must not be larger than the query, or it would amplify a
                // flood.
                let truncated = message.truncate().to_vec().ok()?;
                (truncated.len() <= packet.len()).then_some(truncated)
            }
            Verdict::Drop => None,
        }
    }

    /// Accepts TCP connections for ever, and answers the queries of each in a task of its own.
    async fn serve_tcp(self: &Rc<Self>, listener: std::net::TcpListener) -> io::Result<()> {
        let listener = TcpListener::from_std(listener)?;
        let mut connections = VecDeque::<JoinHandle<()>>::new();
        loop {
            let Ok((stream, sender)) = listener.accept().await else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };

            // The oldest connection makes room, so that idle connections lock nobody out.
            connections.retain(|connection| !connection.is_finished());
            if connections.len() == MAX_CONNECTIONS
                && let Some(oldest) = connections.pop_front()
            {
                oldest.abort();
            }
            stream.set_nodelay(true).ok();
            let serving = Rc::clone(self).serve_connection(stream, sender.ip());
            connections.push_back(actix_rt::spawn(serving));
        }
    }

    /// Answers the queries on a TCP connection, until one fails or takes too long.
    async fn serve_connection(self: Rc<Self>, mut stream: TcpStream, sender: IpAddr) {
        while let Ok(Some(())) = timeout(TCP_TIMEOUT, self.exchange(&mut stream, sender)).await {
            // A client that sends many queries at once must not keep the other tasks waiting.
            tokio::task::yield_now().await;
        }
    }

    /// Reads one query over TCP, and answers it. Returns `None` if the connection should be closed.
    async fn exchange(&self, stream: &mut TcpStream, sender: IpAddr) -> Option<()> {
        let packet = read_frame(stream, MAX_DATAGRAM).await?;
        let response = self.reply(&packet, sender)?.message.to_vec().ok()?;
        write_frame(stream, &response).await
    }
}
