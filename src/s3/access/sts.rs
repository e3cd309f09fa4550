//! The Security Token Service (STS) of AWS: `AssumeRole`, `AssumeRoleWithWebIdentity` and
//! `GetCallerIdentity` (proposal 0087).
//!
//! 1. A client posts its parameters to `/`, in a form or in the query.
//! 2. `AssumeRoleWithWebIdentity` is not signed. The other two need a SigV4 signature that covers
//!    the body.
//! 3. A parameter that would narrow a key is honoured or refused.

use std::collections::BTreeMap;
use std::rc::Rc;

use actix_web::HttpResponse;
use actix_web::http::{StatusCode, header};
use bytes::Bytes;
use gossip_cdn_protocol::Sha256Digest;
use gossip_cdn_protocol::model::grant::policy::ACCOUNT;
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_server::body::bytes_to_reserve;
use gossip_cdn_server::page::Text;
use gossip_cdn_server::request::{Action, note};
use gossip_cdn_server::transport::Transport;
use gossip_cdn_service::Error;
use gossip_cdn_service::auth::{Denial, Principal, TemporaryKey, TemporaryRequest};
use sha2::{Digest as _, Sha256};

use crate::access::{AccessCheck, Credential};
use crate::errors::{ApiError, api_error};
use crate::request::Request;
use crate::{bridge, validation};

const NAMESPACE: &str = "https://sts.amazonaws.com/doc/2011-06-15/";
/// The largest body, in bytes. It has room for the longest token and the largest policy.
const MAX_FORM: usize = 32 << 10;
/// The parameters that are understood. `ExternalId` guards a role of another account, and there is
/// none.
const PARAMETERS: [&str; 8] = [
    "Action",
    "Version",
    "DurationSeconds",
    "ExternalId",
    "Policy",
    "RoleArn",
    "RoleSessionName",
    "WebIdentityToken",
];

/// The parameters of a request, by their names.
struct Parameters(BTreeMap<String, String>);

/// Answers a request for STS.
pub(crate) async fn answer(access: &Rc<AccessCheck>) -> Result<HttpResponse, ApiError> {
    let request = &access.request;
    let body = read_body(request).await?;
    let parameters = Parameters::parse(request, &body)?;
    let action = parameters.get("Action").unwrap_or_default();
    let result = match action {
        "AssumeRoleWithWebIdentity" => {
            // This request has no signature, so only its origin and its host name are checked.
            access.log_in(Credential::Absent, action)?;
            assume_role_with_web_identity(request, &parameters).await?
        }
        "AssumeRole" => {
            let principal = authenticate(access, body, action).await?;
            assume_role(access, &principal, &parameters).await?
        }
        "GetCallerIdentity" => {
            let principal = authenticate(access, body, action).await?;
            caller_identity(request, &principal)
        }
        _ => {
            return Err(api_error!(
                NotImplemented,
                "Of STS and IAM, this node has only AssumeRole, AssumeRoleWithWebIdentity and \
                 GetCallerIdentity."
            ));
        }
    };
    let xml = format!(
        "<{action}Response xmlns=\"{NAMESPACE}\"><{action}Result>{result}</{action}Result>\
         <ResponseMetadata><RequestId/></ResponseMetadata></{action}Response>"
    );
    Ok(respond(StatusCode::OK, xml))
}

/// Returns the response with `error` in the form of STS.
pub(crate) fn error_response(error: &ApiError) -> HttpResponse {
    let status = StatusCode::from_u16(error.status().as_u16());
    let status = status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let party = if status.is_client_error() {
        "Sender"
    } else {
        "Receiver"
    };
    let xml = format!(
        "<ErrorResponse xmlns=\"{NAMESPACE}\"><Error><Type>{party}</Type><Code>{}</Code>\
         <Message>{}</Message></Error><RequestId/></ErrorResponse>",
        error.code(),
        Text(error.message())
    );
    respond(status, xml)
}

