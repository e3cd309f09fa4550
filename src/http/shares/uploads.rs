//! What the holder of an upload link can reach: a `PUT` below its folder, and a page with a form.
//! These have the paths of objects, so OpenAPI describes them there.

use actix_web::guard::{GuardContext, fn_guard};
use actix_web::http::header;
use actix_web::web::{self, Data, Payload};
use actix_web::{HttpRequest, HttpResponse, Route};
use futures_util::TryStreamExt as _;
use gossip_cdn_schema::keys::{base_name, is_folder};
use gossip_cdn_server::assets::Assets;
use gossip_cdn_server::body::Body;
use gossip_cdn_server::page::{Page, Text};
use gossip_cdn_server::preconditions::preconditions_of;
use gossip_cdn_server::request::client_of;
use gossip_cdn_service::auth::{Exposure, Principal};
use gossip_cdn_service::{Error, Service};

use crate::auth::may::Target as _;
use crate::blobs::holders::qr_code;
use crate::blobs::upload::refuse_partial;
use crate::buckets::objects;
use crate::errors::{HttpError, refuse_upload};
use crate::key_path::KeyPath;
use crate::syntax::digests;
use crate::{NO_STORE, auth, body};

/// The place on a folder's page where its script puts the form.
pub(crate) const FORM: &str = "<section id=\"add\" class=\"card\"><p>To add files, enable \
                               JavaScript. With curl, put the file's name before the question \
                               mark of this link, and use <code>curl -T FILE \
                               LINK</code>.</p></section>";

/// The route of all uploads by a link.
pub(crate) fn upload_route() -> Route {
    let has_link = |request: &GuardContext<'_>| {
        request
            .req_data()
            .get()
            .is_some_and(Principal::has_upload_link)
    };
    web::put().guard(fn_guard(has_link)).to(upload)
}

/// The route of a folder whose link allows nothing but uploads.
pub(crate) fn form_route() -> Route {
    let is_blind = |request: &GuardContext<'_>| {
        let data = request.req_data();
        let is_folder = data
            .get::<KeyPath>()
            .is_some_and(|path| is_folder(&path.key));
        is_folder
            && request.head().method.is_safe()
            && data
                .get()
                .and_then(Principal::link)
                .is_some_and(|link| !link.may_read)
    };
    web::route().guard(fn_guard(is_blind)).to(form)
}

async fn upload(request: HttpRequest, service: Data<Service>, payload: Payload) -> HttpResponse {
    let body = Body::new(&request, payload, service.settings.client_timeout);
    Box::pin(store(&request, &service, body.clone()))
        .await
        .unwrap_or_else(|error| refuse_upload(&request, error, body))
}

/// Answers with the name that the file has got.
async fn store(
    request: &HttpRequest,
    service: &Service,
    body: Body,
) -> Result<HttpResponse, Error> {
    let path = KeyPath::of(request)?;
    let author = auth::principal(request);
    let headers = request.headers();
    refuse_partial(headers)?;
    let has_digest = !digests::expected(headers).is_ok_and(|expected| expected.is_empty());
    if request.query_string().contains('&')
        || preconditions_of(headers).must_be_evaluated(false)
        || has_digest
    {
        return Err(Error::Invalid(
            "bad-query",
            "An upload by a link takes no further parameter, precondition or digest.".to_owned(),
        ));
    }
    let chunks = body.map_err(|error| body::cut(error, service.settings.client_timeout));
    let key = service
        .upload_by_link(
            (&author, client_of(request)),
            objects::object(&path, headers)?,
            body::content_length(headers),
            chunks,
        )
        .await?;
    auth::allow(request, Exposure::Private);
    let name = base_name(&key);
    Ok(HttpResponse::Created()
        .insert_header(NO_STORE)
        .insert_header(header::ContentType::plaintext())
        .body(format!("{name}\n")))
}

async fn form(request: HttpRequest, service: Data<Service>) -> Result<HttpResponse, HttpError> {
    auth::allow(&request, Exposure::Private);
    if request
        .query_string()
        .split('&')
        .any(|parameter| parameter == "qr")
    {
        return Ok(qr_code(&request, &service, request.path())?);
    }
    let title = &format!("Send files to {}", KeyPath::of(&request)?.folder_name());
    let body = &format!(
        "<h1>{}</h1><p class=\"lead\">This link does not show what you or others have \
         sent.</p>{FORM}",
        Text(title)
    );
    Ok(Page {
        title,
        script: Some("shared/folder.js"),
        body,
        ..Page::default()
    }
    .respond(Assets(&[]), HttpResponse::Ok()))
}
