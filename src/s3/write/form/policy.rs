//! Checks the policy of a form: its signature, its expiry and its conditions.

use std::ops::RangeInclusive;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use gossip_cdn_protocol::model::grant::Secret;
use gossip_cdn_protocol::{Sha256Digest, WallTime};
use hmac::{Hmac, KeyInit as _, Mac as _};
use s3s::post_policy::{PostPolicy, PostPolicyCondition};
use serde_json::Value;

use super::Fields;
use crate::access::{AccessCheck, Credential, sigv2};
use crate::checksums::CHECKSUM_PREFIX;
use crate::errors::{ApiError, api_error};
use crate::wall_time;

/// The fields with the policy and its signature.
const SIGNATURE_FIELDS: [&str; 4] = ["awsaccesskeyid", "policy", "signature", "x-amz-signature"];

/// Returns whether a field says nothing about the object, so that a policy need not cover it.
pub(super) fn is_exempt(name: &str) -> bool {
    SIGNATURE_FIELDS.contains(&name) || name == "submit" || name.starts_with("x-ignore-")
}

/// Verifies the signature of a form's policy, in version 4 or 2. The credential is absent if the
/// form has no policy and none of the fields of a signature.
pub(super) async fn verify_signature(
    access: &AccessCheck,
    fields: &Fields,
) -> Result<Credential<'static>, ApiError> {
    if !SIGNATURE_FIELDS
        .iter()
        .any(|name| fields.contains_key(*name))
    {
        return Ok(Credential::Absent);
    }

    let field = |name| fields.get(name).map(String::as_str);
    let sigv4_fields = field("x-amz-credential").zip(field("x-amz-signature"));
    let sigv2_fields = field("awsaccesskeyid").zip(field("signature"));
    let has_sigv4_algorithm = field("x-amz-algorithm") == Some("AWS4-HMAC-SHA256");
    let is_right = match (field("policy"), sigv4_fields, sigv2_fields) {
        (Some(policy), Some((credential, signature)), None) if has_sigv4_algorithm => {
            sign_with_sigv4(access, credential, policy)
                .await?
                .matches(signature)
        }
        (Some(policy), None, Some((key_id, signature))) => {
            sigv2::sign(&access.secret_of(key_id).await?, policy).matches(signature)
        }
        _ => {
            return Err(api_error!(
                InvalidArgument,
                "A signed form needs a policy, an access key id and one signature."
            ));
        }
    };

    if !is_right {
        return Err(ApiError::wrong_signature());
    }
    Ok(Credential::Signature)
}

/// Computes the SigV4 signature of a policy, with the key and the scope that `credential` names.
async fn sign_with_sigv4(
    access: &AccessCheck,
    credential: &str,
    policy: &str,
) -> Result<Secret, ApiError> {
    // The id of a key may contain slashes, so the credential is split from its end.
    let segments: Vec<&str> = credential.rsplitn(5, '/').collect();
    let ["aws4_request", "s3", region, date, key_id] = segments[..] else {
        return Err(api_error!(
            InvalidArgument,
            "x-amz-credential must have the form ID/DATE/REGION/s3/aws4_request."
        ));
    };

    let secret = format!("AWS4{}", access.secret_of(key_id).await?.expose());
    let date_key = hmac_sha256(secret.as_bytes(), date);
    let region_key = hmac_sha256(&date_key, region);
    let service_key = hmac_sha256(&region_key, "s3");
    let signing_key = hmac_sha256(&service_key, "aws4_request");
    let signature = Sha256Digest(hmac_sha256(&signing_key, policy));
    Ok(Secret::new(signature.to_string()))
}

fn hmac_sha256(key: &[u8], text: &str) -> [u8; 32] {
    Hmac::<sha2::Sha256>::new_from_slice(key)
        .expect("HMAC takes keys of any length")
        .chain_update(text)
        .finalize()
        .into_bytes()
        .into()
}

/// Checks a form against its policy, if it has one. Returns the sizes that the file may have.
pub(super) fn check(
    fields: &Fields,
    bucket: &str,
    now: WallTime,
) -> Result<RangeInclusive<u64>, ApiError> {
    let mut min_size = 0;
    let mut max_size = u64::MAX;
    let Some(encoded) = fields.get("policy") else {
        return Ok(min_size..=max_size);
    };
    let policy = parse(encoded)?;
    if wall_time(&policy.expiration)? <= now {
        return Err(violation("the policy has expired"));
    }

    // The bucket is in the URL, but a policy treats it like a field.
    let value_of = |name: &str| match name {
        "bucket" => bucket,
        _ => fields.get(name).map_or("", String::as_str),
    };
    let mut covered = Vec::new();
    for condition in &policy.conditions {
        let (field, holds) = match condition {
            PostPolicyCondition::Eq { field, value } => (field, value_of(field) == value),
            PostPolicyCondition::StartsWith { field, prefix } => {
                (field, starts_with(field, value_of(field), prefix))
            }
            PostPolicyCondition::ContentLengthRange { min, max } => {
                min_size = min_size.max(*min);
                max_size = max_size.min(*max);
                continue;
            }
        };
        if !holds {
            return Err(violation(&format!(
                "the condition on {field} does not hold"
            )));
        }
        covered.push(field.as_str());
    }

    for name in fields.keys().map(String::as_str).chain(["bucket"]) {
        let needs_condition = !is_exempt(name) && !name.starts_with(CHECKSUM_PREFIX);
        if needs_condition && !covered.contains(&name) {
            return Err(violation(&format!("the policy has no condition on {name}")));
        }
    }
    Ok(min_size..=max_size)
}

/// Evaluates a `starts-with` condition on a field. In `Content-Type`, each of several media types
/// must have the prefix, because a browser would use the last.
fn starts_with(field: &str, value: &str, prefix: &str) -> bool {
    if field == "content-type" {
        value
            .split(',')
            .all(|media_type| media_type.trim_start().starts_with(prefix))
    } else {
        value.starts_with(prefix)
    }
}

/// Parses a policy, which is JSON in base64.
fn parse(encoded: &str) -> Result<PostPolicy, ApiError> {
    // What cannot be decoded becomes `null`, which `s3s` refuses below.
    let json = STANDARD.decode(encoded).unwrap_or_default();
    let mut document: Value = serde_json::from_slice(&json).unwrap_or_default();
    if let Some(time) = document["expiration"].as_str()
        && !time.contains('T')
    {
        return Err(api_error!(
            InvalidPolicyDocument,
            "The expiration of a policy must be a time in ISO 8601."
        ));
    }

    if let Some(Value::Array(conditions)) = document.get_mut("conditions") {
        for condition in conditions {
            convert_size_limits(condition);
        }
    }
    PostPolicy::from_base64(&STANDARD.encode(document.to_string()))
        .map_err(|error| api_error!(InvalidPolicyDocument, "The policy is not valid: {error}."))
}

/// Converts the limits of a `content-length-range` condition into numbers. Some libraries write
/// them as strings. Any other condition stays unchanged.
fn convert_size_limits(condition: &mut Value) {
    if condition[0] != "content-length-range" {
        return;
    }
    let Value::Array(elements) = condition else {
        return;
    };
    for element in elements {
        if let Some(text) = element.as_str()
            && let Ok(number) = text.parse::<u64>()
        {
            *element = number.into();
        }
    }
}

fn violation(reason: &str) -> ApiError {
    api_error!(AccessDenied, "The form violates its policy: {reason}.")
}
