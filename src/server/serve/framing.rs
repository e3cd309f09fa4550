//! Follows the bytes of an HTTP/1 connection, to find where each request ends (RFC 9112).
//!
//! This is not a second parser, and it validates nothing. It finds the empty line after the
//! headers, and takes the length of the body from the request that actix-web has parsed. So it
//! decides only *when* actix-web gets a byte, never what the byte means. actix-web closes the
//! connection after a malformed request.

use actix_http::header::CONTENT_LENGTH;
use actix_http::{HttpMessage as _, Payload, Request};

use super::long_targets::MAX_REQUEST_LINE;

/// The bytes of the line break after the data of a chunk.
const CHUNK_END: u64 = 2;

/// What the next byte from a client belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Position {
    /// The next request, or the empty lines that may come before it.
    BeforeHead,
    /// A request line of which this many bytes have passed.
    RequestLine(usize),
    /// A request line beyond [`MAX_REQUEST_LINE`]. No further byte is passed on.
    OverlongLine,
    /// The headers.
    Head(Line),
    /// Unknown, until the headers have been parsed.
    AfterHead,
    /// A body of which this many bytes are left.
    Body(u64),
    /// The size of a chunk. Has the value of the digits so far.
    ChunkSize(u64),
    /// The rest of the line with that size.
    ChunkExtension(u64),
    /// A chunk of which this many bytes are left, including its line break.
    Chunk(u64),
    /// The fields after the last chunk.
    Trailers(Line),
    /// Another protocol, such as WebSocket, which lasts as long as the connection.
    Upgraded,
    /// Another protocol that actix-web does not know. No further byte is passed on.
    Diverted,
}

/// Whether the current line of the headers or trailers has any text yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Line {
    Empty,
    Begun,
}

impl Position {
    /// Returns the position after the headers of `request`, which depends on how its body is
    /// delimited.
    pub(super) fn after_head_of(request: &mut Request) -> Self {
        if matches!(request.payload(), Payload::None) {
            return Self::BeforeHead;
        }
        if request.chunked().unwrap_or(false) {
            return Self::ChunkSize(0);
        }
        let header = request.headers().get(CONTENT_LENGTH);
        match header.and_then(|length| length.to_str().ok()?.trim().parse().ok()) {
            Some(length @ 1..) => Self::Body(length),
            // Only an upgraded connection has a payload that has neither chunks nor a length.
            Some(0) | None => Self::Upgraded,
        }
    }

    /// Returns whether the next byte belongs to the body of a request.
    pub(super) fn is_in_body(self) -> bool {
        match self {
            Self::Body(_)
            | Self::ChunkSize(_)
            | Self::ChunkExtension(_)
            | Self::Chunk(_)
            | Self::Trailers(_) => true,
            Self::BeforeHead
            | Self::RequestLine(_)
            | Self::OverlongLine
            | Self::Head(_)
            | Self::AfterHead
            | Self::Upgraded
            | Self::Diverted => false,
        }
    }

    /// Consumes leading `bytes` of an HTTP/1 stream, but never past the end of the headers or of
    /// the request. Returns how many bytes it has consumed, and the position after them.
    ///
    /// Returns `None` if it cannot advance: there are no bytes, the headers have to be parsed
    /// first, the request line is too long, or the bytes are diverted.
    pub(super) fn step(self, bytes: &[u8]) -> Option<(usize, Self)> {
        let first = *bytes.first()?;
        Some(match self {
            // Empty lines may precede a request.
            Self::BeforeHead if matches!(first, b'\r' | b'\n') => (1, Self::BeforeHead),
            Self::BeforeHead => (1, Self::RequestLine(1)),
            Self::RequestLine(length) => Self::step_in_request_line(length, bytes),
            Self::Head(line) => match line.step(bytes) {
                (count, Some(line)) => (count, Self::Head(line)),
                (count, None) => (count, Self::AfterHead),
            },
            Self::AfterHead | Self::OverlongLine | Self::Diverted => return None,
            Self::Body(left) => match consume(left, bytes) {
                (count, 0) => (count, Self::BeforeHead),
                (count, left) => (count, Self::Body(left)),
            },
            // A chunk has its size in hexadecimal, the rest of that line, its data and a line
            // break. The last chunk has the size 0, and is followed by the trailers.
            Self::ChunkSize(size) => match char::from(first).to_digit(16) {
                Some(digit) => {
                    let size = size.saturating_mul(16).saturating_add(digit.into());
                    (1, Self::ChunkSize(size))
                }
                None => (0, Self::ChunkExtension(size)),
            },
            Self::ChunkExtension(size) => match line_length(bytes) {
                Some(count) if size == 0 => (count, Self::Trailers(Line::Empty)),
                Some(count) => (count, Self::Chunk(size.saturating_add(CHUNK_END))),
                None => (bytes.len(), self),
            },
            Self::Chunk(left) => match consume(left, bytes) {
                (count, 0) => (count, Self::ChunkSize(0)),
                (count, left) => (count, Self::Chunk(left)),
            },
            Self::Trailers(line) => match line.step(bytes) {
                (count, Some(line)) => (count, Self::Trailers(line)),
                (count, None) => (count, Self::BeforeHead),
            },
            Self::Upgraded => (bytes.len(), self),
        })
    }

    /// Advances within a request line of which `length` bytes have already been consumed. Returns
    /// how many of `bytes` it consumes, and the next position. Consumes nothing if the line would
    /// exceed `MAX_REQUEST_LINE`.
    fn step_in_request_line(length: usize, bytes: &[u8]) -> (usize, Self) {
        let (count, next) = match line_length(bytes) {
            Some(count) => (count, Self::Head(Line::Empty)),
            None => (bytes.len(), Self::RequestLine(length + bytes.len())),
        };
        if length + count > MAX_REQUEST_LINE {
            return (0, Self::OverlongLine);
        }
        (count, next)
    }
}

impl Line {
    /// Consumes leading `bytes` of a header or trailer line, at most to the end of the line.
    /// Returns how many bytes it has consumed, and the next state. That is `None` after an empty
    /// line, which ends the headers or trailers.
    fn step(self, bytes: &[u8]) -> (usize, Option<Self>) {
        match (self, bytes.first()) {
            (Self::Empty, Some(b'\n')) => (1, None),
            (Self::Empty, Some(b'\r')) => (1, Some(Self::Empty)),
            _ => match line_length(bytes) {
                Some(count) => (count, Some(Self::Empty)),
                None => (bytes.len(), Some(Self::Begun)),
            },
        }
    }
}

/// Returns the number of bytes up to and including the first line feed, or `None` if there is none.
fn line_length(bytes: &[u8]) -> Option<usize> {
    bytes
        .iter()
        .position(|byte| *byte == b'\n')
        .map(|at| at + 1)
}

/// Consumes as many of the `bytes` as belong to a body or a chunk of which `left` bytes are left.
/// Returns their number, and how many are left after them.
fn consume(left: u64, bytes: &[u8]) -> (usize, u64) {
    let count = bytes.len().min(usize::try_from(left).unwrap_or(usize::MAX));
    (count, left - count as u64)
}
