//! The size of a DNS message over UDP, and its framing over TCP (RFC 1035 section 4.2).

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// The largest query, and the largest response over UDP, in bytes. It needs no fragments on any
/// IPv6 path.
pub(crate) const MAX_DATAGRAM: u16 = 1232;

/// Reads a message that is preceded by its length. Returns `None` if the connection fails, or if
/// the message is longer than `max_length`.
pub(crate) async fn read_frame(stream: &mut TcpStream, max_length: u16) -> Option<Vec<u8>> {
    let length = stream.read_u16().await.ok()?;
    if length > max_length {
        return None;
    }
    let mut message = vec![0; usize::from(length)];
    stream.read_exact(&mut message).await.ok()?;
    Some(message)
}

/// Writes a message, preceded by its length. Returns `None` if the connection fails, or if the
/// message is too long.
pub(crate) async fn write_frame(stream: &mut TcpStream, message: &[u8]) -> Option<()> {
    let length = u16::try_from(message.len()).ok()?;
    let frame = [&length.to_be_bytes(), message].concat();
    stream.write_all(&frame).await.ok()
}
