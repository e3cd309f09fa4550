//! Routes that create or replace blobs. [`gossip_cdn_service::blobs`] does the actual storing.
//!
//! 1. An upload becomes visible only after its whole body has arrived and matches any checksum that
//!    the client sent. The files of a form become visible only after all of them have arrived.
//! 2. If an upload replaces a blob and specifies neither a file name nor a media type, the new
//!    version keeps the name and type of the previous version.

use std::sync::Arc;
use std::time::Duration;

use actix_multipart::{Field, Multipart};
use actix_web::http::header::{self, ContentDisposition, HeaderMap};
use actix_web::web::{Data, Path, Payload, Query};
use actix_web::{FromRequest, HttpMessage as _, HttpRequest, HttpResponse, dev, post, put};
use futures_util::future::{LocalBoxFuture, join_all};
use futures_util::{StreamExt as _, TryStreamExt as _};
use gossip_cdn_protocol::WallTime;
use gossip_cdn_protocol::io::Written;
use gossip_cdn_protocol::model::grant::link::PARAMETER;
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_protocol::model::version::{Blob, MAX_TEXT, PayloadKind};
use gossip_cdn_protocol::{BlobId, Payload as PayloadRecord, Sha256Digest, VersionId, wire};
use gossip_cdn_schema::blobs::BlobResponse;
use gossip_cdn_schema::headers::{ONE_COPY, essence};
use gossip_cdn_schema::keys::base_name;
use gossip_cdn_schema::links::{link, link_of};
use gossip_cdn_schema::time::Span;
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_server::body::Body;
use gossip_cdn_server::preconditions::preconditions_of;
use gossip_cdn_server::request::client_of;
use gossip_cdn_service::auth::{Denial, Principal, Resource, Shared};
use gossip_cdn_service::blobs::{Arrived, Copies, Shape, WriteOptions};
use gossip_cdn_service::buckets::RequiredBucket;
use gossip_cdn_service::media::{BYTES, TypeDetector, bad_media_type};
use gossip_cdn_service::quota::UploadMeter;
use gossip_cdn_service::{Error, Service};
use serde::Deserialize;

use crate::auth;
use crate::auth::may::{May, MayCreate};
use crate::body::content_md5;
use crate::errors::refuse_upload;
use crate::links::base_url_of;
use crate::syntax::disposition::clean_name;
use crate::syntax::{accept, digests};
use crate::{NO_STORE, body, page, shares};

/// The path of [`put_named`].
pub(crate) const NAMED: &str = "/{file_name}";

/// Most files in one form.
const MAX_FILES: usize = 1000;
/// Longest that an upload waits for copies.
const MAX_WAIT: Duration = Duration::from_secs(3600);
/// How long it waits by default.
const WAIT: f64 = 10.0;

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
}

impl UploadQuery {
    /// Whether a blob outside buckets becomes public. `before` is the payload that it replaces.
    fn is_public(&self, service: &Service, before: Option<&PayloadRecord>) -> Result<bool, Error> {
        match self.public.as_deref() {
            None => Ok(before.map_or(service.settings.public_blobs, |before| {
                before.is_public_blob()
            })),
            Some("" | "true" | "1") => Ok(true),
            Some("false" | "0") => Ok(false),
            Some(_) => Err(Error::Invalid(
                "bad-query",
                "The public parameter must be true or false.".to_owned(),
            )),
        }
    }

    /// When a blob that is uploaded now expires.
    fn expires(&self, now: WallTime) -> Result<Option<WallTime>, Error> {
        let span = |text: &str| {
            text.parse()
                .ok()
                .and_then(|Span(span)| u64::try_from(span.as_millis()).ok())
                .filter(|millis| *millis > 0)
        };
        let bad = || {
            Error::Invalid(
                "bad-query",
                "`expires` must be a duration such as 7d or 12h.".to_owned(),
            )
        };
        self.expires
            .as_deref()
            .map(|text| {
                span(text)
                    .map(|millis| WallTime(now.0.saturating_add(millis)))
                    .ok_or_else(bad)
            })
            .transpose()
    }

