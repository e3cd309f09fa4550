//! Downloads: the winner's payload, or another live version's.
//!
//! 1. Preconditions are checked in the order of RFC 9110 section 13.2.2, before any byte of the payload is read.
//! 2. `HEAD` equals `GET` without the body, and reads no payload. Only `GET` knows ranges.
//! 3. A client gets the right bytes or none: 503 before the first byte, a closed connection after it.
//! 4. A single range is answered with 206, several with 206 and [`Framing`].
//! 5. The server does not wait for a reader that takes nothing: the socket times out ([`super::on_connect`]).
//! 6. A payload that is not here is fetched into the cache. If it is too large for that, or its first byte is late, its
//!    bytes are passed on from a keeper ([`open`]).

use std::ops::Range;
use std::time::{Duration, SystemTime};

use actix_web::body::{BoxBody, MessageBody as _, SizedStream};
use actix_web::guard::GuardContext;
use actix_web::http::header::{self, HeaderMap, HeaderValue};
use actix_web::http::{Method, StatusCode};
use actix_web::web::{Bytes, Data, Path, Query, ReqData};
use actix_web::{HttpRequest, HttpResponse, HttpResponseBuilder, get, options, route};
use futures_util::StreamExt as _;
use futures_util::stream;
use gossip_cdn_protocol::store::Store as _;
use gossip_cdn_protocol::{BlobId, Payload, VersionId};
use gossip_cdn_server::page::Text;
use gossip_cdn_server::problem::Problem;
use gossip_cdn_store::PayloadReader;
use serde::Deserialize;
use tokio::time::Instant;

use super::byteranges::Framing;
use super::conditional::{self, ReadOutcome};
use super::digests;
use super::errors::Fault;
use super::heads::{self, EXPOSED, Subject, media_type, timing};
use super::media::BYTES;
use super::range::{Selection, select};
use super::{Context, accept};
use crate::blobs::{self, Opened};
use gossip_cdn_runtime::peers::{self, Peers, Relay};
use gossip_cdn_schema::links::{is_payload, link};
use gossip_cdn_server::content_policy::Stage;

/// How long a reader waits for the cache before its bytes are passed on from a keeper. The fetch may wait behind
/// others, or be far from the range. A guess: a round trip between continents.
const CACHE_PATIENCE: Duration = Duration::from_millis(250);
/// The bytes were here.
const HIT: &str = "gossip-cdn; hit";
/// They were fetched, and are kept.
const MISS: &str = "gossip-cdn; fwd=uri-miss; stored";
/// They were fetched, but there is no room to keep them.
const PASSED_ON: &str = "gossip-cdn; fwd=uri-miss";

/// The query of a download.
#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct DownloadQuery {
    /// Get this live version instead of the winner.
    pub(super) version: Option<String>,
    /// Save the payload, whatever its type.
    download: Option<String>,
}

/// Downloads the payload of a blob.
#[utoipa::path(tag = "blobs", params(("id" = String, Path, description = "The blob's GUID"), DownloadQuery),
    responses((status = 200, description = "The payload", body = Vec<u8>, content_type = "*/*"),
        (status = 206, description = "The requested range, or several as multipart/byteranges", body = Vec<u8>, content_type = "*/*"),
        (status = 304, description = "The client has the payload already"),
        (status = 404, description = "Unknown", content_type = "application/problem+json"),
        (status = 410, description = "Deleted", content_type = "application/problem+json"),
        (status = 412, description = "A precondition does not hold", content_type = "application/problem+json"),
        (status = 416, description = "The payload has no byte of the range", content_type = "application/problem+json"),
        (status = 503, description = "The payload is not here, and no holder answers", content_type = "application/problem+json")))]
#[route("/blobs/{id}", method = "GET", method = "HEAD")]
pub(super) async fn download(
    request: HttpRequest,
    blob: ReqData<BlobId>,
    query: Query<DownloadQuery>,
    context: Data<Context>,
) -> Result<HttpResponse, Problem> {
    serve(&request, &context, *blob, None, &query, Stage::Blob).await.map_err(shared)
}

/// Downloads the payload of a blob by the link that ends in its file's name.
#[utoipa::path(tag = "blobs", params(("id" = String, Path, description = "The blob's GUID"), ("name" = String, Path, description = "The file's name"), DownloadQuery),
    responses((status = 200, description = "The payload", body = Vec<u8>, content_type = "*/*"),
        (status = 404, description = "The blob is unknown or has another name", content_type = "application/problem+json")))]
