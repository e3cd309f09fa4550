//! The routes for a client with an upload link: a `PUT` below the link's folder, and a page with an
//! upload form. They share their paths with the routes of objects, whose OpenAPI description covers
//! them.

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
use gossip_cdn_server::write_queue::Uploader;
use gossip_cdn_service::auth::{Exposure, Principal};
use gossip_cdn_service::{Error, Service};

use crate::auth::may::Target as _;
use crate::blobs::holders::qr_code;
use crate::blobs::upload::refuse_partial;
use crate::buckets::objects;
use crate::errors::{HttpError, bad_query, refuse_upload};
use crate::key_path::KeyPath;
use crate::syntax::digests;
use crate::{NO_STORE, auth, body};

/// The section of a folder's page that the script replaces with an upload form.
pub(crate) const FORM: &str = "<section id=\"add\" class=\"card\"><p>To add files, enable \
                               JavaScript. With curl, put the file's name before the question \
                               mark of this link, and use <code>curl -T FILE \
                               LINK</code>.</p></section>";

/// Returns the route for `PUT` requests that were authenticated by an upload link.
pub(crate) fn upload_route() -> Route {
    let has_link = |request: &GuardContext<'_>| {
        request
            .req_data()
            .get()
            .is_some_and(Principal::has_upload_link)
    };
    web::put().guard(fn_guard(has_link)).to(upload)
}

/// Returns the route for the page of a folder whose link allows only uploads.
pub(crate) fn form_route() -> Route {
    web::route()
        .guard(fn_guard(opens_upload_only_folder))
        .to(form)
}

/// Returns whether the request reads a folder, with a link that does not allow reading its files.
fn opens_upload_only_folder(request: &GuardContext<'_>) -> bool {
    let data = request.req_data();
    let names_folder = data
        .get::<KeyPath>()
        .is_some_and(|path| is_folder(&path.key));
    let link = data.get::<Principal>().and_then(Principal::link);
    let is_upload_only = link.is_some_and(|link| !link.may_read);
    request.head().method.is_safe() && names_folder && is_upload_only
}

/// Handles a `PUT` with an upload link.
async fn upload(request: HttpRequest, service: Data<Service>, payload: Payload) -> HttpResponse {
    let body = Body::new(&request, payload, service.settings.client_timeout);
    Box::pin(store(&request, &service, body.clone()))
        .await
        .unwrap_or_else(|error| refuse_upload(&request, error, body))
}

/// Stores a file that is uploaded with a link, and responds with the name under which it was
/// stored.
async fn store(
    request: &HttpRequest,
    service: &Service,
    body: Body,
) -> Result<HttpResponse, Error> {
    let path = KeyPath::of(request)?;
    let author = auth::principal(request);
    let headers = request.headers();
    refuse_partial(headers)?;
    // The link's token is the only parameter allowed.
    let has_other_parameters = request.query_string().contains('&');
    let is_read = false;
    let has_precondition = preconditions_of(headers).must_be_evaluated(is_read);
    let has_digest = match digests::expected(headers) {
        Ok(expected) => !expected.is_empty(),
        Err(_malformed) => true,
    };
    if has_other_parameters || has_precondition || has_digest {
        return Err(bad_query(
            "An upload by a link takes no further parameter, precondition or digest.",
        ));
    }

    let chunks = body.map_err(|error| body::read_error(error, service.settings.client_timeout));
    let key = service
        .upload_by_link(
            &author,
            Uploader::of(request),
            objects::object_metadata(&path, headers)?,
            body::content_length(headers),
            headers
                .get("upload-visit")
                .map(header::HeaderValue::as_bytes),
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

/// Responds with a page that has only an upload form, or with the QR code of its link for `?qr`.
async fn form(request: HttpRequest, service: Data<Service>) -> Result<HttpResponse, HttpError> {
    auth::allow(&request, Exposure::Private);
    let wants_qr_code = request
        .query_string()
        .split('&')
        .any(|parameter| parameter == "qr");
    if wants_qr_code {
        return Ok(qr_code(&request, &service, request.path())?);
    }

    let title = format!("Send files to {}", KeyPath::of(&request)?.folder_name());
    let body = format!(
        "<h1>{}</h1><p class=\"lead\">This link does not show what you or others have \
         sent.</p>{FORM}",
        Text(&title)
    );
    let page = Page {
        title: &title,
        script: Some("shared/folder.js"),
        body: &body,
        ..Page::default()
    };
    Ok(page.respond(Assets(&[]), HttpResponse::Ok()))
}
