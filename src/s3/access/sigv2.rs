//! Verifies AWS Signature Version 2 (SigV2) in constant time, before the `s3s` crate sees the
//! request.
//!
//! `s3s` compares such a signature as an ordinary string, so its timing could show how much of a
//! guess is right. It still verifies the signature a second time, but gets only those that are
//! known to be right. A form never reaches `s3s`: see [`crate::write::form`].

use std::collections::BTreeSet;

use actix_web::http::header::HeaderName;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use gossip_cdn_protocol::model::grant::Secret;
use hmac::{Hmac, KeyInit as _, Mac as _};
use percent_encoding::percent_decode_str;
use s3s::auth::SecretKey;

use super::AccessCheck;
use crate::errors::{ApiError, api_error};
use crate::marks::bucket_in_host;
use crate::request::Request;

/// The query parameters that a signature covers, in the order in which it covers them. `s3s` must
/// use the same ones.
const SIGNED_PARAMETERS: &str = "accelerate acl analytics cors defaultObjectAcl delete inventory lifecycle location logging \
     metrics notification object-lock partNumber policy replication requestPayment \
     response-cache-control response-content-disposition response-content-encoding \
     response-content-language response-content-type response-expires restore select select-type \
     storageClass tagging torrent uploadId uploads versionId versioning versions website";

/// The signature of a request, from its `Authorization` header or from the query of a presigned
/// URL.
struct Signature<'a> {
    key_id: &'a str,
    value: String,
    /// When the request was made, or when the URL expires. Empty if `x-amz-date` has the time.
    time: &'a str,
}

impl<'a> Signature<'a> {
    /// `None` if the request does not claim to have a signature of this version.
    fn of(request: &'a Request) -> Result<Option<Self>, ApiError> {
        if let Some(value) = request.parameter("Signature") {
            let key_id = request.parameter("AWSAccessKeyId");
            let key_id = key_id.ok_or_else(|| {
                api_error!(
                    InvalidRequest,
                    "A presigned URL needs the parameter AWSAccessKeyId."
                )
            })?;
            // Some clients escape the signature twice.
            let value = percent_decode_str(value).decode_utf8_lossy().into_owned();
            return Ok(Some(Self {
                key_id,
                value,
                time: request.parameter("Expires").unwrap_or_default(),
            }));
        }
        let Some(credential) = request
            .header("authorization")
            .and_then(|text| text.strip_prefix("AWS "))
        else {
            return Ok(None);
        };
        let Some((key_id, value)) = credential.split_once(':') else {
            return Err(api_error!(
                InvalidArgument,
                "The Authorization header must have the form AWS ID:SIGNATURE."
            ));
        };
        let time = if request.header("x-amz-date").is_some() {
            ""
        } else {
            request.header("date").unwrap_or_default()
        };
        Ok(Some(Self {
            key_id,
            value: value.to_owned(),
            time,
        }))
    }
}

/// Verifies the SigV2 signature of a request, if it has one. Returns the path that `s3s` must be
/// given.
pub(crate) async fn verify(access: &AccessCheck) -> Result<String, ApiError> {
    let request = &access.request;
    let path = request.http.path();
    let Some(signature) = Signature::of(request)? else {
        return Ok(path.to_owned());
    };
    let secret = Box::pin(access.secret_of(signature.key_id)).await?;
    let mut spellings = vec![path.to_owned()];
    // boto3 signs the path of a bucket with a final slash, but sends it without. Both mean the
    // same.
    if path.len() > 1 && path.matches('/').count() == 1 && bucket_in_host(&request.http).is_none() {
        spellings.push(format!("{path}/"));
    }
    let is_signed = |path: &String| {
        sign(&secret, &string_to_sign(request, signature.time, path)).matches(&signature.value)
    };
    spellings
        .into_iter()
        .find(is_signed)
        .ok_or_else(ApiError::wrong_signature)
}

/// The signature of a text. A [`Secret`] can only be compared in constant time.
pub(crate) fn sign(secret: &SecretKey, text: &str) -> Secret {
    let mac = Hmac::<sha1::Sha1>::new_from_slice(secret.expose().as_bytes())
        .expect("HMAC takes keys of any length");
    Secret::new(STANDARD.encode(mac.chain_update(text).finalize().into_bytes()))
}

fn string_to_sign(request: &Request, time: &str, path: &str) -> String {
    let mut lines = vec![
        request.http.method().to_string(),
        request.header("content-md5").unwrap_or_default().to_owned(),
        request
            .header("content-type")
            .unwrap_or_default()
            .to_owned(),
        time.to_owned(),
    ];
    let headers = request.http.headers();
    let names: BTreeSet<&str> = headers
        .keys()
        .map(HeaderName::as_str)
        .filter(|name| name.starts_with("x-amz-"))
        .collect();
    for name in names {
        let values: Vec<&str> = headers
            .get_all(name)
            .filter_map(|value| str::from_utf8(value.as_bytes()).ok())
            .map(str::trim)
            .collect();
        lines.push(format!("{name}:{}", values.join(",")));
    }
    lines.push(canonical_resource(request, path));
    lines.join("\n")
}

/// The bucket, the key and the signed parameters of a request.
fn canonical_resource(request: &Request, path: &str) -> String {
    let mut resource = match bucket_in_host(&request.http) {
        Some(bucket) => format!("/{bucket}{path}"),
        None => path.to_owned(),
    };
    let mut separator = '?';
    for name in SIGNED_PARAMETERS.split(' ') {
        let Some(value) = request.parameter(name) else {
            continue;
        };
        resource.push(separator);
        resource.push_str(name);
        if !value.is_empty() {
            resource.push('=');
            resource.push_str(value);
        }
        separator = '&';
    }
    resource
}
