//! Routes that download blobs, with support for conditional and range requests. They return the
//! current version, unless `?version=` selects a concurrent one.
//!
//! 1. Preconditions are evaluated before any byte of the payload is read.
//! 2. `HEAD` returns the same headers as `GET`, but does not read the payload. Only `GET` supports
//!    ranges.
//! 3. A client never receives wrong bytes. A failure before the first byte results in status 503,
//!    and a later failure closes the connection.
//! 4. A request for one range gets a 206 response. A request for several ranges gets a 206 response
//!    with a `multipart/byteranges` body ([`Framing`]).
//! 5. If a client stops reading, its connection times out ([`crate::on_connect`]).
//! 6. At a URL with a shared link, a browser opens only passive content. A page could send that URL
//!    to another server.
//!
//! [`gossip_cdn_service::read`] decides where the bytes come from.

use std::ops::Range;

use actix_web::body::{BoxBody, MessageBody as _, SizedStream};
use actix_web::guard::GuardContext;
use actix_web::http::header::{self, HeaderMap, HeaderValue};
use actix_web::http::{Method, StatusCode};
use actix_web::web::{Bytes, Data, Path, Query};
use actix_web::{
    HttpMessage as _, HttpRequest, HttpResponse, HttpResponseBuilder, get, options, route,
};
use futures_util::{StreamExt as _, stream};
use gossip_cdn_protocol::model::grant::link::LinkCredential;
use gossip_cdn_protocol::{BlobId, Payload, VersionId, WallTime};
use gossip_cdn_schema::links::{is_content_path, link};
use gossip_cdn_schema::preconditions::{ReadOutcome, last_modified};
use gossip_cdn_schema::range::{Selection, select};
use gossip_cdn_server::content_policy::ContentPolicy;
use gossip_cdn_server::page::Text;
use gossip_cdn_server::preconditions::preconditions_of;
use gossip_cdn_service::auth::Shared;
use gossip_cdn_service::blobs::Opened;
use gossip_cdn_service::media::BYTES;
use gossip_cdn_service::read::Found;
use gossip_cdn_service::{Error, Service};
use serde::Deserialize;
use tokio::time::Instant;

use crate::auth::may::{Anybody, May, MayRead};
use crate::auth::{carried_link, freshness, link_query, principal};
use crate::blobs::headers::{self, Subject, media_type, timing};
use crate::errors::{HttpError, other_name, shared};
use crate::syntax::byteranges::Framing;
use crate::syntax::flags::is_set;
use crate::syntax::{accept, digests, disposition};

/// The bytes were here.
const HIT: &str = "gossip-cdn; hit";
/// They were fetched, and are kept.
const MISS: &str = "gossip-cdn; fwd=uri-miss; stored";
/// They were fetched, but there is no room to keep them.
const PASSED_ON: &str = "gossip-cdn; fwd=uri-miss";

/// The query of a download.
#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct DownloadQuery {
    /// The id of a concurrent version to download instead of the current version.
    pub(crate) version: Option<String>,
    /// Makes browsers save the file instead of displaying it.
    download: Option<String>,
    /// Returns a small picture of the file instead, or 404 if there is none. No value is needed.
    thumbnail: Option<String>,
}

/// The parameter of every read that can reach a bucket.
#[derive(utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(
    dead_code,
    reason = "it only describes the parameter, which `auth::freshness` reads"
)]
pub(crate) struct StaleQuery {
    /// In a strong bucket, answers from this node's own state, which may be outdated. This also
    /// works while the node cannot reach a majority of the voting nodes. No value is needed.
    stale: Option<String>,
}

