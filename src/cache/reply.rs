//! Makes the response for a client: from an entry, with the client's conditions and range, or from
//! one that is only passed on.

use std::io;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use actix_web::HttpResponse;
use actix_web::body::{self, BodyStream, BoxBody, SizedStream};
use actix_web::http::header::{self, HeaderMap, HeaderValue};
use actix_web::http::{Method, StatusCode};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use gossip_cdn_schema::range::Selection;
use gossip_cdn_server::request::Proxied;

use crate::compression::Content;
use crate::departures::until_departed;
use crate::entries::{Body, Entry, Slices};
use crate::fill::{Fill, Subscription};
use crate::reader::Reader;
use crate::request::Request;
use crate::rules::conditions::{self, slice_start, whole_range};
use crate::rules::{codings, storing};
use crate::status::{CacheError, Outcome, Status};
use crate::upstream::{Chunks, Response};

/// A response, and how the cache has obtained it.
pub(crate) type Answer = (HttpResponse, Status);

impl Request {
    /// Returns whether every byte of an entry's body is available: from the disk, from `fill` (its
    /// running download), or from the origin by range requests if the body is resumable.
    pub(crate) fn can_read(&self, entry: &Entry, fill: Option<&Arc<Fill>>) -> bool {
        let Body::Sliced(slices) = &entry.body else {
            return true;
        };
        if slices.is_resumable() {
            return true;
        }

        // No slice can be fetched again, so the disk must have all that the fill cannot supply.
        let needed_from_disk = match fill {
            Some(fill) => fill.first_in_memory().map(slice_start),
            None => slices.length,
        };
        // Without an end, the fill has failed, or the length of the body is unknown.
        needed_from_disk.is_some_and(|end| self.has_bytes_before(slices, end))
    }

    /// Returns whether the whole body of an entry is at this node, so that it needs no origin.
    pub(crate) fn has_whole_body(&self, entry: &Entry) -> bool {
        let Body::Sliced(slices) = &entry.body else {
            return true;
        };
        slices
            .length
            .is_some_and(|end| self.has_bytes_before(slices, end))
    }

    /// Returns whether the disk has the bytes of a body that lie before `end`.
    fn has_bytes_before(&self, slices: &Slices, end: u64) -> bool {
        let gap = self.cache().entries.first_gap(slices.id, &(0..end));
        gap.is_none()
    }

    /// Builds the response from an entry, applying the client's conditions and range.
    /// `subscription` supplies the body if that is still arriving.
    pub(crate) async fn reply(
        self: &Rc<Self>,
        entry: &Arc<Entry>,
        subscription: Option<Subscription>,
        mut status: Status,
    ) -> Result<Answer, CacheError> {
        let head = &entry.head;
        let mut headers = head.headers.clone();
        let age_in_seconds = head.age(self.now()) / 1000;
        headers.insert(header::AGE, age_in_seconds.into());
        if conditions::is_not_modified(head, &self.headers) {
            let no_body = BoxBody::new(body::None::new());
            return Ok((respond(StatusCode::NOT_MODIFIED, headers, no_body), status));
        }

        let length = entry.length();
        let mut code = head.status;
        let mut range = whole_range(length);
        if let Some(length) = length
            && self.method == Method::GET
        {
            match conditions::selection(head, length, &self.headers) {
                Selection::Whole | Selection::Parts(_) => {}
                Selection::Part(selected) => {
                    let text = format!("{}-{}/{length}", selected.start, selected.end - 1);
                    set_content_range(&mut headers, &text);
                    code = StatusCode::PARTIAL_CONTENT;
                    range = selected;
                }
                Selection::Unsatisfiable => return Ok((range_not_satisfiable(length), status)),
            }
        }

        // The number of bytes to send, if the length of the body is known.
        let size = length.is_some().then(|| range.end - range.start);
        let body = match &entry.body {
            _ if self.method == Method::HEAD => self.streamed(size, stream::empty().boxed_local()),
            Body::Inline(bytes, _) => BoxBody::new(bytes.slice(to_usize_range(&range))),
            Body::Sliced(slices) => {
                let mut reader = Reader {
                    request: Rc::clone(self),
                    entry: Arc::clone(entry),
                    slices: slices.clone(),
                    range,
                    subscription,
                    is_hit: status.outcome != Outcome::Miss,
                };
                let has_missing_slices = Box::pin(reader.prepare()).await?;
                if has_missing_slices && status == Status::HIT {
                    status = Status::PARTIAL;
                }
                self.streamed(size, reader.into_stream())
            }
        };

        // A `Content` extension allows the response to be compressed later.
        let mut response = respond(code, headers, body);
        if let Some(length) = length
            && codings::is_compressible(&head.headers, length)
        {
            let id = entry.body.id();
            response.extensions_mut().insert(Content { id, length });
        }
        Ok((response, status))
    }

    /// Forwards a response to the client without storing it, and records why it cannot be stored.
    pub(crate) fn pass_on(&self, response: Response) -> HttpResponse {
        let head = response.head;
        // A 206 or a 304 is judged as a 200, because it has the headers that keep the whole
        // response out of the cache.
        let judged_status = match head.status {
            StatusCode::PARTIAL_CONTENT | StatusCode::NOT_MODIFIED => StatusCode::OK,
            status => status,
        };
        if let Some(unstorable) = storing::why_unstorable(judged_status, &head, &self.headers) {
            self.reason.set(Some(unstorable.reason));
        }

        let body = if matches!(
            head.status,
            StatusCode::NOT_MODIFIED | StatusCode::NO_CONTENT
        ) {
            BoxBody::new(body::None::new())
        } else if self.method == Method::HEAD {
            self.streamed(response.length, stream::empty().boxed_local())
        } else {
            self.streamed(response.length, response.body)
        };
        respond(head.status, head.headers, body)
    }

    /// Turns a stream into the body of a response. An error in the stream closes the connection, so
    /// that the client does not mistake a truncated body for a whole one.
    pub(crate) fn streamed(&self, length: Option<u64>, chunks: Chunks) -> BoxBody {
        let chunks = until_departed(&self.departure, chunks).map_err(io::Error::from);
        match length {
            Some(length) => BoxBody::new(SizedStream::new(length, chunks)),
            None => BoxBody::new(BodyStream::new(chunks)),
        }
    }
}

/// Builds a response. An error status is marked as the origin's, so that the server does not
/// replace the body with its own error page.
pub(crate) fn respond(status: StatusCode, headers: HeaderMap, body: BoxBody) -> HttpResponse {
    let mut response = HttpResponse::with_body(status, body);
    *response.headers_mut() = headers;
    if status.as_u16() >= 400 {
        response.extensions_mut().insert(Proxied);
    }
    response
}

/// Builds the 416 for a body of `length` bytes. It has none of the entry's headers, which would let
/// another cache store it for the URL.
fn range_not_satisfiable(length: u64) -> HttpResponse {
    let mut headers = HeaderMap::new();
    set_content_range(&mut headers, &format!("*/{length}"));
    respond(StatusCode::RANGE_NOT_SATISFIABLE, headers, BoxBody::new(()))
}

fn set_content_range(headers: &mut HeaderMap, range: &str) {
    if let Ok(value) = HeaderValue::try_from(format!("bytes {range}")) {
        headers.insert(header::CONTENT_RANGE, value);
    }
}

/// Converts a range of an inline body, which is short enough to fit.
fn to_usize_range(range: &Range<u64>) -> Range<usize> {
    usize::try_from(range.start).unwrap_or_default()..usize::try_from(range.end).unwrap_or_default()
}
