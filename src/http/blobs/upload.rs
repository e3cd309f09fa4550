//! Routes that create or replace blobs. [`gossip_cdn_service::blobs`] does the actual storing.
//!
//! 1. An upload becomes visible only after its whole body has arrived and matches any checksum that
//!    the client sent. The files of a form become visible only after all of them have arrived.
//! 2. If an upload replaces a blob and specifies neither a file name nor a media type, the new
//!    version keeps the name and type of the previous version.

mod form;
mod response;

use std::sync::Arc;
use std::time::Duration;

use actix_web::http::header::{self, ContentDisposition, HeaderMap};
use actix_web::web::{Data, Path, Payload, Query};
use actix_web::{FromRequest, HttpRequest, HttpResponse, dev, post, put};
use futures_util::StreamExt as _;
use futures_util::future::LocalBoxFuture;
use gossip_cdn_protocol::WallTime;
use gossip_cdn_protocol::io::Written;
use gossip_cdn_protocol::model::grant::policy::Action;
use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_protocol::model::version::{Blob, MAX_TEXT, PayloadKind};
use gossip_cdn_protocol::{BlobId, Payload as PayloadRecord, Sha256Digest, VersionId, wire};
use gossip_cdn_schema::blobs::BlobResponse;
use gossip_cdn_schema::headers::essence;
use gossip_cdn_schema::keys::base_name;
use gossip_cdn_schema::time::Span;
use gossip_cdn_server::body::Body;
use gossip_cdn_server::preconditions::preconditions_of;
use gossip_cdn_server::request::{id_of, sender_of};
use gossip_cdn_server::write_queue::Uploader;
use gossip_cdn_service::auth::{Denial, Resource};
use gossip_cdn_service::blobs::{Arrived, Copies, Shape, WriteOptions};
use gossip_cdn_service::buckets::RequiredBucket;
use gossip_cdn_service::media::{TypeDetector, bad_media_type};
use gossip_cdn_service::{Error, Service};
use serde::Deserialize;

use crate::auth::may::{May, MayCreate, MayCreateBlob};
use crate::errors::{bad_query, refuse_upload};
use crate::syntax::digests;
use crate::syntax::disposition::clean_name;
use crate::{auth, body};

/// The path of [`put_named`].
pub(crate) const NAMED: &str = "/{file_name}";

/// The longest time that an upload may wait for copies.
const MAX_WAIT: Duration = Duration::from_secs(3600);
/// How long an upload waits for copies by default.
const DEFAULT_WAIT_SECONDS: f64 = 10.0;

/// The query of an upload.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct UploadQuery {
    /// The file name.
    name: Option<String>,
    /// Delays the response until this many nodes, including this one, have stored the blob durably.
    /// By default it waits for a second node, if a live one would keep the blob.
    copies: Option<usize>,
    /// The maximum time to wait for `copies`, in seconds. The default is 10.
    timeout: Option<f64>,
    /// Resolves a conflict: copies the content, media type and file name of this version into a new
    /// version that replaces all others. Use it with `PUT /blobs/{id}` and an empty body.
    from_version: Option<String>,
    /// Delays the response by up to one second, until the write is visible on every live node. No
    /// value is needed.
    visible: Option<String>,
    /// Whether everybody may read the blob, even on a locked node. By default a new blob is
    /// private, unless the node runs with --public-blobs, and a replaced blob stays as it was.
    /// Objects follow the settings of their bucket.
    public: Option<String>,
    /// Deletes the blob after this time, such as `7d` or `12h`. Objects in buckets expire by
    /// lifecycle rules instead.
    expires: Option<String>,
    /// With `true`, the file is encrypted even if the settings do not demand it.
    #[serde(default)]
    encrypt: bool,
}

impl UploadQuery {
    /// Returns whether a blob outside buckets becomes public. `replaced` is the payload that the
    /// upload replaces, if any.
    fn is_public(
        &self,
        service: &Service,
        replaced: Option<&PayloadRecord>,
    ) -> Result<bool, Error> {
        match self.public.as_deref() {
            Some("" | "true" | "1") => Ok(true),
            Some("false" | "0") => Ok(false),
            Some(_) => Err(bad_query("The public parameter must be true or false.")),
            None => match replaced {
                Some(replaced) => Ok(replaced.is_public_blob()),
                None => Ok(service.settings.public_blobs),
            },
        }
    }

