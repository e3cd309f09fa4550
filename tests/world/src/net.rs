//! The blocking sockets of a test, with the interface of [`std::net`]. In a world, they are pipes
//! of the test's machine.

use std::future::poll_fn;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use gossip_cdn_platform::net::{Pipe as _, Socket};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadBuf};

use crate::network::Backlog;
use crate::pipe::End;
use crate::turns::{self, block_on};

/// A connection.
#[derive(Debug)]
pub struct TcpStream(Stream);

#[derive(Debug)]
enum Stream {
    Real(std::net::TcpStream),
    Virtual(End, Arc<Mutex<Timeouts>>),
}

/// How long reads and writes may wait.
#[derive(Debug, Clone, Copy, Default)]
struct Timeouts {
    read: Option<Duration>,
    write: Option<Duration>,
}

/// Returns the first IPv4 address of `address`, or else its first address.
fn first_address(address: impl ToSocketAddrs) -> io::Result<SocketAddr> {
    let first = address.to_socket_addrs()?.min_by_key(SocketAddr::is_ipv6);
    first.ok_or_else(|| ErrorKind::AddrNotAvailable.into())
}

/// Runs an operation on a pipe. After `limit`, fails as a socket of Linux does.
fn within<T>(
    limit: Option<Duration>,
    operation: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    if !crate::is_virtual() {
        // The world has ended, and a destructor still uses its pipe.
        return Err(ErrorKind::NotConnected.into());
    }
    let Some(limit) = limit else {
        return block_on(operation);
    };
    block_on(tokio::time::timeout(limit, operation)).map_err(|_| ErrorKind::WouldBlock)?
}

impl TcpStream {
    fn of_pipe(end: End) -> Self {
        Self(Stream::Virtual(end, Arc::default()))
    }

    /// Opens a connection to `address`.
    pub fn connect(address: impl ToSocketAddrs) -> io::Result<Self> {
        let Some(world) = turns::world() else {
            return Ok(Self(Stream::Real(std::net::TcpStream::connect(address)?)));
        };
        let network = Arc::clone(&world.network);
        let connecting = network.connect(world.test_machine.id, first_address(address)?);
        block_on(connecting).map(Self::of_pipe)
    }

    /// Returns another handle of the same connection.
    pub fn try_clone(&self) -> io::Result<Self> {
        Ok(Self(match &self.0 {
            Stream::Real(tcp) => Stream::Real(tcp.try_clone()?),
            Stream::Virtual(end, timeouts) => Stream::Virtual(end.clone(), Arc::clone(timeouts)),
        }))
    }

    /// Returns the address of this end.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match &self.0 {
            Stream::Real(tcp) => tcp.local_addr(),
            Stream::Virtual(end, _) => Ok(end.local_addr()),
        }
    }

    /// Returns the address of the other end.
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        match &self.0 {
            Stream::Real(tcp) => tcp.peer_addr(),
            Stream::Virtual(end, _) => Ok(end.peer_addr()),
        }
    }

    /// Limits how long a read waits.
    pub fn set_read_timeout(&self, limit: Option<Duration>) -> io::Result<()> {
        match &self.0 {
            Stream::Real(tcp) => tcp.set_read_timeout(limit)?,
            Stream::Virtual(_, timeouts) => timeouts.lock().read = limit,
        }
        Ok(())
    }

    /// Limits how long a write waits.
    pub fn set_write_timeout(&self, limit: Option<Duration>) -> io::Result<()> {
        match &self.0 {
            Stream::Real(tcp) => tcp.set_write_timeout(limit)?,
            Stream::Virtual(_, timeouts) => timeouts.lock().write = limit,
        }
        Ok(())
    }

    /// Turns Nagle's algorithm off or on. A pipe has none.
    pub fn set_nodelay(&self, is_off: bool) -> io::Result<()> {
        match &self.0 {
            Stream::Real(tcp) => tcp.set_nodelay(is_off),
            Stream::Virtual(..) => Ok(()),
        }
    }

    /// Ends one direction, or both. A pipe cannot end only its reading.
    pub fn shutdown(&self, how: Shutdown) -> io::Result<()> {
        match (&self.0, how) {
            (Stream::Real(tcp), _) => tcp.shutdown(how)?,
            (Stream::Virtual(end, _), Shutdown::Write) => end.shut_down(),
            (Stream::Virtual(end, _), Shutdown::Both) => end.close(),
            (Stream::Virtual(..), Shutdown::Read) => return Err(ErrorKind::Unsupported.into()),
        }
        Ok(())
    }

    /// Reads without consuming the bytes.
    pub fn peek(&self, bytes: &mut [u8]) -> io::Result<usize> {
        match &self.0 {
            Stream::Real(tcp) => tcp.peek(bytes),
            Stream::Virtual(end, timeouts) => {
                let limit = timeouts.lock().read;
                let mut buffer = ReadBuf::new(bytes);
                within(
                    limit,
                    poll_fn(|context| end.poll_peek(context, &mut buffer)),
                )?;
                Ok(buffer.filled().len())
            }
        }
    }

    /// Returns whether the other end is open, according to the kernel or the world. A client that
    /// does not read need not notice that its server has given up.
    pub fn is_open_at_peer(&self) -> bool {
        match &self.0 {
            Stream::Real(tcp) => is_established_at_peer(tcp),
            Stream::Virtual(end, _) => end.is_open_at_peer(),
        }
    }

    /// Converts this for use in async code. Call it inside [`block_on`].
    pub fn into_socket(self) -> io::Result<Socket> {
        match self.0 {
            Stream::Real(tcp) => {
                tcp.set_nonblocking(true)?;
                Ok(Socket::Tcp(tokio::net::TcpStream::from_std(tcp)?))
            }
            Stream::Virtual(end, _) => Ok(end.into_socket()),
        }
    }
}

