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
use crate::entries::{Body, Entry};
use crate::fill::{Fill, Subscription};
use crate::lookup::Answer;
use crate::reader::Reader;
use crate::request::Request;
use crate::rules::codings;
use crate::rules::conditions::{self, SLICE};
use crate::rules::storing;
use crate::status::{CacheError, Outcome, Status};
use crate::upstream::{Chunks, Response};

impl Request {
    /// Whether the whole body of an entry can be had: from the disk, from that fill, or from the
    /// origin.
    pub(crate) fn can_read(&self, entry: &Entry, fill: Option<&Arc<Fill>>) -> bool {
        let Some(slices) = entry.slices().filter(|slices| slices.validator.is_none()) else {
            return true;
        };
        let on_disk = fill.map_or(slices.length, |fill| {
            fill.first_in_memory().map(|first| first - first % SLICE)
        });
        on_disk.is_some_and(|end| {
            self.cache()
                .entries
                .first_gap(slices.id, &(0..end))
                .is_none()
        })
    }

    /// Answers with an entry. `subscription` is for the fill that brings its body.
    pub(crate) async fn reply(
        self: &Rc<Self>,
        entry: &Arc<Entry>,
        subscription: Option<Subscription>,
        mut status: Status,
    ) -> Result<Answer, CacheError> {
        let head = &entry.head;
        let length = entry.length();
        let mut headers = entry.head.headers.clone();
        headers.insert(header::AGE, (head.age(self.now()) / 1000).into());
        if conditions::is_not_modified(head, &self.headers) {
            return Ok((
                respond(
                    StatusCode::NOT_MODIFIED,
                    headers,
                    BoxBody::new(body::None::new()),
                ),
                status,
            ));
        }
        let selection = length
            .filter(|_| self.method == Method::GET)
            .map(|length| (conditions::selection(head, length, &self.headers), length));
        let (code, range) = match selection {
            None | Some((Selection::Whole | Selection::Parts(_), _)) => {
                (head.status, 0..length.unwrap_or(u64::MAX))
            }
            Some((Selection::Part(range), length)) => {
                set_content_range(
                    &mut headers,
                    &format!("{}-{}/{length}", range.start, range.end - 1),
                );
                (StatusCode::PARTIAL_CONTENT, range)
            }
            Some((Selection::Unsatisfiable, length)) => {
                // The entry's headers would let another cache store this response for the URL.
                headers.clear();
                set_content_range(&mut headers, &format!("*/{length}"));
                return Ok((
                    respond(StatusCode::RANGE_NOT_SATISFIABLE, headers, BoxBody::new(())),
                    status,
                ));
            }
        };
        let size = length.map(|_| range.end - range.start);
        let body = match &entry.body {
            _ if self.method == Method::HEAD => self.streamed(size, stream::empty().boxed_local()),
            Body::Inline(bytes, _) => BoxBody::new(bytes.slice(in_memory(&range))),
            Body::Sliced(slices) => {
                let is_hit = status.0 != Outcome::Miss;
                let mut reader = Reader {
                    request: Rc::clone(self),
                    entry: Arc::clone(entry),
                    slices: slices.clone(),
                    range,
                    subscription,
                    is_hit,
                };
                if Box::pin(reader.prepare()).await? && status == Status::HIT {
                    status = Status::PARTIAL;
                }
                self.streamed(size, reader.into_stream())
            }
        };
        let mut response = respond(code, headers, body);
        if let Some(length) =
            length.filter(|length| codings::is_compressible(&head.headers, *length))
        {
            response
                .extensions_mut()
                .insert(Content(entry.body.id(), length));
        }
        Ok((response, status))
    }

    /// Answers with a response that is not stored.
    pub(crate) fn pass_on(
        &self,
        Response {
            head, length, body, ..
        }: Response,
    ) -> HttpResponse {
        // A 206 or a 304 has the headers that have kept the whole response out of the cache.
        let is_derived = matches!(
            head.status,
            StatusCode::PARTIAL_CONTENT | StatusCode::NOT_MODIFIED
        );
        let status = if is_derived {
            StatusCode::OK
        } else {
            head.status
        };
        if let Some((reason, _)) = storing::obstacle_with_status(status, &head, &self.headers) {
            self.reason.set(Some(reason));
        }
        let body = match (head.status, &self.method) {
            (StatusCode::NOT_MODIFIED | StatusCode::NO_CONTENT, _) => {
                BoxBody::new(body::None::new())
            }
            (_, &Method::HEAD) => self.streamed(length, stream::empty().boxed_local()),
            _ => self.streamed(length, body),
        };
        respond(head.status, head.headers, body)
    }

    /// An error in `chunks` closes the connection, so that the client does not take a part for the
    /// whole.
    pub(crate) fn streamed(&self, length: Option<u64>, chunks: Chunks) -> BoxBody {
        let chunks = until_departed(&self.departure, chunks).map_err(io::Error::from);
        match length {
            Some(length) => BoxBody::new(SizedStream::new(length, chunks)),
            None => BoxBody::new(BodyStream::new(chunks)),
        }
    }
}

pub(crate) fn respond(status: StatusCode, headers: HeaderMap, body: BoxBody) -> HttpResponse {
    let mut response = HttpResponse::with_body(status, body);
    *response.headers_mut() = headers;
    if status.as_u16() >= 400 {
        response.extensions_mut().insert(Proxied);
    }
    response
}

fn set_content_range(headers: &mut HeaderMap, range: &str) {
    HeaderValue::try_from(format!("bytes {range}"))
        .map(|value| headers.insert(header::CONTENT_RANGE, value))
        .ok();
}

/// A range of an inline body, which is short.
fn in_memory(range: &Range<u64>) -> Range<usize> {
    usize::try_from(range.start).unwrap_or_default()..usize::try_from(range.end).unwrap_or_default()
}
