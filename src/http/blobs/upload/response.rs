//! Builds the response to a successful upload: its status, its headers, and the URLs of the blobs
//! as text, JSON or HTML.

use actix_web::http::{StatusCode, header};
use actix_web::{HttpMessage as _, HttpResponse};
use futures_util::future::join_all;
use gossip_cdn_protocol::BlobId;
use gossip_cdn_protocol::io::Written;
use gossip_cdn_protocol::model::grant::link::PARAMETER;
use gossip_cdn_schema::blobs::BlobResponse;
use gossip_cdn_schema::headers::{ONE_COPY, etag_of};
use gossip_cdn_schema::links::{link, link_of};
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_service::Error;
use gossip_cdn_service::auth::Shared;

use super::Upload;
use crate::links::base_url_of;
use crate::syntax::accept;
use crate::{NO_STORE, auth, page, shares};

/// Responds to an upload that has made `writes`, one for each file. With `?visible`, first waits
/// for the other nodes to learn of them.
pub(super) async fn respond(upload: &Upload, writes: &[Written]) -> Result<HttpResponse, Error> {
    let Upload {
        request,
        query,
        service,
        ..
    } = upload;
    if query.visible.is_some() {
        let waits = writes
            .iter()
            .map(|written| service.blobs.make_visible(written.blob));
        join_all(waits).await;
    }

    let base_url = base_url_of(request, &service.settings);
    let mut blobs = Vec::with_capacity(writes.len());
    for written in writes {
        blobs.push(describe(upload, &base_url, written)?);
    }

    let mut response = HttpResponse::build(status_of(writes, query.copies));
    response
        .insert_header((header::VARY, "Accept"))
        .insert_header(NO_STORE);
    if writes.iter().any(|written| written.copies == 1) {
        response.insert_header(ONE_COPY);
    }
    if let [written] = writes {
        // An object is located by its bucket and key, and any other blob by its GUID alone.
        let location = if written.blob.is_of_key() {
            link_of(&base_url, written.blob, written.payload.as_ref())
        } else {
            link(&base_url, written.blob, None)
        };
        response
            .insert_header((header::LOCATION, location))
            .insert_header(("Version", written.version.to_string()));
        if let Some(payload) = &written.payload {
            response.insert_header((header::ETAG, etag_of(payload)));
        }
    }

    Ok(match accept::form(request.headers()) {
        accept::Form::Json => match &blobs[..] {
            [blob] => response.json(blob),
            blobs => response.json(blobs),
        },
        accept::Form::Html => page::uploaded(response, &blobs),
        accept::Form::Link => {
            let urls: String = blobs.iter().map(|blob| format!("{}\n", blob.url)).collect();
            response
                .content_type("text/plain; charset=utf-8")
                .body(urls)
        }
    })
}

/// Returns 202 if a file has fewer copies than the client requested, 200 if every write replaced a
/// file, and 201 otherwise.
fn status_of(writes: &[Written], requested_copies: Option<usize>) -> StatusCode {
    if let Some(requested) = requested_copies
        && writes.iter().any(|written| written.copies < requested)
    {
        StatusCode::ACCEPTED
    } else if writes.iter().all(|written| written.replaced) {
        StatusCode::OK
    } else {
        StatusCode::CREATED
    }
}

/// Describes a written blob. A private blob outside buckets gets a shared link as its URL, so that
/// a browser can open it.
fn describe(upload: &Upload, base_url: &str, written: &Written) -> Result<BlobResponse, Error> {
    let Upload {
        request,
        query,
        service,
        ..
    } = upload;
    let payload = written.payload.as_ref();
    let mut blob = BlobResponse::new(
        base_url,
        written.blob,
        written.version,
        payload,
        service.now(),
    );
    // `BlobResponse::new` takes a missing payload for a deletion. But this request has deleted
    // nothing: restoring the settings of a bucket also writes a version without a payload.
    blob.deleted = false;
    if query.copies.is_some() {
        blob.copies = Some(written.copies);
    }

    // Only a locked node (one that requires access keys) has private blobs.
    let is_private = service.settings.is_locked
        && payload.is_some_and(|payload| payload.object().is_none() && !payload.is_public_blob());
    if !is_private || !service.signs_links_for(&auth::principal(request)) {
        return Ok(blob);
    }
    // If the client chose the GUID, a link would let it read what others write to that blob later.
    let client_chose_guid = request.extensions().contains::<BlobId>();
    if client_chose_guid && !auth::may_read_target(request) {
        return Ok(blob);
    }

    let token = service.sign_link(
        &auth::principal(request),
        &Shared::Blob(written.blob),
        shares::WEEK,
    )?;
    blob.url = format!("{}?{PARAMETER}={token}", blob.url);
    blob.until = Some(rfc3339(token.contents.until));
    Ok(blob)
}
