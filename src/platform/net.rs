//! Connections and listeners of the [`host`]: TCP sockets, or a test's pipes in memory.

use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use crate::host;
use crate::threads::spawn_blocking;

/// How many keepalive probes may go unanswered. They are a second apart.
const PROBES: u32 = 3;

/// One end of a simulated connection.
pub trait Pipe: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin {
    /// Returns the address of this end.
    fn local_addr(&self) -> SocketAddr;

    /// Returns the address of the other end.
    fn peer_addr(&self) -> SocketAddr;

    /// Reads without consuming the bytes. It reads none at the end of the stream.
    fn poll_peek(
        &self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>>;

    /// Makes the connection fail when sent bytes have not been accepted for `timeout`.
    fn set_user_timeout(&self, timeout: Duration);

    /// Makes the connection fail when the other end has been unreachable for `timeout`.
    fn set_keepalive(&self, timeout: Duration);
}

/// A simulated listener. Its address is free again when it is dropped.
pub trait PipeListener: Debug + Send + Sync {
    /// Returns the address on which it listens.
    fn local_addr(&self) -> SocketAddr;

    /// Takes the next connection.
    fn poll_accept(&self, context: &mut Context<'_>) -> Poll<Socket>;
}

/// A socket that listens.
#[derive(Debug)]
pub enum Listener {
    /// A socket of the operating system.
    Tcp(std::net::TcpListener),
    /// A listener of a simulated network.
    Pipes(Arc<dyn PipeListener>),
}

impl Listener {
    /// Opens a socket that listens on `address`. Port 0 takes a free port.
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        host::current().listen(address)
    }

    /// Returns the address on which it listens.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Tcp(listener) => listener.local_addr(),
            Self::Pipes(listener) => Ok(listener.local_addr()),
        }
    }

    /// Returns another handle of the same socket, which stays open until both are dropped.
    pub fn try_clone(&self) -> io::Result<Self> {
        match self {
            Self::Tcp(listener) => Ok(Self::Tcp(listener.try_clone()?)),
            Self::Pipes(listener) => Ok(Self::Pipes(Arc::clone(listener))),
        }
    }
}

/// Returns the addresses of `authority`, which is `host:port`.
pub async fn resolve(authority: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = authority.parse() {
        return Ok(vec![address]);
    }
    let authority = authority.to_owned();
    spawn_blocking(move || resolve_blocking(&authority)).await?
}

/// Returns the addresses of `authority`, which is `host:port`. Blocks.
pub fn resolve_blocking(authority: &str) -> io::Result<Vec<SocketAddr>> {
    match authority.parse() {
        Ok(address) => Ok(vec![address]),
        Err(_) => host::current().resolve(authority),
    }
}

/// Fails on a simulated host. Call this before opening a socket that bypasses the host, such as one
/// for UDP.
pub fn require_real_network() -> io::Result<()> {
    if host::is_simulated() {
        return Err(io::Error::new(
            io::ErrorKind::Unsupported,
            "this needs the real network, which a simulated machine does not have",
        ));
    }
    Ok(())
}

/// Returns whether `authority`, which is `host:port`, resolves to an address of this machine.
/// Blocks.
pub fn is_this_machine(authority: &str) -> bool {
    let addresses = match authority.parse() {
        Ok(address) => vec![address],
        Err(_) => host::current().resolve(authority).unwrap_or_default(),
    };
    addresses.into_iter().any(|address: SocketAddr| {
        if host::is_simulated() {
            let ip = address.ip().to_canonical();
            return ip.is_loopback() || host::current().local_ip_towards(address) == Some(ip);
        }
        // A socket can be bound only to an address of this machine. The route would not tell,
        // because the system reaches the second address of an interface from the first.
        std::net::UdpSocket::bind((address.ip(), 0)).is_ok()
    })
}

/// A connection without encryption.
#[derive(Debug)]
pub enum Socket {
    /// A socket of the operating system.
    Tcp(TcpStream),
    /// A connection of a simulated network.
    Pipe(Box<dyn Pipe>),
}

impl Socket {
    /// Opens a connection to `address`.
    pub async fn connect(address: SocketAddr) -> io::Result<Self> {
        let connecting = host::current().connect(address);
        connecting.await
    }

