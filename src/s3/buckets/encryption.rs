//! Server-side encryption with keys that the server manages (SSE-S3): its header, and the default
//! of a bucket. Keys from a key server or from the client are refused.

use gossip_cdn_protocol::model::blocks::upload::Upload;
use http1::HeaderMap;
use s3s::{S3Response, dto};

use crate::errors::{ApiError, api_error};
use crate::request::{Call, Request};
use crate::response::{OperationResult, set_header};

/// The header with which a client asks for encryption, and with which a response confirms it.
pub(crate) const HEADER: &str = "x-amz-server-side-encryption";
/// The only algorithm: encryption with keys that the server manages.
const AES256: &str = "AES256";

/// Checks that the node can honour a request for server-side encryption with that algorithm.
pub(crate) fn check(request: &Request, algorithm: &str) -> Result<(), ApiError> {
    if algorithm != AES256 {
        Err(api_error!(
            NotImplemented,
            "The only supported server-side encryption is {AES256}; nothing was changed."
        ))
    } else if request.service.encryption.is_available() {
        Ok(())
    } else {
        Err(api_error!(
            NotImplemented,
            "An open network has no secret from which a key could come, so it cannot encrypt; \
             nothing was changed. Give the nodes a network secret or a root key, or turn off \
             server-side encryption in the client."
        ))
    }
}

/// Returns whether a request asks for encryption. [`check`] has accepted its algorithm.
pub(crate) fn is_requested(request: &Request) -> bool {
    request.header_or_query(HEADER).is_some()
}

/// Refuses a read request that has the header which asks for encryption, as S3 does.
pub(crate) fn check_read(request: &Request) -> Result<(), ApiError> {
    if is_requested(request) {
        return Err(api_error!(
            InvalidArgument,
            "Send {HEADER} only with a write. An object is decrypted without it."
        ));
    }
    Ok(())
}

/// Refuses a request that asks for encryption, but continues an `upload` that began without it.
pub(crate) fn check_upload(request: &Request, upload: &Upload) -> Result<(), ApiError> {
    if is_requested(request) && upload.encrypted.is_none() {
        return Err(api_error!(
            InvalidRequest,
            "This upload is not encrypted. Send {HEADER} with CreateMultipartUpload."
        ));
    }
    Ok(())
}

/// Returns the headers that confirm the encryption of an object or a part, if it `is_encrypted`.
pub(crate) fn headers_confirming_encryption(is_encrypted: bool) -> HeaderMap {
    let mut headers = HeaderMap::new();
    if is_encrypted {
        set_header(&mut headers, HEADER, AES256);
    }
    headers
}

pub(crate) async fn get_bucket_encryption(
    call: &Call,
    input: dto::GetBucketEncryptionInput,
) -> OperationResult<dto::GetBucketEncryptionOutput> {
    let config = call.bucket(&input.bucket).await?.config;
    if !call.service.encryption.is_on(&config)? {
        return Err(ApiError::no_setting(
            "ServerSideEncryptionConfigurationNotFoundError",
            "default encryption",
        ));
    }

    let default = dto::ServerSideEncryptionByDefault {
        kms_master_key_id: None,
        sse_algorithm: dto::ServerSideEncryption::from_static(AES256),
    };
    let rules = vec![dto::ServerSideEncryptionRule {
        apply_server_side_encryption_by_default: Some(default),
        ..Default::default()
    }];
    Ok(S3Response::new(dto::GetBucketEncryptionOutput {
        server_side_encryption_configuration: Some(dto::ServerSideEncryptionConfiguration {
            rules,
        }),
    }))
}

pub(crate) async fn put_bucket_encryption(
    call: &Call,
    input: dto::PutBucketEncryptionInput,
) -> OperationResult<dto::PutBucketEncryptionOutput> {
    for rule in input.server_side_encryption_configuration.rules {
        check(&call.request, algorithm_of(&rule))?;
    }
    call.replace_setting(&input.bucket, "encryption", Some(true), |config| {
        &mut config.encryption
    })
    .await
}

/// Returns the algorithm that a rule asks for. Returns the empty name, which [`check`] refuses, if
/// the rule has no algorithm or names a KMS key.
fn algorithm_of(rule: &dto::ServerSideEncryptionRule) -> &str {
    let Some(default) = &rule.apply_server_side_encryption_by_default else {
        return "";
    };
    match default.kms_master_key_id.as_deref() {
        None | Some("") => default.sse_algorithm.as_str(),
        Some(_) => "",
    }
}

pub(crate) async fn delete_bucket_encryption(
    call: &Call,
    input: dto::DeleteBucketEncryptionInput,
) -> OperationResult<dto::DeleteBucketEncryptionOutput> {
    call.replace_setting(&input.bucket, "encryption", None, |config| {
        &mut config.encryption
    })
    .await
}
