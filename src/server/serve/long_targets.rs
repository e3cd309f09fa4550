//! Answers 414 to a request whose target is too long, before any route sees it.
//!
//! actix-web cannot parse a target beyond 64 KiB, and would answer 400 or 431. So in HTTP/1 it
//! never gets the end of a very long request line, and the connection sends the [`Refusal`] itself.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use actix_http::body::BoxBody;
use actix_http::header::{CACHE_CONTROL, HeaderValue};
use actix_http::{ConnectionType, Response, StatusCode, Uri};
use gossip_cdn_platform::stream::Stream;
use tokio::io::{AsyncRead as _, AsyncWrite as _, ReadBuf};

use crate::problem::{MEDIA_TYPE, Problem};

/// The most bytes of a path with its query. An S3 listing with an escaped prefix and two markers
/// needs about 10 KiB.
const MAX_TARGET: usize = 16 << 10;
/// The most bytes of a request line. It also has the method, the version and perhaps a host name.
pub(super) const MAX_REQUEST_LINE: usize = MAX_TARGET + 1024;

/// Returns the problem for a target that is too long.
fn problem() -> Problem {
    let why = format!(
        "The path and the query can have at most {MAX_TARGET} bytes together. Send long data in \
         the body."
    );
    Problem::new(StatusCode::URI_TOO_LONG, "target-too-long", why)
}

/// Returns whether a request with this target has to be refused with [`response`].
pub(super) fn is_too_long(target: &Uri) -> bool {
    target
        .path_and_query()
        .is_some_and(|path| path.as_str().len() > MAX_TARGET)
}

/// Returns the 414 for a request that actix-web has parsed. It closes the connection.
pub(super) fn response() -> Response<BoxBody> {
    let mut response = Response::from(problem().answer(None));
    response
        .headers_mut()
        .insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
        .head_mut()
        .set_connection_type(ConnectionType::Close);
    response
}

/// The 414 for a request line beyond [`MAX_REQUEST_LINE`]. It is the last response of its
/// connection.
pub(super) struct Refusal {
    unsent: Vec<u8>,
    is_shut_down: bool,
}

impl Refusal {
    /// Encodes the response, which is written to the socket without actix-web.
    pub(super) fn new() -> Self {
        let body = problem().json(None);
        let head = format!(
            "HTTP/1.1 414 URI Too Long\r\nContent-Type: {MEDIA_TYPE}\r\nContent-Length: \
             {}\r\nCache-Control: no-store\r\nConnection: close\r\n\r\n",
            body.len()
        );
        Self {
            unsent: [head.into_bytes(), body].concat(),
            is_shut_down: false,
        }
    }

    /// Sends the response, and then discards what the client sends until it closes its side.
    /// Closing a socket with unread bytes would reset the connection, and the client could lose the
    /// response. The time limit for the headers of a request still applies.
    pub(super) fn poll_send(
        &mut self,
        stream: &mut Stream,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            let written = ready!(Pin::new(&mut *stream).poll_write(context, &self.unsent))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.unsent.drain(..written);
        }

        if !self.is_shut_down {
            ready!(Pin::new(&mut *stream).poll_shutdown(context))?;
            self.is_shut_down = true;
        }

        let mut bytes = [0; 4096];
        loop {
            let mut discarded = ReadBuf::new(&mut bytes);
            ready!(Pin::new(&mut *stream).poll_read(context, &mut discarded))?;
            if discarded.filled().is_empty() {
                return Poll::Ready(Ok(()));
            }
        }
    }
}