    /// Returns when a blob that is uploaded at `now` expires, or `None` if it never does.
    fn expires(&self, now: WallTime) -> Result<Option<WallTime>, Error> {
        let Some(text) = &self.expires else {
            return Ok(None);
        };
        if let Ok(Span(lifetime)) = text.parse()
            && let Ok(millis) = u64::try_from(lifetime.as_millis())
            && millis > 0
        {
            return Ok(Some(WallTime(now.0.saturating_add(millis))));
        }
        Err(bad_query("`expires` must be a duration such as 7d or 12h."))
    }

    /// Validates `copies` and `timeout`. Returns `None` if the client has not asked for a number of
    /// copies.
    fn copies(&self) -> Result<Option<Copies>, Error> {
        if let Some(copies) = self.copies
            && !(1..=wire::MAX_MEMBERS).contains(&copies)
        {
            let detail = format!("`copies` must be a number from 1 to {}.", wire::MAX_MEMBERS);
            return Err(bad_query(detail));
        }
        let seconds = self.timeout.unwrap_or(DEFAULT_WAIT_SECONDS);
        let timeout = match Duration::try_from_secs_f64(seconds) {
            Ok(timeout) if timeout <= MAX_WAIT => timeout,
            Ok(_) | Err(_) => {
                let max_seconds = MAX_WAIT.as_secs();
                let detail = format!("`timeout` must be between 0 and {max_seconds} seconds.");
                return Err(bad_query(detail));
            }
        };
        Ok(self.copies.map(|wanted| Copies { wanted, timeout }))
    }

    /// Rejects parameters that do not apply to `target`, or that conflict with `from_version`.
    fn check_applies_to(&self, target: &Target) -> Result<(), Error> {
        let uploads_loose_blob = target.object.is_none() && self.from_version.is_none();
        if self.public.is_some() && !uploads_loose_blob {
            return Err(bad_query(
                "The public parameter works only when uploading a blob outside buckets. For \
                 objects, use `gossip-cdn bucket public`.",
            ));
        }
        if self.expires.is_some() && !uploads_loose_blob {
            return Err(bad_query(
                "The expires parameter works only when uploading a blob outside buckets. For \
                 objects, use a lifecycle rule.",
            ));
        }
        if (self.name.is_some() || self.encrypt) && self.from_version.is_some() {
            return Err(bad_query(
                "`from_version` keeps that version as it is, so it cannot have `name` or \
                 `encrypt`.",
            ));
        }
        Ok(())
    }
}

/// An upload request whose body has not been read yet.
pub(crate) struct Upload {
    pub(crate) request: HttpRequest,
    query: Query<UploadQuery>,
    service: Data<Service>,
    body: Body,
}

impl FromRequest for Upload {
    type Error = actix_web::Error;
    type Future = LocalBoxFuture<'static, actix_web::Result<Self>>;

    fn from_request(request: &HttpRequest, payload: &mut dev::Payload) -> Self::Future {
        type Extractors = (HttpRequest, Query<UploadQuery>, Data<Service>, Payload);
        let extraction = Extractors::from_request(request, payload);
        Box::pin(async move {
            let (request, query, service, payload) = extraction.await?;
            let body = Body::new(&request, payload, service.settings.client_timeout);
            Ok(Self {
                request,
                query,
                service,
                body,
            })
        })
    }
}

impl Upload {
    /// Stores the raw body, or restores the version that the query names.
    pub(crate) async fn store(self, target: Target) -> HttpResponse {
        store_raw(&self, target)
            .await
            .unwrap_or_else(|error| self.refuse(error))
    }

    /// Responds with `error`, without reading the rest of the body.
    pub(crate) fn refuse(self, error: Error) -> HttpResponse {
        refuse_upload(&self.request, error, self.body)
    }

    /// Returns how many copies the client waits for. Fails if the network cannot keep that many.
    async fn copies(&self) -> Result<Option<Copies>, Error> {
        let copies = self.query.copies()?;
        let count = copies.map_or(1, |copies| copies.wanted);
        self.service.check_copies(count).await?;
        Ok(copies)
    }
}

