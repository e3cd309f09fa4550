//! Implements PostObject: an upload from an HTML form, which a signed policy authorizes.
//!
//! `s3s` may hold the whole file in memory, and refuses a form that was signed more than 15 minutes
//! ago. So this module reads the form itself. Its fields then take the place of the request's
//! headers, and the file is stored like the body of a PutObject.
//!
//! 1. The signature and the policy are checked before the first byte of the file is read.
//! 2. The policy must name the bucket, and cover every field.

mod policy;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::iter;
use std::ops::RangeInclusive;
use std::rc::Rc;

use actix_multipart::{Field, Multipart, MultipartError};
use actix_web::HttpResponse;
use actix_web::http::StatusCode;
use actix_web::http::header::{HeaderMap, HeaderName, HeaderValue};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use gossip_cdn_protocol::model::object::MAX_HEADERS;
use gossip_cdn_schema::keys::escaped;
use gossip_cdn_server::page::Text;
use s3s::dto;
use s3s::xml::{Deserialize as _, Deserializer};

use super::{Stored, new_object, store_object};
use crate::access::AccessCheck;
use crate::checksums::{BodyVerifier, body_error, md5_hex};
use crate::conditions;
use crate::errors::details::ErrorSubject;
use crate::errors::{ApiError, api_error};
use crate::parameters::{self, elements, table};
use crate::request::{Call, Request};
use crate::response::{ReadableBy, add_common_headers};
use crate::tags::key_and_value;

/// Most bytes of the fields before the file, names and values together. S3 allows 20 KB.
const MAX_FIELDS: usize = 64 << 10;
/// The memory of a form whose fields are being read: they, and the buffers of the parser and the
/// connection.
const FORM_MEMORY: usize = 4 * MAX_FIELDS;

/// The values of a form's fields, by their names in lowercase.
type Fields = BTreeMap<String, String>;

/// Authorizes a form that is posted to `bucket`, and stores its file.
pub(crate) async fn post_object(
    access: &AccessCheck,
    bucket: &str,
) -> Result<HttpResponse, ApiError> {
    let request = &access.request;
    access.begin_form(bucket);
    // The fields are read before the sender is known, so reserve memory for them. Once the form is
    // authorized, the limit on uploads takes over.
    let memory = request.reserve(FORM_MEMORY)?;
    let mut form = Multipart::new(request.http.headers(), request.body.clone());
    let (mut fields, file) = read_fields(&mut form).await?;

    if let Some(token) = fields.get("x-amz-security-token") {
        access.form_token.get_or_init(|| token.clone());
    }
    let credential = policy::verify_signature(access, &fields).await?;
    substitute_file_name(&mut fields, file_name(&file))?;
    let Some(key) = fields.get("key") else {
        return Err(api_error!(
            InvalidArgument,
            "The form needs a field named key, before the file."
        ));
    };
    let allowed_sizes = policy::check(&fields, bucket, request.service.now())?;
    let call = access
        .admit_form(credential, bucket, key, |name| fields.get(name).cloned())
        .await?;
    drop(memory);

    // A form has its parameters in its fields, so the request's own headers must not ask for
    // anything.
    parameters::check(request, &[])?;
    let call = Call {
        request: Rc::new(request.with_form(fields_as_headers(&fields)?)),
        ..call
    };
    let subject = ErrorSubject {
        bucket: Some(bucket),
        key: None,
        version_id: None,
    };
    let stored = Box::pin(store_file(&call, bucket, key, file, allowed_sizes))
        .await
        .map_err(|error| error.about(&call.request, subject))?;
    Ok(success_response(request, &fields, bucket, &stored))
}