/// Downloads a blob.
#[utoipa::path(
    tag = "blobs",
    params(("id" = String, Path, description = "The blob's GUID"), DownloadQuery, StaleQuery),
    responses(
        (status = 200, description = "The blob's content", body = Vec<u8>, content_type = "*/*"),
        (
            status = 206,
            description = "The requested range; multiple ranges are returned as \
                           multipart/byteranges",
            body = Vec<u8>,
            content_type = "*/*",
        ),
        (status = 304, description = "The client's cached copy is up to date"),
        (
            status = 404,
            description = "The blob does not exist",
            content_type = "application/problem+json",
        ),
        (
            status = 410,
            description = "The blob has been deleted",
            content_type = "application/problem+json",
        ),
        (
            status = 412,
            description = "A precondition failed",
            content_type = "application/problem+json",
        ),
        (
            status = 416,
            description = "The range starts beyond the end of the blob",
            content_type = "application/problem+json",
        ),
        (
            status = 503,
            description = "The nodes that store the content are not responding, or the blob is in \
                           a strong bucket and too few voting nodes are reachable",
            content_type = "application/problem+json",
        ),
    ),
)]
#[route("/blobs/{id}", method = "GET", method = "HEAD")]
pub(crate) async fn download(
    May(blob): MayRead<BlobId>,
    request: HttpRequest,
    query: Query<DownloadQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    serve(&request, &service, blob, None, &query, ContentPolicy::Blob)
        .await
        .map_err(shared)
}

/// Downloads a blob, using a URL that includes the file name.
#[utoipa::path(
    tag = "blobs",
    params(
        ("id" = String, Path, description = "The blob's GUID"),
        ("name" = String, Path, description = "The file name"),
        DownloadQuery,
        StaleQuery,
    ),
    responses(
        (status = 200, description = "The blob's content", body = Vec<u8>, content_type = "*/*"),
        (
            status = 404,
            description = "The blob does not exist, or the file name in the URL does not match",
            content_type = "application/problem+json",
        ),
    ),
)]
#[route(
    "/blobs/{id}/{name}",
    method = "GET",
    method = "HEAD",
    guard = "names_a_file"
)]
pub(crate) async fn download_named(
    May(blob): MayRead<BlobId>,
    request: HttpRequest,
    path: Path<(String, String)>,
    query: Query<DownloadQuery>,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    serve(
        &request,
        &service,
        blob,
        Some(&path.1),
        &query,
        ContentPolicy::Blob,
    )
    .await
    .map_err(shared)
}

/// Keeps `/blobs/{id}/versions` and the like for their own routes.
fn names_a_file(request: &GuardContext<'_>) -> bool {
    is_content_path(request.head().uri.path())
}

/// Returns a directory listing that contains only the blob's file.
///
/// Some programs, such as GDAL, list the parent directory of a URL to look for related files.
#[utoipa::path(
    tag = "blobs",
    params(("id" = String, Path, description = "The blob's GUID")),
    responses(
        (
            status = 200,
            description = "A page with a link to the file",
            body = String,
            content_type = "text/html",
        ),
        (
            status = 404,
            description = "The blob does not exist, or its link does not end in a file name",
            content_type = "application/problem+json",
        ),
    ),
)]
#[get("/blobs/{id}/")]
pub(crate) async fn index(
    May(blob): MayRead<BlobId>,
    request: HttpRequest,
    service: Data<Service>,
) -> Result<HttpResponse, HttpError> {
    let record = service.blobs.record(blob).await?;
    let name = record
        .as_ref()
        .and_then(|record| record.winner()?.content.payload()?.file_name());
    let name = name.ok_or(Error::UnknownBlob)?;
    let link = link("", blob, Some(name));
    let folder = format!("/blobs/{blob}/");
    let end = link.strip_prefix(&folder).ok_or(Error::UnknownBlob)?;
    let query = link_query(&request)
        .map(|query| format!("?{}", Text(&query)))
        .unwrap_or_default();
    let page = format!(
        "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><title>Index of \
         {folder}</title></head><body>\n<h1>Index of {folder}</h1>\n<a \
         href=\"{end}{query}\">{}</a>\n</body></html>\n",
        Text(name)
    );
    Ok(HttpResponse::Ok()
        .content_type("text/html; charset=utf-8")
        .insert_header((header::CONTENT_SECURITY_POLICY, "default-src 'none'"))
        .insert_header((header::CACHE_CONTROL, "no-cache"))
        .body(page))
}