/// Creates a blob with the given file name. `curl -T FILE http://node/` sends this request.
#[utoipa::path(
    tag = "blobs",
    params(("file_name" = String, Path, description = "The file name"), UploadQuery),
    request_body(content = Vec<u8>, content_type = "application/octet-stream"),
    responses(Uploaded),
)]
#[put("/{file_name}")]
pub(crate) async fn put_named(
    _may: MayCreateBlob,
    name: Path<String>,
    upload: Upload,
) -> HttpResponse {
    if upload.request.path() == "/blobs" {
        let detail = "/blobs is a reserved path. Use PUT / to create a blob, or PUT /?name=blobs \
                      to create one with that name.";
        return upload.refuse(Error::Invalid("own-path", detail.to_owned()));
    }
    let target = Target {
        name: Some(name.into_inner()),
        ..Target::default()
    };
    upload.store(target).await
}

/// Creates a blob without a file name. `curl -T - http://node/` sends this request.
#[utoipa::path(
    tag = "blobs",
    params(UploadQuery),
    request_body(content = Vec<u8>, content_type = "application/octet-stream"),
    responses(Uploaded),
)]
#[put("/")]
pub(crate) async fn put_unnamed(_may: MayCreateBlob, upload: Upload) -> HttpResponse {
    upload.store(Target::default()).await
}

/// Creates a blob from the request body, or one blob for each file in a multipart form.
#[utoipa::path(
    tag = "blobs",
    params(UploadQuery),
    request_body(
        content((Vec<u8> = "application/octet-stream"), (Vec<u8> = "multipart/form-data")),
    ),
    responses(Uploaded),
)]
#[post("/blobs")]
pub(crate) async fn post(_may: MayCreateBlob, upload: Upload) -> HttpResponse {
    let declared = content_type(upload.request.headers()).unwrap_or_default();
    let is_form = declared.is_some_and(|text| essence(text) == "multipart/form-data");
    if is_form {
        form::store(&upload)
            .await
            .unwrap_or_else(|error| upload.refuse(error))
    } else {
        upload.store(Target::default()).await
    }
}

/// Creates or replaces a blob.
#[utoipa::path(
    tag = "blobs",
    params(("id" = String, Path, description = "The blob's GUID"), UploadQuery),
    request_body(content = Vec<u8>, content_type = "application/octet-stream"),
    responses(
        (
            status = 201,
            description = "The blob was created, or recreated after a deletion",
            body = BlobResponse,
        ),
        (status = 200, description = "The existing blob was replaced", body = BlobResponse),
        (
            status = 202,
            description = "Stored, but on fewer nodes than requested",
            body = BlobResponse,
        ),
        (
            status = 503,
            description = "Too few nodes are reachable to check the precondition (no quorum); \
                           nothing was written",
            content_type = "application/problem+json",
        ),
        (
            status = 504,
            description = "The conditional write timed out waiting for consensus; it may still \
                           succeed",
            content_type = "application/problem+json",
        ),
        (
            status = 412,
            description = "A precondition failed",
            content_type = "application/problem+json",
        ),
        (
            status = "4XX",
            description = "The request was rejected; the body explains why",
            content_type = "application/problem+json",
        ),
    ),
)]
#[put("/blobs/{id}")]
pub(crate) async fn put(May(blob): MayCreate<BlobId>, upload: Upload) -> HttpResponse {
    let target = Target {
        blob: Some(blob),
        ..Target::default()
    };
    upload.store(target).await
}

/// Creates or replaces a blob, and sets its file name from the URL.
#[utoipa::path(
    tag = "blobs",
    params(
        ("id" = String, Path, description = "The blob's GUID"),
        ("name" = String, Path, description = "The file name"),
        UploadQuery,
    ),
    request_body(content = Vec<u8>, content_type = "application/octet-stream"),
    responses(
        (
            status = 201,
            description = "The blob was created, or recreated after a deletion",
            body = BlobResponse,
        ),
        (status = 200, description = "The existing blob was replaced", body = BlobResponse),
        (
            status = "4XX",
            description = "The request was rejected; the body explains why",
            content_type = "application/problem+json",
        ),
    ),
)]
#[put("/blobs/{id}/{name}")]
pub(crate) async fn replace_named(
    May(blob): MayCreate<BlobId>,
    path: Path<(String, String)>,
    upload: Upload,
) -> HttpResponse {
    let (_id, file_name) = path.into_inner();
    let target = Target {
        blob: Some(blob),
        name: Some(file_name),
        object: None,
    };
    upload.store(target).await
}

