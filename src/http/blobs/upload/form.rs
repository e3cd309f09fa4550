//! Stores the files of a `multipart/form-data` upload, each as a new blob.

use actix_multipart::{Field, Multipart};
use actix_web::HttpResponse;
use futures_util::{StreamExt as _, TryStreamExt as _};
use gossip_cdn_protocol::model::version::{Blob, PayloadKind};
use gossip_cdn_schema::headers::essence;
use gossip_cdn_server::write_queue::{Ticket, Uploader};
use gossip_cdn_service::Error;
use gossip_cdn_service::auth::Principal;
use gossip_cdn_service::blobs::{Arrived, Shape, WriteOptions};
use gossip_cdn_service::media::{BYTES, TypeDetector};
use gossip_cdn_service::quota::UploadMeter;

use super::{
    Upload, bad_digest, check_digest, content_type, disposition_name, file_name, publish,
    refuse_coding, refuse_partial, response, write_options,
};
use crate::auth;
use crate::body::{self, content_md5};
use crate::syntax::digests;

/// The maximum number of files in one form.
const MAX_FILES: usize = 1000;

/// Receives all files of a form, and publishes them once the whole body has arrived and matches its
/// digest.
pub(super) async fn store(upload: &Upload) -> Result<HttpResponse, Error> {
    let Upload {
        request,
        query,
        service,
        ..
    } = upload;
    let headers = request.headers();
    let copies = upload.copies().await?;
    refuse_partial(headers)?;
    refuse_coding(headers)?;
    let expires = query.expires(service.now())?;
    let options = write_options(service, request, copies)?;
    service.blobs.check_condition(None, &options).await?;
    let expected_digests = digests::expected(headers).map_err(bad_digest)?;
    let template = Blob {
        file_name: None,
        is_public: query.is_public(service, None)?,
        expires,
    };
    let author = auth::principal(request);
    // The meter charges each chunk to the quotas. It gets no announced length, because a form is
    // longer than its files, and no bucket, because these blobs are outside buckets.
    let mut meter = service.blobs.quotas.meter(&author, None, || None).await?;

    let length = body::content_length(headers).unwrap_or(0);
    let ticket = service.blobs.admit(Uploader::of(request), length).await?;
    let mut body = if expected_digests.is_empty() {
        upload.body.clone()
    } else {
        upload.body.clone().digested()
    };
    let form = Multipart::new(headers, body.clone());
    let files = receive_files(
        upload, &ticket, form, &mut meter, &template, &options, &author,
    )
    .await?;
    body::read_epilogue(&mut body, service.settings.client_timeout).await?;
    check_digest(&expected_digests, body.digest())?;

    if files.is_empty() {
        let detail = "The form contains no file. At least one part must have a file name.";
        return Err(Error::Invalid("no-file", detail.to_owned()));
    }
    let total_size = files.iter().map(|file| file.kept.extent.size).sum();
    ticket.on_block(total_size).await?;
    let written = publish(upload, None, files, options).await?;
    response::respond(upload, &written).await
}

/// Receives every file of `form` without publishing it, and discards the other fields. Each file
/// gets its own name, and the other metadata of `template`.
async fn receive_files(
    upload: &Upload,
    ticket: &Ticket,
    mut form: Multipart,
    meter: &mut UploadMeter,
    template: &Blob,
    options: &WriteOptions,
    author: &Principal,
) -> Result<Vec<Arrived>, Error> {
    let Upload { service, query, .. } = upload;
    let form_error = |error| body::form_error(error, service.settings.client_timeout);
    let mut files = Vec::new();
    while let Some(mut field) = form.try_next().await.map_err(form_error)? {
        let Some(given_name) = field_file_name(&field) else {
            // The field is not a file, so skip its content.
            while field.try_next().await.map_err(form_error)?.is_some() {}
            continue;
        };
        if files.len() == MAX_FILES {
            let detail = format!("A form may have at most {MAX_FILES} files.");
            return Err(Error::Invalid("too-many-files", detail));
        }

        let expected_digests = digests::expected(field.headers()).map_err(bad_digest)?;
        let file_name = file_name(Some(&given_name))?;
        // Browsers send this type for a file whose type they do not know.
        let declared_type = content_type(field.headers())?.filter(|text| essence(text) != BYTES);
        let mut detector = TypeDetector::new(declared_type, file_name.as_deref())?;
        let expected_md5 = content_md5::expected(field.headers())?;

        let stages = service.blobs.stages().clone();
        let chunks = content_md5::verified(&mut field, expected_md5, stages).map(|chunk| {
            let chunk = chunk.map_err(form_error)?;
            detector.read(&chunk);
            meter.take(chunk)
        });
        let destination = service.blobs.target(None, None, options)?;
        let plan = service
            .encryption
            .plan_blob(None, template.is_public, query.encrypt)?;
        let kept = service
            .blobs
            .receive(ticket, destination, plan, Shape::DigestedFile, chunks)
            .await?;
        check_digest(&expected_digests, kept.sha256)?;
        // The file is written only when the whole form has arrived.
        ticket.give_up_place();

        files.push(Arrived {
            kept,
            media_type: detector.media_type(),
            kind: PayloadKind::Blob(Blob {
                file_name,
                ..template.clone()
            }),
            author: author.clone(),
        });
    }
    Ok(files)
}

/// Returns the file name of a form field, or `None` if the field is not a file. Browsers send an
/// empty name for a file input in which nothing was chosen.
fn field_file_name(field: &Field) -> Option<String> {
    let disposition = field.content_disposition()?;
    disposition_name(disposition).filter(|name| !name.is_empty())
}
