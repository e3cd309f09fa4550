//! Handles request bodies and multipart forms that are truncated, stalled or malformed, by
//! converting each failure to a service error. Limits the memory and time of bodies that are
//! buffered as a whole.

pub(crate) mod content_md5;

use std::io;

use actix_multipart::MultipartError;
use actix_web::error::PayloadError;
use actix_web::http::StatusCode;
use actix_web::http::header::{self, HeaderMap};
use actix_web::web::{Bytes, Json, Payload};
use actix_web::{FromRequest, HttpRequest, dev};
use futures_util::StreamExt as _;
use futures_util::future::LocalBoxFuture;
use gossip_cdn_server::body::{Body, bytes_to_reserve};
use gossip_cdn_server::problem::Problem;
use gossip_cdn_server::request::client_of;
use gossip_cdn_server::timeout::ClientTimeout;
use gossip_cdn_service::Error;
use serde::de::DeserializeOwned;

use crate::auth::service_of;
use crate::errors::HttpError;

/// The maximum number of bytes that may follow the closing boundary of a form.
const MAX_EPILOGUE: u64 = 64 << 10;
/// The limit of actix-web for a JSON body, in bytes.
const MAX_JSON: usize = 2 << 20;

/// Reads a whole body into memory, which counts against its client's share. Returns `None` if the
/// body has more than `max_bytes`.
pub(crate) async fn buffer(
    request: &HttpRequest,
    body: &mut Body,
    max_bytes: usize,
) -> Result<Option<Bytes>, Error> {
    if content_length(request.headers()).is_some_and(|length| length > max_bytes as u64) {
        return Ok(None);
    }
    let service = service_of(request)?;
    let memory = service
        .pools
        .admit_body(client_of(request), bytes_to_reserve(request, max_bytes))?;
    match body.buffer(memory).await {
        Ok(bytes) => Ok(Some(bytes)),
        Err(PayloadError::Overflow) => Ok(None),
        Err(error) => Err(read_error(error, service.settings.client_timeout)),
    }
}

/// Extracts a JSON body like [`Json`], but within the client's share of memory, and with a time
/// limit.
pub(crate) struct JsonBody<T>(pub(crate) T);

impl<T: DeserializeOwned + 'static> FromRequest for JsonBody<T> {
    type Error = actix_web::Error;
    type Future = LocalBoxFuture<'static, actix_web::Result<Self>>;

    /// Buffers the body within the limits on its size, its time and its client's memory. Only then
    /// does the extractor of actix-web check its media type and parse it.
    fn from_request(request: &HttpRequest, payload: &mut dev::Payload) -> Self::Future {
        let request = request.clone();
        let payload = Payload::from_request(&request, payload);
        Box::pin(async move {
            let service = service_of(&request).map_err(HttpError::from)?;
            let mut body = Body::new(&request, payload.await?, service.settings.client_timeout);
            let Some(bytes) = buffer(&request, &mut body, MAX_JSON)
                .await
                .map_err(HttpError::from)?
            else {
                let why = format!("A JSON body may have at most {MAX_JSON} bytes.");
                return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "too-large", why).into());
            };
            let json = Json::<T>::from_request(&request, &mut bytes.into()).await?;
            Ok(Self(json.into_inner()))
        })
    }
}

/// Reads and discards what follows a form's closing boundary, to make sure that the body is
/// complete.
pub(crate) async fn read_epilogue(
    body: &mut Body,
    client_timeout: ClientTimeout,
) -> Result<(), Error> {
    let mut size = 0;
    while let Some(chunk) = body.next().await {
        let chunk = chunk.map_err(|error| read_error(error, client_timeout))?;
        size += chunk.len() as u64;
        if size > MAX_EPILOGUE {
            return Err(Error::Invalid(
                "bad-form",
                "The form has too much data after its closing boundary.".to_owned(),
            ));
        }
    }
    Ok(())
}

/// Converts an error from reading a request body to a service error.
pub(crate) fn read_error(error: PayloadError, client_timeout: ClientTimeout) -> Error {
    if content_md5::is_mismatch(&error) {
        return Error::Digest("Content-MD5".to_owned());
    }
    let is_stalled =
        matches!(&error, PayloadError::Io(error) if error.kind() == io::ErrorKind::TimedOut);
    if is_stalled {
        Error::BodyStalled(client_timeout)
    } else {
        Error::BodyCut(error.to_string())
    }
}

/// Converts an error from reading a multipart form to a service error.
pub(crate) fn form_error(error: MultipartError, client_timeout: ClientTimeout) -> Error {
    if let MultipartError::Payload(error) = error {
        read_error(error, client_timeout)
    } else if matches!(error, MultipartError::Incomplete) {
        Error::BodyCut("the form has no closing boundary".to_owned())
    } else {
        Error::Invalid("bad-form", format!("The form cannot be read: {error}."))
    }
}

/// Returns the value of `Content-Length`, or `None` if it is missing or malformed.
pub(crate) fn content_length(headers: &HeaderMap) -> Option<u64> {
    headers
        .get(header::CONTENT_LENGTH)?
        .to_str()
        .ok()?
        .parse()
        .ok()
}