#[route("/blobs/{id}/{name}", method = "GET", method = "HEAD", guard = "names_a_file")]
pub(super) async fn download_named(
    request: HttpRequest,
    blob: ReqData<BlobId>,
    path: Path<(String, String)>,
    query: Query<DownloadQuery>,
    context: Data<Context>,
) -> Result<HttpResponse, Problem> {
    serve(&request, &context, *blob, Some(&path.1), &query, Stage::Blob).await.map_err(shared)
}

/// Keeps `/blobs/{id}/versions` and the like for their own routes.
fn names_a_file(request: &GuardContext<'_>) -> bool {
    is_payload(request.head().uri.path())
}

/// Lists the one file in the folder of a link that ends in a name.
///
/// Programs that look for more files next to one, such as GDAL, look here first.
#[utoipa::path(tag = "blobs", params(("id" = String, Path, description = "The blob's GUID")),
    responses((status = 200, description = "A page with a link to the file", body = String, content_type = "text/html"),
        (status = 404, description = "Unknown, or its link does not end in a name", content_type = "application/problem+json")))]
#[get("/blobs/{id}/")]
pub(super) async fn index(blob: ReqData<BlobId>, context: Data<Context>) -> Result<HttpResponse, Problem> {
    let blob = blob.into_inner();
    let record = context.blobs.record(blob).await.map_err(Fault::from)?;
    let name = record.as_ref().and_then(|record| record.winner()?.content.payload()?.file_name.as_deref());
    let name = name.ok_or(Fault::Unknown)?;
    let (link, folder) = (link("", blob, Some(name)), format!("/blobs/{blob}/"));
    let end = link.strip_prefix(&folder).ok_or(Fault::Unknown)?;
    let page = format!(
        "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><title>Index of {folder}</title></head><body>\n\
         <h1>Index of {folder}</h1>\n<a href=\"{end}\">{}</a>\n</body></html>\n",
        Text(name)
    );
    Ok(HttpResponse::Ok()
        .content_type("text/html; charset=utf-8")
        .insert_header((header::CONTENT_SECURITY_POLICY, "default-src 'none'"))
        .insert_header((header::CACHE_CONTROL, "no-cache"))
        .body(page))
}

/// Lets scripts of other origins read the error.
pub(super) fn shared(fault: Fault) -> Problem {
    Problem::from(fault).header("Access-Control-Allow-Origin", "*").header("Access-Control-Expose-Headers", EXPOSED)
}

/// Lets scripts of other origins send conditional requests and ranges.
#[utoipa::path(tag = "blobs", params(("id" = String, Path, description = "The blob's GUID")),
    responses((status = 204, description = "The requests that pages of other origins may send")))]
#[options("/blobs/{id}")]
pub(super) async fn preflight() -> HttpResponse {
    allowed()
}

/// The same for the link that ends in the file's name.
#[utoipa::path(tag = "blobs", params(("id" = String, Path, description = "The blob's GUID"), ("name" = String, Path, description = "The file's name")),
    responses((status = 204, description = "The requests that pages of other origins may send")))]
#[options("/blobs/{id}/{name}")]
pub(super) async fn preflight_named() -> HttpResponse {
    allowed()
}

/// The answer to a preflight.
pub(super) fn allowed() -> HttpResponse {
    HttpResponse::NoContent()
        .insert_header((header::ALLOW, "GET, HEAD, PUT, DELETE, OPTIONS"))
        .insert_header((header::ACCESS_CONTROL_ALLOW_ORIGIN, "*"))
        .insert_header((header::ACCESS_CONTROL_ALLOW_METHODS, "GET, HEAD"))
        .insert_header((
            header::ACCESS_CONTROL_ALLOW_HEADERS,
            "If-Match, If-Modified-Since, If-None-Match, If-Range, If-Unmodified-Since, Range",
        ))
        .insert_header((header::ACCESS_CONTROL_MAX_AGE, "86400"))
        .finish()
}