    /// Returns the address of this end.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Tcp(tcp) => tcp.local_addr(),
            Self::Pipe(pipe) => Ok(pipe.local_addr()),
        }
    }

    /// Returns the address of the other end.
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Tcp(tcp) => tcp.peer_addr(),
            Self::Pipe(pipe) => Ok(pipe.peer_addr()),
        }
    }

    /// Waits for bytes, and reads them without consuming them. Returns their number, which is 0 at
    /// the end of the stream.
    pub async fn peek(&self, bytes: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(tcp) => tcp.peek(bytes).await,
            Self::Pipe(pipe) => {
                let mut buffer = ReadBuf::new(bytes);
                std::future::poll_fn(|context| pipe.poll_peek(context, &mut buffer)).await?;
                Ok(buffer.filled().len())
            }
        }
    }

    /// Turns Nagle's algorithm off, so that a small write is sent at once.
    pub fn set_nodelay(&self) -> io::Result<()> {
        match self {
            Self::Tcp(tcp) => tcp.set_nodelay(true),
            Self::Pipe(_) => Ok(()),
        }
    }

    /// Makes the connection fail when sent bytes have not been accepted for `timeout`
    /// (`TCP_USER_TIMEOUT`). Of the operating systems, only Linux can do that.
    pub fn set_user_timeout(&self, timeout: Duration) -> io::Result<()> {
        match self {
            #[cfg(target_os = "linux")]
            Self::Tcp(tcp) => {
                let millis = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
                sockopt::set_tcp_user_timeout(tcp, millis)?;
            }
            #[cfg(not(target_os = "linux"))]
            Self::Tcp(_) => {}
            Self::Pipe(pipe) => pipe.set_user_timeout(timeout),
        }
        Ok(())
    }

    /// Enables TCP keepalive. The system probes the connection after it has been `idle` for so
    /// long, and closes it after three unanswered probes.
    pub fn set_keepalive(&self, idle: Duration) -> io::Result<()> {
        let interval = Duration::from_secs(1);
        match self {
            Self::Tcp(tcp) => {
                sockopt::set_socket_keepalive(tcp, true)?;
                sockopt::set_tcp_keepidle(tcp, idle)?;
                sockopt::set_tcp_keepintvl(tcp, interval)?;
                sockopt::set_tcp_keepcnt(tcp, PROBES)?;
            }
            Self::Pipe(pipe) => pipe.set_keepalive(idle + PROBES * interval),
        }
        Ok(())
    }

    /// Takes the socket out of this thread's runtime, so that another thread can use it.
    pub fn detach(self) -> io::Result<DetachedSocket> {
        match self {
            Self::Tcp(tcp) => Ok(DetachedSocket::Tcp(tcp.into_std()?)),
            Self::Pipe(pipe) => Ok(DetachedSocket::Pipe(pipe)),
        }
    }
}

/// A [`Socket`] that belongs to no runtime, so that any thread may take it.
#[derive(Debug)]
pub enum DetachedSocket {
    /// A socket of the operating system, in non-blocking mode.
    Tcp(std::net::TcpStream),
    /// A connection of a simulated network.
    Pipe(Box<dyn Pipe>),
}

impl DetachedSocket {
    /// Makes the socket usable on this thread's runtime.
    pub fn attach(self) -> io::Result<Socket> {
        match self {
            Self::Tcp(tcp) => Ok(Socket::Tcp(TcpStream::from_std(tcp)?)),
            Self::Pipe(pipe) => Ok(Socket::Pipe(pipe)),
        }
    }

    /// Returns whether a read would wait: the connection is open, and no bytes have arrived.
    pub fn is_idle(&self) -> bool {
        let byte = &mut [0];
        match self {
            Self::Tcp(tcp) => tcp
                .peek(byte)
                .is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock),
            Self::Pipe(pipe) => {
                let context = &mut Context::from_waker(Waker::noop());
                pipe.poll_peek(context, &mut ReadBuf::new(byte))
                    .is_pending()
            }
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(tcp) => Pin::new(tcp).poll_read(context, buffer),
            Self::Pipe(pipe) => Pin::new(pipe).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Tcp(tcp) => Pin::new(tcp).poll_write(context, bytes),
            Self::Pipe(pipe) => Pin::new(pipe).poll_write(context, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Tcp(tcp) => Pin::new(tcp).poll_write_vectored(context, slices),
            Self::Pipe(pipe) => Pin::new(pipe).poll_write_vectored(context, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Tcp(tcp) => tcp.is_write_vectored(),
            Self::Pipe(pipe) => pipe.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(tcp) => Pin::new(tcp).poll_flush(context),
            Self::Pipe(pipe) => Pin::new(pipe).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(tcp) => Pin::new(tcp).poll_shutdown(context),
            Self::Pipe(pipe) => Pin::new(pipe).poll_shutdown(context),
        }
    }
}