/// The responses to an upload of new blobs, for the OpenAPI description.
#[derive(utoipa::IntoResponses)]
#[expect(dead_code, reason = "it only documents the responses for OpenAPI")]
enum Uploaded {
    /// Stored. The body has one URL for each blob, or is JSON or HTML if the Accept header requests
    /// that
    #[response(status = 201)]
    New(BlobResponse),
    /// Stored, but on fewer nodes than requested
    #[response(status = 202)]
    Fewer(BlobResponse),
    /// The request was rejected; the body explains why
    #[response(status = "4XX", content_type = "application/problem+json")]
    Problem,
}

/// Where a raw body is stored.
#[derive(Default)]
pub(crate) struct Target {
    /// The blob to create or replace; `None` for a new blob with a random GUID.
    pub(crate) blob: Option<BlobId>,
    /// The file name in the path.
    pub(crate) name: Option<String>,
    /// The bucket, key and headers, if the upload goes into a bucket.
    pub(crate) object: Option<Arc<Object>>,
}

/// Stores the request body as one blob or object. With `from_version`, restores that version
/// instead.
async fn store_raw(upload: &Upload, target: Target) -> Result<HttpResponse, Error> {
    let Upload {
        request,
        query,
        service,
        body,
    } = upload;
    let headers = request.headers();
    let copies = upload.copies().await?;
    query.check_applies_to(&target)?;
    if let Some(version) = &query.from_version {
        let (Some(blob), None) = (target.blob, &target.name) else {
            return Err(bad_query(
                "`from_version` can only be used with PUT /blobs/{id}.",
            ));
        };
        return restore(upload, blob, version, copies).await;
    }

    // Reject what can be rejected before the body is read.
    refuse_partial(headers)?;
    let expires = query.expires(service.now())?;
    let options = write_options(service, request, copies)?;
    service.blobs.check_condition(target.blob, &options).await?;
    let expected_digests = digests::expected(headers).map_err(bad_digest)?;
    let (kind, mut detector) = metadata_of(upload, &target, expires)?;
    let author = auth::principal(request);
    let object = target.object.as_deref();
    let plan = match object {
        Some(object) => service.encryption.plan_object(object, query.encrypt)?,
        None => {
            let is_public = matches!(&kind, PayloadKind::Blob(blob) if blob.is_public);
            service
                .encryption
                .plan_blob(target.blob, is_public, query.encrypt)?
        }
    };
    let length = body::content_length(headers);
    service.blobs.check_size(length.unwrap_or(0))?;
    let quotas = &service.blobs.quotas;
    // The meter charges each chunk to the quotas. `bucket_demand` is the space that an object needs
    // in its bucket besides its content.
    let bucket_demand = || object.map(|object| quotas.demand_of(object));
    let mut meter = quotas.meter(&author, length, bucket_demand).await?;

    // Receive the body.
    let ticket = service
        .blobs
        .admit(Uploader::of(request), length.unwrap_or(0))
        .await?;
    let client_timeout = service.settings.client_timeout;
    let chunks = body.clone().map(|chunk| {
        let chunk = chunk.map_err(|error| body::read_error(error, client_timeout))?;
        detector.read(&chunk);
        meter.take(chunk)
    });
    let bucket = object.map(|object| object.bucket.as_str());
    let destination = service.blobs.target(target.blob, bucket, &options)?;
    let kept = service
        .blobs
        .receive(&ticket, destination, plan, Shape::DigestedFile, chunks)
        .await?;
    check_digest(&expected_digests, kept.sha256)?;

    // Write the version that makes the content visible.
    let arrived = Arrived {
        kept,
        media_type: detector.media_type(),
        kind,
        author,
    };
    let written = if object.is_some() {
        let required = RequiredBucket::CreatedBy(arrived.author.clone());
        vec![service.buckets.put(arrived, options, required).await?]
    } else {
        publish(upload, target.blob, vec![arrived], options).await?
    };
    response::respond(upload, &written).await
}