/// Checks the fields of an authorized form, and stores its file like the body of a PutObject. Fails
/// if the size of the file is not among `allowed_sizes`.
async fn store_file(
    call: &Call,
    bucket: &str,
    key: &str,
    file: Field,
    allowed_sizes: RangeInclusive<u64>,
) -> Result<Stored, ApiError> {
    conditions::check(&call.request, "PostObject")?;
    parameters::check(&call.request, table::of("PostObject"))?;
    let new = new_object(call, bucket, key).await?;
    let verifier = BodyVerifier::new(call, None, None).await?;

    let (min_size, max_size) = allowed_sizes.into_inner();
    let size = Cell::new(0);
    let chunks = file.map(|chunk| {
        let chunk = chunk.map_err(form_error)?;
        size.set(size.get() + chunk.len() as u64);
        if size.get() > max_size {
            return Err(api_error!(
                EntityTooLarge,
                "The policy allows at most {max_size} bytes."
            ));
        }
        Ok(chunk)
    });
    // This is chained after the last chunk. It yields an error if the file is too small, before the
    // object is written, and otherwise nothing.
    let error_if_too_small = iter::from_fn(|| {
        if size.get() >= min_size {
            return None;
        }
        Some(Err(api_error!(
            EntityTooSmall,
            "The policy demands at least {min_size} bytes."
        )))
    });
    let chunks = chunks.chain(stream::iter(error_if_too_small));
    store_object(call, new, verifier, chunks).await
}

/// Converts an error of the form parser.
fn form_error(error: MultipartError) -> ApiError {
    if let MultipartError::Payload(error) = error {
        body_error(error.into())
    } else {
        api_error!(MalformedPOSTRequest, "The form cannot be read: {error}.")
    }
}

/// Reads the fields up to the file, and returns them with the unread file. As in S3, the fields
/// after the file are ignored.
async fn read_fields(form: &mut Multipart) -> Result<(Fields, Field), ApiError> {
    let mut fields = Fields::new();
    let mut bytes_left = MAX_FIELDS;
    while let Some(mut field) = form.try_next().await.map_err(form_error)? {
        let name = field.name().unwrap_or_default().to_ascii_lowercase();
        if name == "file" {
            return Ok((fields, field));
        }

        // The extra byte makes a field count even if its name and its value are empty.
        bytes_left = bytes_left
            .checked_sub(name.len() + 1)
            .ok_or_else(fields_too_long)?;
        let mut value = Vec::new();
        while let Some(chunk) = field.try_next().await.map_err(form_error)? {
            bytes_left = bytes_left
                .checked_sub(chunk.len())
                .ok_or_else(fields_too_long)?;
            value.extend_from_slice(&chunk);
        }

        match String::from_utf8(value) {
            Ok(value) if !fields.contains_key(&name) => {
                fields.insert(name, value);
            }
            Ok(_) | Err(_) => {
                return Err(api_error!(
                    InvalidArgument,
                    "The field {name:?} is repeated, or is not valid UTF-8."
                ));
            }
        }
    }
    Err(api_error!(
        InvalidArgument,
        "The form needs a field named file."
    ))
}

fn fields_too_long() -> ApiError {
    api_error!(
        MaxPostPreDataLengthExceededError,
        "The fields before the file must not exceed {MAX_FIELDS} bytes."
    )
}

/// Returns the name that the client has given its file, without folders. It is empty if there is
/// none.
fn file_name(file: &Field) -> &str {
    let path = file
        .content_disposition()
        .and_then(|disposition| disposition.get_filename())
        .unwrap_or_default();
    path.rsplit(['/', '\\']).next().unwrap_or_default()
}

/// Replaces `${filename}` with the name of the file, in all fields but the policy. Fails if that
/// would add more bytes than the headers of an object may have.
fn substitute_file_name(fields: &mut Fields, file_name: &str) -> Result<(), ApiError> {
    const VARIABLE: &str = "${filename}";

    let occurrences: usize = fields
        .values()
        .map(|value| value.matches(VARIABLE).count())
        .sum();
    if occurrences * file_name.len() > MAX_HEADERS {
        return Err(api_error!(
            InvalidArgument,
            "The fields of the form are too long with this file name."
        ));
    }

    for (name, value) in fields {
        if name != "policy" {
            *value = value.replace(VARIABLE, file_name);
        }
    }
    Ok(())
}