    fn copies(&self) -> Result<Option<Copies>, Error> {
        if self
            .copies
            .is_some_and(|wanted| !(1..=wire::MAX_MEMBERS).contains(&wanted))
        {
            return Err(Error::Invalid(
                "bad-query",
                format!("`copies` must be a number from 1 to {}.", wire::MAX_MEMBERS),
            ));
        }
        let timeout = Duration::try_from_secs_f64(self.timeout.unwrap_or(WAIT))
            .ok()
            .filter(|timeout| *timeout <= MAX_WAIT);
        let timeout = timeout.ok_or_else(|| {
            Error::Invalid(
                "bad-query",
                format!(
                    "`timeout` must be between 0 and {} seconds.",
                    MAX_WAIT.as_secs()
                ),
            )
        })?;
        Ok(self.copies.map(|wanted| Copies { wanted, timeout }))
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
        let parts = <(HttpRequest, Query<UploadQuery>, Data<Service>, Payload)>::from_request(
            request, payload,
        );
        Box::pin(async move {
            let (request, query, service, payload) = parts.await?;
            Ok(Self {
                body: Body::new(&request, payload, service.settings.client_timeout),
                request,
                query,
                service,
            })
        })
    }
}

impl Upload {
    /// Stores the raw body, or restores the version that the query names.
    pub(crate) async fn store(self, target: Target) -> HttpResponse {
        raw(&self, target)
            .await
            .unwrap_or_else(|error| self.refuse(error))
    }

    pub(crate) fn refuse(self, error: Error) -> HttpResponse {
        refuse_upload(&self.request, error, self.body)
    }

