//! Reads a socket in large steps for a reader that asks for small ones.
//!
//! rustls asks for 4 KiB at a time, and actix-web and awc begin each of their buffers with 8 KiB.
//! The buffer here exists only while it has unread bytes, so an idle connection has none.

use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};

use crate::net::Socket;

/// The most bytes that are read ahead.
const MAX_READ_AHEAD: usize = 256 << 10;
/// A read of so many bytes suggests that more will follow.
const LONG_READ: usize = 2 << 10;

/// A socket that can read ahead. It begins to do so only after [`super::Stream::set_read_ahead`].
#[derive(Debug)]
pub struct BufferedSocket {
    pub(super) socket: Socket,
    /// The most bytes to read into `ahead`.
    limit: usize,
    /// Whether the last read from the socket was a long one. Short messages need no buffer.
    is_flowing: bool,
    ahead: Vec<u8>,
    /// How many bytes of `ahead` were passed on.
    passed: usize,
}

impl From<Socket> for BufferedSocket {
    fn from(socket: Socket) -> Self {
        Self {
            socket,
            limit: 0,
            is_flowing: false,
            ahead: Vec::new(),
            passed: 0,
        }
    }
}

impl BufferedSocket {
    pub(super) fn set_limit(&mut self, bytes: usize) {
        self.limit = bytes.min(MAX_READ_AHEAD);
    }

    pub(super) fn has_unread_bytes(&self) -> bool {
        !self.ahead.is_empty()
    }

    /// Moves as many unread bytes into `buffer` as fit. Frees the memory after the last one.
    fn pass_on(&mut self, buffer: &mut ReadBuf<'_>) {
        let unread = &self.ahead[self.passed..];
        let length = unread.len().min(buffer.remaining());
        buffer.put_slice(&unread[..length]);
        self.passed += length;
        if self.passed == self.ahead.len() {
            self.ahead = Vec::new();
            self.passed = 0;
        }
    }
}

impl AsyncRead for BufferedSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.has_unread_bytes() {
            let room = buffer.remaining();
            // Read straight into `buffer`, unless reading ahead is likely to save a system call.
            let should_read_ahead = self.is_flowing && room < self.limit / 2;
            if !should_read_ahead {
                ready!(Pin::new(&mut self.socket).poll_read(context, buffer))?;
                let length = room - buffer.remaining();
                self.is_flowing = length >= LONG_READ;
                return Poll::Ready(Ok(()));
            }

            let mut ahead = Vec::with_capacity(self.limit);
            let length = ready!(pin!(self.socket.read_buf(&mut ahead)).poll(context))?;
            self.is_flowing = length >= LONG_READ;
            self.ahead = ahead;
        }
        self.pass_on(buffer);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for BufferedSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::net::{TcpListener, TcpStream};

    use super::*;
    use crate::net::DetachedSocket;

    /// Sends 32 KiB, and reads them by 4 KiB. Returns the most bytes that were read ahead.
    async fn most_read_ahead(limit: usize) -> usize {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut sender = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let sent: Vec<u8> = (0..=250).cycle().take(32 << 10).collect();
        sender.write_all(&sent).unwrap();
        drop(sender);

        let (accepted, _) = listener.accept().unwrap();
        accepted.set_nonblocking(true).unwrap();
        let mut socket = BufferedSocket::from(DetachedSocket::Tcp(accepted).attach().unwrap());
        socket.set_limit(limit);
        let mut received = Vec::new();
        let mut most = 0;
        let mut step = [0; 4096];
        while let length @ 1.. = socket.read(&mut step).await.unwrap() {
            received.extend_from_slice(&step[..length]);
            most = most.max(socket.ahead.len());
        }
        assert!(received == sent);
        assert_eq!(socket.ahead.capacity(), 0);
        most
    }

    #[tokio::test]
    async fn a_socket_reads_ahead_within_its_limit_and_keeps_no_buffer() {
        assert_eq!(most_read_ahead(0).await, 0);
        assert!((4097..=10_000).contains(&most_read_ahead(10_000).await));
        assert!(most_read_ahead(usize::MAX).await > 4096);
    }
}