/// Answers with the payload of a blob, if it has that file name.
pub(super) async fn serve(
    request: &HttpRequest,
    context: &Context,
    blob: BlobId,
    name: Option<&str>,
    query: &DownloadQuery,
    stage: Stage,
) -> Result<HttpResponse, Fault> {
    let started = Instant::now();
    let wanted = query.version.as_deref().map(str::parse::<VersionId>).transpose()?;
    let (record, moment) = match context.store.moment(blob)? {
        Some(found) => found,
        None if context.blobs.record(blob).await?.is_some() => context.store.moment(blob)?.ok_or(Fault::Unknown)?,
        None => return Err(Fault::Unknown),
    };
    let version = match wanted {
        Some(wanted) => record.version(wanted).ok_or(Fault::NoSuchVersion)?,
        None => record.winner().ok_or(Fault::Unknown)?,
    };
    let payload = version.content.payload().ok_or(Fault::Deleted(version.id()))?;
    if name.is_some_and(|name| payload.file_name.as_deref() != Some(name)) {
        return Err(Fault::OtherName);
    }
    let save = query.download.as_deref().is_some_and(is_set);
    let in_browser = accept::form(request.headers()) == accept::Form::Html;
    let conflict = record.versions().len() > 1;
    let now = (context.wall)();
    let modified = conditional::last_modified(version.stamp, now);
    let subject = Subject { blob, version: version.id(), modified, payload, pinned: wanted.is_some(), save, in_browser, conflict, stage };

    match conditional::of_read(request.headers(), payload.hash, version.stamp, now) {
        ReadOutcome::Failed => return Err(Fault::Condition(Some(payload.hash))),
        ReadOutcome::NotModified => {
            let mut answer = HttpResponse::NotModified();
            heads::validate(&mut answer, subject);
            return Ok(answer.finish());
        }
        ReadOutcome::Proceed => {}
    }
    if request.method() == Method::HEAD {
        return head(request, context, subject, started);
    }
    let parts = parts_of(request.headers(), payload, conditional::strong_date(&record, now))?;
    let looked_up = started.elapsed();
    // This ends the snapshot of the store, because the following steps may take long.
    let here = moment.payload(payload.hash)?;
    let from = parts.first().map_or(0, |part| part.start);
    let opened = open(request, context, (blob, version.id()), payload, here, from).await?;

    let mut answer = HttpResponse::build(if parts.is_empty() { StatusCode::OK } else { StatusCode::PARTIAL_CONTENT });
    heads::describe(&mut answer, subject, cache_status(&opened));
    answer_digest(&mut answer, request, payload);
    answer.insert_header(timing(looked_up, started.elapsed()));
    let sent = if parts.is_empty() { payload.size } else { parts.iter().map(|part| part.end - part.start).sum() };
    context.blobs.counts.downloaded_bytes.inc_by(sent);
    Ok(match &parts[..] {
        [] => answer.body(body(&opened, 0..payload.size)),
        [part] => {
            let value = format!("bytes {}-{}/{}", part.start, part.end - 1, payload.size);
            answer.insert_header((header::CONTENT_RANGE, value)).body(body(&opened, part.clone()))
        }
        _ => {
            let framing = Framing::new(payload, media_type(payload).to_str().unwrap_or(BYTES), parts);
            answer.insert_header((header::CONTENT_TYPE, framing.media_type()));
            answer.body(SizedStream::new(framing.length(), Box::pin(framing.body(move |part| opened.stream(part).boxed_local()))))
        }
    })
}

/// Answers 404 with the payload of a blob, whatever ranges and conditions say; `None` if the blob has no payload.
pub(super) async fn as_not_found(
    request: &HttpRequest,
    context: &Context,
    blob: BlobId,
    stage: Stage,
) -> Result<Option<HttpResponse>, Fault> {
    let Some((version, ref payload, opened)) = open_winner(request, context, blob).await? else { return Ok(None) };
    let modified = conditional::last_modified(version.stamp, (context.wall)());
    let subject = Subject { blob, version, modified, payload, pinned: false, save: false, in_browser: false, conflict: false, stage };
    let mut answer = HttpResponse::NotFound();
    heads::describe(&mut answer, subject, cache_status(&opened));
    let sent = if request.method() == Method::HEAD { 0 } else { payload.size };
    let mut answer = answer.body(SizedStream::new(payload.size, Box::pin(opened.stream(0..sent))));
    // A client would take these for facts about the key that it asked for.
    for name in ["accept-ranges", "blob", "etag", "expires", "last-modified", "version"] {
        answer.headers_mut().remove(name);
    }
    Ok(Some(answer))
}

/// Opens the winner of a blob; `None` if the blob is unknown here or deleted.
pub(super) async fn open_winner(
    request: &HttpRequest,
    context: &Context,
    blob: BlobId,
) -> Result<Option<(VersionId, Payload, Opened)>, Fault> {
    let Some((record, moment)) = context.store.moment(blob)? else { return Ok(None) };
    let Some((version, payload)) = record.winner().and_then(|winner| Some((winner.id(), winner.content.payload()?))) else {
        return Ok(None);
    };
    let opened = open(request, context, (blob, version), payload, moment.payload(payload.hash)?, 0).await?;
    Ok(Some((version, payload.clone(), opened)))
}

/// Adds the older digest field, for clients that do not know `Repr-Digest`.
fn answer_digest(answer: &mut HttpResponseBuilder, request: &HttpRequest, payload: &Payload) {
    if request.headers().contains_key("Want-Digest") {
        answer.insert_header(("Digest", digests::older(&payload.sha256)));
    }
}

/// `?download`, `?download=1`; not `?download=false`.
pub(super) fn is_set(value: &str) -> bool {
    !matches!(value, "0" | "false" | "no")
}