/// Determines the metadata of a raw upload, and the detector that derives its media type from its
/// name and content.
fn metadata_of(
    upload: &Upload,
    target: &Target,
    expires: Option<WallTime>,
) -> Result<(PayloadKind, TypeDetector), Error> {
    let Upload {
        request,
        query,
        service,
        ..
    } = upload;
    let headers = request.headers();
    // curl declares everything that is not a file as a form.
    let declared_type =
        content_type(headers)?.filter(|text| essence(text) != "application/x-www-form-urlencoded");
    let replaced = match target.blob {
        Some(blob) => service.blobs.current_payload(blob)?,
        None => None,
    };
    if let Some(object) = &target.object {
        let detector = TypeDetector::new(declared_type, Some(base_name(&object.key)))?;
        return Ok((PayloadKind::Object(Arc::clone(object)), detector));
    }

    // The rest is for a blob outside buckets. A client that may write this blob but not read it
    // must not make it public, which would publish what others write to it later. Nor does its
    // upload inherit the old name and type, which the response would reveal.
    let is_write_only = target.blob.is_some() && !auth::may_read_target(request);
    if is_write_only && query.public.is_some() && query.is_public(service, None)? {
        return Err(Denial::Lacks(Action::GetObject).into());
    }
    let inherits_from = if is_write_only {
        None
    } else {
        replaced.as_ref()
    };

    refuse_coding(headers)?;
    let given_name = target
        .name
        .clone()
        .or_else(|| query.name.clone())
        .or_else(|| header_name(headers));
    let new_name = file_name(given_name.as_deref())?;
    let (file_name, detector) = name_and_type(new_name, declared_type, inherits_from)?;
    let blob = Blob {
        file_name,
        is_public: query.is_public(service, replaced.as_ref())?,
        expires,
    };
    Ok((PayloadKind::Blob(blob), detector))
}

/// Writes the versions of uploaded blobs outside buckets, which makes them visible.
///
/// Their expiry is computed again from the present time, because the upload may have taken long, or
/// the time may have been unknown when it began.
async fn publish(
    upload: &Upload,
    blob: Option<BlobId>,
    mut files: Vec<Arrived>,
    options: WriteOptions,
) -> Result<Vec<Written>, Error> {
    let expires = upload.query.expires(upload.service.now())?;
    for file in &mut files {
        if let PayloadKind::Blob(metadata) = &mut file.kind {
            metadata.expires = expires;
        }
    }
    upload.service.blobs.publish(blob, files, options).await
}

/// Handles `from_version`: writes a new version of `blob` with the content and metadata of
/// `version`.
async fn restore(
    upload: &Upload,
    blob: BlobId,
    version: &str,
    copies: Option<Copies>,
) -> Result<HttpResponse, Error> {
    let Upload {
        request, service, ..
    } = upload;
    let mut body = upload.body.clone();
    auth::check(request, Action::PutObject, Resource::Blob(blob))?;
    // The response describes the restored version, which the client has not sent.
    auth::check(request, Action::GetObject, Resource::Blob(blob))?;
    let version = version.parse::<VersionId>()?;
    service.authorize_rewrite(&auth::principal(request), blob, version)?;
    let options = write_options(service, request, copies)?;

    while let Some(chunk) = body.next().await {
        let chunk =
            chunk.map_err(|error| body::read_error(error, service.settings.client_timeout))?;
        if !chunk.is_empty() {
            let detail =
                "`from_version` copies an existing version, so the request must not have a body.";
            return Err(Error::Invalid("unexpected-body", detail.to_owned()));
        }
    }

    let written = service
        .blobs
        .restore(auth::principal(request), blob, version, &options)
        .await?;
    response::respond(upload, &[written]).await
}

/// Builds the options of a write from the request's preconditions and its `Idempotency-Key`.
pub(crate) fn write_options(
    service: &Service,
    request: &HttpRequest,
    copies: Option<Copies>,
) -> Result<WriteOptions, Error> {
    let headers = request.headers();
    let agent = headers.get("user-agent");
    let writer = service.writer_of(
        &auth::principal(request),
        sender_of(request).address,
        id_of(request),
        agent.and_then(|value| value.to_str().ok()),
    );
    let condition = preconditions_of(headers)
        .of_write()
        .map_err(|error| Error::Invalid("bad-precondition", error.to_string()))?;
    Ok(WriteOptions {
        condition,
        name: idempotency_key(headers)?,
        copies,
        writer,
        ..WriteOptions::default()
    })
}