/// Issues a temporary key with at most the rights of the caller's own key, and returns the XML of
/// the result.
async fn assume_role(
    access: &AccessCheck,
    principal: &Principal,
    parameters: &Parameters,
) -> Result<String, ApiError> {
    let request = &access.request;
    let service = &request.service;
    if !service.accepts_secrets_from(Transport::of(&request.http).plain_from) {
        return Err(Denial::Plain.into());
    }
    // Mark the request before a key is issued, so that a refusal is recorded too.
    mark_for_audit(request, None);
    // Some clients demand a `RoleArn`, so one that names no existing role is ignored. But whoever
    // names a real role expects its rights, which may be fewer than those of the key.
    if let Some(role) = parameters.get("RoleArn").and_then(|arn| role_in(arn).ok())
        && service.identities()?.roles.contains_key(role)
    {
        return Err(invalid(
            "That role needs a token of its provider. AssumeRole gives the rights of your own \
             key: narrow them with a policy, and name no existing role.",
        ));
    }
    let key = service
        .assume_own_rights(principal, access.key_id(), parameters.key_request()?)
        .await
        .map_err(sts_error)?;
    mark_for_audit(request, Some(key.id.clone()));
    let name = service
        .public_id_of(&principal.identity)
        .unwrap_or_default();
    Ok(credentials_xml(&key) + &assumed_user_xml(&key, &format!("user/{name}")))
}

/// Trades an identity token for a temporary key, and returns the XML of the result.
async fn assume_role_with_web_identity(
    request: &Request,
    parameters: &Parameters,
) -> Result<String, ApiError> {
    let token = parameters.get("WebIdentityToken").unwrap_or_default();
    let role = parameters.get("RoleArn").map(role_in).transpose()?;
    let plain_from = Transport::of(&request.http).plain_from;
    let (key, subject) = request
        .service
        .assume_role(token, role, parameters.key_request()?, plain_from)
        .await
        .map_err(sts_error)?;

    let roles = Vec::from_iter(subject.roles.into_keys()).join(",");
    let name = subject.name.escape_debug().to_string();
    mark_for_audit(request, Some(format!("{} for {name} as {roles}", key.id)));
    // The name is `PROVIDER:SUBJECT`.
    let (_, name_at_provider) = name.split_once(':').unwrap_or_default();
    Ok(format!(
        "{}{}<SubjectFromWebIdentityToken>{}</SubjectFromWebIdentityToken>",
        credentials_xml(&key),
        assumed_user_xml(&key, &format!("assumed-role/{roles}/{name}")),
        Text(name_at_provider)
    ))
}

/// Returns the XML of the result of `GetCallerIdentity`.
fn caller_identity(request: &Request, principal: &Principal) -> String {
    let name = request.service.public_id_of(&principal.identity);
    let name = name.unwrap_or_default();
    let arn = match principal.subject() {
        Some(subject) => {
            let roles = Vec::from_iter(subject.roles.keys().cloned()).join(",");
            format!("arn:aws:sts::{ACCOUNT}:assumed-role/{roles}/{name}")
        }
        None => format!("arn:aws:iam::{ACCOUNT}:user/{name}"),
    };
    format!(
        "<Arn>{}</Arn><UserId>{}</UserId><Account>{ACCOUNT}</Account>",
        Text(&arn),
        Text(&name)
    )
}

/// Verifies the signature of a request with that `body`, and returns its sender.
async fn authenticate(
    access: &Rc<AccessCheck>,
    body: Bytes,
    action: &str,
) -> Result<Principal, ApiError> {
    let request = &access.request;
    let digest = Sha256Digest(Sha256::digest(&body).into()).to_string();
    // The signature must cover the body, or an attacker could strip a policy from it. Without
    // `x-amz-content-sha256`, `s3s` hashes the body itself. With that header, the signature covers
    // the header instead of the body, so the two must match.
    let is_unsigned_and_empty = |signed: &str| signed == "UNSIGNED-PAYLOAD" && body.is_empty();
    let covers_body = request
        .header("x-amz-content-sha256")
        .is_none_or(|signed| signed == digest || is_unsigned_and_empty(signed));
    if !validation::has_v4_authorization(request) || !covers_body {
        return Err(api_error!(
            AccessDenied,
            "{action} needs a signature of version 4 in the Authorization header, over its body."
        ));
    }
    bridge::verify_signature(access, body).await?;
    let principal = access.log_in(Credential::Signature, action)?.principal;
    principal.require_key()?;
    Ok(principal)
}

async fn read_body(request: &Request) -> Result<Bytes, ApiError> {
    let memory = request.reserve(bytes_to_reserve(&request.http, MAX_FORM))?;
    let body = request.body.clone().buffer(memory).await;
    body.map_err(|_| invalid(&format!("The form must have at most {MAX_FORM} bytes.")))
}