/// Opens the payload of a version, of which the store has `here`. Reads it at its holders if this node has no room,
/// or its object store fails.
pub(crate) async fn open(
    request: &HttpRequest,
    context: &Context,
    (blob, version): (BlobId, VersionId),
    payload: &Payload,
    here: Option<PayloadReader>,
    from: u64,
) -> Result<Opened, Fault> {
    let pass_on = async |holders| {
        let peers = request.app_data::<Data<Peers>>().ok_or(Fault::NoRoom)?.get_ref().clone();
        let head = peers::head(&context.store, &context.settings.cluster);
        let relay = Relay { peers, head, holders, preferred: Default::default(), hash: payload.hash, size: payload.size };
        Ok(context.blobs.pass_on(relay, from).await?)
    };
    if here.is_none()
        && let Some(holders) = context.driver.likely_holders(payload.hash, payload.size, version.origin).await?
    {
        if context.store.may_cache(payload.size)
            && let Ok(Ok(opened)) = tokio::time::timeout(CACHE_PATIENCE, context.blobs.open(blob, payload, None, from)).await
        {
            return Ok(opened);
        }
        if let Ok(opened) = pass_on(holders).await {
            return Ok(opened);
        }
    }
    match context.blobs.open(blob, payload, here, from).await {
        Err(blobs::BlobFault::NoRoom) => {}
        Err(blobs::BlobFault::VaultAway) => {
            let (mut holders, me) = (context.driver.holders(blob).await?.ok_or(Fault::VaultAway)?.holders, context.store.identity().id);
            holders.retain(|holder| holder.id != me);
            return pass_on(holders).await.or(Err(Fault::VaultAway));
        }
        opened => return Ok(opened?),
    }
    pass_on(context.driver.holders(blob).await?.filter(|found| found.version == version).ok_or(Fault::NoRoom)?.holders).await
}

/// The requested parts; none if the client gets the whole. `dated` is the payload's strong date.
fn parts_of(headers: &HeaderMap, payload: &Payload, dated: Option<SystemTime>) -> Result<Vec<Range<u64>>, Fault> {
    let Some(value) = headers.get(header::RANGE).and_then(|value| value.to_str().ok()) else { return Ok(Vec::new()) };
    if !conditional::if_range_holds(headers, payload.hash, dated) {
        return Ok(Vec::new());
    }
    match select(value, payload.size) {
        Selection::Whole => Ok(Vec::new()),
        Selection::Part(part) => Ok(vec![part]),
        // The client would apply the coding to the frame around the parts.
        Selection::Parts(_) if payload.object.as_ref().is_some_and(|object| object.headers.contains_key("content-encoding")) => {
            Ok(Vec::new())
        }
        Selection::Parts(parts) => Ok(parts),
        Selection::Unsatisfiable => Err(Fault::Range(payload.size)),
    }
}

/// How the request was handled (RFC 9211). If the bytes are passed on while they arrive, also names the peer that sends
/// them.
fn cache_status(opened: &Opened) -> HeaderValue {
    if opened.is_hit {
        return HeaderValue::from_static(HIT);
    }
    if !opened.is_kept() {
        return HeaderValue::from_static(PASSED_ON);
    }
    let from = opened.holder().and_then(|holder| HeaderValue::from_str(&format!("{MISS}; detail=\"{holder}\"")).ok());
    from.unwrap_or(HeaderValue::from_static(MISS))
}

fn body(opened: &Opened, part: Range<u64>) -> BoxBody {
    // The framework copies a body that it gets in one piece, so only small ones go that way.
    match opened.at_once(&part) {
        Some(bytes) => bytes.boxed(),
        None => SizedStream::new(part.end - part.start, Box::pin(opened.stream(part))).boxed(),
    }
}

fn head(request: &HttpRequest, context: &Context, subject: Subject<'_>, started: Instant) -> Result<HttpResponse, Fault> {
    let hit = context.store.holds(subject.payload.hash)?;
    let mut answer = HttpResponse::Ok();
    heads::describe(&mut answer, subject, HeaderValue::from_static(if hit { HIT } else { MISS }));
    answer_digest(&mut answer, request, subject.payload);
    answer.insert_header(timing(started.elapsed(), started.elapsed()));
    // Announces the length without reading any byte. For a `HEAD` too, actix-web reads the body to its end and throws
    // it away (findings/actix-web-head-makes-the-body.sh), so this body is empty.
    Ok(answer.body(SizedStream::new(subject.payload.size, stream::empty::<std::io::Result<Bytes>>())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flag_is_set_unless_it_says_no() {
        assert!(is_set("") && is_set("1") && is_set("true"));
        assert!(!is_set("0") && !is_set("false"));
    }
}
