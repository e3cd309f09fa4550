//! Handles request bodies and multipart forms that are truncated, stalled or malformed, by
//! converting each failure to a service error. Limits the memory and time of bodies that are
//! buffered as a whole.

pub(crate) mod content_md5;

use std::io;

use actix_multipart::MultipartError;
use actix_web::error::PayloadError;
use actix_web::http::header::{self, HeaderMap};
use actix_web::web::Json;
use actix_web::{FromRequest, HttpRequest, dev};
use futures_util::StreamExt as _;
use futures_util::future::LocalBoxFuture;
use gossip_cdn_server::body::Body;
use gossip_cdn_server::pool::Permit;
use gossip_cdn_server::request::client_of;
use gossip_cdn_server::timeout::ClientTimeout;
use gossip_cdn_service::Error;
use serde::de::DeserializeOwned;

use crate::auth::service_of;
use crate::errors::HttpError;

/// Most bytes that may follow the last part of a form.
const MAX_EPILOGUE: u64 = 64 << 10;
/// The limit of actix-web for a JSON body, in bytes.
const MAX_JSON: usize = 2 << 20;

/// Reserves memory for a body that is buffered as a whole, and has at most `most` bytes.
pub(crate) fn reserve(request: &HttpRequest, most: usize) -> Result<Permit, Error> {
    let length = content_length(request.headers()).and_then(|length| usize::try_from(length).ok());
    service_of(request)?.pools.admit_body(
        client_of(request),
        length.map_or(most, |length| length.min(most)),
    )
}

/// Extracts a JSON body like [`Json`], but within the client's share of memory, and with a time
/// limit.
pub(crate) struct JsonBody<T>(pub(crate) T);

impl<T: DeserializeOwned + 'static> FromRequest for JsonBody<T> {
    type Error = actix_web::Error;
    type Future = LocalBoxFuture<'static, actix_web::Result<Self>>;

    fn from_request(request: &HttpRequest, payload: &mut dev::Payload) -> Self::Future {
        let request = request.clone();
        let mut payload = payload.take();
        Box::pin(async move {
            let _memory = reserve(&request, MAX_JSON).map_err(HttpError::from)?;
            let limits = service_of(&request)
                .map_err(HttpError::from)?
                .settings
                .client_timeout;
            let json =
                tokio::time::timeout(limits.idle, Json::<T>::from_request(&request, &mut payload))
                    .await;
            Ok(Self(
                json.map_err(|_| HttpError::from(Error::BodyStalled(limits)))??
                    .into_inner(),
            ))
        })
    }
}

/// Reads what follows a form's last part, to make sure that the body is complete.
pub(crate) async fn finish(body: &mut Body, client_timeout: ClientTimeout) -> Result<(), Error> {
    let mut size = 0;
    while let Some(chunk) = body.next().await {
        size += chunk.map_err(|error| cut(error, client_timeout))?.len() as u64;
        if size > MAX_EPILOGUE {
            return Err(Error::Invalid(
                "bad-form",
                "The form has too much data after its closing boundary.".to_owned(),
            ));
        }
    }
    Ok(())
}

/// Why a body ended early.
pub(crate) fn cut(error: PayloadError, client_timeout: ClientTimeout) -> Error {
    if content_md5::is_mismatch(&error) {
        return Error::Digest("Content-MD5".to_owned());
    }
    let stalled =
        matches!(&error, PayloadError::Io(error) if error.kind() == io::ErrorKind::TimedOut);
    if stalled {
        Error::BodyStalled(client_timeout)
    } else {
        Error::BodyCut(error.to_string())
    }
}

/// Why a form ended early, or cannot be read.
pub(crate) fn bad_form(error: MultipartError, client_timeout: ClientTimeout) -> Error {
    if let MultipartError::Payload(error) = error {
        cut(error, client_timeout)
    } else if matches!(error, MultipartError::Incomplete) {
        Error::BodyCut("the form has no closing boundary".to_owned())
    } else {
        Error::Invalid("bad-form", format!("The form cannot be read: {error}."))
    }
}

/// The length of the body that a request announces.
pub(crate) fn content_length(headers: &HeaderMap) -> Option<u64> {
    headers
        .get(header::CONTENT_LENGTH)?
        .to_str()
        .ok()?
        .parse()
        .ok()
}