    async fn copies(&self) -> Result<Option<Copies>, Error> {
        let copies = self.query.copies()?;
        self.service
            .check_copies(copies.map_or(1, |copies| copies.wanted))
            .await
            .map(|()| copies)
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
pub(crate) async fn put_named(_may: MayCreate, name: Path<String>, upload: Upload) -> HttpResponse {
    if upload.request.path() == "/blobs" {
        let detail = "/blobs is a reserved path. Use PUT / to create a blob, or PUT /?name=blobs \
                      to create one with that name.";
        return upload.refuse(Error::Invalid("own-path", detail.to_owned()));
    }
    upload
        .store(Target {
            name: Some(name.into_inner()),
            ..Target::default()
        })
        .await
}

/// Creates a blob without a file name. `curl -T - http://node/` sends this request.
#[utoipa::path(
    tag = "blobs",
    params(UploadQuery),
    request_body(content = Vec<u8>, content_type = "application/octet-stream"),
    responses(Uploaded),
)]
#[put("/")]
pub(crate) async fn put_unnamed(_may: MayCreate, upload: Upload) -> HttpResponse {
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
pub(crate) async fn post(_may: MayCreate, upload: Upload) -> HttpResponse {
    let declared = content_type(upload.request.headers()).unwrap_or_default();
    let is_form = declared.is_some_and(|text| essence(text) == "multipart/form-data");
    if is_form {
        form(&upload)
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
    upload
        .store(Target {
            blob: Some(blob),
            ..Target::default()
        })
        .await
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
    upload
        .store(Target {
            blob: Some(blob),
            name: Some(path.into_inner().1),
            object: None,
        })
        .await
}

/// The answers to an upload of new blobs, for the OpenAPI description.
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

/// The blob that a raw body becomes.
#[derive(Default)]
pub(crate) struct Target {
    pub(crate) blob: Option<BlobId>,
    /// The name in the path.
    pub(crate) name: Option<String>,
    /// Its key and headers, if it goes into a bucket.
    pub(crate) object: Option<Arc<Object>>,
}

async fn raw(upload: &Upload, target: Target) -> Result<HttpResponse, Error> {
    let Upload {
        request,
        query,
        service,
        body,
    } = upload;
    let headers = request.headers();
    let copies = upload.copies().await?;
    if query.public.is_some() && (target.object.is_some() || query.from_version.is_some()) {
        let detail = "The public parameter works only when uploading a blob outside buckets. For \
                      objects, use `gossip-cdn bucket public`.";
        return Err(Error::Invalid("bad-query", detail.to_owned()));
    }
    if query.expires.is_some() && (target.object.is_some() || query.from_version.is_some()) {
        let detail = "The expires parameter works only when uploading a blob outside buckets. For \
                      objects, use a lifecycle rule.";
        return Err(Error::Invalid("bad-query", detail.to_owned()));
    }
    if query.name.is_some() && query.from_version.is_some() {
        return Err(Error::Invalid(
            "bad-query",
            "`from_version` keeps the name of that version, so it cannot have `name`.".to_owned(),
        ));
    }
    if let Some(version) = &query.from_version {
        if let (Some(blob), None) = (target.blob, &target.name) {
            return restore(upload, blob, version, copies).await;
        }
        return Err(Error::Invalid(
            "bad-query",
            "`from_version` can only be used with PUT /blobs/{id}.".to_owned(),
        ));
    }
    refuse_partial(headers)?;
    let expires = query.expires(service.now())?;
    let options = options(headers, copies)?;
    service.blobs.check_condition(target.blob, &options).await?;
    let expected = digests::expected(headers).map_err(bad_digest)?;
    let given = target
        .name
        .or_else(|| query.name.clone())
        .or_else(|| header_name(headers));
    // curl declares everything that is not a file as a form.
    let declared =
        content_type(headers)?.filter(|text| essence(text) != "application/x-www-form-urlencoded");
    let before = target
        .blob
        .map(|blob| service.blobs.current_payload(blob))
        .transpose()?
        .flatten();
    let before = before.as_ref();
    // A client that cannot read a blob must not learn its name, or publish what others will write
    // to it.
    let is_blind =
        target.blob.is_some() && target.object.is_none() && !auth::may_read_target(request);
    if is_blind && query.public.is_some() && query.is_public(service, None)? {
        return Err(Denial::Lacks(Right::Read).into());
    }
    let (kind, mut detector) = if let Some(object) = &target.object {
        (
            PayloadKind::Object(Arc::clone(object)),
            TypeDetector::new(declared, Some(base_name(&object.key)))?,
        )
    } else {
        refuse_coding(headers)?;
        let (file_name, detector) = named(
            file_name(given.as_deref())?,
            declared,
            before.filter(|_| !is_blind),
        )?;
        (
            PayloadKind::Blob(Blob {
                file_name,
                is_public: query.is_public(service, before)?,
                expires,
            }),
            detector,
        )
    };
    let author = auth::principal(request);

    let length = body::content_length(headers).unwrap_or_default();
    service.blobs.check_size(length)?;
    let quotas = &service.blobs.quotas;
    let mut meter = quotas
        .meter(&author, body::content_length(headers), || {
            Some(quotas.demand_of(target.object.as_deref()?))
        })
        .await?;
    let permit = service.blobs.admit(client_of(request), length).await?;
    let client_timeout = service.settings.client_timeout;
    let bytes = body
        .clone()
        .map_err(|error| body::cut(error, client_timeout))
        .inspect_ok(|bytes| detector.read(bytes));
    let write = service.blobs.target(
        target.blob,
        target.object.as_ref().map(|object| object.bucket.as_str()),
        &options,
    )?;
    let kept = service
        .blobs
        .receive(
            write,
            target.object.as_deref(),
            Shape::DigestedFile,
            bytes.map(|chunk| meter.take(chunk?)),
        )
        .await?;
    drop(permit);
    check_digest(&expected, kept.sha256)?;
    let bucket = target
        .object
        .is_some()
        .then(|| RequiredBucket::CreatedBy(author.clone()));
    let arrived = Arrived {
        kept,
        media_type: detector.media_type(),
        kind,
        author,
    };
    let written = match bucket {
        Some(bucket) => vec![service.buckets.put(arrived, options, bucket).await?],
        None => publish(upload, target.blob, vec![arrived], options).await?,
    };
    answer(upload, &written).await
}

async fn form(upload: &Upload) -> Result<HttpResponse, Error> {
    let Upload {
        request,
        query,
        service,
        body,
    } = upload;
    let headers = request.headers();
    let copies = upload.copies().await?;
    refuse_partial(headers)?;
    refuse_coding(headers)?;
    let expires = query.expires(service.now())?;
    let options = options(headers, copies)?;
    service.blobs.check_condition(None, &options).await?;
    let expected = digests::expected(headers).map_err(bad_digest)?;
    let client_timeout = service.settings.client_timeout;
    let unnamed = Blob {
        file_name: None,
        is_public: query.is_public(service, None)?,
        expires,
    };
    let author = auth::principal(request);
    // The length of a form is more than that of its files.
    let mut meter = service.blobs.quotas.meter(&author, None, || None).await?;
    let permit = service
        .blobs
        .admit(
            client_of(request),
            body::content_length(headers).unwrap_or_default(),
        )
        .await?;

    let mut body = if expected.is_empty() {
        body.clone()
    } else {
        body.clone().digested()
    };
    let arrived = files(
        service,
        Multipart::new(headers, body.clone()),
        &mut meter,
        (&unnamed, &options),
        &author,
    )
    .await?;
    body::finish(&mut body, client_timeout).await?;
    check_digest(&expected, body.digest())?;
    drop(permit);
    if arrived.is_empty() {
        return Err(Error::Invalid(
            "no-file",
            "The form contains no file. At least one part must have a file name.".to_owned(),
        ));
    }
    let written = publish(upload, None, arrived, options).await?;
    answer(upload, &written).await
}

/// Publishes blobs. Their lifetime begins now, because the upload may have been long, or the time
/// unknown at its start.
async fn publish(
    upload: &Upload,
    blob: Option<BlobId>,
    mut arrived: Vec<Arrived>,
    options: WriteOptions,
) -> Result<Vec<Written>, Error> {
    let expires = upload.query.expires(upload.service.now())?;
    for each in &mut arrived {
        if let PayloadKind::Blob(blob) = &mut each.kind {
            blob.expires = expires;
        }
    }
    upload.service.blobs.publish(blob, arrived, options).await
}

/// Receives every file of a form; other fields are read and dropped. Each file gets the fields of
/// `unnamed`.
async fn files(
    service: &Service,
    mut form: Multipart,
    meter: &mut UploadMeter,
    (unnamed, options): (&Blob, &WriteOptions),
    author: &Principal,
) -> Result<Vec<Arrived>, Error> {
    let client_timeout = service.settings.client_timeout;
    let mut arrived = Vec::new();
    while let Some(mut field) = form
        .try_next()
        .await
        .map_err(|error| body::bad_form(error, client_timeout))?
    {
        let Some(given) = part_name(&field) else {
            while field
                .try_next()
                .await
                .map_err(|error| body::bad_form(error, client_timeout))?
                .is_some()
            {}
            continue;
        };
        if arrived.len() == MAX_FILES {
            return Err(Error::Invalid(
                "too-many-files",
                format!("A form may have at most {MAX_FILES} files."),
            ));
        }
        let expected = digests::expected(field.headers()).map_err(bad_digest)?;
        let file_name = file_name(Some(&given))?;
        // Browsers send this type for a file whose type they do not know.
        let declared = content_type(field.headers())?.filter(|text| essence(text) != BYTES);
        let mut detector = TypeDetector::new(declared, file_name.as_deref())?;
        let md5 = content_md5::expected(field.headers())?;
        let bytes = content_md5::verified(&mut field, md5)
            .map_err(|error| body::bad_form(error, client_timeout))
            .inspect_ok(|bytes| detector.read(bytes));
        let kept = service
            .blobs
            .receive(
                service.blobs.target(None, None, options)?,
                None,
                Shape::DigestedFile,
                bytes.map(|chunk| meter.take(chunk?)),
            )
            .await?;
        check_digest(&expected, kept.sha256)?;
        let kind = PayloadKind::Blob(Blob {
            file_name,
            ..unnamed.clone()
        });
        arrived.push(Arrived {
            kept,
            media_type: detector.media_type(),
            kind,
            author: author.clone(),
        });
    }
    Ok(arrived)
}

/// The file name of a part; `None` if it is no file. If nothing was chosen in a field, browsers
/// send an empty name.
fn part_name(field: &Field) -> Option<String> {
    let disposition = field.content_disposition()?;
    disposition_name(disposition).filter(|name| !name.is_empty())
}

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
    // The response describes the restored version, which the client has not sent.
    [Right::Write, Right::Read]
        .into_iter()
        .try_for_each(|right| auth::check(request, right, Resource::Blob(blob)))?;
    let version = version.parse::<VersionId>()?;
    service.authorize_rewrite(&auth::principal(request), blob, version)?;
    let options = options(request.headers(), copies)?;
    let client_timeout = service.settings.client_timeout;
    while let Some(chunk) = body.next().await {
        if !chunk
            .map_err(|error| body::cut(error, client_timeout))?
            .is_empty()
        {
            return Err(Error::Invalid(
                "unexpected-body",
                "`from_version` copies an existing version, so the request must not have a body."
                    .to_owned(),
            ));
        }
    }
    let written = service
        .blobs
        .restore(auth::principal(request), blob, version, &options)
        .await?;
    answer(upload, &[written]).await
}

async fn answer(
    Upload {
        request,
        query,
        service,
        ..
    }: &Upload,
    written: &[Written],
) -> Result<HttpResponse, Error> {
    if query.visible.is_some() {
        join_all(
            written
                .iter()
                .map(|written| service.blobs.make_visible(written.blob)),
        )
        .await;
    }
    let base_url = base_url_of(request, &service.settings);
    let described = written
        .iter()
        .map(|written| describe(request, service, &base_url, written, query))
        .collect::<Result<Vec<_>, _>>()?;
    let mut answer = if written
        .iter()
        .any(|written| Some(written.copies) < query.copies)
    {
        HttpResponse::Accepted()
    } else if written.iter().all(|written| written.replaced) {
        HttpResponse::Ok()
    } else {
        HttpResponse::Created()
    };
    answer
        .insert_header((header::VARY, "Accept"))
        .insert_header(NO_STORE);
    if written.iter().any(|written| written.copies == 1) {
        answer.insert_header(ONE_COPY);
    }
    if let [written] = written {
        let location = if written.blob.is_of_key() {
            link_of(&base_url, written.blob, written.payload.as_ref())
        } else {
            link(&base_url, written.blob, None)
        };
        answer
            .insert_header((header::LOCATION, location))
            .insert_header(("Version", written.version.to_string()));
        if let Some(payload) = &written.payload {
            answer.insert_header((header::ETAG, gossip_cdn_schema::headers::etag_of(payload)));
        }
    }
    Ok(match (accept::form(request.headers()), &described[..]) {
        (accept::Form::Json, [blob]) => answer.json(blob),
        (accept::Form::Json, blobs) => answer.json(blobs),
        (accept::Form::Html, blobs) => page::uploaded(answer, blobs),
        (accept::Form::Link, blobs) => answer.content_type("text/plain; charset=utf-8").body(
            blobs
                .iter()
                .map(|blob| format!("{}\n", blob.url))
                .collect::<String>(),
        ),
    })
}

/// Describes a written blob. A private blob outside buckets gets a shared link, so that a browser
/// can open it.
fn describe(
    request: &HttpRequest,
    service: &Service,
    base_url: &str,
    written: &Written,
    query: &UploadQuery,
) -> Result<BlobResponse, Error> {
    let mut described = BlobResponse::new(
        base_url,
        written.blob,
        written.version,
        written.payload.as_ref(),
        service.now(),
    );
    // The restored settings of a bucket have no payload either.
    described.deleted = false;
    described.copies = query.copies.map(|_| written.copies);
    let is_private = service.settings.is_locked
        && written
            .payload
            .as_ref()
            .is_some_and(|payload| payload.object().is_none() && !payload.is_public_blob());
    // If the client chose the GUID, the link could open what others write to it.
    if is_private && (!request.extensions().contains::<BlobId>() || auth::may_read_target(request))
    {
        let token = service.sign_link(
            &auth::principal(request),
            &Shared::Blob(written.blob),
            shares::WEEK,
        )?;
        (described.url, described.until) = (
            format!("{}?{PARAMETER}={token}", described.url),
            Some(rfc3339(token.claims.until)),
        );
    }
    Ok(described)
}

/// The options of a write: its preconditions, and the name of the request if it has one.
pub(crate) fn options(headers: &HeaderMap, copies: Option<Copies>) -> Result<WriteOptions, Error> {
    let condition = preconditions_of(headers)
        .of_write()
        .map_err(|error| Error::Invalid("bad-precondition", error.to_string()))?;
    let bad_name = || {
        Error::Invalid(
            "bad-idempotency-key",
            "Idempotency-Key must be ASCII text, such as a new GUID.".to_owned(),
        )
    };
    let name = headers.get("idempotency-key").map(|name| {
        name.to_str()
            .ok()
            .filter(|name| !name.is_empty())
            .ok_or_else(bad_name)
    });
    Ok(WriteOptions {
        condition,
        name: name.transpose()?.map(str::to_owned),
        copies,
        ..WriteOptions::default()
    })
}

/// Refuses a body that is not a whole payload.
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
        // RFC 9110 section 14.5: a server without partial writes must not take a part for the
        // whole.
        return Err(Error::Invalid(
            "partial-upload",
            "Content-Range is not supported; upload the whole file in one request.".to_owned(),
        ));
    }
    Ok(())
}

