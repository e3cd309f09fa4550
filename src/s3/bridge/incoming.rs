//! Converts a request of actix-web into one of `s3s`, and limits how much of its body `s3s` holds.

use std::io;

use actix_web::http::header::{self, HeaderValue};
use futures_util::{StreamExt as _, future, stream};
use gossip_cdn_protocol::model::object::HEADERS;
use s3s::dto::StreamingBlob;
use send_wrapper::SendWrapper;

use super::frames::Reframer;
use super::hooks::Hooks;
use crate::checksums::NO_MEMORY;
use crate::errors::{ApiError, api_error};
use crate::request::Request;

/// Most bytes that `s3s` may hold until it has checked their signature. Clients sign frames of 64
/// KiB to 1 MiB.
const MAX_BUFFERED: usize = 16 << 20;
/// A request may hold this many bytes without reserving memory for them. The limit on uploads
/// bounds their sum.
const UNRESERVED: usize = 2 << 20;

/// Converts the actix-web request in `hooks` into one for `s3s`.
pub(super) fn convert(hooks: &Hooks) -> Result<s3s::HttpRequest, ApiError> {
    let request = hooks.request();
    let mut uri = request.http.path().to_owned();
    if let Some(query) = request.http.uri().query() {
        uri.extend(["?", query]);
    }
    let mut builder = http1::Request::builder()
        .method(request.http.method().as_str())
        .uri(uri);

    let headers = request.http.headers();
    for name in headers.keys() {
        // `s3s` would take an access key that is sent as `ID:SECRET` for a malformed signature.
        if name == header::AUTHORIZATION && hooks.has_plain_key() {
            continue;
        }
        let values = headers.get_all(name).map(HeaderValue::as_bytes);
        if HEADERS.contains(&name.as_str()) {
            // `s3s` refuses these headers if they are repeated. A signature covers them joined by
            // commas, too.
            builder = builder.header(name.as_str(), values.collect::<Vec<_>>().join(&b','));
        } else {
            for value in values {
                builder = builder.header(name.as_str(), value);
            }
        }
    }

    // `s3s` answers 411 to a stream of unknown length, so a request without a body needs an empty
    // one.
    let has_body =
        request.header("content-length").is_some() || request.header("transfer-encoding").is_some();
    let body = if has_body {
        body_stream(hooks).into()
    } else {
        s3s::Body::empty()
    };
    builder
        .body(body)
        .map_err(|error| api_error!(InvalidRequest, "The request cannot be read: {error}."))
}

/// Returns the request body as a stream for `s3s`, which buffers each signed `aws-chunked` frame
/// whole. To bound that memory, the stream fails if `s3s` buffers too much.
fn body_stream(hooks: &Hooks) -> StreamingBlob {
    let request = hooks.request();
    let has_unsigned_frames = request.header("authorization").is_some()
        && request.header("x-amz-content-sha256") == Some("STREAMING-UNSIGNED-PAYLOAD-TRAILER");
    let mut reframer = Reframer::new(has_unsigned_frames);

    // The access check may read an XML body itself, and those bytes must then come first. It has
    // not run yet, so they are looked up lazily, when `s3s` first polls the stream.
    let hooks_for_xml = hooks.clone();
    let received = stream::once(future::lazy(move |_| hooks_for_xml.received_xml()))
        .filter_map(|xml| future::ready(xml.map(Ok)));

    let hooks = hooks.clone();
    let chunks = request.body.clone().map(move |chunk| {
        let chunk = chunk.map_err(io::Error::other)?;
        count_buffered(hooks.request(), chunk.len())?;
        io::Result::Ok(reframer.reframe(chunk))
    });
    StreamingBlob::wrap(SendWrapper::new(received.chain(chunks)))
}

/// Adds `bytes` to the amount of the body that `s3s` has buffered, and reserves memory once that
/// exceeds `UNRESERVED`. Fails above `MAX_BUFFERED`, or if the client's share of memory is used up.
fn count_buffered(request: &Request, bytes: usize) -> io::Result<()> {
    let buffered = request.body_memory.buffered.get() + bytes;
    request.body_memory.buffered.set(buffered);

    if buffered > MAX_BUFFERED {
        return Err(io::Error::other(format!(
            "a signed chunk is larger than {MAX_BUFFERED} bytes"
        )));
    }
    if buffered > UNRESERVED && request.reserve_memory(MAX_BUFFERED).is_err() {
        return Err(io::Error::other(NO_MEMORY));
    }
    Ok(())
}
