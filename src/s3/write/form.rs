//! Implements PostObject: an upload from an HTML form, which a signed policy authorizes.
//!
//! `s3s` would hold the whole file in memory, and refuse a form that was signed more than 15
//! minutes ago. So this module reads the form itself. Its fields then take the place of the
//! request's headers, and the file is stored like the body of a PutObject.
//!
//! 1. The signature and the policy are checked before the first byte of the file is read.
//! 2. The policy must name the bucket, and cover every field.

use std::cell::Cell;
use std::collections::BTreeMap;

use actix_multipart::{Field, Multipart, MultipartError};
use actix_web::HttpResponse;
use actix_web::http::header::{HeaderMap, HeaderName, HeaderValue};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use gossip_cdn_protocol::model::grant::Secret;
use gossip_cdn_protocol::model::object::MAX_HEADERS;
use gossip_cdn_protocol::{Sha256Digest, WallTime};
use gossip_cdn_schema::keys::escaped;
use gossip_cdn_server::page::Text;
use hmac::{Hmac, KeyInit as _, Mac as _};
use s3s::dto;
use s3s::post_policy::{PostPolicy, PostPolicyCondition};
use s3s::xml::{Deserialize as _, Deserializer};

use super::{described, put};
use crate::access::sigv2;
use crate::checksums::{CHECKSUM, Intake, cut, hex};
use crate::errors::{ApiError, api_error};
use crate::parameters::{self, elements, table};
use crate::{Call, wall_time};

/// Most bytes of the fields before the file, names and values together. S3 allows 20 KB.
const MAX_FIELDS: usize = 64 << 10;
/// The fields that a policy need not cover.
const UNCOVERED: [&str; 5] = [
    "awsaccesskeyid",
    "policy",
    "signature",
    "submit",
    "x-amz-signature",
];

/// The values of a form's fields, by their names in lowercase.
type Fields = BTreeMap<String, String>;

pub(crate) async fn post_object(call: &Call, bucket: &str) -> Result<HttpResponse, ApiError> {
    let mut form = Multipart::new(call.request.headers(), call.body.clone());
    let (mut fields, file) = read_fields(&mut form).await?;
    let name = file
        .content_disposition()
        .and_then(|disposition| disposition.get_filename())
        .unwrap_or_default();
    let is_signed = verify_signature(call, &fields).await?;
    fill_in(
        &mut fields,
        name.rsplit(['/', '\\']).next().unwrap_or_default(),
    )?;
    let key = fields.get("key").cloned().ok_or_else(|| {
        api_error!(
            InvalidArgument,
            "The form needs a field named key, before the file."
        )
    })?;
    let (least, most) = fields.get("policy").map_or(Ok((0, u64::MAX)), |policy| {
        check_policy(policy, &fields, bucket, call.now())
    })?;
    call.admit_form(is_signed, bucket, &key).await?;
    // A form has its parameters in its fields, so the request's own headers must not ask for
    // anything.
    parameters::check(call, &[])?;
    let headers = headers_of(&fields)?;
    call.form.get_or_init(|| headers);
    crate::conditions::check(call, "PostObject")?;
    parameters::check(call, table::of("PostObject"))?;

    let size = Cell::new(0);
    let counted = file.map_err(malformed).map(|chunk| {
        size.update(|size| size + chunk.as_ref().map_or(0, |chunk| chunk.len() as u64));
        if size.get() > most {
            Err(api_error!(
                EntityTooLarge,
                "The policy allows at most {most} bytes."
            ))
        } else {
            chunk
        }
    });
    let too_small = std::iter::from_fn(|| {
        (size.get() < least).then(|| {
            Err(api_error!(
                EntityTooSmall,
                "The policy demands at least {least} bytes."
            ))
        })
    });
    let described = described(call, bucket, &key).await?;
    let digests = put(
        call,
        described,
        Intake::new(call, None, None).await?,
        counted.chain(stream::iter(too_small)),
    )
    .await?;
    Ok(answer(
        call,
        &fields,
        bucket,
        &format!("\"{}\"", hex(digests.md5)),
    ))
}

fn malformed(error: MultipartError) -> ApiError {
    if let MultipartError::Payload(error) = error {
        cut(error.into())
    } else {
        api_error!(MalformedPOSTRequest, "The form cannot be read: {error}.")
    }
}