/// Refuses a content coding, which only an object can keep.
fn refuse_coding(headers: &HeaderMap) -> Result<(), Error> {
    let codings = headers
        .get_all(header::CONTENT_ENCODING)
        .flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    if codings
        .into_iter()
        .all(|coding| coding.trim_ascii().eq_ignore_ascii_case(b"identity"))
    {
        Ok(())
    } else {
        Err(Error::ContentCoding)
    }
}

pub(crate) fn content_type(headers: &HeaderMap) -> Result<Option<&str>, Error> {
    let Some(value) = headers.get(header::CONTENT_TYPE) else {
        return Ok(None);
    };
    let text = value.to_str().map_err(|_| bad_media_type())?.trim();
    Ok(if text.is_empty() { None } else { Some(text) })
}

fn check_digest(expected: &digests::Expected, found: Option<Sha256Digest>) -> Result<(), Error> {
    if found.map_or(expected.is_empty(), |found| expected.is_met_by(found)) {
        Ok(())
    } else {
        Err(Error::Digest("SHA-256 digest".to_owned()))
    }
}

fn bad_digest(digests::MalformedDigest(field): digests::MalformedDigest) -> Error {
    Error::Invalid(
        "bad-digest",
        format!("{field} must have the form sha-256=:<base64 of 32 bytes>: (RFC 9530)."),
    )
}