/// Returns the value of `Idempotency-Key`, if the request has one. Fails if it is empty or not
/// ASCII.
fn idempotency_key(headers: &HeaderMap) -> Result<Option<String>, Error> {
    let Some(value) = headers.get("idempotency-key") else {
        return Ok(None);
    };
    match value.to_str() {
        Ok(key) if !key.is_empty() => Ok(Some(key.to_owned())),
        Ok(_) | Err(_) => Err(Error::Invalid(
            "bad-idempotency-key",
            "Idempotency-Key must be ASCII text, such as a new GUID.".to_owned(),
        )),
    }
}

/// Rejects a request whose headers say that its body is only a fragment of a file.
pub(crate) fn refuse_partial(headers: &HeaderMap) -> Result<(), Error> {
    if headers.contains_key("tus-resumable") {
        return Err(Error::Invalid(
            "other-protocol",
            "This node does not support the tus resumable upload protocol; upload with a plain \
             PUT or POST."
                .to_owned(),
        ));
    }
    if headers.contains_key(header::CONTENT_RANGE) {
        // RFC 9110 section 14.5: a server without partial writes must not store a range as if it
        // were the whole file.
        return Err(Error::Invalid(
            "partial-upload",
            "Content-Range is not supported; upload the whole file in one request.".to_owned(),
        ));
    }
    Ok(())
}

/// Rejects any `Content-Encoding` except `identity`, because only objects can store that header.
fn refuse_coding(headers: &HeaderMap) -> Result<(), Error> {
    for value in headers.get_all(header::CONTENT_ENCODING) {
        for coding in value.as_bytes().split(|byte| *byte == b',') {
            if !coding.trim_ascii().eq_ignore_ascii_case(b"identity") {
                return Err(Error::ContentCoding);
            }
        }
    }
    Ok(())
}

/// Returns the value of `Content-Type`, or `None` if it is missing or empty.
pub(crate) fn content_type(headers: &HeaderMap) -> Result<Option<&str>, Error> {
    let Some(value) = headers.get(header::CONTENT_TYPE) else {
        return Ok(None);
    };
    let text = value.to_str().map_err(|_| bad_media_type())?.trim();
    Ok(if text.is_empty() { None } else { Some(text) })
}

/// Checks the digests that the client has sent against the digest of the received bytes. `actual`
/// is `None` if no digest was computed, which is acceptable only if the client has sent none.
fn check_digest(expected: &digests::Expected, actual: Option<Sha256Digest>) -> Result<(), Error> {
    let is_met = match actual {
        Some(actual) => expected.is_met_by(actual),
        None => expected.is_empty(),
    };
    if is_met {
        Ok(())
    } else {
        Err(Error::Digest("SHA-256 digest".to_owned()))
    }
}

fn bad_digest(digests::MalformedDigest(field): digests::MalformedDigest) -> Error {
    Error::Invalid(
        "bad-digest",
        format!("{field} needs sha-256=:<base64 of 32 bytes>: (RFC 9530), as no other is checked."),
    )
}

/// Returns the file name of an uploaded blob, and the detector of its media type.
///
/// Without a new name, the blob keeps the name of the payload that it replaces. It keeps that
/// payload's type only if the request gives neither a name nor a type.
fn name_and_type(
    new_name: Option<String>,
    declared_type: Option<&str>,
    replaced: Option<&PayloadRecord>,
) -> Result<(Option<String>, TypeDetector), Error> {
    let old_name = replaced.and_then(PayloadRecord::file_name);
    let detector = match replaced {
        Some(replaced) if new_name.is_none() && declared_type.is_none() => {
            TypeDetector::kept(&replaced.media_type, old_name)
        }
        Some(_) | None => TypeDetector::new(declared_type, new_name.as_deref())?,
    };
    let name = new_name.or_else(|| old_name.map(str::to_owned));
    Ok((name, detector))
}

/// Sanitizes the file name that a client has given. Fails if it is too long.
fn file_name(given: Option<&str>) -> Result<Option<String>, Error> {
    let name = given.and_then(clean_name);
    if name.as_ref().is_some_and(|name| name.len() > MAX_TEXT) {
        return Err(Error::Invalid(
            "bad-file-name",
            format!("The file name is longer than {MAX_TEXT} bytes."),
        ));
    }
    Ok(name)
}