/// Handles the CORS preflight request, which allows cross-origin conditional and range requests.
#[utoipa::path(
    tag = "blobs",
    params(("id" = String, Path, description = "The blob's GUID")),
    responses((status = 204, description = "The cross-origin (CORS) requests that are allowed")),
)]
#[options("/blobs/{id}")]
pub(crate) async fn preflight(_may: Anybody) -> HttpResponse {
    allowed()
}

/// Handles the CORS preflight request for a URL that includes the file name.
#[utoipa::path(
    tag = "blobs",
    params(
        ("id" = String, Path, description = "The blob's GUID"),
        ("name" = String, Path, description = "The file name"),
    ),
    responses((status = 204, description = "The cross-origin (CORS) requests that are allowed")),
)]
#[options("/blobs/{id}/{name}")]
pub(crate) async fn preflight_named(_may: Anybody) -> HttpResponse {
    allowed()
}

/// The answer to a preflight.
pub(crate) fn allowed() -> HttpResponse {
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

/// Why a request ends without reading the payload.
enum Unread {
    /// Its answer has no body.
    Answered(HttpResponse),
    Failed(Error),
}

impl From<Error> for Unread {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

/// Answers with the payload of a blob, if it has that file name.
async fn serve(
    request: &HttpRequest,
    service: &Service,
    blob: BlobId,
    name: Option<&str>,
    query: &DownloadQuery,
    policy: ContentPolicy,
) -> Result<HttpResponse, Error> {
    let started = Instant::now();
    let found = find(request, service, blob, query).await?;
    send(request, service, (found, started), name, query, policy).await
}

/// Finds the version that the query asks for. Waits a moment for an unknown blob, because its
/// record may be on its way.
pub(crate) async fn find(
    request: &HttpRequest,
    service: &Service,
    blob: BlobId,
    query: &DownloadQuery,
) -> Result<Found, Error> {
    let wanted = query
        .version
        .as_deref()
        .map(str::parse::<VersionId>)
        .transpose()?;
    match service.find(blob, wanted) {
        Err(Error::UnknownBlob)
            if !freshness(request).has_passed_barrier()
                && service.blobs.record(blob).await?.is_some() =>
        {
            service.find(blob, wanted)
        }
        found => found,
    }
}

/// Answers with the payload of a version, if it has that file name. The lookup of the version began
/// at `started`.
pub(crate) async fn send(
    request: &HttpRequest,
    service: &Service,
    (found, started): (Found, Instant),
    name: Option<&str>,
    query: &DownloadQuery,
    policy: ContentPolicy,
) -> Result<HttpResponse, Error> {
    let is_other_name =
        |found: &Found| name.is_some_and(|name| found.payload.file_name() != Some(name));
    if query.thumbnail.as_deref().is_some_and(is_set) && !is_other_name(&found) {
        return Box::pin(super::thumbnail::answer(request, service, found)).await;
    }
    let now = service.now();
    let preconditions = preconditions_of(request.headers());
    #[expect(
        clippy::result_large_err,
        reason = "the error is a whole response, such as 304, which a box would slow down"
    )]
    let select = |found: &Found| {
        service.authorize_version(&principal(request), found)?;
        if is_other_name(found) {
            return Err(other_name().into());
        }
        match preconditions.of_read(&found.payload, found.written(), found.date(), now) {
            ReadOutcome::Failed => return Err(Error::Precondition(Some(found.payload.hash)).into()),
            ReadOutcome::NotModified => {
                return Err(Unread::Answered(not_modified(subject_of(
                    request, found, query, policy, now,
                ))));
            }
            ReadOutcome::Proceed => {}
        }
        if request.method() == Method::HEAD {
            return Err(Unread::Answered(head(
                request,
                service,
                subject_of(request, found, query, policy, now),
                started,
            )?));
        }
        let allows_range = preconditions.allows_range(&found.payload, &found.record, now);
        let parts = if allows_range {
            parts_of(request.headers(), &found.payload)?
        } else {
            Vec::new()
        };
        Ok((
            parts.first().cloned().unwrap_or(0..found.payload.size),
            (parts, started.elapsed()),
        ))
    };
    let found = found.with(request.extensions_mut().remove());
    let (found, (parts, looked_up), opened) = match service.read(found, select).await {
        Ok(read) => read,
        Err(Unread::Answered(answer)) => return Ok(answer),
        Err(Unread::Failed(error)) => return Err(error),
    };
    let subject = subject_of(request, &found, query, policy, now);
    let payload = &found.payload;

    let mut answer = HttpResponse::build(if parts.is_empty() {
        StatusCode::OK
    } else {
        StatusCode::PARTIAL_CONTENT
    });
    headers::describe(&mut answer, subject, cache_status(&opened));
    answer_digest(&mut answer, request, payload);
    answer.insert_header(timing(looked_up, started.elapsed()));
    let sent = if parts.is_empty() {
        payload.size
    } else {
        parts.iter().map(|part| part.end - part.start).sum()
    };
    service.blobs.counts.downloaded_bytes.inc_by(sent);
    Ok(match &parts[..] {
        [] => answer.body(body(&opened, 0..payload.size)),
        [part] => {
            let value = format!("bytes {}-{}/{}", part.start, part.end - 1, payload.size);
            answer
                .insert_header((header::CONTENT_RANGE, value))
                .body(body(&opened, part.clone()))
        }
        _ => {
            let framing = Framing::new(
                payload,
                media_type(payload).to_str().unwrap_or(BYTES),
                parts,
            );
            answer.insert_header((header::CONTENT_TYPE, framing.media_type()));
            answer.body(SizedStream::new(
                framing.length(),
                Box::pin(framing.body(move |part| opened.stream(part).boxed_local())),
            ))
        }
    })
}