impl From<std::net::TcpStream> for TcpStream {
    fn from(tcp: std::net::TcpStream) -> Self {
        Self(Stream::Real(tcp))
    }
}

/// Looks up the other end of a loopback connection in the table of Linux.
fn is_established_at_peer(tcp: &std::net::TcpStream) -> bool {
    const ESTABLISHED: &str = "01";
    let local = format!(":{:04X}", tcp.peer_addr().unwrap().port());
    let remote = format!(":{:04X}", tcp.local_addr().unwrap().port());
    let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
    table.lines().any(|line| {
        let mut fields = line.split_whitespace().skip(1);
        let (Some(own), Some(other), Some(state)) = (fields.next(), fields.next(), fields.next())
        else {
            return false;
        };
        own.ends_with(&local) && other.ends_with(&remote) && state == ESTABLISHED
    })
}

impl Read for &TcpStream {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        match &self.0 {
            Stream::Real(tcp) => (&*tcp).read(bytes),
            Stream::Virtual(end, timeouts) => {
                let limit = timeouts.lock().read;
                within(limit, end.clone().read(bytes))
            }
        }
    }
}

impl Write for &TcpStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &self.0 {
            Stream::Real(tcp) => (&*tcp).write(bytes),
            Stream::Virtual(end, timeouts) => {
                let limit = timeouts.lock().write;
                within(limit, end.clone().write(bytes))
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Read for TcpStream {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        (&*self).read(bytes)
    }
}

impl Write for TcpStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        (&*self).write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A socket that listens.
#[derive(Debug)]
pub struct TcpListener(Listener);

#[derive(Debug)]
enum Listener {
    Real(std::net::TcpListener),
    Virtual(Arc<Backlog>),
}

impl TcpListener {
    /// Listens on `address`. Port 0 takes a free port.
    pub fn bind(address: impl ToSocketAddrs) -> io::Result<Self> {
        let Some(world) = turns::world() else {
            return Ok(Self(Listener::Real(std::net::TcpListener::bind(address)?)));
        };
        let address = first_address(address)?;
        let backlog = world.network.listen(world.test_machine.id, address)?;
        Ok(Self(Listener::Virtual(backlog)))
    }

    /// Returns the address on which it listens.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match &self.0 {
            Listener::Real(listener) => listener.local_addr(),
            Listener::Virtual(backlog) => Ok(backlog.address),
        }
    }

    /// Waits for the next connection, and returns it with the address of its client.
    pub fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        match &self.0 {
            Listener::Real(listener) => {
                let (tcp, client) = listener.accept()?;
                Ok((TcpStream(Stream::Real(tcp)), client))
            }
            Listener::Virtual(backlog) => {
                let end = within(None, poll_fn(|context| backlog.poll_next(context).map(Ok)))?;
                let client = end.peer_addr();
                Ok((TcpStream::of_pipe(end), client))
            }
        }
    }

    /// Returns all further connections.
    pub fn incoming(&self) -> impl Iterator<Item = io::Result<TcpStream>> {
        std::iter::repeat_with(|| self.accept().map(|(stream, _)| stream))
    }
}