/// Reads the fields up to the file. As in S3, those after it are ignored.
async fn read_fields(form: &mut Multipart) -> Result<(Fields, Field), ApiError> {
    let mut fields = Fields::new();
    let mut room = MAX_FIELDS;
    let too_long = || {
        api_error!(
            MaxPostPreDataLengthExceededError,
            "The fields before the file must not exceed {MAX_FIELDS} bytes."
        )
    };
    while let Some(mut field) = form.try_next().await.map_err(malformed)? {
        let name = field.name().unwrap_or_default().to_ascii_lowercase();
        if name == "file" {
            return Ok((fields, field));
        }
        let mut value = Vec::new();
        room = room.checked_sub(name.len() + 1).ok_or_else(too_long)?;
        while let Some(chunk) = field.try_next().await.map_err(malformed)? {
            room = room.checked_sub(chunk.len()).ok_or_else(too_long)?;
            value.extend_from_slice(&chunk);
        }
        if String::from_utf8(value)
            .ok()
            .is_none_or(|value| fields.insert(name.clone(), value).is_some())
        {
            return Err(api_error!(
                InvalidArgument,
                "The field {name:?} is repeated, or is not valid UTF-8."
            ));
        }
    }
    Err(api_error!(
        InvalidArgument,
        "The form needs a field named file."
    ))
}

/// Checks the signature of the policy, in version 4 or 2. Returns false if the form has no trace of
/// one.
async fn verify_signature(call: &Call, fields: &Fields) -> Result<bool, ApiError> {
    let field = |name| fields.get(name).map(String::as_str);
    let (sent, expected) = match (
        field("policy"),
        field("x-amz-credential").zip(field("x-amz-signature")),
        field("awsaccesskeyid").zip(field("signature")),
    ) {
        (Some(policy), Some((credential, sent)), None)
            if field("x-amz-algorithm") == Some("AWS4-HMAC-SHA256") =>
        {
            let parts: Vec<_> = credential.rsplitn(5, '/').collect();
            let [end @ "aws4_request", service @ "s3", region, date, id] = parts[..] else {
                return Err(api_error!(
                    InvalidArgument,
                    "x-amz-credential must have the form ID/DATE/REGION/s3/aws4_request."
                ));
            };
            let first = format!("AWS4{}", call.secret_of(id).await?.expose());
            let signature = [region, service, end, policy]
                .into_iter()
                .fold(hmac_sha256(first.as_bytes(), date), |key, text| {
                    hmac_sha256(&key, text)
                });
            (sent, Secret::new(Sha256Digest(signature).to_string()))
        }
        (Some(policy), None, Some((id, sent))) => {
            (sent, sigv2::sign(&call.secret_of(id).await?, policy))
        }
        _ if UNCOVERED
            .iter()
            .all(|name| *name == "submit" || field(name).is_none()) =>
        {
            return Ok(false);
        }
        _ => {
            return Err(api_error!(
                InvalidArgument,
                "A signed form needs a policy, an access key id and one signature."
            ));
        }
    };
    if expected.matches(sent) {
        Ok(true)
    } else {
        Err(ApiError::wrong_signature())
    }
}

fn hmac_sha256(key: &[u8], text: &str) -> [u8; 32] {
    Hmac::<sha2::Sha256>::new_from_slice(key)
        .expect("HMAC takes keys of any length")
        .chain_update(text)
        .finalize()
        .into_bytes()
        .into()
}

/// Checks the form against its policy. Returns the least and the greatest size of the file.
fn check_policy(
    policy: &str,
    fields: &Fields,
    bucket: &str,
    now: WallTime,
) -> Result<(u64, u64), ApiError> {
    let mut document = STANDARD
        .decode(policy)
        .ok()
        .and_then(|json| serde_json::from_slice::<serde_json::Value>(&json).ok())
        .unwrap_or_default();
    if document["expiration"]
        .as_str()
        .is_some_and(|time| !time.contains('T'))
    {
        return Err(api_error!(
            InvalidPolicyDocument,
            "The expiration of a policy must be a time in ISO 8601."
        ));
    }
    // Some libraries write the limits of the size as texts.
    let conditions = document
        .get_mut("conditions")
        .and_then(serde_json::Value::as_array_mut)
        .into_iter()
        .flatten();
    for limit in conditions
        .filter(|condition| condition[0] == "content-length-range")
        .filter_map(|range| range.as_array_mut())
        .flatten()
    {
        if let Some(number) = limit.as_str().and_then(|text| text.parse::<u64>().ok()) {
            *limit = number.into();
        }
    }
    let policy = PostPolicy::from_base64(&STANDARD.encode(document.to_string()))
        .map_err(|error| api_error!(InvalidPolicyDocument, "The policy is not valid: {error}."))?;
    let refusal = |why: String| api_error!(AccessDenied, "The form violates its policy: {why}.");
    if wall_time(&policy.expiration)? <= now {
        return Err(refusal("the policy has expired".to_owned()));
    }
    let value_of = |name: &str| {
        if name == "bucket" {
            bucket
        } else {
            fields.get(name).map_or("", String::as_str)
        }
    };
    let mut sizes = (0, u64::MAX);
    let mut covered = Vec::from(UNCOVERED);
    for condition in &policy.conditions {
        let (field, holds) = match condition {
            PostPolicyCondition::Eq { field, value } => (field, value_of(field) == value),
            // A browser would use the last of several media types.
            PostPolicyCondition::StartsWith { field, prefix } if field == "content-type" => (
                field,
                value_of(field)
                    .split(',')
                    .all(|one| one.trim_start().starts_with(prefix)),
            ),
            PostPolicyCondition::StartsWith { field, prefix } => {
                (field, value_of(field).starts_with(prefix))
            }
            PostPolicyCondition::ContentLengthRange { min, max } => {
                sizes = (sizes.0.max(*min), sizes.1.min(*max));
                continue;
            }
        };
        holds
            .then(|| covered.push(field))
            .ok_or_else(|| refusal(format!("the condition on {field} does not hold")))?;
    }
    let mut names = fields
        .keys()
        .map(String::as_str)
        .filter(|name| !name.starts_with("x-ignore-") && !name.starts_with(CHECKSUM))
        .chain(["bucket"]);
    names
        .find(|name| !covered.contains(name))
        .map_or(Ok(sizes), |name| {
            Err(refusal(format!("the policy has no condition on {name}")))
        })
}