impl Parameters {
    /// Collects the parameters in the query and in the form `body`. Fails if one is repeated.
    fn parse(request: &Request, body: &[u8]) -> Result<Self, ApiError> {
        let in_query = request.parameters.iter().cloned();
        let mut parameters = BTreeMap::new();
        for (name, value) in in_query.chain(form_urlencoded::parse(body).into_owned()) {
            if parameters.insert(name, value).is_some() {
                return Err(invalid("A parameter is repeated."));
            }
        }
        Ok(Self(parameters))
    }

    /// Returns the value of a parameter, unless it is absent or empty.
    fn get(&self, name: &str) -> Option<&str> {
        let value = self.0.get(name).map(String::as_str);
        value.filter(|value| !value.is_empty())
    }

    /// Returns the duration and the policy that the client asks for its key. Fails if the request
    /// has an unsupported parameter.
    fn key_request(&self) -> Result<TemporaryRequest<'_>, ApiError> {
        for (name, value) in &self.0 {
            if !PARAMETERS.contains(&name.as_str()) && !value.is_empty() {
                return Err(invalid(&format!(
                    "The parameter {name:.40?} is not supported."
                )));
            }
        }
        let seconds = self.get("DurationSeconds").map(str::parse).transpose();
        Ok(TemporaryRequest {
            seconds: seconds.map_err(|_| invalid("DurationSeconds must be a number."))?,
            // `Self::get` would drop an empty policy, which may be meant to allow nothing. It is
            // passed on, so that the service refuses it.
            policy: self.0.get("Policy").map(String::as_str),
        })
    }
}

/// Returns the name of the role in an ARN such as `arn:aws:iam::000000000000:role/deploy`.
fn role_in(arn: &str) -> Result<&str, ApiError> {
    match arn.split_once(":role/") {
        Some((account, name)) if account.starts_with("arn:") => Ok(name),
        Some(_) | None => Err(invalid(&format!(
            "RoleArn must have the form arn:aws:iam::{ACCOUNT}:role/NAME."
        ))),
    }
}

/// Returns the element that gives `key` to the client. The expiry time is written without
/// milliseconds if they are zero.
fn credentials_xml(key: &TemporaryKey) -> String {
    format!(
        "<Credentials><AccessKeyId>{}</AccessKeyId><SecretAccessKey>{}</SecretAccessKey>\
         <SessionToken>{}</SessionToken><Expiration>{}</Expiration></Credentials>",
        key.id,
        key.secret.reveal(),
        key.token,
        rfc3339(key.until).replace(".000Z", "Z")
    )
}

/// Returns the element that says whose rights `key` has. `path` is the end of the ARN, such as
/// `user/ID`.
fn assumed_user_xml(key: &TemporaryKey, path: &str) -> String {
    format!(
        "<AssumedRoleUser><Arn>arn:aws:sts::{ACCOUNT}:{}</Arn><AssumedRoleId>{}</AssumedRoleId>\
         </AssumedRoleUser>",
        Text(path),
        key.id
    )
}

/// Marks the request for the audit log. `issued` describes the new key, once there is one.
fn mark_for_audit(request: &Request, issued: Option<String>) {
    note(&request.http, |details| {
        details.action = Some(Action::Routine);
        details.subject = issued;
    });
}

fn respond(status: StatusCode, xml: String) -> HttpResponse {
    HttpResponse::build(status)
        .content_type("text/xml")
        .insert_header((header::CACHE_CONTROL, "no-store"))
        .body(xml)
}

/// Gives an error the code that it has at STS.
fn sts_error(error: Error) -> ApiError {
    let (_, name, message) = error.describe();
    let code = match name {
        "bad-token" => "InvalidIdentityToken",
        "token-expired" => "ExpiredTokenException",
        "bad-policy" => "MalformedPolicyDocument",
        "bad-period" => "ValidationError",
        _ => return error.into(),
    };
    ApiError::custom(code, http1::StatusCode::BAD_REQUEST, message)
}

/// Returns the error for a wrong parameter.
fn invalid(why: &str) -> ApiError {
    ApiError::custom(
        "ValidationError",
        http1::StatusCode::BAD_REQUEST,
        why.to_owned(),
    )
}