/// The name and type of a raw body. Those that the request does not give stay as they were, but a
/// new name brings its own type.
fn named(
    name: Option<String>,
    declared: Option<&str>,
    before: Option<&PayloadRecord>,
) -> Result<(Option<String>, TypeDetector), Error> {
    Ok(match before {
        Some(before) if name.is_none() && declared.is_none() => (
            before.file_name().map(str::to_owned),
            TypeDetector::kept(&before.media_type, before.file_name()),
        ),
        before => {
            let detector = TypeDetector::new(declared, name.as_deref())?;
            (
                name.or_else(|| before?.file_name().map(str::to_owned)),
                detector,
            )
        }
    })
}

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

/// The name in the request's own `Content-Disposition`; `None` if it cannot be read.
fn header_name(headers: &HeaderMap) -> Option<String> {
    disposition_name(&ContentDisposition::from_raw(headers.get(header::CONTENT_DISPOSITION)?).ok()?)
}

fn disposition_name(disposition: &ContentDisposition) -> Option<String> {
    let extended = disposition
        .get_filename_ext()
        .and_then(|name| String::from_utf8(name.value.clone()).ok());
    extended.or_else(|| disposition.get_filename().map(ToOwned::to_owned))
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
            let (name, detector) = named(name.map(Into::into), declared, Some(&before))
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