/// Puts the name of the file in the place of `${filename}`.
fn fill_in(fields: &mut Fields, name: &str) -> Result<(), ApiError> {
    const VARIABLE: &str = "${filename}";
    if name.len()
        * fields
            .values()
            .map(|value| value.matches(VARIABLE).count())
            .sum::<usize>()
        > MAX_HEADERS
    {
        return Err(api_error!(
            InvalidArgument,
            "The fields of the form are too long with this file name."
        ));
    }
    for (_, value) in fields.iter_mut().filter(|(field, _)| *field != "policy") {
        *value = value.replace(VARIABLE, name);
    }
    Ok(())
}

/// The headers of a PutObject that asks for the same.
fn headers_of(fields: &Fields) -> Result<HeaderMap, ApiError> {
    let mut headers = HeaderMap::new();
    for (name, value) in fields.iter().filter(|(name, _)| {
        !UNCOVERED.contains(&name.as_str()) && !name.starts_with("x-ignore-") && *name != "key"
    }) {
        let (name, value) = match name.as_str() {
            "acl" => ("x-amz-acl", value.clone()),
            "tagging" => {
                elements::check(value.as_bytes(), table::of("PutObjectTagging"))?;
                let tagging = dto::Tagging::deserialize(&mut Deserializer::new(value.as_bytes()));
                let tags = tagging
                    .map_err(|_| {
                        api_error!(
                            MalformedXML,
                            "The field tagging is not a valid Tagging document."
                        )
                    })?
                    .tag_set;
                let pairs = tags
                    .into_iter()
                    .map(|tag| (tag.key.unwrap_or_default(), tag.value.unwrap_or_default()));
                (
                    "x-amz-tagging",
                    form_urlencoded::Serializer::new(String::new())
                        .extend_pairs(pairs)
                        .finish(),
                )
            }
            name => (name, value.clone()),
        };
        let line = HeaderName::try_from(name)
            .ok()
            .zip(HeaderValue::try_from(value).ok());
        line.map(|(name, value)| headers.insert(name, value))
            .ok_or_else(|| {
                api_error!(InvalidArgument, "The field {name:?} is not a valid header.")
            })?;
    }
    Ok(headers)
}

/// The redirect or the status that the form asks for.
fn answer(call: &Call, fields: &Fields, bucket: &str, tag: &str) -> HttpResponse {
    let field = |name| fields.get(name).map_or("", String::as_str);
    let seen = call.request.connection_info();
    let key = field("key");
    let mut location = format!(
        "{}://{}{}/{}",
        seen.scheme(),
        seen.host(),
        call.request.path().trim_end_matches('/'),
        escaped(field("key"))
    );
    let redirect = [field("success_action_redirect"), field("redirect")]
        .into_iter()
        .find(|url| url.starts_with("http://") || url.starts_with("https://"));
    let mut answer = match (redirect, field("success_action_status")) {
        (Some(url), _) => {
            let query = form_urlencoded::Serializer::new(String::new())
                .extend_pairs([("bucket", bucket), ("key", key), ("etag", tag)])
                .finish();
            location = format!("{url}{}{query}", if url.contains('?') { '&' } else { '?' });
            HttpResponse::SeeOther()
        }
        (None, "200") => HttpResponse::Ok(),
        (None, "201") => HttpResponse::Created(),
        (None, _) => HttpResponse::NoContent(),
    };
    crate::headers::finish(
        call,
        answer
            .insert_header(("ETag", tag))
            .insert_header(("Location", location.as_str())),
        "",
    );
    if redirect.is_some() || field("success_action_status") != "201" {
        return answer.finish();
    }
    let elements = [
        ("Location", location.as_str()),
        ("Bucket", bucket),
        ("Key", key),
        ("ETag", tag),
    ];
    let elements: String = elements
        .iter()
        .map(|(name, text)| format!("<{name}>{}</{name}>", Text(text)))
        .collect();
    answer.content_type("application/xml").body(format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?><PostResponse>{elements}</PostResponse>"
    ))
}