fn subject_of<'a>(
    request: &HttpRequest,
    found: &'a Found,
    query: &DownloadQuery,
    policy: ContentPolicy,
    now: WallTime,
) -> Subject<'a> {
    let Found {
        blob,
        version,
        ref payload,
        ref record,
        ..
    } = *found;
    let subject = Subject {
        blob,
        version,
        modified: last_modified(found.date(), now),
        payload,
        pinned: query.version.is_some(),
        save: query.download.as_deref().is_some_and(is_set),
        in_browser: accept::form(request.headers()) == accept::Form::Html,
        conflict: record.versions().len() > 1,
        policy,
    };
    protect_link(request, subject)
}

/// Keeps a payload from learning or passing on the shared link in the URL, if there is one.
fn protect_link<'a>(request: &HttpRequest, subject: Subject<'a>) -> Subject<'a> {
    let Some(link) = carried_link(request) else {
        return subject;
    };
    let media_type = &subject.payload.media_type;
    let opens_one_file = match link {
        LinkCredential::Signed(link) => link.claims.folder.is_none(),
        LinkCredential::Stored(_) => principal(request)
            .link()
            .is_some_and(|link| matches!(link.shared, Shared::Blob(_))),
    };
    // A PDF can have scripts and links. That is harmless only if the shared link opens nothing but
    // this file.
    let may_open = disposition::is_passive(media_type, subject.in_browser)
        && (opens_one_file || !disposition::is_pdf(media_type));
    Subject {
        save: subject.save || !may_open,
        policy: ContentPolicy::Blob,
        ..subject
    }
}

