//! A connection type that wraps either a plain socket or a TLS stream, and moves large bodies
//! with few system calls.

mod buffered;

use std::io::{self, Write as _};
use std::pin::Pin;
use std::task::{Context, Poll};

use actix_rt::net::{ActixStream, Ready};
use rustls::CommonState;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsStream;

pub use self::buffered::BufferedSocket;
use crate::net::Socket;

/// The plain bytes of a full TLS record.
const RECORD: usize = 16 << 10;
/// The least and the most bytes of a write that are encrypted at once, and then go to the socket in
/// one call. They wait in memory if the other end is slow.
const MIN_ENCRYPTED: usize = 64 << 10;
const MAX_ENCRYPTED: usize = 256 << 10;

/// A connection, of a server or a client.
#[derive(Debug)]
pub enum Stream {
    /// An unencrypted connection.
    Plain(BufferedSocket),
    /// An encrypted connection.
    Tls(Box<TlsStream<BufferedSocket>>),
}

impl Stream {
    /// Returns the underlying socket.
    pub fn socket(&self) -> &Socket {
        &self.buffered().socket
    }

    fn buffered(&self) -> &BufferedSocket {
        match self {
            Self::Plain(socket) => socket,
            Self::Tls(tls) => tls.get_ref().0,
        }
    }

    /// Drops the TLS session without closing it, and returns the socket. Bytes that were read ahead
    /// are lost, so this is for streams that were never allowed to read ahead.
    pub fn into_socket(self) -> Socket {
        let buffered = match self {
            Self::Plain(socket) => socket,
            Self::Tls(tls) => match *tls {
                TlsStream::Client(tls) => tls.into_inner().0,
                TlsStream::Server(tls) => tls.into_inner().0,
            },
        };
        buffered.socket
    }

    /// Lets each read from the socket take up to so many `bytes`, but at most 256 KiB, even if the
    /// reader asks for fewer. The rest waits in memory.
    pub fn set_read_ahead(&mut self, bytes: usize) {
        match self {
            Self::Plain(socket) => socket.set_limit(bytes),
            Self::Tls(tls) => {
                let (socket, _) = tls.get_mut();
                socket.set_limit(bytes);
            }
        }
    }

    /// Sets how many encrypted bytes TLS may buffer, before a write of `length` bytes. The limit
    /// grows with `length`, so only a writer that holds a large chunk anyway gets a large buffer.
    /// Does nothing for a plain stream.
    fn prepare_write(&mut self, length: usize) {
        let Self::Tls(tls) = self else {
            return;
        };
        // Leave room for one more TLS record. Otherwise the HTTP head before a chunk would push the
        // chunk's end into a second, tiny write.
        let limit = Some(length.clamp(MIN_ENCRYPTED, MAX_ENCRYPTED) + RECORD);
        match &mut **tls {
            TlsStream::Client(tls) => {
                let (_, session) = tls.get_mut();
                session.set_buffer_limit(limit);
            }
            TlsStream::Server(tls) => {
                let (_, session) = tls.get_mut();
                session.set_buffer_limit(limit);
            }
        }
    }

    /// Encrypts as much of `slices` as fits into the buffer of a server's TLS session, and returns
    /// how much that was. The bytes are sent by the next write or flush. Other streams take none.
    pub fn gather(&mut self, slices: &[io::IoSlice<'_>]) -> io::Result<usize> {
        // The length 0 selects the smallest buffer.
        self.prepare_write(0);
        match self {
            Self::Tls(tls) => match &mut **tls {
                TlsStream::Server(tls) => {
                    let (_, session) = tls.get_mut();
                    session.writer().write_vectored(slices)
                }
                TlsStream::Client(_) => Ok(0),
            },
            Self::Plain(_) => Ok(0),
        }
    }

    /// Returns the state of the TLS session, or `None` if the connection is plain.
    pub fn tls(&self) -> Option<&CommonState> {
        match self {
            Self::Plain(_) => None,
            Self::Tls(tls) => {
                let (_socket, session) = tls.get_ref();
                Some(session)
            }
        }
    }

    /// Returns the stream to read from and write to, whichever kind it is.
    fn inner(self: Pin<&mut Self>) -> Pin<&mut dyn ReadWrite> {
        match self.get_mut() {
            Self::Plain(socket) => Pin::new(socket),
            Self::Tls(tls) => Pin::new(&mut **tls),
        }
    }
}

trait ReadWrite: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> ReadWrite for T {}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.inner().poll_read(context, buffer)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.prepare_write(bytes.len());
        self.inner().poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.prepare_write(slices.iter().map(|slice| slice.len()).sum());
        self.inner().poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Plain(socket) => socket.is_write_vectored(),
            Self::Tls(tls) => tls.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.inner().poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.inner().poll_shutdown(context)
    }
}

impl ActixStream for Stream {
    fn poll_read_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<Ready>> {
        if self.buffered().has_unread_bytes() {
            return Poll::Ready(Ok(Ready::READABLE));
        }
        match self.socket() {
            Socket::Tcp(tcp) => ActixStream::poll_read_ready(tcp, context),
            Socket::Pipe(pipe) => pipe
                .poll_peek(context, &mut ReadBuf::new(&mut [0]))
                .map_ok(|()| Ready::READABLE),
        }
    }

    fn poll_write_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<Ready>> {
        match self.socket() {
            Socket::Tcp(tcp) => ActixStream::poll_write_ready(tcp, context),
            Socket::Pipe(_) => Poll::Ready(Ok(Ready::WRITABLE)),
        }
    }
}