/// Returns the file name in the request's `Content-Disposition`, or `None` if that header is
/// missing or malformed.
fn header_name(headers: &HeaderMap) -> Option<String> {
    let value = headers.get(header::CONTENT_DISPOSITION)?;
    let disposition = ContentDisposition::from_raw(value).ok()?;
    disposition_name(&disposition)
}

/// Returns the file name in `disposition`. Prefers the extended parameter `filename*` if it is
/// valid UTF-8.
fn disposition_name(disposition: &ContentDisposition) -> Option<String> {
    if let Some(extended) = disposition.get_filename_ext()
        && let Ok(name) = String::from_utf8(extended.value.clone())
    {
        return Some(name);
    }
    disposition.get_filename().map(ToOwned::to_owned)
}

#[cfg(test)]
mod tests {
    use actix_web::http::header::{HeaderName, HeaderValue};

    use super::*;

    fn headers(lines: &[(HeaderName, &str)]) -> HeaderMap {
        let mut map = HeaderMap::new();
        for (name, value) in lines {
            map.append(name.clone(), HeaderValue::from_str(value).unwrap());
        }
        map
    }

    #[test]
    fn a_replacement_keeps_what_it_does_not_say() {
        let block = gossip_cdn_protocol::Block {
            hash: gossip_cdn_protocol::ContentHash([0; 32]),
            size: 1,
        };
        let kind = PayloadKind::Blob(Blob {
            file_name: Some("a.webm".into()),
            ..Blob::default()
        });
        let before = PayloadRecord::new(block.into(), "video/webm".into(), kind);
        let of = |name: Option<&str>, declared| {
            let (name, detector) = name_and_type(name.map(Into::into), declared, Some(&before))
                .ok()
                .unwrap();
            (name.unwrap(), detector.media_type())
        };
        assert_eq!(of(None, None), ("a.webm".into(), "video/webm".into()));
        assert_eq!(
            of(Some("b.png"), None),
            ("b.png".into(), "image/png".into())
        );
        assert_eq!(
            of(None, Some("image/png")),
            ("a.webm".into(), "image/png".into())
        );
    }

    #[test]
    fn a_disposition_names_the_file_in_either_form() {
        let name = |value: &str| header_name(&headers(&[(header::CONTENT_DISPOSITION, value)]));
        assert_eq!(
            name("attachment; filename=\"a b.txt\"").as_deref(),
            Some("a b.txt")
        );
        assert_eq!(
            name("attachment; filename=\"_.txt\"; filename*=UTF-8''%C3%A9.txt").as_deref(),
            Some("é.txt")
        );
        assert_eq!(name("inline"), None);
        assert_eq!(
            file_name(Some(&"x".repeat(MAX_TEXT))).ok(),
            Some(Some("x".repeat(MAX_TEXT)))
        );
        assert!(file_name(Some(&"x".repeat(MAX_TEXT + 1))).is_err());
    }

    #[test]
    fn parts_and_codings_are_refused() {
        assert!(refuse_partial(&headers(&[])).is_ok());
        assert!(refuse_coding(&headers(&[(header::CONTENT_ENCODING, "identity")])).is_ok());
        assert!(refuse_coding(&headers(&[(header::CONTENT_ENCODING, "identity, gzip")])).is_err());
        assert!(refuse_partial(&headers(&[(header::CONTENT_RANGE, "bytes 0-1/2")])).is_err());
    }

    #[test]
    fn copies_and_timeout_are_bounded() {
        let read = |copies, timeout| {
            UploadQuery {
                name: None,
                expires: None,
                copies,
                timeout,
                from_version: None,
                visible: None,
                public: None,
                encrypt: false,
            }
            .copies()
            .ok()
        };
        assert_eq!(read(None, None).map(|copies| copies.is_none()), Some(true));
        assert_eq!(
            read(Some(3), Some(0.5))
                .flatten()
                .map(|copies| copies.timeout),
            Some(Duration::from_millis(500))
        );
        for (copies, timeout) in [
            (Some(0), None),
            (Some(usize::MAX), None),
            (None, Some(-1.0)),
            (None, Some(f64::NAN)),
            (None, Some(1e9)),
        ] {
            assert!(read(copies, timeout).is_none(), "{copies:?} {timeout:?}");
        }
    }
}