/// Answers with that status and the payload of a blob, whatever ranges and conditions say; `None`
/// if the blob has no payload.
pub(crate) async fn whole(
    request: &HttpRequest,
    service: &Service,
    blob: BlobId,
    policy: ContentPolicy,
    status: StatusCode,
) -> Result<Option<HttpResponse>, Error> {
    let Some((found, opened)) = service.read_live(blob).await? else {
        return Ok(None);
    };
    service.authorize_version(&principal(request), &found)?;
    let Found {
        version,
        ref payload,
        ..
    } = found;
    let modified = last_modified(found.date(), service.now());
    let subject = Subject {
        blob,
        version,
        modified,
        payload,
        pinned: false,
        save: false,
        in_browser: false,
        conflict: false,
        policy,
    };
    let mut answer = HttpResponse::build(status);
    headers::describe(
        &mut answer,
        protect_link(request, subject),
        cache_status(&opened),
    );
    let sent = if request.method() == Method::HEAD {
        0
    } else {
        payload.size
    };
    let mut answer = answer.body(SizedStream::new(
        payload.size,
        Box::pin(opened.stream(0..sent)),
    ));
    // A client would take these for facts about the key that it asked for.
    for name in [
        "accept-ranges",
        "blob",
        "etag",
        "expires",
        "last-modified",
        "version",
    ] {
        answer.headers_mut().remove(name);
    }
    Ok(Some(answer))
}

/// Adds the older digest field, for clients that do not know `Repr-Digest`.
fn answer_digest(answer: &mut HttpResponseBuilder, request: &HttpRequest, payload: &Payload) {
    if let Some(sha256) = payload
        .sha256
        .filter(|_| request.headers().contains_key("Want-Digest"))
    {
        answer.insert_header(("Digest", digests::older(&sha256)));
    }
}

/// The requested parts; none if the client gets the whole.
fn parts_of(headers: &HeaderMap, payload: &Payload) -> Result<Vec<Range<u64>>, Error> {
    let Some(value) = headers
        .get(header::RANGE)
        .and_then(|value| value.to_str().ok())
    else {
        return Ok(Vec::new());
    };
    match select(value, payload.size) {
        Selection::Whole => Ok(Vec::new()),
        Selection::Part(part) => Ok(vec![part]),
        // The client would apply the coding to the frame around the parts.
        Selection::Parts(_)
            if payload
                .object()
                .is_some_and(|object| object.headers.contains_key("content-encoding")) =>
        {
            Ok(Vec::new())
        }
        Selection::Parts(parts) => Ok(parts),
        Selection::Unsatisfiable => Err(Error::Range(payload.size)),
    }
}

/// How the request was handled (RFC 9211). If the bytes are passed on while they arrive, also names
/// the peer that sends them.
fn cache_status(opened: &Opened) -> HeaderValue {
    if opened.is_hit {
        return HeaderValue::from_static(HIT);
    }
    if !opened.is_kept() {
        return HeaderValue::from_static(PASSED_ON);
    }
    let from = opened
        .holder()
        .and_then(|holder| HeaderValue::from_str(&format!("{MISS}; detail=\"{holder}\"")).ok());
    from.unwrap_or(HeaderValue::from_static(MISS))
}

fn body(opened: &Opened, part: Range<u64>) -> BoxBody {
    // The framework may copy a body that it gets in one piece, so only small ones go that way.
    match opened.at_once(&part) {
        Some(bytes) => bytes.boxed(),
        None => SizedStream::new(part.end - part.start, Box::pin(opened.stream(part))).boxed(),
    }
}

fn not_modified(subject: Subject<'_>) -> HttpResponse {
    let mut answer = HttpResponse::NotModified();
    headers::validate(&mut answer, subject);
    answer.finish()
}

fn head(
    request: &HttpRequest,
    service: &Service,
    subject: Subject<'_>,
    started: Instant,
) -> Result<HttpResponse, Error> {
    let hit = service.blobs.is_stored_here(subject.payload)?;
    let mut answer = HttpResponse::Ok();
    headers::describe(
        &mut answer,
        subject,
        HeaderValue::from_static(if hit { HIT } else { MISS }),
    );
    answer_digest(&mut answer, request, subject.payload);
    answer.insert_header(timing(started.elapsed(), started.elapsed()));
    // Announces the length without reading any byte. For a `HEAD` too, actix-web reads the body to
    // its end and throws it away (findings/actix-web-head-makes-the-body.sh), so this body is
    // empty.
    Ok(answer.body(SizedStream::new(
        subject.payload.size,
        stream::empty::<std::io::Result<Bytes>>(),
    )))
}
