//! The sockets of the name server.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use gossip_cdn_service::Service;
use quinn_udp::{RecvMeta, Transmit, UdpSocketState};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, Interest};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::Dns;
use crate::geography::Geography;
use crate::limiter::{Limiter, Verdict};
use crate::reply::{MAX_DATAGRAM, Reply, respond};

/// The room for queries that wait in the kernel, in bytes. The system may grant less.
const RECEIVE_BUFFER: usize = 4 << 20;
/// Most TCP connections at one address. A new one displaces the oldest, so idle ones lock nobody
/// out.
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

struct Sockets {
    udp: std::net::UdpSocket,
    state: UdpSocketState,
    tcp: std::net::TcpListener,
}

struct Responder {
    dns: Arc<Dns>,
    geography: Option<Geography>,
    limiter: RefCell<Limiter>,
    started: Instant,
}

impl NameServer {
    /// Opens the ports and the database of a node's name server, if it has one. Blocks. The error
    /// names the flag.
    pub fn open(dns: &Arc<Dns>) -> Result<Option<Self>, String> {
        let config = &dns.config;
        if config.listen.is_empty() {
            return Ok(None);
        }
        let geography = config.geo_database.as_ref().map(|file| {
            Geography::open(file).map_err(|why| format!("--geo-database {}: {why}", file.display()))
        });
        let geography = geography.transpose()?;
        let sockets = config
            .listen
            .iter()
            .map(|address| Sockets::open(*address).map_err(|error| explain(*address, &error)));
        let responder = Responder {
            dns: Arc::clone(dns),
            geography,
            limiter: Limiter::new(config.rate).into(),
            started: Instant::now(),
        };
        Ok(Some(Self {
            sockets: sockets.collect::<Result<_, _>>()?,
            responder,
        }))
    }

    /// Probes the nodes, and answers queries. `http` is where the node's HTTP server listens. Never
    /// returns. Call it on an arbiter of its own, while [`Dns::follow_settings`] runs on another.
    pub async fn run(self, service: Service, mut http: SocketAddr) {
        if http.ip().is_unspecified() {
            http.set_ip(if http.is_ipv4() {
                Ipv4Addr::LOCALHOST.into()
            } else {
                Ipv6Addr::LOCALHOST.into()
            });
        }
        let responder = Rc::new(self.responder);
        let serving = self
            .sockets
            .into_iter()
            .map(async |Sockets { udp, state, tcp }| {
                if let Err(error) =
                    tokio::try_join!(responder.serve_udp(udp, state), responder.serve_tcp(tcp))
                {
                    tracing::error!(
                        "the name server cannot use its sockets: {error}; restart the node"
                    );
                }
            });
        tokio::join!(join_all(serving), responder.dns.monitor(&service, http));
    }
}

impl Sockets {
    fn open(address: SocketAddr) -> io::Result<Self> {
        let mut attempts = 1..if address.port() == 0 {
            PORT_ATTEMPTS
        } else {
            1
        };
        let (tcp, udp) = loop {
            let tcp = std::net::TcpListener::bind(address)?;
            match std::net::UdpSocket::bind(tcp.local_addr()?) {
                Err(_) if attempts.next().is_some() => {}
                udp => break (tcp, udp?),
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
    fn reply(&self, packet: &[u8], sender: IpAddr) -> Option<Reply> {
        self.dns.queries.inc();
        respond(
            packet,
            sender,
            self.dns.snapshot().as_deref(),
            self.geography.as_ref(),
        )
    }

    async fn serve_udp(
        &self,
        socket: std::net::UdpSocket,
        state: UdpSocketState,
    ) -> io::Result<()> {
        let socket = UdpSocket::from_std(socket)?;
        let mut buffer = vec![0; u16::MAX.into()];
        loop {
            let mut received = [RecvMeta::default()];
            let receive = || {
                state.recv(
                    (&socket).into(),
                    &mut [IoSliceMut::new(&mut buffer)],
                    &mut received,
                )
            };
            if socket.async_io(Interest::READABLE, receive).await.is_err() {
                continue;
            }
            // The kernel may join several datagrams of one sender.
            let [
                RecvMeta {
                    addr: sender,
                    len,
                    stride,
                    dst_ip,
                    ..
                },
            ] = received;
            for response in buffer[..len]
                .chunks(stride.max(1))
                .filter_map(|packet| self.datagram(packet, sender.ip()))
            {
                // A resolver accepts a response only from the address that it has asked, and asks
                // again if it gets none.
                let transmit = Transmit {
                    destination: sender,
                    ecn: None,
                    contents: &response,
                    segment_size: None,
                    src_ip: dst_ip,
                };
                state.try_send((&socket).into(), &transmit).ok();
            }
        }
    }

    fn datagram(&self, packet: &[u8], sender: IpAddr) -> Option<Vec<u8>> {
        let Reply { message, max_bytes } = self.reply(packet, sender)?;
        let whole = message.to_vec().ok()?;
        let verdict = self.limiter.borrow_mut().judge(
            sender,
            whole.len().min(max_bytes),
            self.started.elapsed(),
        );
        self.dns.limited.inc_by((verdict != Verdict::Send).into());
        match verdict {
            Verdict::Send if whole.len() <= max_bytes => Some(whole),
            Verdict::Send | Verdict::Truncate => message
                .truncate()
                .to_vec()
                .ok()
                .filter(|short| short.len() <= packet.len()),
            Verdict::Drop => None,
        }
    }

    async fn serve_tcp(self: &Rc<Self>, listener: std::net::TcpListener) -> io::Result<()> {
        let listener = TcpListener::from_std(listener)?;
        let mut connections = VecDeque::<JoinHandle<()>>::new();
        loop {
            let Ok((mut stream, sender)) = listener.accept().await else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            connections.retain(|connection| !connection.is_finished());
            if connections.len() == MAX_CONNECTIONS
                && let Some(oldest) = connections.pop_front()
            {
                oldest.abort();
            }
            stream.set_nodelay(true).ok();
            let responder = Rc::clone(self);
            connections.push_back(actix_rt::spawn(async move {
                while let Ok(Some(())) =
                    timeout(TCP_TIMEOUT, responder.exchange(&mut stream, sender.ip())).await
                {
                    tokio::task::yield_now().await;
                }
            }));
        }
    }

    /// Answers one query. `None` ends the connection.
    async fn exchange(&self, stream: &mut TcpStream, sender: IpAddr) -> Option<()> {
        let packet = read_frame(stream, MAX_DATAGRAM).await?;
        write_frame(stream, &self.reply(&packet, sender)?.message.to_vec().ok()?).await
    }
}

/// Reads a message of at most so many bytes, which follows its length (RFC 1035 section 4.2.2).
pub(crate) async fn read_frame(stream: &mut TcpStream, most: u16) -> Option<Vec<u8>> {
    let mut message = vec![
        0;
        stream
            .read_u16()
            .await
            .ok()
            .filter(|length| *length <= most)?
            .into()
    ];
    stream.read_exact(&mut message).await.ok().map(|_| message)
}

/// Writes a message after its length.
pub(crate) async fn write_frame(stream: &mut TcpStream, message: &[u8]) -> Option<()> {
    stream
        .write_all(&[&u16::try_from(message.len()).ok()?.to_be_bytes(), message].concat())
        .await
        .ok()
}
