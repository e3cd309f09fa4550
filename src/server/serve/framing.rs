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
    /// A request line of which so many bytes have passed.
    RequestLine(usize),
    /// A request line beyond [`MAX_REQUEST_LINE`]. No further byte is passed on.
    OverlongLine,
    /// The headers.
    Head(Line),
    /// Unknown, until the headers have been parsed.
    AfterHead,
    /// A body of which so many bytes are left.
    Body(u64),
    /// The size of a chunk. Has the value of the digits so far.
    ChunkSize(u64),
    /// The rest of the line with that size.
    ChunkExtension(u64),
    /// A chunk of which so many bytes are left, including its line break.
    Chunk(u64),
    /// The fields after the last chunk.
    Trailers(Line),
    /// Another protocol, such as WebSocket, which lasts as long as the connection.
    Upgraded,
}

/// Whether the current line of the headers or trailers has any text yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Line {
    Empty,
    Begun,
}

impl Position {
    /// The position after the headers of that request.
    pub(super) fn after_head_of(request: &mut Request) -> Self {
        if matches!(request.payload(), Payload::None) {
            return Self::BeforeHead;
        }
        if request.chunked().unwrap_or(false) {
            return Self::ChunkSize(0);
        }
        let length = request
            .headers()
            .get(CONTENT_LENGTH)
            .and_then(|length| length.to_str().ok()?.trim().parse().ok());
        match length {
            Some(length @ 1..) => Self::Body(length),
            Some(0) | None => Self::Upgraded,
        }
    }

    /// Moves over some of the first bytes, and returns their number and the next position. It stops
    /// at the end of the headers and at the end of the request. `None` if it cannot move.
    pub(super) fn step(self, bytes: &[u8]) -> Option<(usize, Self)> {
        let first = *bytes.first()?;
        Some(match self {
            Self::BeforeHead if matches!(first, b'\r' | b'\n') => (1, Self::BeforeHead),
            Self::BeforeHead => (1, Self::RequestLine(1)),
            Self::RequestLine(passed) => match line_length(bytes) {
                count if passed + count.unwrap_or(bytes.len()) > MAX_REQUEST_LINE => {
                    (0, Self::OverlongLine)
                }
                Some(count) => (count, Self::Head(Line::Empty)),
                None => (bytes.len(), Self::RequestLine(passed + bytes.len())),
            },
            Self::Head(line) => {
                let (count, next) = line.step(bytes);
                (count, next.map_or(Self::AfterHead, Self::Head))
            }
            Self::AfterHead | Self::OverlongLine => return None,
            Self::Body(left) => match take(left, bytes) {
                (count, 0) => (count, Self::BeforeHead),
                (count, left) => (count, Self::Body(left)),
            },
            Self::ChunkSize(size) => match char::from(first).to_digit(16) {
                Some(digit) => (
                    1,
                    Self::ChunkSize(size.saturating_mul(16).saturating_add(digit.into())),
                ),
                None => (0, Self::ChunkExtension(size)),
            },
            Self::ChunkExtension(size) => match line_length(bytes) {
                Some(count) if size == 0 => (count, Self::Trailers(Line::Empty)),
                Some(count) => (count, Self::Chunk(size.saturating_add(CHUNK_END))),
                None => (bytes.len(), self),
            },
            Self::Chunk(left) => match take(left, bytes) {
                (count, 0) => (count, Self::ChunkSize(0)),
                (count, left) => (count, Self::Chunk(left)),
            },
            Self::Trailers(line) => {
                let (count, next) = line.step(bytes);
                (count, next.map_or(Self::BeforeHead, Self::Trailers))
            }
            Self::Upgraded => (bytes.len(), self),
        })
    }
}

impl Line {
    /// Moves over some of the first bytes, and returns their number and the next state; `None`
    /// after an empty line.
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

/// The bytes up to and including the first line feed.
fn line_length(bytes: &[u8]) -> Option<usize> {
    bytes
        .iter()
        .position(|byte| *byte == b'\n')
        .map(|at| at + 1)
}

/// How many of the bytes belong to something of which `left` bytes are left, and how many are left
/// then.
fn take(left: u64, bytes: &[u8]) -> (usize, u64) {
    let count = bytes.len().min(usize::try_from(left).unwrap_or(usize::MAX));
    (count, left - count as u64)
}