/// Converts the fields of a form into the headers of an equivalent PutObject.
fn fields_as_headers(fields: &Fields) -> Result<HeaderMap, ApiError> {
    let mut headers = HeaderMap::new();
    for (field, value) in fields {
        if field == "key" || policy::is_exempt(field) {
            continue;
        }
        let (name, value) = match field.as_str() {
            "acl" => ("x-amz-acl", value.clone()),
            "tagging" => ("x-amz-tagging", tagging_as_header(value)?),
            name => (name, value.clone()),
        };

        let invalid = || api_error!(InvalidArgument, "The field {name:?} is not a valid header.");
        headers.insert(
            HeaderName::try_from(name).map_err(|_| invalid())?,
            HeaderValue::try_from(value).map_err(|_| invalid())?,
        );
    }
    Ok(headers)
}

/// Converts the XML document in the field `tagging` into the value of an `x-amz-tagging` header.
fn tagging_as_header(xml: &str) -> Result<String, ApiError> {
    elements::check(xml.as_bytes(), table::of("PutObjectTagging"))?;
    let Ok(tagging) = dto::Tagging::deserialize(&mut Deserializer::new(xml.as_bytes())) else {
        return Err(api_error!(
            MalformedXML,
            "The field tagging is not a valid Tagging document."
        ));
    };

    let pairs = tagging.tag_set.into_iter().map(key_and_value);
    Ok(form_urlencoded::Serializer::new(String::new())
        .extend_pairs(pairs)
        .finish())
}

/// Returns the response to a form whose file is stored: the redirect or the status that its fields
/// ask for, and 204 by default.
fn success_response(
    request: &Request,
    fields: &Fields,
    bucket: &str,
    stored: &Stored,
) -> HttpResponse {
    let field = |name| fields.get(name).map_or("", String::as_str);
    let key = field("key");
    let etag = format!("\"{}\"", md5_hex(stored.digests.md5));

    let redirect = [field("success_action_redirect"), field("redirect")]
        .into_iter()
        .find(|url| url.starts_with("http://") || url.starts_with("https://"));
    let status = match field("success_action_status") {
        _ if redirect.is_some() => StatusCode::SEE_OTHER,
        "200" => StatusCode::OK,
        "201" => StatusCode::CREATED,
        _ => StatusCode::NO_CONTENT,
    };
    let location = match redirect {
        Some(url) => redirect_location(url, bucket, key, &etag),
        None => format!("{}/{}", request.url().trim_end_matches('/'), escaped(key)),
    };

    let mut response = HttpResponse::build(status);
    response.insert_header(("ETag", etag.as_str()));
    response.insert_header(("Location", location.as_str()));
    for (name, value) in &stored.headers {
        response.insert_header((name.as_str(), value.as_bytes()));
    }
    add_common_headers(request, &mut response, "", ReadableBy::AnyOrigin);
    if status != StatusCode::CREATED {
        return response.finish();
    }

    let mut xml = String::from(r#"<?xml version="1.0" encoding="UTF-8"?><PostResponse>"#);
    for (name, text) in [
        ("Location", location.as_str()),
        ("Bucket", bucket),
        ("Key", key),
        ("ETag", &etag),
    ] {
        xml += &format!("<{name}>{}</{name}>", Text(text));
    }
    xml += "</PostResponse>";
    response.content_type("application/xml").body(xml)
}

/// Appends the bucket, the key and the entity tag of the new object to the query of `url`.
fn redirect_location(url: &str, bucket: &str, key: &str, etag: &str) -> String {
    let query = form_urlencoded::Serializer::new(String::new())
        .extend_pairs([("bucket", bucket), ("key", key), ("etag", etag)])
        .finish();
    let separator = if url.contains('?') { '&' } else { '?' };
    format!("{url}{separator}{query}")
}
